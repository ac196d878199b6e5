//! The records of nodes, and the status of the cluster.

use wire::Resources;
use wire::capability_report::FAULT_TIME_MAX;
use wire::file_systems::Machine;
use wire::query::{Page, Paging};
use wire::quota::QuotaKind;
use wire::record::{NodeHealth, NodeRecord, StatusRecord};
use wire::{Instant, NodeId, NodeState, Role};

use super::super::Core;
use super::super::raft_id::raft_id;
use super::super::state::{Caller, Membership};
use super::Asker;
use super::page::by_position;
use super::usage::load_of;

impl Core {
    pub(super) fn nodes(&self, asker: Asker, paging: Paging) -> Page<NodeRecord> {
        let records = self.state.nodes.values().map(|record| {
            let mut record = self.with_bulk_token(asker.node, self.node_record(record, asker.now));
            // Accounts get only TCP addresses. Over a local socket or with a bulk token, the
            // storage node could not identify the account.
            if matches!(asker.by, Caller::Account(_)) && !record.bulk_endpoint.starts_with("tcp://")
            {
                record.bulk_endpoint.clear();
            }
            // The mounts of somebody's own computer are nobody else's business.
            if !record.serves(asker.by.account()) {
                record.offer.machine = Machine::default();
            }
            record
        });
        by_position(records, paging)
    }

    /// Adds the token that admits `reader` to the bulk socket, if the record belongs to a storage
    /// node.
    pub(in crate::core) fn with_bulk_token(
        &self,
        reader: NodeId,
        record: NodeRecord,
    ) -> NodeRecord {
        if record.role != Role::Storage {
            return record;
        }
        let bulk_endpoint =
            content::bulk_address(&self.config.receipt_key, reader, &record.bulk_endpoint);
        NodeRecord {
            bulk_endpoint,
            ..record
        }
    }

    fn node_record(&self, record: &NodeRecord, now: Instant) -> NodeRecord {
        let is_leader = record.node == self.config.node;
        let is_learner = self.state.members.get(&record.node) == Some(&Membership::Learner);
        let grace = self.config.timings.grace_ms;
        let is_up = is_leader
            || self.awaits_contact(record.node, now)
            || self.presence.is_alive(record.node, now, grace);
        let is_unready = record.role == Role::Worker && !self.is_ready_worker(record, now);
        let state = if !is_up {
            NodeState::Lost
        } else if is_unready && record.state == NodeState::Up {
            NodeState::Unready
        } else {
            record.state
        };

        let epoch = &self.state.epoch;
        NodeRecord {
            state,
            is_leader,
            is_learner,
            is_primary: record.role == Role::LoadBalancer
                && (record.node, record.boot) == (epoch.load_balancer, epoch.boot),
            health: if is_leader {
                NodeHealth {
                    disk: self.disk_state(now),
                    ..NodeHealth::default()
                }
            } else {
                self.health(record, is_up, now)
            },
            ..record.clone()
        }
    }

    fn health(&self, record: &NodeRecord, is_up: bool, now: Instant) -> NodeHealth {
        // Silence is measured from when this master became leader.
        let contact = self
            .presence
            .last_contact(record.node)
            .or(self.leading_since)
            .unwrap_or(now);
        let entries_behind = match record.role {
            Role::Master => self.raft.lag(raft_id(record.node)),
            Role::LoadBalancer => {
                // Entries without events, such as ledger entries, do not count.
                let view = self.presence.balancer(record.node, record.boot);
                self.watchers
                    .last()
                    .saturating_sub(view.map_or(0, |view| view.index))
            }
            Role::Storage | Role::Worker | Role::Gateway | Role::Client => 0,
        };

        let runs = self.presence.runs_on(record.node, &self.state);
        let mut held = Resources::default();
        for job in runs.iter().filter_map(|run| self.state.jobs.get(&run.job)) {
            let shape = job.shape();
            let mut resources = shape.resources();
            if shape.requirements.is_exclusive {
                resources.cpus_milli = record.cpus_milli.into();
            }
            held.add(&resources, 1);
        }

        // Such a worker cannot send its error.
        let reaches_only_primary =
            now.since(contact) >= FAULT_TIME_MAX && self.is_ready_worker(record, now);
        let failure = if reaches_only_primary {
            Some("it reaches the load balancer, but cannot reach the leading master".to_owned())
        } else {
            self.presence.health_failure(record).cloned()
        };

        let primary = self.presence.primary(&self.state.epoch);
        NodeHealth {
            silent_ms: now.since(contact).as_millis() as u64,
            entries_behind,
            chunks_running: runs.len() as u64,
            held,
            load: load_of(runs.iter()),
            disk: self.disk_of(record.node, now),
            failure,
            damaged_files: self.presence.damaged_files(record.node),
            space: self.presence.space(record.node),
            machine_use: self.presence.machine_use(record.node).filter(|_| is_up),
            is_suspect: primary.is_some_and(|view| view.suspects.contains(&record.node)),
        }
    }

    /// The record that `zg status` shows. Only a leader knows which chunks are running.
    pub fn status(&self, now: Instant) -> StatusRecord {
        let live = || {
            self.state
                .jobs_live
                .iter()
                .map(|id| self.counts(&self.state.jobs[id]))
        };
        let default_quota =
            |kind: &QuotaKind| Some((*kind, self.state.quotas.default_quota(*kind)?));
        let is_full = |master: &NodeId| self.disk_of(*master, now) == wire::record::DiskState::Full;

        StatusRecord {
            leader: self.config.node,
            term: self.raft.term(),
            commit_index: self.raft.commit_index(),
            epoch: self.state.epoch.number,
            primary: (self.state.epoch.number > 0).then_some(self.state.epoch.load_balancer),
            primary_index: self
                .presence
                .primary(&self.state.epoch)
                .map_or(0, |view| view.index),
            jobs_live: self.state.jobs_live.len() as u64,
            jobs_total: self.state.jobs.len() as u64,
            chunks_running: live().map(|counts| counts.running).sum(),
            chunks_waiting: live().map(|counts| counts.waiting).sum(),
            files: self.state.files.by_number.len() as u64,
            log_first_index: self.raft.log().compacted_index() + 1,
            snapshot_index: self.snapshots.index,
            files_short: self.state.files.short.len() as u64,
            files_lost: self.state.files.lost.len() as u64,
            clocks_wrong: self.clocks.wrong(&self.state),
            totals: self.state.totals.clone(),
            full: self
                .presence
                .full()
                .chain(self.state.members.keys().copied().filter(is_full))
                .collect(),
            pools: self.pools(),
            default_quotas: QuotaKind::ALL.iter().filter_map(default_quota).collect(),
            restores: self.state.recovery.restores.clone(),
            is_deletion_paused: self.state.recovery.is_deletion_paused,
            build: Some(self.config.build.clone()),
            workers_suspect: self
                .presence
                .primary(&self.state.epoch)
                .map_or(0, |view| view.suspects.len() as u64),
        }
    }
}
