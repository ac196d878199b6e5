//! The protocol of Ziggurat: ids, the header, the messages, their layouts and limits.
//!
//! This crate contains everything that two roles must agree on byte for byte, and nothing else: no
//! sockets, no clock, no files. Messages are parsed in place. Decoding never panics, and only the
//! decoding of a body may allocate.
//!
//! The protocol extends an original one, called "the seed" in names such as `seed_frame`. The
//! original header and the four original messages (kinds 1 to 4) keep their layout, so peers that
//! implement only those still work.

#![forbid(unsafe_code)]

mod account;
pub mod allocator;
mod array;
mod bits;
mod build;
pub mod capabilities;
pub mod capability_report;
pub mod change;
mod chunk;
pub mod compress;
pub mod credit;
pub mod dashboard_session;
pub mod doc;
mod encoding;
pub mod environment_variables;
mod error_code;
pub mod event;
pub mod explanation;
pub mod file_systems;
pub mod gang;
pub mod graph;
mod header;
pub mod health;
mod id;
pub mod job;
pub mod limit;
pub mod log;
mod master;
mod master_link;
mod message;
mod node_name;
pub mod owner;
pub mod query;
pub mod quota;
pub mod range_map;
pub mod reads;
pub mod recent_use;
pub mod record;
mod refusal;
pub mod resources;
pub mod result;
pub mod run;
pub mod running;
pub mod secret;
pub mod segment;
mod status;
pub mod store;
pub mod stream;
pub mod suspicion;
mod table;
mod tagged;
mod text;
mod time;
mod timer;
pub mod tree;
pub mod usage;
pub mod workspace;
mod writer;
mod z85;

pub use account::{AccountId, Audience, ProjectNameError, UserName, UserNameError};
pub use array::{ArraySpec, ArraySpecError};
pub use bits::{bit, bits};
pub use build::{BACKUP_MAGIC, BuildName, BuildNameError, DATA_FORMAT};
pub use chunk::{ChunkRange, ChunkSet};
pub use doc::{FieldRow, KindRow};
pub use error_code::ErrorCode;
pub use header::{DecodeError, FixedPart, GenericMessage, HEADER_SIZE, Header, UuidHalves};
pub use id::{
    BootNonce, ClientKey, FileAddress, FileId, Hash, JobId, NodeId, ParseIdError, PeerId, StreamId,
};
pub use master::{Contacts, MasterAction, MasterAddress, Masters};
pub use master_link::{MasterLink, NodeNames};
pub use message::*;
pub use node_name::{NodeName, select_nodes};
pub use refusal::{error_frame, refusal};
pub use resources::Resources;
pub use status::{
    Cause, ChunkState, DependencyKind, EntryKind, Executor, FileClass, FilePart, JobState, Keep,
    KeyKind, NodeState, OutputStream, ResultNaming, Role, SandboxLevel, Scope, SignalTarget,
    StatusState,
};
pub use tagged::Record;
pub use text::{bytes_text, hex, parse_hex};
pub use time::{Duration, Instant, WallTime};
pub use timer::TimerTable;
pub use writer::{Reader, Writer};
pub use z85::{parse_z85, z85};

/// Little-endian integers with alignment 1, as packed structs have them.
pub use zerocopy::little_endian::{I32, U16, U32, U64};
