//! Keeps the file system mounted, and runs its watchdog.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Write};
use std::os::fd::OwnedFd;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Stdio};
use std::sync::Arc;
use std::time::Duration;

use node::channel::{Receiver, RecvTimeoutError};
use parking_lot::Mutex;
use rustix::process::geteuid;
use sandbox::NamespaceFiles;
use wire::{FileId, JobId, NodeId};

use super::files::FileServer;
use super::mount_table::{self, MountKind, remove_directories, unmount_all};
use super::namespace::MountNamespace;
use super::session::{FuseConnection, Fuser, NameInvalidator};
use crate::host::subprocess;

/// Kernel readahead for sequential reads, in KiB: the size of the kernel's largest request.
const READ_AHEAD_KIB: u32 = 1024;
/// Interval of heartbeats to the watchdog.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// Number of heartbeats that the fetcher thread may leave unanswered before the worker counts as
/// stopped.
const HEARTBEATS_MISSED_MAX: u64 = 3;
/// Maximum number of times that mounting is retried if the mount point was just removed.
const TRIES_MAX: u32 = 8;

#[derive(Clone, Debug)]
pub struct MountSettings {
    pub node: NodeId,
    /// Distinguishes the mount of this boot from earlier ones.
    pub boot: u64,
    /// Parent directory of the mounts of all workers.
    pub dir: PathBuf,
    /// Modification time of inputs, in seconds since 1970.
    pub mtime_s: i64,
    /// Time limit of a read.
    pub read_timeout: Duration,
    /// Locked while a process is started; see `SlotPool`.
    pub gate: Arc<Mutex<()>>,
}

impl MountSettings {
    pub fn path(&self) -> PathBuf {
        self.dir.join(self.node.to_string()).join("fs")
    }
}

/// The reason why the file system could not be mounted.
#[derive(Debug, thiserror::Error)]
pub enum MountError {
    #[error("{path}: {source}", path = path.display())]
    Directory { path: PathBuf, source: io::Error },
    #[error("cannot unmount an earlier mount: {0}")]
    Stale(io::Error),
    #[error("cannot mount: {0}")]
    Mount(io::Error),
    #[error(transparent)]
    Namespace(io::Error),
    #[error("cannot start the watchdog: {0}")]
    Watchdog(io::Error),
    #[error("cannot start the threads: {0}")]
    Thread(io::Error),
}

/// The connection of the current mount.
pub(super) struct CurrentMount {
    /// The number of this mount, counted from 1.
    pub(super) number: u64,
    /// The FUSE device descriptors. `poll` reports an error on one once the kernel has closed its
    /// connection.
    pub(super) devices: Vec<OwnedFd>,
    pub(super) namespaces: Option<NamespaceFiles>,
    names: NameInvalidator,
}

/// One connection for each of `MountKind::ALL`.
type Connections = Vec<FuseConnection>;

/// Where a file system is mounted, which determines how it is removed if the worker dies.
enum Place {
    Machine(Watchdog),
    Namespace(MountNamespace),
}

/// Makes the kernel forget the name of a job.
pub(super) fn invalidate_job(current: &Mutex<Option<CurrentMount>>, job: JobId) {
    // Cloned, because the call may wait for the kernel and the main loop needs the lock.
    let names = current.lock().as_ref().map(|mount| mount.names.clone());
    if let Some(names) = names {
        names.forget_job(job);
    }
}

/// A job that was removed from the mount, with its input files.
pub(super) struct Withdrawn {
    pub(super) job: JobId,
    pub(super) files: BTreeSet<FileId>,
}

/// The thread that keeps the file system mounted.
pub(super) struct Keeper {
    settings: MountSettings,
    server: Arc<FileServer<Fuser>>,
    current: Arc<Mutex<Option<CurrentMount>>>,
    /// Number of mounts so far.
    mounts: u64,
    mounted: Option<(Connections, Place)>,
}

impl Keeper {
    pub(super) fn mount(
        settings: MountSettings,
        server: Arc<FileServer<Fuser>>,
        current: Arc<Mutex<Option<CurrentMount>>>,
    ) -> Result<Self, MountError> {
        let mut keeper = Self {
            settings,
            server,
            current,
            mounts: 0,
            mounted: None,
        };
        keeper.mount_and_watch()?;
        Ok(keeper)
    }

    fn mount_and_watch(&mut self) -> Result<(), MountError> {
        let (connections, place) = if geteuid().is_root() {
            self.mount_on_machine()?
        } else {
            self.mount_in_namespace()?
        };
        let namespaces = match &place {
            Place::Machine(_) => None,
            Place::Namespace(namespace) => Some(namespace.files()),
        };

        self.mounts += 1;
        // If the descriptor cannot be cloned, the mount cannot be monitored, so it is reported as
        // absent.
        let devices: io::Result<_> = connections.iter().map(FuseConnection::device).collect();
        *self.current.lock() = devices.ok().map(|devices| CurrentMount {
            number: self.mounts,
            devices,
            namespaces,
            names: connections[0].name_invalidator(),
        });
        self.mounted = Some((connections, place));
        Ok(())
    }

    fn mount_in_namespace(&self) -> Result<(Connections, Place), MountError> {
        let source = mount_table::source(self.settings.node, self.settings.boot);
        let (namespace, devices) = {
            let _gate = self.settings.gate.lock();
            MountNamespace::create(&self.settings.path(), &source).map_err(MountError::Namespace)?
        };

        let mut connections = Vec::new();
        for (device, kind) in devices.into_iter().zip(MountKind::ALL) {
            let connection = FuseConnection::of_device(device, &self.server, kind);
            connections.push(connection.map_err(MountError::Mount)?);
        }
        Ok((connections, Place::Namespace(namespace)))
    }

    fn mount_on_machine(&self) -> Result<(Connections, Place), MountError> {
        let node = self.settings.node;
        for path in mount_table::unmount_earlier(node).map_err(MountError::Stale)? {
            tracing::warn!(path = %path.display(), "unmounted an earlier mount");
        }

        let path = self.settings.path();
        let source = mount_table::source(node, self.settings.boot);
        let mut connections = Vec::new();
        let mut start = || {
            for kind in MountKind::ALL {
                connections.push(self.connect(&kind.path(&path), &source, kind)?);
            }
            self.start_watchdog().map_err(MountError::Watchdog)
        };

        match start() {
            Ok(watchdog) => {
                set_readahead(&source);
                Ok((connections, Place::Machine(watchdog)))
            }
            Err(error) => {
                self.unmount_from_machine(connections);
                remove_directories(&path);
                Err(error)
            }
        }
    }

    fn connect(
        &self,
        path: &Path,
        source: &str,
        kind: MountKind,
    ) -> Result<FuseConnection, MountError> {
        let mut tries = 0;
        loop {
            let made = fs::DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(path);
            made.map_err(|source| MountError::Directory {
                path: path.to_owned(),
                source,
            })?;
            match FuseConnection::open(path, source, &self.server, kind) {
                Ok(connection) => return Ok(connection),
                // The watchdog of an earlier process may just have removed the directory.
                Err(error)
                    if error.kind() == io::ErrorKind::NotFound
                        && path.parent().is_some_and(|it| !it.exists())
                        && tries < TRIES_MAX =>
                {
                    tries += 1
                }
                Err(error) => return Err(MountError::Mount(error)),
            }
        }
    }

    pub(super) fn run(mut self, withdrawn: &Receiver<Withdrawn>) {
        loop {
            match withdrawn.recv_timeout(HEARTBEAT_INTERVAL) {
                Ok(Withdrawn { job, files }) => {
                    invalidate_job(&self.current, job);
                    self.server.forget(&files);
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => break,
            }

            if self
                .mounted
                .as_ref()
                .is_some_and(|(connections, _)| connections.iter().any(FuseConnection::has_ended))
            {
                tracing::error!("the file system was unmounted by another process: mounting again");
                self.unmount();
            }

            match &mut self.mounted {
                Some((_, Place::Namespace(_))) => {}
                Some((_, Place::Machine(watchdog))) => {
                    // If the fetcher thread is stuck, programs hang as if the worker were stopped.
                    // Withhold the heartbeat, so that the watchdog unmounts.
                    let is_stuck = self.server.fetcher().send_heartbeat() >= HEARTBEATS_MISSED_MAX;
                    if !is_stuck && !watchdog.send_heartbeat() {
                        tracing::error!("the watchdog of the mount has exited: starting another");
                        match self.start_watchdog() {
                            Ok(started) => {
                                self.mounted.as_mut().expect("it is mounted").1 =
                                    Place::Machine(started);
                            }
                            Err(error) => {
                                tracing::error!(%error, "cannot start the watchdog of the mount")
                            }
                        }
                    }
                }
                None => {
                    // The loss of the mount was logged as an error above, so failed retries are
                    // only debug messages.
                    if let Err(error) = self.mount_and_watch() {
                        tracing::debug!(%error, "cannot mount yet");
                    }
                }
            }
        }
        self.unmount();
    }

    fn start_watchdog(&self) -> io::Result<Watchdog> {
        let _gate = self.settings.gate.lock();
        Watchdog::start(
            &self.settings.path(),
            &mount_table::source(self.settings.node, self.settings.boot),
        )
    }

    fn unmount(&mut self) {
        *self.current.lock() = None;
        // A mount in namespaces ends when the last sandbox in them does.
        let Some((connections, Place::Machine(watchdog))) = self.mounted.take() else {
            return;
        };

        self.unmount_from_machine(connections);
        drop(watchdog);
        remove_directories(&self.settings.path());
    }

    fn unmount_from_machine(&self, connections: Connections) {
        let source = mount_table::source(self.settings.node, self.settings.boot);
        unmount_all(&self.settings.path(), &source);

        for connection in connections {
            if let Err(error) = connection.join() {
                tracing::debug!(%error, "the connection of the mount was closed");
            }
        }
    }
}

/// Sets the kernel's readahead for the input mount only. Programs use only a few pages of the
/// libraries in the quiet mount.
fn set_readahead(source: &str) {
    let set = mount_table::find(source).and_then(|mounts| match mounts.last() {
        Some(mount) => {
            let path = format!("/sys/class/bdi/0:{}/read_ahead_kb", mount.connection);
            fs::write(path, READ_AHEAD_KIB.to_string())
        }
        None => Err(io::ErrorKind::NotFound.into()),
    });
    if let Err(error) = set {
        tracing::info!(%error, "cannot increase the kernel's readahead for inputs");
    }
}

/// The watchdog process. Dropping it kills the process.
struct Watchdog {
    child: Child,
    heartbeats: ChildStdin,
}

impl Watchdog {
    fn start(path: &Path, source: &str) -> io::Result<Self> {
        let mut child = subprocess::command("watch")
            .arg(path)
            .arg(source)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::inherit())
            .spawn()?;
        let heartbeats = child.stdin.take().expect("it is piped");
        rustix::io::ioctl_fionbio(&heartbeats, true)?;
        Ok(Self { child, heartbeats })
    }

    /// Sends a heartbeat. Returns false if the watchdog has exited.
    fn send_heartbeat(&mut self) -> bool {
        match self.heartbeats.write_all(b".") {
            Ok(()) => true,
            // The watchdog is suspended. It reads the queued heartbeats when it resumes.
            Err(error) => error.kind() == io::ErrorKind::WouldBlock,
        }
    }
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        // Nothing is mounted any more, so the watchdog is no longer needed.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
