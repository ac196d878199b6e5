//! Looks up names, and reads and changes attributes.

use std::ffi::OsStr;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rustix::fs::FileType;
use rustix::io::Errno;
use rustix::process::{getegid, geteuid};
use zerocopy::IntoBytes;

use super::fuse::{Attr, AttrOut, EntryOut, SetattrIn, StatfsOut, valid};
use super::routes::Route;
use super::{Mount, Place};
use crate::message::{Attributes, Change, NOW, Reply, Request, Time};

/// How long the kernel may take a name for a directory. Any request about it still asks the server,
/// but the kernel itself refuses to write or unlink it as a file.
const DIRECTORY_TIME: Duration = Duration::from_secs(10);

/// How long the reads of an open file need not ask whether it has changed, unless it has a writer.
const ATTRIBUTES_TIME: Duration = Duration::from_millis(100);

/// The size of the reads and writes that programs should prefer, in bytes.
const BLOCK_SIZE: u32 = 128 << 10;

impl Reply {
    pub(super) fn into_attributes(self) -> Result<Attributes, Errno> {
        match self {
            Self::Attributes(attributes) => Ok(attributes),
            _ => Err(Errno::IO),
        }
    }
}

impl Place<'_> {
    pub(super) fn stat(&self) -> Result<Attributes, Errno> {
        let request = Request::Stat(self.path.clone().into());
        self.backend.call(request)?.into_attributes()
    }
}

impl Mount {
    pub(super) fn look_up(&self, parent: u64, name: &OsStr) -> Result<Vec<u8>, Errno> {
        let path = self.path(parent)?.join(name);
        let mut place = self.place(&path);
        let is_live = place.route == Route::Live;

        let mut found = if is_live && self.routes.lock().take_assumed(&path) {
            Ok(Attributes {
                mode: FileType::Directory.as_raw_mode() | 0o755,
                links: 1,
                ..Attributes::default()
            })
        } else {
            self.timed(is_live, || place.stat())
        };
        if found.is_ok_and(|it| it.is_private) {
            self.routes.lock().make_private(&path);
            place = self.place(&path);
            found = place.stat();
        }

        if found == Err(Errno::NOENT) {
            self.nodes().remove_name(parent, name);
        }
        let entry = self.entry(parent, name, &found?, place.route == Route::Live);
        Ok(entry.as_bytes().to_vec())
    }

    /// Counts a lookup of an entry, and describes it to the kernel.
    pub(super) fn entry(
        &self,
        parent: u64,
        name: &OsStr,
        attributes: &Attributes,
        is_live: bool,
    ) -> EntryOut {
        let node = self.nodes().look_up(parent, name, attributes);
        let is_directory = attributes.file_type().is_dir();
        EntryOut {
            node,
            entry_valid_s: if is_directory {
                DIRECTORY_TIME.as_secs()
            } else {
                0
            },
            attr_valid_ns: self.validity(node, attributes).subsec_nanos(),
            attr: to_attr(attributes, is_live),
            ..EntryOut::default()
        }
    }

    /// How long the kernel may keep attributes. A path to a file is looked up again anyway, which
    /// renews them.
    fn validity(&self, node: u64, attributes: &Attributes) -> Duration {
        let has_writer = attributes.has_other_writer || self.has_writer(node);
        if has_writer || attributes.file_type().is_dir() {
            Duration::ZERO
        } else {
            ATTRIBUTES_TIME
        }
    }

    fn has_writer(&self, node: u64) -> bool {
        let handles = self.nodes().at(node).map(|node| node.handles());
        handles.is_ok_and(|handles| handles.iter().any(|it| it.is_writable))
    }

    pub(super) fn stat(&self, node: u64) -> Result<Vec<u8>, Errno> {
        // An open file may have been removed or replaced.
        let handle = self.nodes().at(node)?.handles().pop();
        if let Some(handle) = handle {
            let reply = handle.backend.call(Request::Stat(handle.target()))?;
            return self.describe(node, &reply.into_attributes()?, handle.is_live);
        }

        let place = self.place(&self.path(node)?);
        let attributes = match place.stat() {
            // This makes the kernel look the name up again, and forget it.
            Err(Errno::NOENT) => return Err(Errno::STALE),
            found => found?,
        };
        self.describe(node, &attributes, place.route == Route::Live)
    }

    fn describe(
        &self,
        node: u64,
        attributes: &Attributes,
        is_live: bool,
    ) -> Result<Vec<u8>, Errno> {
        self.nodes().at(node)?.update(attributes)?;
        let reply = AttrOut {
            valid_ns: self.validity(node, attributes).subsec_nanos(),
            attr: to_attr(attributes, is_live),
            ..AttrOut::default()
        };
        Ok(reply.as_bytes().to_vec())
    }

    pub(super) fn change(&self, unique: u64, node: u64, new: &SetattrIn) -> Result<Vec<u8>, Errno> {
        let has = |bit: u32| new.valid & bit != 0;
        let has_other_user = has(valid::UID) && new.user != geteuid().as_raw();
        let has_other_group = has(valid::GID) && new.group != getegid().as_raw();
        if has_other_user || has_other_group {
            return Err(Errno::PERM);
        }

        let mut change = Change {
            mode: has(valid::MODE).then_some(new.mode),
            size: has(valid::SIZE).then_some(new.size),
            accessed: has(valid::ATIME).then(|| time_of(new, 0, valid::ATIME_NOW)),
            modified: has(valid::MTIME).then(|| time_of(new, 1, valid::MTIME_NOW)),
            ..Change::default()
        };
        let path = self.path(node);
        let handle = if has(valid::HANDLE) {
            Some(self.file(new.handle)?)
        } else {
            self.nodes().at(node)?.handles().pop()
        };

        let place = path.map(|path| self.writable_place(&path));
        let (backend, is_live) = match (&handle, place) {
            (_, Ok(Err(errno))) | (None, Err(errno)) => return Err(errno),
            (Some(handle), _) => {
                change.target = handle.target();
                (&handle.backend, handle.is_live)
            }
            (None, Ok(Ok(place))) => {
                change.target = place.path.into();
                (place.backend, place.route == Route::Live)
            }
        };

        let reply = self.call(unique, &**backend, Request::Change(change));
        self.nodes().at(node)?.touch();
        self.describe(node, &reply?.into_attributes()?, is_live)
    }

    pub(super) fn access(&self, node: u64, mask: u32) -> Result<Vec<u8>, Errno> {
        let path = self.path(node)?;
        let Place { backend, path, .. } = if mask & libc::W_OK as u32 == 0 {
            self.place(&path)
        } else {
            self.writable_place(&path)?
        };
        backend.call(Request::Access { path, mask })?;
        Ok(Vec::new())
    }

    pub(super) fn read_link(&self, node: u64) -> Result<Vec<u8>, Errno> {
        let place = self.place(&self.path(node)?);
        match place.backend.call(Request::ReadLink(place.path))? {
            Reply::Bytes(target) => Ok(target.0),
            _ => Err(Errno::IO),
        }
    }

    pub(super) fn space(&self, node: u64) -> Result<Vec<u8>, Errno> {
        // A deleted file has no path.
        let place = self.place(&self.path(node).unwrap_or_default());
        let Reply::Space(space) = place.backend.call(Request::Space(place.path))? else {
            return Err(Errno::IO);
        };

        let reply = StatfsOut {
            blocks: space.blocks,
            free_blocks: space.free_blocks,
            available_blocks: space.available_blocks,
            files: space.files,
            free_files: space.free_files,
            block_size: space.block_size as u32,
            name_size_max: 255,
            fragment_size: space.block_size as u32,
            ..StatfsOut::default()
        };
        Ok(reply.as_bytes().to_vec())
    }

    /// There are no extended attributes. Listing them serves as a barrier: afterwards, the server
    /// has released the locks of all files that were closed before.
    pub(super) fn list_attributes(&self, buffer_size: u32) -> Result<Vec<u8>, Errno> {
        if self.has_unconfirmed_close.swap(false, Ordering::SeqCst) {
            self.server.call(Request::Ping)?;
        }

        // Without a buffer, the reply is the size of the list.
        Ok(vec![0; if buffer_size == 0 { 8 } else { 0 }])
    }
}

fn time_of(new: &SetattrIn, index: usize, now_bit: u32) -> Time {
    if new.valid & now_bit == 0 {
        (new.seconds[index], new.nanoseconds[index])
    } else {
        (0, NOW)
    }
}

/// All entries appear to belong to the run's user. The server checks the real permissions.
fn to_attr(attributes: &Attributes, is_live: bool) -> Attr {
    let times = [attributes.accessed, attributes.modified, attributes.changed];

    // The mount is one device, so inodes of different file systems must get different numbers.
    let file_system =
        (attributes.device << 1 | u64::from(is_live)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    Attr {
        inode: attributes.inode ^ (file_system >> 44 << 32),
        size: attributes.size,
        // The worker looks for deleted files that fill its own disk.
        blocks: if attributes.links == 0 {
            0
        } else {
            attributes.blocks
        },
        seconds: times.map(|(seconds, _)| seconds),
        nanoseconds: times.map(|(_, nanoseconds)| nanoseconds),
        mode: attributes.mode,
        links: attributes.links,
        user: geteuid().as_raw(),
        group: getegid().as_raw(),
        block_size: BLOCK_SIZE,
        ..Attr::default()
    }
}
