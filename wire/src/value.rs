//! The small values of which all messages consist: ids, names, times, amounts and states.

mod account_id;
mod array;
mod build;
mod chunk;
mod data_format;
mod id;
pub mod path;
pub mod resources;
mod status;
mod time;

pub use account_id::{AccountId, Audience, ProjectNameError, UserName, UserNameError};
pub use array::{ArraySpec, ArraySpecError, Repetition};
pub use build::{BuildName, BuildNameError};
pub use chunk::{ChunkRange, ChunkSet};
pub use data_format::{BACKUP_MAGIC, DATA_FORMAT, DataFormatError, check_data_format};
pub use id::{
    BootNonce, ClientKey, FileAddress, FileId, Hash, JobId, NodeId, ParseIdError, PeerId, StreamId,
};
pub use resources::Resources;
pub use status::{
    Cause, ChunkState, DependencyKind, EntryKind, Executor, FileClass, FilePart, JobState, Keep,
    KeyKind, NodeState, OutputStream, ResultNaming, Role, SandboxLevel, Scope, SignalTarget,
    StatusState,
};
pub use time::{Duration, EntryTime, Instant, WallTime};
