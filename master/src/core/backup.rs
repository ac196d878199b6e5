//! Backups: the replicated state, with everything that one master needs to run it. See
//! `doc/internals/decisions/0027-backups.md`.

use std::io::{self, Read};

use wire::limit::BLOCK_SIZE;
use wire::query::{BackupPart, ReadBackup};
use wire::{BACKUP_MAGIC, DATA_FORMAT, Duration, ErrorCode, Hash, Instant, NodeId, Record};

use super::Core;
use super::event::ErrorReply;
use super::recovery::encode_snapshot;

/// Maximum size of the first line, in bytes.
const LINE_SIZE_MAX: usize = 32;
/// How long the leader keeps a backup after the last read of one of its parts.
const KEPT_FOR: Duration = Duration::from_secs(60);

#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct Backup {
    /// The master that created the backup.
    #[bilrost(1)]
    pub node: NodeId,
    #[bilrost(2)]
    pub name: String,
    /// The secret key of the master that created the backup.
    #[bilrost(3)]
    pub secret_key: Hash,
    #[bilrost(4)]
    pub receipt_key: Hash,
    /// The text of that master's settings file.
    #[bilrost(5)]
    pub settings: String,
    /// See `decode_snapshot`.
    #[bilrost(tag(6), encoding(plainbytes))]
    pub snapshot: Vec<u8>,
}

impl Backup {
    /// Writes a line with the format, the length of the record in 8 bytes, the record and its hash.
    pub fn encode(&self) -> Vec<u8> {
        let record = self.to_record();
        [
            format!("{BACKUP_MAGIC}{DATA_FORMAT}\n").as_bytes(),
            &(record.len() as u64).to_le_bytes(),
            &record,
            &content::hash_bytes(&record).0,
        ]
        .concat()
    }

    /// Reads the first line. Fails with `InvalidData` unless it begins a backup in a known format.
    pub fn check_format(from: impl Read) -> io::Result<()> {
        let found = read_format(from).ok_or_else(|| invalid("this is not a backup"))?;
        wire::check_data_format(found).map_err(|why| invalid(&format!("this backup {why}")))
    }

    /// Reads a backup, and nothing after it. Fails with `InvalidData` if the data is not a backup,
    /// or is damaged.
    pub fn read(mut from: impl Read) -> io::Result<Self> {
        Self::check_format(&mut from)?;

        let mut take = |length: u64| {
            let mut bytes = Vec::new();
            from.by_ref()
                .take(length)
                .read_to_end(&mut bytes)
                .map(|_| bytes)
        };
        let record =
            take(8).and_then(|length| take(length.try_into().map_or(0, u64::from_le_bytes)))?;
        if take(size_of::<Hash>() as u64)? != content::hash_bytes(&record).0 {
            return Err(invalid("this backup is damaged or incomplete"));
        }
        Self::from_record(&record).map_err(|_| invalid("this backup is from a newer version of zg"))
    }
}

fn read_format(mut from: impl Read) -> Option<u32> {
    let mut line = String::new();
    while !line.ends_with('\n') && line.len() < LINE_SIZE_MAX {
        let mut byte = [0];
        from.read_exact(&mut byte).ok()?;
        line.push(byte[0].into());
    }
    line.strip_prefix(BACKUP_MAGIC)?
        .strip_suffix('\n')?
        .parse()
        .ok()
}

fn invalid(why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}

/// The backup that an operator is reading.
#[derive(Debug)]
pub(super) struct OfferedBackup {
    number: u64,
    bytes: Vec<u8>,
    read_at: Instant,
}

impl Core {
    /// A backup of all entries that this master has applied.
    pub fn backup(&self) -> Backup {
        let term = self
            .raft
            .log()
            .term_of(self.state.index)
            .expect("the log contains the last applied entry");
        self.backup_of(encode_snapshot(
            term,
            &self.state,
            &self.config.build,
            &self.config.build,
        ))
    }

    pub(super) fn backup_of(&self, snapshot: Vec<u8>) -> Backup {
        Backup {
            node: self.config.node,
            name: self.config.name.clone(),
            secret_key: Hash(self.config.secret_key),
            receipt_key: Hash(self.config.receipt_key),
            settings: self.config.settings.clone(),
            snapshot,
        }
    }

    pub(super) fn read_backup(
        &mut self,
        read: &ReadBackup,
        now: Instant,
    ) -> Result<BackupPart, ErrorReply> {
        let ReadBackup { number, position } = *read;
        if position == 0
            && self
                .offered_backup
                .as_ref()
                .is_none_or(|offered| offered.number != number)
        {
            self.offered_backup = Some(OfferedBackup {
                number,
                bytes: self.backup().encode(),
                read_at: now,
            });
        }

        let Some(offered) = self
            .offered_backup
            .as_mut()
            .filter(|offered| offered.number == number)
        else {
            let detail = "the leader has changed, or another backup has begun: try again";
            return Err(ErrorReply::new(ErrorCode::InvalidRequest, detail));
        };

        offered.read_at = now;
        let rest = offered.bytes.get(position as usize..).unwrap_or_default();
        Ok(BackupPart {
            bytes: rest[..rest.len().min(BLOCK_SIZE)].to_vec(),
            length: offered.bytes.len() as u64,
        })
    }

    pub(super) fn expire_backup(&mut self, now: Instant) {
        self.offered_backup
            .take_if(|offered| now.since(offered.read_at) >= KEPT_FOR);
    }
}
