//! The facts about this worker that plans depend on.

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use wire::SandboxLevel;

use crate::host::directory::Directory;
use crate::host::environment::WorkerVariables;

/// The settings and capabilities of this worker, which it finds at its start.
#[derive(Debug)]
pub(crate) struct Host {
    /// The worker's node id, as text.
    pub(crate) node: String,
    /// The worker's name.
    pub(crate) name: Arc<str>,
    /// The name that `hostname` prints.
    pub(crate) machine_name: String,
    /// The address at which other machines reach this machine.
    pub(crate) ip: IpAddr,
    pub(crate) directory: Directory,
    pub(crate) is_root: bool,
    /// The sandbox level of programs, unless their job disables the sandbox.
    pub(crate) level: SandboxLevel,
    /// True if overlays work in the scratch directory.
    pub(crate) has_overlay: bool,
    /// True if the inputs were mounted at the start.
    pub(crate) has_mount: bool,
    /// True if a Docker Engine runs the containers.
    pub(crate) has_engine: bool,
    /// Maximum memory that all programs may use together, in bytes.
    pub(crate) memory: u64,
    /// Limit for the outputs of a chunk, in bytes.
    pub(crate) output_size_max: u64,
    /// The environment variables that programs inherit from the worker, by name and value.
    pub(crate) inherited: Vec<(Vec<u8>, Vec<u8>)>,
    pub(crate) variables: WorkerVariables,
    /// The name of the worker's own user.
    pub(crate) user_name: Option<Vec<u8>>,
    /// The home directory of the worker's own user, according to the user database.
    pub(crate) listed_home: Option<PathBuf>,
}

impl Host {
    /// See `WorkerOffer::copies_workspaces`.
    pub(crate) fn copies_workspaces(&self) -> bool {
        !self.has_mount || !self.has_overlay || self.level == SandboxLevel::None
    }
}
