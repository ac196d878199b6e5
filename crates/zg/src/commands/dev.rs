//! `zg dev`: runs a whole cluster on this machine.
//!
//! It creates the cluster directory, starts the programs of all roles from the directory of `zg`,
//! and prints `ready:` when a job can run. A process that exits is reported and restarted. Ctrl-C
//! or SIGTERM stops all processes, workers first. If `zg dev` itself is killed, the kernel kills
//! them.

use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use client::admin::account;
use client::cluster::known::KnownClusters;
use client::escape::quoted;
use client::report::Failure;
use client::{ClientError, Cluster, Connection, cluster};
use launch::layout::{Layout, Pretence, WorkerChoices};
use launch::ready::{PROBE_INTERVAL, PROBE_TIMEOUT, READY_TIMEOUT, can_run};
use launch::supervisor::{Processes, Signals};
use launch::upgrade::{self, NextBuild};
use node::disk::free_bytes;
use node::{Certificate, Endpoint, EndpointConfig};
use terminal::context::{CommandResult, Context};
use terminal::output::{eprint, print};
use wire::capabilities::Capability;
use wire::{AccountId, BootNonce, ClientKey, ErrorCode, NodeId, Role};

use super::doctor::WorkerFindings;
use super::ledger::contracts::signing_account::register_person;

#[derive(Args)]
pub struct DevCommand {
    /// Fault tolerance of the cluster, from 1 to 3
    ///
    /// 1: only workers may fail. 2: one of two load balancers may fail too. 3: one of three masters
    /// and one of two storage nodes may fail too.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=3))]
    phase: u8,
    /// Number of masters: 1, 3 or 5 [default: 1, or 3 in phase 3]
    #[arg(long, value_name = "N", value_parser = parse_masters)]
    masters: Option<u16>,
    /// Number of workers
    #[arg(long, value_name = "N", default_value_t = 2, value_parser = clap::value_parser!(u16).range(1..=1000))]
    workers: u16,
    /// CPUs that each worker offers, even if the machine has fewer [default: its share of the
    /// machine]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=4096))]
    cpus: Option<u32>,
    /// Memory that each worker offers, such as 16G [default: its share of the machine]
    #[arg(long, value_name = "SIZE", value_parser = client::quantity::parse_size)]
    mem: Option<u64>,
    /// Keep the cluster in this directory [default: a temporary one]
    ///
    /// A later `zg dev` with the same directory resumes the cluster.
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Write inputs to disk instead of mounting them
    #[arg(long, hide_short_help = true)]
    no_fuse: bool,
    /// Make workers download inputs instead of reading the storage nodes' directories
    #[arg(long, hide_short_help = true)]
    no_borrow: bool,
    /// Serve metrics from every process
    ///
    /// metrics.json in the cluster directory lists the addresses for Prometheus.
    #[arg(long, hide_short_help = true)]
    metrics: bool,
    /// Do not start the shared gateway, which imports the images of tasks
    #[arg(long, hide_short_help = true)]
    no_gateway: bool,
    /// Add a user account, to try the cluster without operator rights
    ///
    /// `zg dev` prints a cluster directory for the account; pass it to `zg --cluster`. The option
    /// can be repeated.
    #[arg(long = "user", value_name = "NAME")]
    users: Vec<AccountId>,
}

/// Interval for checking the free disk space.
const DISK_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Time within which a second Ctrl-C confirms the first.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout of the query for the jobs that stopping would affect.
const LOSS_TIMEOUT: Duration = Duration::from_secs(1);
/// How long to wait for the workers' capability reports.
const CAPABILITY_REPORT_TIMEOUT: Duration = Duration::from_secs(2);

impl DevCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let (masters, load_balancers, storages) = match self.phase {
            1 => (1, 1, 1),
            2 => (1, 2, 1),
            _ => (3, 2, 2),
        };
        let masters = self.masters.unwrap_or(masters);
        if self.phase == 3 && masters == 1 {
            return Err(Failure::usage("phase 3 needs at least 3 masters")
                .hint("Try zg dev --phase 3, or zg dev --phase 2 --masters 1"));
        }

        // Block the signals before any thread starts, because threads inherit the signal mask.
        let signals = Signals::take(true)?;
        check_libzmq()?;

        let sharing = Some(Pretence {
            cpus: self.cpus,
            memory: self.mem,
        });
        let workers = WorkerChoices {
            sharing,
            mounts_inputs: !self.no_fuse,
            reads_storage_dirs: !self.no_borrow,
        };
        let counts = [
            (Role::Master, masters),
            (Role::LoadBalancer, load_balancers),
            (Role::Storage, storages),
            (Role::Worker, self.workers),
            (Role::Gateway, u16::from(!self.no_gateway)),
        ];

        let layout = Layout::make(self.dir.as_deref(), &counts, workers)?;
        if self.metrics {
            layout.serve_metrics()?;
        }
        context
            .output
            .note(&format!("cluster directory: {}", layout.dir.display()));
        if self.dir.is_none() {
            context.output.note("it is deleted with all results when zg dev stops; to keep a cluster, add --dir DIR");
        }

        let mut processes =
            Processes::new("zg dev", layout.nodes.iter().map(|node| node.supervised()));
        let result = run(
            &layout,
            &mut processes,
            &signals,
            &self.users,
            self.dir.is_none(),
        );
        processes.stop(&signals);

        let forgotten = cluster::dev_notes::forget_running(
            &cluster::dev_notes::notes_dir(),
            std::process::id(),
        );
        let removed = layout.remove_if_temporary();
        result?;
        forgotten.and(removed).map_err(|error| {
            Failure::new(ErrorCode::LocalFile, format!("cannot clean up: {error}"))
        })?;
        Ok(0)
    }
}

/// Refuses even numbers: 2N masters tolerate no more failures than 2N-1.
fn parse_masters(text: &str) -> Result<u16, String> {
    match text.parse() {
        Ok(count @ (1 | 3 | 5)) => Ok(count),
        Ok(_) | Err(_) => Err("the number of masters must be 1, 3 or 5".into()),
    }
}

/// Fails if libzmq has no CURVE encryption. CURVE is missing if `zg` was built without the
/// repository's cargo settings.
fn check_libzmq() -> Result<(), Failure> {
    let certificate = Certificate {
        public: ClientKey::default(),
        secret: None,
        metadata: BTreeMap::new(),
    };
    let config = EndpointConfig::new(NodeId::NIL, BootNonce::NONE, certificate);
    let opened = Endpoint::open(config).map(drop);
    opened.map_err(|error| {
        Failure::new(ErrorCode::Library, error.to_string())
            .hint("Build zg by running cargo in the repository's directory")
    })
}

/// Starts all processes and keeps them running until a stop signal arrives.
fn run(
    layout: &Layout,
    processes: &mut Processes,
    signals: &Signals,
    users: &[AccountId],
    is_temporary: bool,
) -> Result<(), Failure> {
    processes.start_all()?;
    let cluster = Cluster::load(&layout.dir)?;
    let mut connection = Connection::open(cluster)?;
    connection.timeout = PROBE_TIMEOUT;
    if !wait_until_ready(&mut connection, layout, processes, signals)? {
        return Ok(());
    }

    announce(&mut connection, layout, users)?;
    // Ignore errors: the workers also log this information.
    let _ = print_missing_capabilities(&mut connection, layout);
    drop(connection);

    supervise(layout, processes, signals, is_temporary)
}

/// Waits until the cluster can run jobs. Returns false if a stop signal arrives first.
fn wait_until_ready(
    connection: &mut Connection,
    layout: &Layout,
    processes: &mut Processes,
    signals: &Signals,
) -> Result<bool, Failure> {
    let begun = connection.clock().now();
    while !(runs_own_build(connection)? && can_run(connection, &expected_nodes(layout, processes))?)
    {
        if signals.wait(Some(PROBE_INTERVAL)) {
            return Ok(false);
        }
        processes.restart_ended(true)?;
        if connection.clock().now().since(begun) > READY_TIMEOUT {
            let message = format!(
                "the cluster is not ready after {} s",
                READY_TIMEOUT.as_secs()
            );
            return Err(Failure::new(ErrorCode::TimedOut, message)
                .exit(1)
                .hint(processes.last_lines()));
        }
    }
    Ok(true)
}

/// The nodes that must be up. A gateway is a client, not a node of the cluster.
fn expected_nodes(layout: &Layout, processes: &Processes) -> Vec<NodeId> {
    layout
        .nodes
        .iter()
        .filter(|node| node.role != Role::Gateway && !processes.is_removed(&node.name))
        .map(|node| node.node)
        .collect()
}

/// Prints how to use the cluster, and adds the accounts of `--user`.
fn announce(
    connection: &mut Connection,
    layout: &Layout,
    users: &[AccountId],
) -> Result<(), Failure> {
    // The marker file lets other commands find this cluster by default. Without it, --cluster and
    // ZG_CLUSTER still work.
    if let Err(error) = cluster::dev_notes::note_running(
        &cluster::dev_notes::notes_dir(),
        std::process::id(),
        &layout.dir,
    ) {
        eprint(&format!(
            "warning: commands without --cluster will not find this cluster: {error}\n"
        ));
    }

    print(&format!("ready: ZG_CLUSTER={}", layout.dir.display()));
    if let Some(login) = KnownClusters::of_user().and_then(|known| known.chosen()) {
        let login = quoted(&login);
        let dir = quoted(&layout.dir);
        eprint(&format!(
            "zg uses the cluster in {login}. To use this one: zg cluster use dev, or export ZG_CLUSTER={dir}\n"
        ));
    }

    print("for the dashboard, run: zg ui");

    for user in users {
        let dir = add_user(connection, layout, *user)?;
        print(&format!("user {user}: zg --cluster {}", dir.display()));
    }
    Ok(())
}

/// Prints the workers' missing capabilities, because their own warnings go to log files.
fn print_missing_capabilities(
    connection: &mut Connection,
    layout: &Layout,
) -> Result<(), ClientError> {
    let is_own = |node: NodeId| layout.nodes.iter().any(|own| own.node == node);
    connection.timeout = CAPABILITY_REPORT_TIMEOUT;
    let mut workers = connection.nodes()?;
    workers.retain(|node| node.role == Role::Worker && is_own(node.node) && !node.has_left);

    // A worker sends its capability report right after it has registered.
    let deadline = connection.clock().now() + CAPABILITY_REPORT_TIMEOUT;
    let mut capability_reports = Vec::new();
    while capability_reports.len() < workers.len() && connection.clock().now() < deadline {
        std::thread::sleep(PROBE_INTERVAL);
        capability_reports = connection.capability_reports(None)?;
        capability_reports.retain(|found| is_own(found.node));
    }

    let mut found = WorkerFindings::default();
    for worker in &workers {
        let capability_report = capability_reports
            .iter()
            .find(|found| found.node == worker.node);
        for missing in capability_report
            .iter()
            .flat_map(|it| &it.capability_report.capabilities.missing_capabilities)
        {
            // On the user's own machine, weaker resource limits are not worth a warning at each
            // start.
            if missing.capability != Capability::Cgroups {
                found.add_missing_capability(worker, missing);
            }
        }
    }
    eprint(&found.text());
    Ok(())
}

/// Restarts processes and monitors the disk until a stop signal arrives.
fn supervise(
    layout: &Layout,
    processes: &mut Processes,
    signals: &Signals,
    is_temporary: bool,
) -> Result<(), Failure> {
    let mut was_low = false;
    let mut warned_at = None;
    let clock = node::Clock::new();

    loop {
        let pause = processes
            .next_start()
            .map_or(DISK_CHECK_INTERVAL, |start| start.min(DISK_CHECK_INTERVAL));
        if signals.wait(Some(pause)) {
            let is_confirmed = warned_at.is_some_and(|at| clock.now().since(at) < CONFIRM_TIMEOUT);
            let Some(loss) = (!is_confirmed)
                .then(|| loss(layout, is_temporary))
                .flatten()
            else {
                return Ok(());
            };
            eprint(&format!("\nwarning: {loss}\n"));
            // Ask for confirmation only after Ctrl-C at a terminal.
            if !signals.was_interrupt.get() || !std::io::stderr().is_terminal() {
                return Ok(());
            }
            eprint("To stop anyway, press Ctrl-C again\n");
            warned_at = Some(clock.now());
        }

        processes.restart_ended(false)?;
        let free = free_bytes(&layout.dir);
        let needed = node::disk::WORKER_FREE_BYTES_MIN;
        if free < needed && !was_low {
            let dir = layout.dir.display();
            let free = free >> 20;
            let needed = needed >> 20;
            eprint(&format!(
                "warning: the disk of {dir} has {free} MiB free; no chunk starts until it has {needed} MiB\n"
            ));
        }
        was_low = free < needed;
    }
}

/// If the cluster's masters run another build, switches them to this build once it is installed on
/// all of them. Returns false until then.
fn runs_own_build(connection: &mut Connection) -> Result<bool, Failure> {
    let (Ok(status), Ok(nodes)) = (connection.status(), connection.nodes()) else {
        return Ok(false);
    };
    let own = master::shell::programs::own_build();
    let is_ready = |next: &NextBuild| next.build == *own && next.lacking.is_empty();
    if NextBuild::of(&nodes, status.build.as_ref())
        .iter()
        .any(is_ready)
    {
        eprint(&format!("switching the cluster to build {own}\n"));
        upgrade::switch(connection, own).map_err(|failure| {
            failure.hint("Use the zg that last ran this cluster, or a new --dir")
        })?;
    }
    Ok(status.build.as_ref() == Some(own))
}

/// Describes what would be lost by stopping the cluster now. Returns `None` if nothing would be.
fn loss(layout: &Layout, is_temporary: bool) -> Option<String> {
    let mut connection = Connection::open(Cluster::load(&layout.dir).ok()?).ok()?;
    connection.timeout = LOSS_TIMEOUT;
    connection.query_timeout = LOSS_TIMEOUT;
    let Ok(jobs) = connection.jobs_of(is_temporary, true) else {
        return is_temporary
            .then(|| "stopping deletes this cluster, with any results that it has".to_owned());
    };

    let jobs = jobs.iter().filter(|job| job.num_jobs.is_none());
    let (ended, live): (Vec<_>, Vec<_>) = jobs.partition(|job| job.state.is_terminal());
    let count = |jobs: &[_]| {
        if jobs.len() == 1 {
            "1 job".to_owned()
        } else {
            format!("{} jobs", jobs.len())
        }
    };

    let results = format!("the results of {}", count(&ended));
    let running = format!("{} in progress", count(&live));
    let lost = match (ended.len(), live.len()) {
        (0, 0) => return None,
        _ if !is_temporary => {
            return Some(format!(
                "stopping interrupts {}; to continue later: zg dev --dir {}",
                count(&live),
                quoted(&layout.dir)
            ));
        }
        (_, 0) => results,
        (0, _) => running,
        _ => format!("{results}, and {running}"),
    };
    Some(format!(
        "stopping deletes {lost}. To keep results: zg job get JOB"
    ))
}

/// Returns the cluster directory of an account, and creates it on first use.
fn add_user(
    connection: &mut Connection,
    layout: &Layout,
    user: AccountId,
) -> Result<PathBuf, Failure> {
    let dir = layout.dir.join("users").join(user.to_string());
    if Cluster::load(&dir).is_err() {
        connection.timeout = READY_TIMEOUT;
        let valid = wire::Duration::from_secs(READY_TIMEOUT.as_secs());
        let invitation = connection.invite(Role::Client, user, 1, valid)?;
        let cluster = account::accept(&invitation, &dir, &node::Via::default())?;
        register_person(&mut Connection::open(cluster)?, user);
    }
    Ok(dir)
}
