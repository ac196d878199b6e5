//! A thread that runs the `health_command`.
//!
//! A command that hangs counts as a failure, because that is the symptom of a dead mount or GPU
//! driver. Such a process may survive SIGKILL, so the thread never blocks on it.

use std::io::{self, PipeReader, Read};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use node::channel::{Receiver, RecvTimeoutError, Sender, unbounded};
use node::{Bell, Clock};
use rustix::process::{Pid, Signal, kill_process_group};
use wire::capability_report::TEXT_SIZE_MAX;

/// Time from the end of one check to the start of the next.
const INTERVAL: Duration = Duration::from_secs(10);
const TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Maximum number of output bytes read at each poll, which is the most that a pipe holds.
const READ_SIZE_MAX: u64 = 1 << 20;

type Outcome = Result<(), HealthFailure>;

/// Why the worker counts as unhealthy.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum HealthFailure {
    #[error("its first run has not ended")]
    Unchecked,
    #[error("cannot run it: {0}")]
    NotRun(io::ErrorKind),
    #[error("{}", last_line.clone().unwrap_or(status.to_string()))]
    Exited {
        status: ExitStatus,
        last_line: Option<String>,
    },
    #[error("timed out after {} s: {}", TIMEOUT.as_secs(), last_line.as_deref().unwrap_or("no output"))]
    TimedOut { last_line: Option<String> },
}

/// The main loop's handle to the thread. Dropping it kills a running command.
pub(crate) struct HealthCommand {
    outcomes: Receiver<Outcome>,
    running: Option<(Sender<()>, JoinHandle<()>)>,
}

impl HealthCommand {
    pub(crate) fn start(command: String, bell: Bell) -> io::Result<Self> {
        let (outcomes_tx, outcomes) = unbounded();
        let _ = outcomes_tx.send(Err(HealthFailure::Unchecked));

        let (stop_tx, stop) = unbounded();
        let checker = Checker {
            command,
            stop,
            killed: None,
        };
        let thread = thread::Builder::new()
            .name("health".into())
            .spawn(move || checker.run(&outcomes_tx, &bell))?;

        Ok(Self {
            outcomes,
            running: Some((stop_tx, thread)),
        })
    }

    /// The newest outcome, if it has changed. The first call always returns one.
    pub(crate) fn change(&self) -> Option<Outcome> {
        self.outcomes.try_iter().last()
    }
}

impl Drop for HealthCommand {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.running.take() {
            drop(stop);
            let _ = thread.join();
        }
    }
}

struct Checker {
    command: String,
    /// A channel that disconnects when the worker stops.
    stop: Receiver<()>,
    /// The shell process of the last check. After a timeout, it may still be running.
    killed: Option<Child>,
}

impl Checker {
    fn run(mut self, outcomes: &Sender<Outcome>, bell: &Bell) {
        let mut reported = None;
        loop {
            let outcome = self
                .check()
                .unwrap_or_else(|error| Some(Err(HealthFailure::NotRun(error.kind()))));
            if let Some(outcome) = outcome.filter(|new| reported.as_ref() != Some(new)) {
                let _ = outcomes.send(outcome.clone());
                bell.ring();
                reported = Some(outcome);
            }

            if self.stops_within(INTERVAL) {
                return;
            }
        }
    }

    /// Runs the command once. Returns `None` if the previous command is still running, or the
    /// worker is stopping.
    fn check(&mut self) -> io::Result<Option<Outcome>> {
        if let Some(killed) = &mut self.killed
            && killed.try_wait()?.is_none()
        {
            return Ok(None);
        }
        self.killed = None;

        let (output, writer) = io::pipe()?;
        rustix::io::ioctl_fionbio(&output, true)?;
        let mut child = Command::new("/bin/sh")
            .args(["-c", &self.command])
            .stdin(Stdio::null())
            .stdout(writer.try_clone()?)
            .stderr(writer)
            .process_group(0)
            .spawn()?;

        let deadline = Clock.now() + TIMEOUT;
        let mut tail = Vec::new();
        let outcome = loop {
            let status = child.try_wait()?;
            read_tail(&output, &mut tail);
            match status {
                Some(status) if status.success() => break Some(Ok(())),
                Some(status) => {
                    let last_line = last_line(&tail);
                    break Some(Err(HealthFailure::Exited { status, last_line }));
                }
                None => {}
            }

            if deadline <= Clock.now() {
                let last_line = last_line(&tail);
                break Some(Err(HealthFailure::TimedOut { last_line }));
            }
            if self.stops_within(POLL_INTERVAL) {
                break None;
            }
        };

        let _ = kill_process_group(Pid::from_child(&child), Signal::KILL);
        self.killed = Some(child);
        Ok(outcome)
    }

    fn stops_within(&self, time: Duration) -> bool {
        self.stop.recv_timeout(time) != Err(RecvTimeoutError::Timeout)
    }
}

/// Appends the data in the pipe to `tail`, and keeps only the end.
fn read_tail(output: &PipeReader, tail: &mut Vec<u8>) {
    // An error means that the pipe is empty for now.
    let _ = output.take(READ_SIZE_MAX).read_to_end(tail);
    tail.drain(..tail.len().saturating_sub(TEXT_SIZE_MAX));
}

fn last_line(output: &[u8]) -> Option<String> {
    let text = String::from_utf8_lossy(output);
    Some(text.trim().lines().next_back()?.to_owned())
}
