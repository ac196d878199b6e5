//! Answers the kernel's lookups, opens and reads, independently of the FUSE library.
//!
//! Names and attributes are answered from memory. If a file is complete in the cache, the kernel
//! reads the cache file directly where possible (passthrough). Otherwise the worker reads the bytes
//! and sends them to the kernel, which caches them. Only root may use passthrough, so the mount of
//! any other worker gets no opens, and a file that the kernel has cached costs no request.

mod ahead;
mod asking;
mod lookup;
mod machine;
mod read;
mod read_pins;
mod traced;

use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::thread;
use std::time::Duration;

use content::{BlockState, Cached, FetchError, Fetching, NeededData, Observation, Wanted};
use parking_lot::{Mutex, RwLock, RwLockReadGuard, RwLockWriteGuard};
use rustix::net::{Shutdown, shutdown};
use sandbox::{Ancestry, is_ending, origin_of};
use wire::limit::BLOCK_SIZE;
use wire::record::InputCounts;
use wire::workspace::LayerReads;
use wire::{FileId, JobId};

use crate::host::thread_pool::ThreadPool;

use super::fetcher::{CachePin, FetchedBytes, FetcherHandle, FileCache, InputError, StoredReader};
use super::inodes::InodeTable;
use super::input::Content;
use super::kernel::Kernel;
use super::listing::Listing;
use super::machine::MachineInodes;
use super::policy::{FileFacts, IdleFiles, OpenCounts, OpenMode};
use super::trace::Traces;
use super::waiting::WaitingRequests;
use super::workspace::Need;

pub(super) use read::ReadRequest;
use read_pins::ReadPins;

/// Time limit for opening a file and for looking up a file by id. It is short because a process
/// cannot be killed while it waits for either.
const OPEN_TIMEOUT: Duration = Duration::from_secs(2);
/// A file without opens counts as closed after this time without a read.
const UNREAD_TIME_MAX: Duration = Duration::from_secs(2);
/// Maximum number of closed files that stay registered for passthrough, which makes the next open
/// cheaper.
const KEPT_MAX: usize = 1024;

/// Statistics since the worker started.
#[derive(Debug, Default)]
pub(super) struct Counts {
    /// Files opened with kernel passthrough: the kernel reads the cache file directly.
    passthrough: AtomicU64,
    /// Files opened to be read through the worker.
    cached: AtomicU64,
    /// Opens that waited for the whole file.
    waited: AtomicU64,
    /// Opens of files whose content had to be fetched.
    missed: AtomicU64,
    /// Failed opens and reads.
    failed: AtomicU64,
    bytes_served: AtomicU64,
}

impl Counts {
    fn add(count: &AtomicU64, more: u64) {
        count.fetch_add(more, Ordering::Relaxed);
    }
}

/// A process or job that could not read an input, or may have read wrong data.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Missed {
    /// This child process of the worker, or a descendant of it.
    Process(u32),
    /// An unknown run of this job.
    Job(JobId),
}

/// A failed read, or the discovery that a file was wrong.
#[derive(Clone, Debug)]
pub struct Miss {
    pub who: Missed,
    /// When it happened, in microseconds of `CLOCK_BOOTTIME`.
    pub at: u64,
    pub error: InputError,
}

/// The state of the mounted file system. It outlives the connection to the kernel, which may be
/// replaced.
pub(super) struct FileServer<K: Kernel> {
    inodes: RwLock<InodeTable>,
    /// The traces of cached runs. Never locked before `inodes`.
    pub(super) traces: Mutex<Traces>,
    /// The worker's own directories in cached runs. No other lock is taken while this one is held.
    pub(super) machine: Mutex<MachineInodes>,
    cache: Arc<dyn FileCache>,
    fetcher: FetcherHandle,
    /// Time limit of a read.
    read_timeout: Duration,
    /// The misses since the last turn of the worker's loop, oldest first.
    pub(super) missed: Mutex<Vec<Miss>>,
    /// See `Mount::end_calls_at_miss`, by slot process.
    pub(super) call_sockets: Mutex<BTreeMap<u32, Weak<OwnedFd>>>,
    /// The threads that read the worker's own directories.
    machine_readers: ThreadPool,
    waiting: WaitingRequests,
    /// The number of evictions when the idle files were last closed.
    evictions: AtomicU64,
    /// Locked while results are listed.
    listing: Mutex<()>,
    /// What each user has read of each environment's layer.
    reads: Mutex<BTreeMap<(u32, FileId), LayerReads>>,
    counts: Counts,
    pub(super) allows_passthrough: AtomicBool,
    open: Mutex<OpenFiles<K>>,
    being_read: ReadPins,
}

/// All open files.
struct OpenFiles<K: Kernel> {
    next: u64,
    files: BTreeMap<u64, Arc<OpenFile>>,
    by_inode: BTreeMap<u64, Arc<Mutex<OpenInode<K>>>>,
    /// Files that are registered for passthrough but not open.
    idle: IdleFiles,
    /// Inodes whose pages in the kernel's cache may be wrong. The next open makes the kernel drop
    /// them.
    changed: BTreeSet<u64>,
}

/// A file that can use passthrough.
struct OpenInode<K: Kernel> {
    counts: OpenCounts,
    /// The cache file that is registered for passthrough, and its device and inode. All opens share
    /// it, because the kernel accepts only one backing file per inode.
    backing: Option<(K::Backing, FileNumber)>,
}

impl<K: Kernel> OpenInode<K> {
    fn new() -> Arc<Mutex<Self>> {
        Arc::new(Mutex::new(Self {
            counts: OpenCounts::default(),
            backing: None,
        }))
    }
}

/// Device and inode of a file.
type FileNumber = (u64, u64);

/// An open file.
struct OpenFile {
    inode: u64,
    content: Content,
    /// Keeps the file in the cache while it is open.
    _pin: Option<Pin>,
    /// The cache file with its state when it was opened; `None` if the file is empty, or comes in
    /// ranges.
    cached: Option<(Arc<Cached>, Observation)>,
    /// The mode under which it is counted in `OpenInode`; `None` if it is not counted.
    counted: Option<OpenMode>,
    /// True once a change to the file was detected.
    is_changed: AtomicBool,
}

type Pin = CachePin<Arc<dyn FileCache>>;

impl<K: Kernel> FileServer<K> {
    pub(super) fn new(
        inodes: InodeTable,
        cache: Arc<dyn FileCache>,
        fetcher: FetcherHandle,
        read_timeout: Duration,
    ) -> Self {
        Self {
            inodes: RwLock::new(inodes),
            traces: Mutex::default(),
            machine: Mutex::default(),
            cache,
            fetcher,
            read_timeout,
            missed: Mutex::default(),
            call_sockets: Mutex::default(),
            machine_readers: ThreadPool::new("machine"),
            waiting: WaitingRequests::default(),
            evictions: AtomicU64::new(0),
            listing: Mutex::default(),
            reads: Mutex::default(),
            counts: Counts::default(),
            allows_passthrough: AtomicBool::new(false),
            open: Mutex::new(OpenFiles::new(0)),
            being_read: ReadPins::default(),
        }
    }

    pub(super) fn fetcher(&self) -> &FetcherHandle {
        &self.fetcher
    }

    pub(super) fn inodes(&self) -> RwLockReadGuard<'_, InodeTable> {
        self.inodes.read()
    }

    pub(super) fn inodes_mut(&self) -> RwLockWriteGuard<'_, InodeTable> {
        self.inodes.write()
    }

    /// Records that a program is about to receive an error for the file. `reader` is the process id
    /// reported by the kernel.
    fn failed(&self, file: FileId, reader: u32, error: InputError) {
        tracing::error!(%file, %error, "cannot read an input");
        Counts::add(&self.counts.failed, 1);
        let affected: Vec<Missed> = match origin_of(reader) {
            Ancestry::Child(child) => vec![Missed::Process(child)],
            Ancestry::Other => self.inodes().jobs_with(file).map(Missed::Job).collect(),
            // The process has ended and receives no error.
            Ancestry::Ended => Vec::new(),
        };
        let error = self
            .cache
            .overflow()
            .map_or(error, InputError::from)
            .about(format_args!("file {file}"));
        self.note_missed(affected, &error);
    }

    fn note_missed(&self, affected: impl IntoIterator<Item = Missed>, error: &InputError) {
        let mut missed = self.missed.lock();
        let at = sandbox::boot_time_us();
        for who in affected {
            if let Missed::Process(slot) = who
                && let Some(socket) = self.call_sockets.lock().get(&slot).and_then(Weak::upgrade)
            {
                // This fails only if the socket is no longer connected.
                let _ = shutdown(socket, Shutdown::Both);
            }

            let error = error.clone();
            missed.push(Miss { who, at, error });
        }
    }

    pub(super) fn fail_reads_of_ending(&self, slot_processes: &[u32]) {
        let is_in_ending_slot = |reader| matches!(origin_of(reader), Ancestry::Child(it) if slot_processes.contains(&it));
        self.waiting
            .fail_slow(|reader| is_ending(reader) || is_in_ending_slot(reader));
    }

    pub(super) fn slots_with_slow_reads(&self) -> BTreeSet<u32> {
        let mut slots = BTreeSet::new();
        for reader in self.waiting.slow_readers() {
            if let Ancestry::Child(slot) = origin_of(reader) {
                slots.insert(slot);
            }
        }
        slots
    }

    /// Closes all cache files that are registered for passthrough but not open, so that evicting
    /// them frees disk space.
    pub(super) fn close_idle_files(&self) {
        let mut open = self.open.lock();
        while let Some(inode) = open.idle.pop_over(0) {
            open.remove_unused(inode);
        }
    }

    /// Unpins the files without opens that programs have stopped reading.
    pub(super) fn unpin_unread_files(&self) {
        self.being_read.release_unread_for(UNREAD_TIME_MAX);
    }

    fn close_idle_files_if_evicted(&self) {
        let evictions = self.cache.evictions();
        if self.evictions.swap(evictions, Ordering::Relaxed) != evictions {
            self.close_idle_files();
        }
    }

    pub(super) fn counts(&self) -> InputCounts {
        let Counts {
            passthrough,
            cached,
            waited,
            missed,
            failed,
            bytes_served,
        } = &self.counts;
        let [
            opens_passthrough,
            opens_cached,
            opens_waited,
            reads_failed,
            bytes_served,
        ] = [passthrough, cached, waited, failed, bytes_served]
            .map(|count| count.load(Ordering::Relaxed));
        let bytes_fetched = self.fetcher.bytes_fetched();
        InputCounts {
            opens_passthrough,
            opens_cached,
            opens_waited,
            opens_missed: missed.load(Ordering::Relaxed),
            reads_failed,
            bytes_served,
            bytes_fetched,
            ..InputCounts::default()
        }
    }

    /// Calls `check_for_change` for every open file.
    pub(super) fn check_open_files(&self) {
        let open: Vec<Arc<OpenFile>> = self.open.lock().files.values().cloned().collect();
        open.iter()
            .for_each(|open_file| self.check_for_change(open_file));
    }

    /// Fails the jobs that use a file if it has changed since it was opened. Skips verified files
    /// that are read through the worker, because each of their reads makes this check.
    fn check_for_change(&self, open_file: &OpenFile) {
        let Some((cached, observation)) = &open_file.cached else {
            return;
        };
        let is_checked_by_reads =
            observation.was_sealed() && open_file.mode() != OpenMode::Passthrough;
        if is_checked_by_reads || !cached.was_touched_since(observation) {
            return;
        }
        let file = open_file.content.file;
        let jobs: Vec<Missed> = self.inodes().jobs_with(file).map(Missed::Job).collect();
        {
            // Set the flag and record the jobs under one lock: a thread that sees the flag must
            // also see the jobs.
            let mut missed = self.missed.lock();
            if open_file.is_changed.swap(true, Ordering::Relaxed) {
                return;
            }
            let at = sandbox::boot_time_us();
            for who in jobs {
                let error = InputError::temporary(format_args!("file {file} was changed"));
                missed.push(Miss { who, at, error });
            }
        }
        tracing::error!(%file, "an input was changed while it was open: chunks that read it run again");
        Counts::add(&self.counts.failed, 1);
        self.open.lock().changed.insert(open_file.inode);
    }

    /// Forgets the open files of an earlier connection.
    pub(super) fn reset_open_files(&self) {
        let next = self.open.lock().next;
        *self.open.lock() = OpenFiles::new(next);
    }

    pub(super) fn open(
        self: &Arc<Self>,
        inode: u64,
        reader: u32,
        has_waited: bool,
        reply: K::OpenReply,
    ) {
        let missing = self.inodes().missing(inode, None);
        if let Some(missing) = missing {
            if !missing.ranges.is_empty() {
                return self.open_in_ranges(inode, reply);
            }
            let server = self.clone();
            let then = move |answered| match answered {
                Ok(()) => server.open(inode, reader, has_waited, reply),
                Err(error) => K::fail_open(reply, error),
            };
            return self.when_answered(inode, Need::Content, missing, reader, Box::new(then));
        }

        let Some(content) = self.inodes().content(inode) else {
            return K::fail_open(reply, libc::ENOENT);
        };
        if content.length == 0 {
            return self.opened(reply, OpenFile::new(inode, content, None, None, None), None);
        }
        self.close_idle_files_if_evicted();
        // Pin the file before reading its state: an eviction would look like a change.
        let pin = CachePin::new(self.cache.clone(), content.file);
        if content.is_whole()
            // A sparse result must be verified against its hash even if it is cached.
            && (!has_waited || !self.cache.store().have(content.file))
            && let Some(listing) = self.inodes().listing_with(inode, content.file)
        {
            let server = self.clone();
            let open = move |reply| server.open(inode, reader, true, reply);
            return self.when_restored(listing, pin, reader, reply, K::fail_open, open);
        }
        let cached =
            match self
                .cache
                .store()
                .cached(content.file, content.hash, content.file_length)
            {
                Ok(cached) => cached,
                Err(error) => {
                    self.failed(content.file, reader, error.into());
                    return K::fail_open(reply, libc::EIO);
                }
            };
        let observation = cached.observe();
        let facts = FileFacts {
            length: content.length,
            is_piece: !content.is_whole(),
            is_sealed: observation.was_sealed(),
            allows_passthrough: self.allows_passthrough.load(Ordering::Relaxed),
            has_waited,
        };
        if !facts.can_pass_through() {
            let open_file =
                OpenFile::new(inode, content, Some(pin), Some((cached, observation)), None);
            return self.opened(reply, open_file, None);
        }
        let shared = self.shared_inode(inode);
        let mut open_inode = shared.lock();
        let mut mode = open_inode.counts.decide(facts);
        if mode == OpenMode::Wait {
            drop(open_inode);
            // An open file of this size stays in the cache, so it must not take the last space of
            // other runs.
            if let Some(why) = self.cache.overflow() {
                self.failed(content.file, reader, why.into());
                return K::fail_open(reply, libc::EIO);
            }
            self.open_when_complete(inode, reader, (&content, pin), reply);
            return self.note_read(inode, 0, content.length, true);
        }
        if mode == OpenMode::Passthrough {
            self.note_read(inode, 0, content.length, false);
            match self.register_backing(&mut open_inode, &cached, facts.is_sealed, &reply) {
                Registration::Done => {}
                Registration::Rejected => mode = OpenMode::Cached,
                Registration::Conflict => {
                    drop(open_inode);
                    self.failed(
                        content.file,
                        reader,
                        InputError::temporary("it was changed while it was open"),
                    );
                    return K::fail_open(reply, libc::EIO);
                }
            }
        }
        match mode {
            OpenMode::Passthrough => open_inode.counts.passthrough += 1,
            OpenMode::Cached | OpenMode::Wait => open_inode.counts.cached += 1,
        }
        if !facts.is_sealed && is_all_here(&cached) {
            // The file is left from an earlier boot. Once it is verified it can use passthrough.
            self.fetcher.want(wanted(&content), Fetching::Whole);
        }
        let open_file = OpenFile::new(
            inode,
            content,
            Some(pin),
            Some((cached, observation)),
            Some(mode),
        );
        // Reply while still holding the lock, so that no concurrent open uses the other mode.
        self.opened(
            reply,
            open_file,
            open_inode.backing.as_ref().map(|(backing, _)| backing),
        );
    }

    /// The state that all opens of an inode share.
    fn shared_inode(&self, inode: u64) -> Arc<Mutex<OpenInode<K>>> {
        let mut open = self.open.lock();
        open.idle.remove(inode);
        open.by_inode
            .entry(inode)
            .or_insert_with(OpenInode::new)
            .clone()
    }

    /// Opens a file of which only ranges are stored. Each read finds its own content.
    fn open_in_ranges(&self, inode: u64, reply: K::OpenReply) {
        // The kernel refuses passthrough while such an open lasts, even if the file is stored by then.
        let shared = self.shared_inode(inode);
        let mut open_inode = shared.lock();
        open_inode.counts.cached += 1;

        let content = Content::whole(FileId::NIL, None, 0);
        let open_file = OpenFile::new(inode, content, None, None, Some(OpenMode::Cached));
        self.opened(reply, open_file, None);
    }

    /// Opens the file once it is complete, or after a timeout.
    fn open_when_complete(
        self: &Arc<Self>,
        inode: u64,
        reader: u32,
        (content, pin): (&Content, Pin),
        reply: K::OpenReply,
    ) {
        Counts::add(&self.counts.waited, 1);
        let server = self.clone();
        // If fetching fails, reading the file reports the error.
        let then = move |_: Result<FetchedBytes<'_>, &FetchError>| {
            server.open(inode, reader, true, reply);
            // Without the pin, a full cache would evict the file while it arrives.
            drop(pin);
        };
        self.fetcher
            .request(wanted(content), NeededData::Whole, OPEN_TIMEOUT, then);
    }

    /// Rebuilds a sparse result in the cache. Then passes the reply to `then`, or else to `fail`.
    fn when_restored<R: Send + 'static>(
        self: &Arc<Self>,
        listing: Arc<Listing>,
        pin: Pin,
        reader: u32,
        reply: R,
        fail: fn(R, i32),
        then: impl FnOnce(R) + Send + 'static,
    ) {
        let server = self.clone();
        let interrupt = |(reply, fail): (R, fn(R, i32))| fail(reply, libc::EIO);
        let reply = self.waiting.add(reader, (reply, fail), interrupt);

        // Use a new thread, so that this one can answer other programs meanwhile. If the thread
        // cannot be started, the program gets an error.
        let started = thread::Builder::new()
            .name("restoring".into())
            .spawn(move || {
                let restored = listing.restore(pin.file, &server.stored_reader());
                let Some((reply, _)) = reply.take() else {
                    return;
                };
                match restored {
                    Ok(()) => then(reply),
                    Err(why) => {
                        server.failed(pin.file, reader, why);
                        fail(reply, libc::EIO);
                    }
                }
                // Without the pin, a full cache would evict the file before it is used.
                drop(pin);
            });
        if let Err(error) = started {
            tracing::error!(%error, "cannot restore a result with holes");
        }
    }

    fn stored_reader(&self) -> StoredReader<'_> {
        StoredReader {
            fetcher: &self.fetcher,
            cache: &*self.cache,
            timeout: self.read_timeout,
        }
    }

    /// Registers the cache file with the kernel unless it is registered already.
    fn register_backing(
        &self,
        open_inode: &mut OpenInode<K>,
        cached: &Cached,
        is_sealed: bool,
        reply: &K::OpenReply,
    ) -> Registration {
        let opened = cached.file().and_then(|file| {
            let metadata = file.metadata()?;
            Ok((file, (metadata.dev(), metadata.ino())))
        });
        let known = open_inode.backing.as_ref().map(|(_, number)| *number);
        if !is_sealed || known.is_some() && opened.as_ref().ok().map(|(_, number)| *number) != known
        {
            if !open_inode.counts.is_idle() {
                return Registration::Conflict;
            }
            open_inode.backing = None;
        }
        if open_inode.backing.is_some() {
            return Registration::Done;
        }
        let backed =
            opened.and_then(|(file, number)| Ok((K::register_backing(reply, &file)?, number)));
        match backed {
            Ok(backed) => {
                open_inode.backing = Some(backed);
                Registration::Done
            }
            Err(error) => {
                if self.allows_passthrough.swap(false, Ordering::Relaxed) {
                    tracing::warn!(%error, "the kernel rejects passthrough: inputs are read through the worker");
                }
                Registration::Rejected
            }
        }
    }

    fn opened(&self, reply: K::OpenReply, open_file: OpenFile, backing: Option<&K::Backing>) {
        Counts::add(&self.counts.missed, open_file.is_miss().into());
        let mode = open_file.mode();
        let (number, keeps_pages) = {
            let mut open = self.open.lock();
            let keeps_pages =
                mode == OpenMode::Passthrough || !open.changed.remove(&open_file.inode);
            open.next += 1;
            let number = open.next;
            open.files.insert(number, Arc::new(open_file));
            (number, keeps_pages)
        };
        match (mode, backing) {
            (OpenMode::Passthrough, Some(backing)) => {
                Counts::add(&self.counts.passthrough, 1);
                K::opened_passthrough(reply, number, backing);
            }
            (OpenMode::Passthrough | OpenMode::Cached | OpenMode::Wait, _) => {
                Counts::add(&self.counts.cached, 1);
                K::opened(reply, number, keeps_pages);
            }
        }
    }

    pub(super) fn release(&self, number: u64) {
        // Check the file before removing it from the list. A concurrent `check_open_files` must
        // either still find the file or see the outcome of this check.
        let open_file = self.open.lock().files.get(&number).cloned();
        open_file
            .iter()
            .for_each(|open_file| self.check_for_change(open_file));
        let Some(open_file) = self.open.lock().files.remove(&number) else {
            return;
        };
        if let Some((cached, _)) = &open_file.cached {
            // The blocks that were fetched while the file was open must not make the next open a
            // miss.
            cached.take_filled();
        }
        let (inode, Some(mode)) = (open_file.inode, open_file.counted) else {
            return;
        };
        let Some(shared) = self.open.lock().by_inode.get(&inode).cloned() else {
            return;
        };
        let keeps_backing = {
            let mut open_inode = shared.lock();
            match mode {
                OpenMode::Passthrough => open_inode.counts.passthrough -= 1,
                OpenMode::Cached | OpenMode::Wait => open_inode.counts.cached -= 1,
            }
            open_inode.backing.is_some() && open_inode.counts.is_idle()
        };
        drop(shared);
        let mut open = self.open.lock();
        if keeps_backing {
            open.idle.touch(inode);
        }
        let mut gone = open.idle.pop_over(KEPT_MAX);
        if !keeps_backing {
            gone = gone.or(Some(inode));
        }
        if let Some(gone) = gone {
            open.remove_unused(gone);
        }
    }

    /// Cancels the fetches of `files`, except for files that are still needed.
    pub(super) fn forget(&self, files: &BTreeSet<FileId>) {
        // The next read of another job pins its file again.
        self.being_read.release_unread_for(Duration::ZERO);
        files.iter().for_each(|file| {
            self.cache
                .if_unneeded(*file, &|| self.fetcher.forget(*file))
        });
        self.close_idle_files();
    }
}

/// The result of registering a cache file with the kernel.
enum Registration {
    Done,
    /// The kernel has rejected the file.
    Rejected,
    /// Another version of the file is registered and open.
    Conflict,
}

fn wanted(content: &Content) -> Wanted {
    Wanted {
        file: content.file,
        hash: content.hash,
        length: Some(content.file_length),
    }
}

/// Returns true if all blocks are in the cache, verified or not.
fn is_all_here(cached: &Cached) -> bool {
    (0..content::blocks(cached.length)).all(|block| cached.state(block) != BlockState::Absent)
}

impl OpenFile {
    fn new(
        inode: u64,
        content: Content,
        pin: Option<Pin>,
        cached: Option<(Arc<Cached>, Observation)>,
        counted: Option<OpenMode>,
    ) -> Self {
        Self {
            inode,
            content,
            _pin: pin,
            cached,
            counted,
            is_changed: AtomicBool::new(false),
        }
    }

    /// True if the file's content is not in the cache yet, or was fetched since the file was last
    /// open.
    fn is_miss(&self) -> bool {
        let Some((cached, _)) = &self.cached else {
            return false;
        };
        let Content { offset, length, .. } = self.content;
        let block_size = BLOCK_SIZE as u64;
        let mut blocks =
            offset / block_size..(offset + length).min(cached.length).div_ceil(block_size);
        cached.take_filled()
            || !cached.is_whole() && blocks.any(|block| cached.state(block) == BlockState::Absent)
    }

    fn mode(&self) -> OpenMode {
        self.counted.unwrap_or(OpenMode::Cached)
    }
}

impl<K: Kernel> OpenFiles<K> {
    fn new(next: u64) -> Self {
        let (files, by_inode, changed) = Default::default();
        Self {
            next,
            files,
            by_inode,
            idle: IdleFiles::default(),
            changed,
        }
    }

    /// Forgets a file that is not open.
    fn remove_unused(&mut self, inode: u64) {
        // If another thread holds a reference, it is about to open or close the file and will call
        // this again.
        let open_inode = self.by_inode.get_mut(&inode).and_then(Arc::get_mut);
        let open_inode = open_inode.map(Mutex::get_mut);
        if open_inode.is_some_and(|open_inode| open_inode.counts.is_idle()) {
            self.by_inode.remove(&inode);
        }
    }
}
