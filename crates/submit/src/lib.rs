//! Turns a request that refers to local files, tables and URLs into jobs whose files are stored.
//! Start reading at [`draft`]. [`download`] brings the results back.
//!
//! This crate prints nothing. Notes go to the caller, through [`client::report::Notes`].

pub mod download;
pub mod draft;
pub mod environment;
pub mod local;
mod mode;
pub mod resume;
mod select;
mod surroundings;
pub mod table;
pub mod tree;
pub mod url;
pub mod workspace;

pub use mode::Caller;
pub use select::row_with_paths;
