//! Which workers may run a job.

mod demand;
mod shape;
mod sharing;

pub use demand::{JobDemand, Misfit, WAIT_HINT};
pub use shape::{JobShape, WorkerFacts, WorkerKind};
pub use sharing::find_shared;
