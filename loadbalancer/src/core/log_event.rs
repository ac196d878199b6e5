//! Applies events and snapshots of the log to the view, and releases or kills the chunks that they affect.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use wire::event::{JobOwner, LogEvent};
use wire::graph::GraphBody;
use wire::quota::Quotas;
use wire::range_map::complement;
use wire::record::NodeRecord;
use wire::{
    BootNonce, ChunkRange, ChunkSet, ChunkState, DecodeError, Duration, JobId, Message, NodeId,
    NodeState, Role,
};

use super::LoadBalancer;
use super::log_view::{JobView, KnownEpoch};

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
                submitted_at: _,
                ref owner,
                ref frame,
            } => {
                self.on_job_accepted(number, owner, frame);
            }
            LogEvent::GraphAccepted {
                number,
                submitted_at: _,
                ref owner,
                frame,
            } => {
                let body = match Message::decode(&frame) {
                    Ok(Message::SubmitGraph(_, body)) => GraphBody::decode(body),
                    Ok(_) => Err(DecodeError::Body {
                        what: "a graph in the log is not a submit_graph",
                    }),
                    Err(error) => Err(error),
                };
                match body {
                    Ok(graph) => {
                        let jobs = (number + 1..).zip(&graph.jobs);
                        jobs.for_each(|(number, frame)| self.on_job_accepted(number, owner, frame));
                    }
                    Err(error) => self.note_malformed(&error),
                }
            }
            LogEvent::ChunksEnded { job, state, ranges } => {
                self.on_chunks_ended(job, state, &ranges)
            }
            LogEvent::HolderFreed {
                job,
                worker,
                boot,
                attempt_max,
                ranges,
            } => {
                self.on_holder_freed(job, worker, boot, attempt_max, &ranges);
            }
            LogEvent::ChunksWaiting {
                job,
                attempt,
                wait_ms,
                ranges,
            } => {
                let Some(view) = self.log.jobs.get_mut(&job) else {
                    return;
                };
                ranges
                    .iter()
                    .for_each(|range| view.set_attempt(*range, attempt));
                let holders: BTreeSet<NodeId> = ranges
                    .iter()
                    .flat_map(|range| view.holders.of(*range))
                    .collect();
                if wait_ms > 0 {
                    let until = self.now + Duration::from_millis(wait_ms);
                    ranges
                        .into_iter()
                        .for_each(|range| view.delay(range, until));
                    self.log.delays.insert((until, job));
                }
                for node in holders {
                    if let Some(worker) = self.workers.get_mut(&node) {
                        worker.may_hold_outdated = true;
                        self.schedule_check(node);
                    }
                }
            }
            LogEvent::ChunksReleased { job, ranges } => {
                let Some(view) = self.log.jobs.get_mut(&job) else {
                    return;
                };
                ranges.into_iter().for_each(|range| view.release(range));
            }
            LogEvent::JobChanged { job, control } => {
                let Some(view) = self.log.jobs.get_mut(&job) else {
                    return;
                };
                let before = view.control;
                view.set_control(control);
                if view.is_on_hold() {
                    self.holders_of(job)
                        .into_iter()
                        .for_each(|node| self.review(node));
                }
                if before.time_limit_ms != control.time_limit_ms {
                    self.send_time_limit(job);
                }
            }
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
            LogEvent::QuotasChanged { quotas } => {
                self.indexes.order.set_quotas(quotas.clone());
                let has_other_pools = self.log.quotas.pools != quotas.pools;
                self.log.quotas = quotas;
                match has_other_pools || !self.unknown.is_empty() {
                    true => self.touch_all(),
                    false => self.dispatch_soon(),
                }
            }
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
            // Occurs only in snapshots.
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

    /// Removes ended chunks from all workers. If the chunks were canceled or aborted, sends kills to their workers.
    fn on_chunks_ended(&mut self, job: JobId, state: ChunkState, ranges: &[ChunkRange]) {
        let Some(view) = self.log.jobs.get_mut(&job) else {
            return;
        };
        let mut holders = BTreeMap::<NodeId, Vec<ChunkRange>>::new();
        for range in ranges {
            view.holders
                .of(*range)
                .into_iter()
                .for_each(|node| holders.entry(node).or_default().push(*range));
            view.end_chunks(*range);
        }
        let is_stopped = match state {
            ChunkState::Canceled | ChunkState::Aborted => true,
            ChunkState::Finished
            | ChunkState::Failed
            | ChunkState::Waiting
            | ChunkState::Running => false,
        };
        // One kill covers all ranges, if no chunk between them is pending.
        let hull = hull(ranges).filter(|hull| view.pending.count_in(*hull) == 0);
        for (node, mut ranges) in holders {
            let Some(worker) = self.workers.get_mut(&node) else {
                continue;
            };
            for held in worker.former.values_mut() {
                ranges
                    .iter()
                    .for_each(|range| drop(held.remove(job, *range)));
            }
            worker.former.retain(|_, held| !held.is_empty());
            ranges.retain(|range| !worker.held.remove(job, *range).is_empty());
            if is_stopped && !ranges.is_empty() {
                let targets = hull.map_or(ranges, |hull| vec![hull]);
                targets
                    .into_iter()
                    .for_each(|range| self.kill(node, job, range));
            }
            self.on_holding_less(node);
        }
        if state == ChunkState::Finished {
            self.on_job_succeeded(job);
        }
    }

    /// The load of a worker that is gone counts until it holds nothing.
    fn on_holding_less(&mut self, node: NodeId) {
        let worker = &self.workers[&node];
        if worker.held.is_empty() && worker.listed.is_none() {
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
            freed.iter().for_each(|range| view.on_failed(*range, node));
        }
        self.release(job, &freed);
        self.on_holding_less(node);
    }

    /// Takes the chunks of a job from the workers on which it is no longer placed. This does not wait for their answer,
    /// because a worker that was dismissed may never give one.
    fn take_from_dismissed(&mut self, job: JobId) {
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

    /// Lists a job under the nodes that hold something back for it.
    fn add_claims(&mut self, job: JobId) {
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

    /// Removes a job that has ended or is missing from a snapshot, and sends kills to workers that hold its chunks.
    fn on_job_ended(&mut self, job: JobId) {
        self.end_claims(job);
        let Some(view) = self.log.jobs.remove(&job) else {
            return;
        };
        view.listed
            .iter()
            .for_each(|listed| self.indexes.order.remove(listed));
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

    fn on_node_registered(&mut self, record: &NodeRecord, is_after_grant: bool) {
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
        worker.kind = Rc::new(record.kind());
        worker.is_draining = record.state == NodeState::Draining || record.is_restarting;
        // A snapshot repeats registrations that the view already had.
        let is_new = record.boot > std::mem::replace(&mut worker.registered, record.boot);
        // No earlier epoch can have assigned chunks to this boot. A primary assigns chunks to a boot only after reading
        // its registration: the worker sends no inventory before its `node_welcome`, and the inventory is deferred
        // until the view has reached the index in that welcome. This registration follows the start of our epoch in the
        // log, so an earlier primary that has read it has already stepped down.
        if is_primary && is_after_grant && is_new && is_current {
            self.unknown.remove(&record.node);
        }
    }

    /// Replaces the view with a snapshot, and requests an inventory from every worker.
    fn apply_snapshot(&mut self, events: &[LogEvent<'_>], index: u64) {
        let mut before = std::mem::take(&mut self.log.jobs);
        before.values_mut().for_each(|view| view.listed = None);
        self.log.claims.clear();
        self.log.quotas = Quotas::default();
        let epoch_before = self.epoch();
        self.log.index = index;
        self.watch.wants_snapshot = false;
        let grant = events.iter().find_map(|event| grant_of(event));
        let keeps_epoch =
            epoch_before.is_some() && grant.and_then(|grant| self.own_epoch(grant)) == epoch_before;
        // If our epoch continues, jobs that are new to the view were accepted in it.
        let accepted_in_epoch = if keeps_epoch {
            epoch_before.unwrap_or(0)
        } else {
            0
        };
        self.apply_snapshot_jobs(events, &before, accepted_in_epoch);
        let live: Vec<JobId> = self.log.jobs.keys().copied().collect();
        // Missing jobs have ended since the last view. `on_job_ended` expects them in the view.
        for (job, view) in before
            .into_iter()
            .filter(|(job, _)| live.binary_search(job).is_err())
        {
            self.log.jobs.insert(job, view);
            self.on_job_ended(job);
        }
        for job in live {
            self.reconcile_with_snapshot(job);
            self.add_claims(job);
            self.take_from_dismissed(job);
        }
        let mut missing: BTreeMap<NodeId, BootNonce> = self
            .workers
            .iter()
            .map(|(node, it)| (*node, it.registered))
            .collect();
        for event in events {
            if let LogEvent::NodeRegistered { node } = event {
                missing.remove(&node.node);
                self.on_node_registered(node, keeps_epoch);
            }
        }
        for (node, boot) in missing
            .into_iter()
            .filter(|(_, boot)| *boot != BootNonce::NONE)
        {
            self.on_worker_left(node, boot);
        }
        if let Some(grant) = grant {
            self.on_epoch_granted(grant);
        }
        // The skipped entries may have released chunks that still count as held. Only inventories can show that.
        for worker in self.workers.values_mut() {
            worker.inventory_wanted = Some(worker.next - 1);
            worker.next_inventory_request_at = self.now;
        }
        self.reset_indexes();
        self.note(format!(
            "applied a snapshot of the log at index {index} with {} live jobs",
            self.log.jobs.len()
        ));
    }

    /// Adds the jobs of a snapshot to the view. A job that is too large for one event is sent as its submission,
    /// followed by the changes since then.
    fn apply_snapshot_jobs(
        &mut self,
        events: &[LogEvent<'_>],
        before: &BTreeMap<JobId, JobView>,
        accepted_in_epoch: u64,
    ) {
        for event in events {
            match event {
                LogEvent::JobSnapshot {
                    number,
                    submitted_at: _,
                    owner,
                    frame,
                    ended,
                    attempts,
                    blocked,
                    control,
                } => match JobView::new(*number, owner.clone(), frame) {
                    Ok((job, mut view)) => {
                        restore_chunks(&mut view, ended, blocked, attempts);
                        view.set_control(*control);
                        view.accepted_in_epoch = accepted_in_epoch;
                        if let Some(known) = before.get(&job) {
                            view.accepted_in_epoch = known.accepted_in_epoch;
                            view.has_body = known.has_body.clone();
                            view.holders = known.holders.clone();
                        }
                        self.log.jobs.insert(job, view);
                    }
                    Err(error) => self.note_malformed(&error),
                },
                LogEvent::ChunksWaiting {
                    job,
                    attempt,
                    wait_ms: _,
                    ranges,
                } => {
                    let Some(view) = self.log.jobs.get_mut(job) else {
                        continue;
                    };
                    ranges
                        .iter()
                        .for_each(|range| view.set_attempt(*range, *attempt));
                }
                LogEvent::ChunksReleased { job, ranges } => {
                    let Some(view) = self.log.jobs.get_mut(job) else {
                        continue;
                    };
                    ranges.iter().for_each(|range| view.release(*range));
                }
                LogEvent::ChunksEnded {
                    job,
                    state: _,
                    ranges,
                } => {
                    let Some(view) = self.log.jobs.get_mut(job) else {
                        continue;
                    };
                    for range in ranges {
                        // Its holders are still needed, to kill the chunks.
                        view.pending.remove(*range);
                        view.unheld.remove(*range);
                        view.attempts.remove(*range);
                    }
                }
                LogEvent::QuotasChanged { quotas } => self.log.quotas = quotas.clone(),
                LogEvent::JobPlaced {
                    job,
                    nodes,
                    is_exclusive,
                    admitted,
                } => {
                    let Some(view) = self.log.jobs.get_mut(job) else {
                        continue;
                    };
                    view.place(nodes, *is_exclusive, admitted);
                }
                LogEvent::JobEnded {
                    job,
                    state: _,
                    at: _,
                } => drop(self.log.jobs.remove(job)),
                LogEvent::JobAccepted { .. }
                | LogEvent::GraphAccepted { .. }
                | LogEvent::JobChanged { .. }
                | LogEvent::HolderFreed { .. }
                | LogEvent::EpochGranted { .. }
                | LogEvent::NodeRegistered { .. } => {}
            }
        }
    }

    /// Updates a job after a snapshot: ended chunks no longer count as held and are killed, and chunks that workers
    /// still hold are removed from `unheld`.
    fn reconcile_with_snapshot(&mut self, job: JobId) {
        let view = self
            .log
            .jobs
            .get_mut(&job)
            .expect("the job is in the snapshot");
        let whole = ChunkRange::new(0, view.chunk_count);
        let mut kills = Vec::new();
        for node in std::mem::take(&mut view.holders).of(whole) {
            let Some(worker) = self.workers.get_mut(&node) else {
                continue;
            };
            for (piece, state) in worker
                .held
                .job(job)
                .map(|map| map.iter().collect::<Vec<_>>())
                .unwrap_or_default()
            {
                let pending: Vec<_> = view.pending.ranges_in(piece).collect();
                if pending
                    .iter()
                    .map(|range| u64::from(range.count))
                    .sum::<u64>()
                    < u64::from(piece.count)
                {
                    worker.held.remove(job, piece);
                    pending
                        .iter()
                        .for_each(|range| worker.held.set(job, *range, state));
                    kills.extend(
                        complement(piece, pending)
                            .into_iter()
                            .map(|range| (node, range)),
                    );
                }
            }
            for held in worker.former.values_mut() {
                // If a chunk of a former boot has a newer attempt, its loss is already in the log.
                let pieces: Vec<_> = held.pieces(job, whole).collect();
                for (piece, state) in pieces {
                    held.remove(job, piece);
                    for (range, attempt) in view.pending_by_attempt(piece) {
                        if attempt <= state.attempt {
                            held.set(job, range, state);
                        }
                    }
                }
            }
            worker.former.retain(|_, held| !held.is_empty());
            for held in worker.all_held() {
                for (piece, _) in held.pieces(job, whole) {
                    view.unheld.remove(piece);
                    view.holders.insert(piece, node);
                }
            }
        }
        kills
            .into_iter()
            .for_each(|(node, range)| self.kill(node, job, range));
    }
}

fn grant_of(event: &LogEvent<'_>) -> Option<KnownEpoch> {
    if let LogEvent::EpochGranted {
        load_balancer,
        boot,
        epoch,
    } = *event
    {
        Some(KnownEpoch {
            load_balancer,
            boot,
            epoch,
        })
    } else {
        None
    }
}

/// Gives the view of a new job the states that a snapshot reports for its chunks.
fn restore_chunks(
    view: &mut JobView,
    ended: &[(ChunkState, ChunkSet)],
    blocked: &ChunkSet,
    attempts: &[(ChunkRange, u32)],
) {
    view.pending = ChunkSet::full(view.chunk_count);
    for (state, chunks) in ended {
        view.pending.subtract(chunks);
        if *state == ChunkState::Finished {
            view.trials.on_success();
        }
    }
    view.pending.subtract(blocked);
    view.unheld = view.pending.clone();
    for (range, attempt) in attempts {
        view.attempts.insert(*range, *attempt);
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
