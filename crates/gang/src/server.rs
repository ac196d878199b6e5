//! The server side of `zg on`: the agent runs commands on behalf of other members.
//!
//! Each command has its own process group, which is killed if the caller disconnects. Background
//! processes that outlive the command keep running until the member ends.

use std::ffi::{OsStr, OsString};
use std::io::{self, PipeReader};
use std::net::TcpListener;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicUsize, Ordering};
use std::thread;

use node::signal;
use rustix::fs::Mode;
use rustix::process::{Resource, getrlimit, setrlimit, umask};

use crate::channel::{self, Receiver, Sender};
use crate::lines::{forward, forward_lines, write_lines};
use crate::message::{Message, RemoteCommand};
use crate::signal::blocked_signals;
use crate::variables::ROSTER_VARIABLE;
use crate::{Roster, input};

pub(crate) struct Server {
    pub roster: Roster,
    /// The job's program, followed by its complete `argv`.
    job_words: Vec<OsString>,
    /// The process id of the job's command while it runs; otherwise 0.
    pub job_pid: AtomicI32,
    /// Number of commands whose callers are still connected.
    pub sessions: AtomicUsize,
}

/// A command that has started.
struct Started {
    child: Child,
    output: PipeReader,
    error: PipeReader,
}

/// The exit code that a shell uses for a program that cannot be started.
pub(crate) fn exit_code_of(error: &io::Error) -> u8 {
    if error.kind() == io::ErrorKind::NotFound {
        127
    } else {
        126
    }
}

impl Server {
    pub fn new(roster: Roster, job_words: Vec<OsString>) -> Arc<Self> {
        Arc::new(Self {
            roster,
            job_words,
            job_pid: AtomicI32::new(0),
            sessions: AtomicUsize::new(0),
        })
    }

    pub fn job_command(&self) -> Command {
        let mut command = Command::new(&self.job_words[0]);
        command.arg0(&self.job_words[1]).args(&self.job_words[2..]);
        command.env_remove(ROSTER_VARIABLE);
        command
    }

    /// Serves each connection on a thread of its own, for ever.
    pub fn serve(&self, listener: &TcpListener) {
        channel::accept(listener, &self.roster, |sender, receiver, request| {
            // The caller reports a lost connection.
            let _ = self.answer(&sender, receiver, request);
        });
    }

    fn answer(&self, sender: &Sender, mut receiver: Receiver, request: Message) -> io::Result<()> {
        let Message::Run(command) = request else {
            let variables = std::env::vars_os().filter(|(name, _)| name != ROSTER_VARIABLE);
            let variables = variables.map(|(name, value)| (name.into_vec(), value.into_vec()));
            return sender.send(&Message::Variables(variables.collect()));
        };

        self.sessions.fetch_add(1, Ordering::SeqCst);
        match self.start(&command) {
            Ok(started) => self.attend(started, &command, sender, receiver),
            Err(error) => {
                let line = format!("zg: {error} on {}\n", self.roster.own().host);
                let _ = sender.send(&Message::Error(line.into_bytes()));
                let _ = sender.send(&Message::Exited(i32::from(exit_code_of(&error)) << 8));
                // Closing the socket with unread input could discard the messages just sent.
                while receiver.receive().is_ok() {}
            }
        }
        self.sessions.fetch_sub(1, Ordering::SeqCst);
        Ok(())
    }

    fn start(&self, remote: &RemoteCommand) -> io::Result<Started> {
        let mut command = self.job_command();
        if let Some(words) = &remote.words {
            let (program, arguments) = words.split_first().ok_or(io::ErrorKind::InvalidData)?;
            command = Command::new(OsStr::from_bytes(program));
            command.args(arguments.iter().map(|word| OsStr::from_bytes(word)));
            command.env_remove(ROSTER_VARIABLE).stdin(Stdio::piped());
        }

        for name in &remote.unset {
            command.env_remove(OsStr::from_bytes(name));
        }
        for (name, value) in &remote.set {
            command.env(OsStr::from_bytes(name), OsStr::from_bytes(value));
        }

        let directory = Path::new(".").join(OsStr::from_bytes(&remote.directory));
        if !directory.is_dir() {
            let why = format!("there is no directory {}", directory.display());
            return Err(io::Error::other(why));
        }

        let (output, stdout) = io::pipe()?;
        let (error, stderr) = io::pipe()?;
        command.current_dir(directory).stdout(stdout).stderr(stderr);
        node::child::unblock_signals(command.process_group(0), blocked_signals());
        inherit_settings(&mut command, remote);

        let child = command.spawn().map_err(|error| {
            let program = command.get_program().display();
            io::Error::new(error.kind(), format!("cannot run {program}: {error}"))
        })?;
        Ok(Started {
            child,
            output,
            error,
        })
    }

    /// Relays messages between a command and its caller until the caller closes the connection.
    fn attend(
        &self,
        mut started: Started,
        remote: &RemoteCommand,
        sender: &Sender,
        mut receiver: Receiver,
    ) {
        let pid = started.child.id() as i32;
        let is_of_job = remote.words.is_none();
        if is_of_job {
            self.job_pid.store(pid, Ordering::SeqCst);
        }

        let input = input::receive(started.child.stdin.take(), sender.clone());
        let has_ended = AtomicBool::new(false);
        thread::scope(|scope| {
            scope.spawn(|| {
                let status = finish(started, remote.is_task, sender);
                if is_of_job {
                    self.job_pid.store(0, Ordering::SeqCst);
                }
                has_ended.store(status.is_ok(), Ordering::SeqCst);

                let sent = status.and_then(|status| sender.send(&Message::Exited(status)));
                if sent.is_err() {
                    sender.close();
                }
            });

            while let Ok(message) = receiver.receive() {
                if let Message::Signal(number) = message {
                    let _ = signal::send(-pid, number);
                } else {
                    // The command may have closed its input.
                    let _ = input.send(message);
                }
            }
            if !has_ended.load(Ordering::SeqCst) {
                let _ = signal::send(-pid, libc::SIGKILL);
            }
        });
    }
}

/// Applies the caller's umask to a command, and the caller's stack limit as far as this machine
/// allows.
fn inherit_settings(command: &mut Command, remote: &RemoteCommand) {
    let mask = remote.umask.map(Mode::from_raw_mode);
    let mut stack = getrlimit(Resource::Stack);
    if let Some(size) = remote.stack_size {
        stack.current = Some(size.min(stack.maximum.unwrap_or(u64::MAX)));
    }

    // SAFETY: the closure makes only system calls.
    unsafe {
        command.pre_exec(move || {
            mask.map(umask);
            Ok(setrlimit(Resource::Stack, stack)?)
        })
    };
}

/// Sends the output of a command until it has ended, and returns its status.
fn finish(started: Started, is_task: bool, sender: &Sender) -> io::Result<i32> {
    let Started {
        mut child,
        mut output,
        mut error,
    } = started;
    let (exited, running) = io::pipe()?;
    let pass = |pipe: &mut PipeReader, message: fn(Vec<u8>) -> Message| {
        if is_task {
            forward_lines(pipe, &exited, |bytes| sender.send(&message(bytes)))
        } else {
            forward(pipe, |bytes| sender.send(&message(bytes)))
        }
    };

    let status = thread::scope(|scope| {
        let threads = [
            scope.spawn(|| pass(&mut output, Message::Output)),
            scope.spawn(|| pass(&mut error, Message::Error)),
        ];
        let status = child.wait();
        drop(running);

        for thread in threads {
            thread.join().expect("it does not panic")?;
        }
        status
    })?;

    // From now on, the output of a task's background processes goes to this member's streams.
    if is_task {
        thread::spawn(move || forward(&mut output, |bytes| write_lines(io::stdout(), &bytes)));
        thread::spawn(move || forward(&mut error, |bytes| write_lines(io::stderr(), &bytes)));
    }
    Ok(status.into_raw())
}
