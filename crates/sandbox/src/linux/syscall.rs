//! Safe functions for creating a process and executing a program, and the error of a system call.

use std::ffi::{CStr, CString, OsStr};
use std::io;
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

/// Converts a string for a new process, which must not allocate. Fails if it contains a NUL byte.
pub(crate) fn c_string(text: impl AsRef<OsStr>) -> Result<CString, Errno> {
    CString::new(text.as_ref().as_encoded_bytes()).map_err(|_| Errno::INVAL)
}

/// The arguments or the environment of a program, as `execve` takes them.
pub(crate) struct StringList {
    /// Invariant: these point into `_strings`, and the last one is null.
    pointers: Vec<*const c_char>,
    _strings: Vec<CString>,
}

impl StringList {
    pub(crate) fn new(words: impl IntoIterator<Item: AsRef<OsStr>>) -> Result<Self, Errno> {
        let strings = words.into_iter().map(c_string);
        let strings = strings.collect::<Result<Vec<_>, _>>()?;
        let pointers = strings.iter().map(|string| string.as_ptr());
        Ok(Self {
            pointers: pointers.chain([ptr::null()]).collect(),
            _strings: strings,
        })
    }
}

/// Executes a program, and returns only if that fails. Unlike the function of `nix`, it allocates
/// nothing, so a new process that shares the memory of its parent may call it.
pub(crate) fn execute(program: &CStr, arguments: &StringList, variables: &StringList) -> Errno {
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
