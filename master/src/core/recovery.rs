//! Encodes snapshots, and restores a master's state and log from its disk.

use raft::eraftpb::{Entry, HardState};
use wire::compress::{compress, decompress};
use wire::{DecodeError, NodeId, Reader, Writer};

use super::event::Persist;
use super::raft::{Log, LogError};
use super::state::State;

/// The durable data of a master, from a disk or a simulated one.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Recovered {
    /// Bytes of the newest `SaveSnapshot`.
    pub snapshot: Option<Vec<u8>>,
    /// Sorted by index.
    pub entries: Vec<Entry>,
    pub hard_state: HardState,
}

/// Reports why a master cannot start from its disk. Ignoring any of these errors could lose acknowledged requests.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RecoverError {
    #[error("cannot read the snapshot: {0}")]
    Snapshot(DecodeError),
    #[error("{0}")]
    Log(#[from] LogError),
    #[error("this master is not one of the {members} members of its group")]
    NoMember { members: usize },
}

impl Recovered {
    /// Applies a `Persist`. Its entries replace the existing ones from the same index on. If it has a snapshot, all
    /// existing entries are dropped.
    pub fn persist(&mut self, persist: &Persist) {
        if persist.snapshot.is_some() {
            self.entries.clear();
        }
        if let Some(first) = persist.entries.first() {
            self.entries.retain(|entry| entry.index < first.index);
            self.entries.extend(persist.entries.iter().cloned());
        }
        self.hard_state = persist.hard_state.clone();
    }

    /// Deletes the entries up to `index`.
    pub fn compact(&mut self, index: u64) {
        self.entries.retain(|entry| entry.index > index);
    }

    /// Returns the state of the snapshot, its term, and all later entries, including those that may not be committed.
    pub fn into_unapplied(self, members: &[NodeId]) -> Result<(State, u64, Vec<Entry>), RecoverError> {
        let mut entries = self.entries.clone();
        let (state, log) = self.restore(members)?;
        entries.retain(|entry| (state.index + 1..=log.last()).contains(&entry.index));
        let term = log.term_of(log.last()).unwrap_or(0);
        Ok((state, term, entries))
    }

    pub(super) fn restore(self, members: &[NodeId]) -> Result<(State, Log), RecoverError> {
        let (state, term) = match &self.snapshot {
            Some(bytes) => decode_snapshot(bytes).map_err(RecoverError::Snapshot)?,
            None => (State::founded(members), 0),
        };
        let log = Log::recover(state.conf_state(), (state.index, term), self.entries, self.hard_state)?;
        Ok((state, log))
    }
}

/// Version of the layout: the first byte.
const VERSION: u8 = 2;

/// Encodes a snapshot: the term of its last entry, and the compressed state.
pub fn encode_snapshot(term: u64, state: &State) -> Vec<u8> {
    let state = state.encode();
    let mut to = Writer::new();
    compress(&state, to.raw(&[VERSION]).varint(term));
    to.bytes
}

/// Decodes a snapshot. Returns the state and the term of its last entry.
pub fn decode_snapshot(bytes: &[u8]) -> Result<(State, u64), DecodeError> {
    let mut from = Reader::new(bytes);
    if from.raw(1)?[0] != VERSION {
        return Err(DecodeError::Body { what: "unsupported snapshot version" });
    }
    let (term, state) = (from.varint()?, decompress(&mut from, u64::MAX)?);
    from.end()?;
    Ok((State::decode(&state)?, term))
}

#[cfg(test)]
mod tests {
    use wire::event::LogEvent;
    use wire::job::{JobBody, JobSpec};

    use wire::{FixedPart, JobId, SubmitJob, WallTime, log};

    use super::*;

    /// A state with `count` jobs of one chunk each.
    fn with_jobs(count: u32) -> State {
        let mut state = State::default();
        for number in 1..=count {
            let mut job = JobId([7; 16]);
            job.0[..4].copy_from_slice(&number.to_be_bytes());
            let spec = JobSpec::of_command(["sh", "-c", &format!("./run {number}")]);
            let body = JobBody::encode(b"", &[], &spec);
            let fixed = SubmitJob { job_uuid: job, chunk_count: 1, ..SubmitJob::DEFAULT };
            let frame = fixed.frame(wire::NodeId([1; 16]), &body);
            let entry = log::encode_entry(WallTime(u64::from(number)), [&frame[..]]);
            let applied = state.apply(number.into(), &entry);
            assert!(matches!(applied.events[..], [LogEvent::JobAccepted { .. }]), "{applied:?}");
        }
        state
    }

    #[test]
    fn a_snapshot_is_compressed_and_decodes_to_the_same_state() {
        for jobs in [0, 1, 20_000] {
            let state = with_jobs(jobs);
            let bytes = encode_snapshot(3, &state);
            assert!(jobs < 2 || bytes.len() * 3 < state.encode().len(), "{} bytes", bytes.len());
            assert_eq!(decode_snapshot(&bytes), Ok((state, 3)));
        }
    }

    #[test]
    fn a_snapshot_of_another_version_is_refused() {
        assert!(decode_snapshot(b"").is_err() && decode_snapshot(&[VERSION + 1, 0, 0]).is_err());
    }
}
