//! Completes the servers: replaces processes that have lost their data, and adds servers until
//! there are enough.

use client::admin::machine::{Machine, ServerNodes};
use client::cluster::up_command;
use client::report::Failure;
use client::{ClientError, Connection};
use node::HostAddress;
use node::invitation::InvitationFile;
use node::ssh::parse_destination;
use terminal::output::eprint;
use wire::record::NodeRecord;
use wire::{AccountId, Duration, ErrorCode, Role};

use super::connectivity::Connectivity;
use super::error::{HostError, Symptom};
use super::host::{self, Host, RunAs};
use super::order::{INVITATION_LIFETIME, Part, Step};
use super::ports::ServerPorts;
use super::{POLL_INTERVAL, UpRun};
use crate::ready::{READY_TIMEOUT, is_alive};
use crate::server::SERVER_ROLES;

/// The default number of servers, which lets the cluster survive the failure of any one server.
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

        self.replace_server(connection, &[])?;
        self.warn_of_shared_disks();
        Ok(())
    }

    /// Returns the position of the machine that should create the cluster, if any is left.
    pub(super) fn first_server(&mut self) -> Result<Option<usize>, Failure> {
        if !self.hosts.iter().any(Host::is_usable) {
            return Ok(None);
        }
        if self.record.is_local() && self.required_servers.is_none_or(|count| count == 1) {
            return Ok(Some(0));
        }

        let chosen = self.choose_servers(&[], self.wanted_servers(), &[])?;
        match chosen.or(self.choose(&[], 1, &[])) {
            Some(names) => Ok(self.position_of(&names[0])),
            None => Err(Failure::new(
                ErrorCode::RoleFailed,
                format!("no machine can run a server{}", self.obstacles()),
            )),
        }
    }

    fn wanted_servers(&self) -> usize {
        let given = self.required_servers.or(self.record.servers);
        given.unwrap_or(SERVERS)
    }

    /// Adds all the missing servers, or none: two servers would fail twice as often as one. The
    /// machines that are `leaving` do not count.
    pub(super) fn replace_server(
        &mut self,
        connection: &mut Connection,
        leaving: &[String],
    ) -> Result<(), Failure> {
        let wanted = self.wanted_servers();
        loop {
            let nodes = connection.nodes()?;
            let masters = nodes.iter().filter(|node| node.role == Role::Master);
            let count = masters.filter(|it| !leaving.contains(&it.name)).count();

            let missing = wanted.saturating_sub(count);
            let mut chosen = self.choose_servers(&nodes, missing, leaving)?;
            if chosen.is_none() && count == 0 {
                // All servers leave, and one successor is better than none.
                chosen = self.choose_servers(&nodes, 1, leaving)?;
            }
            let next = chosen.and_then(|names| self.position_of(names.first()?));
            let Some(position) = next else {
                self.record.servers = self.required_servers.or(self.record.servers);
                self.explain_count(count, leaving);
                return self.record.save(&self.dir);
            };

            self.join_server(connection, position);
            if !self.hosts[position].is_usable() {
                self.roll_back_server(connection, position);
            }
        }
    }

    /// Chooses `count` more servers, and tests the connectivity first if there are enough machines.
    /// Fails only if `--servers` cannot be met.
    fn choose_servers(
        &mut self,
        nodes: &[NodeRecord],
        count: usize,
        leaving: &[String],
    ) -> Result<Option<Vec<String>>, Failure> {
        if count == 0 {
            return Ok(Some(Vec::new()));
        }

        let is_free = |host: &&Host| host.is_usable() && !host.own.has_server();
        let free = self.hosts.iter().filter(is_free).count();
        if self.connectivity.is_none() && (free >= count || nodes.is_empty()) {
            let running = self.server_ports(nodes, true);
            self.connectivity = Some(Connectivity::test(&mut self.hosts, running));
        }

        let chosen = self.choose(nodes, count, leaving);
        match self.required_servers {
            Some(required) if chosen.is_none() => {
                let message = format!(
                    "--servers {required}: fewer than {required} machines can be servers{}",
                    self.obstacles()
                );
                Err(Failure::new(ErrorCode::Impossible, message)
                    .hint("Add machines that can connect to each other, or ask for fewer servers"))
            }
            Some(_) | None => Ok(chosen),
        }
    }

    fn choose(
        &self,
        nodes: &[NodeRecord],
        count: usize,
        leaving: &[String],
    ) -> Option<Vec<String>> {
        let servers = ServerNodes::among(nodes);
        let servers: Vec<String> = servers.iter().map(|it| it.name().to_owned()).collect();
        let is_available = |name: &String| {
            let position = self.position_of(name).filter(|_| !leaving.contains(name));
            position
                .is_some_and(|it| self.hosts[it].is_usable() && !self.hosts[it].own.has_server())
        };
        self.connectivity
            .as_ref()?
            .choose(&servers, count, is_available)
    }

    fn position_of(&self, name: &str) -> Option<usize> {
        self.hosts.iter().position(|host| host.name() == name)
    }

    /// The end of a sentence, with what the connectivity test has found.
    fn obstacles(&self) -> String {
        let obstacles = self.connectivity.as_ref().and_then(Connectivity::obstacles);
        obstacles.map_or_default(|text| format!(": {text}"))
    }

    /// Explains a number of servers that the user may not expect.
    fn explain_count(&self, count: usize, leaving: &[String]) {
        let wanted = self.wanted_servers();
        let has_new_machine = self.hosts.iter().any(|host| host.listed.is_untried);
        let obstacles = self.obstacles();

        if count == 2 && wanted != 2 {
            let verb = if leaving.is_empty() {
                "has"
            } else {
                "will have"
            };
            eprint(&format!(
                "warning: the cluster {verb} two servers, and stops if either fails. Add a machine with {}\n",
                up_command(&self.dir, "up HOST")
            ));
        } else if count > wanted && self.required_servers.is_some() {
            self.output.note(&format!(
                "zg: the cluster keeps its {count} servers until you remove one with {}",
                up_command(&self.dir, "down HOST")
            ));
        } else if count == 1 && has_new_machine && leaving.is_empty() && !obstacles.is_empty() {
            let machines = self.hosts.iter().filter(|host| host.is_usable()).count();
            if 1 < wanted && wanted <= machines {
                self.output.note(&format!(
                    "zg: the cluster has one server, because no {wanted} machines reach each other{obstacles}"
                ));
            }
        }
    }

    /// The ports of the servers that are up, as other servers need them if `has_raft`, and as
    /// workers need them otherwise.
    pub(super) fn server_ports(&self, nodes: &[NodeRecord], has_raft: bool) -> Vec<ServerPorts> {
        let mut all = Vec::new();
        for server in ServerNodes::among(nodes) {
            let running: Vec<&NodeRecord> = server.nodes().filter(|it| is_alive(it)).collect();
            if running.is_empty() {
                continue;
            }

            let host = self.position_of(server.name()).map(|it| &self.hosts[it]);
            all.push(ServerPorts {
                logins: logins_of(server.master, host),
                ..ServerPorts::of_nodes(server.name(), &running, has_raft)
            });
        }
        all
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

    fn roll_back_server(&mut self, connection: &mut Connection, position: usize) {
        let host = &mut self.hosts[position];
        if let Err(failure) = remove_new_server(connection, host) {
            eprint(&format!(
                "warning: a part of a server remains on {}: {}. To remove it: {}\n",
                host.name(),
                failure.message,
                up_command(&self.dir, &format!("down {}", host.name()))
            ));
        }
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

/// The ssh destinations under which other machines may know the machine of a master.
fn logins_of(master: &NodeRecord, host: Option<&Host>) -> Vec<String> {
    let mut logins: Vec<String> = Vec::new();
    logins.extend(host.and_then(|host| host.listed.destination.clone()));

    let addresses = HostAddress::split(&master.endpoint).map(HostAddress::first_host);
    let user = host.and_then(|host| host.own.login.as_ref());
    for name in std::iter::once(&*master.name).chain(addresses) {
        logins.push(user.map_or(name.to_owned(), |user| format!("{user}@{name}")));
    }

    logins.retain(|login| parse_destination(login).is_ok());
    logins.dedup();
    logins
}

/// Removes a server that has failed to join, from the cluster and from its machine.
fn remove_new_server(connection: &mut Connection, host: &mut Host) -> Result<(), Failure> {
    let mut nodes = connection.nodes()?;
    nodes.retain(|node| node.role != Role::Worker && node.name == host.name());

    // A majority may need the new master's vote, so it leaves the group before it stops.
    for master in nodes.extract_if(.., |it| it.role == Role::Master) {
        connection.remove_master(master.node)?;
        connection.cluster().remove_master(master.public_key)?;
    }

    host.order(RunAs::User, Step::Stop(Part::Server))?;
    let keys = SERVER_ROLES.iter().filter_map(|role| host.own.key(*role));
    let keys = keys.collect();
    forget_stopped(connection, &Machine { nodes, keys })?;

    host.order(RunAs::User, Step::RemoveServer)?;
    Ok(())
}

/// True for a node of this role that `zg up` has made on this machine, now or earlier.
fn is_named_after(node: &NodeRecord, host: &Host, role: Role) -> bool {
    node.role == role && node.name == host.name()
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

/// Stops a machine's server, and removes its lost processes from the cluster. Returns their roles.
pub(super) fn forget_lost_roles(
    connection: &mut Connection,
    host: &mut Host,
) -> Result<Vec<Role>, Failure> {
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
        let failure =
            Failure::from(error).at("its server has lost its data, and cannot be replaced");
        if !roles.contains(&Role::Storage) {
            return failure;
        }
        failure.hint(format!(
            "If the data does not come back: zg node remove --force {}, then repeat this command",
            host.name()
        ))
    })?;
    Ok(roles)
}

/// Replaces the lost processes of a machine's server, or gives the machine a new server.
fn join_server(connection: &mut Connection, host: &mut Host) -> Result<(), Failure> {
    let roles = forget_lost_roles(connection, host)?;

    let mut invitations = Vec::new();
    for role in &roles {
        invitations.push(connection.invite(*role, AccountId::First, 1, INVITATION_LIFETIME)?);
    }
    let stale = roles.iter().filter(|role| host.own.key(**role).is_some());
    let step = Step::JoinServer {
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
