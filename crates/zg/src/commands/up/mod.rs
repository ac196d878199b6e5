//! `zg up`: creates a cluster from machines that are reachable with ssh, or restarts its stopped
//! processes.
//!
//! Each run compares what is installed on the machines with the cluster's list of nodes, and adds
//! whatever is missing. It can therefore be interrupted and repeated at any point. `login` creates
//! or finds the cluster, `servers` and `workers` add its nodes, and `agent` acts on each machine.

pub mod agent;
pub mod host;
mod login;
pub mod record;
mod servers;
mod workers;

use std::fs::File;
use std::path::{Path, PathBuf};

use clap::Args;
use client::cluster::known::DEV;
use client::cluster::{UP_NAME, up_command};
use client::escape::{printable, quoted};
use client::quantity::{cpus_text, size_text};
use client::report::Failure;
use serde_json::json;
use terminal::context::{CommandResult, Context};
use terminal::output::{Output, eprint};
use wire::record::NodeRecord;
use wire::{ErrorCode, Role};

use super::cluster::known::{known_clusters, warn_of_variable};
use super::doctor::WorkerFindings;
use crate::ui::sharing;
use host::{Host, Program, RunAs};
use record::{ListedMachine, UpRecord};

/// Start a persistent cluster on this machine or over ssh
///
/// This copies zg to each host with ssh, and starts a worker there. The first host also runs a
/// server; with three or more hosts, the first three do. Root access is not required, and later
/// commands use the new cluster.
///
/// Run it again to add machines, or to restart processes that have stopped. To stop everything,
/// run: zg down
#[derive(Args)]
pub struct UpCommand {
    /// Machines to add, as ssh destinations [default: the same machines as last time, or this
    /// machine]
    #[arg(value_name = "HOST", value_parser = node::ssh::parse_destination)]
    hosts: Vec<String>,
    /// Run the workers as root, so that they serve all accounts
    ///
    /// On other machines, sudo must not ask for a password. Servers still run as you.
    #[arg(long)]
    sudo: bool,
    /// Directory under which new servers keep their data [default: ~/.local/state/ziggurat/up]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
}

/// One run of `zg up`.
struct Run<'a> {
    output: &'a Output,
    /// The cluster directory on this computer.
    dir: PathBuf,
    /// `--dir`, of this run or of an earlier one.
    server_dir: Option<PathBuf>,
    record: UpRecord,
    hosts: Vec<Host>,
}

impl UpCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let dir = cluster_dir(context)?;
        let mut record = load_or_begin(&dir)?;
        record.save(&dir)?;
        let lock = lock(&dir)?;

        // An interrupted run may leave files on machines, so they are listed first.
        let machines = self.machines(&dir, &record)?;
        for new in machines.iter().filter(|it| it.is_untried) {
            record.put_machine(ListedMachine {
                has_root_worker: false,
                ..new.clone()
            });
        }
        record.save(&dir)?;

        let server_dir = self.dir.or(record.dir.clone());
        let host = |listed| Host::new(listed, &record.cluster, server_dir.clone());
        let mut run = Run {
            output: &context.output,
            hosts: machines.into_iter().map(host).collect(),
            dir,
            server_dir,
            record,
        };
        run.prepare()?;

        let findings = run.complete(context);
        run.withdraw_unless_logged_in()?;
        drop(lock);
        run.report(findings)
    }

    /// The machines in the record, followed by the new ones.
    fn machines(&self, dir: &Path, record: &UpRecord) -> Result<Vec<ListedMachine>, Failure> {
        let mut machines = record.machines.clone();
        let mut named: Vec<ListedMachine> =
            self.hosts.iter().map(|it| ListedMachine::at(it)).collect();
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
            let is_meant = named.is_empty() || named.iter().any(|new| new.name == machine.name);
            machine.has_root_worker |= self.sudo && is_meant;
        }
        Ok(machines)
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

/// Loads the record from a cluster directory, or starts a new record if the directory does not
/// exist.
fn load_or_begin(dir: &Path) -> Result<UpRecord, Failure> {
    match UpRecord::load(dir)? {
        Some(record) if record.is_purged => {
            let message = format!(
                "the previous cluster has not been deleted yet on {}",
                record.names()
            );
            Err(Failure::new(ErrorCode::Exists, message).hint(format!(
                "Run: {}. If those machines will not come back: rm -r {}",
                up_command(dir, "down --purge"),
                quoted(dir)
            )))
        }
        Some(record) => Ok(record),
        None if dir.read_dir().is_ok_and(|mut it| it.next().is_some()) => {
            let message = format!("{} exists, but was not created by zg up", quoted(dir));
            Err(Failure::usage(message).hint("Give the new cluster a name: --cluster NAME"))
        }
        None => Ok(UpRecord::new()),
    }
}

impl Run<'_> {
    /// Copies the program to all machines, and reads their inventories.
    fn prepare(&mut self) -> Result<(), Failure> {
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
                let why = format!("it is the same machine as {first}");
                host.is_installed = host.purge(RunAs::User).is_err();
                host.failure = Some(why);
            }
        }
    }

    /// Lists the machines that have the program, so that `zg down` finds them.
    fn save(&mut self) -> Result<(), Failure> {
        for host in &self.hosts {
            if host.is_foreign() || host.listed.is_untried && !host.is_installed {
                self.record.take_machine(host.name());
            } else if host.is_installed {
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

    /// Brings the cluster up. Returns its nodes, and the doctor's findings about the workers.
    fn complete(
        &mut self,
        context: &Context,
    ) -> Result<(Vec<NodeRecord>, WorkerFindings), Failure> {
        let mut connection = self.log_in()?;
        if context.cluster.is_none() {
            let chosen = known_clusters()?.choose(UP_NAME);
            chosen.map_err(|error| Failure::unwritable(&self.dir, &error))?;
            warn_of_variable(context);
        }

        self.complete_servers(&mut connection)?;
        let mut connection = self.reconnect(connection)?;
        let completed = self.complete_workers(&mut connection);
        self.save()?;
        completed?;

        let nodes = connection.nodes()?;
        let findings = WorkerFindings::examine(&mut connection, &nodes, None)?;
        sharing::announce(&mut connection, self.output);
        Ok((nodes, findings))
    }

    /// If a run has neither created nor found a cluster, removes the program from the machines that
    /// have nothing else installed. The next run would otherwise add those machines.
    fn withdraw_unless_logged_in(&mut self) -> Result<(), Failure> {
        if self.record.initial_master.is_some() || self.dir.join("cluster.toml").exists() {
            return Ok(());
        }

        for host in self.hosts.iter_mut().filter(|host| host.is_installed) {
            let is_empty = host.own.keys.is_empty() && !host.own.has_root_worker;
            if is_empty && !host.own.identity.is_empty() && host.purge(RunAs::User).is_ok() {
                self.record.take_machine(host.name());
            }
        }
        self.record.save(&self.dir)
    }

    /// Prints one line for each machine.
    fn report(
        &self,
        completed: Result<(Vec<NodeRecord>, WorkerFindings), Failure>,
    ) -> CommandResult {
        let (nodes, mut findings) = match completed {
            Ok(completed) => completed,
            Err(failure) => {
                for host in &self.hosts {
                    eprint(
                        &host
                            .failure
                            .as_ref()
                            .map_or(String::new(), |why| failure_line(host.name(), why)),
                    );
                }
                // Nothing was created, so nothing has to be recorded.
                if self.record.machines.is_empty() && !self.dir.join("cluster.toml").exists() {
                    remove_cluster_dir(&self.dir)?;
                }
                return Err(failure);
            }
        };

        let mut text = String::new();
        let mut values = Vec::new();
        let mut has_failed = findings.has_problem();
        for host in &self.hosts {
            let state = machine_state(host, &nodes, &findings);
            has_failed |= state.is_err();
            text += &match &state {
                Ok(state) => format!("{}: {state}\n", host.name()),
                Err(why) => failure_line(host.name(), why),
            };
            values.push(json!({
                "name": host.name(),
                "is_server": host.own.has_server(),
                "error": state.err(),
            }));
        }

        self.output.value("machines", values.into(), || text);
        if !self.output.is_json() {
            findings.drop_repeated_advice(&self.dir);
            eprint(&findings.text());
        }
        if self.hosts.iter().any(|host| host.is_updated) {
            self.output.note(&format!(
                "zg: a new build of zg was installed. To run it everywhere: {}; {}; {}",
                up_command(&self.dir, "down"),
                up_command(&self.dir, "up"),
                up_command(&self.dir, "cluster upgrade")
            ));
        }
        Ok(u8::from(has_failed))
    }
}

/// Describes what a machine runs, or what is wrong with it.
fn machine_state(
    host: &Host,
    nodes: &[NodeRecord],
    findings: &WorkerFindings,
) -> Result<String, String> {
    if let Some(why) = &host.failure {
        return Err(why.clone());
    }

    let key = host.of_worker().key(Role::Worker);
    let worker = nodes.iter().find(|node| Some(node.public_key) == key);
    let worker = worker.ok_or("its worker has left the cluster")?;
    let server = if host.own.has_server() {
        "server and "
    } else {
        ""
    };
    let gpus = match worker.offer.gpus {
        0 => String::new(),
        count => format!(", {count} GPUs"),
    };
    let test = if findings.passed.contains(&worker.node) {
        ""
    } else {
        "; the test job has not succeeded"
    };

    Ok(format!(
        "{server}worker up, {} CPUs, {}{gpus}{test}",
        cpus_text(worker.cpus_milli),
        size_text(worker.memory)
    ))
}

pub fn failure_line(name: &str, why: &str) -> String {
    let lines: Vec<String> = why.lines().map(|line| printable(line.as_bytes())).collect();
    format!("{name}: failed: {}\n", lines.join("\n  "))
}

/// The directory in which this computer keeps the cluster of `zg up`. It is never a directory that
/// the user created, because a purge deletes it.
pub fn cluster_dir(context: &Context) -> Result<PathBuf, Failure> {
    let given = context.cluster.as_deref().unwrap_or(Path::new(UP_NAME));
    let name = given
        .to_str()
        .filter(|name| given.file_name() == Some(given.as_os_str()) && *name != DEV);

    match name {
        Some(name) => Ok(known_clusters()?.path_of(name)),
        None => {
            let message = format!(
                "--cluster: {} cannot be used as a cluster name",
                quoted(given)
            );
            Err(Failure::usage(message).hint("For the directory of the servers' data, use --dir"))
        }
    }
}

/// Locks out any other `zg up` or `zg down` until the file is closed.
pub fn lock(dir: &Path) -> Result<File, Failure> {
    launch::layout::lock(dir).map_err(|_| {
        Failure::new(ErrorCode::InUse, format!("cannot lock {}", quoted(dir)))
            .hint("Is another zg up or zg down running?")
    })
}

/// Deletes the files of a cluster on this computer. It must not be locked: NFS cannot delete the
/// directory of an open file.
pub fn remove_cluster_dir(dir: &Path) -> Result<(), Failure> {
    node::remove::remove_tree(dir).map_err(|error| Failure::io(dir, &error))?;
    known_clusters().map_or(Ok(()), |known| {
        known.tidy().map_err(|error| Failure::io(dir, &error))
    })
}
