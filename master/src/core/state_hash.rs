//! Detects masters whose states differ.
//!
//! Masters that applied the same entries hold the same state, unless a disk, memory or program is
//! faulty. So each master regularly sends the hash chain of its state to the others. A master stops
//! if more than half of the others agree on a different hash.

use std::collections::{BTreeMap, VecDeque};

use wire::{Duration, FixedPart, Hash, Instant, NodeId, StateHash};

use super::event::{Action, Turn};
use super::state::State;

/// Number of entries between two comparisons.
const INTERVAL: u64 = 1024;
/// Maximum number of this master's hashes that are kept, for comparison with masters that lag.
const HASHES_MAX: usize = 16;
/// Number of ticks after which the newest hash is sent again, in case it was lost.
const RESEND_TICKS: u32 = 50;

/// Hashes of this master and of the others.
#[derive(Debug, Default)]
pub(super) struct StateHashes {
    /// This master's recent hashes, each with its index, oldest first.
    own: VecDeque<(u64, Hash)>,
    /// The last index and hash of each other master.
    others: BTreeMap<NodeId, (u64, Hash)>,
    sent_at: Option<Instant>,
}

impl StateHashes {
    /// Sends this master's state hash to the other masters, if one is due at this index.
    pub(super) fn on_applied(&mut self, state: &State, turn: &mut Turn<'_>) {
        if !state.index.is_multiple_of(INTERVAL) || state.is_lone(turn.node) {
            return;
        }
        self.own.push_back((state.index, state.chain));
        if self.own.len() > HASHES_MAX {
            self.own.pop_front();
        }
        self.send(state, turn);
        self.compare(state, turn);
    }

    /// Sends the newest hash again, once every `RESEND_TICKS`.
    pub(super) fn resend(&mut self, state: &State, tick: Duration, turn: &mut Turn<'_>) {
        if self
            .sent_at
            .is_none_or(|at| turn.now.since(at) >= tick * RESEND_TICKS)
        {
            self.sent_at = Some(turn.now);
            self.send(state, turn);
        }
    }

    fn send(&self, state: &State, turn: &mut Turn<'_>) {
        let Some((index, hash)) = self.own.back() else {
            return;
        };
        let frame = StateHash {
            index: *index,
            hash: *hash,
            ..StateHash::DEFAULT
        }
        .frame(turn.node, b"");
        let node = turn.node;
        let others = state.members.keys().filter(|member| **member != node);
        for to in others {
            turn.send_to_master(*to, frame.clone());
        }
    }

    /// Handles the hash of another master.
    pub(super) fn on_received(
        &mut self,
        from: NodeId,
        received: (u64, Hash),
        state: &State,
        turn: &mut Turn<'_>,
    ) {
        self.others.insert(from, received);
        self.compare(state, turn);
    }

    fn compare(&self, state: &State, turn: &mut Turn<'_>) {
        let others = state
            .members
            .keys()
            .filter(|member| **member != turn.node)
            .count();
        for (index, own) in &self.own {
            let mut different: BTreeMap<Hash, usize> = BTreeMap::new();
            for (member, (of, hash)) in &self.others {
                if state.members.contains_key(member) && of == index && hash != own {
                    *different.entry(*hash).or_default() += 1;
                }
            }
            if different.values().any(|count| *count * 2 > others) {
                let why = format!(
                    "the state at entry {index} differs from the state of most other masters"
                );
                return turn.actions.push(Action::Halt { why });
            }
        }
    }
}
