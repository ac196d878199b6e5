//! Encrypts secrets for the log, and decrypts them for the workers and gateways that need them.
//!
//! One key encrypts all secrets. The first leader that needs this key derives it from its own
//! secret key. The log stores the key encrypted for each master, so no file or setting is needed. A
//! core draws no random numbers: each nonce is a keyed hash of the plaintext.

use content::{SealedRange, hash_bytes};
use crypto_box::aead::Aead;
use crypto_box::{Nonce, PublicKey, SalsaBox, SecretKey};
use wire::query::{GetJobSecrets, GetRegistryLogin};
use wire::secret::{
    AssignmentProof, NewSecret, REGISTRY_PREFIX, RegistryLogin, SecretValue, SecretValues,
    SecretsAnswer,
};
use wire::{AccountId, ClientKey, ErrorCode, Hash, Kind, NodeId};

use super::Core;
use super::backlog::RequestKey;
use super::entry::{EncryptedSecret, KeyShare, KeyShares};
use super::event::ErrorReply;
use super::state::{AcceptedJob, Caller};

const NONCE_SIZE: usize = 24;

/// An X25519 key.
#[derive(Clone, Copy)]
struct BoxKey([u8; 32]);

impl BoxKey {
    /// A hash of `bytes` that only the holder of this key can compute. `purpose` provides domain
    /// separation.
    fn derive(self, purpose: &str, bytes: &[u8]) -> Hash {
        hash_bytes(&[&self.0, purpose.as_bytes(), &[0], bytes].concat())
    }

    fn public(self) -> ClientKey {
        ClientKey(SecretKey::from(self.0).public_key().to_bytes())
    }

    fn with(self, other: ClientKey) -> SalsaBox {
        SalsaBox::new(&PublicKey::from(other.0), &SecretKey::from(self.0))
    }

    /// Encrypts `plain` for `receiver`, and returns the nonce followed by the ciphertext.
    fn encrypt(self, receiver: ClientKey, plain: &[u8]) -> Vec<u8> {
        let nonce = &self.derive("nonce", &[&receiver.0, plain].concat()).0[..NONCE_SIZE];
        let ciphertext = self
            .with(receiver)
            .encrypt(Nonce::from_slice(nonce), plain)
            .expect("it fits into memory");
        [nonce, &ciphertext].concat()
    }

    fn decrypt(self, sender: ClientKey, bytes: &[u8]) -> Option<Vec<u8>> {
        let (nonce, ciphertext) = bytes.split_at_checked(NONCE_SIZE)?;
        self.with(sender)
            .decrypt(Nonce::from_slice(nonce), ciphertext)
            .ok()
    }
}

/// Returns the label that precedes a secret's value, so that equal values have different
/// ciphertexts, and no ciphertext is valid under another name.
fn label(account: AccountId, name: &str) -> Vec<u8> {
    [&account.padded(), name.as_bytes(), &[0]].concat()
}

impl Core {
    /// The key that encrypts secrets.
    fn secrets_key(&self) -> Result<BoxKey, ErrorReply> {
        let own = BoxKey(self.config.secret_key);
        if self.state.secrets.key_hash.is_none() {
            return Ok(BoxKey(
                own.derive("secrets", &self.state.group.to_le_bytes()).0,
            ));
        }

        let share = self.state.secrets.shares.get(&self.config.node);
        let key = share.and_then(|share| {
            own.decrypt(share.sender, &share.ciphertext)?
                .try_into()
                .ok()
        });
        key.map(BoxKey).ok_or_else(|| {
            let detail = format!(
                "{} lacks the encryption key for secrets: restart it, so that another master leads",
                self.config.name
            );
            ErrorReply::new(ErrorCode::NotAllowed, detail)
        })
    }

    /// The masters that have no share for their present public key.
    fn without_share(&self) -> impl Iterator<Item = (NodeId, ClientKey)> {
        let others = self
            .state
            .members
            .keys()
            .filter(|node| **node != self.config.node);
        let others =
            others.filter_map(|node| Some((*node, self.state.nodes.get(node)?.public_key)));
        let masters = others.chain([(self.config.node, self.config.public_key)]);
        masters.filter(|(node, key)| {
            self.state
                .secrets
                .shares
                .get(node)
                .is_none_or(|share| share.receiver != *key)
        })
    }

    fn missing_shares(&self, key: BoxKey) -> KeyShares {
        let own = BoxKey(self.config.secret_key);
        let share = |receiver| KeyShare {
            sender: own.public(),
            receiver,
            ciphertext: own.encrypt(receiver, &key.0),
        };
        let shares = self
            .without_share()
            .map(|(node, receiver)| (node, share(receiver)))
            .collect();
        KeyShares {
            key_hash: key.derive("hash", b""),
            shares,
        }
    }

    /// Shares the key that encrypts secrets with the masters that have joined since it was created.
    pub(super) fn consider_key_shares(&mut self) {
        let is_needed =
            self.state.secrets.key_hash.is_some() && self.without_share().next().is_some();
        if is_needed
            && self.is_ready()
            && !self.is_disk_full
            && let Ok(key) = self.secrets_key()
        {
            self.propose_own(
                RequestKey::KeyShares,
                Kind::ChangeAccess,
                self.missing_shares(key).frame(),
            );
        }
    }

    /// Encrypts a secret, and returns the request that enters the log instead of the request with
    /// the plain value.
    pub(super) fn encrypt_secret(
        &self,
        account: AccountId,
        secret: &NewSecret,
    ) -> Result<Vec<u8>, ErrorReply> {
        let NewSecret { name, value, nodes } = secret.clone();
        let key = self.secrets_key()?;
        let ciphertext = key.encrypt(key.public(), &[label(account, &name), value.0].concat());
        Ok(EncryptedSecret {
            name,
            ciphertext,
            nodes,
            key: self.missing_shares(key),
        }
        .frame())
    }

    /// Decrypts a secret. Returns `None` if the account has no such secret.
    fn decrypt_secret(
        &self,
        account: AccountId,
        name: &str,
    ) -> Result<Option<SecretValue>, ErrorReply> {
        let Some(stored) = self.state.secrets.find(account, name) else {
            return Ok(None);
        };

        let key = self.secrets_key()?;
        let plain = key.decrypt(key.public(), &stored.ciphertext);
        let value =
            plain.and_then(|plain| Some(plain.strip_prefix(&label(account, name)[..])?.to_vec()));
        let damaged = || {
            ErrorReply::new(
                ErrorCode::Malformed,
                format!("the secret {name} is damaged: set it again"),
            )
        };
        Ok(Some(SecretValue(value.ok_or_else(damaged)?)))
    }

    /// True if the current attempt of an open chunk was assigned to this worker.
    fn holds_chunk(&self, worker: NodeId, job: &AcceptedJob, proof: &AssignmentProof) -> bool {
        let AssignmentProof {
            chunk,
            attempt,
            epoch,
            range,
            mac,
        } = *proof;
        let sealed = SealedRange {
            job: job.job,
            range,
            attempt,
            epoch,
            worker,
        };
        let is_sealed =
            content::seal(content::seal_key(&self.config.receipt_key), &sealed).mac == mac;
        is_sealed
            && range.contains(chunk)
            && job.open.contains(chunk)
            && job.tries.of(chunk).attempt == attempt
    }

    pub(super) fn job_secrets(
        &self,
        by: Caller,
        worker: NodeId,
        get: &GetJobSecrets,
    ) -> Result<SecretsAnswer, ErrorReply> {
        let Some(job) = self
            .state
            .jobs
            .get(&get.job)
            .filter(|job| self.holds_chunk(worker, job, &get.proof))
        else {
            return Ok(SecretsAnswer::NotHeld);
        };

        // The customer of a reserved container has chosen its node in a signed order.
        let serves_owner = match by {
            Caller::Worker(audience) => audience.includes(job.owner),
            Caller::Operator(_) | Caller::Account(_) | Caller::Invited(_) | Caller::Revoked => {
                by.is_operator() || by.account() == job.owner
            }
        };
        let is_trusted = serves_owner || job.settings.port.is_some();
        let mut values = SecretValues::new();
        for (variable, name) in &job.settings.secrets {
            if name.starts_with(job::store::SECRET_PREFIX) && !serves_owner {
                let why = format!(
                    "this worker belongs to {}, and does not get the keys of stores",
                    by.account()
                );
                return Ok(SecretsAnswer::Refused { why });
            }

            let is_named = self
                .state
                .secrets
                .find(job.owner, name)
                .is_none_or(|secret| secret.nodes.contains(&worker));
            if !is_trusted && !is_named {
                let remedy = format!("to allow it: zg secret set {name} --allow-node {worker}");
                let why = format!(
                    "this worker belongs to {}, and does not get the secret {name}; {remedy}",
                    by.account()
                );
                return Ok(SecretsAnswer::Refused { why });
            }

            let Some(value) = self.decrypt_secret(job.owner, name)? else {
                return Ok(SecretsAnswer::Refused {
                    why: format!("the secret {name} was removed"),
                });
            };
            values.insert(variable.clone(), value);
        }

        Ok(SecretsAnswer::Values {
            digest: self.digest_of(job.owner, &values)?,
            values,
        })
    }

    /// Computes a digest of a job's secret values. The keys of stores are excluded, because no
    /// program gets them.
    fn digest_of(&self, account: AccountId, values: &SecretValues) -> Result<Hash, ErrorReply> {
        let mut bytes = Vec::new();
        for (variable, value) in values {
            if !variable.starts_with(job::store::SECRET_PREFIX) {
                // No value contains a NUL byte.
                bytes.extend([&label(account, variable)[..], &value.0, &[0]].concat());
            }
        }
        Ok(self.secrets_key()?.derive("digest", &bytes))
    }

    pub(super) fn registry_login(
        &self,
        get: &GetRegistryLogin,
    ) -> Result<RegistryLogin, ErrorReply> {
        let ledger = self
            .state
            .ledger
            .as_ref()
            .ok_or_else(ErrorReply::no_ledger)?;
        let importer = ledger.importer_from(get.task, &get.registry);
        let Some(owner) = importer.and_then(|name| self.state.owner_of_secrets(name)) else {
            return Ok(RegistryLogin { login: None });
        };
        Ok(RegistryLogin {
            login: self.decrypt_secret(owner, &format!("{REGISTRY_PREFIX}{}", get.registry))?,
        })
    }
}
