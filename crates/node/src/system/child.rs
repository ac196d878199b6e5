//! Settings of a child process that `Command` does not offer. The child applies them between fork
//! and exec.

use std::io;
use std::os::unix::process::CommandExt;
use std::process::Command;

use nix::sys::signal::SigSet;
use rustix::process::{Signal, getpid, getppid, set_parent_process_death_signal, setsid};

/// Unblocks `signals` in the child, which would otherwise inherit this thread's mask.
pub fn unblock_signals(command: &mut Command, signals: SigSet) {
    // SAFETY: the closure makes one system call, and allocates nothing.
    unsafe { command.pre_exec(move || Ok(signals.thread_unblock()?)) };
}

/// Makes the kernel kill the child when the thread that has started it ends.
pub fn kill_with_parent(command: &mut Command) {
    let parent = getpid();
    let follow_parent = move || {
        set_parent_process_death_signal(Some(Signal::KILL))?;
        // The parent may have died before the call.
        if getppid() != Some(parent) {
            return Err(io::Error::from_raw_os_error(libc::ESRCH));
        }
        Ok(())
    };

    // SAFETY: the closure makes only system calls, and allocates nothing.
    unsafe { command.pre_exec(follow_parent) };
}

/// Starts the child in a session of its own, so that it outlives the terminal.
pub fn start_session(command: &mut Command) {
    // SAFETY: the closure makes one system call, and allocates nothing.
    unsafe { command.pre_exec(|| Ok(setsid().map(drop)?)) };
}

/// Passes only the standard streams to the child, and none of the other descriptors that this
/// process has inherited. It has no effect on kernels before 5.11.
pub fn close_inherited_files(command: &mut Command) {
    // SAFETY: the closure makes one system call without pointers, and allocates nothing.
    unsafe {
        command.pre_exec(|| {
            let flags = libc::CLOSE_RANGE_CLOEXEC;
            libc::syscall(libc::SYS_close_range, 3, u32::MAX, flags);
            Ok(())
        })
    };
}
