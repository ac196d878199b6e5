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
//! For a job with inputs, the slot process also mounts an overlay at `/zg`. It shows the inputs in
//! `/zg/work`. Files that a program writes go to the slot's directory. To start programs quickly,
//! the overlay stays mounted for the next run of the same job, unless an input was changed or very
//! many files were written (`collect/additions.rs`). In copy mode, and where overlays do not work,
//! the slot has copies of the inputs instead (`copy_mode.rs`).
//!
//! A job's workspace is in the same overlay, below `/zg/view`. Its parts are mounted at the paths
//! that they have on the user's machine (`rootfs/bind_mount.rs`). None of these paths is a
//! directory that this process reads from (`job::can_be_covered`).
//!
//! A cached run has the machine's own directories in that overlay too, below `/zg/machine`, and
//! they are mounted over the real ones. The worker's mount then sees what the run reads there.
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
pub mod overlay;
mod pids;
mod pivot_root;

use std::ffi::{CStr, CString};
use std::os::fd::OwnedFd;
use std::path::{Component, Path, PathBuf};
use std::{fs, io};

use job::TMP_DIRECTORIES;
use rustix::fs::{CWD, Mode, OFlags, ResolveFlags, StatVfsMountFlags, openat2, statvfs};
use rustix::io::Errno;
use rustix::mount::{UnmountFlags, mount_bind_recursive, mount_remount, unmount};
use rustix::process::{Pid, Signal, set_parent_process_death_signal};
use wire::SandboxLevel;
use wire::path::as_path;

use crate::cgroup::mount::{ShownGroups, ShownLimit, ShownUsage};
use crate::linux::directory_state::Snapshot;
use crate::linux::path::{READ_ONLY, descriptor_path, failed, is_directory, open_path};
use crate::protocol::c_string::c_path;
use crate::protocol::credentials::{CLUSTER_USER_HOME, Credentials};
use crate::protocol::paths::{CONTAINER_GROUPS, SLOT};
use crate::protocol::settings::SlotSettings;
use crate::protocol::start::{ShownDirectory, StartProgram};
use crate::security::capabilities::forbid_new_privileges;
use crate::security::seccomp_landlock::SeccompLandlock;
use crate::security::user::AsUser;
use input::InputDirectory;
use ipc::QueueDirectory;
use mount_point::MountPoints;
use overlay::{Overlay, remove_overlay};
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

/// A sandbox, seen from its process 1. At level `none` it only mounts the overlay.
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
    mounts: SandboxMounts,
    /// The root directories of `mounts`, in the order in which they were mounted. Paths would not
    /// be safe, because a program could redirect them to another mount.
    mounted: Vec<OwnedFd>,
    /// The paths that `mounted` had when they were mounted.
    mounted_at: Vec<PathBuf>,
    points: MountPoints,
    /// See `StartProgram::machine_overlay`.
    machine_overlay: Option<PathBuf>,
    /// The seccomp and Landlock confinement. Set if the programs belong to a different account than
    /// the worker.
    pub(crate) seccomp_landlock: Option<SeccompLandlock>,
}

/// The settings that determine the mounts for a run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct SandboxMounts {
    inputs: Option<CString>,
    layers: Vec<CString>,
    work_inputs: Option<CString>,
    has_copies: bool,
    program: Option<CString>,
    host_tmp: bool,
    shown: Vec<ShownDirectory>,
    denied_devices: Vec<CString>,
    hosts: Vec<(String, String)>,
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
        let path = |path: &CString| as_path(path.to_bytes()).to_owned();
        let group: Vec<PathBuf> = settings.group.iter().map(path).collect();
        let mut sandbox = Self {
            slot: path(directory),
            hidden: hidden.iter().map(path).collect(),
            host: None,
            groups: ShownGroups::find(&group),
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
            mounts: SandboxMounts::default(),
            mounted: Vec::new(),
            mounted_at: Vec::new(),
            points: MountPoints::default(),
            machine_overlay: None,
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
    pub(crate) fn host_path(&self, path: &CStr) -> CString {
        match &self.host {
            Some(host) => {
                let prefix = descriptor_path(host);
                CString::new([prefix.as_bytes(), path.to_bytes()].concat())
                    .expect("both contain no NUL")
            }
            None => path.to_owned(),
        }
    }

    /// Like `host_path`, for a `Path`.
    pub(crate) fn on_host(&self, path: &Path) -> PathBuf {
        let path = c_path(path).expect("paths contain no NUL");
        as_path(self.host_path(&path).to_bytes()).to_owned()
    }

    /// Returns the path by which this process reaches a file in the slot's directory.
    pub(crate) fn slot_path(&self, name: impl AsRef<Path>) -> PathBuf {
        self.on_host(&self.slot.join(name))
    }

    /// False at level `none`, where programs see the whole machine.
    pub(crate) fn confines(&self) -> bool {
        self.host.is_some()
    }

    /// Opens the upper and the lower directory of a run's overlay. Returns nothing if the run has
    /// no overlay that this process has mounted.
    pub(crate) fn open_layers(&self, start: &StartProgram) -> io::Result<Vec<OwnedFd>> {
        let has_overlay = start.copy.is_none() && !start.is_runtime;
        let Some(inputs) = start.inputs.as_ref().filter(|_| has_overlay) else {
            return Ok(Vec::new());
        };

        let upper = c_path(&self.slot.join("zg")).expect("paths contain no NUL");
        let mut layers = Vec::new();
        for path in [&upper, inputs] {
            let mut directory = InputDirectory::open(&self.host_path(path))?;
            if self.confines() {
                directory = directory.detach()?;
            }
            layers.push(directory.open_below(c".", OFlags::PATH | OFlags::DIRECTORY)?);
        }
        Ok(layers)
    }

    /// Resets the file that reports a run's memory usage to 0, and returns it.
    pub(crate) fn reset_usage(&self, start: &StartProgram) -> io::Result<Option<ShownUsage>> {
        let usage = match &start.container {
            Some(container) => {
                let at = as_path(container.to_bytes()).join(CONTAINER_GROUPS);
                self.groups.show_usage(&at)?
            }
            None => self.limit.as_ref().and_then(|limit| limit.usage.clone()),
        };

        if let Some(usage) = &usage {
            usage.set(0)?;
        }
        Ok(usage)
    }

    /// Creates the mounts for a run. Reuses the previous run's mounts if they are the same.
    pub(crate) fn prepare(&mut self, start: &StartProgram) -> io::Result<()> {
        if self.host.is_none() {
            if let Some((inputs, at)) = start.inputs.as_ref().zip(start.machine_overlay.as_ref()) {
                let at = as_path(at.to_bytes());
                // An earlier start of this run may have failed.
                remove_overlay(at);
                self.mount_overlay(inputs, &start.layers, at)?;
                self.machine_overlay = Some(at.to_owned());
            }
            return Ok(());
        }

        if let Some(pids) = &self.pids {
            pids.shuffle();
        }
        if let Some(limit) = &mut self.limit {
            limit.set(start.shown_memory)?;
        }
        if let Some(user) = start.user.as_ref().filter(|user| user.is_of_cluster) {
            let home = start.home.as_ref().and_then(|home| home.to_str().ok());
            let home = home.filter(|home| !home.contains([':', '\n']));
            self.add_user(user, home.unwrap_or(CLUSTER_USER_HOME))?;
        }

        let directory = as_path(start.directory.to_bytes());
        let mounts = SandboxMounts {
            inputs: start.inputs.clone(),
            layers: start.layers.clone(),
            work_inputs: start.work_inputs.clone(),
            has_copies: start.copy.is_some(),
            program: start.program_directory.clone(),
            host_tmp: start.host_tmp,
            shown: start.shown.clone(),
            denied_devices: start.denied_devices.clone(),
            hosts: start.hosts.clone(),
            changes: start.changes,
        };

        // A mount point may have been deleted on the host, which also removes the mount.
        if self.mounts != mounts || !self.has_all_mounts() || !self.are_devices_denied() {
            self.unmount_all()?;
            self.show(&mounts, start.user.as_ref())?;
            self.mounts = mounts;
            self.mounted_at = self.mount_paths();
        }

        let mut shown = start.shown.iter().map(|shown| as_path(shown.at.to_bytes()));
        let is_of_machine =
            !directory.starts_with(SLOT) && !shown.any(|at| directory.starts_with(at));
        if !start.host_tmp
            && is_of_machine
            && self.show_below_tmp(directory, start.user.as_ref())?
        {
            // The worker deletes the mount point after each run, so the next one starts afresh.
            self.mounts.changes = u64::MAX;
        }
        Ok(())
    }

    fn show(&mut self, mounts: &SandboxMounts, user: Option<&Credentials>) -> io::Result<()> {
        self.show_hosts(&mounts.hosts)?;
        for device in &mounts.denied_devices {
            self.deny_device(as_path(device.to_bytes()))?;
        }
        if let Some(inputs) = &mounts.inputs {
            if !mounts.has_copies {
                self.mount_overlay(inputs, &mounts.layers, Path::new(SLOT))?;
                self.mounted.push(open_path(Path::new(SLOT))?);
            }
            let work = mounts.work_inputs.as_deref().unwrap_or(c"work");
            let work = InputDirectory::open(&self.host_path(inputs))?
                .open_below(work, OFlags::PATH | OFlags::DIRECTORY)?;
            let point = open_path(Path::new("/zg/in"))?;
            self.mounted.push(mount_point::bind(&work, &point)?);
            if !statvfs("/zg/in")?
                .f_flag
                .contains(StatVfsMountFlags::RDONLY)
            {
                // Without FUSE, these are plain copies that all chunks of the job share.
                mount_remount("/zg/in", READ_ONLY, c"")?;
            }
        }

        if let Some(program) = &mounts.program {
            self.bind(program, "/zg/bin".into())?;
        }
        if mounts.host_tmp {
            self.show_below_tmp(Path::new("/tmp"), user)?;
        }

        self.show_all(mounts, user)
    }

    /// True if the directories of the job are still at their paths.
    fn has_all_mounts(&self) -> bool {
        // The machine's `/etc/hosts` may have changed since it was copied.
        if !self.mounts.hosts.is_empty() {
            return false;
        }
        self.mount_paths() == self.mounted_at
    }

    /// The current paths of `mounted`. Empty for a run without directories of its own.
    fn mount_paths(&self) -> Vec<PathBuf> {
        let mounted = self.mounted.iter();
        let mounted = mounted.filter(|_| !self.mounts.shown.is_empty());
        mounted
            .filter_map(|it| fs::read_link(descriptor_path(it)).ok())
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
        // This value matches no real run: if a mount fails, the next run must not reuse the
        // incomplete mounts.
        self.mounts = SandboxMounts {
            changes: u64::MAX,
            ..SandboxMounts::default()
        };

        while let Some(mount) = self.mounted.pop() {
            match unmount(descriptor_path(&mount), UnmountFlags::DETACH) {
                // The mount point was deleted after the run, and the mount with it.
                Ok(()) | Err(Errno::NOENT | Errno::INVAL) => {}
                Err(error) => return Err(failed("unmount", "a directory of the last run", error)),
            }
        }
        self.points.forget_unmounted();
        Ok(())
    }

    fn bind(&mut self, from: &CStr, to: PathBuf) -> io::Result<()> {
        let host = self.host_path(from);
        mount_bind_recursive(&*host, &to)
            .map_err(|error| failed("mount", from.to_string_lossy(), error))?;
        self.mounted.push(open_path(&to)?);
        Ok(())
    }

    /// Mounts the slot's directory at a path, as the writable layer above `inputs`.
    fn mount_overlay(&self, inputs: &CStr, layers: &[CString], at: &Path) -> io::Result<()> {
        let on_host = |path: &CStr| as_path(self.host_path(path).to_bytes()).to_owned();
        let mut lower: Vec<PathBuf> = layers.iter().map(|layer| on_host(layer)).collect();
        if lower.is_empty() {
            lower.push(on_host(inputs));
        }

        let overlay = Overlay {
            lower,
            upper: self.slot_path("zg"),
            work: self.slot_path("overlay"),
        };
        overlay.mount(at)
    }

    /// Checks that the system calls for mounting a job's directories work. They are newer than
    /// `mount`, and a system call filter may not allow them.
    fn try_mounting() -> io::Result<()> {
        let directory = open_path(Path::new("/zg/in"))?;
        let mount = mount_point::bind(&directory, &directory)
            .map_err(|error| io::Error::other(format!("cannot mount a directory: {error}")))?;
        Ok(unmount(descriptor_path(&mount), UnmountFlags::DETACH)?)
    }

    /// Removes the overlay that a run without a sandbox has left on the machine.
    pub(crate) fn close(&mut self) {
        if let Some(at) = self.machine_overlay.take() {
            remove_overlay(&at);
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
