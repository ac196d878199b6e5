//! The worker's end of the link to a slot process: starts the process, sends commands, and receives
//! reports.
//!
//! Sending and receiving do not block, except in `recv` and `wait_until_ready`. An event loop waits
//! for [`SlotLink::wakeups`] to be readable, or for [`SlotLink::as_fd`] to hang up (or to be
//! writable while [`SlotLink::wants_write`]). Then it calls [`SlotLink::try_recv`] until that
//! returns `None`. While the slot runs a range, the loop must also call it periodically.
//! The link's descriptor is replaced once, when [`SlotLink::is_dying`] becomes true.

use std::collections::{BTreeSet, VecDeque};
use std::io::{self, ErrorKind, Read, Write};
use std::net::Shutdown;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, ExitStatus, Stdio};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::{Errno, retry_on_intr};
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};
use wire::SandboxLevel;

use crate::cgroup::{Group, Memory};
use crate::linux::clock::now;
use crate::linux::descriptors;
use crate::linux::pid_order::PidMark;
use crate::linux::process_tree as tree;
use crate::protocol::MESSAGE_SIZE_MAX;
use crate::protocol::outcome::RunEnd;
use crate::protocol::pack::PackOrder;
use crate::protocol::paths::WORKER_NAME;
use crate::protocol::settings::SlotSettings;
use crate::protocol::start::{NextRun, StartProgram};
use crate::protocol::{RUNS_MAX, SlotCommand, SlotReport, TooLong, first_of};
use crate::tickets::TicketIssuer;

/// How long a slot process may take to exit after its link is closed. This is longer than the time
/// that the slot process itself waits for killed processes.
const LEAVE_TIME_MAX: Duration = Duration::from_secs(5);

/// Size of the read buffer in bytes, enough for most reports with a pack.
const READ_SIZE: usize = 128 * 1024;

/// An event from a slot.
#[derive(Debug, PartialEq, Eq)]
pub enum SlotEvent {
    Reported(SlotReport),
    /// The slot process has died and its run was killed. The unfinished runs will not be reported,
    /// and no event follows.
    Died {
        unfinished: Vec<u64>,
        status: ExitStatus,
        /// True if the slot process died before it was ready, hence not because of a run.
        died_before_ready: bool,
        /// True if the kernel killed the slot process, or a process of its run, for lack of memory.
        is_out_of_memory: bool,
    },
}

impl SlotEvent {
    /// Returns true if the event ends one or more runs, or the packing of their files.
    pub fn is_end(&self) -> bool {
        let SlotEvent::Reported(report) = self else {
            return true;
        };
        match report {
            SlotReport::Ready
            | SlotReport::Started { .. }
            | SlotReport::Left { .. }
            | SlotReport::Opened { .. }
            | SlotReport::Frozen { .. }
            | SlotReport::Interrupted { .. }
            | SlotReport::Continued
            | SlotReport::Signaled => false,
            SlotReport::Exited { .. } | SlotReport::Failed { .. } | SlotReport::Packed { .. } => {
                true
            }
        }
    }
}

/// The link to one slot process. Dropping it kills the current run and waits for the process to
/// exit.
#[derive(Debug)]
pub struct SlotLink {
    socket: UnixStream,
    tickets: TicketIssuer,
    child: Child,
    pid_mark: Option<PidMark>,
    read_buffer: Vec<u8>,
    incoming: Vec<u8>,
    outgoing: Vec<u8>,
    reports: VecDeque<SlotReport>,
    /// The descriptors of `Opened` reports that have not been taken.
    files: VecDeque<OwnedFd>,
    /// Runs sent to the slot process whose end was not reported; at most RUNS_MAX.
    unfinished: BTreeSet<u64>,
    /// The runs that were appended behind the unfinished one.
    appended: VecDeque<u64>,
    /// True if the slot waits for a ticket whenever it is idle.
    is_reset: bool,
    state: LinkState,
    level: SandboxLevel,
    group: Option<Group>,
    memory: Option<Memory>,
    is_ready: bool,
    /// The reason why the process failed to start up, if it reported one.
    failure: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LinkState {
    Open,
    /// The slot process has closed the link. Earlier reports may still be unread.
    Closed,
    /// A thread kills the remaining processes, and closes the other end of `socket` when it is
    /// done. This can take longer than the worker's heartbeat timeout, for example if a process
    /// frees much memory.
    Dying,
    /// `Died` was returned and the process was reaped.
    Reaped,
}

impl SlotLink {
    /// Starts a slot process from a worker's executable, usually `WORKER_EXECUTABLE`.
    pub fn spawn(executable: &Path, settings: SlotSettings) -> io::Result<SlotLink> {
        let group = Group::of(&settings);
        let memory = group.as_ref().map_or(Ok(None), Group::memory)?;

        // All ends close on exec. The child receives its ends as standard input and output, and no
        // other open file.
        let (socket, other) = UnixStream::pair()?;
        socket.set_nonblocking(true)?;
        let (tickets, of_slot) = TicketIssuer::new()?;
        let child = std::process::Command::new(executable)
            .arg0(WORKER_NAME)
            .arg("slot")
            .stdin(Stdio::from(OwnedFd::from(other)))
            .stdout(Stdio::from(of_slot))
            .stderr(Stdio::inherit())
            .spawn()?;

        let mut link = SlotLink {
            socket,
            tickets,
            pid_mark: PidMark::new(child.id()),
            child,
            read_buffer: vec![0; READ_SIZE],
            incoming: Vec::new(),
            outgoing: Vec::new(),
            reports: VecDeque::new(),
            files: VecDeque::new(),
            unfinished: BTreeSet::new(),
            appended: VecDeque::new(),
            is_reset: false,
            state: LinkState::Open,
            level: settings.level,
            group,
            memory,
            is_ready: false,
            failure: None,
        };
        link.send(&SlotCommand::Open(settings))
            .map_err(io::Error::other)?;
        Ok(link)
    }

    /// Returns the slot's sandbox level: how its programs are isolated from the machine.
    pub fn level(&self) -> SandboxLevel {
        self.level
    }

    /// The process id of the slot process.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// True if the slot process has a lower id than all processes that it has started.
    pub fn precedes_its_programs(&self) -> bool {
        self.pid_mark.is_some_and(PidMark::precedes_all)
    }

    /// A descriptor that is readable from when the slot has urgent reports until `clear_wakeups`.
    pub fn wakeups(&self) -> BorrowedFd<'_> {
        self.tickets.as_fd()
    }

    pub fn clear_wakeups(&self) {
        self.tickets.clear_wakeups();
    }

    /// Waits until the slot process can start programs. Returns false if the process has exited
    /// instead.
    pub fn wait_until_ready(&mut self) -> io::Result<bool> {
        while !self.is_ready && self.state != LinkState::Reaped {
            if self.try_recv().is_none() && !self.is_ready {
                wait_for(&self.socket, PollFlags::IN, None)?;
            }
        }
        self.wait_while_dying()?;
        Ok(self.is_ready && self.state != LinkState::Reaped)
    }

    /// Returns the reason why the slot process exited before it was ready.
    pub fn failure(&self) -> &str {
        self.failure
            .as_deref()
            .unwrap_or("the slot process has died")
    }

    /// Returns true if a run would start immediately.
    pub fn is_idle(&self) -> bool {
        self.unfinished.is_empty()
    }

    /// Starts a program after all earlier runs have ended. If the link has died, `Died` will
    /// include this run. At most RUNS_MAX runs may be unfinished.
    pub fn start(&mut self, start: StartProgram) -> Result<(), TooLong> {
        let run = start.run;
        assert!(
            self.state != LinkState::Reaped,
            "run {run} given to a slot after its death was reported"
        );
        assert!(
            self.unfinished.len() < RUNS_MAX,
            "run {run} exceeds the limit of its slot"
        );
        SlotCommand::Start(start).append_to(&mut self.outgoing)?;
        if std::mem::take(&mut self.is_reset) {
            self.issue_or_close(run);
        }
        self.write();

        assert!(
            self.unfinished.insert(run),
            "run {run} was given to its slot twice"
        );
        Ok(())
    }

    /// Appends runs to the range of the unfinished run, and returns how many of them were accepted.
    /// At most `RANGE_LENGTH_MAX` runs may wait.
    pub fn append(&mut self, runs: Vec<NextRun>) -> usize {
        if self.is_idle() || self.state != LinkState::Open {
            return 0;
        }

        let mut numbers = Vec::new();
        for next in runs {
            let run = next.start.run;
            if SlotCommand::Append(next)
                .append_to(&mut self.outgoing)
                .is_err()
            {
                break;
            }
            numbers.push(run);
        }
        self.write();

        if self.tickets.issue(&numbers).is_err() {
            return 0;
        }
        self.appended.extend(&numbers);
        numbers.len()
    }

    /// Takes back the appended runs that have not started, and returns the first of them. The
    /// reports of all runs before the last started one can then be received without waiting.
    pub fn recall(&mut self) -> Option<u64> {
        let runs = self.tickets.withdraw();

        // Once the end of a run is reported, the caller counts the next one as started.
        if let Some(run) = runs.iter().find(|run| self.unfinished.contains(run)) {
            self.issue_or_close(*run);
        }

        let first = runs.into_iter().find(|run| self.appended.contains(run))?;
        self.appended.retain(|run| *run < first);
        Some(first)
    }

    /// Without its ticket, a run might never start. `Died` then reports it.
    fn issue_or_close(&self, run: u64) {
        if self.tickets.issue(&[run]).is_err() {
            self.close();
        }
    }

    /// Records the end of a run. If the slot is reset, the next appended run takes its place.
    fn on_ended(&mut self, run: u64, is_reset: bool) {
        self.unfinished.remove(&run);
        self.is_reset = is_reset;
        if is_reset {
            self.unfinished.extend(self.appended.pop_front());
        } else {
            self.appended.clear();
            self.tickets.withdraw();
        }
    }

    /// Starts a session command alongside a run's program. `Left` reports its end, unless the slot
    /// process dies.
    pub fn join(&mut self, session: u64, start: StartProgram) -> Result<(), TooLong> {
        self.send(&SlotCommand::Join { session, start })
    }

    /// Returns the descriptors of the oldest `Opened` report whose descriptors were not taken.
    pub fn take_files(&mut self, count: u32) -> Vec<OwnedFd> {
        let count = self.files.len().min(count as usize);
        self.files.drain(..count).collect()
    }

    /// Starts the packer. `Packed` reports its end, unless the slot process dies.
    pub fn pack(&mut self, order: PackOrder) -> Result<(), TooLong> {
        self.send(&SlotCommand::Pack(order))
    }

    /// Makes the packer finish with the files that it has read so far.
    pub fn stop_pack(&mut self, number: u64) {
        self.send(&SlotCommand::StopPack { number })
            .expect("a command without strings is never too long");
    }

    /// Appends a note to the standard error of a run with checkpoints.
    pub fn note_failed_save(&mut self, run: u64, why: &str) {
        let why = why[..why.floor_char_boundary(MESSAGE_SIZE_MAX)].to_owned();
        self.send_if_unfinished(run, &SlotCommand::NoteFailedSave { run, why });
    }

    /// Kills a session command.
    pub fn leave(&mut self, run: u64, session: u64) {
        self.send_if_unfinished(run, &SlotCommand::Leave { session });
    }

    /// Sends SIGTERM to all processes of a run. The run's report shows how it ended.
    pub fn terminate(&mut self, run: u64, notice: String) {
        self.send_if_unfinished(run, &SlotCommand::Terminate { run, notice });
    }

    /// Sends a signal to the program of a run, or to the processes that it has started.
    pub fn signal(&mut self, run: u64, number: u8, target: wire::SignalTarget) {
        self.send_if_unfinished(
            run,
            &SlotCommand::Signal {
                run,
                number,
                target,
            },
        );
    }

    /// Sets a new end time for a run's lease. See `StartProgram::lease_end`.
    pub fn renew(&mut self, run: u64, lease_end: u64) {
        self.send_if_unfinished(run, &SlotCommand::Renew { run, lease_end });
    }

    /// Sends SIGKILL to all processes of a run. The run's report follows once all of them have
    /// exited.
    pub fn kill(&mut self, run: u64) {
        self.send_if_unfinished(run, &SlotCommand::Kill { run });
    }

    /// Signals the slot process to kill its run and exit. Dropping the link waits for it.
    pub fn close(&self) {
        // The slot process exits when it reads the end of the stream.
        let _ = self.socket.shutdown(Shutdown::Write);
    }

    /// Disk space on `device` used by each deleted file that the run still has open, in bytes.
    pub fn deleted_open_sizes(&self, device: u64) -> Vec<u64> {
        tree::deleted_open_sizes(self.child_pid().as_raw_pid(), device)
    }

    /// Memory that the processes of the run use, in bytes. A cgroup measures it more exactly.
    pub fn resident_memory(&self) -> u64 {
        tree::resident_memory(self.child_pid().as_raw_pid())
    }

    /// Returns true if commands are queued until the link is writable. `try_recv` sends them.
    pub fn wants_write(&self) -> bool {
        self.state == LinkState::Open && !self.outgoing.is_empty()
    }

    /// True if the slot process has closed the link, and `Died` will follow when its processes have
    /// ended.
    pub fn is_dying(&self) -> bool {
        self.state == LinkState::Dying
    }

    /// Returns the next event, if there is one.
    pub fn try_recv(&mut self) -> Option<SlotEvent> {
        self.write();
        if self.reports.is_empty() {
            self.read();
        }

        if let Some(report) = self.reports.pop_front() {
            match &report {
                SlotReport::Ready => {
                    self.is_ready = true;
                    return self.try_recv();
                }
                SlotReport::Failed { error, .. } if !self.is_ready => {
                    self.failure = Some(error.message.clone());
                    return self.try_recv();
                }
                SlotReport::Started { .. }
                | SlotReport::Left { .. }
                | SlotReport::Opened { .. }
                | SlotReport::Frozen { .. }
                | SlotReport::Packed { .. }
                | SlotReport::Interrupted { .. }
                | SlotReport::Continued
                | SlotReport::Signaled => (),
                SlotReport::Exited {
                    run,
                    end,
                    collected,
                    ..
                } => {
                    self.on_ended(
                        *run,
                        collected.as_ref().is_some_and(|outputs| outputs.is_reset),
                    );
                    // Reset the count of out-of-memory kills, so that a later `Died` does not
                    // report this one again.
                    if *end == RunEnd::OutOfMemory {
                        self.memory.as_mut().map(Memory::has_killed);
                    }
                }
                SlotReport::Failed { run, .. } => self.on_ended(*run, false),
            }
            return Some(SlotEvent::Reported(report));
        }

        match self.state {
            LinkState::Open | LinkState::Reaped => None,
            LinkState::Closed => {
                self.state = LinkState::Dying;
                match self.start_killer() {
                    Ok(socket) => self.socket = socket,
                    // No thread is available, so block and do its work here.
                    Err(_) => {
                        kill_rest(self.child_pid(), self.level, self.group.as_ref());
                        let _ = self.socket.shutdown(Shutdown::Both);
                    }
                }
                self.try_recv()
            }
            LinkState::Dying
                if self
                    .socket
                    .read(&mut [0])
                    .is_err_and(|error| error.kind() == ErrorKind::WouldBlock) =>
            {
                None
            }
            LinkState::Dying => {
                self.state = LinkState::Reaped;
                let status = self.child.wait().expect("only this link reaps the child");
                let unfinished = std::mem::take(&mut self.unfinished).into_iter().collect();
                let is_out_of_memory = self.memory.as_mut().is_some_and(Memory::has_killed);
                Some(SlotEvent::Died {
                    unfinished,
                    status,
                    died_before_ready: !self.is_ready,
                    is_out_of_memory,
                })
            }
        }
    }

    /// Waits for the next event. Returns `None` after `Died`.
    pub fn recv(&mut self) -> io::Result<Option<SlotEvent>> {
        self.recv_within(None)
    }

    /// Like `recv`, but also returns `None` after the timeout.
    pub fn recv_within(&mut self, timeout: Option<Duration>) -> io::Result<Option<SlotEvent>> {
        let deadline = timeout.map(|timeout| now() + timeout);
        loop {
            if let Some(event) = self.try_recv() {
                return Ok(Some(event));
            }
            let left = deadline.map(|deadline| deadline.saturating_duration_since(now()));
            if self.state == LinkState::Reaped || left.is_some_and(|left| left.is_zero()) {
                return Ok(None);
            }
            let events = if self.wants_write() {
                PollFlags::IN | PollFlags::OUT
            } else {
                PollFlags::IN
            };
            wait_for(&self.socket, events, left)?;
        }
    }

    fn send_if_unfinished(&mut self, run: u64, command: &SlotCommand) {
        // The run may have ended just before the caller sent this command.
        if !self.unfinished.contains(&run) {
            return;
        }
        self.send(command)
            .expect("a command without strings is never too long");
    }

    fn send(&mut self, command: &SlotCommand) -> Result<(), TooLong> {
        command.append_to(&mut self.outgoing)?;
        self.write();
        Ok(())
    }

    fn write(&mut self) {
        while self.wants_write() {
            match self.socket.write(&self.outgoing) {
                // Commands are almost always sent completely, so this rarely moves bytes.
                Ok(length) => drop(self.outgoing.drain(..length)),
                Err(error) if error.kind() == ErrorKind::WouldBlock => return,
                Err(error) if error.kind() == ErrorKind::Interrupted => (),
                // Reading will return the remaining reports and then this error.
                Err(_) => self.outgoing.clear(),
            }
        }
    }

    fn read(&mut self) {
        while self.state == LinkState::Open && self.reports.is_empty() {
            match descriptors::receive(&self.socket, &mut self.read_buffer, &mut self.files) {
                Ok(0) => self.state = LinkState::Closed,
                Ok(length) => self.take(length),
                Err(error) if error.kind() == ErrorKind::WouldBlock => return,
                Err(error) if error.kind() == ErrorKind::Interrupted => (),
                Err(_) => self.state = LinkState::Closed,
            }
        }
    }

    /// Decodes the reports that the first `length` bytes of the read buffer complete.
    fn take(&mut self, length: usize) {
        self.incoming.extend_from_slice(&self.read_buffer[..length]);
        let mut rest = &self.incoming[..];
        loop {
            match first_of(rest) {
                Ok(None) => break,
                Ok(Some((report, after))) => {
                    rest = after;
                    self.reports.push_back(report);
                }
                // The other end is not a slot process.
                Err(_) => {
                    self.state = LinkState::Closed;
                    break;
                }
            }
        }
        let taken = self.incoming.len() - rest.len();
        self.incoming.drain(..taken);
    }

    fn wait_while_dying(&mut self) -> io::Result<()> {
        if self.is_dying() {
            self.recv().map(drop)
        } else {
            Ok(())
        }
    }

    fn child_pid(&self) -> Pid {
        Pid::from_child(&self.child)
    }

    /// Runs `kill_rest` in a thread. Returns a socket that becomes readable when it is done.
    fn start_killer(&self) -> io::Result<UnixStream> {
        let (socket, other) = UnixStream::pair()?;
        socket.set_nonblocking(true)?;
        let pid = self.child_pid();
        let level = self.level;
        let group = self.group.clone();
        std::thread::Builder::new()
            .name("slot-killer".into())
            .spawn(move || {
                kill_rest(pid, level, group.as_ref());
                drop(other);
            })?;
        Ok(socket)
    }
}

/// Kills a slot process and any processes that it has left behind, and waits for it to end. It is
/// not reaped, so its id cannot be reused by a process or session meanwhile.
fn kill_rest(pid: Pid, level: SandboxLevel, group: Option<&Group>) {
    let wait = |options| {
        waitid(
            WaitId::Pid(pid),
            WaitIdOptions::EXITED | WaitIdOptions::NOWAIT | options,
        )
    };
    if level != SandboxLevel::None {
        // The kernel kills everything in the sandbox before the slot process can end.
        let deadline = now() + LEAVE_TIME_MAX;
        while matches!(wait(WaitIdOptions::NOHANG), Ok(None)) && now() < deadline {
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    let _ = kill_process(pid, Signal::KILL);
    match group {
        Some(group) => group.kill(),
        None => tree::kill_session(pid.as_raw_pid()),
    }
    let _ = retry_on_intr(|| wait(WaitIdOptions::empty()));
}

impl AsFd for SlotLink {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

impl Drop for SlotLink {
    fn drop(&mut self) {
        let _ = self.wait_while_dying();
        if self.state == LinkState::Reaped {
            return;
        }

        self.close();
        let deadline = now() + LEAVE_TIME_MAX;
        while self.state == LinkState::Open {
            let left = deadline.saturating_duration_since(now());
            if left.is_zero() || wait_for(&self.socket, PollFlags::IN, Some(left)).is_err() {
                break;
            }
            self.reports.clear();
            self.read();
        }

        if self.state == LinkState::Open {
            kill_rest(self.child_pid(), self.level, self.group.as_ref());
        }
        let _ = self.child.wait();
    }
}

/// Waits until one of `events` occurs on the socket, the timeout expires, or a signal arrives.
fn wait_for(socket: &UnixStream, events: PollFlags, timeout: Option<Duration>) -> io::Result<()> {
    let timeout =
        timeout.map(|timeout| Timespec::try_from(timeout).expect("all timeouts are short"));
    match poll(&mut [PollFd::new(socket, events)], timeout.as_ref()) {
        Ok(_) | Err(Errno::INTR) => Ok(()),
        Err(errno) => Err(errno.into()),
    }
}
