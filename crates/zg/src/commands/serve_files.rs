//! `zg serve-files`: starts the process that uploads the files that workers request.

use clap::Args;
use submit::workspace::agent;
use terminal::context::{CommandResult, Context};

use crate::ui::file_requests;

/// Upload files from this computer when your unfinished jobs request them
///
/// This starts a background process. `zg run`, `submit` and `wait` start it automatically.
#[derive(Args)]
pub struct ServeFilesCommand {
    /// Stay in the foreground until those jobs have ended
    #[arg(long)]
    foreground: bool,
}

impl ServeFilesCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let connection = context.connect()?;
        if self.foreground {
            agent::serve(connection)?;
        } else {
            file_requests::start_serving_files(connection.cluster(), &context.output);
            context.output.object(serde_json::json!({}), String::new);
        }
        Ok(0)
    }
}
