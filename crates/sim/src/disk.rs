//! Simulated disks. Operations take time, and a crash may lose those that have not completed.

mod master;
mod storage;

pub use master::{MasterDisk, Write, Written};
pub use storage::{StorageDisk, StorageWork};
