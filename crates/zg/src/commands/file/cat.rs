//! `zg file cat`.

use std::io::{self, Write};

use clap::Args;
use client::{Connection, ReadError};
use terminal::context::{CommandResult, Context};
use wire::FileAddress;

/// Print a stored file
#[derive(Args)]
pub struct CatCommand {
    /// UUID of the file, or UUID@OFFSET+LENGTH for a part of it
    address: FileAddress,
}

impl CatCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        cat(&mut context.connect()?, self.address)
    }
}

pub fn cat(connection: &mut Connection, address: FileAddress) -> CommandResult {
    // Progress would mix with the file on the terminal.
    connection.on_progress = None;
    let mut stdout = io::stdout().lock();
    connection.read_to(address, &mut stdout)?;
    stdout.flush().map_err(ReadError::Output)?;
    Ok(0)
}
