//! `zg key add`.

use std::path::PathBuf;

use clap::Args;
use client::quantity::parse_duration_ms;
use terminal::context::{CommandResult, Context};
use wire::Duration;

use crate::commands::user::add::invite_person;

/// Create an invitation to log in from another of your machines
///
/// The invitation can be used once. On the other machine, run: zg login FILE
#[derive(Args)]
pub struct AddCommand {
    /// How long the invitation is valid
    #[arg(long = "for", value_name = "TIME", value_parser = parse_duration_ms, default_value = "7d")]
    valid: u64,
    /// File to write, or - for standard output [default: ACCOUNT.invitation]
    #[arg(short, long)]
    output: Option<PathBuf>,
}

impl AddCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let connection = &mut context.connect()?;
        let output = &context.output;

        let own = connection.own_account()?;
        let valid = Duration::from_millis(self.valid);
        invite_person(connection, output, own, valid, self.output)
    }
}
