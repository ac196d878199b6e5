//! Detects the shared memory, semaphores and message queues that a run has left in its IPC
//! namespace.

use std::os::fd::OwnedFd;

use rustix::fs::fstat;
use rustix::mount::{FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsmount, fsopen};

/// From linux/shm.h.
const SHM_INFO: i32 = 14;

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
pub(crate) fn has_ipc_objects() -> bool {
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
