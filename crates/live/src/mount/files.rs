//! Opens, reads and writes files.
//!
//! Each write goes to the server at once. Shared memory mappings cannot be coherent between
//! machines. So a writer gets direct I/O, with which such a mapping fails, if another mount writes
//! the file or a process on the server has locked it.

use std::ffi::OsStr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::fs::OFlags;
use rustix::io::Errno;
use zerocopy::IntoBytes;

use super::Mount;
use super::fuse::{CreateIn, FOPEN_DIRECT_IO, FOPEN_KEEP_CACHE, OpenOut, TransferIn, WRITE_CACHE};
use super::handle::{Handle, LocalCopy};
use super::routes::Route;
use crate::message::{Attributes, Bytes, Open, Reply, Request};
use crate::server::files::read_at;
use crate::server::paths;

/// A file that the server has opened, and that has no node yet.
struct NewFile {
    handle: Handle,
    attributes: Attributes,
    is_direct: bool,
}

impl Mount {
    pub(super) fn file(&self, handle: u64) -> Result<Arc<Handle>, Errno> {
        self.files.lock().get(&handle).cloned().ok_or(Errno::BADF)
    }

    pub(super) fn open(&self, unique: u64, node: u64, flags: i32) -> Result<Vec<u8>, Errno> {
        let file = self.open_on_server(unique, &self.path(node)?, flags, None)?;
        Ok(self.add_file(node, file)?.as_bytes().to_vec())
    }

    pub(super) fn create(
        &self,
        unique: u64,
        parent: u64,
        create: &CreateIn,
        name: &OsStr,
    ) -> Result<Vec<u8>, Errno> {
        let path = self.path(parent)?.join(name);
        let file = self.open_on_server(unique, &path, create.flags, Some(create.mode))?;

        let mut entry = self.entry(parent, name, &file.attributes, file.handle.is_live);
        entry.attr_valid_ns = 0;
        let opened = self.add_file(entry.node, file)?;
        Ok([entry.as_bytes(), opened.as_bytes()].concat())
    }

    fn open_on_server(
        &self,
        unique: u64,
        path: &Path,
        flags: i32,
        mode: Option<u32>,
    ) -> Result<NewFile, Errno> {
        let reads = flags & libc::O_ACCMODE != libc::O_WRONLY;
        let writes = flags & libc::O_ACCMODE != libc::O_RDONLY;
        let truncates = flags & libc::O_TRUNC != 0;
        let place = if writes || truncates || mode.is_some() {
            self.writable_place(path)?
        } else {
            self.place(path)
        };
        let is_live = place.route == Route::Live;

        let request = Request::Open(Open {
            path: place.path,
            reads,
            writes,
            truncates,
            mode,
            is_exclusive: flags & libc::O_EXCL != 0,
        });
        let reply = self.repeat_while(Errno::INPROGRESS, unique, || {
            self.timed(is_live && !writes, || place.backend.call(request.clone()))
        });
        let Reply::Opened(opened) = reply? else {
            return Err(Errno::IO);
        };

        let is_alone = !opened.attributes.has_other_writer && !opened.is_locked_locally;
        let may_map = reads && writes && flags & libc::O_APPEND == 0 && is_alone;
        let copy = if opened.is_in_snapshot {
            let copy = paths::open(&self.snapshot, path, OFlags::RDONLY);
            copy.ok().map(LocalCopy::Snapshot)
        } else {
            opened.content.map(|it| LocalCopy::Bytes(it.0))
        };

        Ok(NewFile {
            handle: Handle {
                backend: place.backend.clone(),
                number: opened.handle,
                is_live,
                is_writable: writes,
                is_claimed: AtomicBool::new(reads && writes),
                copy: copy.map(|copy| (0, copy)),
            },
            attributes: opened.attributes,
            is_direct: writes && !may_map,
        })
    }

    /// Attaches a file to its node, and drops what the kernel has cached of another version.
    fn add_file(&self, id: u64, mut file: NewFile) -> Result<OpenOut, Errno> {
        let mut nodes = self.nodes();
        let node = nodes.at(id)?;
        let has_other_attributes = !node.has_attributes(&file.attributes);
        node.update(&file.attributes)?;

        let epoch = node.epoch;
        let has_old_pages = *node.cached_epoch.get_or_insert(epoch) != epoch;
        if let Some((valid_in, _)) = &mut file.handle.copy {
            *valid_in = epoch;
        }
        let handle = Arc::new(file.handle);
        node.add_handle(&handle);
        drop(nodes);

        if has_old_pages || has_other_attributes || handle.is_writable {
            self.device.invalidate(id, has_old_pages);
            self.nodes().at(id)?.cached_epoch = Some(epoch);
        }

        let number = self.next_handle();
        self.files.lock().insert(number, handle);
        Ok(OpenOut {
            handle: number,
            flags: FOPEN_KEEP_CACHE | if file.is_direct { FOPEN_DIRECT_IO } else { 0 },
            ..OpenOut::default()
        })
    }

    pub(super) fn release(&self, handle: u64) {
        let handle = self.files.lock().remove(&handle);
        if handle.is_some_and(|it| it.is_live && it.is_claimed.load(Ordering::SeqCst)) {
            self.has_unconfirmed_close.store(true, Ordering::SeqCst);
        }
    }

    pub(super) fn read(&self, node: u64, read: &TransferIn) -> Result<Vec<u8>, Errno> {
        let file = self.file(read.handle)?;
        let epoch = self.nodes().at(node)?.epoch;
        let copy = file
            .copy
            .as_ref()
            .filter(|(valid_in, _)| *valid_in == epoch);
        match copy {
            Some((_, LocalCopy::Bytes(bytes))) => {
                let rest = bytes.get(read.offset as usize..).unwrap_or_default();
                return Ok(rest[..rest.len().min(read.size as usize)].to_vec());
            }
            Some((_, LocalCopy::Snapshot(copy))) => {
                return Ok(read_at(copy, read.offset, read.size as usize)?.0);
            }
            None => {}
        }

        let request = Request::Read {
            handle: file.number,
            offset: read.offset,
            length: read.size,
        };
        match self.timed(file.is_live && !file.is_writable, || {
            file.backend.call(request)
        })? {
            Reply::Bytes(bytes) => Ok(bytes.0),
            _ => Err(Errno::IO),
        }
    }

    pub(super) fn write(
        &self,
        node: u64,
        write: &TransferIn,
        bytes: &[u8],
    ) -> Result<Vec<u8>, Errno> {
        let file = self.file(write.handle)?;
        let is_mapped = write.transfer_flags & WRITE_CACHE != 0;
        let appends = write.open_flags & libc::O_APPEND != 0 && !is_mapped;

        let reply = file.backend.call(Request::Write {
            handle: file.number,
            offset: (!appends).then_some(write.offset),
            bytes: Bytes(bytes.to_vec()),
        });
        self.nodes().at(node)?.touch();
        match reply? {
            Reply::Written(length) => Ok([length, 0].as_bytes().to_vec()),
            _ => Err(Errno::IO),
        }
    }

    /// MPI-IO also calls `fsync` before it reads what other ranks have written.
    pub(super) fn sync(&self, node: u64, handle: u64) -> Result<Vec<u8>, Errno> {
        let file = self.file(handle)?;
        file.backend.call(Request::Sync(file.target()))?;
        self.drop_cache(node)?;
        Ok(Vec::new())
    }

    /// Makes the next read of a file ask the server.
    pub(super) fn drop_cache(&self, node: u64) -> Result<(), Errno> {
        self.nodes().at(node)?.touch();
        self.device.invalidate(node, true);
        Ok(())
    }
}
