//! The funds and budgets that must cover the chunks of a job, and the cost of a chunk for each.
//!
//! The leader divides them among the jobs (`core/cover.rs`), and the log records the outcome.

use job::{JobDemand, WorkerKind};
use ledger::ProtocolKey;
use wire::AccountId;
use wire::change::JobStep;
use wire::usage::{BudgetRecord, BudgetUnit};

use super::super::entry::{JobChange, JobCover};
use super::{AcceptedJob, AppliedEntry, State};

/// The time for which each running chunk must be covered. That is enough for the time until the
/// next report, and for a paid chunk to stop.
pub(crate) const COVERED_MS: u64 = 60_000;
/// Maximum ratio of the CPUs billed for a worker's chunks to the worker's CPUs. They can be billed
/// once each for CPUs, memory and slots.
const BILLED_FACTOR_MAX: u64 = 3;

/// A fund or a budget: an amount of time that running chunks use up.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Source {
    Fund(ProtocolKey),
    Budget(AccountId, BudgetUnit),
}

impl Source {
    pub(crate) fn unit(self) -> BudgetUnit {
        match self {
            Self::Fund(_) => BudgetUnit::Cpu,
            Self::Budget(_, unit) => unit,
        }
    }
}

impl State {
    pub(crate) fn sources_of(&self, job: &AcceptedJob) -> impl Iterator<Item = Source> {
        let budgets = self.usage.budgets_of(job);
        budgets
            .map(|record| Source::Budget(record.holder, record.unit))
            .chain(job.protocol().map(Source::Fund))
    }

    /// The remaining balance of a source, in microseconds of its unit. `None` if the balance covers
    /// everything that the workers can run, so that it need not be divided.
    pub(crate) fn scarce_left_us(&self, source: Source) -> Option<u64> {
        let left_us = match source {
            Source::Fund(ProtocolKey { owner, researcher }) => {
                self.ledger.as_ref()?.covered_time(owner, researcher)
            }
            Source::Budget(holder, unit) => self.usage.budget(holder, unit)?.left_us(),
        };
        let capacity_milli = self.capacity(|total| match source.unit() {
            BudgetUnit::Cpu => total.cpus_milli * BILLED_FACTOR_MAX,
            BudgetUnit::Gpu => total.gpus_milli,
        });

        // There are no workers yet, and the first one to join may have any size.
        let is_scarce = capacity_milli == 0 || left_us < capacity_milli.saturating_mul(COVERED_MS);
        is_scarce.then_some(left_us)
    }

    /// The maximum amount that a chunk is billed for on any worker that may run it, in thousandths
    /// of the unit.
    pub(crate) fn billed_milli(&self, job: &AcceptedJob, unit: BudgetUnit) -> u64 {
        let mut shape = job.shape();
        if unit == BudgetUnit::Gpu {
            return shape.requirements.gpus_milli.saturating_mul(shape.width());
        }

        // A placed job would fit the kinds of all accounts.
        shape.placement = None;
        let demand = JobDemand {
            shape: &shape,
            owner: job.owner,
            time_limit: None,
            pools: &self.quotas.pools,
        };
        let serving = self
            .worker_kinds()
            .filter(|(kind, _)| demand.misfits_of(kind).next().is_none())
            .map(|(kind, _)| shape.billed_cpus_on(kind));
        let admitted = shape.admitted.iter().filter_map(|(node, cpus_milli)| {
            let kind = WorkerKind::of_node(self.nodes.get(node)?);
            Some(shape.billed_cpus_on(&kind).min(*cpus_milli))
        });

        // A self-test holds no CPUs.
        serving
            .chain(admitted)
            .fold(shape.cpus_milli.max(1), u64::max)
            .saturating_mul(shape.width())
    }

    /// See `JobRecord::short_budget`.
    pub(crate) fn short_budget(&self, job: &AcceptedJob) -> Option<BudgetRecord> {
        let limit_ms = job.control.time_limit_ms.filter(|_| job.is_live())?;
        self.usage.budgets_of(job).find(|record| {
            record.left_us() < self.billed_milli(job, record.unit).saturating_mul(limit_ms)
        })
    }

    pub(super) fn set_cover(&mut self, cover: JobCover, applied: &mut AppliedEntry<'_>) {
        let Some(job) = self.jobs.get_mut(&cover.job).filter(|job| job.is_live()) else {
            return;
        };
        let original = job
            .settings
            .redundant_run
            .as_ref()
            .map_or(job.job, |redundant_run| redundant_run.original);

        let before = job.dispatch_control();
        job.covered = cover.covered;
        if job.dispatch_control() != before {
            self.report_control(cover.job, applied);
        }

        if cover.is_stopped {
            // Releasing the original job also releases all its redundant runs.
            for id in [original, cover.job] {
                let hold = JobChange {
                    job: id,
                    step: JobStep::Hold,
                };
                if let Ok(true) = self.change_job(hold, applied) {
                    self.jobs
                        .get_mut(&id)
                        .expect("it was changed")
                        .is_held_by_budget = true;
                }
            }
        }
    }
}
