//! The sandbox for jobs of accounts other than the worker's owner.
//!
//! An ordinary sandbox exposes the machine's files and hides the cluster's. This one exposes only
//! the paths listed here: the system's programs, a minimal `/etc`, and harmless devices. Its
//! network has only a private loopback interface. Only root can build it, because its programs need
//! their own user ids.

use std::fs;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::symlink;
use std::path::Path;

use node::file_systems::read_mounts;
use rustix::fs::{StatVfsMountFlags, statvfs};
use rustix::mount::{MountFlags, mount_bind_recursive, mount_remount};
use rustix::net::{AddressFamily, SocketFlags, SocketType, socket_with};

use crate::linux::path::READ_ONLY;

/// The system's program directories, and the files that programs need to find each other.
const SYSTEM: &[&str] = &[
    "usr",
    "bin",
    "sbin",
    "lib",
    "lib32",
    "lib64",
    "libx32",
    "etc/alternatives",
    "etc/ld.so.cache",
    "etc/localtime",
    "etc/os-release",
];
const DEVICES: &[&str] = &["null", "zero", "full", "random", "urandom", "tty"];
const LINKS: &[(&str, &str)] = &[
    ("dev/fd", "/proc/self/fd"),
    ("dev/stdin", "/proc/self/fd/0"),
    ("dev/stdout", "/proc/self/fd/1"),
    ("dev/stderr", "/proc/self/fd/2"),
    ("dev/ptmx", "pts/ptmx"),
    ("var/tmp", "/zg/tmp"),
];

/// Fills the new root directory, except for `/proc`, `/tmp` and `/zg`.
pub(crate) fn show_system(root: &Path, memory_directories: &[impl AsRef<Path>]) -> io::Result<()> {
    for directory in ["etc", "dev/pts", "var"] {
        fs::create_dir_all(root.join(directory))?;
    }
    for directory in memory_directories {
        fs::create_dir_all(
            root.join(
                directory
                    .as_ref()
                    .strip_prefix("/")
                    .expect("the path is absolute"),
            ),
        )?;
    }

    for path in SYSTEM {
        show(Path::new(path), root)?;
    }
    protect_mounts(root)?;

    // The slot denies access to GPUs that are not allocated to the job.
    let names = fs::read_dir("/dev")?
        .flatten()
        .map(|entry| entry.file_name().to_string_lossy().into_owned());
    for device in
        names.filter(|name| DEVICES.contains(&name.as_str()) || name.starts_with("nvidia"))
    {
        show(&Path::new("dev").join(device), root)?;
    }
    for (path, target) in LINKS {
        symlink(target, root.join(path))?;
    }

    // Each run adds its user.
    fs::write(root.join("etc/passwd"), "root:x:0:0::/:/bin/sh\n")?;
    fs::write(root.join("etc/group"), "root:x:0:\n")?;
    fs::write(
        root.join("etc/hosts"),
        "127.0.0.1 localhost\n::1 localhost\n",
    )
}

/// Makes a path of the machine appear in the new root directory, if it exists.
fn show(path: &Path, root: &Path) -> io::Result<()> {
    let from = Path::new("/").join(path);
    let to = root.join(path);
    let Ok(metadata) = fs::symlink_metadata(&from) else {
        return Ok(());
    };

    if metadata.is_symlink() {
        return symlink(fs::read_link(&from)?, &to);
    }
    if metadata.is_dir() {
        fs::create_dir(&to)?
    } else {
        fs::write(&to, "")?
    }
    Ok(mount_bind_recursive(&from, &to)?)
}

/// Makes all mounts below the new root directory read-only, in case one contains a world-writable
/// directory.
fn protect_mounts(root: &Path) -> io::Result<()> {
    for point in read_mounts()?.into_iter().map(|mount| mount.point) {
        let is_shown = SYSTEM.iter().any(|path| point.starts_with(root.join(path)));
        // A mount that is hidden below another one is listed too.
        let Some(mount) = is_shown.then(|| statvfs(&*point).ok()).flatten() else {
            continue;
        };

        // The remount would otherwise clear this flag.
        let inherited = if mount.f_flag.contains(StatVfsMountFlags::NOEXEC) {
            MountFlags::NOEXEC
        } else {
            MountFlags::empty()
        };
        mount_remount(&*point, READ_ONLY | inherited, c"")?;
    }
    Ok(())
}

/// Switches on the loopback interface of a new network namespace.
pub(crate) fn start_loopback() -> io::Result<()> {
    let socket = socket_with(
        AddressFamily::INET,
        SocketType::DGRAM,
        SocketFlags::CLOEXEC,
        None,
    )?;

    // SAFETY: a zeroed `ifreq` is valid, and it outlives the call.
    unsafe {
        let mut request: libc::ifreq = std::mem::zeroed();
        request.ifr_name[..2].copy_from_slice(&[b'l' as libc::c_char, b'o' as libc::c_char]);
        request.ifr_ifru.ifru_flags = libc::IFF_UP as libc::c_short;
        if libc::ioctl(socket.as_raw_fd(), libc::SIOCSIFFLAGS as _, &request) < 0 {
            return Err(io::Error::last_os_error());
        }
    }
    Ok(())
}
