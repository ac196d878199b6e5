//! The value types of a request's options. Each type has a single parser for both the command line
//! and JSON, and is printed in a form that this parser accepts.

mod amount;
mod error;
mod failure;
mod json;
mod start;
mod text;
mod word;

pub use amount::{Array, Count, Cpus, Delay, GpuAmount, Interval, MemoryLimit, PoolAmount};
pub use error::{TooLittleMemory, ValueError};
pub use failure::{Causes, Kept, Signal, signal_number};
pub(super) use json::{
    CHECKPOINT_INTERVAL, checkpoint_interval, comma_list, list, pair_list, scalar, variables,
};
pub use start::{After, Begin, JobPriority};
pub use text::{ProgramBytes, Text, Variable};
pub use word::{AccountName, OutputPattern, ResultNames, Tag, Umask};
