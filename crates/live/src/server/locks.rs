//! Locks, which are real locks of the server's kernel, so that local programs take part.
//!
//! `flock` belongs to an open file, so it uses the file of the handle. A record lock belongs to a
//! process. So each owner gets an open file description of its own, with `F_OFD_SETLK`.

use std::collections::HashMap;
use std::fs::File;
use std::os::fd::AsRawFd;

use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;

use super::files::{FILES_MAX, OpenFile};
use super::paths::{descriptor_path, errno_of};
use super::{FileId, Session};
use crate::message::{Lock, LockKind, Reply};

/// The owners of a session's record locks, by file.
#[derive(Default)]
pub(super) struct RecordLocks {
    files: HashMap<FileId, HashMap<u64, LockOwner>>,
    count: usize,
}

struct LockOwner {
    /// Closing it releases the owner's locks.
    file: File,
    /// The handle of the owner's first lock.
    handle: u64,
}

impl RecordLocks {
    /// Releases the locks that were taken through a handle.
    pub(super) fn release(&mut self, file: FileId, handle: u64) {
        self.remove(file, |_, owner| owner.handle == handle);
    }

    fn remove(&mut self, file: FileId, is_removed: impl Fn(&u64, &mut LockOwner) -> bool) {
        let Some(owners) = self.files.get_mut(&file) else {
            return;
        };
        self.count -= owners.extract_if(is_removed).count();
        if owners.is_empty() {
            self.files.remove(&file);
        }
    }

    fn file_of(&self, file: FileId, owner: u64) -> Option<&File> {
        Some(&self.files.get(&file)?.get(&owner)?.file)
    }

    fn add(&mut self, open: &OpenFile, owner: u64, handle: u64) -> Result<(), Errno> {
        if self.count >= FILES_MAX {
            return Err(Errno::NOLCK);
        }

        // The owner may take further locks through a handle with other rights. If the permissions
        // forbid opening the file again, the owners of this handle share their locks.
        let path = descriptor_path(&open.file);
        let file = File::options().read(true).write(true).open(&path);
        let file = file.or_else(|_| open.file.try_clone()).map_err(errno_of)?;

        let owners = self.files.entry(open.id).or_default();
        owners.insert(owner, LockOwner { file, handle });
        self.count += 1;
        Ok(())
    }
}

impl Session {
    pub(super) fn lock(&self, request: &Lock) -> Result<(), Errno> {
        let open = self.file(request.handle)?;
        let Some(owner) = request.owner else {
            let operation = match request.kind {
                LockKind::Unlock => FlockOperation::NonBlockingUnlock,
                LockKind::Shared => FlockOperation::NonBlockingLockShared,
                LockKind::Exclusive => FlockOperation::NonBlockingLockExclusive,
            };
            return flock(&open.file, operation);
        };
        if request.kind == LockKind::Exclusive && !open.is_writable {
            return Err(Errno::BADF);
        }

        let mut locks = self.locks.lock();
        if locks.file_of(open.id, owner).is_none() {
            if request.kind == LockKind::Unlock {
                return Ok(());
            }
            locks.add(&open, owner, request.handle)?;
        }
        let file = locks.file_of(open.id, owner).expect("added above");
        fcntl(file, libc::F_OFD_SETLK, request)?;

        if (request.kind, request.start, request.length) == (LockKind::Unlock, 0, None) {
            locks.remove(open.id, |other, _| *other == owner);
        }
        Ok(())
    }

    pub(super) fn test_lock(&self, request: &Lock) -> Result<Reply, Errno> {
        let open = self.file(request.handle)?;
        let locks = self.locks.lock();
        let own = request.owner.and_then(|it| locks.file_of(open.id, it));
        let found = fcntl(own.unwrap_or(&open.file), libc::F_OFD_GETLK, request)?;

        let kind = match found.l_type.into() {
            libc::F_RDLCK => LockKind::Shared,
            libc::F_WRLCK => LockKind::Exclusive,
            _ => return Ok(Reply::Done),
        };
        Ok(Reply::Conflict(Lock {
            kind,
            start: found.l_start as u64,
            length: Some(found.l_len as u64).filter(|length| *length > 0),
            ..Lock::default()
        }))
    }

    /// True if a record lock on the file is held by anybody but this session.
    pub(super) fn is_locked_locally(&self, open: &OpenFile) -> bool {
        let whole = Lock {
            kind: LockKind::Exclusive,
            ..Lock::default()
        };
        let found = fcntl(&open.file, libc::F_OFD_GETLK, &whole).ok();
        let found = found.filter(|it| i32::from(it.l_type) != libc::F_UNLCK);

        // The lock of an open file description has no process id.
        found.is_some_and(|it| it.l_pid != -1 || !self.locks.lock().files.contains_key(&open.id))
    }
}

fn fcntl(file: &File, command: i32, request: &Lock) -> Result<libc::flock, Errno> {
    let kind = match request.kind {
        LockKind::Unlock => libc::F_UNLCK,
        LockKind::Shared => libc::F_RDLCK,
        LockKind::Exclusive => libc::F_WRLCK,
    };
    let length = request.length.unwrap_or(0);
    let mut lock = libc::flock {
        l_type: kind as _,
        l_whence: libc::SEEK_SET as _,
        l_start: request.start.try_into().map_err(|_| Errno::INVAL)?,
        l_len: length.try_into().map_err(|_| Errno::INVAL)?,
        l_pid: 0,
    };

    // SAFETY: both commands take a pointer to a `flock`, and keep no reference to it.
    match unsafe { libc::fcntl(file.as_raw_fd(), command, &raw mut lock) } {
        -1 => Err(errno_of(std::io::Error::last_os_error())),
        _ => Ok(lock),
    }
}
