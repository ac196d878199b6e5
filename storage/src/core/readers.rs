//! Checks which files an account may read. The masters decide, and their answers are cached for a short time.
//!
//! An account learns nothing about a file that it may not read, not even that it is stored. If it uploads the same
//! content, it has to send all bytes.

use std::collections::{BTreeMap, BTreeSet};

use wire::{Answer, ClientKey, Duration, ErrorCode, FileId, Instant, PeerId, Query, Subject, ToStorage, Writer, bit};

use super::{Action, Storage};

/// How long an answer stays in the cache.
const ANSWER_TIME: Duration = Duration::from_secs(2);
/// Maximum number of messages that wait for an answer from the masters.
const WAITING_MAX: usize = 4_096;
/// Maximum number of files in one request of an account. All must fit into one query to the masters.
const FILES_MAX: usize = 65_536;

#[derive(Debug, Default)]
pub(super) struct Readers {
    /// Cached answers: whether the key may read the file, and when the answer arrived.
    known: BTreeMap<(ClientKey, FileId), (bool, Instant)>,
    /// Messages that wait for an answer, keyed by the request number of the query.
    waiting: BTreeMap<u64, WaitingMessage>,
}

#[derive(Debug)]
struct WaitingMessage {
    from: PeerId,
    key: ClientKey,
    frame: Vec<u8>,
    /// The files in the query to the masters.
    files: Vec<FileId>,
    since: Instant,
}

/// A placeholder uuid that no file has. A query for it returns whether the account may store files.
pub(super) const MAY_WRITE: FileId = FileId::NIL;

/// The files that a message reads.
fn files_of(message: &ToStorage<'_>) -> Vec<FileId> {
    match message {
        ToStorage::FileRequest(request, _) => vec![request.file_uuid],
        ToStorage::HaveRequest(_, body) => body.as_chunks::<16>().0.iter().map(|id| FileId(*id)).collect(),
        ToStorage::PutBegin(begin, _) if !begin.hash.is_nil() => vec![MAY_WRITE, FileId::of(begin.hash)],
        ToStorage::PutBegin(..) => vec![MAY_WRITE],
        ToStorage::PutCommit(commit, _) => vec![FileId::of(commit.hash)],
        ToStorage::Error(..)
        | ToStorage::NodeWelcome(..)
        | ToStorage::LeaderHeartbeat(..)
        | ToStorage::Committed(..)
        | ToStorage::PutBlock(..)
        | ToStorage::CopyFiles(..)
        | ToStorage::ReconcileFiles(..)
        | ToStorage::Answer(..) => Vec::new(),
    }
}

impl Storage {
    /// Returns those files in a message that its sender may read. Returns `None` if the masters must be asked first;
    /// the message is then queued, or refused with `busy`.
    pub(super) fn readable(
        &mut self,
        from: PeerId,
        key: ClientKey,
        frame: &[u8],
        message: &ToStorage<'_>,
    ) -> Option<BTreeSet<FileId>> {
        let (now, files) = (self.now, files_of(message));
        self.readers.known.retain(|_, (_, at)| now.since(*at) < ANSWER_TIME);
        self.readers.waiting.retain(|_, waiting| now.since(waiting.since) < ANSWER_TIME);
        let known = |file: &FileId| self.readers.known.get(&(key, *file)).map(|(may_read, _)| *may_read);
        // Sorted, without duplicates.
        let unknown: BTreeSet<FileId> = files.iter().filter(|file| known(file).is_none()).copied().collect();
        if unknown.is_empty() {
            return Some(files.into_iter().filter(|file| known(file) == Some(true)).collect());
        }
        let may_ask = self.readers.waiting.len() < WAITING_MAX && unknown.len() <= FILES_MAX;
        let Some(leader) = self.leader().filter(|_| may_ask) else {
            let detail = "cannot ask the masters who may read this file: try again";
            let node = self.config.node;
            let (kind, request) = (message.kind(), message.request());
            let frame = wire::error_frame(node, ErrorCode::Busy, Some(kind), request, wire::JobId::NIL, detail);
            self.actions.push(Action::Send { to: from, frame });
            return None;
        };
        let request = self.next_request();
        let mut body = Writer::new();
        body.plain(&key);
        unknown.iter().for_each(|file| {
            body.plain(file);
        });
        let query = Query { request, subject: Subject::Readable as u16, ..Query::DEFAULT };
        self.send(leader, &query, &body.bytes);
        let waiting =
            WaitingMessage { from, key, frame: frame.to_vec(), files: unknown.into_iter().collect(), since: now };
        self.readers.waiting.insert(request, waiting);
        None
    }

    /// Handles the message that waited for this answer.
    pub(super) fn on_answer(&mut self, answer: &Answer, bits: &[u8]) {
        let Some(waiting) = self.readers.waiting.remove(&answer.request) else { return };
        if bits.len() != waiting.files.len().div_ceil(8) {
            return;
        }
        for (position, file) in waiting.files.into_iter().enumerate() {
            self.readers.known.insert((waiting.key, file), (bit(bits, position), self.now));
        }
        self.on_frame(waiting.from, waiting.key, &waiting.frame, 0);
        // Do not cache refusals: the account may gain access at any time.
        self.readers.known.retain(|_, (may_read, _)| *may_read);
    }
}
