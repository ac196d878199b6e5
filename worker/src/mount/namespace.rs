//! The mount of a worker that is not root.
//!
//! Such a worker may mount only in a user namespace, but it does not enter one: its programs with
//! `--no-sandbox` could not use setuid programs there. A helper process (`zg-worker mount`) creates
//! the namespaces, mounts, and passes the descriptors to the worker. Sandboxes are made inside
//! these namespaces.
//!
//! On the host, the mount's path is a symlink to the worker's descriptor of the mount's root. So
//! the path works everywhere, and nothing stays mounted if the worker is killed.

use std::ffi::CString;
use std::fs::{self, File};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::{DirBuilderExt, symlink};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use node::remove::remove_tree;
use rustix::fs::{Mode, OFlags};
use rustix::mount::{MountFlags, mount};
use rustix::process::{getgid, getuid};
use sandbox::namespace::{enter_mount_namespace, enter_user_namespace};
use sandbox::{NamespaceFiles, descriptors};

use super::mount_table::MountKind;
use crate::host::{FUSE_DEVICE, subprocess};

const PRIVATE: MountFlags = MountFlags::NOSUID.union(MountFlags::NODEV);

/// Number of descriptors that the helper passes: the device and the root of each mount, and then
/// the two namespaces.
const FILES: usize = 6;

/// Keeps a mount and its namespaces alive.
pub(super) struct MountNamespace {
    path: PathBuf,
    _roots: [OwnedFd; 2],
    user: OwnedFd,
    mount: OwnedFd,
}

impl MountNamespace {
    /// Mounts in new namespaces. Also returns the device of each of `MountKind::ALL`, from which
    /// requests are read.
    pub(super) fn create(path: &Path, source: &str) -> io::Result<(Self, [OwnedFd; 2])> {
        let mut builder = fs::DirBuilder::new();
        builder.recursive(true).mode(0o700).create(parent(path))?;

        let (socket, other) = UnixStream::pair()?;
        let mut command = subprocess::command("mount");
        subprocess::run(command.arg(path).arg(source).stdin(OwnedFd::from(other)))?;
        let [device, root, quiet_device, quiet_root, user, mount] = receive(&socket)?;

        let roots = [root, quiet_root];
        for (root, kind) in roots.iter().zip(MountKind::ALL) {
            remove_tree(&kind.path(path))?;
            symlink(public_path(root), kind.path(path))?;
        }
        let namespace = Self {
            path: path.to_owned(),
            _roots: roots,
            user,
            mount,
        };
        Ok((namespace, [device, quiet_device]))
    }

    pub(super) fn files(&self) -> NamespaceFiles {
        NamespaceFiles {
            user: public_path(&self.user),
            mount: public_path(&self.mount),
        }
    }
}

impl Drop for MountNamespace {
    fn drop(&mut self) {
        // If a symlink cannot be removed, the next mount replaces it.
        for kind in MountKind::ALL {
            let _ = fs::remove_file(kind.path(&self.path));
        }
    }
}

/// Returns the path at which other processes of this user reach a descriptor of this process.
fn public_path(file: &OwnedFd) -> PathBuf {
    format!("/proc/{}/fd/{}", std::process::id(), file.as_raw_fd()).into()
}

fn parent(path: &Path) -> &Path {
    path.parent().expect("a mount has a directory of its own")
}

fn receive(socket: &UnixStream) -> io::Result<[OwnedFd; FILES]> {
    let mut files = Vec::new();
    descriptors::receive(socket, &mut [0], &mut files)?;
    files
        .try_into()
        .map_err(|_| io::Error::other("the descriptors of the mount have not arrived"))
}

/// The helper process: mounts at `path` in new namespaces, and sends the descriptors to the socket
/// on its standard input.
pub fn mount_and_send(path: &Path, source: &str) -> io::Result<()> {
    enter_user_namespace()?;
    enter_mount_namespace()?;

    // This hides the host's symlinks, which have the same paths as the mount points.
    mount("zg", parent(path), "tmpfs", PRIVATE, c"mode=700")?;

    let mut files = Vec::new();
    for kind in MountKind::ALL {
        files.extend(mount_at(&kind.path(path), source)?);
    }
    for namespace in ["/proc/self/ns/user", "/proc/self/ns/mnt"] {
        files.push(File::open(namespace)?.into());
    }

    descriptors::send(io::stdin(), &[0], &files)
}

/// Returns the device and the root of a new mount.
fn mount_at(path: &Path, source: &str) -> io::Result<[OwnedFd; 2]> {
    // The kernel requires the device to be opened in the namespace of the mount.
    let device = File::options().read(true).write(true).open(FUSE_DEVICE);
    let device =
        device.map_err(|error| io::Error::other(format!("cannot open {FUSE_DEVICE}: {error}")))?;
    fs::create_dir(path)?;

    // `allow_other` would admit only the processes inside the namespace. Without it, all processes
    // of this user are admitted.
    let options = format!(
        "fd={},rootmode=40000,user_id={},group_id={},default_permissions",
        device.as_raw_fd(),
        getuid().as_raw(),
        getgid().as_raw(),
    );
    let options = CString::new(options).expect("it has no NUL");
    let flags = PRIVATE | MountFlags::RDONLY | MountFlags::NOATIME;
    mount(source, path, "fuse.zg", flags, options.as_c_str())?;

    // No thread serves requests yet, and opening with `O_PATH` sends none.
    let root = rustix::fs::open(path, OFlags::PATH, Mode::empty())?;
    Ok([device.into(), root])
}
