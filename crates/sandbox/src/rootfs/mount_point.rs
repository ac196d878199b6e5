//! Creates a mount point at any absolute path in a sandbox, without changing the host.
//!
//! The path is resolved one component at a time, with the permissions of the job's user and without
//! following symlinks. If a component is missing, its parent is covered by a read-only tmpfs, in
//! which the parent's other entries are mounted again. A directory that the user cannot enter is
//! covered by an empty one. The user therefore gains no access to anything new.

use std::ffi::OsStr;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use rustix::fs::{
    AtFlags, CWD, Dir, FileType, Mode, OFlags, ResolveFlags, chmodat, fstat, mkdirat, openat,
    openat2, readlinkat, symlinkat, unlinkat,
};
use rustix::io::Errno;
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, MountFlags, MoveMountFlags, OpenTreeFlags,
    UnmountFlags, fsconfig_create, fsconfig_set_string, fsmount, fsopen, mount_remount, move_mount,
    open_tree, unmount,
};

use crate::linux::path::{PRIVATE, descriptor_path, is_deleted};
use crate::protocol::credentials::Credentials;
use crate::protocol::paths::MOUNT_POINT_MODE;
use crate::security::user::AsUser;

/// Maximum number of entries that stay visible in a covered directory. Each needs a mount.
const ENTRIES_MAX: usize = 20_000;
const PLACE: OFlags = OFlags::PATH.union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);

/// The tmpfs file systems in which a sandbox creates mount points.
#[derive(Debug, Default)]
pub(crate) struct MountPoints {
    /// The root directories of the tmpfs file systems. The first is the sandbox's root.
    covers: Vec<OwnedFd>,
}

/// The kind of a mount point. A directory can be mounted only on a directory, and a file only on a
/// file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum PointKind {
    Directory,
    File,
    /// Nothing is mounted on a symlink.
    Link,
}

impl PointKind {
    pub(crate) fn of(file: &OwnedFd) -> io::Result<Self> {
        Ok(match FileType::from_raw_mode(fstat(file)?.st_mode) {
            FileType::Directory => Self::Directory,
            FileType::Symlink => Self::Link,
            _ => Self::File,
        })
    }

    fn make(self, parent: &OwnedFd, name: &OsStr) -> io::Result<()> {
        if self != Self::Directory {
            let flags = OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
            return Ok(openat(parent, name, flags, Mode::empty()).map(drop)?);
        }

        let mode = Mode::from_raw_mode(MOUNT_POINT_MODE);
        mkdirat(parent, name, mode)?;
        Ok(chmodat(parent, name, mode, AtFlags::empty())?)
    }
}

/// The result of looking up a name as the job's user.
enum Entrance {
    Open(OwnedFd),
    Closed(OwnedFd),
    /// A missing or deleted entry, a symlink or a file.
    Other,
}

impl MountPoints {
    /// Returns the mount point at `path` below `start`, and makes it if necessary.
    pub(crate) fn make(
        &mut self,
        start: &Path,
        path: &Path,
        kind: PointKind,
        user: Option<&Credentials>,
    ) -> io::Result<OwnedFd> {
        self.open_root()?;
        let mut at = openat(CWD, start, PLACE, Mode::empty())?;
        let mut names = path.iter().peekable();
        while let Some(name) = names.next() {
            let is_last = names.peek().is_none();
            if is_last && kind == PointKind::File {
                return match openat(&at, name, PLACE, Mode::empty()) {
                    Ok(file) if PointKind::of(&file)? == kind && !is_deleted(&file) => Ok(file),
                    Ok(_) | Err(_) => self.add(&at, name, kind, user, false),
                };
            }

            at = match enter(&at, name, user)? {
                Entrance::Open(directory) => directory,
                Entrance::Closed(directory) if is_last => directory,
                Entrance::Closed(directory) => self.cover(&directory, "755", |_| Ok(()))?,
                Entrance::Other => self.add(&at, name, PointKind::Directory, user, !is_last)?,
            };
        }
        Ok(at)
    }

    /// Covers a directory with an empty one, or a file with `/dev/null`. Returns the new mount.
    pub(crate) fn mask(&mut self, point: &OwnedFd) -> io::Result<OwnedFd> {
        if PointKind::of(point)? != PointKind::Directory {
            return bind(&openat(CWD, "/dev/null", PLACE, Mode::empty())?, point);
        }

        self.open_root()?;
        self.cover(point, "755", |_| Ok(()))
    }

    fn open_root(&mut self) -> io::Result<()> {
        if self.covers.is_empty() {
            self.covers.push(openat(CWD, "/", PLACE, Mode::empty())?);
        }
        Ok(())
    }

    /// Forgets the file systems that were unmounted together with a directory above them.
    pub(crate) fn forget_unmounted(&mut self) {
        // Once a file system is unmounted, the kernel reports the path of its root as `/`.
        let is_mounted = |cover: &OwnedFd| {
            std::fs::read_link(descriptor_path(cover)).is_ok_and(|path| path != Path::new("/"))
        };
        let mut is_root = true;
        self.covers
            .retain(|cover| std::mem::take(&mut is_root) || is_mounted(cover));
    }

    /// Makes `name` a mount point. With `keeps_target`, if `name` was a symlink, the mount point
    /// shows the symlink's target.
    fn add(
        &mut self,
        parent: &OwnedFd,
        name: &OsStr,
        kind: PointKind,
        user: Option<&Credentials>,
        keeps_target: bool,
    ) -> io::Result<OwnedFd> {
        let target = {
            let _acting = AsUser::of(user)?;
            let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
            let entered = Path::new(name).join(".");
            openat2(
                parent,
                entered,
                flags,
                Mode::empty(),
                ResolveFlags::NO_MAGICLINKS,
            )
            .ok()
            .filter(|target| keeps_target && !is_deleted(target))
        };

        let device = fstat(parent)?.st_dev;
        let own = self
            .covers
            .iter()
            .find(|cover| fstat(cover).is_ok_and(|found| found.st_dev == device));
        let parent = match own {
            Some(cover) => {
                set_writable(cover, true)?;
                let _ = unmount(
                    Path::new(&descriptor_path(parent)).join(name),
                    UnmountFlags::DETACH | UnmountFlags::NOFOLLOW,
                );
                let _ = unlinkat(parent, name, AtFlags::empty())
                    .or_else(|_| unlinkat(parent, name, AtFlags::REMOVEDIR));
                let made = kind.make(parent, name);
                set_writable(cover, false)?;
                made?;
                parent.try_clone()?
            }
            None => self.cover_keeping_entries(parent, name, kind, user)?,
        };

        let directory = openat(&parent, name, PLACE, Mode::empty())?;
        target.map_or(Ok(directory.try_clone()?), |target| {
            bind(&target, &directory)
        })
    }

    /// Covers a directory with one that has the same entries, except that `name` is a new mount
    /// point.
    fn cover_keeping_entries(
        &mut self,
        directory: &OwnedFd,
        name: &OsStr,
        kind: PointKind,
        user: Option<&Credentials>,
    ) -> io::Result<OwnedFd> {
        let open = || {
            openat(
                directory,
                ".",
                OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC,
                Mode::empty(),
            )
        };
        let readable = {
            let _acting = AsUser::of(user)?;
            open()
        };

        // A user who cannot list the directory still reaches its entries by their names.
        let mode = if readable.is_ok() { "755" } else { "711" };
        let entries = readable
            .or_else(|_| open())
            .and_then(Dir::new)
            .into_iter()
            .flatten()
            .flatten();

        self.cover(directory, mode, |cover| {
            for entry in entries.take(ENTRIES_MAX) {
                let other = OsStr::from_bytes(entry.file_name().to_bytes());
                if other != name && other != "." && other != ".." {
                    // The entry may have been deleted, or its file server may not respond.
                    let _ = show_entry(directory, other, cover, user);
                }
            }
            kind.make(cover, name)
        })
    }

    /// Mounts a new file system on a directory, fills it, and returns its root.
    fn cover(
        &mut self,
        directory: &OwnedFd,
        mode: &str,
        fill: impl FnOnce(&OwnedFd) -> io::Result<()>,
    ) -> io::Result<OwnedFd> {
        let settings = fsopen("tmpfs", FsOpenFlags::FSOPEN_CLOEXEC)?;
        fsconfig_set_string(&settings, "mode", mode)?;
        fsconfig_create(&settings)?;
        let attributes = MountAttrFlags::MOUNT_ATTR_NOSUID | MountAttrFlags::MOUNT_ATTR_NODEV;
        let cover = fsmount(&settings, FsMountFlags::FSMOUNT_CLOEXEC, attributes)?;
        attach(&cover, directory)?;
        let filled = fill(&cover);
        set_writable(&cover, false)?;
        self.covers.push(cover.try_clone()?);
        filled.map(|()| cover)
    }
}

fn enter(parent: &OwnedFd, name: &OsStr, user: Option<&Credentials>) -> io::Result<Entrance> {
    let _acting = AsUser::of(user)?;
    // A cover still shows an entry that the machine has deleted, but nothing can be mounted there.
    let opened = openat(parent, name, PLACE | OFlags::DIRECTORY, Mode::empty());
    let Some(directory) = opened.ok().filter(|directory| !is_deleted(directory)) else {
        return Ok(Entrance::Other);
    };
    // In a user namespace, `access` is the call that ignores the capabilities of this process.
    let is_open = rustix::fs::accessat(
        &directory,
        ".",
        rustix::fs::Access::EXEC_OK,
        AtFlags::empty(),
    )
    .is_ok();
    Ok(if is_open {
        Entrance::Open(directory)
    } else {
        Entrance::Closed(directory)
    })
}

fn show_entry(
    directory: &OwnedFd,
    name: &OsStr,
    cover: &OwnedFd,
    user: Option<&Credentials>,
) -> io::Result<()> {
    let entry = {
        let _acting = AsUser::of(user)?;
        openat(directory, name, PLACE, Mode::empty())?
    };
    match FileType::from_raw_mode(fstat(&entry)?.st_mode) {
        FileType::Symlink => {
            return Ok(symlinkat(readlinkat(&entry, "", Vec::new())?, cover, name)?);
        }
        FileType::Directory => PointKind::Directory.make(cover, name)?,
        _ => PointKind::File.make(cover, name)?,
    }
    bind(&entry, &openat(cover, name, PLACE, Mode::empty())?).map(drop)
}

/// Returns the mount point at `path` below a directory of the run, such as its `/tmp`, and makes it
/// as the job's user.
pub(crate) fn make_in_own(
    own: &OwnedFd,
    path: &Path,
    kind: PointKind,
    user: Option<&Credentials>,
) -> io::Result<OwnedFd> {
    let _acting = AsUser::of(user)?;

    let mut at = own.try_clone()?;
    let mut names = path.iter().peekable();
    while let Some(name) = names.next() {
        let kind = match names.peek() {
            Some(_) => PointKind::Directory,
            None => kind,
        };
        if openat(&at, name, PLACE, Mode::empty()).is_err() {
            kind.make(&at, name)?;
        }

        at = openat(&at, name, PLACE, Mode::empty())?;
        if PointKind::of(&at)? != kind {
            return Err(Errno::NOTDIR.into());
        }
    }
    Ok(at)
}

/// Mounts `source`, with the mounts below it, on `point`. Returns the root of the new mount.
pub(crate) fn bind(source: &OwnedFd, point: &OwnedFd) -> io::Result<OwnedFd> {
    let mount = clone_tree(source)?;
    attach(&mount, point)?;
    Ok(mount)
}

/// Returns a mount of `source`, with the mounts below it, that is attached nowhere yet.
pub(super) fn clone_tree(source: &OwnedFd) -> io::Result<OwnedFd> {
    let flags = OpenTreeFlags::OPEN_TREE_CLONE
        | OpenTreeFlags::OPEN_TREE_CLOEXEC
        | OpenTreeFlags::AT_RECURSIVE;
    Ok(open_tree(source, "", flags | OpenTreeFlags::AT_EMPTY_PATH)?)
}

pub(super) fn attach(mount: impl AsFd, point: &OwnedFd) -> io::Result<()> {
    Ok(move_mount(
        mount,
        "",
        point,
        "",
        MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH | MoveMountFlags::MOVE_MOUNT_T_EMPTY_PATH,
    )?)
}

/// Makes the mount whose root directory is `mount` writable or read-only.
pub(crate) fn set_writable(mount: &OwnedFd, is_writable: bool) -> io::Result<()> {
    let access = if is_writable {
        MountFlags::empty()
    } else {
        MountFlags::RDONLY
    };
    Ok(mount_remount(
        descriptor_path(mount),
        MountFlags::BIND | PRIVATE | access,
        c"",
    )?)
}

/// True if both descriptors refer to one file.
pub(crate) fn is_same(one: &OwnedFd, other: &OwnedFd) -> io::Result<bool> {
    let one = fstat(one)?;
    let other = fstat(other)?;
    Ok((one.st_dev, one.st_ino) == (other.st_dev, other.st_ino))
}
