//! `zg key remove`.

use clap::Args;
use client::Connection;
use client::escape::printable;
use client::report::Failure;
use serde_json::{Value, json};
use terminal::context::{CommandResult, Context};
use terminal::output::Output;
use wire::record::KeyRecord;
use wire::{AccountId, ClientKey, KeyKind, Role};

/// Revoke a key, for example the key of a lost computer
///
/// Tokens and invitations that were created with the key are revoked too. The nodes and keys that
/// joined through those invitations are listed.
#[derive(Args)]
pub struct RemoveCommand {
    /// Key, as shown by `zg key list`
    #[arg(allow_hyphen_values = true, value_parser = parse_key)]
    key: ClientKey,
    /// Also revoke the nodes and keys that joined through this key, except masters
    #[arg(long)]
    joined: bool,
}

impl RemoveCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let connection = &mut context.connect()?;
        let output = &context.output;

        revoke(connection, output, "key", self.key, self.joined)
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
    // Query the accounts before revoking, because the key may be the caller's own.
    let accounts = connection.accounts()?;
    let nodes = connection.nodes()?;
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
                .map(wire::record::NodeRecord::full_name);
            others.push(JoinedKey {
                account: account.account,
                record: other,
                node,
                is_revoked: joined && other.role != Role::Master,
            });
        }
    }

    let joined: Vec<Value> = others.iter().map(JoinedKey::json).collect();
    output.object(json!({ "revoked": changed, "joined": joined }), || {
        text(output, what, &others)
    });
    Ok(0)
}

/// A key that has joined through the revoked key.
struct JoinedKey<'a> {
    account: AccountId,
    record: &'a KeyRecord,
    /// The name of the node that has the key.
    node: Option<String>,
    is_revoked: bool,
}

impl JoinedKey<'_> {
    fn is_of_master(&self) -> bool {
        self.record.role == Role::Master
    }

    fn json(&self) -> Value {
        json!({
            "key": wire::z85(&self.record.key.0),
            "account": self.account.name(),
            "role": self.record.role.word(),
            "node": self.node,
            "revoked": self.is_revoked,
        })
    }

    fn row(&self) -> Vec<String> {
        vec![
            wire::z85(&self.record.key.0),
            self.account.to_string(),
            self.record.role.to_string(),
            printable(self.node.as_deref().unwrap_or_default().as_bytes()),
            if self.is_revoked { "revoked" } else { "valid" }.to_owned(),
        ]
    }
}

fn text(output: &Output, what: &str, others: &[JoinedKey<'_>]) -> String {
    let mut text = format!("the {what} is revoked\n");
    if others.is_empty() {
        return text;
    }

    text += "these keys joined through it:\n";
    text += &output.table(
        &["KEY", "ACCOUNT", "ROLE", "NODE", "STATE"],
        &others.iter().map(JoinedKey::row).collect::<Vec<_>>(),
    );
    if others
        .iter()
        .any(|key| !key.is_revoked && !key.is_of_master())
    {
        text += match what {
            "key" => "To revoke them too, repeat the command with --joined\n",
            _ => "To revoke one: zg key remove --joined KEY\n",
        };
    }
    if others.iter().any(JoinedKey::is_of_master) {
        text += "To remove a master: zg node remove-master NAME\n";
    }
    text
}

pub fn parse_key(text: &str) -> Result<ClientKey, Failure> {
    wire::parse_z85(text)
        .map(ClientKey)
        .ok_or_else(|| Failure::usage("expected a key of 40 characters"))
}
