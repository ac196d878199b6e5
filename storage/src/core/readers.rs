//! Checks which files an account or a worker may read. The masters decide, and their answers are
//! cached for a short time.
//!
//! An account learns nothing about a file that it may not read, not even that it is stored. If it
//! uploads the same content, it has to send all bytes. A worker may read the files that live jobs
//! need.

use std::collections::{BTreeMap, BTreeSet};

use wire::limit::ATTACHED_SIZE_MAX;
use wire::query::{CheckReadable, KeyRights, StorageQuota, TypedQuery};
use wire::{Answer, ClientKey, Duration, FileId, Instant, PeerId, Role, ToStorage};

use super::{Action, Storage, busy};

/// How long an answer stays in the cache.
const ANSWER_TIME: Duration = Duration::from_secs(2);
/// How long an answer for a worker stays in the cache. While there is no leader, these answers do
/// not expire, so that running programs can continue reading.
const WORKER_ANSWER_TIME: Duration = Duration::from_secs(60);
/// Maximum number of messages that wait for an answer from the masters.
const WAITING_MAX: usize = 4_096;
/// Maximum number of those that keep their attached content.
const ATTACHED_MAX: usize = 256;
/// Maximum number of files in one request of an account. All must fit into one query to the
/// masters.
const FILES_MAX: usize = 65_536;

#[derive(Debug, Default)]
pub(super) struct Readers {
    /// The files that each key may read, each with the time at which the answer expires. Refusals
    /// are not cached: access may be gained at any time.
    allowed: BTreeMap<(ClientKey, FileId), Instant>,
    /// The time at which expired answers are next dropped.
    sweep_at: Instant,
    /// The uncached parts of the answer that is currently being handled.
    answered: Option<Answered>,
    /// Queries that wait for an answer, keyed by their request numbers.
    waiting: BTreeMap<u64, OpenQuery>,
}

#[derive(Debug)]
struct Answered {
    refused: BTreeSet<FileId>,
    quota: Option<StorageQuota>,
}

impl Readers {
    /// Drops expired answers, and queries that have waited too long.
    fn sweep(&mut self, now: Instant, has_leader: bool) {
        if now < self.sweep_at {
            return;
        }

        self.sweep_at = now + ANSWER_TIME;
        self.allowed.retain(|_, until| now < *until || !has_leader);
        self.waiting
            .retain(|_, waiting| now.since(waiting.since) < ANSWER_TIME);
    }
}

#[derive(Debug)]
struct OpenQuery {
    sender: KeyedPeer,
    /// The frames of the message that is waiting for the answer, and the connection on which it arrived.
    message: Option<(PeerId, [Vec<u8>; 2])>,
    /// The files in the query to the masters.
    files: Vec<FileId>,
    since: Instant,
}

/// An account that has its own limits on this node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum LimitedAccount {
    Operators,
    /// A user's id in the ledger.
    User(u64),
}

/// A peer whose rights the masters decide.
#[derive(Clone, Copy, Debug)]
struct KeyedPeer {
    key: ClientKey,
    /// The account whose limits apply. `None` for a worker that serves all accounts.
    account: Option<LimitedAccount>,
    is_worker: bool,
}

/// The rights of the sender of one message.
pub(super) struct SenderRights {
    pub key: ClientKey,
    /// The account whose limits apply, if any.
    pub account: Option<LimitedAccount>,
    pub is_worker: bool,
    /// Set for the start of an upload: the account's storage quota and usage. `None` = unlimited.
    pub quota: Option<StorageQuota>,
    /// The files in the message that the sender may read; `None` = all files.
    readable: Option<BTreeSet<FileId>>,
}

impl SenderRights {
    const UNLIMITED: Self = Self {
        key: ClientKey([0; 32]),
        account: None,
        is_worker: false,
        quota: None,
        readable: None,
    };

    pub fn may_read(&self, file: FileId) -> bool {
        self.readable
            .as_ref()
            .is_none_or(|files| files.contains(&file))
    }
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
        | ToStorage::ReplicateFiles(..)
        | ToStorage::ReconcileFiles(..)
        | ToStorage::StreamPacket(..)
        | ToStorage::Answer(..) => Vec::new(),
    }
}

impl Storage {
    /// The rights of the sender of a message. `None` if the masters must be asked first.
    pub(super) fn rights_of(
        &mut self,
        from: PeerId,
        key: ClientKey,
        frames: [&[u8]; 2],
        message: &ToStorage<'_>,
    ) -> Option<SenderRights> {
        let Some(sender) = self.keyed_peer(key) else {
            return Some(SenderRights::UNLIMITED);
        };

        let readable = self.readable(from, sender, frames, message)?;
        let answered = self.readers.answered.as_mut();
        Some(SenderRights {
            key,
            account: sender.account,
            is_worker: sender.is_worker,
            quota: answered.and_then(|answered| answered.quota.take()),
            readable: Some(readable),
        })
    }

    /// Returns the peer with this key, or `None` if the peer may read and store all files.
    fn keyed_peer(&self, key: ClientKey) -> Option<KeyedPeer> {
        if key == ClientKey::default() || self.config.masters.is_empty() {
            return None;
        }

        // The masters' list of keys is sorted. A key that is not listed shares the limits of the
        // operators' tokens.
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

    /// Returns the files in a message that its sender may read. Returns `None` if the masters must
    /// be asked first; the message is then queued, or refused with `busy`.
    fn readable(
        &mut self,
        from: PeerId,
        sender: KeyedPeer,
        [frame, payload]: [&[u8]; 2],
        message: &ToStorage<'_>,
    ) -> Option<BTreeSet<FileId>> {
        let now = self.now;
        let key = sender.key;
        let has_leader = self.leader().is_some();
        self.readers.sweep(now, has_leader);

        let never_expires = sender.is_worker && !has_leader;
        let answered = self.readers.answered.as_ref();
        let files = files_of(message, sender.is_worker);
        let mut allowed = BTreeSet::new();
        let mut unknown = BTreeSet::new();
        for &file in &files {
            let allowed_until = self.readers.allowed.get(&(key, file));
            if allowed_until.is_some_and(|until| now < *until || never_expires) {
                allowed.insert(file);
            } else if !answered.is_some_and(|answered| answered.refused.contains(&file)) {
                unknown.insert(file);
            }
        }

        // An account's storage quota is never cached.
        let is_upload = matches!(message, ToStorage::PutBegin(..)) && !sender.is_worker;
        if is_upload && answered.is_none() {
            unknown.extend(files);
            unknown.extend(self.unrecorded_files(sender.account));
        }
        if unknown.is_empty() {
            return Some(allowed);
        }

        let is_kept = is_upload
            && payload.len() as u64 <= ATTACHED_SIZE_MAX
            && self.readers.waiting.len() < ATTACHED_MAX;
        let frames = [frame, if is_kept { payload } else { &[] }].map(<[u8]>::to_vec);
        if !self.ask_masters(sender, unknown, Some((from, frames))) {
            let why = busy("cannot ask the masters who may read this file: try again");
            self.refuse(from, message.kind(), message.request(), &why);
        }
        None
    }

    /// Queries the storage quota of a key's account, and which of its uploads are recorded.
    pub(super) fn request_quota(&mut self, key: ClientKey) {
        let Some(sender) = self.keyed_peer(key) else {
            return;
        };
        self.readers.sweep(self.now, self.leader().is_some());

        let mut files = BTreeSet::from([MAY_WRITE]);
        files.extend(self.unrecorded_files(sender.account));
        self.ask_masters(sender, files, None);
    }

    /// Sends a query to the leader. Returns false if that is not possible now.
    fn ask_masters(
        &mut self,
        sender: KeyedPeer,
        files: BTreeSet<FileId>,
        message: Option<(PeerId, [Vec<u8>; 2])>,
    ) -> bool {
        let may_ask = self.readers.waiting.len() < WAITING_MAX && files.len() <= FILES_MAX;
        let Some(leader) = self.leader().filter(|_| may_ask) else {
            return false;
        };

        let request = self.next_request();
        let files: Vec<FileId> = files.into_iter().collect();
        let typed_query = CheckReadable {
            key: sender.key,
            files: files.clone(),
        };
        self.actions.push(Action::Send {
            to: leader,
            frame: typed_query.frame(self.config.node, request, 0),
        });

        let query = OpenQuery {
            sender,
            message,
            files,
            since: self.now,
        };
        self.readers.waiting.insert(request, query);
        true
    }

    /// Handles the message that waited for this answer.
    pub(super) fn on_answer(&mut self, answer: &Answer, body: &[u8]) {
        let Some(waiting) = self.readers.waiting.remove(&answer.request) else {
            return;
        };
        let Ok(KeyRights { are_allowed, quota }) = CheckReadable::read_answer(body) else {
            return;
        };
        if are_allowed.len() != waiting.files.len() {
            return;
        }

        let KeyedPeer {
            key,
            account,
            is_worker,
        } = waiting.sender;
        if let Some((account, quota)) = account.zip(quota.as_ref()) {
            self.on_quota(account, quota);
        }
        let Some((from, [frame, payload])) = waiting.message else {
            return;
        };

        let mut refused = BTreeSet::new();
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
                refused.insert(file);
            }
        }

        self.readers.answered = Some(Answered { refused, quota });
        if !payload.is_empty() {
            let payload = payload.clone();
            self.actions.push(Action::RestorePayload { payload });
        }
        self.on_frame(from, key, &frame, &payload);
        self.readers.answered = None;
    }
}
