//! Signal handling in a member.
//!
//! Each worker signals the processes of its own member. `zg on` therefore forwards only signals
//! from other senders, so that no program receives a signal twice.

use std::io;
use std::mem::MaybeUninit;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Command, ExitStatus};

use rustix::process::Pid;
use wire::SignalTarget;

use crate::Roster;

/// When the agent receives signal `RELAYED + n`, it sends signal `n` to the job's command. The sums
/// are real-time signals, which users cannot request.
pub(crate) const RELAYED: i32 = 34;

/// The signals that keep their effect on the agent and on `zg on`.
const UNBLOCKED: [i32; 7] = [
    libc::SIGCHLD,
    libc::SIGCONT,
    libc::SIGPIPE,
    libc::SIGTSTP,
    libc::SIGTTIN,
    libc::SIGTTOU,
    libc::SIGWINCH,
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

pub(crate) struct Received {
    pub number: i32,
    /// The sending process. `None` for the kernel, or for a process outside the sandbox.
    pub sender: Option<Pid>,
}

fn blocked_set() -> libc::sigset_t {
    let mut set = MaybeUninit::uninit();
    // SAFETY: `sigfillset` initializes the set.
    unsafe {
        libc::sigfillset(set.as_mut_ptr());
        for number in UNBLOCKED {
            libc::sigdelset(set.as_mut_ptr(), number);
        }
        set.assume_init()
    }
}

fn change_mask(how: i32) {
    // SAFETY: the set is valid, and the old set is not requested.
    unsafe { libc::pthread_sigmask(how, &blocked_set(), std::ptr::null_mut()) };
}

/// Blocks signals so that `next` can wait for them. Must be called before any thread is started.
pub(crate) fn block() {
    change_mask(libc::SIG_BLOCK);
}

pub(crate) fn unblock_in(command: &mut Command) {
    // SAFETY: the closure calls only functions that are safe after a fork.
    unsafe {
        command.pre_exec(|| {
            change_mask(libc::SIG_UNBLOCK);
            Ok(())
        })
    };
}

/// Waits for a blocked signal.
pub(crate) fn next() -> Received {
    loop {
        let mut info = MaybeUninit::<libc::siginfo_t>::zeroed();
        // SAFETY: both pointers are valid, and all zeros are a valid `siginfo_t`.
        let received = unsafe {
            Received {
                number: libc::sigwaitinfo(&blocked_set(), info.as_mut_ptr()),
                sender: Pid::from_raw(info.assume_init().si_pid().max(0)),
            }
        };
        if 0 < received.number {
            return received;
        }
    }
}

/// Sends a signal to a process, or with a negative `pid` to a process group.
pub(crate) fn send(pid: i32, number: i32) -> io::Result<()> {
    // SAFETY: the call has no pointers.
    match unsafe { libc::kill(pid, number) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Exits this process with the exit code or signal in `status`.
pub(crate) fn exit_like(status: ExitStatus) -> ! {
    let Some(number) = status.signal() else {
        std::process::exit(status.code().unwrap_or(1));
    };

    // SAFETY: none of these calls has a pointer. The first prevents a core dump.
    unsafe {
        libc::prctl(libc::PR_SET_DUMPABLE, 0);
        libc::signal(number, libc::SIG_DFL);
        libc::raise(number);
    }
    change_mask(libc::SIG_UNBLOCK);
    std::process::exit(128 + number)
}
