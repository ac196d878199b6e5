//! Which workers may run a job.

mod demand;
mod shape;
mod shared_directories;

pub use demand::{JobDemand, Misfit, WAIT_HINT};
pub use shape::{JobShape, WorkerFacts, WorkerKind};
pub use shared_directories::find_shared;
