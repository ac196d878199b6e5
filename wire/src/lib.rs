//! The protocol of Ziggurat: ids, the header, the messages, their layouts and limits.
//!
//! This crate contains everything that two roles must agree on byte for byte, and nothing else: no
//! sockets, no clock, no files. Messages are parsed in place. Decoding never panics, and only the
//! decoding of a body may allocate.
//!
//! Decisions about jobs are in the crate `job`, and the formats of stored files in `content`. Each
//! folder imports only those before it: `encoding`, `value`, `message`, `account`, `machine`,
//! `job`, `record`, `worker`, `cluster`, `request`. Other crates name a module without its folder.
//!
//! The protocol extends an original one, called "the seed" in names such as `seed_frame`. The
//! original header and the four original messages (kinds 1 to 4) keep their layout, so peers that
//! implement only those still work.

#![forbid(unsafe_code)]

mod account;
mod cluster;
pub mod doc;
mod encoding;
pub mod job;
pub mod limit;
mod machine;
mod message;
pub mod record;
mod request;
pub mod result;
pub mod stream;
mod value;
mod worker;
pub mod workspace;

pub use account::*;
pub use cluster::*;
pub use encoding::*;
pub use machine::*;
pub use message::*;
pub use request::*;
pub use value::*;
pub use worker::*;

/// Little-endian integers with alignment 1, as packed structs have them.
pub use zerocopy::little_endian::{I32, U16, U32, U64};
