//! Registers workers, requests their inventories, and detects lost ones.
//!
//! If a worker has been silent for the grace period, the primary asks the leader to record it as lost. The leader
//! refuses if it has recently received a message from that worker. The worker's chunks are released only when the log
//! records the loss.

use wire::record::{ChunkItem, records_bytes};
use wire::{BootNonce, FixedPart, InventoryRequest, Lost, NodeId, PeerId};

use super::worker_view::{HeldChunks, WorkerView};
use super::{Action, LoadBalancer, REPEAT_INTERVAL, SWEEP_INTERVAL, Timer};

/// Maximum number of ranges in one `lost` message. Longer lists are split into several messages.
const LOST_ITEMS_MAX: usize = 8192;

impl LoadBalancer {
    /// Registers `boot` of a worker. Returns false if a newer boot is known.
    pub(super) fn register_boot(&mut self, node: NodeId, boot: BootNonce) -> bool {
        let resend_wait = self.config.timings.resend_wait;
        let worker = self.workers.entry(node).or_insert_with(|| WorkerView::new(node, self.now, resend_wait));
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
        worker.stopped.retain(|boot| worker.former.contains_key(boot));
        worker.reset_epoch(resend_wait);
        worker.bodies.clear();
        worker.kills.clear();
        worker.running.clear();
        worker.last_received = self.now;
        worker.next_inventory_request_at = self.now;
        worker.next_loss_at = self.now;
        self.note(format!("new boot {:x} of worker {node}", boot.0));
        true
    }

    /// Registers the sender of a message and its connection. Returns false if the message is from an old boot.
    pub(super) fn on_message_from(&mut self, peer: PeerId, node: NodeId, boot: BootNonce) -> bool {
        if !self.register_boot(node, boot) {
            return false;
        }
        let worker = self.workers.get_mut(&node).expect("the worker is registered");
        worker.peer = Some(peer);
        worker.last_received = self.now;
        true
    }

    pub(super) fn on_peer_gone(&mut self, peer: PeerId) {
        for worker in self.workers.values_mut().filter(|worker| worker.peer == Some(peer)) {
            worker.peer = None;
        }
    }

    /// Requests an inventory if the worker has sent none in this epoch, or if a newer one is needed.
    pub(super) fn request_inventory_if_unknown(&mut self, node: NodeId) {
        let (Some(epoch), Some(worker)) = (self.epoch(), self.workers.get(&node)) else { return };
        if worker.inventory_epoch != epoch || worker.inventory_wanted.is_some() {
            self.request_inventory(node, epoch);
        }
    }

    /// Requests an inventory if the view shows the worker holding chunks at an outdated attempt. The worker may have
    /// discarded these chunks already, after their results were confirmed.
    fn request_inventory_if_stale(&mut self, node: NodeId) {
        let (Some(epoch), Some(worker)) = (self.epoch(), self.workers.get(&node)) else { return };
        // This includes our own assignments: a snapshot may have skipped the entry that released them.
        let is_stale = worker.held.jobs().any(|(job, map)| {
            let view = self.log.jobs.get(&job).filter(|view| !view.attempts.is_empty());
            view.is_some_and(|view| {
                map.iter()
                    .any(|(range, held)| view.pending_by_attempt(range).any(|(_, attempt)| attempt > held.attempt))
            })
        });
        if is_stale {
            self.request_inventory(node, epoch);
        }
    }

    /// Requests an inventory, at most once per interval, and not while an earlier one is deferred until our view of the
    /// log catches up.
    pub(super) fn request_inventory(&mut self, node: NodeId, epoch: u64) {
        let Some(worker) = self.workers.get_mut(&node) else { return };
        let Some(to) = worker.peer else { return };
        if self.now < worker.next_inventory_request_at || worker.deferred_inventory.is_some() {
            return;
        }
        worker.next_inventory_request_at = self.now + REPEAT_INTERVAL;
        let request = InventoryRequest { epoch, boot: self.config.boot, ..InventoryRequest::DEFAULT };
        self.actions.push(Action::Send { to, frame: request.frame(self.config.node, &[]) });
    }

    /// Checks every worker for overdue inventories, kills and losses.
    pub(super) fn sweep(&mut self) {
        self.timers.set(Timer::Sweep, self.now + SWEEP_INTERVAL);
        if self.primary.is_none() {
            return;
        }
        let nodes: Vec<NodeId> = self.workers.keys().copied().collect();
        for node in nodes {
            self.request_inventory_if_unknown(node);
            self.request_inventory_if_stale(node);
            self.resend_kills(node);
            self.propose_loss(node);
        }
        self.check_grace_period();
        self.retract_for_starved();
        // Dispatch periodically, to retry postponed retracts and to serve jobs whose priority has risen.
        self.dispatch_soon();
    }

    /// Asks the leader to record the chunks of the worker's earlier boots as lost. If the worker is silent or has
    /// stopped, does the same for the chunks of its current boot.
    pub(super) fn propose_loss(&mut self, node: NodeId) {
        let (Some(own), Some(worker)) = (&self.primary, self.workers.get(&node)) else { return };
        if self.now < worker.next_loss_at {
            return;
        }
        let epoch = own.number;
        // In a new epoch, the worker's silence is measured from the start of the epoch until its first inventory
        // arrives.
        let received_at = if worker.inventory_epoch == epoch { worker.last_received } else { own.since };
        let is_silent = self.now.since(received_at) >= self.config.timings.grace && worker.deferred_inventory.is_none();
        let is_stopped = worker.stopped.contains(&worker.boot);
        let mut losses = Vec::new();
        for (boot, held) in &worker.former {
            losses.push((*boot, items_of(held)));
        }
        if (is_silent || is_stopped) && !worker.held.is_empty() {
            losses.push((worker.boot, items_of(&worker.held)));
        }
        for (boot, items) in losses {
            let has_newer_boot = boot != self.workers[&node].boot;
            let was_stopped = self.workers[&node].stopped.contains(&boot);
            let chunks: u64 = items.iter().map(|item| u64::from(item.count)).sum();
            self.note(format!("worker {node}: proposing the loss of {chunks} chunks of boot {:x}", boot.0));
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
    held.ranges().map(|(job, range, held)| ChunkItem::new(job, range, held.attempt, 0)).collect()
}
