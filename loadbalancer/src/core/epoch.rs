//! Becoming primary, and the grace period for silent workers.
//!
//! A new primary does not know which chunks earlier epochs assigned. It asks each worker for its
//! inventory: the list of chunks that the worker holds. Chunks that a silent worker may hold are
//! assigned only after the grace period has passed, and after all log entries written by then have
//! been read.

use wire::query::{AnyQuery, GetStatus};
use wire::{Answer, BootNonce, NodeId, PeerId, Query, Record};

use super::log_view::KnownEpoch;
use super::{GracePeriod, LoadBalancer, OwnEpoch, REPEAT_INTERVAL, Timer};

impl LoadBalancer {
    /// Returns the granted epoch if it belongs to the current boot. A grant to another boot of this
    /// node does not make the current boot primary.
    pub(super) fn own_epoch(&self, grant: KnownEpoch) -> Option<u64> {
        let is_own = grant.load_balancer == self.config.node && grant.boot == self.config.boot;
        is_own.then_some(grant.epoch)
    }

    pub(super) fn on_epoch_granted(&mut self, grant: KnownEpoch) {
        if self.log.grant == Some(grant) {
            return;
        }

        self.log.grant = Some(grant);
        let was_primary = self.primary.take().is_some();
        let own = self.own_epoch(grant);

        for worker in self.workers.values_mut() {
            worker.reset_epoch(self.config.timings.resend_wait);
            worker.held.forget_sequences();
            worker.next_inventory_request_at = self.now;
            worker.next_loss_at = self.now;
            worker.retract_not_before = self.now;
            for kill in worker.kills.values_mut() {
                kill.after = 0;
                kill.resend_at = self.now;
            }
            if own.is_none() {
                worker.kills.clear();
            }
        }

        // A worker gets chunks only after its registration, and holds none after it has left.
        let registered = self
            .workers
            .iter()
            .filter(|(_, worker)| worker.registered != BootNonce::NONE);
        self.unknown = registered.map(|(node, _)| *node).collect();

        match own {
            Some(epoch) => {
                self.timers
                    .set(Timer::Grace, self.now + self.config.timings.grace);
                self.primary = Some(OwnEpoch {
                    number: epoch,
                    since: self.now,
                    grace_period: GracePeriod::Running,
                });
                self.note(format!(
                    "became primary in epoch {epoch} at log index {}",
                    self.log.index
                ));
                let nodes: Vec<NodeId> = self.workers.keys().copied().collect();
                for node in nodes {
                    self.request_inventory_if_unknown(node);
                }
            }
            None if was_primary => {
                self.note(format!(
                    "no longer primary: epoch {} belongs to another load balancer",
                    grant.epoch
                ));
            }
            None => {}
        }
        self.reset_indexes();
    }

    /// After the grace period, asks the leader for its log index. Our view must reach that index
    /// before chunks of silent workers are reassigned.
    pub(super) fn check_grace_period(&mut self) {
        let Some(own) = &mut self.primary else { return };
        if !matches!(
            own.grace_period,
            GracePeriod::Running | GracePeriod::QueryingIndex { .. }
        ) {
            return;
        }
        if self.unknown.is_empty() {
            own.grace_period = GracePeriod::Over;
            return;
        }

        let request = self.next_request;
        self.next_request += 1;
        own.grace_period = GracePeriod::QueryingIndex { request };
        self.timers.set(Timer::Grace, self.now + REPEAT_INTERVAL);

        let query = Query {
            request,
            ..Query::DEFAULT
        };
        self.send(
            self.leader(),
            &query,
            &AnyQuery::from(GetStatus).to_record(),
        );
    }

    pub(super) fn on_answer(&mut self, from: PeerId, answer: &Answer) {
        let is_master = self.masters.contains(from);
        if let Some(own) = &mut self.primary
            && let GracePeriod::QueryingIndex { request } = own.grace_period
            && is_master
            && answer.request == request
        {
            own.grace_period = GracePeriod::CatchingUp {
                index: answer.index,
            };
            self.end_grace_period();
        }
    }

    /// Ends the grace period if the view has caught up. Chunks that silent workers may hold from
    /// earlier epochs can then be assigned.
    pub(super) fn end_grace_period(&mut self) {
        let reached = self.log.index;
        let Some(own) = &mut self.primary else { return };
        if !matches!(own.grace_period, GracePeriod::CatchingUp { index } if reached >= index) {
            return;
        }
        own.grace_period = GracePeriod::Over;
        // A worker with a deferred inventory is not silent: it has answered, but our view of the
        // log lags.
        let is_silent = |node: &NodeId| self.workers[node].deferred_inventory.is_none();
        let silent_workers = self.unknown.extract_if(.., is_silent).count();
        self.note(format!(
            "grace period over: reassigning chunks that {silent_workers} silent workers may hold"
        ));
        self.dispatch_soon();
    }
}
