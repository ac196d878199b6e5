//! `zg budget remove`.

use clap::Args;
use terminal::context::{CommandResult, Context};
use wire::AccountId;
use wire::usage::BudgetUnit;

use super::list::print_budgets;
use crate::ui::words::one_of;

/// Remove the budgets of an account or a project
#[derive(Args)]
pub struct RemoveCommand {
    /// An account or a project
    #[arg(value_parser = AccountId::from_project)]
    name: AccountId,
    /// Remove only the budget in this unit
    #[arg(value_parser = one_of(BudgetUnit::ALL, BudgetUnit::word))]
    unit: Option<BudgetUnit>,
}

impl RemoveCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let connection = &mut context.connect()?;
        let output = &context.output;
        let Self { name, unit } = self;

        for known in BudgetUnit::ALL
            .iter()
            .filter(|known| unit.is_none_or(|unit| unit == **known))
        {
            connection.set_budget(name, *known, None)?;
        }
        print_budgets(connection, output, Some(name))
    }
}
