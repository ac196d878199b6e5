//! Signs commands for tasks with the gateway's own account. A personal gateway has none, and signs
//! with that of its person.

use std::sync::Mutex;

use client::key::{self, Secret};
use client::usage::name_in_ledger;
use client::{Cluster, Connection};
use ledger::action::text::hex;
use ledger::{GATEWAY_ACCOUNT, Kind, Name, action};
use serde_json::Value;
use wire::{ErrorCode, Role};

use crate::problem::Problem;

/// Maximum attempts to sign a command. All gateways share one account, so a command must be signed
/// again if another gateway has used its nonce first.
const TRIES_MAX: usize = 20;

/// Held while a command is sent: nonces have to arrive in order.
static SENDING: Mutex<()> = Mutex::new(());

/// Returns a secret that all gateways of the cluster share: the key of the gateway account. If
/// there is no such key, falls back to the secret key of this gateway's certificate.
pub fn secret(cluster: &Cluster) -> Secret {
    let shared = GATEWAY_ACCOUNT
        .parse()
        .ok()
        .and_then(|account| key::load(&cluster.dir, account).ok());
    shared
        .or(cluster.certificate.secret)
        .expect("a loaded cluster has a secret key")
}

pub struct Signer {
    account: Name,
    secret: Secret,
}

impl Signer {
    pub fn of(connection: &mut Connection) -> Result<Self, Problem> {
        let dir = connection.cluster().dir.clone();
        let account: Name = match connection.cluster().certificate.role() {
            Some(Role::Client) if !key::path_of(&dir, GATEWAY_ACCOUNT.parse()?).exists() => {
                name_in_ledger(connection.own_account()?)
            }
            Some(_) | None => GATEWAY_ACCOUNT.parse()?,
        };

        let secret = key::load(&dir, account).map_err(|error| {
            tracing::error!("cannot load the key of the account {account}: {error}");
            Problem::new(
                ErrorCode::TasksUnavailable,
                "tasks are unavailable: this gateway has no account",
            )
        })?;
        Ok(Self { account, secret })
    }

    /// The nonce of the last command that was signed with this key.
    fn last_nonce(&self, connection: &mut Connection) -> Result<u64, Problem> {
        let info = connection.view(&format!("accounts/{}", self.account))?.body;
        let own = hex(&action::public_key(&self.secret));
        let mut keys = info["keys"].as_array().into_iter().flatten();
        let key = keys
            .find(|key| key["pubkey"] == own.as_str())
            .unwrap_or(&info);
        Ok(key["last_nonce"]
            .to_string()
            .trim_matches('"')
            .parse()
            .unwrap_or(0))
    }

    /// Executes an action on the ledger and returns its result.
    pub fn execute(
        &self,
        connection: &mut Connection,
        kind: Kind,
        arguments: &Value,
    ) -> Result<Value, Problem> {
        let body = action::encode(kind, arguments.as_object().expect("an object"))?;
        let _sending = SENDING
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner);
        for _ in 0..TRIES_MAX {
            let last = self.last_nonce(connection)?;
            let reply = connection
                .sign(self.account, &self.secret, kind, &body, last)
                .map_err(Problem::of_change)?;
            match reply.outcome {
                Err(rejection) if rejection.code == "nonce_replayed" => {}
                outcome => return Ok(action::result(kind, &outcome?)?),
            }
        }
        Err(Problem::busy(
            "too many concurrent commands for the gateway's account",
        ))
    }
}
