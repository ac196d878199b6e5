//! The runtime around every role's core: poll loop, encrypted sockets, clock, signals, logging,
//! settings. It makes no decisions.
//!
//! The shell of a role opens a `NodeIdentity`, an `Endpoint` and a `Clock`. Its loop then waits,
//! reads the clock once, drains the endpoint, steps the core and performs its actions. Other
//! threads reach the loop through an `Inbox`, and wake it with the endpoint's `Bell`. An endpoint
//! delivers only messages that `message_admission` has accepted, so a core can trust the role and
//! node of every sender.
//!
//! The folders are layers, from the lowest: `system`, `network`, `security`, `settings`,
//! `transport` and `membership`. Other crates name a module without its folder.
//! `core` stands apart: it has the pure parts that the cores of the roles share.

pub mod core;
pub mod file_systems;
pub mod log;
mod membership;
pub mod metrics;
mod network;
pub mod path_walk;
pub mod program;
pub mod quantity;
mod security;
pub mod settings;
mod system;
pub mod text;
mod transport;

// Only libzmq calls libsodium, so it would not be linked without this import.
#[cfg(feature = "static-zmq")]
use libsodium_sys as _;

pub use membership::identity::{IdentityError, NodeIdentity};
pub use membership::invitation::Invitation;
pub use membership::join_error::JoinError;
pub use membership::{directory, identity, invitation, join};
pub use metrics::{Exporter, Metrics, MetricsError};
pub use network::address::{HostAddress, PlainToken, TokenCheck, bracketed, with_host, with_token};
pub use network::announce::{Announcer, HostError, is_loopback, is_plain_host_name, parse_host};
pub use network::ssh::Via;
pub use network::{reachability, ssh};
pub use security::certificate;
pub use security::certificate::{Certificate, CertificateError};
pub use settings::SettingsError;
pub use system::bell::Bell;
pub use system::channel::{Inbox, Outbox};
pub use system::clock::Clock;
pub use system::interfaces::interface_with;
pub use system::{
    bell, channel, child, clock, disk, exhaustion, memory, remove, signal, tcp_table, trial, users,
};
pub use transport::contacts::{introduce_masters, load as saved_contacts, move_master};
pub use transport::context::AbortOnPanic;
pub use transport::endpoint::{Bind, Endpoint, EndpointConfig};
pub use transport::error::{EndpointError, Removed, SendError, StartAfresh, StartInstalled};
pub use transport::frame::{Frame, Frames};
pub use transport::peer::{Identity, PeerClass};
pub use transport::traffic::Traffic;
pub use transport::{connection_limit, endpoint, frame, message_admission};
