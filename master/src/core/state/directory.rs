//! The people and nodes that may connect, with the public keys of their connections.
//!
//! The log holds the only list. The leader imports the certificates of the first nodes and
//! operators from its certificate directory. All others join by invitation. An invitation is itself
//! a key, which its holder can use only to register a permanent key.

mod admission;

use std::collections::{BTreeMap, BTreeSet};

use ledger::Name;
use wire::dashboard_session::EndedSessions;
use wire::owner::{JobOwner, NamedUser, USER_ID_COUNT, USER_ID_FIRST};
use wire::record::{AccountRecord, AdmittedKey, KeyRecord};
use wire::{AccountId, Audience, ClientKey, KeyKind, NodeId, Role, Scope, WallTime};

use super::allocators::Allocators;
use super::outcome::{Changed, RequestOutcome};

/// Maximum number of accounts. One user id is reserved for the first account.
const ACCOUNTS_MAX: u32 = USER_ID_COUNT - 1;
/// Maximum number of a key's origins that its record lists.
const ORIGINS_MAX: usize = 16;
/// Maximum number of keys. Load balancers and storage nodes receive all of them in one message.
const KEYS_MAX: usize = 18_000;
const _: () = assert!(
    KEYS_MAX * size_of::<AdmittedKey>() + wire::limit::BLOCK_SIZE
        <= wire::limit::FRAME_SIZE_MAX - 1024
);

/// Reserved names: the ledger accounts of the operators, gateways and contracts, and the names that
/// mean "all accounts".
const RESERVED: [&str; 7] = [
    ledger::OPERATOR_ACCOUNT,
    ledger::GATEWAY_ACCOUNT,
    "zgtoken",
    "clusterjobs",
    "clusterreg",
    "all",
    "default",
];

/// The sender of a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Caller {
    /// The key of an account that is an operator. Nodes other than workers count as the first
    /// account, and their rights depend on their role.
    Operator(AccountId),
    /// The key of any other account.
    Account(AccountId),
    /// A worker, and the accounts that its invitation lets it serve.
    Worker(Audience),
    /// The holder of this invitation.
    Invited(ClientKey),
    /// The key belonged to an account, and was revoked.
    Revoked,
}

impl Caller {
    /// The account that owns the jobs and files which this caller creates.
    pub fn account(self) -> AccountId {
        match self {
            Self::Operator(account)
            | Self::Account(account)
            | Self::Worker(Audience::Account(account)) => account,
            Self::Worker(Audience::Everybody) | Self::Invited(_) | Self::Revoked => {
                AccountId::First
            }
        }
    }

    pub fn is_operator(self) -> bool {
        matches!(self, Self::Operator(_))
    }
}

/// The purpose of a key.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Oneof, bilrost::Message)]
enum KeyUse {
    /// The key belongs to the given node, or to a person if its role is `Client`.
    #[bilrost(tag(1), message)]
    Holder {
        node: NodeId,
    },
    #[bilrost(tag(2), message)]
    Invitation {
        ends_at: WallTime,
        uses_left: u32,
    },
    /// The public key of an access token; the token is the secret key. Connections with it act for
    /// the account.
    #[bilrost(tag(3), message)]
    Token {
        scope: Scope,
        /// Expiry time; `None` = never.
        ends_at: Option<WallTime>,
        note: String,
        ended_sessions: EndedSessions,
    },
    Revoked,
}

#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
struct ListedKey {
    /// The account that the key acts for. The nodes of the cluster have the first account.
    #[bilrost(1)]
    account: AccountId,
    /// The role of the key's holder, or of the nodes or people that an invitation admits.
    #[bilrost(2)]
    role: Role,
    #[bilrost(3)]
    usage: KeyUse,
    /// The invitation with which the key was registered.
    #[bilrost(4)]
    invitation: Option<ClientKey>,
    /// The key that created this token or invitation, or the invitation that this key used. If that
    /// key is no longer listed, its own creator takes its place.
    #[bilrost(5)]
    made_by: Option<ClientKey>,
    #[bilrost(6)]
    added_at: WallTime,
    /// True for the key of an ephemeral worker, and for an invitation that admits only ephemeral
    /// workers.
    #[bilrost(7)]
    is_ephemeral: bool,
    /// The name of the allocation that an invitation is for.
    #[bilrost(8)]
    allocation: Option<String>,
    /// The accounts that a worker may serve, if they differ from the default that `audience`
    /// derives from its account.
    #[bilrost(9)]
    serves: Option<Audience>,
    /// The operator who has invited a worker of the cluster.
    #[bilrost(10)]
    inviter: AccountId,
}

#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
struct DirectoryAccount {
    /// Position of the account in the order of creation, from 1.
    #[bilrost(1)]
    number: u32,
    #[bilrost(2)]
    created_at: WallTime,
    /// The Unix user that an operator has set.
    #[bilrost(3)]
    unix_user: Option<NamedUser>,
    #[bilrost(4)]
    is_operator: bool,
}

/// The Unix user of the first account.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
struct FirstUser {
    #[bilrost(1)]
    user: Option<NamedUser>,
    /// True if this is the user who started the cluster, and no operator has changed the mapping
    /// since.
    #[bilrost(2)]
    is_starter: bool,
}

/// The account of the gateways. Outside the ledger, its only extra rights are to look up the owner
/// of a token and to end dashboard sessions.
pub fn gateway_account() -> AccountId {
    ledger::GATEWAY_ACCOUNT.parse().expect("it is a valid name")
}

/// All accounts and keys. Names of accounts are never used again.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct AccountDirectory {
    /// The version of the directory, incremented with each change.
    #[bilrost(1)]
    pub version: u64,
    #[bilrost(2)]
    accounts: BTreeMap<AccountId, DirectoryAccount>,
    #[bilrost(tag(3), encoding(packed))]
    removed: BTreeSet<AccountId>,
    #[bilrost(4)]
    keys: BTreeMap<ClientKey, ListedKey>,
    /// The running allocators. Their changes do not increment `version`.
    #[bilrost(6)]
    pub allocators: Allocators,
    /// The Unix user of the first account; `None` if it has never been set.
    #[bilrost(7)]
    first_user: Option<FirstUser>,
}

fn refuse<T>(detail: impl Into<String>) -> Changed<T> {
    Err(RequestOutcome::not_allowed(detail))
}

impl AccountDirectory {
    /// Identifies the holder of a key. `key` is zero for the nodes of the cluster. `now` decides
    /// whether a token has expired.
    pub fn caller(&self, key: ClientKey, now: WallTime) -> Caller {
        match self.keys.get(&key) {
            None if key == ClientKey::default() => Caller::Operator(AccountId::First),
            None => Caller::Revoked,
            Some(ListedKey {
                usage: KeyUse::Token { ends_at, .. },
                ..
            }) if has_ended(*ends_at, now) => Caller::Revoked,
            Some(ListedKey {
                usage: KeyUse::Invitation { .. },
                ..
            }) => Caller::Invited(key),
            Some(ListedKey {
                usage: KeyUse::Revoked,
                ..
            }) => Caller::Revoked,
            Some(key) if key.role == Role::Worker => Caller::Worker(key.audience()),
            Some(key) => self.caller_of(key.account),
        }
    }

    /// Returns the caller for a person who is logged in as `account`.
    pub fn caller_of(&self, account: AccountId) -> Caller {
        if self.is_operator(account) {
            Caller::Operator(account)
        } else {
            Caller::Account(account)
        }
    }

    pub fn is_operator(&self, account: AccountId) -> bool {
        account.is_first() || self.accounts.get(&account).is_some_and(|it| it.is_operator)
    }

    /// The accounts that the worker with this key may serve.
    pub fn audience(&self, key: ClientKey) -> Audience {
        self.keys
            .get(&key)
            .map_or(Audience::Everybody, ListedKey::audience)
    }

    /// The account that has invited the worker with this key.
    pub fn inviter(&self, key: ClientKey) -> AccountId {
        match self.keys.get(&key) {
            Some(key) if key.account.is_first() => key.inviter,
            Some(key) => key.account,
            None => AccountId::First,
        }
    }

    /// The account to which the events of a caller belong.
    pub fn acting_account(&self, by: Caller) -> AccountId {
        if let Caller::Invited(key) = by {
            self.account_of(key).unwrap_or_default()
        } else {
            by.account()
        }
    }

    /// Returns the scope of a key. The key is also limited by the rights of its account.
    pub fn scope(&self, key: ClientKey) -> Scope {
        match self.keys.get(&key) {
            Some(ListedKey {
                usage: KeyUse::Token { scope, .. },
                ..
            }) => *scope,
            Some(_) | None => Scope::Admin,
        }
    }

    /// The keys that a node of this role admits, and the keys that it must refuse even if it has
    /// their certificates.
    pub fn admitted(&self, to: Role) -> Vec<AdmittedKey> {
        if matches!(to, Role::Worker | Role::Gateway | Role::Client) {
            return Vec::new();
        }
        let listed = |(key, listed): (&ClientKey, &ListedKey)| {
            let of_person = listed.role == Role::Client;
            // A nonzero account makes the receiving node ask the masters for the key's rights.
            let packed = Name::of(listed.account).0;
            let marked = if listed.account.is_first() {
                u64::MAX
            } else {
                packed
            };
            let (node, role, account) = match listed.usage {
                // Masters record which operator's key has made a token or an invitation.
                KeyUse::Holder { node } if to == Role::Master && of_person => {
                    (node, listed.role as u8, marked)
                }
                KeyUse::Holder { node } if listed.serves.is_some() => {
                    (node, listed.role as u8, marked)
                }
                KeyUse::Holder { node } => (node, listed.role as u8, packed),
                KeyUse::Token { .. } => (NodeId::NIL, Role::Client as u8, marked),
                // Masters admit invitations, so that their holders can join, and people's revoked
                // keys, so that their holders get an error message.
                KeyUse::Invitation { .. } if to == Role::Master => {
                    (NodeId::NIL, Role::Client as u8, marked)
                }
                KeyUse::Revoked if to == Role::Master && of_person => {
                    (NodeId::NIL, Role::Client as u8, marked)
                }
                KeyUse::Revoked => (NodeId::NIL, 0, 0),
                KeyUse::Invitation { .. } => return None,
            };

            let is_needed = to != Role::LoadBalancer || !of_person;
            let node = if !listed.account.is_first() && of_person {
                NodeId::NIL
            } else {
                node
            };
            is_needed.then_some(AdmittedKey {
                key: *key,
                node,
                account: account.into(),
                role,
            })
        };

        self.keys.iter().filter_map(listed).collect()
    }

    /// True if the name, or its id in the ledger, is reserved, or belongs to an account that exists
    /// or was removed.
    pub(super) fn is_taken(&self, name: AccountId) -> bool {
        let mut accounts = self.accounts.keys().chain(&self.removed);
        RESERVED
            .iter()
            .any(|reserved| name.name() == Some(reserved))
            || accounts.any(|other| Name::of(*other) == Name::of(name))
    }

    pub fn has(&self, account: AccountId) -> bool {
        self.accounts.contains_key(&account)
    }

    /// Like `has`, but also true for the first account.
    pub fn exists(&self, account: AccountId) -> bool {
        account.is_first() || self.has(account)
    }

    fn changed(&mut self, count: u64) -> u64 {
        self.version += u64::from(count > 0);
        count
    }

    fn next_number(&self) -> u32 {
        (self.accounts.len() + self.removed.len()) as u32 + 1
    }

    /// The ephemeral workers that have keys. Some may not have registered yet.
    pub fn ephemeral_workers(&self) -> impl Iterator<Item = NodeId> {
        self.keys
            .values()
            .filter(|key| key.is_ephemeral)
            .filter_map(|key| match key.usage {
                KeyUse::Holder { node } => Some(node),
                KeyUse::Invitation { .. } | KeyUse::Token { .. } | KeyUse::Revoked => None,
            })
    }

    /// True for the invitation of an allocation.
    pub(super) fn is_for_allocation(&self, key: ClientKey) -> bool {
        self.keys
            .get(&key)
            .is_some_and(|key| key.allocation.is_some())
    }

    /// Drops the key of an ephemeral worker, and the invitation of its allocation. Returns false if
    /// the node is not an ephemeral worker.
    pub(super) fn drop_ephemeral_worker(&mut self, node: NodeId) -> bool {
        let is_own = |key: &ListedKey| key.is_ephemeral && key.usage == KeyUse::Holder { node };
        let Some(invitation) = self
            .keys
            .values()
            .find(|key| is_own(key))
            .map(|key| key.invitation)
        else {
            return false;
        };

        self.drop_keys(|id, key| {
            is_own(key) || Some(*id) == invitation && key.is_ephemeral && !key.is_usable()
        });
        self.changed(1);
        true
    }

    /// Removes an account, and revokes its keys and the keys of its workers.
    pub(super) fn remove(&mut self, account: AccountId) -> Changed {
        if self.is_operator(account) {
            self.set_operator(account, false)?;
        }
        if self.accounts.remove(&account).is_none() {
            return if self.removed.contains(&account) {
                Ok(0)
            } else {
                refuse("no such account")
            };
        }
        self.removed.insert(account);
        self.withdraw(|_, key| key.account == account);
        Ok(self.changed(1))
    }

    /// Removes the matching keys from the list. A key that was created by a removed key is then
    /// attributed to the removed key's creator.
    fn drop_keys(&mut self, is_dropped: impl Fn(&ClientKey, &ListedKey) -> bool) {
        let dropped: BTreeMap<ClientKey, ListedKey> = self
            .keys
            .extract_if(.., |id, key| is_dropped(id, key))
            .collect();
        for key in self.keys.values_mut() {
            for _ in 0..dropped.len() {
                let Some(maker) = key.made_by.and_then(|maker| dropped.get(&maker)) else {
                    break;
                };
                key.made_by = maker.made_by;
            }
        }
    }

    /// Revokes the matching keys. Keys of people and nodes stay listed, so that their holders get a
    /// clear error.
    fn withdraw(&mut self, is_withdrawn: impl Fn(&ClientKey, &ListedKey) -> bool) {
        self.drop_keys(|id, key| is_withdrawn(id, key) && !key.has_holder());
        for (_, key) in self
            .keys
            .iter_mut()
            .filter(|(id, key)| is_withdrawn(id, key))
        {
            key.usage = KeyUse::Revoked;
        }
    }

    /// Revokes a key, with the tokens and invitations that it has made. `with_joined` also revokes
    /// the keys that joined through them, and so on, except the keys of masters. The last operator
    /// key is never revoked.
    pub(super) fn revoke(&mut self, key: ClientKey, with_joined: bool) -> Changed {
        if !self.keys.contains_key(&key) {
            return refuse("unknown key: see zg key list and zg token list");
        }

        let mut made = BTreeMap::<Option<ClientKey>, Vec<ClientKey>>::new();
        let follows =
            |listed: &ListedKey| !listed.has_holder() || with_joined && listed.role != Role::Master;
        for (id, listed) in self.keys.iter().filter(|(_, listed)| follows(listed)) {
            made.entry(listed.made_by).or_default().push(*id);
        }

        let mut revoked = BTreeSet::new();
        let mut open = vec![key];
        while let Some(next) = open.pop() {
            revoked.insert(next);
            open.extend(made.remove(&Some(next)).unwrap_or_default());
        }

        let operators = || self.operator_keys();
        if operators().next().is_some() && operators().all(|id| revoked.contains(id)) {
            return refuse(if operators().eq([&key]) {
                "this is the key of the last operator: invite another one first"
            } else {
                "all operators joined through this key: revoke the keys one by one"
            });
        }

        let count = revoked
            .iter()
            .filter(|id| self.keys[id].usage != KeyUse::Revoked)
            .count();
        self.withdraw(|id, _| revoked.contains(id));
        Ok(self.changed(count as u64))
    }

    /// Grants or withdraws the rights of an operator. Withdrawing them also revokes the tokens and
    /// invitations that the account has created for others.
    pub(super) fn set_operator(&mut self, account: AccountId, is_operator: bool) -> Changed {
        if account.is_first() && !is_operator {
            return refuse(format!(
                "the account {account} is always an operator: remove its keys instead"
            ));
        }
        if self.is_operator(account) == is_operator && self.exists(account) {
            return Ok(0);
        }

        let own: BTreeSet<ClientKey> = self
            .keys
            .iter()
            .filter(|(_, key)| key.account == account)
            .map(|(id, _)| *id)
            .collect();
        if !is_operator && self.operator_keys().all(|id| own.contains(id)) && self.has(account) {
            return refuse(format!(
                "{account} is the last operator with a login: make another account one first"
            ));
        }

        match self.accounts.get_mut(&account) {
            Some(known) if account != gateway_account() => known.is_operator = is_operator,
            Some(_) | None => return refuse(format!("no account {account}: see zg user list")),
        }
        if !is_operator {
            self.withdraw(|_, key| {
                let is_own_work = key.made_by.is_some_and(|maker| own.contains(&maker));
                is_own_work && key.account != account && !key.has_holder()
            });
        }
        Ok(self.changed(1))
    }

    /// The keys with which operators have logged in.
    pub fn operator_keys(&self) -> impl Iterator<Item = &ClientKey> {
        let is_operator = |key: &ListedKey| {
            self.is_operator(key.account)
                && key.role == Role::Client
                && matches!(key.usage, KeyUse::Holder { .. })
        };
        self.keys
            .iter()
            .filter(move |(_, key)| is_operator(key))
            .map(|(id, _)| id)
    }

    /// The numbers of usable keys and of accounts, each with its limit.
    pub fn fill(&self) -> [(u64, u64); 2] {
        let keys = self.keys.values().filter(|key| key.is_usable()).count();
        [
            (keys as u64, KEYS_MAX as u64),
            (u64::from(self.next_number() - 1), ACCOUNTS_MAX.into()),
        ]
    }

    /// The keys through which a key was made, nearest first.
    fn origins(&self, key: &ListedKey) -> Vec<ClientKey> {
        let maker = |key: &ListedKey| self.keys.get_key_value(&key.made_by?);
        let makers = std::iter::successors(maker(key), |(_, key)| maker(key));
        makers.take(ORIGINS_MAX).map(|(id, _)| *id).collect()
    }

    /// Revokes the key of a node.
    pub(super) fn revoke_node(&mut self, node: NodeId) {
        let keys = self
            .keys
            .values_mut()
            .filter(|key| key.usage == KeyUse::Holder { node } && key.role != Role::Client);
        let revoked = keys.map(|key| key.usage = KeyUse::Revoked).count();
        self.changed(revoked as u64);
    }

    /// Sets the Unix user that runs the programs of an account. `None` restores the account's
    /// default user id.
    pub(super) fn set_unix_user(
        &mut self,
        account: AccountId,
        unix_user: Option<NamedUser>,
    ) -> Changed {
        if account.is_first() {
            let first_user = Some(FirstUser {
                user: unix_user,
                is_starter: false,
            });
            let has_changed = self.first_user != first_user;
            self.first_user = first_user;
            return Ok(u64::from(has_changed));
        }

        let Some(known) = self.accounts.get_mut(&account) else {
            return refuse(format!("no account {account}: see zg user list"));
        };
        let has_changed = known.unix_user != unix_user;
        known.unix_user = unix_user;
        Ok(u64::from(has_changed))
    }

    /// True if the Unix user of the first account has never been set.
    pub fn lacks_first_user(&self) -> bool {
        self.first_user.is_none()
    }

    /// See `AccessChange::MapStarter`.
    pub(super) fn map_starter(&mut self, starter: NamedUser) -> u64 {
        let is_new = self.lacks_first_user();
        self.first_user.get_or_insert(FirstUser {
            user: Some(starter),
            is_starter: true,
        });
        u64::from(is_new)
    }

    /// The account that a key belongs or belonged to.
    pub fn account_of(&self, key: ClientKey) -> Option<AccountId> {
        self.keys.get(&key).map(|key| key.account)
    }

    /// An account as the owner of jobs, with its Unix user.
    pub fn owner(&self, account: AccountId) -> JobOwner {
        let known = self.accounts.get(&account);
        let id = USER_ID_FIRST + known.map_or(0, |known| known.number);
        let allocated = JobOwner::allocated(account, id);

        let first = self.first_user.as_ref().filter(|_| account.is_first());
        let user = match first {
            Some(first) => first.user.clone(),
            None => known.and_then(|known| known.unix_user.clone()),
        };
        match user {
            Some(user) => JobOwner {
                is_for_host_options: first.is_some_and(|first| first.is_starter),
                ..allocated.mapped_to(user)
            },
            None => allocated,
        }
    }

    /// The record of an account.
    pub fn record(&self, account: AccountId) -> Option<AccountRecord> {
        let created_at = match self.accounts.get(&account) {
            Some(known) => Some(known.created_at),
            None if account.is_first() => None,
            None => return None,
        };

        let keys = self.keys.iter().filter(|(_, key)| key.account == account);
        let keys = keys
            .filter_map(|(key, known)| known.record(*key, self.origins(known)))
            .collect();
        let owner = self.owner(account);
        Some(AccountRecord {
            account,
            created_at,
            user_id: owner.user_id?,
            user_name: owner.user_name,
            is_user_for_host_options: owner.is_for_host_options,
            is_granted_operator: self.is_operator(account) && !account.is_first(),
            keys,
            uses: Vec::new(),
        })
    }

    /// The record of the account that owns a valid access token. It lists no key other than the
    /// token's.
    pub fn token_owner(&self, key: ClientKey, now: WallTime) -> Option<AccountRecord> {
        let known = self.keys.get(&key)?;
        let is_valid =
            matches!(known.usage, KeyUse::Token { ends_at, .. } if !has_ended(ends_at, now));
        let record = self.record(known.account).filter(|_| is_valid)?;
        Some(AccountRecord {
            keys: known.record(key, Vec::new()).into_iter().collect(),
            ..record
        })
    }

    /// The dashboard sessions that were started with a token and have ended.
    pub fn ended_sessions(&self, key: ClientKey) -> EndedSessions {
        if let Some(KeyUse::Token { ended_sessions, .. }) =
            self.keys.get(&key).map(|key| &key.usage)
        {
            ended_sessions.clone()
        } else {
            EndedSessions::default()
        }
    }

    /// Ends a dashboard session. If the token was deleted, its sessions have already ended.
    pub(super) fn end_session(&mut self, key: ClientKey, session: u64) -> u64 {
        if let Some(KeyUse::Token { ended_sessions, .. }) =
            self.keys.get_mut(&key).map(|key| &mut key.usage)
        {
            ended_sessions.insert(session).into()
        } else {
            0
        }
    }

    /// The records of all accounts, starting with the first account.
    pub fn records(&self) -> impl Iterator<Item = AccountRecord> + '_ {
        std::iter::once(&AccountId::First)
            .chain(self.accounts.keys())
            .filter_map(|account| self.record(*account))
    }

    /// The account that has this id in the ledger.
    pub fn of_ledger(&self, id: Name) -> Option<AccountId> {
        self.accounts
            .keys()
            .copied()
            .find(|account| Name::of(*account) == id)
    }
}

impl ListedKey {
    fn new(
        account: AccountId,
        role: Role,
        usage: KeyUse,
        made_by: Option<ClientKey>,
        added_at: WallTime,
    ) -> Self {
        Self {
            account,
            role,
            usage,
            invitation: None,
            made_by,
            added_at,
            is_ephemeral: false,
            allocation: None,
            serves: None,
            inviter: AccountId::First,
        }
    }

    /// The accounts that a worker with this key may serve.
    fn audience(&self) -> Audience {
        self.serves.unwrap_or(match self.account {
            AccountId::First => Audience::Everybody,
            AccountId::User(_) => Audience::Account(self.account),
        })
    }

    fn set_audience(&mut self, audience: Audience) {
        self.serves = None;
        self.serves = Some(audience).filter(|audience| *audience != self.audience());
    }

    /// True if the key belongs, or belonged, to a person or a node.
    fn has_holder(&self) -> bool {
        matches!(self.usage, KeyUse::Holder { .. } | KeyUse::Revoked)
    }

    fn is_usable(&self) -> bool {
        !matches!(
            self.usage,
            KeyUse::Revoked | KeyUse::Invitation { uses_left: 0, .. }
        )
    }

    /// Returns the record of a key, or `None` if the key is no longer usable.
    fn record(&self, key: ClientKey, origins: Vec<ClientKey>) -> Option<KeyRecord> {
        let common = KeyRecord {
            key,
            kind: KeyKind::Connection,
            role: self.role,
            scope: Scope::Admin,
            added_at: self.added_at,
            ends_at: None,
            note: self.allocation.clone().unwrap_or_default(),
            origins,
        };

        match &self.usage {
            KeyUse::Holder { .. } => Some(common),
            KeyUse::Invitation {
                ends_at,
                uses_left: 1..,
            } => Some(KeyRecord {
                kind: KeyKind::Invitation,
                ends_at: Some(*ends_at),
                ..common
            }),
            KeyUse::Token {
                scope,
                ends_at,
                note,
                ..
            } => Some(KeyRecord {
                kind: KeyKind::Token,
                scope: *scope,
                ends_at: *ends_at,
                note: note.clone(),
                ..common
            }),
            KeyUse::Invitation { .. } | KeyUse::Revoked => None,
        }
    }
}

/// True if a token with this expiry time has expired.
fn has_ended(ends_at: Option<WallTime>, now: WallTime) -> bool {
    ends_at.is_some_and(|at| at <= now)
}
