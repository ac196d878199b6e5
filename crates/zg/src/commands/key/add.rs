//! `zg key add`.

use clap::Args;
use client::quantity::parse_duration_ms;
use client::report::Failure;
use terminal::context::{CommandResult, Context};
use wire::Duration;

use crate::commands::user::add::invite_person;

/// Invite another of your machines
///
/// Writes an invitation that can be used once. On the other machine, run: zg login FILE
#[derive(Args)]
pub struct AddCommand {
    /// How long the invitation is valid
    #[arg(long = "for", value_name = "TIME", value_parser = parse_duration_ms, default_value = "7d")]
    valid: u64,
}

impl AddCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let connection = &mut context.connect()?;
        let output = &context.output;

        let own = connection.own_account()?;
        if own.is_operators() {
            return Err(Failure::usage("operators have no account").hint("Use: zg invite operator"));
        }
        invite_person(connection, output, own, Duration::from_millis(self.valid))
    }
}
