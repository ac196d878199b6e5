//! A gang: the members that run one attempt of a chunk on several workers.
//!
//! Its records follow the chunk items of `lease_request` and `lease_reply`. See
//! `doc/internals/decisions/0036-gangs.md`.

use crate::limit::NAME_SIZE_MAX;
use crate::result::ChunkResult;
use crate::{Hash, JobId};

/// Maximum number of members of a chunk.
pub const MEMBERS_MAX: u32 = 128;

/// Maximum number of members in all gangs of one worker, so that a `lease_reply` fits into a frame.
pub const PEERS_MAX: u64 = 1_024;

/// How the other members reach a member.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct MemberAddress {
    /// The name of the member's worker.
    #[bilrost(1)]
    pub name: String,
    /// The host name of the member's machine.
    #[bilrost(2)]
    pub host_name: String,
    #[bilrost(3)]
    pub ip: String,
    /// The port of `zg on`.
    #[bilrost(4)]
    pub port: u16,
    /// A port for the program.
    #[bilrost(5)]
    pub free_port: u16,
    /// Number of CPUs that the member holds, rounded up.
    #[bilrost(6)]
    pub cpus: u32,
    #[bilrost(7)]
    pub has_sandbox: bool,
    /// Random bytes, which go into the gang's secret.
    #[bilrost(8)]
    pub nonce: Hash,
    /// The port of the file server, which only member 0 uses.
    #[bilrost(9)]
    pub files_port: u16,
}

impl MemberAddress {
    pub fn is_valid(&self) -> bool {
        self.name.len().max(self.host_name.len()) <= NAME_SIZE_MAX
            && self.ip.parse::<std::net::IpAddr>().is_ok()
    }
}

/// The phase of a started gang. Once it has left `Running`, it never changes again.
#[derive(Clone, Copy, PartialEq, Eq, Debug, bilrost::Enumeration)]
pub enum GangPhase {
    Running = 0,
    /// A member has failed, was stopped, or was lost. The others get their grace period.
    Stopping = 1,
    /// The program of member 0 has succeeded. The processes of the others are killed.
    Finished = 2,
}

/// What a worker reports about one of its members.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct MemberReport {
    #[bilrost(1)]
    pub job: JobId,
    #[bilrost(2)]
    pub chunk: u32,
    #[bilrost(3)]
    pub attempt: u32,
    /// Set while the member is requesting to join the gang.
    #[bilrost(4)]
    pub address: Option<MemberAddress>,
    /// The phase according to the member's own run.
    #[bilrost(5)]
    pub phase: GangPhase,
}

/// The last part of a `lease_request`.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct MemberReports {
    #[bilrost(1)]
    pub all: Vec<MemberReport>,
}

/// A started gang, as one member gets it. It never changes.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct GangStart {
    /// The position of the receiving member in `members`.
    #[bilrost(1)]
    pub rank: u32,
    #[bilrost(2)]
    pub members: Vec<MemberAddress>,
    /// The key of the connections between the members.
    #[bilrost(3)]
    pub secret: Hash,
}

/// How a member has ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug, bilrost::Message)]
pub struct MemberEnd {
    /// The member's result; `None` if the member was lost, or its worker has returned it.
    #[bilrost(1)]
    pub result: Option<ChunkResult>,
}

/// What the log has recorded about a started gang.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct GangState {
    #[bilrost(1)]
    pub job: JobId,
    #[bilrost(2)]
    pub chunk: u32,
    #[bilrost(3)]
    pub attempt: u32,
    #[bilrost(4)]
    pub start: GangStart,
    #[bilrost(5)]
    pub phase: GangPhase,
    /// How the other members ended, from rank 1 on. Only sent to member 0, once all others have
    /// ended.
    #[bilrost(6)]
    pub ends: Vec<MemberEnd>,
}

/// The last part of a `lease_reply`.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct GangStates {
    #[bilrost(1)]
    pub all: Vec<GangState>,
}
