//! Ensures that each machine has a worker.

use std::collections::BTreeMap;

use client::admin::machine::Machine;
use client::report::Failure;
use client::{ClientError, Connection};
use node::Invitation;
use node::invitation::InvitationFile;
use wire::query::GetOwnAccount;
use wire::record::NodeRecord;
use wire::{AccountId, ClientKey, Duration, MasterAddress, Role};

use super::error::HostError;
use super::host::{self, Host, RunAs};
use super::order::{INVITATION_LIFETIME, Part, Step};
use super::ports::Route;
use super::servers::{forget_stopped, wait_until_up};
use super::{POLL_INTERVAL, UpRun};
use crate::newcomer::wait_for_capability_report;
use crate::ready::is_alive;

/// Time in which a running worker notices that a server has started to listen.
const REDIAL_TIMEOUT: Duration = Duration::from_secs(10);

impl UpRun<'_> {
    pub(super) fn complete_workers(&mut self, connection: &mut Connection) -> Result<(), Failure> {
        let nodes = connection.nodes()?;
        let routes = self.find_routes(&nodes);

        let keys = connection.connection_keys()?;
        let needs_invitation = |host: &Host| {
            let key = host.of_worker().key(Role::Worker);
            host.is_usable() && key.is_none_or(|key| !keys.contains(&(key, Role::Worker)))
        };

        let mut count = 0;
        for host in self.hosts.iter_mut().filter(|host| host.is_usable()) {
            let route = &routes[host.name()];
            if !needs_invitation(host) {
                host.attempt(|host| update_route(connection, host, route, &nodes));
            } else if route.is_usable() {
                host.attempt(|host| remove_worker(connection, host));
                count += 1;
            } else {
                let servers = route.blocked.clone();
                host.failure = Some(HostError::NoRoute { servers });
            }
        }
        let invitation = (count > 0).then(|| invite(connection, count)).transpose()?;

        let masters = master_addresses(&nodes);
        host::each(&mut self.hosts, |host| {
            let step = match invitation.clone().filter(|_| needs_invitation(host)) {
                Some(invitation) => Step::JoinWorker {
                    invitation: InvitationFile::Single(invitation).to_text(),
                    via: routes[host.name()].via.clone(),
                },
                None => Step::ResumeWorker {
                    masters: masters.clone(),
                },
            };
            host.order(host.runner(Part::Worker), step).map(drop)
        });
        if let Some(invitation) = invitation {
            connection.revoke_key(invitation.certificate().public, false)?;
        }

        for host in &mut self.hosts {
            host.attempt(|host| wait_until_up(connection, host, Part::Worker));
        }
        self.roll_back_workers(connection, &keys);

        self.wait_for_capability_reports(connection)
    }

    /// Tests how the worker of each machine can reach the servers.
    fn find_routes(&mut self, nodes: &[NodeRecord]) -> BTreeMap<String, Route> {
        let step = Step::FindRoute(self.server_ports(nodes, false));
        let runner = |host: &Host| host.runner(Part::Worker);
        host::ask_each(&mut self.hosts, runner, &step)
    }

    /// Updates the routes of the workers after the servers have changed. Stopped workers stay
    /// stopped.
    pub(super) fn update_routes(&mut self, connection: &mut Connection) -> Result<(), ClientError> {
        let nodes = connection.nodes()?;
        let routes = self.find_routes(&nodes);

        for host in &mut self.hosts {
            if host.of_worker().key(Role::Worker).is_none() {
                continue;
            }
            let was_running = host.of_worker().running.contains(&Part::Worker);
            host.attempt(|host| {
                let route = &routes[host.name()];
                if !route.is_usable() {
                    let servers = route.blocked.clone();
                    return Err(HostError::NoRoute { servers });
                }

                update_route(connection, host, route, &nodes)?;
                if was_running {
                    host.order(host.runner(Part::Worker), Step::Start(Part::Worker))?;
                }
                Ok(())
            });
        }
        Ok(())
    }

    /// Removes the workers that this run has created, and that do not work. `earlier_keys` are the
    /// keys of the cluster before the run.
    fn roll_back_workers(
        &mut self,
        connection: &mut Connection,
        earlier_keys: &[(ClientKey, Role)],
    ) {
        for host in self.hosts.iter_mut().filter(|host| !host.is_usable()) {
            let key = host.of_worker().key(Role::Worker);
            let is_new = key.is_some_and(|key| !earlier_keys.contains(&(key, Role::Worker)));
            if is_new && host.listed.is_untried && !host.is_foreign() {
                // If this fails, the machine stays listed, and the next run repairs it.
                let _ = remove_worker(connection, host);
            }
        }
    }

    /// The doctor can report which addresses a worker cannot reach only after the worker has tested
    /// them.
    fn wait_for_capability_reports(&self, connection: &mut Connection) -> Result<(), Failure> {
        let is_ours = |key: ClientKey| {
            let mut usable = self.hosts.iter().filter(|host| host.is_usable());
            usable.any(|host| host.of_worker().key(Role::Worker) == Some(key))
        };
        let mut nodes = connection.nodes()?;
        nodes.retain(|node| is_ours(node.public_key));

        let deadline = connection.clock().now() + REDIAL_TIMEOUT;
        for node in nodes {
            while let Some(capability_report) = wait_for_capability_report(connection, node.node)?
                && !capability_report.unreachable.is_empty()
                && connection.clock().now() < deadline
            {
                std::thread::sleep(POLL_INTERVAL);
            }
        }
        Ok(())
    }
}

fn master_addresses(nodes: &[NodeRecord]) -> Vec<String> {
    let masters = nodes.iter().filter(|node| node.role == Role::Master);
    let addresses = masters.map(|master| MasterAddress {
        endpoint: master.endpoint.clone(),
        key: master.public_key,
    });
    addresses.map(|address| address.to_string()).collect()
}

/// Invites `count` workers. Those of an operator belong to the cluster.
fn invite(connection: &mut Connection, count: u32) -> Result<Invitation, ClientError> {
    let own = connection.ask(&GetOwnAccount)?;
    let account = if own.is_operator() {
        AccountId::First
    } else {
        own.account
    };
    connection.invite(Role::Worker, account, count, INVITATION_LIFETIME)
}

/// Gives an existing worker a new route, from its next start. While a server is down, the test is
/// incomplete, so the old route stays.
fn update_route(
    connection: &mut Connection,
    host: &mut Host,
    route: &Route,
    nodes: &[NodeRecord],
) -> Result<(), HostError> {
    let is_complete = nodes
        .iter()
        .all(|it| it.role == Role::Worker || is_alive(it));
    if !is_complete || !route.is_usable() || route.via == host.of_worker().via {
        return Ok(());
    }

    let runner = host.runner(Part::Worker);
    host.order(runner, Step::SetVia(route.via.clone()))?;
    match host.worker_among(nodes).filter(|worker| is_alive(worker)) {
        Some(worker) => Ok(connection.restart_worker(worker.node, worker.boot)?),
        None => host.order(runner, Step::Stop(Part::Worker)).map(drop),
    }
}

/// Removes a machine's worker from the machine and from the cluster. That worker has lost its data,
/// was removed from the cluster, has never worked, or is being replaced by one that runs as root.
fn remove_worker(connection: &mut Connection, host: &mut Host) -> Result<(), HostError> {
    let mut earlier = Machine::default();
    earlier.keys.extend(host.listed.worker_key());
    earlier.keys.extend(host.own.key(Role::Worker));
    earlier.keys.extend(host.of_worker().key(Role::Worker));
    if earlier.keys.is_empty() {
        return Ok(());
    }

    host.order(RunAs::User, Step::RemoveWorker)?;
    if host.of_root.is_some() {
        host.order(RunAs::Root, Step::RemoveWorker)?;
    }

    let nodes = connection.nodes()?;
    let of_earlier = nodes
        .into_iter()
        .filter(|node| earlier.keys.contains(&node.public_key));
    earlier.nodes = of_earlier.collect();
    Ok(forget_stopped(connection, &earlier)?)
}
