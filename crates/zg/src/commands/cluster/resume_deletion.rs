//! `zg cluster resume-deletion`.

use clap::Args;
use terminal::context::{CommandResult, Context};

/// Resume the deletion of old jobs and unused files after a restore
///
/// Storage nodes then also delete the files that were stored after the backup.
#[derive(Args)]
pub struct ResumeDeletionCommand;

impl ResumeDeletionCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let was_paused = context.connect()?.resume_deletion()?;
        let text = if was_paused {
            "deletion is resumed"
        } else {
            "deletion was not paused"
        };
        context
            .output
            .value("was_paused", was_paused.into(), || text.into());
        Ok(0)
    }
}
