//! The people and nodes that may connect, with the public keys of their connections.
//!
//! The log holds the only list. The leader imports the certificates of the first nodes and operators from its
//! certificate directory. All others join by invitation. An invitation is itself a key, which its holder can use only
//! to register a permanent key.

use std::collections::{BTreeMap, BTreeSet};

use ledger::Name;
use wire::event::{JobOwner, USER_ID_FIRST};
use wire::record::{AccountRecord, AdmittedKey, KeyRecord};
use wire::{ClientKey, DecodeError, KeyKind, NodeId, Reader, Role, Scope, WallTime, Writer};

use super::super::entry::{NewInvitation, NewToken};
use super::outcome::{Changed, RequestOutcome};

const ACCOUNTS_MAX: u32 = 29_999;
const KEYS_PER_ACCOUNT_MAX: usize = 100;
/// Number of a key's origins that its record lists.
const ORIGINS_MAX: usize = 16;
/// Maximum number of keys. Load balancers and storage nodes receive all of them in one message.
const KEYS_MAX: usize = 18_000;
const _: () =
    assert!(KEYS_MAX * size_of::<AdmittedKey>() + wire::limit::BLOCK_SIZE <= wire::limit::FRAME_SIZE_MAX - 1024);

/// The ledger's accounts of the operators and the gateways.
const RESERVED: [&str; 2] = [ledger::OPERATOR_ACCOUNT, ledger::GATEWAY_ACCOUNT];

/// The sender of a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Caller {
    /// An operator, or a node other than a worker. The rights of a node depend on its role.
    Operator,
    /// An account, identified by its name encoded as a number.
    Account(u64),
    /// A worker that this account has invited; 0 = it was invited for all accounts.
    Worker(u64),
    /// The holder of this invitation.
    Invited(ClientKey),
    /// The key belonged to an account, and was revoked.
    Revoked,
}

impl Caller {
    /// The account that owns the jobs and files which this caller creates; 0 = the operators.
    pub fn account(self) -> u64 {
        match self {
            Self::Account(account) | Self::Worker(account) => account,
            Self::Operator | Self::Invited(_) | Self::Revoked => 0,
        }
    }
}

/// The purpose of a key.
#[derive(Clone, PartialEq, Eq, Debug)]
enum KeyUse {
    /// The key belongs to this node, or to a person if its role is `Client`.
    Holder {
        node: NodeId,
    },
    Invitation {
        ends_at: WallTime,
        uses_left: u32,
    },
    /// The public key of an access token; the token is the secret key. Connections with it act for the account.
    Token {
        scope: Scope,
        /// Expiry time; zero = never.
        ends_at: WallTime,
        note: String,
    },
    Revoked,
}

#[derive(Clone, PartialEq, Eq, Debug)]
struct ListedKey {
    /// The account that the key acts for; 0 = the operators, or a node that serves all accounts.
    account: u64,
    /// The role of the key's holder, or of the nodes or people that an invitation admits.
    role: Role,
    usage: KeyUse,
    /// The invitation with which the key was registered, or zero.
    invitation: ClientKey,
    /// The key that made this token or invitation, or the invitation that this key used. If that one is no longer
    /// listed, its maker. Zero = none.
    made_by: ClientKey,
    added_at: WallTime,
}

#[derive(Clone, PartialEq, Eq, Debug)]
struct DirectoryAccount {
    /// Position of the account in the order of creation, from 1.
    number: u32,
    created_at: WallTime,
    /// Id and name of the Unix user that an operator has set.
    unix_user: Option<(u32, String)>,
}

/// The name of an account in messages.
pub fn name_of(account: u64) -> String {
    if account == 0 { "an operator".into() } else { Name(account).to_string() }
}

/// The account of the gateways. Outside the ledger, its only extra right is to look up the owner of a token.
pub fn gateway_account() -> u64 {
    ledger::GATEWAY_ACCOUNT.parse::<Name>().expect("it is a valid name").0
}

/// All accounts and keys. Names of accounts are never used again.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct AccountDirectory {
    /// Incremented with each change.
    pub version: u64,
    accounts: BTreeMap<u64, DirectoryAccount>,
    removed: BTreeSet<u64>,
    keys: BTreeMap<ClientKey, ListedKey>,
}

fn refuse<T>(detail: impl Into<String>) -> Changed<T> {
    Err(RequestOutcome::not_allowed(detail))
}

impl AccountDirectory {
    /// Identifies the holder of a key. `key` is zero for nodes and operators. `now` decides whether a token has
    /// expired.
    pub fn caller(&self, key: ClientKey, now: WallTime) -> Caller {
        match self.keys.get(&key) {
            None if key == ClientKey::default() => Caller::Operator,
            None => Caller::Revoked,
            Some(ListedKey { usage: KeyUse::Token { ends_at, .. }, .. }) if has_ended(*ends_at, now) => Caller::Revoked,
            Some(ListedKey { usage: KeyUse::Invitation { .. }, .. }) => Caller::Invited(key),
            Some(ListedKey { usage: KeyUse::Revoked, .. }) => Caller::Revoked,
            Some(ListedKey { account, role: Role::Worker, .. }) => Caller::Worker(*account),
            Some(ListedKey { account: 0, .. }) => Caller::Operator,
            Some(ListedKey { account, .. }) => Caller::Account(*account),
        }
    }

    /// The account to which the events of a caller belong.
    pub fn acting_account(&self, by: Caller) -> u64 {
        if let Caller::Invited(key) = by { self.account_of(key).unwrap_or(0) } else { by.account() }
    }

    /// The scope of a key. The rights of its account still apply.
    pub fn scope(&self, key: ClientKey) -> Scope {
        match self.keys.get(&key) {
            Some(ListedKey { usage: KeyUse::Token { scope, .. }, .. }) => *scope,
            Some(_) | None => Scope::Admin,
        }
    }

    /// The keys that a node of this role admits, and the keys that it must refuse even if it has their certificates.
    pub fn admitted(&self, to: Role) -> Vec<AdmittedKey> {
        let listed = |(key, listed): (&ClientKey, &ListedKey)| {
            let of_person = listed.role == Role::Client;
            // A nonzero account makes the receiving node ask the masters for the key's rights.
            let marked = if listed.account == 0 { u64::MAX } else { listed.account };
            let (node, role, account) = match listed.usage {
                // Masters record which operator's key has made a token or an invitation.
                KeyUse::Holder { node } if to == Role::Master && of_person => (node, listed.role as u8, marked),
                KeyUse::Holder { node } => (node, listed.role as u8, listed.account),
                KeyUse::Token { .. } => (NodeId::NIL, Role::Client as u8, marked),
                // Masters admit invitations, so that their holders can join, and people's revoked keys, so that their
                // holders get an error message.
                KeyUse::Invitation { .. } if to == Role::Master => (NodeId::NIL, Role::Client as u8, u64::MAX),
                KeyUse::Revoked if to == Role::Master && of_person => (NodeId::NIL, Role::Client as u8, u64::MAX),
                KeyUse::Revoked => (NodeId::NIL, 0, 0),
                KeyUse::Invitation { .. } => return None,
            };
            let is_needed = match to {
                Role::Master | Role::Storage => true,
                Role::LoadBalancer => !of_person,
                Role::Worker | Role::Gateway | Role::Client => false,
            };
            let node = if listed.account != 0 && of_person { NodeId::NIL } else { node };
            is_needed.then_some(AdmittedKey { key: *key, node, account: account.into(), role })
        };
        self.keys.iter().filter_map(listed).collect()
    }

    pub fn has(&self, account: u64) -> bool {
        self.accounts.contains_key(&account)
    }

    /// True if any of the keys to import is unknown.
    pub fn lacks(&self, seeds: &[AdmittedKey]) -> bool {
        self.keys.len() < KEYS_MAX && seeds.iter().any(|seed| !self.keys.contains_key(&seed.key))
    }

    /// Imports the keys of the first nodes and operators. Known keys do not change.
    pub(super) fn import(&mut self, seeds: &[AdmittedKey], stamp: WallTime) -> u64 {
        let before = self.keys.len();
        for seed in seeds {
            let Some(role) = Role::from_number(seed.role).filter(|_| self.keys.len() < KEYS_MAX) else { continue };
            let account = if role == Role::Gateway { gateway_account() } else { 0 };
            if account != 0 {
                let number = self.next_number();
                self.accounts.entry(account).or_insert(DirectoryAccount { number, created_at: stamp, unix_user: None });
            }
            let usage = KeyUse::Holder { node: seed.node };
            let (invitation, made_by) = (ClientKey::default(), ClientKey::default());
            let key = ListedKey { account, role, usage, invitation, made_by, added_at: stamp };
            self.keys.entry(seed.key).or_insert(key);
        }
        self.changed((self.keys.len() - before) as u64)
    }

    fn changed(&mut self, count: u64) -> u64 {
        self.version += u64::from(count > 0);
        count
    }

    /// Creates an invitation, and the account if it is new.
    pub(super) fn invite(&mut self, invited: &NewInvitation, made_by: ClientKey, stamp: WallTime) -> Changed {
        let NewInvitation { account, key, role, uses, seconds } = *invited;
        if let Some(known) = self.keys.get(&key) {
            let is_same = (known.account, known.role) == (account, role);
            let is_invitation = matches!(known.usage, KeyUse::Invitation { .. });
            return if is_same && is_invitation { Ok(0) } else { refuse("this key is in use") };
        }
        self.make_room(account, stamp)?;
        self.open(account, stamp)?;
        let usage = KeyUse::Invitation { ends_at: after(stamp, seconds), uses_left: uses };
        let invitation = ClientKey::default();
        self.keys.insert(key, ListedKey { account, role, usage, invitation, made_by, added_at: stamp });
        Ok(self.changed(1))
    }

    /// Creates an access token, and the account if it is new.
    pub(super) fn add_token(&mut self, token: NewToken, made_by: ClientKey, stamp: WallTime) -> Changed {
        let NewToken { account, key, scope, seconds, note } = token;
        if let Some(known) = self.keys.get(&key) {
            let is_repeated = known.account == account && matches!(known.usage, KeyUse::Token { .. });
            return if is_repeated { Ok(0) } else { refuse("this key is in use") };
        }
        self.make_room(account, stamp)?;
        self.open(account, stamp)?;
        let ends_at = if seconds == 0 { WallTime(0) } else { after(stamp, seconds) };
        let (usage, invitation) = (KeyUse::Token { scope, ends_at, note }, ClientKey::default());
        self.keys.insert(key, ListedKey { account, role: Role::Client, usage, invitation, made_by, added_at: stamp });
        Ok(self.changed(1))
    }

    fn next_number(&self) -> u32 {
        (self.accounts.len() + self.removed.len()) as u32 + 1
    }

    /// Creates an account if none has this name.
    fn open(&mut self, account: u64, stamp: WallTime) -> Changed<()> {
        if RESERVED.iter().any(|name| name.parse() == Ok(Name(account))) {
            return refuse(format!("'{}' is reserved for the cluster: choose another name", Name(account)));
        }
        if self.removed.contains(&account) {
            return refuse("this name belonged to a removed account: choose another name");
        }
        if account != 0 && !self.has(account) {
            let number = self.next_number();
            if number > ACCOUNTS_MAX {
                return refuse(format!("the limit of {ACCOUNTS_MAX} accounts, including removed ones, is reached"));
            }
            self.accounts.insert(account, DirectoryAccount { number, created_at: stamp, unix_user: None });
        }
        Ok(())
    }

    /// Fails if the account cannot have another key. Drops keys that are no longer usable.
    fn make_room(&mut self, account: u64, stamp: WallTime) -> Changed<()> {
        self.drop_keys(|_, key| match key.usage {
            KeyUse::Token { ends_at, .. } | KeyUse::Invitation { ends_at, .. } => has_ended(ends_at, stamp),
            KeyUse::Holder { .. } | KeyUse::Revoked => false,
        });
        if self.keys.len() >= KEYS_MAX {
            // Revoked keys of the first nodes and operators stay listed, or their certificates would admit them again.
            let is_seed = |key: &ListedKey| key.usage == KeyUse::Revoked && key.invitation == ClientKey::default();
            self.drop_keys(|_, key| !is_seed(key) && !key.is_usable());
        }
        if self.keys.len() >= KEYS_MAX {
            return refuse(format!("the cluster has {KEYS_MAX} keys, which is the limit: revoke some"));
        }
        let used = self.keys.values().filter(|key| key.account == account && key.is_usable()).count();
        if account == 0 || used < KEYS_PER_ACCOUNT_MAX {
            return Ok(());
        }
        refuse(format!("this account has {KEYS_PER_ACCOUNT_MAX} keys and tokens, which is the limit: revoke some"))
    }

    /// Registers the key of an invited person, or of an invited node. A repeated request changes nothing.
    pub(super) fn join(&mut self, invitation: ClientKey, key: ClientKey, node: NodeId, stamp: WallTime) -> Changed {
        let Some(known) = self.keys.get(&invitation).cloned() else { return refuse("this key is not an invitation") };
        let KeyUse::Invitation { ends_at, uses_left } = known.usage else {
            return refuse("this key is not an invitation");
        };
        if let Some(other) = self.keys.get(&key) {
            let is_repeated = other.invitation == invitation && matches!(other.usage, KeyUse::Holder { .. });
            return if is_repeated { Ok(0) } else { refuse("this key is in use") };
        }
        if ends_at <= stamp {
            return refuse("this invitation has expired: ask for another one");
        }
        let Some(uses_left) = uses_left.checked_sub(1) else {
            return refuse("this invitation was used already: ask for another one");
        };
        if node.is_nil() || self.holds(node) {
            return refuse("the uuid of the invited node is missing, or belongs to another node");
        }
        self.make_room(known.account, stamp)?;
        let usage = KeyUse::Holder { node };
        self.keys.insert(key, ListedKey { usage, invitation, made_by: invitation, added_at: stamp, ..known.clone() });
        let usage = KeyUse::Invitation { ends_at, uses_left };
        self.keys.insert(invitation, ListedKey { usage, ..known });
        Ok(self.changed(1))
    }

    fn holds(&self, node: NodeId) -> bool {
        self.keys.values().any(|key| key.usage == KeyUse::Holder { node })
    }

    /// Removes an account and revokes its keys, and those of its workers.
    pub(super) fn remove(&mut self, account: u64) -> Changed {
        if self.accounts.remove(&account).is_none() {
            return if self.removed.contains(&account) { Ok(0) } else { refuse("no such account") };
        }
        self.removed.insert(account);
        self.withdraw(|_, key| key.account == account);
        Ok(self.changed(1))
    }

    /// Removes the matching keys from the list. The keys that they made then count as made by their makers.
    fn drop_keys(&mut self, is_dropped: impl Fn(&ClientKey, &ListedKey) -> bool) {
        let dropped: BTreeMap<ClientKey, ListedKey> = self.keys.extract_if(.., |id, key| is_dropped(id, key)).collect();
        for key in self.keys.values_mut() {
            for _ in 0..dropped.len() {
                let Some(maker) = dropped.get(&key.made_by) else { break };
                key.made_by = maker.made_by;
            }
        }
    }

    /// Revokes the matching keys. Keys of people and nodes stay listed, so that their holders get a clear error.
    fn withdraw(&mut self, is_withdrawn: impl Fn(&ClientKey, &ListedKey) -> bool) {
        self.drop_keys(|id, key| is_withdrawn(id, key) && !key.has_holder());
        for (_, key) in self.keys.iter_mut().filter(|(id, key)| is_withdrawn(id, key)) {
            key.usage = KeyUse::Revoked;
        }
    }

    /// Revokes a key, with the tokens and invitations that it has made. `with_joined` also revokes the keys that joined
    /// through them, and so on, except those of masters. The last operator key is never revoked.
    pub(super) fn revoke(&mut self, key: ClientKey, with_joined: bool) -> Changed {
        if !self.keys.contains_key(&key) {
            return refuse("unknown key: see zg key list and zg token list");
        }
        let mut made = BTreeMap::<ClientKey, Vec<ClientKey>>::new();
        let follows = |listed: &ListedKey| !listed.has_holder() || with_joined && listed.role != Role::Master;
        for (id, listed) in self.keys.iter().filter(|(_, listed)| follows(listed)) {
            made.entry(listed.made_by).or_default().push(*id);
        }
        let (mut revoked, mut open) = (BTreeSet::new(), vec![key]);
        while let Some(next) = open.pop() {
            revoked.insert(next);
            open.extend(made.remove(&next).unwrap_or_default());
        }
        let is_operator = |key: &ListedKey| {
            key.account == 0 && key.role == Role::Client && matches!(key.usage, KeyUse::Holder { .. })
        };
        let operators = || self.keys.iter().filter(|(_, key)| is_operator(key)).map(|(id, _)| id);
        if operators().next().is_some() && operators().all(|id| revoked.contains(id)) {
            return refuse(match is_operator(&self.keys[&key]) && operators().count() == 1 {
                true => "this is the key of the last operator: invite another one first",
                false => "all operators joined through this key: revoke the keys one by one",
            });
        }
        let count = revoked.iter().filter(|id| self.keys[id].usage != KeyUse::Revoked).count();
        self.withdraw(|id, _| revoked.contains(id));
        Ok(self.changed(count as u64))
    }

    /// The keys through which a key was made, nearest first.
    fn origins(&self, key: &ListedKey) -> Vec<ClientKey> {
        let maker = |key: &ListedKey| self.keys.get_key_value(&key.made_by);
        let makers = std::iter::successors(maker(key), |(_, key)| maker(key));
        makers.take(ORIGINS_MAX).map(|(id, _)| *id).collect()
    }

    /// Revokes the key of a node.
    pub(super) fn revoke_node(&mut self, node: NodeId) {
        let keys =
            self.keys.values_mut().filter(|key| key.usage == KeyUse::Holder { node } && key.role != Role::Client);
        let revoked = keys.map(|key| key.usage = KeyUse::Revoked).count();
        self.changed(revoked as u64);
    }

    /// Sets the Unix user that runs the programs of an account. An empty name restores the account's default user id.
    pub(super) fn set_unix_user(&mut self, account: u64, id: u32, name: &str) -> Changed {
        let Some(known) = self.accounts.get_mut(&account) else { return refuse("no such account") };
        let unix_user = (!name.is_empty()).then(|| (id, name.to_owned()));
        let has_changed = known.unix_user != unix_user;
        known.unix_user = unix_user;
        Ok(u64::from(has_changed))
    }

    /// The account that a key belongs or belonged to.
    pub fn account_of(&self, key: ClientKey) -> Option<u64> {
        self.keys.get(&key).map(|key| key.account)
    }

    /// An account as the owner of jobs, with its Unix user.
    pub fn owner(&self, account: u64) -> JobOwner {
        let known = self.accounts.get(&account);
        let own_id = USER_ID_FIRST + known.map_or(0, |known| known.number);
        let (user_id, user_name) = known.and_then(|known| known.unix_user.clone()).unwrap_or((own_id, String::new()));
        JobOwner { account, user_id, user_name }
    }

    /// The record of an account, or of the operators.
    pub fn record(&self, account: u64) -> Option<AccountRecord> {
        let created_at = match self.accounts.get(&account) {
            Some(known) => known.created_at,
            None if account == 0 => WallTime(0),
            None => return None,
        };
        let keys = self.keys.iter().filter(|(_, key)| key.account == account);
        let keys = keys.filter_map(|(key, known)| known.record(*key, self.origins(known))).collect();
        let JobOwner { user_id, user_name, .. } = self.owner(account);
        Some(AccountRecord { account, created_at, user_id, user_name, keys })
    }

    /// The record of the account that owns a valid access token. It lists no key other than the token's.
    pub fn token_owner(&self, key: ClientKey, now: WallTime) -> Option<AccountRecord> {
        let known = self.keys.get(&key)?;
        let is_valid = matches!(known.usage, KeyUse::Token { ends_at, .. } if !has_ended(ends_at, now));
        let record = self.record(known.account).filter(|_| is_valid)?;
        Some(AccountRecord { keys: known.record(key, Vec::new()).into_iter().collect(), ..record })
    }

    pub fn records(&self) -> impl Iterator<Item = AccountRecord> + '_ {
        self.accounts.keys().filter_map(|account| self.record(*account))
    }

    pub fn encode(&self, to: &mut Writer) {
        to.varint(self.version).varint(self.accounts.len() as u64);
        for (account, DirectoryAccount { number, created_at, unix_user }) in &self.accounts {
            to.varint(*account).varint((*number).into()).varint(created_at.0);
            let (id, name) = unix_user.as_ref().map_or((0, ""), |(id, name)| (*id, name));
            to.varint(id.into()).string(name.as_bytes());
        }
        to.varint(self.removed.len() as u64);
        for account in &self.removed {
            to.varint(*account);
        }
        to.varint(self.keys.len() as u64);
        for (key, ListedKey { account, role, usage, invitation, made_by, added_at }) in &self.keys {
            to.plain(key).varint(*account).raw(&[*role as u8]).plain(invitation).plain(made_by).varint(added_at.0);
            match usage {
                KeyUse::Holder { node } => to.raw(&[0]).plain(node),
                KeyUse::Invitation { ends_at, uses_left } => to.raw(&[1]).varint(ends_at.0).varint((*uses_left).into()),
                KeyUse::Revoked => to.raw(&[2]),
                KeyUse::Token { scope, ends_at, note } => {
                    to.raw(&[3, *scope as u8]).varint(ends_at.0).string(note.as_bytes())
                }
            };
        }
    }

    pub fn decode(from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let invalid = |what| DecodeError::Body { what };
        let mut directory = Self { version: from.varint()?, ..Self::default() };
        for _ in 0..from.varint()? {
            let (account, number, created_at) = (from.varint()?, from.varint32()?, WallTime(from.varint()?));
            let (id, name) = (from.varint32()?, str::from_utf8(from.string()?));
            let name = name.map_err(|_| invalid("the name of a Unix user is not UTF-8"))?;
            let unix_user = (!name.is_empty()).then(|| (id, name.to_owned()));
            directory.accounts.insert(account, DirectoryAccount { number, created_at, unix_user });
        }
        for _ in 0..from.varint()? {
            directory.removed.insert(from.varint()?);
        }
        for _ in 0..from.varint()? {
            let (key, account, role) = (*from.plain()?, from.varint()?, Role::from_number(from.raw(1)?[0]));
            let (invitation, made_by, added_at) = (*from.plain()?, *from.plain()?, WallTime(from.varint()?));
            let usage = match from.raw(1)?[0] {
                0 => KeyUse::Holder { node: *from.plain()? },
                1 => KeyUse::Invitation { ends_at: WallTime(from.varint()?), uses_left: from.varint32()? },
                2 => KeyUse::Revoked,
                3 => {
                    let scope = Scope::from_number(from.raw(1)?[0]).ok_or(invalid("unknown scope of a token"))?;
                    let (ends_at, note) = (WallTime(from.varint()?), str::from_utf8(from.string()?));
                    KeyUse::Token { scope, ends_at, note: note.map_err(|_| invalid("a note is not UTF-8"))?.into() }
                }
                _ => return Err(invalid("unknown use of a key")),
            };
            let role = role.ok_or(invalid("unknown role of a key"))?;
            directory.keys.insert(key, ListedKey { account, role, usage, invitation, made_by, added_at });
        }
        Ok(directory)
    }
}

impl ListedKey {
    /// True if the key is, or was, that of a person or a node.
    fn has_holder(&self) -> bool {
        matches!(self.usage, KeyUse::Holder { .. } | KeyUse::Revoked)
    }

    fn is_usable(&self) -> bool {
        !matches!(self.usage, KeyUse::Revoked | KeyUse::Invitation { uses_left: 0, .. })
    }

    /// `None` if the key is no longer usable.
    fn record(&self, key: ClientKey, origins: Vec<ClientKey>) -> Option<KeyRecord> {
        let common = KeyRecord {
            key,
            kind: KeyKind::Connection,
            role: self.role,
            scope: Scope::Admin,
            added_at: self.added_at,
            ends_at: WallTime(0),
            uses_left: 0,
            note: String::new(),
            origins,
        };
        match &self.usage {
            KeyUse::Holder { .. } => Some(common),
            KeyUse::Invitation { ends_at, uses_left: uses_left @ 1.. } => {
                Some(KeyRecord { kind: KeyKind::Invitation, ends_at: *ends_at, uses_left: *uses_left, ..common })
            }
            KeyUse::Token { scope, ends_at, note } => {
                let (scope, ends_at, note) = (*scope, *ends_at, note.clone());
                Some(KeyRecord { kind: KeyKind::Token, scope, ends_at, note, ..common })
            }
            KeyUse::Invitation { .. } | KeyUse::Revoked => None,
        }
    }
}

fn after(stamp: WallTime, seconds: u64) -> WallTime {
    WallTime(stamp.0.saturating_add(seconds.saturating_mul(1_000_000)))
}

/// True if a token with this expiry time has expired.
fn has_ended(ends_at: WallTime, now: WallTime) -> bool {
    ends_at != WallTime(0) && ends_at <= now
}
