//! Starts a container runtime with two overlay file systems that no other process sees. One is the
//! container's root, which consists of its image and the program's changes. The other is `/zg`, and
//! is needed only if the job has inputs.
//!
//! The new process mounts them in a mount namespace of its own before it executes the runtime. The
//! kernel unmounts them when the last process in the namespace ends, even if the worker is killed.

use std::ffi::{CStr, CString};
use std::os::fd::OwnedFd;

use libc::pid_t;
use nix::sched::CloneFlags;
use rustix::fs::{rmdir, unlink};
use rustix::io::Errno;
use rustix::mount::{MountFlags, MountPropagationFlags, mount, mount_change};
use rustix::pipe::{PipeFlags, pipe_with};
use rustix::process::{Pid, WaitOptions, chdir, ioctl_tiocsctty, setpgid, setsid, waitpid};
use rustix::stdio::{dup2_stderr, dup2_stdin, dup2_stdout};

use crate::cgroup::mount::GroupMounts;
use crate::linux::namespace::unshare;
use crate::linux::syscall::{StringList, execute, fork, unblock_signals};
use crate::protocol::paths::GROUPS;

const OPTIONS: &CStr = c"lowerdir=lower:points,upperdir=upper,workdir=work";
/// `volatile` avoids a sync of the whole disk at the end of each run; the files need not survive a
/// crash. Older kernels do not support it.
const VOLATILE_OPTIONS: &CStr = c"lowerdir=lower:points,upperdir=upper,workdir=work,volatile";

/// The marker that the overlay of the previous run leaves behind; see `Overlay::clear_mark`.
const INPUTS_MARK: [&CStr; 2] = [
    c"../overlay/work/incompat/volatile/dirty",
    c"../overlay/work/incompat/volatile",
];

/// The operation that failed in the new process.
#[derive(Clone, Copy, Debug)]
pub(crate) enum LaunchStep {
    Isolate,
    Mount,
    Execute,
}

impl LaunchStep {
    const ALL: [LaunchStep; 3] = [LaunchStep::Isolate, LaunchStep::Mount, LaunchStep::Execute];
}

/// Everything that the new process needs, prepared before the fork.
pub(crate) struct ContainerLaunch<'a> {
    pub(crate) program: &'a CStr,
    pub(crate) arguments: &'a StringList<'a>,
    pub(crate) variables: &'a StringList<'a>,
    pub(crate) files: &'a [OwnedFd; 3],
    pub(crate) has_terminal: bool,
    /// See `StartProgram::container`.
    pub(crate) directory: &'a CStr,
    /// See `StartProgram::inputs`.
    pub(crate) inputs: Option<&'a CStr>,
    pub(crate) groups: &'a GroupMounts,
}

impl ContainerLaunch<'_> {
    /// Returns the process id once the program has been executed, or the operation that failed.
    pub(crate) fn start(&self) -> Result<pid_t, (LaunchStep, Errno)> {
        let (reader, writer) =
            pipe_with(PipeFlags::CLOEXEC).map_err(|errno| (LaunchStep::Isolate, errno))?;
        let inputs = self.inputs.map(inputs_options);

        // The child makes only system calls, so it does not matter what the other thread was doing.
        let pid = fork(|| {
            let (step, errno) = self.become_program(inputs.as_deref());
            let mut message = [step as u8, 0, 0, 0, 0];
            message[1..].copy_from_slice(&errno.raw_os_error().to_le_bytes());
            let _ = rustix::io::write(&writer, &message);
            Err(errno.into())
        })
        .map_err(|errno| (LaunchStep::Isolate, errno))?;

        drop(writer);
        let mut message = [0; 5];
        // The pipe closes without data when the program is executed.
        if rustix::io::read(&reader, &mut message) != Ok(message.len()) {
            return Ok(pid);
        }

        let _ = waitpid(Pid::from_raw(pid), WaitOptions::empty());
        let [step, errno @ ..] = message;
        Err((
            LaunchStep::ALL[usize::from(step)],
            Errno::from_raw_os_error(i32::from_le_bytes(errno)),
        ))
    }

    /// Runs in the new process. Returns only if it fails.
    fn become_program(&self, inputs: Option<&CStr>) -> (LaunchStep, Errno) {
        let [input, output, error] = self.files;
        unblock_signals();
        let _ = dup2_stdin(input);
        let _ = dup2_stdout(output);
        let _ = dup2_stderr(error);

        let isolated = lead_group(self.has_terminal.then_some(input))
            .and_then(|()| unshare(CloneFlags::CLONE_NEWNS))
            .and_then(|()| {
                mount_change(
                    c"/",
                    MountPropagationFlags::REC | MountPropagationFlags::PRIVATE,
                )
            })
            .and_then(|()| self.groups.mount())
            .and_then(|()| chdir(self.directory));
        if let Err(errno) = isolated {
            return (LaunchStep::Isolate, errno);
        }

        let mount_overlay =
            |options: &CStr| mount(c"zg", c"root", c"overlay", MountFlags::NODEV, options);
        if let Err(errno) = mount_overlay(VOLATILE_OPTIONS).or_else(|_| mount_overlay(OPTIONS)) {
            return (LaunchStep::Mount, errno);
        }
        if let Some(inputs) = inputs {
            let _ = unlink(INPUTS_MARK[0]).and_then(|()| rmdir(INPUTS_MARK[1]));
            if let Err(errno) = mount(c"zg", c"zg", c"overlay", MountFlags::NODEV, inputs) {
                return (LaunchStep::Mount, errno);
            }
        }
        // The slot already has its own cgroup. Runtimes would try to create others, and some refuse
        // to run on machines that have both cgroup v1 and v2. So the cgroups are hidden, which
        // fails only on machines without any.
        let _ = mount(c"zg", GROUPS, c"tmpfs", MountFlags::empty(), None);

        let errno = execute(self.program, self.arguments, self.variables);
        (LaunchStep::Execute, errno)
    }
}

/// The options of the overlay that shows the inputs in the slot's directory.
fn inputs_options(inputs: &CStr) -> CString {
    let rest = b",upperdir=../zg,workdir=../overlay,redirect_dir=off,metacopy=off,volatile";
    CString::new([b"lowerdir=", inputs.to_bytes(), rest].concat()).expect("both contain no NUL")
}

/// Makes this process the leader of a new process group, or of a new session with `terminal` as its
/// controlling terminal.
pub(crate) fn lead_group(terminal: Option<&OwnedFd>) -> Result<(), Errno> {
    let Some(terminal) = terminal else {
        return setpgid(None, None);
    };
    setsid()?;
    ioctl_tiocsctty(terminal)
}
