//! Starts a run whose files are live.
//!
//! Such a run has a mount namespace of its own. So the slot process and the packer never wait for
//! the file server, and the mounts end with the run. Two more processes belong to it:
//!
//! - The *helper* serves the FUSE mount, with the rights of the job's user. If it ends, the run is
//!   killed. The slot process keeps the FUSE device open until then, so no operation fails before.
//! - The *mounter* waits until the program asks for the live files, mounts them, and exits. Until
//!   then, the program sees the snapshot.

use std::io;
use std::os::fd::{AsFd, OwnedFd, RawFd};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::thread;

use libc::pid_t;
use nix::sched::CloneFlags;
use rustix::fs::{Mode, OFlags};
use rustix::process::{chroot, fchdir};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use super::SlotProcess;
use super::spawn::in_slot;
use crate::backend;
use crate::linux::namespace::create;
use crate::linux::path::open_path;
use crate::linux::syscall::fork;
use crate::protocol::StartError;
use crate::protocol::paths::{SLOT, WORKER_EXECUTABLE};
use crate::protocol::start::{LiveOrder, StartProgram};
use crate::rootfs::input::InputDirectory;
use crate::rootfs::live::{LiveMount, mount_on_request};

/// The program's socket to the mounter. It writes one byte, and then reads to the end: one NUL byte
/// once the files are mounted, or else the reason of the failure.
pub const ATTACH_DESCRIPTOR: RawFd = 3;

/// The helper's descriptors. Those that a run lacks are `/dev/null`.
///
/// 1. The FUSE device.
/// 2. The directory `/zg`, without the live files.
/// 3. The upper layer of its overlay.
/// 4. The lower layer.
/// 5. The socket of `LiveOrder::has_stream`.
pub const HELPER_DESCRIPTORS: [RawFd; 5] = [3, 4, 5, 6, 7];

pub(super) struct LiveRun {
    /// `None` once the helper has ended.
    pub helper: Option<pid_t>,
    namespace: OwnedFd,
    /// The root directory in that namespace.
    root: OwnedFd,
    _device: OwnedFd,
}

impl LiveRun {
    /// Calls `launch` in the run's mount namespace. It must not touch the live files.
    pub(super) fn inside(
        &self,
        launch: impl FnOnce() -> Result<pid_t, StartError> + Send,
    ) -> Result<pid_t, StartError> {
        on_new_thread(|| {
            self.enter().map_err(in_slot)?;
            launch()
        })
    }

    fn enter(&self) -> io::Result<()> {
        create(CloneFlags::CLONE_FS)?;
        let kind = Some(LinkNameSpaceType::Mount);
        move_into_link_name_space(self.namespace.as_fd(), kind)?;
        fchdir(&self.root)?;
        Ok(chroot(".")?)
    }
}

impl SlotProcess {
    /// Starts the helper, the mounter and the program, and returns the id of the program. After an
    /// error, the caller must kill the first two.
    pub(super) fn launch_live(
        &self,
        start: &StartProgram,
        order: &LiveOrder,
        files: &[OwnedFd; 3],
        stream: Option<OwnedFd>,
    ) -> Result<(pid_t, LiveRun), StartError> {
        let mount = LiveMount::create(start.user.as_ref()).map_err(in_slot)?;
        let of_helper = self.helper_descriptors(start, &mount, stream);
        let of_helper = of_helper.map_err(in_slot)?;
        let helper_streams = self.helper_streams(files).map_err(in_slot)?;
        let helper = StartProgram {
            program: WORKER_EXECUTABLE.into(),
            arguments: order.helper.clone(),
            variables: order.variables.clone(),
            directory: "/".into(),
            user: start.user.clone(),
            ..StartProgram::default()
        };

        on_new_thread(|| {
            let (namespace, root) = create_namespace().map_err(in_slot)?;
            let helper = self.launch_as_user(&helper, &helper_streams, &of_helper)?;

            let (of_program, of_mounter) = UnixStream::pair().map_err(in_slot)?;
            let user = start.user.as_ref();
            fork(|| mount_on_request(&mount.root, &order.points, user, &of_mounter))
                .map_err(|errno| in_slot(errno.into()))?;

            let main = self.launch_as_user(start, files, &[of_program.into()])?;
            let live = LiveRun {
                helper: Some(helper),
                namespace,
                root,
                _device: mount.device,
            };
            Ok((main, live))
        })
    }

    /// The helper shares only standard error with the program.
    fn helper_streams(&self, files: &[OwnedFd; 3]) -> io::Result<[OwnedFd; 3]> {
        let error = &files[2];
        Ok([
            self.null.try_clone()?,
            error.try_clone()?,
            error.try_clone()?,
        ])
    }

    /// See `HELPER_DESCRIPTORS`.
    fn helper_descriptors(
        &self,
        start: &StartProgram,
        mount: &LiveMount,
        stream: Option<OwnedFd>,
    ) -> io::Result<Vec<OwnedFd>> {
        let mut files = vec![mount.device.try_clone()?, open_path(Path::new(SLOT))?];
        if let Some(layering) = backend::of(&start.files.inputs).layering() {
            for path in [
                self.sandbox.slot_path("zg"),
                self.sandbox.host_path(layering.inputs),
            ] {
                let layer = InputDirectory::open(&path)?.detach()?;
                files.push(layer.open_below(Path::new("."), OFlags::PATH | OFlags::DIRECTORY)?);
            }
        }
        while files.len() < HELPER_DESCRIPTORS.len() - 1 {
            files.push(self.null.try_clone()?);
        }
        files.push(stream.map_or_else(|| self.null.try_clone(), Ok)?);
        Ok(files)
    }

    pub(super) fn has_lost_live_files(&self) -> bool {
        let live = self.running.as_ref().and_then(|it| it.live.as_ref());
        live.is_some_and(|live| live.helper.is_none())
    }
}

/// Moves this thread into a copy of its mount namespace. Returns that, and its root directory.
fn create_namespace() -> io::Result<(OwnedFd, OwnedFd)> {
    create(CloneFlags::CLONE_NEWNS)?;
    let flags = OFlags::RDONLY | OFlags::CLOEXEC;
    let namespace = rustix::fs::open("/proc/thread-self/ns/mnt", flags, Mode::empty())?;
    Ok((namespace, open_path(Path::new("/"))?))
}

/// A mount namespace belongs to a thread, so the main thread stays in its own.
fn on_new_thread<T: Send>(
    work: impl FnOnce() -> Result<T, StartError> + Send,
) -> Result<T, StartError> {
    thread::scope(|scope| {
        let thread = thread::Builder::new().spawn_scoped(scope, work);
        let outcome = thread.map_err(in_slot)?.join();
        outcome.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}
