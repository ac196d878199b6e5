//! Connects the mount to the kernel through `fuser`. No other file depends on that package.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use fuser::{
    BackgroundSession, BackingId, Config, Errno, FileAttr, FileHandle, FileType, Filesystem,
    FopenFlags, Generation, INodeNo, InitFlags, KernelConfig, LockOwner, MountOption, Notifier,
    OpenFlags, ReplyAttr, ReplyData, ReplyDirectory, ReplyDirectoryPlus, ReplyEmpty, ReplyEntry,
    ReplyOpen, ReplyStatfs, Request, Session, SessionACL,
};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{getegid, geteuid};
use wire::limit::MIB;
use wire::{EntryKind, EntryTime, JobId};

use super::files::{FileServer, ReadRequest};
use super::inodes::{ENVIRONMENTS, JOBS, ROOT};
use super::input::Attr;
use super::kernel::{Kernel, Validity};
use super::machine::{MachineListing, is_of_machine};
use super::mount_table::MountKind;

/// How long the kernel may cache names and attributes. Visible files never change, and removed
/// names are invalidated explicitly.
const TTL: Duration = Duration::from_secs(365 * 86_400);
/// Number of threads that answer the kernel.
const THREADS: usize = 3;
/// Maximum number of background requests, such as readahead. Reads that wait for a user's computer
/// count too, and must not hold up the reads of other jobs.
const BACKGROUND_MAX: u16 = 4096;
/// Maximum stacking depth of file systems for passthrough. With 1, the cache directory must not be
/// on a stacked file system such as an overlay.
const STACK_DEPTH: u32 = 1;

/// The `fuser` implementation of the kernel interface.
pub(super) struct Fuser;

impl Kernel for Fuser {
    type Backing = BackingId;
    type OpenReply = ReplyOpen;
    type ReadReply = ReplyData;
    type LookupReply = ReplyEntry;

    fn register_backing(reply: &ReplyOpen, file: &File) -> io::Result<BackingId> {
        reply.open_backing(file)
    }

    fn opened(reply: ReplyOpen, handle: u64, keeps_pages: bool) {
        let keep = if keeps_pages {
            FopenFlags::FOPEN_KEEP_CACHE
        } else {
            FopenFlags::empty()
        };
        reply.opened(FileHandle(handle), keep | FopenFlags::FOPEN_NOFLUSH);
    }

    fn opened_passthrough(reply: ReplyOpen, handle: u64, backing: &BackingId) {
        reply.opened_passthrough(FileHandle(handle), FopenFlags::FOPEN_NOFLUSH, backing);
    }

    fn fail_open(reply: ReplyOpen, error: i32) {
        reply.error(Errno::from_i32(error));
    }

    fn read(reply: ReplyData, bytes: &[u8]) {
        reply.data(bytes);
    }

    fn fail_read(reply: ReplyData, error: i32) {
        reply.error(Errno::from_i32(error));
    }

    fn found(reply: ReplyEntry, attr: Option<&Attr>, validity: Validity) {
        // The kernel caches an entry with inode 0 as absent.
        let attr = file_attr(attr.unwrap_or(&ABSENT));
        reply.entry(&ttl(validity), &attr, Generation(0));
    }

    fn fail_lookup(reply: ReplyEntry, error: i32) {
        reply.error(Errno::from_i32(error));
    }
}

const ABSENT: Attr = Attr {
    inode: 0,
    kind: EntryKind::File,
    length: 0,
    mode: 0,
    user: 0,
    modified: EntryTime { s: 0, ns: 0 },
    changed: None,
};

fn ttl(validity: Validity) -> Duration {
    match validity {
        Validity::Forever => TTL,
        Validity::Once => Duration::ZERO,
    }
}

fn file_attr(attr: &Attr) -> FileAttr {
    let time = content::entry_time(attr.modified);
    FileAttr {
        ino: INodeNo(attr.inode),
        size: attr.length,
        blocks: attr.length.div_ceil(512),
        atime: time,
        mtime: time,
        ctime: attr.changed.map_or(time, content::entry_time),
        crtime: time,
        kind: file_type(attr.kind),
        perm: attr.mode as u16,
        nlink: 1,
        uid: attr.user,
        gid: group_of(attr.user),
        rdev: 0,
        blksize: MIB as u32,
        flags: 0,
    }
}

/// The group of a user's files. In a user namespace, the worker's own group is the only one that
/// exists, and an overlay could not change a file with any other group.
fn group_of(user: u32) -> u32 {
    static OWN: LazyLock<(u32, u32)> = LazyLock::new(|| (geteuid().as_raw(), getegid().as_raw()));

    let (own_user, own_group) = *OWN;
    if user == own_user { own_group } else { user }
}

fn file_type(kind: EntryKind) -> FileType {
    match kind {
        EntryKind::File => FileType::RegularFile,
        EntryKind::Directory => FileType::Directory,
        EntryKind::Symlink => FileType::Symlink,
    }
}

/// The entries of one of the worker's own directories, each with the offset of the next one.
///
/// All have the number of the root, which the kernel accepts in a listing but does not cache. A
/// listing thus needs no attributes, and the kernel still looks up each name that a program uses.
fn machine_entries(
    listing: &MachineListing,
    offset: u64,
) -> impl Iterator<Item = (u64, &OsStr, FileAttr)> {
    let dots = [&b"."[..], b".."].map(|name| (name, EntryKind::Directory));
    let names = listing.iter().map(|(name, kind)| (&name[..], *kind));

    let entries = dots.into_iter().chain(names).skip(offset as usize);
    entries.zip(offset + 1..).map(|((name, kind), next)| {
        let attr = Attr {
            inode: ROOT,
            kind,
            ..ABSENT
        };
        (next, OsStr::from_bytes(name), file_attr(&attr))
    })
}

/// Request handler of one connection to the kernel.
struct FuseHandler {
    server: Arc<FileServer<Fuser>>,
    kind: MountKind,
    /// True if opens are answered, which only passthrough needs. Otherwise the first one is
    /// refused, and the kernel sends no more.
    has_opens: bool,
}

impl FuseHandler {
    fn new(server: &Arc<FileServer<Fuser>>, kind: MountKind) -> Self {
        if kind == MountKind::Inputs {
            server.reset_open_files();
        }
        Self {
            server: server.clone(),
            kind,
            has_opens: kind == MountKind::Inputs && geteuid().is_root(),
        }
    }

    /// The number of a directory in the inode table.
    fn directory(&self, inode: INodeNo) -> INodeNo {
        if self.kind == MountKind::Quiet && inode.0 == ROOT {
            INodeNo(ENVIRONMENTS)
        } else {
            inode
        }
    }
}

impl Filesystem for FuseHandler {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        for capability in [
            InitFlags::FUSE_DO_READDIRPLUS,
            InitFlags::FUSE_PARALLEL_DIROPS,
            InitFlags::FUSE_CACHE_SYMLINKS,
            InitFlags::FUSE_EXPLICIT_INVAL_DATA,
            InitFlags::FUSE_ABORT_ERROR,
        ] {
            if config.add_capabilities(capability).is_err() {
                tracing::debug!(?capability, "this kernel lacks a FUSE feature");
            }
        }
        // If the kernel rejects these limits, its defaults work too.
        let _ = config.set_max_background(BACKGROUND_MAX);
        let _ = config.set_max_write(MIB as u32);

        if !self.has_opens {
            return Ok(());
        }

        let is_supported = config.add_capabilities(InitFlags::FUSE_PASSTHROUGH).is_ok()
            && config.set_max_stack_depth(STACK_DEPTH).is_ok();
        self.server
            .allows_passthrough
            .store(is_supported, Ordering::Relaxed);
        Ok(())
    }

    fn lookup(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        if is_of_machine(parent.0) {
            return self
                .server
                .lookup_on_machine(request.pid(), parent.0, name.as_bytes(), reply);
        }

        let parent = self.directory(parent);
        self.server
            .lookup(request.pid(), parent.0, name.as_bytes(), reply);
    }

    fn getattr(&self, _: &Request, inode: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        if is_of_machine(inode.0) {
            return match self.server.machine.lock().node(inode.0) {
                Some(node) => reply.attr(&TTL, &file_attr(&node.attr(inode.0))),
                None => reply.error(Errno::ENOENT),
            };
        }

        let shown = self.server.inode_of(inode.0);
        match self.server.inodes().attr(shown) {
            Some(attr) if shown == inode.0 => reply.attr(&TTL, &file_attr(&attr)),
            Some(attr) => {
                let inode = inode.0;
                reply.attr(&TTL, &file_attr(&Attr { inode, ..attr }));
            }
            None => reply.error(Errno::ENOENT),
        }
    }

    fn readlink(&self, _: &Request, inode: INodeNo, reply: ReplyData) {
        if is_of_machine(inode.0) {
            return match self.server.machine.lock().node(inode.0) {
                Some(node) => reply.data(&node.entry.target),
                None => reply.error(Errno::ENOENT),
            };
        }

        match self.server.inodes().symlink_target(inode.0) {
            Some(target) => reply.data(target),
            None => reply.error(Errno::EINVAL),
        }
    }

    fn open(&self, request: &Request, inode: INodeNo, _: OpenFlags, _: bool, reply: ReplyOpen) {
        if !self.has_opens {
            reply.error(Errno::ENOSYS);
        } else if is_of_machine(inode.0) {
            Fuser::opened(reply, 0, true);
        } else {
            self.server.open(inode.0, request.pid(), false, reply);
        }
    }

    fn read(
        &self,
        request: &Request,
        inode: INodeNo,
        handle: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let request = ReadRequest {
            inode: inode.0,
            reader: request.pid(),
            offset,
            size,
        };
        if is_of_machine(inode.0) {
            self.server.read_on_machine(request, reply);
        } else if self.has_opens {
            self.server.read(handle.0, request, reply);
        } else {
            self.server.read_unopened(request, reply);
        }
    }

    fn release(
        &self,
        _: &Request,
        inode: INodeNo,
        handle: FileHandle,
        _: OpenFlags,
        _: Option<LockOwner>,
        _: bool,
        reply: ReplyEmpty,
    ) {
        if !is_of_machine(inode.0) {
            self.server.release(handle.0);
        }
        reply.ok();
    }

    /// Never waits for a listing, because an overlay that copies up a directory opens it while
    /// blocking all renames on its disk.
    fn opendir(&self, _: &Request, inode: INodeNo, _: OpenFlags, reply: ReplyOpen) {
        // The kernel then caches every listing, even that of the jobs, which only root can reach.
        if !self.has_opens {
            return reply.error(Errno::ENOSYS);
        }

        // The kernel may cache listings that never change.
        let flags = if inode.0 <= JOBS {
            FopenFlags::empty()
        } else {
            FopenFlags::FOPEN_CACHE_DIR | FopenFlags::FOPEN_KEEP_CACHE
        };
        reply.opened(FileHandle(0), flags);
    }

    fn readdir(
        &self,
        request: &Request,
        inode: INodeNo,
        _: FileHandle,
        offset: u64,
        mut reply: ReplyDirectory,
    ) {
        if is_of_machine(inode.0) {
            let answer = move |listed: Result<&MachineListing, i32>| match listed {
                Ok(listing) => {
                    machine_entries(listing, offset)
                        .any(|(next, name, attr)| reply.add(attr.ino, next, attr.kind, name));
                    reply.ok();
                }
                Err(error) => reply.error(Errno::from_i32(error)),
            };
            return self.server.list_on_machine(inode.0, request.pid(), answer);
        }

        let inode = self.directory(inode);
        let server = self.server.clone();
        let answer = move |listed: Result<(), i32>| {
            let mut add = |next, name: &[u8], attr: &Attr, _| {
                let (inode, name) = (INodeNo(attr.inode), OsStr::from_bytes(name));
                reply.add(inode, next, file_type(attr.kind), name)
            };
            match listed.map(|()| server.entries(inode.0, offset, &mut add)) {
                Ok(true) => reply.ok(),
                Ok(false) => reply.error(Errno::ENOENT),
                Err(error) => reply.error(Errno::from_i32(error)),
            }
        };
        let directory = self.server.inode_of(inode.0);
        self.server.when_listed(directory, request.pid(), answer);
    }

    fn readdirplus(
        &self,
        request: &Request,
        inode: INodeNo,
        _: FileHandle,
        offset: u64,
        mut reply: ReplyDirectoryPlus,
    ) {
        if is_of_machine(inode.0) {
            let answer = move |listed: Result<&MachineListing, i32>| match listed {
                Ok(listing) => {
                    machine_entries(listing, offset).any(|(next, name, attr)| {
                        reply.add(next, name, &Duration::ZERO, &attr, Generation(0))
                    });
                    reply.ok();
                }
                Err(error) => reply.error(Errno::from_i32(error)),
            };
            return self.server.list_on_machine(inode.0, request.pid(), answer);
        }

        let inode = self.directory(inode);
        let server = self.server.clone();
        let answer = move |listed: Result<(), i32>| {
            let mut add = |next, name: &[u8], attr: &Attr, validity| {
                let name = OsStr::from_bytes(name);
                let attr = file_attr(attr);
                reply.add(next, name, &ttl(validity), &attr, Generation(0))
            };
            match listed.map(|()| server.entries(inode.0, offset, &mut add)) {
                Ok(true) => reply.ok(),
                Ok(false) => reply.error(Errno::ENOENT),
                Err(error) => reply.error(Errno::from_i32(error)),
            }
        };
        let directory = self.server.inode_of(inode.0);
        self.server.when_listed(directory, request.pid(), answer);
    }

    fn statfs(&self, _: &Request, _: INodeNo, reply: ReplyStatfs) {
        let block = MIB as u32;
        reply.statfs(
            0,
            0,
            0,
            0,
            0,
            block,
            wire::limit::NAME_SIZE_MAX as u32,
            block,
        );
    }
}

/// A mounted connection. Its threads run until it is unmounted.
pub(super) struct FuseConnection {
    session: BackgroundSession,
    /// `poll` reports an error on this descriptor once the kernel has closed the connection.
    device: OwnedFd,
}

impl FuseConnection {
    /// Mounts at `path`, an empty directory.
    pub(super) fn open(
        path: &Path,
        source: &str,
        server: &Arc<FileServer<Fuser>>,
        kind: MountKind,
    ) -> io::Result<Self> {
        let mut config = Config::default();
        config.mount_options = vec![
            MountOption::RO,
            MountOption::NoSuid,
            MountOption::NoDev,
            MountOption::NoAtime,
            MountOption::DefaultPermissions,
            MountOption::FSName(source.to_owned()),
            MountOption::Subtype("zg".to_owned()),
        ];
        // Programs run as other users.
        config.acl = SessionACL::All;
        config.n_threads = Some(THREADS);
        config.clone_fd = true;

        Self::start(Session::new(FuseHandler::new(server, kind), path, &config)?)
    }

    /// Serves the mount of a device, which only this user may access.
    pub(super) fn of_device(
        device: OwnedFd,
        server: &Arc<FileServer<Fuser>>,
        kind: MountKind,
    ) -> io::Result<Self> {
        // The threads share the device: older kernels clone it only within its user namespace.
        let mut config = Config::default();
        config.n_threads = Some(THREADS);

        let handler = FuseHandler::new(server, kind);
        Self::start(Session::from_fd(handler, device, SessionACL::All, config)?)
    }

    fn start(session: Session<FuseHandler>) -> io::Result<Self> {
        let device = session.as_fd().try_clone_to_owned()?;
        Ok(Self {
            session: session.spawn()?,
            device,
        })
    }

    /// Returns true if the connection was closed by another process.
    pub(super) fn has_ended(&self) -> bool {
        count_closed(std::slice::from_ref(&self.device)) == Ok(1)
    }

    /// Returns a descriptor on which `poll` reports an error once the kernel has closed the
    /// connection.
    pub(super) fn device(&self) -> io::Result<OwnedFd> {
        self.device.try_clone()
    }

    /// Returns a handle for invalidating names. Threads that answer the kernel must not use it.
    pub(super) fn name_invalidator(&self) -> NameInvalidator {
        NameInvalidator(self.session.notifier())
    }

    /// Waits for the threads after unmounting.
    pub(super) fn join(self) -> io::Result<()> {
        self.session.join()
    }
}

/// Counts the devices whose connection the kernel has closed.
pub(super) fn count_closed(devices: &[OwnedFd]) -> rustix::io::Result<usize> {
    let watch = |device| PollFd::new(device, PollFlags::empty());
    let mut devices = Vec::from_iter(devices.iter().map(watch));
    poll(&mut devices, Some(&Timespec::default()))
}

/// Invalidates names that the kernel has cached.
#[derive(Clone)]
pub(super) struct NameInvalidator(Notifier);

impl NameInvalidator {
    pub(super) fn forget_job(&self, job: JobId) {
        // Fails if the kernel has not cached the name.
        let _ = self
            .0
            .inval_entry(INodeNo(JOBS), OsStr::new(&job.to_string()));
    }
}
