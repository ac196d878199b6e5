//! `zg on`: runs a command on a member of this chunk.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode, ExitStatus, Stdio};
use std::{io, thread};

use clap::Parser;
use node::signal::SignalQueue;

use crate::OwnMember;
use crate::message::{Message, RemoteCommand};
use crate::session::Session;
use crate::signal::{blocked_signals, exit_like};

/// The exit code that ssh uses for its own errors.
pub(crate) const EXIT_CODE_FAILED: u8 = 255;

/// Run a command on a member of this chunk, like ssh
///
/// Works only inside a job with --nodes. The command is run by a shell, in the same directory and
/// with the environment variables that the caller has set. Exits with the command's exit code, or
/// 255 if the member cannot be reached.
#[derive(Parser)]
#[command(name = "zg on")]
pub struct OnCommand {
    /// Do not read standard input
    #[arg(short = 'n')]
    no_input: bool,
    /// Run the command without a shell, as one of several tasks
    #[arg(long, hide = true)]
    task: bool,
    /// Forward this environment variable even if it is unchanged
    #[arg(long, hide = true)]
    pass: Vec<OsString>,
    /// The member (a host in $ZG_HOSTS, or a rank), followed by the command
    #[arg(required = true, num_args = 2.., trailing_var_arg = true, value_names = ["HOST", "COMMAND"])]
    words: Vec<OsString>,
}

/// Runs `zg on` with the arguments that follow `on`.
pub fn main(arguments: &[OsString]) -> ExitCode {
    let words = std::iter::once("zg on".into()).chain(arguments.to_vec());
    OnCommand::parse_from(words).execute().into()
}

/// Returns the `zg` arguments that run a command, appended by the caller, as a task on a member.
/// The task inherits the environment variables named in `passed` from that `zg` process, overriding
/// the member's own values.
pub fn task_arguments<'a>(rank: usize, passed: impl Iterator<Item = &'a str>) -> Vec<String> {
    let mut arguments = vec!["on".into(), "--task".into()];
    arguments.extend(passed.map(|name| format!("--pass={name}")));
    arguments.push(rank.to_string());
    arguments
}

impl OnCommand {
    /// Runs the command and exits this process with its status. Returns an exit code only if `zg
    /// on` itself fails.
    pub fn execute(self) -> u8 {
        match self.run() {
            Ok(status) => exit_like(status),
            Err(error) => {
                eprintln!("zg on {}: {error}", self.words[0].display());
                EXIT_CODE_FAILED
            }
        }
    }

    fn run(&self) -> io::Result<ExitStatus> {
        let member = OwnMember::find()?
            .ok_or_else(|| io::Error::other("this works only inside a job with --nodes"))?;
        let found = member.roster.find(&self.words[0].to_string_lossy());
        let rank = found.map_err(io::Error::other)?;

        let words = self.program_words();
        if rank == member.roster.rank && !self.task {
            let input = if self.no_input {
                Stdio::null()
            } else {
                Stdio::inherit()
            };
            return Err(Command::new(&words[0])
                .args(&words[1..])
                .stdin(input)
                .exec());
        }

        let command = RemoteCommand {
            is_task: self.task,
            ..member.command(words, &self.pass)?
        };
        let mut session = Session::start(&member.roster, rank, command)?;

        let signals = SignalQueue::block(blocked_signals())?;
        let sender = session.sender.clone();
        thread::spawn(move || {
            loop {
                for received in signals.wait(None) {
                    if received.sender != Some(member.slot) {
                        // The main thread reports a lost connection.
                        let _ = sender.send(&Message::Signal(received.number));
                    }
                }
            }
        });

        if self.no_input {
            session.sender.send(&Message::Input(Vec::new()))?;
        } else {
            session.feed();
        }
        session.wait()
    }

    fn program_words(&self) -> Vec<OsString> {
        let words = &self.words[1..];
        if self.task {
            return words.to_vec();
        }

        let words = words.strip_prefix(&["--".into()]).unwrap_or(words);
        vec!["/bin/sh".into(), "-c".into(), words.join(" ".as_ref())]
    }
}
