//! `zg user list`.

use clap::Args;
use client::json;
use serde_json::{Value, json};
use terminal::context::{CommandResult, Context};
use wire::KeyKind;
use wire::record::AccountRecord;

use crate::ui::accounts::uses_json;
use crate::ui::ids;

/// List the accounts
#[derive(Args)]
pub struct ListCommand;

impl ListCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let connection = &mut context.connect()?;
        let output = &context.output;

        let accounts = connection.accounts()?;
        output.value("users", accounts.iter().map(to_json).collect(), || {
            if output.is_quiet() {
                return ids::lines(accounts.iter().filter_map(|record| record.account.name()));
            }

            let row = |account: &AccountRecord| {
                let value = to_json(account);
                let keys = value["keys"].as_array().map_or(0, Vec::len);
                vec![
                    account.account.to_string(),
                    if account.is_operator() { "yes" } else { "" }.into(),
                    unix_user_text(account),
                    keys.to_string(),
                    value["tokens"].to_string(),
                    value["open_invitations"].to_string(),
                    account.created_at.and_then(json::time).unwrap_or_default(),
                    value["ledger_id"].as_str().unwrap_or_default().to_owned(),
                ]
            };
            output.table(
                &[
                    "NAME",
                    "OPERATOR",
                    "UNIX USER",
                    ">KEYS",
                    ">TOKENS",
                    ">INVITATIONS",
                    "CREATED",
                    "LEDGER ID",
                ],
                &accounts.iter().map(row).collect::<Vec<_>>(),
            )
        });
        Ok(0)
    }
}

fn unix_user_text(account: &AccountRecord) -> String {
    let id = account.user_id;
    match &account.user_name {
        Some(name) if account.is_user_for_host_options => format!("{name}:{id} for host options"),
        Some(name) => format!("{name}:{id}"),
        None => id.to_string(),
    }
}

fn to_json(account: &AccountRecord) -> Value {
    let of_kind = |kind| account.keys.iter().filter(move |key| key.kind == kind);
    json!({
        "name": account.account.name(),
        "ledger_id": account.account.name().map(|_| ledger::Name::of(account.account).to_string()),
        "created_at": account.created_at.and_then(json::time),
        "is_operator": account.is_operator(),
        "unix_user": account.user_name,
        "unix_id": account.user_id,
        "is_unix_user_for_host_options": account.is_user_for_host_options,
        "keys": of_kind(KeyKind::Connection).map(|key| wire::z85(&key.key.0)).collect::<Vec<_>>(),
        "tokens": of_kind(KeyKind::Token).count(),
        "open_invitations": of_kind(KeyKind::Invitation).count(),
        "quotas": uses_json(&account.uses),
    })
}
