//! Answers the kernel's reads, from the cache or once their blocks have arrived.

use std::cell::RefCell;
use std::io;
use std::sync::Arc;

use content::{Cached, FetchError, NeededData, Observation};

use super::{Counts, FileServer, Pin, wanted};
use crate::mount::fetcher::{Block, CachePin, FetchedBytes, InputError};
use crate::mount::inodes::MissingEntry;
use crate::mount::input::Content;
use crate::mount::kernel::Kernel;
use crate::mount::policy::AWAITED_SIZE_MAX;
use crate::mount::workspace::Need;

thread_local! {
    /// A read buffer for each thread.
    static BUFFER: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// A read request from the kernel.
#[derive(Clone, Copy)]
pub(in crate::mount) struct ReadRequest {
    pub(in crate::mount) inode: u64,
    /// The process id that the kernel has reported.
    pub(in crate::mount) reader: u32,
    pub(in crate::mount) offset: u64,
    /// The number of bytes to read.
    pub(in crate::mount) size: u32,
}

/// The range of a stored file that answers a request.
struct StoredRead {
    content: Content,
    offset: u64,
    size: usize,
    /// Set if the file is not open. Then only this read keeps the file in the cache, and checks
    /// whether it has changed.
    pin: Option<Pin>,
}

impl StoredRead {
    fn new(request: ReadRequest, content: Content, pin: Option<Pin>) -> Self {
        let left = content.length.saturating_sub(request.offset);
        Self {
            content,
            offset: content.offset + request.offset.min(content.length),
            size: u64::from(request.size).min(left) as usize,
            pin,
        }
    }
}

impl<K: Kernel> FileServer<K> {
    /// Reads the open file with this number.
    pub(in crate::mount) fn read(
        self: &Arc<Self>,
        number: u64,
        request: ReadRequest,
        reply: K::ReadReply,
    ) {
        let open_file = self.open.lock().files.get(&number).cloned();
        let Some(open_file) = open_file else {
            return K::fail_read(reply, libc::EBADF);
        };
        let Some((cached, observation)) = &open_file.cached else {
            return self.read_unopened(request, reply);
        };

        let read = StoredRead::new(request, open_file.content, None);
        self.read_stored(request, read, cached, observation, reply);
    }

    /// Reads a file for which the kernel sends no opens, or that had no stored content at its open.
    pub(in crate::mount) fn read_unopened(
        self: &Arc<Self>,
        request: ReadRequest,
        reply: K::ReadReply,
    ) {
        let ReadRequest { inode, reader, .. } = request;
        let missing = self.inodes().missing(inode, None);
        if let Some(missing) = missing {
            return self.read_missing(request, missing, reply);
        }

        // No run uses a file that is not visible in the mount.
        let Some(content) = self.inodes().content(inode) else {
            return K::fail_read(reply, libc::ESTALE);
        };
        if content.length == 0 {
            return K::read(reply, &[]);
        }

        if content.is_whole()
            && let Some(listing) = self.inodes().listing_with(inode, content.file)
        {
            let pin = CachePin::new(self.cache.clone(), content.file);
            let server = self.clone();
            let read = move |reply| server.read_content(request, content, true, reply);
            return self.when_restored(listing, pin, reader, reply, K::fail_read, read);
        }
        self.read_content(request, content, false, reply);
    }

    /// Reads a file that is not stored from one of its uploaded ranges, or else requests the bytes.
    fn read_missing(
        self: &Arc<Self>,
        request: ReadRequest,
        missing: MissingEntry,
        reply: K::ReadReply,
    ) {
        let ReadRequest {
            inode,
            reader,
            offset,
            size,
        } = request;
        let bytes = offset..missing.length.min(offset + u64::from(size));
        if bytes.is_empty() {
            return K::read(reply, &[]);
        }

        if let Some((start, content)) = missing.range_with(&bytes) {
            let offset = offset - start;
            return self.read_content(ReadRequest { offset, ..request }, content, false, reply);
        }

        let need = if missing.ranges.is_empty() {
            Need::Content
        } else {
            Need::Range(bytes)
        };
        let server = self.clone();
        let then = move |answered| match answered {
            Ok(()) => server.read_unopened(request, reply),
            Err(error) => K::fail_read(reply, error),
        };
        self.when_answered(inode, need, missing, reader, Box::new(then));
    }

    /// Reads a file that is not open. `is_restored` is true for a sparse result.
    fn read_content(
        self: &Arc<Self>,
        request: ReadRequest,
        content: Content,
        is_restored: bool,
        reply: K::ReadReply,
    ) {
        // Pin the file before reading its state: an eviction would look like a change.
        let pin = CachePin::new(self.cache.clone(), content.file);
        let store = self.cache.store();
        let cached = match store.cached(content.file, content.hash, content.file_length) {
            Ok(cached) => cached,
            Err(error) => return self.fail_read(request, content, error.into(), reply),
        };

        // A full cache can drop the oldest blocks of an incomplete file, but not of a complete one.
        if is_restored || cached.length > AWAITED_SIZE_MAX && !cached.is_whole() {
            self.being_read.renew(&self.cache, content.file);
        } else {
            self.being_read.release(content.file);
        }

        let read = StoredRead::new(request, content, Some(pin));
        self.read_stored(request, read, &cached, &cached.observe(), reply);
    }

    fn read_stored(
        self: &Arc<Self>,
        request: ReadRequest,
        read: StoredRead,
        cached: &Cached,
        observation: &Observation,
        mut reply: K::ReadReply,
    ) {
        let length = read.size as u64;
        if length == 0 {
            return K::read(reply, &[]);
        }

        if cached.holds(read.offset, length) {
            match self.answer_read(&read, cached, observation, None, reply) {
                Ok(()) => {
                    if !cached.is_whole() {
                        self.fetcher.touched(cached.file, read.offset, length);
                    }
                    return self.note_read(request.inode, request.offset, length, false);
                }
                // The file was removed or changed since it was opened.
                Err((back, error)) => {
                    tracing::debug!(file = %cached.file, %error, "a cached file was removed or changed: fetching it again");
                    reply = back;
                }
            }
        }

        self.fetch_and_answer(request, read, reply);
        self.note_read(request.inode, request.offset, length, true);
    }

    fn fetch_and_answer(
        self: &Arc<Self>,
        request: ReadRequest,
        read: StoredRead,
        reply: K::ReadReply,
    ) {
        self.close_idle_files_if_evicted();
        let content = read.content;
        let need = NeededData::Range {
            offset: read.offset,
            length: read.size as u64,
        };
        let fail = |reply| K::fail_read(reply, libc::EIO);
        let reply = self.waiting.add(request.reader, reply, fail);

        let server = self.clone();
        let then = move |answer: Result<FetchedBytes<'_>, &FetchError>| {
            let Some(reply) = reply.take() else { return };
            let newest = match answer {
                Ok(answer) => answer.recent_block,
                Err(why) => return server.fail_read(request, content, why.into(), reply),
            };

            let store = server.cache.store();
            let answered = match store.cached(content.file, content.hash, content.file_length) {
                Ok(cached) => server.answer_read(&read, &cached, &cached.observe(), newest, reply),
                Err(error) => Err((reply, io::Error::other(error))),
            };
            if let Err((reply, error)) = answered {
                server.fail_read(request, content, InputError::temporary(error), reply);
            }
        };
        self.fetcher
            .request(wanted(&content), need, self.read_timeout, then);
    }

    fn fail_read(
        &self,
        request: ReadRequest,
        content: Content,
        error: InputError,
        reply: K::ReadReply,
    ) {
        self.failed(content.file, request.reader, error);
        K::fail_read(reply, libc::EIO);
    }

    /// Answers a read from a recently fetched block or the cache file.
    fn answer_read(
        &self,
        read: &StoredRead,
        cached: &Cached,
        observation: &Observation,
        newest: Option<&Arc<Block>>,
        reply: K::ReadReply,
    ) -> Result<(), (K::ReadReply, io::Error)> {
        let StoredRead { offset, size, .. } = *read;
        let newest = newest.filter(|block| block.file == cached.file).cloned();
        let block = newest.or_else(|| self.fetcher.recent_block(cached.file, offset));

        if let Some(block) = &block
            && let Some(bytes) = block.covers(offset, size)
        {
            K::read(reply, bytes);
            if block.offset + block.bytes.len() as u64 == offset + size as u64 {
                self.fetcher.free_block(block);
            }
        } else {
            // The buffer is reused, and grows to at most 1 MiB, the kernel's largest request.
            let mut buffer = BUFFER.take();
            buffer.resize(buffer.len().max(size), 0);
            if let Err(error) = read_checked(read, cached, observation, &mut buffer[..size]) {
                return Err((reply, error));
            }
            K::read(reply, &buffer[..size]);
            BUFFER.set(buffer);
        }

        Counts::add(&self.counts.bytes_served, size as u64);
        Ok(())
    }
}

/// Reads from the cache file, and checks for changes afterwards: the kernel would keep a wrong
/// answer. For an incomplete file that is open, `check_for_change` does that.
fn read_checked(
    read: &StoredRead,
    cached: &Cached,
    observation: &Observation,
    into: &mut [u8],
) -> io::Result<()> {
    let outcome = cached.read_at(into, read.offset);

    let is_checked = observation.was_sealed() || read.pin.is_some();
    let is_verified = || cached.holds(read.offset, read.size as u64);
    if is_checked && (cached.was_touched_since(observation) || !is_verified()) {
        return Err(io::Error::other("the file was changed"));
    }
    outcome
}
