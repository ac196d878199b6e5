//! Pay for metered time: collects what the masters report, records it in the jobs contract, and
//! pays it out.
//!
//! Times are recorded when a job ends and every `meter_flush_ticks`, so that a job of a million
//! chunks is one row, not a million.

use crate::Name;
use crate::Result;
use crate::event::emit;
use crate::ledger::{Applied, Ledger};
use crate::record::LedgerInput;
use crate::table::jobs::{
    ContributionKey, ContributorRole, Metered, MeteredWork, ProtocolKey, TIME_MAX,
};
use crate::table::shards::JobRow;

impl Ledger {
    /// Returns the part of the reported time that is paid. A node of another account is paid for at
    /// most its admitted CPUs multiplied by the time on the masters' clock, and for nothing if it
    /// was never admitted.
    pub fn paid_time(&self, work: &MeteredWork, epoch_us: u64) -> u64 {
        let Some(protocol) = self.protocol(work.owner, work.researcher) else {
            return 0;
        };
        let Some(node) = work.node else {
            return work.time;
        };
        let now = self.epoch_us.max(epoch_us);
        protocol.admitted.get(&node).map_or(0, |admitted| {
            admitted.allowance(work.since_us, now).min(work.time)
        })
    }

    /// Credits time to the owner of the node, and to the protocol's dispatcher.
    pub fn meter(&mut self, work: &MeteredWork, epoch_us: u64) -> Applied {
        let time = self.paid_time(work, epoch_us);
        if time == 0 {
            return self.unchanged(Ok(()));
        }

        self.advance_time(epoch_us);
        let key = ProtocolKey {
            owner: work.owner,
            researcher: work.researcher,
        };
        let cluster = self.cluster_account();
        let protocol = self
            .registry
            .protocols
            .get_mut(&key)
            .expect("it pays for the time");
        let worker = work
            .node
            .and_then(|node| protocol.admitted.get_mut(&node))
            .map_or(cluster, |admitted| {
                admitted.count(work.since_us, time);
                admitted.seller
            });
        let dispatcher = protocol.dispatcher.unwrap_or(cluster);

        for (role, contributor) in [
            (ContributorRole::Worker, worker),
            (ContributorRole::Dispatcher, dispatcher),
        ] {
            let is_registered = self
                .contribution(role, contributor, work.researcher)
                .is_some();
            if !is_registered && self.registry.protocols[&key].rate(role).hourly().amount == 0 {
                continue;
            }

            let of = Metered {
                role,
                protocol: key,
                contributor,
                job: work.job,
            };
            let before = self.jobs.metered.get(&of).copied().unwrap_or(0);
            match before.checked_add(time).filter(|sum| *sum <= TIME_MAX) {
                Some(sum) => drop(self.jobs.metered.insert(of, sum)),
                None => emit!(self, "jobs.meter_dropped", time, code = "time_overflow"),
            }
        }

        self.finish(LedgerInput::Work(*work))
    }

    /// Pays the debts of all protocols, except those with manual payouts.
    pub(crate) fn pay_debts(&mut self) {
        for (key, role, contributor) in self.payable_debts().collect::<Vec<_>>() {
            self.pay(key, role, contributor);
        }
    }

    pub(crate) fn payable_debts(
        &self,
    ) -> impl Iterator<Item = (ProtocolKey, ContributorRole, Name)> {
        let may_pay = self.jobs.is_connected && self.expect_registry_grant().is_ok();
        let funds = self
            .registry
            .protocols
            .iter()
            .filter(move |(_, it)| may_pay && !it.pays_by_hand && it.fund.amount > 0);
        funds.flat_map(|(key, protocol)| {
            let payable = protocol
                .debts
                .iter()
                .filter(|(_, debt)| debt.due.units() > 0);
            payable.map(|(to, _)| (*key, to.role, to.contributor))
        })
    }

    /// Records and pays the metered time of a job that has ended.
    pub fn settle_work(&mut self, job: u64, epoch_us: u64) -> Applied {
        if !self.jobs.metered.keys().any(|of| of.job == job) {
            return self.unchanged(Ok(()));
        }
        self.advance_time(epoch_us);
        self.flush_metered(|of| of.job == job);
        self.pay_debts();
        self.finish(LedgerInput::WorkEnded(job))
    }

    /// Records metered time. Nothing is recorded until a registry is connected.
    pub(crate) fn flush_metered(&mut self, is_due: impl Fn(&Metered) -> bool) {
        if !self.jobs.is_connected {
            return;
        }

        let (due, kept) = std::mem::take(&mut self.jobs.metered)
            .into_iter()
            .partition(|(of, _)| is_due(of));
        self.jobs.metered = kept;
        for (of, time) in due {
            let row = ContributionKey::new(of.role, of.contributor, of.protocol.researcher);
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

    /// Records a worker's metered time as a row. A row's time is also its key. If that key is
    /// taken, the row gets the next free one; the worker is still credited with `time`.
    fn record_job(&mut self, of: Metered, time: u64) -> Result<()> {
        let worker = of.contributor;
        let researcher = of.protocol.researcher;
        let key = (time..=TIME_MAX)
            .find(|key| !self.jobs.shards.has(worker, *key))
            .unwrap_or(TIME_MAX);
        self.add_job(
            JobRow {
                worker,
                time: key,
                researcher,
            },
            of,
            time,
        )
    }
}
