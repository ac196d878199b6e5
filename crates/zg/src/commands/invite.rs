//! `zg invite`.

use std::path::{Path, PathBuf};

use clap::Args;
use client::escape::quoted;
use client::quantity::parse_duration_ms;
use client::report::Failure;
use client::{Connection, account};
use launch::server::SERVER_ROLES;
use node::invitation::InvitationFile;
use terminal::context::{CommandResult, Context};
use wire::{AccountId, Duration, ErrorCode, Role};

/// Invite machines to the cluster
///
/// Writes ROLE.invitation. On each new machine, run: zg join ROLE.invitation. Only operators can
/// invite nodes that serve all users. A worker invited by another user runs only that user's jobs.
#[derive(Args)]
pub struct InviteCommand {
    /// What to invite. A server runs a master, a load balancer, a storage node and a gateway; an
    /// operator is a person
    #[arg(value_parser = ["worker", "server", "operator", "master", "loadbalancer", "storage", "gateway"])]
    role: String,
    /// Number of times that the file can be used; each start of a guest worker uses it once
    #[arg(long, default_value_t = 1)]
    uses: u32,
    /// How long the invitation is valid
    #[arg(long = "for", value_name = "TIME", value_parser = parse_duration_ms, default_value = "7d")]
    valid: u64,
    /// For operators: the account that owns the invited workers [default: the cluster, whose
    /// workers serve everybody]
    #[arg(long, value_name = "ACCOUNT")]
    owner: Option<AccountId>,
    /// File to write; - = standard output [default: ROLE.invitation]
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
        let own = connection.own_account()?;
        check_accounts(&mut connection, &role, own, owner)?;

        let mut invite = |role| {
            connection.invite(
                role,
                owner.unwrap_or(own),
                uses,
                Duration::from_millis(valid),
            )
        };
        let file = match &*role {
            "server" => InvitationFile::Server(
                SERVER_ROLES
                    .into_iter()
                    .map(invite)
                    .collect::<Result<_, _>>()?,
            ),
            word => InvitationFile::Single(invite(Role::from_word(word).unwrap_or(Role::Client))?),
        };

        if path == Path::new("-") {
            let text = file.to_text();
            context
                .output
                .value("invitation", text.clone().into(), || text);
            return Ok(0);
        }

        account::save(&file, &path)?;
        context
            .output
            .value("invitation", path.to_string_lossy().into(), || {
                next_steps(&role, &path)
            });
        Ok(0)
    }
}

pub fn check_new(path: &Path) -> Result<(), Failure> {
    if !path.exists() {
        return Ok(());
    }
    let message = format!("{} already exists", quoted(path));
    Err(Failure::new(ErrorCode::Exists, message)
        .hint("Delete it, or run this command in another directory"))
}

/// Checks that the account `own` may invite this role, and that the `owner` exists.
fn check_accounts(
    connection: &mut Connection,
    role: &str,
    own: AccountId,
    owner: Option<AccountId>,
) -> Result<(), Failure> {
    if role == "operator" && own.name().is_some() {
        let refusal = Failure::new(
            ErrorCode::NotAllowed,
            "only operators can invite an operator",
        );
        return Err(refusal.hint("For another machine of your own: zg key add"));
    }

    // An invitation would create the account.
    if let Some(owner) = owner.filter(|owner| *owner != own)
        && own.is_operators()
        && connection
            .accounts()?
            .iter()
            .all(|known| known.account != owner)
    {
        return Err(
            Failure::new(ErrorCode::NotFound, format!("no account {owner}"))
                .hint("See: zg user list"),
        );
    }
    Ok(())
}

fn next_steps(role: &str, path: &Path) -> String {
    let path = quoted(path);
    match role {
        "operator" => format!("wrote {path}. The new operator runs: zg login {path}\n"),
        "server" => format!(
            "wrote {path}. Copy it to the new machine, and run there: zg join {path}\n\
                     Servers do not share your key. Keep a second one on another machine: zg invite operator\n"
        ),
        _ => format!("wrote {path}. Copy it to the new machine, and run there: zg join {path}\n"),
    }
}
