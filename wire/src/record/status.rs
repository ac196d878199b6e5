//! The status of a cluster.

use std::collections::BTreeMap;

use super::totals::Totals;
use crate::quota::QuotaKind;
use crate::{BuildName, NodeId, WallTime};

/// The state of the cluster, as shown by `zg status`.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct StatusRecord {
    #[bilrost(1)]
    pub leader: NodeId,
    #[bilrost(2)]
    pub term: u64,
    #[bilrost(3)]
    pub commit_index: u64,
    #[bilrost(4)]
    pub epoch: u64,
    /// The primary load balancer.
    #[bilrost(5)]
    pub primary: Option<NodeId>,
    /// Index of the last log entry that the primary has processed.
    #[bilrost(6)]
    pub primary_index: u64,
    #[bilrost(7)]
    pub jobs_live: u64,
    #[bilrost(8)]
    pub jobs_total: u64,
    #[bilrost(9)]
    pub chunks_running: u64,
    #[bilrost(10)]
    pub chunks_waiting: u64,
    #[bilrost(11)]
    pub files: u64,
    #[bilrost(12)]
    pub log_first_index: u64,
    #[bilrost(13)]
    pub snapshot_index: u64,
    /// Files with fewer replicas than configured, although there are enough storage nodes.
    #[bilrost(14)]
    pub files_short: u64,
    /// Files without any replica.
    #[bilrost(15)]
    pub files_lost: u64,
    #[bilrost(16)]
    pub totals: Totals,
    /// Masters whose clocks are wrong, and by how many seconds they are ahead of the others.
    #[bilrost(17)]
    pub clocks_wrong: Vec<(NodeId, i32)>,
    /// Nodes with too little disk space for new work or files.
    #[bilrost(tag(18), encoding(packed))]
    pub full: Vec<NodeId>,
    /// The pools of the cluster: the size of each, and the amount that running chunks hold.
    #[bilrost(20)]
    pub pools: BTreeMap<String, (u64, u64)>,
    /// The quotas of accounts that have no settings of their own.
    #[bilrost(21)]
    pub default_quotas: BTreeMap<QuotaKind, u64>,
    /// Number of workers on which chunks keep failing although they succeed on other workers.
    #[bilrost(22)]
    pub workers_suspect: u64,
    /// The restores in the history of the cluster, oldest first.
    #[bilrost(23)]
    pub restores: Vec<RestoreRecord>,
    /// True from a restore until an operator resumes deletion.
    #[bilrost(24)]
    pub is_deletion_paused: bool,
    /// The build that the masters run.
    #[bilrost(25)]
    pub build: Option<BuildName>,
}

/// A restore of the masters, from a backup or from one survivor.
#[derive(Clone, Copy, PartialEq, Eq, Debug, bilrost::Message)]
pub struct RestoreRecord {
    /// The time of the restore in seconds since 1970, raised if necessary to exceed the previous
    /// generation. A new cluster has generation 0.
    #[bilrost(1)]
    pub generation: u64,
    /// The time up to which the state was kept. Everything after it was lost.
    #[bilrost(2)]
    pub kept_until: WallTime,
    /// Number of the last record of the ledger's journal that was kept.
    #[bilrost(3)]
    pub journal_record: u64,
}
