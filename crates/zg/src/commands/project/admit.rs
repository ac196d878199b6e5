//! `zg project admit`.

use clap::Args;
use client::Connection;
use client::report::Failure;
use ledger::{Kind, Name};
use serde_json::{Value, json};
use terminal::context::{CommandResult, Context};
use wire::AccountId;

use super::info::{find_project, offers_to, print_project};
use crate::commands::ledger::contracts::signing_account::perform;
use crate::ui::nodes::names_offer;

/// Admit a worker that was offered to a project; it can then run the project's jobs and see their
/// inputs
#[derive(Args)]
pub struct AdmitCommand {
    #[command(flatten)]
    worker: OfferedWorker,
    /// Number of the worker's CPUs to use and pay for [default: all]
    #[arg(long, value_name = "N")]
    cpus: Option<u32>,
}

impl AdmitCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let connection = &mut context.connect()?;
        let output = &context.output;
        let Self { mut worker, cpus } = self;
        worker.name = connection.full_project_name(worker.name)?;

        let offers = offers_to(connection, worker.name)?;
        let mut arguments = worker.arguments(connection, &offers, "is offered to")?;
        arguments["cpus"] = cpus.into();
        perform(connection, Kind::RegisterWorker, arguments)?;
        print_project(connection, output, worker.name)
    }
}

#[derive(Args)]
pub struct OfferedWorker {
    /// Name of the project
    #[arg(value_parser = AccountId::from_project)]
    pub name: AccountId,
    /// OWNER/NAME or node_id of the worker
    node: String,
}

impl OfferedWorker {
    /// Finds the worker among the rows of a ledger view, and returns the arguments that identify it
    /// in the jobs contract.
    pub fn arguments(
        &self,
        connection: &mut Connection,
        rows: &[Value],
        relation: &str,
    ) -> Result<Value, Failure> {
        let Self { name, node } = self;
        let owner = find_project(connection, *name)?.owner;
        if connection.own_account()? != owner {
            return Err(Failure::new(
                wire::ErrorCode::NotAllowed,
                format!("only {owner} can choose the workers of project {name}"),
            ));
        }
        if connection.fund_of(*name)?.is_none() {
            return Err(
                Failure::usage(format!("project {name} has no fund")).hint(format!(
                    "Give it one: zg project fund {name} AMOUNT --pay RATE"
                )),
            );
        }

        let is_named = |row: &&Value| names_offer(node, owner, row);
        match rows.iter().filter(is_named).collect::<Vec<_>>()[..] {
            [row] => Ok(json!({
                "worker": row["account"],
                "researcher": Name::of(*name).to_string(),
                "node": row["node_id"],
            })),
            [] => {
                let message = format!("no worker '{node}' {relation} project {name}");
                Err(
                    Failure::new(wire::ErrorCode::NodeUnknown, message).hint(format!(
                        "Name another account's worker as OWNER/NAME. See: zg project info {name}"
                    )),
                )
            }
            _ => Err(
                Failure::usage(format!("several workers are called '{node}'")).hint(format!(
                    "Use its node_id. See: zg --json project info {name}"
                )),
            ),
        }
    }
}
