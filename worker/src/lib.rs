//! The worker role: runs programs in slots and reports their results.
//!
//! A worker talks to load balancers, masters and storage nodes. It never decides which chunk runs
//! where.

pub mod command_line;
pub mod config;
pub mod core;
pub mod host;
pub mod mount;
mod output;
mod plan;
mod run;
pub mod shell;
mod stage;
mod stream;

pub use command_line::main;
pub use config::Config;

/// An error that ends the worker. It is only printed.
pub type ShellError = Box<dyn std::error::Error>;
