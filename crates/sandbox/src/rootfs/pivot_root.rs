//! Creates the namespaces and the root directory of a sandbox, once for each slot process.

use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{FileTypeExt, symlink};
use std::path::{Path, PathBuf};

use nix::sched::CloneFlags;
use rustix::mount::{MountFlags, mount, mount_bind_recursive, mount_remount};
use rustix::process::{chdir, pivot_root};
use wire::SandboxLevel;

use super::foreign;
use crate::cgroup::mount::{ShownGroups, ShownLimit, create_directories};
use crate::linux::namespace::{
    create, enter_existing, enter_mount_namespace, enter_user_namespace,
};
use crate::linux::path::{PRIVATE, READ_ONLY, descriptor_path, failed, open_path};
use crate::protocol::paths::{GROUPS, HOST, SLOT};
use crate::protocol::settings::SlotSettings;

/// The new root directory is assembled here, because programs do not see the machine's `/tmp`
/// anyway.
const NEW_ROOT: &str = "/tmp";

/// Creates the namespaces of a sandbox. The next child of this process is their process 1.
pub(crate) fn create_namespaces(settings: &SlotSettings) -> io::Result<()> {
    match &settings.namespaces {
        Some(namespaces) => enter_existing(namespaces)?,
        None if settings.level == SandboxLevel::User => enter_user_namespace()?,
        None => {}
    }

    enter_mount_namespace()?;
    create(CloneFlags::CLONE_NEWPID | CloneFlags::CLONE_NEWIPC)?;
    if settings.is_foreign {
        create(CloneFlags::CLONE_NEWNET)?;
        foreign::start_loopback()?;
    }
    Ok(())
}

/// Creates the new root directory and enters it. Returns the machine's root directory, and the file
/// with the memory limit.
pub(crate) fn make_root(
    slot: &Path,
    hidden: &[PathBuf],
    memory_directories: &[PathBuf],
    groups: &ShownGroups,
    is_foreign: bool,
) -> io::Result<(OwnedFd, Option<ShownLimit>)> {
    // Open the slot's directory now: it may be below `/tmp`, which is about to be covered.
    let slot = open_path(slot)?;

    let root = Path::new(NEW_ROOT);
    mount("zg", root, "tmpfs", PRIVATE, c"mode=755")
        .map_err(|error| failed("mount", NEW_ROOT, error))?;
    if is_foreign {
        foreign::show_system(root, memory_directories)?
    } else {
        show_machine(root)?
    }
    symlink("zg/tmp", root.join("tmp"))?;
    mount_private(root, memory_directories)?;
    if is_foreign {
        // This file lists the keys of the program's user id, which a real user of the machine may
        // share.
        cover(&root.join("proc/keys"))?;
    }
    hide_block_devices(root)?;
    let limit = show_groups(root, groups)?;

    fs::create_dir(root.join("zg"))?;
    let own = format!("{}/zg", descriptor_path(&slot));
    mount_bind_recursive(own, root.join("zg")).map_err(|error| failed("mount", SLOT, error))?;
    for path in hidden {
        cover(&root.join(path.strip_prefix("/").unwrap_or(path)))?;
    }

    fs::create_dir(root.join(".host"))?;
    chdir(root)?;
    pivot_root(".", ".host").map_err(|error| failed("enter", "the new root directory", error))?;
    chdir("/")?;
    let host = open_path(Path::new(HOST))?;
    cover_host()?;
    mount_remount("/", READ_ONLY, c"")?;
    Ok((host, limit))
}

/// Mounts the file systems that are private to each sandbox: processes, shared memory and
/// terminals.
fn mount_private(root: &Path, memory_directories: &[PathBuf]) -> io::Result<()> {
    fs::create_dir(root.join("proc"))?;
    mount(
        "proc",
        root.join("proc"),
        "proc",
        PRIVATE | MountFlags::NOEXEC,
        None,
    )
    .map_err(|error| failed("mount", "/proc", error))?;

    for directory in memory_directories {
        mount_in_memory(&root.join(directory.strip_prefix("/").expect("the path is absolute")))?;
    }
    // This directory would expose the machine's message queues.
    cover(&root.join("dev/mqueue"))?;

    if root.join("dev/pts").is_dir() {
        // Use private terminals, because the machine's terminals would expose other users' input.
        let options = c"newinstance,ptmxmode=0666,mode=0620";
        mount(
            "devpts",
            root.join("dev/pts"),
            "devpts",
            MountFlags::NOSUID | MountFlags::NOEXEC,
            options,
        )
        .map_err(|error| failed("mount", "/dev/pts", error))?;
    }
    Ok(())
}

/// Hides block devices: a program that runs as root could read the cluster's files from the raw
/// disk.
fn hide_block_devices(root: &Path) -> io::Result<()> {
    for directory in ["dev", "dev/mapper"] {
        for device in fs::read_dir(root.join(directory))
            .into_iter()
            .flatten()
            .flatten()
        {
            if device.file_type().is_ok_and(|kind| kind.is_block_device()) {
                cover(&device.path())?;
            }
        }
    }
    Ok(())
}

/// Replaces the machine's cgroups with the slot's own. Returns `None` if the machine has no cgroup
/// mount point.
fn show_groups(root: &Path, groups: &ShownGroups) -> io::Result<Option<ShownLimit>> {
    if !Path::new(GROUPS).is_dir() {
        return Ok(None);
    }

    let at = root.join(GROUPS.trim_start_matches('/'));
    create_directories(&at)
        .and_then(|()| groups.show_in_sandbox(&at))
        .map(Some)
        .map_err(|error| io::Error::other(format!("cannot mount {GROUPS}: {error}")))
}

/// Hides the machine's root directory. Its mounts stay listed in `/proc/self/mountinfo`, where Java
/// looks for cgroups, so a symlink redirects their paths to the sandbox's cgroups.
fn cover_host() -> io::Result<()> {
    mount("zg", HOST, "tmpfs", PRIVATE, c"size=4k,mode=755")
        .map_err(|error| failed("hide", HOST, error))?;
    symlink("/sys", Path::new(HOST).join("sys"))?;
    Ok(mount_remount(HOST, MountFlags::RDONLY | PRIVATE, c"")?)
}

/// Makes the directories of the machine appear in the new root directory, except those that are
/// private to a sandbox.
fn show_machine(root: &Path) -> io::Result<()> {
    show_directory(Path::new("/"), root, &["proc", "tmp", "var", "zg"])?;
    if fs::symlink_metadata("/var").is_ok_and(|var| var.is_dir()) {
        fs::create_dir(root.join("var"))?;
        show_directory(Path::new("/var"), root, &["tmp"])?;
        symlink("/zg/tmp", root.join("var/tmp"))?;
    }
    Ok(())
}

/// Makes the entries of a directory of the machine appear in the new root directory.
fn show_directory(directory: &Path, root: &Path, skipped: &[&str]) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if skipped.iter().any(|name| entry.file_name() == *name) {
            continue;
        }

        let from = entry.path();
        let kind = entry.file_type()?;
        let to = root.join(from.strip_prefix("/").expect("the path is absolute"));
        if kind.is_symlink() {
            symlink(fs::read_link(&from)?, &to)?;
            continue;
        }
        if kind.is_dir() {
            fs::create_dir(&to)?
        } else {
            fs::write(&to, "")?
        }

        if let Err(error) = mount_bind_recursive(&from, &to) {
            // For example, a file server does not respond. Programs that do not need it can still
            // run.
            eprintln!(
                "zg-worker slot: cannot show {} in the sandbox: {error}",
                from.display()
            );
        }
    }
    Ok(())
}

/// Hides a file, or the contents of a directory. Does nothing if the path does not exist.
pub(crate) fn cover(path: &Path) -> io::Result<()> {
    let covered = match fs::metadata(path) {
        Ok(file) if file.is_dir() => mount(
            "zg",
            path,
            "tmpfs",
            PRIVATE | MountFlags::RDONLY,
            c"size=4k,mode=755",
        )
        .map_err(io::Error::from),
        Ok(_) => mount_bind_recursive("/dev/null", path).map_err(io::Error::from),
        Err(_) => return Ok(()),
    };
    covered.map_err(|error| io::Error::other(format!("cannot hide {}: {error}", path.display())))
}

pub(crate) fn mount_in_memory(at: &Path) -> io::Result<()> {
    mount("zg", at, "tmpfs", PRIVATE, c"mode=1777")
        .map_err(|error| failed("mount", at.display(), error))
}
