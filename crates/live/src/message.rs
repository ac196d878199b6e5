//! The requests to a file server, and its replies.
//!
//! A frame is the length of a record as a little-endian `u32`, the number of the request as a
//! `u64`, and the record. Paths are relative to the server's root, and contain no symlink except in
//! their last component.

use std::io::{self, Read, Write};

use rustix::fs::FileType;
use wire::{Record, choice_record};

/// Maximum number of bytes that one request reads or writes.
pub const DATA_SIZE_MAX: usize = 1 << 20;

/// Maximum size of a request's record, in bytes.
pub(crate) const REQUEST_SIZE_MAX: usize = DATA_SIZE_MAX + 4_096;

#[derive(Clone, PartialEq, Eq, Debug, bilrost::Oneof)]
pub enum Request {
    /// Does nothing. Its reply shows that all earlier `Close` requests have taken effect.
    #[bilrost(tag(1), message)]
    Ping,
    /// The reply is `Attributes`.
    #[bilrost(2)]
    Stat(Target),
    /// Tests permissions, like `access`.
    #[bilrost(tag(3), message)]
    Access { path: Bytes, mask: u32 },
    /// The reply is `Attributes`.
    #[bilrost(4)]
    Change(Change),
    /// The reply is `Bytes`.
    #[bilrost(5)]
    ReadLink(Bytes),
    /// Creates a directory, a FIFO, a socket or an empty file. The reply is `Attributes`.
    #[bilrost(tag(6), message)]
    Make { path: Bytes, mode: u32 },
    /// The reply is `Attributes`.
    #[bilrost(tag(7), message)]
    Symlink { path: Bytes, target: Bytes },
    /// The reply is `Attributes`.
    #[bilrost(tag(8), message)]
    Link { from: Bytes, to: Bytes },
    #[bilrost(tag(9), message)]
    Rename {
        from: Bytes,
        to: Bytes,
        may_replace: bool,
    },
    #[bilrost(tag(10), message)]
    Remove { path: Bytes, is_directory: bool },
    /// The reply is `Entries`.
    #[bilrost(11)]
    List(Bytes),
    /// The reply is `Opened`.
    #[bilrost(12)]
    Open(Open),
    /// The reply is `Bytes`, which are fewer than `length` only at the end of the file.
    #[bilrost(tag(13), message)]
    Read {
        handle: u64,
        offset: u64,
        length: u32,
    },
    /// Without an offset, the bytes are appended. The reply is `Written`.
    #[bilrost(tag(14), message)]
    Write {
        handle: u64,
        offset: Option<u64>,
        bytes: Bytes,
    },
    /// Flushes a file or a directory to the disk.
    #[bilrost(15)]
    Sync(Target),
    /// Takes effect before any later request. It releases the locks that were taken through the
    /// handle.
    #[bilrost(16)]
    Close(u64),
    /// Never waits: a conflict is `EAGAIN`.
    #[bilrost(17)]
    Lock(Lock),
    /// The reply is `Conflict`, or `Done` if the lock could be taken.
    #[bilrost(18)]
    TestLock(Lock),
    /// The reply is `Space`.
    #[bilrost(19)]
    Space(Bytes),
    /// Reports that programs spend most of their time waiting to read files.
    #[bilrost(tag(20), message)]
    ReportSlow,
}

choice_record!(Request, 1 - 20);

#[derive(Clone, PartialEq, Eq, Debug, bilrost::Oneof)]
pub enum Reply {
    #[bilrost(tag(1), message)]
    Done,
    /// An error number. `EINPROGRESS` means that the user has been asked for consent, and that the
    /// request should be repeated.
    #[bilrost(2)]
    Failed(i32),
    #[bilrost(3)]
    Attributes(Attributes),
    #[bilrost(4)]
    Bytes(Bytes),
    #[bilrost(tag(5), message)]
    Entries { entries: Vec<DirectoryEntry> },
    #[bilrost(6)]
    Opened(Opened),
    #[bilrost(7)]
    Written(u32),
    #[bilrost(8)]
    Conflict(Lock),
    #[bilrost(9)]
    Space(Space),
}

choice_record!(Reply, 1 - 9);

/// A path, a name, or a part of a file.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct Bytes(#[bilrost(tag(1), encoding(plainbytes))] pub Vec<u8>);

/// A file, by its handle if it has one, and otherwise by its path.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct Target {
    #[bilrost(1)]
    pub path: Bytes,
    #[bilrost(2)]
    pub handle: Option<u64>,
}

/// Seconds and nanoseconds since 1970.
pub type Time = (i64, u32);

/// The nanoseconds of a `Time` that stands for the server's current time.
pub const NOW: u32 = u32::MAX;

#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct Change {
    #[bilrost(1)]
    pub target: Target,
    #[bilrost(2)]
    pub mode: Option<u32>,
    #[bilrost(3)]
    pub size: Option<u64>,
    #[bilrost(4)]
    pub accessed: Option<Time>,
    #[bilrost(5)]
    pub modified: Option<Time>,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct Open {
    #[bilrost(1)]
    pub path: Bytes,
    #[bilrost(2)]
    pub reads: bool,
    #[bilrost(3)]
    pub writes: bool,
    #[bilrost(4)]
    pub truncates: bool,
    /// If set, a missing file is created with this mode.
    #[bilrost(5)]
    pub mode: Option<u32>,
    #[bilrost(6)]
    pub is_exclusive: bool,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct Opened {
    #[bilrost(1)]
    pub handle: u64,
    #[bilrost(2)]
    pub attributes: Attributes,
    /// True if the file equals the one in the job's snapshot. Only for a reader.
    #[bilrost(3)]
    pub is_in_snapshot: bool,
    /// The whole content of a small file that is not in the snapshot. Only for a reader.
    #[bilrost(4)]
    pub content: Option<Bytes>,
    /// True if a process that uses no mount has locked a part of the file. Only for a writer.
    #[bilrost(5)]
    pub is_locked_locally: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct Attributes {
    #[bilrost(1)]
    pub device: u64,
    #[bilrost(2)]
    pub inode: u64,
    /// The type and the permissions.
    #[bilrost(3)]
    pub mode: u32,
    #[bilrost(4)]
    pub links: u32,
    #[bilrost(5)]
    pub size: u64,
    /// Number of 512-byte blocks.
    #[bilrost(6)]
    pub blocks: u64,
    #[bilrost(7)]
    pub accessed: Time,
    #[bilrost(8)]
    pub modified: Time,
    #[bilrost(9)]
    pub changed: Time,
    /// True if the last change is so old that the next one will get another time.
    #[bilrost(10)]
    pub is_settled: bool,
    /// True if another mount has the file open for writing.
    #[bilrost(11)]
    pub has_other_writer: bool,
    /// See `Origin::Private`.
    #[bilrost(12)]
    pub is_private: bool,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct DirectoryEntry {
    #[bilrost(1)]
    pub name: Bytes,
    #[bilrost(2)]
    pub inode: u64,
    /// The type bits of the mode, or 0 if they are unknown.
    #[bilrost(3)]
    pub mode: u32,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct Lock {
    #[bilrost(1)]
    pub handle: u64,
    /// Identifies the process that owns a record lock. `None` for `flock`.
    #[bilrost(2)]
    pub owner: Option<u64>,
    #[bilrost(3)]
    pub kind: LockKind,
    #[bilrost(4)]
    pub start: u64,
    /// Number of bytes; `None` = all from `start` on.
    #[bilrost(5)]
    pub length: Option<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, bilrost::Enumeration)]
pub enum LockKind {
    #[default]
    Unlock = 0,
    Shared = 1,
    Exclusive = 2,
}

/// The fields of `statvfs`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct Space {
    #[bilrost(1)]
    pub block_size: u64,
    #[bilrost(2)]
    pub blocks: u64,
    #[bilrost(3)]
    pub free_blocks: u64,
    #[bilrost(4)]
    pub available_blocks: u64,
    #[bilrost(5)]
    pub files: u64,
    #[bilrost(6)]
    pub free_files: u64,
}

impl Attributes {
    pub fn file_type(&self) -> FileType {
        FileType::from_raw_mode(self.mode)
    }
}

impl Bytes {
    pub fn as_path(&self) -> &std::path::Path {
        wire::path::as_path(&self.0)
    }
}

impl From<&std::path::Path> for Bytes {
    fn from(path: &std::path::Path) -> Self {
        Self(path.as_os_str().as_encoded_bytes().to_vec())
    }
}

impl From<Bytes> for Target {
    fn from(path: Bytes) -> Self {
        Self { path, handle: None }
    }
}

pub(crate) fn encode_frame<'a>(number: u64, message: &impl Record<'a>) -> Vec<u8> {
    let mut bytes = Vec::new();
    wire::frame::append(&mut bytes, &number.to_le_bytes(), &[&message.to_record()]);
    bytes
}

pub(crate) fn write_frame(to: &mut impl Write, frame: &[u8]) -> io::Result<()> {
    to.write_all(frame)?;
    to.flush()
}

/// Returns the number of a request, and its message. Fails if the record has more than `size_max`
/// bytes.
pub(crate) fn read_frame<T: for<'a> Record<'a>>(
    from: &mut impl Read,
    size_max: usize,
) -> io::Result<(u64, T)> {
    let (number, record) = wire::frame::read(from, size_max)?;
    let message = T::from_record_lenient(&record).map_err(io::Error::other)?;
    Ok((u64::from_le_bytes(number), message))
}
