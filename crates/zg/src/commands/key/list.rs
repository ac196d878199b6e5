//! `zg key list`.

use clap::Args;
use serde_json::{Value, json};
use terminal::context::{CommandResult, Context};
use terminal::output::local_time;
use wire::record::KeyRecord;
use wire::{AccountId, KeyKind};

use crate::ui::ids;

/// List your keys; operators see the keys of all accounts
#[derive(Args)]
pub struct ListCommand;

impl ListCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let connection = &mut context.connect()?;
        let output = &context.output;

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
                "created_at": client::json::time(key.added_at),
            })
        };
        output.value("keys", keys.iter().map(to_json).collect(), || {
            let row = |(account, key): &(AccountId, KeyRecord)| {
                vec![
                    wire::z85(&key.key.0),
                    account.to_string(),
                    key.role.to_string(),
                    local_time(key.added_at),
                ]
            };
            ids::or_table(
                output,
                &["KEY", "ACCOUNT", "ROLE", "CREATED"],
                &keys.iter().map(row).collect::<Vec<_>>(),
            )
        });
        Ok(0)
    }
}
