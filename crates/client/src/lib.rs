//! The client library, which provides everything that `zg` does.
//!
//! A `Cluster` contains the masters' addresses and the client's certificate. A `Connection` sends
//! requests to the masters and transfers files to and from storage nodes. Clients keep no state: an
//! acknowledged job continues without its client, and every request can be repeated.

pub mod admin;
pub mod cluster;
mod connection;
mod error;
pub mod escape;
pub mod explain;
mod files;
mod job_names;
pub mod jobs;
pub mod json;
pub mod ledger;
mod output;
pub mod report;
pub mod request;
pub mod results;
pub mod study;

pub use cluster::Cluster;
pub use connection::{Connection, OnProgress, OnWaiting, Pacing, Patience, Position};
pub use error::{ClientError, ReadError, put_failed};
pub use files::batch::{BatchFile, Found, Staged, Trust};
pub use files::read::ReadList;
pub use files::retention::{Checked, FileCheck};
pub use files::upload::{InputSource, stage_reader};
pub use jobs::directory::{directory_name, directory_of};
pub use jobs::draft::JobDraft;
pub use jobs::fit::{FitCheck, FitRefusal};
pub use jobs::graph::{GraphDraft, Resumption};
pub use jobs::input_files::{FileContents, SeenFile, SentFiles, first_difference};
pub use jobs::rerun::{Rerun, resubmit_command};
pub use jobs::resume::NotResumable;
pub use jobs::selector::{
    ChunkSelector, JobSelector, RowSelector, Selector, array_text, split_job,
};
pub use jobs::stored_project::StoredProject;
pub use jobs::submit::Submitted;
pub use jobs::table::LoadedTable;
pub use jobs::watch::Change;
pub use ledger::escaped;
pub use node::quantity::{self, ParseError};
pub use output::cursor::{OutputCursor, ReadOutcome};
pub use output::follow::{FollowedOutput, Follower, LiveEvent};
pub use output::streams::{ChunkStream, Opened, Streams};
pub use request::JobRequest;
pub use results::{
    PartialOutputChoice, ResultDirectoryNames, ResultEntry, ResultPages, ResultSelector,
    result_pages,
};
pub use stream::records;
