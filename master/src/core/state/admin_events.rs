//! The administrative events that `zg events` shows: who changed masters, nodes and access, and when.
//!
//! Each account has its own list, and no event is dropped while it is recent, so nobody can push an event out by
//! causing others. Refused requests never enter the log, so each leader keeps its own list of the requests that it
//! refused.

use std::collections::{BTreeMap, VecDeque};

use wire::record::EventRecord;
use wire::{DecodeError, JobId, Reader, WallTime, Writer};

use super::super::entry::{AccessChange, LogRequest, MasterStep, NodeStep};
use super::State;
use super::directory::name_of;

/// Number of events of each account that are kept whatever their age.
const EVENTS_KEPT: usize = 1_000;
/// No event is dropped before it has this age.
pub const EVENT_DAYS: u64 = 30;
/// An account with so many recent events can only revoke keys.
pub const RECENT_EVENTS_MAX: usize = 10_000;

/// The events of each account, oldest first.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct AdminEvents(BTreeMap<u64, VecDeque<EventRecord>>);

fn is_recent(event: &EventRecord, now: WallTime) -> bool {
    now.0.saturating_sub(event.at.0) < EVENT_DAYS * 86_400_000_000
}

impl AdminEvents {
    /// Adds an event. One that cannot be prevented, such as a refusal, is left out if its account is far beyond the
    /// limit.
    pub fn push(&mut self, at: WallTime, account: u64, text: String) {
        let events = self.0.entry(account).or_default();
        while events.len() >= EVENTS_KEPT && events.front().is_some_and(|oldest| !is_recent(oldest, at)) {
            events.pop_front();
        }
        if account == 0 || events.len() < 2 * RECENT_EVENTS_MAX {
            events.push_back(EventRecord { at, account, text });
        }
    }

    /// True if the account has reached `RECENT_EVENTS_MAX`.
    pub fn is_full(&self, account: u64, now: WallTime) -> bool {
        let event = self.0.get(&account).and_then(|events| events.iter().nth_back(RECENT_EVENTS_MAX - 1));
        account != 0 && event.is_some_and(|event| is_recent(event, now))
    }

    pub fn iter(&self) -> impl Iterator<Item = &EventRecord> {
        self.0.values().flatten()
    }

    pub fn encode(&self, to: &mut Writer) {
        to.varint(self.iter().count() as u64);
        self.iter().for_each(|event| event.encode(to));
    }

    pub fn decode(from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let mut events = Self::default();
        for _ in 0..from.varint()? {
            let event = EventRecord::decode(from)?;
            events.0.entry(event.account).or_default().push_back(event);
        }
        Ok(events)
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
            AccessChange::Revoke { key, with_joined } => {
                let others = if *with_joined { ", and those that joined through it" } else { "" };
                format!("revoke key {}{others}", wire::z85(&key.0))
            }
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
        | LogRequest::Survived(_)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nobody_can_push_events_out() {
        let (mut events, now) = (AdminEvents::default(), WallTime(1));
        events.push(now, 0, "add a master".into());
        events.push(now, 7, "invite the thief".into());
        (0..3 * RECENT_EVENTS_MAX).for_each(|_| events.push(now, 7, "noise".into()));
        let texts: Vec<&str> = events.iter().map(|event| &*event.text).collect();
        assert_eq!((&texts[..2], texts.len()), (&["add a master", "invite the thief"][..], 1 + 2 * RECENT_EVENTS_MAX));
        assert!(events.is_full(7, now) && !events.is_full(8, now));

        let later = WallTime(now.0 + EVENT_DAYS * 86_400_000_000);
        assert!(!events.is_full(7, later));
        events.push(later, 7, "more".into());
        assert_eq!(events.iter().count(), 1 + EVENTS_KEPT);
    }
}
