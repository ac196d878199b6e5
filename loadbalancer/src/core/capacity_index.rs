//! The workers that may get chunks, by kind and by free resources.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use job::{JobShape, WorkerKind};
use wire::{AccountId, Instant, NodeId, Resources};

/// The free resources of a worker. The worker with the smallest key that is large enough is the
/// best fit.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct CapacityKey {
    pub gpus_milli: u64,
    pub cpus_milli: u64,
    pub memory: u64,
    pub node: NodeId,
}

/// The index entry of a worker.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ListedCapacity {
    pub kind: Rc<WorkerKind>,
    pub key: CapacityKey,
    /// The free resources if the worker's preemptible chunks were stopped; `None` if it has none.
    pub key_if_preempted: Option<CapacityKey>,
    /// The time by which all of the worker's chunks have ended, if that is known.
    pub drained_at: Option<Instant>,
}

/// The workers of one kind.
#[derive(Debug, Default)]
pub struct KindView {
    by_capacity: BTreeSet<CapacityKey>,
    by_capacity_if_preempted: BTreeSet<CapacityKey>,
    by_drain: BTreeSet<(Instant, NodeId)>,
}

#[derive(Debug, Default)]
pub struct CapacityIndex {
    pub kinds: BTreeMap<Rc<WorkerKind>, KindView>,
}

impl CapacityKey {
    pub fn new(free: &Resources, node: NodeId) -> Self {
        Self {
            gpus_milli: free.gpus_milli,
            cpus_milli: free.cpus_milli,
            memory: free.memory,
            node,
        }
    }
}

impl CapacityIndex {
    pub fn insert(&mut self, capacity: &ListedCapacity) {
        let kind = self.kinds.entry(capacity.kind.clone()).or_default();
        kind.by_capacity.insert(capacity.key);
        kind.by_drain
            .extend(capacity.drained_at.map(|at| (at, capacity.key.node)));
        kind.by_capacity_if_preempted
            .extend(capacity.key_if_preempted);
    }

    pub fn remove(&mut self, capacity: &ListedCapacity) {
        let kind = self
            .kinds
            .get_mut(&capacity.kind)
            .expect("a listed worker has a kind");
        kind.by_capacity.remove(&capacity.key);
        if let Some(key) = &capacity.key_if_preempted {
            kind.by_capacity_if_preempted.remove(key);
        }
        if let Some(at) = capacity.drained_at {
            kind.by_drain.remove(&(at, capacity.key.node));
        }
        if kind.by_capacity.is_empty() {
            self.kinds.remove(&capacity.kind);
        }
    }

    /// Returns the kinds of workers that serve an account.
    pub fn serving(
        &self,
        account: AccountId,
    ) -> impl Iterator<Item = (&Rc<WorkerKind>, &KindView)> {
        let shared = self
            .kinds
            .iter()
            .take_while(|(kind, _)| kind.account.is_none());
        let first_own = WorkerKind {
            account: Some(account),
            ..WorkerKind::default()
        };
        let own = self.kinds.range::<WorkerKind, _>(first_own..);
        shared.chain(own.take_while(move |(kind, _)| kind.account == Some(account)))
    }

    pub fn len(&self) -> usize {
        self.kinds.values().map(|kind| kind.by_capacity.len()).sum()
    }
}

impl KindView {
    /// All workers, the fullest first.
    pub fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.by_capacity.iter().map(|key| key.node)
    }

    /// The workers that have the CPUs, memory and GPUs for a chunk, the best fit first. A second
    /// list has the workers on which the chunk would fit after preemption.
    pub fn with_capacity<'a>(
        &'a self,
        kind: &'a WorkerKind,
        shape: &'a JobShape,
    ) -> impl Iterator<Item = impl Iterator<Item = NodeId> + 'a> {
        let may_preempt =
            !shape.requirements.is_preemptible && !self.by_capacity_if_preempted.is_empty();
        std::iter::once(&self.by_capacity)
            .chain(may_preempt.then_some(&self.by_capacity_if_preempted))
            .map(|keys| large_enough(keys, kind, shape))
    }

    /// The `count` workers with the most free resources, and the `count` workers that drain first.
    pub fn most_promising(&self, count: usize) -> impl Iterator<Item = NodeId> {
        let emptiest = [&self.by_capacity, &self.by_capacity_if_preempted]
            .into_iter()
            .flat_map(move |keys| keys.iter().rev().take(count))
            .map(|key| key.node);
        emptiest.chain(self.by_drain.iter().take(count).map(|(_, node)| *node))
    }
}

/// The workers whose keys are large enough for a chunk. Consecutive keys that are short of the same
/// resource are skipped in one step.
fn large_enough<'a>(
    keys: &'a BTreeSet<CapacityKey>,
    kind: &'a WorkerKind,
    shape: &'a JobShape,
) -> impl Iterator<Item = NodeId> + 'a {
    let need = shape.need_on(kind, AccountId::First).resources;
    let mut rest = keys.range(CapacityKey::new(&need, NodeId::NIL)..);

    std::iter::from_fn(move || {
        loop {
            let key = *rest.next()?;
            let kept = kind.kept_from(shape, key.gpus_milli);
            let least = CapacityKey {
                gpus_milli: key.gpus_milli,
                cpus_milli: key.cpus_milli.max(need.cpus_milli + kept.cpus_milli),
                memory: need.memory.saturating_add(kept.memory),
                node: NodeId::NIL,
            };
            if least <= key {
                return Some(key.node);
            }
            rest = keys.range(least..);
        }
    })
}
