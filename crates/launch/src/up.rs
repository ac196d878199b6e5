//! `zg up`: creates a cluster from machines that are reachable with ssh, or restarts its stopped
//! processes.
//!
//! Each run compares what is installed on the machines with the cluster's list of nodes, and adds
//! whatever is missing. It can therefore be interrupted and repeated at any point. `login` creates
//! or finds the cluster, `connectivity` chooses its servers, `servers` and `workers` add its nodes,
//! `upgrade` makes them run this program, and `agent` acts on each machine.

pub mod agent;
mod background;
mod connectivity;
pub mod down;
pub mod drain;
pub mod error;
pub mod host;
mod login;
mod order;
mod ownership;
mod ports;
pub mod record;
pub mod remove;
mod resize;
mod servers;
pub mod share;
mod upgrade;
mod workers;

use std::fs::File;
use std::path::{Path, PathBuf};

use client::cluster::known::KnownClusters;
use client::cluster::{LOCAL_NAME, Owner, UP_FILE, up_command};
use client::escape::quoted;
use client::report::Failure;
use client::{Cluster, Connection};
use terminal::output::{Output, eprint};
use wire::{Duration, ErrorCode, Role};

pub use background::supervise_worker;

use connectivity::Connectivity;
use error::HostError;
use host::{Host, Program, RunAs};
use record::{ListedMachine, UpRecord};
use share::ShareChange;

/// Interval between two queries to the masters while nodes start or stop.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// What a run of `zg up` adds to the cluster.
#[derive(Default)]
pub struct UpOptions {
    /// The ssh destinations of machines.
    pub destinations: Vec<String>,
    /// True if the workers of these machines run as root.
    pub has_root_workers: bool,
    /// The directory below which new servers keep their data.
    pub server_dir: Option<PathBuf>,
    /// The number of servers, which this run must reach.
    pub servers: Option<usize>,
    /// The change of the share of these machines.
    pub share: ShareChange,
}

/// One run of `zg up`. Its steps are `prepare`, `log_in`, `add_nodes` and `finish`.
pub struct UpRun<'a> {
    /// The destination of notes on the progress.
    output: &'a Output,
    /// The cluster directory on this computer.
    dir: PathBuf,
    /// `--dir`, of this run or of an earlier one.
    server_dir: Option<PathBuf>,
    /// `--servers` of this run.
    required_servers: Option<usize>,
    /// The names of the machines on the command line.
    named: Vec<String>,
    /// The connectivity test, once it was needed.
    connectivity: Option<Connectivity>,
    record: UpRecord,
    hosts: Vec<Host>,
    lock: File,
}

impl UpOptions {
    /// Refuses options that do not apply to this cluster.
    fn check(&self, dir: &Path, record: &UpRecord) -> Result<(), Failure> {
        let is_local = record.is_local() || dir.ends_with(LOCAL_NAME);
        if is_local && !self.destinations.is_empty() {
            let message = "the cluster on this computer cannot have other machines";
            return Err(Failure::usage(message).hint("For a new cluster, leave out --cluster"));
        }

        if record.cluster_owner == Owner::Other {
            if self.servers.is_some() || self.server_dir.is_some() {
                let message =
                    "you can add only workers to this cluster, so --servers and --dir do not apply";
                return Err(
                    Failure::usage(message).hint("For a cluster of your own, add: --cluster NAME")
                );
            }
            if self.destinations.is_empty() && record.machines.is_empty() {
                return Err(Failure::usage("you have no workers in this cluster")
                    .hint(format!("To add some: {}. For a separate cluster on this computer: zg up --cluster {LOCAL_NAME}", up_command(dir, "up HOST"))));
            }
        }
        Ok(())
    }

    /// The machines in the record, followed by the new ones.
    fn machines(&self, dir: &Path, record: &UpRecord) -> Result<Vec<ListedMachine>, Failure> {
        let mut machines = record.machines.clone();
        let mut named: Vec<ListedMachine> = self
            .destinations
            .iter()
            .map(|it| ListedMachine::at(it))
            .collect();
        if named.is_empty() && machines.is_empty() {
            named.push(ListedMachine::this_computer());
        }

        for new in &named {
            match machines.iter().find(|listed| listed.name == new.name) {
                Some(listed) => check_same_login(dir, listed, new)?,
                None => machines.push(new.clone()),
            }
        }
        for machine in &mut machines {
            if self.applies_to(machine) {
                machine.has_root_worker |= self.has_root_workers;
                if machine.is_untried {
                    machine.share = self.share.apply(machine.share);
                }
            }
        }
        Ok(machines)
    }

    /// The options apply to the named machines, or to all if none is named.
    fn applies_to(&self, machine: &ListedMachine) -> bool {
        let mut named = self.destinations.iter().map(|it| ListedMachine::at(it));
        self.destinations.is_empty() || named.any(|named| named.name == machine.name)
    }
}

/// A different user on a machine would not find the files that `zg up` created there.
fn check_same_login(
    dir: &Path,
    listed: &ListedMachine,
    new: &ListedMachine,
) -> Result<(), Failure> {
    match (&listed.destination, &new.destination) {
        (Some(old), Some(given)) if old != given => {
            let message = format!("{given} is in the cluster as {old}");
            let command = up_command(dir, &format!("up {old}"));
            Err(Failure::usage(message).hint(format!("Use that name: {command}")))
        }
        _ => Ok(()),
    }
}

impl<'a> UpRun<'a> {
    /// Locks the cluster directory `dir`, and installs the program on all machines.
    pub fn prepare(dir: &Path, options: UpOptions, output: &'a Output) -> Result<Self, Failure> {
        let mut record = UpRecord::load_or_begin(dir)?;
        options.check(dir, &record)?;
        record.save(dir)?;
        let lock = lock(dir)?;

        let named = options.destinations.iter();
        let named: Vec<String> = named.map(|it| ListedMachine::at(it).name).collect();
        // A removed machine joins as a new one. If its old files cannot be deleted, it is not
        // reachable, which is reported below.
        down::erase_removed(dir, &mut record, &named)?;

        // An interrupted run may leave files on machines, so they are listed first.
        let machines = options.machines(dir, &record)?;
        for new in machines.iter().filter(|it| it.is_untried) {
            record.put_machine(ListedMachine {
                has_root_worker: false,
                ..new.clone()
            });
        }
        record.save(dir)?;

        let server_dir = options.server_dir.clone().or(record.dir.clone());
        let host = |listed| Host::new(listed, &record.cluster, server_dir.clone());
        let mut run = Self {
            output,
            hosts: machines.into_iter().map(host).collect(),
            dir: dir.to_owned(),
            server_dir,
            required_servers: options.servers,
            named,
            connectivity: None,
            record,
            lock,
        };
        for host in &mut run.hosts {
            if options.applies_to(&host.listed) {
                host.share_change = options.share;
            }
        }
        run.install_program()?;
        Ok(run)
    }

    /// Copies the program to all machines, and reads their inventories.
    fn install_program(&mut self) -> Result<(), Failure> {
        let program = Program::running()?;
        if self
            .hosts
            .iter()
            .any(|host| host.listed.destination.is_some())
        {
            self.output
                .note("zg: connecting to the machines, and copying zg");
        }
        host::prepare_all(&mut self.hosts, &program);
        self.refuse_second_names();

        host::each(&mut self.hosts, |host| host.prepare_root(&program));
        self.save()
    }

    /// Skips a machine that is already listed under another name.
    fn refuse_second_names(&mut self) {
        for position in 0..self.hosts.len() {
            let (earlier, rest) = self.hosts.split_at_mut(position);
            let host = &mut rest[0];
            let is_same =
                |other: &&Host| other.is_usable() && other.own.identity == host.own.identity;
            let in_list = earlier.iter().find(is_same).map(Host::name);
            let Some(first) = in_list.or(host.own.other_name.as_deref()) else {
                continue;
            };

            if host.is_usable() && host.own.keys.is_empty() {
                let first = first.to_owned();
                host.is_installed = host.purge(RunAs::User).is_err();
                host.failure = Some(HostError::SameMachine { first });
            }
        }
    }

    /// Lists the machines that have the program, so that `zg down` finds them.
    fn save(&mut self) -> Result<(), Failure> {
        for host in &self.hosts {
            if host.is_foreign() || host.listed.is_untried && !host.is_installed {
                self.record.take_machine(host.name());
            } else if host.is_installed {
                self.record.removed.retain(|it| it.name != host.name());
                let earlier = self
                    .record
                    .machines
                    .iter()
                    .find(|it| it.name == host.name());
                let worker_key = host.of_worker().keys.get(Role::Worker.word());
                self.record.put_machine(ListedMachine {
                    has_root_worker: host.of_root.is_some()
                        || earlier.is_some_and(|it| it.has_root_worker),
                    worker_key: worker_key.cloned().or(host.listed.worker_key.clone()),
                    is_untried: false,
                    ..host.listed.clone()
                });
            }
        }

        // A `--dir` that has failed is not tried again.
        if self.hosts.iter().any(|host| host.own.has_server()) {
            self.record.dir.clone_from(&self.server_dir);
        }
        self.record.save(&self.dir)
    }

    /// Adds the missing servers and workers, and upgrades the others. Returns a connection that
    /// reaches all servers.
    pub fn add_nodes(&mut self, mut connection: Connection) -> Result<Connection, Failure> {
        // A server of this build cannot join before the upgrade, but stopped workers can start.
        let is_owner = self.record.cluster_owner == Owner::Me;
        let mut upgraded = Ok(());
        if is_owner {
            upgraded = self.upgrade_servers(&mut connection);
        }
        if is_owner && upgraded.is_ok() {
            let completed = self.complete_servers(&mut connection);
            self.save_route()?;
            completed?;
            connection = Connection::open(Cluster::load(&self.dir)?)?;
        }

        let completed = self.complete_workers(&mut connection);
        self.save()?;
        completed?;

        self.undrain_named(&mut connection)?;
        self.restart_workers(&mut connection, upgraded.is_ok())?;
        upgraded.map(|()| connection)
    }

    /// Prints why machines have failed, to standard error.
    pub fn print_failures(&self) {
        for host in &self.hosts {
            if let Some(error) = &host.failure {
                eprint(&error.line(host.name()));
            }
        }
    }

    /// Ends the run, whether it has succeeded or not, and returns its machines.
    pub fn finish(mut self) -> Result<Vec<Host>, Failure> {
        self.withdraw_unused()?;
        drop(self.lock);

        // Nothing was created, so nothing has to be recorded.
        if self.record.machines.is_empty() && self.record.removed.is_empty() {
            if !self.dir.join("cluster.toml").exists() {
                remove_cluster_dir(&self.dir)?;
            } else if self.record.cluster_owner == Owner::Other {
                remove_record(&self.dir)?;
            }
        }
        Ok(self.hosts)
    }

    /// Removes the program from the new machines that have got neither a server nor a worker. The
    /// next run would otherwise try them again.
    fn withdraw_unused(&mut self) -> Result<(), Failure> {
        let is_logged_in = self.dir.join("cluster.toml").exists();
        for host in self.hosts.iter_mut().filter(|host| host.is_installed) {
            let is_new = host.listed.is_untried || !is_logged_in;
            let may_have_cluster = self.record.initial_master.as_deref() == Some(host.name());
            if is_new && !may_have_cluster && host.is_empty() && host.purge_all().is_ok() {
                self.record.take_machine(host.name());
            }
        }
        self.record.save(&self.dir)
    }
}

/// Deletes the list of machines, and keeps the login.
fn remove_record(dir: &Path) -> Result<(), Failure> {
    let path = dir.join(UP_FILE);
    std::fs::remove_file(&path).map_err(|error| Failure::io(&path, &error))
}

/// Locks out any other `zg up` or `zg down` until the file is closed.
fn lock(dir: &Path) -> Result<File, Failure> {
    crate::layout::lock(dir).map_err(|_| {
        Failure::new(ErrorCode::InUse, format!("cannot lock {}", quoted(dir)))
            .hint("Is another zg up or zg down running?")
    })
}

/// Deletes the files of a cluster on this computer. It must not be locked: NFS cannot delete the
/// directory of an open file.
fn remove_cluster_dir(dir: &Path) -> Result<(), Failure> {
    node::remove::remove_tree(dir).map_err(|error| Failure::io(dir, &error))?;
    KnownClusters::of_user().map_or(Ok(()), |known| {
        known.tidy().map_err(|error| Failure::io(dir, &error))
    })
}
