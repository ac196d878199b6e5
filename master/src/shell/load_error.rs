//! Errors while a master reads its data.

use std::io;
use std::path::PathBuf;

/// Reports that the data of a master cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// Acknowledged data may be lost. Trying again does not help.
    #[error("{0}")]
    Damaged(String),
    #[error("log {}: {source}", path.display())]
    Log {
        path: PathBuf,
        source: raft_engine::Error,
    },
    #[error("{}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
    #[error("cannot start the disk threads: {0}")]
    Thread(io::Error),
}
