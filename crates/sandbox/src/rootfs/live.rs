//! Creates the FUSE mount of a run with live files, and mounts its directories over the snapshot.
//!
//! The job's user serves that mount. So only a child process enters it, which has the user's ids
//! and no privilege but to mount.

use std::io::{self, Read, Write};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::Path;

use rustix::fs::{CWD, Mode, OFlags, ResolveFlags, openat2};
use rustix::io::Errno;
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, UnmountFlags, fsconfig_create, fsconfig_set_string,
    fsmount, fsopen, unmount,
};
use rustix::process::{getegid, geteuid};

use super::input::{Depth, set_read_only};
use super::mount_point::{attach, clone_tree};
use crate::linux::path::{descriptor_path, failed, open_path};
use crate::protocol::credentials::Credentials;
use crate::protocol::paths::HOST;
use crate::protocol::start::LivePoint;
use crate::security::child::confine_mounter;

/// A FUSE mount that is attached nowhere yet.
pub(crate) struct LiveMount {
    pub device: OwnedFd,
    pub root: OwnedFd,
}

impl LiveMount {
    /// Only the processes of `user` may use the mount.
    pub(crate) fn create(user: Option<&Credentials>) -> io::Result<Self> {
        Self::try_create(user).map_err(|errno| failed("mount", "the live files", errno))
    }

    fn try_create(user: Option<&Credentials>) -> Result<Self, Errno> {
        let device = rustix::fs::open("/dev/fuse", OFlags::RDWR | OFlags::CLOEXEC, Mode::empty())?;
        let user_id = user.map_or(geteuid().as_raw(), |it| it.user);
        let group_id = user.map_or(getegid().as_raw(), |it| it.group);

        let settings = fsopen("fuse", FsOpenFlags::FSOPEN_CLOEXEC)?;
        for (name, value) in [
            ("source", "zg-live".to_owned()),
            ("fd", device.as_raw_fd().to_string()),
            ("rootmode", "40000".to_owned()),
            ("user_id", user_id.to_string()),
            ("group_id", group_id.to_string()),
        ] {
            fsconfig_set_string(&settings, name, value)?;
        }
        fsconfig_create(&settings)?;

        let attributes = MountAttrFlags::MOUNT_ATTR_NOSUID
            | MountAttrFlags::MOUNT_ATTR_NODEV
            | MountAttrFlags::MOUNT_ATTR_NOATIME;
        let root = fsmount(&settings, FsMountFlags::FSMOUNT_CLOEXEC, attributes)?;
        Ok(Self { device, root })
    }
}

/// The work of the mounter. See `ATTACH_DESCRIPTOR`.
pub(crate) fn mount_on_request(
    root: &OwnedFd,
    points: &[LivePoint],
    user: Option<&Credentials>,
    mut program: &UnixStream,
) -> io::Result<()> {
    confine_mounter(user, vec![root.as_raw_fd(), program.as_raw_fd()])?;
    program.read_exact(&mut [0])?;

    match mount_all(root, points) {
        Ok(()) => program.write_all(&[0]),
        Err(error) => write!(program, "{error}"),
    }
}

fn mount_all(root: &OwnedFd, points: &[LivePoint]) -> io::Result<()> {
    // Only parts of an attached mount can be mounted again.
    attach(root, &open_path(Path::new(HOST))?)?;

    // A mount may cover the source of a later one.
    let mut mounts = Vec::new();
    for point in points {
        let mount = clone_source(root, point).map_err(failed_at(point))?;
        mounts.extend(mount.map(|mount| (point, mount)));
    }
    unmount(descriptor_path(root), UnmountFlags::DETACH)?;

    for (point, mount) in mounts {
        let target = open(CWD, &point.at, OFlags::empty()).map_err(io::Error::from);
        target
            .and_then(|target| attach(&mount, &target))
            .map_err(failed_at(point))?;
    }
    Ok(())
}

/// Returns `None` for a point that needs no mount. The live mount itself shows an environment or an
/// input too, only more slowly.
fn clone_source(root: &OwnedFd, point: &LivePoint) -> io::Result<Option<OwnedFd>> {
    let kind = match point.source {
        Some(_) => OFlags::DIRECTORY,
        None => OFlags::empty(),
    };
    let current = match open(CWD, &point.at, kind) {
        Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => return Ok(None),
        opened => opened?,
    };

    let mount = match &point.source {
        Some(source) => clone_tree(&open(root, source, kind)?)?,
        None => clone_tree(&current)?,
    };
    Ok((!point.is_read_only || set_read_only(&mount, Depth::All)?).then_some(mount))
}

fn open(directory: impl AsFd, path: &Path, flags: OFlags) -> Result<OwnedFd, Errno> {
    let flags = flags | OFlags::PATH | OFlags::CLOEXEC;
    openat2(
        directory,
        path,
        flags,
        Mode::empty(),
        ResolveFlags::NO_SYMLINKS,
    )
}

fn failed_at(point: &LivePoint) -> impl Fn(io::Error) -> io::Error {
    let at = point.at.display();
    move |error| io::Error::other(format!("cannot mount the live files at {at}: {error}"))
}
