//! Skips the tests that this machine cannot run.
//!
//! Each need is probed by trying it, because neither a user id nor a list of packages shows what a
//! container or a security module denies. The probes use none of our programs, so a bug in those
//! cannot turn a failure into a skip.

use std::fmt;
use std::process::Command;

use crate::PATH;

/// Returns from a test unless the machine meets all these [`Need`]s, as in
/// `needs!(Root, Program("crun"))`. `cargo xtask test` counts the lines that it then prints.
#[macro_export]
macro_rules! needs {
    ($($need:ident $(($name:expr))?),* $(,)?) => {
        let needs: &[$crate::Need] = &[$($crate::Need::$need $(($name))?),*];
        if let Some(need) = needs.iter().find(|need| !need.is_met()) {
            eprintln!("SKIPPED: needs {need}");
            return;
        }
    };
}

/// A program or kernel feature that some machines lack.
#[derive(Clone, Copy)]
pub enum Need {
    /// The user is root, and can create namespaces, mount overlays and use any user ID.
    Root,
    /// An ordinary user can mount `/proc` and an overlay in a user namespace.
    UserNamespaces,
    Fuse,
    /// Cgroups with a memory limit can be created below this process's cgroup.
    Cgroups,
    LoopDevices,
    /// A process can trace its descendants.
    Ptrace,
    /// A program in [`PATH`], or at an absolute path.
    Program(&'static str),
    /// A module of `/usr/bin/python3`.
    PythonModule(&'static str),
}

/// Mounts an overlay. It runs in a mount namespace of its own.
const OVERLAY: &str = "mount -t tmpfs probe /tmp; cd /tmp; mkdir lower upper work
    mount -t overlay probe -o lowerdir=lower,upperdir=upper,workdir=work lower";
const UNSHARE: &str = "unshare --mount --pid --fork --mount-proc";

/// Tries version 1 of cgroups, and then version 2.
const CGROUPS: &str = r#"
    test -w /sys/fs/cgroup/memory/cgroup.procs && exit
    cd "/sys/fs/cgroup$(sed -n 's/^0:://p' /proc/self/cgroup)"
    test -w . && grep -qw memory cgroup.subtree_control"#;

impl Need {
    pub fn is_met(self) -> bool {
        let mut shell = Command::new("/bin/sh");
        shell.args(["-ec", &self.probe()]);
        shell.env_clear().env("PATH", PATH).current_dir("/");
        shell.output().expect("sh starts").status.success()
    }

    /// A shell script that succeeds if the need is met.
    fn probe(self) -> String {
        match self {
            Self::Root => format!("{UNSHARE} --net sh -ec '{OVERLAY}; chown 500000 .'"),
            Self::UserNamespaces => format!(
                "test $(id -u) != 0 || as_user='setpriv --reuid 65534 --regid 65534 --clear-groups'
                $as_user {UNSHARE} --map-root-user sh -ec '{OVERLAY}'"
            ),
            Self::Fuse => "test -c /dev/fuse; exec 3<> /dev/fuse".into(),
            Self::Cgroups => CGROUPS.into(),
            Self::LoopDevices => "device=$(losetup --find); test -w $device".into(),
            Self::Ptrace => "! grep -q '[23]' /proc/sys/kernel/yama/ptrace_scope".into(),
            Self::Program(name) => format!("command -v {name}"),
            Self::PythonModule(name) => format!("/usr/bin/python3 -c 'import {name}'"),
        }
    }
}

impl fmt::Display for Need {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Root => write!(f, "root with namespaces and mounts"),
            Self::UserNamespaces => write!(f, "user namespaces"),
            Self::Fuse => write!(f, "/dev/fuse"),
            Self::Cgroups => write!(f, "writable cgroups"),
            Self::LoopDevices => write!(f, "loop devices"),
            Self::Ptrace => write!(f, "ptrace"),
            Self::Program(name) => write!(f, "{name}"),
            Self::PythonModule(name) => write!(f, "the Python module {name}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_installed_program_meets_its_need() {
        assert!(Need::Program("cat").is_met());
        assert!(!Need::Program("no-such-program").is_met());
        assert!(!Need::Program("/no/such/program").is_met());
    }
}
