//! Lists directories, and creates, renames and removes their entries.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::path::Path;

use rustix::fs::FileType;
use rustix::io::Errno;
use zerocopy::IntoBytes;

use super::fuse::{Dirent, OpenOut, TransferIn};
use super::routes::{BYTECODE, Route};
use super::{Mount, Place};
use crate::connection::Backend;
use crate::message::{Bytes, DirectoryEntry, Reply, Request};

impl Mount {
    pub(super) fn make(
        &self,
        unique: u64,
        parent: u64,
        name: &OsStr,
        mode: u32,
    ) -> Result<Vec<u8>, Errno> {
        self.add_entry(unique, parent, name, |place| {
            if place.route == Route::Bytecode && name == BYTECODE {
                make_ancestors(place);
            }
            let path = place.path.clone();
            Ok(Request::Make { path, mode })
        })
    }

    pub(super) fn symlink(
        &self,
        unique: u64,
        parent: u64,
        name: &OsStr,
        target: &OsStr,
    ) -> Result<Vec<u8>, Errno> {
        self.add_entry(unique, parent, name, |place| {
            Ok(Request::Symlink {
                path: place.path.clone(),
                target: Path::new(target).into(),
            })
        })
    }

    pub(super) fn link(
        &self,
        unique: u64,
        source: u64,
        parent: u64,
        name: &OsStr,
    ) -> Result<Vec<u8>, Errno> {
        let from = self.place(&self.path(source)?);
        let reply = self.add_entry(unique, parent, name, |to| {
            if from.route != to.route {
                return Err(Errno::XDEV);
            }
            Ok(Request::Link {
                from: from.path.clone(),
                to: to.path.clone(),
            })
        });

        // The new name is another node, so the kernel does not count the link itself.
        self.device.invalidate(source, false);
        reply
    }

    /// Creates an entry with the request that `request_for` returns.
    fn add_entry(
        &self,
        unique: u64,
        parent: u64,
        name: &OsStr,
        request_for: impl FnOnce(&Place<'_>) -> Result<Request, Errno>,
    ) -> Result<Vec<u8>, Errno> {
        let place = self.writable_place(&self.path(parent)?.join(name))?;
        let reply = self.call(unique, &**place.backend, request_for(&place)?)?;
        let is_live = place.route == Route::Live;
        let entry = self.entry(parent, name, &reply.into_attributes()?, is_live);
        Ok(entry.as_bytes().to_vec())
    }

    pub(super) fn remove(
        &self,
        unique: u64,
        parent: u64,
        name: &OsStr,
        is_directory: bool,
    ) -> Result<Vec<u8>, Errno> {
        let place = self.writable_place(&self.path(parent)?.join(name))?;
        let request = Request::Remove {
            path: place.path.clone(),
            is_directory,
        };

        let mut removed = self.call(unique, &**place.backend, request.clone());
        if removed == Err(Errno::NOTEMPTY) && place.route == Route::Live {
            // If this fails, the directory stays, with the same error.
            let _ = remove_bytecode(&*self.server, place.path.as_path());
            removed = self.call(unique, &*self.server, request);
        }

        removed?;
        self.nodes().remove_name(parent, name);
        Ok(Vec::new())
    }

    pub(super) fn rename(
        &self,
        unique: u64,
        from: (u64, &OsStr),
        to: (u64, &OsStr),
        flags: u32,
    ) -> Result<Vec<u8>, Errno> {
        if flags & !libc::RENAME_NOREPLACE != 0 {
            return Err(Errno::INVAL);
        }
        let source = self.writable_place(&self.path(from.0)?.join(from.1))?;
        let target = self.writable_place(&self.path(to.0)?.join(to.1))?;
        if source.route != target.route {
            return Err(Errno::XDEV);
        }

        let request = Request::Rename {
            from: source.path,
            to: target.path,
            may_replace: flags == 0,
        };
        self.call(unique, &**source.backend, request)?;
        self.nodes().rename(from, to);
        Ok(Vec::new())
    }

    pub(super) fn open_directory(&self, node: u64) -> Result<Vec<u8>, Errno> {
        // The kernel has found the directory in its cache.
        self.stat(node)?;

        let reply = OpenOut {
            handle: self.next_handle(),
            ..OpenOut::default()
        };
        Ok(reply.as_bytes().to_vec())
    }

    pub(super) fn sync_directory(&self, node: u64) -> Result<Vec<u8>, Errno> {
        let place = self.place(&self.path(node)?);
        place.backend.call(Request::Sync(place.path.into()))?;
        Ok(Vec::new())
    }

    pub(super) fn read_directory(
        &self,
        unique: u64,
        node: u64,
        read: &TransferIn,
    ) -> Result<Vec<u8>, Errno> {
        if read.offset == 0 || !self.listings.lock().contains_key(&read.handle) {
            let entries = self.list(unique, &self.path(node)?)?;
            self.listings.lock().insert(read.handle, entries);
        }

        let listings = self.listings.lock();
        let entries = listings.get(&read.handle).ok_or(Errno::BADF)?;
        let mut reply = Vec::new();
        for (entry, next_offset) in entries.iter().zip(1..).skip(read.offset as usize) {
            let name = &entry.name.0;
            let end = (reply.len() + size_of::<Dirent>() + name.len()).next_multiple_of(8);
            if end > read.size as usize {
                break;
            }

            let dirent = Dirent {
                // The C library skips entries with the inode 0.
                inode: entry.inode.max(1),
                next_offset,
                name_size: name.len() as u32,
                kind: entry.mode >> 12,
            };
            reply.extend(dirent.as_bytes());
            reply.extend(name);
            reply.resize(end, 0);
        }
        Ok(reply)
    }

    /// The entries of a directory, each from the server that has it.
    fn list(&self, unique: u64, path: &Path) -> Result<Vec<DirectoryEntry>, Errno> {
        let place = self.place(path);
        let listed = self.call(unique, &**place.backend, Request::List(place.path))?;
        let mut entries = listed.into_entries()?;

        let routes = self.routes.lock();
        entries.retain(|entry| routes.of(&path.join(entry.name.as_path())) == place.route);
        let names = routes.names_in(path);
        let mut others = BTreeSet::from_iter(names.map(|name| path.join(name)));
        let is_home = routes.is_home(path);
        drop(routes);

        if is_home {
            let own = self.own.call(Request::List(path.into()))?.into_entries()?;
            others.extend(own.iter().map(|entry| path.join(entry.name.as_path())));
        }
        for other in others {
            let inner = self.place(&other);
            if inner.route != place.route
                && let Ok(attributes) = inner.stat()
            {
                entries.push(DirectoryEntry {
                    name: Path::new(other.file_name().unwrap_or_default()).into(),
                    inode: attributes.inode,
                    mode: attributes.file_type().as_raw_mode(),
                });
            }
        }

        let dots = [".", ".."].map(|name| DirectoryEntry {
            name: Path::new(name).into(),
            inode: 0,
            mode: FileType::Directory.as_raw_mode(),
        });
        entries.splice(..0, dots);
        Ok(entries)
    }
}

impl Reply {
    fn into_entries(self) -> Result<Vec<DirectoryEntry>, Errno> {
        match self {
            Self::Entries { entries } => Ok(entries),
            _ => Err(Errno::IO),
        }
    }
}

fn make_ancestors(place: &Place<'_>) {
    let ancestors = Vec::from_iter(place.path.as_path().ancestors().skip(1));
    for path in ancestors.into_iter().rev() {
        let mode = FileType::Directory.as_raw_mode() | 0o700;
        let path = path.into();
        // Most of them exist already.
        place.backend.send(Request::Make { path, mode });
    }
}

/// Empties a directory that has only the server's bytecode left, which programs cannot see.
fn remove_bytecode(server: &dyn Backend, directory: &Path) -> Result<(), Errno> {
    let entries = server
        .call(Request::List(directory.into()))?
        .into_entries()?;
    if !entries
        .iter()
        .map(|it| it.name.as_path())
        .eq([Path::new(BYTECODE)])
    {
        return Ok(());
    }

    let cache = directory.join(BYTECODE);
    let path = Bytes::from(cache.as_path());
    for file in server.call(Request::List(path.clone()))?.into_entries()? {
        server.call(Request::Remove {
            path: cache.join(file.name.as_path()).as_path().into(),
            is_directory: false,
        })?;
    }

    let is_directory = true;
    server.call(Request::Remove { path, is_directory })?;
    Ok(())
}
