//! Starts a program, and reports failures as a shell does.
//!
//! As with `posix_spawn`, the child shares the caller's memory until the program is executed, so
//! the cost does not depend on the size of the caller. `posix_spawn` itself can change the
//! directory and close descriptors only since glibc 2.34, and `std::process::Command` passes on the
//! caller's signal mask, in which a slot process blocks all signals.

use std::borrow::Cow;
use std::ffi::{CStr, CString};
use std::io::{self, Read};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::path::Path;

use libc::{c_int, c_void, pid_t};
use rustix::fs::{Access, CWD, FileType, Mode, OFlags, ResolveFlags, access, fstat, openat2};
use rustix::io::{Errno, fcntl_dupfd_cloexec};
use rustix::process::{Pid, Resource, Rlimit, WaitOptions, fchdir, getrlimit, setrlimit, waitpid};
use rustix::stdio::{dup2_stderr, dup2_stdin, dup2_stdout};
use wire::path::as_path;

use super::container::{ContainerLaunch, LaunchStep, lead_group};
use crate::linux::syscall::{StringList, execute, last_errno, unblock_signals};
use crate::protocol::StartError;
use crate::protocol::outcome::{EXIT_CODE_NOT_FOUND, EXIT_CODE_NOT_STARTABLE};
use crate::protocol::paths::{WORKER_EXECUTABLE, WORKER_NAME};
use crate::protocol::start::StartProgram;
use crate::rootfs::Sandbox;
use crate::security::capabilities::drop_capabilities;
use crate::security::seccomp_landlock::ProgramRestrictions;

/// Search path if the environment has no `PATH`; as in glibc.
const PATH_DEFAULT: &[u8] = b"/bin:/usr/bin";

/// The shell that runs scripts that do not name an interpreter.
const SHELL: &CStr = c"/bin/sh";

/// Bytes of stack that a new process has until it executes its program.
const CHILD_STACK_SIZE: usize = 32 * 1024;

pub(super) fn in_slot(error: io::Error) -> StartError {
    StartError {
        message: format!("cannot prepare the slot: {error}"),
        ..StartError::of_slot(&error)
    }
}

pub(crate) fn not_startable(what: &str, path: &CStr, errno: Errno) -> StartError {
    let message = format!(
        "{what} {}: {}",
        path.to_string_lossy(),
        io::Error::from(errno)
    );
    StartError::new(errno.raw_os_error(), message)
}

/// Starts the program with these standard streams, and returns its process id. It leads a new
/// process group, or a new session if the streams are a terminal. No signal is blocked, and all
/// already have their default actions in the slot process.
///
/// `inherited` are further descriptors, which the program gets from number 3 on.
pub(crate) fn launch(
    start: &StartProgram,
    files: &[OwnedFd; 3],
    inherited: &[OwnedFd],
    sandbox: &Sandbox,
) -> Result<pid_t, StartError> {
    let program = find_program(start)?;
    let arguments = StringList::new(start.arguments.iter().map(CString::as_c_str));
    let variables = StringList::new(start.variables.iter().map(CString::as_c_str));

    if let Some(container) = &start.container {
        let groups = sandbox
            .groups
            .for_container(as_path(container.to_bytes()), start.shown_memory)
            .map_err(|error| StartError::of_slot(&error))?;
        let launch = ContainerLaunch {
            program: &program,
            arguments: &arguments,
            variables: &variables,
            files,
            has_terminal: start.has_terminal(),
            directory: container,
            groups: &groups,
        };
        return launch.start().map_err(|(step, errno)| match step {
            LaunchStep::Isolate => {
                not_startable("cannot create a mount namespace for", &start.program, errno)
            }
            LaunchStep::Mount => not_startable("cannot mount an overlay in", container, errno),
            LaunchStep::Execute => not_startable("cannot run", &start.program, errno),
        });
    }

    let directory = open_plain(CWD, &start.directory, OFlags::DIRECTORY)
        .map_err(|errno| not_startable("cannot enter", &start.directory, errno))?;
    // The worker's own executable is started through a magic symlink in `/proc`, and is safe to
    // expose.
    let is_own = program.to_bytes() == WORKER_EXECUTABLE.as_bytes();
    if !is_own && let Err(Errno::LOOP) = open_plain(&directory, &program, OFlags::empty()) {
        return Err(not_startable("cannot run", &start.program, Errno::LOOP));
    }

    let seccomp_landlock = sandbox
        .seccomp_landlock
        .as_ref()
        .map(|seccomp_landlock| seccomp_landlock.around(files));
    let seccomp_landlock = seccomp_landlock
        .transpose()
        .map_err(|error| StartError::new(0, format!("cannot confine the program: {error}")))?;

    // They must not have the numbers that they are about to get.
    let first_free = 3 + inherited.len() as c_int;
    let inherited = inherited
        .iter()
        .map(|it| fcntl_dupfd_cloexec(it, first_free));
    let inherited = inherited
        .collect::<Result<Vec<_>, _>>()
        .map_err(|errno| StartError::of_slot(&errno.into()))?;

    let spawn = |program, arguments: &StringList<'_>| {
        NewProcess {
            program,
            arguments,
            variables: &variables,
            files,
            inherited: &inherited,
            directory: &directory,
            has_terminal: start.has_terminal(),
            umask: start.umask,
            stack_limit: start.stack_limit,
            resident_max: Some(start.shown_memory)
                .filter(|bytes| *bytes > 0 && !sandbox.confines()),
            is_confined: sandbox.confines(),
            seccomp_landlock: seccomp_landlock.as_ref(),
            errno: None,
        }
        .spawn()
    };

    let started = match spawn(&program, &arguments) {
        Err(Errno::NOEXEC) => {
            let rest = start.arguments.iter().skip(1).map(CString::as_c_str);
            let arguments = StringList::new([SHELL, &program].into_iter().chain(rest));
            spawn(SHELL, &arguments)
        }
        outcome => outcome,
    };
    started.map_err(|errno| explain(start, errno))
}

/// Starts `arguments[0]` with no environment and no standard streams except standard error.
/// `WORKER_NAME` stands for the worker's own executable.
pub(crate) fn launch_plain(arguments: &[CString]) -> Result<pid_t, Errno> {
    let null = || rustix::fs::open(c"/dev/null", OFlags::RDWR | OFlags::CLOEXEC, Mode::empty());
    let files = [null()?, null()?, fcntl_dupfd_cloexec(io::stderr(), 0)?];
    // This descriptor must stay open until the program has started.
    let directory = open_plain(CWD, c"/", OFlags::DIRECTORY)?;

    let own = CString::new(WORKER_EXECUTABLE).expect("it has no NUL");
    let program = if arguments[0].to_bytes() == WORKER_NAME.as_bytes() {
        &own
    } else {
        &arguments[0]
    };

    NewProcess {
        program,
        arguments: &StringList::new(arguments.iter().map(CString::as_c_str)),
        variables: &StringList::new([]),
        files: &files,
        inherited: &[],
        directory: &directory,
        has_terminal: false,
        umask: None,
        stack_limit: None,
        resident_max: None,
        is_confined: false,
        seccomp_landlock: None,
        errno: None,
    }
    .spawn()
}

/// Everything that a new process needs until it executes its program.
struct NewProcess<'a> {
    program: &'a CStr,
    arguments: &'a StringList<'a>,
    variables: &'a StringList<'a>,
    files: &'a [OwnedFd; 3],
    inherited: &'a [OwnedFd],
    directory: &'a OwnedFd,
    has_terminal: bool,
    umask: Option<u32>,
    /// `ulimit -Ss` in bytes.
    stack_limit: Option<u64>,
    /// `ulimit -m` in bytes. The kernel ignores it, but without a sandbox Dask finds no other
    /// limit.
    resident_max: Option<u64>,
    /// True in a sandbox.
    is_confined: bool,
    seccomp_landlock: Option<&'a ProgramRestrictions<'a>>,
    /// Set by the new process if it fails.
    errno: Option<Errno>,
}

impl NewProcess<'_> {
    /// Returns the process id once the program has been executed.
    fn spawn(mut self) -> Result<pid_t, Errno> {
        extern "C" fn in_child(this: *mut c_void) -> c_int {
            // SAFETY: `this` points to the `NewProcess` of the caller of `clone`, which is
            // suspended.
            let this = unsafe { &mut *this.cast::<NewProcess<'_>>() };
            this.errno = this.become_program().err();
            EXIT_CODE_NOT_STARTABLE.into()
        }

        // `u128` gives the stack its alignment. It grows downwards from its end.
        let mut stack =
            [const { MaybeUninit::<u128>::uninit() }; CHILD_STACK_SIZE / size_of::<u128>()];
        let flags = libc::CLONE_VM | libc::CLONE_VFORK | libc::SIGCHLD;
        // SAFETY: this thread is suspended until the child has executed the program or ended. The
        // child makes only system calls, on its own stack, and no signal has a handler that could
        // run in it.
        let pid = unsafe {
            libc::clone(
                in_child,
                stack.as_mut_ptr_range().end.cast(),
                flags,
                (&raw mut self).cast(),
            )
        };

        let child = Pid::from_raw(pid.max(0)).ok_or_else(last_errno)?;
        let Some(errno) = self.errno else {
            return Ok(pid);
        };
        let _ = waitpid(Some(child), WaitOptions::empty());
        Err(errno)
    }

    /// Runs in the new process. Returns only if it fails.
    fn become_program(&self) -> Result<!, Errno> {
        let [input, output, error] = self.files;
        lead_group(self.has_terminal.then_some(input))?;
        dup2_stdin(input)?;
        dup2_stdout(output)?;
        dup2_stderr(error)?;

        fchdir(self.directory)?;
        if let Some(umask) = self.umask {
            rustix::process::umask(Mode::from_raw_mode(umask));
        }
        if let Some(bytes) = self.stack_limit {
            let mut limit = getrlimit(Resource::Stack);
            limit.current = Some(bytes.min(limit.maximum.unwrap_or(u64::MAX)));
            setrlimit(Resource::Stack, limit)?;
        }
        if self.resident_max.is_some() {
            let limit = Rlimit {
                current: self.resident_max,
                maximum: self.resident_max,
            };
            // This fails if the worker's own limit is lower. The lower limit then applies.
            let _ = setrlimit(Resource::Rss, limit);
        }

        if self.is_confined {
            drop_capabilities()?;
        }
        if let Some(seccomp_landlock) = self.seccomp_landlock {
            seccomp_landlock.enter()?;
        }

        let mut next = 3;
        for file in self.inherited {
            // SAFETY: this process uses no descriptor of that number again.
            if unsafe { libc::dup2(file.as_raw_fd(), next) } < 0 {
                return Err(last_errno());
            }
            next += 1;
        }

        // The kernel resolves the interpreter of a script before it closes descriptors, and some of
        // ours refer to files outside the sandbox.
        // SAFETY: this process has its own copy of the descriptors, and uses none of them again.
        if unsafe { libc::syscall(libc::SYS_close_range, next, u32::MAX, 0) } != 0 {
            return Err(last_errno());
        }

        unblock_signals();
        Err(execute(self.program, self.arguments, self.variables))
    }
}

/// Opens a path without following magic symlinks to the open files of processes, such as
/// `/proc/self/fd/3`. They would expose files that this process has open and that the sandbox
/// hides.
fn open_plain(at: impl AsFd, path: &CStr, flags: OFlags) -> Result<OwnedFd, Errno> {
    let flags = flags | OFlags::PATH | OFlags::CLOEXEC;
    openat2(&at, path, flags, Mode::empty(), ResolveFlags::NO_MAGICLINKS)
}

/// True for a regular file that `open_plain` reaches.
fn is_plain_file(path: &CStr) -> bool {
    open_plain(CWD, path, OFlags::empty())
        .and_then(fstat)
        .is_ok_and(|found| FileType::from_raw_mode(found.st_mode).is_file())
}

/// Returns the path of the program: as given if it contains a slash, otherwise the first match in
/// the run's `PATH`.
fn find_program(start: &StartProgram) -> Result<Cow<'_, CStr>, StartError> {
    let name = start.program.as_bytes();
    if name.contains(&b'/') {
        return Ok(Cow::Borrowed(&start.program));
    }

    let search = start
        .variables
        .iter()
        .find_map(|variable| variable.as_bytes().strip_prefix(b"PATH="));
    let mut errno = Errno::NOENT;
    for directory in search.unwrap_or(PATH_DEFAULT).split(|byte| *byte == b':') {
        // Relative and empty elements are relative to the run's working directory, as in a shell.
        let directory = as_path(start.directory.as_bytes()).join(as_path(directory));
        let path = directory.join(as_path(name));
        let path = CString::new(path.into_os_string().into_encoded_bytes())
            .expect("made of strings without NUL");
        if name.is_empty() || !is_plain_file(&path) {
            continue;
        }
        if access(path.as_c_str(), Access::EXEC_OK).is_ok() {
            return Ok(Cow::Owned(path));
        }
        errno = Errno::ACCESS;
    }
    Err(explain(start, errno))
}

/// Translates an error of `NewProcess::spawn`.
fn explain(start: &StartProgram, errno: Errno) -> StartError {
    let directory = as_path(start.directory.as_bytes());
    // Changing the directory and executing the program fail with the same error numbers.
    if let Err(errno) = open_plain(CWD, &start.directory, OFlags::DIRECTORY) {
        return not_startable("cannot enter", &start.directory, errno);
    }

    let mut error = not_startable("cannot run", &start.program, errno);
    if errno == Errno::NOENT {
        error.exit_code = EXIT_CODE_NOT_FOUND;
        // The kernel reports a missing interpreter as if the script did not exist.
        if start.program.as_bytes().contains(&b'/')
            && let Some(interpreter) =
                interpreter(&directory.join(as_path(start.program.as_bytes())))
        {
            error.message = format!(
                "cannot run {}: {interpreter}",
                start.program.to_string_lossy()
            );
        }
    }
    error
}

/// Explains why the interpreter in the first line of an existing script cannot be found.
fn interpreter(script: &Path) -> Option<String> {
    let mut start = [0; 256];
    let length = std::fs::File::open(script)
        .and_then(|mut file| file.read(&mut start))
        .ok()?;
    let line = start[..length]
        .split(|byte| *byte == b'\n')
        .next()?
        .strip_prefix(b"#!")?;
    if line.ends_with(b"\r") {
        return Some(
            "its lines end in CR LF, so its interpreter is not found. Convert it with: sed -i 's/\\r$//' FILE".into(),
        );
    }
    let name = String::from_utf8_lossy(line)
        .split_whitespace()
        .next()?
        .to_owned();
    Some(format!(
        "its interpreter {name} does not exist on this worker"
    ))
}
