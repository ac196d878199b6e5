//! Live directories, which processes on several machines share.
//!
//! A FUSE mount (`mount.rs`) turns each file operation into a request (`message.rs`), and sends it
//! over a byte stream (`connection.rs`) to one file server (`server.rs`). The server makes the real
//! system calls, so one kernel decides appends, exclusive creation, renames and locks.
//!
//! This crate neither creates the mount nor opens or encrypts the stream. See
//! `doc/internals/decisions/0039-live-directories.md`.

mod connection;
pub mod message;
mod mount;
mod pool;
mod server;

pub use connection::{Backend, Connection};
pub use mount::routes::{Layout, Route};
pub use mount::{Mount, MountSources};
pub use server::paths::errno_of;
pub use server::policy::{Access, Origin, Policy, Unrestricted};
pub use server::{FileServer, Session};
