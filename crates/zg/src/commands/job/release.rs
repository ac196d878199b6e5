//! `zg job release`.

use clap::Args;
use terminal::context::{CommandResult, Context};
use wire::change::JobStep;

use super::change::{change, to_change};
use crate::ui::jobs::Jobs;

/// Release held jobs
#[derive(Args)]
pub struct ReleaseCommand {
    #[command(flatten)]
    jobs: Jobs,
}

impl ReleaseCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let connection = &mut context.connect()?;
        let output = &context.output;
        let selector = &to_change(connection, &self.jobs.job)?;

        change(
            connection,
            output,
            selector,
            &[JobStep::Release],
            "released",
        )
    }
}
