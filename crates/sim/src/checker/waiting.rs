//! Checks that no chunk waits for a second while a worker has unreserved room for it, and that
//! limits and pools hold.
//!
//! Both are promised only while no fault is active, and the last one is a grace period ago.

use std::collections::BTreeMap;

use loadbalancer::core::LoadBalancer;
use master::core::state::{AcceptedJob, State};
use wire::job::{JobDemand, WorkerFacts};
use wire::quota::LimitKind;
use wire::{AccountId, Duration, Instant, JobId, NodeState, Resources};

use crate::machine::Machine;
use crate::network::Host;
use crate::process::{Ending, RunEntry, RunJournal};
use crate::role::Process;
use crate::shell::WorkerShell;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);
const WAIT_MAX: Duration = Duration::from_secs(1);
/// So many failures without a success allow a job to pause on a worker.
const FAILURES_MAX: usize = 3;

#[derive(Debug, Default)]
pub struct Waits {
    /// Set it once the promises apply.
    pub is_calm: bool,
    sample_at: Instant,
    since: BTreeMap<PossibleStart, Instant>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct PossibleStart {
    job: JobId,
    chunk: u32,
    attempt: u32,
    worker: Host,
}

/// The true state of the cluster at one time.
struct Sample<'a> {
    state: &'a State,
    journal: &'a RunJournal,
    primary: &'a LoadBalancer,
    workers: Vec<(&'a Machine, &'a WorkerShell)>,
    now: Instant,
}

impl Waits {
    pub fn check(
        &mut self,
        machines: &[Machine],
        state: &State,
        journal: &RunJournal,
        now: Instant,
    ) {
        if !self.is_calm || now < self.sample_at {
            return;
        }
        self.sample_at = now + SAMPLE_INTERVAL;

        let mut workers = Vec::new();
        let mut primary = None;
        for machine in machines {
            match &machine.process {
                Some(Process::Worker(shell)) => workers.push((machine, &**shell)),
                Some(Process::LoadBalancer(shell)) if machine.node == state.epoch.load_balancer => {
                    primary = Some(shell)
                }
                _ => {}
            }
        }
        let sample = Sample {
            state,
            journal,
            primary: &primary.expect("there is a primary").core,
            workers,
            now,
        };

        for account in sample
            .workers
            .iter()
            .flat_map(|(_, shell)| shell.uses.values().map(|run| run.account))
        {
            assert!(
                sample.allows(account, &Resources::default()),
                "{account} exceeds a limit, or a pool is exceeded"
            );
        }

        let before = std::mem::take(&mut self.since);
        for start in state
            .jobs_live
            .iter()
            .flat_map(|job| sample.possible_starts(&state.jobs[job]))
        {
            let since = before.get(&start).copied().unwrap_or(now);
            assert!(
                now.since(since) < WAIT_MAX,
                "chunk {} of job {} waits, although {} has room for it: {:?}",
                start.chunk,
                state.jobs[&start.job].number,
                machines[start.worker.0].name,
                sample.primary.explain(start.job),
            );
            self.since.insert(start, since);
        }
    }
}

impl Sample<'_> {
    /// The workers on which the first waiting chunk of the job could start.
    fn possible_starts(&self, job: &AcceptedJob) -> Vec<PossibleStart> {
        let control = job.dispatch_control();
        if control.is_held || control.begin_at.is_some() {
            return Vec::new();
        }

        let is_held = |chunk: &u32| {
            self.workers
                .iter()
                .any(|(_, it)| it.core.holds(job.job, *chunk))
        };
        let ready = job
            .open
            .iter()
            .filter(|chunk| !job.dependencies.blocks(*chunk));
        let (held, waiting): (Vec<u32>, Vec<u32>) = ready.partition(is_held);
        let is_capped = control
            .running_max
            .is_some_and(|max| held.len() >= max as usize);
        let Some(&chunk) = waiting.first().filter(|_| !is_capped) else {
            return Vec::new();
        };

        let workers = self
            .workers
            .iter()
            .filter(|(machine, shell)| self.has_room(machine, shell, job));
        let attempt = job.tries.of(chunk).attempt;
        workers
            .map(|(machine, _)| PossibleStart {
                job: job.job,
                chunk,
                attempt,
                worker: machine.host,
            })
            .collect()
    }

    fn has_room(&self, machine: &Machine, shell: &WorkerShell, job: &AcceptedJob) -> bool {
        let shape = job.shape();
        let kind = machine.hardware.kind();
        let credit = shell.core.credit(self.now);
        let time_limit = job.control.time_limit_ms.map(Duration::from_millis);
        let demand = JobDemand {
            shape: &shape,
            owner: job.owner,
            time_limit,
            pools: &self.state.quotas.pools,
        };
        let time_left = credit.ends_at.map(|end| end.since(self.now));
        let need = shape.need_on(&kind, job.owner);

        self.state
            .nodes
            .get(&machine.node)
            .is_some_and(|record| record.state != NodeState::Draining)
            && demand.fits(WorkerFacts {
                node: machine.node,
                name: &machine.name,
                kind: &kind,
                time_left,
            })
            && credit.room.count_of(&need) > 0
            && self
                .primary
                .kept_for(machine.node)
                .is_none_or(|kept| kept.job == job.job)
            && self.allows(job.owner, &need.resources)
            && !self.may_pause(job.job, machine.host)
    }

    /// True if the limits of the account and the pools of the cluster allow `more` beside what
    /// runs.
    fn allows(&self, account: AccountId, more: &Resources) -> bool {
        let mut own = more.clone();
        let mut all = more.clone();
        for run in self
            .workers
            .iter()
            .flat_map(|(_, shell)| shell.uses.values())
        {
            own.add(&run.resources, (run.account == account).into());
            all.add(&run.resources, 1);
        }

        let quotas = &self.state.quotas;
        let is_within = |kind, amount| {
            quotas
                .limit(account, kind)
                .is_none_or(|limit| amount <= limit)
        };
        is_within(LimitKind::Cpus, own.cpus_milli)
            && is_within(LimitKind::Gpus, own.gpus_milli)
            && quotas
                .pools
                .iter()
                .all(|(name, size)| all.named.get(name).is_none_or(|held| held <= size))
    }

    /// A restarted worker or load balancer knows nothing of earlier successes, so only the latest
    /// runs count.
    fn may_pause(&self, job: JobId, worker: Host) -> bool {
        let runs = self
            .journal
            .runs
            .iter()
            .rev()
            .filter(|run| run.job == job && run.host == worker);
        let has_failed = |run: &&RunEntry| !matches!(run.ended, Some((_, Ending::Succeeded)));
        runs.take_while(has_failed).count() >= FAILURES_MAX
    }
}
