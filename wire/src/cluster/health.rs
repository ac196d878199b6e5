//! A master's report on its own health, available even without a leader. `zg doctor` requests it
//! from each master.

use crate::record::{DiskState, NodeRecord};
use crate::{NodeId, WallTime};

/// The version of this program.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct MasterHealth {
    #[bilrost(1)]
    pub node: NodeId,
    #[bilrost(2)]
    pub name: String,
    /// The wall clock time on the master's machine.
    #[bilrost(3)]
    pub wall: WallTime,
    #[bilrost(4)]
    pub is_leader: bool,
    /// Index of the last entry that the master has applied. The following fields are as of that
    /// entry.
    #[bilrost(5)]
    pub index: u64,
    #[bilrost(6)]
    pub disk: DiskState,
    /// Masters, load balancers and storage nodes.
    #[bilrost(7)]
    pub nodes: Vec<NodeRecord>,
    /// Maintenance information. Only sent to operators.
    #[bilrost(8)]
    pub upkeep: Option<Upkeep>,
}

/// Maintenance information for operators.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct Upkeep {
    /// The newest backup that this master knows of.
    #[bilrost(1)]
    pub backed_up_at: Option<WallTime>,
    #[bilrost(2)]
    pub operator_keys: u64,
    #[bilrost(3)]
    pub tables: Vec<TableUse>,
    #[bilrost(4)]
    pub is_deletion_paused: bool,
}

/// How full a table of the masters is.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct TableUse {
    /// The name of the table's items, in the plural.
    #[bilrost(1)]
    pub what: String,
    #[bilrost(2)]
    pub used: u64,
    #[bilrost(3)]
    pub max: u64,
    /// How to free capacity in the table.
    #[bilrost(4)]
    pub remedy: String,
}
