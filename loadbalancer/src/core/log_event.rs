//! Applies events of the log to the view, and releases or kills the chunks that they affect.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use job::WorkerKind;
use node::core::range_map::complement;
use wire::event::LogEvent;
use wire::graph::GraphBody;
use wire::job::JobControl;
use wire::owner::JobOwner;
use wire::quota::Quotas;
use wire::record::NodeRecord;
use wire::{
    BootNonce, ChunkRange, ChunkState, DecodeError, Duration, JobId, Message, NodeId, NodeState,
    Role,
};

use super::LoadBalancer;
use super::failure_window::Verdict;
use super::log_view::{JobView, KnownEpoch};
use super::worker_view::{Claim, HeldState};

impl LoadBalancer {
    pub(super) fn apply_batch(&mut self, events: Vec<LogEvent<'_>>, index: u64, is_snapshot: bool) {
        if is_snapshot {
            self.apply_snapshot(&events, index);
        } else {
            self.log.index = index;
            for event in events {
                self.apply_event(event);
            }
        }
        self.apply_deferred();
        self.end_grace_period();
    }

    /// Applies one event. Events of unknown jobs are ignored: these jobs have ended.
    fn apply_event(&mut self, event: LogEvent<'_>) {
        if let Some(job) = event.job() {
            self.touch_job(job);
        }

        match event {
            LogEvent::JobAccepted {
                number,
                ref owner,
                ref frame,
            } => self.on_job_accepted(number, owner, frame),
            LogEvent::GraphAccepted {
                number,
                ref owner,
                frame,
            } => self.on_graph_accepted(number, owner, &frame),
            LogEvent::ChunksEnded { job, state, ranges } => {
                self.on_chunks_ended(job, state, &ranges)
            }
            LogEvent::HolderFreed {
                job,
                worker,
                boot,
                attempt_max,
                ranges,
            } => self.on_holder_freed(job, worker, boot, attempt_max, &ranges),
            LogEvent::ChunksLeased { .. } => self.on_chunks_leased(&event),
            LogEvent::ChunksWaiting {
                job,
                attempt,
                wait_ms,
                ranges,
            } => self.on_chunks_waiting(job, attempt, wait_ms, ranges),
            LogEvent::ChunksReleased { job, ranges } => self.on_chunks_released(job, ranges),
            LogEvent::ChunksBlocked { job, ranges } => self.on_chunks_blocked(job, ranges),
            LogEvent::JobChanged { job, control } => self.on_job_changed(job, control),
            LogEvent::JobPlaced {
                job,
                nodes,
                is_exclusive,
                admitted,
            } => {
                self.end_claims(job);
                let Some(view) = self.log.jobs.get_mut(&job) else {
                    return;
                };
                view.place(&nodes, is_exclusive, &admitted);
                self.add_claims(job);
                self.take_from_dismissed(job);
            }
            LogEvent::QuotasChanged { quotas } => self.on_quotas_changed(quotas),
            LogEvent::JobEnded {
                job,
                state: _,
                at: _,
            } => self.on_job_ended(job),
            LogEvent::EpochGranted {
                load_balancer,
                boot,
                epoch,
            } => {
                self.on_epoch_granted(KnownEpoch {
                    load_balancer,
                    boot,
                    epoch,
                });
            }
            LogEvent::NodeRegistered { node } => self.on_node_registered(&node, true),
            // This event occurs only in snapshots.
            LogEvent::JobSnapshot { .. } => {}
        }
    }

    fn on_job_accepted(&mut self, number: u64, owner: &JobOwner, frame: &[u8]) {
        match JobView::new(number, owner.clone(), frame) {
            Ok((job, mut view)) => {
                view.accepted_in_epoch = self.epoch().unwrap_or(0);
                self.log.jobs.entry(job).or_insert(view);
                self.touch_job(job);
            }
            Err(error) => self.note_malformed(&error),
        }
    }

    /// Adds the jobs of a graph. Their numbers follow the graph's number.
    fn on_graph_accepted(&mut self, number: u64, owner: &JobOwner, frame: &[u8]) {
        let body = match Message::decode(frame) {
            Ok(Message::SubmitGraph(_, body)) => GraphBody::decode(body),
            Ok(_) => Err(DecodeError::Body {
                what: "a graph in the log is not a submit_graph",
            }),
            Err(error) => Err(error),
        };

        match body {
            Ok(graph) => {
                for (number, frame) in (number + 1..).zip(&graph.jobs) {
                    self.on_job_accepted(number, owner, frame);
                }
            }
            Err(error) => self.note_malformed(&error),
        }
    }

    /// Counts the chunks of a `ChunksLeased` as held, even if their worker has never reported them.
    pub(super) fn on_chunks_leased(&mut self, event: &LogEvent<'_>) {
        let LogEvent::ChunksLeased {
            job,
            worker: node,
            boot,
            attempt,
            range,
        } = *event
        else {
            return;
        };
        // The leader abandons the runs of an earlier boot immediately.
        if !self.log.jobs.contains_key(&job) || !self.register_boot(node, boot) {
            return;
        }

        let view = self.log.jobs.get_mut(&job).expect("checked above");
        if view.shape.has_members() {
            view.started_gangs.insert(range, attempt);
        }
        if attempt > 1 {
            view.set_attempt(range, attempt);
        }

        let worker = self.workers.get_mut(&node).expect("registered above");
        let known = worker.held.pieces(job, range).map(|(piece, _)| piece);
        for unknown in complement(range, known) {
            for piece in view.pending.ranges_in(unknown).collect::<Vec<_>>() {
                let state = HeldState {
                    claim: Claim::Reported,
                    attempt,
                    is_started: false,
                };
                worker.held.set(job, piece, state);
                view.unheld.remove(piece);
                view.holders.insert(piece, node);
            }
        }
        self.touch_worker(node);
    }

    /// Gives chunks a new attempt, which may start after `wait_ms`.
    fn on_chunks_waiting(
        &mut self,
        job: JobId,
        attempt: u32,
        wait_ms: u64,
        ranges: Vec<ChunkRange>,
    ) {
        let Some(view) = self.log.jobs.get_mut(&job) else {
            return;
        };
        for range in &ranges {
            view.set_attempt(*range, attempt);
        }
        let holders: BTreeSet<NodeId> = ranges
            .iter()
            .flat_map(|range| view.holders.of(*range))
            .collect();

        if wait_ms > 0 {
            let until = self.now + Duration::from_millis(wait_ms);
            for range in ranges {
                view.delay(range, until);
            }
            self.log.delays.insert((until, job));
        }

        for node in holders {
            if let Some(worker) = self.workers.get_mut(&node) {
                worker.may_hold_outdated = true;
                self.schedule_check(node);
            }
        }
    }

    fn on_chunks_released(&mut self, job: JobId, ranges: Vec<ChunkRange>) {
        let Some(view) = self.log.jobs.get_mut(&job) else {
            return;
        };
        for range in ranges {
            view.release(range);
        }
    }

    fn on_chunks_blocked(&mut self, job: JobId, ranges: Vec<ChunkRange>) {
        let Some(view) = self.log.jobs.get_mut(&job) else {
            return;
        };
        for range in ranges {
            view.block(range);
        }
    }

    fn on_job_changed(&mut self, job: JobId, control: JobControl) {
        let Some(view) = self.log.jobs.get_mut(&job) else {
            return;
        };
        let before = view.control;
        view.set_control(control);

        if view.is_on_hold() {
            for node in self.holders_of(job) {
                self.review(node);
            }
        }
        if before.time_limit_ms != control.time_limit_ms {
            self.send_time_limit(job);
        }
    }

    fn on_quotas_changed(&mut self, quotas: Quotas) {
        self.indexes.order.set_quotas(quotas.clone());
        let has_other_pools = self.log.quotas.pools != quotas.pools;
        self.log.quotas = quotas;

        if has_other_pools || !self.unknown.is_empty() {
            self.touch_all();
        } else {
            // Recompute the workers' loads, which include end times only for accounts that have
            // quotas.
            self.indexes.stale_workers.extend(self.workers.keys());
            self.dispatch_soon();
        }
    }

    /// Removes ended chunks from all workers. If the chunks were canceled or aborted, sends kills
    /// to their workers.
    fn on_chunks_ended(&mut self, job: JobId, state: ChunkState, ranges: &[ChunkRange]) {
        let Some(view) = self.log.jobs.get_mut(&job) else {
            return;
        };

        let mut holders = BTreeMap::<NodeId, Vec<ChunkRange>>::new();
        for range in ranges {
            for node in view.holders.of(*range) {
                holders.entry(node).or_default().push(*range);
            }
            view.end_chunks(*range);
        }

        if state == ChunkState::Finished {
            view.verdict = Verdict::Succeeded;
            if let Some(node) = holders.keys().next() {
                self.health
                    .last_success
                    .insert(view.owner.account, (self.now, *node));
            }
        }

        let is_stopped = match state {
            ChunkState::Canceled | ChunkState::Aborted => true,
            ChunkState::Finished
            | ChunkState::Failed
            | ChunkState::Waiting
            | ChunkState::Running
            | ChunkState::Stopping => false,
        };
        // One kill covers all ranges, if no chunk between them is pending.
        let hull = hull(ranges).filter(|hull| view.pending.count_in(*hull) == 0);

        for (node, mut ranges) in holders {
            let Some(worker) = self.workers.get_mut(&node) else {
                continue;
            };
            for held in worker.former.values_mut() {
                for range in &ranges {
                    held.remove(job, *range);
                }
            }
            worker.former.retain(|_, held| !held.is_empty());
            ranges.retain(|range| !worker.held.remove(job, *range).is_empty());

            if is_stopped && !ranges.is_empty() {
                let targets = hull.map_or(ranges, |hull| vec![hull]);
                for range in targets {
                    self.kill(node, job, range);
                }
            }
            self.on_holding_less(node);
        }
    }

    /// Called when a worker holds fewer chunks. The load of a departed worker counts until it holds
    /// no chunks. The load of a worker without a credit is derived from its held chunks.
    fn on_holding_less(&mut self, node: NodeId) {
        let worker = &self.workers[&node];
        if worker.held.is_empty() && worker.listed.is_none() || worker.credit.is_none() {
            self.touch_worker(node);
        }
    }

    /// Releases chunks that failed on this boot of the worker, or were lost with it.
    fn on_holder_freed(
        &mut self,
        job: JobId,
        node: NodeId,
        boot: BootNonce,
        attempt_max: u32,
        ranges: &[ChunkRange],
    ) {
        let Some(worker) = self.workers.get_mut(&node) else {
            return;
        };
        let held = if worker.boot == boot {
            Some(&mut worker.held)
        } else {
            worker.former.get_mut(&boot)
        };
        let Some(held) = held else { return };

        let mut freed = Vec::new();
        for range in ranges {
            freed.extend(held.remove_attempts(job, *range, attempt_max));
        }
        worker.former.retain(|_, held| !held.is_empty());

        if let Some(view) = self.log.jobs.get_mut(&job) {
            for range in &freed {
                view.on_failed(*range, node);
            }
        }
        self.release(job, &freed);
        self.on_holding_less(node);
    }

    /// Takes the chunks of a job back from the workers on which the job is no longer placed. Does
    /// not wait for their answer, because a worker that was dismissed may never answer.
    pub(super) fn take_from_dismissed(&mut self, job: JobId) {
        let view = &self.log.jobs[&job];
        let Some(placed) = &view.shape.placement else {
            return;
        };
        let whole = ChunkRange::new(0, view.chunk_count);
        let dismissed: Vec<NodeId> = view
            .holders
            .of(whole)
            .into_iter()
            .filter(|node| !placed.contains(node))
            .collect();

        for node in dismissed {
            let Some(worker) = self.workers.get_mut(&node) else {
                continue;
            };
            let freed = worker.held.remove_attempts(job, whole, u32::MAX);
            if !freed.is_empty() {
                self.kill(node, job, whole);
                self.release(job, &freed);
                self.on_holding_less(node);
            }
        }
    }

    /// Lists a job under the nodes that set resources aside for it.
    pub(super) fn add_claims(&mut self, job: JobId) {
        for node in self.log.jobs[&job].claimed_nodes() {
            self.log.claims.entry(node).or_default().insert(job);
            self.review(node);
        }
    }

    fn end_claims(&mut self, job: JobId) {
        for node in self
            .log
            .jobs
            .get(&job)
            .map(JobView::claimed_nodes)
            .unwrap_or_default()
        {
            if let Some(jobs) = self.log.claims.get_mut(&node) {
                jobs.remove(&job);
                if jobs.is_empty() {
                    self.log.claims.remove(&node);
                }
            }
            self.touch_worker(node);
        }
    }

    /// Checks whether the unstarted chunks of a worker may still start there.
    fn review(&mut self, node: NodeId) {
        if let Some(worker) = self.workers.get_mut(&node) {
            worker.may_hold_unwanted = true;
            self.touch_worker(node);
        }
    }

    /// Removes a job that has ended or is missing from a snapshot, and sends kills to workers that
    /// hold its chunks.
    pub(super) fn on_job_ended(&mut self, job: JobId) {
        self.end_claims(job);
        let Some(view) = self.log.jobs.remove(&job) else {
            return;
        };
        if let Some(listed) = &view.listed {
            self.indexes.order.remove(listed);
        }

        let whole = ChunkRange::new(0, view.chunk_count);
        for node in &view.has_body {
            if let Some(worker) = self.workers.get_mut(node) {
                worker.bodies.remove(&job);
            }
        }

        for node in view.holders.of(whole) {
            let Some(worker) = self.workers.get_mut(&node) else {
                continue;
            };
            for held in worker.former.values_mut() {
                held.remove_job(job);
            }
            worker.former.retain(|_, held| !held.is_empty());
            if worker.held.remove_job(job) {
                self.kill(node, job, whole);
            }
            self.on_holding_less(node);
        }
    }

    pub(super) fn on_node_registered(&mut self, record: &NodeRecord, is_after_grant: bool) {
        if record.role == Role::Worker && record.has_left {
            return self.on_worker_left(record.node, record.boot);
        }
        if record.role != Role::Worker {
            return;
        }

        let is_current = self.register_boot(record.node, record.boot);
        let is_primary = self.primary.is_some();
        self.review(record.node);
        let worker = self.worker(record.node);
        worker.name = record.name.clone();
        worker.kind = Rc::new(WorkerKind::of_node(record));
        worker.machine = record.offer.machine.clone();
        worker.is_draining = record.state == NodeState::Draining || record.is_restarting;

        // A snapshot repeats registrations that the view already had.
        let is_new = record.boot > std::mem::replace(&mut worker.registered, record.boot);
        // No earlier epoch can have assigned chunks to this boot. A primary assigns chunks to a
        // boot only after reading its registration: the worker sends no inventory before its
        // `node_welcome`, and the inventory is deferred until the view has reached the index in
        // that welcome. This registration follows the start of our epoch in the log, so an earlier
        // primary that has read it has already stepped down.
        if is_primary && is_after_grant && is_new && is_current {
            self.unknown.remove(&record.node);
        }
    }
}

/// The smallest range that contains all `ranges`.
fn hull(ranges: &[ChunkRange]) -> Option<ChunkRange> {
    let first = ranges.iter().map(|range| range.first).min()?;
    let end = ranges.iter().map(|range| range.end()).max()?;
    Some(ChunkRange::new(
        first,
        u32::try_from(end - u64::from(first)).unwrap_or(u32::MAX),
    ))
}
