//! Replaces the view of the log with a snapshot, and releases or kills the chunks that have ended
//! meanwhile.

use std::collections::BTreeMap;

use node::core::range_map::complement;
use wire::event::LogEvent;
use wire::quota::Quotas;
use wire::{BootNonce, ChunkRange, ChunkSet, ChunkState, JobId, NodeId};

use super::LoadBalancer;
use super::failure_window::Verdict;
use super::log_view::{JobView, KnownEpoch};

impl LoadBalancer {
    /// Replaces the view with a snapshot, and requests an inventory from every worker.
    pub(super) fn apply_snapshot(&mut self, events: &[LogEvent<'_>], index: u64) {
        let mut before = std::mem::take(&mut self.log.jobs);
        for view in before.values_mut() {
            view.listed = None;
        }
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

        self.apply_snapshot_nodes(events, keeps_epoch);
        for event in events {
            self.on_chunks_leased(event);
        }
        if let Some(grant) = grant {
            self.on_epoch_granted(grant);
        }

        // The skipped entries may have released chunks that still count as held. Only inventories
        // can show that.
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

    /// Registers the workers of a snapshot. Registered workers that it does not list have left.
    fn apply_snapshot_nodes(&mut self, events: &[LogEvent<'_>], keeps_epoch: bool) {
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
    }

    /// Adds the jobs of a snapshot to the view. A job that is too large for one event is sent as
    /// its submission, followed by the changes since then.
    fn apply_snapshot_jobs(
        &mut self,
        events: &[LogEvent<'_>],
        before: &BTreeMap<JobId, JobView>,
        accepted_in_epoch: u64,
    ) {
        for event in events {
            let LogEvent::JobSnapshot {
                number,
                owner,
                frame,
                ended,
                attempts,
                blocked,
                control,
            } = event
            else {
                self.apply_snapshot_change(event);
                continue;
            };

            match JobView::new(*number, owner.clone(), frame) {
                Ok((job, mut view)) => {
                    restore_chunks(&mut view, ended, blocked, attempts);
                    view.set_control(*control);
                    view.accepted_in_epoch = accepted_in_epoch;
                    if let Some(known) = before.get(&job) {
                        view.accepted_in_epoch = known.accepted_in_epoch;
                        view.has_body = known.has_body.clone();
                        view.holders = known.holders.clone();
                        view.waiting_since = known.waiting_since;
                        view.is_overdue = known.is_overdue;
                    }
                    self.log.jobs.insert(job, view);
                }
                Err(error) => self.note_malformed(&error),
            }
        }
    }

    /// Applies an event of a snapshot that changes the quotas, or a job that the snapshot has added
    /// before.
    fn apply_snapshot_change(&mut self, event: &LogEvent<'_>) {
        match event {
            LogEvent::ChunksWaiting {
                job,
                attempt,
                wait_ms: _,
                ranges,
            } => {
                let Some(view) = self.log.jobs.get_mut(job) else {
                    return;
                };
                for range in ranges {
                    view.set_attempt(*range, *attempt);
                }
            }
            LogEvent::ChunksReleased { job, ranges } => {
                let Some(view) = self.log.jobs.get_mut(job) else {
                    return;
                };
                for range in ranges {
                    view.release(*range);
                }
            }
            // These chunks are already included in `JobSnapshot`.
            LogEvent::ChunksBlocked { .. } => {}
            LogEvent::ChunksEnded {
                job,
                state: _,
                ranges,
            } => {
                let Some(view) = self.log.jobs.get_mut(job) else {
                    return;
                };
                for range in ranges {
                    // Keep the holders, which are still needed to kill the chunks.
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
                    return;
                };
                view.place(nodes, *is_exclusive, admitted);
            }
            LogEvent::JobEnded {
                job,
                state: _,
                at: _,
            } => drop(self.log.jobs.remove(job)),
            LogEvent::JobAccepted { .. }
            | LogEvent::JobSnapshot { .. }
            | LogEvent::GraphAccepted { .. }
            | LogEvent::JobChanged { .. }
            | LogEvent::HolderFreed { .. }
            | LogEvent::ChunksLeased { .. }
            | LogEvent::EpochGranted { .. }
            | LogEvent::NodeRegistered { .. } => {}
        }
    }

    /// Updates a job after a snapshot: ended chunks no longer count as held and are killed, and
    /// chunks that workers still hold are removed from `unheld`.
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
                    for range in &pending {
                        worker.held.set(job, *range, state);
                    }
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

        for (node, range) in kills {
            self.kill(node, job, range);
        }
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
            view.verdict = Verdict::Succeeded;
        }
    }

    view.pending.subtract(blocked);
    view.unheld = view.pending.clone();
    for (range, attempt) in attempts {
        view.attempts.insert(*range, *attempt);
    }
}
