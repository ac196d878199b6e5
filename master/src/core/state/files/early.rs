//! Deletes files before their idle time has passed: when their last job is removed, or when space
//! is needed.
//!
//! A client may take hours from storing or finding a file to submitting its job, and nothing
//! references the file meanwhile. So the client *claims* each file, and its submission ends the
//! claim. A claimed file is never deleted early.

use wire::change::ClientId;
use wire::{AccountId, FileId, WallTime};

use super::{CONDEMNED_AT_ONCE_MAX, FileTable, TrackedFile};

/// Time after which the claim of a client that has submitted no job ends, in microseconds.
const CLAIM_TIME_US: u64 = 86_400_000_000;
/// Maximum number of claims on one file. Beyond it, the oldest claim ends.
const CLAIMS_MAX: usize = 1_024;

fn is_valid(claimed_at: WallTime, now: WallTime) -> bool {
    now.0.saturating_sub(claimed_at.0) < CLAIM_TIME_US
}

impl TrackedFile {
    /// True if the file is neither referenced, pinned nor claimed.
    fn is_spare(&self, now: WallTime) -> bool {
        self.idle_since().is_some_and(|since| since <= now)
            && !self.claims.values().any(|at| is_valid(*at, now))
    }
}

impl FileTable {
    /// Protects a file from early deletion until `client` submits it, and starts a new idle period.
    pub fn claim(&mut self, id: FileId, client: ClientId, stamp: WallTime) {
        self.change(id, |file| {
            file.wanted_at = file.wanted_at.max(stamp);
            file.claims.retain(|_, at| is_valid(*at, stamp));
            file.claims.insert(client, stamp);

            if file.claims.len() > CLAIMS_MAX {
                let oldest = file.claims.iter().min_by_key(|(_, at)| **at);
                let oldest = *oldest.expect("there are claims").0;
                file.claims.remove(&oldest);
            }
        });
    }

    /// Ends the claims of `client` on a file and its parts.
    pub fn end_claims(&mut self, id: FileId, client: ClientId) {
        let parts = self.get(id).map(|file| file.parts.clone());
        for id in parts.into_iter().flatten().chain([id]) {
            if let Some(file) = self.by_id.get_mut(&id) {
                file.claims.remove(&client);
            }
        }
    }

    /// Records that the job with this number has used a file that it no longer references.
    pub fn add_past_use(&mut self, job: u64, id: FileId) {
        if let Some(file) = self.by_id.get_mut(&id) {
            file.past_users.insert(job);
            self.past_uses.insert((job, id));
        }
    }

    /// The files that the job with this number has used, and that still exist.
    pub fn used_by(&self, job: u64) -> impl Iterator<Item = FileId> {
        let uses = self.past_uses.range((job, FileId::NIL)..);
        uses.map_while(move |(user, id)| (*user == job).then_some(*id))
    }

    /// Forgets which files a deleted job has used.
    pub fn forget_past_uses(&mut self, job: u64) {
        for id in Vec::from_iter(self.used_by(job)) {
            self.past_uses.remove(&(job, id));
            if let Some(file) = self.by_id.get_mut(&id) {
                file.past_users.remove(&job);
            }
        }
    }

    /// Deletes those of `files`, and of their parts, that are spare and that no existing job has
    /// used. Returns their size in bytes.
    pub fn remove_unused(&mut self, mut files: Vec<FileId>, stamp: WallTime) -> u64 {
        let mut bytes: u64 = 0;
        while let Some(id) = files.pop() {
            let is_unused =
                |file: &&TrackedFile| file.is_spare(stamp) && file.past_users.is_empty();
            let Some(file) = self.get(id).filter(is_unused) else {
                continue;
            };

            bytes = bytes.saturating_add(file.length);
            files.extend(&file.parts);
            self.remove(id, stamp).expect("the file exists");
        }
        bytes
    }

    /// Deletes those of `files` that are spare, even if an existing job has used them.
    pub fn remove_if_spare(&mut self, files: &[FileId], stamp: WallTime) {
        for id in files {
            if self.get(*id).is_some_and(|file| file.is_spare(stamp)) {
                self.remove(*id, stamp).expect("the file exists");
            }
        }
    }

    /// The files that may be deleted to make space, the least recently used first. With `only_of`,
    /// these are the files that no other account holds.
    pub fn spare(&self, only_of: Option<AccountId>, now: WallTime) -> impl Iterator<Item = FileId> {
        self.idle.iter().map(|idle| idle.id).filter(move |id| {
            let file = &self.by_id[id];
            let is_own = |account| file.holders.len() == 1 && file.hold_of(account).is_some();
            file.is_spare(now) && only_of.is_none_or(is_own)
        })
    }

    /// Deletes `spare` files until they amount to `bytes`. Returns their size in bytes.
    pub fn remove_spare(&mut self, bytes: u64, only_of: Option<AccountId>, stamp: WallTime) -> u64 {
        let mut freed: u64 = 0;
        for id in Vec::from_iter(self.spare(only_of, stamp).take(CONDEMNED_AT_ONCE_MAX)) {
            if freed >= bytes {
                break;
            }
            // The file may have been deleted with an earlier tree.
            let Some(file) = self.get(id) else { continue };

            let length = file.length;
            let parts = file.parts.clone();
            self.remove(id, stamp).expect("the file exists");
            let parts_length = self.remove_unused(parts, stamp);
            freed = freed.saturating_add(length).saturating_add(parts_length);
        }
        freed
    }

    /// Like `remove_spare`, but also counts the files that storage nodes are about to delete.
    pub fn free_disk_space(
        &mut self,
        bytes: u64,
        only_of: Option<AccountId>,
        stamp: WallTime,
    ) -> u64 {
        let lengths = self.removed.iter().map(|id| self.by_id[id].length);
        let pending = lengths.fold(0, u64::saturating_add);
        pending.saturating_add(self.remove_spare(bytes.saturating_sub(pending), only_of, stamp))
    }
}
