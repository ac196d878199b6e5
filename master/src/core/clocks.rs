//! The time that the masters agree on: the median of their clocks.
//!
//! This time stamps log entries and decides when old jobs and files expire. Because it is the
//! median, a single wrong clock has no effect. Every Raft message contains its sender's time, so a
//! new leader knows the clocks of the majority that elected it.

use std::collections::BTreeMap;

use wire::{Instant, NodeId, WallTime};

use super::state::{Membership, State};

/// Smallest difference from the median at which a clock is reported as wrong, in microseconds.
const ERROR_MIN_US: i64 = 1_000_000;

/// The clocks of all masters, including this one.
#[derive(Debug, Default)]
pub(super) struct MasterClocks {
    /// Difference between each wall clock and the monotonic clock of this master, in microseconds.
    offsets: BTreeMap<NodeId, i64>,
}

impl MasterClocks {
    /// Records the clock of a master.
    pub(super) fn read(&mut self, master: NodeId, wall: WallTime, now: Instant) {
        self.offsets
            .insert(master, (wall.0 as i64).wrapping_sub(now.0 as i64));
    }

    /// The offsets of the voters. Clocks that were never read are missing.
    fn of_voters(&self, state: &State) -> impl Iterator<Item = (NodeId, i64)> {
        let is_voter = |node: &NodeId| state.members.get(node) == Some(&Membership::Voter);
        self.offsets
            .iter()
            .filter(move |(node, _)| is_voter(node))
            .map(|(node, offset)| (*node, *offset))
    }

    /// The lower median: of two clocks, the earlier one. This errs on the side of deleting data
    /// late.
    fn median(&self, state: &State) -> Option<i64> {
        let mut offsets: Vec<i64> = self.of_voters(state).map(|(_, offset)| offset).collect();
        offsets.sort_unstable();
        offsets.get(offsets.len().saturating_sub(1) / 2).copied()
    }

    /// Returns the time that the voters agree on. Falls back to `own`, this master's clock, if no
    /// voter's clock is known.
    pub(super) fn agreed(&self, state: &State, own: WallTime, now: Instant) -> WallTime {
        self.median(state)
            .map_or(own, |offset| WallTime(now.0.saturating_add_signed(offset)))
    }

    /// Returns the masters with a wrong clock, each with the number of seconds by which its clock
    /// is ahead.
    pub(super) fn wrong(&self, state: &State) -> Vec<(NodeId, i32)> {
        let Some(median) = self.median(state) else {
            return Vec::new();
        };
        let errors = self
            .of_voters(state)
            .map(|(node, offset)| (node, offset.saturating_sub(median)));
        let wrong = errors.filter(|(_, error)| error.abs() >= ERROR_MIN_US);
        wrong
            .map(|(node, error)| (node, i32::try_from(error / 1_000_000).unwrap_or(i32::MAX)))
            .collect()
    }
}
