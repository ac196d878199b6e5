//! Indexes of the registered nodes, so that no periodic work and no submit has to look at every
//! worker.

use std::collections::{BTreeMap, BTreeSet};

use job::WorkerKind;
use wire::record::NodeRecord;
use wire::{NodeId, Resources, Role};

use super::State;

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct NodeIndex {
    /// The nodes that `node_welcome` lists.
    listed: BTreeSet<NodeId>,
    kinds: BTreeMap<WorkerKind, BTreeSet<NodeId>>,
    /// The workers, indexed by name. Several workers may have the same name.
    worker_names: BTreeSet<(String, NodeId)>,
}

/// Whether `node_welcome` lists nodes of this role.
pub(super) fn is_listed(role: Role) -> bool {
    matches!(role, Role::Master | Role::LoadBalancer | Role::Storage)
}

impl NodeIndex {
    pub(super) fn of<'a>(nodes: impl Iterator<Item = &'a NodeRecord>) -> Self {
        let mut index = Self::default();
        for node in nodes {
            index.insert(node);
        }
        index
    }

    fn insert(&mut self, node: &NodeRecord) {
        if is_listed(node.role) {
            self.listed.insert(node.node);
        } else if node.role == Role::Worker {
            self.kinds
                .entry(WorkerKind::of_node(node))
                .or_default()
                .insert(node.node);
            self.worker_names.insert((node.name.clone(), node.node));
        }
    }

    fn remove(&mut self, node: &NodeRecord) {
        self.listed.remove(&node.node);
        self.worker_names.remove(&(node.name.clone(), node.node));
        let kind = WorkerKind::of_node(node);
        if self
            .kinds
            .get_mut(&kind)
            .is_some_and(|workers| workers.remove(&node.node) && workers.is_empty())
        {
            self.kinds.remove(&kind);
        }
    }
}

impl State {
    /// Adds or replaces the record of a node.
    pub(super) fn put_node(&mut self, record: NodeRecord) {
        self.take_node(record.node);
        self.node_index.insert(&record);
        self.nodes.insert(record.node, record);
    }

    pub(super) fn take_node(&mut self, node: NodeId) {
        if let Some(record) = self.nodes.remove(&node) {
            self.node_index.remove(&record);
        }
    }

    /// The masters, load balancers and storage nodes, ordered by uuid.
    pub(crate) fn listed_nodes(&self) -> impl DoubleEndedIterator<Item = &NodeRecord> {
        self.node_index.listed.iter().map(|node| &self.nodes[node])
    }

    /// Each kind of worker, with the workers of that kind.
    pub(crate) fn worker_kinds(
        &self,
    ) -> impl Iterator<Item = (&WorkerKind, impl Iterator<Item = &NodeRecord>)> {
        self.node_index
            .kinds
            .iter()
            .map(|(kind, workers)| (kind, workers.iter().map(|node| &self.nodes[node])))
    }

    /// The total over all workers of the resource that `of` selects.
    pub(super) fn capacity(&self, of: impl Fn(&Resources) -> u64) -> u64 {
        let kinds = self.node_index.kinds.iter();
        kinds
            .map(|(kind, workers)| of(&kind.total).saturating_mul(workers.len() as u64))
            .fold(0, u64::saturating_add)
    }

    /// Returns the workers of all owners whose name matches `NAME` or `OWNER/NAME`, each with its
    /// kind.
    pub(crate) fn workers_named(
        &self,
        word: &str,
    ) -> impl Iterator<Item = (&WorkerKind, &NodeRecord)> {
        let name = word.split_once('/').map_or(word, |(_, name)| name);
        let all = (name.to_owned(), NodeId::NIL)..=(name.to_owned(), NodeId([u8::MAX; 16]));
        self.node_index.worker_names.range(all).map(|(_, node)| {
            let record = &self.nodes[node];
            let (kind, _) = self
                .node_index
                .kinds
                .get_key_value(&WorkerKind::of_node(record))
                .expect("every worker has a kind");
            (kind, record)
        })
    }
}
