//! Support for the tests, the benchmarks and the project's tools: it starts and stops `zg dev`,
//! keeps it apart from the user's own clusters, and skips tests that a machine cannot run.

mod need;

use std::ffi::OsStr;
use std::io::{self, BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Mutex;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::Duration;

pub use need::Need;

/// The search path of commands and their jobs. It leads to no program in the user's home.
pub const PATH: &str = "/usr/local/bin:/usr/bin:/bin:/usr/sbin:/sbin";

/// How long `zg dev` may take to print its next line, or to stop. Its own timeouts are shorter.
const TIMEOUT: Duration = Duration::from_secs(150);

/// Returns a command that inherits no environment variables, so it finds none of the user's
/// clusters, logins, caches or settings. It keeps its own state in the directory `private`.
pub fn isolated_command(program: impl AsRef<OsStr>, private: &Path) -> Command {
    let mut command = Command::new(program);
    command
        .env_clear()
        .env("PATH", PATH)
        .env("HOME", private.join("home"))
        .env("XDG_CACHE_HOME", private.join("cache"))
        .env("XDG_RUNTIME_DIR", private);
    command
}

/// A running `zg dev`. Dropping it stops the cluster.
pub struct DevProcess {
    child: Child,
    /// The lines of its standard output. The channel closes when the process exits.
    printed: Mutex<Receiver<String>>,
    dir: PathBuf,
}

impl DevProcess {
    /// Runs `command`, which is `zg dev` with its options, until the cluster is ready for jobs.
    pub fn start(command: &mut Command) -> io::Result<Self> {
        let mut child = command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()?;

        let stdout = BufReader::new(child.stdout.take().expect("it is piped"));
        let (tx, rx) = channel();
        std::thread::spawn(move || {
            for line in stdout.lines().map_while(Result::ok) {
                // The receiver is dropped only after the process has ended.
                let _ = tx.send(line);
            }
        });

        let mut dev = Self {
            child,
            printed: Mutex::new(rx),
            dir: PathBuf::new(),
        };
        dev.dir = dev.printed_after("ready: ZG_CLUSTER=")?.into();
        Ok(dev)
    }

    /// The cluster directory.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Waits for the next line that begins with `prefix`, and returns the rest of it.
    pub fn printed_after(&self, prefix: &str) -> io::Result<String> {
        let missing = format!("zg dev printed no line that begins with '{prefix}'");
        loop {
            match self.next_line() {
                Ok(line) => {
                    if let Some(rest) = line.strip_prefix(prefix) {
                        return Ok(rest.to_owned());
                    }
                }
                Err(RecvTimeoutError::Disconnected) => return Err(io::Error::other(missing)),
                Err(RecvTimeoutError::Timeout) => {
                    return Err(io::Error::new(io::ErrorKind::TimedOut, missing));
                }
            }
        }
    }

    /// Stops the cluster in order, and kills it if that takes too long.
    pub fn stop(&mut self) -> io::Result<ExitStatus> {
        if let Some(status) = self.child.try_wait()? {
            return Ok(status);
        }

        // After SIGINT, `zg dev` would ask for a confirmation if its standard error is a terminal.
        let kill = format!("kill -TERM {}", self.child.id());
        Command::new("sh").args(["-c", &kill]).status()?;
        loop {
            match self.next_line() {
                Ok(_) => {}
                Err(RecvTimeoutError::Disconnected) => return self.child.wait(),
                Err(RecvTimeoutError::Timeout) => return self.kill(),
            }
        }
    }

    /// Kills `zg dev`. The kernel then kills the processes of the cluster.
    pub fn kill(&mut self) -> io::Result<ExitStatus> {
        self.child.kill()?;
        self.child.wait()
    }

    fn next_line(&self) -> Result<String, RecvTimeoutError> {
        let printed = self.printed.lock().expect("no reader panics");
        printed.recv_timeout(TIMEOUT)
    }
}

impl Drop for DevProcess {
    fn drop(&mut self) {
        if let Err(error) = self.stop() {
            eprintln!("warning: cannot stop zg dev: {error}");
        }
    }
}
