//! The total use of a worker's machine, including the programs of other people.
//!
//! It is sent with heartbeats, and is never written to the log.

use crate::WorkerStatus;

/// The size of a whole machine, and how much of it all programs together use.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct MachineUse {
    /// Number of CPUs.
    #[bilrost(1)]
    pub cpus: u32,
    /// The CPUs that are busy, in thousandths.
    #[bilrost(2)]
    pub cpus_used_milli: u32,
    /// Memory in bytes.
    #[bilrost(3)]
    pub memory: u64,
    /// The memory that is not available to new programs, in bytes.
    #[bilrost(4)]
    pub memory_used: u64,
    /// Number of GPUs.
    #[bilrost(5)]
    pub gpus: u32,
    /// Number of GPUs that the worker's chunks hold, or that other programs occupy.
    #[bilrost(6)]
    pub gpus_used: u32,
}

impl MachineUse {
    /// Reads the use from a heartbeat. Returns `None` if the sender has not measured it.
    pub fn from_status(status: &WorkerStatus) -> Option<Self> {
        (status.machine_cpus > 0).then_some(Self {
            cpus: status.machine_cpus,
            cpus_used_milli: status.machine_cpus_used_milli,
            memory: status.machine_memory,
            memory_used: status.machine_memory_used,
            gpus: status.machine_gpus,
            gpus_used: status.machine_gpus_used,
        })
    }

    /// Writes the use into a heartbeat.
    pub fn add_to(self, status: WorkerStatus) -> WorkerStatus {
        WorkerStatus {
            machine_cpus: self.cpus,
            machine_cpus_used_milli: self.cpus_used_milli,
            machine_memory: self.memory,
            machine_memory_used: self.memory_used,
            machine_gpus: self.gpus,
            machine_gpus_used: self.gpus_used,
            ..status
        }
    }
}
