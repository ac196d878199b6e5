//! `zg budget set`.

use clap::Args;
use client::report::Failure;
use terminal::context::{CommandResult, Context};
use wire::AccountId;
use wire::usage::{Budget, BudgetPeriod, BudgetUnit, HOUR_US};

use super::list::print_budgets;
use crate::ui::words::one_of;

/// Set the budget of an account or a project
///
/// When the budget is used up, new chunks wait, and running chunks are stopped soon afterwards.
#[derive(Args)]
#[command(after_help = "Example:\n  zg budget set ann 1000 cpu-hours --per month")]
pub struct SetCommand {
    /// An account or a project
    #[arg(value_parser = AccountId::from_project)]
    name: AccountId,
    /// Number of hours
    #[arg(value_parser = parse_hours)]
    amount: u64,
    /// Unit of the budget
    #[arg(default_value = "cpu-hours", value_parser = one_of(BudgetUnit::ALL, BudgetUnit::word))]
    unit: BudgetUnit,
    /// Calendar period, in UTC, after which the budget resets
    #[arg(long, default_value = "month", value_parser = one_of(BudgetPeriod::ALL, BudgetPeriod::word))]
    per: BudgetPeriod,
}

impl SetCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let connection = &mut context.connect()?;
        let output = &context.output;
        let Self {
            name,
            amount,
            unit,
            per,
        } = self;

        connection.set_budget(
            name,
            unit,
            Some(Budget {
                limit_us: amount,
                period: per,
            }),
        )?;
        print_budgets(connection, output, Some(name))
    }
}

/// Parses hours to microseconds.
fn parse_hours(text: &str) -> Result<u64, Failure> {
    let hours = text
        .parse::<f64>()
        .ok()
        .filter(|hours| (0.0..=1e9).contains(hours))
        .ok_or_else(|| Failure::usage("give a number of hours, such as 1000 or 0.5"))?;
    Ok((hours * HOUR_US as f64).round() as u64)
}
