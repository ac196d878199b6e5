//! The file server: performs the requests of mounts on the files below its root.
//!
//! Requests are untrusted. They cannot leave the root (`server/paths.rs`), and the owner's `Policy`
//! rules on each path before it is opened. Each mount has a session, whose open files and locks end
//! with it.

pub(crate) mod files;
mod locks;
mod names;
pub(crate) mod paths;
pub(crate) mod policy;

use std::collections::HashMap;
use std::fs::{File, Metadata};
use std::io::{BufReader, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use node::Clock;
use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use rustix::io::Errno;

use crate::connection::Backend;
use crate::message::{
    Attributes, REQUEST_SIZE_MAX, Reply, Request, encode_frame, read_frame, write_frame,
};
use crate::pool;
use files::OpenFile;
use locks::RecordLocks;
use paths::{PLACE, checked, errno_of};
use policy::{Access, Origin, Policy};

/// Maximum number of a session's requests that are performed at once.
const THREADS_MAX: usize = 32;

/// Seconds after which a file gets another time when it is changed again, on any file system.
const SETTLE_TIME_S: i64 = 3;

/// The device and the inode of a file.
type FileId = (u64, u64);

pub struct FileServer {
    root: OwnedFd,
    last_number: AtomicU64,
    /// The session of each handle that is open for writing, by file.
    writers: Mutex<HashMap<FileId, Vec<u64>>>,
    /// Held exclusively during a rename or a link, and shared by other changes of names.
    names: RwLock<()>,
}

/// The state of one mount on its server.
pub struct Session {
    server: Arc<FileServer>,
    policy: Arc<dyn Policy>,
    number: u64,
    /// Each request holds this lock.
    is_closed: RwLock<bool>,
    files: Mutex<HashMap<u64, Arc<OpenFile>>>,
    locks: Mutex<RecordLocks>,
}

impl FileServer {
    pub fn new(root: OwnedFd) -> Arc<Self> {
        Arc::new(Self {
            root,
            last_number: AtomicU64::new(0),
            writers: Mutex::default(),
            names: RwLock::default(),
        })
    }

    pub fn session(self: &Arc<Self>, policy: Arc<dyn Policy>) -> Session {
        Session {
            server: self.clone(),
            policy,
            number: self.next_number(),
            is_closed: RwLock::new(false),
            files: Mutex::default(),
            locks: Mutex::default(),
        }
    }

    fn next_number(&self) -> u64 {
        self.last_number.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Keeps renames and links out.
    fn share_names(&self) -> RwLockReadGuard<'_, ()> {
        self.names.read()
    }
}

impl Session {
    /// Performs the requests of a stream until it ends or has an invalid frame, and then closes the
    /// session.
    pub fn serve(&self, reader: impl Read + Send, writer: impl Write + Send) {
        let mut reader = BufReader::new(reader);
        let requests = std::iter::from_fn(move || {
            loop {
                match read_frame(&mut reader, REQUEST_SIZE_MAX).ok()? {
                    (_, Request::Close(handle)) => self.close_file(handle),
                    numbered => return Some(numbered),
                }
            }
        });

        let writer = Mutex::new(writer);
        pool::serve(requests, THREADS_MAX, |(number, request)| {
            let reply = self.call(request);
            // A mount must not pass an error on because its session has ended.
            if reply == Err(Errno::SHUTDOWN) {
                return;
            }
            let reply = reply.unwrap_or_else(|errno| Reply::Failed(errno.raw_os_error()));
            let frame = encode_frame(number, &reply);
            // If the stream has ended, the next read notices.
            let _ = write_frame(&mut *writer.lock(), &frame);
        });
        self.close();
    }

    /// Waits for the requests in progress, and releases all files and locks. No later request has
    /// any effect.
    pub fn close(&self) {
        let mut is_closed = self.is_closed.write();
        *is_closed = true;

        let handles = Vec::from_iter(self.files.lock().keys().copied());
        for handle in handles {
            self.close_file(handle);
        }
    }

    fn perform(&self, request: Request) -> Result<Reply, Errno> {
        match request {
            Request::Ping => {}
            Request::Stat(target) => return self.stat(&target),
            Request::Access { path, mask } => self.access(checked(&path)?, mask)?,
            Request::Change(change) => return self.change(&change),
            Request::ReadLink(path) => return self.read_link(checked(&path)?),
            Request::Make { path, mode } => return self.make(checked(&path)?, mode),
            Request::Symlink { path, target } => {
                return self.symlink(checked(&path)?, target.as_path());
            }
            Request::Link { from, to } => return self.link(checked(&from)?, checked(&to)?),
            Request::Rename {
                from,
                to,
                may_replace,
            } => self.rename(checked(&from)?, checked(&to)?, may_replace)?,
            Request::Remove { path, is_directory } => self.remove(checked(&path)?, is_directory)?,
            Request::List(path) => return self.list(checked(&path)?),
            Request::Open(open) => return self.open(&open).map(Reply::Opened),
            Request::Read {
                handle,
                offset,
                length,
            } => return self.read(handle, offset, length),
            Request::Write {
                handle,
                offset,
                bytes,
            } => return self.write(handle, offset, &bytes.0),
            Request::Sync(target) => self.sync(&target)?,
            Request::Close(handle) => self.close_file(handle),
            Request::Lock(lock) => self.lock(&lock)?,
            Request::TestLock(lock) => return self.test_lock(&lock),
            Request::Space(path) => return self.space(checked(&path)?),
            Request::ReportSlow => self.policy.on_slow(),
        }
        Ok(Reply::Done)
    }

    /// Opens an entry of any type, without reading it.
    fn find(&self, path: &Path) -> Result<File, Errno> {
        self.policy.check(path, Access::Look)?;
        paths::open(&self.server.root, path, PLACE)
    }

    /// Describes an entry that was opened by its path.
    fn describe(&self, path: &Path, file: &File) -> Result<Reply, Errno> {
        let metadata = file.metadata().map_err(errno_of)?;
        Ok(Reply::Attributes(Attributes {
            is_private: self.policy.origin(path, &metadata) == Origin::Private,
            ..self.attributes(&metadata)
        }))
    }

    fn attributes(&self, metadata: &Metadata) -> Attributes {
        let now_s = (Clock::new().wall().0 / 1_000_000) as i64;
        let writers = self.server.writers.lock();
        let mut writers = writers.get(&id_of(metadata)).into_iter().flatten();

        Attributes {
            device: metadata.dev(),
            inode: metadata.ino(),
            mode: metadata.mode(),
            links: metadata.nlink() as u32,
            size: metadata.size(),
            blocks: metadata.blocks(),
            accessed: (metadata.atime(), metadata.atime_nsec() as u32),
            modified: (metadata.mtime(), metadata.mtime_nsec() as u32),
            changed: (metadata.ctime(), metadata.ctime_nsec() as u32),
            is_settled: metadata.ctime() < now_s - SETTLE_TIME_S,
            has_other_writer: writers.any(|session| *session != self.number),
            is_private: false,
        }
    }
}

impl Backend for Session {
    fn call(&self, request: Request) -> Result<Reply, Errno> {
        let is_closed = self.is_closed.read();
        if *is_closed {
            return Err(Errno::SHUTDOWN);
        }
        self.perform(request)
    }
}

fn id_of(metadata: &Metadata) -> FileId {
    (metadata.dev(), metadata.ino())
}
