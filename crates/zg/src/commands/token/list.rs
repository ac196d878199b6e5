//! `zg token list`.

use clap::Args;
use client::escape::printable;
use client::json;
use serde_json::{Value, json};
use terminal::context::{CommandResult, Context};
use terminal::output::local_time;
use wire::record::{AccountRecord, KeyRecord};
use wire::{AccountId, KeyKind};

use crate::ui::ids;

/// List your access tokens; operators see the tokens of all accounts
#[derive(Args)]
pub struct ListCommand;

impl ListCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let connection = &mut context.connect()?;

        let accounts = connection.accounts()?;
        let now = connection.clock().wall();
        let of = |account: &AccountRecord| {
            let is_valid = |key: &&KeyRecord| key.ends_at.is_none_or(|end| end > now);
            let tokens = account
                .keys
                .iter()
                .filter(|key| key.kind == KeyKind::Token)
                .filter(is_valid);
            tokens
                .map(|token| (account.account, token.clone()))
                .collect::<Vec<_>>()
        };
        let tokens: Vec<(AccountId, KeyRecord)> = accounts.iter().flat_map(of).collect();

        let to_json = |(account, token): &(AccountId, KeyRecord)| -> Value {
            json!({
                "key": wire::z85(&token.key.0),
                "account": account.name(),
                "scope": token.scope.word(),
                "created_at": json::time(token.added_at),
                "expires_at": token.ends_at.and_then(json::time),
                "note": token.note,
            })
        };
        context
            .output
            .value("tokens", tokens.iter().map(to_json).collect(), || {
                let row = |(account, token): &(AccountId, KeyRecord)| {
                    let expires = token.ends_at.map_or_else(|| "never".into(), local_time);
                    let note = printable(token.note.as_bytes());
                    vec![
                        wire::z85(&token.key.0),
                        account.to_string(),
                        token.scope.to_string(),
                        expires,
                        note,
                    ]
                };
                let rows: Vec<_> = tokens.iter().map(row).collect();
                ids::or_table(
                    &context.output,
                    &["KEY", "ACCOUNT", "SCOPE", "EXPIRES", "NOTE"],
                    &rows,
                )
            });
        Ok(0)
    }
}
