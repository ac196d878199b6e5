//! Keeps a run from opening certain devices, such as the GPUs of other runs.

use std::io;
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags, StatVfsMountFlags, fstatvfs, statvfs};
use rustix::io::Errno;
use rustix::mount::{MountFlags, mount_remount};

use super::{Sandbox, mount_point};
use crate::linux::path::{PRIVATE, descriptor_path, failed};

impl Sandbox {
    /// Mounts a device file onto itself without access to devices, so that opening it fails.
    pub(super) fn deny_device(&mut self, path: &Path) -> io::Result<()> {
        let device = match rustix::fs::open(path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty()) {
            Ok(device) => device,
            // The driver creates some of its files only when they are first used.
            Err(Errno::NOENT) => return Ok(()),
            Err(error) => return Err(failed("open", path.display(), error)),
        };

        let mount = mount_point::bind(&device, &device)?;
        self.mounted.push(mount.try_clone()?);
        // A user namespace cannot clear the flags that the mount has inherited.
        let is_noexec = fstatvfs(&mount)?.f_flag.contains(StatVfsMountFlags::NOEXEC);
        let inherited = if is_noexec {
            MountFlags::NOEXEC
        } else {
            MountFlags::empty()
        };
        mount_remount(
            descriptor_path(&mount),
            MountFlags::BIND | PRIVATE | inherited,
            c"",
        )
        .map_err(|error| failed("hide", path.display(), error))
    }
}

/// False if a denied device file has been created or recreated since the mounts were set up.
pub(super) fn are_denied(devices: &[PathBuf]) -> bool {
    devices.iter().all(|path| match statvfs(path) {
        Ok(mount) => mount.f_flag.contains(StatVfsMountFlags::NODEV),
        Err(_) => true,
    })
}
