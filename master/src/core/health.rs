//! How a master reacts when it is unhealthy, and the health report for `zg doctor`.

use wire::health::{MasterHealth, TableUse, Upkeep};
use wire::record::{DiskState, NodeRecord};
use wire::{Duration, ErrorCode, Instant, NodeId};

use super::Core;
use super::event::{ErrorReply, LogLevel, Turn};
use super::state::{Caller, Membership};

/// Time after which a pending write makes the disk count as stalled.
const STALL_MIN: Duration = Duration::from_secs(5);
/// Time for which clients are asked to wait for disk space. A worker on the same disk kills a chunk
/// that fills the disk in less time than this.
const DISK_PATIENCE: Duration = Duration::from_secs(3);
/// Minimum duration of a period without a leader that is logged. An election takes less than this.
const LEADERLESS_MIN: Duration = Duration::from_secs(3);

/// The problems that this master has logged, so that each is logged only once.
#[derive(Debug, Default)]
pub(super) struct Troubles {
    is_stalled: bool,
    leaderless_since: Option<Instant>,
    is_leaderless: bool,
}

impl Core {
    pub(super) fn disk_state(&self, now: Instant) -> DiskState {
        let is_stalled = self
            .raft
            .persisting_since()
            .is_some_and(|since| now.since(since) >= STALL_MIN);
        DiskState::of(self.is_disk_full || self.is_disk_low, is_stalled)
    }

    /// Returns the state of a node's disk, as far as this master knows it.
    pub(super) fn disk_of(&self, node: NodeId, now: Instant) -> DiskState {
        match self.state.members.contains_key(&node) {
            true if node == self.config.node => self.disk_state(now),
            true => self.peers.disk(node, now),
            false => self.presence.disk(node),
        }
    }

    /// Starts the period in which clients are asked to wait for disk space. Called before the disk
    /// is marked as low or full.
    pub(super) fn start_disk_patience(&mut self, now: Instant) {
        if !self.is_disk_low && !self.is_disk_full {
            self.disk_patience_ends_at = now + DISK_PATIENCE;
        }
    }

    /// The reply to a request for which there is not enough disk space. The client retries after
    /// `NotReady` and `Busy`.
    pub(super) fn no_disk_space(&self, now: Instant) -> ErrorReply {
        if self.raft.is_handing_over() {
            let detail = "the disk of the master is full: another master takes over";
            return ErrorReply::new(ErrorCode::NotReady, detail);
        }

        if now < self.disk_patience_ends_at {
            return ErrorReply::disk_busy();
        }
        ErrorReply::disk_full()
    }

    /// Transfers leadership if this master's disk is unhealthy and another master's is not.
    pub(super) fn step_down_if_sick(&mut self, now: Instant) {
        if self.disk_state(now) != DiskState::Ok {
            let peers = &self.peers;
            self.raft.transfer_leader(|id| {
                peers
                    .node(id)
                    .is_some_and(|node| peers.disk(node, now) == DiskState::Ok)
            });
        }
    }

    pub(super) fn log_troubles(&mut self, turn: &mut Turn<'_>) {
        let is_stalled = self.disk_state(turn.now) == DiskState::Stalled;
        let since = self.troubles.leaderless_since.unwrap_or(turn.now);
        self.troubles.leaderless_since = (self.raft.leader() == 0).then_some(since);
        let is_leaderless = self.raft.leader() == 0 && turn.now.since(since) >= LEADERLESS_MIN;

        let Troubles {
            is_stalled: was_stalled,
            is_leaderless: was_leaderless,
            ..
        } = &mut self.troubles;
        for (was, is, begun, ended) in [
            (
                was_stalled,
                is_stalled,
                "the disk is stalled: a write has been pending for seconds",
                "the stalled write has completed",
            ),
            (
                was_leaderless,
                is_leaderless,
                "no master leads: a majority may be missing. See: zg doctor",
                "the masters have a leader again",
            ),
        ] {
            match (std::mem::replace(was, is), is) {
                (false, true) => turn.log(LogLevel::Warn, begun.into()),
                (true, false) => turn.log(LogLevel::Info, ended.into()),
                (false, false) | (true, true) => {}
            }
        }
    }

    pub(super) fn own_health(&self, by: Caller, turn: &Turn<'_>) -> MasterHealth {
        let record = |node: &NodeRecord| NodeRecord {
            is_learner: self.state.members.get(&node.node) == Some(&Membership::Learner),
            ..node.clone()
        };
        MasterHealth {
            node: self.config.node,
            name: self.config.name.clone(),
            wall: turn.own_wall,
            is_leader: self.is_ready(),
            index: self.state.index,
            disk: self.disk_state(turn.now),
            nodes: self.state.listed_nodes().map(record).collect(),
            upkeep: by.is_operator().then(|| self.upkeep()),
        }
    }

    fn upkeep(&self) -> Upkeep {
        let state = &self.state;
        let limits = &self.config.limits;
        let [keys, accounts] = state.directory.fill();
        let tables = [
            ("keys and tokens", keys, "zg key remove, zg token remove"),
            (
                "accounts, with the removed ones,",
                accounts,
                "use projects, or another cluster, for further people",
            ),
            (
                "nodes",
                (state.nodes.len() as u64, limits.nodes_max as u64),
                "zg node remove",
            ),
            (
                "bytes for records of chunks",
                (state.record_bytes, limits.record_bytes_max),
                "zg node list; records move to storage nodes that are up and have disk space",
            ),
        ];

        let table = |(what, (used, max), remedy): (&str, _, &str)| TableUse {
            what: what.into(),
            used,
            max,
            remedy: remedy.into(),
        };
        Upkeep {
            backed_up_at: self.backed_up_at.max(state.recovery.backed_up_at),
            operator_keys: state.directory.operator_keys().count() as u64,
            tables: tables.map(table).into(),
            is_deletion_paused: state.recovery.is_deletion_paused,
        }
    }
}
