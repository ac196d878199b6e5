//! Checks the guarantees after every event, and panics at the first violation.
//!
//! The checkers have access to the logs on the masters' disks, all messages and all programs. They
//! keep their own copy of the replicated state (`history`). They check acknowledgements to clients
//! (`acknowledgements`) and chunk records (`records`). They also check that nothing is acknowledged
//! before it is durable (`durable`), each epoch has one primary (`epochs`), no chunk runs again
//! unnecessarily (`rerun`) or twice on the same paths (`leases`), no member outlives its attempt
//! (`gangs`), work is paid for exactly (`metering`), and the scheduler keeps its
//! promises (`overcommit`, `reserved`, `waiting`).

mod acknowledgements;
mod durable;
mod epochs;
mod gangs;
mod history;
mod leases;
mod metering;
mod overcommit;
mod records;
mod rerun;
mod reserved;
mod waiting;

use std::collections::BTreeMap;

use wire::{Duration, Instant, Kind, Message, Role};

use crate::machine::Machine;
use crate::network::Host;
use crate::process::RunJournal;
use crate::role::Process;

use acknowledgements::AcknowledgementChecker;
use epochs::EpochChecker;
use rerun::Reruns;
use reserved::ReservedCapacity;
use waiting::Waits;

pub use epochs::StaleCommandCheck;
pub use history::History;

/// A worker that is silent for this long may be declared lost.
pub const GRACE: Duration = Duration::from_secs(5);

/// The message kinds that are decoded on arrival. Decoding every kind would take longer than the
/// checks.
const CHECKED_ON_ARRIVAL: [Kind; 7] = [
    Kind::WorkerStatus,
    Kind::NodeHello,
    Kind::Lost,
    Kind::Inventory,
    Kind::WorkerRequest,
    Kind::Retract,
    Kind::Kill,
];
/// The kinds that are decoded when a master or a load balancer sends them.
const CHECKED_WHEN_SENT: [Kind; 8] = [
    Kind::RaftMessage,
    Kind::JobAccepted,
    Kind::Committed,
    Kind::ResultConfirmed,
    Kind::WorkerRequest,
    Kind::Retract,
    Kind::Kill,
    Kind::Error,
];

#[derive(Debug, Default)]
pub struct Checker {
    pub history: History,
    pub acknowledgements: AcknowledgementChecker,
    epochs: EpochChecker,
    pub reruns: Reruns,
    pub reserved: ReservedCapacity,
    pub waits: Waits,
    /// Number of runs in the journal that have been checked.
    runs_seen: usize,
    /// True if the current event is an assignment.
    has_request_arrived: bool,
    /// Per storage node, the number of file deletions that have been checked.
    discarded_seen: BTreeMap<Host, usize>,
}

impl Checker {
    pub fn on_start(&mut self, machines: &[Machine], host: Host) {
        if let Some(Process::Master(shell)) = machines[host.0]
            .process
            .as_ref()
            .filter(|_| !machines[host.0].is_former)
        {
            self.history.on_master_start(host, shell);
        }
    }

    /// Called before a process receives a message. Afterwards, the caller must call `check` on the
    /// result.
    pub fn before_arrival(
        &mut self,
        machines: &[Machine],
        from: Host,
        to: Host,
        frame: &[u8],
        now: Instant,
    ) -> StaleCommandCheck {
        if !is_one_of(frame, &CHECKED_ON_ARRIVAL) {
            return StaleCommandCheck::default();
        }
        let Ok(message) = Message::decode(frame) else {
            return StaleCommandCheck::default();
        };

        if let Some(Process::Master(shell)) = machines[to.0].process.as_ref() {
            self.history
                .on_arrival_at_master(machines, shell, from, &message, now);
        }
        if machines[to.0].role == Role::LoadBalancer {
            self.reruns
                .on_arrival_at_load_balancer(machines, from, to, &message);
        }
        if let Message::WorkerRequest(request, _) = &message {
            self.reruns.on_request_arriving(&machines[to.0], request);
            self.has_request_arrived = true;
        }

        StaleCommandCheck::of(&machines[to.0], &message)
    }

    pub fn on_sent(
        &mut self,
        machines: &[Machine],
        from: Host,
        to: Host,
        frame: &[u8],
        now: Instant,
    ) {
        let role = machines[from.0].role;
        if !matches!(role, Role::LoadBalancer | Role::Master)
            || !is_one_of(frame, &CHECKED_WHEN_SENT)
            || machines[from.0].is_former
        {
            return;
        }

        let message = Message::decode(frame).expect("cores send valid messages");
        if role == Role::Master {
            if let Message::Error(error, _) = &message {
                self.history.on_refused(machines, from, to, error);
            }
            return durable::on_sent(machines, from, to, &message);
        }

        self.epochs.on_sent(&machines[from.0], &message);
        if let Message::WorkerRequest(request, _) = message {
            self.reruns.on_dispatch(machines, from, to, &request, now);
            self.reserved.on_dispatch(
                &machines[from.0],
                &machines[to.0],
                &request,
                &self.history.state,
                now,
            );
        }
    }

    pub fn after_turn(
        &mut self,
        machines: &[Machine],
        host: Host,
        journal: &RunJournal,
        now: Instant,
    ) {
        self.waits.check(machines, &self.history.state, now);

        match machines[host.0].process.as_ref() {
            Some(Process::Master(shell)) => {
                for effect in self.history.advance(host, shell, machines, journal, now) {
                    self.reruns.on_effect(effect);
                }
            }
            Some(Process::LoadBalancer(shell)) => {
                self.reruns
                    .on_load_balancer(host, shell, machines, &self.history, now);
            }
            Some(Process::Worker(shell)) => {
                self.epochs.on_worker(shell, &machines[host.0]);
                if self.runs_seen < journal.runs.len() {
                    overcommit::check_runs(shell, &machines[host.0]);
                }
                if std::mem::take(&mut self.has_request_arrived) {
                    overcommit::check_assigned(shell, &machines[host.0], now);
                }
                while self.runs_seen < journal.runs.len() {
                    self.reruns.on_run(
                        &journal.runs[self.runs_seen],
                        machines,
                        journal,
                        &self.history,
                    );
                    self.runs_seen += 1;
                }
            }
            Some(Process::Client(client)) => {
                self.acknowledgements.on_client(host, client, &self.history)
            }
            Some(Process::Storage(shell)) => {
                let seen = self.discarded_seen.entry(host).or_default();
                while let Some(file) = shell.disk.discarded.get(*seen) {
                    *seen += 1;
                    self.history.on_discarded(&machines[host.0], *file);
                }
            }
            None => {}
        }

        leases::check(machines, journal, &self.history, now);
    }

    /// Checks that the cluster has recovered from the faults: all jobs have ended and all state is
    /// consistent.
    pub fn check_end(&mut self, machines: &[Machine], journal: &RunJournal) {
        for machine in machines.iter().filter(|machine| !machine.is_former) {
            if let Some(Process::Master(shell)) = machine.process.as_ref() {
                self.history.check_equal(shell, &machine.name);
            }
        }

        self.history.check_end(machines, journal);
        self.acknowledgements.check_end(machines, &self.history);

        for machine in machines {
            let Some(Process::Worker(shell)) = machine.process.as_ref() else {
                continue;
            };
            assert_eq!(
                shell.held_count(),
                0,
                "{} still has chunks queued, running or unconfirmed",
                machine.name
            );
        }
    }
}

fn is_one_of(frame: &[u8], kinds: &[Kind]) -> bool {
    frame
        .first()
        .is_some_and(|number| kinds.iter().any(|kind| *number == *kind as u8))
}
