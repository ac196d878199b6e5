//! Mounts the table of a run in its sandbox.
//!
//! The job controls these paths and all symlinks in its files, and this process is privileged. So
//! it does not follow symlinks when opening a mount source, and it opens shared host directories as
//! the job's user.

use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use job::TMP_DIRECTORIES;
use rustix::fs::{CWD, Mode, OFlags, ResolveFlags, StatVfsMountFlags, fstatvfs, openat2};
use rustix::io::Errno;
use rustix::mount::{UnmountFlags, unmount};

use super::Sandbox;
use super::host_path::is_temporary;
use super::input::{Depth, InputDirectory, set_read_only};
use super::mount_point::{self, PointKind};
use crate::linux::path::{descriptor_path, is_directory, open_path};
use crate::protocol::credentials::Credentials;
use crate::protocol::files::{Mount, RunFiles, Source, Writes};
use crate::protocol::paths::SLOT;
use crate::security::user::AsUser;

/// The mounted directories that belong to the run, so that mount points can be made in them.
type OwnDirectories = Vec<(PathBuf, OwnedFd)>;

/// A directory or file that is about to be mounted.
struct OpenSource<'a> {
    mount: &'a Mount,
    file: OwnedFd,
    /// The real path of a directory of the machine.
    real: Option<PathBuf>,
}

impl Sandbox {
    pub(super) fn show_all(
        &mut self,
        files: &RunFiles,
        user: Option<&Credentials>,
    ) -> io::Result<()> {
        // A mount may cover the source of a later one.
        let mut sources = Vec::new();
        for mount in &files.mounts {
            sources.extend(self.open_source(mount, user).map_err(failed(mount))?);
        }

        self.make_outermost_points(&sources, user)?;

        let mut own = OwnDirectories::new();
        let mut mounted = Vec::new();
        for source in &sources {
            let mount = self
                .point_for(source, &mounted, files.host_tmp, &mut own, user)
                .and_then(|point| self.mount_source(source, &point, user))
                .map_err(failed(source.mount))?;
            mounted.push((source, mount));
        }
        Ok(())
    }

    /// Returns the mount point for a source. `mounted` has the earlier sources with their mounts.
    fn point_for(
        &mut self,
        source: &OpenSource<'_>,
        mounted: &[(&OpenSource<'_>, OwnedFd)],
        host_tmp: bool,
        own: &mut OwnDirectories,
        user: Option<&Credentials>,
    ) -> io::Result<OwnedFd> {
        let at = &source.mount.at;
        if source.mount.is_fixed() {
            return open_path(at);
        }

        let kind = point_kind(&source.file)?;
        let outer = mounted.iter().rev().find_map(|(outer, mount)| {
            let below = at.strip_prefix(&outer.mount.at).ok()?;
            Some((outer, mount, below))
        });

        match outer {
            // Nothing may be created in a directory of the machine.
            Some((outer, _, below)) if outer.real.is_some() => {
                self.points.make(&outer.mount.at, below, kind, user)
            }
            // Covering a directory of the workspace would list it, and make it read-only.
            Some((outer, mount, below))
                if source.real.is_some() && outer.mount.source == Source::Slot =>
            {
                mount_point::make_in_own(mount, below, kind, user)
                    .or_else(|_| self.points.make(&outer.mount.at, below, kind, user))
            }
            Some(_) | None => self.make_point(at, kind, host_tmp, own, user),
        }
    }

    /// Creating a mount point covers its parent with a permanent tmpfs that has copies of the
    /// mounts below it. So these mount points are created before any of the run's mounts, whose
    /// copies would otherwise outlive the run.
    fn make_outermost_points(
        &mut self,
        sources: &[OpenSource<'_>],
        user: Option<&Credentials>,
    ) -> io::Result<()> {
        let mut of_run = vec![Path::new(SLOT)];
        of_run.extend(TMP_DIRECTORIES.map(Path::new));

        for source in sources {
            let at = &source.mount.at;
            if !of_run.iter().any(|outer| at.starts_with(outer)) {
                point_kind(&source.file)
                    .and_then(|kind| self.make_point(at, kind, false, &mut Vec::new(), user))
                    .map_err(failed(source.mount))?;
                of_run.push(at);
            }
        }
        Ok(())
    }

    /// Returns `None` for an optional directory that the run does not get.
    fn open_source<'a>(
        &self,
        mount: &'a Mount,
        user: Option<&Credentials>,
    ) -> io::Result<Option<OpenSource<'a>>> {
        let path = &mount.path;
        let file = match &mount.source {
            Source::Slot => {
                let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
                let path = Path::new(SLOT).join(path);
                openat2(CWD, path, flags, Mode::empty(), ResolveFlags::NO_SYMLINKS)?
            }
            Source::Inputs(directory) => {
                InputDirectory::open(&self.host_path(directory))?.open_below(path, OFlags::PATH)?
            }
            Source::Worker => open_path(&self.host_path(path))?,
            Source::Host | Source::OptionalHost | Source::HostInput => {
                return self.open_of_host(mount, user);
            }
        };
        let real = None;
        Ok(Some(OpenSource { mount, file, real }))
    }

    fn open_of_host<'a>(
        &self,
        mount: &'a Mount,
        user: Option<&Credentials>,
    ) -> io::Result<Option<OpenSource<'a>>> {
        let is_optional = mount.source == Source::OptionalHost;
        let is_input = mount.source == Source::HostInput;
        // Any job may name optional directories, even one that may not use `--host-tmp`.
        let is_of_cluster = user.is_some_and(|user| user.is_of_cluster);

        let _acting = AsUser::of(user)?;
        let opened = if is_input {
            self.open_input(&mount.path)
        } else {
            self.open_directory(&mount.path)
        };
        match opened {
            Ok((_, real)) if is_optional && is_of_cluster && is_temporary(&real) => Ok(None),
            Ok((file, real)) => {
                let real = Some(real);
                Ok(Some(OpenSource { mount, file, real }))
            }
            Err(_) if is_input => Ok(None),
            // Without the mount, the files that a program writes there would be lost.
            Err(error) if is_optional && error != Errno::NOENT => Ok(None),
            Err(error) => Err(error.into()),
        }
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
                self.tmp_points.push(Path::new("tmp").join(below));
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
            self.tmp_points.push(Path::new("tmp").join(below));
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
        source: &OpenSource<'_>,
        point: &OwnedFd,
        user: Option<&Credentials>,
    ) -> io::Result<OwnedFd> {
        let mount = mount_point::bind(&source.file, point)?;
        self.mounted.push(mount.try_clone()?);

        let is_refused = source.mount.writes == Writes::Refused;
        let Some(real) = &source.real else {
            // Without FUSE, inputs are plain copies that all chunks of the job share.
            if is_refused && !fstatvfs(&mount)?.f_flag.contains(StatVfsMountFlags::RDONLY) {
                mount_point::set_writable(&mount, false)?;
            }
            return Ok(mount);
        };

        if is_refused && !set_read_only(&mount, Depth::All)? {
            // Without the mount, the run reads the input through its overlay.
            unmount(descriptor_path(&mount), UnmountFlags::DETACH)?;
            return Ok(mount);
        }
        self.mask(&mount, real, &source.mount.masked, user)?;
        Ok(mount)
    }

    /// Covers the hidden paths in `mount`, which shows the machine's directory `real`.
    fn mask(
        &mut self,
        mount: &OwnedFd,
        real: &Path,
        masked: &[PathBuf],
        user: Option<&Credentials>,
    ) -> io::Result<()> {
        let mut paths: Vec<PathBuf> = masked.iter().map(|path| real.join(path)).collect();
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

fn failed(mount: &Mount) -> impl Fn(io::Error) -> io::Error {
    let at = mount.at.display();
    move |error| io::Error::new(error.kind(), format!("cannot mount {at}: {error}"))
}
