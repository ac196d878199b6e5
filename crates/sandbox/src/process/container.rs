//! Starts a container runtime with two overlay file systems that no other process sees. One is the
//! container's root, which consists of its image and the program's changes. The other is `/zg`, and
//! is needed only if the job has inputs.
//!
//! The new process mounts them in a mount namespace of its own before it executes the runtime. The
//! kernel unmounts them when the last process in the namespace ends, even if the worker is killed.

use std::ffi::{CStr, CString};
use std::os::fd::{AsRawFd, OwnedFd};
use std::ptr;

use libc::{c_char, pid_t};
use rustix::fs::{rmdir, unlink};
use rustix::io::Errno;
use rustix::mount::{MountFlags, MountPropagationFlags, mount, mount_change};
use rustix::pipe::{PipeFlags, pipe_with};
use rustix::process::{Pid, WaitOptions, chdir, ioctl_tiocsctty, setpgid, setsid, waitpid};
use rustix::thread::{UnshareFlags, unshare_unsafe};

use crate::cgroup::mount::GroupMounts;
use crate::linux::syscall::last_errno;

/// The cgroup mount point, which is hidden from container runtimes. The slot already has its own
/// cgroup. Runtimes would try to create others, and some refuse to run on machines that have both
/// cgroup v1 and v2.
const GROUPS: &CStr = c"/sys/fs/cgroup";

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
    /// `arguments` and `variables` both end in a null pointer.
    pub(crate) arguments: &'a [*const c_char],
    pub(crate) variables: &'a [*const c_char],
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

        // SAFETY: the child makes only system calls, so it does not matter what the other thread
        // was doing.
        let pid = unsafe { libc::fork() };
        if pid < 0 {
            return Err((LaunchStep::Isolate, last_errno()));
        }
        if pid == 0 {
            let (step, errno) = self.become_program(inputs.as_deref());
            let mut message = [step as u8, 0, 0, 0, 0];
            message[1..].copy_from_slice(&errno.raw_os_error().to_le_bytes());
            let _ = rustix::io::write(&writer, &message);
            // SAFETY: `_exit` runs no code that belongs to the parent.
            unsafe { libc::_exit(1) }
        }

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
        // SAFETY: plain system calls on open descriptors; `sigemptyset` overwrites the zeroed mask.
        unsafe {
            let mut mask = std::mem::zeroed();
            libc::sigemptyset(&mut mask);
            libc::sigprocmask(libc::SIG_SETMASK, &mask, ptr::null_mut());
            for (target, file) in (0..).zip(self.files) {
                libc::dup2(file.as_raw_fd(), target);
            }
        }

        let isolated = lead_group(self.has_terminal.then_some(&self.files[0]))
            // SAFETY: only unsharing the descriptor table would be unsafe.
            .and_then(|()| unsafe { unshare_unsafe(UnshareFlags::NEWNS) })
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
        // Fails on machines without cgroups, which have nothing to hide.
        let _ = mount(c"zg", GROUPS, c"tmpfs", MountFlags::empty(), None);

        // SAFETY: the strings live as long as this process, and both lists end in a null pointer.
        unsafe {
            libc::execve(
                self.program.as_ptr(),
                self.arguments.as_ptr(),
                self.variables.as_ptr(),
            )
        };
        (LaunchStep::Execute, last_errno())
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
