//! Submits, finds, changes and repeats jobs, and reads the records of their chunks.

mod change;
mod chunk;
pub(crate) mod directory;
pub(crate) mod draft;
pub(crate) mod fit;
pub(crate) mod graph;
pub(crate) mod input_files;
mod machine_names;
mod query;
mod requeue;
pub(crate) mod rerun;
pub(crate) mod resume;
pub mod selection;
pub(crate) mod selector;
pub(crate) mod stored_project;
pub(crate) mod submit;
pub(crate) mod table;
pub(crate) mod watch;
