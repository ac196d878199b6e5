//! `zg alloc`: starts guest workers in another system while jobs wait for them.
//!
//! The masters compute the demand (`master/src/core/query/demand.rs`), `planner` decides, and `backend` acts.

mod backend;
mod planner;

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use client::quantity::{age_text, parse_duration_ms, parse_size};
use client::{ClientError, Connection};
use node::invitation::{InvitationFile, JOIN_VARIABLE};
use wire::allocator::{AllocatorPlan, PLAN_LIFETIME};
use wire::query::GetOwnAccount;
use wire::record::WorkerOffer;
use wire::{AccountId, ErrorCode, Instant, KeyKind, NodeId};
use worker::command_line::{IdleLimit, WorkerOptions, parse_label, parse_pool};
use worker::guest::working_time;

use super::context::{CommandResult, Context};
use super::failure::Failure;
use super::output::{local_time, print, printable, quoted};
use super::supervisor::Signals;
use backend::{Backend, Templates};
use planner::{AllocStep, Allocation, AllocationState, Planner};

const MIB: u64 = 1 << 20;
/// Time until the poll that confirms a new demand.
const CONFIRM_INTERVAL: Duration = Duration::from_secs(1);
/// Most time that a worker is expected to need until it gets its first chunk.
const START_TIME_MAX: Duration = Duration::from_secs(30);
/// An allocation may be queued for this long.
const INVITATION_LIFETIME: Duration = Duration::from_secs(30 * 86_400);
/// An invitation without an allocation is revoked at this age. A younger one may belong to a submit in progress.
const ORPHAN_AGE: Duration = Duration::from_secs(60);

const STILL_QUEUED: &str =
    "Allocations may still be queued: cancel them yourself, or start this command again";

const EXAMPLES: &str = "Examples:
  zg alloc slurm --cpus 32 --mem 120G --time 4h --max 20 -- -p short
  zg alloc kubernetes --image ziggurat:0.2.0-dev --cpus 8 --mem 16G --time 2h -- --namespace batch";

/// Get workers from Slurm or Kubernetes whenever jobs wait
///
/// Runs until Ctrl-C, with your rights in both systems. It submits allocations that each run one guest worker, and
/// cancels pending ones that are no longer needed. It never ends a running one: a worker leaves by itself when it is idle.
/// If this command is killed, start it again with the same options, and it goes on with its allocations.
#[derive(Args)]
#[command(after_help = EXAMPLES)]
pub struct AllocCommand {
    /// slurm, kubernetes, or the file of another back end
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
    #[arg(long, value_name = "TIME", value_parser = parse_duration_ms)]
    time: u64,
    /// Maximum number of pending and running allocations
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=1000))]
    max: u32,
    /// Time without chunks after which a worker leaves
    #[arg(long, value_name = "TIME", value_parser = parse_duration_ms, default_value = "5m")]
    idle: u64,
    /// Give the workers a label, which jobs can ask for with --require
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = parse_label)]
    labels: Vec<(String, String)>,
    /// Give each worker a pool, from which jobs take with --resource
    #[arg(long = "resource", value_name = "NAME=N", value_parser = parse_pool)]
    resources: Vec<(String, u64)>,
    /// Run the jobs of all accounts, as your user; for operators
    #[arg(long)]
    trust_all_accounts: bool,
    /// Container image that has zg; Kubernetes needs it
    #[arg(long)]
    image: Option<String>,
    /// Path of zg in an allocation [default: that of this zg, or the one in the image]
    #[arg(long, value_name = "PATH")]
    program: Option<String>,
    /// Directory for the logs of allocations [default: ~/.local/state/ziggurat/allocations]
    #[arg(long, value_name = "DIR")]
    log_dir: Option<PathBuf>,
    /// Time between two looks at the queues
    #[arg(long, value_name = "TIME", value_parser = parse_duration_ms, default_value = "5s")]
    interval: u64,
    /// Arguments for the back end, such as options of sbatch
    #[arg(last = true)]
    arguments: Vec<String>,
}

impl AllocCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let templates = Templates::load(&self.backend)?;
        templates.check_commands()?;
        self.check(&templates)?;
        // This must happen before any thread starts, because threads inherit the signal mask.
        let signals = Signals::take(false)?;
        let mut connection = context.connect()?;
        let account = connection.own_account()?;
        let plan = self.plan(&connection)?;
        let mut allocator = Allocator {
            worker_command: self.worker_command(&templates)?,
            log_dir: self.log_dir()?,
            backend: Backend {
                templates,
                variables: self.variables(),
                arguments: self.arguments,
            },
            planner: Planner::new(self.max as usize),
            renew_at: Instant(0),
            tidy_at: Instant(0),
            too_long: None,
            connection,
            account,
            plan,
        };
        // What fails at the start is a mistake in the options. Later failures pass.
        allocator
            .list()
            .map_err(|why| Failure::new(ErrorCode::System, why))?;
        allocator.connection.set_allocator(&allocator.plan)?;
        let (name, limit) = (&allocator.plan.name, allocator.plan.time_left_ms / 1_000);
        allocator.report(&format!(
            "ready: allocations are named {name}-…, and fit time limits below {limit} s"
        ));
        let interval = Duration::from_millis(self.interval.min(self.idle / 3))
            .clamp(CONFIRM_INTERVAL, PLAN_LIFETIME / 3);
        let mut last_error = None;
        loop {
            let pause = allocator.poll().map(|has_new_demand| {
                if has_new_demand {
                    CONFIRM_INTERVAL
                } else {
                    interval
                }
            });
            let error = pause.as_ref().err().cloned();
            if let Some(why) = error.as_ref().filter(|_| error != last_error) {
                allocator.report(&format!("{why}; trying again"));
            }
            last_error = error;
            if wait(&signals, pause.unwrap_or(interval)) {
                return allocator.stop().map(|()| 0);
            }
        }
    }

    fn check(&self, templates: &Templates) -> Result<(), Failure> {
        if templates.submit.contains("$image") != self.image.is_some() {
            let (verb, hint) = if self.image.is_some() {
                ("does not use", "Leave it out")
            } else {
                ("needs", "Name an image that has zg")
            };
            return Err(
                Failure::usage(format!("the back end {} {verb} --image", self.backend)).hint(hint),
            );
        }
        for (option, value_ms, min_s) in [("--time", self.time, 20), ("--idle", self.idle, 3)] {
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
        // The same options give the same name, so that a new process finds the allocations of an earlier one.
        let shape = (
            self.cpus,
            self.mem,
            self.gpus,
            self.time,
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
        let time = Duration::from_millis(self.time);
        let system = Path::new(&self.backend)
            .file_stem()
            .unwrap_or_default()
            .to_string_lossy();
        let offer = WorkerOffer {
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
            ..AllocatorPlan::default()
        };
        plan.check().map(|()| plan).map_err(Failure::usage)
    }

    /// The command line of a worker. It offers exactly what the plan promises, even in a larger allocation.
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
            until: Some(format!(
                "{}s",
                working_time(Duration::from_millis(self.time)).as_secs()
            )),
            trust_all_accounts: self.trust_all_accounts,
            guest: true,
            no_guest: false,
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
            ("seconds", self.time.div_ceil(1_000).to_string()),
            ("minutes", self.time.div_ceil(60_000).to_string()),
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

/// Waits this long. Returns true if a signal has asked to stop.
fn wait(signals: &Signals, pause: Duration) -> bool {
    let until = node::Clock.now() + pause;
    // The end of each command is a signal too.
    while !signals.wait(Some(until.since(node::Clock.now()))) {
        if node::Clock.now() >= until {
            return false;
        }
    }
    true
}

struct Allocator {
    connection: Connection,
    account: AccountId,
    backend: Backend,
    planner: Planner,
    /// The plan as the masters have it.
    plan: AllocatorPlan,
    renew_at: Instant,
    /// When to look for invitations without allocations.
    tidy_at: Instant,
    /// The job that was last reported as too long.
    too_long: Option<u64>,
    worker_command: String,
    log_dir: PathBuf,
}

impl Allocator {
    /// Looks at both queues, and acts. Returns true if the demand is new, and needs a second look.
    fn poll(&mut self) -> Result<bool, String> {
        let of_cluster = |error: ClientError| error.to_string();
        self.renew().map_err(of_cluster)?;
        let was_idle = self.planner.is_idle();
        // The other system is not asked while there is nothing to do.
        let listed = if was_idle { Vec::new() } else { self.list()? };
        let demand = self
            .connection
            .worker_demand(&self.plan.name)
            .map_err(of_cluster)?;
        if let Some(job) = demand.too_long.filter(|_| demand.too_long != self.too_long) {
            let limit = self.plan.time_left_ms / 1_000;
            self.report(&format!(
                "job {job} does not fit: lower its --time-limit below {limit} s, or raise --time"
            ));
        }
        self.too_long = demand.too_long;
        let mut ended = Vec::new();
        let mut may_submit = true;
        for step in self
            .planner
            .on_poll(&listed, &demand, self.connection.clock().now())
        {
            match step {
                AllocStep::Submit => may_submit = may_submit && self.submit(),
                AllocStep::Cancel(allocation) => self.cancel(&allocation),
                AllocStep::Started(allocation, worker) => {
                    self.report(&format!(
                        "allocation {} runs the worker {worker}",
                        allocation.id
                    ));
                }
                AllocStep::Ended(allocation) => {
                    self.report(&format!("allocation {} has ended", allocation.id));
                    // A canceled allocation has no log.
                    let _ = std::fs::remove_file(self.log_of(&allocation.name));
                    ended.push(allocation.name);
                }
                AllocStep::Failed(allocation) => {
                    self.report_failure(&allocation);
                    ended.push(allocation.name);
                }
            }
        }
        self.renew()
            .and_then(|()| self.revoke_invitations(&ended))
            .map_err(of_cluster)?;
        Ok(was_idle && demand.workers > 0)
    }

    fn list(&self) -> Result<Vec<Allocation>, String> {
        self.backend
            .list(|name| self.plan.owns(name))
            .map_err(|why| format!("cannot list the allocations: {why}"))
    }

    /// Records the plan again if it has changed, or before it expires.
    fn renew(&mut self) -> Result<(), ClientError> {
        let (now, (queued, running)) = (self.connection.clock().now(), self.planner.counts());
        let plan = AllocatorPlan {
            queued: queued as u32,
            running: running as u32,
            ..self.plan.clone()
        };
        if plan != self.plan || now >= self.renew_at {
            self.connection.set_allocator(&plan)?;
            (self.plan, self.renew_at) = (plan, now + PLAN_LIFETIME / 4);
        }
        Ok(())
    }

    /// Submits one allocation. Returns false if that has failed.
    fn submit(&mut self) -> bool {
        let name = format!("{}-{}", self.plan.name, &NodeId::random().to_string()[..8]);
        let invitation = self
            .connection
            .invite_guest(self.account, &name, INVITATION_LIFETIME);
        let submitted = invitation
            .map_err(|error| error.to_string())
            .and_then(|invitation| {
                let text = quoted(InvitationFile::Single(invitation).to_text());
                let script = format!(
                    "#!/bin/sh\nexport {JOIN_VARIABLE}={text}\nexec {}\n",
                    self.worker_command
                );
                self.backend.submit(&name, &self.log_of(&name), &script)
            });
        match &submitted {
            Ok(()) => {
                self.planner.on_submitted(&name);
                self.report(&format!("submitted {name}"));
            }
            Err(why) => {
                self.planner.on_failure(self.connection.clock().now());
                self.report(&format!(
                    "cannot submit an allocation: {why}; pausing for {}",
                    self.pause_text()
                ));
            }
        }
        submitted.is_ok()
    }

    fn cancel(&mut self, allocation: &Allocation) {
        match self.backend.cancel(allocation) {
            Err(why) => self.report(&format!(
                "cannot cancel allocation {}: {why}",
                allocation.id
            )),
            Ok(()) if allocation.state == AllocationState::Ended => {}
            Ok(()) => {
                self.planner.on_canceled(&allocation.name);
                self.report(&format!(
                    "canceled the pending allocation {}, which is not needed",
                    allocation.id
                ));
            }
        }
    }

    /// Revokes the unused invitations of these allocations, and now and then of all that are not listed.
    fn revoke_invitations(&mut self, ended: &[String]) -> Result<(), ClientError> {
        let clock = self.connection.clock();
        if ended.is_empty() && clock.now() < self.tidy_at {
            return Ok(());
        }
        self.tidy_at = clock.now() + ORPHAN_AGE;
        for key in self.connection.ask(&GetOwnAccount)?.keys {
            let is_old =
                clock.wall().0.saturating_sub(key.added_at.0) >= ORPHAN_AGE.as_micros() as u64;
            let is_unused =
                ended.contains(&key.note) || is_old && !self.planner.is_tracked(&key.note);
            if key.kind == KeyKind::Invitation && self.plan.owns(&key.note) && is_unused {
                self.connection.revoke_key(key.key, false)?;
            }
        }
        Ok(())
    }

    /// Cancels the pending allocations, and withdraws the plan.
    fn stop(&mut self) -> Result<(), Failure> {
        let list = |this: &Self| {
            this.list()
                .map_err(|why| Failure::new(ErrorCode::System, why).hint(STILL_QUEUED))
        };
        let unused: Vec<Allocation> = list(self)?
            .into_iter()
            .filter(|it| it.state != AllocationState::Running)
            .collect();
        unused.iter().for_each(|allocation| self.cancel(allocation));
        let left = list(self)?;
        self.connection.remove_allocator(&self.plan.name)?;
        let gone = unused
            .into_iter()
            .map(|it| it.name)
            .filter(|name| left.iter().all(|it| it.name != *name));
        self.revoke_invitations(&gone.collect::<Vec<_>>())?;
        let count = |state| {
            left.iter()
                .filter(|allocation| allocation.state == state)
                .count()
        };
        let (running, pending) = (
            count(AllocationState::Running),
            count(AllocationState::Pending),
        );
        let queued = if pending == 0 {
            String::new()
        } else {
            format!(", and {pending} are still listed as pending")
        };
        self.report(&format!(
            "stopped; {running} allocations run on until their workers are idle{queued}"
        ));
        Ok(())
    }

    fn report_failure(&self, allocation: &Allocation) {
        let file = self.log_of(&allocation.name);
        let lines: String = self
            .backend
            .log(allocation, &file)
            .iter()
            .map(|line| format!("\n  {line}"))
            .collect();
        let log = match (lines.is_empty(), file.exists()) {
            (true, _) => "It has no log.".into(),
            (false, true) => format!("End of {}:{lines}", file.display()),
            (false, false) => format!("End of its log:{lines}"),
        };
        let (id, pause) = (&allocation.id, self.pause_text());
        self.report(&format!(
            "allocation {id} has ended without a worker; pausing for {pause}. {log}"
        ));
    }

    fn pause_text(&self) -> String {
        age_text(self.planner.pause().as_millis() as u64)
    }

    fn log_of(&self, name: &str) -> PathBuf {
        self.log_dir.join(format!("{name}.log"))
    }

    fn report(&self, text: &str) {
        let lines: Vec<String> = text
            .lines()
            .map(|line| printable(line.as_bytes()))
            .collect();
        print(&format!(
            "{} {}",
            local_time(self.connection.clock().wall()),
            lines.join("\n")
        ));
    }
}
