//! The simulated shells. Each passes events to one core, and performs its actions with simulated
//! messages, disks and programs.

mod loadbalancer;
mod master;
mod storage;
mod worker;

pub use loadbalancer::LoadBalancerShell;
pub use master::MasterShell;
pub use storage::{GRACE_PERIOD, StorageShell};
pub use worker::WorkerShell;
