//! `zg token show`.

use std::io::{self, Write};
use std::path::Path;

use clap::Args;
use client::Connection;
use client::report::Failure;
use serde_json::json;
use terminal::context::{CommandResult, Context};
use wire::record::KeyRecord;
use wire::{Duration, ErrorCode, Scope, WallTime};

/// The file of the cluster directory with the token of `zg token show`.
const KEPT_FILE: &str = "keys/programs.token";
const KEPT_LIFETIME: Duration = Duration::from_secs(90 * 86_400);
/// A program may run this long with that token.
const KEPT_LIFETIME_MIN: Duration = Duration::from_secs(30 * 86_400);
/// Time that a gateway which has just started takes to record its address.
const GATEWAY_TIMEOUT: Duration = Duration::from_secs(2);

/// Print the address of the gateway and a token, for your programs on this machine
///
/// The token is kept in the cluster directory, and replaced a month before it expires. To set both
/// variables: export $(zg token show)
#[derive(Args)]
pub struct ShowCommand;

impl ShowCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let connection = &mut context.connect()?;

        let urls = gateways(connection)?;
        let path = connection.cluster().dir.join(KEPT_FILE);
        let kept = std::fs::read_to_string(&path)
            .unwrap_or_default()
            .trim()
            .to_owned();
        let key =
            client::key::parse(&kept).map(|secret| node::Certificate::from_secret(secret).public);

        let account = connection.own_account()?;
        let soon = WallTime(connection.clock().wall().0 + KEPT_LIFETIME_MIN.as_micros() as u64);
        let is_kept = |record: &KeyRecord| {
            Some(record.key) == key && record.ends_at.is_none_or(|end| end > soon)
        };
        let token = if connection
            .accounts()?
            .iter()
            .flat_map(|account| &account.keys)
            .any(is_kept)
        {
            kept
        } else {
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
        };

        context
            .output
            .object(json!({ "urls": urls, "token": token }), || {
                format!("ZG_URL={}\nZG_TOKEN={token}\n", urls[0])
            });
        Ok(0)
    }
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
