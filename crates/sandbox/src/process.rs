//! The main loop of a slot process: receives commands, starts programs, reaps processes, and sends
//! reports.
//!
//! Running a short program costs one read, two pipes, one `clone` and `execve`, calls of `wait4`
//! until no child is left, and one write. `/proc` is walked only if processes remain after the main
//! process has ended. They are killed before the end is reported, unless they are in the grace
//! period after a SIGTERM (`process/grace_period.rs`).
//!
//! A program that is one of the inputs is read from the input mount while it starts, and no
//! commands are read meanwhile. If its run must be stopped while storage is unavailable, the worker
//! fails that read (`worker/src/mount/waiting.rs`), as it does for running programs.

mod container;
mod copying;
mod end;
mod freezer;
mod grace_period;
pub(crate) mod lease;
pub(crate) mod live;
mod packing;
mod range;
mod saving;
pub(crate) mod setup;
mod signals;
mod spawn;
mod start;
mod stdio;

use std::collections::{BTreeMap, VecDeque};
use std::ffi::OsString;
use std::io::{self, ErrorKind, PipeReader, Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use libc::pid_t;
use nix::poll::{PollFd, PollFlags, ppoll};
use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use rustix::net::SendFlags;
use rustix::process::{
    Pid, Resource, Rlimit, Signal, getpriority_process, getrlimit, kill_process, kill_process_group,
};
use rustix::thread::{CpuSet, sched_getaffinity};
use wire::SandboxLevel;

pub use stdio::connected::set_terminal_size;

use crate::area::STOP;
use crate::cgroup::mount::ShownUsage;
use crate::cgroup::{CpuTime, Group, GroupExit, Memory, OomScore};
use crate::collect::additions::{Additions, CleanDirectories};
use crate::linux::clock::now;
use crate::linux::process_tree::{self as tree, ProcessTree};
use crate::protocol::files::RunInputs;
use crate::protocol::outcome::{RunEnd, SlotContents, Usage};
use crate::protocol::pack::{PackOrder, PackScope};
use crate::protocol::start::{Launcher, StartProgram};
use crate::protocol::{Malformed, RUNS_MAX, SlotCommand, SlotReport, StartError, first_of};
use crate::rootfs::{Entered, Sandbox};
use crate::tickets::Tickets;
use grace_period::Grace;
use lease::SlotLease;
use live::LiveRun;
use range::Range;
use setup::{READ_SIZE, prepare, receive_settings};
use signals::{StopSignals, wait_for, waiting_mask};
use stdio::redirect::ErrorFile;
use stdio::spool::Streams;

/// How long a `Started` report is delayed. If the run ends in that time, both reports are sent
/// together and wake the worker only once.
const STARTED_DELAY: Duration = Duration::from_millis(4);

/// How long the output of a new run stays in its pipes, so that a short run's output is read only
/// once, after it ends.
const OUTPUT_DELAY: Duration = Duration::from_millis(1);

/// The same for an appended run. The runs before it were short, and have printed little.
const APPENDED_OUTPUT_DELAY: Duration = Duration::from_millis(20);

/// Time that the packer has to finish its pack after it was asked to stop.
const PACKER_STOP_TIME_MAX: Duration = Duration::from_secs(10);

/// Interval at which a run is checked for exceeding its memory limit. Polling is needed because the
/// process that the kernel kills may not be a child of this one, and the rest of the run must not
/// continue without it.
const MEMORY_CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Resource limits that programs inherit from this process. A program that runs as the same user
/// can change the limits of this process, and thereby the limits of later programs.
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

/// Serves the link on standard input until it closes, then kills all processes it started and
/// removes its cgroup.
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

/// Enters the slot's cgroup and sandbox, and serves the link. With a sandbox, a child process
/// serves the link, and this process waits for it. Returns the exit code.
fn open_slot(group: &mut Option<Group>) -> io::Result<i32> {
    let (mut link, tickets) = prepare()?;
    let (settings, incoming) = receive_settings(&mut link)?;
    let lock = lease::lock_slot(&settings.directory);

    *group = Group::of(&settings);
    group.as_ref().map_or(Ok(()), Group::enter)?;
    // Open the controller's files now: the sandbox hides them.
    let memory = group.as_ref().map_or(Ok(None), Group::memory)?;
    let cpu_time = group.as_ref().and_then(Group::cpu_time);
    let exit = group.as_ref().map(Group::exit);

    let entered = Sandbox::enter(&settings).inspect_err(|error| report_failure(&link, error))?;
    let sandbox = match entered {
        Entered::Outside(child) => {
            // The worker must notice when the child closes its end.
            drop((link, tickets));
            return wait_for(child);
        }
        Entered::Inside(sandbox) => sandbox,
    };
    if settings.level != SandboxLevel::None {
        // The process outside the sandbox keeps the lock, and is responsible for removing the
        // cgroup.
        drop(lock);
        *group = None;
    }

    let mut slot = SlotProcess::new(link, tickets, incoming, memory, cpu_time, exit, sandbox)?;
    slot.report(&SlotReport::Ready);
    let served = slot.flush().and_then(|_| slot.serve());
    slot.kill_all();
    slot.sandbox.close();
    served.map(|()| 0)
}

/// Reports why this process failed to start up.
fn report_failure(mut link: &UnixStream, error: &io::Error) {
    let error = StartError::of_slot(error);
    let mut frame = Vec::new();
    SlotReport::Failed { run: 0, error }.append_to(&mut frame);
    // The worker may have closed the link.
    let _ = link.write_all(&frame);
}

/// The current run and the measured usage of its processes.
struct RunningProgram {
    run: u64,
    main: pid_t,
    started: Instant,
    usage: Usage,
    /// The run's memory limit, in bytes.
    memory_max: Option<u64>,
    /// See `Limits::shown_memory`.
    shown_memory: u64,
    shown_usage: Option<ShownUsage>,
    /// When the run's memory is checked next.
    memory_check_at: Instant,
    is_out_of_memory: bool,
    inputs: RunInputs,
    launcher: Launcher,
    has_terminal: bool,
    /// How the main process ended.
    end: Option<RunEnd>,
    /// Set once the processes of the run have received SIGTERM.
    grace: Option<Grace>,
    /// Set while `main` is the copier. Holds the program to start after it.
    copying: Option<(Copier, StartProgram)>,
    /// Where the next skipped save is reported. Set if the run has checkpoints.
    save_notes: ErrorFile,
    /// True if the last save was skipped.
    has_skipped_save: bool,
    live: Option<LiveRun>,
    /// When the run's pipes are handed to the thread that stores its output.
    watch_at: Instant,
    /// The run's command, as long as the slot may collect its outputs by itself.
    start: Option<StartProgram>,
}

/// A copier that was started.
struct Copier {
    pid: pid_t,
    /// True once the copier's run was killed.
    is_canceled: bool,
    /// Delivers a `StartError` if the copier fails.
    failure: PipeReader,
}

/// A running packer.
struct RunningPacker {
    order: PackOrder,
    pid: pid_t,
    /// When to kill the packer. Set once it has been asked to stop.
    kill_at: Option<Instant>,
    /// Delivers the reason if the packer fails.
    failure: PipeReader,
}

impl RunningProgram {
    fn new(run: u64, main: pid_t, started: Instant) -> Self {
        Self {
            run,
            main,
            started,
            usage: Usage::default(),
            memory_max: None,
            shown_memory: 0,
            shown_usage: None,
            memory_check_at: started + MEMORY_CHECK_INTERVAL,
            is_out_of_memory: false,
            inputs: RunInputs::default(),
            launcher: Launcher::Direct,
            has_terminal: false,
            end: None,
            grace: None,
            copying: None,
            save_notes: ErrorFile::default(),
            has_skipped_save: false,
            live: None,
            watch_at: started + OUTPUT_DELAY,
            start: None,
        }
    }

    /// True if the run has lasted so long that its pipes may be full.
    fn needs_watching(&self) -> bool {
        self.grace.is_some() || self.end.is_none() && self.watch_at <= now()
    }

    /// Records the end of the main process.
    fn set_end(&mut self, end: RunEnd) {
        let duration = self.started.elapsed().as_micros();
        self.usage.duration_us = u64::try_from(duration).expect("no run takes 500,000 years");
        self.end = Some(end);
    }
}

struct SlotProcess {
    link: UnixStream,
    tickets: Tickets,
    null: OwnedFd,
    /// The cgroup's memory controller; `None` if the slot cannot limit memory.
    memory: Option<Memory>,
    /// The cgroup's CPU time limit; `None` if the slot cannot limit CPU time.
    cpu_time: Option<CpuTime>,
    /// The open files for leaving the cgroup; `None` without a cgroup.
    exit: Option<GroupExit>,
    oom_score: Option<OomScore>,
    stop_signals: StopSignals,
    sandbox: Sandbox,
    streams: Streams,
    error_file: ErrorFile,
    all_cpus: CpuSet,
    incoming: Vec<u8>,
    outgoing: Vec<u8>,
    /// True if `outgoing` must be sent at once. Only `Started` reports may be delayed.
    is_urgent: bool,
    inherited: Inherited,
    /// True if the last program ran as this process's user, and so could have changed its limits
    /// and CPU affinity.
    is_exposed: bool,
    /// The CPUs that this process is restricted to; empty = all.
    cpus: Vec<u32>,
    /// True once a program has changed settings that the next one would inherit. Only a new slot
    /// process can undo that.
    is_spoiled: bool,
    running: Option<RunningProgram>,
    lease: SlotLease,
    packer: Option<RunningPacker>,
    /// The files of the last run, until they are packed. `None` if it has changed anything else.
    additions: Option<Additions>,
    clean_directories: CleanDirectories,
    /// The running session commands, with their run and session numbers.
    joined: BTreeMap<pid_t, (u64, u64)>,
    waiting: VecDeque<StartProgram>,
    range: Range,
    /// The waiting run whose inputs have been copied.
    copied: Option<u64>,
    /// The sweeper command of the previous run, if it has not succeeded yet.
    unswept: Vec<OsString>,
    /// Killed processes of earlier runs that have not ended yet. They do not count for later runs.
    strays: ProcessTree,
}

impl SlotProcess {
    fn new(
        link: UnixStream,
        tickets: Tickets,
        incoming: Vec<u8>,
        memory: Option<Memory>,
        cpu_time: Option<CpuTime>,
        exit: Option<GroupExit>,
        sandbox: Sandbox,
    ) -> io::Result<SlotProcess> {
        Ok(SlotProcess {
            link,
            tickets,
            null: rustix::fs::open(
                c"/dev/null",
                OFlags::RDONLY | OFlags::CLOEXEC,
                Mode::empty(),
            )?,
            memory,
            cpu_time,
            exit,
            oom_score: OomScore::open(),
            stop_signals: StopSignals::open()?,
            sandbox,
            streams: Streams::new()?,
            error_file: ErrorFile::default(),
            all_cpus: sched_getaffinity(None)?,
            incoming,
            outgoing: Vec::new(),
            is_urgent: false,
            inherited: inherited()?,
            is_exposed: false,
            cpus: Vec::new(),
            is_spoiled: false,
            running: None,
            lease: SlotLease::new()?,
            packer: None,
            additions: None,
            clean_directories: CleanDirectories::default(),
            joined: BTreeMap::new(),
            waiting: VecDeque::new(),
            range: Range::default(),
            copied: None,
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
            let timeout = self.timeout(is_new, has_delayed);
            let [is_readable, is_signaled, is_alarmed] = self.wait(true, timeout)?;

            if is_signaled {
                self.check_stop_signals();
            }
            if is_readable && !self.receive()? {
                return Ok(());
            }

            self.enforce_lease();
            self.reap();
            if is_new
                && self
                    .running
                    .as_ref()
                    .is_some_and(RunningProgram::needs_watching)
            {
                self.streams.watch()?;
            }
            if self.check_memory()
                || is_alarmed && self.streams.take_alarm()
                || self.has_lost_live_files()
            {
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

    /// Reports a stop signal from outside. The current run may be affected, so it ends its range.
    fn check_stop_signals(&mut self) {
        if let Some(report) = self.stop_signals.take() {
            self.report(&report);
            if let Some(running) = &mut self.running {
                running.start = None;
            }
        }
    }

    /// Freezes the run if its lease has ended, or kills it if it cannot be frozen.
    fn enforce_lease(&mut self) {
        if !self.lease.is_due() || self.lease.enforce(&self.not_of_run()).is_ok() {
            return;
        }

        if let Some(run) = self.running.as_ref().map(|running| running.run) {
            self.report(&SlotReport::Interrupted { run });
        }
        self.kill_all();
    }

    /// The time until the loop has something to do without being woken.
    fn timeout(&self, is_new: bool, has_delayed: bool) -> Option<Duration> {
        let is_ending = self
            .running
            .as_ref()
            .is_some_and(|running| running.grace.is_some())
            || self
                .packer
                .as_ref()
                .is_some_and(|packer| packer.kill_at.is_some());

        let until_watched = self.running.as_ref().map_or(Duration::ZERO, |running| {
            running.watch_at.saturating_duration_since(now())
        });

        let timeouts = [
            (is_new, until_watched),
            (has_delayed, STARTED_DELAY),
            (is_ending, grace_period::CHECK_INTERVAL),
        ];
        timeouts
            .into_iter()
            .find_map(|(applies, timeout)| applies.then_some(timeout))
            .or_else(|| self.running.as_ref()?.time_to_memory_check())
    }

    /// Waits until the link is readable, a child ends, output cannot be stored, the lease ends, an
    /// awaited ticket arrives, or the timeout expires. Returns whether the link is readable,
    /// whether a stop signal is pending, and whether output cannot be stored.
    fn wait(&self, for_link: bool, timeout: Option<Duration>) -> io::Result<[bool; 3]> {
        let mut files = [
            self.link.as_fd(),
            self.stop_signals.as_fd(),
            self.streams.alarm(),
            self.lease.timer(),
            self.tickets.as_fd(),
        ]
        .map(|file| PollFd::new(file, PollFlags::POLLIN));

        let count = if for_link {
            files.len() - usize::from(!self.range.awaits_ticket())
        } else {
            0
        };
        match ppoll(
            &mut files[..count],
            timeout.map(Into::into),
            Some(waiting_mask()),
        ) {
            Ok(_) => Ok([0, 1, 2].map(|at| files[at].any() != Some(false))),
            Err(nix::Error::EINTR) => Ok([false; 3]),
            Err(errno) => Err(errno.into()),
        }
    }

    /// Reads once and executes all complete commands. Returns false if the worker has closed the
    /// link.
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
        while let Some((command, after)) = first_of(rest)? {
            self.execute(command)?;
            rest = after;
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
        // The command may be about a run whose ticket has arrived together with it.
        if !matches!(command, SlotCommand::Start(_) | SlotCommand::Append(_))
            && self.take_next_run()
        {
            self.start_next();
        }

        match command {
            SlotCommand::Open(_) => return Err(io::Error::other(Malformed)),
            SlotCommand::Start(start) => {
                if self.waiting.len() + usize::from(self.running.is_some()) == RUNS_MAX {
                    return Err(io::Error::other(Malformed));
                }
                self.range = Range::default();
                self.waiting.push_back(start);
            }
            SlotCommand::Append(next) => self.range.runs.push_back(next),
            SlotCommand::Terminate { run, notice } => {
                if self.has_run(run) {
                    // A save must not use up the grace period. The end of the run is saved anyway.
                    self.kill_packer();
                    // If the run is frozen, its stderr file may belong to the next attempt by now.
                    self.enforce_lease();
                    if !self.lease.is_enforced() {
                        self.error_file.note(&notice);
                    }
                    let grace = Grace::begin(&self.processes_of_run());
                    let running = self.running.as_mut().expect("checked above");
                    running.grace = Some(grace);
                    running.start = None;
                    // An interactive shell ignores SIGTERM.
                    if running.has_terminal && running.end.is_none() {
                        signal_child(running.main, Signal::HUP);
                    }
                    if !self.has_program() {
                        self.kill_all();
                    }
                }
                self.drop_waiting(run, Signal::TERM);
            }
            SlotCommand::Kill { run } => {
                if self.has_run(run) {
                    self.kill_all();
                }
                self.drop_waiting(run, Signal::KILL);
            }
            SlotCommand::NoteFailedSave { run, why } => {
                if let Some(running) = self.running.as_ref().filter(|running| running.run == run) {
                    let note = format!("zg: a periodic checkpoint could not be stored: {why}\n");
                    running.save_notes.note(&note);
                }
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
                if let Some((main, signal)) = main.zip(tree::signal_of(number)) {
                    tree::signal(&tree::targets(main, target), signal);
                }
            }
            SlotCommand::Renew { run, lease_end } => {
                if self.has_run(run) {
                    self.lease.set(Some(lease_end));
                }
                let copying = self.running.as_mut().and_then(|it| it.copying.as_mut());
                let starts = self
                    .waiting
                    .iter_mut()
                    .chain(copying.map(|(_, start)| start));
                for start in starts.filter(|start| start.run == run) {
                    start.lease_end = Some(lease_end);
                }
            }
            SlotCommand::Pack(order) if order.scope == PackScope::Save => self.save(&order),
            SlotCommand::Pack(order) => self.pack(order),
            SlotCommand::StopPack { number } => {
                if let Some(packer) = self
                    .packer
                    .as_mut()
                    .filter(|packer| packer.order.number == number)
                {
                    packer.kill_at.get_or_insert(now() + PACKER_STOP_TIME_MAX);
                    signal_child(packer.pid, STOP);
                }
            }
            SlotCommand::Join { session, start } => self.join(session, &start),
            SlotCommand::Leave { session } => {
                let leaders = self
                    .joined
                    .iter()
                    .filter(|(_, (_, joined))| *joined == session);
                for leader in leaders.filter_map(|(pid, _)| Pid::from_raw(*pid)) {
                    // The process may have exited, and not been reaped yet.
                    let _ = kill_process_group(leader, Signal::KILL);
                }
            }
        }
        Ok(())
    }

    /// The processes of the current run and of its sessions.
    fn processes_of_run(&self) -> ProcessTree {
        let mut processes = tree::descendants(tree::own_pid());
        let others = self.not_of_run();
        processes.retain(|pid, _| !others.contains_key(pid));
        processes
    }

    /// The descendants that do not belong to the current run: the strays and the packer.
    fn not_of_run(&self) -> ProcessTree {
        let mut others = self.strays.clone();
        others.extend(self.packer.iter().map(|it| (it.pid, tree::own_pid())));
        others
    }

    /// Returns true if this run's main process is running. A command may arrive after it has ended.
    fn is_running(&self, run: u64) -> bool {
        self.running
            .as_ref()
            .is_some_and(|running| running.run == run && running.end.is_none())
            && self.has_program()
    }

    /// False while there is no run, or its inputs are being copied.
    fn has_program(&self) -> bool {
        let running = self.running.as_ref();
        running.is_some_and(|running| running.copying.is_none())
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
            contents: SlotContents::Outputs,
            ended_at: lease::boot_time_us(),
            collected: None,
        });
    }

    /// Finishes a run that is over, and starts the next one.
    fn start_next(&mut self) {
        loop {
            match &self.running {
                Some(running) if !self.is_over(running) => return,
                Some(_) if self.has_program() => self.finish(),
                Some(_) => self.finish_copying(),
                None => {
                    self.take_next_run();

                    // Do not start a run whose lease has expired: even opening its files may
                    // truncate the files of another attempt.
                    let next = self.waiting.front();
                    if next.is_none_or(|start| lease::has_ended(start.lease_end)) {
                        return;
                    }
                    let start = self.waiting.pop_front().expect("checked above");
                    self.additions = None;
                    if self.copied.take() == Some(start.run) {
                        self.start(start);
                    } else {
                        self.prepare_and_start(start);
                    }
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

    fn report(&mut self, report: &SlotReport) {
        match report {
            SlotReport::Ready
            | SlotReport::Started { .. }
            | SlotReport::Frozen { .. }
            | SlotReport::Continued
            | SlotReport::Interrupted { .. } => (),
            SlotReport::Exited { .. }
            | SlotReport::Failed { .. }
            | SlotReport::Left { .. }
            | SlotReport::Opened { .. }
            | SlotReport::Packed { .. }
            | SlotReport::Signaled => self.is_urgent = true,
        }
        report.append_to(&mut self.outgoing);
    }

    /// Sends all queued reports, and wakes the worker. Returns false if it has closed the link.
    fn flush(&mut self) -> io::Result<bool> {
        let has_reports = !self.outgoing.is_empty();
        let is_open = self.send_reports()?;
        if has_reports {
            self.tickets.wake_worker();
        }
        Ok(is_open)
    }

    /// Like `flush`, but wakes the worker only if the link is full. That takes packs, and no program
    /// runs while those are sent.
    fn send_reports(&mut self) -> io::Result<bool> {
        let outgoing = std::mem::take(&mut self.outgoing);
        self.is_urgent = false;

        let mut rest = &outgoing[..];
        while !rest.is_empty() {
            match rustix::net::send(&self.link, rest, SendFlags::DONTWAIT | SendFlags::NOSIGNAL) {
                Ok(length) => rest = &rest[length..],
                Err(Errno::AGAIN) => {
                    self.tickets.wake_worker();
                    ppoll(
                        &mut [PollFd::new(self.link.as_fd(), PollFlags::POLLOUT)],
                        None,
                        None,
                    )?;
                }
                Err(Errno::PIPE | Errno::CONNRESET) => return Ok(false),
                Err(errno) => return Err(errno.into()),
            }
        }
        Ok(true)
    }
}

fn signal_child(pid: pid_t, signal: Signal) {
    // The id of a child is not reused before it is reaped.
    let _ = kill_process(
        Pid::from_raw(pid).expect("a process id is positive"),
        signal,
    );
}
