//! The workers that may get chunks, by kind and by free resources.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use wire::job::WorkerKind;
use wire::{AccountId, Instant, NodeId, Resources};

/// The free resources of a worker. The worker with the smallest key that has room is the best fit.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct RoomKey {
    pub gpus_milli: u64,
    pub cpus_milli: u64,
    pub memory: u64,
    pub node: NodeId,
}

/// A worker, as the index has it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ListedRoom {
    pub kind: Rc<WorkerKind>,
    pub key: RoomKey,
    /// The time by which all its chunks have ended, if that is known.
    pub drained_at: Option<Instant>,
}

/// The workers of one kind.
#[derive(Debug, Default)]
pub struct KindView {
    by_room: BTreeSet<RoomKey>,
    by_drain: BTreeSet<(Instant, NodeId)>,
}

#[derive(Debug, Default)]
pub struct Rooms {
    pub kinds: BTreeMap<Rc<WorkerKind>, KindView>,
    /// The CPUs, memory and GPUs of the workers that serve all accounts.
    pub capacity: Resources,
}

impl RoomKey {
    pub fn new(free: &Resources, node: NodeId) -> Self {
        Self {
            gpus_milli: free.gpus_milli,
            cpus_milli: free.cpus_milli,
            memory: free.memory,
            node,
        }
    }
}

impl Rooms {
    pub fn insert(&mut self, room: &ListedRoom) {
        let kind = self.kinds.entry(room.kind.clone()).or_default();
        kind.by_room.insert(room.key);
        kind.by_drain
            .extend(room.drained_at.map(|at| (at, room.key.node)));
        if room.kind.account.is_none() {
            self.capacity.add(
                &Resources {
                    named: BTreeMap::new(),
                    ..room.kind.total
                },
                1,
            );
        }
    }

    pub fn remove(&mut self, room: &ListedRoom) {
        let kind = self
            .kinds
            .get_mut(&room.kind)
            .expect("a listed worker has a kind");
        kind.by_room.remove(&room.key);
        if let Some(at) = room.drained_at {
            kind.by_drain.remove(&(at, room.key.node));
        }
        if kind.by_room.is_empty() {
            self.kinds.remove(&room.kind);
        }
        if room.kind.account.is_none() {
            self.capacity.subtract(&room.kind.total, 1);
        }
    }

    /// The kinds that serve an account.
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
        self.kinds.values().map(|kind| kind.by_room.len()).sum()
    }
}

impl KindView {
    /// The workers that have at least these CPUs, memory and GPUs free, the best fit first. It
    /// skips all workers with the same lack in one step.
    pub fn with_room(&self, need: &Resources) -> impl Iterator<Item = NodeId> + use<'_> {
        let least = RoomKey::new(need, NodeId::NIL);
        let mut rest = self.by_room.range(least..);
        std::iter::from_fn(move || {
            loop {
                let key = *rest.next()?;
                let next = if key.cpus_milli < least.cpus_milli {
                    RoomKey {
                        gpus_milli: key.gpus_milli,
                        ..least
                    }
                } else if key.memory < least.memory {
                    RoomKey {
                        memory: least.memory,
                        node: NodeId::NIL,
                        ..key
                    }
                } else {
                    return Some(key.node);
                };
                rest = self.by_room.range(next..);
            }
        })
    }

    /// The `count` workers that have the most room, and the `count` whose chunks all end first.
    pub fn most_promising(&self, count: usize) -> impl Iterator<Item = NodeId> {
        let emptiest = self.by_room.iter().rev().take(count).map(|key| key.node);
        emptiest.chain(self.by_drain.iter().take(count).map(|(_, node)| *node))
    }
}
