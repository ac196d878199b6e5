//! Starts a program with `posix_spawn`, and reports failures as a shell does.
//!
//! `posix_spawn` shares the caller's memory with the child until the program is executed, so its cost does not depend
//! on the size of the caller. `std::process::Command` does the same, but passes on the caller's signal mask, and a slot
//! process blocks all signals.

use std::borrow::Cow;
use std::ffi::{CStr, CString, OsStr};
use std::io::{self, Read};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::ptr;

use libc::{c_char, pid_t};
use rustix::fs::{Access, CWD, Mode, OFlags, ResolveFlags, access, openat, openat2};
use rustix::io::{Errno, fcntl_dupfd_cloexec};

use super::container::{ContainerLaunch, LaunchStep};
use super::link::{WORKER_EXECUTABLE, WORKER_NAME};
use super::protocol::{StartError, StartProgram};

/// Search path if the environment has no `PATH`; as in glibc.
const PATH_DEFAULT: &[u8] = b"/bin:/usr/bin";

/// Runs scripts that do not name an interpreter.
const SHELL: &CStr = c"/bin/sh";

const EXIT_CODE_NOT_FOUND: u8 = 127;
pub(super) const EXIT_CODE_NOT_STARTABLE: u8 = 126;

pub(super) fn not_startable(what: &str, path: &CStr, errno: Errno) -> StartError {
    let message = format!("{what} {}: {}", path.to_string_lossy(), io::Error::from(errno));
    StartError { exit_code: EXIT_CODE_NOT_STARTABLE, errno: errno.raw_os_error(), message }
}

/// Attributes shared by all starts: a new process group or session, and no blocked signals. All signals already have
/// their default actions in the slot process.
pub(super) struct Launcher {
    /// True if each program leads a new session, controlled by the terminal on its standard streams.
    has_terminal: bool,
    // Boxed because a `posix_spawnattr_t` must not be moved after its initialization.
    attributes: Box<libc::posix_spawnattr_t>,
}

impl Launcher {
    pub(super) fn new(has_terminal: bool) -> io::Result<Launcher> {
        let mut attributes = Box::new(MaybeUninit::uninit());
        let group = if has_terminal { libc::POSIX_SPAWN_SETSID.into() } else { libc::POSIX_SPAWN_SETPGROUP };
        let flags = group | libc::POSIX_SPAWN_SETSIGMASK;
        // SAFETY: `init` initialises the attributes, and the others change them; `sigemptyset` initialises the mask.
        unsafe {
            check(libc::posix_spawnattr_init(attributes.as_mut_ptr()))?;
            let mut attributes = attributes.assume_init();
            let mut mask = MaybeUninit::uninit();
            libc::sigemptyset(mask.as_mut_ptr());
            check(libc::posix_spawnattr_setflags(&mut *attributes, flags as libc::c_short))?;
            check(libc::posix_spawnattr_setpgroup(&mut *attributes, 0))?;
            check(libc::posix_spawnattr_setsigmask(&mut *attributes, mask.as_ptr()))?;
            Ok(Launcher { has_terminal, attributes })
        }
    }

    /// Starts the program with these standard streams, and returns its process id.
    pub(super) fn launch(&self, start: &StartProgram, files: &[OwnedFd; 3]) -> Result<pid_t, StartError> {
        let program = find_program(start)?;
        let arguments = pointers(start.arguments.iter().map(CString::as_c_str));
        let variables = pointers(start.variables.iter().map(CString::as_c_str));
        if let Some(container) = &start.container {
            let launch = ContainerLaunch {
                program: &program,
                arguments: &arguments,
                variables: &variables,
                files,
                directory: container,
                inputs: start.inputs.as_deref(),
            };
            return launch.start().map_err(|(step, errno)| match step {
                LaunchStep::Isolate => not_startable("cannot create a mount namespace for", &start.program, errno),
                LaunchStep::Mount => not_startable("cannot mount an overlay in", container, errno),
                LaunchStep::Execute => not_startable("cannot run", &start.program, errno),
            });
        }
        let directory = open_plain(CWD, &start.directory, OFlags::DIRECTORY).map_err(|errno| match errno {
            Errno::LOOP => not_startable("cannot enter", &start.directory, errno),
            errno => explain(start, errno),
        })?;
        // The worker's own executable is started through such a link, and is safe to expose.
        let is_own = program.to_bytes() == WORKER_EXECUTABLE.as_bytes();
        if !is_own && let Err(Errno::LOOP) = open_plain(&directory, &program, OFlags::empty()) {
            return Err(not_startable("cannot run", &start.program, Errno::LOOP));
        }
        let actions = FileActions::new(files, &directory, self.has_terminal)
            .map_err(|errno| not_startable("cannot prepare the start of", &start.program, errno))?;
        let started = match self.spawn(&program, &actions, &arguments, &variables) {
            Err(Errno::NOEXEC) => {
                let rest = start.arguments.iter().skip(1).map(CString::as_c_str);
                let arguments = pointers([SHELL, &program].into_iter().chain(rest));
                self.spawn(SHELL, &actions, &arguments, &variables)
            }
            outcome => outcome,
        };
        started.map_err(|errno| explain(start, errno))
    }

    /// Starts `arguments[0]` with no environment and no standard streams except standard error. `WORKER_NAME` stands for
    /// the worker's own executable.
    pub(super) fn launch_plain(&self, arguments: &[CString]) -> Result<pid_t, Errno> {
        let null = || rustix::fs::open(c"/dev/null", OFlags::RDWR | OFlags::CLOEXEC, Mode::empty());
        let files = [null()?, null()?, fcntl_dupfd_cloexec(io::stderr(), 0)?];
        // This descriptor must stay open until the program has started.
        let directory = open_plain(CWD, c"/", OFlags::DIRECTORY)?;
        let actions = FileActions::new(&files, &directory, false)?;
        let arguments_list = pointers(arguments.iter().map(CString::as_c_str));
        let own = CString::new(WORKER_EXECUTABLE).expect("it has no NUL");
        let program = if arguments[0].to_bytes() == WORKER_NAME.as_bytes() { &own } else { &arguments[0] };
        self.spawn(program, &actions, &arguments_list, &[ptr::null()])
    }

    /// `arguments` and `variables` end in a null pointer and point to strings that outlive the call.
    fn spawn(
        &self,
        program: &CStr,
        actions: &FileActions,
        arguments: &[*const c_char],
        variables: &[*const c_char],
    ) -> Result<pid_t, Errno> {
        let mut pid = 0;
        // SAFETY: everything pointed to lives until the call returns, and the call changes none of the strings; its
        // type says otherwise for historical reasons only.
        let errno = unsafe {
            libc::posix_spawn(
                &mut pid,
                program.as_ptr(),
                &*actions.0,
                &*self.attributes,
                arguments.as_ptr().cast(),
                variables.as_ptr().cast(),
            )
        };
        check(errno).map(|()| pid)
    }
}

impl Drop for Launcher {
    fn drop(&mut self) {
        // SAFETY: initialised in `new`, not used afterwards.
        unsafe { libc::posix_spawnattr_destroy(&mut *self.attributes) };
    }
}

/// Actions of the new process before it executes the program: assign its standard streams and change the directory.
struct FileActions(Box<libc::posix_spawn_file_actions_t>);

impl FileActions {
    fn new(files: &[OwnedFd; 3], directory: &OwnedFd, has_terminal: bool) -> Result<FileActions, Errno> {
        let mut actions = Box::new(MaybeUninit::uninit());
        // SAFETY: `init` initialises the actions, the others then add to them and copy what they are given.
        unsafe {
            check(libc::posix_spawn_file_actions_init(actions.as_mut_ptr()))?;
            let mut actions = FileActions(actions.assume_init());
            for (target, file) in (0..).zip(files) {
                check(libc::posix_spawn_file_actions_adddup2(&mut *actions.0, file.as_raw_fd(), target))?;
            }
            if has_terminal {
                // A terminal controls the new session as soon as its leader opens it.
                let terminal = c"/proc/self/fd/1".as_ptr();
                check(libc::posix_spawn_file_actions_addopen(&mut *actions.0, 0, terminal, libc::O_RDWR, 0))?;
            }
            check(libc::posix_spawn_file_actions_addfchdir_np(&mut *actions.0, directory.as_raw_fd()))?;
            // The kernel resolves the interpreter of a script before it closes descriptors, and some of ours lead out
            // of the sandbox.
            check(libc::posix_spawn_file_actions_addclosefrom_np(&mut *actions.0, 3))?;
            Ok(actions)
        }
    }
}

impl Drop for FileActions {
    fn drop(&mut self) {
        // SAFETY: initialised in `new`, not used afterwards.
        unsafe { libc::posix_spawn_file_actions_destroy(&mut *self.0) };
    }
}

/// Opens a path without following links to the open files of processes, such as `/proc/self/fd/3`. They would expose
/// files that this process has open and that the sandbox hides.
fn open_plain(at: impl AsFd, path: &CStr, flags: OFlags) -> Result<OwnedFd, Errno> {
    let flags = flags | OFlags::PATH | OFlags::CLOEXEC;
    match openat2(&at, path, flags, Mode::empty(), ResolveFlags::NO_MAGICLINKS) {
        // Linux before 5.6.
        Err(Errno::NOSYS) => openat(at, path, flags, Mode::empty()),
        opened => opened,
    }
}

/// Returns the path of the program: as given if it contains a slash, otherwise the first match in the run's `PATH`.
fn find_program(start: &StartProgram) -> Result<Cow<'_, CStr>, StartError> {
    let name = start.program.as_bytes();
    if name.contains(&b'/') {
        return Ok(Cow::Borrowed(&start.program));
    }
    let search = start.variables.iter().find_map(|variable| variable.as_bytes().strip_prefix(b"PATH="));
    let mut errno = Errno::NOENT;
    for directory in search.unwrap_or(PATH_DEFAULT).split(|byte| *byte == b':') {
        // Relative and empty elements are relative to the run's working directory, as in a shell.
        let directory = Path::new(OsStr::from_bytes(start.directory.as_bytes())).join(OsStr::from_bytes(directory));
        let path = directory.join(OsStr::from_bytes(name));
        if name.is_empty() || !path.is_file() {
            continue;
        }
        let path = CString::new(path.into_os_string().into_encoded_bytes()).expect("made of strings without NUL");
        if access(path.as_c_str(), Access::EXEC_OK).is_ok() {
            return Ok(Cow::Owned(path));
        }
        errno = Errno::ACCESS;
    }
    Err(explain(start, errno))
}

/// Translates an error of `posix_spawn`.
fn explain(start: &StartProgram, errno: Errno) -> StartError {
    let directory = Path::new(OsStr::from_bytes(start.directory.as_bytes()));
    // Changing the directory and executing the program fail with the same error numbers.
    match std::fs::metadata(directory) {
        Ok(metadata) if metadata.is_dir() => (),
        Ok(_) => return not_startable("cannot enter", &start.directory, Errno::NOTDIR),
        Err(error) => {
            let errno = Errno::from_io_error(&error).unwrap_or(errno);
            return not_startable("cannot enter", &start.directory, errno);
        }
    }
    let mut error = not_startable("cannot run", &start.program, errno);
    if errno == Errno::NOENT {
        error.exit_code = EXIT_CODE_NOT_FOUND;
        // The kernel reports a missing interpreter as if the script did not exist.
        if start.program.as_bytes().contains(&b'/')
            && let Some(interpreter) = interpreter(&directory.join(OsStr::from_bytes(start.program.as_bytes())))
        {
            error.message = format!("cannot run {}: {interpreter}", start.program.to_string_lossy());
        }
    }
    error
}

/// Explains why the interpreter in the first line of an existing script cannot be found.
fn interpreter(script: &Path) -> Option<String> {
    let mut start = [0; 256];
    let length = std::fs::File::open(script).and_then(|mut file| file.read(&mut start)).ok()?;
    let line = start[..length].split(|byte| *byte == b'\n').next()?.strip_prefix(b"#!")?;
    if line.ends_with(b"\r") {
        return Some(
            "its lines end in CR LF, so its interpreter is not found. Convert it with: sed -i 's/\\r$//' FILE".into(),
        );
    }
    let name = String::from_utf8_lossy(line).split_whitespace().next()?.to_owned();
    Some(format!("its interpreter {name} does not exist on this worker"))
}

fn pointers<'a>(strings: impl Iterator<Item = &'a CStr>) -> Vec<*const c_char> {
    strings.map(CStr::as_ptr).chain([ptr::null()]).collect()
}

/// Converts the return value of a function that returns 0 or an error number.
fn check(returned: i32) -> Result<(), Errno> {
    if returned == 0 { Ok(()) } else { Err(Errno::from_raw_os_error(returned)) }
}
