//! Errors and progress messages for the user: why a command failed, what to try next, and what is
//! being done. Libraries produce them, and the caller prints them.

use std::borrow::Cow;
use std::fmt;
use std::io;
use std::path::Path;
use std::process::ExitCode;

use ledger::Rejection;
use node::Clock;
use serde_json::json;
use wire::ErrorCode;
use wire::record::JobRecord;

use crate::cluster::start_command;
use crate::error::OUTAGES;
use crate::escape::printable;
use crate::{ClientError, OnProgress, ReadError};

/// Maximum number of names that a note lists.
pub const LISTED_MAX: usize = 5;

/// Why a command failed.
#[derive(Debug)]
pub struct Failure {
    exit: u8,
    code: Cow<'static, str>,
    pub message: String,
    /// The next command to try. Empty if there is none.
    hint: String,
}

impl Failure {
    /// True if the cluster could not serve a request, but may later.
    pub fn is_outage(&self) -> bool {
        OUTAGES.iter().any(|code| code.word() == self.code)
    }

    pub fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self {
            exit: code.exit_code(),
            code: code.word().into(),
            message: message.into(),
            hint: String::new(),
        }
    }

    /// Creates a failure with one of the ledger's error codes.
    pub fn of_ledger(code: &'static str, message: impl Into<String>) -> Self {
        Rejection {
            code: code.into(),
            message: message.into(),
        }
        .into()
    }

    /// Creates a failure for an invalid command line.
    pub fn usage(message: impl Into<String>) -> Self {
        Self::new(ErrorCode::Usage, message)
    }

    /// Creates a failure for an I/O error on a local file.
    pub fn io(path: &Path, error: &io::Error) -> Self {
        Self::new(ErrorCode::LocalFile, format!("{}: {error}", path.display()))
    }

    /// Creates a failure for a file on the command line that cannot be read.
    pub fn unreadable(path: &Path, error: &io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::NotFound => {
                Self::local_file(path, format!("no file {}", path.display())).exit(3)
            }
            _ => Self::local_file(path, format!("cannot read {}: {error}", path.display())),
        }
    }

    /// Creates a failure for a pattern on the command line that matches no local file.
    pub fn no_match(pattern: &str) -> Self {
        Self::local_file(Path::new(pattern), format!("no file matches '{pattern}'")).exit(3)
    }

    /// Creates a failure for a file on the command line that cannot be written.
    pub fn unwritable(path: &Path, error: &io::Error) -> Self {
        Self::local_file(path, format!("cannot write {}: {error}", path.display()))
    }

    fn local_file(path: &Path, message: String) -> Self {
        let existing = path
            .ancestors()
            .skip(1)
            .find(|directory| directory.is_dir())
            .unwrap_or(Path::new("."));
        Self::new(ErrorCode::LocalFile, message).hint(format!("See: ls -la {}", existing.display()))
    }

    /// Replaces the exit code.
    pub fn exit(self, exit: u8) -> Self {
        Self { exit, ..self }
    }

    /// Prefixes the message with a location in a file.
    pub fn at(mut self, place: &str) -> Self {
        if !self.message.starts_with(place) {
            self.message = format!("{place}: {}", self.message);
        }
        self
    }

    pub fn has_code(&self, code: ErrorCode) -> bool {
        self.code == code.word()
    }

    pub fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = hint.into();
        self
    }

    /// The exit code of the command.
    pub fn exit_code(&self) -> ExitCode {
        ExitCode::from(self.exit)
    }

    /// The message, followed by the hint.
    pub fn sentences(&self) -> String {
        let message = self.message.trim_end_matches('.');
        if self.hint.is_empty() {
            message.to_owned()
        } else {
            format!("{message}. {}", self.hint)
        }
    }

    /// The text for standard error, for people or as JSON. It ends with a newline.
    pub fn text(&self, json: bool) -> String {
        if json {
            let mut error = json!({ "code": self.code, "message": self.message });
            if !self.hint.is_empty() {
                error["hint"] = self.hint.clone().into();
            }
            format!("{}\n", json!({ "error": error }))
        } else {
            let text = format!("error: {}", self.sentences());
            // Newlines in file names are replaced. Our own line breaks are followed by two spaces,
            // and are kept.
            let lines: Vec<String> = text
                .split("\n  ")
                .map(|line| printable(line.as_bytes()))
                .collect();
            format!("{}\n", lines.join("\n  "))
        }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        to.write_str(&self.sentences())
    }
}

impl std::error::Error for Failure {}

impl From<node::quantity::ParseError> for Failure {
    fn from(error: node::quantity::ParseError) -> Self {
        Self::usage(error.to_string())
    }
}

impl From<node::ssh::SshError> for Failure {
    fn from(error: node::ssh::SshError) -> Self {
        Self::new(ErrorCode::NoLeader, error.to_string()).hint(format!("Try: ssh {}", error.host))
    }
}

impl From<node::JoinError> for Failure {
    fn from(error: node::JoinError) -> Self {
        use node::JoinError;
        let code = match error {
            JoinError::Invitation { .. }
            | JoinError::Role { .. }
            | JoinError::Directory { .. }
            | JoinError::NotEmpty { .. } => ErrorCode::Usage,
            JoinError::Identity(node::IdentityError::OtherFormat { .. }) => {
                ErrorCode::ClusterInvalid
            }
            JoinError::Identity(_) => ErrorCode::InUse,
            JoinError::Io { .. } => ErrorCode::LocalFile,
            JoinError::Refused(_) => ErrorCode::NotAllowed,
            JoinError::Silent { .. } | JoinError::NoLeader { .. } | JoinError::Ssh(_) => {
                ErrorCode::NoLeader
            }
            JoinError::Certificate(_) | JoinError::Endpoint(_) => ErrorCode::ClusterInvalid,
        };
        Self::new(code, error.to_string())
    }
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Self {
        let hint = match &error {
            ClientError::NoCluster => {
                "To start one on this machine: zg up. To use an existing one: zg login FILE, or see zg cluster list"
            }
            ClientError::Cluster { path, .. } if path.exists() => &*format!(
                "See: ls -la {}; or choose another with --cluster or ZG_CLUSTER",
                path.display()
            ),
            ClientError::Cluster { .. } => "Check --cluster and ZG_CLUSTER. See: zg cluster list",
            ClientError::NoMaster { dir, .. } => &*match start_command(dir) {
                Some(command) => format!("Is the cluster running? To start it: {command}"),
                None => "Is the cluster running? See: zg doctor".to_owned(),
            },
            ClientError::NoStorage { .. } => "See: zg node list",
            ClientError::Request(_)
            | ClientError::Field { .. }
            | ClientError::UnknownField { .. } => "See: zg submit --help",
            ClientError::OutOfRange { address } => &*format!("See: zg file info {}", address.file),
            ClientError::NotFound(_) => "See: zg job list --all",
            ClientError::Refused { code, .. } => hint_of_refusal(*code),
            ClientError::Ledger(rejection) => return rejection.clone().into(),
            ClientError::NotStorable { path, .. } => &*format!("See: ls -la {}", path.display()),
            ClientError::KeyUnknown { .. } => {
                "Log in as that account, or leave out --as to sign as yourself"
            }
            ClientError::KeyOpen { path } => &*format!(
                "If the key has not been compromised, run: chmod 600 {}",
                path.display()
            ),
            ClientError::TimedOut { .. } => "",
            ClientError::Interrupted => "",
            ClientError::Local { .. } | ClientError::Protocol(_) => "",
        };
        Self::new(
            error.code().expect("it is not of the ledger"),
            error.to_string(),
        )
        .hint(hint)
    }
}

impl From<ReadError> for Failure {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Client(error) => error.into(),
            ReadError::Output(_) => Self::new(ErrorCode::LocalFile, error.to_string()),
        }
    }
}

impl From<Rejection> for Failure {
    fn from(Rejection { code, message }: Rejection) -> Self {
        let (exit, hint) = of_rejection(&code);
        Self {
            exit,
            code,
            message,
            hint: hint.to_owned(),
        }
    }
}

/// The exit code and hint for an error code of the ledger.
fn of_rejection(code: &str) -> (u8, &'static str) {
    match code {
        "account_unknown" => (
            3,
            "See: zg ledger account list. To create it: zg user add NAME, or zg project add NAME",
        ),
        "customer_unknown" | "signer_unknown" => (3, "See: zg ledger account list"),
        "token_unknown" => (
            3,
            "An operator can issue ZIG: zg ledger account issue NAME '100 ZIG'. For another token, first run: zg ledger account create-token SUPPLY",
        ),
        "not_offered" => (
            1,
            "See: zg ledger market workers. The seller names the buyers with: zg node offer --to ACCOUNT",
        ),
        "grant_unknown" => (3, "See: zg ledger account grants"),
        "protocol_unknown" => (3, "See: zg ledger protocol list"),
        "not_registered" => (
            3,
            "See: zg ledger contract workers; zg ledger contract dispatchers",
        ),
        "job_unknown" => (3, "See: zg ledger contract jobs; zg job list"),
        "shard_unknown" | "segment_unknown" => (3, "See: zg ledger contract shards"),
        "worker_unknown" => (3, "See: zg ledger market workers"),
        "agreement_unknown" => (3, "See: zg ledger market agreements"),
        "reservation_unknown" => (3, "See: zg ledger reservation list"),
        "workload_unknown" => (3, "See: zg ledger reservation workloads"),
        "registry_unknown" | "package_unknown" | "volume_unknown" => (3, ""),
        "sender_unknown" => (1, "Register it: zg ledger account add NAME"),
        "signature_invalid" => (
            1,
            "The account's key file in the cluster directory may differ from its registered key. See: zg ledger account info",
        ),
        "not_authorized" | "funder_mismatch" => (1, "Sign as an authorized account: --as ACCOUNT"),
        "grant_missing" => (
            1,
            "Allow the spending: zg ledger account grant SPENDER --as PAYER",
        ),
        "balance_insufficient" | "balance_row_missing" => (1, "See: zg ledger account balances"),
        "fund_exhausted" | "nothing_to_pay" => (
            1,
            "See: zg ledger protocol list; zg ledger contract workers",
        ),
        "not_connected" => (
            1,
            "An operator can connect it: zg ledger contract connect clusterreg",
        ),
        "nonce_replayed" => (
            1,
            "Another command of this account was applied first. Check its effect, then try again",
        ),
        _ => (1, ""),
    }
}

/// The number of a job, and its name if it is part of a graph.
pub fn title_of(job: &JobRecord) -> String {
    if job.graph.is_none() || job.name.is_empty() {
        return job.number.to_string();
    }
    format!("{} ({})", job.number, printable(&job.name))
}

/// Returns the hint to show after a master or a storage node has refused a request.
fn hint_of_refusal(code: ErrorCode) -> &'static str {
    match code {
        ErrorCode::UnknownJob | ErrorCode::JobIsGraph => "See: zg job list --all",
        ErrorCode::FileUnknown => "See: zg file list",
        ErrorCode::NotRegistered | ErrorCode::Excluded | ErrorCode::Impossible => {
            "See: zg node list"
        }
        ErrorCode::Busy | ErrorCode::NotReady | ErrorCode::NotLeader => {
            "Try again later. See: zg status"
        }
        ErrorCode::UnknownType => {
            "Upgrade this zg or the cluster, whichever is older. See: zg status"
        }
        ErrorCode::DiskFull => "Free disk space on that node and try again. See: zg node list",
        _ => "",
    }
}

/// Receives the progress messages and warnings of a library, which prints nothing itself.
///
/// Messages are delivered as they occur, because an upload or a listing may take minutes.
pub trait Notes {
    /// Receives a progress message. The user can disable progress messages.
    fn note(&self, line: &str);

    /// Receives a warning about a likely mistake. Warnings are always shown.
    fn warn(&self, line: &str);

    /// Receives the step that is in progress. A terminal shows it until the next line replaces it.
    fn status(&self, line: &str);

    /// Asks the user a question, and returns the reply. `None` if nobody can reply.
    fn ask(&self, _question: &str) -> Option<String> {
        None
    }

    /// True if a person reads the notes as they arrive.
    fn is_watched(&self) -> bool;

    /// Returns a callback for the progress of one transfer, if that is wanted.
    fn transfer_progress(&self, clock: Clock) -> Option<OnProgress>;
}

/// Formats the first few names, followed by the number of remaining names.
pub fn listed(names: impl IntoIterator<Item = String>) -> String {
    let mut names = names.into_iter();
    let first: Vec<String> = names.by_ref().take(LISTED_MAX).collect();
    match names.count() {
        0 => first.join(", "),
        count => format!("{} and {count} more", first.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_have_a_hint() {
        let hint_of = |error: ClientError| Failure::from(error).hint;
        let full = ClientError::Refused {
            code: ErrorCode::DiskFull,
            detail: "full".into(),
        };
        assert!(hint_of(full).contains("zg node list"));
        let existing = tempfile::tempdir().unwrap();
        let broken = |path: std::path::PathBuf| {
            hint_of(ClientError::Cluster {
                path,
                why: "why".into(),
            })
        };
        assert!(broken(existing.path().to_owned()).contains("ls -la"));
        assert!(broken(existing.path().join("none")).contains("zg cluster list"));
    }

    #[test]
    fn exit_codes_are_those_of_the_manual() {
        let exit_of = |error: ClientError| Failure::from(error).exit;
        let refused = |code| ClientError::Refused {
            code,
            detail: "why".into(),
        };
        assert_eq!(exit_of(ClientError::NoCluster), 1);
        assert_eq!(exit_of(ClientError::Request("x".into())), 2);
        assert_eq!(exit_of(refused(ErrorCode::Impossible)), 2);
        assert_eq!(exit_of(refused(ErrorCode::UnknownJob)), 3);
        assert_eq!(
            exit_of(ClientError::TimedOut {
                what: "x".into(),
                waited: wire::Duration::ZERO
            }),
            124
        );
    }
}
