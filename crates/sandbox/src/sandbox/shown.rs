//! Mounts the directories of a job at the paths that they have on the user's machine.
//!
//! The job controls these paths and all symlinks in its files, and this process is privileged. So
//! it does not follow symlinks when opening a mount source, and it opens shared host directories as
//! the job's user.

use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, Mode, OFlags, ResolveFlags, StatVfsMountFlags, fstatvfs, openat2};
use wire::job::as_path;

use super::{Sandbox, SandboxMounts, TMP_DIRECTORIES};
use crate::SLOT;
use crate::credentials::{AsUser, Credentials};
use crate::input::InputDirectory;
use crate::mount_point::{self, PointKind};
use crate::path::{is_directory, open_path};
use crate::protocol::ShownDirectory;

/// The mounted directories that belong to the run, so that mount points can be made in them.
type OwnDirectories = Vec<(PathBuf, OwnedFd)>;

impl Sandbox {
    pub(super) fn show_all(
        &mut self,
        mounts: &SandboxMounts,
        user: Option<&Credentials>,
    ) -> io::Result<()> {
        // A mount may cover the source of a later one.
        let mut sources = Vec::new();
        for shown in &mounts.shown {
            sources.push(self.open_source(shown, user).map_err(failed(shown))?);
        }

        self.make_outermost_points(mounts, &sources, user)?;

        let mut own = OwnDirectories::new();
        for (shown, source) in mounts.shown.iter().zip(sources) {
            let at = as_path(shown.at.to_bytes());
            point_kind(&source)
                .and_then(|kind| self.make_point(at, kind, mounts.host_tmp, &mut own, user))
                .and_then(|point| self.mount_source(shown, &source, &point))
                .map_err(failed(shown))?;
        }
        Ok(())
    }

    /// Creating a mount point covers its parent with a permanent tmpfs that has copies of the
    /// mounts below it. So these mount points are created before any of the run's mounts, whose
    /// copies would otherwise outlive the run.
    fn make_outermost_points(
        &mut self,
        mounts: &SandboxMounts,
        sources: &[OwnedFd],
        user: Option<&Credentials>,
    ) -> io::Result<()> {
        let mut of_run = vec![Path::new(SLOT)];
        of_run.extend(TMP_DIRECTORIES.map(Path::new));

        for (shown, source) in mounts.shown.iter().zip(sources) {
            let at = as_path(shown.at.to_bytes());
            if !of_run.iter().any(|outer| at.starts_with(outer)) {
                point_kind(source)
                    .and_then(|kind| self.make_point(at, kind, false, &mut Vec::new(), user))
                    .map_err(failed(shown))?;
                of_run.push(at);
            }
        }
        Ok(())
    }

    fn open_source(
        &self,
        shown: &ShownDirectory,
        user: Option<&Credentials>,
    ) -> io::Result<OwnedFd> {
        let source = as_path(shown.source.to_bytes());
        if shown.is_shared {
            let _acting = AsUser::of(user)?;
            return Ok(self.open_shared(source)?);
        }

        let directory = match &shown.files {
            Some(files) => InputDirectory::open(&self.host_path(files))?
                .open_below(&shown.source, OFlags::PATH),
            None => {
                let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
                openat2(CWD, source, flags, Mode::empty(), ResolveFlags::NO_SYMLINKS)
            }
        };
        Ok(directory?)
    }

    fn make_point(
        &mut self,
        at: &Path,
        kind: PointKind,
        host_tmp: bool,
        own: &mut OwnDirectories,
        user: Option<&Credentials>,
    ) -> io::Result<OwnedFd> {
        for (path, directory) in own.iter().rev() {
            if let Ok(below) = at.strip_prefix(path) {
                return mount_point::make_in_own(directory, below, kind, user);
            }
        }

        let root = Path::new("/");
        let mut tmps = TMP_DIRECTORIES.into_iter().map(Path::new);
        let Some((tmp, below)) = tmps.find_map(|tmp| Some((tmp, at.strip_prefix(tmp).ok()?)))
        else {
            let below = at.strip_prefix(root).map_err(io::Error::other)?;
            return self.points.make(root, below, kind, user);
        };

        let mounted = self.mount_tmp(tmp, user)?;
        if !host_tmp {
            let point = mount_point::make_in_own(&mounted, below, kind, user);
            own.push((tmp.to_owned(), mounted));
            return point;
        }

        let first = tmp.join(below.iter().next().unwrap_or_default());
        if !is_directory(&first) {
            let first = first.display();
            return Err(io::Error::other(format!(
                "with --host-tmp, {first} must exist"
            )));
        }
        self.points.make(tmp, below, kind, user)
    }

    /// Replaces the symlink from a temporary directory to `/zg/tmp` with a mount. With the symlink,
    /// `getcwd` would return a different path than the program expects.
    fn mount_tmp(&mut self, tmp: &Path, user: Option<&Credentials>) -> io::Result<OwnedFd> {
        let root = Path::new("/");
        let name = tmp.strip_prefix(root).expect("the path is absolute");
        let point = self.points.make(root, name, PointKind::Directory, user)?;

        // With `--host-tmp`, this is called for each of the job's directories below `tmp`, so it
        // may be mounted already.
        let source = open_path(Path::new("/zg/tmp"))?;
        if mount_point::is_same(&source, &point)? {
            return Ok(point);
        }

        let mount = mount_point::bind(&source, &point)?;
        self.mounted.push(mount.try_clone()?);
        Ok(mount)
    }

    fn mount_source(
        &mut self,
        shown: &ShownDirectory,
        source: &OwnedFd,
        point: &OwnedFd,
    ) -> io::Result<()> {
        let mount = mount_point::bind(source, point)?;
        self.mounted.push(mount.try_clone()?);

        if shown.files.is_some() && !fstatvfs(&mount)?.f_flag.contains(StatVfsMountFlags::RDONLY) {
            mount_point::set_writable(&mount, false)?;
        }
        Ok(())
    }
}

/// A symlink is mounted like a file. It is the placeholder of a root that was not listed.
fn point_kind(source: &OwnedFd) -> io::Result<PointKind> {
    Ok(match PointKind::of(source)? {
        PointKind::Directory => PointKind::Directory,
        PointKind::File | PointKind::Link => PointKind::File,
    })
}

fn failed(shown: &ShownDirectory) -> impl Fn(io::Error) -> io::Error {
    let at = shown.at.to_string_lossy();
    move |error| io::Error::new(error.kind(), format!("cannot mount {at}: {error}"))
}
