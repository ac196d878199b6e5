//! Temporary directories, and small disks that a test can fill.

use std::ffi::CString;
use std::path::{Path, PathBuf};

use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};

/// A temporary directory without siblings, because the workspace of a job includes the siblings of
/// its project.
pub struct Directory {
    path: PathBuf,
    _above: tempfile::TempDir,
}

impl Directory {
    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        // Overlays and jobs leave directories without permissions, which `TempDir` cannot remove.
        let _ = node::remove::remove_tree(&self.path);
    }
}

/// A directory whose path is short enough for the addresses of local sockets.
pub fn short_directory() -> Directory {
    let mut builder = tempfile::Builder::new();
    let above = builder
        .prefix("zg-test-")
        .tempdir_in("/tmp")
        .expect("a directory");
    let path = above.path().join("f");
    std::fs::create_dir(&path).expect("made");
    Directory {
        path,
        _above: above,
    }
}

/// Changes the settings of a worker on a `SmallDisk`, which would otherwise move its cache and
/// slots to a real one.
pub fn with_own_scratch(settings: &str) -> String {
    format!("scratch_dir = \".\"\n{settings}")
}

/// A file system in memory, unmounted when it is dropped.
pub struct SmallDisk {
    directory: Directory,
}

impl SmallDisk {
    pub fn mount(mebibytes: u32) -> SmallDisk {
        Self::mount_with(format!("size={mebibytes}m"))
    }

    /// A disk with enough bytes, but few inodes.
    pub fn with_inodes(inodes: u32) -> SmallDisk {
        Self::mount_with(format!("size=1g,nr_inodes={inodes}"))
    }

    fn mount_with(options: String) -> SmallDisk {
        let directory = short_directory();
        let data = CString::new(options).expect("no NUL");
        mount(
            "tmpfs",
            directory.path(),
            "tmpfs",
            MountFlags::empty(),
            &*data,
        )
        .expect("we are root");
        SmallDisk { directory }
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // If this fails, a directory is left in /tmp.
        let _ = unmount(self.directory.path(), UnmountFlags::DETACH);
    }
}
