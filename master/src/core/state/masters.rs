//! Changes of the group of masters.

use raft::eraftpb::ConfState;
use wire::record::NodeRecord;
use wire::{NodeId, Role};

use wire::change::{MasterStep, NewMaster};

use super::super::entry::{MasterChange, RequestError};
use super::super::raft_id::raft_id;
use super::outcome::{AppliedEntry, Changed};
use super::{Membership, State};

/// Maximum number of masters. Every additional member makes every request slower.
const MEMBERS_MAX: usize = 9;

impl State {
    /// The members, by the ids that raft uses.
    pub(in crate::core) fn conf_state(&self) -> ConfState {
        let with = |standing| {
            self.members
                .iter()
                .filter(move |(_, of)| **of == standing)
                .map(|(node, _)| raft_id(*node))
                .collect()
        };
        ConfState {
            voters: with(Membership::Voter),
            learners: with(Membership::Learner),
            ..ConfState::default()
        }
    }

    pub(super) fn change_master(
        &mut self,
        change: MasterChange,
        applied: &mut AppliedEntry<'_>,
    ) -> Changed {
        let MasterChange { node, step } = change;
        self.check_change(node, &step)?;

        match (step, self.members.get(&node)) {
            (
                MasterStep::Add(NewMaster {
                    public_key,
                    name,
                    endpoint,
                    raft_endpoint,
                }),
                None,
            ) => {
                self.members.insert(node, Membership::Learner);
                let new = NodeRecord::new(node, Role::Master);
                self.register(
                    NodeRecord {
                        public_key,
                        name,
                        endpoint,
                        bulk_endpoint: raft_endpoint,
                        ..new
                    },
                    applied,
                );
            }
            (MasterStep::Promote, Some(Membership::Learner)) => {
                self.members.insert(node, Membership::Voter);
            }
            (MasterStep::Remove, Some(_)) => {
                self.members.remove(&node);
                self.removed.insert(node, self.index);
                self.take_node(node);
                self.nodes_version += 1;
            }
            (MasterStep::Add(_), Some(_))
            | (MasterStep::Promote, _)
            | (MasterStep::Remove, None) => return Ok(0),
        }
        Ok(1)
    }

    /// Checks whether this change of the group is allowed. The leader also calls this before it
    /// proposes the entry.
    pub(in crate::core) fn check_change(
        &self,
        node: NodeId,
        step: &MasterStep,
    ) -> Result<(), RequestError> {
        let rule = |detail: String| Err(RequestError::Rule(detail));
        let voters = || {
            self.members
                .iter()
                .filter(|(_, standing)| **standing == Membership::Voter)
        };

        match step {
            MasterStep::Add(_) => {
                if let Some(index) = self.removed.get(&node) {
                    return rule(format!(
                        "master {node} was removed at entry {index} and cannot be added again"
                    ));
                }
                if self.members.contains_key(&node) {
                    return Ok(());
                }

                if self
                    .nodes
                    .get(&node)
                    .is_some_and(|known| known.role != Role::Master)
                {
                    return rule(format!("{node} is the uuid of a node that is not a master"));
                }
                if let Some(same) = self
                    .members
                    .keys()
                    .find(|member| raft_id(**member) == raft_id(node))
                {
                    return rule(format!(
                        "the uuid {node} has the same raft id as {same}: use another uuid"
                    ));
                }
                if self.members.len() >= MEMBERS_MAX {
                    return rule(format!(
                        "the group already has {} masters, which is the maximum",
                        self.members.len()
                    ));
                }
            }
            MasterStep::Promote => {}
            MasterStep::Remove => {
                if !self.members.contains_key(&node) && !self.removed.contains_key(&node) {
                    return rule(format!("{node} is not a master of this group"));
                }
                if voters().all(|(voter, _)| *voter == node) && voters().count() > 0 {
                    return rule(format!("{node} is the only master and cannot be removed"));
                }
            }
        }
        Ok(())
    }
}
