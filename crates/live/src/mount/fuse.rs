//! The kernel's FUSE protocol, version 7.31, as in `<linux/fuse.h>`. Requests have only the leading
//! fields that we read.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, IoSlice, Read, Write};
use std::os::unix::ffi::OsStrExt;

use rustix::io::Errno;
use zerocopy::{FromBytes, Immutable, IntoBytes};

use crate::message::DATA_SIZE_MAX;

pub(super) const ROOT: u64 = 1;

pub(super) mod opcode {
    pub const LOOKUP: u32 = 1;
    pub const FORGET: u32 = 2;
    pub const GETATTR: u32 = 3;
    pub const SETATTR: u32 = 4;
    pub const READLINK: u32 = 5;
    pub const SYMLINK: u32 = 6;
    pub const MKNOD: u32 = 8;
    pub const MKDIR: u32 = 9;
    pub const UNLINK: u32 = 10;
    pub const RMDIR: u32 = 11;
    pub const RENAME: u32 = 12;
    pub const LINK: u32 = 13;
    pub const OPEN: u32 = 14;
    pub const READ: u32 = 15;
    pub const WRITE: u32 = 16;
    pub const STATFS: u32 = 17;
    pub const RELEASE: u32 = 18;
    pub const FSYNC: u32 = 20;
    pub const LISTXATTR: u32 = 23;
    pub const FLUSH: u32 = 25;
    pub const INIT: u32 = 26;
    pub const OPENDIR: u32 = 27;
    pub const READDIR: u32 = 28;
    pub const RELEASEDIR: u32 = 29;
    pub const FSYNCDIR: u32 = 30;
    pub const GETLK: u32 = 31;
    pub const SETLK: u32 = 32;
    pub const SETLKW: u32 = 33;
    pub const ACCESS: u32 = 34;
    pub const CREATE: u32 = 35;
    pub const INTERRUPT: u32 = 36;
    pub const IOCTL: u32 = 39;
    pub const BATCH_FORGET: u32 = 42;
    pub const RENAME2: u32 = 45;
}

/// The bits of `SetattrIn::valid`.
pub(super) mod valid {
    pub const MODE: u32 = 1 << 0;
    pub const UID: u32 = 1 << 1;
    pub const GID: u32 = 1 << 2;
    pub const SIZE: u32 = 1 << 3;
    pub const ATIME: u32 = 1 << 4;
    pub const MTIME: u32 = 1 << 5;
    pub const HANDLE: u32 = 1 << 6;
    pub const ATIME_NOW: u32 = 1 << 7;
    pub const MTIME_NOW: u32 = 1 << 8;
}

const ASYNC_READ: u32 = 1 << 0;
const POSIX_LOCKS: u32 = 1 << 1;
const ATOMIC_O_TRUNC: u32 = 1 << 3;
const BIG_WRITES: u32 = 1 << 5;
const FLOCK_LOCKS: u32 = 1 << 10;
/// Each read checks the attributes, and drops the cached pages if the size or the time has changed.
const AUTO_INVAL_DATA: u32 = 1 << 12;
const PARALLEL_DIROPS: u32 = 1 << 18;
const MAX_PAGES: u32 = 1 << 22;

pub(super) const FOPEN_DIRECT_IO: u32 = 1 << 0;
pub(super) const FOPEN_KEEP_CACHE: u32 = 1 << 1;

/// The write comes from a memory mapping.
pub(super) const WRITE_CACHE: u32 = 1 << 0;

pub(super) const LK_FLOCK: u32 = 1 << 0;

/// The `end` of a lock that has no end.
pub(super) const OFFSET_MAX: u64 = i64::MAX as u64;

const NOTIFY_INVAL_INODE: i32 = 2;

#[derive(FromBytes)]
#[repr(C)]
pub(super) struct InHeader {
    _length: u32,
    pub opcode: u32,
    pub unique: u64,
    pub node: u64,
    _caller: [u32; 4],
}

#[derive(IntoBytes, Immutable)]
#[repr(C)]
struct OutHeader {
    length: u32,
    error: i32,
    unique: u64,
}

#[derive(IntoBytes, Immutable, Default)]
#[repr(C)]
pub(super) struct InitOut {
    major: u32,
    minor: u32,
    max_readahead: u32,
    flags: u32,
    max_background: u16,
    congestion_threshold: u16,
    max_write: u32,
    time_granularity: u32,
    max_pages: u16,
    map_alignment: u16,
    unused: [u32; 8],
}

#[derive(IntoBytes, Immutable, Default)]
#[repr(C)]
pub(super) struct Attr {
    pub inode: u64,
    pub size: u64,
    pub blocks: u64,
    /// The times of the last access, modification and change.
    pub seconds: [i64; 3],
    pub nanoseconds: [u32; 3],
    pub mode: u32,
    pub links: u32,
    pub user: u32,
    pub group: u32,
    pub device: u32,
    pub block_size: u32,
    pub flags: u32,
}

#[derive(IntoBytes, Immutable, Default)]
#[repr(C)]
pub(super) struct EntryOut {
    pub node: u64,
    pub generation: u64,
    pub entry_valid_s: u64,
    pub attr_valid_s: u64,
    pub entry_valid_ns: u32,
    pub attr_valid_ns: u32,
    pub attr: Attr,
}

#[derive(IntoBytes, Immutable, Default)]
#[repr(C)]
pub(super) struct AttrOut {
    pub valid_s: u64,
    pub valid_ns: u32,
    pub padding: u32,
    pub attr: Attr,
}

#[derive(FromBytes)]
#[repr(C)]
pub(super) struct SetattrIn {
    pub valid: u32,
    _padding: u32,
    pub handle: u64,
    pub size: u64,
    _lock_owner: u64,
    pub seconds: [i64; 3],
    pub nanoseconds: [u32; 3],
    pub mode: u32,
    _unused: u32,
    pub user: u32,
    pub group: u32,
}

#[derive(FromBytes)]
#[repr(C)]
pub(super) struct MknodIn {
    pub mode: u32,
    _rest: [u32; 3],
}

#[derive(FromBytes)]
#[repr(C)]
pub(super) struct MkdirIn {
    pub mode: u32,
    _umask: u32,
}

#[derive(FromBytes)]
#[repr(C)]
pub(super) struct Rename2In {
    pub directory: u64,
    pub flags: u32,
    _padding: u32,
}

#[derive(FromBytes)]
#[repr(C)]
pub(super) struct CreateIn {
    pub flags: i32,
    pub mode: u32,
    _rest: [u32; 2],
}

#[derive(IntoBytes, Immutable, Default)]
#[repr(C)]
pub(super) struct OpenOut {
    pub handle: u64,
    pub flags: u32,
    pub padding: u32,
}

/// The header of a read or a write.
#[derive(FromBytes)]
#[repr(C)]
pub(super) struct TransferIn {
    pub handle: u64,
    pub offset: u64,
    pub size: u32,
    pub transfer_flags: u32,
    _lock_owner: u64,
    pub open_flags: i32,
    _padding: u32,
}

#[derive(FromBytes)]
#[repr(C)]
pub(super) struct FlushIn {
    pub handle: u64,
    _unused: u64,
    pub lock_owner: u64,
}

#[derive(FromBytes, IntoBytes, Immutable, Default)]
#[repr(C)]
pub(super) struct FileLock {
    pub start: u64,
    /// The last byte.
    pub end: u64,
    pub kind: i32,
    pub pid: u32,
}

#[derive(FromBytes)]
#[repr(C)]
pub(super) struct LockIn {
    pub handle: u64,
    pub owner: u64,
    pub lock: FileLock,
    pub flags: u32,
}

#[derive(IntoBytes, Immutable, Default)]
#[repr(C)]
pub(super) struct StatfsOut {
    pub blocks: u64,
    pub free_blocks: u64,
    pub available_blocks: u64,
    pub files: u64,
    pub free_files: u64,
    pub block_size: u32,
    pub name_size_max: u32,
    pub fragment_size: u32,
    pub spare: [u32; 7],
}

/// The name follows, padded to a multiple of 8 bytes.
#[derive(IntoBytes, Immutable)]
#[repr(C)]
pub(super) struct Dirent {
    pub inode: u64,
    pub next_offset: u64,
    pub name_size: u32,
    pub kind: u32,
}

/// The unread part of a request.
pub(super) struct Arguments<'a>(pub &'a [u8]);

/// An open `/dev/fuse`.
pub(super) struct Device(pub File);

impl<'a> Arguments<'a> {
    pub(super) fn take<T: FromBytes>(&mut self) -> Result<T, Errno> {
        let (value, rest) = T::read_from_prefix(self.0).map_err(|_| Errno::INVAL)?;
        self.0 = rest;
        Ok(value)
    }

    pub(super) fn name(&mut self) -> Result<&'a OsStr, Errno> {
        let length = self.0.iter().position(|byte| *byte == 0);
        let (name, rest) = self.0.split_at(length.ok_or(Errno::INVAL)?);
        self.0 = &rest[1..];
        Ok(OsStr::from_bytes(name))
    }
}

impl InitOut {
    pub(super) fn new() -> Self {
        Self {
            major: 7,
            minor: 31,
            max_readahead: DATA_SIZE_MAX as u32,
            flags: ASYNC_READ
                | POSIX_LOCKS
                | ATOMIC_O_TRUNC
                | BIG_WRITES
                | FLOCK_LOCKS
                | AUTO_INVAL_DATA
                | PARALLEL_DIROPS
                | MAX_PAGES,
            max_background: 64,
            congestion_threshold: 48,
            max_write: DATA_SIZE_MAX as u32,
            time_granularity: 1,
            max_pages: (DATA_SIZE_MAX / rustix::param::page_size()) as u16,
            ..Self::default()
        }
    }
}

impl Device {
    /// Size of a buffer that holds any request, in bytes.
    pub(super) const BUFFER_SIZE: usize = DATA_SIZE_MAX + 4_096;

    /// Waits for a request, and returns it with its arguments. `None` once the mount is gone.
    pub(super) fn receive(&self, buffer: &mut [u8]) -> Option<(InHeader, Vec<u8>)> {
        loop {
            match (&self.0).read(buffer) {
                Ok(length) => {
                    let (header, rest) = InHeader::read_from_prefix(&buffer[..length]).ok()?;
                    return Some((header, rest.to_vec()));
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(_) => return None,
            }
        }
    }

    pub(super) fn reply(&self, unique: u64, reply: Result<Vec<u8>, Errno>) {
        match reply {
            Ok(bytes) => self.send(unique, 0, &bytes),
            Err(errno) => self.send(unique, -errno.raw_os_error(), &[]),
        }
    }

    /// Drops the kernel's cached attributes of a node, and with `has_pages` its cached content.
    pub(super) fn invalidate(&self, node: u64, has_pages: bool) {
        let offset = if has_pages { 0 } else { u64::MAX };
        self.send(0, NOTIFY_INVAL_INODE, [node, offset, 0].as_bytes());
    }

    fn send(&self, unique: u64, error: i32, body: &[u8]) {
        let header = OutHeader {
            length: (size_of::<OutHeader>() + body.len()) as u32,
            error,
            unique,
        };
        // This fails if the kernel no longer has the request or the node.
        let _ = (&self.0).write_vectored(&[IoSlice::new(header.as_bytes()), IoSlice::new(body)]);
    }
}

const _: () = assert!(size_of::<InHeader>() == 40 && size_of::<InitOut>() == 64);
const _: () = assert!(size_of::<EntryOut>() == 128 && size_of::<AttrOut>() == 104);
const _: () = assert!(size_of::<TransferIn>() == 40 && size_of::<StatfsOut>() == 80);
