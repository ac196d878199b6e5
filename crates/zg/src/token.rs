//! `zg token`: access tokens for the REST API and the web page.

use clap::Subcommand;
use client::quantity::parse_duration_ms;
use client::{Connection, shape};
use serde_json::{Value, json};
use std::io;
use std::io::Write;
use std::path::Path;

use wire::record::{AccountRecord, KeyRecord};
use wire::{AccountId, ClientKey, Duration, ErrorCode, KeyKind, Scope, WallTime};

use super::context::{CommandResult, Context};
use super::failure::Failure;
use super::output::local_time;
use super::user::{owner_name, parse_key};

/// The file of the cluster directory with the token of `zg token show`.
const KEPT_FILE: &str = "keys/programs.token";
const KEPT_LIFETIME: Duration = Duration::from_secs(90 * 86_400);
/// A program may run this long with that token.
const KEPT_LIFETIME_MIN: Duration = Duration::from_secs(30 * 86_400);
/// Time that a gateway which has just started takes to record its address.
const GATEWAY_TIMEOUT: Duration = Duration::from_secs(2);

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
    /// Print the address of the gateway and a token, for your programs on this machine
    ///
    /// The token is kept in the cluster directory, and replaced a month before it expires. To set both variables:
    /// export $(zg token show)
    Show,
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
    let valid = (text != "never")
        .then(|| parse_duration_ms(text))
        .transpose();
    valid
        .map(|valid| Lifetime(valid.map(Duration::from_millis)))
        .map_err(|error| error.to_string())
}

fn parse_scope(text: &str) -> Result<Scope, String> {
    Scope::from_word(text).ok_or_else(|| "expected read, write or admin".into())
}

impl TokenCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let mut connection = context.connect()?;
        match self {
            Self::New {
                scope,
                valid,
                note,
                account,
            } => {
                let account = match account {
                    Some(account) => account,
                    None => connection.own_account()?,
                };
                let token = connection.create_token(account, scope, valid.0, &note)?;
                context
                    .output
                    .value("token", (&*token).into(), || format!("{token}\n"));
            }
            Self::Show => show(&mut connection, context)?,
            Self::List => list(&mut connection, context)?,
            Self::Revoke { key } => {
                return super::key::revoke(&mut connection, &context.output, "token", key, false);
            }
        }
        Ok(0)
    }
}

fn show(connection: &mut Connection, context: &Context) -> Result<(), Failure> {
    let urls = gateways(connection)?;
    let path = connection.cluster().dir.join(KEPT_FILE);
    let kept = std::fs::read_to_string(&path)
        .unwrap_or_default()
        .trim()
        .to_owned();
    let key = client::key::parse(&kept).map(|secret| node::Certificate::from_secret(secret).public);
    let account = connection.own_account()?;
    let soon = WallTime(connection.clock().wall().0 + KEPT_LIFETIME_MIN.as_micros() as u64);
    let is_kept =
        |record: &KeyRecord| Some(record.key) == key && record.ends_at.is_none_or(|end| end > soon);
    let token = match connection
        .accounts()?
        .iter()
        .flat_map(|account| &account.keys)
        .any(is_kept)
    {
        true => kept,
        false => {
            let token = connection.create_token(
                account,
                Scope::Write,
                Some(KEPT_LIFETIME),
                "zg token show",
            )?;
            if let Err(error) = keep(&path, &token) {
                context.output.note(&format!(
                    "zg: cannot keep the token in {}: {error}",
                    path.display()
                ));
            }
            token
        }
    };
    context
        .output
        .object(json!({ "urls": urls, "token": token }), || {
            format!("ZG_URL={}\nZG_TOKEN={token}\n", urls[0])
        });
    Ok(())
}

/// Replaces the file at once, because other processes may read it.
fn keep(path: &Path, token: &str) -> io::Result<()> {
    let mut file =
        tempfile::NamedTempFile::new_in(path.parent().expect("it is in the cluster directory"))?;
    file.write_all(token.as_bytes())?;
    Ok(file.persist(path).map(drop)?)
}

/// The addresses of the gateways that this machine can reach. There is at least one.
fn gateways(connection: &mut Connection) -> Result<Vec<String>, Failure> {
    let is_local = |address: &str| {
        ["://127.", "://localhost", "://[::1]"]
            .iter()
            .any(|host| address.contains(host))
    };
    // On another machine, any user could listen at such an address, and would get the token.
    let is_beside = connection
        .cluster()
        .masters
        .iter()
        .any(|master| is_local(&master.endpoint));
    let deadline = connection.clock().now() + GATEWAY_TIMEOUT;
    loop {
        let (reachable, others): (Vec<String>, Vec<String>) = connection
            .status()?
            .gateways
            .into_iter()
            .partition(|url| is_beside || !is_local(url));
        if !reachable.is_empty() {
            return Ok(reachable);
        }
        if let Some(url) = others.first() {
            let message = format!("the gateway at {url} listens only on its own machine");
            return Err(Failure::new(ErrorCode::NotFound, message)
                .hint("If you can reach it, set ZG_URL and ZG_TOKEN"));
        }
        if connection.clock().now() >= deadline {
            let hint = "Ask an operator to start one, or set ZG_URL and ZG_TOKEN";
            return Err(
                Failure::new(ErrorCode::NotFound, "this cluster knows no gateway").hint(hint),
            );
        }
        std::thread::sleep(std::time::Duration::from_millis(100));
    }
}

fn list(connection: &mut Connection, context: &Context) -> Result<(), Failure> {
    let (accounts, now) = (connection.accounts()?, connection.clock().wall());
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
            "created_at": shape::time(token.added_at),
            "expires_at": token.ends_at.and_then(shape::time),
            "note": token.note,
        })
    };
    context
        .output
        .value("tokens", tokens.iter().map(to_json).collect(), || {
            let row = |(account, token): &(AccountId, KeyRecord)| {
                let expires = token.ends_at.map_or_else(|| "never".into(), local_time);
                let note = super::output::printable(token.note.as_bytes());
                vec![
                    wire::z85(&token.key.0),
                    owner_name(*account),
                    token.scope.to_string(),
                    expires,
                    note,
                ]
            };
            let rows: Vec<_> = tokens.iter().map(row).collect();
            context
                .output
                .table(&["KEY", "ACCOUNT", "SCOPE", "EXPIRES", "NOTE"], &rows)
        });
    Ok(())
}
