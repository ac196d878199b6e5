//! Starts a program, and reports failures as a shell does.
//!
//! As with `posix_spawn`, the child shares the caller's memory until the program is executed, so
//! the cost does not depend on the size of the caller. `posix_spawn` itself can change the
//! directory and close descriptors only since glibc 2.34, and `std::process::Command` passes on the
//! caller's signal mask, in which a slot process blocks all signals.

use std::ffi::{CStr, OsStr, OsString};
use std::io::{self, Read};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};

use libc::{c_int, c_void, pid_t};
use rustix::fs::{Access, CWD, FileType, Mode, OFlags, ResolveFlags, access, fstat, openat2};
use rustix::io::{Errno, fcntl_dupfd_cloexec};
use rustix::process::{Pid, Resource, Rlimit, WaitOptions, fchdir, getrlimit, setrlimit, waitpid};
use rustix::stdio::{dup2_stderr, dup2_stdin, dup2_stdout};
use wire::path::as_path;

use super::container::{ContainerLaunch, LaunchStep, lead_group};
use crate::linux::syscall::{StringList, c_string, execute, last_errno, unblock_signals};
use crate::protocol::StartError;
use crate::protocol::outcome::{EXIT_CODE_NOT_FOUND, EXIT_CODE_NOT_STARTABLE};
use crate::protocol::paths::{WORKER_EXECUTABLE, WORKER_NAME};
use crate::protocol::start::{Launcher, StartProgram};
use crate::rootfs::Sandbox;
use crate::security::capabilities::drop_capabilities;
use crate::security::seccomp_landlock::ProgramRestrictions;

/// Search path if the environment has no `PATH`; as in glibc.
const PATH_DEFAULT: &[u8] = b"/bin:/usr/bin";

/// The shell that runs scripts that do not name an interpreter.
const SHELL: &str = "/bin/sh";

/// Bytes of stack that a new process has until it executes its program.
const CHILD_STACK_SIZE: usize = 32 * 1024;

pub(super) fn in_slot(error: io::Error) -> StartError {
    StartError {
        message: format!("cannot prepare the slot: {error}"),
        ..StartError::of_slot(&error)
    }
}

pub(crate) fn not_startable(what: &str, path: &Path, errno: Errno) -> StartError {
    let message = format!("{what} {}: {}", path.display(), io::Error::from(errno));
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
    let invalid = |errno| not_startable("cannot run", &start.program, errno);
    let path = find_program(start)?;
    let program = c_string(&path).map_err(invalid)?;
    let arguments = StringList::new(&start.arguments).map_err(invalid)?;
    let variables = StringList::new(&start.variables).map_err(invalid)?;

    if let Launcher::Runtime(container) = &start.launcher {
        let groups = sandbox
            .groups
            .for_container(container, start.limits.shown_memory)
            .map_err(|error| StartError::of_slot(&error))?;
        let launch = ContainerLaunch {
            program: &program,
            arguments: &arguments,
            variables: &variables,
            files,
            has_terminal: start.has_terminal(),
            directory: &c_string(container).map_err(invalid)?,
            groups: &groups,
        };
        return launch.start().map_err(|(step, errno)| match step {
            LaunchStep::Isolate => {
                not_startable("cannot create a mount namespace for", &start.program, errno)
            }
            LaunchStep::Mount => not_startable("cannot mount an overlay in", container, errno),
            LaunchStep::Execute => invalid(errno),
        });
    }

    let directory = open_plain(CWD, &start.directory, OFlags::DIRECTORY)
        .map_err(|errno| not_startable("cannot enter", &start.directory, errno))?;
    // The worker's own executable is started through a magic symlink in `/proc`, and is safe to
    // expose.
    let is_own = path.as_os_str() == WORKER_EXECUTABLE;
    if !is_own && let Err(Errno::LOOP) = open_plain(&directory, &path, OFlags::empty()) {
        return Err(invalid(Errno::LOOP));
    }

    let seccomp_landlock = restrictions(start, files, sandbox)
        .map_err(|error| StartError::new(0, format!("cannot confine the program: {error}")))?;

    // They must not have the numbers that they are about to get.
    let first_free = 3 + inherited.len() as c_int;
    let inherited = inherited
        .iter()
        .map(|it| fcntl_dupfd_cloexec(it, first_free));
    let inherited = inherited
        .collect::<Result<Vec<_>, _>>()
        .map_err(|errno| StartError::of_slot(&errno.into()))?;

    let spawn = |program: &CStr, arguments: &StringList| {
        NewProcess {
            program,
            arguments,
            variables: &variables,
            files,
            inherited: &inherited,
            directory: &directory,
            has_terminal: start.has_terminal(),
            umask: start.umask,
            stack_limit: start.limits.stack,
            resident_max: Some(start.limits.shown_memory)
                .filter(|bytes| *bytes > 0 && !sandbox.confines()),
            is_confined: sandbox.confines(),
            seccomp_landlock: seccomp_landlock.as_ref(),
            errno: None,
        }
        .spawn()
    };

    let started = match spawn(&program, &arguments) {
        Err(Errno::NOEXEC) => {
            let rest = start.arguments.iter().skip(1).map(OsString::as_os_str);
            let words = [OsStr::new(SHELL), path.as_os_str()]
                .into_iter()
                .chain(rest);
            let arguments = StringList::new(words).map_err(invalid)?;
            spawn(&c_string(SHELL).map_err(invalid)?, &arguments)
        }
        outcome => outcome,
    };
    started.map_err(|errno| explain(start, errno))
}

fn restrictions<'a>(
    start: &StartProgram,
    streams: &[OwnedFd],
    sandbox: &'a Sandbox,
) -> io::Result<Option<ProgramRestrictions<'a>>> {
    if let Some(seccomp_landlock) = &sandbox.seccomp_landlock {
        return seccomp_landlock.around(streams).map(Some);
    }
    let Some(writable) = start
        .files
        .writable
        .as_ref()
        .filter(|_| !sandbox.confines())
    else {
        return Ok(None);
    };

    let directories = Vec::from_iter(writable.directories.iter().map(|path| &**path));
    ProgramRestrictions::of_writes(&directories, streams)
}

/// Starts `arguments[0]` with no environment and no standard streams except standard error.
/// `WORKER_NAME` stands for the worker's own executable.
pub(crate) fn launch_plain(arguments: &[OsString]) -> Result<pid_t, Errno> {
    let null = || rustix::fs::open(c"/dev/null", OFlags::RDWR | OFlags::CLOEXEC, Mode::empty());
    let files = [null()?, null()?, fcntl_dupfd_cloexec(io::stderr(), 0)?];
    // This descriptor must stay open until the program has started.
    let directory = open_plain(CWD, Path::new("/"), OFlags::DIRECTORY)?;

    let program = match &arguments[0] {
        name if name == WORKER_NAME => OsStr::new(WORKER_EXECUTABLE),
        name => name,
    };

    NewProcess {
        program: &c_string(program)?,
        arguments: &StringList::new(arguments)?,
        variables: &StringList::new([""; 0])?,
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
    arguments: &'a StringList,
    variables: &'a StringList,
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
fn open_plain(at: impl AsFd, path: &Path, flags: OFlags) -> Result<OwnedFd, Errno> {
    let flags = flags | OFlags::PATH | OFlags::CLOEXEC;
    openat2(&at, path, flags, Mode::empty(), ResolveFlags::NO_MAGICLINKS)
}

/// True for a regular file that `open_plain` reaches.
fn is_plain_file(path: &Path) -> bool {
    open_plain(CWD, path, OFlags::empty())
        .and_then(fstat)
        .is_ok_and(|found| FileType::from_raw_mode(found.st_mode).is_file())
}

/// Returns the path of the program: as given if it contains a slash, otherwise the first match in
/// the run's `PATH`.
fn find_program(start: &StartProgram) -> Result<PathBuf, StartError> {
    let name = &start.program;
    if has_slash(name) {
        return Ok(name.clone());
    }

    let search = start
        .variables
        .iter()
        .find_map(|variable| variable.as_encoded_bytes().strip_prefix(b"PATH="));
    let mut errno = Errno::NOENT;
    for directory in search.unwrap_or(PATH_DEFAULT).split(|byte| *byte == b':') {
        // Relative and empty elements are relative to the run's working directory, as in a shell.
        let path = start.directory.join(as_path(directory)).join(name);
        if name.is_empty() || !is_plain_file(&path) {
            continue;
        }
        if access(&path, Access::EXEC_OK).is_ok() {
            return Ok(path);
        }
        errno = Errno::ACCESS;
    }
    Err(explain(start, errno))
}

fn has_slash(program: &Path) -> bool {
    program.as_os_str().as_encoded_bytes().contains(&b'/')
}

/// Translates an error of `NewProcess::spawn`.
fn explain(start: &StartProgram, errno: Errno) -> StartError {
    // Changing the directory and executing the program fail with the same error numbers.
    if let Err(errno) = open_plain(CWD, &start.directory, OFlags::DIRECTORY) {
        return not_startable("cannot enter", &start.directory, errno);
    }

    let mut error = not_startable("cannot run", &start.program, errno);
    if errno == Errno::NOENT {
        error.exit_code = EXIT_CODE_NOT_FOUND;
        // The kernel reports a missing interpreter as if the script did not exist.
        if has_slash(&start.program)
            && let Some(interpreter) = interpreter(&start.directory.join(&start.program))
        {
            error.message = format!("cannot run {}: {interpreter}", start.program.display());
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
