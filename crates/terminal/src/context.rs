//! The context of every command: the cluster to connect to, and the output options.

use std::path::PathBuf;

use client::report::Failure;
use client::{Cluster, Connection};
use node::ssh::Prompts;

use crate::output::Output;

/// The environment variable with an access token. If it is set, `zg` acts for the token's account
/// instead of its own. The Python package sets it, so that the files that `zg` stores belong to the
/// account that submits the jobs.
const TOKEN_VARIABLE: &str = "ZG_AS_TOKEN";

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
        let mut cluster = Cluster::load(&dir)?;
        if let Ok(token) = std::env::var(TOKEN_VARIABLE) {
            let wrong = || Failure::usage(format!("{TOKEN_VARIABLE} is not an access token"));
            cluster =
                cluster.with_token(client::cluster::key::parse(token.trim()).ok_or_else(wrong)?);
        }

        let mut connection = Connection::open(cluster)?;
        connection.prompts = Prompts::Allowed;
        connection.on_waiting = self.output.waiting_note();
        Ok(connection)
    }
}
