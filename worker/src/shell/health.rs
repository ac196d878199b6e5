//! Passes the results of the worker's health checks to the core.

use std::collections::BTreeSet;
use std::io;

use content::ReplicaAddress;
use node::reachability::host_and_port;
use wire::capability_report::Unreachable;
use wire::{Duration, Instant};

use super::Shell;
use crate::core::{Event, HealthCheck};
use crate::host::health_command::HealthCommand;
use crate::host::unreachable_addresses::Dialer;
use crate::stage::cache::probe::{self, CacheProbe};
use crate::{Config, ShellError};

/// Interval at which the shell looks for chunks that wait for storage.
const WAIT_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Number of those checks in a row that must find such a chunk before the addresses are dialed.
const WAITS_PER_DIAL: u32 = 5;

/// The threads that check the worker's health.
pub(super) struct HealthMonitor {
    dialer: Dialer,
    command: Option<HealthCommand>,
    cache: CacheProbe,
    check_waits_at: Instant,
    /// Number of checks in a row that found a waiting chunk.
    waits: u32,
    /// The failure that was last written to the log.
    logged: Option<String>,
}

impl HealthMonitor {
    pub(super) fn start(config: &Config, shell: &Shell) -> io::Result<Self> {
        let command = config.health_command.clone();
        let command = command.map(|command| HealthCommand::start(command, shell.endpoint.bell()));

        Ok(Self {
            dialer: Dialer::start(config.via.clone())?,
            command: command.transpose()?,
            cache: probe::start(shell.inputs.cache.clone())?,
            check_waits_at: Instant::default(),
            waits: 0,
            logged: None,
        })
    }

    pub(super) fn poll(&mut self, shell: &mut Shell) -> Result<(), ShellError> {
        if let Some(outcome) = self.command.as_ref().and_then(HealthCommand::change) {
            let failure = outcome.err().map(|why| format!("health_command: {why}"));
            let check = HealthCheck::Command;
            shell.step(Event::HealthChecked { check, failure })?;
        }
        if let Some(failure) = self.cache.failures.try_iter().last() {
            let check = HealthCheck::Cache;
            shell.step(Event::HealthChecked { check, failure })?;
        }
        if let Some(unreachable) = self.dialer.change(shell.core.needed_endpoints()) {
            let failure = storage_failure(&shell.storage.addresses(), &unreachable);
            let check = HealthCheck::Storage;
            shell.step(Event::HealthChecked { check, failure })?;
            shell.step(Event::Dialed { unreachable })?;
        }
        if self.check_waits_at <= shell.now {
            self.check_waits(shell)?;
        }

        let failure = shell.core.health_failure();
        if failure != self.logged.as_ref() {
            match failure {
                Some(why) => tracing::warn!("this worker is unhealthy and starts no chunks: {why}"),
                None => tracing::info!("this worker is healthy"),
            }
            self.logged = failure.cloned();
        }
        Ok(())
    }

    /// Reports the runs that wait for inputs, and dials early while any chunk keeps waiting.
    fn check_waits(&mut self, shell: &mut Shell) -> Result<(), ShellError> {
        self.check_waits_at = shell.now + WAIT_CHECK_INTERVAL;

        let mount = shell.inputs.mount.as_ref();
        let readers = mount.map_or_else(BTreeSet::new, |mount| mount.slots_with_slow_reads());
        let mut runs = shell.runs.slots.awaiting_inputs(&readers);

        let is_waiting = !runs.is_empty() || shell.core.is_staging() || shell.core.is_uploading();
        self.waits = if is_waiting { self.waits + 1 } else { 0 };
        if self.waits == WAITS_PER_DIAL {
            self.waits = 0;
            self.dialer.dial_now();
        }

        // Storage nodes relay streams too. A stream may be idle for hours, so it causes no dial.
        runs.extend(shell.streams.runs_with_open_stdin());
        shell.step(Event::InputsAwaited { runs: &runs })
    }
}

/// Returns an error if there are storage nodes, and the address of each is unreachable.
fn storage_failure(storage: &[ReplicaAddress], unreachable: &[Unreachable]) -> Option<String> {
    let mut failure = None;
    for node in storage {
        let address = host_and_port(&node.endpoint)?;
        let Unreachable { why, .. } = unreachable.iter().find(|it| it.address == address)?;
        failure = Some(format!("cannot reach any storage node: {address}: {why}"));
    }
    failure
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_reachable_storage_node_is_enough() {
        let storage = ["tcp://a:1", "tcp://b:1"].map(|it| ReplicaAddress::control(it, None));
        let unreachable = ["a:1", "b:1"].map(|address| Unreachable {
            node: wire::NodeId::NIL,
            address: address.into(),
            why: "timed out".into(),
        });

        assert_eq!(storage_failure(&[], &unreachable), None);
        assert_eq!(storage_failure(&storage, &unreachable[..1]), None);
        assert_eq!(
            storage_failure(&storage, &unreachable).as_deref(),
            Some("cannot reach any storage node: b:1: timed out")
        );
    }
}
