//! Checks that all commands of an epoch come from one boot (process start) of one load balancer,
//! and that workers ignore commands of earlier epochs. An epoch is one load balancer's period as
//! primary.

use std::collections::BTreeMap;

use wire::Message;

use crate::machine::Machine;
use crate::network::Host;
use crate::role::Process;
use crate::shell::WorkerShell;

#[derive(Debug, Default)]
pub struct EpochChecker {
    /// The boot that sent the commands of each epoch.
    primaries: BTreeMap<u64, (Host, u32)>,
    /// The highest epoch of each boot of a worker.
    epochs: BTreeMap<(Host, u32), u64>,
}

impl EpochChecker {
    pub fn on_sent(&mut self, machine: &Machine, message: &Message<'_>) {
        let Some(epoch) = epoch_of(message) else {
            return;
        };
        let sender = (machine.host, machine.boots);
        let known = *self.primaries.entry(epoch).or_insert(sender);
        assert_eq!(
            known, sender,
            "two load balancers send commands in epoch {epoch}"
        );
    }

    pub fn on_worker(&mut self, shell: &WorkerShell, machine: &Machine) {
        let highest = self
            .epochs
            .entry((machine.host, machine.boots))
            .or_default();
        let epoch = shell.core.epoch();
        assert!(
            epoch >= *highest,
            "{} went back from epoch {highest} to {epoch}",
            machine.name
        );
        *highest = epoch;
    }
}

/// Returns the epoch of a load balancer's command.
fn epoch_of(message: &Message<'_>) -> Option<u64> {
    match message {
        Message::WorkerRequest(request, _) => Some(request.epoch),
        Message::Retract(retract, _) => Some(retract.epoch),
        Message::Kill(kill, _) => Some(kill.epoch),
        _ => None,
    }
}

/// The state of a worker before it receives a command of an earlier epoch.
#[derive(Debug, Default)]
pub struct StaleCommandCheck {
    /// The worker's epoch, and how many chunks it holds.
    before: Option<(u64, u64)>,
}

impl StaleCommandCheck {
    pub fn of(machine: &Machine, message: &Message<'_>) -> Self {
        let Some(Process::Worker(shell)) = machine.process.as_ref() else {
            return Self::default();
        };
        let is_stale = epoch_of(message).is_some_and(|epoch| epoch < shell.core.epoch());
        Self {
            before: is_stale.then(|| (shell.core.epoch(), shell.held_count())),
        }
    }

    /// Checks that the command had no effect.
    pub fn check(self, process: &Process) {
        let (Some(before), Process::Worker(shell)) = (self.before, process) else {
            return;
        };
        let after = (shell.core.epoch(), shell.held_count());
        assert_eq!(
            after, before,
            "the worker executed a command of an earlier epoch"
        );
    }
}
