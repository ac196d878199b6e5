//! Allocators: clients that start workers in another system, such as Slurm, when there is work for
//! them.
//!
//! An allocator records its plan with the masters, and renews it while it runs. Until the plan
//! expires, jobs that fit only on the allocator's workers are accepted, and wait.

use std::collections::BTreeMap;

use crate::capability_report::TEXT_SIZE_MAX;
use crate::record::{OfferError, WorkerOffer};
use crate::resources::check_word;
use crate::{AccountId, Duration, WallTime};

/// Time for which the masters keep a plan that is not renewed.
pub const PLAN_LIFETIME: Duration = Duration::from_secs(60);

/// The workers that an allocator starts.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct AllocatorPlan {
    /// Identifies the allocator within its account. The names of its allocations begin with this
    /// name.
    #[bilrost(1)]
    pub name: String,
    /// The other system, such as `slurm`.
    #[bilrost(2)]
    pub system: String,
    /// CPUs of each worker, in thousandths.
    #[bilrost(3)]
    pub cpus_milli: u32,
    /// Memory of each worker, in bytes.
    #[bilrost(4)]
    pub memory: u64,
    #[bilrost(5)]
    pub offer: WorkerOffer,
    /// Time that a worker has left when it gets its first chunk, in milliseconds.
    #[bilrost(6)]
    pub time_left_ms: u64,
    /// True if the workers run the jobs of all accounts. Only operators can set it.
    #[bilrost(7)]
    pub serves_all: bool,
    /// Number of allocations that wait in the other system's queue, or are starting.
    #[bilrost(8)]
    pub queued: u32,
    #[bilrost(9)]
    pub running: u32,
    /// Maximum number of queued and running allocations.
    #[bilrost(10)]
    pub allocations_max: u32,
    /// If the workers cannot mount workspaces, how to fix that.
    #[bilrost(11)]
    pub mount_fix: Option<String>,
}

/// The masters' record of an allocator.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct AllocatorRecord {
    #[bilrost(1)]
    pub account: AccountId,
    #[bilrost(2)]
    pub plan: AllocatorPlan,
    #[bilrost(3)]
    pub expires_at: WallTime,
}

/// What the waiting jobs need from an allocator.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct WorkerDemand {
    /// Number of workers needed in addition to the connected ones.
    #[bilrost(1)]
    pub workers: u64,
    /// The allocations of this allocator whose workers have registered, each with the worker's
    /// name.
    #[bilrost(2)]
    pub registered: BTreeMap<String, String>,
    /// The number of a waiting job that would fit, but whose time limit is too long.
    #[bilrost(3)]
    pub too_long: Option<u64>,
    /// The number of a waiting job that would fit, but needs a worker that can mount files.
    #[bilrost(4)]
    pub needs_mount: Option<u64>,
}

impl AllocatorPlan {
    /// Returns the rule that the plan breaks, if any.
    pub fn check(&self) -> Result<(), OfferError> {
        check_word("the name of an allocator", &self.name)?;
        check_word("the name of a back end", &self.system)?;
        if self.mount_fix.iter().any(|fix| fix.len() > TEXT_SIZE_MAX) {
            return Err(OfferError::FixTooLong);
        }
        self.offer.check()
    }

    /// Returns true if `allocation` is the name of one of this allocator's allocations.
    pub fn owns(&self, allocation: &str) -> bool {
        allocation
            .strip_prefix(&self.name)
            .is_some_and(|rest| rest.starts_with('-'))
    }
}

impl AllocatorRecord {
    /// Returns true if the allocator's workers run the jobs of `owner`.
    pub fn serves(&self, owner: AccountId) -> bool {
        self.plan.serves_all || self.account == owner
    }
}
