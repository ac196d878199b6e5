//! The administrative events that `zg events` shows: who changed masters, nodes and access, and when.
//!
//! Refused requests never enter the log, so each leader keeps its own list of the requests that it refused.

use std::collections::VecDeque;

use wire::record::EventRecord;
use wire::{DecodeError, JobId, Reader, WallTime, Writer};

use super::super::entry::{AccessChange, LogRequest, MasterStep, NodeStep};
use super::State;
use super::directory::name_of;

/// Maximum number of events to keep.
const EVENTS_MAX: usize = 1_000;

/// The most recent events, oldest first.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct AdminEvents(VecDeque<EventRecord>);

impl AdminEvents {
    pub fn push(&mut self, at: WallTime, account: u64, text: String) {
        if self.0.len() == EVENTS_MAX {
            self.0.pop_front();
        }
        self.0.push_back(EventRecord { at, account, text });
    }

    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &EventRecord> {
        self.0.iter()
    }

    pub fn encode(&self, to: &mut Writer) {
        to.varint(self.0.len() as u64);
        self.0.iter().for_each(|event| event.encode(to));
    }

    pub fn decode(from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        (0..from.varint()?).map(|_| EventRecord::decode(from)).collect::<Result<_, _>>().map(Self)
    }
}

/// Describes a request of an operator or account, if it is an administrative one.
pub fn describe(state: &State, account: u64, request: &LogRequest<'_>) -> Option<String> {
    let node = |id| state.nodes.get(id).map_or_else(|| id.to_string(), |known| known.name.clone());
    let of_other = |job: &JobId| {
        let known = state.jobs.get(job).filter(|known| known.owner != account)?;
        Some(format!("job {} of {}", known.number, name_of(known.owner)))
    };
    match request {
        LogRequest::ChangeMaster(change) => match &change.step {
            MasterStep::Add(record) => Some(format!("add master {}", record.name)),
            MasterStep::Promote => None,
            MasterStep::Remove => Some(format!("remove master {}", node(&change.node))),
        },
        LogRequest::ChangeNode(change) => {
            let verb = match change.step {
                NodeStep::Drain => "drain",
                NodeStep::Undrain => "undrain",
                NodeStep::Forget { .. } => "remove",
                NodeStep::Leave => return None,
            };
            Some(format!("{verb} node {}", node(&change.node)))
        }
        LogRequest::ChangeAccess(change) => Some(match change {
            AccessChange::Invite(invited) if invited.role == wire::Role::Client => {
                format!("invite {}", name_of(invited.account))
            }
            AccessChange::Invite(invited) => format!("invite {} nodes with role {}", invited.uses, invited.role),
            AccessChange::Join { node, .. } => format!("register a key for {node}"),
            AccessChange::Remove { account, heir: 0 } => format!("remove account {}", name_of(*account)),
            AccessChange::Remove { account, heir } => {
                format!("remove account {}, and give its files to {}", name_of(*account), name_of(*heir))
            }
            AccessChange::Revoke { key } => format!("revoke key {}", wire::z85(&key.0)),
            AccessChange::AddToken(token) => {
                format!("create an access token ({}) for {}", token.scope, name_of(token.account))
            }
            AccessChange::SetUnixUser { account, name, .. } if name.is_empty() => {
                format!("remove the Unix user of {}", name_of(*account))
            }
            AccessChange::SetUnixUser { account, id, name } => {
                format!("set the Unix user of {} to {name} ({id})", name_of(*account))
            }
        }),
        LogRequest::Cancel(cancel) => of_other(&cancel.job).map(|job| format!("cancel {job}")),
        LogRequest::ChangeJob(change) => of_other(&change.job).map(|job| format!("change {job}")),
        LogRequest::Forget(job) => of_other(job).map(|job| format!("forget {job}")),
        LogRequest::Submit(_)
        | LogRequest::SubmitGraph(_)
        | LogRequest::Share(_)
        | LogRequest::Results(_)
        | LogRequest::Register(_)
        | LogRequest::Lost(..)
        | LogRequest::GrantEpoch(_)
        | LogRequest::RecordFile(_)
        | LogRequest::ArchiveSegment(_)
        | LogRequest::ArchiveShard(_)
        | LogRequest::ArchiveDefinition(_)
        | LogRequest::DropFiles(..)
        | LogRequest::Pin(..)
        | LogRequest::Expire(_)
        | LogRequest::ImportKeys(_)
        | LogRequest::Command(_)
        | LogRequest::RunTask(..)
        | LogRequest::FoundLedger(_)
        | LogRequest::TickLedger { .. } => None,
    }
}
