//! Keeps a test apart from other tests and from the user's own clusters, and chooses its kind of
//! worker.
//!
//! Each test has a private directory, with a copy of `zg` and a replacement for the user's home.
//! If root runs it, it also has its own network and mounts, which hide root's clusters. Namespaces
//! and user ids belong to the thread of the test, and everything that it starts inherits them.

use std::cell::OnceCell;
use std::ffi::OsStr;
use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;

use rustix::fs::{CWD, FileType, Mode, mknodat};
use rustix::mount::{
    MountFlags, MountPropagationFlags, UnmountFlags, mount, mount_bind, mount_change, unmount,
};
use rustix::process::{Gid, Uid, geteuid, umask};
use rustix::thread::{set_thread_groups, set_thread_res_gid, set_thread_res_uid};
use xtask::{Need, PATH, isolated_command};

use super::command::{ZG, copy_program};
use super::disk::{Directory, short_directory};
use super::network::isolate_network;
use super::processes::{processes, try_signal};

const NOBODY: u32 = 65_534;
/// Where root keeps clusters, whatever `HOME` is.
const SYSTEM_DIRECTORIES: [&str; 3] = ["/etc/ziggurat", "/var/lib/ziggurat", "/run/ziggurat"];
const FUSE: &str = "/dev/fuse";

/// Begins a test whose workers and commands run as an ordinary user. The workers have a sandbox and
/// a mount if the machine allows them. The arguments are the same as for `xtask::needs!`.
macro_rules! rootless {
    ($($needs:tt)*) => {
        $crate::support::Machine::of_test().drop_root();
        xtask::needs!($($needs)*);
    };
}

/// Begins a test whose workers run as root, with a sandbox and a mount.
macro_rules! as_root {
    ($($needs:tt)*) => {
        xtask::needs!(Root, Fuse, $($needs)*);
        $crate::support::Machine::of_test();
    };
}

thread_local! {
    static MACHINE: OnceCell<Arc<Machine>> = const { OnceCell::new() };
}

/// This machine as one test sees it.
pub struct Machine {
    private: Directory,
    has_own_mounts: bool,
}

impl Machine {
    /// The machine of this thread. The first call creates it.
    pub fn of_test() -> Arc<Self> {
        MACHINE.with(|cell| cell.get_or_init(|| Arc::new(Self::new())).clone())
    }

    fn new() -> Self {
        umask(Mode::from_raw_mode(0o022));
        isolate_network();

        let machine = Self {
            private: short_directory(),
            has_own_mounts: isolate_mounts(),
        };
        for name in ["bin", "empty/project"] {
            fs::create_dir_all(machine.private.path().join(name)).expect("made");
        }

        // Other users may be unable to read the checkout.
        copy_program(ZG, machine.zg());
        fs::set_permissions(machine.zg(), Permissions::from_mode(0o755)).expect("it is ours");
        machine
    }

    /// Lets only root open `/dev/fuse`.
    pub fn close_fuse(&self) {
        if self.has_own_mounts {
            set_fuse_mode(0o600);
        }
    }

    /// Continues as `nobody`, unless this is an ordinary user already or the only user that exists.
    pub fn drop_root(&self) {
        if !geteuid().is_root() || Command::new("/bin/true").uid(NOBODY).status().is_err() {
            return;
        }

        if self.has_own_mounts && Need::Fuse.is_met() {
            // Most distributions let all users open it.
            set_fuse_mode(0o666);
        }
        give_away(self.private.path().parent().expect("it has its own"));

        let user = Uid::from_raw(NOBODY);
        let group = Gid::from_raw(NOBODY);
        set_thread_groups(&[]).expect("we are root");
        set_thread_res_gid(group, group, group).expect("we are root");
        set_thread_res_uid(user, user, user).expect("we are root");
    }

    /// The path of this test's `zg`.
    pub fn zg(&self) -> PathBuf {
        self.private.path().join("bin/zg")
    }

    /// Creates a command. Every command that may start `zg` must be created with this method.
    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let private = self.private.path();
        let mut command = isolated_command(program, private);
        command
            .current_dir(private.join("empty/project"))
            .stdin(Stdio::null())
            .env("PATH", format!("{}/bin:{PATH}", private.display()))
            .env("NO_COLOR", "1")
            // This saves each master a durable copy. A hard link changes the ctime of the program,
            // but no other test sees this program.
            .env("ZG_LINK_PROGRAM", "1");
        command
    }
}

impl Drop for Machine {
    /// Kills what is left of this test's `zg`, such as a `zg serve-files` that waits for its
    /// cluster.
    fn drop(&mut self) {
        for pid in processes() {
            if fs::read_link(format!("/proc/{pid}/exe")).is_ok_and(|path| path == self.zg()) {
                try_signal(pid, libc::SIGKILL);
            }
        }
    }
}

/// Gives this thread its own mounts, and hides root's clusters. Returns false if that is denied.
fn isolate_mounts() -> bool {
    // SAFETY: the call has no arguments that point to memory.
    let is_unshared = unsafe { libc::unshare(libc::CLONE_NEWNS) } == 0;
    let one_way = MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC;
    if !is_unshared || mount_change("/", one_way).is_err() {
        return false;
    }

    for directory in SYSTEM_DIRECTORIES.map(Path::new) {
        if directory.exists() {
            mount_tmpfs(directory);
        }
    }
    true
}

fn mount_tmpfs(directory: &Path) {
    mount(
        "tmpfs",
        directory,
        "tmpfs",
        MountFlags::empty(),
        c"mode=755",
    )
    .expect("we are root");
}

/// Sets the permissions of `/dev/fuse` in this thread's mounts.
fn set_fuse_mode(mode: u32) {
    // `/tmp` may forbid devices.
    let directory = short_directory();
    mount_tmpfs(directory.path());

    let path = directory.path().join("fuse");
    let device = fs::metadata(FUSE).expect("it exists").rdev();
    // Root of a user namespace cannot create devices.
    if mknodat(CWD, &path, FileType::CharacterDevice, Mode::empty(), device).is_ok() {
        fs::set_permissions(&path, Permissions::from_mode(mode)).expect("it is ours");
        mount_bind(&path, FUSE).expect("we are root");
    }

    unmount(directory.path(), UnmountFlags::DETACH).expect("we have mounted it");
}

fn give_away(path: &Path) {
    chown(path, Some(NOBODY), Some(NOBODY)).expect("we are root");
    if path.is_dir() {
        for entry in fs::read_dir(path).expect("it is ours") {
            give_away(&entry.expect("listed").path());
        }
    }
}
