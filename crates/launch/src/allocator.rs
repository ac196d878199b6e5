//! Starts ephemeral workers in another scheduler while jobs are waiting for them.
//!
//! The masters compute the demand (`master/src/core/query/demand.rs`), `planner` decides, and
//! `backend` acts.

pub mod backend;
mod planner;

use std::path::PathBuf;
use std::time::Duration;

use client::escape::{printable, quoted};
use client::quantity::age_text;
use client::report::Failure;
use client::{ClientError, Connection};
use node::invitation::{InvitationFile, JOIN_VARIABLE};
use terminal::output::{local_time, print};
use wire::allocator::{AllocatorPlan, PLAN_LIFETIME, WorkerDemand};
use wire::query::GetOwnAccount;
use wire::{AccountId, ErrorCode, Instant, KeyKind, NodeId};

use crate::supervisor::Signals;
use backend::{Backend, BackendError};
use planner::{AllocStep, Allocation, AllocationState, Planner};

/// Time until the poll that confirms a new demand.
const CONFIRM_INTERVAL: Duration = Duration::from_secs(1);
/// Lifetime of an allocation's invitation, which limits how long the allocation may be queued.
const INVITATION_LIFETIME: Duration = Duration::from_secs(30 * 86_400);
/// An invitation without an allocation is revoked at this age. A younger one may belong to a submit
/// in progress.
const ORPHAN_AGE: Duration = Duration::from_secs(60);

const STILL_QUEUED: &str =
    "Allocations may still be queued: cancel them yourself, or start this command again";

/// Why a poll or a submit has failed.
#[derive(Debug, thiserror::Error)]
enum AllocError {
    #[error(transparent)]
    Cluster(#[from] ClientError),
    #[error("cannot list the allocations: {0}")]
    List(BackendError),
    #[error(transparent)]
    Submit(BackendError),
}

/// Waits for `pause`. Returns true if a stop signal has arrived.
fn wait(signals: &Signals, pause: Duration) -> bool {
    let until = node::Clock.now() + pause;
    // The exit of each back-end command also raises a signal.
    while !signals.wait(Some(until.since(node::Clock.now()))) {
        if node::Clock.now() >= until {
            return false;
        }
    }
    true
}

/// Keeps as many allocations in another system as the waiting jobs need.
pub struct Allocator {
    connection: Connection,
    account: AccountId,
    backend: Backend,
    planner: Planner,
    /// The plan as last recorded with the masters.
    plan: AllocatorPlan,
    renew_at: Instant,
    /// When to look for invitations without allocations.
    tidy_at: Instant,
    /// The demand at the last poll, whose unfit jobs have been reported.
    reported: WorkerDemand,
    worker_command: String,
    log_dir: PathBuf,
}

impl Allocator {
    pub fn new(
        connection: Connection,
        account: AccountId,
        plan: AllocatorPlan,
        backend: Backend,
        worker_command: String,
        log_dir: PathBuf,
    ) -> Self {
        Self {
            connection,
            account,
            backend,
            planner: Planner::new(plan.allocations_max as usize),
            plan,
            renew_at: Instant(0),
            tidy_at: Instant(0),
            reported: WorkerDemand::default(),
            worker_command,
            log_dir,
        }
    }

    /// Polls both queues at about this interval, until a stop signal arrives.
    pub fn run(mut self, signals: &Signals, interval: Duration) -> Result<(), Failure> {
        // A failure at startup indicates a mistake in the options. Later failures are treated as
        // temporary.
        self.list()
            .map_err(|error| Failure::new(ErrorCode::System, error.to_string()))?;
        self.connection.set_allocator(&self.plan)?;
        let name = &self.plan.name;
        let limit = self.plan.time_left_ms / 1_000;
        self.report(&format!(
            "ready: allocations are named {name}-…, and accept jobs with time limits below {limit} s"
        ));
        let interval = interval.clamp(CONFIRM_INTERVAL, PLAN_LIFETIME / 3);
        let mut last_error = None;
        loop {
            let pause = self.poll().map(|has_new_demand| {
                if has_new_demand {
                    CONFIRM_INTERVAL
                } else {
                    interval
                }
            });
            let error = pause.as_ref().err().map(AllocError::to_string);
            if let Some(why) = error.as_ref().filter(|_| error != last_error) {
                self.report(&format!("{why}; trying again"));
            }
            last_error = error;
            if wait(signals, pause.unwrap_or(interval)) {
                return self.stop();
            }
        }
    }

    /// Polls both queues, and acts on the result. Returns true if the demand is new, and must be
    /// confirmed by another poll.
    fn poll(&mut self) -> Result<bool, AllocError> {
        self.renew()?;

        let was_idle = self.planner.is_idle();
        // The other system is not polled while there is nothing to do.
        let listed = if was_idle { Vec::new() } else { self.list()? };
        let demand = self.connection.worker_demand(&self.plan.name)?;
        self.report_unfit_jobs(&demand);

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

        self.renew()?;
        self.revoke_invitations(&ended)?;
        Ok(was_idle && demand.workers > 0)
    }

    /// Explains why nothing is submitted for a waiting job, once for each job.
    fn report_unfit_jobs(&mut self, demand: &WorkerDemand) {
        if let Some(job) = demand.too_long
            && demand.too_long != self.reported.too_long
        {
            let limit = self.plan.time_left_ms / 1_000;
            self.report(&format!(
                "job {job} does not fit: lower its --time-limit below {limit} s, or raise the --time-limit of zg alloc"
            ));
        }

        if let Some(job) = demand.needs_mount
            && demand.needs_mount != self.reported.needs_mount
        {
            self.report(&format!(
                "job {job} does not fit: these workers cannot mount your files. To run in a copy of the project, submit it with --copy"
            ));
        }

        self.reported = demand.clone();
    }

    fn list(&self) -> Result<Vec<Allocation>, AllocError> {
        self.backend
            .list(|name| self.plan.owns(name))
            .map_err(AllocError::List)
    }

    /// Records the plan again if it has changed, or before it expires.
    fn renew(&mut self) -> Result<(), ClientError> {
        let now = self.connection.clock().now();
        let (queued, running) = self.planner.counts();
        let plan = AllocatorPlan {
            queued: queued as u32,
            running: running as u32,
            ..self.plan.clone()
        };
        if plan != self.plan || now >= self.renew_at {
            self.connection.set_allocator(&plan)?;
            self.plan = plan;
            self.renew_at = now + PLAN_LIFETIME / 4;
        }
        Ok(())
    }

    /// Submits one allocation. Returns false if that has failed.
    fn submit(&mut self) -> bool {
        let name = format!("{}-{}", self.plan.name, &NodeId::random().to_string()[..8]);
        let invitation =
            self.connection
                .invite_ephemeral_worker(self.account, &name, INVITATION_LIFETIME);
        let submitted = invitation
            .map_err(AllocError::Cluster)
            .and_then(|invitation| {
                let text = quoted(InvitationFile::Single(invitation).to_text());
                let script = format!(
                    "#!/bin/sh\nexport {JOIN_VARIABLE}={text}\nexec {}\n",
                    self.worker_command
                );
                self.backend
                    .submit(&name, &self.log_of(&name), &script)
                    .map_err(AllocError::Submit)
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

    /// Revokes the unused invitations of these allocations and, periodically, of all allocations
    /// that are no longer listed.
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
            this.list().map_err(|error| {
                Failure::new(ErrorCode::System, error.to_string()).hint(STILL_QUEUED)
            })
        };

        let unused: Vec<Allocation> = list(self)?
            .into_iter()
            .filter(|it| it.state != AllocationState::Running)
            .collect();
        for allocation in &unused {
            self.cancel(allocation);
        }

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
        let running = count(AllocationState::Running);
        let pending = count(AllocationState::Pending);
        let queued = if pending == 0 {
            String::new()
        } else {
            format!(", and {pending} are still listed as pending")
        };
        self.report(&format!(
            "stopped; {running} allocations keep running until their workers are idle{queued}"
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
        let id = &allocation.id;
        let pause = self.pause_text();
        self.report(&format!(
            "allocation {id} ended before its worker registered; pausing for {pause}. {log}"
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
