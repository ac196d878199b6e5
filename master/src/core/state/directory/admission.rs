//! How accounts and keys enter the directory: imports, invitations and tokens, and their limits.

use ledger::Name;
use wire::change::{NewInvitation, NewToken};
use wire::dashboard_session::EndedSessions;
use wire::record::AdmittedKey;
use wire::{AccountId, Audience, ClientKey, NodeId, Role, WallTime};

use super::super::outcome::Changed;
use super::{
    ACCOUNTS_MAX, AccountDirectory, DirectoryAccount, KEYS_MAX, KeyUse, ListedKey, RESERVED,
    gateway_account, has_ended, refuse,
};

const KEYS_PER_ACCOUNT_MAX: usize = 100;
/// Maximum number of keys of ephemeral workers and invitations of allocations per account. They are
/// counted separately from other keys.
const EPHEMERAL_KEYS_PER_ACCOUNT_MAX: usize = 2_000;

impl AccountDirectory {
    /// True if any of the keys to import is unknown.
    pub fn lacks(&self, seeds: &[AdmittedKey]) -> bool {
        self.keys.len() < KEYS_MAX && seeds.iter().any(|seed| !self.keys.contains_key(&seed.key))
    }

    /// Imports the keys of the first nodes and operators. Known keys do not change.
    pub(in crate::core::state) fn import(&mut self, seeds: &[AdmittedKey], stamp: WallTime) -> u64 {
        let before = self.keys.len();
        for seed in seeds {
            let Some(role) = Role::from_number(seed.role).filter(|_| self.keys.len() < KEYS_MAX)
            else {
                continue;
            };
            let account = if role == Role::Gateway {
                self.open_for_gateways(stamp)
            } else {
                AccountId::First
            };
            let key = ListedKey::new(
                account,
                role,
                KeyUse::Holder { node: seed.node },
                None,
                stamp,
            );
            self.keys.entry(seed.key).or_insert(key);
        }
        self.changed((self.keys.len() - before) as u64)
    }

    /// Returns the account of the gateways, and creates it if there is none.
    fn open_for_gateways(&mut self, stamp: WallTime) -> AccountId {
        let account = gateway_account();
        let number = self.next_number();
        self.accounts.entry(account).or_insert(DirectoryAccount {
            number,
            created_at: stamp,
            unix_user: None,
            is_operator: false,
        });
        account
    }

    /// Creates an invitation, and the account if it is new.
    pub(in crate::core::state) fn invite(
        &mut self,
        invited: &NewInvitation,
        made_by: Option<ClientKey>,
        stamp: WallTime,
    ) -> Changed {
        let NewInvitation {
            account,
            key,
            role,
            uses,
            seconds,
            ref allocation,
            is_private,
        } = *invited;

        if let Some(known) = self.keys.get(&key) {
            let is_same = (known.account, known.role) == (account, role);
            let is_invitation = matches!(known.usage, KeyUse::Invitation { .. });
            return if is_same && is_invitation {
                Ok(0)
            } else {
                refuse("this key is in use")
            };
        }

        let is_ephemeral = allocation.is_some();
        self.make_space(account, is_ephemeral, stamp)?;
        self.open(account, stamp)?;

        let usage = KeyUse::Invitation {
            ends_at: after(stamp, seconds),
            uses_left: uses,
        };
        let mut listed = ListedKey {
            is_ephemeral,
            allocation: allocation.clone(),
            ..ListedKey::new(account, role, usage, made_by, stamp)
        };
        if role == Role::Worker && account.is_first() {
            listed.inviter = made_by
                .and_then(|maker| self.account_of(maker))
                .unwrap_or_default();
        }
        if role == Role::Worker && is_private {
            listed.set_audience(Audience::Account(account));
        }

        self.keys.insert(key, listed);
        Ok(self.changed(1))
    }

    /// Creates an access token, and the account if it is new.
    pub(in crate::core::state) fn add_token(
        &mut self,
        token: NewToken,
        made_by: Option<ClientKey>,
        stamp: WallTime,
    ) -> Changed {
        let NewToken {
            account,
            key,
            scope,
            seconds,
            note,
        } = token;

        if let Some(known) = self.keys.get(&key) {
            let is_repeated =
                known.account == account && matches!(known.usage, KeyUse::Token { .. });
            return if is_repeated {
                Ok(0)
            } else {
                refuse("this key is in use")
            };
        }

        self.make_space(account, false, stamp)?;
        self.open(account, stamp)?;

        let ends_at = seconds.map(|seconds| after(stamp, seconds));
        let usage = KeyUse::Token {
            scope,
            ends_at,
            note,
            ended_sessions: EndedSessions::default(),
        };
        self.keys.insert(
            key,
            ListedKey::new(account, Role::Client, usage, made_by, stamp),
        );
        Ok(self.changed(1))
    }

    /// Creates an account if none has this name.
    fn open(&mut self, account: AccountId, stamp: WallTime) -> Changed<()> {
        if RESERVED.iter().any(|name| account.name() == Some(name)) {
            return refuse(format!(
                "'{account}' is reserved for the cluster: choose another name"
            ));
        }
        if account.prefix().is_some() {
            return refuse(format!(
                "'{account}' is the name of a project: choose a user name without '/'"
            ));
        }
        if self.removed.contains(&account) {
            return refuse("this name belonged to a removed account: choose another name");
        }

        if !account.is_first() && !self.has(account) {
            let id = Name::of(account);
            if let Some(other) = self
                .accounts
                .keys()
                .chain(&self.removed)
                .find(|other| Name::of(**other) == id)
            {
                return refuse(format!(
                    "'{account}' has the same id in the ledger as '{other}': choose another name"
                ));
            }

            let number = self.next_number();
            if number > ACCOUNTS_MAX {
                return refuse(format!(
                    "the limit of {ACCOUNTS_MAX} accounts, including removed ones, is reached"
                ));
            }
            self.accounts.insert(
                account,
                DirectoryAccount {
                    number,
                    created_at: stamp,
                    unix_user: None,
                    is_operator: false,
                },
            );
        }
        Ok(())
    }

    /// Fails if the account cannot have another key. Drops keys that are no longer usable.
    fn make_space(
        &mut self,
        account: AccountId,
        is_ephemeral: bool,
        stamp: WallTime,
    ) -> Changed<()> {
        self.drop_keys(|_, key| match key.usage {
            KeyUse::Token { ends_at, .. } => has_ended(ends_at, stamp),
            KeyUse::Invitation { ends_at, .. } => ends_at <= stamp,
            KeyUse::Holder { .. } | KeyUse::Revoked => false,
        });

        if self.keys.len() >= KEYS_MAX {
            // Revoked keys of the first nodes and operators stay listed, or their certificates
            // would admit them again.
            let is_seed =
                |key: &ListedKey| key.usage == KeyUse::Revoked && key.invitation.is_none();
            self.drop_keys(|_, key| !is_seed(key) && !key.is_usable());
        }
        if self.keys.len() >= KEYS_MAX {
            return refuse(format!(
                "the cluster has {KEYS_MAX} keys, which is the limit: revoke some"
            ));
        }

        let is_counted = |key: &&ListedKey| {
            key.account == account && key.is_usable() && key.is_ephemeral == is_ephemeral
        };
        let (max, what, remedy) = if is_ephemeral {
            (
                EPHEMERAL_KEYS_PER_ACCOUNT_MAX,
                "ephemeral workers and queued allocations",
                "wait until some have ended",
            )
        } else {
            (KEYS_PER_ACCOUNT_MAX, "keys and tokens", "revoke some")
        };
        if account.is_first() || self.keys.values().filter(is_counted).count() < max {
            return Ok(());
        }
        refuse(format!(
            "this account has {max} {what}, which is the limit: {remedy}"
        ))
    }

    /// Registers the key of an invited person, or of an invited node. A repeated request changes
    /// nothing.
    pub(in crate::core::state) fn join(
        &mut self,
        invitation: ClientKey,
        key: ClientKey,
        node: NodeId,
        is_ephemeral: bool,
        stamp: WallTime,
    ) -> Changed {
        let Some(known) = self.keys.get(&invitation).cloned() else {
            return refuse("this key is not an invitation");
        };
        let KeyUse::Invitation { ends_at, uses_left } = known.usage else {
            return refuse("this key is not an invitation");
        };

        if let Some(other) = self.keys.get(&key) {
            let is_repeated = other.invitation == Some(invitation)
                && matches!(other.usage, KeyUse::Holder { .. });
            return if is_repeated {
                Ok(0)
            } else {
                refuse("this key is in use")
            };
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
        if is_ephemeral && known.role != Role::Worker {
            return refuse("only workers can be ephemeral");
        }
        if known.is_ephemeral && !is_ephemeral {
            return refuse("this invitation is for an ephemeral worker: add --ephemeral");
        }

        let audience = self.audience_of_invitation(&known, stamp)?;

        let account = if known.role == Role::Gateway {
            self.open_for_gateways(stamp)
        } else {
            known.account
        };
        self.make_space(account, is_ephemeral, stamp)?;

        let usage = KeyUse::Holder { node };
        let mut holder = ListedKey {
            invitation: Some(invitation),
            is_ephemeral,
            inviter: known.inviter,
            ..ListedKey::new(account, known.role, usage, Some(invitation), stamp)
        };
        if known.role == Role::Worker {
            holder.set_audience(audience);
        }
        self.keys.insert(key, holder);

        let usage = KeyUse::Invitation { ends_at, uses_left };
        self.keys.insert(invitation, ListedKey { usage, ..known });
        Ok(self.changed(1))
    }

    /// The accounts that a worker may serve if it joins now. The invitation of an allocation serves
    /// the same accounts as its allocator, and is valid only while that allocator runs.
    fn audience_of_invitation(&self, invitation: &ListedKey, stamp: WallTime) -> Changed<Audience> {
        let Some(allocation) = &invitation.allocation else {
            return Ok(invitation.audience());
        };

        let account = invitation.account;
        match self.allocators.plan_of(account, allocation, stamp) {
            Some(plan) if plan.serves_all && self.is_operator(account) => Ok(Audience::Everybody),
            Some(_) => Ok(Audience::Account(account)),
            None => refuse(format!(
                "the allocator of {allocation} has stopped, so its invitations are invalid: start zg \
                 alloc again"
            )),
        }
    }

    fn holds(&self, node: NodeId) -> bool {
        self.keys
            .values()
            .any(|key| key.usage == KeyUse::Holder { node })
    }
}

fn after(stamp: WallTime, seconds: u64) -> WallTime {
    WallTime(stamp.0.saturating_add(seconds.saturating_mul(1_000_000)))
}
