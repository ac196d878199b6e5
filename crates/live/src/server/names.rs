//! The requests that read or change directories.

use std::fs::File;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

use rustix::fs::{
    AtFlags, Dir, FileType, Mode, OFlags, RenameFlags, accessat, fstatvfs, linkat, mkdirat,
    mknodat, openat, readlinkat, renameat, renameat_with, symlinkat, unlinkat,
};
use rustix::io::Errno;

use super::Session;
use super::paths::{self, PLACE, descriptor_path, errno_of, open_parent};
use super::policy::Access;
use crate::message::{Bytes, DirectoryEntry, Reply, Space};

/// The permissions that a mount may set. It can create no setuid or setgid programs.
pub(super) const PERMISSIONS: u32 = 0o1777;

impl Session {
    pub(super) fn access(&self, path: &Path, mask: u32) -> Result<(), Errno> {
        let policy = &self.policy;
        let mask = rustix::fs::Access::from_bits_truncate(mask);
        let entry = self.find(path)?;
        if mask.contains(rustix::fs::Access::WRITE_OK) && policy.is_read_only(path) {
            return Err(Errno::ACCESS);
        }
        accessat(
            rustix::fs::CWD,
            descriptor_path(&entry),
            mask,
            AtFlags::empty(),
        )
    }

    pub(super) fn read_link(&self, path: &Path) -> Result<Reply, Errno> {
        let symlink = self.find(path)?;
        // The entry is no longer a symlink.
        let target = readlinkat(symlink, "", Vec::new()).map_err(|_| Errno::STALE)?;
        Ok(Reply::Bytes(Bytes(target.into_bytes())))
    }

    pub(super) fn space(&self, path: &Path) -> Result<Reply, Errno> {
        let found = fstatvfs(self.find(path)?)?;
        Ok(Reply::Space(Space {
            block_size: found.f_frsize,
            blocks: found.f_blocks,
            free_blocks: found.f_bfree,
            available_blocks: found.f_bavail,
            files: found.f_files,
            free_files: found.f_ffree,
        }))
    }

    pub(super) fn list(&self, path: &Path) -> Result<Reply, Errno> {
        let policy = &self.policy;
        policy.check(path, Access::List)?;
        let directory = paths::open(&self.server.root, path, OFlags::DIRECTORY)?;

        let mut entries = Vec::new();
        for entry in Dir::new(directory)? {
            let entry = entry?;
            let name = Bytes(entry.file_name().to_bytes().to_vec());
            let is_dot = name.0 == b"." || name.0 == b"..";
            let inner = path.join(name.as_path());
            if is_dot || policy.check(&inner, Access::Look) == Err(Errno::NOENT) {
                continue;
            }
            entries.push(DirectoryEntry {
                name,
                inode: entry.ino(),
                mode: match entry.file_type() {
                    FileType::Unknown => 0,
                    known => known.as_raw_mode(),
                },
            });
        }
        Ok(Reply::Entries { entries })
    }

    pub(super) fn make(&self, path: &Path, mode: u32) -> Result<Reply, Errno> {
        let _names = self.server.share_names();
        let kind = FileType::from_raw_mode(mode);
        self.policy.check(path, Access::Write(kind))?;
        if kind.is_dir() {
            self.policy.check_directory_mode(mode)?;
        }

        let (directory, name) = open_parent(&self.server.root, path)?;
        let permissions = Mode::from_raw_mode(mode & PERMISSIONS);
        match kind {
            FileType::Directory => mkdirat(&directory, name, permissions)?,
            FileType::RegularFile | FileType::Fifo | FileType::Socket => {
                mknodat(&directory, name, kind, permissions, 0)?;
            }
            _ => return Err(Errno::PERM),
        }

        let entry = File::from(openat(directory, name, PLACE, Mode::empty())?);
        undo_umask(&entry, mode)?;
        self.describe(path, &entry)
    }

    pub(super) fn symlink(&self, path: &Path, target: &Path) -> Result<Reply, Errno> {
        let _names = self.server.share_names();
        let policy = &self.policy;
        policy.check(path, Access::Write(FileType::Symlink))?;
        policy.check_symlink(path, target)?;

        let (directory, name) = open_parent(&self.server.root, path)?;
        symlinkat(target, &directory, name)?;
        self.describe(path, &openat(directory, name, PLACE, Mode::empty())?.into())
    }

    pub(super) fn link(&self, from: &Path, to: &Path) -> Result<Reply, Errno> {
        let server = &self.server;
        let _names = server.names.write();
        self.policy.check_move(from, to)?;

        let (source, old) = open_parent(&server.root, from)?;
        let (target, new) = open_parent(&server.root, to)?;
        linkat(source, old, &target, new, AtFlags::empty())?;
        self.describe(to, &openat(target, new, PLACE, Mode::empty())?.into())
    }

    pub(super) fn rename(&self, from: &Path, to: &Path, may_replace: bool) -> Result<(), Errno> {
        let server = &self.server;
        let _names = server.names.write();
        self.policy.check_move(from, to)?;

        let (source, old) = open_parent(&server.root, from)?;
        let (target, new) = open_parent(&server.root, to)?;
        if may_replace {
            renameat(source, old, target, new)
        } else {
            renameat_with(source, old, target, new, RenameFlags::NOREPLACE)
        }
    }

    pub(super) fn remove(&self, path: &Path, is_directory: bool) -> Result<(), Errno> {
        let _names = self.server.share_names();
        let entry = self.find(path)?;
        self.check_change(path, &entry)?;

        let (directory, name) = open_parent(&self.server.root, path)?;
        if is_directory {
            unlinkat(directory, name, AtFlags::REMOVEDIR)
        } else {
            unlinkat(directory, name, AtFlags::empty())
        }
    }

    /// Checks that an existing entry may be changed or removed.
    pub(super) fn check_change(&self, path: &Path, entry: &File) -> Result<(), Errno> {
        let kind = FileType::from_raw_mode(entry.metadata().map_err(errno_of)?.mode());
        self.policy.check(path, Access::Write(kind))
    }
}

/// Adds the permissions that the server's umask has removed from a new entry. The mount's kernel
/// has applied the umask of the program already.
pub(super) fn undo_umask(entry: &File, mode: u32) -> Result<(), Errno> {
    let metadata = entry.metadata().map_err(errno_of)?;
    let wanted = metadata.mode() | mode & PERMISSIONS;
    if wanted != metadata.mode() && !metadata.is_symlink() {
        // Some file systems have no permissions.
        let _ = std::fs::set_permissions(descriptor_path(entry), PermissionsExt::from_mode(wanted));
    }
    Ok(())
}
