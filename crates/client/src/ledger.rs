//! Sends signed commands to the ledger and reads its state.

pub mod argument;
pub mod task;

use ledger::action::text::{from_uuid, hex};
use ledger::{Kind, Name, Rejection, Reply, View, action};
use serde_json::Value;
use wire::query::{LedgerAnswer, ReadJournal, ViewLedger};
use wire::{FileAddress, FixedPart, LedgerCommand, ToClient};

use crate::cluster::key::Secret;
use crate::{ClientError, Connection};

impl Connection {
    /// Sends a signed command. Sending the same bytes again is safe: the command is applied once.
    pub fn command(&mut self, command: &[u8]) -> Result<Reply, ClientError> {
        let sender = self.cluster.node;
        let build = |request| {
            LedgerCommand {
                request,
                ..LedgerCommand::DEFAULT
            }
            .frame(sender, command)
        };
        let frame = self.request(build)?;
        let ToClient::LedgerReply(fixed, reply) = ToClient::decode(&frame)? else {
            return Err(ClientError::Protocol(
                "unexpected message in answer to a ledger command".into(),
            ));
        };
        self.index = self.index.max(fixed.index);
        Reply::decode(reply)
            .ok_or_else(|| ClientError::Protocol("invalid reply of the ledger".into()))
    }

    /// Reads the ledger's view at `path`, such as `market/workers?idle=true`.
    pub fn view(&mut self, path: &str) -> Result<View, ClientError> {
        match self.ask(&ViewLedger { path: path.into() })? {
            LedgerAnswer::View { json, next } => match serde_json::from_str(&json) {
                Ok(body) => Ok(View { body, next }),
                Err(_) => Err(ClientError::Protocol("a ledger view is not JSON".into())),
            },
            LedgerAnswer::Rejected { code, message } => Err(ClientError::Ledger(Rejection {
                code: code.into(),
                message,
            })),
        }
    }

    /// Reads all rows of the list at `path`.
    pub fn view_all(&mut self, path: &str) -> Result<Vec<Value>, ClientError> {
        self.view_after(path, None)
    }

    /// Reads the rows after row `after` of the list at `path`.
    pub fn view_after(
        &mut self,
        path: &str,
        mut after: Option<String>,
    ) -> Result<Vec<Value>, ClientError> {
        let and = if path.contains('?') { '&' } else { '?' };
        let mut rows = Vec::new();
        loop {
            let behind = after
                .map(|after| format!("&after={}", escaped(&after)))
                .unwrap_or_default();
            let View { body, next } =
                self.view(&format!("{path}{and}limit={PAGE_LENGTH}{behind}"))?;
            let Value::Array(page) = body else {
                return Err(ClientError::Protocol(format!("{path} is not a list")));
            };
            rows.extend(page);
            if next.is_none() {
                return Ok(rows);
            }
            after = next;
        }
    }

    /// Reads a part of the ledger's journal, starting at byte `position`. Returns no bytes at the
    /// end of the journal.
    pub fn journal(&mut self, position: u64) -> Result<Vec<u8>, ClientError> {
        let part = self.ask(&ReadJournal { position })?;
        let Some((file, start)) = part.file else {
            return Ok(part.bytes);
        };
        let bytes = self.read_bytes(FileAddress { file, piece: None })?;
        Ok(bytes
            .get(position.saturating_sub(start) as usize..)
            .unwrap_or_default()
            .to_vec())
    }

    /// Returns the cluster's UUID, which is part of all signed data. Its bytes are in the same
    /// order as in its text form.
    pub fn ledger_uuid(&mut self) -> Result<[u8; 16], ClientError> {
        let ledger = self.view("ledger")?.body;
        let cluster = ledger["cluster"].as_str().and_then(from_uuid);
        cluster.ok_or_else(|| ClientError::Protocol("the ledger's view has no cluster UUID".into()))
    }

    /// Returns the ledger's record of a key, or `None` if the key cannot sign for the account.
    pub fn signing_key(
        &mut self,
        account: Name,
        secret: &Secret,
    ) -> Result<Option<Value>, ClientError> {
        let info = match self.view(&format!("accounts/{account}")) {
            Err(ClientError::Ledger(_)) => return Ok(None),
            view => view?.body,
        };

        let pubkey = hex(&action::public_key(secret));
        let mut keys = info["keys"].as_array().into_iter().flatten();
        Ok(keys.find(|key| key["pubkey"] == pubkey.as_str()).cloned())
    }

    /// Signs a command for an account and sends it. If another command of the key overtakes it, it
    /// is signed again with a higher nonce. It is applied at most once.
    pub fn sign(
        &mut self,
        account: Name,
        secret: &Secret,
        kind: Kind,
        body: &[u8],
    ) -> Result<Reply, ClientError> {
        let cluster = self.ledger_uuid()?;
        let deadline = self.clock.now() + self.timeout;
        loop {
            let nonce = self.next_nonce(account, secret)?;
            let sent_before = self.transmissions;
            let reply = self.command(&action::sign(cluster, account, nonce, kind, body, secret))?;

            // The ledger keeps only its most recent replies, so the refusal of a resent command
            // does not prove that the first transmission had no effect.
            let was_resent = self.transmissions > sent_before + 1;
            let is_overtaken = matches!(&reply.outcome, Err(why) if why.code == "nonce_replayed");
            if !is_overtaken || was_resent || self.clock.now() >= deadline {
                return Ok(reply);
            }
        }
    }

    /// Returns the next nonce: the current time, or a higher number if the key was last used with a
    /// clock that is ahead.
    fn next_nonce(&mut self, account: Name, secret: &Secret) -> Result<u64, ClientError> {
        let key = self.signing_key(account, secret)?.unwrap_or_default();
        // Large numbers are encoded as strings in JSON.
        let last = key["last_nonce"].to_string();
        let last: u64 = last.trim_matches('"').parse().unwrap_or(0);

        let now = self.clock.wall().0;
        if last < now {
            return Ok(now);
        }
        // Two equal commands with the same nonce would count as one, so the step is random.
        Ok(last.saturating_add(1 + self.next_jitter() % NONCE_STEP_MAX))
    }
}

/// Maximum increment of the nonce while the last nonce is ahead of the clock.
const NONCE_STEP_MAX: u64 = 1_000_000;
/// Maximum number of rows to fetch in one request.
const PAGE_LENGTH: usize = 1000;

/// Percent-encodes text for a path or query.
pub fn escaped(text: &str) -> String {
    let part = |byte: u8| match byte {
        b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'-' | b'.' | b'_' | b'~' => {
            char::from(byte).to_string()
        }
        _ => format!("%{byte:02X}"),
    };
    text.bytes().map(part).collect()
}
