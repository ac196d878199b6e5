//! Messages between processes: ZeroMQ sockets, their limits, and the checks of each message.

pub mod connection_limit;
pub(crate) mod contacts;
pub(crate) mod context;
pub mod endpoint;
pub(crate) mod error;
pub mod frame;
pub(crate) mod inbound;
pub mod message_admission;
pub(crate) mod peer;
pub(crate) mod queue;
pub(crate) mod socket;
pub(crate) mod traffic;
pub(crate) mod unread;
