//! Keeps a server or a worker running after the user has logged out: as a systemd unit if units
//! survive a logout, and otherwise as a detached process. A server restarts its own roles after a
//! crash; a detached worker gets a supervisor for that.
//!
//! A process is recognized by its user and its arguments, which name its directory. There is
//! therefore no PID file that could be stale, or be lost with the data.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use client::report::Failure;
use node::Clock;
use node::directory::ProcessDir;
use rustix::process::{Pid, Signal, geteuid, kill_process};
use wire::{ErrorCode, Role};

use super::ports::close_tunnels;
use crate::ready::PROBE_INTERVAL;
use crate::server::ServerDir;
use crate::supervisor::{Event, Signals, Supervised, Supervisor, UNIT_STOP_TIMEOUT, last_lines};
use crate::unit::SystemdUnit;

/// Number of lines at the end of a log that are searched for an error.
const LOG_LINES: usize = 40;
/// Time for a killed process to end.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);
/// Longest sleep of a worker's supervisor. The worker's exit wakes it at once.
const SUPERVISOR_PAUSE: Duration = Duration::from_secs(60);
/// These environment variables refer to things that end with the session, or belong to another
/// cluster.
const SESSION_VARIABLES: [&str; 4] = [
    "XDG_RUNTIME_DIR",
    "DBUS_SESSION_BUS_ADDRESS",
    "SSH_AUTH_SOCK",
    node::settings::MASTERS_VARIABLE,
];

/// A server or a worker that may or may not be running.
pub struct Background {
    /// `server` or `worker`.
    kind: &'static str,
    dir: PathBuf,
    /// The arguments of `zg`.
    arguments: Vec<String>,
    /// The arguments of the detached `zg`. For a worker, that process is its supervisor.
    detached_arguments: Vec<String>,
}

impl Background {
    pub fn server(dir: &ServerDir) -> Self {
        Self {
            kind: "server",
            dir: dir.0.clone(),
            arguments: dir.run_arguments(),
            detached_arguments: dir.run_arguments(),
        }
    }

    pub fn worker(dir: &ProcessDir) -> Self {
        Self {
            kind: "worker",
            dir: dir.0.clone(),
            arguments: vec!["worker".into(), dir.settings().display().to_string()],
            detached_arguments: vec![
                "up-agent".into(),
                format!("--supervise={}", dir.0.display()),
            ],
        }
    }

    pub fn is_running(&self) -> bool {
        !processes(&self.arguments).is_empty()
    }

    /// True if the server or worker runs a program that has been replaced since it started.
    pub fn is_outdated(&self) -> bool {
        let file_at = |path: &Path| fs::metadata(path).ok().map(|it| (it.dev(), it.ino()));
        let installed = file_at(&node::program::installed_path());

        processes(&self.arguments).iter().any(|process| {
            let running = file_at(Path::new(&format!("/proc/{process}/exe")));
            running.is_some() && running != installed
        })
    }

    /// Starts the server or worker from the running binary, unless it is already running.
    pub fn start(&self) -> Result<(), Failure> {
        if !self.topmost_processes().is_empty() {
            return Ok(());
        }
        match self.unit().filter(SystemdUnit::outlive_logout) {
            Some(unit) => unit.install(&self.arguments),
            None => self.detach(),
        }
    }

    /// Stops the server or worker, and waits until it has exited. It does not start at the next
    /// boot either.
    pub fn stop(&self) -> Result<(), Failure> {
        if let Some(unit) = self.installed_unit() {
            unit.disable()?;
        }

        let clock = Clock::new();
        for (signal, timeout) in [
            (Signal::TERM, UNIT_STOP_TIMEOUT),
            (Signal::KILL, KILL_TIMEOUT),
        ] {
            for process in self.topmost_processes() {
                // The process may have just exited.
                let _ = kill_process(process, signal);
            }

            let deadline = clock.now() + timeout;
            while clock.now() < deadline {
                if self.topmost_processes().is_empty() {
                    return Ok(());
                }
                std::thread::sleep(PROBE_INTERVAL);
            }
        }
        let message = format!("the {} does not stop", self.kind);
        Err(Failure::new(ErrorCode::TimedOut, message))
    }

    /// Stops the server or worker, and deletes its unit. Its directory is kept.
    pub fn uninstall(&self) -> Result<(), Failure> {
        self.stop()?;
        self.installed_unit().map_or(Ok(()), |unit| unit.remove())
    }

    /// The last error with which a process has exited, if the end of the log has one.
    pub fn last_error(&self) -> Option<String> {
        let lines = match self.installed_unit() {
            Some(unit) => unit.last_lines(LOG_LINES),
            None => last_lines(&self.log(), 0, LOG_LINES),
        };
        lines.iter().rev().find_map(|line| {
            let (program, error) = line.split_once(": ")?;
            let is_role = program.strip_prefix("zg-").and_then(Role::from_word);
            (program == "error" || is_role.is_some()).then(|| error.to_owned())
        })
    }

    /// Says where the log is.
    pub fn log_hint(&self) -> String {
        match self.installed_unit() {
            Some(unit) => unit.log_hint(),
            None => format!("Its log is {}", self.log().display()),
        }
    }

    /// Returns the systemd unit, or `None` if systemd is unavailable or the unit's name is taken.
    fn unit(&self) -> Option<SystemdUnit> {
        SystemdUnit::prepare(self.kind, &self.dir).ok()
    }

    fn installed_unit(&self) -> Option<SystemdUnit> {
        self.unit().filter(SystemdUnit::is_installed)
    }

    /// The log of a detached process.
    fn log(&self) -> PathBuf {
        self.dir.with_added_extension("log")
    }

    fn detach(&self) -> Result<(), Failure> {
        let path = self.log();
        // Renaming fails at the first start, when there is no log yet.
        let _ = fs::rename(&path, path.with_added_extension("1"));
        let open = || {
            let log = File::options().create(true).append(true).open(&path);
            log.map_err(|error| Failure::unwritable(&path, &error))
        };

        let mut command = Command::new(node::program::installed_path());
        command
            .args(&self.detached_arguments)
            .env("ZG_KILL_MODE", "detached")
            .current_dir("/")
            .stdin(Stdio::null())
            .stdout(open()?)
            .stderr(open()?);
        for name in SESSION_VARIABLES {
            command.env_remove(name);
        }
        node::child::start_session(&mut command);

        command.spawn().map(drop).map_err(|error| {
            let message = format!("cannot start the {}: {error}", self.kind);
            Failure::new(ErrorCode::System, message)
        })
    }

    /// Returns the supervisor of a detached worker, or else the server or worker itself.
    fn topmost_processes(&self) -> Vec<Pid> {
        let detached = processes(&self.detached_arguments);
        if detached.is_empty() {
            return processes(&self.arguments);
        }
        detached
    }
}

/// Runs the worker in `dir` and restarts it after a crash, until it is stopped or removed.
pub fn supervise_worker(dir: ProcessDir) -> Result<(), Failure> {
    let signals = Signals::take(false)?;
    let worker = Supervised {
        name: Role::Worker.word().into(),
        role: Role::Worker,
        dir: dir.clone(),
        log: None,
        server_keys: Vec::new(),
    };

    let mut supervisor = Supervisor::new("zg up", [worker], &signals);
    supervisor.act_as_unit();
    supervisor.start(None, |_, _| Ok(true), false)?;
    while let Event::Ready | Event::Late | Event::Tick = supervisor.next_event(SUPERVISOR_PAUSE)? {}

    drop(supervisor);
    close_tunnels(&dir);
    Ok(())
}

/// Returns the current user's processes that were started with `arguments`.
fn processes(arguments: &[String]) -> Vec<Pid> {
    let wanted = arguments.join("\0") + "\0";

    let mut found = Vec::new();
    for entry in fs::read_dir("/proc").into_iter().flatten().flatten() {
        let id = entry.file_name().to_str().and_then(|id| id.parse().ok());
        let Some(id) = id.and_then(Pid::from_raw) else {
            continue;
        };
        if !entry
            .metadata()
            .is_ok_and(|it| it.uid() == geteuid().as_raw())
        {
            continue;
        }

        let words = fs::read(entry.path().join("cmdline")).unwrap_or_default();
        let arguments = words.splitn(2, |byte| *byte == 0).nth(1);
        if arguments == Some(wanted.as_bytes()) {
            found.push(id);
        }
    }
    found
}
