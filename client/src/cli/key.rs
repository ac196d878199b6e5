//! `zg key`: manage the keys with which a user's machines connect.

use clap::Subcommand;
use client::Connection;
use client::quantity::parse_duration_ms;
use ledger::Name;
use serde_json::{Value, json};
use wire::{ClientKey, Duration, KeyKind};

use super::context::{CommandResult, Context};
use super::failure::Failure;
use super::output::{Output, local_time};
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
    Revoke {
        /// Key, as shown by `zg key list`
        #[arg(allow_hyphen_values = true, value_parser = parse_key)]
        key: ClientKey,
    },
}

impl KeyCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let (mut connection, output) = (context.connect()?, &context.output);
        match self {
            Self::Add { valid } => match connection.own_account()? {
                Some(own) => user::add(&mut connection, output, Name(own.account), Duration::from_millis(valid)),
                None => Err(Failure::usage("operators have no account").hint("Use: zg invite operator")),
            },
            Self::List => list(&mut connection, output),
            Self::Revoke { key } => {
                let changed = connection.revoke_key(key)?;
                output.value("revoked", changed.into(), || "the key is revoked\n".into());
                Ok(0)
            }
        }
    }
}

fn list(connection: &mut Connection, output: &Output) -> CommandResult {
    let mut keys = Vec::new();
    for account in connection.accounts()? {
        let of_account = account.keys.into_iter().filter(|key| key.kind == KeyKind::Connection);
        keys.extend(of_account.map(|key| (account.account, key)));
    }
    let to_json = |(account, key): &(u64, wire::record::KeyRecord)| -> Value {
        json!({
            "key": wire::z85(&key.key.0),
            "account": (*account != 0).then(|| Name(*account).to_string()),
            "role": key.role.word(),
            "created_at": client::shape::time(key.added_at),
        })
    };
    output.value("keys", keys.iter().map(to_json).collect(), || {
        let row = |(account, key): &(u64, wire::record::KeyRecord)| {
            vec![wire::z85(&key.key.0), owner_name(*account), key.role.to_string(), local_time(key.added_at)]
        };
        output.table(&["KEY", "ACCOUNT", "ROLE", "CREATED"], &keys.iter().map(row).collect::<Vec<_>>())
    });
    Ok(0)
}
