//! Handles heartbeats. The replies identify the leader and announce changes.

use wire::machine_use::MachineUse;
use wire::record::{ChunkItem, DiskSpace, DiskState, NodeRecord, holding};
use wire::running::{RunningChunk, decode_running};
use wire::{
    BootNonce, ChunkRange, Duration, ErrorCode, FixedPart, Instant, JobId, Kind, LeaderHeartbeat,
    LoadBalancerHeartbeat, NodeId, PeerId, Record, RequeueChunk, Role, WorkerStatus,
};

use super::Core;
use super::backlog::RequestKey;
use super::entry::survived_frame;
use super::event::{ErrorReply, Turn};
use super::presence::{ReportedRun, STARTS_MAX};
use super::state::WorkerBoot;

impl Core {
    /// Handles the heartbeat of a node that is not a load balancer. A worker's heartbeat lists its
    /// running chunks.
    pub(super) fn on_heartbeat(
        &mut self,
        from: PeerId,
        fixed: &WorkerStatus,
        body: &[u8],
        turn: &mut Turn<'_>,
    ) {
        let node = fixed.header.sender();
        let boot = fixed.boot;
        if let Some(running) = self.note_heartbeat(fixed, body, turn) {
            self.outputs.on_contact(node, from);
            self.settle_rivals(node, from, turn);
            self.note_progress(node, &running);
            self.stop_uncovered(node, from, &running, turn);
            self.unpark_streams(&running, turn);
        }
        self.answer_heartbeat(from, Kind::WorkerStatus, node, boot, turn);
        let is_alive = |node| {
            self.presence
                .is_alive(node, turn.now, self.config.timings.grace_ms)
        };
        let messages = self
            .file_sync
            .messages(turn.node, node, &self.state, is_alive);
        for frame in messages {
            turn.send(from, frame);
        }
    }

    /// Records a heartbeat, and returns the chunks that the node runs. `None` if the message has no
    /// information about the node's current boot. Followers call this too, so that a new leader
    /// immediately knows which chunks are running.
    pub(super) fn note_heartbeat(
        &mut self,
        fixed: &WorkerStatus,
        body: &[u8],
        turn: &Turn<'_>,
    ) -> Option<Vec<RunningChunk>> {
        let node = fixed.header.sender();
        let boot = fixed.boot;
        let record = self.state.nodes.get(&node)?;
        self.presence.on_contact(&self.state, node, boot, turn.now);
        // The status of a single chunk is for load balancers. Here it only shows that the worker is
        // alive.
        if !fixed.job_uuid.is_nil() || !self.presence.is_current(node, boot) {
            return None;
        }
        self.presence.on_inputs(&self.state, fixed);
        self.presence
            .set_disk(node, DiskState::of(fixed.is_full, fixed.is_stalled));
        if record.role == Role::Storage {
            self.presence.set_damaged_files(node, fixed.damaged_files);
        }
        if fixed.disk_size > 0 {
            let space = DiskSpace {
                free: fixed.disk_free,
                size: fixed.disk_size,
            };
            self.presence.set_space(node, space);
        }
        if let Some(machine_use) = MachineUse::from_status(fixed) {
            self.presence.set_machine_use(node, machine_use);
        }

        // A worker of another account could claim to run any chunk.
        let is_served = |run: &RunningChunk| {
            self.state
                .jobs
                .get(&run.job)
                .is_some_and(|job| job.is_served_by(record))
        };
        let listed = decode_running(body, fixed.num_items).into_iter().flatten();
        let running: Vec<RunningChunk> = listed.take(STARTS_MAX).filter(is_served).collect();
        let waits: Vec<Duration> = running
            .iter()
            .map(|run| self.wait_for(&self.state.jobs[&run.job], run.age))
            .collect();
        self.presence
            .on_running(node, running.iter().zip(waits), turn.now, turn.wall);
        Some(running)
    }

    /// Handles the runs of a worker whose chunks were abandoned, or are also running elsewhere. The
    /// older run becomes the survivor, and then the younger run is returned.
    fn settle_rivals(&mut self, worker: NodeId, from: PeerId, turn: &mut Turn<'_>) {
        let grace = self.config.timings.grace_ms;
        let record = &self.state.nodes[&worker];

        let mut survivors = Vec::new();
        for run in self.presence.running_on(worker) {
            let job = &self.state.jobs[&run.job];
            if job.has_members() {
                continue;
            }

            let rivals: Vec<&ReportedRun> = self
                .presence
                .runs_in(run.job, ChunkRange::one(run.chunk))
                .filter(|other| other.worker != worker)
                .filter(|other| self.presence.is_alive(other.worker, turn.now, grace))
                .collect();
            let has_survived = job.has_survived(run.chunk, run.attempt);
            if rivals.is_empty() && !has_survived {
                continue;
            }

            // A seller could claim to have run every chunk for longer than the others.
            let is_trusted = |worker| {
                let record = self.state.nodes.get(&worker);
                record.is_some_and(|record| record.serves(job.owner))
            };
            let tries = job.tries.of(run.chunk);
            let yields = rivals.iter().any(|other| {
                tries.is_survivor(other.worker, other.attempt) && is_trusted(other.worker)
            });
            let is_oldest = rivals
                .iter()
                .all(|other| run.seniority() < other.seniority());

            if is_oldest && job.may_survive(run.chunk, worker, run.attempt) {
                if has_survived || record.serves(job.owner) {
                    let range = ChunkRange::one(run.chunk);
                    survivors.push(ChunkItem::new(
                        run.job,
                        range,
                        run.attempt,
                        holding::RUNNING,
                    ));
                }
            } else if yields {
                let requeue = RequeueChunk {
                    job_uuid: run.job,
                    chunk: run.chunk,
                    attempt: run.attempt,
                    ..RequeueChunk::DEFAULT
                };
                turn.send(from, requeue.frame(turn.node, b""));
            }
        }

        if !survivors.is_empty() && !self.is_disk_full {
            let frame = survived_frame(worker, &survivors);
            self.propose_own(RequestKey::Survived { worker }, Kind::WorkerStatus, frame);
        }
    }

    pub(super) fn on_balancer_heartbeat(
        &mut self,
        from: PeerId,
        fixed: &LoadBalancerHeartbeat,
        body: &[u8],
        turn: &mut Turn<'_>,
    ) {
        let kind = Kind::LoadBalancerHeartbeat;
        match self
            .presence
            .on_balancer_heartbeat(&self.state, fixed, body, turn.now)
        {
            Ok(true) => {
                self.outputs.on_contact(fixed.header.sender(), from);
                self.consider_epoch(turn.now);
                for (worker, peer) in self.presence.take_joined(&self.state.epoch) {
                    self.send_heartbeat(worker, peer, turn);
                }
            }
            Ok(false) => {}
            Err(error) => {
                let reply = ErrorReply::new(ErrorCode::Malformed, error.to_string());
                return turn.refuse(from, kind, 0, JobId::NIL, &reply);
            }
        }
        self.answer_heartbeat(from, kind, fixed.header.sender(), fixed.boot, turn);
    }

    /// Answers a heartbeat. If the node's current boot is not registered, the reply is an error
    /// that makes it register again: the master that received its `node_hello` may have lost that
    /// request.
    fn answer_heartbeat(
        &self,
        to: PeerId,
        kind: Kind,
        node: NodeId,
        boot: BootNonce,
        turn: &mut Turn<'_>,
    ) {
        if self
            .state
            .nodes
            .get(&node)
            .is_none_or(|record| record.boot < boot)
        {
            let reply = ErrorReply::new(
                ErrorCode::NotRegistered,
                format!("node {node} is not registered in this boot"),
            );
            return turn.refuse(to, kind, 0, JobId::NIL, &reply);
        }
        self.send_heartbeat(node, to, turn);
    }

    /// Notifies all connected nodes that the node list has changed. This cannot wait for their next
    /// heartbeats: all masters that a node knows may have been replaced by then.
    pub(super) fn announce_nodes(&self, turn: &mut Turn<'_>) {
        for (node, peer) in self.outputs.peers() {
            self.send_heartbeat(node, peer, turn);
        }
    }

    /// Notifies the load balancers and storage nodes that the keys have changed.
    pub(super) fn announce_keys(&self, turn: &mut Turn<'_>) {
        for NodeRecord { node, .. } in self.state.listed_nodes() {
            self.outputs
                .peer_of(*node)
                .into_iter()
                .for_each(|peer| self.send_heartbeat(*node, peer, turn));
        }
    }

    /// True if the node is a worker that answers the commands of a live primary load balancer.
    pub(super) fn is_ready_worker(&self, record: &NodeRecord, now: Instant) -> bool {
        let epoch = &self.state.epoch;
        let grace = self.config.timings.grace_ms;
        record.role == Role::Worker
            && self.presence.is_alive(epoch.load_balancer, now, grace)
            && self.presence.is_responsive(record.node, epoch)
    }

    fn has_live_storage(&self, now: Instant) -> bool {
        let grace = self.config.timings.grace_ms;
        self.state
            .listed_nodes()
            .any(|it| it.role == Role::Storage && self.presence.is_alive(it.node, now, grace))
    }

    fn send_heartbeat(&self, node: NodeId, to: PeerId, turn: &mut Turn<'_>) {
        let record = self.state.nodes.get(&node);
        let holder = WorkerBoot {
            worker: node,
            boot: record.map_or(BootNonce::NONE, |record| record.boot),
        };
        let fixed = LeaderHeartbeat {
            term: self.raft.term(),
            nodes_version: self.state.welcome_version(node),
            is_leader: true,
            generation: self.state.generation(),
            // The next boot gets no heartbeat before it has registered.
            must_restart: record.is_some_and(|record| record.is_restarting),
            is_holder: self.state.held.contains_key(&holder),
            is_ready: record.is_some_and(|record| self.is_ready_worker(record, turn.now)),
            has_storage: self.has_live_storage(turn.now),
            ..LeaderHeartbeat::DEFAULT
        };

        let mut body = Vec::new();
        if record.is_some_and(|record| record.role == Role::LoadBalancer) {
            let mut recent_use = self.state.recent_use.clone();
            job::recent_use::decay_to(&mut recent_use, turn.wall);
            body = recent_use.to_record();
        }
        turn.send(to, fixed.frame(turn.node, &body));
    }
}
