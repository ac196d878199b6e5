//! `zg ledger statement`.

use clap::Args;
use client::Connection;
use client::admin::usage::name_in_ledger;
use client::report::Failure;
use serde_json::Value;
use terminal::context::{CommandResult, Context};
use wire::AccountId;

use crate::ui::json_text::{self, plain};
use crate::ui::words::paragraphs;

/// Show an account's balance, locked money, earnings and spending
#[derive(Args)]
pub struct StatementCommand {
    /// Name of the account [default: your own]
    account: Option<wire::AccountId>,
}

impl StatementCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let Self { account } = self;

        let mut connection = context.connect()?;
        let account = account.map_or_else(|| connection.own_account(), Ok)?;
        let mut statement = read_statement(&mut connection, account)?;
        name_projects(&mut connection, &mut statement)?;

        context.output.value("statement", statement.clone(), || {
            let section = |field: &str, columns: &[&str]| {
                let rows = items(&statement, field);
                (!rows.is_empty()).then(|| {
                    format!(
                        "{field}:\n{}",
                        json_text::table(&context.output, columns, rows)
                    )
                })
            };
            let head = format!(
                "{} has {}",
                plain(&statement["account"]),
                amounts(&statement, "balances")
            );
            let of_sides = ["with", ">sum", ">due"];
            paragraphs([
                Some(head),
                section("locked", &["for", ">sum"]),
                section("earned", &of_sides),
                section("spent", &of_sides),
            ])
        });
        Ok(0)
    }
}

pub fn read_statement(connection: &mut Connection, account: AccountId) -> Result<Value, Failure> {
    Ok(connection
        .view(&format!("accounts/{}/statement", name_in_ledger(account)))?
        .body)
}

/// Replaces project IDs in the list of locked money with project names, which the ledger does not
/// store.
fn name_projects(connection: &mut Connection, statement: &mut Value) -> Result<(), Failure> {
    let projects = connection.list(wire::query::ListProjects::default())?;
    for row in statement["locked"].as_array_mut().into_iter().flatten() {
        let mut names = projects.iter().map(|project| project.name);
        let funded = names.find(|name| row["for"] == format!("fund of {}", name_in_ledger(*name)));
        if let Some(name) = funded {
            row["for"] = format!("fund of {name}").into();
        }
    }
    Ok(())
}

pub fn items<'a>(statement: &'a Value, field: &str) -> &'a [Value] {
    statement[field].as_array().map_or(&[], Vec::as_slice)
}

/// The amounts in a field of a statement.
pub fn amounts(statement: &Value, field: &str) -> String {
    let amounts: Vec<String> = items(statement, field).iter().map(plain).collect();
    if amounts.is_empty() {
        "nothing".into()
    } else {
        amounts.join(" and ")
    }
}
