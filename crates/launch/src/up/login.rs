//! Creates or finds the cluster, starts its servers, and logs this computer in.

use client::admin::account;
use client::cluster::{Owner, up_command};
use client::report::Failure;
use client::{Cluster, Connection};
use node::Via;
use node::invitation::InvitationFile;
use node::reachability::{Dialed, dial};
use wire::{ClientKey, Duration, ErrorCode, Role};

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
        self.refuse_downgrade()?;

        let is_logged_in = self.dir.join("cluster.toml").exists();
        if !is_logged_in {
            self.adopt_cluster()?;
        } else if self.record.cluster_owner == Owner::Other {
            self.adopt_members()?;
        }
        for host in self.hosts.iter_mut().filter(|host| host.is_foreign()) {
            host.failure = Some(HostError::OtherCluster);
        }
        self.set_shares()?;

        if self.record.cluster_owner == Owner::Other {
            return Ok(Connection::open(Cluster::load(&self.dir)?)?);
        }

        let has_server = |host: &Host| host.is_usable() && host.own.has_server();
        if !is_logged_in && !self.hosts.iter().any(has_server) {
            let position = self.create_cluster()?;
            let connection = self
                .accept_invitation()
                .and_then(|()| self.wait_for_leader());
            if connection.is_err() {
                self.delete_new_cluster(position)?;
            }
            return connection;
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
        self.set_cluster(member.own.cluster.clone().unwrap_or_default())
    }

    /// Recognizes the machines that this user has added to the cluster from another computer. If
    /// one of them is a server, the cluster is the user's own.
    fn adopt_members(&mut self) -> Result<(), Failure> {
        let has_own = |host: &Host| !host.is_foreign() && !host.keys().is_empty();
        if self.hosts.iter().any(has_own) || !self.hosts.iter().any(Host::is_foreign) {
            return Ok(());
        }

        // The servers may be stopped, so the cluster is asked only if none is recognized.
        let cluster = Cluster::load(&self.dir)?;
        let mut keys: Vec<_> = cluster.masters.iter().map(|master| master.key).collect();
        if self.host_with_key(&keys).is_some() {
            self.record.cluster_owner = Owner::Me;
        } else {
            let known = Connection::open(cluster)?.connection_keys()?;
            keys.extend(known.into_iter().map(|(key, _)| key));
        }

        match self.host_with_key(&keys) {
            Some(member) => self.set_cluster(member.own.cluster.clone().unwrap_or_default()),
            None => Ok(()),
        }
    }

    fn host_with_key(&self, keys: &[ClientKey]) -> Option<&Host> {
        let mut hosts = self.hosts.iter();
        hosts.find(|host| host.keys().iter().any(|key| keys.contains(key)))
    }

    fn set_cluster(&mut self, cluster: String) -> Result<(), Failure> {
        for host in &mut self.hosts {
            host.set_cluster(&cluster);
        }
        self.record.cluster = cluster;
        self.save()
    }

    /// Creates the cluster on the first of its servers where that succeeds. Returns the position of
    /// that machine.
    fn create_cluster(&mut self) -> Result<usize, Failure> {
        self.check_no_other_cluster()?;
        let is_on_loopback = self.record.is_local();

        while let Some(position) = self.first_server()? {
            self.record.initial_master = Some(self.hosts[position].name().to_owned());
            self.save()?;

            let host = &mut self.hosts[position];
            host.attempt(|host| {
                host.order(RunAs::User, Step::CreateCluster { is_on_loopback })
                    .map(drop)
            });
            if host.is_usable() {
                return Ok(position);
            }

            // The machine may have created the cluster even though its response was lost.
            if !self.delete_new_cluster(position)? {
                break;
            }
        }
        Err(Failure::new(
            ErrorCode::RoleFailed,
            "no machine could start a cluster",
        ))
    }

    /// Deletes the cluster that this run has begun to create. Returns false if its machine cannot
    /// be reached.
    fn delete_new_cluster(&mut self, position: usize) -> Result<bool, Failure> {
        let host = &mut self.hosts[position];
        if host.order(RunAs::User, Step::RemoveServer).is_err() {
            return Ok(false);
        }

        // The login is missing if the run has failed before it.
        let _ = std::fs::remove_file(self.dir.join("cluster.toml"));
        self.record.initial_master = None;
        self.save()?;
        Ok(true)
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
        host::each(&mut self.hosts, |host| {
            if host.own.has_server() {
                host.order(RunAs::User, Step::Start(Part::Server))?;
            }
            Ok(())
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

        account::accept(&invitation, &self.dir, &self.route())?;
        Ok(())
    }

    /// Waits until the masters have a leader and a load balancer.
    fn wait_for_leader(&mut self) -> Result<Connection, Failure> {
        self.save_route()?;

        let clock = node::Clock::new();
        let deadline = clock.now() + READY_TIMEOUT;
        loop {
            let mut connection = Connection::open(Cluster::load(&self.dir)?)?;
            connection.query_timeout = PROBE_TIMEOUT;
            match can_run(&mut connection, &[]) {
                Ok(true) => return Ok(Connection::open(connection.cluster().clone())?),
                Ok(false) if clock.now() < deadline && self.has_running_server() => {}
                Ok(false) => return Err(self.without_leader(connection.cluster())),
                Err(failure) => return Err(failure),
            }
            std::thread::sleep(POLL_INTERVAL);
        }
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

    /// Saves the machines through which later commands reach the ports that are closed to them.
    pub(super) fn save_route(&self) -> Result<(), Failure> {
        let via = self.route();
        if !via.is_direct() {
            Cluster::load(&self.dir)?.set_via(via)?;
        }
        Ok(())
    }

    /// The machines of the servers. Those that have failed come last.
    fn route(&self) -> Via {
        let mut hosts: Vec<&Host> = self.hosts.iter().collect();
        hosts.retain(|host| host.own.has_server() && !host.is_foreign());
        hosts.sort_by_key(|host| !host.is_usable());
        Via::new(
            hosts
                .iter()
                .filter_map(|host| host.listed.destination.clone()),
        )
    }
}
