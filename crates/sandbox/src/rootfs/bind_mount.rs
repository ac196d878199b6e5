//! Mounts the directories of a job at the paths that they have on the user's machine.
//!
//! The job controls these paths and all symlinks in its files, and this process is privileged. So
//! it does not follow symlinks when opening a mount source, and it opens shared host directories as
//! the job's user.

use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use job::TMP_DIRECTORIES;
use rustix::fs::{CWD, Mode, OFlags, ResolveFlags, StatVfsMountFlags, fstatvfs, openat2};
use rustix::mount::{UnmountFlags, unmount};
use wire::path::as_path;

use super::host_path::is_temporary;
use super::input::{InputDirectory, set_read_only};
use super::mount_point::{self, PointKind};
use super::{Sandbox, SandboxMounts};
use crate::linux::path::{descriptor_path, is_directory, open_path};
use crate::protocol::credentials::Credentials;
use crate::protocol::paths::SLOT;
use crate::protocol::start::{InPlace, ShownDirectory};
use crate::security::user::AsUser;

/// The mounted directories that belong to the run, so that mount points can be made in them.
type OwnDirectories = Vec<(PathBuf, OwnedFd)>;

/// A directory or file that is about to be mounted.
struct Source<'a> {
    shown: &'a ShownDirectory,
    file: OwnedFd,
    /// The real path of a directory of the machine.
    real: Option<PathBuf>,
}

impl Source<'_> {
    fn at(&self) -> &Path {
        as_path(self.shown.at.to_bytes())
    }
}

impl Sandbox {
    pub(super) fn show_all(
        &mut self,
        mounts: &SandboxMounts,
        user: Option<&Credentials>,
    ) -> io::Result<()> {
        // A mount may cover the source of a later one.
        let mut sources = Vec::new();
        for shown in &mounts.shown {
            sources.extend(self.open_source(shown, user).map_err(failed(shown))?);
        }

        self.make_outermost_points(&sources, user)?;

        let mut own = OwnDirectories::new();
        let mut mounted = Vec::new();
        for source in &sources {
            let mount = self
                .point_for(source, &mounted, mounts.host_tmp, &mut own, user)
                .and_then(|point| self.mount_source(source, &point, user))
                .map_err(failed(source.shown))?;
            mounted.push((source, mount));
        }
        Ok(())
    }

    /// Returns the mount point for a source. `mounted` has the earlier sources with their mounts.
    fn point_for(
        &mut self,
        source: &Source<'_>,
        mounted: &[(&Source<'_>, OwnedFd)],
        host_tmp: bool,
        own: &mut OwnDirectories,
        user: Option<&Credentials>,
    ) -> io::Result<OwnedFd> {
        let at = source.at();
        let kind = point_kind(&source.file)?;
        let outer = mounted.iter().rev().find_map(|(outer, mount)| {
            let below = at.strip_prefix(outer.at()).ok()?;
            Some((outer, mount, below))
        });

        match outer {
            // Nothing may be created in a directory of the machine.
            Some((outer, _, below)) if outer.real.is_some() => {
                self.points.make(outer.at(), below, kind, user)
            }
            // Covering a directory of the workspace would list it, and make it read-only.
            Some((outer, mount, below)) if source.real.is_some() && outer.shown.files.is_none() => {
                mount_point::make_in_own(mount, below, kind, user)
                    .or_else(|_| self.points.make(outer.at(), below, kind, user))
            }
            Some(_) | None => self.make_point(at, kind, host_tmp, own, user),
        }
    }

    /// Creating a mount point covers its parent with a permanent tmpfs that has copies of the
    /// mounts below it. So these mount points are created before any of the run's mounts, whose
    /// copies would otherwise outlive the run.
    fn make_outermost_points(
        &mut self,
        sources: &[Source<'_>],
        user: Option<&Credentials>,
    ) -> io::Result<()> {
        let mut of_run = vec![Path::new(SLOT)];
        of_run.extend(TMP_DIRECTORIES.map(Path::new));

        for source in sources {
            let at = source.at();
            if !of_run.iter().any(|outer| at.starts_with(outer)) {
                point_kind(&source.file)
                    .and_then(|kind| self.make_point(at, kind, false, &mut Vec::new(), user))
                    .map_err(failed(source.shown))?;
                of_run.push(at);
            }
        }
        Ok(())
    }

    /// Returns `None` for an optional directory that the run does not get.
    fn open_source<'a>(
        &self,
        shown: &'a ShownDirectory,
        user: Option<&Credentials>,
    ) -> io::Result<Option<Source<'a>>> {
        let source = as_path(shown.source.to_bytes());
        if let Some(InPlace {
            is_optional,
            is_input,
            ..
        }) = shown.in_place
        {
            let _acting = AsUser::of(user)?;
            // Any job may name optional directories, even one that may not use `--host-tmp`.
            let is_of_cluster = user.is_some_and(|user| user.is_of_cluster);

            let opened = if is_input {
                self.open_input(source)
            } else {
                self.open_directory(source)
            };
            return match opened {
                Ok((_, real)) if is_optional && is_of_cluster && is_temporary(&real) => Ok(None),
                Ok((file, real)) => {
                    let real = Some(real);
                    Ok(Some(Source { shown, file, real }))
                }
                Err(_) if is_input => Ok(None),
                // Without the mount, the files that a program writes there would be lost.
                Err(error) if is_optional && error != rustix::io::Errno::NOENT => Ok(None),
                Err(error) => Err(error.into()),
            };
        }

        let directory = match &shown.files {
            Some(files) => InputDirectory::open(&self.host_path(files))?
                .open_below(&shown.source, OFlags::PATH),
            None => {
                let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
                openat2(CWD, source, flags, Mode::empty(), ResolveFlags::NO_SYMLINKS)
            }
        };
        Ok(Some(Source {
            shown,
            file: directory?,
            real: None,
        }))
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

    /// Returns the root of the new mount.
    fn mount_source(
        &mut self,
        source: &Source<'_>,
        point: &OwnedFd,
        user: Option<&Credentials>,
    ) -> io::Result<OwnedFd> {
        let mount = mount_point::bind(&source.file, point)?;
        self.mounted.push(mount.try_clone()?);

        let is_input = source.shown.files.is_some();
        if is_input && !fstatvfs(&mount)?.f_flag.contains(StatVfsMountFlags::RDONLY) {
            mount_point::set_writable(&mount, false)?;
        }
        if let Some((in_place, real)) = source.shown.in_place.as_ref().zip(source.real.as_ref()) {
            if in_place.is_input && !set_read_only(&mount)? {
                // Without the mount, the run reads the input through its overlay.
                unmount(descriptor_path(&mount), UnmountFlags::DETACH)?;
                return Ok(mount);
            }
            self.mask(&mount, real, in_place, user)?;
        }
        Ok(mount)
    }

    /// Covers the hidden paths in `mount`, which shows the machine's directory `real`.
    fn mask(
        &mut self,
        mount: &OwnedFd,
        real: &Path,
        in_place: &InPlace,
        user: Option<&Credentials>,
    ) -> io::Result<()> {
        let masked = in_place.masked.iter();
        let mut paths: Vec<PathBuf> = masked.map(|it| real.join(as_path(it.to_bytes()))).collect();
        // Only a temporary directory is opened outside the sandbox, where nothing is covered yet.
        if is_temporary(real) {
            paths.extend(self.hidden.iter().cloned());
        }

        for path in paths {
            let acting = AsUser::of(user)?;
            let point = self.open_hidden(mount, real, &path);
            drop(acting);

            if let Some(point) = point {
                let mask = self.points.mask(&point)?;
                self.mounted.push(mask);
            }
        }
        Ok(())
    }
}

/// A symlink is mounted like a file.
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
