//! Signal handling in a member.
//!
//! Each worker signals the processes of its own member. `zg on` therefore forwards only signals
//! from other senders, so that no program receives a signal twice.

use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;

use node::signal::{SigSet, Signal};
use rustix::process::{DumpableBehavior, set_dumpable_behavior};
use wire::SignalTarget;

use crate::Roster;

/// When the agent receives signal `RELAYED + n`, it sends signal `n` to the job's command. The sums
/// are real-time signals, which users cannot request.
pub(crate) const RELAYED: i32 = 34;

/// The signals that keep their effect on the agent and on `zg on`.
const UNBLOCKED: [Signal; 7] = [
    Signal::SIGCHLD,
    Signal::SIGCONT,
    Signal::SIGPIPE,
    Signal::SIGTSTP,
    Signal::SIGTTIN,
    Signal::SIGTTOU,
    Signal::SIGWINCH,
];

/// Translates a signal requested by the job's owner into the signal that the worker sends to a
/// member. The member's main process is the agent, but the signal must reach the job's programs.
pub fn signal_for_member(roster: &Roster, number: u8, target: SignalTarget) -> (u8, SignalTarget) {
    match target {
        SignalTarget::Program => (number.saturating_add(RELAYED as u8), target),
        SignalTarget::Steps if roster.rank == 0 => (number, target),
        SignalTarget::Steps | SignalTarget::Children | SignalTarget::All => {
            (number, SignalTarget::Children)
        }
    }
}

/// Returns the signals that the agent and `zg on` block and read.
pub(crate) fn blocked_signals() -> SigSet {
    let mut signals = SigSet::all();
    for signal in UNBLOCKED {
        signals.remove(signal);
    }
    signals
}

/// Exits this process with the exit code or signal in `status`.
pub(crate) fn exit_like(status: ExitStatus) -> ! {
    let Some(number) = status.signal() else {
        std::process::exit(status.code().unwrap_or(1));
    };

    // This process must not dump its core.
    let _ = set_dumpable_behavior(DumpableBehavior::NotDumpable);
    node::signal::end_by(number, blocked_signals())
}
