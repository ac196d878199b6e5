//! The resources that a run may use.

use std::path::PathBuf;

use super::planner::Planner;

#[derive(Debug)]
pub(crate) struct Limits {
    /// Memory limit for all processes of the run together, in bytes. Runs without one share the
    /// memory that no run has reserved.
    pub(crate) memory: Option<u64>,
    /// The memory limit that the program can read, in bytes.
    pub(crate) shown_memory: u64,
    /// Limit on CPU time, in thousandths of a CPU.
    pub(crate) cpus_milli: u32,
    /// Numbers of the CPUs that the program may use; empty = all.
    pub(crate) cpus: Vec<u32>,
    /// Limit for standard output and error together, in bytes.
    pub(crate) output_size_max: u64,
    /// Device files that the program must not open: the GPUs of other runs.
    pub(crate) denied_devices: Vec<PathBuf>,
}

impl Limits {
    pub(super) fn new(planner: &Planner<'_>) -> Self {
        let Planner {
            host, chunk, slot, ..
        } = planner;
        let denied = slot.gpus.iter().flat_map(|gpus| &gpus.denied_devices);

        Self {
            memory: chunk.memory,
            shown_memory: chunk.memory.unwrap_or(host.memory),
            cpus_milli: chunk.cpus_milli,
            cpus: slot.cpus.to_vec(),
            output_size_max: host.output_size_max,
            denied_devices: denied.cloned().collect(),
        }
    }
}
