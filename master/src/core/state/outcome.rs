//! The effects of log entries, and small types of the replicated state.

use std::collections::BTreeSet;

use wire::event::LogEvent;
use wire::{BootNonce, BuildName, FileId, Hash, JobId, Lost, NodeId, Writer};

use super::super::entry::RequestError;
use super::worker_boot::WorkerBoot;

/// Whether a master counts in majorities.
#[derive(Clone, Copy, PartialEq, Eq, Debug, bilrost::Enumeration)]
pub enum Membership {
    Voter = 0,
    /// Receives the log but does not vote.
    Learner = 1,
}

/// A period during which one load balancer is primary, like a term in Raft.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct Epoch {
    /// The number of the epoch; 0 if no epoch was granted yet.
    #[bilrost(1)]
    pub number: u64,
    /// The only boot of the load balancer that is primary in this epoch. Nil before the first
    /// grant.
    #[bilrost(2)]
    pub load_balancer: NodeId,
    #[bilrost(3)]
    pub boot: BootNonce,
}

impl Epoch {
    /// Checks that a report is from the primary load balancer.
    pub fn check_sender(&self, lost: &Lost) -> Result<(), RequestOutcome> {
        let sender = Self {
            number: lost.epoch,
            load_balancer: lost.header.sender(),
            boot: lost.boot,
        };
        if sender == *self {
            Ok(())
        } else {
            Err(RequestOutcome::StaleEpoch {
                current: self.number,
            })
        }
    }
}

/// The outcome of one request in an entry, which the leader turns into a reply.
///
/// Outcomes are part of the hash chain, except for their texts: masters of different versions may
/// phrase them differently.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RequestOutcome {
    /// The job is in the log, because of this request or an earlier one.
    Accepted { job: JobId, number: u64, index: u64 },
    /// Number of changed chunks, files or records. 0 if the request was applied before.
    Changed { changed: u64 },
    /// The uuid belongs to a job or file with other content.
    ExistsDifferent { detail: String },
    /// The job does not exist.
    UnknownJob { job: JobId },
    /// The file does not exist, or is being deleted.
    UnknownFile { file: FileId },
    /// The file is referenced, so its replicas must be kept.
    NeededFile { file: FileId },
    /// The request is from an epoch that is not the current one.
    StaleEpoch { current: u64 },
    /// The ledger's reply, and its hash after the command.
    Replied {
        reply: Vec<u8>,
        hash: ::ledger::Digest,
    },
    /// The request is malformed or breaks a rule. Nothing changed.
    Refused(RequestError),
}

/// `Ok` with the number of changed chunks, files or records, or `Err` with any other outcome.
pub type Changed<T = u64> = Result<T, RequestOutcome>;

impl From<RequestError> for RequestOutcome {
    fn from(error: RequestError) -> Self {
        Self::Refused(error)
    }
}

impl<T: Into<u64>> From<Changed<T>> for RequestOutcome {
    fn from(changed: Changed<T>) -> Self {
        changed.map_or_else(
            |other| other,
            |changed| Self::Changed {
                changed: changed.into(),
            },
        )
    }
}

/// The effects of one entry.
#[derive(Debug, Default)]
pub struct AppliedEntry<'a> {
    /// One outcome per request, in order. Empty if the entry itself is malformed.
    pub outcomes: Vec<RequestOutcome>,
    pub events: Vec<LogEvent<'a>>,
    /// Records to append to the ledger's journal.
    pub journal: Vec<u8>,
    /// Set if all later entries belong to another build.
    pub switch: Option<BuildName>,
    /// The workers whose gangs have changed.
    pub members: BTreeSet<WorkerBoot>,
    /// The jobs that have requested files.
    pub asking: Vec<JobId>,
}

impl RequestOutcome {
    /// Creates the outcome of a request that breaks a rule.
    pub(in crate::core) fn refused(detail: impl Into<String>) -> Self {
        Self::Refused(RequestError::Rule(detail.into()))
    }

    /// Creates the outcome of a request that its sender may not make.
    pub(in crate::core) fn not_allowed(detail: impl Into<String>) -> Self {
        Self::Refused(RequestError::NotAllowed(detail.into()))
    }

    fn encode(&self, to: &mut Writer) {
        match self {
            Self::Accepted { job, number, index } => {
                to.raw(&[1]).plain(job).varint(*number).varint(*index)
            }
            Self::Changed { changed } => to.raw(&[2]).varint(*changed),
            Self::ExistsDifferent { .. } => to.raw(&[3]),
            Self::UnknownJob { job } => to.raw(&[4]).plain(job),
            Self::UnknownFile { file } => to.raw(&[7]).plain(file),
            Self::NeededFile { file } => to.raw(&[8]).plain(file),
            Self::StaleEpoch { current } => to.raw(&[5]).varint(*current),
            Self::Replied { hash, .. } => to.raw(&[9]).raw(hash),
            Self::Refused(RequestError::Malformed(_)) => to.raw(&[6]),
            Self::Refused(RequestError::Rule(_)) => to.raw(&[10]),
            Self::Refused(RequestError::NotAllowed(_)) => to.raw(&[11]),
        };
    }
}

impl AppliedEntry<'_> {
    /// The next value of `State::chain`.
    pub(super) fn chained(&self, before: Hash, entry: &[u8]) -> Hash {
        let mut to = Writer::new();
        to.plain(&before)
            .string(entry)
            .varint(self.outcomes.len() as u64);
        for outcome in &self.outcomes {
            outcome.encode(&mut to);
        }
        for event in &self.events {
            event.encode(&mut to);
        }
        content::hash_bytes(&to.bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hash_chain_covers_the_kind_of_a_refusal_but_not_its_text() {
        let chain = |outcome| {
            AppliedEntry {
                outcomes: vec![outcome],
                ..Default::default()
            }
            .chained(Hash::NIL, b"")
        };
        assert_eq!(
            chain(RequestOutcome::refused("too late")),
            chain(RequestOutcome::refused("the job has ended"))
        );
        assert_ne!(
            chain(RequestOutcome::refused("too late")),
            chain(RequestOutcome::not_allowed("too late"))
        );
    }
}
