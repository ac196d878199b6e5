//! `zg user add`.

use std::path::PathBuf;

use clap::Args;
use client::Connection;
use client::escape::quoted;
use client::quantity::parse_duration_ms;
use node::invitation::InvitationFile;
use terminal::context::{CommandResult, Context};
use terminal::output::Output;
use wire::{AccountId, Duration, Role};

use crate::commands::invite::{self, check_new};

/// Invite a person to use the cluster
///
/// This writes the file NAME.invitation. Send it over a private channel; the recipient uses it
/// once, with: zg login NAME.invitation
///
/// Other users cannot see or change this person's jobs. If the account already exists, the
/// invitation lets the same person log in from another machine.
#[derive(Args)]
pub struct AddCommand {
    /// Name of the account: a user name of up to 32 characters, e.g. j.smith-2
    name: AccountId,
    /// How long the invitation is valid
    #[arg(long = "for", value_name = "TIME", value_parser = parse_duration_ms, default_value = "7d")]
    valid: u64,
}

impl AddCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let connection = &mut context.connect()?;
        let output = &context.output;

        invite_person(
            connection,
            output,
            self.name,
            Duration::from_millis(self.valid),
            None,
        )
    }
}

/// Creates an invitation for a person. `path` is the file to write, and defaults to
/// NAME.invitation.
pub fn invite_person(
    connection: &mut Connection,
    output: &Output,
    name: AccountId,
    valid: Duration,
    path: Option<PathBuf>,
) -> CommandResult {
    let path = path.unwrap_or_else(|| format!("{name}.invitation").into());
    check_new(&path)?;

    let file = InvitationFile::Single(connection.invite(Role::Client, name, 1, valid)?);
    let mut next_steps = format!(
        "Send it to {name} over a private channel. They log in with: zg login {}",
        quoted(&path)
    );

    let mut workers = connection.nodes()?;
    workers.retain(|node| node.role == Role::Worker);
    if !workers.is_empty() && !workers.iter().any(|worker| worker.serves(name)) {
        next_steps += &format!(
            "\nNo worker serves {name} yet. After logging in, they add their own with: zg up HOST..."
        );
    }
    invite::write(output, &file, &path, &next_steps)
}
