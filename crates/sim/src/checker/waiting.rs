//! Checks that no chunk waits for a second while a worker has enough unreserved resources for it,
//! and that quotas and pools are respected.
//!
//! Both are guaranteed only if no fault is active and the last fault ended at least a grace period
//! ago.

use std::collections::BTreeMap;

use job::{JobDemand, WorkerFacts};
use loadbalancer::core::LoadBalancer;
use master::core::state::{AcceptedJob, State};
use wire::credit::ChunkNeed;
use wire::quota::QuotaKind;
use wire::{AccountId, Duration, Instant, JobId, NodeState, Resources};

use crate::machine::Machine;
use crate::network::Host;
use crate::role::Process;
use crate::shell::WorkerShell;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);
const WAIT_MAX: Duration = Duration::from_secs(1);
/// After this many failures, an account's jobs may be paused on a worker.
const FAILURES_MAX: usize = 5;

#[derive(Debug, Default)]
pub struct Waits {
    /// True once the guarantees apply.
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
    primary: &'a LoadBalancer,
    workers: Vec<(&'a Machine, &'a WorkerShell)>,
    now: Instant,
}

impl Waits {
    pub fn check(&mut self, machines: &[Machine], state: &State, now: Instant) {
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
                sample.allows(account, None),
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
                "chunk {} of job {} waits, although {} has free resources for it: {:?}",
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
    /// Returns the workers on which the first waiting chunk of the job could start.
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
            .filter(|(machine, shell)| self.has_capacity(machine, shell, job));
        if (workers.clone().count() as u64) < job.width() {
            return Vec::new();
        }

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

    /// Returns true if the worker accepts chunks, and the job could run there.
    fn fits(&self, machine: &Machine, shell: &WorkerShell, job: &AcceptedJob) -> bool {
        let demand = JobDemand {
            shape: &job.shape(),
            owner: job.owner,
            time_limit: job.control.time_limit_ms.map(Duration::from_millis),
            pools: &self.state.quotas.pools,
        };
        let facts = WorkerFacts {
            node: machine.node,
            name: &machine.name,
            kind: &machine.hardware.kind(),
            machine: &machine.hardware.offer.machine,
            time_left: shell
                .core
                .credit(self.now)
                .ends_at
                .map(|end| end.since(self.now)),
        };

        let record = self.state.nodes.get(&machine.node);
        record.is_some_and(|record| record.state != NodeState::Draining) && demand.fits(facts)
    }

    fn has_capacity(&self, machine: &Machine, shell: &WorkerShell, job: &AcceptedJob) -> bool {
        let kind = machine.hardware.kind();
        let credit = shell.core.credit(self.now);
        let need = job.shape().need_on(&kind, job.owner);
        let larger = credit
            .capacity_if_preempted
            .filter(|_| !need.is_preemptible);
        let mut capacity = larger.unwrap_or(credit.capacity);

        let mut plain = self
            .workers
            .iter()
            .filter(|(other, _)| other.hardware.offer.gpus == 0);
        if capacity.free.gpus_milli > 0
            && !need.is_preemptible
            && plain.any(|(other, shell)| self.fits(other, shell, job))
        {
            let kept = Resources {
                cpus_milli: capacity.free.gpus_milli,
                memory: kind.total.memory / 2 * capacity.free.gpus_milli / kind.total.gpus_milli,
                ..Resources::default()
            };
            capacity.free.subtract(&kept, 1);
        }

        let streak = credit.streaks.get(&job.owner);
        let kept_for = self
            .primary
            .kept_for(machine.node)
            .and_then(|it| self.state.jobs.get(&it.job));
        let is_kept = kept_for.is_some_and(|other| {
            other.job != job.job && other.shape().requirements.is_preemptible == need.is_preemptible
        });

        capacity.count_of(&need) > 0
            && self.fits(machine, shell, job)
            && !is_kept
            && !self.primary.is_behind_kept_quota(job.job)
            && self.allows(job.owner, Some((machine, &need, job.width())))
            && streak.is_none_or(|streak| streak.failures.len() < FAILURES_MAX)
    }

    /// Returns true if the running chunks are within the account's quota and the cluster's pools.
    /// With `more`, that chunk and the chunks queued on workers must fit too.
    fn allows(&self, account: AccountId, more: Option<(&Machine, &ChunkNeed, u64)>) -> bool {
        let mut own = Resources::default();
        let mut all = Resources::default();
        let mut add = |machine: &Machine, resources: &Resources, is_limited: bool| {
            all.add(resources, 1);
            if is_limited {
                own.cpus_milli += machine.hardware.kind().billed_cpus(resources);
                own.gpus_milli += resources.gpus_milli;
            }
        };

        if let Some((machine, need, width)) = more {
            for _ in 0..width {
                add(machine, &need.resources, !need.is_preemptible);
            }
            for (machine, shell) in &self.workers {
                for job in shell.core.credit(self.now).jobs {
                    let is_own = self
                        .state
                        .jobs
                        .get(&job.job)
                        .is_none_or(|it| it.owner == account);
                    for _ in 0..job.holding {
                        add(
                            machine,
                            &job.held.part(job.holding.into()),
                            is_own && !shell.is_preemptible(job.job),
                        );
                    }
                }
            }
        } else {
            for (machine, shell) in &self.workers {
                for run in shell.uses.values() {
                    add(
                        machine,
                        &run.resources,
                        run.account == account && !run.is_preemptible,
                    );
                }
            }
        }

        let quotas = &self.state.quotas;
        let is_within = |kind, amount| {
            quotas
                .limit(account, kind)
                .is_none_or(|limit| amount <= limit)
        };
        is_within(QuotaKind::Cpus, own.cpus_milli)
            && is_within(QuotaKind::Gpus, own.gpus_milli)
            && quotas
                .pools
                .iter()
                .all(|(name, size)| all.named.get(name).is_none_or(|held| held <= size))
    }
}
