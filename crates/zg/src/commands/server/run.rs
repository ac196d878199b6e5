//! `zg server run`.

use std::path::{Path, PathBuf};

use clap::Args;
use client::escape::quoted;
use client::report::Failure;
use launch::server::ServerStart;
use terminal::context::CommandResult;
use terminal::output::print;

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
        run_server(prepare_server(self.dir.as_deref(), false)?, None, false)
    }
}

pub fn prepare_server(dir: Option<&Path>, is_service: bool) -> Result<ServerStart, Failure> {
    ServerStart::new(dir, is_service, role::check_settings)
}

/// Runs a server or installs its unit, and prints a line when it is up.
pub fn run_server(server: ServerStart, address: Option<&str>, is_new: bool) -> CommandResult {
    server.start(address, is_new, || {
        if let Some(service) = &server.service {
            print(&service.installed_text());
        }
        print(&format!(
            "ready: the server in {} is up",
            quoted(&server.dir.0)
        ));
    })
}
