//! Turns a request that names things of this machine into jobs whose files are stored: local files,
//! tables and URLs. Start reading at [`draft`].
//!
//! It prints nothing. Notes go to the caller, through [`client::report::Notes`].

pub mod command;
pub mod difference;
pub mod draft;
pub mod graph_file;
pub mod local;
mod pattern;
pub mod project;
mod results;
mod resume;
pub mod script;
pub mod table;
pub mod transfer;
pub mod view;
