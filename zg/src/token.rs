//! `zg token`: access tokens for the REST API and the web page.

use clap::Subcommand;
use client::quantity::parse_duration_ms;
use client::{Connection, shape};
use serde_json::{Value, json};
use wire::record::{AccountRecord, KeyRecord};
use wire::{AccountId, ClientKey, Duration, KeyKind, Scope};

use super::context::{CommandResult, Context};
use super::output::local_time;
use super::user::{owner_name, parse_key};

#[derive(Subcommand)]
pub enum TokenCommand {
    /// Create an access token; it is shown only once
    ///
    /// Programs send it to the REST API, and people sign in with it on the web page. Keep it secret: anyone who has it
    /// can act as you.
    New {
        /// Permissions: read (list and download), write (also submit and change your jobs) or admin (operator rights)
        #[arg(value_parser = parse_scope, default_value = "write")]
        scope: Scope,
        /// Time until the token expires, or: never
        #[arg(long = "for", value_name = "TIME", value_parser = parse_lifetime, default_value = "90d")]
        valid: Lifetime,
        /// Purpose of the token; shown in `zg token list`
        #[arg(long, value_name = "TEXT", default_value = "")]
        note: String,
        /// Account that the token acts for; only operators can choose an account other than their own
        #[arg(long = "as", value_name = "ACCOUNT")]
        account: Option<AccountId>,
    },
    /// List your access tokens; operators see those of all accounts
    List,
    /// Revoke an access token
    Revoke {
        /// Key of the token, as shown by `zg token list`
        #[arg(allow_hyphen_values = true, value_parser = parse_key)]
        key: ClientKey,
    },
}

/// `None` = for ever.
#[derive(Clone)]
pub struct Lifetime(Option<Duration>);

fn parse_lifetime(text: &str) -> Result<Lifetime, String> {
    let valid = (text != "never").then(|| parse_duration_ms(text)).transpose();
    valid.map(|valid| Lifetime(valid.map(Duration::from_millis))).map_err(|error| error.to_string())
}

fn parse_scope(text: &str) -> Result<Scope, String> {
    Scope::from_word(text).ok_or_else(|| "expected read, write or admin".into())
}

impl TokenCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let mut connection = context.connect()?;
        match self {
            Self::New { scope, valid, note, account } => {
                let account = match account {
                    Some(account) => account,
                    None => connection.own_account()?,
                };
                let token = connection.create_token(account, scope, valid.0, &note)?;
                context.output.value("token", (&*token).into(), || format!("{token}\n"));
            }
            Self::List => list(&mut connection, context)?,
            Self::Revoke { key } => return super::key::revoke(&mut connection, &context.output, "token", key, false),
        }
        Ok(0)
    }
}

fn list(connection: &mut Connection, context: &Context) -> Result<(), super::failure::Failure> {
    let (accounts, now) = (connection.accounts()?, connection.clock().wall());
    let of = |account: &AccountRecord| {
        let is_valid = |key: &&KeyRecord| key.ends_at.is_none_or(|end| end > now);
        let tokens = account.keys.iter().filter(|key| key.kind == KeyKind::Token).filter(is_valid);
        tokens.map(|token| (account.account, token.clone())).collect::<Vec<_>>()
    };
    let tokens: Vec<(AccountId, KeyRecord)> = accounts.iter().flat_map(of).collect();
    let to_json = |(account, token): &(AccountId, KeyRecord)| -> Value {
        json!({
            "key": wire::z85(&token.key.0),
            "account": account.name(),
            "scope": token.scope.word(),
            "created_at": shape::time(token.added_at),
            "expires_at": token.ends_at.and_then(shape::time),
            "note": token.note,
        })
    };
    context.output.value("tokens", tokens.iter().map(to_json).collect(), || {
        let row = |(account, token): &(AccountId, KeyRecord)| {
            let expires = token.ends_at.map_or_else(|| "never".into(), local_time);
            let note = super::output::printable(token.note.as_bytes());
            vec![wire::z85(&token.key.0), owner_name(*account), token.scope.to_string(), expires, note]
        };
        let rows: Vec<_> = tokens.iter().map(row).collect();
        context.output.table(&["KEY", "ACCOUNT", "SCOPE", "EXPIRES", "NOTE"], &rows)
    });
    Ok(())
}
