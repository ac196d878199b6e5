//! The errors of endpoints.

use std::io;
use std::path::PathBuf;

use crate::network::address::AddressError;

/// An endpoint cannot be opened, or cannot connect.
#[derive(Debug, thiserror::Error)]
pub enum EndpointError {
    #[error("libzmq {found} is too old: version 4.3.4 or later is required")]
    LibraryTooOld { found: String },
    #[error("libzmq was built without CURVE: install the system's libzmq (Debian: libzmq3-dev)")]
    LibraryWithoutCurve,
    #[error(transparent)]
    Address(#[from] AddressError),
    #[error("cannot use '{address}' without a certificate that has a secret key")]
    SecretMissing { address: String },
    #[error("cannot connect to '{address}' without the public key of the server")]
    ServerKeyMissing { address: String },
    #[error("cannot bind '{address}' because this process cannot verify tokens")]
    TokensMissing { address: String },
    #[error("cannot read certificates in {}: {source}", dir.display())]
    Certificates { dir: PathBuf, source: io::Error },
    #[error("cannot bind '{address}': {source}")]
    Bind { address: String, source: zmq::Error },
    #[error("cannot connect to '{address}': {source}")]
    Connect { address: String, source: zmq::Error },
    #[error("cannot restrict access to '{address}': {source}")]
    Protect { address: String, source: io::Error },
    #[error("cannot open a tunnel to '{address}': {source}")]
    Tunnel { address: String, source: io::Error },
    #[error("ZeroMQ: {0}")]
    Socket(#[from] zmq::Error),
    #[error("cannot start the endpoint: {0}")]
    Thread(io::Error),
}

/// The node was removed and can never run again. Supervisors do not restart it: see
/// `program::EXIT_CODE_REMOVED`.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Removed(pub String);

/// The node must discard its in-memory state and restart. `program::execute` does this, so no
/// supervisor is needed.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct StartAfresh(pub &'static str);

/// The worker must restart with the installed program, which may be newer than the running one.
/// `program::execute` does this.
#[derive(Debug, thiserror::Error)]
#[error("an operator has asked for a restart")]
pub struct StartInstalled;

/// A message was not sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum SendError {
    /// The connection is closed. If the peer connects again, it gets a new number.
    #[error("the peer is unreachable")]
    Unreachable,
    #[error("too many messages are waiting for the peer")]
    Full,
}
