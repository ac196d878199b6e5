//! The log in memory, from which raft-rs reads. It includes entries that are not durable yet.

use std::collections::VecDeque;

use raft::eraftpb::{ConfState, Entry, HardState, Snapshot};
use raft::util::limit_size;
use raft::{GetEntriesContext, RaftState, Storage, StorageError};

use super::frame::SnapshotFile;

/// The entries after `compacted`.
#[derive(Clone, Debug, Default)]
pub struct Log {
    pub(super) members: ConfState,
    pub(super) hard_state: HardState,
    /// Index and term of the last deleted entry.
    compacted: (u64, u64),
    entries: VecDeque<Entry>,
    /// Total size of the entries' data, in bytes.
    size: usize,
    /// The snapshot for members that need deleted entries, and the members at its index.
    pub(super) offered: Option<(SnapshotFile, ConfState)>,
    /// True if the disk still has an older log, which a snapshot has replaced.
    is_disk_behind: bool,
}

/// Reports that the entries on a disk are incomplete. A master must not start from them: it could
/// have lost acknowledged entries.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum LogError {
    #[error("log entries are missing: entry {found} follows entry {before}")]
    Gap { before: u64, found: u64 },
    #[error(
        "the end of the log is missing: it ends at entry {last}, but entry {commit} was committed"
    )]
    EndMissing { last: u64, commit: u64 },
}

impl Log {
    /// Restores the log from disk. `snapshot` is the index and term of the snapshot, or zeros.
    pub fn recover(
        members: ConfState,
        snapshot: (u64, u64),
        entries: Vec<Entry>,
        mut hard_state: HardState,
    ) -> Result<Self, LogError> {
        let (index, term) = snapshot;
        // The disk may still have entries from before the snapshot, because the log is cut after
        // the snapshot is durable. If the entry at the snapshot's index has another term, the
        // snapshot replaces the whole log: later entries were never committed.
        let is_replaced = entries
            .iter()
            .any(|entry| entry.index == index && entry.term != term);
        let is_disk_behind = is_replaced || entries.last().is_some_and(|last| last.index < index);
        let newer: VecDeque<Entry> = entries
            .into_iter()
            .filter(|entry| entry.index > index && !is_replaced)
            .collect();

        for (expected, entry) in (index + 1..).zip(&newer) {
            if entry.index != expected {
                return Err(LogError::Gap {
                    before: expected - 1,
                    found: entry.index,
                });
            }
        }
        let last = newer.back().map_or(index, |entry| entry.index);
        if hard_state.commit > last {
            return Err(LogError::EndMissing {
                last,
                commit: hard_state.commit,
            });
        }

        // The commit index on disk may be stale, because it is only written along with other data.
        // Everything in the snapshot was committed.
        hard_state.commit = hard_state.commit.max(index);
        hard_state.term = hard_state.term.max(term);
        let size = newer.iter().map(|entry| entry.data.len()).sum();
        Ok(Self {
            members,
            hard_state,
            compacted: snapshot,
            entries: newer,
            size,
            offered: None,
            is_disk_behind,
        })
    }

    pub fn compacted_index(&self) -> u64 {
        self.compacted.0
    }

    pub fn last(&self) -> u64 {
        self.compacted.0 + self.entries.len() as u64
    }

    /// Total size of the entries' data, in bytes.
    pub fn size(&self) -> usize {
        self.size
    }

    /// Returns the index up to which entries can be deleted while keeping a tail that ends at
    /// `index`. The tail has at most `entries_max` entries and `bytes_max` bytes.
    pub fn all_but_last(&self, index: u64, entries_max: u64, bytes_max: usize) -> u64 {
        let mut first = index;
        let mut bytes = 0;
        while first > self.compacted.0 && index - first < entries_max {
            bytes += self.entries[(first - self.compacted.0 - 1) as usize]
                .data
                .len();
            if bytes > bytes_max {
                break;
            }
            first -= 1;
        }
        first
    }

    /// Returns the term of an entry. Returns `None` if the entry was deleted, unless it is the last
    /// deleted entry.
    pub fn term_of(&self, index: u64) -> Option<u64> {
        if index == self.compacted.0 {
            return Some(self.compacted.1);
        }
        let position = usize::try_from(index.checked_sub(self.compacted.0 + 1)?).ok()?;
        self.entries.get(position).map(|entry| entry.term)
    }

    /// Appends entries. They replace all entries from the first one's index on.
    pub(super) fn append(&mut self, entries: &[Entry]) {
        let Some(first) = entries.first() else { return };
        assert!(
            first.index > self.compacted.0 && first.index <= self.last() + 1,
            "raft-rs appends without gaps"
        );
        for replaced in self
            .entries
            .drain((first.index - self.compacted.0 - 1) as usize..)
        {
            self.size -= replaced.data.len();
        }
        self.size += entries.iter().map(|entry| entry.data.len()).sum::<usize>();
        self.entries.extend(entries.iter().cloned());
    }

    /// Takes the snapshot that must replace the log on disk, if any. Later calls return `None`.
    pub(super) fn take_disk_restart(&mut self) -> Option<(u64, u64)> {
        std::mem::take(&mut self.is_disk_behind).then_some(self.compacted)
    }

    /// Replaces the whole log with a snapshot.
    pub(super) fn restart(&mut self, snapshot: (u64, u64), members: ConfState) {
        self.entries.clear();
        self.size = 0;
        self.compacted = snapshot;
        self.members = members;
    }

    /// Deletes the entries up to `index`.
    pub(super) fn compact(&mut self, index: u64) {
        if index <= self.compacted.0 {
            return;
        }
        let term = self
            .term_of(index)
            .expect("only applied entries are deleted");
        for dropped in self.entries.drain(..(index - self.compacted.0) as usize) {
            self.size -= dropped.data.len();
        }
        self.compacted = (index, term);
    }
}

impl Storage for Log {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(RaftState {
            hard_state: self.hard_state.clone(),
            conf_state: self.members.clone(),
        })
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _context: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        if low <= self.compacted.0 {
            return Err(StorageError::Compacted.into());
        }
        if high > self.last() + 1 {
            return Err(StorageError::Unavailable.into());
        }
        let start = (low - self.compacted.0 - 1) as usize;
        let end = (high - self.compacted.0 - 1) as usize;
        let mut entries: Vec<Entry> = self.entries.range(start..end).cloned().collect();
        limit_size(&mut entries, max_size.into());
        Ok(entries)
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        if index < self.compacted.0 {
            return Err(StorageError::Compacted.into());
        }
        self.term_of(index)
            .ok_or_else(|| StorageError::Unavailable.into())
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.compacted.0 + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last())
    }

    fn snapshot(&self, request_index: u64, to: u64) -> raft::Result<Snapshot> {
        // raft-rs panics on any other error.
        let unavailable = StorageError::SnapshotTemporarilyUnavailable;
        // A node that is not yet a member in the snapshot would reject it.
        let is_for =
            |members: &ConfState| members.voters.contains(&to) || members.learners.contains(&to);
        let offered = self
            .offered
            .as_ref()
            .filter(|(file, members)| file.index >= request_index && is_for(members));
        let (file, members) = offered.ok_or(unavailable)?;
        let mut snapshot = Snapshot {
            data: file.data().into(),
            ..Snapshot::default()
        };
        let metadata = snapshot.mut_metadata();
        metadata.index = file.index;
        metadata.term = file.term;
        metadata.set_conf_state(members.clone());
        Ok(snapshot)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(index: u64, term: u64) -> Entry {
        Entry {
            index,
            term,
            ..Entry::default()
        }
    }

    fn recover(snapshot: (u64, u64), entries: &[u64], commit: u64) -> Result<Log, LogError> {
        let entries = entries.iter().map(|index| entry(*index, 1)).collect();
        let members = ConfState {
            voters: vec![1],
            ..ConfState::default()
        };
        Log::recover(
            members,
            snapshot,
            entries,
            HardState {
                commit,
                term: 1,
                ..HardState::default()
            },
        )
    }

    #[test]
    fn a_log_with_missing_entries_is_refused() {
        assert_eq!(
            recover((0, 0), &[1, 3], 1).unwrap_err(),
            LogError::Gap {
                before: 1,
                found: 3
            }
        );
        assert_eq!(
            recover((5, 1), &[7], 5).unwrap_err(),
            LogError::Gap {
                before: 5,
                found: 7
            }
        );
        assert_eq!(
            recover((5, 1), &[4, 5, 6], 7).unwrap_err(),
            LogError::EndMissing { last: 6, commit: 7 }
        );
    }

    #[test]
    fn a_snapshot_replaces_a_log_with_a_different_entry_at_its_index() {
        let log = recover((5, 2), &[4, 5, 6], 3).unwrap();
        assert_eq!(
            (
                log.compacted_index(),
                log.last(),
                log.term_of(5),
                log.term_of(6)
            ),
            (5, 5, Some(2), None)
        );
    }

    #[test]
    fn entries_up_to_the_snapshot_are_deleted() {
        let log = recover((5, 1), &[3, 4, 5, 6, 7], 2).unwrap();
        assert_eq!(
            (log.compacted_index(), log.last(), log.hard_state.commit),
            (5, 7, 5)
        );
        assert_eq!(
            (
                log.term_of(4),
                log.term_of(5),
                log.term_of(7),
                log.term_of(8)
            ),
            (None, Some(1), Some(1), None)
        );
    }

    #[test]
    fn an_append_replaces_later_entries() {
        let mut log = recover((5, 1), &[6, 7], 5).unwrap();
        log.append(&[entry(7, 2), entry(8, 2)]);
        assert_eq!((log.last(), log.term_of(7)), (8, Some(2)));
        log.compact(7);
        assert_eq!(
            (log.compacted_index(), log.term_of(7), log.term_of(8)),
            (7, Some(2), Some(2))
        );
    }
}
