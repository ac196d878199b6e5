//! Accounts with their keys and grants (ledger spec §2.1).

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use borsh::{BorshDeserialize, BorshSerialize};

use crate::reply::require;
use crate::{Digest, Name, PublicKey, Reply, Result};

/// May act for any contract account.
pub const OPERATOR: u16 = 1;
/// Forwards requests signed by other accounts.
pub(crate) const GATEWAY: u16 = 16;
/// All roles: operator, worker, dispatcher, storage, gateway.
pub(crate) const ROLES: u16 = 31;

#[derive(Clone, PartialEq, Eq, Debug, Default, BorshSerialize, BorshDeserialize)]
pub struct Account {
    /// The account's number, counted from 1 in the order of creation.
    pub tid: u32,
    /// Never changes. `None` = a contract account for which only operators act.
    pub pubkey: Option<PublicKey>,
    pub roles: u16,
    pub email: String,
    pub host: String,
    pub description: String,
    /// The node that is bound to this account.
    pub node: Option<[u8; 16]>,
    /// Seconds since 1970.
    pub created: u64,
    pub last_nonce: u64,
    /// The last commands, so that a client that lost a reply can ask again.
    pub(crate) replies: VecDeque<AnsweredCommand>,
}

#[derive(Clone, PartialEq, Eq, Debug, BorshSerialize, BorshDeserialize)]
pub(crate) struct AnsweredCommand {
    pub(crate) nonce: u64,
    pub(crate) digest: Digest,
    pub(crate) reply: Reply,
}

#[derive(Clone, PartialEq, Debug, Default, BorshSerialize, BorshDeserialize)]
pub(crate) struct Accounts {
    pub(crate) by_name: BTreeMap<Name, Account>,
    by_tid: Vec<Name>,
    pub(crate) by_key: BTreeMap<PublicKey, Name>,
    pub(crate) by_node: BTreeMap<[u8; 16], Name>,
    /// (account, contract): the contract may spend for the account.
    pub(crate) grants: BTreeSet<(Name, Name)>,
}

impl Accounts {
    /// Adds an account and returns its tid. Name and key must be new.
    pub(crate) fn open(&mut self, name: Name, account: Account) -> u32 {
        let tid = self.by_tid.len() as u32 + 1;
        let is_key_new = account.pubkey.is_none_or(|key| self.by_key.insert(key, name).is_none());
        let is_name_new = self.by_name.insert(name, Account { tid, ..account }).is_none();
        assert!(is_name_new && is_key_new, "'{name}' or its key belongs to another account");
        self.by_tid.push(name);
        tid
    }

    pub(crate) fn name_of(&self, tid: u32) -> Option<Name> {
        self.by_tid.get(tid.checked_sub(1)? as usize).copied()
    }

    pub(crate) fn has_roles(&self, name: Name, roles: u16) -> bool {
        self.by_name.get(&name).is_some_and(|account| account.roles & roles != 0)
    }

    pub(crate) fn expect(&self, name: Name) -> Result<&Account> {
        Ok(require!(self.by_name.get(&name), "account_unknown", "there is no account '{name}'"))
    }

    pub(crate) fn check_invariants(&self) {
        assert_eq!(self.by_name.len(), self.by_tid.len());
        for (name, account) in &self.by_name {
            assert_eq!(self.name_of(account.tid), Some(*name));
            assert!(account.pubkey.is_none_or(|key| self.by_key.get(&key) == Some(name)));
            assert!(account.node.is_none_or(|node| self.by_node.get(&node) == Some(name)));
        }
        let count = |has: fn(&Account) -> bool| self.by_name.values().filter(|account| has(account)).count();
        assert_eq!(count(|account| account.pubkey.is_some()), self.by_key.len());
        assert_eq!(count(|account| account.node.is_some()), self.by_node.len());
    }
}
