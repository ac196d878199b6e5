//! Pending orders to the disk, and the replies that depend on them.

use content::Ask;
use wire::{FileId, NodeId, PeerId};

use super::disk::Sealed;

/// Identifies an upload: the sender, and the sender's number for it.
pub type UploadKey = (NodeId, u64);

/// A client that waits for the receipts of a file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AwaitedReceipts {
    pub key: UploadKey,
    pub request: u64,
    pub to: PeerId,
    pub sealed: Sealed,
}

/// Progress of a file's replication, while a client waits for it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AwaitedReplicas {
    pub client: AwaitedReceipts,
    /// Nodes that were asked to store a replica. The last one has not answered yet.
    pub asked: Vec<NodeId>,
    /// Nodes that have stored a replica.
    pub stored_by: Vec<NodeId>,
}

/// An order to the disk that is not finished, with the state needed to handle its result.
#[derive(Clone, Debug)]
pub enum PendingOrder {
    Begin {
        key: UploadKey,
        request: u64,
    },
    Write {
        key: UploadKey,
        upload: u64,
    },
    Commit {
        key: UploadKey,
        upload: u64,
        request: u64,
        to: PeerId,
        is_replica: bool,
    },
    Copy {
        replicas: AwaitedReplicas,
    },
    BackgroundReplication {
        node: NodeId,
    },
    Abort,
    Read {
        to: PeerId,
        ask: Ask,
    },
    Have {
        to: PeerId,
        request: u64,
        num_files: u32,
    },
    Check {
        file: FileId,
    },
    Compare {
        to_go: Vec<FileId>,
        is_removed: bool,
    },
    Discard,
    EmptyTrash,
    Scrub,
}

impl PendingOrder {
    /// The peer whose limit of simultaneous requests this order counts against.
    pub fn peer(&self) -> Option<PeerId> {
        match self {
            Self::Read { to, .. } | Self::Have { to, .. } | Self::Commit { to, .. } => Some(*to),
            Self::Copy { replicas } => Some(replicas.client.to),
            Self::Begin { .. }
            | Self::Write { .. }
            | Self::Abort
            | Self::Check { .. }
            | Self::BackgroundReplication { .. }
            | Self::Compare { .. }
            | Self::Discard
            | Self::EmptyTrash
            | Self::Scrub => None,
        }
    }
}
