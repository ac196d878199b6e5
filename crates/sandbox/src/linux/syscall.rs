//! Safe functions for creating a process and executing a program, and the error of a system call.

use std::ffi::CStr;
use std::io;
use std::marker::PhantomData;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::ptr;

use libc::{c_char, pid_t};
use nix::sys::signal::{SigSet, SigmaskHow, sigprocmask};
use rustix::io::Errno;

/// Calls `work` in a new process, and returns the process id. The process exits with 0 if `work`
/// succeeds.
pub(crate) fn fork(work: impl FnOnce() -> io::Result<()>) -> Result<pid_t, Errno> {
    // SAFETY: the only other thread of a slot process copies streams. The child takes none of its
    // locks, and the C library keeps the allocator usable after a fork.
    let pid = unsafe { libc::fork() };
    if pid < 0 {
        return Err(last_errno());
    }
    if pid > 0 {
        return Ok(pid);
    }

    let outcome = catch_unwind(AssertUnwindSafe(work));
    // SAFETY: `_exit` runs no code that belongs to the parent.
    unsafe { libc::_exit(i32::from(!matches!(outcome, Ok(Ok(()))))) }
}

/// The arguments or the environment of a program, as `execve` takes them.
pub(crate) struct StringList<'a> {
    /// Invariant: the last pointer is null.
    pointers: Vec<*const c_char>,
    strings: PhantomData<&'a CStr>,
}

impl<'a> StringList<'a> {
    pub(crate) fn new(strings: impl IntoIterator<Item = &'a CStr>) -> Self {
        let pointers = strings.into_iter().map(CStr::as_ptr);
        Self {
            pointers: pointers.chain([ptr::null()]).collect(),
            strings: PhantomData,
        }
    }
}

/// Executes a program, and returns only if that fails. Unlike the function of `nix`, it allocates
/// nothing, so a new process that shares the memory of its parent may call it.
pub(crate) fn execute(
    program: &CStr,
    arguments: &StringList<'_>,
    variables: &StringList<'_>,
) -> Errno {
    // SAFETY: the strings outlive the call, and both lists end in a null pointer.
    unsafe {
        libc::execve(
            program.as_ptr(),
            arguments.pointers.as_ptr(),
            variables.pointers.as_ptr(),
        )
    };
    last_errno()
}

/// Unblocks all signals, which a new process inherits as blocked. It allocates nothing.
pub(crate) fn unblock_signals() {
    // The call fails only for invalid arguments.
    let _ = sigprocmask(SigmaskHow::SIG_SETMASK, Some(&SigSet::empty()), None);
}

pub(crate) fn last_errno() -> Errno {
    Errno::from_io_error(&io::Error::last_os_error()).expect("a failed system call sets errno")
}
