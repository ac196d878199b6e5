//! The grace period between SIGTERM and SIGKILL, in which the processes of a run can save their
//! state.
//!
//! It applies to all processes, because the shell that wraps a program usually exits immediately
//! while the program is still writing. The worker ends the period by sending `Kill`. The run ends
//! earlier if its last process exits.

use std::time::{Duration, Instant};

use libc::pid_t;
use rustix::process::Signal;

use crate::linux::clock::now;
use crate::linux::process_tree::{self as tree, ProcessTree};
use crate::protocol::outcome::RESULT_HOLD;

/// Interval at which the remaining processes are checked.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_millis(50);

pub(crate) enum Grace {
    /// The main process was terminated by a SIGTERM from another sender. If the whole worker was
    /// signaled, `Terminate` will arrive before this time.
    Expected { until: Instant },
    /// All processes have received SIGTERM.
    Given,
    /// Like `Given`, but process 1 of the run's container has no handler for SIGTERM.
    ///
    /// The kernel does not let SIGTERM terminate such a process, and would kill all others if it
    /// exited. So it is stopped instead, and the run is over when its descendants have exited.
    BelowInit { init: pid_t },
}

impl Grace {
    pub(crate) fn expected() -> Self {
        Self::Expected {
            until: now() + RESULT_HOLD,
        }
    }

    /// Begins the grace period by sending SIGTERM to `processes`.
    pub(crate) fn begin(processes: &ProcessTree) -> Self {
        // The container's process 1 is a child of the runtime, which is a child of this process.
        let is_deaf_init = |(pid, parent): &(&pid_t, &pid_t)| {
            let takes_signal = ["SigCgt:", "SigBlk:", "SigIgn:"]
                .iter()
                .any(|it| tree::has_signal(**pid, it, Signal::TERM));
            processes.get(parent) == Some(&tree::own_pid()) && tree::is_init(**pid) && !takes_signal
        };
        let init = processes
            .iter()
            .find(is_deaf_init)
            .map(|(pid, parent)| (*pid, *parent));
        tree::signal(&init.into_iter().collect(), Signal::STOP);
        tree::signal(processes, Signal::TERM);
        init.map_or(Self::Given, |(init, _)| Self::BelowInit { init })
    }

    /// True if the run need not wait any longer for its remaining `processes`.
    pub(crate) fn is_over(&self, has_main_ended: bool, processes: &ProcessTree) -> bool {
        let have_ended =
            |processes: &ProcessTree| !processes.keys().any(|pid| tree::is_alive(*pid));
        match self {
            Self::Expected { until } => *until <= now() || have_ended(processes),
            Self::Given => has_main_ended && have_ended(processes),
            Self::BelowInit { init } => have_ended(&tree::descendants(*init)),
        }
    }
}
