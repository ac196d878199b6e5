//! Signs commands for tasks with the gateway's own account.

use std::sync::Mutex;

use client::key::{self, Secret};
use client::{Cluster, Connection};
use ledger::{GATEWAY_ACCOUNT, Kind, Name, action};
use serde_json::Value;
use wire::ErrorCode;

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
        let account: Name = GATEWAY_ACCOUNT.parse()?;
        let secret = key::load(&connection.cluster().dir, account).map_err(|error| {
            tracing::error!("cannot load the key of the gateway's account: {error}");
            Problem::new(
                ErrorCode::TasksUnavailable,
                "tasks are unavailable: this gateway has no account",
            )
        })?;
        Ok(Self { account, secret })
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
            let last = connection
                .view(&format!("accounts/{GATEWAY_ACCOUNT}"))?
                .body["last_nonce"]
                .clone();
            let last: u64 = last.to_string().trim_matches('"').parse().unwrap_or(0);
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
