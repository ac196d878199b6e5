//! `zg job hold`.

use clap::Args;
use terminal::context::{CommandResult, Context};
use wire::change::JobStep;

use super::change::{change, to_change};
use crate::ui::jobs::Jobs;

/// Hold jobs: start no new chunks, but let running ones continue
#[derive(Args)]
pub struct HoldCommand {
    #[command(flatten)]
    jobs: Jobs,
}

impl HoldCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let connection = &mut context.connect()?;
        let output = &context.output;
        let selector = &to_change(connection, &self.jobs.job)?;

        change(connection, output, selector, &[JobStep::Hold], "held")
    }
}
