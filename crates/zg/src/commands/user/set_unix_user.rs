//! `zg user set-unix-user`.

use clap::Args;
use client::report::Failure;
use terminal::context::{CommandResult, Context};
use wire::AccountId;
use wire::owner::NamedUser;

/// Run an account's programs as a Unix user on the workers
///
/// The account can then use --cwd, --stdout and --stderr with this user's files. The user must
/// exist on the workers with the same name and ID. By default, each account runs under its own user
/// ID.
///
/// Jobs that were already submitted keep their previous user. With root:0, jobs run only on workers
/// that have the setting allow_root.
#[derive(Args)]
pub struct SetUnixUserCommand {
    /// Name of the account
    #[arg(value_parser = AccountId::from_display)]
    name: AccountId,
    /// Name and id of the Unix user, e.g. alice:1001, or none
    #[arg(value_name = "USER:ID", value_parser = parse_unix_user)]
    user: UnixUserChoice,
}

impl SetUnixUserCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let connection = &mut context.connect()?;
        let Self { name, user } = self;

        let changed = connection.set_unix_user(name, user.clone())?;
        context
            .output
            .value("changed", changed.into(), || match &user {
                Some(NamedUser { id, name: user }) => {
                    format!("new jobs of {name} run as {user} ({id})\n")
                }
                None => format!("new jobs of {name} run under the account's own user ID\n"),
            });
        Ok(0)
    }
}

/// The Unix user of an account, or `None` if it has none.
type UnixUserChoice = Option<NamedUser>;

fn parse_unix_user(text: &str) -> Result<UnixUserChoice, Failure> {
    if text == "none" {
        return Ok(None);
    }
    text.parse()
        .map(Some)
        .map_err(|error| Failure::usage(format!("{error}, or none")))
}
