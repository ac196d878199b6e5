//! The requests and queries that an allocator sends to the masters. See `wire/src/cluster/allocator.rs`.

use wire::JobId;
use wire::allocator::{AllocatorPlan, AllocatorRecord, WorkerDemand};
use wire::change::AccessChange;
use wire::query::{GetDemand, ListAllocators};

use crate::{ClientError, Connection};

impl Connection {
    /// Records or renews the plan of an allocator. The masters keep it for `PLAN_LIFETIME`.
    pub fn set_allocator(&mut self, plan: &AllocatorPlan) -> Result<(), ClientError> {
        self.change_access(&AccessChange::SetAllocator(plan.clone()))
            .map(drop)
    }

    pub fn remove_allocator(&mut self, name: &str) -> Result<(), ClientError> {
        self.change_access(&AccessChange::RemoveAllocator { name: name.into() })
            .map(drop)
    }

    /// Returns the waiting jobs' demand for workers from one of this account's allocators.
    pub fn worker_demand(&mut self, allocator: &str) -> Result<WorkerDemand, ClientError> {
        self.ask(&GetDemand {
            allocator: allocator.into(),
        })
    }

    /// Returns the allocators whose workers could run `job`, or any job of this account if `job` is
    /// `None`.
    pub fn allocators(&mut self, job: Option<JobId>) -> Result<Vec<AllocatorRecord>, ClientError> {
        self.list(ListAllocators {
            job,
            ..ListAllocators::default()
        })
    }
}
