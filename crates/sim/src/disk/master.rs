//! The disk of a master. Writes are performed in order; in a crash, a pending write is either lost
//! or completes without being reported.
//!
//! The log behaves like raft-engine's. A write is one batch of records with a checksum at the end.
//! A crash during a write leaves some of its records, the last one possibly garbled; a reader drops
//! a batch with a wrong checksum. A mark beside the log holds the number of the last synced write,
//! and a reader refuses a log that ends before that write.

use std::collections::{BTreeSet, VecDeque};

use master::core::{Entry, HardState, Persist, Recovered, Ticket};
use wire::{BuildName, Duration, Instant};

use crate::random::Random;

/// A write that a master requested. A snapshot is a separate file, renamed once it is complete: a
/// crash leaves all of it or nothing.
#[derive(Debug)]
pub enum Write {
    Persist(Persist),
    Snapshot {
        ticket: Ticket,
        index: u64,
        bytes: Vec<u8>,
    },
    Compact {
        index: u64,
    },
}

/// A completed write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Written {
    Persist(Ticket),
    Snapshot(Ticket),
    Compact,
}

/// A record in the log. A `Persist` writes them in this order.
#[derive(Clone, Debug)]
enum LogRecord {
    /// Invalidates all earlier records.
    Clear,
    Entry(Entry),
    HardState(HardState),
    /// The number of this write.
    Number(u64),
}

#[derive(Debug, Default)]
pub struct MasterDisk {
    /// The state that a restart recovers.
    pub durable: Recovered,
    /// Number of the last write in the log.
    last_write: u64,
    /// Number of the last synced write, stored beside the log.
    mark: u64,
    /// Records of a write that a crash interrupted. They have no valid checksum.
    torn: Vec<LogRecord>,
    pending: VecDeque<Write>,
    /// When the last pending write completes: the disk performs one at a time.
    busy_until: Instant,
    /// Log index of the snapshot.
    pub snapshot_index: u64,
    /// The highest log index that was deleted after a snapshot.
    pub compacted: u64,
    /// The build that runs while there is no snapshot.
    pub first_build: Option<BuildName>,
    /// The log indexes of the build switches for which the disk has a backup.
    pub switches: BTreeSet<u64>,
}

impl MasterDisk {
    /// Returns the state that a new process recovers. Panics if the log ends before the last synced
    /// write.
    pub fn recover(&mut self) -> Recovered {
        self.torn.clear();
        let (last, mark) = (self.last_write, self.mark);
        assert!(
            mark <= last,
            "the log ends with write {last}, but write {mark} was acknowledged"
        );
        self.durable.clone()
    }

    /// Queues a write that takes this long, and returns when it completes.
    pub fn write(&mut self, write: Write, now: Instant, takes: Duration) -> Instant {
        self.pending.push_back(write);
        self.busy_until = self.busy_until.max(now) + takes;
        self.busy_until
    }

    /// Returns true if the log ends with an interrupted write that `recover` has not dropped yet.
    pub fn is_torn(&self) -> bool {
        !self.torn.is_empty()
    }

    /// Returns the entry with which an interrupted write ends. It may be garbled.
    pub fn torn_entry(&self) -> Option<&Entry> {
        match self.torn.last()? {
            LogRecord::Entry(entry) => Some(entry),
            LogRecord::Clear | LogRecord::HardState(_) | LogRecord::Number(_) => None,
        }
    }

    /// Returns true while a log write is pending.
    pub fn is_writing(&self) -> bool {
        self.pending
            .iter()
            .any(|write| matches!(write, Write::Persist(_)))
    }

    /// Returns true if the oldest pending write is a log write. Only such a write reports
    /// `DiskFull` to the core.
    pub fn is_persist_next(&self) -> bool {
        matches!(self.pending.front(), Some(Write::Persist(_)))
    }

    /// Returns true if the oldest pending write is a snapshot.
    pub fn is_snapshot_next(&self) -> bool {
        matches!(self.pending.front(), Some(Write::Snapshot { .. }))
    }

    /// Completes the oldest pending write.
    pub fn perform(&mut self) -> Written {
        match self.pending.pop_front().expect("a write is pending") {
            Write::Persist(persist) => {
                let ticket = persist.ticket;
                self.records(persist)
                    .into_iter()
                    .for_each(|record| self.take(record));
                self.mark = self.last_write;
                Written::Persist(ticket)
            }
            Write::Snapshot {
                ticket,
                index,
                bytes,
            } => {
                // Keep the newest, whichever was written last: a fetched snapshot may overtake a
                // local one.
                if index >= self.snapshot_index {
                    self.durable.snapshot = Some(bytes);
                    self.snapshot_index = index;
                }
                Written::Snapshot(ticket)
            }
            Write::Compact { index } => {
                self.durable.compact(index);
                self.compacted = self.compacted.max(index);
                Written::Compact
            }
        }
    }

    fn records(&self, persist: Persist) -> Vec<LogRecord> {
        let Persist {
            entries,
            hard_state,
            snapshot,
            ..
        } = persist;
        let clear = snapshot.map(|_| LogRecord::Clear).into_iter();
        let entries = entries.into_iter().map(LogRecord::Entry);
        clear
            .chain(entries)
            .chain([
                LogRecord::HardState(hard_state),
                LogRecord::Number(self.last_write + 1),
            ])
            .collect()
    }

    fn take(&mut self, record: LogRecord) {
        match record {
            LogRecord::Clear => {
                self.durable.entries.clear();
                self.durable.hard_state = HardState::default();
                self.last_write = 0;
            }
            LogRecord::Entry(entry) => {
                let entries = &mut self.durable.entries;
                entries.truncate(entries.partition_point(|before| before.index < entry.index));
                entries.push(entry);
            }
            LogRecord::HardState(hard_state) => self.durable.hard_state = hard_state,
            LogRecord::Number(number) => self.last_write = number,
        }
    }

    /// Returns a durable log entry.
    pub fn entry(&self, index: u64) -> Option<&Entry> {
        let first = self.durable.entries.first()?.index;
        let entry = self
            .durable
            .entries
            .get(usize::try_from(index.checked_sub(first)?).ok()?)?;
        assert_eq!(entry.index, index, "the log on disk has no gaps");
        Some(entry)
    }

    /// Flips a bit of the last entry. The checksum stays valid, so recovery does not detect the
    /// change.
    pub fn corrupt_log(&mut self) {
        let entry = self
            .durable
            .entries
            .last_mut()
            .expect("the log has an entry");
        assert!(
            entry.index > self.snapshot_index,
            "the entry is in the snapshot"
        );
        let mut data = entry.data.to_vec();
        *data.last_mut().expect("the entry has data") ^= 1;
        entry.data = data.into();
    }

    /// Completes a random number of the pending writes without reporting them, and interrupts the
    /// next one.
    pub fn crash(&mut self, random: &mut Random) {
        let mut mark = self.mark;
        for _ in 0..random.between(0, self.pending.len() as u64 + 1) {
            mark = self.mark;
            self.perform();
        }
        // The mark is updated after the log, so the crash may leave it one write behind.
        if random.happens(500) {
            self.mark = mark;
        }
        if let Some(Write::Persist(persist)) = self.pending.pop_front() {
            self.torn = self.records(persist);
            // Always drop at least the last record, the write's number, so that the write is
            // incomplete.
            self.torn
                .truncate(random.between(0, self.torn.len() as u64) as usize);
            if random.happens(500) {
                self.torn.last_mut().into_iter().for_each(garble);
            }
        }
        self.pending.clear();
        self.busy_until = Instant::default();
    }
}

/// Overwrites the second half of a record with zeros.
fn garble(record: &mut LogRecord) {
    match record {
        LogRecord::Entry(entry) => {
            let mut data = entry.data.to_vec();
            let half = data.len() / 2;
            data[half..].fill(0);
            entry.data = data.into();
        }
        LogRecord::HardState(hard_state) => (hard_state.vote, hard_state.commit) = (0, 0),
        LogRecord::Clear | LogRecord::Number(_) => {}
    }
}
