//! `zg server run`.

use std::path::{Path, PathBuf};

use clap::Args;
use client::report::Failure;
use launch::server::ServerStart;
use terminal::context::CommandResult;

use crate::role;

/// Run the server that `zg server init` or `zg join` has created on this machine
#[derive(Args)]
pub struct RunCommand {
    /// Directory of the server [default: under /var/lib/ziggurat, or ~/.local/state/ziggurat]
    #[arg(long)]
    dir: Option<PathBuf>,
}

impl RunCommand {
    pub fn execute(self) -> CommandResult {
        prepare_server(self.dir.as_deref(), false)?.start(None, false)
    }
}

pub fn prepare_server(dir: Option<&Path>, is_service: bool) -> Result<ServerStart, Failure> {
    ServerStart::new(dir, is_service, role::check_settings)
}
