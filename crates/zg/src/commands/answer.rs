//! `zg answer`: starts the process that sends the files which workers ask for.

use clap::Args;
use submit::view::agent;
use terminal::context::{CommandResult, Context};

use crate::ui::questions;

/// Answer the questions of your unfinished jobs from this computer, in the background
///
/// `zg run`, `submit` and `wait` do this themselves.
#[derive(Args)]
pub struct AnswerCommand {
    /// Answer in this process, until those jobs have ended
    #[arg(long)]
    foreground: bool,
}

impl AnswerCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let connection = context.connect()?;
        if self.foreground {
            agent::serve(connection)?;
        } else {
            questions::start_answering(connection.cluster(), &context.output);
            context.output.object(serde_json::json!({}), String::new);
        }
        Ok(0)
    }
}
