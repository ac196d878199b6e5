//! `zg key`: manage the keys with which a user's machines connect.

use clap::Subcommand;
use client::Connection;
use client::quantity::parse_duration_ms;
use serde_json::{Value, json};
use wire::record::KeyRecord;
use wire::{AccountId, ClientKey, Duration, KeyKind, Role};

use super::context::{CommandResult, Context};
use super::failure::Failure;
use super::output::{Output, local_time, printable};
use super::user::{self, owner_name, parse_key};

#[derive(Subcommand)]
pub enum KeyCommand {
    /// Invite another of your machines
    ///
    /// Writes an invitation that can be used once. On the other machine, run: zg login FILE
    Add {
        /// How long the invitation is valid
        #[arg(long = "for", value_name = "TIME", value_parser = parse_duration_ms, default_value = "7d")]
        valid: u64,
    },
    /// List your keys; operators see those of all accounts
    List,
    /// Revoke a key, for example that of a lost computer
    ///
    /// Its tokens and invitations end with it. The nodes and keys that joined through them are listed.
    Revoke {
        /// Key, as shown by `zg key list`
        #[arg(allow_hyphen_values = true, value_parser = parse_key)]
        key: ClientKey,
        /// Also revoke the nodes and keys that joined through it, except masters
        #[arg(long)]
        joined: bool,
    },
    /// Get a new operator's key on the machine of a master, if yours is lost
    ///
    /// Run it as root, or as the user who runs the master. Then revoke the lost key.
    Recover {
        /// Directory of the master or server [default: as for zg server]
        #[arg(long, value_name = "DIR")]
        dir: Option<std::path::PathBuf>,
    },
}

impl KeyCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let output = &context.output;
        match self {
            Self::Add { valid } => {
                let mut connection = context.connect()?;
                match connection.own_account()? {
                    AccountId::Operators => {
                        Err(Failure::usage("operators have no account")
                            .hint("Use: zg invite operator"))
                    }
                    own => user::add(&mut connection, output, own, Duration::from_millis(valid)),
                }
            }
            Self::List => list(&mut context.connect()?, output),
            Self::Revoke { key, joined } => {
                revoke(&mut context.connect()?, output, "key", key, joined)
            }
            Self::Recover { dir } => super::restore::recover_operator(context, dir),
        }
    }
}

/// Revokes a key or a token, and reports what joined through it.
pub fn revoke(
    connection: &mut Connection,
    output: &Output,
    what: &str,
    key: ClientKey,
    joined: bool,
) -> CommandResult {
    // Ask first: the key may be the caller's own.
    let (accounts, nodes) = (connection.accounts()?, connection.nodes()?);
    let changed = connection.revoke_key(key, joined)?;
    let mut others = Vec::new();
    for account in &accounts {
        for other in account
            .keys
            .iter()
            .filter(|it| it.kind == KeyKind::Connection && it.origins.contains(&key))
        {
            let node = nodes
                .iter()
                .find(|node| node.public_key == other.key)
                .map(|node| node.name.clone());
            others.push((
                account.account,
                other,
                node,
                joined && other.role != Role::Master,
            ));
        }
    }
    let to_json = |(account, other, node, is_revoked): &(
        AccountId,
        &KeyRecord,
        Option<String>,
        bool,
    )| {
        let account = account.name();
        let (key, role) = (wire::z85(&other.key.0), other.role.word());
        json!({ "key": key, "account": account, "role": role, "node": node, "revoked": is_revoked })
    };
    let fields =
        json!({ "revoked": changed, "joined": others.iter().map(to_json).collect::<Vec<_>>() });
    output.object(fields, || {
        let mut text = format!("the {what} is revoked\n");
        if others.is_empty() {
            return text;
        }
        let row =
            |(account, other, node, is_revoked): &(AccountId, &KeyRecord, Option<String>, bool)| {
                let node = printable(node.as_deref().unwrap_or_default().as_bytes());
                let state = if *is_revoked { "revoked" } else { "valid" }.to_owned();
                vec![
                    wire::z85(&other.key.0),
                    owner_name(*account),
                    other.role.to_string(),
                    node,
                    state,
                ]
            };
        text += "these joined through it:\n";
        text += &output.table(
            &["KEY", "ACCOUNT", "ROLE", "NODE", "STATE"],
            &others.iter().map(row).collect::<Vec<_>>(),
        );
        if others
            .iter()
            .any(|(_, other, _, is_revoked)| !is_revoked && other.role != Role::Master)
        {
            text += match what {
                "key" => "To revoke them too, repeat the command with --joined\n",
                _ => "To revoke one: zg key revoke --joined KEY\n",
            };
        }
        if others
            .iter()
            .any(|(_, other, ..)| other.role == Role::Master)
        {
            text += "To remove a master: zg node remove-master NAME\n";
        }
        text
    });
    Ok(0)
}

fn list(connection: &mut Connection, output: &Output) -> CommandResult {
    let mut keys = Vec::new();
    for account in connection.accounts()? {
        let of_account = account
            .keys
            .into_iter()
            .filter(|key| key.kind == KeyKind::Connection);
        keys.extend(of_account.map(|key| (account.account, key)));
    }
    let to_json = |(account, key): &(AccountId, KeyRecord)| -> Value {
        json!({
            "key": wire::z85(&key.key.0),
            "account": account.name(),
            "role": key.role.word(),
            "created_at": client::shape::time(key.added_at),
        })
    };
    output.value("keys", keys.iter().map(to_json).collect(), || {
        let row = |(account, key): &(AccountId, KeyRecord)| {
            vec![
                wire::z85(&key.key.0),
                owner_name(*account),
                key.role.to_string(),
                local_time(key.added_at),
            ]
        };
        output.table(
            &["KEY", "ACCOUNT", "ROLE", "CREATED"],
            &keys.iter().map(row).collect::<Vec<_>>(),
        )
    });
    Ok(0)
}
