//! Gives a user who exists only in the cluster entries in `/etc/passwd` and `/etc/group`.

use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;
use std::{fs, io};

use rustix::mount::{UnmountFlags, mount_bind_recursive, unmount};

use super::Sandbox;
use crate::protocol::credentials::{CLUSTER_USER_NAME, Credentials, USER_FILES};

impl Sandbox {
    /// Covers the user database with a copy that has this user. The kernel removes such a mount
    /// whenever the machine's file is replaced, so each run checks for it.
    pub(super) fn add_user(&mut self, user: &Credentials, home: &str) -> io::Result<()> {
        let identify = || {
            USER_FILES
                .map(|path| fs::metadata(path).map_or((0, 0), |file| (file.dev(), file.ino())))
        };
        if self.user_files == Some((identify(), home.to_owned())) {
            return Ok(());
        }

        let [passwd, group] = USER_FILES.map(|path| fs::read_to_string(path).unwrap_or_default());
        for (path, content) in
            USER_FILES
                .iter()
                .zip(user.added_to([&passwd, &group], CLUSTER_USER_NAME, home))
        {
            let copy = self.slot_path(Path::new(path).file_name().expect("it has a name"));
            let _ = unmount(*path, UnmountFlags::DETACH);
            fs::write(&copy, content)?;
            fs::set_permissions(&copy, fs::Permissions::from_mode(0o644))?;
            // If the machine does not have the file, there is nothing to mount over. Programs still
            // have `USER`.
            let _ = mount_bind_recursive(&copy, *path);
        }

        self.user_files = Some((identify(), home.to_owned()));
        Ok(())
    }
}
