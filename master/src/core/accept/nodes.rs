//! Checks registrations, changes of nodes and masters, leases, and reports of lost workers.

use wire::change::{MasterStep, NodeStep};
use wire::record::{ChunkItem, NodeRecord, records_bytes};
use wire::{BootNonce, ChunkRange, ChunkSet, ErrorCode, FixedPart, Instant, Lost, NodeId};

use super::super::Core;
use super::super::backlog::RequestKey;
use super::super::entry::{LeaseList, MasterChange, NodeChange};
use super::super::event::ErrorReply;
use super::super::raft_id::raft_id;
use super::super::state::Membership;
use super::super::state::WorkerBoot;
use super::{Check, PROPOSE, UNCHANGED, refuse};

impl Core {
    pub(super) fn check_node_change(&self, change: NodeChange, now: Instant) -> Check {
        self.state.check_node_change(change)?;
        let Some(record) = self.state.nodes.get(&change.node) else {
            return PROPOSE;
        };
        if !matches!(change.step, NodeStep::Forget { .. }) {
            return PROPOSE;
        }

        // A running node would register again at once.
        let grace = self.config.timings.grace_ms;
        if self.presence.is_alive(change.node, now, grace) {
            return refuse(
                ErrorCode::InvalidRequest,
                format!("{} is running: stop it first", record.name),
            );
        }
        if self
            .leading_since
            .is_none_or(|since| now.since(since) < grace)
        {
            let detail = format!(
                "this master has just become leader, so {} may be running: try again",
                record.name
            );
            return refuse(ErrorCode::NotReady, detail);
        }
        PROPOSE
    }

    pub(super) fn check_registration(&self, record: &NodeRecord) -> Check {
        let record = &self.state.as_known(record.clone());
        match self.state.nodes.get(&record.node) {
            // If a newer boot is registered, the reply reports that boot.
            Some(known) if known.boot > record.boot || known == record => UNCHANGED,
            None if self.state.nodes.len() >= self.config.limits.nodes_max => refuse(
                ErrorCode::Busy,
                format!(
                    "{} nodes are registered, which is the limit",
                    self.state.nodes.len()
                ),
            ),
            Some(_) | None => PROPOSE,
        }
    }

    pub(super) fn check_master_change(&mut self, change: &MasterChange) -> Check {
        let MasterChange { node, step } = change;
        if matches!(step, MasterStep::Promote) {
            return refuse(ErrorCode::NotAllowed, "only the leader promotes masters");
        }
        self.state.check_change(*node, step)?;

        let is_member = self.state.members.contains_key(node);
        if is_member == matches!(step, MasterStep::Add(_)) {
            return UNCHANGED;
        }

        if self.backlog.contains(RequestKey::MasterChange) || self.raft.is_changing() {
            return Err(ErrorReply::change_in_progress());
        }
        if self.is_disk_full {
            return Err(ErrorReply::disk_full());
        }

        if is_member {
            return self.check_removal(*node);
        }
        if self.config.raft_endpoint.is_empty() {
            let detail = format!(
                "{} cannot be reached by other masters: set raft_bind (and raft_endpoint) in its settings and restart it",
                self.config.name
            );
            return refuse(ErrorCode::InvalidRequest, detail);
        }
        PROPOSE
    }

    /// Checks that a majority of the remaining voters is up.
    fn check_removal(&mut self, node: NodeId) -> Check {
        if node == self.config.node {
            self.raft.transfer_leader(|_| true);
            return refuse(
                ErrorCode::NotReady,
                "this master must transfer leadership first: try again",
            );
        }

        let is_remaining = |(member, membership): &(&NodeId, &Membership)| {
            **membership == Membership::Voter && **member != node
        };
        let remaining: Vec<NodeId> = self
            .state
            .members
            .iter()
            .filter(is_remaining)
            .map(|(member, _)| *member)
            .collect();

        let is_up =
            |voter: &&NodeId| **voter == self.config.node || self.raft.is_active(raft_id(**voter));
        let up = remaining.iter().filter(is_up).count();
        if up * 2 <= remaining.len() {
            let detail = format!(
                "only {up} of the {} remaining masters are up, which is not a majority: start another one first",
                remaining.len()
            );
            return refuse(ErrorCode::InvalidRequest, detail);
        }
        PROPOSE
    }

    /// Checks a lease request. Sets `replacement` to the request with this leader's lease timeout
    /// filled in.
    pub(super) fn check_lease(
        &mut self,
        list: &LeaseList<'_>,
        replacement: &mut Option<Vec<u8>>,
        now: Instant,
    ) -> Check {
        self.leases.on_request(list.sender(), now);
        if !self.state.changes_leases(list) {
            return UNCHANGED;
        }

        let wait_ms = self.wait_max().as_millis() as u64;
        *replacement = Some(
            LeaseList {
                wait_ms,
                ..list.clone()
            }
            .frame(),
        );
        PROPOSE
    }

    /// Checks a report of a lost worker. Sets `replacement` to the request without the runs that
    /// have not timed out yet. The load balancer reports those runs again later.
    pub(super) fn check_lost(
        &self,
        lost: &Lost,
        items: &[ChunkItem],
        replacement: &mut Option<Vec<u8>>,
        now: Instant,
    ) -> Check {
        if let Err(outcome) = self.state.epoch.check_sender(lost) {
            return Ok(Some(outcome));
        }

        let worker = lost.worker_uuid;
        let registered = self
            .state
            .nodes
            .get(&worker)
            .map_or(BootNonce::NONE, |record| record.boot);
        let newest = self.presence.boot(worker);
        let has_ended =
            registered.max(newest) > lost.worker_boot || lost.has_newer_boot || lost.was_stopped;
        if !has_ended {
            self.check_silence(lost, now)?;
        }

        let mut due = Vec::new();
        for item in items.iter().filter(|item| item.range().is_within(u32::MAX)) {
            let mut chunks: ChunkSet = match self.state.jobs.get(&item.job()) {
                Some(job) => job
                    .losable(WorkerBoot::of_lost(lost), item.range())
                    .into_iter()
                    .collect(),
                None => std::iter::once(item.range()).collect(),
            };
            if !has_ended {
                for chunk in self.presence.awaited(worker, item.job(), item.range(), now) {
                    chunks.remove(ChunkRange::one(chunk));
                }
            }
            for range in chunks.ranges() {
                due.push(ChunkItem::new(item.job(), range, item.attempt, item.state));
            }
        }
        if due.is_empty() {
            return UNCHANGED;
        }

        let shortened = Lost {
            num_items: due.len() as u32,
            ..*lost
        };
        *replacement = Some(shortened.frame(lost.header.sender(), records_bytes(&due)));
        PROPOSE
    }

    /// Checks that this master has not received heartbeats from the worker either. Otherwise a load
    /// balancer that is cut off from the workers would make all running jobs fail.
    fn check_silence(&self, lost: &Lost, now: Instant) -> Result<(), ErrorReply> {
        let worker = lost.worker_uuid;
        let leading_since = self.leading_since.expect("only a leader checks requests");
        let contact = self
            .presence
            .last_contact(worker)
            .filter(|_| self.presence.boot(worker) == lost.worker_boot);

        let silence = now.since(contact.unwrap_or(leading_since).max(leading_since));
        if silence < self.config.timings.grace_ms {
            let detail = format!(
                "the worker may be alive: it has been silent for only {} ms",
                silence.as_millis()
            );
            return Err(ErrorReply::new(ErrorCode::Busy, detail));
        }
        Ok(())
    }
}
