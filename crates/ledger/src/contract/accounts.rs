//! Accounts: registration, roles, and grants to contracts (ledger-rules.md, "Account actions").

use crate::arguments::unpack;
use crate::crypto::is_usable;
use crate::event::emit;
use crate::ledger::{Applied, Ledger};
use crate::record::LedgerInput;
use crate::reply::{ensure, reject};
use crate::table::accounts::{Account, Grant, OPERATOR, ROLES};
use crate::{Name, Result};

impl Ledger {
    pub fn account(&self, name: Name) -> Option<&Account> {
        self.accounts.by_name.get(&name)
    }

    pub(crate) fn is_operator(&self, name: Name) -> bool {
        self.accounts.has_roles(name, OPERATOR)
    }

    pub(crate) fn expect_operator(&self, sender: Name) -> Result<()> {
        ensure!(
            self.is_operator(sender),
            "not_authorized",
            "'{sender}' is not an operator"
        );
        Ok(())
    }

    /// Fails unless `sender` may act for `contract`. An account acts for itself, and operators act
    /// for contracts.
    pub(crate) fn expect_authority(&self, sender: Name, contract: Name) -> Result<()> {
        let may_act = sender == contract || self.is_operator(sender);
        ensure!(
            may_act,
            "not_authorized",
            "'{sender}' may not act for '{contract}'"
        );
        Ok(())
    }

    /// Validates a registration, and returns the new account with its name.
    pub(crate) fn check_registration(&self, sender: Name, body: &[u8]) -> Result<(Name, Account)> {
        let (name, key, account) = unpack(body, |from| {
            let name = from.name();
            let key = from.array();
            let account = Account {
                roles: from.u16(),
                email: from.text(0..=128),
                host: from.text(0..=128),
                description: from.text(0..=512),
                created: self.epoch(),
                ..Account::with_key(Some(key))
            };
            (name, key, account)
        })?;

        let is_self = !self.accounts.by_name.contains_key(&sender);
        ensure!(
            !is_self || self.is_registration_open,
            "registration_closed",
            "self-registration is closed: ask an operator"
        );
        let is_allowed = if is_self {
            account.roles == 0
        } else {
            self.is_operator(sender)
        };
        ensure!(
            is_allowed,
            "not_authorized",
            "only an operator may assign roles or register another account ('{name}')"
        );

        ensure!(
            !self.accounts.by_name.contains_key(&name),
            "account_exists",
            "account '{name}' already exists"
        );
        ensure!(
            is_usable(&key),
            "pubkey_invalid",
            "the key is not a usable Ed25519 public key"
        );
        if let Some(other) = self.accounts.by_key.get(&key) {
            reject!("pubkey_exists", "this key already belongs to '{other}'");
        }
        expect_roles(account.roles)?;
        Ok((name, account))
    }

    pub(crate) fn register_account(&mut self, sender: Name, body: &[u8]) -> Result<u32> {
        let (name, account) = self.check_registration(sender, body)?;
        let tid = self.accounts.open(name, account);
        emit!(
            self,
            "account.registered",
            account = name,
            tid = u64::from(tid)
        );
        Ok(tid)
    }

    /// Opens the keyless account through which a project is funded. Does nothing if the name is
    /// taken.
    pub fn open_project(&mut self, name: Name, epoch_us: u64) -> Applied {
        if self.account(name).is_some() {
            return self.unchanged(Ok(()));
        }
        self.advance_time(epoch_us);
        let account = Account {
            created: self.epoch(),
            description: "a project".into(),
            ..Account::default()
        };
        let tid = self.accounts.open(name, account);
        emit!(
            self,
            "account.registered",
            account = name,
            tid = u64::from(tid)
        );
        self.finish(LedgerInput::ProjectOpened(name))
    }

    pub(crate) fn set_roles(&mut self, sender: Name, body: &[u8]) -> Result<()> {
        let (name, roles) = unpack(body, |from| (from.name(), from.u16()))?;
        self.expect_operator(sender)?;
        self.accounts.expect(name)?;
        expect_roles(roles)?;
        let others = self
            .accounts
            .by_name
            .iter()
            .filter(|(other, _)| **other != name);
        let has_operator =
            roles & OPERATOR != 0 || others.into_iter().any(|(_, it)| it.roles & OPERATOR != 0);
        ensure!(
            has_operator,
            "last_operator",
            "'{name}' is the only operator: give the role to another account first"
        );
        self.accounts
            .by_name
            .get_mut(&name)
            .expect("checked above")
            .roles = roles;
        emit!(
            self,
            "account.roles",
            account = name,
            roles = u64::from(roles)
        );
        Ok(())
    }

    pub(crate) fn grant_code(&mut self, sender: Name, body: &[u8]) -> Result<()> {
        let (account, code) = self.unpack_grant(sender, body)?;
        self.accounts.expect(account)?;
        self.accounts.expect(code)?;
        let is_new = self.accounts.grants.insert(Grant { account, code });
        ensure!(
            is_new,
            "grant_exists",
            "'{account}' already has a grant for '{code}'"
        );
        emit!(self, "account.granted", account, code);
        Ok(())
    }

    pub(crate) fn revoke_code(&mut self, sender: Name, body: &[u8]) -> Result<()> {
        let (account, code) = self.unpack_grant(sender, body)?;
        let was_granted = self.accounts.grants.remove(&Grant { account, code });
        ensure!(
            was_granted,
            "grant_unknown",
            "'{account}' has no grant for '{code}'"
        );
        emit!(self, "account.revoked", account, code);
        Ok(())
    }

    fn unpack_grant(&self, sender: Name, body: &[u8]) -> Result<(Name, Name)> {
        let (account, code) = unpack(body, |from| (from.name(), from.name()))?;
        let is_contract = [self.jobs_contract, self.registry_contract].contains(&account);
        let may_grant = sender == account || is_contract && self.is_operator(sender);
        ensure!(
            may_grant,
            "not_authorized",
            "'{sender}' may not change the grants of '{account}'"
        );
        Ok((account, code))
    }
}

fn expect_roles(roles: u16) -> Result<()> {
    ensure!(
        roles & !ROLES == 0,
        "roles_invalid",
        "unknown role bits in {roles:#x}"
    );
    Ok(())
}
