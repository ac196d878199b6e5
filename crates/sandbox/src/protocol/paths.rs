//! The fixed paths in a slot's directory and in a sandbox.

use std::path::{Path, PathBuf};

/// Where programs see the directory of their slot.
pub const SLOT: &str = "/zg";

/// The directories that programs find in `SLOT`. The last two are mount points.
pub const SLOT_DIRECTORIES: &[&str] = &["work", "out", "tmp", "in", "bin"];

/// Where programs see the unchanged inputs of their working directory.
pub const INPUT_DIRECTORY: &str = "/zg/in";

/// Where programs see the program that came with their job.
pub const PROGRAM_DIRECTORY: &str = "/zg/bin";

/// The permission bits of one of `SLOT_DIRECTORIES`, or of `SLOT` itself if `name` is empty.
pub fn slot_directory_mode(name: &str) -> u32 {
    if name == "tmp" { 0o1777 } else { 0o755 }
}

/// The directory below `/zg` that holds a job's workspace, with the user's absolute paths below it.
pub const WORKSPACE: &str = "view";

/// The directories below `/zg` in which a slot may have copies of inputs.
pub const COPIED_DIRECTORIES: &[&str] = &["work", WORKSPACE];

/// The name of a copy, given its place below `/zg`: a path relative to `work`, or an absolute path
/// for the rest of the workspace.
pub fn copy_path(place: &Path) -> PathBuf {
    match place.strip_prefix(WORKSPACE) {
        Ok(inner) => Path::new("/").join(inner),
        Err(_) => place.iter().skip(1).collect(),
    }
}

/// The directory below `/zg` in which a cached run has the worker's own directories.
pub const MACHINE: &str = "machine";

/// The file in a slot's directory that has the stamps of its copies.
pub const STAMPS: &str = "stamps";

/// The file in a slot's directory that has the stamps of the files in its run's last checkpoint.
pub const SAVED_STAMPS: &str = "saved";

/// The cgroup mount point.
pub const GROUPS: &str = "/sys/fs/cgroup";

/// The directory of a container that its runtime has to mount at `GROUPS`.
pub const CONTAINER_GROUPS: &str = "groups";

/// The machine's root directory in a sandbox.
pub(crate) const HOST: &str = "/.host";

/// The running executable, even after its file has been replaced by a newer version.
pub const WORKER_EXECUTABLE: &str = "/proc/self/exe";

/// The name under which helper processes are started. It selects the worker if the executable is
/// `zg`.
pub const WORKER_NAME: &str = "zg-worker";

/// The mode of a directory that a sandbox creates to mount on.
pub(crate) const MOUNT_POINT_MODE: u32 = 0o755;
