//! The keys of nodes and clients, and the authentication of connections.

pub(crate) mod allow_list;
pub mod certificate;
pub(crate) mod zap;
