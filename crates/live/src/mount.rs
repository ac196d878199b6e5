//! The FUSE mount: answers the kernel's requests by asking a file server.
//!
//! Only the names of directories are cached by time. Any other name is looked up each time, and the
//! cached content of a file is checked when it is opened. So an open sees all that was closed before
//! it. A file that is open for reading sees later writes after `ATTRIBUTES_TIME`, or after a lock.
//!
//! The paths that are not shared (`mount/routes.rs`) go to a file server in this process.

mod attributes;
mod directories;
mod files;
mod fuse;
mod handle;
mod locks;
mod nodes;
pub(crate) mod routes;
mod slowness;

use std::collections::HashMap;
use std::fs::File;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use rustix::fs::FileType;
use rustix::io::Errno;
use zerocopy::IntoBytes;

use crate::connection::Backend;
use crate::message::{Bytes, DirectoryEntry, Reply, Request};
use crate::pool;
use crate::server::FileServer;
use crate::server::policy::Unrestricted;
use fuse::{Arguments, Device, InHeader, InitOut, opcode};
use handle::Handle;
use nodes::Nodes;
use routes::{Layout, Route, Routes};
use slowness::Slowness;

/// Maximum number of requests in progress. Each wait for a lock is one.
const THREADS_MAX: usize = 1_024;

/// The pause between two tries of a request that has to wait doubles within these limits.
const PAUSE_MIN: Duration = Duration::from_micros(500);
const PAUSE_MAX: Duration = Duration::from_millis(50);

/// Where a mount gets its files.
pub struct MountSources {
    pub server: Arc<dyn Backend>,
    /// The directory with the run's own files.
    pub own: OwnedFd,
    /// The directory with the job's unchanged snapshot. See `Origin::Snapshot`.
    pub snapshot: OwnedFd,
}

pub struct Mount {
    device: Device,
    layout: Layout,
    server: Arc<dyn Backend>,
    own: Arc<dyn Backend>,
    snapshot: OwnedFd,

    routes: Mutex<Routes>,
    nodes: Mutex<Nodes>,
    last_handle: AtomicU64,
    files: Mutex<HashMap<u64, Arc<Handle>>>,
    /// The entries of each open directory, as of its last read from the start.
    listings: Mutex<HashMap<u64, Vec<DirectoryEntry>>>,

    /// The requests in progress, each with a flag that is true once its caller has got a signal.
    pending: Mutex<HashMap<u64, bool>>,
    /// True if the server may not have received the `Close` of a claimed file yet.
    has_unconfirmed_close: AtomicBool,
    slowness: Mutex<Slowness>,
}

/// An entry on the server that has it.
struct Place<'a> {
    backend: &'a Arc<dyn Backend>,
    route: Route,
    path: Bytes,
}

impl Mount {
    /// `device` is the open `/dev/fuse` of the mount.
    pub fn new(device: OwnedFd, layout: Layout, sources: MountSources) -> Self {
        let own = FileServer::new(sources.own).session(Arc::new(Unrestricted));
        Self {
            device: Device(File::from(device)),
            routes: Mutex::new(Routes::new(&layout)),
            layout,
            server: sources.server,
            own: Arc::new(own),
            snapshot: sources.snapshot,
            nodes: Mutex::new(Nodes::new()),
            last_handle: AtomicU64::new(0),
            files: Mutex::default(),
            listings: Mutex::default(),
            pending: Mutex::default(),
            has_unconfirmed_close: AtomicBool::new(false),
            slowness: Mutex::default(),
        }
    }

    /// Answers requests until the file system is unmounted. This process must not use the mount.
    pub fn serve(&self) {
        let mut buffer = vec![0; Device::BUFFER_SIZE];
        let requests = std::iter::from_fn(|| {
            loop {
                let (header, arguments) = self.device.receive(&mut buffer)?;
                if self.answer_in_order(&header, Arguments(&arguments)) == Ok(false) {
                    self.pending.lock().insert(header.unique, false);
                    return Some((header, arguments));
                }
            }
        });

        pool::serve(requests, THREADS_MAX, |(header, arguments)| {
            let reply = self.answer(&header, Arguments(&arguments));
            self.pending.lock().remove(&header.unique);
            self.device.reply(header.unique, reply);
        });
    }

    /// Handles a request that must take effect before the next one. Returns false for any other.
    fn answer_in_order(
        &self,
        header: &InHeader,
        mut arguments: Arguments<'_>,
    ) -> Result<bool, Errno> {
        match header.opcode {
            opcode::FORGET => self.nodes().forget(header.node, arguments.take()?),
            opcode::BATCH_FORGET => {
                let _count: [u32; 2] = arguments.take()?;
                let mut nodes = self.nodes();
                while let Ok([node, lookups]) = arguments.take::<[u64; 2]>() {
                    nodes.forget(node, lookups);
                }
            }
            opcode::INTERRUPT => {
                let mut pending = self.pending.lock();
                pending.entry(arguments.take()?).and_modify(|it| *it = true);
            }
            // `close` does not wait for this, and its caller may lock the file again at once.
            opcode::RELEASE => {
                self.release(arguments.take()?);
                self.device.reply(header.unique, Ok(Vec::new()));
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn answer(&self, header: &InHeader, mut arguments: Arguments<'_>) -> Result<Vec<u8>, Errno> {
        let InHeader { unique, node, .. } = *header;
        let arguments = &mut arguments;
        match header.opcode {
            opcode::INIT => Ok(InitOut::new().as_bytes().to_vec()),
            opcode::LOOKUP => self.look_up(node, arguments.name()?),
            opcode::GETATTR => self.stat(node),
            opcode::SETATTR => self.change(unique, node, &arguments.take()?),
            opcode::ACCESS => self.access(node, arguments.take()?),
            opcode::READLINK => self.read_link(node),
            opcode::STATFS => self.space(node),
            opcode::LISTXATTR => self.list_attributes(arguments.take()?),

            opcode::MKNOD => {
                let mode = arguments.take::<fuse::MknodIn>()?.mode;
                self.make(unique, node, arguments.name()?, mode)
            }
            opcode::MKDIR => {
                let mode = arguments.take::<fuse::MkdirIn>()?.mode;
                let mode = mode | FileType::Directory.as_raw_mode();
                self.make(unique, node, arguments.name()?, mode)
            }
            opcode::SYMLINK => self.symlink(unique, node, arguments.name()?, arguments.name()?),
            opcode::LINK => self.link(unique, arguments.take()?, node, arguments.name()?),
            opcode::UNLINK => self.remove(unique, node, arguments.name()?, false),
            opcode::RMDIR => self.remove(unique, node, arguments.name()?, true),
            opcode::RENAME => {
                let directory = arguments.take()?;
                let from = (node, arguments.name()?);
                self.rename(unique, from, (directory, arguments.name()?), 0)
            }
            opcode::RENAME2 => {
                let rename: fuse::Rename2In = arguments.take()?;
                let from = (node, arguments.name()?);
                let to = (rename.directory, arguments.name()?);
                self.rename(unique, from, to, rename.flags)
            }
            opcode::OPENDIR => self.open_directory(node),
            opcode::READDIR => self.read_directory(unique, node, &arguments.take()?),
            opcode::FSYNCDIR => self.sync_directory(node),
            opcode::RELEASEDIR => {
                self.listings.lock().remove(&arguments.take()?);
                Ok(Vec::new())
            }

            opcode::OPEN => self.open(unique, node, arguments.take()?),
            opcode::CREATE => self.create(unique, node, &arguments.take()?, arguments.name()?),
            opcode::READ => self.read(node, &arguments.take()?),
            opcode::WRITE => self.write(node, &arguments.take()?, arguments.0),
            opcode::FSYNC => self.sync(node, arguments.take()?),
            opcode::FLUSH => self.flush(node, &arguments.take()?),
            opcode::GETLK => self.test_lock(&arguments.take()?),
            opcode::SETLK => self.lock(unique, node, &arguments.take()?, false),
            opcode::SETLKW => self.lock(unique, node, &arguments.take()?, true),
            opcode::IOCTL => Err(Errno::NOTTY),
            _ => Err(Errno::NOSYS),
        }
    }

    fn nodes(&self) -> MutexGuard<'_, Nodes> {
        self.nodes.lock()
    }

    fn path(&self, node: u64) -> Result<PathBuf, Errno> {
        self.nodes().path(node)
    }

    fn next_handle(&self) -> u64 {
        self.last_handle.fetch_add(1, Ordering::Relaxed) + 1
    }

    fn place(&self, path: &Path) -> Place<'_> {
        let route = self.routes.lock().of(path);
        let served = path.strip_prefix(&self.layout.served).ok();
        let (backend, path) = match (route, served) {
            (Route::Live, Some(served)) => (&self.server, served.into()),
            (Route::Bytecode, _) => {
                let inner = Path::new(&self.layout.bytecode).join(path);
                (&self.own, inner.as_path().into())
            }
            _ => (&self.own, path.into()),
        };
        Place {
            backend,
            route,
            path,
        }
    }

    fn writable_place(&self, path: &Path) -> Result<Place<'_>, Errno> {
        let place = self.place(path);
        match place.route {
            Route::ReadOnly => Err(Errno::ROFS),
            Route::Live | Route::Private | Route::Bytecode => Ok(place),
        }
    }

    /// Performs a request that may have to wait for the user's consent.
    fn call(&self, unique: u64, backend: &dyn Backend, request: Request) -> Result<Reply, Errno> {
        self.repeat_while(Errno::INPROGRESS, unique, || backend.call(request.clone()))
    }

    /// Repeats `attempt` while it fails with `errno`, until the caller of request `unique` gets a
    /// signal. So the server never keeps a request waiting.
    fn repeat_while(
        &self,
        errno: Errno,
        unique: u64,
        attempt: impl Fn() -> Result<Reply, Errno>,
    ) -> Result<Reply, Errno> {
        let mut pause = PAUSE_MIN;
        loop {
            let outcome = attempt();
            if outcome.as_ref().err() != Some(&errno) {
                return outcome;
            }

            thread::sleep(pause);
            pause = PAUSE_MAX.min(pause * 2);
            if self.pending.lock().get(&unique) == Some(&true) {
                return Err(Errno::INTR);
            }
        }
    }
}
