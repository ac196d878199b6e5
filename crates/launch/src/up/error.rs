//! The reasons for which `zg up` and `zg down` skip a machine.

use std::io;
use std::process::ExitStatus;

use client::ClientError;
use client::escape::printable;
use client::report::Failure;
use node::ssh::SshError;
use wire::ErrorCode;

use super::order::{Part, StepFailure};

/// Why a machine is skipped. The text follows the name of the machine.
#[derive(Debug, thiserror::Error)]
pub enum HostError {
    #[error("{}", .0.why)]
    Ssh(#[from] SshError),
    #[error("cannot run {program}: {error}")]
    Spawn { program: String, error: io::Error },
    /// A script has failed. `last_line` is the last line of its error output.
    #[error("{}", last_line.clone().unwrap_or_else(|| status.to_string()))]
    Script {
        status: ExitStatus,
        last_line: Option<String>,
    },
    #[error("with sudo: {0}")]
    Sudo(Box<HostError>),

    #[error("it cannot run this zg, which is for {own}: it is {found}")]
    OtherSystem { own: String, found: String },
    #[error(
        "it has zg {installed}, and is never downgraded. Install that version or a later one on \
         this computer"
    )]
    NewerInstalled { installed: String },
    #[error("cannot copy zg to it: {0}")]
    NotCopied(Box<HostError>),
    #[error(
        "it cannot run this zg: {0}. Install the portable wheel, which `cargo xtask dist wheel` \
         builds, and run zg up again"
    )]
    NotRunnable(Box<HostError>),

    #[error(transparent)]
    Order(serde_json::Error),
    #[error("cannot parse its response: {0}")]
    Response(serde_json::Error),
    #[error(transparent)]
    Step(#[from] StepFailure),

    #[error("it is the same machine as {first}")]
    SameMachine { first: String },
    #[error(
        "it belongs to another of your clusters. If zg cluster list does not show that, it was created on another computer"
    )]
    OtherCluster,
    #[error("it belongs to another cluster now, and was not changed")]
    MovedToOtherCluster,

    #[error(transparent)]
    Cluster(#[from] ClientError),
    #[error("{}", .0.sentences())]
    NotJoined(Failure),
    #[error(
        "this computer reaches it neither directly nor through ssh. Does its sshd allow TCP forwarding?"
    )]
    NoForwarding,
    #[error(
        "it cannot connect to the ports 7001 to 7299 of {}, or log in to a server with ssh. Open \
         those ports, or make ssh work from there without a password",
        servers.join(", ")
    )]
    NoRoute { servers: Vec<String> },
    /// A server or a worker does not work. `detail` is its last error, or the place of its log.
    #[error(
        "its {} {symptom}{}",
        part.word(),
        detail.as_ref().map(|detail| format!("\n{detail}")).unwrap_or_default()
    )]
    NotWorking {
        part: Part,
        symptom: Symptom,
        detail: Option<String>,
    },
    #[error("its worker has restarted, but {why}")]
    WorkerNotRestarted { why: String },
    #[error("its worker has left the cluster")]
    WorkerLeft,
    #[error("another computer has added it to the cluster again")]
    AddedAgain,
}

impl HostError {
    /// The line that reports this error for a machine. Further lines are indented.
    pub fn line(&self, machine: &str) -> String {
        let why = self.to_string();
        let lines: Vec<String> = why.lines().map(|line| printable(line.as_bytes())).collect();
        format!("{machine}: failed: {}\n", lines.join("\n  "))
    }
}

/// How it shows that a server or a worker does not work.
#[derive(Debug, thiserror::Error)]
pub enum Symptom {
    #[error("has exited")]
    Exited,
    #[error("has not connected to the cluster")]
    NotUp,
    #[error("does not answer")]
    Silent,
    #[error("has no leader")]
    NoLeader,
}

impl From<HostError> for Failure {
    fn from(error: HostError) -> Self {
        Self::new(ErrorCode::RoleFailed, error.to_string())
    }
}
