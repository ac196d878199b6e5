//! What a worker on this machine would lack.

use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};

use rustix::fs::{Access, access};

use super::findings::Finding;

pub fn findings() -> Vec<Finding> {
    let checks = [
        (
            has_fuse(),
            "has no FUSE, so it copies inputs before a chunk starts",
            "install the package fuse3: ls -l /dev/fuse",
        ),
        (
            has_control_groups(),
            "has no control groups, so it cannot enforce CPUs and memory",
            "zg join FILE --service",
        ),
        (
            has_namespaces(),
            "has no namespaces, so programs run without a sandbox",
            "sysctl user.max_user_namespaces, or run it as root",
        ),
    ];

    let missing = checks.into_iter().filter(|(is_there, ..)| !is_there);
    missing
        .map(|(_, what, next)| {
            Finding::advice(
                format!("a worker of this user on this machine {what}"),
                next,
            )
        })
        .collect()
}

fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

fn has_fuse() -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let has_helper = || {
        std::env::split_paths(&path).any(|dir| {
            ["fusermount3", "fusermount"]
                .iter()
                .any(|it| dir.join(it).exists())
        })
    };
    File::options()
        .read(true)
        .write(true)
        .open("/dev/fuse")
        .is_ok()
        && (is_root() || has_helper())
}

/// True if this process may create a group below its own, in version 1 or 2.
fn has_control_groups() -> bool {
    let is_writable = |line: &str| {
        let mut fields = line.splitn(3, ':').skip(1);
        let controllers = fields.next().unwrap_or_default();
        let own = fields.next().unwrap_or_default();
        let dir = Path::new("/sys/fs/cgroup")
            .join(controllers)
            .join(own.trim_start_matches('/'));
        ["", "memory"].contains(&controllers)
            && dir.join("cgroup.procs").exists()
            && access(&dir, Access::WRITE_OK).is_ok()
    };
    fs::read_to_string("/proc/self/cgroup").is_ok_and(|groups| groups.lines().any(is_writable))
}

fn has_namespaces() -> bool {
    let flags =
        libc::CLONE_NEWNS | libc::CLONE_NEWPID | if is_root() { 0 } else { libc::CLONE_NEWUSER };
    let mut command = Command::new("/proc/self/exe");
    // SAFETY: between fork and exec, the closure makes one system call and allocates nothing.
    unsafe {
        command.pre_exec(move || {
            if libc::unshare(flags) == 0 {
                Ok(())
            } else {
                Err(std::io::Error::last_os_error())
            }
        })
    };
    command
        .arg("version")
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status()
        .is_ok()
}
