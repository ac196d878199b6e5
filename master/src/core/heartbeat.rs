//! Handles heartbeats. The replies identify the leader and announce changes.

use wire::record::{ChunkItem, holding};
use wire::running::{RunningChunk, decode_running};
use wire::{
    BootNonce, ChunkRange, ErrorCode, FixedPart, JobId, Kind, LeaderHeartbeat, LoadBalancerHeartbeat, NodeId, PeerId,
    WorkerStatus,
};

use super::Core;
use super::backlog::RequestKey;
use super::entry::survived_frame;
use super::event::{ErrorReply, Turn};
use super::presence::STARTS_MAX;

impl Core {
    /// Handles the heartbeat of a node that is not a load balancer. A worker's heartbeat contains the chunks that run.
    pub(super) fn on_heartbeat(&mut self, from: PeerId, fixed: &WorkerStatus, body: &[u8], turn: &mut Turn<'_>) {
        let (node, boot) = (fixed.header.sender(), fixed.boot);
        self.presence.on_contact(&self.state, node, boot, turn.now);
        // The status of a single chunk is for load balancers. Here it only shows that the worker is alive.
        if fixed.job_uuid.is_nil() && self.presence.is_current(node, boot) {
            self.presence.on_inputs(&self.state, fixed);
            self.presence.set_full(node, fixed.is_full);
            self.outputs.on_contact(node, from);
            if let Ok(running) = decode_running(body, fixed.num_items) {
                let running: Vec<RunningChunk> = running.take(STARTS_MAX).collect();
                self.forgive_survivors(node, &running);
                self.presence.on_running(node, running.into_iter(), turn.wall);
            }
        }
        self.answer_heartbeat(from, Kind::WorkerStatus, node, boot, turn);
        let is_alive = |node| self.presence.is_alive(node, turn.now, self.config.timings.grace_ms);
        let messages = self.file_sync.messages(turn.node, node, &self.state, is_alive);
        messages.into_iter().for_each(|frame| turn.send(from, frame));
    }

    /// A worker that was declared lost may come back with its runs still going. Their chunks have not crashed it.
    fn forgive_survivors(&mut self, worker: NodeId, running: &[RunningChunk]) {
        let Some(record) = self.state.nodes.get(&worker).filter(|_| !self.is_disk_full) else { return };
        let has_survived = |run: &&RunningChunk| {
            let job = self.state.jobs.get(&run.job).filter(|job| job.has_survived(run.chunk, run.attempt));
            job.is_some_and(|job| {
                record.serves(job.owner) || job.placement.as_ref().is_some_and(|it| it.nodes.contains(&worker))
            })
        };
        let item =
            |run: &RunningChunk| ChunkItem::new(run.job, ChunkRange::one(run.chunk), run.attempt, holding::RUNNING);
        let items: Vec<ChunkItem> = running.iter().filter(has_survived).map(item).collect();
        if !items.is_empty() {
            self.propose_own(RequestKey::Survived { worker }, Kind::WorkerStatus, survived_frame(&items));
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
        match self.presence.on_balancer_heartbeat(&self.state, fixed, body, turn.now) {
            Ok(true) => self.consider_epoch(turn.now),
            Ok(false) => {}
            Err(error) => {
                let reply = ErrorReply::new(ErrorCode::Malformed, error.to_string());
                return turn.refuse(from, kind, 0, JobId::NIL, &reply);
            }
        }
        self.answer_heartbeat(from, kind, fixed.header.sender(), fixed.boot, turn);
    }

    /// Answers a heartbeat. If the node's current boot is not registered, the reply is an error that makes it register
    /// again: the master that received its `node_hello` may have lost that request.
    fn answer_heartbeat(&self, to: PeerId, kind: Kind, node: NodeId, boot: BootNonce, turn: &mut Turn<'_>) {
        if self.state.nodes.get(&node).is_none_or(|record| record.boot < boot) {
            let reply = ErrorReply::new(ErrorCode::UnknownNode, format!("node {node} is not registered in this boot"));
            return turn.refuse(to, kind, 0, JobId::NIL, &reply);
        }
        self.send_heartbeat(to, turn);
    }

    /// Notifies all known workers and storage nodes that the node list has changed. This cannot wait for their next
    /// heartbeats: all masters that a node knows may have been replaced by then.
    pub(super) fn announce_nodes(&self, turn: &mut Turn<'_>) {
        self.outputs.peers().into_iter().for_each(|peer| self.send_heartbeat(peer, turn));
    }

    fn send_heartbeat(&self, to: PeerId, turn: &mut Turn<'_>) {
        let fixed = LeaderHeartbeat {
            term: self.raft.term(),
            index: self.state.index,
            epoch: self.state.epoch.number,
            nodes_version: self.state.nodes_version,
            is_leader: true,
            ..LeaderHeartbeat::DEFAULT
        };
        turn.send(to, fixed.frame(turn.node, b""));
    }
}
