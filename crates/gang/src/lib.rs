//! The programs that run inside the members of a chunk with `--nodes`: the agent, `zg on`, and the
//! connections to the file server of member 0.
//!
//! They have only the job's permissions. They connect to the other members, and never to the
//! cluster. See `doc/internals/decisions/0036-gangs.md`.

pub mod agent;
mod channel;
mod each;
pub mod files;
mod input;
mod lines;
mod member;
mod message;
pub mod mpi;
pub mod on;
mod roster;
mod server;
mod session;
mod signal;
mod variables;

pub use member::OwnMember;
pub use roster::{Peer, Roster};
pub use signal::signal_for_member;
pub use variables::{ROSTER_VARIABLE, is_launcher_variable};
