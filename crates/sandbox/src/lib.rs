//! The slot process, which runs one program at a time, and the worker's link (a Unix socket) to it.
//!
//! A slot process is the worker's own executable started again (`zg-worker slot`). It is small,
//! runs in its own session at nice 5, and normally in a sandbox of its own (`rootfs.rs`). It is
//! the *subreaper* of everything that it starts: daemons and orphans that a program leaves become
//! its children. So it can add up their CPU time and kill all of them before it reports the end of
//! a run. When the link closes, because the worker closed it or died, the slot process kills the
//! current run and exits: `kill -9` of a worker leaves no orphans.
//!
//! A slot process serves one account. It never uses root's privileges on a path that a job can
//! influence: it opens such paths as the job's user (`security/user.rs`), and leaves the files of a
//! run to the packer (`collect.rs`).
//!
//! The slot process finds the processes of a run by walking `/proc`. Where the machine allows it,
//! it also runs in its own cgroup (`cgroup.rs`), which limits memory and tracks the processes even
//! after the slot process was killed. The cgroup belongs to the slot, because creating one per run
//! would reduce the run rate by 25 to 35 %.
//!
//! Each module imports only those above it:
//!
//! ```text
//! protocol    the commands and reports, as plain data
//! linux       namespaces, /proc, descriptors and other interfaces of the kernel
//! security    users, capabilities, seccomp and Landlock
//! cgroup      limits on memory, CPU time and processes
//! rootfs      the sandbox, and the files that a program sees in it
//! copy_mode   copies of the inputs, where there is no overlay
//! collect     the outputs of a run
//! process     the main loop: starts, signals, measures and ends programs
//! link        the worker's end of the link
//! ```

mod cgroup;
mod collect;
mod copy_mode;
mod link;
mod linux;
pub mod process;
mod protocol;
mod rootfs;
mod security;

pub use cgroup::{Group, Groups, TASKS_MAX, own_memory_limit};
pub use collect::manifest::{PackManifest, PackedFile, PackedPlace};
pub use copy_mode::stamp::Stamps;
pub use link::{SlotEvent, SlotLink};
pub use linux::process_tree::{Ancestry, is_ending, origin_of};
pub use linux::{descriptors, directory_state, namespace};
pub use process::lease::{boot_time_us, is_slot_in_use};
pub use process::live::{ATTACH_DESCRIPTOR, HELPER_DESCRIPTORS};
pub use process::setup::{UnsupportedKernel, check_kernel};
pub use protocol::c_string::{NulByte, c_path, c_string};
pub use protocol::credentials::{CLUSTER_USER_HOME, CLUSTER_USER_NAME, Credentials, USER_FILES};
pub use protocol::pack::{
    OuterArea, PackOrder, PackScope, SharedInputs, WorkingDirectory, WorkspaceAreas,
};
pub use protocol::paths::{
    CONTAINER_GROUPS, GROUPS, MACHINE, SAVED_STAMPS, SLOT, SLOT_DIRECTORIES, STAMPS,
    WORKER_EXECUTABLE, WORKER_NAME, WORKSPACE, slot_directory_mode,
};
pub use protocol::settings::{NamespaceFiles, SlotSettings};
pub use protocol::start::{
    Connected, CopyOrder, InPlace, LiveOrder, LivePoint, RestoreOrder, ShownDirectory, StartProgram,
};
pub use protocol::{ENGINE_AWAY, SlotCommand, SlotReport, StartError, outcome, relocation};
pub use rootfs::overlay;
pub use security::seccomp_landlock::denied_calls;
pub use security::user::AsUser;
