//! `zg usage`: resource usage and its cost.

use clap::Args;
use client::admin::usage::{DAYS_DEFAULT, cost_text, efficiency, hours, hours_text};
use client::escape::printable;
use client::json;
use client::quantity::parse_duration_ms;
use client::report::Failure;
use serde_json::{Value, json};
use terminal::context::{CommandResult, Context};
use terminal::output::Output;
use wire::AccountId;
use wire::query::ListBudgets;
use wire::usage::{DAY_US, MeteredUse, UsageGroup, UsageRecord};

use super::budget::list::budget_table;
use super::ledger::statement::{amounts, items, read_statement};
use crate::ui::words::{one_of, paragraphs};

/// Show the resource usage and cost of jobs
///
/// A run reserves its CPUs, memory and GPUs from start to end, regardless of its outcome. Operators
/// see all usage. Other users see their own jobs, the projects that they own, and the work done on
/// their own nodes.
#[derive(Args)]
pub struct UsageCommand {
    /// Show only the jobs of this account or project
    #[arg(value_parser = parse_holder)]
    name: Option<AccountId>,
    /// How to group the rows
    #[arg(long, default_value = "user", value_parser = one_of(UsageGroup::ALL, UsageGroup::word))]
    by: UsageGroup,
    /// Number of days to include, up to today, e.g. 7d; days begin at midnight UTC [default: 30d]
    #[arg(long, value_name = "DAYS", value_parser = parse_days)]
    since: Option<u32>,
}

impl UsageCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let mut connection = context.connect()?;
        let output = &context.output;
        let days = self.since.unwrap_or(DAYS_DEFAULT);
        let account = connection.own_account()?;
        let of = match self.name {
            Some(name) if name != account => Some(connection.full_project_name(name)?),
            own_or_all => own_or_all,
        };

        let rows = connection.usage(self.by, days, of)?;
        let mut budgets = connection.list(ListBudgets::default())?;
        budgets.retain(|record| of.is_none_or(|name| record.holder == name));
        let money = read_statement(&mut connection, account).ok();

        let value = json!({
            "by": self.by.word(),
            "days": days,
            "usage": rows.iter().map(json::usage_row).map(Value::from).collect::<Value>(),
            "budgets": budgets.iter().map(json::budget).map(Value::from).collect::<Value>(),
            "statement": money,
        });
        output.object(value, || {
            let table = if rows.is_empty() {
                match of {
                    Some(name) => {
                        format!("no usage of {name} in the last {days} days is visible to you. See: zg usage")
                    }
                    None => format!("nothing has run in the last {days} days"),
                }
            } else {
                usage_table(output, self.by, &rows)
            };
            let budgets = (!budgets.is_empty()).then(|| budget_table(output, &budgets));
            paragraphs([Some(table), budgets, money.as_ref().and_then(money_line)])
        });
        Ok(0)
    }
}

fn parse_holder(text: &str) -> Result<AccountId, wire::ProjectNameError> {
    AccountId::from_display(text).or_else(|_| AccountId::from_project(text))
}

fn parse_days(text: &str) -> Result<u32, Failure> {
    let time_us = parse_duration_ms(text)?.saturating_mul(1_000);
    let days = u32::try_from(time_us / DAY_US)
        .ok()
        .filter(|days| *days > 0 && time_us.is_multiple_of(DAY_US));
    days.ok_or_else(|| {
        Failure::usage("usage is recorded per day: give whole days, such as 1d or 30d")
    })
}

fn usage_table(output: &Output, by: UsageGroup, rows: &[UsageRecord]) -> String {
    let mut total = MeteredUse::default();
    for row in rows {
        total.add(&row.used);
    }
    let has_gpus = total.gpus_held_us > 0;
    let has_cost = total.cost_nanos > 0;

    let group = by.word().to_uppercase();
    let columns = [
        (group.as_str(), true),
        ("OWNER", by == UsageGroup::Node),
        (">CPU-HOURS", true),
        (">CPU USED", true),
        (">GIB-HOURS", true),
        (">MEMORY USED", true),
        (">GPU-HOURS", has_gpus),
        (">FINISHED", true),
        (">COST", has_cost),
        (">PER CHUNK", has_cost),
    ];

    let cells = |name: String, owner: String, used: &MeteredUse| {
        let percent =
            |part: Option<f64>| part.map_or("-".into(), |part| format!("{:.0} %", 100.0 * part));
        let all = [
            name,
            owner,
            hours_text(hours(used.cpus_held_us)),
            percent(efficiency(used.cpu_used_us, used.cpus_held_us)),
            hours_text(json::usage(used).memory_gib_hours),
            percent(efficiency(used.memory_used_mib_ms, used.memory_held_mib_ms)),
            hours_text(hours(used.gpus_held_us)),
            used.finished.to_string(),
            cost_text(used.cost_nanos),
            used.cost_nanos
                .checked_div(used.finished)
                .map_or("-".into(), cost_text),
        ];
        all.into_iter()
            .zip(columns)
            .filter(|(_, (_, is_shown))| *is_shown)
            .map(|(cell, _)| cell)
            .collect()
    };

    let unnamed = if by == UsageGroup::Node {
        "(several)"
    } else {
        "(none)"
    };
    let mut lines: Vec<Vec<String>> = Vec::new();
    for UsageRecord { name, owner, used } in rows {
        let name = if name.is_empty() {
            unnamed.into()
        } else {
            printable(name.as_bytes())
        };
        lines.push(cells(
            name,
            owner.map_or("cluster".into(), |owner| owner.to_string()),
            used,
        ));
    }
    if rows.len() > 1 {
        lines.push(cells("(total)".into(), String::new(), &total));
    }

    let headers: Vec<&str> = columns
        .iter()
        .filter(|(_, is_shown)| *is_shown)
        .map(|(header, _)| *header)
        .collect();
    output.table(&headers, &lines)
}

/// Summarizes a statement in one line. Returns `None` if no money has moved.
fn money_line(statement: &Value) -> Option<String> {
    let spent = amounts(statement, "spent_total");
    let earned = amounts(statement, "earned_total");
    let line =
        format!("In total, you have spent {spent} and earned {earned}. See: zg ledger statement");
    (!items(statement, "spent_total").is_empty()).then_some(line)
}
