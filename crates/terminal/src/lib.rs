//! Shared code of the terminal programs (`zg`, the Slurm commands and the launchers): connecting to
//! the selected cluster, and printing.

pub mod context;
pub mod job;
pub mod output;
pub mod prompt;
pub mod status_line;
mod table;
