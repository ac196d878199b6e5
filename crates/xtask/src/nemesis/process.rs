//! A process of the cluster.

use crate::{Result, shell};
use std::process::{Child, Command, ExitStatus};
use std::time::Duration;

/// How long a process may take to end after SIGTERM, as a number of polls.
const STOP_POLLS_MAX: u32 = 500;
const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(super) struct NemesisProcess {
    pub(super) name: &'static str,
    command: Command,
    child: Child,
    /// True if the process was sent SIGKILL, so its exit is expected.
    is_killed: bool,
}

impl NemesisProcess {
    pub(super) fn start(name: &'static str, mut command: Command) -> Result<NemesisProcess> {
        let child = command
            .spawn()
            .map_err(|error| format!("cannot start {name}: {error}"))?;
        Ok(NemesisProcess {
            name,
            command,
            child,
            is_killed: false,
        })
    }

    pub(super) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Sends a signal, such as `KILL`.
    pub(super) fn signal(&mut self, signal: &str) -> Result {
        self.is_killed |= signal == "KILL";
        shell("kill -$1 $2", &[signal, &self.pid().to_string()])
    }

    /// Kills the process, and waits for its end.
    pub(super) fn kill(mut self) -> Result {
        self.child
            .kill()
            .and_then(|()| self.child.wait())
            .map(drop)
            .map_err(|error| format!("cannot kill {}: {error}", self.name))
    }

    fn poll(&mut self) -> Result<Option<ExitStatus>> {
        self.child
            .try_wait()
            .map_err(|error| format!("cannot wait for {}: {error}", self.name))
    }

    /// Restarts the process if it has ended, as systemd would do. Returns a message if the end was
    /// unexpected.
    pub(super) fn restart_if_ended(&mut self) -> Result<Option<String>> {
        let Some(status) = self.poll()? else {
            return Ok(None);
        };
        self.child = self
            .command
            .spawn()
            .map_err(|error| format!("cannot restart {}: {error}", self.name))?;
        let is_expected = std::mem::take(&mut self.is_killed);
        Ok((!is_expected).then(|| format!("{} ended unexpectedly ({status})", self.name)))
    }

    /// Stops the process. Returns a message if it had ended before, or does not end.
    pub(super) fn stop(mut self) -> Result<Option<String>> {
        if let Some(status) = self.poll()? {
            return Ok(Some(format!("{} ended unexpectedly ({status})", self.name)));
        }
        self.signal("TERM")?;
        for _ in 0..STOP_POLLS_MAX {
            if self.poll()?.is_some() {
                return Ok(None);
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(Some(format!(
            "{} did not stop within {:?} after SIGTERM",
            self.name,
            POLL_INTERVAL * STOP_POLLS_MAX
        )))
    }
}
