//! `zg up`, and `zg up-agent`, which it runs on each machine.

use std::io;
use std::num::{NonZeroU32, ParseIntError};
use std::path::{Path, PathBuf};

use clap::Args;
use client::Cluster;
use client::cluster::default_up_name;
use client::cluster::known::DEV;
use client::escape::quoted;
use client::quantity::{cpus_text, size_text};
use client::report::Failure;
use client::request::{MemoryLimit, ValueError};
use launch::doctor::WorkerFindings;
use launch::up::error::HostError;
use launch::up::host::Host;
use launch::up::share::{Amount, ShareChange};
use launch::up::{UpOptions, UpRun, agent, supervise_worker};
use node::directory::ProcessDir;
use serde_json::json;
use submit::environment::consent;
use terminal::context::{CommandResult, Context};
use terminal::output::{Output, eprint};
use wire::NodeState;
use wire::record::NodeRecord;

use super::cluster::known::{known_clusters, warn_of_variable};
use super::ledger::contracts::signing_account::register_person;
use crate::ui::findings::workers_text;
use crate::ui::{advice, sharing};

/// Start a persistent cluster on this machine or over ssh
///
/// This copies zg to each host with ssh, and starts a worker there. Three hosts that reach each
/// other also run a server, or else one does. Root access is not required, and later commands use
/// the new cluster. Without hosts, the cluster is on this computer alone, and is named local.
///
/// Run it again to add machines, to start what has stopped, or to complete an upgrade. If you have
/// logged in to somebody else's cluster, it adds workers that run your jobs. To stop everything,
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
    /// Number of CPUs to use on these machines, or 'all' [default: as before, or all]
    ///
    /// Without hosts, --cpus, --mem and --gpus apply to all machines. A change takes effect on a
    /// machine when its running chunks have ended.
    #[arg(long, value_name = "N", value_parser = parse_cpus)]
    cpus: Option<Amount<u32>>,
    /// Memory to use on these machines, such as 32G, or 'all' [default: as before, or all]
    #[arg(long, value_name = "SIZE", value_parser = parse_memory)]
    mem: Option<Amount<u64>>,
    /// Most GPUs to use on each of these machines, or 'all' [default: as before, or all]
    #[arg(long, value_name = "N", value_parser = |text: &str| parse_amount(text, str::parse::<u32>))]
    gpus: Option<Amount<u32>>,
    /// Number of machines that also run a server [default: 3 if they reach each other, else 1]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=5))]
    servers: Option<u8>,
    /// Directory under which new servers keep their data [default: ~/.local/state/ziggurat/up]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
}

fn parse_amount<T, E>(text: &str, parse: fn(&str) -> Result<T, E>) -> Result<Amount<T>, E> {
    match text {
        "all" => Ok(Amount::All),
        _ => parse(text).map(Amount::Only),
    }
}

fn parse_cpus(text: &str) -> Result<Amount<u32>, ParseIntError> {
    parse_amount(text, |text| text.parse().map(NonZeroU32::get))
}

fn parse_memory(text: &str) -> Result<Amount<u64>, ValueError> {
    parse_amount(text, |text| text.parse().map(MemoryLimit::bytes))
}

impl UpCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let dir = cluster_dir(context, !self.hosts.is_empty())?;
        let options = UpOptions {
            destinations: self.hosts,
            has_root_workers: self.sudo,
            server_dir: self.dir,
            servers: self.servers.map(usize::from),
            share: ShareChange {
                cpus: self.cpus,
                memory: self.mem,
                gpus: self.gpus,
            },
        };

        let mut run = UpRun::prepare(&dir, options, &context.output)?;
        let outcome = bring_up(context, &dir, &mut run);
        if outcome.is_err() {
            run.print_failures();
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
    let account = connection.own_account()?;
    register_person(&mut connection, account);
    if context.cluster.is_none() {
        select(context, dir)?;
    }

    let mut connection = run.add_nodes(connection)?;
    // Ctrl-C would no longer end the question after the self-tests, which catch signals.
    consent::ask_early(&mut connection, &context.output);

    let nodes = connection.nodes()?;
    let mut examined = nodes.clone();
    examined.retain(|node| !node.is_restarting);
    let findings = WorkerFindings::examine(&mut connection, &examined, None)?;
    sharing::announce(&mut connection, &context.output);
    Ok((nodes, findings))
}

/// Makes the cluster in `dir` the current one, and says so if another one was.
fn select(context: &Context, dir: &Path) -> Result<(), Failure> {
    if Cluster::find(None).is_ok_and(|current| current == dir) {
        return Ok(());
    }

    let known = known_clusters()?;
    let name_of = |dir: &Path| dir.file_name().unwrap_or_default().display().to_string();
    let earlier = known.chosen().filter(|it| it.exists() && it != dir);
    known
        .choose(&name_of(dir))
        .map_err(|error| Failure::unwritable(dir, &error))?;

    if let Some(earlier) = earlier.as_deref().map(name_of) {
        context.output.note(&format!(
            "zg: commands now use the cluster {}. The cluster {earlier} still runs, and keeps its jobs: zg cluster use {earlier}",
            name_of(dir)
        ));
    }
    warn_of_variable(context);
    Ok(())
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
            Err(error) => error.line(host.name()),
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
        1 => ", 1 GPU".to_owned(),
        count => format!(", {count} GPUs"),
    };
    let route = if host.of_worker().via.is_empty() {
        ""
    } else {
        ", connected through ssh"
    };
    let test = if findings.passed.contains(&worker.node) {
        ""
    } else if worker.is_restarting && host.of_worker().is_share_pending {
        "; its new share applies when its chunks have ended"
    } else if worker.is_restarting {
        "; it restarts when its chunks have ended"
    } else if worker.state == NodeState::Draining {
        "; it is drained until you name it in zg up"
    } else {
        "; the test job has not succeeded"
    };

    format!(
        "{}: {server}worker up, {} CPUs, {}{gpus}{route}{test}\n",
        host.name(),
        cpus_text(worker.cpus_milli),
        size_text(worker.memory)
    )
}

/// The directory in which this computer keeps the cluster of `zg up`. It is never a directory that
/// the user created, because a purge deletes it.
pub fn cluster_dir(context: &Context, has_hosts: bool) -> Result<PathBuf, Failure> {
    let default = PathBuf::from(default_up_name(has_hosts));
    let given = context.cluster.as_deref().unwrap_or(&default);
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

/// The arguments of `zg up-agent`.
#[derive(Args)]
pub struct AgentCommand {
    /// Run the worker in this directory, and restart it after a crash
    #[arg(long, value_name = "DIR")]
    supervise: Option<PathBuf>,
}

impl AgentCommand {
    /// Carries out the order on standard input and prints the response, or supervises a worker.
    pub fn execute(self) -> CommandResult {
        match self.supervise {
            Some(dir) => supervise_worker(ProcessDir(dir))?,
            None => agent::respond(io::stdin().lock(), remove_scratch)?,
        }
        Ok(0)
    }
}

fn remove_scratch(dir: &ProcessDir) -> io::Result<()> {
    match worker::Config::load(&dir.settings()) {
        Ok(config) => worker::shell::remove_scratch(&config),
        Err(_) => Ok(()),
    }
}
