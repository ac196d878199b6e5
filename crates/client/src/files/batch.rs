//! Stores many files at the same time.
//!
//! A small file takes three round trips and almost no bandwidth: claim it with the masters, upload
//! it if that fails, record it. So the round trips of many small files overlap. Large files use the
//! full bandwidth by themselves and are uploaded one at a time.
//!
//! A record does not prove that storage still has the file, so the storage node is asked too, and
//! missing files are uploaded again.

use std::collections::BTreeSet;

use content::{Put, PutContent, PutError, Source, upload_number};
use wire::job::Input;
use wire::limit::SHORT_GRACE_PERIOD;
use wire::path::RelativePath;
use wire::record::StoredFile;
use wire::{
    Duration, ErrorCode, FileClass, FileId, FixedPart, Hash, Instant, NodeId, PeerId, RecordFile,
    ToClient, Writer,
};

use super::retention::SpaceWait;
use crate::connection::storage::STORAGE_SILENCE_MAX;
use crate::error::put_failed;
use crate::{ClientError, Connection};

/// Maximum number of files in a batch. A batch is looked up, uploaded and recorded before the next
/// one begins.
const FILES_PER_BATCH_MAX: usize = 256;
/// Maximum size of a batch in bytes. A larger file is a batch of its own.
const BATCH_BYTES_MAX: u64 = 256 << 20;
/// Maximum concurrent uploads. This is a storage node's limit per client. The node flushes uploads
/// that end at the same time to disk together.
const PUTS_MAX: usize = 64;
/// Maximum total size of the uploads in progress, in bytes. A larger file is uploaded alone.
const OPEN_BYTES_MAX: u64 = 16 << 20;

/// Maximum number of files in one `have_request`. A storage node accepts more only from operators.
const FILES_PER_QUERY_MAX: usize = 65_536;
/// Maximum number of a tree's files that one `record_file` message lists.
const PARTS_PER_MESSAGE: usize = 100_000;

/// A file that is stored or ready to be stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Staged {
    pub file: FileId,
    /// Hash of the whole file.
    pub hash: Hash,
    /// Length of the whole file in bytes.
    pub length: u64,
    /// `(offset, length)`, or `None` for the whole file.
    pub piece: Option<(u64, u64)>,
    pub executable: bool,
    /// True if the file is a tree: a listing of a directory's contents.
    pub is_tree: bool,
    /// See `Input::parts_length`.
    pub parts_length: Option<u64>,
}

impl Staged {
    /// Describes a whole file that is neither a tree nor executable.
    pub fn whole(hash: Hash, length: u64) -> Self {
        Self {
            file: FileId::of(hash),
            hash,
            length,
            piece: None,
            executable: false,
            is_tree: false,
            parts_length: None,
        }
    }

    /// Describes the file as a job's input at this path.
    pub fn to_input(self, path: RelativePath) -> Input {
        Input {
            hash: self.hash,
            file_length: self.length,
            piece: self.piece,
            path,
            executable: self.executable,
            is_tree: self.is_tree,
            modified_ns: None,
            parts_length: self.parts_length,
        }
    }
}

/// Whether files that are stored already have to be verified.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trust {
    /// A file is stored if the masters have its record and a storage node lists it.
    Known,
    /// A storage node must read its replica and verify the hash.
    Nothing,
}

/// A file to store.
#[derive(Clone, Copy)]
pub struct BatchFile<'a> {
    pub staged: Staged,
    /// If the file is a tree, the files that it lists.
    pub parts: &'a [FileId],
}

/// The state of a file in the cluster.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Found {
    Nowhere,
    /// The masters have a record of the file, but it has to be uploaded again.
    Recorded,
    /// The file and all its parts are stored.
    Stored,
}

/// Builds the frame of a request from its number.
type BuildFrame<'a> = &'a dyn Fn(u64) -> Vec<u8>;

/// An upload in progress.
struct OpenPut {
    /// Index of the file.
    at: usize,
    source: Source,
    content: PutContent,
    put: Put,
}

/// The outcome of one turn of receiving from a storage node.
#[derive(Default)]
struct PutReplies {
    /// Time of the last message or other sign of progress.
    received_at: Option<Instant>,
    /// The node's refusal, if its disk is full.
    no_space: Option<PutError>,
    /// The node's refusal of a file that the account may not store.
    not_allowed: Option<PutError>,
    /// The uploads of such files.
    refused: Vec<OpenPut>,
}

/// The outcome of uploading a batch.
struct PutBatch {
    /// The stored files, each with its index in the batch.
    stored: Vec<(usize, StoredFile)>,
    /// Set if the account is not allowed to store the remaining files.
    refusal: Option<PutError>,
}

impl Connection {
    /// Stores the files that are not stored yet, and returns which of them were new to the masters.
    /// `source` opens a file. If a file is a tree, `parts` are the files that it lists.
    pub fn store_each(
        &mut self,
        files: &[Staged],
        parts: &[FileId],
        trust: Trust,
        mut source: impl FnMut(usize) -> Result<Source, ClientError>,
    ) -> Result<Vec<bool>, ClientError> {
        let mut is_new = Vec::with_capacity(files.len());
        while is_new.len() < files.len() {
            let begin = is_new.len();
            let batch = &files[begin..begin + batch_length(&files[begin..])];
            let batch: Vec<_> = batch
                .iter()
                .map(|&staged| BatchFile { staged, parts })
                .collect();

            let mut missing = Vec::new();
            for (at, found) in self.find_each(&batch, trust)?.into_iter().enumerate() {
                is_new.push(found == Found::Nowhere);
                if found == Found::Stored {
                    self.add_transferred(batch[at].staged.length);
                } else {
                    missing.push(at);
                }
            }
            self.upload_batch(&batch, &missing, trust, |at| source(begin + at))?;
        }
        Ok(is_new)
    }

    /// Determines which files are stored, with one claim per file and a single query to storage.
    pub fn find_each(
        &mut self,
        files: &[BatchFile<'_>],
        trust: Trust,
    ) -> Result<Vec<Found>, ClientError> {
        let hashes: Vec<Hash> = files.iter().map(|file| file.staged.hash).collect();
        let mut found = Vec::with_capacity(files.len());
        let mut asked = Vec::new();
        for (file, is_recorded) in files.iter().zip(self.claim_files(&hashes)?) {
            // A long list of parts takes several messages. An earlier client may have sent only
            // some of them, so such a tree is always recorded again.
            let is_trusted = trust == Trust::Known && file.parts.len() <= PARTS_PER_MESSAGE;
            if !is_recorded {
                found.push(Found::Nowhere);
            } else if !is_trusted {
                found.push(Found::Recorded);
            } else {
                asked.push(file.staged.file);
                asked.extend(file.parts);
                found.push(Found::Stored);
            }
        }

        let mut lost = BTreeSet::new();
        for asked in asked.chunks(FILES_PER_QUERY_MAX) {
            let answers = asked.iter().zip(self.have_each(asked)?);
            lost.extend(
                answers
                    .filter(|(_, is_there)| !is_there)
                    .map(|(file, _)| *file),
            );
        }
        for (file, found) in files.iter().zip(&mut found) {
            let mut own = file.parts.iter().chain([&file.staged.file]);
            if *found != Found::Nowhere && own.any(|file| lost.contains(file)) {
                *found = Found::Recorded;
            }
        }
        Ok(found)
    }

    /// Uploads and records the files at the indexes `wanted`. A tree must come after its parts,
    /// unless those are stored.
    pub fn upload_batch(
        &mut self,
        files: &[BatchFile<'_>],
        wanted: &[usize],
        trust: Trust,
        source: impl FnMut(usize) -> Result<Source, ClientError>,
    ) -> Result<(), ClientError> {
        self.upload_batch_before(files, wanted, trust, source, None)
    }

    /// Like `upload_batch`. `next` builds a request that needs the files, and follows their records.
    pub(crate) fn upload_batch_before(
        &mut self,
        files: &[BatchFile<'_>],
        wanted: &[usize],
        trust: Trust,
        mut source: impl FnMut(usize) -> Result<Source, ClientError>,
        next: Option<BuildFrame<'_>>,
    ) -> Result<(), ClientError> {
        let staged: Vec<Staged> = files.iter().map(|file| file.staged).collect();
        let mut wanted = wanted.to_vec();
        while !wanted.is_empty() {
            // Unlike the monotonic clock, this one continues while a laptop is suspended.
            let begun_at = self.clock.wall();
            let PutBatch {
                mut stored,
                refusal,
            } = self.put_each(&staged, &wanted, trust, &mut source)?;

            // The stored files are recorded even after a refusal. Otherwise they would count against
            // the account's quota, but could not be deleted.
            if refusal.is_some() {
                stored.retain(|(at, _)| files[*at].parts.is_empty());
            }
            stored.sort_by_key(|(at, _)| *at);
            let records = stored.iter().map(|(at, file)| (file, files[*at].parts));
            self.record_each(records, next.filter(|_| refusal.is_none()))?;
            if let Some(refusal) = refusal {
                return Err(put_failed(refusal));
            }

            // If a job with the same content was removed, storage may have deleted a file between
            // its receipt and its record. Now that the files are claimed, that cannot happen again.
            let elapsed = Duration::from_micros(self.clock.wall().0.abs_diff(begun_at.0));
            if elapsed < SHORT_GRACE_PERIOD / 2 {
                break;
            }
            let ids: Vec<FileId> = wanted.iter().map(|at| staged[*at].file).collect();
            let mut are_there = self.have_each(&ids)?.into_iter();
            wanted.retain(|_| are_there.next() == Some(false));
        }
        Ok(())
    }

    /// Asks storage which of `files` it has.
    fn have_each(&mut self, files: &[FileId]) -> Result<Vec<bool>, ClientError> {
        let Some(first) = files.first() else {
            return Ok(Vec::new());
        };
        let deadline = self.clock.now() + self.timeout;
        let mut storage = self.storage()?;
        while self.clock.now() < deadline {
            if let Some(are_there) =
                self.have(storage, files, false, STORAGE_SILENCE_MAX.min(self.timeout))?
            {
                return Ok(are_there);
            }
            storage = self.next_storage(&BTreeSet::new())?.unwrap_or(storage);
        }
        Err(self.silent_storage("store", *first))
    }

    /// Uploads the files at the indexes `wanted`, and returns their receipts. Once a file is
    /// refused, only the open uploads are completed.
    fn put_each(
        &mut self,
        files: &[Staged],
        wanted: &[usize],
        trust: Trust,
        source: &mut impl FnMut(usize) -> Result<Source, ClientError>,
    ) -> Result<PutBatch, ClientError> {
        let mut batch = PutBatch {
            stored: Vec::with_capacity(wanted.len()),
            refusal: None,
        };

        let mut storage = self.storage()?;
        let mut wanted = wanted.iter().copied().peekable();
        let mut open: Vec<OpenPut> = Vec::new();
        let mut received_at = self.clock.now();
        let mut silent_since = received_at;
        let mut full: BTreeSet<NodeId> = BTreeSet::new();
        let mut refused: Vec<OpenPut> = Vec::new();
        let mut space = SpaceWait::default();
        loop {
            self.check_signals()?;
            if open.is_empty() && self.make_space(contents(&refused), true, &mut space)? {
                open.append(&mut refused);
                batch.refusal = None;
                self.restart_puts(&mut open);
                received_at = self.clock.now();
                silent_since = received_at;
            }
            while let Some(at) = wanted.peek().copied()
                && batch.refusal.is_none()
                && has_capacity(&open, files, at)
            {
                wanted.next();
                open.push(self.open_put(at, &files[at], source(at)?, trust));
            }
            let Some(first) = open.first() else {
                return Ok(batch);
            };

            let now = self.clock.now();
            let deadline = received_at + self.timeout;
            if now >= deadline {
                return Err(self.silent_storage("store", files[first.at].file));
            }
            if now.since(silent_since) >= STORAGE_SILENCE_MAX {
                storage = self.next_storage(&BTreeSet::new())?.unwrap_or(storage);
                silent_since = self.clock.now();
                self.restart_puts(&mut open);
            }

            let deadline = deadline.min(silent_since + STORAGE_SILENCE_MAX);
            let resend_at = self.send_puts(storage, &mut open, now)?;
            self.endpoint
                .wait(Some(resend_at.map_or(deadline, |at| at.min(deadline))));

            let replies = self.receive_put_replies(storage, &mut open)?;
            if let Some(at) = replies.received_at {
                received_at = at;
                silent_since = at;
            }
            batch.refusal = batch.refusal.or(replies.not_allowed);
            refused.extend(replies.refused);
            if let Some(error) = replies.no_space {
                full.extend(self.storage_node);
                if let Some(next) = self.next_storage(&full)? {
                    storage = next;
                } else if self.make_space(contents(&open), false, &mut space)? {
                    full.clear();
                    received_at = self.clock.now();
                    silent_since = received_at;
                } else {
                    return Err(put_failed(error));
                }
                self.restart_puts(&mut open);
                continue;
            }

            for stored in self.finish_puts(files, &mut open) {
                batch.stored.push(stored);
                space = SpaceWait::default();
            }
        }
    }

    fn open_put(&self, at: usize, staged: &Staged, source: Source, trust: Trust) -> OpenPut {
        let content = PutContent {
            hash: staged.hash,
            length: staged.length,
            class: class_of(staged),
            is_checked: trust == Trust::Nothing,
            is_replica: false,
        };
        OpenPut {
            at,
            source,
            content,
            put: self.new_put(content),
        }
    }

    /// Restarts the uploads after switching to another storage node.
    fn restart_puts(&self, open: &mut [OpenPut]) {
        for upload in open {
            upload.put = self.new_put(upload.content);
        }
    }

    /// Sends the frames that are due. Returns the earliest deadline of the uploads.
    fn send_puts(
        &mut self,
        storage: PeerId,
        open: &mut [OpenPut],
        now: Instant,
    ) -> Result<Option<Instant>, ClientError> {
        for upload in open.iter_mut() {
            let OpenPut { put, source, .. } = upload;
            put.send(source, &mut self.endpoint, storage, now)
                .map_err(put_failed)?;
        }

        let deadlines = open.iter().filter_map(|upload| upload.put.next_deadline());
        Ok(deadlines.min())
    }

    /// Passes the messages of a storage node to the uploads, and removes the refused ones.
    fn receive_put_replies(
        &mut self,
        storage: PeerId,
        open: &mut Vec<OpenPut>,
    ) -> Result<PutReplies, ClientError> {
        let mut replies = PutReplies::default();
        if self.endpoint.moving().contains(&storage) {
            let now = self.clock.now();
            replies.received_at = Some(now);
            for upload in open.iter_mut() {
                upload.put.on_moving(now);
            }
        }

        for frames in self.messages_from(storage) {
            let now = self.clock.now();
            replies.received_at = Some(now);
            let Ok(message) = ToClient::decode(&frames[0]) else {
                continue;
            };

            // Each upload ignores the messages meant for other uploads.
            let mut refused = Vec::new();
            for upload in open.iter_mut() {
                match upload.put.receive(&message, now) {
                    Err(
                        error @ PutError::Refused {
                            code: ErrorCode::DiskFull,
                            ..
                        },
                    ) => replies.no_space = Some(error),
                    Err(
                        error @ PutError::Refused {
                            code: ErrorCode::NotAllowed,
                            ..
                        },
                    ) => {
                        refused.push(upload.at);
                        replies.not_allowed = Some(error);
                    }
                    received => received.map_err(put_failed)?,
                }
            }
            let refused = open.extract_if(.., |upload| refused.contains(&upload.at));
            replies.refused.extend(refused);
        }
        Ok(replies)
    }

    /// Reports the progress, removes the completed uploads, and returns their receipts.
    fn finish_puts(
        &mut self,
        files: &[Staged],
        open: &mut Vec<OpenPut>,
    ) -> Vec<(usize, StoredFile)> {
        let held = open.iter().map(|upload| upload.put.held()).sum();
        let total = open.iter().map(|upload| upload.content.length).sum();
        self.report_progress(held, Some(total));

        let mut stored = Vec::new();
        for upload in open.extract_if(.., |upload| upload.put.receipts().is_some()) {
            let staged = &files[upload.at];
            let file = StoredFile {
                file: staged.file,
                hash: staged.hash,
                length: staged.length,
                class: class_of(staged),
                receipts: upload.put.receipts().unwrap_or_default().to_vec(),
            };
            stored.push((upload.at, file));
            self.add_transferred(staged.length);
        }
        stored
    }

    /// Creates an upload. Its number depends only on the content, so another process can continue
    /// an interrupted upload.
    fn new_put(&self, content: PutContent) -> Put {
        Put::new(self.cluster.node, upload_number(content.hash), content)
    }

    /// Records stored files with the masters, in order. Each file is paired with the files that it
    /// lists. `next` is sent last.
    fn record_each<'a>(
        &mut self,
        stored: impl Iterator<Item = (&'a StoredFile, &'a [FileId])>,
        next: Option<BuildFrame<'_>>,
    ) -> Result<(), ClientError> {
        let mut bodies = Vec::new();
        for (file, parts) in stored {
            let messages = parts.chunks(PARTS_PER_MESSAGE);
            for parts in messages.chain(parts.is_empty().then_some(parts)) {
                let mut body = Writer::new();
                file.encode(&mut body);
                for part in parts {
                    body.plain(part);
                }
                bodies.push(body);
            }
        }

        let sender = self.cluster.node;
        let build = |at: usize, request| match next {
            Some(next) if at == bodies.len() => next(request),
            Some(_) | None => RecordFile {
                request,
                ..RecordFile::DEFAULT
            }
            .frame(sender, &bodies[at].bytes),
        };
        let count = bodies.len() + usize::from(next.is_some());
        self.commit_each(count, build).map(drop)
    }
}

fn contents(uploads: &[OpenPut]) -> impl Iterator<Item = PutContent> {
    uploads.iter().map(|upload| upload.content)
}

fn class_of(staged: &Staged) -> FileClass {
    if staged.is_tree {
        FileClass::Tree
    } else {
        FileClass::Input
    }
}

/// Returns the number of files in the next batch. Batches are limited because storage deletes
/// uploads that stay unrecorded for too long.
fn batch_length(files: &[Staged]) -> usize {
    let mut bytes = 0;
    let is_within = |staged: &&Staged| {
        bytes += staged.length;
        bytes <= BATCH_BYTES_MAX
    };
    files
        .iter()
        .take(FILES_PER_BATCH_MAX)
        .take_while(is_within)
        .count()
        .max(1)
}

/// True if the upload of the file at `at` can start now. Files with equal contents have the same
/// upload number, so they are uploaded one after the other.
fn has_capacity(open: &[OpenPut], files: &[Staged], at: usize) -> bool {
    let bytes: u64 = open.iter().map(|upload| upload.content.length).sum();
    let is_open = open
        .iter()
        .any(|upload| files[upload.at].file == files[at].file);
    open.is_empty()
        || (open.len() < PUTS_MAX && bytes + files[at].length <= OPEN_BYTES_MAX && !is_open)
}
