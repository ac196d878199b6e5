//! The table of usage, and the budgets that are checked against it.
//!
//! The table has a row for each day, account, project and node. Old days are folded into months, so
//! that it stays small.

use std::collections::{BTreeMap, BTreeSet};

use chrono::{Datelike, NaiveDate};
use wire::event::LogEvent;
use wire::usage::{
    Budget, BudgetPeriod, BudgetRecord, BudgetUnit, DAY_US, MeteredUse, UsageGroup, UsageRecord,
};
use wire::{AccountId, WallTime};

use super::{AcceptedJob, AppliedEntry, Changed, RequestOutcome, State};

/// Number of days that are kept individually. A month is folded when all its days are older than
/// this.
const DAYS_KEPT: u32 = 62;
/// Number of rows at which the cluster's nodes are no longer counted by name.
const NAMED_ROWS_MAX: usize = 100_000;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, bilrost::Message)]
pub struct UsageKey {
    /// The day, counted from 1970. Before `UsageTable::folded_until`, the first day of a month
    /// stands for the whole month.
    #[bilrost(1)]
    pub day: u32,
    #[bilrost(2)]
    pub account: AccountId,
    #[bilrost(3)]
    pub project: Option<AccountId>,
    /// The account that owns the node; `None` = the cluster.
    #[bilrost(4)]
    pub node_owner: Option<AccountId>,
    /// The node's name; empty = several nodes.
    #[bilrost(5)]
    pub node: String,
}

#[derive(Clone, PartialEq, Debug, Default, bilrost::Message)]
pub struct UsageTable {
    #[bilrost(1)]
    rows: BTreeMap<UsageKey, MeteredUse>,
    /// The day of the newest entry of the log.
    #[bilrost(2)]
    pub day: u32,
    /// The first day that is not folded into its month.
    #[bilrost(3)]
    folded_until: u32,
    /// Invariant: `used_us` is the sum of the holder's rows in the current period.
    #[bilrost(4)]
    budgets: BTreeMap<BudgetKey, BudgetRecord>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, bilrost::Message)]
pub(super) struct BudgetKey {
    /// The account or project that the budget belongs to.
    #[bilrost(0)]
    pub holder: AccountId,
    #[bilrost(1)]
    pub unit: BudgetUnit,
}

impl BudgetKey {
    fn new(holder: AccountId, unit: BudgetUnit) -> Self {
        Self { holder, unit }
    }
}

/// The day that contains this time. The calendar ends in the year 9999.
pub fn day_of(time: WallTime) -> u32 {
    (time.0 / DAY_US).min(2_932_896) as u32
}

fn date_of(day: u32) -> NaiveDate {
    NaiveDate::from_epoch_days(day.min(day_of(WallTime(u64::MAX))) as i32)
        .expect("it is before the year 10000")
}

/// The first day of the period that contains `day`.
fn first_day(period: BudgetPeriod, day: u32) -> u32 {
    let date = date_of(day);
    day.saturating_sub(match period {
        BudgetPeriod::Day => 0,
        BudgetPeriod::Week => date.weekday().num_days_from_monday(),
        BudgetPeriod::Month => date.day0(),
        BudgetPeriod::Year => date.ordinal0(),
    })
}

impl UsageKey {
    /// True if the budgets of this account or project count the row.
    pub fn is_of(&self, holder: AccountId) -> bool {
        self.account == holder || self.project == Some(holder)
    }

    /// The key without the node's name, unless the node belongs to another account.
    fn unnamed(self) -> Self {
        let is_foreign = self.node_owner.is_some_and(|owner| owner != self.account);
        if is_foreign {
            self
        } else {
            Self {
                node: String::new(),
                ..self
            }
        }
    }
}

impl UsageTable {
    /// Adds to a row of today. Returns true if this uses up a budget.
    pub(super) fn add(&mut self, key: UsageKey, used: &MeteredUse) -> bool {
        let mut has_run_out = false;
        for holder in [key.account].into_iter().chain(key.project) {
            for unit in BudgetUnit::ALL {
                let Some(record) = self.budgets.get_mut(&BudgetKey::new(holder, *unit)) else {
                    continue;
                };
                let was_used_up = record.is_used_up();
                record.used_us = record.used_us.saturating_add(used.of(*unit));
                has_run_out |= record.is_used_up() && !was_used_up;
            }
        }

        let is_full = self.rows.len() >= NAMED_ROWS_MAX && !self.rows.contains_key(&key);
        self.rows
            .entry(if is_full { key.unnamed() } else { key })
            .or_default()
            .add(used);
        has_run_out
    }

    /// Begins a new day: folds old months, and starts the budgets whose period is over.
    fn begin(&mut self, day: u32) {
        self.day = day;
        let folded_until = first_day(BudgetPeriod::Month, day.saturating_sub(DAYS_KEPT));
        if folded_until > self.folded_until {
            self.folded_until = folded_until;
            for (key, used) in self
                .rows
                .extract_if(.., |key, _| key.day < folded_until)
                .collect::<Vec<_>>()
            {
                let month = UsageKey {
                    day: first_day(BudgetPeriod::Month, key.day),
                    ..key.unnamed()
                };
                self.rows.entry(month).or_default().add(&used);
            }
        }

        self.budgets = self.recounted();
    }

    /// The budgets, with their usage recomputed from the rows.
    fn recounted(&self) -> BTreeMap<BudgetKey, BudgetRecord> {
        let mut budgets = self.budgets.clone();
        for record in budgets.values_mut() {
            record.used_us = 0;
        }
        let first_days: BTreeMap<_, _> = BudgetPeriod::ALL
            .iter()
            .map(|it| (*it, first_day(*it, self.day)))
            .collect();

        for (key, used) in self.rows.iter().filter(|_| !self.budgets.is_empty()) {
            for holder in [key.account].into_iter().chain(key.project) {
                for unit in BudgetUnit::ALL {
                    let Some(record) = budgets.get_mut(&BudgetKey::new(holder, *unit)) else {
                        continue;
                    };
                    if key.day >= first_days[&record.budget.period] {
                        record.used_us = record.used_us.saturating_add(used.of(*unit));
                    }
                }
            }
        }
        budgets
    }

    pub fn budgets(&self) -> impl Iterator<Item = &BudgetRecord> {
        self.budgets.values()
    }

    pub(super) fn remove_budgets(&mut self, holder: AccountId) {
        self.budgets.retain(|key, _| key.holder != holder);
    }

    pub fn budget(&self, holder: AccountId, unit: BudgetUnit) -> Option<BudgetRecord> {
        self.budgets.get(&BudgetKey::new(holder, unit)).copied()
    }

    /// Returns a budget of the job that is used up, if any.
    pub fn obstacle(&self, job: &AcceptedJob) -> Option<BudgetRecord> {
        self.budgets_of(job).find(BudgetRecord::is_used_up)
    }

    /// The budgets that limit a job. Reserved containers are paid in advance, so they have none.
    pub fn budgets_of(&self, job: &AcceptedJob) -> impl Iterator<Item = BudgetRecord> {
        let holders = [job.owner]
            .into_iter()
            .chain(job.project)
            .filter(|_| job.settings.port.is_none());
        let has_gpus = job.settings.shape.requirements.gpus_milli > 0;
        let units = BudgetUnit::ALL
            .iter()
            .filter(move |unit| **unit == BudgetUnit::Cpu || has_gpus);
        holders.flat_map(move |holder| {
            units
                .clone()
                .filter_map(move |unit| self.budget(holder, *unit))
        })
    }

    /// Sums the selected rows from the day `since` on.
    pub fn report(
        &self,
        by: UsageGroup,
        since: u32,
        is_selected: impl Fn(&UsageKey) -> bool,
    ) -> Vec<UsageRecord> {
        let since = if since < self.folded_until {
            first_day(BudgetPeriod::Month, since)
        } else {
            since
        };

        let mut sums = BTreeMap::<(String, Option<AccountId>), MeteredUse>::new();
        for (key, used) in self
            .rows
            .iter()
            .filter(|(key, _)| key.day >= since && is_selected(key))
        {
            let name = match by {
                UsageGroup::User => key
                    .account
                    .name()
                    .unwrap_or(ledger::OPERATOR_ACCOUNT)
                    .to_owned(),
                UsageGroup::Project => key
                    .project
                    .map(|project| project.to_string())
                    .unwrap_or_default(),
                UsageGroup::Node => key.node.clone(),
                UsageGroup::Day if key.day < self.folded_until => {
                    date_of(key.day).to_string()[..7].to_owned()
                }
                UsageGroup::Day => date_of(key.day).to_string(),
            };
            sums.entry((name, key.node_owner.filter(|_| by == UsageGroup::Node)))
                .or_default()
                .add(used);
        }

        sums.into_iter()
            .map(|((name, owner), used)| UsageRecord { name, owner, used })
            .collect()
    }

    pub(super) fn check_invariants(&self) {
        assert_eq!(
            self.budgets,
            self.recounted(),
            "budgets count the same table that is shown"
        );
    }
}

impl State {
    /// Begins a new day when the log's stamp has reached it.
    pub(super) fn follow_calendar(&mut self, applied: &mut AppliedEntry<'_>) {
        self.meter.expire(self.stamp);
        if day_of(self.stamp) > self.usage.day {
            self.usage.begin(day_of(self.stamp));
            self.hold_over_budget(applied);
        }
    }

    pub(super) fn set_budget(
        &mut self,
        holder: AccountId,
        unit: BudgetUnit,
        budget: Option<Budget>,
        applied: &mut AppliedEntry<'_>,
    ) -> Changed {
        if !self.directory.has(holder) && self.projects.get(holder).is_none() {
            let detail =
                format!("no account or project {holder}: see zg user list and zg project list");
            return Err(RequestOutcome::refused(detail));
        }

        let before = match budget {
            Some(budget) => self.usage.budgets.insert(
                BudgetKey::new(holder, unit),
                BudgetRecord {
                    holder,
                    unit,
                    budget,
                    used_us: 0,
                },
            ),
            None => self.usage.budgets.remove(&BudgetKey::new(holder, unit)),
        };

        self.usage.budgets = self.usage.recounted();
        self.hold_over_budget(applied);
        Ok(u64::from(before.map(|record| record.budget) != budget))
    }

    /// Holds the live jobs that have an exhausted budget, and releases the others.
    pub(super) fn hold_over_budget(&mut self, applied: &mut AppliedEntry<'_>) {
        let is_outdated =
            |job: &&AcceptedJob| job.is_over_budget != self.usage.obstacle(job).is_some();
        let outdated: BTreeSet<_> = self
            .jobs_live
            .iter()
            .map(|job| &self.jobs[job])
            .filter(is_outdated)
            .map(|it| it.job)
            .collect();

        for id in outdated {
            let job = self.jobs.get_mut(&id).expect("listed above");
            job.is_over_budget = !job.is_over_budget;
            applied.events.push(LogEvent::JobChanged {
                job: id,
                control: job.dispatch_control(),
            });
        }
    }
}
