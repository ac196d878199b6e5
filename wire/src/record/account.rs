//! The records of accounts, their keys and their administrative events.

use crate::quota::QuotaKind;
use crate::{AccountId, ClientKey, KeyKind, Role, Scope, WallTime};

/// A person who may use the cluster.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct AccountRecord {
    #[bilrost(1)]
    pub account: AccountId,
    /// When the account was created; `None` for the first account.
    #[bilrost(2)]
    pub created_at: Option<WallTime>,
    /// Unix user id under which the account's programs run, on workers that run as root.
    #[bilrost(3)]
    pub user_id: u32,
    /// Name of this Unix user. `None` if the cluster allocated the id to the account, and no such
    /// user has to exist on the machine.
    #[bilrost(4)]
    pub user_name: Option<String>,
    /// The account's keys and open invitations.
    #[bilrost(5)]
    pub keys: Vec<KeyRecord>,
    #[bilrost(6)]
    pub uses: Vec<AccountUse>,
    /// True if the account was granted the rights of an operator. See `is_operator`.
    #[bilrost(7)]
    pub is_granted_operator: bool,
    /// True if the named user runs only the jobs with host options.
    #[bilrost(8)]
    pub is_user_for_host_options: bool,
}

impl AccountRecord {
    pub fn is_operator(&self) -> bool {
        self.is_granted_operator || self.account.is_first()
    }
}

/// An account's usage of one of its quotas. `QuotaKind` gives the unit.
#[derive(Clone, Copy, PartialEq, Eq, Debug, bilrost::Message)]
pub struct AccountUse {
    #[bilrost(1)]
    pub kind: QuotaKind,
    /// The amount used; `None` for the weight and the time limit.
    #[bilrost(2)]
    pub used: Option<u64>,
    #[bilrost(3)]
    pub limit: Option<u64>,
}

#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct KeyRecord {
    #[bilrost(1)]
    pub key: ClientKey,
    #[bilrost(2)]
    pub kind: KeyKind,
    /// Role of the key's owner, or of the processes that an invitation admits.
    #[bilrost(3)]
    pub role: Role,
    /// Permissions of an access token.
    #[bilrost(4)]
    pub scope: Scope,
    #[bilrost(5)]
    pub added_at: WallTime,
    /// When an invitation or a token expires; `None` means never.
    #[bilrost(6)]
    pub ends_at: Option<WallTime>,
    /// The owner's description of a token, or the name of the allocation that an invitation is for.
    #[bilrost(7)]
    pub note: String,
    /// The keys through which this key was created, nearest first: its invitation, the key that
    /// created the invitation, and so on.
    #[bilrost(tag(8), encoding(packed))]
    pub origins: Vec<ClientKey>,
}

/// An administrative change, or a refused request.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct EventRecord {
    #[bilrost(1)]
    pub at: WallTime,
    /// The account that made the request.
    #[bilrost(2)]
    pub account: AccountId,
    #[bilrost(3)]
    pub text: String,
}
