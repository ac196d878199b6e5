//! User and mount namespaces, in which a process that is not root may mount file systems.
//!
//! A process that enters a namespace must have only one thread.

use std::fs;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;

use nix::sched::CloneFlags;
use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use rustix::mount::{MountPropagationFlags, mount_change};
use rustix::process::{geteuid, getgid, getuid};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use super::path::failed;
use crate::protocol::settings::NamespaceFiles;

/// Moves this process into both namespaces, where it has all capabilities.
pub(crate) fn enter_existing(namespaces: &NamespaceFiles) -> io::Result<()> {
    open_and_enter(namespaces)
        .map_err(|error| failed("enter", "the namespaces of the mount", error))
}

fn open_and_enter(namespaces: &NamespaceFiles) -> rustix::io::Result<()> {
    // Once inside the namespaces, this process may no longer access the worker's descriptors.
    let flags = OFlags::RDONLY | OFlags::CLOEXEC;
    let user = rustix::fs::open(&namespaces.user, flags, Mode::empty())?;
    let mount = rustix::fs::open(&namespaces.mount, flags, Mode::empty())?;

    move_into_link_name_space(user.as_fd(), Some(LinkNameSpaceType::User))?;
    move_into_link_name_space(mount.as_fd(), Some(LinkNameSpaceType::Mount))
}

/// True for root in the initial user namespace. Root in any other user namespace may not set
/// `trusted.` attributes.
pub(crate) fn is_root_of_machine() -> bool {
    /// `PROC_USER_INIT_INO` of Linux.
    const INITIAL_INODE: u64 = 0xEFFF_FFFD;

    geteuid().is_root()
        && !fs::metadata("/proc/self/ns/user").is_ok_and(|it| it.ino() != INITIAL_INODE)
}

/// Moves this process into a new user namespace. It keeps its ids, because programs would behave
/// differently as root. It has all capabilities there until it executes a program.
pub fn enter_user_namespace() -> io::Result<()> {
    let user = getuid().as_raw();
    let group = getgid().as_raw();
    create(CloneFlags::CLONE_NEWUSER)?;

    for (name, text) in [
        ("setgroups", "deny".to_owned()),
        ("uid_map", format!("{user} {user} 1")),
        ("gid_map", format!("{group} {group} 1")),
    ] {
        let path = format!("/proc/self/{name}");
        fs::write(&path, text)
            .map_err(|error| io::Error::other(format!("cannot write {path}: {error}")))?;
    }
    Ok(())
}

/// Moves this process into a new mount namespace. Later mounts of the machine appear there, but its
/// own do not appear on the machine.
pub fn enter_mount_namespace() -> io::Result<()> {
    create(CloneFlags::CLONE_NEWNS)?;

    let flags = MountPropagationFlags::REC | MountPropagationFlags::DOWNSTREAM;
    mount_change("/", flags).map_err(|error| failed("mount", "in a namespace", error))
}

/// Moves this process into new namespaces.
pub(crate) fn create(namespaces: CloneFlags) -> io::Result<()> {
    unshare(namespaces).map_err(|error| failed("create", "namespaces", error))
}

/// Like `create`, but allocates nothing, and fails with the plain error number.
pub(crate) fn unshare(namespaces: CloneFlags) -> Result<(), Errno> {
    nix::sched::unshare(namespaces).map_err(|errno| Errno::from_raw_os_error(errno as i32))
}
