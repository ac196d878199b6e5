//! The programs that run inside the members of a chunk with `--nodes`: the agent and `zg on`.
//!
//! Both have only the job's permissions. They connect to the other members, and never to the
//! cluster. See `doc/decisions/0036-gangs.md`.

pub mod agent;
mod channel;
mod each;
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
mod stale;
mod variables;

pub use member::OwnMember;
pub use roster::{MemberFiles, Peer, Roster};
pub use signal::signal_for_member;
pub use variables::{ROSTER_VARIABLE, is_launcher_variable};
