//! Takes locks on the server. A wait for a lock repeats the request, so a signal can end it.

use std::sync::atomic::Ordering;
use std::thread;
use std::time::Duration;

use rustix::io::Errno;
use zerocopy::IntoBytes;

use super::Mount;
use super::fuse::{FileLock, FlushIn, LK_FLOCK, LockIn, OFFSET_MAX};
use super::handle::Handle;
use crate::message::{Lock, LockKind, Reply, Request};

/// `close` returns before the server has released an `flock`. So another machine may learn of the
/// `close` first, and gets this much time before its own `flock` fails.
const RELEASE_TIME: Duration = Duration::from_millis(20);

impl Mount {
    pub(super) fn lock(
        &self,
        unique: u64,
        node: u64,
        wanted: &LockIn,
        waits: bool,
    ) -> Result<Vec<u8>, Errno> {
        let file = self.file(wanted.handle)?;
        let lock = to_lock(&file, wanted);
        let attempt = || file.backend.call(Request::Lock(lock));

        file.is_claimed.store(true, Ordering::SeqCst);
        if let Some(owner) = lock.owner {
            self.nodes().at(node)?.lock_owners.insert(owner);
        }

        if waits {
            self.repeat_while(Errno::AGAIN, unique, attempt)?;
        } else if let Err(errno) = attempt() {
            if errno != Errno::AGAIN || lock.owner.is_some() {
                return Err(errno);
            }
            thread::sleep(RELEASE_TIME);
            attempt()?;
        }

        // The previous holder may have written the file.
        if lock.kind != LockKind::Unlock {
            self.drop_cache(node)?;
        }
        Ok(Vec::new())
    }

    pub(super) fn test_lock(&self, wanted: &LockIn) -> Result<Vec<u8>, Errno> {
        let file = self.file(wanted.handle)?;
        let conflict = match file
            .backend
            .call(Request::TestLock(to_lock(&file, wanted)))?
        {
            Reply::Conflict(conflict) => conflict,
            _ => Lock::default(),
        };

        let reply = FileLock {
            start: conflict.start,
            end: conflict
                .length
                .map_or(OFFSET_MAX, |length| conflict.start + length - 1),
            kind: match conflict.kind {
                LockKind::Unlock => libc::F_UNLCK,
                LockKind::Shared => libc::F_RDLCK,
                LockKind::Exclusive => libc::F_WRLCK,
            },
            pid: 0,
        };
        Ok(reply.as_bytes().to_vec())
    }

    /// Closing any descriptor of a file releases all record locks that its process has on it.
    pub(super) fn flush(&self, node: u64, flush: &FlushIn) -> Result<Vec<u8>, Errno> {
        let file = self.file(flush.handle)?;
        let had_locks = self.nodes().at(node)?.lock_owners.remove(&flush.lock_owner);
        if had_locks {
            file.backend.call(Request::Lock(Lock {
                handle: file.number,
                owner: Some(flush.lock_owner),
                ..Lock::default()
            }))?;
        }
        Ok(Vec::new())
    }
}

fn to_lock(file: &Handle, wanted: &LockIn) -> Lock {
    let FileLock { start, end, .. } = wanted.lock;
    Lock {
        handle: file.number,
        owner: (wanted.flags & LK_FLOCK == 0).then_some(wanted.owner),
        kind: match wanted.lock.kind {
            libc::F_RDLCK => LockKind::Shared,
            libc::F_WRLCK => LockKind::Exclusive,
            _ => LockKind::Unlock,
        },
        start,
        length: (end != OFFSET_MAX).then(|| end - start + 1),
    }
}
