//! Ends a run: kills and reaps its processes, adds up their usage, and reports the result.

use std::io;
use std::mem::MaybeUninit;
use std::time::Duration;

use libc::pid_t;
use rustix::process::{Pid, WaitOptions, waitpid};

use super::grace_period::Grace;
use super::lease::boot_time_us;
use super::spawn::launch_plain;
use super::stdio::spool::Overflow;
use super::{MEMORY_CHECK_INTERVAL, RunningProgram, SlotProcess};
use crate::cgroup::Memory;
use crate::collect::additions::Additions;
use crate::linux::clock::now;
use crate::linux::process_tree as tree;
use crate::protocol::SlotReport;
use crate::protocol::outcome::{RunEnd, SlotContents};
use crate::protocol::pack::PackScope;
use crate::protocol::start::Launcher;

/// How long to wait for killed processes. Any that remain are stuck in the kernel, most likely on a
/// dead mount: the run is reported as ended, and they are reaped whenever they end.
const KILL_TIME_MAX: Duration = Duration::from_secs(2);

/// Interval of checking for remaining processes after a kill.
const KILL_CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// Time limit for the sweeper of `Launcher::Engine`. Shorter than the worker's timeout for a slot process to
/// exit.
const SWEEP_TIME_MAX: Duration = Duration::from_secs(4);

/// Why the sweeper of `Launcher::Engine` has not succeeded.
#[derive(Debug, thiserror::Error)]
pub(super) enum SweepError {
    #[error("the cleanup command timed out")]
    TimedOut,
    #[error("the cleanup command failed")]
    Failed,
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl SlotProcess {
    pub(super) fn finish(&mut self) {
        let is_out_of_memory = self.running.as_ref().is_some_and(|it| it.is_out_of_memory)
            | self.memory.as_mut().is_some_and(Memory::has_killed);
        let mut memory_peak_bytes = 0;
        if is_out_of_memory && let Some(memory) = &mut self.memory {
            memory_peak_bytes = memory.peak();
            // Lift the limit: in-memory files may still fill the cgroup, and the kernel would kill
            // this process next.
            if let Err(error) = memory.limit(None) {
                eprintln!("zg-worker slot: cannot remove the memory limit: {error}");
            }
        }

        self.kill_all();
        self.lease.set(None);
        let error_file = std::mem::take(&mut self.error_file);
        if is_out_of_memory {
            error_file.note("zg: *** oom-kill: the job has run out of memory ***\n");
        }

        // Whoever has stopped the program from outside may have signaled this process before it.
        self.check_stop_signals();

        let mut ended = self.running.take().expect("the slot has a run");
        let end = ended.end.expect("kill_all sets the end of the current run");
        self.additions = self.find_additions(&ended.inputs);
        let additions = self.additions.as_ref();
        let contents = additions.map_or(SlotContents::Outputs, Additions::contents);

        let is_success = end == RunEnd::Code(0) && !is_out_of_memory;
        let order = ended
            .start
            .as_mut()
            .and_then(|start| start.pack_on_success.as_mut());
        let collected = order
            .filter(|_| is_success)
            .and_then(|order| self.collect(order));
        if collected.as_ref().is_some_and(|outputs| outputs.is_reset) {
            self.range.previous = ended.start;
        }

        let end = match self.streams.end() {
            _ if is_out_of_memory => RunEnd::OutOfMemory,
            Some(Overflow::Limit | Overflow::Disk) => RunEnd::OutputTooLarge,
            None => end,
        };
        if collected.is_none() {
            // Discard a late alarm: the run has already ended.
            self.streams.take_alarm();
        }

        let memory_peak_bytes =
            Some(memory_peak_bytes).filter(|peak| ended.memory_max.is_some() && *peak > 0);
        self.report(&SlotReport::Exited {
            run: ended.run,
            end,
            usage: ended.usage,
            memory_peak_bytes,
            contents,
            ended_at: boot_time_us(),
            collected,
        });

        // The report comes before the next ticket, so the worker can always learn which run has
        // started last. If it has closed the link, the next read notices.
        let _ = self.send_reports();
        if !self.take_next_run() {
            self.tickets.wake_worker();
        }
        if let Err(error) = self.sandbox.clean_memory() {
            eprintln!("zg-worker slot: cannot clean up the shared memory of a run: {error}");
        }
    }

    /// Returns true if a check is due, and the kernel has killed a process of the run for lack of
    /// memory. Without a cgroup, returns true if the run exceeds its limit.
    pub(super) fn check_memory(&mut self) -> bool {
        let running = self.running.as_mut();
        let Some(running) = running.filter(|it| it.time_to_memory_check() == Some(Duration::ZERO))
        else {
            return false;
        };

        running.memory_check_at = now() + MEMORY_CHECK_INTERVAL;
        running.is_out_of_memory |= match &mut self.memory {
            Some(memory) => memory.has_killed(),
            None => running.measure_memory(),
        };
        running.is_out_of_memory
    }

    /// Kills and reaps all processes of the run, including the main process.
    pub(super) fn kill_all(&mut self) {
        let deadline = now() + KILL_TIME_MAX;
        while self.reap() {
            let left = tree::kill_descendants(&self.strays);
            // A killed process still waits for its file operations. They may fail now.
            if let Some(running) = &mut self.running {
                running.live = None;
            }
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
        if let Some((copier, _)) = &mut running.copying {
            // The copier may have just succeeded, but the program must not start.
            copier.is_canceled = true;
        }
        if running.end.is_none() {
            running.set_end(RunEnd::Signal(libc::SIGKILL as u8));
        }

        if let Launcher::Engine { sweeper } = &mut running.launcher
            && !sweeper.is_empty()
        {
            self.unswept = std::mem::take(sweeper);
            if let Err(why) = self.sweep() {
                eprintln!("zg-worker slot: cannot clean up after a run yet: {why}");
            }
        }
    }

    /// Runs the sweeper command of the last run, if it is still pending, and waits for it.
    pub(super) fn sweep(&mut self) -> Result<(), SweepError> {
        if self.unswept.is_empty() {
            return Ok(());
        }
        let pid = launch_plain(&self.unswept);
        let pid = pid.map_err(io::Error::from)?;

        let deadline = now() + SWEEP_TIME_MAX;
        loop {
            match waitpid(Pid::from_raw(pid), WaitOptions::NOHANG) {
                Ok(None) if now() < deadline => {}
                Ok(None) => {
                    // The sweeper is reaped later as a stray.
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
    pub(super) fn reap(&mut self) -> bool {
        loop {
            let mut status = 0;
            let mut usage = MaybeUninit::<libc::rusage>::uninit();
            // SAFETY: the call writes both the status and the usage before it returns a process id.
            let pid = unsafe { libc::wait4(-1, &mut status, libc::WNOHANG, usage.as_mut_ptr()) };
            match pid {
                0 => return true,
                ..0 => {
                    self.strays.clear();
                    return false;
                }
                // Only threads that this process traces are reported as stopped.
                1.. if libc::WIFSTOPPED(status) => self.lease.freezer.on_halted(pid, status),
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
            // The packer is not part of the run. If it exits with an error, its pack records the
            // error, but a save is dropped.
            if packer.order.scope == PackScope::Save {
                self.on_save_packed(packer, status == 0);
            } else if libc::WIFSIGNALED(status) {
                self.report(&SlotReport::not_packed(packer.order.number));
            } else {
                self.finish_packing(&packer.order, None);
            }
            return;
        }

        if let Some((run, session)) = self.joined.remove(&pid) {
            let exit_code = if libc::WIFSIGNALED(status) {
                128 + libc::WTERMSIG(status) as u8
            } else {
                libc::WEXITSTATUS(status) as u8
            };
            self.report(&SlotReport::Left {
                run,
                session,
                exit_code,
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
        if let Some(live) = running.live.as_mut().filter(|it| it.helper == Some(pid)) {
            live.helper = None;
        }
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
}

fn timeval_us(time: libc::timeval) -> u64 {
    time.tv_sec.unsigned_abs() * 1_000_000 + time.tv_usec.unsigned_abs()
}

impl RunningProgram {
    /// Returns `None` if the run's memory is neither limited nor shown to its programs.
    pub(super) fn time_to_memory_check(&self) -> Option<Duration> {
        let is_checked = self.memory_max.is_some() || self.shown_usage.is_some();
        is_checked.then(|| self.memory_check_at.saturating_duration_since(now()))
    }

    /// Publishes the run's memory usage to its programs, and returns true if the usage exceeds the
    /// limit.
    fn measure_memory(&self) -> bool {
        // Ray kills its tasks at 95 % of the limit, so the value must be exact before usage gets
        // that high.
        let limit = self.memory_max.unwrap_or(self.shown_memory);
        let used = tree::memory_bytes(limit / 10 * 9);
        if let Some(usage) = &self.shown_usage {
            // If this fails, the program reads the previous value.
            let _ = usage.set(used);
        }
        self.memory_max.is_some_and(|limit| limit < used)
    }
}
