//! The orders that `zg up` and `zg down` send to the agent on a machine, and its responses.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use wire::{Duration, Role};

/// Prefix of the line that contains the response. A login script may print other lines.
pub const ANSWER_MARK: &str = "zg-up-answer ";
/// Time for which the invitations of one run are valid.
pub const INVITATION_LIFETIME: Duration = Duration::from_secs(3_600);

#[derive(Serialize, Deserialize)]
pub struct Order {
    /// The id of the cluster.
    pub cluster: String,
    /// The directory below which a new server keeps its data.
    pub dir: Option<PathBuf>,
    pub step: Step,
}

#[derive(Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug)]
pub enum Part {
    Server,
    Worker,
}

impl Part {
    pub fn word(self) -> &'static str {
        match self {
            Self::Server => "server",
            Self::Worker => "worker",
        }
    }
}

#[derive(Serialize, Deserialize, Clone)]
pub enum Step {
    Inspect,
    /// Creates the cluster, and starts its first server.
    CreateCluster {
        is_on_loopback: bool,
    },
    /// Returns an invitation for an operator. Only the initial master's machine has the key to
    /// create one.
    InviteOperator,
    /// Sets up a server or a worker from the text of an invitation, and starts it. The directories
    /// of a server's `stale` roles are moved aside first.
    Join {
        invitation: String,
        stale: Vec<String>,
    },
    /// Restarts a server that listened only on loopback, so that it listens on all addresses.
    LeaveLoopback,
    Start(Part),
    Stop(Part),
    /// Returns the end of a log.
    ReadLog(Part),
    /// Deletes the worker, so that another one can replace it.
    RemoveWorker,
    /// Records that the worker runs as root, for a later `zg up` from another computer.
    NoteRootWorker,
    Purge,
}

/// The cluster components that are installed on a machine.
#[derive(Serialize, Deserialize, Clone, Debug, Default)]
pub struct Inventory {
    /// Identifies the machine. The value is the same under all of the machine's names.
    pub identity: String,
    /// The cluster to which the machine's server or worker belongs.
    pub cluster: Option<String>,
    /// The public key of each process that has a directory, in Z85, keyed by the name of its role.
    pub keys: BTreeMap<String, String>,
    /// True if the agent runs as root.
    pub is_root: bool,
    pub has_root_worker: bool,
    pub is_initial_master: bool,
    pub is_on_loopback: bool,
    pub running: Vec<Part>,
    /// The other servers of this user that the agent can see: the key of each master, and its
    /// directory.
    pub other_servers: BTreeMap<String, PathBuf>,
    /// For each other `zg up` machine that shares this home directory, its cluster, keyed by
    /// machine name.
    pub neighbours: BTreeMap<String, String>,
    /// The name among `neighbours` that refers to this same machine, if any.
    pub other_name: Option<String>,
    /// The result of the step, if it has one.
    pub text: String,
}

impl Inventory {
    pub fn key(&self, role: Role) -> Option<wire::ClientKey> {
        wire::parse_z85(self.keys.get(role.word())?).map(wire::ClientKey)
    }

    pub fn has_server(&self) -> bool {
        self.keys.keys().any(|role| role != Role::Worker.word())
    }
}

/// The response to an order.
pub type Answer = Result<Inventory, StepFailure>;

/// Why a step has failed, as the agent has described it.
#[derive(Serialize, Deserialize, Debug, thiserror::Error)]
#[serde(transparent)]
#[error("{sentences}")]
pub struct StepFailure {
    pub sentences: String,
}
