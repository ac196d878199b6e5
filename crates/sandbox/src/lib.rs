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
//! stamps      recognizes unchanged files
//! area        a directory that a program has written to
//! backend     gives a run its inputs and finds its changes: by an overlay, or by copies
//! collect     the outputs of a run
//! process     the main loop: starts, signals, measures and ends programs
//! link        the worker's end of the link
//! ```

mod area;
mod backend;
mod cgroup;
mod collect;
mod link;
mod linux;
pub mod process;
mod protocol;
mod rootfs;
mod security;
mod stamps;
mod tickets;

pub use backend::overlay::mount as overlay;
pub use cgroup::{Group, Groups, TASKS_MAX, own_memory_limit};
pub use collect::manifest::{PackManifest, PackedFile, PackedPlace};
pub use link::{SlotEvent, SlotLink};
pub use linux::path::remove_overlay;
pub use linux::process_tree::{Ancestry, is_ending, origin_of};
pub use linux::{descriptors, directory_state, namespace};
pub use process::lease::{boot_time_us, is_slot_in_use};
pub use process::live::{ATTACH_DESCRIPTOR, HELPER_DESCRIPTORS};
pub use process::setup::{UnsupportedKernel, check_kernel};
pub use protocol::credentials::{CLUSTER_USER_HOME, CLUSTER_USER_NAME, Credentials, USER_FILES};
pub use protocol::files::{
    BackendOrder, CopyOrder, Mount, OverlayOrder, RunFiles, RunInputs, Source, Writable, Writes,
};
pub use protocol::outputs::{OuterArea, Outputs, SharedInputs, WorkingDirectory, WorkspaceAreas};
pub use protocol::pack::{Collected, PackOrder, PackScope};
pub use protocol::paths::{
    CONTAINER_GROUPS, COPIED_DIRECTORIES, GROUPS, INPUT_DIRECTORY, MACHINE, PROGRAM_DIRECTORY,
    SAVED_STAMPS, SLOT, SLOT_DIRECTORIES, STAMPS, WORKER_EXECUTABLE, WORKER_NAME, WORKSPACE,
    copy_path, slot_directory_mode,
};
pub use protocol::settings::{NamespaceFiles, SlotSettings};
pub use protocol::start::{
    Checkpoint, Connected, Launcher, Limits, LiveOrder, LivePoint, NextRun, NulByte,
    StandardStreams, StartProgram,
};
pub use protocol::{ENGINE_AWAY, SlotCommand, SlotReport, StartError, outcome, relocation};
pub use security::seccomp_landlock::denied_calls;
pub use security::user::AsUser;
pub use stamps::Stamps;
