//! The errors of joining a cluster: reading the invitation, asking the masters, and writing the
//! directory.

use std::io;
use std::path::PathBuf;

use wire::{Duration, Role};

use crate::membership::identity::IdentityError;
use crate::security::certificate::CertificateError;
use crate::transport::error::EndpointError;

/// Time after which joining fails.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);

/// A process cannot join.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    #[error(transparent)]
    Ssh(#[from] crate::network::ssh::SshError),
    #[error("{}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
    #[error("the invitation {name} is not valid: {why}")]
    Invitation { name: String, why: String },
    #[error("this invitation is for a {found}, not for a {wanted}: run zg {verb} FILE")]
    Role {
        found: &'static str,
        wanted: &'static str,
        verb: &'static str,
    },
    #[error("the masters refused: {0}")]
    Refused(String),
    #[error(
        "none of this invitation's masters answered within {} s: {masters}. If the network works, the invitation has \
         expired or was revoked, or these masters have been replaced: ask for a new invitation",
        TIMEOUT.as_secs()
    )]
    Silent { masters: String },
    #[error("the masters at {masters} answer, but have had no leader for {} s: try again later", TIMEOUT.as_secs())]
    NoLeader { masters: String },
    #[error("{dir} does not belong to a {role}: choose another directory with --dir")]
    Directory { dir: String, role: Role },
    #[error(
        "{dir} is not empty, and a {role} would delete files there: choose a new directory with --dir"
    )]
    NotEmpty { dir: String, role: Role },
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(transparent)]
    Certificate(#[from] CertificateError),
    #[error(transparent)]
    Endpoint(#[from] EndpointError),
}
