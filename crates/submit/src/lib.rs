//! Turns a request that refers to local files, tables and URLs into jobs whose files are stored.
//! Start reading at [`draft`].
//!
//! This crate prints nothing. Notes go to the caller, through [`client::report::Notes`].

pub mod command;
pub mod difference;
pub mod draft;
pub mod graph_file;
pub mod local;
mod pattern;
pub mod project;
mod resume;
pub mod script;
pub mod table;
pub mod transfer;
pub mod workspace;
