//! The runtime around every role's core: poll loop, encrypted sockets, clock, signals, logging,
//! settings. It makes no decisions.
//!
//! The shell of a role opens a `NodeIdentity`, an `Endpoint` and a `Clock`. Its loop then waits,
//! reads the clock once, drains the endpoint, steps the core and performs its actions. Other
//! threads reach the loop through an `Inbox`, and wake it with the endpoint's `Bell`. An endpoint
//! delivers only messages that `admission` has accepted, so a core can trust the role and node of
//! every sender.

mod address;
pub mod admission;
mod allow_list;
mod announce;
pub mod bell;
pub mod certificate;
pub mod channel;
pub mod clock;
pub mod connections;
mod contacts;
mod context;
pub mod dial;
pub mod directory;
pub mod disk;
pub mod endpoint;
mod error;
pub mod exhaustion;
pub mod file_systems;
pub mod format;
pub mod frame;
pub mod identity;
mod inbound;
pub mod invitation;
pub mod join;
mod join_error;
pub mod log;
pub mod metrics;
mod peer;
pub mod program;
pub mod quantity;
mod queue;
pub mod remove;
mod resolver;
pub mod settings;
pub mod signal;
mod socket;
pub mod ssh;
pub mod tcp_table;
mod traffic;
pub mod trial;
mod tunnel;
mod unread;
pub mod users;
mod zap;

// Only libzmq calls libsodium, so it would not be linked without this import.
#[cfg(feature = "static-zmq")]
use libsodium_sys as _;

pub use address::{HostAddress, PlainToken, TokenCheck, bracketed, with_host, with_token};
pub use announce::{Announcer, interface_with, is_loopback, is_plain_host_name, parse_host};
pub use bell::Bell;
pub use certificate::{Certificate, CertificateError};
pub use channel::{Inbox, Outbox};
pub use clock::Clock;
pub use contacts::{load as saved_contacts, move_master};
pub use context::AbortOnPanic;
pub use endpoint::{Bind, Endpoint, EndpointConfig};
pub use error::{EndpointError, Removed, SendError, StartAfresh, StartInstalled};
pub use frame::{Frame, Frames};
pub use identity::{IdentityError, NodeIdentity};
pub use invitation::Invitation;
pub use join_error::JoinError;
pub use metrics::{Exporter, Metrics, MetricsError};
pub use peer::{Identity, PeerClass};
pub use settings::SettingsError;
pub use ssh::Via;
pub use traffic::Traffic;
