//! The orders that `zg up` and `zg down` send to the agent on a machine, and its responses.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use wire::{Duration, Role};

use super::ports::ServerPorts;
use super::share::{Share, ShareChange};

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
    /// The share of a new worker, and of `Step::SetShare`.
    pub share: Share,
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
    /// Listens on the ports of a future server until standard input ends. Returns `ServerPorts`.
    Listen,
    /// Returns the names of the servers that the machine cannot reach without ssh.
    FindBlocked(Vec<ServerPorts>),
    /// Returns the `Route` of a worker to the servers.
    FindRoute(Vec<ServerPorts>),
    /// Creates the cluster, and starts its first server.
    CreateCluster {
        is_on_loopback: bool,
    },
    /// Returns an invitation for an operator. Only the initial master's machine has the key to
    /// create one.
    InviteOperator,
    /// Sets up a server from the text of an invitation, and starts it. The directories of its
    /// `stale` roles are moved aside first.
    JoinServer {
        invitation: String,
        stale: Vec<String>,
    },
    /// Sets up a worker from the text of an invitation, and starts it.
    JoinWorker {
        invitation: String,
        via: Vec<String>,
    },
    /// Starts an existing worker. All the masters that it knows may have been replaced while it was
    /// stopped, so it gets the addresses of the current ones.
    ResumeWorker {
        masters: Vec<String>,
    },
    /// Changes the worker's setting `via`.
    SetVia(Vec<String>),
    /// Fails if the change asks for more than the machine has.
    CheckShare(ShareChange),
    /// Writes the order's share to the worker's settings.
    SetShare,
    Start(Part),
    Stop(Part),
    /// Stops and starts the server in one step, so that it runs even if `zg up` is interrupted.
    RestartServer,
    /// Returns the last error in the log, if any, and where the log is.
    ReadLog(Part),
    /// Deletes a server that has failed to join.
    RemoveServer,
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
    /// The name of the user who runs the agent.
    pub login: Option<String>,
    /// The worker's setting `via`.
    pub via: Vec<String>,
    /// The share in the worker's settings, if there is a worker.
    pub share: Option<Share>,
    /// True if the worker has not started since its share was changed.
    pub is_share_pending: bool,
    pub running: Vec<Part>,
    /// The running parts whose program has been replaced.
    pub outdated: Vec<Part>,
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

/// The result of `Step::ReadLog`.
#[derive(Serialize, Deserialize, Debug)]
pub struct LogSummary {
    pub last_error: Option<String>,
    /// A sentence that says where the log is.
    pub hint: String,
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
