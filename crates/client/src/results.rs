//! The results of a job as a directory.
//!
//! The files of a chunk are in the directory `CHUNK`, whose name is zero-padded so that `*/part`
//! sorts in chunk order. A job that was not submitted as an array has its files directly in its
//! directory. Nothing is stored in this form: the directory is composed from the records of the
//! chunks, and from the index of each chunk's outputs.

mod index;
mod listing;
pub mod missing;
mod names;
mod read;
mod running;
mod selection;
mod selector;
mod shell_job;
pub mod table;

pub use listing::{PartialOutputChoice, ResultEntry, ResultPages, result_pages};
pub use names::ResultDirectoryNames;
pub use selection::{ResultsOfJob, SelectedResults, Selection, results_parser};
pub use selector::ResultSelector;
