//! Signs commands for tasks with the gateway's own account. A personal gateway has no account, and
//! signs with its user's account instead.

use client::admin::usage::name_in_ledger;
use client::cluster::key::{self, Secret};
use client::{Cluster, Connection};
use ledger::{GATEWAY_ACCOUNT, Kind, Name, action};
use parking_lot::Mutex;
use serde_json::Value;
use wire::{ErrorCode, Role};

use crate::problem::Problem;

/// Held while a command is sent, so that the commands of this gateway do not overtake each other.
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

    /// Executes an action on the ledger and returns its result.
    pub fn execute(
        &self,
        connection: &mut Connection,
        kind: Kind,
        arguments: &Value,
    ) -> Result<Value, Problem> {
        let body = action::encode(kind, arguments.as_object().expect("an object"))?;
        let _sending = SENDING.lock();
        let reply = connection
            .sign(self.account, &self.secret, kind, &body)
            .map_err(Problem::of_change)?;
        Ok(action::result(kind, &reply.outcome?)?)
    }
}
