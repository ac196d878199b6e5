//! `zg file unpin`.

use clap::Args;
use terminal::context::{CommandResult, Context};
use wire::FileId;

use super::pin::set_pin;

/// Unpin a stored file, so that it may be deleted one day after its last use
#[derive(Args)]
pub struct UnpinCommand {
    /// UUID of the file
    file: FileId,
}

impl UnpinCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let connection = &mut context.connect()?;
        let output = &context.output;

        set_pin(connection, output, self.file, 0)
    }
}
