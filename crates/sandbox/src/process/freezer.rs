//! Freezes the processes of a run in a way that they cannot detect.
//!
//! Programs react to SIGSTOP and SIGCONT: `script` stops itself permanently, and any SIGCONT
//! resumes a program. The cgroup freezer needs root. So the slot process attaches to each thread as
//! a tracer and interrupts it. It uses SIGSTOP only if a lease has ended and the machine forbids
//! tracing.

use std::collections::{BTreeMap, BTreeSet};
use std::ptr::null_mut;

use libc::pid_t;
use rustix::process::Signal;

use crate::linux::process_tree::{self as tree, ProcessTree, STOP_PASSES_MAX};

/// A process of the run already has a tracer, such as a debugger, which would react to any stop.
/// For a save, this also stands for a process that may not be traced.
#[derive(Debug)]
pub(crate) struct Traced;

/// Why a run is frozen. It continues once no reason is left.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Reason {
    Lease,
    Save,
}

#[derive(Debug, Default)]
pub(crate) struct Freezer {
    reasons: BTreeSet<Reason>,
    /// The threads that have halted, each with the signal that it was about to receive, or 0.
    halted: BTreeMap<pid_t, i32>,
    /// The processes that were sent SIGSTOP instead.
    stopped: ProcessTree,
}

impl Freezer {
    pub(crate) fn is_frozen_for(&self, reason: Reason) -> bool {
        self.reasons.contains(&reason)
    }

    /// True if the thread has halted or ended.
    pub(crate) fn has_halted(&self, thread: pid_t) -> bool {
        self.halted.contains_key(&thread) || !tree::is_alive(thread)
    }

    /// Halts all descendants of this process except `spared`. After an error, some of them
    /// still run.
    pub(crate) fn freeze(&mut self, reason: Reason, spared: &ProcessTree) -> Result<(), Traced> {
        self.reasons.insert(reason);

        // A halted thread cannot start new threads, so repeated passes eventually find them all.
        let mut seen = BTreeSet::new();
        for _ in 0..STOP_PASSES_MAX {
            let count = seen.len();
            for (pid, parent) in tree::parents_first(&tree::descendants(tree::own_pid())) {
                for thread in tree::threads_of(pid) {
                    if !spared.contains_key(&pid) && seen.insert(thread) {
                        self.halt(thread, pid, parent)?;
                    }
                }
            }

            if seen.len() == count {
                break;
            }
        }
        Ok(())
    }

    fn halt(&mut self, thread: pid_t, pid: pid_t, parent: pid_t) -> Result<(), Traced> {
        if trace(libc::PTRACE_SEIZE as _, thread, 0) {
            trace(libc::PTRACE_INTERRUPT as _, thread, 0);
            return Ok(());
        }

        match tree::tracer_of(thread) {
            _ if !tree::is_alive(thread) => {}
            // The thread is still attached from the previous freeze, and has not halted yet.
            Some(tracer) if tracer == tree::own_pid() => {}
            Some(_) => return Err(Traced),
            None if !self.is_frozen_for(Reason::Lease) => return Err(Traced),
            None if tree::is_stopped(thread) => {}
            None => {
                tree::signal(&[(pid, parent)].into(), Signal::STOP);
                self.stopped.insert(pid, parent);
            }
        }
        Ok(())
    }

    /// Handles the report of `wait4` that a thread has halted.
    pub(crate) fn on_halted(&mut self, thread: pid_t, status: i32) {
        let is_interrupt = status >> 16 == libc::PTRACE_EVENT_STOP;
        let signal = if is_interrupt {
            0
        } else {
            libc::WSTOPSIG(status)
        };

        self.halted.insert(thread, signal);
        self.resume_if_thawed();
    }

    /// Resumes the processes, unless they are frozen for another reason too. A thread that has not
    /// halted yet is released when it does.
    pub(crate) fn thaw(&mut self, reason: Reason) {
        self.reasons.remove(&reason);
        self.resume_if_thawed();
    }

    fn resume_if_thawed(&mut self) {
        if !self.reasons.is_empty() {
            return;
        }

        for (thread, signal) in std::mem::take(&mut self.halted) {
            trace(libc::PTRACE_DETACH as _, thread, signal);
        }

        // Children are resumed first, because a shell would mistake a stopped child for one that
        // has exited.
        let stopped = std::mem::take(&mut self.stopped);
        for process in tree::parents_first(&stopped).into_iter().rev() {
            tree::signal(&[process].into(), Signal::CONT);
        }
    }
}

/// Makes a `ptrace` request that needs no address argument. Returns false if it fails.
fn trace(request: libc::c_long, thread: pid_t, data: i32) -> bool {
    let address = null_mut::<libc::c_void>();
    // SAFETY: these requests take `data` as a number, and access no memory.
    let result = unsafe {
        libc::syscall(
            libc::SYS_ptrace,
            request,
            libc::c_long::from(thread),
            address,
            libc::c_long::from(data),
        )
    };
    result == 0
}
