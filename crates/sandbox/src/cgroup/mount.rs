//! The `/sys/fs/cgroup` of sandboxes and containers, which exposes only the slot's own cgroup,
//! read-only.
//!
//! Dask and Ray read their memory limit at the root of a hierarchy, as in a container. Java appends
//! the path in `/proc/self/cgroup` to a mount point from `/proc/self/mountinfo`, which may be
//! hidden by another mount. Both methods must find the limit.
//!
//! The limit is a regular file mounted over the kernel's file. It is therefore also correct for a
//! chunk that shares the worker's memory, and on a worker without cgroups. On such a worker, the
//! slot process also writes the usage that it measures. Otherwise Ray would subtract the whole
//! machine's usage from the limit.

use std::ffi::{CStr, CString};
use std::fs;
use std::io;
use std::os::unix::fs::{FileExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use nix::sched::CloneFlags;
use rustix::io::Errno;
use rustix::mount::{MountFlags, mount, mount_bind, mount_remount};

use super::hierarchy::{Hierarchies, MEMORY};
use crate::linux::namespace;
use crate::linux::path::{PRIVATE, READ_ONLY, descriptor_path};
use crate::linux::syscall::c_string;
use crate::protocol::paths::{CONTAINER_GROUPS, GROUPS};

/// The files of the memory controller that differ between cgroup v1 and v2.
struct MemoryFiles {
    limit: &'static str,
    usage: &'static str,
    /// The lines of `memory.stat` which report that the usage includes no page cache.
    no_cache: &'static str,
}

const VERSION_1: MemoryFiles = MemoryFiles {
    limit: "memory.limit_in_bytes",
    usage: "memory.usage_in_bytes",
    no_cache: "total_inactive_file 0\ntotal_active_file 0\n",
};
const VERSION_2: MemoryFiles = MemoryFiles {
    limit: "memory.max",
    usage: "memory.current",
    no_cache: "inactive_file 0\nactive_file 0\n",
};

/// The cgroups of this process that are visible to its programs.
#[derive(Debug)]
pub(crate) struct ShownGroups {
    /// The slot's cgroup in each hierarchy that has one.
    own: Vec<GroupPath>,
    /// The cgroup with the memory controller. It need not be the slot's own.
    memory: GroupPath,
    /// The list of CPUs in version 1. Java ignores all limits unless that hierarchy is mounted too.
    cpu_list: Option<PathBuf>,
}

/// The directory of a cgroup. Both paths are relative to `GROUPS`.
#[derive(Debug, Default, PartialEq, Eq)]
struct GroupPath {
    /// The root of the cgroup's hierarchy; empty in cgroup v2.
    top: PathBuf,
    whole: PathBuf,
}

/// The file from which programs read their memory limit.
#[derive(Debug)]
pub(crate) struct ShownLimit {
    file: fs::File,
    /// The limit that was last written.
    bytes: Option<u64>,
    pub(crate) usage: Option<ShownUsage>,
}

/// The file from which programs read their memory usage, if the kernel does not count it.
#[derive(Clone, Debug)]
pub(crate) struct ShownUsage(Arc<fs::File>);

/// Sources and mount points of read-only mounts, in the order in which they are made.
#[derive(Debug, Default)]
pub(crate) struct GroupMounts(Vec<(CString, CString)>);

impl ShownGroups {
    /// Finds the visible cgroups. `own` lists the directories of the slot's cgroup, which this
    /// process has entered.
    pub(crate) fn find(own: &[PathBuf]) -> Self {
        let hierarchies = Hierarchies::read().unwrap_or_default();
        let memory = hierarchies.own_group(MEMORY);
        let cpu_set = hierarchies.own_group("cpuset");
        let cpu_list = cpu_set.map(|group| group.join("cpuset.cpus"));

        Self {
            own: own.iter().filter_map(|it| GroupPath::of(it)).collect(),
            memory: memory.and_then(|it| GroupPath::of(&it)).unwrap_or_default(),
            cpu_list: cpu_list.filter(|list| !has_one_hierarchy() && list.exists()),
        }
    }

    /// Mounts over the machine's cgroups at `at`, in the new root directory of a sandbox.
    pub(crate) fn show_in_sandbox(&self, at: &Path) -> io::Result<ShownLimit> {
        // Since version 25, Java requires the root of cgroup v2 to be the kernel's file system.
        let is_at_top = has_one_hierarchy() && !self.own.is_empty() && enter_group_namespace();

        mount("zg", at, "tmpfs", PRIVATE, c"mode=755")?;
        let mut limit = ShownLimit::create(&at.join(".limit"))?;
        limit.usage = self.show_usage(at)?;
        let source = descriptor_path(&limit.file);
        self.lay_out(at, Path::new(&source), is_at_top)?.mount()?;
        Ok(limit)
    }

    /// Prepares `CONTAINER_GROUPS` in the directory of a container, which has its own cgroup
    /// namespace. `memory` is in bytes.
    pub(crate) fn for_container(&self, directory: &Path, memory: u64) -> io::Result<GroupMounts> {
        let limit = directory.join("limit");
        ShownLimit::create(&limit)?.set(memory)?;

        let at = directory.join(CONTAINER_GROUPS);
        create_directories(&at)?;
        self.lay_out(&at, &limit, true)
    }

    /// Creates the usage files below `at`, unless the slot's cgroup provides them.
    pub(crate) fn show_usage(&self, at: &Path) -> io::Result<Option<ShownUsage>> {
        if self.own.iter().any(|group| group.top == self.memory.top) {
            return Ok(None);
        }

        let names = self.memory.files();
        let top = at.join(&self.memory.top);
        create_directories(&top)?;
        create_file(&top.join("memory.stat"))?.write_all_at(names.no_cache.as_bytes(), 0)?;

        let usage = create_file(&top.join(names.usage))?;
        Ok(Some(ShownUsage(Arc::new(usage))))
    }

    /// Creates the mount points below `at`. With `is_at_top`, each cgroup is the root of its
    /// hierarchy. Otherwise it keeps its path, and the root has symlinks to its files.
    fn lay_out(&self, at: &Path, limit: &Path, is_at_top: bool) -> io::Result<GroupMounts> {
        let mut mounts = GroupMounts::default();
        mounts.add(at, at)?;

        for group in &self.own {
            let source = Path::new(GROUPS).join(&group.whole);
            let point = at.join(group.place(is_at_top));
            create_directories(&point)?;
            mounts.add(&source, &point)?;

            if !is_at_top {
                for file in fs::read_dir(&source)? {
                    let file = file?;
                    link(&file.path(), &at.join(&group.top).join(file.file_name()))?;
                }
            }
            // A hierarchy such as `cpu,cpuacct` is also known by each of its names.
            for name in group.top.to_string_lossy().split_terminator(',') {
                link(&group.top, &at.join(name))?;
            }
        }

        let name = self.memory.files().limit;
        let place = self.memory.place(is_at_top).join(name);
        mounts.add_file(limit, &at.join(&place))?;
        link(
            &Path::new(GROUPS).join(place),
            &at.join(&self.memory.top).join(name),
        )?;

        if let Some(list) = &self.cpu_list {
            mounts.add_file(list, &at.join("cpuset/cpuset.cpus"))?;
        }
        Ok(mounts)
    }
}

impl GroupPath {
    /// Returns `None` for a hierarchy that is mounted elsewhere.
    fn of(directory: &Path) -> Option<Self> {
        let whole = directory.strip_prefix(GROUPS).ok()?.to_owned();
        let top = if has_one_hierarchy() {
            PathBuf::new()
        } else {
            whole.iter().next()?.into()
        };
        Some(Self { top, whole })
    }

    fn place(&self, is_at_top: bool) -> &Path {
        if is_at_top { &self.top } else { &self.whole }
    }

    fn files(&self) -> MemoryFiles {
        if self.top.to_string_lossy().contains(MEMORY) {
            VERSION_1
        } else {
            VERSION_2
        }
    }
}

impl ShownLimit {
    fn create(path: &Path) -> io::Result<Self> {
        Ok(Self {
            file: create_file(path)?,
            bytes: None,
            usage: None,
        })
    }

    pub(crate) fn set(&mut self, bytes: u64) -> io::Result<()> {
        if self.bytes.take() != Some(bytes) {
            let text = format!("{bytes}\n");
            self.file.write_all_at(text.as_bytes(), 0)?;
            self.file.set_len(text.len() as u64)?;
        }
        self.bytes = Some(bytes);
        Ok(())
    }
}

impl ShownUsage {
    /// Writes the memory usage. The text has a fixed length, so that a reader never sees leftovers
    /// of an earlier value.
    pub(crate) fn set(&self, bytes: u64) -> io::Result<()> {
        self.0.write_all_at(format!("{bytes:<20}\n").as_bytes(), 0)
    }
}

impl GroupMounts {
    fn add(&mut self, source: &Path, point: &Path) -> io::Result<()> {
        self.0.push((c_string(source)?, c_string(point)?));
        Ok(())
    }

    /// Like `add`, and creates the mount point.
    fn add_file(&mut self, source: &Path, point: &Path) -> io::Result<()> {
        create_directories(point.parent().expect("a file has a directory"))?;
        fs::write(point, "")?;
        self.add(source, point)
    }

    /// Performs the mounts. Makes only system calls, so a new process may call this function after
    /// a fork.
    pub(crate) fn mount(&self) -> Result<(), Errno> {
        for (source, point) in &self.0 {
            mount_read_only(source, point)?;
        }
        Ok(())
    }
}

fn mount_read_only(source: &CStr, point: &CStr) -> Result<(), Errno> {
    mount_bind(source, point)?;
    mount_remount(point, READ_ONLY | MountFlags::NOEXEC, c"")
}

/// True if the machine has only cgroup v2.
fn has_one_hierarchy() -> bool {
    super::is_version_2(Path::new(GROUPS))
}

/// Enters a new cgroup namespace rooted at this process's cgroup, and returns whether it did. Does
/// nothing before Linux 5.16, where the process could then no longer change its limits through its
/// open files.
fn enter_group_namespace() -> bool {
    let system = rustix::system::uname();
    let release = system.release().to_string_lossy();
    let version = release
        .split('.')
        .map_while(|part| part.parse::<u32>().ok());
    version.ge([5, 16]) && namespace::create(CloneFlags::CLONE_NEWCGROUP).is_ok()
}

/// Creates a directory and its parents. Everybody can read them, whatever the worker's umask.
pub(crate) fn create_directories(path: &Path) -> io::Result<()> {
    let missing: Vec<&Path> = path.ancestors().take_while(|it| !it.exists()).collect();
    for directory in missing.into_iter().rev() {
        fs::create_dir(directory)?;
        fs::set_permissions(directory, fs::Permissions::from_mode(0o755))?;
    }
    Ok(())
}

/// Opens a file for writing. Everybody can read it, whatever the worker's umask.
fn create_file(path: &Path) -> io::Result<fs::File> {
    let file = fs::File::options()
        .write(true)
        .create(true)
        .truncate(false)
        .open(path)?;
    file.set_permissions(fs::Permissions::from_mode(0o644))?;
    Ok(file)
}

/// Creates a symlink, unless the path already exists.
fn link(target: &Path, at: &Path) -> io::Result<()> {
    match symlink(target, at) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        linked => linked,
    }
}
