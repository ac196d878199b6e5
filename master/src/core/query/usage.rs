//! The resources that running chunks hold and use according to their workers' heartbeats, and the
//! usage that the meter has recorded.

use std::collections::BTreeMap;

use wire::query::{ListUsage, Page, Paging};
use wire::quota::QuotaKind;
use wire::record::{AccountRecord, AccountUse, RunLoad};
use wire::usage::{BudgetRecord, UsageRecord};
use wire::{AccountId, Resources};

use super::super::Core;
use super::super::presence::ReportedRun;
use super::super::state::{Caller, UsageKey};
use super::page::by_position;

/// Returns the total resource usage of `runs`, or `None` if no run has a measurement.
pub(super) fn load_of<'a>(runs: impl Iterator<Item = &'a ReportedRun>) -> Option<RunLoad> {
    runs.filter_map(|run| run.load).reduce(RunLoad::plus)
}

impl Core {
    pub(super) fn usage(&self, by: Caller, list: &ListUsage) -> Page<UsageRecord> {
        let account = by.account();
        let owns = |project: AccountId| {
            self.state
                .projects
                .get(project)
                .is_some_and(|project| project.owner == account)
        };
        let may_see = |key: &UsageKey| {
            by.is_operator()
                || key.account == account
                || key.node_owner == Some(account)
                || key.project.is_some_and(owns)
        };
        let is_selected =
            |key: &UsageKey| may_see(key) && list.of.is_none_or(|holder| key.is_of(holder));
        by_position(
            self.state
                .usage
                .report(list.by, list.since, is_selected)
                .into_iter(),
            list.page,
        )
    }

    pub(super) fn budgets(&self, by: Caller, paging: Paging) -> Page<BudgetRecord> {
        let is_member = |holder| {
            self.state
                .projects
                .get(holder)
                .is_some_and(|project| project.has(by.account()))
        };
        let may_see = |it: &&BudgetRecord| {
            by.is_operator() || it.holder == by.account() || is_member(it.holder)
        };
        by_position(self.state.usage.budgets().filter(may_see).copied(), paging)
    }

    /// The resources that each account's running chunks hold, with CPUs as they are billed.
    pub(super) fn held_by_accounts(&self) -> BTreeMap<AccountId, Resources> {
        let mut held = BTreeMap::<AccountId, Resources>::new();
        let mut kinds = BTreeMap::new();
        for job in self
            .presence
            .running_jobs()
            .filter_map(|job| self.state.jobs.get(&job))
        {
            let running = self.presence.running_count(job).min(job.counts().waiting);
            let shape = job.shape();
            let runs = self.presence.runs_in(job.job, job.range());
            for run in runs.take((running * job.width()) as usize) {
                let mut resources = shape.resources();
                if let Some(worker) = self.state.nodes.get(&run.worker) {
                    let kind = kinds
                        .entry(run.worker)
                        .or_insert_with(|| job::WorkerKind::of_node(worker));
                    resources.cpus_milli = shape.billed_cpus_on(kind);
                }
                if shape.requirements.is_preemptible {
                    // A preemptible chunk counts towards pools, but not towards quotas.
                    resources.cpus_milli = 0;
                    resources.gpus_milli = 0;
                }
                held.entry(job.owner).or_default().add(&resources, 1);
            }
        }
        held
    }

    /// Adds an account's quotas and its usage of each quota.
    pub(super) fn with_uses(
        &self,
        record: AccountRecord,
        held: &BTreeMap<AccountId, Resources>,
    ) -> AccountRecord {
        let account = record.account;
        let Resources {
            cpus_milli,
            gpus_milli,
            ..
        } = held.get(&account).cloned().unwrap_or_default();
        let use_of = |kind: QuotaKind| {
            let used = match kind {
                QuotaKind::Cpus => Some(cpus_milli),
                QuotaKind::Gpus => Some(gpus_milli),
                QuotaKind::Weight
                | QuotaKind::Stored
                | QuotaKind::Jobs
                | QuotaKind::Time
                | QuotaKind::State => self.state.used(account, kind),
            };
            AccountUse {
                kind,
                used,
                limit: self.state.quotas.limit(account, kind),
            }
        };

        AccountRecord {
            uses: QuotaKind::ALL.iter().copied().map(use_of).collect(),
            ..record
        }
    }

    /// The pools of the cluster: the size of each, and the amount that running chunks hold.
    pub(super) fn pools(&self) -> BTreeMap<String, (u64, u64)> {
        let pools = &self.state.quotas.pools;
        let held = if pools.is_empty() {
            BTreeMap::new()
        } else {
            self.held_by_accounts()
        };
        let held_of = |name: &String| held.values().filter_map(|held| held.named.get(name)).sum();
        pools
            .iter()
            .map(|(name, size)| (name.clone(), (*size, held_of(name))))
            .collect()
    }
}
