//! The cluster that nemesis tests. It is created by `zg cluster init`, as for real machines. Each
//! process has its own network address and disk.

use super::process::NemesisProcess;
use super::{disk, network};
use crate::{Result, cluster, output_of, read, write};
use serde_json::Value;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

pub(super) const MASTERS: [&str; 3] = ["master1", "master2", "master3"];
pub(super) const LOAD_BALANCERS: [&str; 2] = ["loadbalancer1", "loadbalancer2"];
pub(super) const STORAGES: [&str; 2] = ["storage1", "storage2"];
pub(super) const WORKERS: [&str; 2] = ["worker1", "worker2"];
/// The machine of all clients.
pub(super) const CLIENTS: &str = "clients";
const SLOTS_PER_WORKER: u32 = 4;
/// Time between checks of the cluster's state, and thus also the delay before a killed process is
/// restarted.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const POLLS_MAX: u32 = 300;

/// The cluster directory.
pub(super) fn dir() -> PathBuf {
    std::env::temp_dir().join("zg-nemesis")
}

pub(super) struct Machines {
    processes: Vec<NemesisProcess>,
    /// A message for each process that ended by itself.
    unexpected_ends: Vec<String>,
    /// The directory of the programs.
    programs: PathBuf,
}

impl Machines {
    /// Starts a cluster with the program `first`, and waits until all its nodes are up. Clients use
    /// the `zg` in `programs`.
    pub(super) fn start(programs: &Path, first: &Path) -> Result<Machines> {
        let names = [&MASTERS[..], &LOAD_BALANCERS, &STORAGES, &WORKERS].concat();
        network::create(&[&names[..], &[CLIENTS]].concat())?;
        let address =
            |(position, name)| format!("--{}={name}={}", role(name), network::address(position));
        let addresses = names.iter().copied().enumerate().map(address);
        output_of(
            xtask::isolated_command(first, &dir())
                .args(["cluster", "init"])
                .arg(dir())
                .args(addresses),
        )?;
        for name in WORKERS {
            let settings = dir().join(format!("{name}/settings.toml"));
            write(
                &settings,
                format!("slots = {SLOTS_PER_WORKER}\n{}", read(&settings)?),
            )?;
        }
        let mut processes = Vec::new();
        for name in names {
            // Load balancers write nothing.
            if !LOAD_BALANCERS.contains(&name) {
                disk::mount(&dir().join(name))?;
            }
            install(name, first)?;
            processes.push(NemesisProcess::start(name, command(name)?)?);
        }
        let mut machines = Machines {
            processes,
            unexpected_ends: Vec::new(),
            programs: programs.to_owned(),
        };
        machines.wait_until_complete()?;
        Ok(machines)
    }

    /// Copies the logs of all processes to a directory.
    pub(super) fn copy_logs(&self, to: &Path) {
        for log in [&MASTERS[..], &LOAD_BALANCERS, &STORAGES, &WORKERS]
            .concat()
            .iter()
            .map(|name| format!("{name}.log"))
        {
            // Ignore errors: the report is useful even without the logs.
            let _ = std::fs::copy(dir().join(&log), to.join(log));
        }
    }

    /// Sends a signal, such as `KILL`, to processes.
    pub(super) fn signal(&mut self, names: &[&str], signal: &str) -> Result {
        let mut processes = self
            .processes
            .iter_mut()
            .filter(|process| names.contains(&process.name));
        processes.try_for_each(|process| process.signal(signal))
    }

    /// Returns the node whose property, such as `is_leader`, is true.
    pub(super) fn find(&self, property: &str) -> Result<&'static str> {
        let nodes = self.nodes()?;
        let node = nodes
            .iter()
            .find(|node| node[property] == true)
            .ok_or(format!("no node {property}"))?;
        let process = self
            .processes
            .iter()
            .find(|process| node["name"] == process.name);
        process
            .map(|process| process.name)
            .ok_or(format!("unexpected node {node}"))
    }

    /// Runs `zg --json` on the machine of the clients.
    pub(super) fn json(&self, arguments: &[&str]) -> Result<Value> {
        let zg = network::command(CLIENTS, &self.programs.join("zg"));
        cluster::parse(&cluster::zg(
            zg,
            &dir(),
            &[&["--json"], arguments].concat(),
        )?)
    }

    /// Stops processes permanently.
    pub(super) fn remove(&mut self, names: &[&str]) -> Result {
        self.processes
            .extract_if(.., |process| names.contains(&process.name))
            .try_for_each(NemesisProcess::kill)
    }

    /// Starts a process that was removed.
    pub(super) fn add(&mut self, name: &'static str) -> Result {
        self.processes
            .insert(0, NemesisProcess::start(name, command(name)?)?);
        Ok(())
    }

    fn nodes(&self) -> Result<Vec<Value>> {
        let mut printed = self.json(&["node", "list"])?;
        Ok(printed["nodes"]
            .as_array_mut()
            .map(std::mem::take)
            .unwrap_or_default())
    }

    /// Restarts processes that have ended, and waits until all are registered and up, and there are
    /// a leader and a primary load balancer.
    pub(super) fn wait_until_complete(&mut self) -> Result {
        let mut missing = String::new();
        for _ in 0..POLLS_MAX {
            std::thread::sleep(POLL_INTERVAL);
            for process in &mut self.processes {
                self.unexpected_ends.extend(process.restart_if_ended()?);
            }
            // The request may fail during an election.
            missing = self
                .nodes()
                .map_or_else(|error| error, |nodes| self.missing(&nodes));
            if missing.is_empty() {
                return Ok(());
            }
        }
        Err(format!(
            "the cluster is not complete after {:?}: {missing}",
            POLL_INTERVAL * POLLS_MAX
        ))
    }

    /// Names the processes that are not up, and the properties that no node has.
    fn missing(&self, nodes: &[Value]) -> String {
        let is_up = |process: &&NemesisProcess| {
            let node = nodes
                .iter()
                .find(|node| node["name"] == process.name && node["state"] == "up");
            // Until a restarted process has registered again, the node list shows its old pid.
            node.is_some_and(|node| node["pid"] == process.pid())
        };
        let down = self
            .processes
            .iter()
            .filter(|process| !is_up(process))
            .map(|process| process.name);
        let properties = ["is_leader", "is_primary"].into_iter();
        let missing = down
            .chain(properties.filter(|property| nodes.iter().all(|node| node[property] != true)));
        missing.collect::<Vec<_>>().join(", ")
    }

    /// Stops all processes, workers first, and returns a message for each process that exited
    /// unexpectedly.
    pub(super) fn stop(mut self) -> Result<Vec<String>> {
        for process in self.processes.into_iter().rev() {
            self.unexpected_ends.extend(process.stop()?);
        }
        Ok(self.unexpected_ends)
    }
}

fn installed(name: &str) -> PathBuf {
    dir().join(format!("{name}.zg"))
}

/// Makes a process use `program` from its next start on.
pub(super) fn install(name: &str, program: &Path) -> Result {
    crate::shell(
        r#"ln -sfn "$1" "$2""#,
        &[
            &program.to_string_lossy(),
            &installed(name).to_string_lossy(),
        ],
    )
}

fn role(name: &str) -> &str {
    name.trim_end_matches(|character: char| character.is_ascii_digit())
}

/// Returns the command that starts a process, with standard error appended to its log file.
fn command(name: &str) -> Result<Command> {
    let log = File::options()
        .create(true)
        .append(true)
        .open(dir().join(format!("{name}.log")));
    let log = log.map_err(|error| format!("cannot write the log of {name}: {error}"))?;
    let mut command = network::command(name, &installed(name));
    command.arg(role(name));
    command
        .arg(format!("{name}/settings.toml"))
        .current_dir(dir())
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(log);
    Ok(command)
}
