//! Starts, restarts and stops the processes of `zg dev`, of a server, or of a detached worker.
//!
//! The caller loops over `Supervisor::next_event`, and decides what each event means for its
//! command. A process that exits is reported and restarted, unless it was removed from the cluster.
//! If the supervisor itself is killed, the kernel kills its processes.

mod signals;

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use client::report::Failure;
use client::{Cluster, Connection};
use master::shell::programs::KeptProgram;
use node::Clock;
use node::directory::ProcessDir;
use node::program::{EXIT_CODE_REMOVED, SERVER_KEYS_VARIABLE};
use node::signal::SigSet;
use rustix::process::{Pid, Signal, kill_process};
use tracing::Level;
use wire::{ClientKey, ErrorCode, Instant, NodeId, Role};

use crate::ready::{self, PROBE_INTERVAL, READY_TIMEOUT};

pub use signals::Signals;

/// Pause before a process is restarted. It doubles with each restart, and is reset once the process
/// has run for `STABLE_AFTER`.
const RESTART_PAUSE: Duration = Duration::from_millis(200);
const RESTART_PAUSE_MAX: Duration = Duration::from_secs(5);
const STABLE_AFTER: Duration = Duration::from_secs(10);
/// A process counts as broken if it exits this many times before the cluster is ready.
const FAILED_STARTS_MAX: u32 = 3;
/// Time between SIGTERM and SIGKILL. A worker gives its programs up to 20 s, and then stores their
/// partial outputs.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);
/// Time between SIGTERM and SIGKILL in a systemd unit.
pub(crate) const UNIT_STOP_TIMEOUT: Duration = Duration::from_secs(120);
const STOP_ORDER: [&[Role]; 4] = [
    &[Role::Gateway, Role::Worker],
    &[Role::LoadBalancer],
    &[Role::Storage],
    &[Role::Master],
];
/// Pause between two checks of a cluster that is not ready after `READY_TIMEOUT`.
const LATE_PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// Number of log lines shown when a process exits.
const LAST_LINES: usize = 5;

/// A process to run.
#[derive(Clone, Debug)]
pub struct Supervised {
    pub name: String,
    pub role: Role,
    pub dir: ProcessDir,
    /// The log file. If `None`, the process writes to the supervisor's standard error.
    pub log: Option<PathBuf>,
    /// See `NodeRecord::server_keys`. Only a master uses these keys.
    pub server_keys: Vec<ClientKey>,
}

/// What a supervisor reports to its caller.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Event {
    /// The cluster can run jobs. It is reported once.
    Ready,
    /// The cluster is not ready after `READY_TIMEOUT`. It is reported once.
    Late,
    /// No node will be restarted: all were removed from the cluster, or were stopped under
    /// `act_as_unit`. It is reported once.
    AllEnded,
    /// A stop signal has arrived. The processes run until the supervisor is dropped.
    StopRequested,
    /// Time has passed, or a process has exited.
    Tick,
}

/// Returns true if the cluster can run jobs, and these nodes are up.
pub type Probe = fn(&mut Connection, &[NodeId]) -> Result<bool, Failure>;

/// Runs a set of processes, and stops them when it is dropped.
pub struct Supervisor<'a> {
    clock: Clock,
    signals: &'a Signals,
    /// The name of the supervising command, for messages.
    command: &'static str,
    processes: Vec<NodeProcess>,
    /// The binary for all roles except masters, which choose their own.
    program: Program,
    /// Set from the start of the processes until the cluster is ready.
    startup: Option<Startup>,
    has_reported_end: bool,
}

enum Program {
    /// The supervisor's own binary.
    Running,
    Kept(KeptProgram),
    /// The binary that is at this path when a process starts. See `Supervisor::act_as_unit`.
    OfUnit(PathBuf),
}

impl Program {
    /// The command that runs a role, without its arguments.
    fn command(&self, role: Role) -> Command {
        match self {
            Self::OfUnit(path) => {
                let mut command = Command::new(path);
                command.arg(role.word());
                command
            }
            Self::Kept(kept) if role != Role::Master => kept.command(role),
            Self::Kept(_) | Self::Running => {
                let mut command = Command::new(node::program::RUNNING);
                command.arg0(format!("zg-{role}"));
                command
            }
        }
    }
}

/// The wait for a cluster to become ready.
struct Startup {
    /// Without a connection, the cluster counts as ready.
    connection: Option<Connection>,
    probe: Probe,
    /// True if a process that keeps exiting fails the start.
    needs_all: bool,
    /// The time of `Event::Late`, or `None` once it was reported.
    late_at: Option<Instant>,
}

struct NodeProcess {
    plan: Supervised,
    /// The ID in the process's certificate.
    node: Option<NodeId>,
    state: ProcessState,
    /// Length of the log file when the process was started.
    log_start: u64,
    /// Pause before the next restart.
    pause: Duration,
    failed_starts: u32,
}

enum ProcessState {
    Running {
        child: Child,
        since: Instant,
    },
    Ended {
        start_at: Instant,
    },
    /// The process is not restarted.
    Over,
}

impl<'a> Supervisor<'a> {
    pub fn new(
        command: &'static str,
        plans: impl IntoIterator<Item = Supervised>,
        signals: &'a Signals,
    ) -> Self {
        let process = |plan: Supervised| NodeProcess {
            node: plan
                .dir
                .certificate(plan.role, "")
                .ok()
                .and_then(|own| own.node()),
            plan,
            state: ProcessState::Ended {
                start_at: Instant(0),
            },
            log_start: 0,
            pause: RESTART_PAUSE,
            failed_starts: 0,
        };
        Self {
            clock: Clock::new(),
            signals,
            command,
            processes: plans.into_iter().map(process).collect(),
            program: Program::Running,
            startup: None,
            has_reported_end: false,
        }
    }

    /// Makes the supervisor stand in for a systemd unit. Each start then uses the program that is
    /// installed at that time, and a process that exits successfully is not restarted.
    pub fn act_as_unit(&mut self) {
        self.program = Program::OfUnit(node::program::installed_path());
    }

    fn is_unit(&self) -> bool {
        matches!(self.program, Program::OfUnit(_))
    }

    /// Starts all processes, and begins to check `cluster` with `probe`. With `needs_all`, a
    /// process that keeps exiting before the cluster is ready is an error.
    pub fn start(
        &mut self,
        cluster: Option<Cluster>,
        probe: Probe,
        needs_all: bool,
    ) -> Result<(), Failure> {
        let now = self.clock.now();
        for process in &mut self.processes {
            process.start(&self.program, now)?;
        }

        self.startup = Some(Startup {
            connection: cluster.map(ready::connect).transpose()?,
            probe,
            needs_all,
            late_at: Some(self.clock.now() + READY_TIMEOUT),
        });
        Ok(())
    }

    /// Restarts the processes that have exited, and waits up to `pause_max` for an event.
    pub fn next_event(&mut self, pause_max: Duration) -> Result<Event, Failure> {
        self.restart_ended()?;

        if !self.has_reported_end && self.are_all_over() {
            self.has_reported_end = true;
            return Ok(Event::AllEnded);
        }
        if let Some(event) = self.check_startup()? {
            return Ok(event);
        }

        let next_probe = self.startup.as_ref().map(|startup| match startup.late_at {
            Some(_) => PROBE_INTERVAL,
            None => LATE_PROBE_INTERVAL,
        });
        let pauses = [Some(pause_max), next_probe, self.next_start()];
        if self.signals.wait(pauses.into_iter().flatten().min()) {
            return Ok(Event::StopRequested);
        }
        Ok(Event::Tick)
    }

    /// True from the start of the processes until `Event::Ready`.
    pub fn is_starting(&self) -> bool {
        self.startup.is_some()
    }

    /// Probes a cluster that is starting. Returns an event if it has become ready or late.
    fn check_startup(&mut self) -> Result<Option<Event>, Failure> {
        let Some(startup) = &mut self.startup else {
            return Ok(None);
        };

        let members = nodes_among(&self.processes).filter(|process| !process.is_over());
        let expected: Vec<NodeId> = members.filter_map(|process| process.node).collect();
        let is_ready = match &mut startup.connection {
            Some(connection) => (startup.probe)(connection, &expected)?,
            None => true,
        };
        if is_ready {
            self.startup = None;
            return Ok(Some(Event::Ready));
        }

        let now = self.clock.now();
        Ok(startup
            .late_at
            .take_if(|at| *at <= now)
            .map(|_| Event::Late))
    }

    fn are_all_over(&self) -> bool {
        let mut nodes = nodes_among(&self.processes).peekable();
        nodes.peek().is_some() && nodes.all(NodeProcess::is_over)
    }

    /// Reports processes that have ended, and restarts them after a pause.
    fn restart_ended(&mut self) -> Result<(), Failure> {
        let is_starting = self.startup.as_ref().is_some_and(|it| it.needs_all);
        let is_unit = self.is_unit();
        let now = self.clock.now();
        for process in &mut self.processes {
            let ended = match &mut process.state {
                ProcessState::Running { child, since } => {
                    let status = child
                        .try_wait()
                        .map_err(|error| Failure::new(ErrorCode::System, error.to_string()))?;
                    status.map(|status| (status, now.since(*since)))
                }
                ProcessState::Ended { start_at } if *start_at <= now => {
                    process.start(&self.program, now)?;
                    None
                }
                ProcessState::Ended { .. } | ProcessState::Over => None,
            };
            match ended {
                Some((status, _)) if is_unit && status.success() => {
                    process.state = ProcessState::Over;
                }
                Some((status, lived)) => {
                    let report = process.on_ended(status, lived, now, is_starting)?;
                    node::log::print(Level::WARN, &format!("{}: {report}", self.command));
                }
                None => {}
            }
        }
        Ok(())
    }

    /// Time until the next restart.
    fn next_start(&self) -> Option<Duration> {
        let now = self.clock.now();
        let waits = self
            .processes
            .iter()
            .filter_map(|process| match process.state {
                ProcessState::Ended { start_at } => Some(start_at.since(now)),
                ProcessState::Running { .. } | ProcessState::Over => None,
            });
        waits.min()
    }

    /// The last line of each log.
    pub fn last_lines(&self) -> String {
        let lines = self.processes.iter().map(|process| {
            let line = process
                .last_lines(1)
                .pop()
                .unwrap_or_else(|| "(empty)".into());
            format!("\n  {}: {line}", process.plan.name)
        });
        format!("Last lines of the logs:{}", lines.collect::<String>())
    }

    /// Switches all roles except masters to a kept binary, or back to the running one. Running
    /// processes are stopped, and `next_event` starts them again.
    pub fn use_program(&mut self, program: Option<KeptProgram>) {
        self.program = program.map_or(Program::Running, Program::Kept);
        self.stop_waves(&STOP_ORDER[..STOP_ORDER.len() - 1]);
        for process in self
            .processes
            .iter_mut()
            .filter(|process| process.plan.role != Role::Master)
        {
            if !process.is_over() {
                process.state = ProcessState::Ended {
                    start_at: Instant(0),
                };
            }
        }
    }

    fn stop_waves(&mut self, waves: &[&[Role]]) {
        let timeout = if self.is_unit() {
            UNIT_STOP_TIMEOUT
        } else {
            STOP_TIMEOUT
        };

        for wave in waves {
            let mut children: Vec<&mut Child> = Vec::new();
            for process in self
                .processes
                .iter_mut()
                .filter(|process| wave.contains(&process.plan.role))
            {
                if let ProcessState::Running { child, .. } = &mut process.state {
                    children.push(child);
                }
            }
            stop_children(children, timeout, &self.clock, self.signals);
        }
    }
}

impl Drop for Supervisor<'_> {
    /// Stops all processes. Workers are stopped first, so that they can still return their chunks.
    /// Storage nodes and masters are stopped last.
    fn drop(&mut self) {
        self.stop_waves(&STOP_ORDER);
    }
}

/// The processes that register with the cluster. A gateway is only a client, and the directory of a
/// removed node may have been deleted.
fn nodes_among(processes: &[NodeProcess]) -> impl Iterator<Item = &NodeProcess> {
    let is_node = |plan: &Supervised| plan.role != Role::Gateway && plan.dir.is_complete();
    processes
        .iter()
        .filter(move |process| is_node(&process.plan))
}

impl NodeProcess {
    fn is_over(&self) -> bool {
        matches!(self.state, ProcessState::Over)
    }

    fn start(&mut self, program: &Program, now: Instant) -> Result<(), Failure> {
        let failed = |what: &str, error: io::Error| {
            Failure::new(
                ErrorCode::System,
                format!("cannot start {}: {what}: {error}", self.plan.name),
            )
        };

        let mut command = program.command(self.plan.role);
        command
            .arg(self.plan.dir.settings())
            .current_dir(self.plan.dir.0.parent().unwrap_or(Path::new("/")));
        // Give the process its own process group. Ctrl-C then reaches only the supervisor, which
        // stops the processes in the right order.
        command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .process_group(0);

        if let Some(path) = &self.plan.log {
            let log = File::options().create(true).append(true).open(path);
            let log = log.map_err(|error| failed(&path.display().to_string(), error))?;
            self.log_start = log
                .metadata()
                .map_err(|error| failed("its log", error))?
                .len();
            command
                .stdout(log.try_clone().map_err(|error| failed("its log", error))?)
                .stderr(log);
        }
        // This environment variable may name the masters of another cluster.
        command.env_remove(node::settings::MASTERS_VARIABLE);
        let keys = self.plan.server_keys.iter().map(|key| wire::z85(&key.0));
        command.env(SERVER_KEYS_VARIABLE, Vec::from_iter(keys).join(","));

        node::child::kill_with_parent(&mut command);
        node::child::unblock_signals(&mut command, SigSet::all());
        let child = command.spawn().map_err(|error| failed("zg", error))?;
        self.state = ProcessState::Running { child, since: now };
        Ok(())
    }

    fn last_lines(&self, count: usize) -> Vec<String> {
        self.plan
            .log
            .as_ref()
            .map_or(Vec::new(), |log| last_lines(log, self.log_start, count))
    }

    /// Schedules the restart, and returns a report.
    fn on_ended(
        &mut self,
        status: ExitStatus,
        lived: Duration,
        now: Instant,
        is_starting: bool,
    ) -> Result<String, Failure> {
        let how = match (status.code(), status.signal()) {
            (Some(code), _) => format!("exit code {code}"),
            (None, Some(signal)) => format!("signal {signal}"),
            (None, None) => status.to_string(),
        };
        let name = &self.plan.name;
        let mut report = format!("{name} exited ({how})");
        if let Some(log) = &self.plan.log {
            let lines: String = self
                .last_lines(LAST_LINES)
                .iter()
                .map(|line| format!("\n  {line}"))
                .collect();
            report += &format!(". Last lines of {}:{lines}", log.display());
        }

        if status.code() == Some(EXIT_CODE_REMOVED.into()) {
            self.state = ProcessState::Over;
            return Ok(format!(
                "{report}\n{name} was removed from the cluster, so it is not restarted"
            ));
        }

        self.failed_starts += 1;
        if is_starting && self.failed_starts >= FAILED_STARTS_MAX {
            return Err(Failure::new(
                ErrorCode::RoleFailed,
                format!("{name} failed to start: {report}"),
            ));
        }

        if lived >= STABLE_AFTER {
            self.pause = RESTART_PAUSE;
        }
        report += &format!("\nrestarting {name} in {} ms", self.pause.as_millis());
        self.state = ProcessState::Ended {
            start_at: now + self.pause,
        };
        self.pause = (self.pause * 2).min(RESTART_PAUSE_MAX);
        Ok(report)
    }
}

/// Sends SIGTERM, and SIGKILL after a timeout or a second Ctrl-C. Returns when all processes have
/// ended.
fn stop_children(
    mut children: Vec<&mut Child>,
    timeout: Duration,
    clock: &Clock,
    signals: &Signals,
) {
    for child in &children {
        // The child has not been waited for, so its process ID cannot have been reused.
        let _ = kill_process(Pid::from_child(child), Signal::TERM);
    }
    let kill_at = clock.now() + timeout;
    let mut is_urgent = false;
    loop {
        children.retain_mut(|child| matches!(child.try_wait(), Ok(None)));
        let rest = kill_at.since(clock.now());
        if children.is_empty() || rest.is_zero() || is_urgent {
            break;
        }
        is_urgent = signals.wait(Some(rest));
    }
    for child in children {
        node::log::print(
            Level::WARN,
            &format!("process {} did not stop; killing it", child.id()),
        );
        // Both calls fail only if the process has exited in the meantime.
        let _ = child.kill();
        let _ = child.wait();
    }
}

/// The last `count` lines of a file after byte `start`.
pub(crate) fn last_lines(path: &Path, start: u64, count: usize) -> Vec<String> {
    const TAIL_SIZE: u64 = 8 * 1024;
    let read = || -> io::Result<Vec<u8>> {
        let mut file = File::open(path)?;
        let length = file.metadata()?.len();
        file.seek(SeekFrom::Start(length.saturating_sub(TAIL_SIZE).max(start)))?;
        let mut tail = Vec::new();
        file.take(TAIL_SIZE).read_to_end(&mut tail)?;
        Ok(tail)
    };
    let tail = read().unwrap_or_default();
    let text = String::from_utf8_lossy(&tail);
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(count)..]
        .iter()
        .map(|line| (*line).to_owned())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_lines_of_a_log_are_read() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        std::fs::write(&path, format!("{}\na\nb\nc\n", "x".repeat(20_000))).unwrap();
        assert_eq!(last_lines(&path, 0, 2), ["b", "c"]);
        assert_eq!(last_lines(&path, 20_005, 2), ["c"]);
        assert_eq!(last_lines(&dir.path().join("none"), 0, 2), [""; 0]);
    }
}
