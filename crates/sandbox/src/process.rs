//! The main loop of a slot process: receives commands, starts programs, reaps processes, and sends reports.
//!
//! Running a short program costs one read, two pipes, one `clone` and `execve`, calls of `wait4` until no child is left, and
//! one write. `/proc` is walked only if processes remain after the main process has ended. They are killed before the
//! end is reported, unless they have time left after a SIGTERM (`grace.rs`).
//!
//! A program among the inputs is read from their mount while it starts, and no commands are read meanwhile. If its run
//! is to end while storage is away, the worker fails that read (`mount/waiting.rs`), as it does for running programs.

use std::collections::{BTreeMap, VecDeque};
use std::ffi::{CStr, CString, OsStr};
use std::io::{self, ErrorKind, Read, Write};
use std::mem::MaybeUninit;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use libc::{pid_t, sigset_t};
use rustix::fs::{Mode, OFlags};
use rustix::process::{
    Gid, Pid, Resource, Rlimit, Signal, Uid, WaitOptions, getpriority_process, getrlimit,
    kill_process, kill_process_group, waitpid,
};
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

use wire::SandboxLevel;

use crate::clock::now;
use crate::credentials::AsUser;
use crate::grace::{self, Grace};
use crate::group::{CpuTime, Group, GroupExit, Memory, OomScore};
use crate::host_file::{self, ErrorFile};
use crate::outcome::{RunEnd, Usage};
use crate::pack::{self, PackOrder, PackScope};
use crate::process_tree::{self as tree, ProcessTree};
use crate::protocol::{
    ENGINE_AWAY, Malformed, RUNS_MAX, SlotCommand, SlotReport, StartError, StartProgram,
    first_frame, frame_size,
};
use crate::sandbox::{Entered, Sandbox};
use crate::setup::{READ_SIZE, Terminations, all_signals_but, prepare, receive_settings, wait_for};
use crate::spawn::{EXIT_CODE_NOT_STARTABLE, Launcher, not_startable};
use crate::streams::{Overflow, Streams};

/// How long a `Started` report is delayed. If the run ends in that time, both reports are sent together and wake the
/// worker only once.
const STARTED_DELAY: Duration = Duration::from_millis(4);

/// How long the output of a new run stays in its pipes, so that a short run's output is read only once, after it ends.
const OUTPUT_DELAY: Duration = Duration::from_millis(1);

/// How long to wait for killed processes. Any that remain are stuck in the kernel, most likely on a dead mount: the run
/// is reported as ended, and they are reaped whenever they end.
const KILL_TIME_MAX: Duration = Duration::from_secs(2);

/// Interval of checking for remaining processes after a kill.
const KILL_CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// Time that the packer has to finish its pack after it was asked to stop.
const PACKER_STOP_TIME_MAX: Duration = Duration::from_secs(10);

/// Time limit for `StartProgram::sweeper`. Shorter than the worker's timeout for a slot process to exit.
const SWEEP_TIME_MAX: Duration = Duration::from_secs(4);

/// Why `StartProgram::sweeper` has not succeeded.
#[derive(Debug, thiserror::Error)]
enum SweepError {
    #[error("the cleanup command timed out")]
    TimedOut,
    #[error("the cleanup command failed")]
    Failed,
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Interval at which a run is checked for exceeding its memory limit. Polling is needed because the process that the
/// kernel kills may not be a child of this one, and the rest of the run must not continue without it.
const MEMORY_CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Resource limits that programs inherit from this process. A program that runs as the same user can change the limits
/// of this process, and with them those of later programs.
const LIMITS: [Resource; 16] = [
    Resource::Cpu,
    Resource::Fsize,
    Resource::Data,
    Resource::Stack,
    Resource::Core,
    Resource::Rss,
    Resource::Nproc,
    Resource::Nofile,
    Resource::Memlock,
    Resource::As,
    Resource::Locks,
    Resource::Sigpending,
    Resource::Msgqueue,
    Resource::Nice,
    Resource::Rtprio,
    Resource::Rttime,
];

/// The resource limits and the niceness that programs inherit.
type Inherited = ([Rlimit; LIMITS.len()], i32);

fn inherited() -> io::Result<Inherited> {
    Ok((LIMITS.map(getrlimit), getpriority_process(None)?))
}

/// Serves the link on standard input until it closes, then kills all processes it started and removes its group.
pub fn run() -> ! {
    let worker = rustix::process::getppid();
    let mut group = None;
    let code = open_slot(&mut group).unwrap_or_else(|error| {
        eprintln!("zg-worker slot: {error}");
        1
    });
    if let (Some(group), Some(worker)) = (group, worker) {
        group.leave(worker);
    }
    std::process::exit(code)
}

/// Enters the slot's group and sandbox, and serves the link. With a sandbox, a child process does that, and this one
/// waits. Returns the exit code.
fn open_slot(group: &mut Option<Group>) -> io::Result<i32> {
    let mut link = prepare()?;
    let (settings, incoming) = receive_settings(&mut link)?;

    let directories = settings
        .group
        .iter()
        .map(|path| OsStr::from_bytes(path.to_bytes()).into())
        .collect();
    *group = Group::at(directories);
    group.as_ref().map_or(Ok(()), Group::enter)?;
    // Open the controller's files now: the sandbox hides them.
    let memory = group.as_ref().map_or(Ok(None), Group::memory)?;
    let cpu_time = group.as_ref().and_then(Group::cpu_time);
    let exit = group.as_ref().map(Group::exit);

    let sandbox = match Sandbox::enter(&settings)? {
        Entered::Outside(child) => {
            // The worker must notice when the child closes its end.
            drop(link);
            return wait_for(child);
        }
        Entered::Inside(sandbox) => sandbox,
    };
    if settings.level != SandboxLevel::None {
        // The process outside the sandbox is responsible for removing the group.
        *group = None;
    }

    let mut slot = SlotProcess::new(link, incoming, memory, cpu_time, exit, sandbox)?;
    slot.report(&SlotReport::Ready);
    let served = slot.flush().and_then(|_| slot.serve());
    slot.kill_all();
    served.map(|()| 0)
}

/// The current run and the measured usage of its processes.
struct RunningProgram {
    run: u64,
    main: pid_t,
    started: Instant,
    usage: Usage,
    /// In bytes.
    memory_max: Option<u64>,
    is_out_of_memory: bool,
    sweeper: Vec<CString>,
    /// How the main process ended.
    end: Option<RunEnd>,
    /// Set once the processes of the run have received SIGTERM.
    grace: Option<Grace>,
}

/// A packer that is at work.
struct RunningPacker {
    /// True if it saves the files of a program that is still running.
    is_live: bool,
    number: u64,
    pid: pid_t,
    /// Set once it was asked to stop.
    kill_at: Option<Instant>,
}

impl RunningProgram {
    /// Records the end of the main process.
    fn set_end(&mut self, end: RunEnd) {
        let duration = self.started.elapsed().as_micros();
        self.usage.duration_us = u64::try_from(duration).expect("no run takes 500,000 years");
        self.end = Some(end);
    }
}

struct SlotProcess {
    link: UnixStream,
    launcher: Launcher,
    /// Starts session commands that have a terminal.
    joiner: Launcher,
    null: OwnedFd,
    /// `None` if memory is not limited here.
    memory: Option<Memory>,
    /// `None` if CPU time is not limited here.
    cpu_time: Option<CpuTime>,
    /// `None` without a control group.
    exit: Option<GroupExit>,
    oom_score: Option<OomScore>,
    terminations: Terminations,
    sandbox: Sandbox,
    streams: Streams,
    error_file: ErrorFile,
    all_cpus: CpuSet,
    /// A signal mask that blocks everything but SIGCHLD. It is in effect only while the loop waits, so that no child's
    /// exit is missed.
    waiting_mask: sigset_t,
    incoming: Vec<u8>,
    outgoing: Vec<u8>,
    /// True if `outgoing` must be sent at once. Only `Started` reports may be delayed.
    is_urgent: bool,
    inherited: Inherited,
    /// True if the last program ran as this process's user, and so could have changed its limits and CPU affinity.
    is_exposed: bool,
    /// The CPUs that this process is restricted to; empty = all.
    cpus: Vec<u32>,
    /// True once a program has changed settings that the next one would inherit. Only a new slot process can undo that.
    is_spoiled: bool,
    running: Option<RunningProgram>,
    packer: Option<RunningPacker>,
    /// The running session commands, with their run and session numbers.
    joined: BTreeMap<pid_t, (u64, u64)>,
    waiting: VecDeque<StartProgram>,
    /// The sweeper command of the previous run, if it has not succeeded yet.
    unswept: Vec<CString>,
    /// Killed processes of earlier runs that have not ended yet. They do not count for later runs.
    strays: ProcessTree,
}

impl SlotProcess {
    fn new(
        link: UnixStream,
        incoming: Vec<u8>,
        memory: Option<Memory>,
        cpu_time: Option<CpuTime>,
        exit: Option<GroupExit>,
        sandbox: Sandbox,
    ) -> io::Result<SlotProcess> {
        Ok(SlotProcess {
            link,
            launcher: Launcher {
                has_terminal: false,
            },
            joiner: Launcher { has_terminal: true },
            null: rustix::fs::open(
                c"/dev/null",
                OFlags::RDONLY | OFlags::CLOEXEC,
                Mode::empty(),
            )?,
            memory,
            cpu_time,
            exit,
            oom_score: OomScore::open(),
            terminations: Terminations::open()?,
            sandbox,
            streams: Streams::new()?,
            error_file: ErrorFile::default(),
            all_cpus: sched_getaffinity(None)?,
            waiting_mask: all_signals_but(Some(libc::SIGCHLD)),
            incoming,
            outgoing: Vec::new(),
            is_urgent: false,
            inherited: inherited()?,
            is_exposed: false,
            cpus: Vec::new(),
            is_spoiled: false,
            running: None,
            packer: None,
            joined: BTreeMap::new(),
            waiting: VecDeque::new(),
            unswept: Vec::new(),
            strays: ProcessTree::new(),
        })
    }

    /// Returns when the worker has closed the link.
    fn serve(&mut self) -> io::Result<()> {
        // Commands may have arrived together with the settings.
        self.execute_received()?;
        self.start_next();

        loop {
            // Any reports that are still queued were delayed in the previous iteration.
            let has_delayed = !self.outgoing.is_empty();
            let is_new = self.streams.are_unwatched();
            let checks_memory = self
                .running
                .as_ref()
                .is_some_and(|running| running.memory_max.is_some());
            let timeout = self.timeout(is_new, has_delayed, checks_memory);
            let [is_readable, is_signaled] = self.wait(true, timeout)?;

            if is_signaled && self.terminations.take() {
                self.report(&SlotReport::Signaled);
            }
            if is_readable && !self.receive()? {
                return Ok(());
            }

            self.reap();
            if is_new
                && self
                    .running
                    .as_ref()
                    .is_some_and(|running| running.end.is_none() || running.grace.is_some())
            {
                self.streams.watch()?;
            }
            if checks_memory && self.has_run_out_of_memory() || self.streams.take_alarm() {
                self.kill_all();
            }
            if self
                .packer
                .as_ref()
                .is_some_and(|packer| packer.kill_at.is_some_and(|at| at <= now()))
            {
                self.kill_packer();
            }

            self.start_next();
            if (has_delayed && !is_new || self.is_urgent) && !self.flush()? || self.is_spoiled {
                return Ok(());
            }
        }
    }

    /// The time until the loop has something to do without being woken.
    fn timeout(&self, is_new: bool, has_delayed: bool, checks_memory: bool) -> Option<Duration> {
        let is_ending = self
            .running
            .as_ref()
            .is_some_and(|running| running.grace.is_some())
            || self
                .packer
                .as_ref()
                .is_some_and(|packer| packer.kill_at.is_some());

        let timeouts = [
            (is_new, OUTPUT_DELAY),
            (has_delayed, STARTED_DELAY),
            (is_ending, grace::CHECK_INTERVAL),
            (checks_memory, MEMORY_CHECK_INTERVAL),
        ];
        timeouts
            .into_iter()
            .find_map(|(applies, timeout)| applies.then_some(timeout))
    }

    /// Waits until the link is readable, a child ends, output cannot be stored, or the timeout expires. Returns whether
    /// the link is readable, and whether SIGTERM is pending.
    fn wait(&self, for_link: bool, timeout: Option<Duration>) -> io::Result<[bool; 2]> {
        let pollfd = |fd| libc::pollfd {
            fd,
            events: libc::POLLIN,
            revents: 0,
        };
        let mut files = [
            self.link.as_raw_fd(),
            self.terminations.as_raw_fd(),
            self.streams.alarm().as_raw_fd(),
        ]
        .map(pollfd);
        let count = if for_link {
            files.len() as libc::nfds_t
        } else {
            0
        };
        let timeout = timeout.map(|timeout| libc::timespec {
            tv_sec: timeout.as_secs() as libc::time_t,
            tv_nsec: libc::c_long::from(timeout.subsec_nanos()),
        });
        let timeout = timeout
            .as_ref()
            .map_or(std::ptr::null(), std::ptr::from_ref);

        // SAFETY: all pointers stay valid until the call returns.
        let ready = unsafe { libc::ppoll(files.as_mut_ptr(), count, timeout, &self.waiting_mask) };
        if ready < 0 {
            let error = io::Error::last_os_error();
            return if error.kind() == ErrorKind::Interrupted {
                Ok([false; 2])
            } else {
                Err(error)
            };
        }
        Ok([files[0].revents != 0, files[1].revents != 0])
    }

    /// Reads once and executes all complete commands. Returns false if the worker has closed the link.
    fn receive(&mut self) -> io::Result<bool> {
        let mut bytes = [0; READ_SIZE];
        match self.link.read(&mut bytes) {
            Ok(0) => return Ok(false),
            Ok(length) => self.incoming.extend_from_slice(&bytes[..length]),
            Err(error) if error.kind() == ErrorKind::ConnectionReset => return Ok(false),
            Err(error) => return Err(error),
        }
        self.execute_received()?;
        Ok(true)
    }

    fn execute_received(&mut self) -> io::Result<()> {
        let incoming = std::mem::take(&mut self.incoming);
        let mut rest = &incoming[..];
        while let Some(body) = first_frame(rest).map_err(io::Error::other)? {
            self.execute(SlotCommand::decode(body).map_err(io::Error::other)?)?;
            rest = &rest[frame_size(body)..];
        }
        // Copied, so that a huge command does not occupy memory forever.
        self.incoming = if rest.len() == incoming.len() {
            incoming
        } else {
            rest.to_vec()
        };
        Ok(())
    }

    fn execute(&mut self, command: SlotCommand) -> io::Result<()> {
        match command {
            SlotCommand::Open(_) => return Err(io::Error::other(Malformed)),
            SlotCommand::Start(start) => {
                if self.waiting.len() + usize::from(self.running.is_some()) == RUNS_MAX {
                    return Err(io::Error::other(Malformed));
                }
                self.waiting.push_back(start);
            }
            SlotCommand::Terminate { run, notice } => {
                if self.has_run(run) {
                    self.error_file.note(&notice);
                    let grace = Grace::begin(&self.processes_of_run());
                    self.running.as_mut().expect("checked above").grace = Some(grace);
                }
                self.drop_waiting(run, Signal::TERM);
            }
            SlotCommand::Kill { run } => {
                if self.has_run(run) {
                    self.kill_all();
                }
                self.drop_waiting(run, Signal::KILL);
            }
            SlotCommand::Signal {
                run,
                number,
                target,
            } => {
                let main = self
                    .running
                    .as_ref()
                    .filter(|_| self.is_running(run))
                    .map(|running| running.main);
                if let Some((main, signal)) = main.zip(Signal::from_named_raw(number.into())) {
                    tree::signal(&tree::targets(main, target), signal);
                }
            }
            SlotCommand::Pack(order) => self.pack(&order),
            SlotCommand::StopPack { number } => {
                if let Some(packer) = self
                    .packer
                    .as_mut()
                    .filter(|packer| packer.number == number)
                {
                    packer.kill_at.get_or_insert(now() + PACKER_STOP_TIME_MAX);
                    signal_child(packer.pid, pack::STOP);
                }
            }
            SlotCommand::Join { session, start } => self.join(session, &start),
            SlotCommand::Leave { session, .. } => {
                let leaders = self
                    .joined
                    .iter()
                    .filter(|(_, (_, joined))| *joined == session);
                for leader in leaders.filter_map(|(pid, _)| Pid::from_raw(*pid)) {
                    // It may have ended, and not been reaped yet.
                    let _ = kill_process_group(leader, Signal::KILL);
                }
            }
        }
        Ok(())
    }

    /// Starts the packer.
    fn pack(&mut self, order: &PackOrder) {
        let is_live = order.scope == PackScope::Save;
        let mut start = || {
            if self.packer.is_some() || is_live != self.running.is_some() {
                return Err(io::Error::other("the run has ended"));
            }
            // Leaving a control group takes milliseconds, so after a run its limit is lifted instead.
            if let Some(memory) = self.memory.as_mut().filter(|_| !is_live) {
                memory.limit(None)?;
            }
            pack::start(
                order,
                self.sandbox.open_for_packer(order)?,
                self.exit.as_ref().filter(|_| is_live),
            )
        };

        match start() {
            Ok(pid) => {
                self.packer = Some(RunningPacker {
                    number: order.number,
                    pid,
                    is_live,
                    kill_at: None,
                })
            }
            Err(error) => {
                if !is_live {
                    eprintln!("zg-worker slot: cannot start the packer: {error}");
                }
                self.report(&SlotReport::Packed {
                    number: order.number,
                    is_interrupted: true,
                });
            }
        }
    }

    /// Kills the packer without waiting for it: it may be stuck on a file system that does not answer.
    fn kill_packer(&mut self) {
        let Some(packer) = self.packer.take() else {
            return;
        };
        signal_child(packer.pid, Signal::KILL);
        self.strays.insert(packer.pid, tree::own_pid());
        self.report(&SlotReport::Packed {
            number: packer.number,
            is_interrupted: false,
        });
    }

    /// The processes of the current run and of its sessions.
    fn processes_of_run(&self) -> ProcessTree {
        let mut processes = tree::descendants(tree::own_pid());
        let packer = self.packer.as_ref().map(|packer| packer.pid);
        processes.retain(|pid, _| !self.strays.contains_key(pid) && packer != Some(*pid));
        processes
    }

    /// Starts a session command alongside the running program.
    fn join(&mut self, session: u64, start: &StartProgram) {
        let run = start.run;
        let exit_code = match self.is_running(run).then(|| self.launch_beside(start)) {
            Some(Ok(pid)) => {
                self.joined.insert(pid, (run, session));
                None
            }
            Some(Err(error)) => Some(error.exit_code),
            None => Some(EXIT_CODE_NOT_STARTABLE),
        };
        self.report(&SlotReport::Joined {
            run,
            session,
            exit_code,
        });
    }

    fn launch_beside(&self, start: &StartProgram) -> Result<pid_t, StartError> {
        let (launcher, outputs, flags) = if start.stdout.is_empty() {
            (
                &self.joiner,
                [&start.stdin; 2],
                [OFlags::RDWR, OFlags::RDWR],
            )
        } else {
            (
                &self.launcher,
                [&start.stdout, &start.stderr],
                [OFlags::RDONLY, OFlags::WRONLY],
            )
        };
        let files = [
            open("cannot read", &self.sandbox, &start.stdin, flags[0])?,
            open("cannot write to", &self.sandbox, outputs[0], flags[1])?,
            open("cannot write to", &self.sandbox, outputs[1], flags[1])?,
        ];

        let as_user = |errno| not_startable("cannot change the user for", &start.program, errno);
        let user = start.user.as_ref().filter(|_| !start.is_runtime);
        if let Some(user) = user {
            // The command reopens its terminal, so its user must own it.
            let (user, group) = (Uid::from_raw(user.user), Gid::from_raw(user.group));
            rustix::fs::fchown(&files[0], Some(user), Some(group)).map_err(as_user)?;
        }

        let launch = || {
            let _acting = AsUser::of(user).map_err(as_user)?;
            launcher.launch(start, &files)
        };
        OomScore::start_first_victim(self.oom_score.as_ref(), launch).inspect_err(|error| {
            // If the client has disconnected, the message is lost.
            let _ = rustix::io::write(&files[2], format!("{}\n", error.message).as_bytes());
        })
    }

    /// Returns true if this run's main process is running. A command may arrive after it has ended.
    fn is_running(&self, run: u64) -> bool {
        self.running
            .as_ref()
            .is_some_and(|running| running.run == run && running.end.is_none())
    }

    /// True until the end of this run is reported.
    fn has_run(&self, run: u64) -> bool {
        self.running
            .as_ref()
            .is_some_and(|running| running.run == run)
    }

    /// Drops a waiting run and reports it as killed by this signal.
    fn drop_waiting(&mut self, run: u64, signal: Signal) {
        let Some(position) = self.waiting.iter().position(|start| start.run == run) else {
            return;
        };
        self.waiting.remove(position);
        let end = RunEnd::Signal(signal.as_raw() as u8);
        self.report(&SlotReport::Exited {
            run,
            end,
            usage: Usage::default(),
            memory_peak_bytes: None,
        });
    }

    /// Finishes a run that is over, and starts the next one.
    fn start_next(&mut self) {
        loop {
            match &self.running {
                Some(running) if !self.is_over(running) => return,
                Some(_) => self.finish(),
                None => {
                    let Some(start) = self.waiting.pop_front() else {
                        return;
                    };
                    self.start(&start);
                }
            }
        }
    }

    fn is_over(&self, running: &RunningProgram) -> bool {
        let Some(grace) = &running.grace else {
            return running.end.is_some();
        };
        let mut processes = self.processes_of_run();
        // A shell of `zg job shell` ignores SIGTERM.
        processes.retain(|pid, _| !self.joined.contains_key(pid));
        grace.is_over(running.end.is_some(), &processes)
    }

    fn start(&mut self, start: &StartProgram) {
        let run = start.run;
        let started = now();
        if self.is_exposed && inherited().ok() != Some(self.inherited) {
            self.is_spoiled = true;
            // The worker retries the run in a new slot process.
            let message = "a program has changed the limits of its slot".to_owned();
            let error = StartError {
                exit_code: EXIT_CODE_NOT_STARTABLE,
                errno: libc::EAGAIN,
                message,
            };
            return self.report(&SlotReport::Failed { run, error });
        }

        if let Err(why) = self.sweep() {
            // The leftover container may write to the same files.
            let message = format!("cannot clean up after the previous run: {why}");
            let error = StartError {
                exit_code: EXIT_CODE_NOT_STARTABLE,
                errno: ENGINE_AWAY,
                message,
            };
            return self.report(&SlotReport::Failed { run, error });
        }

        if let Some(memory) = &mut self.memory
            && let Err(error) = memory.limit(start.memory)
        {
            // Most likely the limit is too small to start anything, or is below the current usage, which includes
            // in-memory files left by an earlier run.
            let message = match start.memory {
                Some(bytes) => format!("cannot limit memory to {bytes} bytes: {error}"),
                None => format!("cannot remove the memory limit: {error}"),
            };
            let errno = error.raw_os_error().unwrap_or_default();
            let error = StartError {
                exit_code: EXIT_CODE_NOT_STARTABLE,
                errno,
                message,
            };
            return self.report(&SlotReport::Failed { run, error });
        }

        match self.launch(start) {
            Ok(main) => {
                self.running = Some(RunningProgram {
                    run,
                    main,
                    started,
                    usage: Usage::default(),
                    memory_max: start.memory,
                    is_out_of_memory: false,
                    sweeper: start.sweeper.clone(),
                    end: None,
                    grace: None,
                });
                self.report(&SlotReport::Started {
                    run,
                    pid: main.unsigned_abs(),
                });
            }
            Err(error) => {
                std::mem::take(&mut self.error_file).note(&format!("zg: {}\n", error.message));
                self.streams.end();
                self.report(&SlotReport::Failed { run, error });
            }
        }
    }

    fn launch(&mut self, start: &StartProgram) -> Result<pid_t, StartError> {
        self.sandbox
            .prepare(start)
            .map_err(|error| match error.kind() {
                ErrorKind::PermissionDenied => StartError {
                    message: error.to_string(),
                    ..in_slot(error)
                },
                _ => in_slot(error),
            })?;
        self.use_cpus(start).map_err(in_slot)?;
        self.streams.begin(start.output_size_max).map_err(in_slot)?;
        let mut stdin = self.open_stdin(start)?;

        let as_user = |errno| not_startable("cannot change the user for", &start.program, errno);
        let acting = AsUser::of(start.user.as_ref()).map_err(as_user)?;
        if let Some(file) = &start.stdin_file {
            stdin = host_file::open_input(&self.sandbox, file)
                .map_err(|errno| not_startable("cannot read standard input from", file, errno))?;
        }
        let files = [
            stdin,
            self.open_output(start, "output", &start.stdout, start.stdout_file.as_deref())?,
            self.open_output(start, "error", &start.stderr, start.stderr_file.as_deref())?,
        ];
        drop(acting);

        self.error_file = ErrorFile::of(start, &files[2]);
        let user = start.user.as_ref().filter(|_| !start.is_runtime);
        self.is_exposed = user.is_none();
        OomScore::start_first_victim(self.oom_score.as_ref(), || {
            let _acting = AsUser::of(user).map_err(as_user)?;
            self.launcher.launch(start, &files)
        })
    }

    /// Opens the standard input that the worker has provided.
    fn open_stdin(&self, start: &StartProgram) -> Result<OwnedFd, StartError> {
        let what = "cannot read standard input from";
        match &start.stdin_files {
            Some(files) => self
                .sandbox
                .open_input(files, &start.stdin, OFlags::RDONLY)
                .map_err(|errno| not_startable(what, &start.stdin, errno)),
            None if start.stdin.to_bytes() == b"/dev/null" => {
                self.null.try_clone().map_err(in_slot)
            }
            None => open(what, &self.sandbox, &start.stdin, OFlags::RDONLY),
        }
    }

    /// Opens standard output or error: the job's own `file`, or else a pipe to `spool`. The caller has taken on the
    /// run's user, so that the program can reopen a pipe as `/dev/stdout`.
    fn open_output(
        &mut self,
        start: &StartProgram,
        what: &str,
        spool: &CStr,
        file: Option<&CStr>,
    ) -> Result<OwnedFd, StartError> {
        let Some(file) = file else {
            return self
                .streams
                .pipe_to(self.sandbox.host_path(spool))
                .map_err(in_slot);
        };

        let opened = host_file::open_output(&self.sandbox, file, start).map_err(|errno| {
            not_startable(&format!("cannot write standard {what} to"), file, errno)
        })?;
        if start.is_runtime {
            self.streams
                .pipe_to_open(opened.into(), start.user.clone())
                .map_err(in_slot)
        } else {
            Ok(opened)
        }
    }

    /// Applies the next program's CPU affinity and CPU time limit to this process, from which the program inherits
    /// them.
    fn use_cpus(&mut self, start: &StartProgram) -> io::Result<()> {
        if let Some(cpu_time) = &mut self.cpu_time {
            // The affinity alone is not enough, because a program can change it.
            cpu_time.limit(Some(start.cpus_milli).filter(|milli| *milli > 0))?;
        }
        if !self.is_exposed && self.cpus == start.cpus {
            return Ok(());
        }

        self.cpus.clone_from(&start.cpus);
        let mut set = CpuSet::new();
        for cpu in &start.cpus {
            set.set(*cpu as usize);
        }
        Ok(sched_setaffinity(
            None,
            if start.cpus.is_empty() {
                &self.all_cpus
            } else {
                &set
            },
        )?)
    }

    fn finish(&mut self) {
        let is_out_of_memory = self.has_run_out_of_memory();
        let mut memory_peak_bytes = 0;
        if is_out_of_memory && let Some(memory) = &mut self.memory {
            memory_peak_bytes = memory.peak();
            // Lift the limit: in-memory files may still fill the group, and the kernel would kill this process next.
            if let Err(error) = memory.limit(None) {
                eprintln!("zg-worker slot: cannot remove the memory limit: {error}");
            }
        }

        self.kill_all();
        let error_file = std::mem::take(&mut self.error_file);
        if is_out_of_memory {
            error_file.note("zg: *** oom-kill: the job has run out of memory ***\n");
        }
        let overflow = self.streams.end();
        // Discard a late alarm: the run has already ended.
        self.streams.take_alarm();

        let Some(RunningProgram {
            run,
            usage,
            memory_max,
            end: Some(end),
            ..
        }) = self.running.take()
        else {
            unreachable!("kill_all sets the end of the current run");
        };
        let end = match overflow {
            _ if is_out_of_memory => RunEnd::OutOfMemory,
            Some(Overflow::Limit | Overflow::Disk) => RunEnd::OutputTooLarge,
            None => end,
        };
        let memory_peak_bytes =
            Some(memory_peak_bytes).filter(|peak| memory_max.is_some() && *peak > 0);
        self.report(&SlotReport::Exited {
            run,
            end,
            usage,
            memory_peak_bytes,
        });

        // The worker collects the outputs meanwhile. If it has closed the link, the next read notices.
        let _ = self.flush();
        if let Err(error) = self.sandbox.clean_memory() {
            eprintln!("zg-worker slot: cannot clean up the shared memory of a run: {error}");
        }
    }

    /// Returns true if the kernel has killed a process of the run for lack of memory, or, without a control group, if
    /// the run exceeds its limit.
    fn has_run_out_of_memory(&mut self) -> bool {
        let Some(running) = &mut self.running else {
            return false;
        };
        running.is_out_of_memory |= match &mut self.memory {
            Some(memory) => memory.has_killed(),
            None => running
                .memory_max
                .is_some_and(|limit| limit < tree::memory_bytes(limit)),
        };
        running.is_out_of_memory
    }

    /// Kills and reaps all processes of the run, including the main process.
    fn kill_all(&mut self) {
        let deadline = now() + KILL_TIME_MAX;
        while self.reap() {
            let left = tree::kill_descendants(&self.strays);
            if left.is_empty() {
                break;
            }
            if deadline < now() {
                self.strays.extend(left);
                break;
            }
            // A process that ends interrupts the wait.
            if let Err(error) = self.wait(false, Some(KILL_CHECK_INTERVAL)) {
                eprintln!("zg-worker slot: cannot wait: {error}");
            }
        }

        self.kill_packer();
        let Some(running) = &mut self.running else {
            return;
        };
        running.grace = None;
        if running.end.is_none() {
            running.set_end(RunEnd::Signal(libc::SIGKILL as u8));
        }

        let sweeper = std::mem::take(&mut running.sweeper);
        if !sweeper.is_empty() {
            self.unswept = sweeper;
            if let Err(why) = self.sweep() {
                eprintln!("zg-worker slot: cannot clean up after a run yet: {why}");
            }
        }
    }

    /// Runs the sweeper command of the last run, if it is still pending, and waits for it.
    fn sweep(&mut self) -> Result<(), SweepError> {
        if self.unswept.is_empty() {
            return Ok(());
        }
        let pid = self.launcher.launch_plain(&self.unswept);
        let pid = pid.map_err(io::Error::from)?;

        let deadline = now() + SWEEP_TIME_MAX;
        loop {
            match waitpid(Pid::from_raw(pid), WaitOptions::NOHANG) {
                Ok(None) if now() < deadline => {}
                Ok(None) => {
                    // It is reaped later as a stray.
                    self.strays.extend(tree::kill_descendants(&self.strays));
                    return Err(SweepError::TimedOut);
                }
                Ok(Some((_, status))) if status.exit_status() == Some(0) => {
                    self.unswept.clear();
                    return Ok(());
                }
                Ok(Some(_)) | Err(_) => return Err(SweepError::Failed),
            }
            self.wait(false, Some(KILL_CHECK_INTERVAL))?;
        }
    }

    /// Reaps all ended children. Returns false if no child is left.
    fn reap(&mut self) -> bool {
        loop {
            let mut status = 0;
            let mut usage = MaybeUninit::<libc::rusage>::uninit();
            // SAFETY: both are written by the call before it returns a process id.
            let pid = unsafe { libc::wait4(-1, &mut status, libc::WNOHANG, usage.as_mut_ptr()) };
            match pid {
                0 => return true,
                ..0 => {
                    self.strays.clear();
                    return false;
                }
                // SAFETY: a child was reaped, so its usage was written.
                1.. => self.count(pid, status, unsafe { usage.assume_init_ref() }),
            }
        }
    }

    /// Adds the usage of a reaped process to its run.
    fn count(&mut self, pid: pid_t, status: i32, usage: &libc::rusage) {
        if self.strays.remove(&pid).is_some() {
            return;
        }
        if let Some(packer) = self.packer.take_if(|packer| packer.pid == pid) {
            // It is not part of the run. If it exits with an error, its pack shows that, but a save is dropped.
            let is_interrupted = libc::WIFSIGNALED(status) || packer.is_live && status != 0;
            return self.report(&SlotReport::Packed {
                number: packer.number,
                is_interrupted,
            });
        }

        if let Some((run, session)) = self.joined.remove(&pid) {
            let exit_code = if libc::WIFSIGNALED(status) {
                128 + libc::WTERMSIG(status) as u8
            } else {
                libc::WEXITSTATUS(status) as u8
            };
            self.report(&SlotReport::Joined {
                run,
                session,
                exit_code: Some(exit_code),
            });
        }

        let Some(running) = &mut self.running else {
            return;
        };
        running.usage.cpu_us += timeval_us(usage.ru_utime) + timeval_us(usage.ru_stime);
        running.usage.max_rss_kib = running
            .usage
            .max_rss_kib
            .max(usage.ru_maxrss.unsigned_abs());
        if pid == running.main {
            running.set_end(if libc::WIFSIGNALED(status) {
                RunEnd::Signal(libc::WTERMSIG(status) as u8)
            } else {
                RunEnd::Code(libc::WEXITSTATUS(status) as u8)
            });
            if running.grace.is_none() && running.end == Some(RunEnd::Signal(libc::SIGTERM as u8)) {
                running.grace = Some(Grace::expected());
            }
        }
    }

    fn report(&mut self, report: &SlotReport) {
        match report {
            SlotReport::Ready | SlotReport::Started { .. } => (),
            SlotReport::Exited { .. }
            | SlotReport::Failed { .. }
            | SlotReport::Joined { .. }
            | SlotReport::Packed { .. }
            | SlotReport::Signaled => self.is_urgent = true,
        }
        report.append_to(&mut self.outgoing);
    }

    /// Sends all queued reports. Returns false if the worker has closed the link. Never blocks: with at most RUNS_MAX
    /// runs, the reports always fit into the socket buffer.
    fn flush(&mut self) -> io::Result<bool> {
        let sent = self.link.write_all(&self.outgoing);
        self.outgoing.clear();
        self.is_urgent = false;
        match sent {
            Ok(()) => Ok(true),
            Err(error)
                if matches!(
                    error.kind(),
                    ErrorKind::BrokenPipe | ErrorKind::ConnectionReset
                ) =>
            {
                Ok(false)
            }
            Err(error) => Err(error),
        }
    }
}

fn in_slot(error: io::Error) -> StartError {
    StartError {
        exit_code: EXIT_CODE_NOT_STARTABLE,
        errno: error.raw_os_error().unwrap_or_default(),
        message: format!("cannot prepare the slot: {error}"),
    }
}

/// Opens a file that the worker has provided for a standard stream.
fn open(what: &str, sandbox: &Sandbox, path: &CStr, flags: OFlags) -> Result<OwnedFd, StartError> {
    let flags = flags | OFlags::CLOEXEC | OFlags::NOCTTY | OFlags::NOFOLLOW;
    rustix::fs::open(&*sandbox.host_path(path), flags, Mode::empty())
        .map_err(|errno| not_startable(what, path, errno))
}

fn signal_child(pid: pid_t, signal: Signal) {
    // The id of a child is not reused before it is reaped.
    let _ = kill_process(
        Pid::from_raw(pid).expect("a process id is positive"),
        signal,
    );
}

fn timeval_us(time: libc::timeval) -> u64 {
    time.tv_sec.unsigned_abs() * 1_000_000 + time.tv_usec.unsigned_abs()
}
