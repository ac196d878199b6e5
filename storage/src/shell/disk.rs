//! The disk threads: they perform the core's orders and return the results.
//!
//! There are several, so that reads do not wait for an fsync, and nothing waits until a large file
//! is checked or replicated:
//!
//! - one thread makes all changes to the store, in order. It takes the queued orders as one batch,
//!   so that the commits among them share their fsyncs.
//! - several threads read and compress blocks. Their results are returned in the order of the
//!   requests, because a peer suspects that an overtaken request is lost.
//! - one thread checks whole files,
//! - several threads replicate files to other nodes.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::sync::Arc;
use std::thread::{self, JoinHandle};

use content::{Commit, Expected, LocalIdentity, ServeRefusal, Store, StoreError};
use node::channel::{self, Inbox, Outbox, Receiver, Sender};
use node::{Bell, Clock, Frame};
use wire::{Duration, ErrorCode, FileId, Hash};

use super::replicator::Replicator;
use super::scrub::Scrub;
use crate::core::{DiskError, DiskOrder, DiskOutput, DiskResult, DiskTicket, Sealed};

/// Maximum number of orders whose commits share an fsync.
const GROUP_MAX: usize = 64;
/// Maximum number of results that the shell has not fetched yet.
const FINISHED_MAX: usize = 256;

/// Maximum number of missing files, and of unlisted files, that one comparison returns.
const COMPARED_MAX: usize = 1_024;

/// Number of reading threads. More would only wait for the one thread on which libzmq encrypts.
const READERS: usize = 4;
/// Number of threads for replicas that clients wait for. The other node combines the fsyncs of
/// files that arrive together.
const COPIERS: usize = 4;

/// The function of a thread: it performs orders until their channel closes.
type Work = fn(&Store, &Receiver<DiskJob>, &Outbox<FinishedOrder>);

/// An order with the bytes to write.
struct DiskJob {
    ticket: DiskTicket,
    order: DiskOrder,
    payload: Option<Frame>,
}

/// The result of an order, with the bytes that were read.
#[derive(Debug)]
pub(super) struct FinishedOrder {
    pub(super) ticket: DiskTicket,
    pub(super) result: DiskResult,
    pub(super) content: Vec<Frame>,
}

/// Restores the order of the results of the reading threads.
#[derive(Default)]
struct ReadQueue {
    /// The orders whose results have not been returned, oldest first. The tickets increase.
    tickets: VecDeque<DiskTicket>,
    /// The results that wait for those of earlier orders.
    results: BTreeMap<DiskTicket, FinishedOrder>,
}

impl ReadQueue {
    /// Takes the result of a read. The result of any other order is handed back.
    fn push(&mut self, finished: FinishedOrder) -> Option<FinishedOrder> {
        if self.tickets.binary_search(&finished.ticket).is_err() {
            return Some(finished);
        }
        self.results.insert(finished.ticket, finished);
        None
    }

    /// Returns the result of the oldest read, if it has finished.
    fn pop(&mut self) -> Option<FinishedOrder> {
        let finished = self.results.remove(self.tickets.front()?)?;
        self.tickets.pop_front();
        Some(finished)
    }
}

/// Sends orders to the threads. The core limits their number, so the channels need no limit.
pub(super) struct StoreThreads {
    writer: Sender<DiskJob>,
    readers: Sender<DiskJob>,
    checker: Sender<DiskJob>,
    copiers: Sender<DiskJob>,
    background_copier: Sender<DiskJob>,
    finished: Inbox<FinishedOrder>,
    reads: ReadQueue,
    /// The writing thread and the reading threads.
    threads: Vec<JoinHandle<()>>,
}

impl StoreThreads {
    pub(super) fn start(
        store: &Arc<Store>,
        ourselves: &LocalIdentity,
        bell: &Bell,
    ) -> io::Result<Self> {
        let (outbox, finished) = channel::to_owner(FINISHED_MAX, bell);
        let start = |name: &str, jobs: Receiver<DiskJob>, work: Work| {
            let store = store.clone();
            let outbox = outbox.clone();
            thread::Builder::new()
                .name(name.into())
                .spawn(move || work(&store, &jobs, &outbox))
        };

        let unavailable = Arc::default();
        // Each of the threads takes the next order.
        let start_copiers = |count: usize| {
            let (orders, jobs) = channel::unbounded();
            for _ in 0..count {
                let mut replicator =
                    Replicator::new(ourselves.clone(), store.clone(), Arc::clone(&unavailable));
                let jobs = jobs.clone();
                let outbox = outbox.clone();
                thread::Builder::new()
                    .name("copier".into())
                    .spawn(move || replicate(&mut replicator, &jobs, &outbox))?;
            }
            io::Result::Ok(orders)
        };

        let (writer, jobs) = channel::unbounded();
        let mut threads = vec![start("disk-write", jobs, write)?];

        let (readers, jobs) = channel::unbounded();
        for _ in 0..READERS {
            threads.push(start("disk-read", jobs.clone(), read)?);
        }

        let (checker, jobs) = channel::unbounded();
        start("disk-check", jobs, check)?;

        Ok(Self {
            writer,
            readers,
            checker,
            copiers: start_copiers(COPIERS)?,
            background_copier: start_copiers(1)?,
            finished,
            reads: ReadQueue::default(),
            threads,
        })
    }

    /// Starts an order. Never blocks.
    pub(super) fn order(&mut self, ticket: DiskTicket, order: DiskOrder, payload: Option<Frame>) {
        let thread = match &order {
            DiskOrder::Begin { .. }
            | DiskOrder::Write { .. }
            | DiskOrder::Commit { .. }
            | DiskOrder::Abort { .. }
            | DiskOrder::Discard { .. }
            | DiskOrder::EmptyTrash { .. } => &self.writer,
            DiskOrder::Read { .. }
            | DiskOrder::Have { is_read: false, .. }
            | DiskOrder::Compare { .. } => {
                self.reads.tickets.push_back(ticket);
                &self.readers
            }
            DiskOrder::Check { .. } | DiskOrder::Have { is_read: true, .. } | DiskOrder::Scrub => {
                &self.checker
            }
            DiskOrder::Copy {
                is_awaited: true, ..
            } => &self.copiers,
            DiskOrder::Copy {
                is_awaited: false, ..
            } => &self.background_copier,
        };

        thread
            .send(DiskJob {
                ticket,
                order,
                payload,
            })
            .expect("the disk threads run until the process ends");
    }

    pub(super) fn next_finished(&mut self) -> Option<FinishedOrder> {
        loop {
            if let Some(read) = self.reads.pop() {
                return Some(read);
            }
            let finished = self.finished.try_recv().ok()?;
            if let Some(other) = self.reads.push(finished) {
                return Some(other);
            }
        }
    }

    /// Waits until the writing and reading threads have finished their current order. Checks and
    /// replication can safely be interrupted, because they do not change the store until they
    /// finish.
    pub(super) fn close(self) {
        let Self {
            writer,
            readers,
            finished,
            threads,
            ..
        } = self;
        // Without a receiver for results, each thread stops after its current order.
        drop((finished, writer, readers));
        for thread in threads {
            let _ = thread.join();
        }
    }
}

/// Performs orders until the channel closes.
fn read(store: &Store, jobs: &Receiver<DiskJob>, finished: &Outbox<FinishedOrder>) {
    for DiskJob {
        ticket,
        order,
        payload,
    } in jobs
    {
        let (result, content) = perform(store, order, payload.as_deref().unwrap_or(&[]));
        if finished
            .send(FinishedOrder {
                ticket,
                result,
                content,
            })
            .is_err()
        {
            return;
        }
    }
}

/// Like `read`, for the thread that also scrubs.
fn check(store: &Store, jobs: &Receiver<DiskJob>, finished: &Outbox<FinishedOrder>) {
    let mut progress = Scrub::load(store);
    for DiskJob { ticket, order, .. } in jobs {
        let (result, content) = match order {
            DiskOrder::Scrub => (Ok(scrub(store, &mut progress)), Vec::new()),
            order => perform(store, order, &[]),
        };

        let done = FinishedOrder {
            ticket,
            result,
            content,
        };
        if finished.send(done).is_err() {
            return;
        }
    }
}

/// Performs orders until the channel closes. Commits are performed together, after the other orders
/// of the same batch.
fn write(store: &Store, jobs: &Receiver<DiskJob>, finished: &Outbox<FinishedOrder>) {
    while let Ok(first) = jobs.recv() {
        let mut commits: Vec<(DiskTicket, Commit)> = Vec::new();
        for DiskJob {
            ticket,
            order,
            payload,
        } in std::iter::once(first).chain(jobs.try_iter().take(GROUP_MAX))
        {
            if let DiskOrder::Commit {
                upload,
                hash,
                length,
            } = order
            {
                let expected = if hash.is_nil() {
                    Expected::Anything
                } else {
                    Expected::Hash(hash)
                };
                commits.push((
                    ticket,
                    Commit {
                        upload,
                        expected,
                        length,
                    },
                ));
                continue;
            }

            let (result, content) = perform(store, order, payload.as_deref().unwrap_or(&[]));
            if finished
                .send(FinishedOrder {
                    ticket,
                    result,
                    content,
                })
                .is_err()
            {
                return;
            }
        }

        let all: Vec<Commit> = commits.iter().map(|(_, commit)| *commit).collect();
        for ((ticket, _), committed) in commits.iter().zip(store.commit_each(&all)) {
            let sealed = committed.map(|it| Sealed {
                file: it.file,
                hash: it.hash,
                length: it.length,
            });
            let result = sealed.map(DiskOutput::Committed).map_err(disk_error);
            if finished
                .send(FinishedOrder {
                    ticket: *ticket,
                    result,
                    content: Vec::new(),
                })
                .is_err()
            {
                return;
            }
        }
    }
}

/// Replicates files until the channel closes.
fn replicate(
    replicator: &mut Replicator,
    jobs: &Receiver<DiskJob>,
    finished: &Outbox<FinishedOrder>,
) {
    for DiskJob { ticket, order, .. } in jobs {
        let DiskOrder::Copy {
            to,
            files,
            is_awaited,
        } = order
        else {
            unreachable!("a copier got {order:?}")
        };
        let result = Ok(replicator.replicate(&to, &files, is_awaited));
        if finished
            .send(FinishedOrder {
                ticket,
                result,
                content: Vec::new(),
            })
            .is_err()
        {
            return;
        }
    }
}

fn perform(store: &Store, order: DiskOrder, payload: &[u8]) -> (DiskResult, Vec<Frame>) {
    let mut content = Vec::new();
    let result = match order {
        DiskOrder::Begin {
            upload,
            length,
            hash,
            is_result,
            is_checked,
        } => find_replica(store, hash, is_checked)
            .unwrap_or_else(|| begin(store, upload, length, is_result)),
        DiskOrder::Write {
            upload,
            offset,
            length,
            is_compressed,
        } => plain_block(payload, length, is_compressed)
            .and_then(|block| Ok(store.write(upload, offset, &block)?))
            .map(|contiguous| DiskOutput::Written { contiguous })
            .map_err(refused),
        DiskOrder::Commit { .. } => unreachable!("commits are performed together"),
        DiskOrder::Abort { upload } => {
            store.abort(upload);
            Ok(DiskOutput::Aborted)
        }
        DiskOrder::Read { ask } => match ask.at_hand(store) {
            Err(StoreError::Unchecked(file)) => Err(DiskError::Unchecked(file)),
            Ok(()) | Err(_) => ask.read(store).map_err(refused).map(|served| {
                content = served.frames;
                DiskOutput::Read {
                    file_length: served.file_length,
                    plain_length: served.plain_length,
                }
            }),
        },
        DiskOrder::Check { file } => {
            tracing::info!(%file, "checking a file that may have been modified");
            Ok(DiskOutput::Checked {
                is_right: is_right(store, file),
            })
        }
        DiskOrder::Have { files, is_read } => Ok(have(store, &files, is_read)),
        DiskOrder::Compare {
            group,
            after,
            last,
            files,
        } => Ok(compare(store, group, after, last, &files)),
        DiskOrder::Discard { files, is_final } => Ok(discard(store, files, is_final)),
        DiskOrder::EmptyTrash { age } => Ok(empty_trash(store, age)),
        DiskOrder::Scrub => unreachable!("the checking thread scrubs"),
        DiskOrder::Copy { .. } => unreachable!("copiers perform copies"),
    };
    (result, content)
}

fn plain_block(
    payload: &[u8],
    length: u64,
    is_compressed: bool,
) -> Result<Cow<'_, [u8]>, ServeRefusal> {
    if !is_compressed {
        return Ok(payload.into());
    }

    let block = content::decompress(payload, length).ok_or_else(|| ServeRefusal {
        code: ErrorCode::Malformed,
        detail: format!("the block does not decompress to {length} bytes"),
    })?;
    Ok(block.into())
}

/// Reports which of the files are stored. With `is_read`, their content is checked first.
fn have(store: &Store, files: &[FileId], is_read: bool) -> DiskOutput {
    let mut damaged = Vec::new();
    for &file in files {
        if is_read && store.have(file) && !is_right(store, file) {
            damaged.push(file);
        }
    }

    DiskOutput::Had {
        bits: wire::bits(files.iter().map(|file| store.looks_sealed(*file))),
        damaged,
    }
}

fn discard(store: &Store, files: Vec<FileId>, is_final: bool) -> DiskOutput {
    for file in files {
        let discarded = if is_final {
            tracing::info!(%file, "deleting a removed file");
            store.delete(file)
        } else {
            tracing::info!(%file, "moving a deleted file to the trash");
            store.trash(file)
        };
        if let Err(error) = discarded {
            tracing::warn!(%file, %error, "cannot delete a file; the next comparison tries again");
        }
    }
    DiskOutput::Discarded
}

fn empty_trash(store: &Store, age: Duration) -> DiskOutput {
    // Deleted files are only kept if there is enough disk space.
    let age = if is_full(store) { Duration::ZERO } else { age };
    if let Err(error) = store.empty_trash(age) {
        tracing::warn!(%error, "cannot empty the trash");
    }

    DiskOutput::TrashEmptied {
        is_full: is_full(store),
    }
}

fn is_full(store: &Store) -> bool {
    node::disk::free_bytes(store.dir()) < node::disk::STORAGE_FREE_BYTES_MIN
}

/// Checks the content of the next file, if one is due.
fn scrub(store: &Store, progress: &mut Scrub) -> DiskOutput {
    let next = progress.next_file(store, Clock::new().wall());
    let length = next.map_or(0, |file| store.length(file).unwrap_or(0));
    let is_right = next.is_none_or(|file| is_right(store, file));
    if let Some(file) = next {
        progress.on_read(store, file);
    }

    DiskOutput::Scrubbed {
        file: next.unwrap_or(FileId::NIL),
        length,
        is_right,
        damaged_count: u32::try_from(store.damaged_count()).unwrap_or(u32::MAX),
    }
}

fn disk_error(error: StoreError) -> DiskError {
    match error {
        StoreError::Unchecked(file) => DiskError::Unchecked(file),
        error => refused(error.into()),
    }
}

fn refused(refusal: ServeRefusal) -> DiskError {
    tracing::debug!(code = %refusal.code, detail = refusal.detail, "refused");
    DiskError::Refused(refusal)
}

/// Checks the content of a file. A damaged file is removed from the store.
fn is_right(store: &Store, file: FileId) -> bool {
    match store.check(file) {
        Ok(_) => true,
        // The disk is damaged, so the file has to be restored from another replica.
        Err(StoreError::Io(error)) if error.raw_os_error() == Some(libc::EIO) => {
            tracing::error!(%file, "cannot read a file: input/output error");
            store.set_aside(file).is_err()
        }
        Err(error @ StoreError::FileUnknown(_)) => {
            tracing::warn!(%file, %error, "found a damaged file");
            false
        }
        // Other errors do not indicate damaged content. For example, the file may still be being
        // written.
        Err(_) => true,
    }
}

/// Compares a page of the masters' list with the store.
fn compare(
    store: &Store,
    group: u64,
    after: FileId,
    last: FileId,
    listed: &[FileId],
) -> DiskOutput {
    let mut missing = Vec::new();
    let mut unlisted = Vec::new();
    match store.is_of(group) {
        Ok(true) => {
            let stored: BTreeSet<FileId> = store.between(after, last).into_iter().collect();
            let listed: BTreeSet<FileId> = listed.iter().copied().collect();
            missing.extend(listed.difference(&stored).take(COMPARED_MAX));
            unlisted.extend(stored.difference(&listed).take(COMPARED_MAX));
        }
        Ok(false) => tracing::error!(
            "{} belongs to another group of masters, so nothing is deleted; see its file GROUP",
            store.dir().display()
        ),
        Err(error) => {
            tracing::warn!(%error, "cannot read the group of masters that this store belongs to")
        }
    }

    DiskOutput::Compared { missing, unlisted }
}

/// Looks for a stored replica of the content. If there is one, returns the result for
/// `DiskOrder::Begin`.
fn find_replica(store: &Store, hash: Hash, is_checked: bool) -> Option<DiskResult> {
    let file = FileId::of(hash);
    match store.sealed(file) {
        _ if hash.is_nil() => None,
        Err(StoreError::FileUnknown(_)) => None,
        Ok(stat) if stat.hash != hash => Some(Err(disk_error(StoreError::ExistsDifferent {
            file,
            here: stat.hash,
            asked: hash,
        }))),
        Ok(_) if is_checked => Some(Err(DiskError::Unchecked(file))),
        Ok(stat) => Some(Ok(DiskOutput::Exists {
            length: stat.length,
        })),
        Err(error) => Some(Err(disk_error(error))),
    }
}

fn begin(store: &Store, upload: u64, length: Option<u64>, is_result: bool) -> DiskResult {
    // When storage nodes run out of space, workers start no chunks and masters record no files. So
    // the last free space is reserved for the results of running chunks.
    let needed = node::disk::STORAGE_FREE_BYTES_MIN.saturating_add(length.unwrap_or(0));
    let mut free = node::disk::free_bytes(store.dir());
    if free < needed {
        store
            .empty_trash(Duration::ZERO)
            .map_err(|error| refused(error.into()))?;
        free = node::disk::free_bytes(store.dir());
    }

    if !is_result && free < needed {
        tracing::warn!(
            free,
            length,
            "refusing an upload: not enough free disk space"
        );
        return Err(refused(StoreError::DiskFull.into()));
    }

    store
        .begin(upload, length)
        .map_err(|error| refused(error.into()))?;
    Ok(DiskOutput::Begun)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Delivers the result of an order, and returns the tickets of the results that follow from it.
    fn finish(queue: &mut ReadQueue, ticket: u64) -> Vec<u64> {
        let other = queue.push(FinishedOrder {
            ticket: DiskTicket(ticket),
            result: Ok(DiskOutput::Aborted),
            content: Vec::new(),
        });
        let results = other.into_iter().chain(std::iter::from_fn(|| queue.pop()));
        results.map(|finished| finished.ticket.0).collect()
    }

    #[test]
    fn reads_are_returned_in_order_and_delay_no_other_results() {
        let mut queue = ReadQueue::default();
        queue.tickets.extend([1, 3, 4].map(DiskTicket));

        assert_eq!(finish(&mut queue, 3), [0; 0]);
        assert_eq!(finish(&mut queue, 2), [2]);
        assert_eq!(finish(&mut queue, 1), [1, 3]);
        assert_eq!(finish(&mut queue, 4), [4]);
    }
}
