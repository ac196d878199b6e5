//! What chunks have held and used, the budgets that limit it, and the projects that it is charged
//! to.

use std::collections::BTreeSet;

use crate::AccountId;
use crate::status::numbered;

/// Microseconds in an hour.
pub const HOUR_US: u64 = 3_600_000_000;
/// Microseconds in a day. Days begin at midnight UTC, and are numbered from 1970.
pub const DAY_US: u64 = 24 * HOUR_US;
/// The longest `--grace` of a paid job, in milliseconds. The fund must still cover it when a run is
/// told to stop.
pub const PAID_GRACE_MS_MAX: u64 = 30_000;

/// The sum over some runs, whatever their outcome. A run holds its resources from its start to its
/// end.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct MeteredUse {
    /// The CPUs that they count as (`WorkerKind::billed_cpus`), multiplied by microseconds.
    #[bilrost(1)]
    pub cpus_held_us: u64,
    /// Their user and system time, in microseconds.
    #[bilrost(2)]
    pub cpu_used_us: u64,
    /// The memory that they held, in MiB multiplied by milliseconds.
    #[bilrost(3)]
    pub memory_held_mib_ms: u64,
    /// Their peak memory, in the same unit.
    #[bilrost(4)]
    pub memory_used_mib_ms: u64,
    /// The GPUs that they held, multiplied by microseconds.
    #[bilrost(5)]
    pub gpus_held_us: u64,
    /// Number of chunks that have finished.
    #[bilrost(6)]
    pub finished: u64,
    /// What a fund pays for them, in billionths of a ZIG. Funds in other tokens are not counted.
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

    /// What counts against a budget, in microseconds.
    pub fn of(&self, unit: BudgetUnit) -> u64 {
        match unit {
            BudgetUnit::Cpu => self.cpus_held_us,
            BudgetUnit::Gpu => self.gpus_held_us,
        }
    }
}

numbered!(
    /// What the rows of a usage report stand for.
    UsageGroup: u8 { User = 0 "user", Project = 1 "project", Node = 2 "node", Day = 3 "day" }
);

numbered!(
    /// What a budget counts.
    BudgetUnit: u8 { Cpu = 0 "cpu-hours", Gpu = 1 "gpu-hours" }
);

numbered!(
    /// The time after which a budget starts again: a day, a week from Monday, a month or a year of the calendar, in UTC.
    BudgetPeriod: u8 { Day = 0 "day", Week = 1 "week", Month = 2 "month", Year = 3 "year" }
);

/// A row of a usage report.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct UsageRecord {
    /// The user, project or node, the day as `2026-12-27`, or a month that is no longer kept by
    /// days as `2026-09`. Empty for work without a project, and for nodes that are not counted by
    /// name.
    #[bilrost(1)]
    pub name: String,
    /// The owner of a node; `None` for the cluster's nodes, and in other reports.
    #[bilrost(2)]
    pub owner: Option<AccountId>,
    #[bilrost(3)]
    pub used: MeteredUse,
}

/// The most that an account or a project may hold in each period.
#[derive(Clone, Copy, PartialEq, Eq, Debug, bilrost::Message)]
pub struct Budget {
    /// In microseconds of its unit.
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
    /// What was held in the current period, in microseconds of the unit.
    #[bilrost(4)]
    pub used_us: u64,
}

impl BudgetRecord {
    pub fn left_us(&self) -> u64 {
        self.budget.limit_us.saturating_sub(self.used_us)
    }

    /// True if at least this many percent of it are used.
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
    /// The others who may charge it.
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
    /// Creates it with this owner.
    #[bilrost(1)]
    Create(AccountId),
    #[bilrost(2)]
    AddMember(AccountId),
    #[bilrost(3)]
    RemoveMember(AccountId),
}
