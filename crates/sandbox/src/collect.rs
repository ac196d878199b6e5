//! The packer: a child of the slot process that copies the files of a run into one file, the pack.
//! Large files are linked beside it.
//!
//! A program chooses the names of its files, and may replace any of them with a symlink at any
//! moment. So no privileged process opens them. The packer runs as the run's user, inside its
//! sandbox if there is one, and has no capabilities and only its own descriptors. It can read only
//! files that the program could have read too, and if it blocks, it delays only its own slot.
//!
//! If the run has left only small, plain files (`collect/additions.rs`), the slot process runs the
//! same code itself, with the rights of the run's user.

pub(crate) mod additions;
mod area;
mod deletion_marks;
mod host_writes;
mod leftover;
pub(crate) mod manifest;
mod pack;
pub(crate) mod restore;
mod select_outputs;
mod shared_inputs;
mod unchanged;
mod workspace;
mod written;

use std::fs::File;
use std::io::{self, PipeWriter};
use std::mem::MaybeUninit;
use std::os::fd::{AsRawFd, OwnedFd};

use libc::pid_t;
use rustix::fs::{Mode, OFlags};
use rustix::process::Signal;
use wire::path::as_path;

use crate::cgroup::GroupExit;
use crate::copy_mode::stamp::open_stamps;
use crate::linux::path::open_path;
use crate::linux::syscall::fork;
use crate::protocol::pack::{PackOrder, PackScope, WorkingDirectory};
use crate::protocol::paths::SAVED_STAMPS;
use crate::rootfs::Sandbox;
use crate::security::child;
use pack::PackTarget;

/// Makes the packer stop reading and report the remaining files as omitted. This is not SIGTERM,
/// which a batch system sends to all processes at once.
pub(crate) const STOP: Signal = Signal::XCPU;

/// The descriptors that the slot process opens for the packer. No program can change any of these
/// paths.
pub(crate) struct PackFiles {
    /// The directory that programs see as `/zg`, without the inputs.
    pub(crate) slot: OwnedFd,
    /// The changes that a container has made to its image.
    pub(crate) container: Option<OwnedFd>,
    /// See `PackOrder::inputs`.
    pub(crate) inputs: Option<OwnedFd>,
    /// See `StartProgram::machine_overlay`.
    pub(crate) machine_overlay: Option<OwnedFd>,
    /// The stamps of the copies, if the run has some.
    pub(crate) stamps: Option<File>,
    /// For a save, the stamps of the files that are stored already.
    pub(crate) saved_stamps: Option<File>,
    /// See `PackOrder::links`. Without it, all files are copied.
    pub(crate) links: Option<OwnedFd>,
    /// True if this process sees the files as the program did.
    pub(crate) is_in_sandbox: bool,
}

impl PackFiles {
    pub(crate) fn open(sandbox: &Sandbox, order: &PackOrder) -> io::Result<Self> {
        let container = match order.directory {
            WorkingDirectory::Container(_) => open_path(&sandbox.slot_path("container/upper")).ok(),
            WorkingDirectory::Slot | WorkingDirectory::Machine(_) => None,
        };
        let slot = open_path(&sandbox.slot_path("zg"))?;
        let inputs = order
            .inputs
            .as_ref()
            .and_then(|inputs| open_path(as_path(sandbox.host_path(inputs).to_bytes())).ok());
        let overlay = order.machine_overlay.as_ref();
        let overlay = overlay.and_then(|path| open_path(as_path(path.to_bytes())).ok());
        let has_copies = order.has_copies && order.takes_work();
        let stamps = has_copies.then(|| open_stamps(sandbox)).transpose()?;
        let saved_stamps =
            (order.scope == PackScope::Save).then(|| sandbox.slot_path(SAVED_STAMPS));

        Ok(Self {
            saved_stamps: saved_stamps.map(File::open).transpose()?,
            machine_overlay: overlay,
            stamps,
            slot,
            container,
            inputs,
            links: None,
            is_in_sandbox: sandbox.confines(),
        })
    }

    /// False if deleted inputs cannot be found, because the run's overlay has disappeared with its
    /// slot process.
    fn shows_deletions(&self, order: &PackOrder) -> bool {
        let is_merged = order.has_copies || self.is_in_sandbox || self.machine_overlay.is_some();
        order.inputs.is_none() || self.inputs.is_some() && is_merged
    }
}

/// Creates the file that the packer writes.
pub(crate) fn create_pack(sandbox: &Sandbox, order: &PackOrder) -> io::Result<File> {
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
    let path = sandbox.host_path(&order.pack);
    Ok(rustix::fs::open(&*path, flags, Mode::RUSR | Mode::WUSR)?.into())
}

/// Creates the directory in which the packer links large files. It belongs to the packer's user,
/// who can reach it only through the returned descriptor.
pub(crate) fn create_links_directory(sandbox: &Sandbox, order: &PackOrder) -> io::Result<OwnedFd> {
    let path = sandbox.host_path(&order.links);
    let path = as_path(path.to_bytes());
    rustix::fs::mkdir(path, Mode::RWXU)?;
    if let Some(user) = &order.user {
        std::os::unix::fs::lchown(path, Some(user.user), None)?;
    }
    open_path(path)
}

/// Starts the packer and returns its process id. The packer exits with 0 if it has written the
/// complete pack and its manifest. With `exit`, the packer leaves the slot's cgroup, so that it
/// does not count against the memory of a running program. If it fails, it passes the reason to
/// `failure`.
pub(crate) fn start(
    order: &PackOrder,
    files: PackFiles,
    pack: &File,
    exit: Option<&GroupExit>,
    failure: &PipeWriter,
) -> io::Result<pid_t> {
    let pid = fork(|| {
        if let Some(exit) = exit {
            exit.leave();
        }

        let mut needed = vec![
            pack.as_raw_fd(),
            files.slot.as_raw_fd(),
            failure.as_raw_fd(),
        ];
        for file in [
            &files.container,
            &files.inputs,
            &files.machine_overlay,
            &files.links,
        ] {
            needed.extend(file.as_ref().map(AsRawFd::as_raw_fd));
        }
        for file in [&files.stamps, &files.saved_stamps] {
            needed.extend(file.as_ref().map(AsRawFd::as_raw_fd));
        }
        child::confine(order.user.as_ref(), needed)?;

        pack::pack(order, &files, PackTarget::File(pack)).inspect_err(|error| {
            let _ = rustix::io::write(failure, error.to_string().as_bytes());
        })
    })?;
    Ok(pid)
}

/// Packs in this process, and returns the pack.
pub(crate) fn to_bytes(order: &PackOrder, files: &PackFiles) -> io::Result<Vec<u8>> {
    // A limit on the CPU time of this process sends the same signal.
    check_time()?;

    let mut bytes = Vec::new();
    pack::pack(order, files, PackTarget::Memory(&mut bytes))?;
    Ok(bytes)
}

/// Fails once the packer has received [`STOP`]. Like all signals in a slot process, that signal is
/// blocked and stays pending.
fn check_time() -> io::Result<()> {
    let mut pending = MaybeUninit::uninit();
    // SAFETY: `sigpending` initialises the set.
    let is_stopped = unsafe {
        libc::sigpending(pending.as_mut_ptr());
        libc::sigismember(pending.as_ptr(), STOP.as_raw()) == 1
    };
    if is_stopped {
        Err(io::Error::other("there was no time left to read it"))
    } else {
        Ok(())
    }
}
