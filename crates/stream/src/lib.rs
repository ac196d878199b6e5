//! Both ends of a stream: ordered bytes in both directions between a client and a running chunk.
//!
//! `end.rs` is the protocol, without I/O. A `Pump` runs it over the connections to relays, and
//! exposes each stream to its process as a Unix socket. `records.rs` sends records over such a
//! socket. See `doc/internals/decisions/0035-streams.md`.

#![forbid(unsafe_code)]

mod end;
mod pump;
pub mod records;
mod window;

pub use pump::{Pump, StreamSettings};
