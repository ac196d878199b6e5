//! `zg shell`: a shell on a worker, with the user's files and environment variables.

use std::io::{self, IsTerminal};

use clap::Args;
use submit::Caller;
use terminal::context::{CommandResult, Context};

use super::job::run::RunCommand;
use super::job::shell::shell_command;

const COMMAND: &str = "Command to run [default: a shell]";

const EXAMPLES: &str = "\
Examples:
  zg shell
  zg shell --gpus 1 --time-limit 2h
  zg shell --forward 8888 -- jupyter lab";

/// Open a shell on a worker, with your files
///
/// Programs use your current files: they see your edits at once, and what they write is on this
/// computer. Otherwise this is `zg run --pty` with a shell as the default command, and it accepts
/// the same options. The job ends when this command exits.
#[derive(Args)]
#[command(about = "Open a shell on a worker, with your files", after_help = EXAMPLES)]
#[command(mut_arg("command", |command| command.help(COMMAND).long_help(COMMAND)))]
#[command(mut_arg("pty", |pty| pty.hide(true)))]
pub struct ShellCommand {
    #[command(flatten)]
    run: RunCommand,
}

impl ShellCommand {
    pub fn execute(mut self, context: &Context) -> CommandResult {
        let job = &mut self.run.job;
        if job.command.is_empty() && job.request.shell.is_none() && job.file.is_none() {
            job.command = shell_command().map(Into::into).into();
            job.request.name.get_or_insert("shell".into());
        }

        self.run.attach.pty = io::stdin().is_terminal();
        self.run.execute_with(context, Caller::Live)
    }
}
