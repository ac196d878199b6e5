//! Encodes snapshots, and restores a master's state and log from its disk.

use raft::eraftpb::{Entry, HardState};
use wire::compress::{compress, decompress};
use wire::{BuildName, DecodeError, NodeId, Reader, Writer};

use super::event::Persist;
use super::raft::{Log, LogError};
use super::state::State;

/// The durable data of a master, from a disk or a simulated one.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Recovered {
    /// Bytes of the newest `SaveSnapshot`.
    pub snapshot: Option<Vec<u8>>,
    /// The log entries, sorted by index.
    pub entries: Vec<Entry>,
    pub hard_state: HardState,
}

/// Reports why a master cannot start from its disk. Ignoring any of these errors could lose
/// acknowledged requests.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RecoverError {
    #[error("cannot read the snapshot: {0}")]
    Snapshot(DecodeError),
    #[error("{0}")]
    Log(#[from] LogError),
    #[error("this master is not one of the {members} members of its group")]
    NoMember { members: usize },
    #[error("the log continues with build {0}")]
    OtherBuild(BuildName),
}

/// Reports why a build cannot continue from the snapshot of a switch.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum SwitchError {
    #[error("it cannot read the snapshot: {0}")]
    Snapshot(DecodeError),
    #[error("its program is build {0}")]
    OtherBuild(BuildName),
    #[error("it does not know a part of {record}")]
    UnknownField { record: String },
    #[error("it cannot read the state: {0}")]
    State(DecodeError),
}

impl Recovered {
    /// Applies a `Persist`. Its entries replace the existing ones from the same index on. If it has
    /// a snapshot, all existing entries are dropped.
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

    /// The build that continues from the snapshot, if there is one.
    pub fn successor(&self) -> Option<BuildName> {
        SnapshotHeader::decode(self.snapshot.as_ref()?)
            .ok()
            .map(|header| header.successor)
    }

    /// Deletes the entries up to `index`.
    pub fn compact(&mut self, index: u64) {
        self.entries.retain(|entry| entry.index > index);
    }

    /// Returns the state of the snapshot, its term, and all later entries, including those that may
    /// not be committed.
    pub fn into_unapplied(
        self,
        members: &[NodeId],
    ) -> Result<(State, u64, Vec<Entry>), RecoverError> {
        let mut entries = self.entries.clone();
        let (state, log) = self.restore(members)?;
        entries.retain(|entry| (state.index + 1..=log.last()).contains(&entry.index));
        let term = log.term_of(log.last()).unwrap_or(0);
        Ok((state, term, entries))
    }

    pub(super) fn restore(self, members: &[NodeId]) -> Result<(State, Log), RecoverError> {
        let (state, term) = match &self.snapshot {
            Some(bytes) => decode_snapshot(bytes)
                .map(|(state, header)| (state, header.term))
                .map_err(RecoverError::Snapshot)?,
            None => (State::with_initial_masters(members), 0),
        };
        let log = Log::recover(
            state.conf_state(),
            (state.index, term),
            self.entries,
            self.hard_state,
        )?;
        Ok((state, log))
    }
}

/// The first byte of a snapshot.
const VERSION: u8 = 3;

/// The beginning of a snapshot. Every build reads it, so its layout never changes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SnapshotHeader {
    /// Index and term of the last entry.
    pub index: u64,
    pub term: u64,
    /// The build that wrote the snapshot.
    pub writer: BuildName,
    /// The build that applies the entries after the snapshot. It differs from `writer` only at a
    /// switch.
    pub successor: BuildName,
}

impl SnapshotHeader {
    /// Maximum size of an encoded header, in bytes.
    pub const SIZE_MAX: usize = 256;

    /// Reads the header from the first bytes of a snapshot.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        Self::read(&mut Reader::new(bytes))
    }

    fn read(from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        if from.raw(1)?[0] != VERSION {
            return Err(DecodeError::Body {
                what: "unsupported snapshot version",
            });
        }
        let index = from.varint()?;
        let term = from.varint()?;
        let mut name = || {
            BuildName::from_bytes(from.string()?).ok_or(DecodeError::Body {
                what: "invalid name of a build",
            })
        };
        Ok(Self {
            index,
            term,
            writer: name()?,
            successor: name()?,
        })
    }
}

/// Encodes a snapshot: its header, and the compressed state. `term` is the term of the last entry.
pub fn encode_snapshot(
    term: u64,
    state: &State,
    writer: &BuildName,
    successor: &BuildName,
) -> Vec<u8> {
    let mut to = Writer::new();
    to.raw(&[VERSION]).varint(state.index).varint(term);
    to.string(writer.as_str().as_bytes())
        .string(successor.as_str().as_bytes());
    let state = state.encode();
    compress(&state, &mut to);
    to.bytes
}

/// Decodes a snapshot written by any build. Fails if it contains data that this build does not
/// know.
pub fn decode_snapshot(bytes: &[u8]) -> Result<(State, SnapshotHeader), DecodeError> {
    let (header, state) = unpack(bytes)?;
    let state = State::decode(&state)?;
    if state.index != header.index {
        return Err(DecodeError::Body {
            what: "the header has another index than the state",
        });
    }
    Ok((state, header))
}

fn unpack(bytes: &[u8]) -> Result<(SnapshotHeader, Vec<u8>), DecodeError> {
    let mut from = Reader::new(bytes);
    let header = SnapshotHeader::read(&mut from)?;
    let state = decompress(&mut from, u64::MAX)?;
    from.end()?;
    Ok((header, state))
}

/// Checks that the build `own` can continue from the snapshot of a switch. The error names the
/// record that the build cannot read.
pub fn check_snapshot(bytes: &[u8], own: &BuildName) -> Result<(), SwitchError> {
    let (header, state) = unpack(bytes).map_err(SwitchError::Snapshot)?;
    if header.successor != *own {
        return Err(SwitchError::OtherBuild(own.clone()));
    }
    let loaded = State::decode(&state).map_err(|error| match State::unreadable_record(&state) {
        Some(record) => SwitchError::UnknownField { record },
        None => SwitchError::State(error),
    })?;
    loaded.check_invariants();
    Ok(())
}

#[cfg(test)]
mod tests {
    use wire::event::LogEvent;
    use wire::job::{JobBody, JobSpec};

    use crate::core::log;
    use wire::{FixedPart, JobId, SubmitJob, WallTime};

    use super::*;

    /// A state with `count` jobs of one chunk each.
    fn with_jobs(count: u32) -> State {
        let mut state = State::default();
        for number in 1..=count {
            let mut job = JobId([7; 16]);
            job.0[..4].copy_from_slice(&number.to_be_bytes());
            let spec = JobSpec::of_command(["sh", "-c", &format!("./run {number}")]);
            let body = JobBody::encode(b"", &[], &spec);
            let fixed = SubmitJob {
                job_uuid: job,
                chunk_count: 1,
                ..SubmitJob::DEFAULT
            };
            let frame = fixed.frame(wire::NodeId([1; 16]), &body);
            let entry = log::encode_entry(WallTime(u64::from(number)), [&frame[..]]);
            let applied = state.apply(number.into(), &entry);
            assert!(
                matches!(applied.events[..], [LogEvent::JobAccepted { .. }]),
                "{applied:?}"
            );
        }
        state
    }

    #[test]
    fn a_snapshot_is_compressed_and_decodes_to_the_same_state() {
        for jobs in [0, 1, 20_000] {
            let state = with_jobs(jobs);
            let build = crate::config::compiled_build();
            let bytes = encode_snapshot(3, &state, &build, &build);
            assert!(
                jobs < 2 || bytes.len() * 3 < state.encode().len(),
                "{} bytes",
                bytes.len()
            );
            let header = SnapshotHeader {
                index: jobs.into(),
                term: 3,
                writer: build.clone(),
                successor: build,
            };
            assert_eq!(decode_snapshot(&bytes), Ok((state, header)));
        }
    }

    #[test]
    fn a_snapshot_of_another_version_is_refused() {
        assert!(decode_snapshot(b"").is_err() && decode_snapshot(&[VERSION + 1, 0, 0]).is_err());
    }
}
