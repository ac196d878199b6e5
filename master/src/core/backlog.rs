//! Requests that the leader has accepted but not yet applied, and the replies that they need.
//!
//! All requests of a turn share one log entry and one write to the disk, so serving many clients
//! takes hardly longer than serving one. If a request is repeated while it is in progress, the
//! repetition is dropped, and one reply answers both.

use std::collections::{BTreeMap, BTreeSet};

use wire::{BootNonce, Duration, Instant, JobId, Kind, NodeId, PeerId};

use super::entry::MasterChange;
use super::fair_shares::{Owner, Shares};
use super::state::WorkerBoot;

/// Identifies a request, to recognize repetitions.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum RequestKey {
    /// A request with a number from its sender.
    Numbered {
        from: PeerId,
        kind: Kind,
        request: u64,
    },
    /// A batch of results. Batches are numbered per boot of their worker.
    Batch {
        worker: NodeId,
        boot: BootNonce,
        batch: u64,
    },
    /// Any change of the group of masters: only one can be in progress.
    MasterChange,
    /// The registration of a follower.
    MemberRegistration {
        node: NodeId,
    },
    /// The registration of the leader.
    SelfRegistration,
    /// A new epoch.
    Epoch,
    /// The runs of this worker that have survived its loss.
    Survived {
        worker: NodeId,
    },
    /// The abandonment of this worker's runs.
    Abandon {
        worker: NodeId,
    },
    /// The removal of a silent ephemeral worker.
    EphemeralWorkerGone {
        node: NodeId,
    },
    /// A stored segment or shard.
    Archive,
    /// The deletion of old jobs and unused files.
    Expiry,
    /// The keys of the first nodes and operators.
    Seeds,
    Starter,
    /// Shares of the key that encrypts secrets, for masters that do not have it.
    KeyShares,
    /// The release of a job whose start time has been reached.
    Begin,
    /// New file requests for this job's workspace, or their timeout.
    FileRequests {
        job: JobId,
    },
    /// The progress of long runs.
    Meter,
    /// The creation of the ledger, or its next block.
    Ledger,
}

/// The message that confirms a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ReplyKind {
    /// The request is in the log.
    Committed,
    /// The results are in the log, so the worker may delete them.
    ResultConfirmed,
    /// Answers the `node_hello` of this boot of a node.
    NodeWelcome { node: NodeId, boot: BootNonce },
    /// Answers a `lease_request`.
    Lease(WorkerBoot),
}

/// A reply to send when a request is applied or refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct PendingReply {
    /// `None` for a request of the leader itself.
    pub to: Option<PeerId>,
    pub owner: Owner,
    pub kind: Kind,
    /// The sender's number of the request, or of the batch of results.
    pub request: u64,
    pub job: JobId,
    pub reply: ReplyKind,
    pub key: RequestKey,
    /// Size of the request in bytes.
    pub size: usize,
}

impl PendingReply {
    /// Creates a placeholder for a request that the leader makes itself, which needs no reply.
    pub(super) fn none(key: RequestKey, kind: Kind, size: usize) -> Self {
        Self {
            to: None,
            owner: Owner::Operators,
            kind,
            request: 0,
            job: JobId::NIL,
            reply: ReplyKind::Committed,
            key,
            size,
        }
    }
}

/// Requests that are accepted and not yet applied.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    /// Requests for the next entry.
    queued: Vec<(PendingReply, Vec<u8>)>,
    queued_bytes: usize,
    /// Number of queued requests that are results.
    queued_results: usize,
    /// A change of the group, which needs its own entry.
    change: Option<(PendingReply, MasterChange, Vec<u8>)>,
    /// Proposed requests, by the index of their entry.
    proposed: BTreeMap<u64, Vec<PendingReply>>,
    /// Keys of all requests.
    keys: BTreeSet<RequestKey>,
    /// Number and bytes of all requests.
    requests: Shares,
    bytes: Shares,
    /// Time at which the last entry with results was proposed.
    results_at: Option<Instant>,
}

impl Backlog {
    pub(super) fn contains(&self, key: RequestKey) -> bool {
        self.keys.contains(&key)
    }

    /// True if a peer has a request of this kind in progress.
    pub(super) fn has_any(&self, from: PeerId, kind: Kind) -> bool {
        let key = |request| RequestKey::Numbered {
            from,
            kind,
            request,
        };
        self.keys.range(key(0)..=key(u64::MAX)).next().is_some()
    }

    /// True if the queued requests fill an entry.
    pub(super) fn is_full_entry(&self, bytes_max: usize) -> bool {
        self.queued_bytes >= bytes_max
    }

    pub(super) fn has_capacity(
        &self,
        reply: &PendingReply,
        requests_max: usize,
        bytes_max: usize,
    ) -> bool {
        self.requests.has_capacity(reply.owner, 1, requests_max)
            && self.bytes.has_capacity(reply.owner, reply.size, bytes_max)
    }

    fn add(&mut self, reply: &PendingReply) {
        self.keys.insert(reply.key);
        self.requests.take(reply.owner, 1);
        self.bytes.take(reply.owner, reply.size);
    }

    pub(super) fn push(&mut self, reply: PendingReply, frame: Vec<u8>) {
        self.add(&reply);
        self.queued_bytes += reply.size;
        self.queued_results += usize::from(reply.reply == ReplyKind::ResultConfirmed);
        self.queued.push((reply, frame));
    }

    /// Queues a change of the group. No other change may be queued.
    pub(super) fn push_change(
        &mut self,
        reply: PendingReply,
        change: MasterChange,
        frame: Vec<u8>,
    ) {
        assert!(
            self.change.is_none(),
            "the group changes by one master at a time"
        );
        self.add(&reply);
        self.change = Some((reply, change, frame));
    }

    /// Returns when to propose the next entry, or `None` if nothing is queued. A full entry is
    /// proposed at once. Otherwise the result is also `None` while the disk is writing: a new entry
    /// would have to wait for that write anyway, so more requests are collected. If the queue holds
    /// only results, which no client waits for, the entry follows the previous results after at
    /// least `results_interval`.
    pub(super) fn next_deadline(
        &self,
        now: Instant,
        is_persisting: bool,
        entry_bytes_max: usize,
        results_interval: Duration,
    ) -> Option<Instant> {
        if self.queued.is_empty() && self.change.is_none() {
            return None;
        }
        if self.is_full_entry(entry_bytes_max) {
            return Some(now);
        }
        if is_persisting {
            return None;
        }
        let are_all_results = self.queued_results == self.queued.len() && self.change.is_none();
        let last = self.results_at.filter(|_| are_all_results);
        Some(last.map_or(now, |last| (last + results_interval).max(now)))
    }

    /// Removes the queued change of the group.
    pub(super) fn take_change(&mut self) -> Option<(PendingReply, MasterChange, Vec<u8>)> {
        self.change.take()
    }

    /// Removes the queued requests for an entry that is proposed now.
    pub(super) fn take_queued(&mut self, now: Instant) -> (Vec<PendingReply>, Vec<Vec<u8>>) {
        if std::mem::take(&mut self.queued_results) > 0 {
            self.results_at = Some(now);
        }
        self.queued_bytes = 0;
        std::mem::take(&mut self.queued).into_iter().unzip()
    }

    /// Records the index of the entry that contains these requests.
    pub(super) fn on_proposed(&mut self, index: u64, replies: Vec<PendingReply>) {
        self.proposed.insert(index, replies);
    }

    /// Removes a request that was not proposed.
    pub(super) fn remove(&mut self, reply: &PendingReply) {
        self.keys.remove(&reply.key);
        self.requests.give_back(reply.owner, 1);
        self.bytes.give_back(reply.owner, reply.size);
    }

    /// Removes the requests of the entry at `index`, in their order in the entry.
    pub(super) fn take_applied(&mut self, index: u64) -> Vec<PendingReply> {
        let replies = self.proposed.remove(&index).unwrap_or_default();
        for reply in &replies {
            self.remove(reply);
        }
        replies
    }

    /// Removes all requests, in the order of their arrival.
    pub(super) fn take_all(&mut self) -> Vec<PendingReply> {
        let all = self.replies().copied().collect();
        *self = Self::default();
        all
    }

    fn replies(&self) -> impl Iterator<Item = &PendingReply> {
        let queued = self.queued.iter().map(|(reply, _)| reply);
        let change = self.change.iter().map(|(reply, ..)| reply);
        self.proposed.values().flatten().chain(queued).chain(change)
    }

    pub(super) fn check_invariants(&self) {
        assert_eq!(
            self.replies().map(|reply| reply.size).sum::<usize>(),
            self.bytes.total(),
            "`bytes` is the sum of all requests"
        );
        assert_eq!(
            self.replies()
                .map(|reply| reply.key)
                .collect::<BTreeSet<_>>(),
            self.keys,
            "`keys` has all requests"
        );
        assert_eq!(
            self.keys.len(),
            self.requests.total(),
            "each request has its share"
        );
    }
}
