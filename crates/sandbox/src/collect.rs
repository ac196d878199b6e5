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
mod deletion_marks;
mod host_writes;
mod leftover;
pub(crate) mod manifest;
mod pack;
pub(crate) mod restore;
mod select_outputs;
mod shared_inputs;
mod workspace;
mod written;

use std::fs::File;
use std::io::{self, PipeWriter};
use std::os::fd::{AsRawFd, OwnedFd};

use libc::pid_t;
use rustix::fs::{Mode, OFlags};

use crate::area::check_time;
use crate::backend::{Backend, Changes};
use crate::cgroup::GroupExit;
use crate::linux::path::open_path;
use crate::linux::syscall::fork;
use crate::protocol::outputs::WorkingDirectory;
use crate::protocol::pack::{PackOrder, PackScope};
use crate::protocol::paths::SAVED_STAMPS;
use crate::rootfs::Sandbox;
use crate::security::child;
use pack::PackTarget;

/// The descriptors that the slot process opens for the packer. No program can change any of these
/// paths.
pub(crate) struct PackFiles<'a> {
    /// The directory that programs see as `/zg`, without the inputs.
    pub(crate) slot: OwnedFd,
    /// The changes that a container has made to its image.
    pub(crate) container: Option<OwnedFd>,
    /// See `RunInputs::directory`.
    pub(crate) inputs: Option<OwnedFd>,
    pub(crate) changes: Box<dyn Changes + 'a>,
    /// For a save, the stamps of the files that are stored already.
    pub(crate) saved_stamps: Option<File>,
    /// See `PackOrder::links`. Without it, all files are copied.
    pub(crate) links: Option<OwnedFd>,
    /// True if this process sees the files as the program did.
    pub(crate) is_in_sandbox: bool,
}

impl<'a> PackFiles<'a> {
    pub(crate) fn open(
        sandbox: &Sandbox,
        order: &PackOrder,
        backend: &'a dyn Backend,
    ) -> io::Result<Self> {
        let container = match order.outputs.directory {
            WorkingDirectory::Container(_) => open_path(&sandbox.slot_path("container/upper")).ok(),
            WorkingDirectory::Slot | WorkingDirectory::Machine(_) => None,
        };
        let inputs = order.inputs.directory.as_ref();
        let saved_stamps =
            (order.scope == PackScope::Save).then(|| sandbox.slot_path(SAVED_STAMPS));

        Ok(Self {
            slot: open_path(&sandbox.slot_path("zg"))?,
            container,
            inputs: inputs.and_then(|inputs| open_path(&sandbox.host_path(inputs)).ok()),
            changes: backend.changes(sandbox)?,
            saved_stamps: saved_stamps.map(File::open).transpose()?,
            links: None,
            is_in_sandbox: sandbox.confines(),
        })
    }

    /// False if some deleted inputs cannot be found.
    fn shows_deletions(&self, order: &PackOrder) -> bool {
        order.inputs.directory.is_none() || self.inputs.is_some() && self.changes.is_complete()
    }
}

/// Creates the file that the packer writes.
pub(crate) fn create_pack(sandbox: &Sandbox, order: &PackOrder) -> io::Result<File> {
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
    let path = sandbox.host_path(&order.pack);
    Ok(rustix::fs::open(path, flags, Mode::RUSR | Mode::WUSR)?.into())
}

/// Creates the directory in which the packer links large files. It belongs to the packer's user,
/// who can reach it only through the returned descriptor.
pub(crate) fn create_links_directory(sandbox: &Sandbox, order: &PackOrder) -> io::Result<OwnedFd> {
    let path = &sandbox.host_path(&order.links);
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
    files: PackFiles<'_>,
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
        for file in [&files.container, &files.inputs, &files.links] {
            needed.extend(file.as_ref().map(AsRawFd::as_raw_fd));
        }
        needed.extend(files.saved_stamps.as_ref().map(AsRawFd::as_raw_fd));
        needed.extend(files.changes.descriptor());
        child::confine(order.user.as_ref(), needed)?;

        pack::pack(order, &files, PackTarget::File(pack)).inspect_err(|error| {
            let _ = rustix::io::write(failure, error.to_string().as_bytes());
        })
    })?;
    Ok(pid)
}

/// Packs in this process, and returns the pack.
pub(crate) fn to_bytes(order: &PackOrder, files: &PackFiles<'_>) -> io::Result<Vec<u8>> {
    // A limit on the CPU time of this process sends the same signal.
    check_time()?;

    let mut bytes = Vec::new();
    pack::pack(order, files, PackTarget::Memory(&mut bytes))?;
    Ok(bytes)
}
