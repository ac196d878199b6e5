//! The resource usage of chunks, the budgets that limit it, and the projects that it is charged to.

use std::collections::BTreeSet;

use crate::AccountId;
use crate::encoding::numbered;

/// Microseconds in an hour.
pub const HOUR_US: u64 = 3_600_000_000;
/// Microseconds in a day. Days begin at midnight UTC, and are numbered from 1970.
pub const DAY_US: u64 = 24 * HOUR_US;
/// The longest grace period of a paid job, in milliseconds. The fund must still cover this time
/// when a run is stopped.
pub const PAID_GRACE_MS_MAX: u64 = 30_000;

/// The total usage of a set of runs, whatever their outcome. A run holds its resources from its
/// start to its end.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct MeteredUse {
    /// The CPUs that the runs are billed for (`job::WorkerKind::billed_cpus`), multiplied by
    /// microseconds.
    #[bilrost(1)]
    pub cpus_held_us: u64,
    /// The user and system time of the runs, in microseconds.
    #[bilrost(2)]
    pub cpu_used_us: u64,
    /// The memory that the runs held, in MiB multiplied by milliseconds.
    #[bilrost(3)]
    pub memory_held_mib_ms: u64,
    /// The peak memory of the runs, in MiB multiplied by milliseconds.
    #[bilrost(4)]
    pub memory_used_mib_ms: u64,
    /// The GPUs that the runs held, multiplied by microseconds.
    #[bilrost(5)]
    pub gpus_held_us: u64,
    /// Number of chunks that have finished.
    #[bilrost(6)]
    pub finished: u64,
    /// The amount that funds pay for the runs, in billionths of a ZIG. Funds in other tokens are
    /// not counted.
    #[bilrost(7)]
    pub cost_nanos: u64,
}

impl MeteredUse {
    pub fn add(&mut self, more: &Self) {
        let sums = [
            (&mut self.cpus_held_us, more.cpus_held_us),
            (&mut self.cpu_used_us, more.cpu_used_us),
            (&mut self.memory_held_mib_ms, more.memory_held_mib_ms),
            (&mut self.memory_used_mib_ms, more.memory_used_mib_ms),
            (&mut self.gpus_held_us, more.gpus_held_us),
            (&mut self.finished, more.finished),
            (&mut self.cost_nanos, more.cost_nanos),
        ];
        for (sum, more) in sums {
            *sum = sum.saturating_add(more);
        }
    }

    /// Returns the amount that counts against a budget, in microseconds.
    pub fn of(&self, unit: BudgetUnit) -> u64 {
        match unit {
            BudgetUnit::Cpu => self.cpus_held_us,
            BudgetUnit::Gpu => self.gpus_held_us,
        }
    }
}

numbered!(
    /// How the rows of a usage report are grouped.
    UsageGroup: u8 { User = 0 "user", Project = 1 "project", Node = 2 "node", Day = 3 "day" }
);

numbered!(
    /// The unit of a budget.
    BudgetUnit: u8 { Cpu = 0 "cpu-hours", Gpu = 1 "gpu-hours" }
);

numbered!(
    /// The time after which a budget starts again: a day, a week from Monday, a month or a year of
    /// the calendar, in UTC.
    BudgetPeriod: u8 { Day = 0 "day", Week = 1 "week", Month = 2 "month", Year = 3 "year" }
);

/// A row of a usage report.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct UsageRecord {
    /// The user, project or node, the day as `2026-12-27`, or a month whose daily totals have been
    /// merged as `2026-09`. Empty for work without a project, and for nodes that are not counted by
    /// name.
    #[bilrost(1)]
    pub name: String,
    /// The owner of a node; `None` for the cluster's nodes, and in other reports.
    #[bilrost(2)]
    pub owner: Option<AccountId>,
    #[bilrost(3)]
    pub used: MeteredUse,
}

/// The maximum resource time that an account or a project may use in each period.
#[derive(Clone, Copy, PartialEq, Eq, Debug, bilrost::Message)]
pub struct Budget {
    /// The limit, in microseconds of the budget's unit.
    #[bilrost(1)]
    pub limit_us: u64,
    #[bilrost(2)]
    pub period: BudgetPeriod,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, bilrost::Message)]
pub struct BudgetRecord {
    /// An account or a project.
    #[bilrost(1)]
    pub holder: AccountId,
    #[bilrost(2)]
    pub unit: BudgetUnit,
    #[bilrost(3)]
    pub budget: Budget,
    /// The usage in the current period, in microseconds of the unit.
    #[bilrost(4)]
    pub used_us: u64,
}

impl BudgetRecord {
    pub fn left_us(&self) -> u64 {
        self.budget.limit_us.saturating_sub(self.used_us)
    }

    /// Returns true if at least `percent` percent of the budget is used.
    pub fn has_reached(&self, percent: u32) -> bool {
        u128::from(self.used_us) * 100 >= u128::from(self.budget.limit_us) * u128::from(percent)
    }

    pub fn is_used_up(&self) -> bool {
        self.used_us >= self.budget.limit_us
    }
}

/// A name that several people charge their jobs to. Projects and accounts never have the same name.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct ProjectRecord {
    #[bilrost(1)]
    pub name: AccountId,
    #[bilrost(2)]
    pub owner: AccountId,
    /// The other accounts that may charge jobs to the project.
    #[bilrost(3)]
    pub members: BTreeSet<AccountId>,
}

impl ProjectRecord {
    pub fn has(&self, account: AccountId) -> bool {
        self.owner == account || self.members.contains(&account)
    }
}

/// A change of a project.
#[derive(Clone, Copy, PartialEq, Eq, Debug, bilrost::Oneof, bilrost::Message)]
pub enum ProjectStep {
    Remove,
    /// Creates the project with this owner.
    #[bilrost(1)]
    Create(AccountId),
    #[bilrost(2)]
    AddMember(AccountId),
    #[bilrost(3)]
    RemoveMember(AccountId),
}
