//! `zg up`, and `zg up-agent`, which it runs on each machine.

use std::io;
use std::path::{Path, PathBuf};

use clap::Args;
use client::cluster::known::DEV;
use client::cluster::{UP_NAME, up_command};
use client::escape::{printable, quoted};
use client::quantity::{cpus_text, size_text};
use client::report::Failure;
use launch::doctor::WorkerFindings;
use launch::up::error::HostError;
use launch::up::host::Host;
use launch::up::{UpOptions, UpRun, agent};
use node::directory::ProcessDir;
use serde_json::json;
use terminal::context::{CommandResult, Context};
use terminal::output::{Output, eprint, print};
use wire::record::NodeRecord;

use super::cluster::known::{known_clusters, warn_of_variable};
use super::ledger::contracts::signing_account::register_person;
use crate::ui::findings::workers_text;
use crate::ui::{advice, sharing};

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

impl UpCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let dir = cluster_dir(context)?;
        let options = UpOptions {
            destinations: self.hosts,
            has_root_workers: self.sudo,
            server_dir: self.dir,
        };

        let mut run = UpRun::prepare(&dir, options, &context.output)?;
        let outcome = bring_up(context, &dir, &mut run);
        if outcome.is_err() {
            for host in run.hosts() {
                if let Some(error) = &host.failure {
                    eprint(&failure_line(host.name(), error));
                }
            }
        }

        let hosts = run.finish()?;
        let (nodes, findings) = outcome?;
        Ok(report(&context.output, &dir, &hosts, &nodes, findings))
    }
}

/// Starts the cluster and selects it. Returns its nodes, and the findings about its workers.
fn bring_up(
    context: &Context,
    dir: &Path,
    run: &mut UpRun<'_>,
) -> Result<(Vec<NodeRecord>, WorkerFindings), Failure> {
    let mut connection = run.log_in()?;
    register_person(&mut connection, wire::AccountId::First);
    if context.cluster.is_none() {
        let chosen = known_clusters()?.choose(UP_NAME);
        chosen.map_err(|error| Failure::unwritable(dir, &error))?;
        warn_of_variable(context);
    }

    let mut connection = run.add_nodes(connection)?;

    let nodes = connection.nodes()?;
    let findings = WorkerFindings::examine(&mut connection, &nodes, None)?;
    sharing::announce(&mut connection, &context.output);
    Ok((nodes, findings))
}

/// Prints one line for each machine, and returns the exit code.
fn report(
    output: &Output,
    dir: &Path,
    hosts: &[Host],
    nodes: &[NodeRecord],
    mut findings: WorkerFindings,
) -> u8 {
    let mut text = String::new();
    let mut values = Vec::new();
    let mut has_failed = findings.has_problem();
    for host in hosts {
        let worker = match &host.failure {
            Some(error) => Err(error),
            None => host.worker_among(nodes).ok_or(&HostError::WorkerLeft),
        };
        has_failed |= worker.is_err();
        text += &match worker {
            Ok(worker) => machine_line(host, worker, &findings),
            Err(error) => failure_line(host.name(), error),
        };
        values.push(json!({
            "name": host.name(),
            "is_server": host.own.has_server(),
            "error": worker.err().map(HostError::to_string),
        }));
    }

    output.value("machines", values.into(), || text);
    if !output.is_json() {
        findings.retain_advice(|what| advice::is_new(dir, what));
        eprint(&workers_text(&findings));
    }
    if hosts.iter().any(|host| host.is_updated) {
        output.note(&format!(
            "zg: a new build of zg was installed. To run it everywhere: {}; {}; {}",
            up_command(dir, "down"),
            up_command(dir, "up"),
            up_command(dir, "cluster upgrade")
        ));
    }
    u8::from(has_failed)
}

/// Describes what a machine runs.
fn machine_line(host: &Host, worker: &NodeRecord, findings: &WorkerFindings) -> String {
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

    format!(
        "{}: {server}worker up, {} CPUs, {}{gpus}{test}\n",
        host.name(),
        cpus_text(worker.cpus_milli),
        size_text(worker.memory)
    )
}

pub fn failure_line(name: &str, error: &HostError) -> String {
    let why = error.to_string();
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

/// `zg up-agent`: carries out the order on standard input, and prints the response.
pub fn execute_agent() -> CommandResult {
    print(&agent::respond(io::stdin(), remove_scratch)?);
    Ok(0)
}

fn remove_scratch(dir: &ProcessDir) -> io::Result<()> {
    match worker::Config::load(&dir.settings()) {
        Ok(config) => worker::shell::remove_scratch(&config),
        Err(_) => Ok(()),
    }
}
