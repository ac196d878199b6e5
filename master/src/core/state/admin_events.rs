//! The administrative events that `zg events` shows: who changed masters, nodes and access, and
//! when.
//!
//! Each account has its own list, and no event is dropped while it is recent, so nobody can push an
//! event out by causing others. Refused requests never enter the log, so each leader keeps its own
//! list of the requests that it refused.

use std::collections::BTreeMap;

use wire::quota::{QuotaChange, QuotaSetting};
use wire::record::EventRecord;
use wire::{AccountId, JobId, NodeId, WallTime};

use wire::change::{AccessChange, MasterStep, NodeStep};
use wire::owner::NamedUser;
use wire::usage::{HOUR_US, ProjectStep};

use super::super::entry::LogRequest;
use super::State;

/// Number of events per account that are kept regardless of their age.
const EVENTS_KEPT: usize = 1_000;
/// Minimum age in days at which an event may be dropped.
pub const EVENT_DAYS: u64 = 30;
/// Maximum number of recent events per account. At this limit, the account can only revoke keys.
pub const RECENT_EVENTS_MAX: usize = 10_000;

/// Ephemeral workers join and leave all day. These events are recorded at most once in
/// `ROUTINE_INTERVAL_US`, so that they never reach `RECENT_EVENTS_MAX`.
const EPHEMERAL_WORKERS_INVITED: &str = "invite ephemeral workers for allocations";
const EPHEMERAL_WORKERS_JOINED: &str = "register keys for ephemeral workers";
const EPHEMERAL_WORKERS_UNINVITED: &str = "revoke unused invitations of allocations";
const ROUTINE_INTERVAL_US: u64 = 3_600_000_000;

/// The events of each account, oldest first.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct AdminEvents(#[bilrost(1)] BTreeMap<AccountId, Vec<EventRecord>>);

fn is_recent(event: &EventRecord, now: WallTime) -> bool {
    now.0.saturating_sub(event.at.0) < EVENT_DAYS * 86_400_000_000
}

impl AdminEvents {
    /// Adds an event. An event that cannot be prevented, such as a refusal, is dropped if its
    /// account is far beyond the limit.
    pub fn push(&mut self, at: WallTime, account: AccountId, text: String) {
        let events = self.0.entry(account).or_default();
        let surplus = (events.len() + 1).saturating_sub(EVENTS_KEPT);
        let old = events[..surplus]
            .iter()
            .take_while(|event| !is_recent(event, at))
            .count();
        events.drain(..old);
        if account.is_first() || events.len() < 2 * RECENT_EVENTS_MAX {
            events.push(EventRecord { at, account, text });
        }
    }

    /// True if this is a routine event for ephemeral workers that was already recorded a short time
    /// ago.
    pub fn is_routine(&self, account: AccountId, text: &str, now: WallTime) -> bool {
        let newest_first = self.0.get(&account).into_iter().flatten().rev();
        let mut recent =
            newest_first.take_while(|event| now.0.saturating_sub(event.at.0) < ROUTINE_INTERVAL_US);
        [
            EPHEMERAL_WORKERS_INVITED,
            EPHEMERAL_WORKERS_JOINED,
            EPHEMERAL_WORKERS_UNINVITED,
        ]
        .contains(&text)
            && recent.any(|event| event.text == text)
    }

    /// True if the account has reached `RECENT_EVENTS_MAX`.
    pub fn is_full(&self, account: AccountId, now: WallTime) -> bool {
        let event = self
            .0
            .get(&account)
            .and_then(|events| events.iter().nth_back(RECENT_EVENTS_MAX - 1));
        !account.is_first() && event.is_some_and(|event| is_recent(event, now))
    }

    pub fn iter(&self) -> impl Iterator<Item = &EventRecord> {
        self.0.values().flatten()
    }
}

fn quota_text(change: &QuotaChange) -> String {
    match change {
        QuotaChange::Nothing => String::new(),
        QuotaChange::Account {
            account,
            kind,
            setting,
        } => {
            let of = account.map_or("all accounts".into(), |account| account.to_string());
            let value = |setting: QuotaSetting| {
                setting
                    .amount
                    .map_or("none".into(), |amount| kind.text(amount))
            };
            format!(
                "set the quota '{kind}' of {of} to {}",
                setting.map_or("the default".into(), value)
            )
        }
        QuotaChange::Pool {
            name,
            amount: Some(amount),
        } => format!("set the pool {name} to {amount}"),
        QuotaChange::Pool { name, amount: None } => format!("remove the pool {name}"),
    }
}

/// Describes a request of an operator or account, if it is an administrative one.
pub fn describe(state: &State, account: AccountId, request: &LogRequest<'_>) -> Option<String> {
    match request {
        LogRequest::ChangeMaster(change) => match &change.step {
            MasterStep::Add(record) => Some(format!("add master {}", record.name)),
            MasterStep::Promote => None,
            MasterStep::Remove => Some(format!("remove master {}", node_name(state, change.node))),
        },
        LogRequest::SwitchBuild(build) => Some(format!("switch the masters to build {build}")),
        LogRequest::ChangeNode(change) => {
            let verb = match change.step {
                NodeStep::Drain => "drain",
                NodeStep::Undrain => "undrain",
                NodeStep::Restart { .. } => "restart",
                NodeStep::Forget { .. } => "remove",
                NodeStep::Leave { .. } => return None,
            };
            Some(format!("{verb} node {}", node_name(state, change.node)))
        }
        LogRequest::ChangeAccess(change) => access_text(state, change),
        LogRequest::StoreSecret(secret) => Some(format!("set the secret {}", secret.name)),
        LogRequest::Cancel(cancel) => foreign_job_text(state, account, "cancel", cancel.job),
        LogRequest::ChangeJob(change) => foreign_job_text(state, account, "change", change.job),
        LogRequest::Adopt(adoption) => foreign_job_text(state, account, "change", adoption.job),
        LogRequest::Forget(job) => foreign_job_text(state, account, "forget", *job),
        LogRequest::Submit(_) | LogRequest::SubmitGraph(_) => {
            let earlier = request.submits().first()?.spec.rerun_of?;
            foreign_job_text(state, account, "rerun", earlier)
        }
        LogRequest::Share(_)
        | LogRequest::AddFileRequests(_)
        | LogRequest::ExtendWorkspace(..)
        | LogRequest::AbandonFileRequests(_)
        | LogRequest::Results(_)
        | LogRequest::Register(_)
        | LogRequest::Lost(..)
        | LogRequest::Survived(..)
        | LogRequest::Lease(_)
        | LogRequest::Abandon(_)
        | LogRequest::Meter(_)
        | LogRequest::GrantEpoch(_)
        | LogRequest::RecordFile(_)
        | LogRequest::ArchiveSegment(_)
        | LogRequest::ArchiveShard(_)
        | LogRequest::ArchiveDefinition(_)
        | LogRequest::ArchiveJournal(_)
        | LogRequest::DropFiles(..)
        | LogRequest::Pin(..)
        | LogRequest::Expire(_)
        | LogRequest::ImportKeys(_)
        | LogRequest::ShareKey(_)
        | LogRequest::Command(_)
        | LogRequest::RunTask(..)
        | LogRequest::FoundLedger(_)
        | LogRequest::TickLedger { .. } => None,
    }
}

fn node_name(state: &State, node: NodeId) -> String {
    state
        .nodes
        .get(&node)
        .map_or_else(|| node.to_string(), wire::record::NodeRecord::full_name)
}

/// Describes an action on a job, if the job belongs to another account.
fn foreign_job_text(state: &State, account: AccountId, verb: &str, job: JobId) -> Option<String> {
    let known = state
        .jobs
        .get(&job)
        .filter(|known| known.owner != account)?;
    Some(format!("{verb} job {} of {}", known.number, known.owner))
}

fn access_text(state: &State, change: &AccessChange) -> Option<String> {
    Some(match change {
        AccessChange::SetAllocator(_)
        | AccessChange::RemoveAllocator { .. }
        | AccessChange::EndDashboardSession { .. }
        | AccessChange::SetSecret(_) => {
            return None;
        }
        AccessChange::SetBudget {
            holder,
            unit,
            budget: Some(budget),
        } => {
            format!(
                "set the budget of {holder} to {} {unit} per {}",
                budget.limit_us as f64 / HOUR_US as f64,
                budget.period
            )
        }
        AccessChange::SetBudget {
            holder,
            unit,
            budget: None,
        } => {
            format!("remove the budget of {holder} in {unit}")
        }
        AccessChange::ChangeProject { name, step } => match step {
            ProjectStep::Create(owner) => format!("create project {name} for {owner}"),
            ProjectStep::AddMember(member) => format!("add {member} to project {name}"),
            ProjectStep::RemoveMember(member) => format!("remove {member} from project {name}"),
            ProjectStep::Remove => format!("remove project {name}"),
        },
        AccessChange::ResumeDeletion => "resume deletion".into(),
        AccessChange::NoteBackup => "write a backup".into(),
        AccessChange::RemoveSecret { name } => format!("remove the secret {name}"),
        AccessChange::Invite(invited) if invited.allocation.is_some() => {
            EPHEMERAL_WORKERS_INVITED.into()
        }
        AccessChange::Join {
            is_ephemeral: true, ..
        } => EPHEMERAL_WORKERS_JOINED.into(),
        AccessChange::Revoke {
            key,
            with_joined: false,
        } if state.directory.is_for_allocation(*key) => EPHEMERAL_WORKERS_UNINVITED.into(),
        AccessChange::Invite(invited) if invited.role == wire::Role::Client => {
            format!("invite {}", invited.account)
        }
        AccessChange::Invite(invited) => {
            format!("invite {} nodes with role {}", invited.uses, invited.role)
        }
        AccessChange::Join { node, .. } => format!("register a key for {node}"),
        AccessChange::Remove {
            account,
            heir: None,
        } => format!("remove account {account}"),
        AccessChange::Remove {
            account,
            heir: Some(heir),
        } => {
            format!("remove account {account}, and give its files to {heir}")
        }
        AccessChange::Revoke { key, with_joined } => {
            let others = if *with_joined {
                ", and those that joined through it"
            } else {
                ""
            };
            format!("revoke key {}{others}", wire::z85(&key.0))
        }
        AccessChange::AddToken(token) => {
            format!(
                "create an access token ({}) for {}",
                token.scope, token.account
            )
        }
        AccessChange::SetQuotas { changes } => changes
            .iter()
            .map(quota_text)
            .collect::<Vec<_>>()
            .join(", "),
        AccessChange::SetOperator {
            account,
            is_operator,
        } => {
            let rank = if *is_operator { "an" } else { "no" };
            format!("make {account} {rank} operator")
        }
        AccessChange::MapStarter(NamedUser { id, name }) => format!(
            "set the Unix user of {} to {name} ({id}), for jobs with host options",
            AccountId::First
        ),
        AccessChange::SetUnixUser {
            account,
            user: None,
        } => {
            format!("remove the Unix user of {account}")
        }
        AccessChange::SetUnixUser {
            account,
            user: Some(NamedUser { id, name }),
        } => {
            format!("set the Unix user of {account} to {name} ({id})")
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nobody_can_push_events_out() {
        let (mut events, now) = (AdminEvents::default(), WallTime(1));
        let [ann, bob] = ["ann", "bob"].map(|name| name.parse().unwrap());
        events.push(now, AccountId::First, "add a master".into());
        events.push(now, ann, "invite the thief".into());
        (0..3 * RECENT_EVENTS_MAX).for_each(|_| events.push(now, ann, "noise".into()));
        let texts: Vec<&str> = events.iter().map(|event| &*event.text).collect();
        assert_eq!(
            (&texts[..2], texts.len()),
            (
                &["add a master", "invite the thief"][..],
                1 + 2 * RECENT_EVENTS_MAX
            )
        );
        assert!(events.is_full(ann, now) && !events.is_full(bob, now));

        let later = WallTime(now.0 + EVENT_DAYS * 86_400_000_000);
        assert!(!events.is_full(ann, later));
        events.push(later, ann, "more".into());
        assert_eq!(events.iter().count(), 1 + EVENTS_KEPT);
    }
}
