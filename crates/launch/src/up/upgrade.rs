//! Makes the servers and workers run the installed program, without interrupting a chunk.
//!
//! The steps are those of doc/operations/upgrades.md. Each is derived from what the machines and
//! the masters report, so the next run completes an upgrade that was interrupted.

use client::Connection;
use client::cluster::up_command;
use client::report::Failure;
use master::shell::programs::own_build;
use wire::record::NodeRecord;
use wire::{ErrorCode, Role};

use super::error::{HostError, Symptom};
use super::host::{self, Host, RunAs};
use super::order::{Part, Step};
use super::servers::forget_lost_roles;
use super::{POLL_INTERVAL, UpRun};
use crate::newcomer::wait_for_capability_report;
use crate::ready::{READY_TIMEOUT, can_run, is_alive};
use crate::upgrade::{is_newer_than_own, switch, troubles};

impl UpRun<'_> {
    /// Fails if a machine has a later version, because this one must not join its cluster either.
    pub(super) fn refuse_downgrade(&self) -> Result<(), Failure> {
        for host in &self.hosts {
            if let Some(HostError::NewerInstalled { installed }) = &host.failure {
                return Err(too_old(installed));
            }
        }
        Ok(())
    }

    /// Restarts the outdated servers one at a time, and switches the masters to this build.
    pub(super) fn upgrade_servers(&mut self, connection: &mut Connection) -> Result<(), Failure> {
        let running = connection.status()?.build;
        if let Some(running) = running
            .as_ref()
            .filter(|it| is_newer_than_own(it.release()))
        {
            return Err(too_old(running.release()));
        }

        let must_switch = running.as_ref() != Some(own_build());
        if !must_switch && !self.hosts.iter().any(has_outdated_server) {
            return Ok(());
        }
        self.output.note(&format!(
            "zg: upgrading the servers to build {}",
            own_build()
        ));

        self.forget_masters_without_data(connection)?;
        for position in 0..self.hosts.len() {
            if has_outdated_server(&self.hosts[position]) {
                self.check_voters(connection, must_switch)?;
                self.hosts[position].attempt(|host| restart_server(connection, host));
            }
        }
        self.check_voters(connection, must_switch)?;

        if must_switch {
            self.switch_masters(connection)?;
        }
        Ok(())
    }

    /// A master that has lost its data would block the switch, and its replacement cannot join
    /// before the switch.
    fn forget_masters_without_data(&mut self, connection: &mut Connection) -> Result<(), Failure> {
        for voter in connection.nodes()?.iter().filter(|node| is_voter(node)) {
            let has_lost_it = |host: &&mut Host| {
                host.is_usable() && host.name() == voter.name && !runs(host, voter)
            };
            if let Some(host) = self.hosts.iter_mut().find(has_lost_it) {
                forget_lost_roles(connection, host)?;
            }
        }
        Ok(())
    }

    /// Fails unless every voter is up, and has this build or can be restarted with it. Otherwise
    /// the switch would be refused, and a restart could cost the majority.
    fn check_voters(
        &mut self,
        connection: &mut Connection,
        must_switch: bool,
    ) -> Result<(), Failure> {
        for voter in connection.nodes()?.iter().filter(|node| is_voter(node)) {
            let name = &voter.name;
            let host = self.hosts.iter_mut().find(|host| host.name() == name);
            let hint = match host {
                Some(host) => {
                    host.attempt(|host| wait_for_master(connection, host));
                    if host.is_usable() {
                        continue;
                    }
                    format!(
                        "Repeat this command when {name} is back. If it will not come back: {}",
                        up_command(&self.dir, &format!("down {name}"))
                    )
                }
                None if is_alive(voter) && (!must_switch || is_ready(voter)) => continue,
                None => format!("Install this zg on {name}, restart it, and repeat this command"),
            };

            let message = format!("the upgrade cannot be completed without the server on {name}");
            return Err(Failure::new(ErrorCode::RoleFailed, message).hint(hint));
        }
        Ok(())
    }

    /// Switches the build, and waits until the servers have restarted their other roles too.
    fn switch_masters(&mut self, connection: &mut Connection) -> Result<(), Failure> {
        // The switch refuses a voter that is still not ready, and names it.
        let mut nodes = wait_for(connection, |_, nodes| {
            let mut voters = nodes.iter().filter(|node| is_voter(node));
            voters.all(|voter| is_ready(voter) || voter.program_trouble.is_some())
        })
        .map_or_else(|| connection.nodes(), Ok)?;
        if let Some(trouble) = troubles(nodes.iter().filter(|node| is_voter(node))).next() {
            return Err(Failure::new(ErrorCode::RoleFailed, trouble)
                .hint("Free some disk space on its machine, and restart its server"));
        }

        nodes.retain(is_alive);
        switch(connection, own_build())?;
        for host in &mut self.hosts {
            if host.own.running.contains(&Part::Server) {
                host.attempt(|host| wait_for_server_restart(connection, host, &nodes));
            }
        }
        Ok(())
    }

    /// Asks the workers with a new share to restart, and with `is_upgraded` also those with an old
    /// program. Waits only for the workers that run no chunks.
    pub(super) fn restart_workers(
        &mut self,
        connection: &mut Connection,
        is_upgraded: bool,
    ) -> Result<(), Failure> {
        let must_restart = |host: &Host| {
            let inventory = host.of_worker();
            let is_outdated = is_upgraded && inventory.outdated.contains(&Part::Worker);
            host.is_usable() && (is_outdated || inventory.is_share_pending)
        };

        // The records are read first: if a worker restarts meanwhile, the request is for its old
        // boot, and has no effect.
        let nodes = connection.nodes()?;
        host::each(&mut self.hosts, |host| {
            if must_restart(host) {
                host.order(host.runner(Part::Worker), Step::Inspect)?;
            }
            Ok(())
        });
        let hosts = self.hosts.iter().filter(|host| must_restart(host));
        let workers = Vec::from_iter(hosts.filter_map(|host| host.worker_among(&nodes)));
        if workers.is_empty() {
            return Ok(());
        }

        for worker in &workers {
            connection.restart_worker(worker.node, worker.boot)?;
        }
        let nodes = wait_for(connection, |_, nodes| {
            let is_busy = |id| {
                nodes
                    .iter()
                    .any(|it| it.node == id && it.health.chunks_running > 0)
            };
            (workers.iter()).all(|worker| has_restarted(worker, nodes) || is_busy(worker.node))
        })
        .map_or_else(|| connection.nodes(), Ok)?;

        let mut waiting = Vec::new();
        for worker in workers {
            if has_restarted(worker, &nodes) {
                wait_for_capability_report(connection, worker.node)?;
            } else {
                waiting.push(worker.name.as_str());
            }
        }
        for host in &mut self.hosts {
            let trouble = host
                .worker_among(&nodes)
                .and_then(|it| it.program_trouble.clone());
            if let Some(why) = trouble.filter(|_| must_restart(host)) {
                host.failure = Some(HostError::WorkerNotRestarted { why });
            }
        }
        if !waiting.is_empty() {
            waiting.sort_unstable();
            self.output.note(&format!(
                "zg: the change takes effect on {} when the running chunks have ended there. \
                 Until then, no new chunks start there. To postpone the change until the next \
                 zg up: zg node undrain NAME",
                waiting.join(", ")
            ));
        }
        Ok(())
    }
}

fn too_old(version: &str) -> Failure {
    let own = own_build().release();
    Failure::new(
        ErrorCode::NotAllowed,
        format!("this is zg {own}, but the cluster has {version}"),
    )
    .exit(1)
    .hint(format!("Install zg {version} or later on this computer"))
}

fn has_outdated_server(host: &Host) -> bool {
    host.is_usable() && host.own.outdated.contains(&Part::Server)
}

fn is_voter(node: &NodeRecord) -> bool {
    node.role == Role::Master && !node.is_learner
}

/// True if the master can switch to this build.
fn is_ready(master: &NodeRecord) -> bool {
    master.next_build.as_ref() == Some(own_build())
}

/// True if the node's directory is on this machine.
fn runs(host: &Host, node: &NodeRecord) -> bool {
    host.own.key(node.role) == Some(node.public_key)
}

/// True if `nodes` has a later boot of the node, and that boot is up.
fn has_restarted(earlier: &NodeRecord, nodes: &[NodeRecord]) -> bool {
    let mut of_node = nodes.iter().filter(|node| node.node == earlier.node);
    of_node.any(|node| node.boot > earlier.boot && is_alive(node))
}

fn wait_for_master(connection: &mut Connection, host: &Host) -> Result<(), HostError> {
    let is_up = |node: &NodeRecord| is_voter(node) && runs(host, node) && is_alive(node);
    match wait_for(connection, |_, nodes| nodes.iter().any(is_up)) {
        Some(_) => Ok(()),
        None => Err(host.not_working(Part::Server, Symptom::NotUp)),
    }
}

fn restart_server(connection: &mut Connection, host: &mut Host) -> Result<(), HostError> {
    let mut nodes = connection.nodes()?;
    nodes.retain(is_alive);

    host.order(RunAs::User, Step::RestartServer)?;
    wait_for_server_restart(connection, host, &nodes)
}

/// Waits until the server's nodes among `earlier` have restarted, and the cluster can run jobs.
fn wait_for_server_restart(
    connection: &mut Connection,
    host: &Host,
    earlier: &[NodeRecord],
) -> Result<(), HostError> {
    let of_server = earlier
        .iter()
        .filter(|node| node.role != Role::Worker && runs(host, node));

    let restarted = wait_for(connection, |connection, nodes| {
        of_server.clone().all(|node| has_restarted(node, nodes))
            && can_run(connection, &[]).unwrap_or(false)
    });
    match restarted {
        Some(_) => Ok(()),
        None => Err(host.not_working(Part::Server, Symptom::NotUp)),
    }
}

/// Polls the list of nodes until `is_done` accepts it. Returns that list, or `None` at the timeout.
fn wait_for(
    connection: &mut Connection,
    is_done: impl Fn(&mut Connection, &[NodeRecord]) -> bool,
) -> Option<Vec<NodeRecord>> {
    let clock = connection.clock();
    let deadline = clock.now() + READY_TIMEOUT;
    while clock.now() < deadline {
        // There may be no leader while a server restarts.
        if let Ok(nodes) = connection.nodes()
            && is_done(connection, &nodes)
        {
            return Some(nodes);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    None
}
