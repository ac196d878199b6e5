//! The encrypted secrets of accounts, and the key that encrypts them, itself encrypted for each
//! master.
//!
//! Decrypting any of this needs the secret key of a master (`core/secrets.rs`), so a log or a
//! snapshot alone reveals no secret.

use std::collections::BTreeMap;

use wire::secret::SecretRecord;
use wire::{AccountId, Hash, NodeId, WallTime};

use super::super::entry::{EncryptedSecret, KeyShare, KeyShares};
use super::outcome::{Changed, RequestOutcome};

const SECRETS_PER_ACCOUNT_MAX: usize = 100;

#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct SecretTable {
    /// Hash of the key; `None` until the first secret is set.
    #[bilrost(1)]
    pub key_hash: Option<Hash>,
    #[bilrost(2)]
    pub shares: BTreeMap<NodeId, KeyShare>,
    #[bilrost(3)]
    accounts: BTreeMap<AccountId, AccountSecrets>,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
struct AccountSecrets(#[bilrost(1)] BTreeMap<String, StoredSecret>);

#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct StoredSecret {
    #[bilrost(tag(1), encoding(plainbytes))]
    pub ciphertext: Vec<u8>,
    /// Workers of other accounts that may get the value.
    #[bilrost(tag(2), encoding(packed))]
    pub nodes: Vec<NodeId>,
    #[bilrost(3)]
    set_at: WallTime,
}

impl SecretTable {
    pub fn find(&self, account: AccountId, name: &str) -> Option<&StoredSecret> {
        self.accounts.get(&account)?.0.get(name)
    }

    pub fn records(&self, account: AccountId) -> impl Iterator<Item = SecretRecord> {
        let secrets = self
            .accounts
            .get(&account)
            .into_iter()
            .flat_map(|secrets| &secrets.0);
        secrets.map(|(name, it)| SecretRecord {
            name: name.clone(),
            set_at: it.set_at,
            nodes: it.nodes.clone(),
        })
    }

    /// Records shares of the key. Two leaders may each have created a key; the first key in the log
    /// wins.
    pub(super) fn share_key(&mut self, key: KeyShares) -> Changed {
        if *self.key_hash.get_or_insert(key.key_hash) != key.key_hash {
            return Err(RequestOutcome::refused(
                "another master has just created the encryption key for secrets: try again",
            ));
        }
        let count = key.shares.len() as u64;
        self.shares.extend(key.shares);
        Ok(count)
    }

    pub(super) fn set(
        &mut self,
        account: AccountId,
        secret: EncryptedSecret,
        set_at: WallTime,
    ) -> Changed {
        let EncryptedSecret {
            name,
            ciphertext,
            nodes,
            key,
        } = secret;
        if self.find(account, &name).is_none()
            && self.records(account).count() >= SECRETS_PER_ACCOUNT_MAX
        {
            let detail = format!(
                "{account} has {SECRETS_PER_ACCOUNT_MAX} secrets, which is the limit: remove one"
            );
            return Err(RequestOutcome::not_allowed(detail));
        }

        self.share_key(key)?;
        self.accounts.entry(account).or_default().0.insert(
            name,
            StoredSecret {
                ciphertext,
                nodes,
                set_at,
            },
        );
        Ok(1)
    }

    pub(super) fn remove(&mut self, account: AccountId, name: &str) -> u64 {
        let removed = self
            .accounts
            .get_mut(&account)
            .and_then(|secrets| secrets.0.remove(name));
        self.accounts.retain(|_, secrets| !secrets.0.is_empty());
        removed.is_some().into()
    }

    pub(super) fn remove_account(&mut self, account: AccountId) {
        self.accounts.remove(&account);
    }
}
