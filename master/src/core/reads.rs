//! Requests that wait for the confirmation that this master still leads.
//!
//! A leader that was replaced does not know it at first, and its state may be outdated. So an
//! answer from the state waits until a majority has confirmed the leader. One round of messages
//! serves all requests that arrived before it.

use std::collections::VecDeque;

use wire::{ClientKey, Duration, Instant, PeerId, Role, ToMaster};

use super::event::Received;
use super::fair_shares::{Owner, Shares};
use super::raft::Raft;

/// A request to answer when this master's leadership is confirmed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct PendingRead {
    pub from: PeerId,
    role: Option<Role>,
    key: ClientKey,
    owner: Owner,
    frame: Vec<u8>,
}

impl PendingRead {
    pub(super) fn new(received: Received<'_>, owner: Owner) -> Self {
        let Received {
            from,
            role,
            key,
            frame,
            ..
        } = received;
        Self {
            from,
            role,
            key,
            owner,
            frame: frame.to_vec(),
        }
    }

    pub(super) fn received(&self) -> Received<'_> {
        let message =
            ToMaster::decode(&self.frame).expect("the message was decoded when it arrived");
        Received {
            from: self.from,
            role: self.role,
            key: self.key,
            message,
            frame: &self.frame,
        }
    }
}

/// A confirmation that was requested from the other masters.
#[derive(Clone, Copy, Debug)]
struct Round {
    number: u64,
    started_at: Instant,
    /// Number of requests at the front of the queue that this round confirms.
    served: usize,
    /// The index that must be applied before the requests are answered. It is set when a majority
    /// has confirmed the round.
    index: Option<u64>,
}

/// Waiting requests, in the order of their arrival.
#[derive(Debug, Default)]
pub(super) struct PendingReads {
    queue: VecDeque<PendingRead>,
    shares: Shares,
    round: Option<Round>,
}

/// Number of ticks after which an unconfirmed round is started again. raft-rs does not report lost
/// messages.
const ROUND_TICKS: u32 = 10;

impl PendingReads {
    /// Queues a request. Returns false if the queue is full: at most `max` requests can wait.
    pub(super) fn push(&mut self, read: PendingRead, max: usize) -> bool {
        let has_capacity = self.shares.has_capacity(read.owner, 1, max);
        if has_capacity {
            self.shares.take(read.owner, 1);
            self.queue.push_back(read);
        }
        has_capacity
    }

    /// Starts a round for the waiting requests, unless one is in progress.
    pub(super) fn start_round(&mut self, raft: &mut Raft, tick: Duration, now: Instant) {
        let is_in_progress = |round: Round| {
            round.index.is_some() || now.since(round.started_at) < tick * ROUND_TICKS
        };
        if !self.queue.is_empty() && !self.round.is_some_and(is_in_progress) {
            let number = raft.read_index();
            let served = self.queue.len();
            self.round = Some(Round {
                number,
                started_at: now,
                served,
                index: None,
            });
        }
    }

    /// Records that a majority has confirmed that this master was the leader when the round
    /// started.
    pub(super) fn on_confirmed(&mut self, number: u64, index: u64) {
        if let Some(round) = self.round.as_mut().filter(|round| round.number == number) {
            round.index = Some(index);
        }
    }

    /// Removes the requests that can be answered from a state at index `applied`.
    pub(super) fn take_confirmed(&mut self, applied: u64) -> Vec<PendingRead> {
        match self.round {
            Some(Round {
                served,
                index: Some(index),
                ..
            }) if index <= applied => {
                self.round = None;
                let confirmed: Vec<PendingRead> = self.queue.drain(..served).collect();
                for read in &confirmed {
                    self.shares.give_back(read.owner, 1);
                }
                confirmed
            }
            Some(_) | None => Vec::new(),
        }
    }

    /// Removes all requests, because this master no longer leads.
    pub(super) fn take_all(&mut self) -> Vec<PendingRead> {
        self.round = None;
        self.shares = Shares::default();
        self.queue.drain(..).collect()
    }

    pub(super) fn check_invariants(&self) {
        assert_eq!(
            self.shares.total(),
            self.queue.len(),
            "each waiting request has its share"
        );
        assert!(
            self.round
                .is_none_or(|round| round.served <= self.queue.len()),
            "a round serves waiting requests"
        );
    }
}
