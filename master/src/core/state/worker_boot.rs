//! Identifies the process of a worker, which holds leases and reports results.

use wire::{BootNonce, NodeId};

/// One boot of a worker, that is, one run of its process.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, bilrost::Message)]
pub struct WorkerBoot {
    #[bilrost(1)]
    pub worker: NodeId,
    #[bilrost(2)]
    pub boot: BootNonce,
}

impl WorkerBoot {
    pub fn of_lost(lost: &wire::Lost) -> Self {
        Self {
            worker: lost.worker_uuid,
            boot: lost.worker_boot,
        }
    }
}
