//! Removes the shared memory, semaphores and message queues that a run has left in its sandbox.

use std::io;
use std::os::fd::OwnedFd;

use nix::sched::CloneFlags;
use rustix::fs::fstat;
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, UnmountFlags, fsconfig_create, fsmount, fsopen,
    unmount,
};

use super::Sandbox;
use super::pivot_root::mount_in_memory;
use crate::linux::directory_state::{Snapshot, has_entries};
use crate::linux::namespace::unshare;

/// From linux/shm.h.
const SHM_INFO: i32 = 14;

impl Sandbox {
    /// Deletes files in `MEMORY_DIRECTORIES`, and the shared memory, semaphores and message queues
    /// of the last run.
    pub(crate) fn clean_memory(&mut self) -> io::Result<()> {
        if self.host.is_none() {
            return Ok(());
        }
        if !self.memory_state.as_ref().is_some_and(Snapshot::is_current) {
            for directory in self
                .memory_directories
                .iter()
                .filter(|directory| has_entries(directory))
            {
                unmount(directory, UnmountFlags::DETACH)?;
                mount_in_memory(directory)?;
            }
            self.memory_state = Snapshot::take(self.memory_directories.clone());
        }

        if self.queues.as_ref().is_some_and(QueueDirectory::has_queues) || has_ipc_objects() {
            unshare(CloneFlags::CLONE_NEWIPC)?;
            self.queues = QueueDirectory::open().ok();
        }
        Ok(())
    }
}

/// The POSIX message queue directory of this IPC namespace, as a detached mount.
#[derive(Debug)]
pub(crate) struct QueueDirectory {
    directory: OwnedFd,
    /// The directory's size without queues, in bytes. Each queue increases the size.
    empty_size: i64,
}

impl QueueDirectory {
    /// Fails if the kernel does not support message queues.
    pub(crate) fn open() -> rustix::io::Result<Self> {
        let queues = fsopen("mqueue", FsOpenFlags::FSOPEN_CLOEXEC)?;
        fsconfig_create(&queues)?;
        let directory = fsmount(
            &queues,
            FsMountFlags::FSMOUNT_CLOEXEC,
            MountAttrFlags::empty(),
        )?;
        Ok(Self {
            empty_size: fstat(&directory)?.st_size,
            directory,
        })
    }

    pub(crate) fn has_queues(&self) -> bool {
        fstat(&self.directory).is_ok_and(|found| found.st_size != self.empty_size)
    }
}

/// Returns true if this IPC namespace has System V shared memory, semaphores or message queues.
fn has_ipc_objects() -> bool {
    // Larger than `shm_info`, `seminfo` and `msginfo`, which the calls write. Their fields
    // `used_ids`, `semusz` and `msgpool` are the numbers of objects.
    let mut info = [0i32; 32];
    // SAFETY: the buffer is large enough for each of the structures.
    unsafe {
        libc::shmctl(0, SHM_INFO, info.as_mut_ptr().cast()) >= 0 && info[0] > 0
            || libc::semctl(0, 0, libc::SEM_INFO, info.as_mut_ptr()) >= 0 && info[7] > 0
            || libc::msgctl(0, libc::MSG_INFO, info.as_mut_ptr().cast()) >= 0 && info[0] > 0
    }
}
