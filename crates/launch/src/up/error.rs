//! The reasons for which `zg up` and `zg down` skip a machine.

use std::io;
use std::process::ExitStatus;

use client::ClientError;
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
    #[error("it belongs to another cluster, which was created by zg up on another computer")]
    OtherCluster,
    #[error("it belongs to another cluster now, and was not changed")]
    MovedToOtherCluster,

    #[error(transparent)]
    Cluster(#[from] ClientError),
    #[error("{}", .0.sentences())]
    NotJoined(Failure),
    /// A server or a worker does not work. `log_end` has the last lines of its log.
    #[error(
        "its {} {symptom}{}",
        part.word(),
        log_end.as_ref().map(|lines| format!("\n{lines}")).unwrap_or_default()
    )]
    NotWorking {
        part: Part,
        symptom: Symptom,
        log_end: Option<String>,
    },
    #[error("its worker has left the cluster")]
    WorkerLeft,
}

/// How it shows that a server or a worker does not work.
#[derive(Debug, thiserror::Error)]
pub enum Symptom {
    #[error("has exited")]
    Exited,
    #[error("is not up. The machines must reach the ports 7001 to 7299 of the servers")]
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
