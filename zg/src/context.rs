//! The context of every command: the cluster to connect to, and the output options.

use std::path::PathBuf;

use client::{Cluster, Connection};

use super::failure::Failure;
use super::output::Output;

/// The exit code of `zg`, or why the command failed.
pub type CommandResult = Result<u8, Failure>;

pub struct Context {
    /// The value of `--cluster`.
    pub cluster: Option<PathBuf>,
    pub output: Output,
}

impl Context {
    /// Opens a connection to the cluster. Nothing is sent yet.
    pub fn connect(&self) -> Result<Connection, Failure> {
        let dir = Cluster::find(self.cluster.as_deref())?;
        let mut connection = Connection::open(Cluster::load(&dir)?)?;
        connection.on_waiting = self.output.waiting_note("");
        Ok(connection)
    }
}
