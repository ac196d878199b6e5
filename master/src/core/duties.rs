//! Requests that the leader makes itself: registrations, epochs, archived data, expiry, and blocks
//! of the ledger.

use wire::NodeId;
use wire::record::{NodeRecord, StoredFile};
use wire::{
    ChangeAccess, ChangeJob, ChunkRange, FixedPart, Instant, JobId, Kind, Record, Role, WallTime,
};

use wire::change::{AccessChange, JobStep, MasterStep};

use super::Core;
use super::archive::ArchiveItem;
use super::backlog::{PendingReply, RequestKey};
use super::entry::{MasterChange, creation_frame, hello_frame, import_frame, tick_frame};
use super::event::{Action, LogLevel, Ticket, Turn};
use super::raft_id::raft_id;
use super::state::{AcceptedJob, Membership};

/// Maximum number of entries by which a learner may lag when it is promoted.
const LEARNER_LAG_MAX: u64 = 64;
/// Time between two blocks of the ledger while the ledger is idle.
const IDLE_BLOCK_INTERVAL: wire::Duration = wire::Duration::from_secs(120);

impl Core {
    /// Adds a request to the next entry, unless the same request is already in progress.
    pub(super) fn propose_own(&mut self, key: RequestKey, kind: Kind, frame: Vec<u8>) {
        if !self.backlog.contains(key) {
            self.backlog
                .push(PendingReply::none(key, kind, frame.len()), frame);
        }
    }

    /// Registers this master in the list of nodes.
    pub(super) fn register_self(&mut self) {
        let record = self.own_record();
        if self.state.nodes.get(&record.node) != Some(&record) {
            self.propose_own(
                RequestKey::SelfRegistration,
                Kind::NodeHello,
                hello_frame(&record),
            );
        }
    }

    /// Promotes a learner to a voter once it has caught up.
    pub(super) fn promote_learners(&mut self) {
        if !self.is_ready()
            || self.raft.is_changing()
            || self.backlog.contains(RequestKey::MasterChange)
        {
            return;
        }
        let mut learners = self
            .state
            .members
            .iter()
            .filter(|(_, membership)| **membership == Membership::Learner);
        let ready =
            learners.find(|(node, _)| self.raft.has_caught_up(raft_id(**node), LEARNER_LAG_MAX));
        let Some(node) = ready.map(|(node, _)| *node) else {
            return;
        };
        let frame = MasterChange::promotion(node, self.config.node);
        let reply = PendingReply::none(RequestKey::MasterChange, Kind::ChangeMaster, frame.len());
        self.backlog.push_change(
            reply,
            MasterChange {
                node,
                step: MasterStep::Promote,
            },
            frame,
        );
    }

    /// Grants the next epoch, if there is no primary load balancer or a better one is available.
    pub(super) fn consider_epoch(&mut self, now: Instant) {
        let Some(leading_since) = self.leading_since else {
            return;
        };
        if self.backlog.contains(RequestKey::Epoch) || self.is_disk_full {
            return;
        }
        let grant = self.succession.next_epoch(
            &self.state,
            &self.presence,
            &self.config,
            leading_since,
            now,
        );
        if let Some(grant) = grant {
            self.propose_own(
                RequestKey::Epoch,
                Kind::LoadBalancerHeartbeat,
                grant.frame(),
            );
        }
    }

    /// Deletes old jobs and unused files.
    pub(super) fn consider_retention(&mut self, now: Instant, wall: WallTime) {
        if !self.is_ready() || self.is_disk_full {
            return;
        }
        let is_full = self
            .presence
            .is_storage_full(&self.state, now, self.config.timings.grace_ms);
        self.is_storage_full = is_full;

        if let Some(expiry) =
            self.retention
                .expiry(&self.state, &self.config.retention, is_full, now, wall)
        {
            self.propose_own(RequestKey::Expiry, Kind::ForgetJob, expiry.frame());
        }
    }

    /// Imports the keys in the certificate directory of this master.
    pub(super) fn consider_seeds(&mut self) {
        self.are_seeds_imported =
            self.are_seeds_imported || !self.state.directory.lacks(&self.config.seeds);
        if self.is_ready() && !self.is_disk_full && !self.are_seeds_imported {
            self.propose_own(
                RequestKey::Seeds,
                Kind::ChangeAccess,
                import_frame(&self.config.seeds),
            );
        }
    }

    /// Maps the first account to the Unix user who started the cluster, unless the account's Unix
    /// user has already been set.
    pub(super) fn consider_starter(&mut self) {
        let is_due =
            self.state.directory.lacks_first_user() && self.is_ready() && !self.is_disk_full;
        if let Some(starter) = self.config.starter.as_ref().filter(|_| is_due) {
            let change = AccessChange::MapStarter(starter.clone());
            let frame = ChangeAccess::DEFAULT.frame(self.config.node, &change.to_record());
            self.propose_own(RequestKey::Starter, Kind::ChangeAccess, frame);
        }
    }

    /// Releases jobs whose start time has been reached.
    pub(super) fn consider_begins(&mut self, wall: WallTime) {
        let due = self.state.begins.first().filter(|begin| begin.at <= wall);
        if let Some(job) = due
            .map(|begin| begin.job)
            .filter(|_| self.is_ready() && !self.is_disk_full)
        {
            let fixed = ChangeJob {
                job_uuid: job,
                ..ChangeJob::DEFAULT
            };
            self.propose_own(
                RequestKey::Begin,
                Kind::ChangeJob,
                fixed.frame(self.config.node, &JobStep::BeginAt(None).to_record()),
            );
        }
    }

    /// Creates the ledger, or adds a block at each interval. Missed blocks are skipped.
    pub(super) fn consider_ledger(&mut self, now: Instant, wall: WallTime) {
        if !self.is_ready() || self.is_disk_full || self.is_disk_low {
            return;
        }

        let interval = self.config.timings.ledger_tick_ms;
        let is_early = |interval| {
            self.ledger_tick_at
                .is_some_and(|at| now.since(at) < interval)
        };
        let frame = match (&self.state.ledger, &self.config.genesis) {
            (None, None) => return,
            (None, Some(genesis)) => creation_frame(&ledger::Genesis {
                cluster: self.state.cluster(),
                ..genesis.clone()
            }),
            (Some(_), _) if is_early(interval) => return,
            (Some(ledger), _)
                if is_early(IDLE_BLOCK_INTERVAL)
                    && ledger.is_idle_until(wall.0 / 1_000_000, |node| {
                        self.is_worker_up(NodeId(node), now)
                    })
                    && !self.mailbox.has_letters(ledger.height()) =>
            {
                return;
            }
            (Some(ledger), _) => tick_frame(
                &self.live_workers(ledger, now),
                &self.running_services(ledger, now),
            ),
        };

        self.ledger_tick_at = Some(now);
        self.propose_own(RequestKey::Ledger, Kind::LedgerCommand, frame);
    }

    /// The reserved containers that their nodes report as running.
    fn running_services(&self, ledger: &ledger::Ledger, now: Instant) -> Vec<JobId> {
        let runs = |job: &&AcceptedJob| {
            let mut nodes = job.placement.iter().flat_map(|placement| &placement.nodes);
            let is_up = |node| {
                self.presence
                    .is_alive(node, now, self.config.timings.grace_ms)
            };
            nodes.any(|node| {
                is_up(*node)
                    && self
                        .presence
                        .running_on(*node)
                        .any(|run| run.job == job.job)
            })
        };
        let active = ledger
            .active_workloads()
            .filter_map(|workload| self.state.jobs.get(&JobId(workload.job)));
        active.filter(runs).map(|job| job.job).collect()
    }

    /// The nodes that the ledger watches and that are up.
    fn live_workers(&self, ledger: &ledger::Ledger, now: Instant) -> Vec<NodeId> {
        ledger
            .watched_nodes()
            .into_iter()
            .map(NodeId)
            .filter(|node| self.is_worker_up(*node, now))
            .collect()
    }

    fn is_worker_up(&self, node: NodeId, now: Instant) -> bool {
        self.state
            .nodes
            .get(&node)
            .is_some_and(|record| !record.has_left)
            && self
                .presence
                .is_alive(node, now, self.config.timings.grace_ms)
    }

    /// True if results must wait until records are archived.
    pub(super) fn is_full_of_records(&self) -> bool {
        self.state.record_bytes > self.config.limits.record_bytes_max
    }

    /// Logs when the memory for records becomes full, and when it is no longer full.
    pub(super) fn report_records(&mut self, turn: &mut Turn<'_>) {
        let is_full = self.is_full_of_records();
        if self.is_ready() && self.archiver.is_full != is_full {
            self.archiver.is_full = is_full;
            let (level, effect) = if is_full {
                (LogLevel::Warn, "refusing results until some are archived")
            } else {
                (LogLevel::Info, "accepting results again")
            };
            turn.log(
                level,
                format!(
                    "{} bytes of records of ended chunks: {effect}",
                    self.state.record_bytes
                ),
            );
        }
    }

    /// Stores the next segment or shard, if there is one and no upload is in progress.
    pub(super) fn consider_archive(&mut self, turn: &mut Turn<'_>) {
        if !self.is_ready() || self.is_disk_full {
            return;
        }
        let nodes = self
            .state
            .listed_nodes()
            .filter(|node| node.role == Role::Storage && !node.endpoint.is_empty());
        let nodes: Vec<NodeRecord> = nodes
            .map(|node| self.with_bulk_token(turn.node, node.clone()))
            .collect();
        if nodes.is_empty() {
            return;
        }
        let ticket = turn.next_ticket();
        let is_proposed = self.backlog.contains(RequestKey::Archive);
        let limits = &self.config.limits;
        if let Some(bytes) =
            self.archiver
                .start_upload(&self.state, limits, is_proposed, ticket, turn.now)
        {
            turn.actions.push(Action::StoreSegment {
                ticket,
                bytes,
                nodes,
            });
        }
    }

    pub(super) fn on_segment_stored(&mut self, ticket: Ticket, file: &StoredFile, now: Instant) {
        let is_usable = !self.is_disk_full && self.check_receipts(file).is_ok();
        let request = if is_usable {
            self.archiver.on_stored(ticket, file)
        } else {
            None
        };
        match request {
            Some(frame) => self.propose_own(RequestKey::Archive, Kind::RecordFile, frame),
            None => self.archiver.on_not_stored(ticket, now),
        }
    }

    /// Called when the log entry that records an archive file has been applied.
    pub(super) fn on_archived(&mut self, turn: &mut Turn<'_>) {
        let Some(item) = self.archiver.on_applied(&self.state, turn.now) else {
            return;
        };
        if let ArchiveItem::Segment { job, range } = item
            && let Some(job) = self.state.jobs.get(&job)
        {
            let (ChunkRange { first, count }, number, left) =
                (range, job.number, self.state.record_bytes);
            let line = format!(
                "archived {count} chunks of job {number} from {first} on, {left} bytes of records remain"
            );
            turn.log(LogLevel::Debug, line);
        }
        // Results may be waiting for the memory that the next item frees.
        self.consider_archive(turn);
    }
}
