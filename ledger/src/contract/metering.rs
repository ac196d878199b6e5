//! Metering: collects the CPU time of chunks, and records it in the jobs contract (ledger spec §7, K-2 and K-3).
//!
//! Times are recorded when a job ends and every `meter_flush_ticks`, so that a job of a million chunks is one row, not a million.

use crate::Result;
use crate::event::emit;
use crate::ledger::{Applied, Ledger};
use crate::record::LedgerInput;
use crate::table::jobs::{ContributorRole, Metered, MeteredWork, TIME_MAX};
use crate::table::shards::JobRow;

impl Ledger {
    /// Credits a chunk's CPU time to the accounts of its worker and its dispatcher. The accounts need not be registered
    /// as contributors.
    pub fn meter(&mut self, work: &MeteredWork, epoch_us: u64) -> Applied {
        let MeteredWork { job, owner, researcher, worker, worker_owner, dispatcher, cpu_us } = *work;
        let Some(payer) = self.protocol(owner, researcher) else { return self.unchanged(Ok(())) };
        let account_of = |node: &[u8; 16]| self.accounts.by_node.get(node).copied();
        let worker_owner = worker_owner.filter(|name| self.account(*name).is_some());
        let contributors = [
            (ContributorRole::Worker, account_of(&worker).or(worker_owner)),
            (ContributorRole::Dispatcher, account_of(&dispatcher)),
        ];
        let credited = contributors.into_iter().filter_map(|(role, contributor)| {
            let contributor = contributor?;
            let is_registered = self.contribution(role, contributor, researcher).is_some();
            let is_paid = is_registered || payer.rate(role).hourly().amount > 0;
            is_paid.then_some(Metered { role, protocol: (owner, researcher), contributor, job })
        });
        let credited: Vec<Metered> = credited.collect();
        if credited.is_empty() {
            return self.unchanged(Ok(()));
        }
        self.advance_time(epoch_us);
        for key in credited {
            let before = self.jobs.metered.get(&key).copied().unwrap_or(0);
            match before.checked_add(cpu_us).filter(|sum| *sum <= TIME_MAX) {
                Some(sum) => drop(self.jobs.metered.insert(key, sum)),
                None => emit!(self, "jobs.meter_dropped", time = cpu_us, code = "time_overflow"),
            }
        }
        self.finish(LedgerInput::Work(*work))
    }

    /// Records the metered time of a job that has ended.
    pub fn settle_work(&mut self, job: u64, epoch_us: u64) -> Applied {
        if !self.jobs.metered.keys().any(|of| of.job == job) {
            return self.unchanged(Ok(()));
        }
        self.advance_time(epoch_us);
        self.flush_metered(|of| of.job == job);
        self.finish(LedgerInput::WorkEnded(job))
    }

    /// Records metered time. Nothing is recorded until a registry is connected.
    pub(crate) fn flush_metered(&mut self, is_due: impl Fn(&Metered) -> bool) {
        if !self.jobs.is_connected {
            return;
        }
        let (due, kept) = std::mem::take(&mut self.jobs.metered).into_iter().partition(|(of, _)| is_due(of));
        self.jobs.metered = kept;
        for (of, time) in due {
            let row = (of.role, of.contributor, of.protocol.1);
            self.jobs.contributions.entry(row).or_default();
            let recorded = match of.role {
                ContributorRole::Worker => self.record_job(of, time),
                ContributorRole::Dispatcher => self.add_dispatched(of, time),
            };
            if let Err(rejection) = recorded {
                emit!(self, "jobs.meter_dropped", time, code = &*rejection.code);
            }
        }
    }

    /// Records a worker's metered time as a row. A row's time is also its key. If that key is taken, the row gets the
    /// next free one; the worker is still credited with `time`.
    fn record_job(&mut self, of: Metered, time: u64) -> Result<()> {
        let (worker, researcher) = (of.contributor, of.protocol.1);
        let key = (time..=TIME_MAX).find(|key| !self.jobs.shards.has(worker, *key)).unwrap_or(TIME_MAX);
        self.add_job(JobRow { worker, time: key, researcher }, of, time)
    }
}
