//! Which nodes are alive, and which chunks they run, according to their heartbeats.
//!
//! This is the view of one master. Facts that others rely on, such as a lost worker or a new
//! primary load balancer, become entries of the log.

use std::collections::{BTreeMap, BTreeSet};

use wire::capability_report::{CapabilityReport, NodeCapabilityReport};
use wire::machine_use::MachineUse;
use wire::record::{DiskSpace, DiskState, InputCounts, NodeInputs, NodeRecord, RunLoad};
use wire::running::RunningChunk;
use wire::suspicion::{Suspicion, Suspicions};
use wire::{
    BootNonce, ChunkRange, DecodeError, Duration, Instant, JobId, LoadBalancerHeartbeat, NodeId,
    PeerId, Reader, Record, Role, WallTime, WorkerCapabilityReport, WorkerStatus,
};

use super::entry::RunningRange;
use super::state::{AcceptedJob, Epoch, Holder, State, WorkerBoot};

/// Maximum number of running chunks of one worker, so that a hostile worker cannot exhaust the
/// master's memory.
pub(super) const STARTS_MAX: usize = 1 << 15;

/// The latest heartbeats. Contains only nodes that are or were registered.
#[derive(Debug, Default)]
pub(super) struct Presence {
    contacts: BTreeMap<NodeId, Contact>,
    load_balancers: BTreeMap<NodeId, BalancerView>,
    workers: BTreeMap<NodeId, WorkerRuns>,
    /// The workers that have registered with this master, and have not been ready since.
    joining: BTreeMap<NodeId, JoiningWorker>,
    /// The workers that run chunks, by the time at which the first of their runs expires.
    busy: BTreeSet<(Instant, NodeId)>,
    /// All runs by job and chunk, each with its worker.
    chunks: BTreeSet<(JobId, u32, NodeId)>,
    /// The number of running chunks of each job that has any.
    jobs: BTreeMap<JobId, u64>,
    /// Each worker's statistics on input files.
    inputs: BTreeMap<NodeId, InputCounts>,
    /// Each worker's last capability report, with the boot that sent it.
    capability_reports: BTreeMap<NodeId, (BootNonce, CapabilityReport)>,
    /// The workers and storage nodes whose disks are not healthy.
    disks: BTreeMap<NodeId, DiskState>,
    /// The disk space in the last heartbeat of each worker and storage node.
    spaces: BTreeMap<NodeId, DiskSpace>,
    /// The number of damaged files in the last heartbeat of each storage node that has any.
    damaged_files: BTreeMap<NodeId, u32>,
    /// The use of its machine in the last heartbeat of each worker.
    machine_uses: BTreeMap<NodeId, MachineUse>,
}

#[derive(Debug)]
struct JoiningWorker {
    peer: PeerId,
    /// The log index from which a load balancer knows this boot.
    index: u64,
}

/// The last heartbeat of a worker.
#[derive(Debug, Default)]
struct WorkerRuns {
    /// The worker's key in `Presence::busy`.
    expires_at: Instant,
    runs: BTreeMap<(JobId, u32), ReportedRun>,
}

/// A running chunk, according to its worker or to its lease.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReportedRun {
    pub job: JobId,
    pub chunk: u32,
    pub attempt: u32,
    pub worker: NodeId,
    pub started_at: WallTime,
    pub load: Option<RunLoad>,
    /// The age of the run at the last heartbeat.
    age: Duration,
    /// The run's CPU time in microseconds, summed over the loads that this master has received.
    cpu_us: u64,
    /// How long the worker may be silent before the run is abandoned.
    wait: Duration,
    /// Time of the last heartbeat plus `wait`.
    expires_at: Instant,
}

impl ReportedRun {
    /// The run that a lease allows. `None` if the chunk has ended, or its gang is not complete.
    fn of_lease(job: &AcceptedJob, chunk: u32, holder: &Holder) -> Option<Self> {
        let started_at = if job.has_members() {
            job.started_gang(chunk)?.started_at?
        } else {
            holder.since
        };

        job.open.contains(chunk).then_some(Self {
            job: job.job,
            chunk,
            attempt: holder.attempt,
            worker: holder.of.worker,
            started_at,
            load: None,
            age: Duration::ZERO,
            cpu_us: 0,
            wait: Duration::from_millis(holder.wait_ms),
            // A lease never expires here: only a log entry ends it.
            expires_at: Instant(u64::MAX),
        })
    }

    /// False if the chunk has ended, or was given to another worker since.
    pub(super) fn is_current(&self, job: &AcceptedJob) -> bool {
        job.open.contains(self.chunk) && job.tries.of(self.chunk).counts(self.worker, self.attempt)
    }

    /// Returns a key that orders the runs of one chunk, oldest first.
    pub(super) fn seniority(&self) -> (WallTime, u32, NodeId) {
        (self.started_at, self.attempt, self.worker)
    }
}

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
    /// The log index up to which the load balancer has read.
    pub index: u64,
    /// Number of workers that are connected to the load balancer.
    pub workers_seen: u32,
    /// The workers that the load balancer knows, but that do not answer its commands.
    unready: BTreeSet<NodeId>,
    /// The workers on which chunks keep failing, although they do not fail on other workers.
    pub suspects: BTreeSet<NodeId>,
    /// The workers of sellers on which one buyer's jobs keep failing.
    pub suspicions: BTreeSet<Suspicion>,
}

impl Presence {
    /// Records a message from a registered node. Messages from an earlier boot are ignored.
    pub(super) fn on_contact(
        &mut self,
        state: &State,
        node: NodeId,
        boot: BootNonce,
        now: Instant,
    ) {
        let Some(record) = state.nodes.get(&node) else {
            return;
        };
        if boot >= record.boot.max(self.boot(node)) {
            self.contacts.insert(node, Contact { boot, at: now });
        }
    }

    /// Records a worker's statistics on input files. A resent result carries older statistics,
    /// which then apply until the next heartbeat.
    pub(super) fn on_inputs(&mut self, state: &State, status: &WorkerStatus) {
        let node = status.header.sender();
        let is_worker = state
            .nodes
            .get(&node)
            .is_some_and(|record| record.role == Role::Worker);
        if is_worker && self.is_current(node, status.boot) {
            self.inputs.insert(node, InputCounts::from_status(status));
        }
    }

    /// Records the capability report of a worker, unless it is malformed or from an earlier boot.
    pub(super) fn on_capability_report(
        &mut self,
        state: &State,
        fixed: &WorkerCapabilityReport,
        body: &[u8],
    ) {
        let node = fixed.header.sender();
        let is_registered = state
            .nodes
            .get(&node)
            .is_some_and(|record| record.role == Role::Worker && record.boot == fixed.boot);
        if is_registered && let Ok(capability_report) = CapabilityReport::from_record_lenient(body)
        {
            self.capability_reports
                .insert(node, (fixed.boot, capability_report.bounded()));
        }
    }

    /// The capability reports of the registered boots of all workers, or of `only`.
    pub(super) fn capability_reports(
        &self,
        state: &State,
        only: Option<NodeId>,
    ) -> impl Iterator<Item = NodeCapabilityReport> {
        self.capability_reports
            .iter()
            .filter(move |(node, _)| only.is_none_or(|only| only == **node))
            .filter(|(node, (boot, _))| state.nodes.get(node).is_some_and(|it| it.boot == *boot))
            .map(|(node, (_, capability_report))| NodeCapabilityReport {
                node: *node,
                capability_report: capability_report.clone(),
            })
    }

    /// See `CapabilityReport::health_failure`.
    pub(super) fn health_failure(&self, worker: &NodeRecord) -> Option<&String> {
        let (boot, capability_report) = self.capability_reports.get(&worker.node)?;
        capability_report
            .health_failure
            .as_ref()
            .filter(|_| *boot == worker.boot)
    }

    pub(super) fn set_disk(&mut self, node: NodeId, disk: DiskState) {
        let _ = if disk == DiskState::Ok {
            self.disks.remove(&node)
        } else {
            self.disks.insert(node, disk)
        };
    }

    pub(super) fn set_space(&mut self, node: NodeId, space: DiskSpace) {
        self.spaces.insert(node, space);
    }

    /// True if each storage node has reported a disk that is smaller than `bytes`.
    pub(super) fn exceeds_storage(&self, state: &State, bytes: u64) -> bool {
        let mut storage = state.nodes.values().filter(|it| it.role == Role::Storage);
        storage.all(|it| {
            self.spaces
                .get(&it.node)
                .is_some_and(|space| space.size < bytes)
        })
    }

    pub(super) fn space(&self, node: NodeId) -> Option<DiskSpace> {
        self.spaces.get(&node).copied()
    }

    pub(super) fn set_damaged_files(&mut self, node: NodeId, count: u32) {
        if count == 0 {
            self.damaged_files.remove(&node);
        } else {
            self.damaged_files.insert(node, count);
        }
    }

    pub(super) fn damaged_files(&self, node: NodeId) -> u32 {
        self.damaged_files.get(&node).copied().unwrap_or(0)
    }

    pub(super) fn set_machine_use(&mut self, node: NodeId, machine_use: MachineUse) {
        self.machine_uses.insert(node, machine_use);
    }

    pub(super) fn machine_use(&self, node: NodeId) -> Option<MachineUse> {
        self.machine_uses.get(&node).copied()
    }

    pub(super) fn disk(&self, node: NodeId) -> DiskState {
        self.disks.get(&node).copied().unwrap_or_default()
    }

    pub(super) fn full(&self) -> impl Iterator<Item = NodeId> {
        self.disks
            .iter()
            .filter(|(_, disk)| **disk == DiskState::Full)
            .map(|(node, _)| *node)
    }

    /// True if a storage node that is alive has no disk space for new input files.
    pub(super) fn is_storage_full(
        &self,
        state: &State,
        now: Instant,
        silence_max: Duration,
    ) -> bool {
        let is_storage = |node: &NodeId| {
            state
                .nodes
                .get(node)
                .is_some_and(|record| record.role == Role::Storage)
        };
        self.full()
            .any(|node| is_storage(&node) && self.is_alive(node, now, silence_max))
    }

    /// Records the chunks that run on a worker, each with its timeout. A chunk's start time is
    /// computed from the first heartbeat that lists it, and then kept: later heartbeats would only
    /// make it jitter with the network delay.
    pub(super) fn on_running<'a>(
        &mut self,
        worker: NodeId,
        running: impl Iterator<Item = (&'a RunningChunk, Duration)>,
        now: Instant,
        wall: WallTime,
    ) {
        let before = self.take_runs(worker);
        let mut runs = BTreeMap::new();
        for (reported, wait) in running {
            let RunningChunk {
                job,
                chunk,
                attempt,
                age,
                load,
            } = *reported;
            let started_at = WallTime(
                wall.0
                    .saturating_sub(u64::try_from(age.as_micros()).unwrap_or(u64::MAX)),
            );
            let known = before
                .get(&(job, chunk))
                .filter(|known| known.attempt == attempt);
            let started_at = known.map_or(started_at, |known| known.started_at);
            let cpu_us = known.map_or(0, |known| {
                let since_ms =
                    u64::try_from(age.saturating_sub(known.age).as_millis()).unwrap_or(u64::MAX);
                known
                    .cpu_us
                    .saturating_add(since_ms.saturating_mul(load.map_or(0, |load| load.cpus_milli)))
            });

            let run = ReportedRun {
                job,
                chunk,
                attempt,
                worker,
                started_at,
                load,
                age,
                cpu_us,
                wait,
                expires_at: now + wait,
            };
            runs.insert((job, chunk), run);
        }

        self.put_runs(worker, runs);
    }

    fn put_runs(&mut self, worker: NodeId, runs: BTreeMap<(JobId, u32), ReportedRun>) {
        for &(job, chunk) in runs.keys() {
            self.chunks.insert((job, chunk, worker));
            *self.jobs.entry(job).or_default() += 1;
        }

        let first_expiry = runs.values().map(|run| run.expires_at).min();
        self.busy.extend(first_expiry.map(|at| (at, worker)));
        let expires_at = first_expiry.unwrap_or_default();
        self.workers.insert(worker, WorkerRuns { expires_at, runs });
    }

    fn take_runs(&mut self, worker: NodeId) -> BTreeMap<(JobId, u32), ReportedRun> {
        let WorkerRuns { expires_at, runs } = self.workers.remove(&worker).unwrap_or_default();
        self.busy.remove(&(expires_at, worker));

        for &(job, chunk) in runs.keys() {
            self.chunks.remove(&(job, chunk, worker));
            let count = self.jobs.get_mut(&job).expect("every run is counted");
            *count -= 1;
            if *count == 0 {
                self.jobs.remove(&job);
            }
        }
        runs
    }

    /// Drops the runs whose workers have been silent for longer than the run's timeout.
    pub(super) fn expire_runs(&mut self, now: Instant) {
        while let Some((_, worker)) = self.busy.first().copied().filter(|(at, _)| *at <= now) {
            let mut runs = self.take_runs(worker);
            runs.retain(|_, run| now < run.expires_at);
            if !runs.is_empty() {
                self.put_runs(worker, runs);
            }
        }
    }

    /// The chunks of `range` that run on a worker and have not timed out.
    pub(super) fn awaited(
        &self,
        worker: NodeId,
        job: JobId,
        range: ChunkRange,
        now: Instant,
    ) -> impl Iterator<Item = u32> {
        self.runs_in(job, range)
            .filter(move |run| run.worker == worker && now < run.expires_at)
            .map(|run| run.chunk)
    }

    /// Removes a worker that has left, except for the runs for which the log still waits.
    pub(super) fn forget(&mut self, worker: NodeId, state: &State) {
        let mut runs = self.take_runs(worker);
        runs.retain(|(job, chunk), _| {
            let job = state.jobs.get(job);
            job.is_some_and(|job| job.holders_of(*chunk).any(|it| it.of.worker == worker))
        });
        if !runs.is_empty() {
            self.put_runs(worker, runs);
        }

        self.contacts.remove(&worker);
        self.joining.remove(&worker);
        self.inputs.remove(&worker);
        self.capability_reports.remove(&worker);
        self.disks.remove(&worker);
        self.spaces.remove(&worker);
        self.damaged_files.remove(&worker);
        self.machine_uses.remove(&worker);
    }

    /// True if this worker has reported its running chunks in a heartbeat.
    pub(super) fn knows_runs(&self, worker: NodeId) -> bool {
        self.workers.contains_key(&worker)
    }

    /// Records the heartbeat of a load balancer. Returns false if it is not registered in this
    /// boot. Followers call this too, so that a new leader knows at once which load balancers are
    /// silent.
    pub(super) fn on_balancer_heartbeat(
        &mut self,
        state: &State,
        fixed: &LoadBalancerHeartbeat,
        body: &[u8],
        now: Instant,
    ) -> Result<bool, DecodeError> {
        let node = fixed.header.sender();
        let boot = fixed.boot;
        let mut from = Reader::new(body);
        let suspects = from
            .slice::<NodeId>(fixed.num_suspects as usize)?
            .iter()
            .copied()
            .collect();
        let unready = from.slice::<NodeId>(fixed.num_unready as usize)?;
        let suspicions = Suspicions::from_record(from.rest())?;

        self.on_contact(state, node, boot, now);
        let is_registered = state
            .nodes
            .get(&node)
            .is_some_and(|known| known.role == Role::LoadBalancer && known.boot == boot);
        if is_registered {
            let epoch = fixed.epoch;
            let index = fixed.index;
            let workers_seen = fixed.workers_seen;
            self.load_balancers.insert(
                node,
                BalancerView {
                    boot,
                    epoch,
                    index,
                    workers_seen,
                    unready: unready.iter().copied().collect(),
                    suspects,
                    suspicions: suspicions.all.into_iter().collect(),
                },
            );
        }
        Ok(is_registered)
    }

    /// Each worker's statistics on input files, ordered by the worker's uuid.
    pub(super) fn inputs(&self) -> impl Iterator<Item = NodeInputs> {
        self.inputs.iter().map(|(node, counts)| NodeInputs {
            node: *node,
            counts: *counts,
        })
    }

    /// The newest boot of a node that sent a message.
    pub(super) fn boot(&self, node: NodeId) -> BootNonce {
        self.contacts
            .get(&node)
            .map_or(BootNonce::NONE, |contact| contact.boot)
    }

    /// True if the last message of the node was from this boot.
    pub(super) fn is_current(&self, node: NodeId, boot: BootNonce) -> bool {
        self.contacts
            .get(&node)
            .is_some_and(|contact| contact.boot == boot)
    }

    /// Time of the last message from a node.
    pub(super) fn last_contact(&self, node: NodeId) -> Option<Instant> {
        self.contacts.get(&node).map(|contact| contact.at)
    }

    /// True if the node has been silent for less than `silence_max`.
    pub(super) fn is_alive(&self, node: NodeId, now: Instant, silence_max: Duration) -> bool {
        self.last_contact(node)
            .is_some_and(|at| now.since(at) < silence_max)
    }

    /// Returns the number of a job's running chunks, according to the last heartbeats.
    pub(super) fn running_count(&self, job: &AcceptedJob) -> u64 {
        let runs = self.jobs.get(&job.job).copied().unwrap_or(0);
        runs.div_ceil(job.width())
    }

    /// The CPU time of a running chunk so far, in microseconds.
    pub(super) fn cpu_us(&self, worker: NodeId, job: JobId, chunk: u32) -> u64 {
        self.workers
            .get(&worker)
            .and_then(|known| known.runs.get(&(job, chunk)))
            .map_or(0, |run| run.cpu_us)
    }

    /// The jobs that have running chunks.
    pub(super) fn running_jobs(&self) -> impl Iterator<Item = JobId> {
        self.jobs.keys().copied()
    }

    /// The chunks that run on a worker, newest job first.
    pub(super) fn running_on(&self, worker: NodeId) -> impl Iterator<Item = &ReportedRun> {
        self.workers
            .get(&worker)
            .into_iter()
            .flat_map(|known| known.runs.values().rev())
    }

    /// The last heartbeat from this boot of a load balancer.
    pub(super) fn balancer(&self, node: NodeId, boot: BootNonce) -> Option<&BalancerView> {
        self.load_balancers
            .get(&node)
            .filter(|view| view.boot == boot)
    }

    /// The last heartbeat of the primary load balancer.
    pub(super) fn primary(&self, epoch: &Epoch) -> Option<&BalancerView> {
        self.balancer(epoch.load_balancer, epoch.boot)
            .filter(|view| view.epoch == epoch.number)
    }

    /// Records that the log has registered a worker at `index`.
    pub(super) fn on_worker_registered(&mut self, worker: NodeId, peer: PeerId, index: u64) {
        self.joining.insert(worker, JoiningWorker { peer, index });
    }

    /// True if a registered worker answers the commands of the primary load balancer, according to
    /// the primary's last heartbeat.
    pub(super) fn is_responsive(&self, worker: NodeId, epoch: &Epoch) -> bool {
        let index = self.joining.get(&worker).map_or(0, |joining| joining.index);
        self.primary(epoch)
            .is_some_and(|view| index <= view.index && !view.unready.contains(&worker))
    }

    /// Returns the workers that have become ready for the first time, with their connections.
    pub(super) fn take_joined(&mut self, epoch: &Epoch) -> Vec<(NodeId, PeerId)> {
        let joined: Vec<(NodeId, PeerId)> = self
            .joining
            .iter()
            .filter(|(worker, _)| self.is_responsive(**worker, epoch))
            .map(|(worker, joining)| (*worker, joining.peer))
            .collect();

        for (worker, _) in &joined {
            self.joining.remove(worker);
        }
        joined
    }

    /// Returns all runs of the given chunks, in chunk order.
    pub(super) fn runs_in(
        &self,
        job: JobId,
        range: ChunkRange,
    ) -> impl Iterator<Item = &ReportedRun> {
        self.chunks
            .range((job, range.first, NodeId::NIL)..)
            .take_while(move |(other, chunk, _)| *other == job && range.contains(*chunk))
            .map(|(job, chunk, worker)| &self.workers[worker].runs[&(*job, *chunk)])
    }

    /// The reported and leased runs of live jobs on a worker, newest job first.
    pub(super) fn runs_on(&self, worker: NodeId, state: &State) -> Vec<ReportedRun> {
        let boot = state
            .nodes
            .get(&worker)
            .map_or(BootNonce::NONE, |it| it.boot);
        let leased = state
            .held_by(WorkerBoot { worker, boot })
            .filter_map(|(job, chunk, holder)| ReportedRun::of_lease(job, chunk, holder));
        let reported = self
            .running_on(worker)
            .filter(|run| state.jobs.get(&run.job).is_some_and(|job| job.is_live()));

        let mut runs = BTreeMap::new();
        for run in leased.chain(reported.copied()) {
            runs.insert((run.job, run.chunk), run);
        }
        runs.into_values().rev().collect()
    }

    /// The running chunks of a job. A lease counts like a report, because its program starts before
    /// any heartbeat can arrive.
    pub(super) fn runs_of(
        &self,
        job: &AcceptedJob,
        within: ChunkRange,
    ) -> BTreeMap<u32, ReportedRun> {
        let mut runs = self.reported_runs_of(job, within);
        let are_queued = job.settings.is_leased && !job.leases_only_runs();
        for (chunk, holder) in job.holders_in(within) {
            if job.is_led_by(chunk, holder.of.worker)
                && !(are_queued && job.open.contains(chunk))
                && let Some(run) = ReportedRun::of_lease(job, chunk, holder)
            {
                runs.entry(chunk).or_insert(run);
            }
        }
        runs
    }

    /// The reported runs of a job that count, by chunk. For a chunk with two runs, only the older
    /// one counts. For a gang, only member 0 counts.
    pub(super) fn reported_runs_of(
        &self,
        job: &AcceptedJob,
        within: ChunkRange,
    ) -> BTreeMap<u32, ReportedRun> {
        let mut runs = BTreeMap::new();
        for run in self.runs_in(job.job, within) {
            if run.is_current(job) && job.is_led_by(run.chunk, run.worker) {
                let oldest = runs.entry(run.chunk).or_insert(*run);
                if run.seniority() < oldest.seniority() {
                    *oldest = *run;
                }
            }
        }
        runs
    }

    /// Like `runs_of`, but returns the runs in the format of the log.
    pub(super) fn running_of(&self, job: &AcceptedJob, within: ChunkRange) -> Vec<RunningRange> {
        let runs = self.runs_of(job, within).into_values();
        runs.map(|run| RunningRange {
            range: ChunkRange::one(run.chunk),
            attempt: run.attempt,
            worker: run.worker,
            started_at: Some(run.started_at),
            wait_ms: Some(run.wait.as_millis() as u64),
        })
        .collect()
    }
}
