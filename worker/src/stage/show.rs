//! The two ways of showing inputs to programs: mounted, or written to the worker's disk.

pub(crate) mod copy_size;
mod fetch_ahead;
pub(crate) mod mounted;
pub(crate) mod written;

use wire::JobId;

/// Where a set of inputs is shown.
#[derive(Clone, Copy)]
pub(crate) struct Destination {
    /// The job's id, or `Chunk::inputs` for a run's own inputs.
    pub(crate) id: JobId,
    /// The inputs that these are added to.
    pub(crate) base: Option<JobId>,
    /// The user who owns the inputs.
    pub(crate) owner: u32,
}
