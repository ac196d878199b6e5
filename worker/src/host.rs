//! The machine that a worker runs on: what it offers, where files go on its disk, and its health.

pub(crate) mod container_runtime;
pub(crate) mod directory;
pub(crate) mod disk;
pub(crate) mod environment;
pub mod ephemeral;
pub(crate) mod file_error;
pub(crate) mod gpu_monitor;
pub(crate) mod gpus;
pub(crate) mod health_command;
pub(crate) mod launcher;
pub(crate) mod lookup;
pub(crate) mod machine_use;
pub mod missing_capabilities;
mod nvidia_smi;
pub(crate) mod order_queue;
pub(crate) mod scratch;
pub(crate) mod startup;
pub(crate) mod storage;
pub(crate) mod subprocess;
pub(crate) mod sweep;
pub(crate) mod systemd_scope;
pub(crate) mod thread_pool;
pub(crate) mod unreachable_addresses;
pub(crate) mod user;
pub(crate) mod user_ids;

/// The kernel's device for FUSE.
pub const FUSE_DEVICE: &str = "/dev/fuse";

/// Total memory of this machine, in bytes.
pub(crate) fn machine_memory() -> u64 {
    let info = rustix::system::sysinfo();
    info.totalram * u64::from(info.mem_unit)
}

/// The name that `hostname` prints.
pub(crate) fn machine_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into()
}
