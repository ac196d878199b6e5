//! Accounts with their keys and grants.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use borsh::{BorshDeserialize, BorshSerialize};

use crate::crypto::{SignatureBytes, is_signed_by};
use crate::reply::require;
use crate::{Digest, Name, PublicKey, Reply, Result};

/// The role that may act for any contract account.
pub const OPERATOR: u16 = 1;
/// The role that forwards requests signed by other accounts.
pub(crate) const GATEWAY: u16 = 16;
/// All roles: operator, worker, dispatcher, storage, gateway.
pub(crate) const ROLES: u16 = 31;

#[derive(Clone, PartialEq, Eq, Debug, Default, BorshSerialize, BorshDeserialize)]
#[cfg_attr(test, derive(borsh::BorshSchema))]
pub struct Account {
    /// The account's number, counted from 1 in the order of creation.
    pub tid: u32,
    /// The keys that can sign for the account, oldest first. A contract for which only operators
    /// act has no keys.
    pub keys: Vec<AccountKey>,
    /// True if the account has ever had a key.
    pub has_had_key: bool,
    pub roles: u16,
    pub email: String,
    pub host: String,
    pub description: String,
    /// Creation time in seconds since 1970.
    pub created: u64,
    /// The most recent commands with their replies, so that a client that lost a reply can ask
    /// again.
    pub(crate) replies: VecDeque<AnsweredCommand>,
}

/// The public key with which a person or a token connects to the masters.
pub type Login = [u8; 32];

#[derive(Clone, Copy, PartialEq, Eq, Debug, BorshSerialize, BorshDeserialize)]
#[cfg_attr(test, derive(borsh::BorshSchema))]
pub struct AccountKey {
    pub pubkey: PublicKey,
    /// The login that authorized this key. The key is revoked when that login ends. `None` for a
    /// key from the genesis or from a registration.
    pub login: Option<Login>,
    pub last_nonce: u64,
}

impl Account {
    /// An account with at most one key.
    pub(crate) fn with_key(key: Option<PublicKey>) -> Self {
        let keys = key.map(|pubkey| AccountKey {
            pubkey,
            login: None,
            last_nonce: 0,
        });
        Self {
            keys: keys.into_iter().collect(),
            has_had_key: key.is_some(),
            ..Self::default()
        }
    }

    /// The newest key that can sign.
    pub fn pubkey(&self) -> Option<PublicKey> {
        self.keys.last().map(|key| key.pubkey)
    }

    /// The highest nonce used by any of the account's keys. A higher nonce is valid for all of
    /// them.
    pub fn last_nonce(&self) -> u64 {
        self.keys
            .iter()
            .map(|key| key.last_nonce)
            .max()
            .unwrap_or(0)
    }

    /// The key that has made a signature, if it is one of the account's.
    pub(crate) fn signer_of(
        &self,
        message: &[u8],
        signature: &SignatureBytes,
    ) -> Option<&AccountKey> {
        self.keys
            .iter()
            .rev()
            .find(|key| is_signed_by(&key.pubkey, message, signature))
    }
}

#[derive(Clone, PartialEq, Eq, Debug, BorshSerialize, BorshDeserialize)]
#[cfg_attr(test, derive(borsh::BorshSchema))]
pub(crate) struct AnsweredCommand {
    pub(crate) nonce: u64,
    pub(crate) digest: Digest,
    pub(crate) reply: Reply,
}

#[derive(Clone, PartialEq, Debug, Default, BorshSerialize, BorshDeserialize)]
#[cfg_attr(test, derive(borsh::BorshSchema))]
pub(crate) struct Accounts {
    pub(crate) by_name: BTreeMap<Name, Account>,
    by_tid: Vec<Name>,
    /// The account of each key. Includes revoked keys: if a revoked key were added again, its old
    /// commands could be replayed.
    pub(crate) by_key: BTreeMap<PublicKey, Name>,
    pub(crate) grants: BTreeSet<Grant>,
}

/// Allows the contract `code` to spend for `account`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, BorshSerialize, BorshDeserialize)]
#[cfg_attr(test, derive(borsh::BorshSchema))]
pub(crate) struct Grant {
    pub(crate) account: Name,
    pub(crate) code: Name,
}

impl Accounts {
    /// Adds an account and returns its tid. Name and key must be new.
    pub(crate) fn open(&mut self, name: Name, account: Account) -> u32 {
        let tid = self.by_tid.len() as u32 + 1;
        let is_key_new = account
            .keys
            .iter()
            .all(|key| self.by_key.insert(key.pubkey, name).is_none());
        let is_name_new = self
            .by_name
            .insert(name, Account { tid, ..account })
            .is_none();
        assert!(
            is_name_new && is_key_new,
            "'{name}' or its key belongs to another account"
        );
        self.by_tid.push(name);
        tid
    }

    pub(crate) fn name_of(&self, tid: u32) -> Option<Name> {
        self.by_tid.get(tid.checked_sub(1)? as usize).copied()
    }

    pub(crate) fn has_roles(&self, name: Name, roles: u16) -> bool {
        self.by_name
            .get(&name)
            .is_some_and(|account| account.roles & roles != 0)
    }

    pub(crate) fn expect(&self, name: Name) -> Result<&Account> {
        Ok(require!(
            self.by_name.get(&name),
            "account_unknown",
            "there is no account '{name}'"
        ))
    }

    pub(crate) fn check_invariants(&self) {
        assert_eq!(self.by_name.len(), self.by_tid.len());
        for (name, account) in &self.by_name {
            assert_eq!(self.name_of(account.tid), Some(*name));
            assert!(
                account
                    .keys
                    .iter()
                    .all(|key| self.by_key.get(&key.pubkey) == Some(name))
            );
        }
    }
}
