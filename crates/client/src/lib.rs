//! The client library, which provides everything that `zg` does.
//!
//! A `Cluster` contains the masters' addresses and the client's certificate. A `Connection` sends
//! requests to the masters and transfers files to and from storage nodes. Clients keep no state: an
//! acknowledged job continues without its client, and every request can be repeated.

pub mod account;
mod allocator;
pub mod argument;
mod backup;
mod batch;
mod chunk;
pub mod cluster;
mod connection;
mod dev_notes;
mod error;
pub mod escape;
mod failure;
mod file;
mod follow;
mod graph;
mod index;
mod inspect;
mod job;
mod file_query;
mod job_change;
mod job_directory;
mod job_query;
mod job_submit;
mod output_index;
mod progress;
mod keep;
pub mod key;
pub mod known_clusters;
mod last_line;
mod ledger;
pub mod machine;
mod member;
mod output;
mod query;
mod read;
pub mod reason;
pub mod report;
pub mod request;
mod requeue;
mod rerun;
pub mod result_table;
mod results;
mod resume;
pub mod selected;
mod selector;
mod sent;
pub mod shape;
mod storage;
mod streams;
mod table;
pub mod task;
mod tree;
pub mod usage;
mod watch;

pub use batch::{Staged, Trust};
pub use cluster::Cluster;
pub use connection::{Connection, OnProgress, OnWaiting, Pacing, Position};
pub use error::{ClientError, ReadError};
pub use file::{InputSource, stage_reader};
pub use follow::{FollowedOutput, Follower, LiveEvent};
pub use graph::{GraphDraft, Resumption};
pub use index::{HashIndex, ResultDirectories, cache_directory, replace_cached};
pub use job::{HINTS_LAYER_PATH, JobDraft, LISTING_LAYER_PATH};
pub use job_submit::Submitted;
pub use job_directory::{directory_name, directory_of};
pub use keep::{Checked, FileCheck};
pub use ledger::escaped;
pub use node::quantity::{self, ParseError};
pub use output::{OutputCursor, ReadOutcome};
pub use read::ReadList;
pub use request::JobRequest;
pub use rerun::{Rerun, resubmit_command};
pub use results::{
    Destination, Fetched, PartialOutputChoice, ResultDirectoryNames, ResultEntry, ResultPages,
    ResultSelector, result_pages,
};
pub use resume::NotResumable;
pub use selector::{ChunkSelector, JobSelector, Selector, array_text, split_job};
pub use sent::{FileContents, SentFiles, first_difference};
pub use stream::records;
pub use streams::{ChunkStream, Opened, Streams};
pub use table::LoadedTable;
pub use tree::{FileSet, GIT_IGNORE, IgnoreFiles, LocalTree, SymlinkRule, WalkRules, ZG_IGNORE};
pub use watch::Change;
