//! The fixed paths in a slot's directory and in a sandbox.

/// Where programs see the directory of their slot.
pub const SLOT: &str = "/zg";

/// The directories that programs find in `SLOT`. The last two are mount points.
pub const SLOT_DIRECTORIES: &[&str] = &["work", "out", "tmp", "in", "bin"];

/// The permission bits of one of `SLOT_DIRECTORIES`, or of `SLOT` itself if `name` is empty.
pub fn slot_directory_mode(name: &str) -> u32 {
    if name == "tmp" { 0o1777 } else { 0o755 }
}

/// The directory below `/zg` that holds a job's workspace, with the user's absolute paths below it.
pub const WORKSPACE: &str = "view";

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
