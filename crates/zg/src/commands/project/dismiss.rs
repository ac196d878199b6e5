//! `zg project dismiss`.

use clap::Args;
use ledger::Kind;
use terminal::context::{CommandResult, Context};

use super::admit::OfferedWorker;
use super::info::print_project;
use crate::commands::ledger::contracts::signing_account::perform;

/// Immediately stop a worker from running the jobs of a project
#[derive(Args)]
pub struct DismissCommand {
    #[command(flatten)]
    worker: OfferedWorker,
}

impl DismissCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let connection = &mut context.connect()?;
        let output = &context.output;
        let Self { mut worker } = self;
        worker.name = connection.full_project_name(worker.name)?;

        let admitted = connection
            .fund_of(worker.name)?
            .and_then(|fund| fund["admitted"].as_array().cloned());
        let arguments =
            worker.arguments(connection, &admitted.unwrap_or_default(), "was admitted by")?;
        perform(connection, Kind::DeleteWorker, arguments)?;
        print_project(connection, output, worker.name)
    }
}
