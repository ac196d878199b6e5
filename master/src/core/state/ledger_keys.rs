//! Keeps the ledger's keys and accounts in sync with the logins and accounts of the cluster.
//!
//! A login authorizes a signing key by sending that key's self-registration. See
//! `doc/internals/decisions/0025-one-identity.md`.

use ledger::{Login, Name, PublicKey};
use wire::{AccountId, ClientKey, Scope};

use super::{Caller, RequestOutcome, State, gateway_account};

/// The ledger's account for which every operator may sign.
fn operator_name() -> Name {
    ledger::OPERATOR_ACCOUNT
        .parse()
        .expect("it is a valid name")
}

impl State {
    /// Returns the account and key that this command authorizes on behalf of its sender, if any.
    pub fn authorized_key(&self, command: &[u8], sender: ClientKey) -> Option<(Name, PublicKey)> {
        let ledger = self.ledger.as_ref()?;
        let (name, key) = ledger.offered_key(command)?;
        let (own, is_first_key) = match self.caller(sender) {
            Caller::Operator(_) if name == operator_name() => (name, false),
            Caller::Operator(AccountId::First) => return None,
            Caller::Operator(account) | Caller::Account(account)
                if account != gateway_account() =>
            {
                (
                    Name::of(account),
                    ledger
                        .account(name)
                        .is_none_or(|account| !account.has_had_key),
                )
            }
            Caller::Operator(_)
            | Caller::Account(_)
            | Caller::Worker(_)
            | Caller::Invited(_)
            | Caller::Revoked => {
                return None;
            }
        };

        // A token that may only submit jobs must not gain access to the money of an account that
        // has had a key before.
        (name == own && (self.directory.scope(sender) == Scope::Admin || is_first_key))
            .then_some((name, key))
    }

    /// Revokes the signing keys of logins that were revoked, have expired, or no longer belong to
    /// operators.
    pub(super) fn end_logins(&mut self, journal: &mut Vec<u8>) {
        let Some(ledger) = &mut self.ledger else {
            return;
        };
        let has_ended = |(name, login): &(Name, Login)| match self
            .directory
            .caller(ClientKey(*login), self.stamp)
        {
            Caller::Operator(_) => false,
            Caller::Account(_) => *name == operator_name(),
            Caller::Worker(_) | Caller::Invited(_) | Caller::Revoked => true,
        };
        let ended: Vec<(Name, Login)> = ledger.logins().filter(has_ended).collect();
        journal.extend(ledger.end_logins(&ended, self.stamp.0).record);
    }

    /// Closes the ledger's account of a person who was removed.
    pub(super) fn close_account(
        &mut self,
        account: AccountId,
        heir: Option<AccountId>,
        journal: &mut Vec<u8>,
    ) {
        if let Some(ledger) = &mut self.ledger {
            journal.extend(
                ledger
                    .close_account(Name::of(account), heir.map(Name::of), self.stamp.0)
                    .record,
            );
        }
    }

    /// The account whose secrets a name in the ledger may use.
    pub fn owner_of_secrets(&self, name: Name) -> Option<AccountId> {
        let user = self
            .directory
            .of_ledger(name)
            .filter(|account| *account != gateway_account());
        user.or(self
            .ledger
            .as_ref()?
            .is_of_operators(name)
            .then_some(AccountId::First))
    }

    /// Refuses an order in which a field that could hold a password contains anything but the name
    /// of a secret. The leader checks this, so that a password never enters the log. The error does
    /// not repeat the value.
    pub fn check_secrets_of_order(&self, command: &[u8]) -> Result<(), RequestOutcome> {
        let Some((customer, fields)) = self
            .ledger
            .as_ref()
            .map(|ledger| ledger.secrets_in(command))
        else {
            return Ok(());
        };

        let owner = customer.and_then(|name| self.owner_of_secrets(name));
        match fields
            .iter()
            .find(|(_, name)| owner.is_none_or(|owner| self.secrets.find(owner, name).is_none()))
        {
            Some((field, _)) => Err(RequestOutcome::refused(format!(
                "orders are public, so {field} must name a secret of the customer. To create one: zg secret set NAME"
            ))),
            None => Ok(()),
        }
    }
}
