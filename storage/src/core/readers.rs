//! Checks which files an account or a worker may read. The masters decide, and their answers are cached for a short time.
//!
//! An account learns nothing about a file that it may not read, not even that it is stored. If it uploads the same
//! content, it has to send all bytes. A worker may read the files that live jobs need.

use std::collections::{BTreeMap, BTreeSet};

use wire::query::{CheckReadable, FileVerdicts, Question};
use wire::{Answer, ClientKey, Duration, ErrorCode, FileId, Instant, PeerId, Role, ToStorage};

use super::{Action, Storage};

/// How long an answer stays in the cache.
const ANSWER_TIME: Duration = Duration::from_secs(2);
/// The same for a worker. While no master leads, its answers do not expire, so that running programs go on reading.
const WORKER_ANSWER_TIME: Duration = Duration::from_secs(60);
/// Maximum number of messages that wait for an answer from the masters.
const WAITING_MAX: usize = 4_096;
/// Maximum number of files in one request of an account. All must fit into one query to the masters.
const FILES_MAX: usize = 65_536;

#[derive(Debug, Default)]
pub(super) struct Readers {
    /// Files that a key may read, and until when. Refusals are not cached: access may be gained at any time.
    allowed: BTreeMap<(ClientKey, FileId), Instant>,
    /// When expired answers are dropped next.
    sweep_at: Instant,
    /// The refusals in the answer that is being handled.
    refused: BTreeSet<FileId>,
    /// Messages that wait for an answer, keyed by the request number of the query.
    waiting: BTreeMap<u64, WaitingMessage>,
}

#[derive(Debug)]
struct WaitingMessage {
    from: PeerId,
    sender: KeyedPeer,
    frame: Vec<u8>,
    /// The files in the query to the masters.
    files: Vec<FileId>,
    since: Instant,
}

/// An account with a limit of its own.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum LimitedAccount {
    Operators,
    /// A user's id in the ledger.
    User(u64),
}

/// A peer whose rights the masters decide.
#[derive(Clone, Copy, Debug)]
pub(super) struct KeyedPeer {
    key: ClientKey,
    /// The account whose limits apply. `None` for a worker that serves all accounts.
    pub account: Option<LimitedAccount>,
    pub is_worker: bool,
}

/// A placeholder uuid that no file has. A query for it returns whether the account may store files.
pub(super) const MAY_WRITE: FileId = FileId::NIL;

/// The files that a message reads.
fn files_of(message: &ToStorage<'_>, is_worker: bool) -> Vec<FileId> {
    match message {
        // A worker always sends all bytes, so that its uploads need no master.
        ToStorage::PutBegin(..) | ToStorage::PutCommit(..) if is_worker => Vec::new(),
        ToStorage::FileRequest(request, _) => vec![request.file_uuid],
        ToStorage::HaveRequest(_, body) => body
            .as_chunks::<16>()
            .0
            .iter()
            .map(|id| FileId(*id))
            .collect(),
        ToStorage::PutBegin(begin, _) if !begin.hash.is_nil() => {
            vec![MAY_WRITE, FileId::of(begin.hash)]
        }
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
    /// The peer with this key. `None` if it may read and store everything.
    pub(super) fn keyed_peer(&self, key: ClientKey) -> Option<KeyedPeer> {
        if key == ClientKey::default() || self.config.masters.is_empty() {
            return None;
        }
        // The masters sort their list. A key that it lacks counts with the operators' tokens.
        let keys = self.masters.keys();
        let listed = keys
            .binary_search_by_key(&key, |listed| listed.key)
            .ok()
            .map(|position| keys[position]);
        let account = match listed.map(|listed| listed.account.get()) {
            Some(0) => None,
            None | Some(u64::MAX) => Some(LimitedAccount::Operators),
            Some(id) => Some(LimitedAccount::User(id)),
        };
        Some(KeyedPeer {
            key,
            account,
            is_worker: listed.is_some_and(|listed| listed.role == Role::Worker as u8),
        })
    }

    /// Returns those files in a message that its sender may read. Returns `None` if the masters must be asked first;
    /// the message is then queued, or refused with `busy`.
    pub(super) fn readable(
        &mut self,
        from: PeerId,
        sender: KeyedPeer,
        frame: &[u8],
        message: &ToStorage<'_>,
    ) -> Option<BTreeSet<FileId>> {
        let (now, key, files) = (self.now, sender.key, files_of(message, sender.is_worker));
        let has_leader = self.leader().is_some();
        if now >= self.readers.sweep_at {
            self.readers.sweep_at = now + ANSWER_TIME;
            self.readers
                .allowed
                .retain(|_, until| now < *until || !has_leader);
            self.readers
                .waiting
                .retain(|_, waiting| now.since(waiting.since) < ANSWER_TIME);
        }
        let is_current = |until: &Instant| now < *until || sender.is_worker && !has_leader;
        let known = |file: &FileId| match self
            .readers
            .allowed
            .get(&(key, *file))
            .is_some_and(is_current)
        {
            true => Some(true),
            false => self.readers.refused.contains(file).then_some(false),
        };
        // Sorted, without duplicates.
        let unknown: BTreeSet<FileId> = files
            .iter()
            .filter(|file| known(file).is_none())
            .copied()
            .collect();
        if unknown.is_empty() {
            return Some(
                files
                    .into_iter()
                    .filter(|file| known(file) == Some(true))
                    .collect(),
            );
        }
        let may_ask = self.readers.waiting.len() < WAITING_MAX && unknown.len() <= FILES_MAX;
        let Some(leader) = self.leader().filter(|_| may_ask) else {
            let detail = "cannot ask the masters who may read this file: try again";
            let node = self.config.node;
            let (kind, request) = (message.kind(), message.request());
            let frame = wire::error_frame(
                node,
                ErrorCode::Busy,
                Some(kind),
                request,
                wire::JobId::NIL,
                detail,
            );
            self.actions.push(Action::Send { to: from, frame });
            return None;
        };
        let request = self.next_request();
        let files: Vec<FileId> = unknown.into_iter().collect();
        let question = CheckReadable {
            key,
            files: files.clone(),
        };
        self.actions.push(Action::Send {
            to: leader,
            frame: question.frame(self.config.node, request, 0),
        });
        let waiting = WaitingMessage {
            from,
            sender,
            frame: frame.to_vec(),
            files,
            since: now,
        };
        self.readers.waiting.insert(request, waiting);
        None
    }

    /// Handles the message that waited for this answer.
    pub(super) fn on_answer(&mut self, answer: &Answer, body: &[u8]) {
        let Some(waiting) = self.readers.waiting.remove(&answer.request) else {
            return;
        };
        let Ok(FileVerdicts { are_allowed }) = CheckReadable::read_answer(body) else {
            return;
        };
        if are_allowed.len() != waiting.files.len() {
            return;
        }
        let KeyedPeer { key, is_worker, .. } = waiting.sender;
        let until = self.now
            + if is_worker {
                WORKER_ANSWER_TIME
            } else {
                ANSWER_TIME
            };
        for (file, is_allowed) in waiting.files.into_iter().zip(are_allowed) {
            if is_allowed {
                self.readers.allowed.insert((key, file), until);
            } else {
                self.readers.refused.insert(file);
            }
        }
        self.on_frame(waiting.from, key, &waiting.frame, 0);
        self.readers.refused.clear();
    }
}
