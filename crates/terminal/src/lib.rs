//! What `zg`, Slurm's commands and the launchers share as programs on a terminal: the connection
//! that their options choose, and printing.

pub mod context;
pub mod job;
pub mod output;
pub mod status_line;
mod table;
