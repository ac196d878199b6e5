//! `zg invite`.

use std::path::{Path, PathBuf};

use clap::Args;
use client::Connection;
use client::admin::account;
use client::escape::quoted;
use client::quantity::parse_duration_ms;
use client::report::Failure;
use launch::server::SERVER_ROLES;
use node::invitation::InvitationFile;
use terminal::context::{CommandResult, Context};
use terminal::output::Output;
use wire::query::GetOwnAccount;
use wire::{AccountId, Duration, ErrorCode, Role};

/// Invite machines to the cluster
///
/// This writes the file ROLE.invitation. On each new machine, run: zg join ROLE.invitation
///
/// Only operators can invite nodes that serve all users. A worker that any other user invites runs
/// only that user's jobs.
#[derive(Args)]
pub struct InviteCommand {
    /// Role to invite. A server runs a master, a load balancer, a storage node and a gateway
    #[arg(value_parser = ["worker", "server", "master", "loadbalancer", "storage", "gateway"])]
    role: String,
    /// Number of times the invitation can be used; each start of an ephemeral worker counts as one
    /// use
    #[arg(long, default_value_t = 1)]
    uses: u32,
    /// How long the invitation is valid
    #[arg(long = "for", value_name = "TIME", value_parser = parse_duration_ms, default_value = "7d")]
    valid: u64,
    /// Account that owns the invited workers (operators only) [default: the cluster, whose workers
    /// serve everybody]
    #[arg(long, value_name = "ACCOUNT", value_parser = AccountId::from_display)]
    owner: Option<AccountId>,
    /// File to write, or - for standard output [default: ROLE.invitation]
    #[arg(short, long)]
    output: Option<PathBuf>,
}

impl InviteCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let Self {
            role,
            uses,
            valid,
            owner,
            output,
        } = self;
        if owner.is_some() && role != "worker" {
            return Err(
                Failure::usage(format!("only workers can have an owner, not a {role}"))
                    .hint("Remove --owner"),
            );
        }

        let path = output.unwrap_or_else(|| PathBuf::from(format!("{role}.invitation")));
        check_new(&path)?;

        let mut connection = context.connect()?;
        let own = connection.ask(&GetOwnAccount)?;
        if let Some(owner) = owner.filter(|_| own.is_operator()) {
            check_exists(&mut connection, owner)?;
        }

        // The nodes that an operator invites belong to the cluster, and outlive the operator's
        // account.
        let account = if own.is_operator() {
            AccountId::First
        } else {
            own.account
        };
        let valid = Duration::from_millis(valid);
        let file = match (owner, Role::from_word(&role)) {
            (Some(owner), _) => {
                InvitationFile::Single(connection.invite_private_workers(owner, uses, valid)?)
            }
            (None, Some(role)) => {
                InvitationFile::Single(connection.invite(role, account, uses, valid)?)
            }
            (None, None) => InvitationFile::Server(
                SERVER_ROLES
                    .into_iter()
                    .map(|role| connection.invite(role, account, uses, valid))
                    .collect::<Result<_, _>>()?,
            ),
        };

        write(&context.output, &file, &path, &next_steps(&role, &path))
    }
}

/// Writes an invitation to a file and prints `next_steps`. The path `-` prints the invitation.
pub fn write(
    output: &Output,
    file: &InvitationFile,
    path: &Path,
    next_steps: &str,
) -> CommandResult {
    if path == Path::new("-") {
        let text = file.to_text();
        output.value("invitation", text.clone().into(), || text);
        return Ok(0);
    }

    account::save(file, path)?;
    output.value("invitation", path.to_string_lossy().into(), || {
        format!("wrote {}. {next_steps}\n", quoted(path))
    });
    Ok(0)
}

pub fn check_new(path: &Path) -> Result<(), Failure> {
    if !path.exists() {
        return Ok(());
    }
    let message = format!("{} already exists", quoted(path));
    Err(Failure::new(ErrorCode::Exists, message)
        .hint("Delete it, or run this command in another directory"))
}

/// Refuses an unknown account, because an invitation would create it.
fn check_exists(connection: &mut Connection, owner: AccountId) -> Result<(), Failure> {
    let accounts = connection.accounts()?;
    if accounts.iter().any(|known| known.account == owner) {
        return Ok(());
    }
    Err(Failure::new(ErrorCode::NotFound, format!("no account {owner}")).hint("See: zg user list"))
}

fn next_steps(role: &str, path: &Path) -> String {
    let mut text = format!(
        "Copy it to the new machine, and run there: zg join {}",
        quoted(path)
    );
    if role == "server" {
        text += "\nServers do not share your key. Keep a second key on another machine: zg key add";
    }
    text
}
