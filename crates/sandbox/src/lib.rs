//! The slot process, which runs one program at a time, and the worker's link (a Unix socket) to it.
//!
//! A slot process is the worker's own executable started again (`zg-worker slot`). It is small,
//! runs in its own session at nice 5, and normally in a sandbox of its own (`sandbox.rs`). It is
//! the *subreaper* of everything that it starts: daemons and orphans that a program leaves become
//! its children. So it can add up their CPU time and kill all of them before it reports the end of
//! a run. When the link closes, because the worker closed it or died, the slot process kills the
//! current run and exits: `kill -9` of a worker leaves no orphans.
//!
//! A slot process serves one account. It never uses root's privileges on a path that a job can
//! influence: it opens such paths as the job's user (`credentials.rs`), and leaves the files of a
//! run to the packer (`pack.rs`).
//!
//! The slot process finds the processes of a run by walking `/proc`. Where the machine allows it,
//! it also runs in its own cgroup (`group.rs`), which limits memory and tracks the processes even
//! after the slot process was killed. The cgroup belongs to the slot, because creating one per run
//! would reduce the run rate by 25 to 35 %.

mod additions;
mod c_text;
mod child;
mod clock;
mod container;
mod copier;
mod credentials;
mod deletions;
pub mod descriptors;
pub mod directory_state;
mod foreign;
mod freezer;
mod grace;
pub mod group;
mod host_file;
mod input;
mod ipc;
mod lease;
mod link;
mod mount_point;
pub mod namespace;
pub mod outcome;
pub mod overlay;
mod pack;
mod path;
pub mod process;
mod process_tree;
mod protocol;
pub mod relocation;
mod root;
mod sandbox;
mod seccomp_landlock;
mod setup;
mod shared_inputs;
mod spawn;
mod stamp;
mod streams;

pub use copier::CopyOrder;
pub use credentials::{AsUser, Credentials};
pub use credentials::{CLUSTER_USER_HOME, CLUSTER_USER_NAME};
pub use deletions::DELETIONS;
pub use group::TASKS_MAX;
pub use group::shown::{CONTAINER_GROUPS, GROUPS};
pub use group::{Group, Groups, own_memory_limit};
pub use lease::{boot_time_us, is_slot_in_use};
pub use link::{SlotEvent, SlotLink, WORKER_EXECUTABLE, WORKER_NAME};
pub use pack::{
    OUTPUTS_MAX, OuterArea, PackManifest, PackOrder, PackScope, PackedFile, WorkingDirectory,
    WorkspaceAreas,
};
pub use path::{MACHINE, SLOT, SLOT_DIRECTORIES, WORKSPACE};
pub use process_tree::{Ancestry, is_ending, origin_of};
pub use protocol::{
    Connected, ENGINE_AWAY, InPlace, NulByte, ShownDirectory, SlotCommand, SlotReport,
    SlotSettings, StartError, StartProgram, c_path, c_string,
};
pub use sandbox::USER_FILES;
pub use seccomp_landlock::denied_calls;
pub use setup::{UnsupportedKernel, check_kernel};
pub use shared_inputs::SharedInputs;
pub use stamp::STAMPS;
