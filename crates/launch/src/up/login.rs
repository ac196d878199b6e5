//! Creates or finds the cluster, starts its servers, and logs this computer in.

use client::admin::account;
use client::cluster::up_command;
use client::report::Failure;
use client::{ClientError, Cluster, Connection};
use node::Via;
use node::invitation::InvitationFile;
use node::reachability::{Dialed, dial};
use wire::{Duration, ErrorCode, NodeState, Role};

use super::error::{HostError, Symptom};
use super::host::{self, Host, RunAs};
use super::order::{Part, Step};
use super::{POLL_INTERVAL, UpRun};
use crate::ready::{READY_TIMEOUT, can_run};

/// Timeout of a query to masters that may not run yet.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

impl UpRun<'_> {
    fn purge_hint(&self) -> String {
        let command = up_command(&self.dir, "down --purge");
        format!("To delete its data and start again: {command}")
    }

    /// Returns a connection to a cluster that has a leader.
    pub fn log_in(&mut self) -> Result<Connection, Failure> {
        let is_logged_in = self.dir.join("cluster.toml").exists();
        if !is_logged_in {
            self.adopt_cluster()?;
        }
        for host in self.hosts.iter_mut().filter(|host| host.is_foreign()) {
            host.failure = Some(HostError::OtherCluster);
        }

        if !is_logged_in
            && !self
                .hosts
                .iter()
                .any(|it| it.is_usable() && it.own.has_server())
        {
            self.create_cluster()?;
        }
        self.start_servers();
        if !is_logged_in {
            self.accept_invitation()?;
        }

        self.wait_for_leader()
    }

    /// Adopts the cluster that exists on one of the machines, if this computer has none yet.
    fn adopt_cluster(&mut self) -> Result<(), Failure> {
        let usable = || self.hosts.iter().filter(|host| host.is_usable());
        let with_server = usable().find(|host| host.own.has_server());
        let member = with_server.or_else(|| usable().find(|host| host.is_foreign()));
        let Some(member) = member.filter(|_| self.record.initial_master.is_none()) else {
            return Ok(());
        };

        if with_server.is_none() {
            let message = format!(
                "{} is a worker of a cluster created by zg up",
                member.name()
            );
            return Err(Failure::new(ErrorCode::Exists, message)
                .hint("Name the servers of that cluster too"));
        }
        self.record.cluster = member.own.cluster.clone().unwrap_or_default();
        for host in &mut self.hosts {
            host.set_cluster(&self.record.cluster);
        }
        self.save()
    }

    /// Creates the cluster on the first machine where that succeeds.
    fn create_cluster(&mut self) -> Result<(), Failure> {
        self.check_no_other_cluster()?;
        let is_on_loopback = self
            .hosts
            .iter()
            .all(|host| host.listed.destination.is_none());

        for position in 0..self.hosts.len() {
            if !self.hosts[position].is_usable() {
                continue;
            }
            self.record.initial_master = Some(self.hosts[position].name().to_owned());
            self.save()?;

            let host = &mut self.hosts[position];
            host.attempt(|host| {
                host.order(RunAs::User, Step::CreateCluster { is_on_loopback })
                    .map(drop)
            });
            if host.is_usable() {
                return Ok(());
            }

            // The machine may have created the cluster even though its response was lost.
            if host.order(RunAs::User, Step::Inspect).is_err() || host.own.is_initial_master {
                break;
            }
            self.record.initial_master = None;
            self.save()?;
        }
        Err(Failure::new(
            ErrorCode::RoleFailed,
            "no machine could start a cluster",
        ))
    }

    fn check_no_other_cluster(&self) -> Result<(), Failure> {
        let is_usable = |name: &String| {
            self.hosts
                .iter()
                .any(|it| it.name() == name && it.is_usable())
        };
        if let Some(initial_master) = self
            .record
            .initial_master
            .as_ref()
            .filter(|name| !is_usable(name))
        {
            let message = format!(
                "{initial_master} may have the cluster, so no new cluster is created on another machine"
            );
            return Err(Failure::new(ErrorCode::NoLeader, message).hint(self.purge_hint()));
        }

        for host in self.hosts.iter().filter(|host| host.is_usable()) {
            if let Some(dir) = host.own.other_servers.values().next() {
                let message = format!("{} has a server already, in {}", host.name(), dir.display());
                return Err(Failure::new(ErrorCode::Exists, message).hint(
                    "If zg up created it, name its machine too. Otherwise add machines to it: zg invite worker",
                ));
            }

            let mut neighbours = host.own.neighbours.iter();
            if let Some((name, _)) = neighbours.find(|(_, id)| **id != self.record.cluster) {
                let message = format!(
                    "{} shares its home with {name}, which is in a cluster created by zg up",
                    host.name()
                );
                return Err(Failure::new(ErrorCode::Exists, message)
                    .hint("Name the servers of that cluster too"));
            }
        }
        Ok(())
    }

    fn start_servers(&mut self) {
        let has_remote_host = self
            .hosts
            .iter()
            .any(|it| it.is_usable() && it.listed.destination.is_some());
        if has_remote_host
            && self
                .hosts
                .iter()
                .any(|it| it.is_usable() && it.own.is_on_loopback)
        {
            self.output
                .note("zg: the server on this machine now listens on the network too");
        }

        host::each(&mut self.hosts, |host| {
            let step = match host.own.has_server() {
                true if host.own.is_on_loopback && has_remote_host => Step::LeaveLoopback,
                true => Step::Start(Part::Server),
                false => return Ok(()),
            };
            host.order(RunAs::User, step).map(drop)
        });
    }

    /// Logs in with an invitation from the operator's key on the first server.
    fn accept_invitation(&mut self) -> Result<(), Failure> {
        let initial_master = self
            .hosts
            .iter_mut()
            .find(|it| it.is_usable() && it.own.is_initial_master);
        let Some(initial_master) = initial_master else {
            let message =
                "these machines belong to a cluster, but its first server is needed to log you in";
            return Err(Failure::new(ErrorCode::NotAllowed, message)
                .hint(
                "Name that server too. If it no longer exists, run zg key add where you are logged in, and zg login FILE here",
            ));
        };

        let text = match initial_master.order(RunAs::User, Step::InviteOperator) {
            Ok(text) => text,
            Err(error) => {
                let failure = initial_master.not_working(Part::Server, Symptom::Silent);
                initial_master.failure = Some(failure);
                return Err(Failure::new(ErrorCode::NoLeader, error.to_string()));
            }
        };
        let invitation =
            InvitationFile::parse(&text, "of the first server")?.for_role(Role::Client)?;

        let masters = invitation.masters.iter().map(|master| &*master.endpoint);
        let via = self.route(any_is_open(masters));
        account::accept(&invitation, &self.dir, &via)?;
        Ok(())
    }

    /// Chooses the route to the masters, and waits until they have a leader and a load balancer.
    fn wait_for_leader(&mut self) -> Result<Connection, Failure> {
        let clock = node::Clock::new();
        let deadline = clock.now() + READY_TIMEOUT;
        loop {
            let cluster = Cluster::load(&self.dir)?;
            let is_direct = any_is_open(cluster.masters.iter().map(|master| &*master.endpoint));
            let via = self.route(is_direct);
            let mut connection = Connection::open(Cluster { via, ..cluster })?;

            connection.query_timeout = PROBE_TIMEOUT;
            match self.can_lead(&mut connection) {
                Ok(true) => return Ok(Connection::open(connection.cluster().clone())?),
                Ok(false) if clock.now() < deadline && self.has_running_server() => {}
                Ok(false) => return Err(self.without_leader(connection.cluster())),
                Err(failure) => return Err(failure),
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// True if there is a leader, and it lists the new addresses of a server that has left
    /// loopback.
    fn can_lead(&self, connection: &mut Connection) -> Result<bool, Failure> {
        if !can_run(connection, &[])? {
            return Ok(false);
        }
        let has_left_loopback = self.hosts.iter().all(|host| !host.own.is_on_loopback);
        let is_outdated = |node: &wire::record::NodeRecord| {
            let is_ours = self
                .hosts
                .iter()
                .any(|it| it.own.key(node.role) == Some(node.public_key));
            is_ours && node.role != Role::Worker && node::is_loopback(&node.endpoint)
        };
        Ok(!has_left_loopback || !connection.nodes()?.iter().any(is_outdated))
    }

    fn has_running_server(&mut self) -> bool {
        host::inspect_servers(&mut self.hosts);
        let runs = |host: &Host| host.is_usable() && host.own.running.contains(&Part::Server);
        self.hosts.iter().any(runs)
    }

    fn without_leader(&mut self, cluster: &Cluster) -> Failure {
        let mut masters = cluster.masters.iter();
        if self.has_running_server()
            && masters.all(|it| dial(&it.endpoint, &cluster.via) != Dialed::Open)
        {
            let message =
                "the servers run, but this computer reaches them neither directly nor through ssh";
            return Failure::new(ErrorCode::NoLeader, message)
                .hint("Does sshd allow TCP forwarding? If not, run zg up on one of the machines");
        }

        for host in self
            .hosts
            .iter_mut()
            .filter(|it| it.is_usable() && it.own.has_server())
        {
            host.failure = Some(host.not_working(Part::Server, Symptom::NoLeader));
        }

        let message =
            "the cluster has no leader: a majority of its servers must run, with their data";
        Failure::new(ErrorCode::NoLeader, message).hint(format!(
            "If they are lost, see: zg restore --help. {}",
            self.purge_hint()
        ))
    }

    /// Chooses the route to all servers, and saves it for later commands.
    pub(super) fn reconnect(
        &mut self,
        mut connection: Connection,
    ) -> Result<Connection, ClientError> {
        let mut is_direct = true;
        for node in connection.nodes()? {
            if node.state != NodeState::Lost && matches!(node.role, Role::Master | Role::Storage) {
                is_direct = is_direct && any_is_open([&*node.endpoint]);
            }
            if node.state != NodeState::Lost && node.role == Role::Storage {
                is_direct = is_direct && any_is_open([&*node.bulk_endpoint]);
            }
        }

        let via = self.route(is_direct);
        if !via.is_direct() {
            self.output.note(&format!(
                "zg: this computer cannot reach the ports of the servers, so it uses ssh to {via}"
            ));
        }
        connection.cluster().set_via(via)?;
        Connection::open(Cluster::load(&self.dir)?)
    }

    /// Routes through the servers' machines, unless `is_direct`. Machines that have failed come
    /// last.
    fn route(&self, is_direct: bool) -> Via {
        let mut hosts: Vec<&Host> = self.hosts.iter().filter(|_| !is_direct).collect();
        hosts.retain(|host| host.own.has_server() && !host.is_foreign());
        hosts.sort_by_key(|host| !host.is_usable());
        Via::new(
            hosts
                .iter()
                .filter_map(|host| host.listed.destination.clone()),
        )
    }
}

/// True if this computer can connect to one of the endpoints without ssh.
fn any_is_open<'a>(endpoints: impl IntoIterator<Item = &'a str>) -> bool {
    std::thread::scope(|scope| {
        let dials: Vec<_> = endpoints
            .into_iter()
            .map(|endpoint| scope.spawn(move || dial(endpoint, &Via::default())))
            .collect();
        let mut results = dials.into_iter().map(|dial| dial.join());
        results.any(|dialed| dialed.is_ok_and(|dialed| dialed == Dialed::Open))
    })
}
