//! Registers workers, requests their inventories, and detects lost ones.
//!
//! If a worker has been silent for the grace period, the primary asks the leader to record it as
//! lost. The leader refuses if it has recently received a message from that worker, and waits
//! longer for old and for leased runs. A chunk is released only when the log records its loss.
//!
//! Each worker has one time at which it is checked next, so nothing here visits all workers.

use wire::record::{ChunkItem, records_bytes};
use wire::{BootNonce, Duration, FixedPart, Instant, InventoryRequest, Lost, NodeId, PeerId};

use super::worker_view::{HeldChunks, Silence, WorkerView};
use super::{Action, LoadBalancer, REPEAT_INTERVAL, Timer};

/// Minimum time from one check of a worker to the next, unless something happens in between.
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(20);
/// Maximum time by which the notice that a boot has stopped cleanly may follow the first message of
/// the next boot.
const STOP_NOTICE_WAIT: Duration = Duration::from_millis(100);
/// Maximum number of workers that are checked in one turn of the shell's loop.
const CHECKS_MAX: usize = 1024;
/// Maximum number of ranges in one `lost` message. Longer lists are split into several messages.
const LOST_ITEMS_MAX: usize = 8192;

impl LoadBalancer {
    /// Registers `boot` of a worker. Returns false if a newer boot is known.
    pub(super) fn register_boot(&mut self, node: NodeId, boot: BootNonce) -> bool {
        let resend_wait = self.config.timings.resend_wait;
        if !self.workers.contains_key(&node) {
            self.workers
                .insert(node, WorkerView::new(node, self.now, resend_wait));
            self.touch_worker(node);
        }

        let worker = self.workers.get_mut(&node).expect("it was added above");
        // A peer that implements only the original protocol (message kinds 1 to 4) sends no boot.
        if boot == worker.boot || boot == BootNonce::NONE {
            return true;
        }
        if boot < worker.boot {
            return false;
        }

        let former_boot = std::mem::replace(&mut worker.boot, boot);
        let held = std::mem::take(&mut worker.held);
        if !held.is_empty() {
            worker.former.insert(former_boot, held);
        }
        worker
            .stopped
            .retain(|boot| worker.former.contains_key(boot));

        worker.reset_epoch(resend_wait);
        worker.bodies.clear();
        worker.kills.clear();
        worker.windows.clear();
        worker.silence = Silence::No;
        worker.last_received = self.now;
        worker.next_inventory_request_at = self.now;
        worker.next_loss_at = self.now + STOP_NOTICE_WAIT;

        self.touch_worker(node);
        self.note(format!("new boot {:x} of worker {node}", boot.0));
        true
    }

    /// Registers the sender of a message and its connection. Returns false if the message is from
    /// an old boot.
    pub(super) fn on_message_from(&mut self, peer: PeerId, node: NodeId, boot: BootNonce) -> bool {
        if !self.register_boot(node, boot) {
            return false;
        }
        let worker = self
            .workers
            .get_mut(&node)
            .expect("the worker is registered");
        worker.last_received = self.now;
        worker.proposed_loss = 0;
        // A worker that has stopped sends nothing more, so this message was delayed.
        let peer = (!worker.has_stopped()).then_some(peer);
        if std::mem::take(&mut worker.silence) != Silence::No || worker.peer != peer {
            self.set_peer(node, peer);
        }
        true
    }

    pub(super) fn set_peer(&mut self, node: NodeId, peer: Option<PeerId>) {
        if let Some(before) = std::mem::replace(&mut self.worker(node).peer, peer) {
            self.peers.remove(&(before, node));
        }
        self.peers.extend(peer.map(|peer| (peer, node)));
        self.touch_worker(node);
    }

    pub(super) fn on_peer_gone(&mut self, peer: PeerId) {
        while let Some((_, node)) = self
            .peers
            .range((peer, NodeId::NIL)..)
            .next()
            .copied()
            .filter(|it| it.0 == peer)
        {
            self.set_peer(node, None);
        }
    }

    /// Handles a log event which shows that this boot of a worker has shut down, or that the worker
    /// was removed.
    pub(super) fn on_worker_left(&mut self, node: NodeId, boot: BootNonce) {
        let Some(worker) = self
            .workers
            .get_mut(&node)
            .filter(|worker| worker.registered <= boot)
        else {
            return;
        };
        worker.registered = BootNonce::NONE;
        self.unknown.remove(&node);
        if worker.boot == boot {
            // Assignments that were still in flight are returned.
            worker.stopped.insert(boot);
            self.set_peer(node, None);
        }
        self.touch_worker(node);
    }

    /// True if the worker answers commands.
    pub(super) fn is_responsive(&self, worker: &WorkerView) -> bool {
        worker.peer.is_some()
            && worker.registered != BootNonce::NONE
            && Some(worker.inventory_epoch) == self.epoch()
            && worker.silence == Silence::No
    }

    /// Requests an inventory if the worker has sent none in this epoch, or if a newer one is
    /// needed.
    pub(super) fn request_inventory_if_unknown(&mut self, node: NodeId) {
        let (Some(epoch), Some(worker)) = (self.epoch(), self.workers.get(&node)) else {
            return;
        };
        if worker.inventory_epoch != epoch || worker.inventory_wanted.is_some() {
            self.request_inventory(node, epoch);
        }
    }

    /// Requests an inventory if the view shows the worker holding chunks at an outdated attempt.
    /// The worker may have discarded these chunks already, after their results were confirmed.
    fn request_inventory_if_stale(&mut self, node: NodeId) {
        let (Some(epoch), Some(worker)) = (self.epoch(), self.workers.get(&node)) else {
            return;
        };
        if !worker.may_hold_outdated {
            return;
        }

        // This includes our own assignments: a snapshot may have skipped the entry that released
        // them.
        let is_stale = worker.held.jobs().any(|(job, map)| {
            let view = self
                .log
                .jobs
                .get(&job)
                .filter(|view| !view.attempts.is_empty());
            view.is_some_and(|view| {
                map.iter().any(|(range, held)| {
                    view.pending_by_attempt(range)
                        .any(|(_, attempt)| attempt > held.attempt)
                })
            })
        });

        self.worker(node).may_hold_outdated = is_stale;
        if is_stale {
            self.request_inventory(node, epoch);
        }
    }

    /// Requests an inventory, at most once per interval, and not while an earlier one is deferred
    /// until our view of the log catches up.
    pub(super) fn request_inventory(&mut self, node: NodeId, epoch: u64) {
        let Some(worker) = self.workers.get_mut(&node) else {
            return;
        };
        let Some(to) = worker.peer else { return };
        if self.now < worker.next_inventory_request_at || worker.deferred_inventory.is_some() {
            return;
        }
        worker.next_inventory_request_at = self.now + REPEAT_INTERVAL;
        let request = InventoryRequest {
            epoch,
            ..InventoryRequest::DEFAULT
        };
        self.actions.push(Action::Send {
            to,
            frame: request.frame(self.config.node, &[]),
        });
    }

    /// Checks each worker whose check is due for silence, overdue answers and chunks to take back.
    pub(super) fn check_workers(&mut self) {
        for _ in 0..CHECKS_MAX {
            let Some((_, node)) = self
                .checks
                .first()
                .copied()
                .filter(|(at, _)| *at <= self.now)
            else {
                break;
            };

            self.check_silence(node);
            if self.primary.is_some() {
                if self.workers[&node]
                    .resend_at
                    .is_some_and(|at| at <= self.now)
                {
                    self.resend(node);
                }
                self.request_inventory_if_unknown(node);
                self.request_inventory_if_stale(node);
                self.resend_kills(node);
                self.propose_loss(node);
                self.take_back(node);
            }

            let at = self.next_check(&self.workers[&node]);
            self.set_check(node, at.map(|at| at.max(self.now + CHECK_INTERVAL_MIN)));
        }

        match self.checks.first() {
            Some((at, _)) => self
                .timers
                .set(Timer::Check, (*at).max(self.now + Duration::from_micros(1))),
            None => self.timers.stop(Timer::Check),
        }
    }

    fn check_silence(&mut self, node: NodeId) {
        let worker = self
            .workers
            .get_mut(&node)
            .expect("the worker is registered");
        let silence = match self.now.since(worker.last_received) {
            time if time >= self.config.timings.grace => Silence::Lost,
            time if time >= self.config.timings.quiet_after() => Silence::Quiet,
            _ => Silence::No,
        };
        if std::mem::replace(&mut worker.silence, silence) != silence {
            self.touch_worker(node);
        }
    }

    /// The earliest time at which this worker needs to be checked.
    fn next_check(&self, worker: &WorkerView) -> Option<Instant> {
        let grace = self.config.timings.grace;
        let silence = match worker.silence {
            Silence::No => Some(worker.last_received + self.config.timings.quiet_after()),
            Silence::Quiet => Some(worker.last_received + grace),
            Silence::Lost => None,
        };
        let Some(own) = &self.primary else {
            return silence;
        };

        let wants_inventory = worker.inventory_epoch != own.number
            || worker.inventory_wanted.is_some()
            || worker.may_hold_outdated;
        let is_reachable = worker.peer.is_some();
        let inventory = wants_inventory && is_reachable && worker.deferred_inventory.is_none();
        let kills = worker
            .kills
            .values()
            .map(|kill| kill.resend_at)
            .min()
            .filter(|_| is_reachable);
        let loss = match self.lost_at(worker) {
            _ if !worker.former.is_empty() => Some(worker.next_loss_at),
            at => at
                .filter(|_| !worker.held.is_empty())
                .map(|at| at.max(worker.next_loss_at)),
        };
        let inventory = inventory.then_some(worker.next_inventory_request_at);

        [
            silence,
            worker.resend_at,
            inventory,
            kills,
            loss,
            self.take_back_at(worker),
        ]
        .into_iter()
        .flatten()
        .min()
    }

    /// The time from which the chunks of the worker's current boot count as lost.
    fn lost_at(&self, worker: &WorkerView) -> Option<Instant> {
        let own = self.primary.as_ref()?;
        if worker.has_stopped() || worker.is_leaderless {
            return Some(self.now);
        }
        // In a new epoch, the worker's silence is measured from the start of the epoch until its
        // first inventory arrives.
        let received_at = if worker.inventory_epoch == own.number {
            worker.last_received
        } else {
            own.since
        };
        worker
            .deferred_inventory
            .is_none()
            .then(|| received_at + self.config.timings.grace)
    }

    /// Moves the worker's next check forward if one is needed sooner.
    pub(super) fn schedule_check(&mut self, node: NodeId) {
        let worker = &self.workers[&node];
        if let Some(at) = self
            .next_check(worker)
            .filter(|at| worker.check_at.is_none_or(|known| *at < known))
        {
            self.set_check(node, Some(at));
            self.timers.set_earlier(Timer::Check, at);
        }
    }

    fn set_check(&mut self, node: NodeId, at: Option<Instant>) {
        if let Some(before) = std::mem::replace(&mut self.worker(node).check_at, at) {
            self.checks.remove(&(before, node));
        }
        self.checks.extend(at.map(|at| (at, node)));
    }

    /// Drops the view of a worker that is disconnected, not registered, and holds no chunks.
    /// Otherwise schedules its next check.
    pub(super) fn drop_or_schedule(&mut self, node: NodeId) {
        let worker = &self.workers[&node];
        let is_gone = worker.has_stopped() || worker.silence == Silence::Lost;
        if !is_gone
            || worker.registered != BootNonce::NONE
            || worker.all_held().any(|held| !held.is_empty())
        {
            return self.schedule_check(node);
        }
        self.set_peer(node, None);
        self.set_check(node, None);
        self.workers.remove(&node);
        self.deferring.remove(&node);
    }

    /// Asks the leader to record the chunks of the worker's earlier boots as lost. If the worker is
    /// silent or has stopped, does the same for the chunks of its current boot.
    pub(super) fn propose_loss(&mut self, node: NodeId) {
        let (Some(own), Some(worker)) = (&self.primary, self.workers.get(&node)) else {
            return;
        };
        if self.now < worker.next_loss_at {
            return;
        }

        let epoch = own.number;
        let is_lost = self.lost_at(worker).is_some_and(|at| at <= self.now);
        let mut losses = Vec::new();
        for (boot, held) in &worker.former {
            losses.push((*boot, items_of(held)));
        }
        if is_lost && !worker.held.is_empty() {
            losses.push((worker.boot, items_of(&worker.held)));
        }

        for (boot, items) in losses {
            let has_newer_boot = boot != self.workers[&node].boot;
            let was_stopped = self.workers[&node].stopped.contains(&boot);
            let chunks: u64 = items.iter().map(|item| u64::from(item.count)).sum();
            if std::mem::replace(&mut self.worker(node).proposed_loss, chunks) != chunks {
                self.note(format!(
                    "worker {node}: proposing the loss of {chunks} chunks of boot {:x}",
                    boot.0
                ));
            }

            for part in items.chunks(LOST_ITEMS_MAX) {
                let lost = Lost {
                    request: self.number_request(),
                    worker_uuid: node,
                    worker_boot: boot,
                    epoch,
                    boot: self.config.boot,
                    num_items: part.len() as u32,
                    has_newer_boot,
                    was_stopped,
                    ..Lost::DEFAULT
                };
                self.send(self.leader(), &lost, records_bytes(part));
            }
            self.worker(node).next_loss_at = self.now + REPEAT_INTERVAL;
        }
    }
}

fn items_of(held: &HeldChunks) -> Vec<ChunkItem> {
    held.ranges()
        .map(|(job, range, held)| ChunkItem::new(job, range, held.attempt, 0))
        .collect()
}
