//! `zg budget list`.

use std::collections::BTreeSet;

use clap::Args;
use client::admin::usage::{hours, hours_text};
use client::{Connection, json};
use serde_json::Value;
use terminal::context::{CommandResult, Context};
use terminal::output::Output;
use wire::AccountId;
use wire::query::ListBudgets;
use wire::usage::BudgetRecord;

use crate::ui::ids;

/// List budgets and their remaining amounts
#[derive(Args)]
pub struct ListCommand;

impl ListCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        print_budgets(&mut context.connect()?, &context.output, None)
    }
}

/// Prints the budgets of an account or a project, or all.
pub fn print_budgets(
    connection: &mut Connection,
    output: &Output,
    name: Option<AccountId>,
) -> CommandResult {
    let mut budgets = connection.list(ListBudgets::default())?;
    budgets.retain(|record| name.is_none_or(|name| record.holder == name));
    output.value(
        "budgets",
        budgets.iter().map(json::budget).map(Value::from).collect(),
        || match name {
            None if output.is_quiet() => {
                let holders = budgets.iter().map(|record| record.holder.to_string());
                ids::lines(holders.collect::<BTreeSet<_>>())
            }
            _ if !budgets.is_empty() => budget_table(output, &budgets),
            Some(name) => format!("{name} has no budget"),
            None => "no budgets".into(),
        },
    );
    Ok(0)
}

pub fn budget_table(output: &Output, budgets: &[BudgetRecord]) -> String {
    let line = |record: &BudgetRecord| {
        let limit = record.budget.limit_us;
        let used = record.used_us;
        let [limit, used, left] =
            [limit, used, limit.saturating_sub(used)].map(|time| hours_text(hours(time)));
        vec![
            record.holder.to_string(),
            limit,
            record.unit.to_string(),
            record.budget.period.to_string(),
            used,
            left,
        ]
    };
    output.table(
        &["BUDGET OF", ">LIMIT", "UNIT", "PER", ">USED", ">LEFT"],
        &budgets.iter().map(line).collect::<Vec<_>>(),
    )
}
