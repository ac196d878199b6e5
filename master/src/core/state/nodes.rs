//! Registration, draining and removal of nodes that are not masters.

use wire::event::LogEvent;
use wire::record::NodeRecord;
use wire::{Audience, NodeState, Role};

use wire::NodeId;
use wire::change::NodeStep;

use super::super::entry::{NodeChange, RequestError};
use super::State;
use super::node_index::is_listed;
use super::outcome::{AppliedEntry, Changed};

impl State {
    /// The version of the `node_welcome` contents for this node. A new key must not make every
    /// worker register again.
    pub(crate) fn welcome_version(&self, node: NodeId) -> u64 {
        let is_worker = self
            .nodes
            .get(&node)
            .is_some_and(|record| record.role == Role::Worker);
        self.nodes_version + if is_worker { 0 } else { self.keys_version }
    }

    /// Registers a node. Returns the number of changed records: 0 if the record is not new, or if
    /// the node was removed.
    pub(super) fn register(&mut self, record: NodeRecord, applied: &mut AppliedEntry<'_>) -> u64 {
        if self.removed.contains_key(&record.node) {
            return 0;
        }

        let record = self.as_known(record);
        let known = self.nodes.get(&record.node);
        if known.is_some_and(|known| known.boot > record.boot || *known == record) {
            return 0;
        }

        if known.is_some_and(|known| is_listed(known.role)) {
            self.nodes_version += 1;
        }
        let is_new_worker = known.is_none() && record.role == Role::Worker;
        self.set_node(record.clone(), applied);
        if is_new_worker {
            for job in self.redundant.clone() {
                self.place_redundant_runs(job, applied);
            }
        }
        if record.role == Role::Worker {
            self.place_paid_jobs(applied);
        }
        1
    }

    /// The record that a node sent, plus the fields that the masters control: a drained node stays
    /// drained after a restart, and a worker serves at most the accounts that its invitation names.
    pub(crate) fn as_known(&self, record: NodeRecord) -> NodeRecord {
        let state = self
            .nodes
            .get(&record.node)
            .map_or(record.state, |known| known.state);
        let key = record.public_key;
        let account = match self.directory.audience(key) {
            _ if record.role != Role::Worker => None,
            Audience::Account(account) => Some(account),
            // The worker itself has asked to serve one account.
            Audience::Everybody => record.account.map(|_| self.directory.inviter(key)),
        };
        let is_restarting = self
            .nodes
            .get(&record.node)
            .is_some_and(|it| it.is_restarting && it.boot == record.boot);
        NodeRecord {
            state,
            account,
            is_restarting,
            ..record
        }
    }

    fn set_node(&mut self, record: NodeRecord, applied: &mut AppliedEntry<'_>) {
        if is_listed(record.role) {
            self.nodes_version += 1;
        }
        self.files.gone.remove(&record.node);
        self.put_node(record.clone());
        if record.role == Role::Storage {
            self.count_storage();
        }
        applied
            .events
            .push(LogEvent::NodeRegistered { node: record });
    }

    fn remove_node(&mut self, record: NodeRecord, applied: &mut AppliedEntry<'_>) {
        self.take_node(record.node);
        if record.role == Role::Worker {
            applied.events.push(LogEvent::NodeRegistered {
                node: NodeRecord {
                    has_left: true,
                    ..record
                },
            });
        }
    }

    /// Sets the number of replicas that each file should have, limited by the number of storage
    /// nodes that are not drained. The number comes from the configuration, so set it again after
    /// loading a snapshot.
    pub fn set_replicas(&mut self, replicas: u32) {
        self.replicas = replicas;
        self.count_storage();
    }

    fn count_storage(&mut self) {
        let is_staying =
            |node: &&NodeRecord| node.role == Role::Storage && node.state != NodeState::Draining;
        self.files.set_replicas(
            self.listed_nodes()
                .filter(is_staying)
                .count()
                .min(self.replicas as usize),
        );
    }

    pub(super) fn change_node(
        &mut self,
        change: NodeChange,
        applied: &mut AppliedEntry<'_>,
    ) -> Changed {
        let NodeChange { node, step } = change;
        self.check_node_change(change)?;

        let record = self.nodes.get(&node).cloned();
        let is_final = match step {
            NodeStep::Leave { boot } => record.as_ref().is_none_or(|record| boot >= record.boot),
            NodeStep::Forget { .. } => true,
            NodeStep::Drain | NodeStep::Undrain | NodeStep::Restart { .. } => false,
        };
        if is_final && self.directory.drop_ephemeral_worker(node) {
            self.keys_version += 1;
            if let Some(record) = record {
                self.remove_node(record, applied);
            }
            return Ok(1);
        }

        let Some(mut record) = record else {
            return Ok(0);
        };
        let state = match step {
            NodeStep::Drain => NodeState::Draining,
            NodeStep::Undrain => NodeState::Up,
            NodeStep::Restart { boot } if boot != record.boot || record.is_restarting => {
                return Ok(0);
            }
            NodeStep::Restart { .. } => {
                record.is_restarting = true;
                self.set_node(record, applied);
                return Ok(1);
            }
            NodeStep::Leave { boot } if boot < record.boot || record.has_left => return Ok(0),
            // A drained worker stays drained when it comes back, so its record stays too.
            NodeStep::Leave { .. } if record.state == NodeState::Draining => {
                record.has_left = true;
                self.set_node(record, applied);
                return Ok(1);
            }
            NodeStep::Leave { .. } => {
                self.remove_node(record, applied);
                return Ok(1);
            }
            NodeStep::Forget { .. } => {
                self.forget_node(record, applied);
                return Ok(1);
            }
        };

        let is_restarting = record.is_restarting && step != NodeStep::Undrain;
        if (record.state, record.is_restarting) == (state, is_restarting) {
            return Ok(0);
        }

        self.files.set_leaving(node, state == NodeState::Draining);
        record.state = state;
        record.is_restarting = is_restarting;
        self.set_node(record, applied);
        Ok(1)
    }

    /// Removes a node permanently, with its key and its replicas.
    fn forget_node(&mut self, record: NodeRecord, applied: &mut AppliedEntry<'_>) {
        let node = record.node;
        self.directory.revoke_node(node);
        self.keys_version += 1;
        if record.role == Role::Storage {
            self.files.forget_node(node);
        }

        self.nodes_version += u64::from(is_listed(record.role));
        self.remove_node(record, applied);
        self.count_storage();
    }

    /// Checks whether this change of a node is allowed. The leader also calls this before it
    /// proposes the entry.
    pub(crate) fn check_node_change(&self, change: NodeChange) -> Result<(), RequestError> {
        let NodeChange { node, step } = change;
        let rule = |detail| Err(RequestError::Rule(detail));
        match (self.nodes.get(&node), step) {
            (Some(record), NodeStep::Forget { .. }) if record.role == Role::Master => {
                rule(format!(
                    "{} is a master: remove it with `zg node remove-master`",
                    record.name
                ))
            }
            (Some(record), _) if record.role == Role::Master => rule(format!(
                "{} is a master: it can be stopped at any time",
                record.name
            )),
            (Some(record), NodeStep::Forget { are_lost: false }) => {
                match self.files.count_only_at(node) {
                    0 => Ok(()),
                    files => rule(format!(
                        "{} has {files} files that no other node has: restart it, or accept their loss with --force",
                        record.name
                    )),
                }
            }
            (Some(record), NodeStep::Restart { .. }) if record.role != Role::Worker => rule(
                format!("{} is not a worker: restart it on its machine", record.name),
            ),
            (Some(record), NodeStep::Restart { .. })
                if self
                    .directory
                    .ephemeral_workers()
                    .any(|ephemeral_worker| ephemeral_worker == node) =>
            {
                rule(format!(
                    "{} is an ephemeral worker, whose key is revoked when it exits: drain it instead",
                    record.name
                ))
            }
            (Some(record), NodeStep::Leave { .. }) if record.role != Role::Worker => {
                rule(format!("{} is not a worker", record.name))
            }
            (None, NodeStep::Drain | NodeStep::Undrain) => {
                rule(format!("no node {node} is registered"))
            }
            // This may be a repetition of the request that removed the node.
            (Some(_) | None, _) => Ok(()),
        }
    }
}
