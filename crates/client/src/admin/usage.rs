//! Usage, budgets and projects.

use ledger::Name;
use serde_json::Value;
use wire::AccountId;
use wire::change::AccessChange;
use wire::query::{ListProjects, ListUsage, Paging};
use wire::record::JobRecord;
use wire::usage::{
    Budget, BudgetUnit, DAY_US, HOUR_US, MeteredUse, ProjectRecord, ProjectStep, UsageGroup,
    UsageRecord,
};

use crate::{ClientError, Connection, JobDraft, Submitted};

/// The default number of days in a report.
pub const DAYS_DEFAULT: u32 = 30;

impl Connection {
    /// Returns the usage of the last `days` days, including today. `of` selects an account or a
    /// project.
    pub fn usage(
        &mut self,
        by: UsageGroup,
        days: u32,
        of: Option<AccountId>,
    ) -> Result<Vec<UsageRecord>, ClientError> {
        let since = ((self.clock().wall().0 / DAY_US) as u32 + 1).saturating_sub(days);
        self.list(ListUsage {
            by,
            since,
            of,
            page: Paging::default(),
        })
    }

    /// Sets or removes a budget. Returns false if nothing changed.
    pub fn set_budget(
        &mut self,
        holder: AccountId,
        unit: BudgetUnit,
        budget: Option<Budget>,
    ) -> Result<bool, ClientError> {
        self.change_access(&AccessChange::SetBudget {
            holder,
            unit,
            budget,
        })
    }

    /// Returns the first `budget_warning` of the jobs that were just submitted. The jobs are
    /// already accepted, so a failed query is not an error.
    pub fn budget_warning_for(
        &mut self,
        submitted: Submitted,
        drafts: &[JobDraft],
    ) -> Option<String> {
        if drafts
            .iter()
            .all(|draft| draft.spec.limits.time_limit_ms.is_none())
        {
            return None;
        }

        let record = self.job_by_id(submitted.job).ok()?;
        self.jobs_in(&record).ok()?.iter().find_map(budget_warning)
    }

    /// Changes a project. Returns false if nothing changed.
    pub fn change_project(
        &mut self,
        name: AccountId,
        step: ProjectStep,
    ) -> Result<bool, ClientError> {
        self.change_access(&AccessChange::ChangeProject { name, step })
    }

    /// Returns the full name of the project that `name` refers to. A plain name refers to the
    /// cluster's project, or else to a project that this account created. Membership is ignored,
    /// because anybody can add anybody as a member. If there is no such project, `name` is
    /// returned.
    pub fn full_project_name(&mut self, name: AccountId) -> Result<AccountId, ClientError> {
        let projects = self.list(ListProjects::default())?;
        let exists = |name: &AccountId| projects.iter().any(|project| project.name == *name);
        if exists(&name) {
            return Ok(name);
        }

        let own = self.own_account()?.project(name).ok();
        Ok(own.filter(exists).unwrap_or(name))
    }

    /// Finds a project by its full name.
    pub fn project(&mut self, name: AccountId) -> Result<Option<ProjectRecord>, ClientError> {
        Ok(self
            .list(ListProjects::default())?
            .into_iter()
            .find(|project| project.name == name))
    }

    /// The ledger's view of the protocol that is the fund of a project. `None` if there is no such
    /// project or fund.
    pub fn fund_of(&mut self, name: AccountId) -> Result<Option<Value>, ClientError> {
        let Some(project) = self.project(name)? else {
            return Ok(None);
        };
        match self.view(&format!(
            "protocols/{}/{}",
            name_in_ledger(project.owner),
            Name::of(name)
        )) {
            Ok(view) => Ok(Some(view.body)),
            // The second error means that the cluster has no ledger.
            Err(
                ClientError::Ledger(_)
                | ClientError::Refused {
                    code: wire::ErrorCode::InvalidRequest,
                    ..
                },
            ) => Ok(None),
            Err(error) => Err(error),
        }
    }
}

/// Returns a warning if a single chunk could exceed the remaining budget within its time limit.
pub fn budget_warning(job: &JobRecord) -> Option<String> {
    let record = job.short_budget?;
    Some(format!(
        "warning: the budget of {} has {} {} left, less than one chunk of job {} can use within \
         its time limit. It may wait or be stopped",
        record.holder,
        hours_text(hours(record.left_us())),
        record.unit,
        job.number
    ))
}

/// The name under which an account of the cluster signs.
pub fn name_in_ledger(account: AccountId) -> Name {
    if account.is_first() {
        ledger::OPERATOR_ACCOUNT.parse().expect("a valid name")
    } else {
        Name::of(account)
    }
}

pub fn hours(microseconds: u64) -> f64 {
    microseconds as f64 / HOUR_US as f64
}

/// Formats hours with three significant digits, or as a whole number.
pub fn hours_text(hours: f64) -> String {
    if hours == 0.0 {
        return "0".into();
    }
    let decimals = (2 - hours.log10().floor() as i32).clamp(0, 6) as usize;
    format!("{hours:.decimals$}")
}

/// The fraction of the reserved resources that was used; `None` if nothing was reserved.
pub fn efficiency(used: u64, held: u64) -> Option<f64> {
    (held > 0).then(|| used as f64 / held as f64)
}

/// A one-line summary of the resources that runs reserved and used. `None` if nothing has run.
pub fn summary(used: &MeteredUse) -> Option<String> {
    let percent = |part: Option<f64>| format!("{:.0} %", 100.0 * part.unwrap_or(0.0));
    let cpu = percent(Some(efficiency(used.cpu_used_us, used.cpus_held_us)?));
    let memory = percent(efficiency(used.memory_used_mib_ms, used.memory_held_mib_ms));
    let gpus = if used.gpus_held_us > 0 {
        format!(", {} gpu-hours", hours_text(hours(used.gpus_held_us)))
    } else {
        String::new()
    };
    Some(format!(
        "{} cpu-hours{gpus}; used {cpu} of the CPUs and {memory} of the memory",
        hours_text(hours(used.cpus_held_us))
    ))
}

/// Formats billionths of a ZIG with the ledger's four decimals, or with more if the amount would
/// otherwise round to zero.
pub fn cost_text(nanos: u64) -> String {
    let decimals = if (1..1_000_000).contains(&nanos) {
        7
    } else {
        4
    };
    let fraction = format!("{:09}", nanos % 1_000_000_000);
    format!("{}.{} ZIG", nanos / 1_000_000_000, &fraction[..decimals])
}

/// Names the jobs that use the most disk space. Also returns the number of the largest.
pub fn largest_jobs(mut jobs: Vec<JobRecord>) -> Option<(String, u64)> {
    const NAMED_MAX: usize = 3;

    jobs.retain(|job| job.stored > Some(0));
    jobs.sort_by_key(|job| std::cmp::Reverse(job.stored));
    let names = jobs.iter().take(NAMED_MAX).map(|job| {
        let size = crate::quantity::size_text(job.stored.unwrap_or(0));
        format!("job {} of {} ({size})", job.number, job.owner)
    });
    Some((Vec::from_iter(names).join(", "), jobs.first()?.number))
}
