//! `zg job release`.

use clap::Args;
use client::JobSelector;
use terminal::context::{CommandResult, Context};
use wire::change::JobStep;

use super::change::{change, to_change};

/// Release held jobs
#[derive(Args)]
pub struct ReleaseCommand {
    /// Jobs, e.g. '5', '1,3,5-8', 'last', 'all', a name, or a UUID prefix
    job: JobSelector,
}

impl ReleaseCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let connection = &mut context.connect()?;
        let output = &context.output;
        let selector = &to_change(connection, self.job)?;

        change(
            connection,
            output,
            selector,
            &[JobStep::Release],
            "released",
        )
    }
}
