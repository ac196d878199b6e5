//! The sandbox of a slot: its own root directory, process ids and shared memory.
//!
//! A slot process sets it up once, before it starts programs. It becomes process 1 of a new PID
//! namespace, so no program outlives it or sees processes of other slots. Its root directory is a
//! small tmpfs in which the machine's directories appear, except for `/tmp` and the files of the
//! cluster:
//!
//! ```text
//! /zg          the slot's directory: work/, out/, tmp/, and the mount points in/ and bin/
//! /tmp         a symlink to /zg/tmp, so that programs can rename files between it and their outputs
//! /proc, /dev/shm, /dev/pts, /run/lock   private to the sandbox
//! /sys/fs/cgroup   only the slot's own cgroup (`cgroup/mount.rs`)
//! /etc/passwd, /etc/group   with an entry for the user, if the machine has none
//! /etc/hosts   with the workers of the chunk, if it has members or is a Slurm job
//! /.host       the machine's root directory, hidden below another one; only the slot process has it open
//! ```
//!
//! For a run, the slot process adds its inputs (`backend.rs`), and then the mounts of its table
//! (`rootfs/bind_mount.rs`). None of these covers a directory that this process reads from
//! (`job::can_be_covered`). To start programs quickly, all of them stay for a next run that has the
//! same table, unless the worker has changed the slot's directory.
//!
//! The sandbox for jobs of other accounts exposes much less of the machine (`rootfs/foreign.rs`),
//! and its programs are further confined by seccomp and Landlock (`security/seccomp_landlock.rs`).
//!
//! Root has all privileges that the setup needs. Other users get them in a user namespace that maps
//! only their own id. Programs must not keep these privileges: with `CAP_SYS_ADMIN` they could
//! uncover `/.host`.

mod bind_mount;
mod devices;
mod etc_hosts;
mod etc_passwd;
mod foreign;
mod host_path;
pub(crate) mod input;
mod ipc;
pub(crate) mod live;
mod mount_point;
mod pids;
mod pivot_root;
mod read_only;

use std::ffi::OsString;
use std::os::fd::OwnedFd;
use std::path::{Component, Path, PathBuf};
use std::{fs, io};

use job::TMP_DIRECTORIES;
use rustix::fs::{CWD, Mode, OFlags, ResolveFlags, openat2};
use rustix::io::Errno;
use rustix::mount::{UnmountFlags, unmount};
use rustix::process::{Pid, Signal, set_parent_process_death_signal};
use wire::SandboxLevel;

use crate::cgroup::mount::{ShownGroups, ShownLimit, ShownUsage};
use crate::linux::directory_state::Snapshot;
use crate::linux::path::{descriptor_path, failed, is_directory, open_path, remove_overlay};
use crate::protocol::credentials::{CLUSTER_USER_HOME, Credentials};
use crate::protocol::files::{Mount, RunFiles};
use crate::protocol::paths::{CONTAINER_GROUPS, INPUT_DIRECTORY, SLOT};
use crate::protocol::settings::SlotSettings;
use crate::protocol::start::{Launcher, StartProgram};
use crate::security::capabilities::forbid_new_privileges;
use crate::security::seccomp_landlock::SeccompLandlock;
use crate::security::user::AsUser;
use ipc::QueueDirectory;
use mount_point::MountPoints;
use pids::PidCounter;
use pivot_root::{cover, create_namespaces, make_root};

/// World-writable directories that are replaced by private tmpfs mounts.
const MEMORY_DIRECTORIES: [&str; 2] = ["/dev/shm", "/run/lock"];

/// The result of `enter`, which forks and returns a different variant in each process.
#[expect(
    clippy::large_enum_variant,
    reason = "there is one value, which is used at once"
)]
pub(crate) enum Entered {
    /// The original process. Its child is process 1 of the sandbox: once it has ended, no process
    /// is left there.
    Outside(Pid),
    /// Process 1 of the sandbox, or the original process at level `none`.
    Inside(Sandbox),
}

/// A sandbox, seen from its process 1. At level `none` it mounts no table.
#[derive(Debug)]
pub(crate) struct Sandbox {
    /// The slot's directory on the machine.
    slot: PathBuf,
    hidden: Vec<PathBuf>,
    /// The machine's root directory; `None` at level `none`.
    host: Option<OwnedFd>,
    pub(crate) groups: ShownGroups,
    limit: Option<ShownLimit>,
    queues: Option<QueueDirectory>,
    pids: Option<PidCounter>,
    /// Device and inode of the files that cover `USER_FILES`, and the user's home in them.
    user_files: Option<([(u64, u64); 2], String)>,
    /// The `MEMORY_DIRECTORIES` that exist on this machine.
    memory_directories: Vec<PathBuf>,
    /// A snapshot of `memory_directories` from when they were last empty.
    memory_state: Option<Snapshot>,
    /// What is mounted; `None` if the next run must not reuse it.
    mounts: Option<SandboxMounts>,
    /// The root directories of `mounts`, in the order in which they were mounted. Paths would not
    /// be safe, because a program could redirect them to another mount.
    mounted: Vec<OwnedFd>,
    /// The paths that `mounted` had when they were mounted.
    mounted_at: Vec<PathBuf>,
    points: MountPoints,
    /// The mount points of `mounted` in the private `/tmp`, relative to `/zg`.
    tmp_points: Vec<PathBuf>,
    /// True once the machine's directories are read-only.
    is_protected: bool,
    /// The last mount that a run without a sandbox has had on the machine.
    on_machine: Option<PathBuf>,
    /// The seccomp and Landlock confinement. Set if the programs belong to a different account than
    /// the worker.
    pub(crate) seccomp_landlock: Option<SeccompLandlock>,
}

/// The settings that determine the mounts for a run.
#[derive(Debug)]
struct SandboxMounts {
    files: RunFiles,
    denied_devices: Vec<PathBuf>,
    /// See `StartProgram::changes`. Everything must be mounted again after the worker has changed
    /// the slot's directory.
    changes: u64,
}

impl Sandbox {
    /// Creates a sandbox and forks a child into it. This process must have only one thread.
    pub(crate) fn enter(settings: &SlotSettings) -> io::Result<Entered> {
        let SlotSettings {
            level,
            directory,
            hidden,
            is_foreign,
            ..
        } = settings;
        let mut sandbox = Self {
            slot: directory.clone(),
            hidden: hidden.clone(),
            host: None,
            groups: ShownGroups::find(&settings.group),
            limit: None,
            queues: None,
            pids: None,
            user_files: None,
            memory_directories: MEMORY_DIRECTORIES
                .iter()
                .map(PathBuf::from)
                .filter(|path| is_directory(path))
                .collect(),
            memory_state: None,
            mounts: None,
            mounted: Vec::new(),
            mounted_at: Vec::new(),
            points: MountPoints::default(),
            tmp_points: Vec::new(),
            is_protected: false,
            on_machine: None,
            seccomp_landlock: None,
        };
        if *level == SandboxLevel::None {
            return Ok(Entered::Inside(sandbox));
        }

        create_namespaces(settings)?;
        // SAFETY: this process has one thread, so no other one can hold a lock that the child would
        // wait for.
        let child = unsafe { libc::fork() };
        if child < 0 {
            return Err(io::Error::last_os_error());
        }
        if let Some(child) = Pid::from_raw(child) {
            return Ok(Entered::Outside(child));
        }

        set_parent_process_death_signal(Some(Signal::KILL))?;
        let (host, limit) = make_root(
            &sandbox.slot,
            &sandbox.hidden,
            &sandbox.memory_directories,
            &sandbox.groups,
            *is_foreign,
        )?;
        sandbox.host = Some(host);
        sandbox.limit = limit;
        sandbox.seccomp_landlock = is_foreign.then(SeccompLandlock::new).transpose()?;
        sandbox.pids = PidCounter::open();
        sandbox.queues = QueueDirectory::open().ok();
        Self::try_mounting()?;

        forbid_new_privileges()?;
        Ok(Entered::Inside(sandbox))
    }

    /// Returns the path by which this process reaches a file of the machine.
    pub(crate) fn host_path(&self, path: &Path) -> PathBuf {
        let Some(host) = &self.host else {
            return path.to_owned();
        };
        let mut whole = OsString::from(descriptor_path(host));
        whole.push(path);
        whole.into()
    }

    /// Returns the path by which this process reaches a file in the slot's directory.
    pub(crate) fn slot_path(&self, name: impl AsRef<Path>) -> PathBuf {
        self.host_path(&self.slot.join(name))
    }

    pub(crate) fn tmp_points(&self) -> &[PathBuf] {
        &self.tmp_points
    }

    /// False at level `none`, where programs see the whole machine.
    pub(crate) fn confines(&self) -> bool {
        self.host.is_some()
    }

    /// Resets the file that reports a run's memory usage to 0, and returns it.
    pub(crate) fn reset_usage(&self, start: &StartProgram) -> io::Result<Option<ShownUsage>> {
        let usage = match &start.launcher {
            Launcher::Runtime(container) => {
                self.groups.show_usage(&container.join(CONTAINER_GROUPS))?
            }
            Launcher::Direct | Launcher::Engine { .. } => {
                self.limit.as_ref().and_then(|limit| limit.usage.clone())
            }
        };

        if let Some(usage) = &usage {
            usage.set(0)?;
        }
        Ok(usage)
    }

    /// Creates the mounts for a run, unless those of the previous run are the same. `mount_inputs`
    /// comes before its table.
    pub(crate) fn prepare(
        &mut self,
        start: &StartProgram,
        mount_inputs: impl FnOnce(&mut Self) -> io::Result<()>,
    ) -> io::Result<()> {
        if !self.confines() {
            return mount_inputs(self);
        }

        let files = &start.files;
        let user = start.user.as_ref();
        if let Some(pids) = &self.pids {
            pids.shuffle();
        }
        if let Some(limit) = &mut self.limit {
            limit.set(start.limits.shown_memory)?;
        }
        if let Some(user) = user.filter(|user| user.is_of_cluster) {
            let home = files.home.as_ref().and_then(|home| home.to_str());
            let home = home.filter(|home| !home.contains([':', '\n']));
            self.add_user(user, home.unwrap_or(CLUSTER_USER_HOME))?;
        }

        if let Some(writable) = files.writable.as_ref().filter(|_| !self.is_protected) {
            self.unmount_all()?;
            read_only::protect_machine(&writable.directories)?;
            self.is_protected = true;
        }

        if !self.has_mounts_of(start) {
            self.unmount_all()?;
            self.show_hosts(&files.hosts)?;
            for device in &start.limits.denied_devices {
                self.deny_device(device)?;
            }

            mount_inputs(self)?;
            if files.host_tmp {
                self.show_below_tmp(Path::new("/tmp"), user)?;
            }
            self.show_all(files, user)?;

            self.mounted_at = self.mount_paths(files);
            self.mounts = Some(SandboxMounts {
                files: files.clone(),
                denied_devices: start.limits.denied_devices.clone(),
                changes: start.changes,
            });
        }

        let directory = &start.directory;
        let mut points = files.mounts.iter().map(|mount| &mount.at);
        let is_of_machine =
            !directory.starts_with(SLOT) && !points.any(|at| directory.starts_with(at));
        if !files.host_tmp
            && is_of_machine
            && self.show_below_tmp(directory, user)?
            && let Some(mounts) = &mut self.mounts
        {
            // The worker deletes the mount point after each run, so the next one starts afresh.
            mounts.changes = u64::MAX;
        }
        Ok(())
    }

    /// Takes over a new mount, to remove it with the others. The worker removes one on the machine
    /// after its run.
    pub(crate) fn adopt_mount(&mut self, at: &Path) -> io::Result<()> {
        if self.confines() {
            self.mounted.push(open_path(at)?);
        } else {
            self.on_machine = Some(at.to_owned());
        }
        Ok(())
    }

    /// Removes the mount that a run without a sandbox has left on the machine.
    pub(crate) fn close(&mut self) {
        if let Some(at) = self.on_machine.take() {
            remove_overlay(&at);
        }
    }

    /// True if the mounts that a run needs are there already.
    fn has_mounts_of(&self, start: &StartProgram) -> bool {
        let files = &start.files;
        let denied_devices = &start.limits.denied_devices;
        let is_same = self.mounts.as_ref().is_some_and(|mounts| {
            mounts.changes == start.changes
                && mounts.denied_devices == *denied_devices
                && mounts.files.has_mounts_of(files)
        });

        // The machine's `/etc/hosts` may have changed since it was copied. A mount point may have
        // been deleted on the host, which also removes the mount.
        is_same
            && files.hosts.is_empty()
            && self.mount_paths(files) == self.mounted_at
            && devices::are_denied(denied_devices)
    }

    /// The current paths of `mounted`. Empty for a run without directories of its own.
    fn mount_paths(&self, files: &RunFiles) -> Vec<PathBuf> {
        if files.mounts.iter().all(Mount::is_fixed) {
            return Vec::new();
        }

        let mounted = self.mounted.iter();
        mounted
            .filter_map(|root| fs::read_link(descriptor_path(root)).ok())
            .collect()
    }

    /// Mounts a directory of the machine if the private `/tmp` would hide it, and returns whether
    /// it did. If the directory is missing or forbidden, the error is reported when the program
    /// starts.
    fn show_below_tmp(&mut self, directory: &Path, user: Option<&Credentials>) -> io::Result<bool> {
        let acting = AsUser::of(user)?;
        let (found, real) = match self.open_directory(directory) {
            Ok(found) => found,
            // In the sandbox, the directory would seem to be missing.
            Err(Errno::ACCESS) if below_tmp(directory).is_some() => {
                return Err(failed("enter", directory.display(), Errno::ACCESS));
            }
            Err(_) => return Ok(false),
        };
        // A symlink elsewhere may point to a directory below `/tmp`.
        let Some(below) = below_tmp(directory).or_else(|| below_tmp(&real)) else {
            return Ok(false);
        };

        let at = Path::new("/zg/tmp").join(below);
        fs::create_dir_all(&at)?;
        let point = openat2(
            CWD,
            &at,
            OFlags::PATH | OFlags::CLOEXEC,
            Mode::empty(),
            ResolveFlags::NO_SYMLINKS,
        )?;
        drop(acting);

        let mounted = mount_point::bind(&found, &point);
        self.mounted.push(mounted.map_err(|error| {
            io::Error::other(format!("cannot mount {}: {error}", directory.display()))
        })?);

        // Cover the hidden paths inside the directory. These mounts are removed together with the
        // directory's mount.
        for path in self
            .hidden
            .iter()
            .filter_map(|path| path.strip_prefix(&real).ok())
        {
            cover(&at.join(path))?;
        }
        Ok(true)
    }

    /// Removes all mounts of the last run.
    pub(crate) fn unmount_all(&mut self) -> io::Result<()> {
        self.mounts = None;
        self.tmp_points.clear();

        // Each unmount waits for all CPUs, and takes the mounts below it along. So parents go first.
        for mount in std::mem::take(&mut self.mounted) {
            unmount_stack(&mount)
                .map_err(|error| failed("unmount", "a directory of the last run", error))?;
        }
        self.points.forget_unmounted();
        Ok(())
    }

    /// Checks that the system calls for mounting a job's directories work. They are newer than
    /// `mount`, and a system call filter may not allow them.
    fn try_mounting() -> io::Result<()> {
        let directory = open_path(Path::new(INPUT_DIRECTORY))?;
        let mount = mount_point::bind(&directory, &directory)
            .map_err(|error| io::Error::other(format!("cannot mount a directory: {error}")))?;
        Ok(unmount(descriptor_path(&mount), UnmountFlags::DETACH)?)
    }
}

/// Removes the mount with this root directory, and the mounts on top of it.
fn unmount_stack(root: &OwnedFd) -> Result<(), Errno> {
    loop {
        match unmount(descriptor_path(root), UnmountFlags::DETACH) {
            Ok(()) => {}
            // It may also have gone with its parent, or with its mount point.
            Err(Errno::NOENT | Errno::INVAL) => return Ok(()),
            Err(error) => return Err(error),
        }
    }
}

/// Returns the path relative to `/tmp` or `/var/tmp` if it is below one of them, and has no `..`.
fn below_tmp(path: &Path) -> Option<&Path> {
    let below = TMP_DIRECTORIES
        .iter()
        .find_map(|tmp| path.strip_prefix(tmp).ok())?;
    below
        .components()
        .all(|component| matches!(component, Component::Normal(_)))
        .then_some(below)
}
