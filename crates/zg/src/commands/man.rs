//! `zg man`.

use std::path::PathBuf;

use clap::Args;
use client::report::Failure;
use terminal::context::CommandResult;

/// Write the manual pages of all commands, e.g. to ~/.local/share/man/man1
#[derive(Args)]
pub struct ManCommand {
    /// Directory to write to; it is created if necessary
    directory: PathBuf,
}

impl ManCommand {
    pub fn execute(self, tree: clap::Command) -> CommandResult {
        std::fs::create_dir_all(&self.directory)
            .and_then(|()| clap_mangen::generate_to(tree, &self.directory))
            .map_err(|error| Failure::unwritable(&self.directory, &error))?;
        Ok(0)
    }
}
