//! `zg alloc`: starts ephemeral workers in another scheduler while jobs are waiting for them.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use client::Connection;
use client::escape::quoted;
use client::quantity::{parse_duration_ms, parse_size};
use client::report::Failure;
use launch::allocator::Allocator;
use launch::allocator::backend::{self, Backend, Templates};
use launch::supervisor::Signals;
use node::file_systems::MountTable;
use terminal::context::{CommandResult, Context};
use wire::allocator::AllocatorPlan;
use wire::file_systems::Machine;
use wire::record::WorkerOffer;
use worker::command_line::{IdleLimit, WorkerOptions, parse_label, parse_pool};
use worker::host::ephemeral::working_time;

const MIB: u64 = 1 << 20;
/// The longest time that a worker is expected to take until it receives its first chunk.
const START_TIME_MAX: Duration = Duration::from_secs(30);

const CONTAINER_MOUNT_FIX: &str = "start workers in privileged containers, without zg alloc";

const EXAMPLES: &str = "Examples:
  zg alloc slurm --cpus 32 --mem 120G --time-limit 4h --max 20 -- -p short
  zg alloc kubernetes --image ziggurat:0.4.0-dev --cpus 8 --mem 16G --time-limit 2h -- --namespace batch";

/// Start workers on Slurm or Kubernetes when jobs are waiting
///
/// This command runs until Ctrl-C, with your permissions in both systems. It submits allocations
/// that each run one ephemeral worker, and cancels pending allocations that are no longer needed.
/// It never cancels a running allocation: an idle worker exits by itself.
///
/// If this command is killed, start it again with the same options to take over its existing
/// allocations.
#[derive(Args)]
#[command(after_help = EXAMPLES)]
pub struct AllocCommand {
    /// slurm, kubernetes, or a file that defines another back end
    backend: String,
    /// CPUs of each allocation
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=4096))]
    cpus: u32,
    /// Memory of each allocation, such as 120G
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    mem: u64,
    /// GPUs of each allocation
    #[arg(long, value_name = "N", default_value_t = 0)]
    gpus: u32,
    /// Time limit of each allocation, such as 4h
    #[arg(short, long, value_name = "TIME", value_parser = parse_duration_ms)]
    time_limit: u64,
    /// Maximum number of pending and running allocations
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=1000))]
    max: u32,
    /// Idle time after which a worker exits
    #[arg(long, value_name = "TIME", value_parser = parse_duration_ms, default_value = "5m")]
    idle: u64,
    /// Give the workers a label, which jobs can select with --require
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = parse_label)]
    labels: Vec<(String, String)>,
    /// Give each worker a resource pool, which jobs can use with --resource
    #[arg(long = "resource", value_name = "NAME=N", value_parser = parse_pool)]
    resources: Vec<(String, u64)>,
    /// Run the jobs of all accounts as your Unix user (operators only)
    #[arg(long)]
    trust_all_accounts: bool,
    /// Container image that contains zg; required for Kubernetes
    #[arg(long)]
    image: Option<String>,
    /// Path of zg in an allocation [default: the path of this zg, or the zg in the image]
    #[arg(long, value_name = "PATH")]
    program: Option<String>,
    /// Directory for the logs of allocations [default: ~/.local/state/ziggurat/allocations]
    #[arg(long, value_name = "DIR")]
    log_dir: Option<PathBuf>,
    /// Interval at which the queues are polled
    #[arg(long, value_name = "TIME", value_parser = parse_duration_ms, default_value = "5s")]
    interval: u64,
    /// Extra arguments for the back end, such as sbatch options
    #[arg(last = true)]
    arguments: Vec<String>,
}

impl AllocCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let templates = Templates::load(&self.backend)?;
        templates.check_commands()?;
        self.check(&templates)?;
        // Block the signals before any thread starts, because threads inherit the signal mask.
        let signals = Signals::take(false)?;
        let mut connection = context.connect()?;
        let account = connection.own_account()?;
        let plan = self.plan(&connection)?;
        let worker_command = self.worker_command(&templates)?;
        let log_dir = self.log_dir()?;
        let backend = Backend {
            templates,
            variables: self.variables(),
            arguments: self.arguments,
        };

        let allocator = Allocator::new(connection, account, plan, backend, worker_command, log_dir);
        let interval = Duration::from_millis(self.interval.min(self.idle / 3));
        allocator.run(&signals, interval).map(|()| 0)
    }

    fn check(&self, templates: &Templates) -> Result<(), Failure> {
        if templates.submit.contains("$image") != self.image.is_some() {
            let (verb, hint) = if self.image.is_some() {
                ("does not use", "Remove --image")
            } else {
                ("needs", "Name an image that contains zg")
            };
            return Err(
                Failure::usage(format!("the back end {} {verb} --image", self.backend)).hint(hint),
            );
        }
        for (option, value_ms, min_s) in [
            ("--time-limit", self.time_limit, 20),
            ("--idle", self.idle, 3),
        ] {
            if value_ms < min_s * 1_000 {
                let message = format!("{option} is {value_ms} ms, but must be at least {min_s}s");
                return Err(Failure::usage(message).hint("Give it a unit, such as 4h"));
            }
        }
        if self.mem < 64 * MIB {
            let message = format!(
                "--mem is {} bytes, but a worker needs at least 64M",
                self.mem
            );
            return Err(Failure::usage(message).hint("Give it a unit, such as 120G"));
        }
        Ok(())
    }

    fn plan(&self, connection: &Connection) -> Result<AllocatorPlan, Failure> {
        // The same options yield the same name, so that a new process finds the allocations of an
        // earlier one.
        let shape = (
            self.cpus,
            self.mem,
            self.gpus,
            self.time_limit,
            &self.labels,
            &self.resources,
            self.trust_all_accounts,
        );
        let key = wire::z85(&connection.cluster().certificate.public.0);
        let file = Path::new(&self.backend)
            .canonicalize()
            .ok()
            .filter(|_| !backend::is_built_in(&self.backend));
        let backend = file.map_or(self.backend.clone(), |file| file.display().to_string());
        let identity =
            serde_json::json!([key, backend, shape, self.image, self.arguments]).to_string();

        let time = Duration::from_millis(self.time_limit);
        let system = Path::new(&self.backend)
            .file_stem()
            .unwrap_or_default()
            .to_string_lossy();
        // The nodes of a batch system are assumed to be like this one. Containers are not.
        let (machine, mount_fix) = match self.image {
            Some(_) => (Machine::default(), Some(CONTAINER_MOUNT_FIX.to_owned())),
            None => (
                batch_node(),
                worker::host::missing_capabilities::mount_fix(),
            ),
        };
        let offer = WorkerOffer {
            machine,
            copies_workspaces: mount_fix.is_some(),
            gpus: self.gpus,
            pools: self.resources.iter().cloned().collect(),
            labels: self.labels.iter().cloned().collect(),
            default_memory: worker::core::DEFAULT_MEMORY,
            ..WorkerOffer::default()
        };

        let plan = AllocatorPlan {
            name: format!(
                "zg-{}",
                wire::hex(&content::hash_bytes(identity.as_bytes()).0[..4])
            ),
            system: system.into_owned(),
            cpus_milli: self.cpus * 1_000,
            memory: self.mem,
            offer,
            time_left_ms: (working_time(time) - START_TIME_MAX.min(time / 10)).as_millis() as u64,
            serves_all: self.trust_all_accounts,
            allocations_max: self.max,
            mount_fix,
            ..AllocatorPlan::default()
        };
        plan.check()
            .map_err(|error| Failure::usage(error.to_string()))?;
        Ok(plan)
    }

    /// The command line of a worker. It offers exactly what the plan promises, even in a larger
    /// allocation.
    fn worker_command(&self, templates: &Templates) -> Result<String, Failure> {
        let own = || {
            std::env::current_exe()
                .map_err(|error| Failure::io(Path::new("/proc/self/exe"), &error))
        };
        let program = self
            .program
            .clone()
            .or(templates.program.clone())
            .map_or_else(own, |path| Ok(path.into()))?;

        let options = WorkerOptions {
            cpus: Some(self.cpus),
            mem: Some(self.mem),
            labels: self.labels.clone(),
            resources: self.resources.clone(),
            via: None,
            until: Some(format!(
                "{}s",
                working_time(Duration::from_millis(self.time_limit)).as_secs()
            )),
            trust_all_accounts: self.trust_all_accounts,
            ephemeral: true,
            no_ephemeral: false,
            idle: Some(IdleLimit(Some(Duration::from_millis(self.idle)))),
        };
        let arguments: Vec<String> = options.to_arguments().iter().map(quoted).collect();
        Ok(format!(
            "{} worker {}",
            quoted(program),
            arguments.join(" ")
        ))
    }

    fn variables(&self) -> Vec<(&'static str, String)> {
        vec![
            ("cpus", self.cpus.to_string()),
            ("memory_mib", self.mem.div_ceil(MIB).to_string()),
            ("gpus", self.gpus.to_string()),
            ("seconds", self.time_limit.div_ceil(1_000).to_string()),
            ("minutes", self.time_limit.div_ceil(60_000).to_string()),
            ("image", self.image.clone().unwrap_or_default()),
        ]
    }

    fn log_dir(&self) -> Result<PathBuf, Failure> {
        // The home directory is the place that compute nodes are most likely to share.
        let in_home = || {
            Some(Path::new(&std::env::var_os("HOME")?).join(".local/state/ziggurat/allocations"))
        };
        let dir = self
            .log_dir
            .clone()
            .or_else(in_home)
            .ok_or(Failure::usage("HOME is not set").hint("Use --log-dir"))?;
        let created = std::fs::create_dir_all(&dir).and_then(|()| dir.canonicalize());
        created.map_err(|error| {
            Failure::unwritable(&dir, &error).hint("Choose another directory with --log-dir")
        })
    }
}

/// Describes another machine that has the network mounts and the user of this one.
fn batch_node() -> Machine {
    let own = MountTable::read().machine();
    Machine {
        // A worker of root switches to the user of each job.
        user: own.user.filter(|user| *user != 0),
        mounts: own.mounts,
        ..Machine::default()
    }
}
