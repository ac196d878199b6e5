//! Which nodes are alive, and which chunks they run, according to their heartbeats.
//!
//! This is the view of one master. Facts that others rely on, such as a lost worker or a new primary load balancer,
//! become entries of the log.

use std::collections::{BTreeMap, BTreeSet};

use wire::record::{InputCounts, NodeInputs, RunningItem, records_of};
use wire::running::RunningChunk;
use wire::{
    BootNonce, ChunkRange, DecodeError, Duration, Instant, JobId, LoadBalancerHeartbeat, NodeId, Role, WallTime,
    WorkerStatus,
};

use super::entry::RunningRange;
use super::state::{AcceptedJob, Epoch, State};

/// Maximum number of running ranges that are kept per load balancer.
const RUNNING_ITEMS_MAX: usize = 1024;
/// Maximum number of running chunks per worker whose start time is kept.
pub(super) const STARTS_MAX: usize = 1024;

/// The latest heartbeats. Contains only nodes that are or were registered.
#[derive(Debug, Default)]
pub(super) struct Presence {
    contacts: BTreeMap<NodeId, Contact>,
    load_balancers: BTreeMap<NodeId, BalancerView>,
    /// The chunks that run on each worker.
    starts: BTreeMap<NodeId, Starts>,
    /// Each worker's statistics on input files.
    inputs: BTreeMap<NodeId, InputCounts>,
    /// Workers and storage nodes whose disks are full.
    full: BTreeSet<NodeId>,
}

/// Attempt and start time of running chunks.
type Starts = BTreeMap<(JobId, u32), (u32, WallTime)>;

/// The last message from a node.
#[derive(Clone, Copy, Debug)]
struct Contact {
    boot: BootNonce,
    at: Instant,
}

/// The last heartbeat of a load balancer.
#[derive(Debug)]
pub(super) struct BalancerView {
    boot: BootNonce,
    epoch: u64,
    /// The log index that it has read.
    pub index: u64,
    /// Number of workers that are connected to it.
    pub workers_seen: u32,
    running: Vec<RunningItem>,
}

impl Presence {
    /// Records a message from a registered node. Messages from an earlier boot are ignored.
    pub(super) fn on_contact(&mut self, state: &State, node: NodeId, boot: BootNonce, now: Instant) {
        let Some(record) = state.nodes.get(&node) else { return };
        if boot >= record.boot.max(self.boot(node)) {
            self.contacts.insert(node, Contact { boot, at: now });
        }
    }

    /// Records a worker's statistics on input files. A resent result carries older statistics, which then apply until
    /// the next heartbeat.
    pub(super) fn on_inputs(&mut self, state: &State, status: &WorkerStatus) {
        let node = status.header.sender();
        let is_worker = state.nodes.get(&node).is_some_and(|record| record.role == Role::Worker);
        if is_worker && self.is_current(node, status.boot) {
            self.inputs.insert(node, InputCounts::from_status(status));
        }
    }

    /// Records whether the disk of a node is full.
    pub(super) fn set_full(&mut self, node: NodeId, is_full: bool) {
        let _ = if is_full { self.full.insert(node) } else { self.full.remove(&node) };
    }

    pub(super) fn full(&self) -> impl Iterator<Item = NodeId> {
        self.full.iter().copied()
    }

    /// True if a storage node that is alive has no room for new input files.
    pub(super) fn is_storage_full(&self, state: &State, now: Instant, silence_max: Duration) -> bool {
        let is_storage = |node: &NodeId| state.nodes.get(node).is_some_and(|record| record.role == Role::Storage);
        self.full.iter().any(|node| is_storage(node) && self.is_alive(*node, now, silence_max))
    }

    /// Records the chunks that run on a worker. A chunk's start time is computed from the first heartbeat that lists
    /// it, and then kept: later heartbeats would only make it jitter with the network delay.
    pub(super) fn on_running(&mut self, node: NodeId, running: impl Iterator<Item = RunningChunk>, wall: WallTime) {
        let before = self.starts.remove(&node).unwrap_or_default();
        let start = |run: RunningChunk| {
            let started_at = WallTime(wall.0.saturating_sub(u64::try_from(run.age.as_micros()).unwrap_or(u64::MAX)));
            let known = before.get(&(run.job, run.chunk)).filter(|(attempt, _)| *attempt == run.attempt);
            ((run.job, run.chunk), (run.attempt, known.map_or(started_at, |(_, at)| *at)))
        };
        let starts: Starts = running.map(start).collect();
        if !starts.is_empty() {
            self.starts.insert(node, starts);
        }
    }

    /// Records the heartbeat of a load balancer. Returns false if it is not registered in this boot. Followers call
    /// this too, so that a new leader knows at once which load balancers are silent.
    pub(super) fn on_balancer_heartbeat(
        &mut self,
        state: &State,
        fixed: &LoadBalancerHeartbeat,
        body: &[u8],
        now: Instant,
    ) -> Result<bool, DecodeError> {
        let (node, boot) = (fixed.header.sender(), fixed.boot);
        let items = records_of::<RunningItem>(body, fixed.num_items)?;
        let running = items[..items.len().min(RUNNING_ITEMS_MAX)].to_vec();
        self.on_contact(state, node, boot, now);
        let is_registered =
            state.nodes.get(&node).is_some_and(|known| known.role == Role::LoadBalancer && known.boot == boot);
        if is_registered {
            let (epoch, index, workers_seen) = (fixed.epoch, fixed.index, fixed.workers_seen);
            self.load_balancers.insert(node, BalancerView { boot, epoch, index, workers_seen, running });
        }
        Ok(is_registered)
    }

    /// Each worker's statistics on input files, ordered by the worker's uuid.
    pub(super) fn inputs(&self) -> impl Iterator<Item = NodeInputs> {
        self.inputs.iter().map(|(node, counts)| NodeInputs { node: *node, counts: *counts })
    }

    /// The newest boot of a node that sent a message.
    pub(super) fn boot(&self, node: NodeId) -> BootNonce {
        self.contacts.get(&node).map_or(BootNonce::NONE, |contact| contact.boot)
    }

    /// True if the last message of the node was from this boot.
    pub(super) fn is_current(&self, node: NodeId, boot: BootNonce) -> bool {
        self.contacts.get(&node).is_some_and(|contact| contact.boot == boot)
    }

    /// Time of the last message from a node.
    pub(super) fn last_contact(&self, node: NodeId) -> Option<Instant> {
        self.contacts.get(&node).map(|contact| contact.at)
    }

    /// True if the node has been silent for less than `silence_max`.
    pub(super) fn is_alive(&self, node: NodeId, now: Instant, silence_max: Duration) -> bool {
        self.last_contact(node).is_some_and(|at| now.since(at) < silence_max)
    }

    /// Number of chunks that run on a worker, according to its last heartbeat.
    pub(super) fn running_count(&self, worker: NodeId) -> u64 {
        self.starts.get(&worker).map_or(0, |starts| starts.len() as u64)
    }

    /// The chunks that run on a worker, with attempt and start time, those of the newest jobs first.
    pub(super) fn running_on(&self, worker: NodeId) -> impl Iterator<Item = (JobId, u32, u32, WallTime)> {
        let starts = self.starts.get(&worker).into_iter().flatten().rev();
        starts.map(|((job, chunk), (attempt, started_at))| (*job, *chunk, *attempt, *started_at))
    }

    /// The last heartbeat from this boot of a load balancer.
    pub(super) fn balancer(&self, node: NodeId, boot: BootNonce) -> Option<&BalancerView> {
        self.load_balancers.get(&node).filter(|view| view.boot == boot)
    }

    /// The last heartbeat of the primary load balancer.
    pub(super) fn primary(&self, epoch: &Epoch) -> Option<&BalancerView> {
        self.balancer(epoch.load_balancer, epoch.boot).filter(|view| view.epoch == epoch.number)
    }

    /// The ranges of a job that run according to the primary, with attempt and worker.
    pub(super) fn reported_runs(&self, epoch: &Epoch, job: JobId) -> impl Iterator<Item = (ChunkRange, u32, NodeId)> {
        let items = self.primary(epoch).map_or(&[][..], |view| &view.running);
        let of_job = items.iter().filter(move |item| item.job_uuid == job.0);
        of_job.map(|item| (ChunkRange::new(item.first, item.count), item.attempt, NodeId(item.worker_uuid)))
    }

    /// The chunks of a job that run at their current attempt, sorted. The primary's report may be slightly old and name
    /// a chunk for two workers. Such a chunk is returned once.
    pub(super) fn running_of(&self, epoch: &Epoch, job: &AcceptedJob, within: ChunkRange) -> Vec<RunningRange> {
        let mut running = Vec::new();
        for (range, attempt, worker) in self.reported_runs(epoch, job.job) {
            let Some(range) = range.within(within).and_then(|range| range.within(job.range())) else { continue };
            for (range, _) in job.tries.pieces(range).into_iter().filter(|(_, tries)| tries.attempt == attempt) {
                let unknown = RunningRange { range, attempt, worker, started_at: None };
                self.split_by_start(unknown, job.job, &mut running);
            }
        }
        running.sort_by_key(|item| item.range.first);
        let mut end = 0;
        running.retain_mut(|item| {
            let first = u64::from(item.range.first).max(end);
            let is_new = first < item.range.end();
            if is_new {
                item.range = ChunkRange::new(first as u32, (item.range.end() - first) as u32);
                end = item.range.end();
            }
            is_new
        });
        running
    }

    /// Splits a range into parts with the same start time.
    fn split_by_start(&self, running: RunningRange, job: JobId, parts: &mut Vec<RunningRange>) {
        let RunningRange { range, attempt, worker, .. } = running;
        let mut at = u64::from(range.first);
        let mut push = |first: u64, end: u64, started_at: Option<WallTime>| {
            if first < end {
                let range = ChunkRange::new(first as u32, (end - first) as u32);
                parts.push(RunningRange { range, started_at, ..running });
            }
        };
        let keys = (job, range.first)..(job, u32::try_from(range.end()).unwrap_or(u32::MAX));
        let starts = self.starts.get(&worker).into_iter().flat_map(|starts| starts.range(keys.clone()));
        for ((_, chunk), (_, started_at)) in starts.filter(|(_, (of, _))| *of == attempt) {
            push(at, (*chunk).into(), None);
            push((*chunk).into(), u64::from(*chunk) + 1, Some(*started_at));
            at = u64::from(*chunk) + 1;
        }
        push(at, range.end(), None);
    }

    /// The worker that runs a chunk at its current attempt, and the attempt. The primary's report has a limited length.
    /// If it omits the chunk, the workers' heartbeats are searched.
    pub(super) fn run_of(&self, state: &State, job: &AcceptedJob, chunk: u32) -> Option<(NodeId, u32)> {
        if let Some(run) = self.running_of(&state.epoch, job, ChunkRange::one(chunk)).first() {
            return Some((run.worker, run.attempt));
        }
        let attempt = job.tries.of(chunk).attempt;
        let runs_it = |starts: &Starts| starts.get(&(job.job, chunk)).is_some_and(|(of, _)| *of == attempt);
        // A worker of another account could claim to run it.
        let serves = |worker: &NodeId| state.nodes.get(worker).is_some_and(|node| node.serves(job.owner));
        let (worker, _) = self.starts.iter().find(|(worker, starts)| runs_it(starts) && serves(worker))?;
        Some((*worker, attempt))
    }
}
