//! Pins, claims, deletes and verifies stored files.

use content::PutContent;
use wire::change::PinStep;
use wire::limit::NAME_SIZE_MAX;
use wire::record::{FileRecord, NodeRecord};
use wire::{
    Duration, ErrorCode, FileId, FixedPart, Hash, Instant, NodeId, NodeState, PinFile, Record,
    Role, ToClient,
};

use crate::{ClientError, Connection};

/// Maximum number and total size of the files that a storage node verifies in one request.
const CHECKED_FILES_MAX: usize = 256;
const CHECKED_BYTES_MAX: u64 = 256 << 20;
/// Lowest rate at which a storage node is expected to verify files, in bytes per second.
const CHECK_RATE: u64 = 16 << 20;
/// Time limit of a request, in addition to the time for reading at `CHECK_RATE`.
const CHECK_TIMEOUT: Duration = Duration::from_secs(120);

/// Time between two attempts of an upload that waits for space, and the maximum time for which it
/// waits. Storage nodes delete a file within two short grace periods.
const SPACE_PAUSE: Duration = Duration::from_secs(1);
const SPACE_WAIT_MAX: Duration = Duration::from_secs(90);

/// The state of uploads that storage has refused for lack of space.
#[derive(Default)]
pub(super) struct SpaceWait {
    /// Time of the first refusal.
    since: Option<Instant>,
    /// True if files were being deleted at the last refusal.
    is_deleting: bool,
}

/// The result of verifying the replicas of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Checked {
    pub record: FileRecord,
    /// Number of intact replicas.
    pub right: u32,
}

/// The verified files, and the names of the nodes that did not answer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FileCheck {
    pub files: Vec<Checked>,
    pub silent: Vec<String>,
}

impl Connection {
    /// Keeps a file for at least the given number of seconds, even if it is unused. `name` is
    /// truncated to 255 bytes.
    pub fn pin_file(
        &mut self,
        file: FileId,
        seconds: u64,
        name: Option<&[u8]>,
    ) -> Result<(), ClientError> {
        let name = name.map(|name| name[..name.len().min(NAME_SIZE_MAX)].to_vec());
        self.change_pin(file, &PinStep::Pin { seconds, name })
            .map(drop)
    }

    pub fn unpin_file(&mut self, file: FileId) -> Result<(), ClientError> {
        self.change_pin(file, &PinStep::Unpin).map(drop)
    }

    /// Deletes a file. Returns false if a job or a tree still uses it; it is then deleted some time
    /// after its last use.
    pub fn delete_file(&mut self, file: FileId) -> Result<bool, ClientError> {
        self.change_pin(file, &PinStep::Delete)
            .map(|changed| changed > 0)
    }

    /// Keeps the files with these hashes until this connection submits them with a job, even if
    /// other jobs are removed meanwhile. Returns for each file whether this account has stored it.
    pub fn claim_files(&mut self, hashes: &[Hash]) -> Result<Vec<bool>, ClientError> {
        let sender = self.cluster.node;
        let answers = self.request_each(hashes.len(), |at, request| {
            let hash = hashes[at];
            pin_frame(sender, request, FileId::of(hash), &PinStep::Claim { hash })
        });

        let mut are_stored = Vec::with_capacity(hashes.len());
        for (&hash, answer) in hashes.iter().zip(answers) {
            are_stored.push(match answer.as_deref().map(ToClient::decode) {
                Some(Ok(ToClient::Committed(..))) => true,
                Some(Ok(ToClient::Error(error, _)))
                    if error.code == ErrorCode::FileUnknown as u16 =>
                {
                    false
                }
                _ => self.claim_file(hash)?,
            });
        }
        Ok(are_stored)
    }

    fn claim_file(&mut self, hash: Hash) -> Result<bool, ClientError> {
        match self.change_pin(FileId::of(hash), &PinStep::Claim { hash }) {
            Err(ClientError::Refused {
                code: ErrorCode::FileUnknown,
                ..
            }) => Ok(false),
            claimed => claimed.map(|_| true),
        }
    }

    /// Asks the masters to delete unused files in favour of the `refused` uploads. Returns true,
    /// after a pause, if these should be tried again.
    pub(super) fn make_space(
        &mut self,
        refused: impl Iterator<Item = PutContent>,
        is_for_quota: bool,
        wait: &mut SpaceWait,
    ) -> Result<bool, ClientError> {
        let refused = Vec::from_iter(refused);
        let Some(first) = refused.first() else {
            return Ok(false);
        };
        let now = self.clock.now();
        let is_first = wait.since.is_none();
        if now.since(*wait.since.get_or_insert(now)) > SPACE_WAIT_MAX {
            return Ok(false);
        }

        let bytes = refused.iter().map(|content| content.length.max(1)).sum();
        let step = PinStep::MakeSpace {
            bytes,
            is_for_quota,
        };
        let freed = match self.change_pin(FileId::of(first.hash), &step) {
            // The refusal of the upload is the better explanation.
            Err(ClientError::Refused { .. }) => 0,
            freed => freed?,
        };

        // A storage node deletes files just after the masters have stopped counting them, and empties
        // its trash when it refuses a file.
        let is_first_for_disk = is_first && !is_for_quota;
        let was_deleting = std::mem::replace(&mut wait.is_deleting, freed > 0);
        if freed == 0 && !was_deleting && !is_first_for_disk {
            return Ok(false);
        }
        if is_first_for_disk && freed > 0 {
            self.report_waiting(
                Role::Storage,
                "storage is full; waiting until unused files are deleted",
            );
        }
        std::thread::sleep(SPACE_PAUSE);
        Ok(true)
    }

    fn change_pin(&mut self, file: FileId, step: &PinStep) -> Result<u64, ClientError> {
        let sender = self.cluster.node;
        self.commit(|request| pin_frame(sender, request, file, step))
    }

    /// Makes every storage node verify its replicas of these files. Damaged replicas are replaced
    /// from intact ones.
    pub fn check_files(&mut self, records: Vec<FileRecord>) -> Result<FileCheck, ClientError> {
        let nodes = self.storage_nodes()?;
        let files = records
            .into_iter()
            .map(|record| Checked { record, right: 0 })
            .collect();
        let mut check = FileCheck {
            files,
            silent: Vec::new(),
        };
        self.begin_transfer(
            check
                .files
                .iter()
                .map(|file| file.record.length * u64::from(file.record.replicas))
                .sum(),
        );
        for node in &nodes {
            if node.state == NodeState::Lost || !self.check_node(node, &mut check.files)? {
                check.silent.push(node.name.clone());
            }
        }
        self.end_transfer();
        Ok(check)
    }

    /// Makes one storage node verify its replicas. Returns false if the node does not respond.
    fn check_node(
        &mut self,
        node: &NodeRecord,
        files: &mut [Checked],
    ) -> Result<bool, ClientError> {
        let mut rest = files;
        while !rest.is_empty() {
            let mut bytes = 0;
            let mut is_within = |file: &Checked| {
                bytes += file.record.length;
                bytes <= CHECKED_BYTES_MAX
            };
            let count = rest
                .iter()
                .take(CHECKED_FILES_MAX)
                .map_while(|file| is_within(file).then_some(()))
                .count();
            let (batch, behind) = rest.split_at_mut(count.max(1));
            rest = behind;

            let ids: Vec<FileId> = batch.iter().map(|file| file.record.file).collect();
            let length: u64 = batch.iter().map(|file| file.record.length).sum();
            let timeout = CHECK_TIMEOUT + Duration::from_secs(length / CHECK_RATE);
            let storage = self.connect_storage(node)?;
            let Some(are_right) = self.have(storage, &ids, true, timeout)? else {
                return Ok(false);
            };

            for (file, is_right) in batch.iter_mut().zip(are_right) {
                file.right += u32::from(is_right);
                self.add_transferred(if is_right { file.record.length } else { 0 });
            }
        }
        Ok(true)
    }
}

fn pin_frame(sender: NodeId, request: u64, file: FileId, step: &PinStep) -> Vec<u8> {
    let fixed = PinFile {
        request,
        file_uuid: file,
        ..PinFile::DEFAULT
    };
    fixed.frame(sender, &step.to_record())
}
