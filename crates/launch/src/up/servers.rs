//! Completes the servers: replaces processes that have lost their data, and grows one server to
//! three.

use client::admin::machine::{Machine, ServerNodes};
use client::cluster::up_command;
use client::report::Failure;
use client::{ClientError, Connection};
use node::invitation::InvitationFile;
use terminal::output::eprint;
use wire::record::NodeRecord;
use wire::{AccountId, Duration, Role};

use super::error::{HostError, Symptom};
use super::host::{self, Host, RunAs};
use super::order::{INVITATION_LIFETIME, Part, Step};
use super::{POLL_INTERVAL, UpRun};
use crate::ready::{READY_TIMEOUT, is_alive};
use crate::server::{SERVER_ROLES, node_name};

/// The target number of servers, which lets the cluster survive the failure of any one server.
const SERVERS: usize = 3;
/// Number of polls of the masters between two checks that the process is still running on its
/// machine.
const POLLS_PER_INSPECTION: u32 = 10;
/// Time limit for removing stopped nodes. The masters still list a stopped node as running for a
/// few seconds.
const FORGET_TIMEOUT: Duration = Duration::from_secs(15);

impl UpRun<'_> {
    pub(super) fn complete_servers(&mut self, connection: &mut Connection) -> Result<(), Failure> {
        // Complete servers come first, because each change to the set of masters needs a majority.
        let nodes = connection.nodes()?;
        let mut incomplete = Vec::new();
        for (position, host) in self.hosts.iter_mut().enumerate() {
            let is_listed = nodes
                .iter()
                .any(|node| is_named_after(node, host, Role::Master));
            if !host.is_usable() || !host.own.has_server() && !is_listed {
                continue;
            }
            if roles_to_join(connection, host)?.is_empty() {
                host.attempt(|host| wait_until_up(connection, host, Part::Server));
            } else {
                incomplete.push(position);
            }
        }
        for position in incomplete {
            self.join_server(connection, position);
        }

        while let Some(position) = self.next_server(master_count(connection)?) {
            self.join_server(connection, position);
        }
        if master_count(connection)? == SERVERS - 1 {
            eprint(&format!(
                "warning: the cluster has two servers, and stops if either fails. Add a machine with {}\n",
                up_command(&self.dir, "up HOST")
            ));
        }

        self.warn_of_shared_disks();
        Ok(())
    }

    /// Returns the machine that becomes a server next. A cluster of two servers is avoided, because
    /// it would fail twice as often as a single server.
    fn next_server(&self, count: usize) -> Option<usize> {
        let hosts = self.hosts.iter().enumerate();
        let candidates: Vec<usize> = hosts
            .filter(|(_, host)| host.is_usable() && !host.own.has_server())
            .map(|(position, _)| position)
            .collect();
        let is_wanted = count < SERVERS && count + candidates.len() >= SERVERS;
        candidates.first().copied().filter(|_| is_wanted)
    }

    fn join_server(&mut self, connection: &mut Connection, position: usize) {
        let host = &mut self.hosts[position];
        self.output
            .note(&format!("zg: {} joins as a server", host.name()));
        host.attempt(|host| {
            join_server(connection, host).map_err(HostError::NotJoined)?;
            wait_until_up(connection, host, Part::Server)
        });
    }

    fn warn_of_shared_disks(&mut self) {
        host::inspect_servers(&mut self.hosts);

        let is_seen = |host: &&Host| {
            let key = host.own.keys.get(Role::Master.word());
            key.is_some_and(|key| {
                self.hosts
                    .iter()
                    .any(|it| it.own.other_servers.contains_key(key))
            })
        };
        let sharing: Vec<&str> = self.hosts.iter().filter(is_seen).map(Host::name).collect();
        if sharing.len() > 1 {
            eprint(&format!(
                "warning: the servers on {} share a file system, so its failure would lose all their data. \
                 For a new cluster, name a directory on each machine's own disk with --dir\n",
                sharing.join(", ")
            ));
        }
    }
}

fn master_count(connection: &mut Connection) -> Result<usize, ClientError> {
    let nodes = connection.nodes()?;
    Ok(nodes
        .iter()
        .filter(|node| node.role == Role::Master)
        .count())
}

/// True for a node of this role that `zg up` has made on this machine, now or earlier.
fn is_named_after(node: &NodeRecord, host: &Host, role: Role) -> bool {
    node.role == role && node.name == node_name(host.name(), role)
}

/// The roles of a server whose directory is missing on the machine, or belongs to a node that the
/// cluster has removed.
fn roles_to_join(connection: &mut Connection, host: &Host) -> Result<Vec<Role>, ClientError> {
    let keys = connection.connection_keys()?;
    let nodes = connection.nodes()?;

    let is_member = |role: Role| match host.own.key(role) {
        None => false,
        Some(key) if role == Role::Master => nodes.iter().any(|node| node.public_key == key),
        Some(key) => keys.contains(&(key, role)),
    };
    Ok(SERVER_ROLES
        .into_iter()
        .filter(|role| !is_member(*role))
        .collect())
}

/// Removes a machine's lost processes from the cluster, and lets new ones join.
fn join_server(connection: &mut Connection, host: &mut Host) -> Result<(), Failure> {
    let roles = roles_to_join(connection, host)?;
    host.order(RunAs::User, Step::Stop(Part::Server))?;

    let nodes = connection.nodes()?;
    let mut lost = Machine::default();
    for role in &roles {
        let named = nodes
            .iter()
            .filter(|node| is_named_after(node, host, *role));
        lost.nodes.extend(named.cloned());
    }
    if roles.len() == SERVER_ROLES.len() {
        let servers = ServerNodes::among(&nodes);
        for server in servers.iter().filter(|server| server.name() == host.name()) {
            lost.keys.extend(&server.master.server_keys);
        }
    }
    forget_stopped(connection, &lost).map_err(|error| {
        Failure::from(error)
            .at("its server has lost its data, and cannot be replaced")
            .hint(format!(
                "If the data does not come back: zg node remove --force {}, then repeat this command",
                host.name()
            ))
    })?;

    let mut invitations = Vec::new();
    for role in &roles {
        invitations.push(connection.invite(*role, AccountId::First, 1, INVITATION_LIFETIME)?);
    }
    let stale = roles.iter().filter(|role| host.own.key(**role).is_some());
    let step = Step::Join {
        invitation: InvitationFile::Server(invitations).to_text(),
        stale: stale.map(|role| role.word().to_owned()).collect(),
    };
    host.order(RunAs::User, step)?;
    Ok(())
}

/// Removes nodes that have just been stopped.
pub(super) fn forget_stopped(
    connection: &mut Connection,
    machine: &Machine,
) -> Result<(), ClientError> {
    let clock = connection.clock();
    let deadline = clock.now() + FORGET_TIMEOUT;
    let is_running =
        |node: &NodeRecord| is_alive(node) && machine.nodes.iter().any(|it| it.node == node.node);
    while connection.nodes()?.iter().any(is_running) && clock.now() < deadline {
        std::thread::sleep(POLL_INTERVAL);
    }
    connection.forget_machine(machine, false).map(drop)
}

/// Waits until the masters list the nodes of a server or a worker as up.
pub(super) fn wait_until_up(
    connection: &mut Connection,
    host: &mut Host,
    part: Part,
) -> Result<(), HostError> {
    let (inventory, roles) = match part {
        Part::Server => (
            &host.own,
            &[Role::Master, Role::LoadBalancer, Role::Storage][..],
        ),
        Part::Worker => (host.of_worker(), &[Role::Worker][..]),
    };
    let keys: Vec<_> = roles
        .iter()
        .filter_map(|role| inventory.key(*role))
        .collect();

    let clock = connection.clock();
    let deadline = clock.now() + READY_TIMEOUT;
    for poll in 1.. {
        let mut nodes = connection.nodes().unwrap_or_default();
        nodes.retain(|node| is_alive(node) && !node.is_learner);
        if keys
            .iter()
            .all(|key| nodes.iter().any(|node| node.public_key == *key))
        {
            return Ok(());
        }
        if clock.now() >= deadline {
            break;
        }

        if poll % POLLS_PER_INSPECTION == 0 {
            host.order(host.runner(part), Step::Inspect)?;
            let inventory = if part == Part::Server {
                &host.own
            } else {
                host.of_worker()
            };
            if !inventory.running.contains(&part) {
                return Err(host.not_working(part, Symptom::Exited));
            }
        }
        std::thread::sleep(POLL_INTERVAL);
    }

    Err(host.not_working(part, Symptom::NotUp))
}
