//! Moving the archive of completed work to files and back (ledger-rules.md,
//! "Shards and cold segments").

use crate::arguments::unpack;
use crate::event::emit;
use crate::ledger::{Applied, Ledger};
use crate::record::LedgerInput;
use crate::table::shards::{JobRow, StoredShard, root_of};
use crate::{Digest, Kind, Name, Result, SignedCommand};

impl Ledger {
    /// Completed work that is in memory, by worker and time.
    pub fn rows(&self) -> impl Iterator<Item = JobRow> {
        let rows = self.jobs.shards.rows.iter();
        rows.filter_map(|(key, researcher)| {
            Some(JobRow {
                worker: key.worker,
                time: key.time,
                researcher: (*researcher)?,
            })
        })
    }

    /// The rows of a shard as they are stored in a file.
    pub fn shard_content(&self, shard: u16) -> Vec<u8> {
        self.jobs.shards.content(shard)
    }

    /// Returns the shards with more than `rows_max` rows in memory. The result is empty while no
    /// registry is connected, because shards cannot be moved to files then.
    pub fn long_shards(&self, rows_max: usize) -> impl Iterator<Item = u16> {
        let is_connected = self.jobs.is_connected;
        let long = self
            .jobs
            .shards
            .hot
            .iter()
            .filter(move |(_, rows)| is_connected && rows.len() > rows_max);
        long.map(|(shard, _)| *shard)
    }

    pub fn shard_root(&self, shard: u16) -> Digest {
        self.jobs.shards.root(shard)
    }

    /// The hash over the whole archive.
    pub fn jobs_root(&self) -> Digest {
        root_of(&self.jobs.shards.roots())
    }

    /// The shard that this command moves to a file.
    pub fn pushed_shard(command: &[u8]) -> Option<StoredShard> {
        let command = SignedCommand::decode(command)
            .ok()
            .filter(|command| command.kind == Kind::PushCold as u16)?;
        stored_shard(command.body).ok()
    }

    /// True if this file is a cold segment of some shard.
    pub fn has_segment(&self, file: [u8; 16]) -> bool {
        self.jobs
            .shards
            .in_use()
            .any(|(_, _, segments)| segments.iter().any(|segment| segment.file == file))
    }

    pub(crate) fn push_cold(&mut self, sender: Name, body: &[u8]) -> Result<()> {
        self.push_shard(sender, &stored_shard(body)?)
    }

    /// Drops the rows that the masters have stored in a file. The masters act for the jobs contract
    /// without a signature.
    pub fn push_stored(&mut self, stored: &StoredShard, epoch_us: u64) -> Applied {
        self.advance_time(epoch_us);
        match self.push_shard(self.jobs_contract, stored) {
            Ok(()) => self.finish(LedgerInput::ShardStored(*stored)),
            Err(rejection) => self.unchanged(Err(rejection)),
        }
    }

    fn push_shard(&mut self, sender: Name, stored: &StoredShard) -> Result<()> {
        self.expect_jobs_authority(sender)?;
        self.jobs.shards.push_cold(stored)?;
        emit!(self, "jobs.shard_cold", shard = u64::from(stored.shard));
        Ok(())
    }

    pub(crate) fn load_cold(&mut self, sender: Name, body: &[u8]) -> Result<()> {
        let (shard, file, content) = unpack(body, |from| (from.u16(), from.uuid(), from.bytes()))?;
        self.expect_jobs_authority(sender)?;
        self.jobs.shards.load_cold(shard, file, content)?;
        emit!(self, "jobs.shard_loaded", shard = u64::from(shard));
        Ok(())
    }
}

fn stored_shard(body: &[u8]) -> Result<StoredShard> {
    unpack(body, |from| StoredShard {
        shard: from.u16(),
        file: from.uuid(),
        digest: from.array(),
    })
}
