//! `zg dev`: runs a whole cluster on this machine.
//!
//! It creates the cluster directory, starts the programs of all roles from the directory of `zg`,
//! and prints `ready:` when a job can run. A process that exits is reported and restarted. Ctrl-C
//! or SIGTERM stops all processes, workers first. If `zg dev` itself is killed, the kernel kills
//! them.

use std::io::IsTerminal;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use client::cluster::known::KnownClusters;
use client::escape::quoted;
use client::report::Failure;
use client::{Cluster, Connection, cluster};
use launch::dev::{DevCluster, add_user, check_libzmq};
use launch::layout::{Pretence, WorkerChoices};
use launch::ready::READY_TIMEOUT;
use launch::supervisor::{Event, Signals};
use node::disk::free_bytes;
use terminal::context::{CommandResult, Context};
use terminal::output::{eprint, print};
use wire::{AccountId, ErrorCode, Instant, Role};

use super::ledger::contracts::signing_account::register_person;
use crate::ui::findings::workers_text;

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

        let dev = DevCluster::create(self.dir.as_deref(), &counts, workers)?;
        if self.metrics {
            dev.layout.serve_metrics()?;
        }
        context
            .output
            .note(&format!("cluster directory: {}", dev.layout.dir.display()));
        if dev.is_temporary {
            context.output.note("it is deleted with all results when zg dev stops; to keep a cluster, add --dir DIR");
        }

        let result = run(&dev, &signals, &self.users);

        let forgotten = cluster::dev_notes::forget_running(
            &cluster::dev_notes::notes_dir(),
            std::process::id(),
        );
        let removed = dev.remove_if_temporary();
        result?;
        forgotten.and(removed).map_err(|error| {
            Failure::new(ErrorCode::LocalFile, format!("cannot clean up: {error}"))
        })?;
        Ok(0)
    }
}

/// Refuses even numbers: 2N masters tolerate no more failures than 2N-1.
fn parse_masters(text: &str) -> Result<u16, Failure> {
    match text.parse() {
        Ok(count @ (1 | 3 | 5)) => Ok(count),
        Ok(_) | Err(_) => Err(Failure::usage("the number of masters must be 1, 3 or 5")),
    }
}

/// Starts all processes, and keeps them running until a stop signal arrives.
fn run(dev: &DevCluster, signals: &Signals, users: &[AccountId]) -> Result<(), Failure> {
    let mut supervisor = dev.start(signals)?;
    let mut was_disk_low = false;
    let mut warned_at = None;

    loop {
        match supervisor.next_event(DISK_CHECK_INTERVAL)? {
            Event::Ready => announce(dev, users)?,
            Event::Late => {
                let message = format!(
                    "the cluster is not ready after {} s",
                    READY_TIMEOUT.as_secs()
                );
                return Err(Failure::new(ErrorCode::TimedOut, message)
                    .exit(1)
                    .hint(supervisor.last_lines()));
            }
            Event::StopRequested => {
                if supervisor.is_starting() || confirm_stop(dev, signals, &mut warned_at) {
                    return Ok(());
                }
            }
            Event::Tick if !supervisor.is_starting() => {
                check_disk(&dev.layout.dir, &mut was_disk_low)
            }
            Event::Tick | Event::AllEnded => {}
        }
    }
}

/// Prints how to use the cluster, adds the accounts of `--user`, and prints the workers' missing
/// capabilities, because their own warnings go to log files.
fn announce(dev: &DevCluster, users: &[AccountId]) -> Result<(), Failure> {
    let layout = &dev.layout;
    let mut connection = dev.connect()?;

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
        let dir = layout.dir.join("users").join(user.to_string());
        if Cluster::load(&dir).is_err() {
            let cluster = add_user(&mut connection, *user, &dir)?;
            register_person(&mut Connection::open(cluster)?, *user);
        }
        print(&format!("user {user}: zg --cluster {}", dir.display()));
    }

    // Ignore errors: the workers also log this information.
    if let Ok(findings) = dev.missing_capabilities(&mut connection) {
        eprint(&workers_text(&findings));
    }
    Ok(())
}

/// Warns of what stopping would lose. Returns false if the user has to press Ctrl-C again.
fn confirm_stop(dev: &DevCluster, signals: &Signals, warned_at: &mut Option<Instant>) -> bool {
    let clock = node::Clock::new();
    if warned_at.is_some_and(|at| clock.now().since(at) < CONFIRM_TIMEOUT) {
        return true;
    }
    let Some(loss) = loss(dev) else {
        return true;
    };
    eprint(&format!("\nwarning: {loss}\n"));

    // Ask for confirmation only after Ctrl-C at a terminal.
    if !signals.was_interrupt.get() || !std::io::stderr().is_terminal() {
        return true;
    }
    eprint("To stop anyway, press Ctrl-C again\n");
    *warned_at = Some(clock.now());
    false
}

/// Warns when the disk becomes too full for chunks to start.
fn check_disk(dir: &Path, was_low: &mut bool) {
    let free = free_bytes(dir);
    let needed = node::disk::WORKER_FREE_BYTES_MIN;
    if free < needed && !*was_low {
        let dir = dir.display();
        let free = free >> 20;
        let needed = needed >> 20;
        eprint(&format!(
            "warning: the disk of {dir} has {free} MiB free; no chunk starts until it has {needed} MiB\n"
        ));
    }
    *was_low = free < needed;
}

/// Describes what would be lost by stopping the cluster now. Returns `None` if nothing would be.
fn loss(dev: &DevCluster) -> Option<String> {
    let is_temporary = dev.is_temporary;
    let mut connection = dev.connect().ok()?;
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
                quoted(&dev.layout.dir)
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
