//! Starts a container runtime with an overlay that no other process sees: the container's root,
//! which consists of its image and the program's changes.
//!
//! The new process mounts it in a mount namespace of its own before it executes the runtime. The
//! kernel unmounts it when the last process in the namespace ends, even if the worker is killed.

use std::ffi::CStr;
use std::os::fd::OwnedFd;

use libc::pid_t;
use nix::sched::CloneFlags;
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
    pub(crate) arguments: &'a StringList,
    pub(crate) variables: &'a StringList,
    pub(crate) files: &'a [OwnedFd; 3],
    pub(crate) has_terminal: bool,
    /// See `Launcher::Runtime`.
    pub(crate) directory: &'a CStr,
    pub(crate) groups: &'a GroupMounts,
}

impl ContainerLaunch<'_> {
    /// Returns the process id once the program has been executed, or the operation that failed.
    pub(crate) fn start(&self) -> Result<pid_t, (LaunchStep, Errno)> {
        let (reader, writer) =
            pipe_with(PipeFlags::CLOEXEC).map_err(|errno| (LaunchStep::Isolate, errno))?;

        // The child makes only system calls, so it does not matter what the other thread was doing.
        let pid = fork(|| {
            let (step, errno) = self.become_program();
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
    fn become_program(&self) -> (LaunchStep, Errno) {
        let [input, output, error] = self.files;
        unblock_signals();
        let _ = dup2_stdin(input);
        let _ = dup2_stdout(output);
        let _ = dup2_stderr(error);

        let isolated = lead_group(self.has_terminal.then_some(input))
            .and_then(|()| unshare(CloneFlags::CLONE_NEWNS))
            .and_then(|()| {
                // The overlays of other slots then disappear here when they are unmounted.
                mount_change(
                    c"/",
                    MountPropagationFlags::REC | MountPropagationFlags::DOWNSTREAM,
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
        // The slot already has its own cgroup. Runtimes would try to create others, and some refuse
        // to run on machines that have both cgroup v1 and v2. So the cgroups are hidden, which
        // fails only on machines without any.
        let _ = mount(c"zg", GROUPS, c"tmpfs", MountFlags::empty(), None);

        let errno = execute(self.program, self.arguments, self.variables);
        (LaunchStep::Execute, errno)
    }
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
