//! Stores many files at the same time.
//!
//! A small file takes three round trips and almost no bandwidth: ask the masters for its record, upload it, record it.
//! So the round trips of many small files overlap. Large files use the full bandwidth by themselves and are uploaded
//! one at a time.
//!
//! A record does not prove that storage still has the file, so the storage node is asked too, and missing files are
//! uploaded again.

use std::collections::BTreeSet;

use content::{Put, PutAction, PutContent, PutError, Source, upload_number};
use node::Frames;
use wire::record::StoredFile;
use wire::{ErrorCode, FileClass, FileId, FixedPart, Hash, NodeId, RecordFile, ToClient, Writer};

use crate::error::put_failed;
use crate::storage::STORAGE_SILENCE_MAX;
use crate::{ClientError, Connection};

/// Maximum number of files in a batch. A batch is looked up, uploaded and recorded before the next one begins.
const FILES_PER_BATCH_MAX: usize = 256;
/// Maximum size of a batch in bytes. A larger file is a batch of its own.
const BATCH_BYTES_MAX: u64 = 256 << 20;
/// Maximum concurrent uploads. This is a storage node's limit per client. The node flushes uploads that end at the same
/// time to disk together.
const PUTS_MAX: usize = 64;
/// Maximum total size of the uploads in progress, in bytes. A larger file is uploaded alone.
const OPEN_BYTES_MAX: u64 = 16 << 20;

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

/// Whether files that are stored already have to be verified.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trust {
    /// A file is stored if the masters have its record and a storage node lists it.
    Known,
    /// A storage node must read its copy and verify the hash.
    Nothing,
}

/// The masters' record of a file.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Recorded {
    No,
    /// Nothing refers to the file, so it may be deleted soon.
    Idle,
    Needed,
}

/// An upload in progress.
struct OpenPut {
    /// Index of the file.
    at: usize,
    source: Source,
    content: PutContent,
    put: Put,
}

impl Connection {
    fn recorded(&mut self, files: &[Staged]) -> Result<Vec<Recorded>, ClientError> {
        let ids: Vec<_> = files.iter().map(|staged| staged.file).collect();
        let records = self.each_file(&ids)?;
        let recorded = |(staged, record): (&Staged, Option<wire::record::FileRecord>)| match record
        {
            Some(record) if record.hash == staged.hash && record.needed_by > 0 => {
                Ok(Recorded::Needed)
            }
            Some(record) if record.hash == staged.hash => Ok(Recorded::Idle),
            Some(_) => {
                let detail = format!("another file is already stored as {}", staged.file);
                Err(ClientError::Refused {
                    code: ErrorCode::ExistsDifferent,
                    detail,
                })
            }
            None => Ok(Recorded::No),
        };
        files.iter().zip(records).map(recorded).collect()
    }

    /// Stores the files that are not stored yet, and returns which of them were new to the masters. `source` opens a
    /// file. If a file is a tree, `parts` are the files that it lists.
    pub(crate) fn store_each(
        &mut self,
        files: &[Staged],
        parts: &[FileId],
        trust: Trust,
        mut source: impl FnMut(usize) -> Result<Source, ClientError>,
    ) -> Result<Vec<bool>, ClientError> {
        let mut is_new = Vec::with_capacity(files.len());
        // A long list of parts takes several messages. An earlier client may have sent only some of them, so such a
        // tree is always recorded again.
        let is_long = parts.len() > PARTS_PER_MESSAGE;
        while is_new.len() < files.len() {
            let begin = is_new.len();
            let batch = &files[begin..begin + batch_length(&files[begin..])];
            let recorded = self.recorded(batch)?;
            is_new.extend(recorded.iter().map(|recorded| *recorded == Recorded::No));
            // A file that nothing refers to is uploaded again. That transfers no content, but keeps the file from being
            // deleted.
            let is_kept = |at: &usize| {
                recorded[at - begin] == Recorded::Needed && trust == Trust::Known && !is_long
            };
            let (known, mut missing): (Vec<usize>, Vec<usize>) =
                (begin..is_new.len()).partition(is_kept);
            let ids: Vec<FileId> = known.iter().map(|at| files[*at].file).collect();
            for (at, is_there) in known.into_iter().zip(self.have_each(&ids)?) {
                if is_there {
                    self.add_transferred(files[at].length);
                } else {
                    missing.push(at);
                }
            }
            let stored = self.put_each(files, &missing, trust, &mut source)?;
            for parts in parts
                .chunks(PARTS_PER_MESSAGE)
                .chain(parts.is_empty().then_some(parts))
            {
                self.record_each(&stored, parts)?;
            }
        }
        Ok(is_new)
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

    /// Uploads the files at the indexes `wanted`, and returns their receipts.
    fn put_each(
        &mut self,
        files: &[Staged],
        wanted: &[usize],
        trust: Trust,
        source: &mut impl FnMut(usize) -> Result<Source, ClientError>,
    ) -> Result<Vec<StoredFile>, ClientError> {
        let mut stored = Vec::with_capacity(wanted.len());
        if wanted.is_empty() {
            return Ok(stored);
        }
        let mut storage = self.storage()?;
        let mut wanted = wanted.iter().copied().peekable();
        let mut open: Vec<OpenPut> = Vec::new();
        let mut received_at = self.clock.now();
        let mut silent_since = received_at;
        let mut full: BTreeSet<NodeId> = BTreeSet::new();
        loop {
            self.check_signals()?;
            while let Some(at) = wanted.peek().copied()
                && has_room(&open, files, at)
            {
                wanted.next();
                let (staged, source) = (&files[at], source(at)?);
                let content = PutContent {
                    hash: staged.hash,
                    length: staged.length,
                    class: class_of(staged),
                    is_checked: trust == Trust::Nothing,
                    is_copy: false,
                };
                open.push(OpenPut {
                    at,
                    source,
                    content,
                    put: self.new_put(content),
                });
            }
            let Some(first) = open.first() else {
                return Ok(stored);
            };
            let now = self.clock.now();
            let mut deadline = received_at + self.timeout;
            if now >= deadline {
                return Err(self.silent_storage("store", files[first.at].file));
            }
            if now.since(silent_since) >= STORAGE_SILENCE_MAX {
                storage = self.next_storage(&BTreeSet::new())?.unwrap_or(storage);
                silent_since = self.clock.now();
                open.iter_mut()
                    .for_each(|upload| upload.put = self.new_put(upload.content));
            }
            deadline = deadline.min(silent_since + STORAGE_SILENCE_MAX);
            for upload in &mut open {
                for action in upload.put.actions(now) {
                    let frames = match action {
                        PutAction::Send { frame } => Frames::from(frame),
                        PutAction::SendBlock {
                            frame,
                            offset,
                            length,
                        } => [
                            frame,
                            upload.source.read(offset, length).map_err(put_failed)?,
                        ]
                        .into(),
                    };
                    // If the queue is full, the frame is lost and sent again later.
                    let _ = self.endpoint.send(storage, frames);
                }
                deadline = upload
                    .put
                    .next_deadline()
                    .map_or(deadline, |at| at.min(deadline));
            }
            self.endpoint.wait(Some(deadline));
            if self.endpoint.moving().contains(&storage) {
                received_at = self.clock.now();
                silent_since = received_at;
                open.iter_mut()
                    .for_each(|upload| upload.put.on_moving(received_at));
            }
            let mut no_room = None;
            for frames in self.messages_from(storage) {
                received_at = self.clock.now();
                silent_since = received_at;
                let Ok(message) = ToClient::decode(&frames[0]) else {
                    continue;
                };
                // Each upload ignores the messages for others.
                for upload in &mut open {
                    match upload.put.receive(&message, received_at) {
                        Err(
                            error @ PutError::Refused {
                                code: ErrorCode::DiskFull,
                                ..
                            },
                        ) => no_room = Some(error),
                        received => received.map_err(put_failed)?,
                    }
                }
            }
            if let Some(error) = no_room {
                full.extend(self.storage_node);
                storage = self.next_storage(&full)?.ok_or_else(|| put_failed(error))?;
                open.iter_mut()
                    .for_each(|upload| upload.put = self.new_put(upload.content));
                continue;
            }
            let held = open.iter().map(|upload| upload.put.held()).sum();
            self.report_progress(
                held,
                Some(open.iter().map(|upload| upload.content.length).sum()),
            );
            for upload in open.extract_if(.., |upload| upload.put.receipts().is_some()) {
                let staged = &files[upload.at];
                let receipts = upload.put.receipts().unwrap_or_default().to_vec();
                let (file, hash, length, class) =
                    (staged.file, staged.hash, staged.length, class_of(staged));
                stored.push(StoredFile {
                    file,
                    hash,
                    length,
                    class,
                    receipts,
                });
                self.add_transferred(length);
            }
        }
    }

    /// Creates an upload. Its number depends only on the content, so another process can continue an interrupted
    /// upload.
    fn new_put(&self, content: PutContent) -> Put {
        Put::new(self.cluster.node, upload_number(content.hash), content)
    }

    /// Records stored files with the masters. `parts` are the files that a tree lists.
    fn record_each(&mut self, stored: &[StoredFile], parts: &[FileId]) -> Result<(), ClientError> {
        let bodies: Vec<Writer> = stored
            .iter()
            .map(|file| {
                let mut body = Writer::new();
                file.encode(&mut body);
                parts.iter().for_each(|part| {
                    body.plain(part);
                });
                body
            })
            .collect();
        let sender = self.cluster.node;
        let build = |at: usize, request| {
            RecordFile {
                request,
                ..RecordFile::DEFAULT
            }
            .frame(sender, &bodies[at].bytes)
        };
        self.commit_each(stored.len(), build).map(drop)
    }
}

fn class_of(staged: &Staged) -> FileClass {
    if staged.is_tree {
        FileClass::Tree
    } else {
        FileClass::Input
    }
}

/// Returns the number of files in the next batch. Batches are limited because storage deletes uploads that stay
/// unrecorded for too long.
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

/// True if the upload of the file at `at` can start now. Files with equal contents have the same upload number, so they
/// are uploaded one after the other.
fn has_room(open: &[OpenPut], files: &[Staged], at: usize) -> bool {
    let bytes: u64 = open.iter().map(|upload| upload.content.length).sum();
    let is_open = open
        .iter()
        .any(|upload| files[upload.at].file == files[at].file);
    open.is_empty()
        || (open.len() < PUTS_MAX && bytes + files[at].length <= OPEN_BYTES_MAX && !is_open)
}
