//! Keeps the keys of an account in sync with its cluster logins. Only the masters submit these
//! inputs.
//!
//! Each input is recorded in the journal, so an audit knows which keys were valid when a command
//! was signed.

use crate::crypto::is_usable;
use crate::event::emit;
use crate::ledger::{Applied, Ledger};
use crate::packed::pack;
use crate::record::LedgerInput;
use crate::reply::ensure;
use crate::text::hex;
use crate::{Account, AccountKey, Login, Name, PublicKey, Result, SignedCommand};

impl Ledger {
    /// Returns the account and key of a self-registration, if it is signed with that key. The
    /// signature proves that the sender has the key.
    pub fn offered_key(&self, command: &[u8]) -> Option<(Name, PublicKey)> {
        let command = SignedCommand::decode(command)
            .ok()
            .filter(|command| command.cluster == self.cluster)?;
        Some((
            command.account,
            command
                .registered_key()
                .filter(|key| command.is_signed_by(key))?,
        ))
    }

    /// The logins that have authorized keys, each with its account.
    pub fn logins(&self) -> impl Iterator<Item = (Name, Login)> {
        let accounts = self.accounts.by_name.iter();
        accounts.flat_map(|(name, account)| {
            account
                .keys
                .iter()
                .filter_map(|key| Some((*name, key.login?)))
        })
    }

    /// Makes a key the only key of a login. Like the reply to a registration, the reply contains
    /// the account's tid.
    pub fn add_key(
        &mut self,
        name: Name,
        pubkey: PublicKey,
        login: Login,
        epoch_us: u64,
    ) -> Applied {
        if let Err(rejection) = self.check_new_key(name, pubkey, login) {
            return self.unchanged(Err(rejection));
        }

        self.advance_time(epoch_us);
        self.revoke_keys(name, |key| key.login == Some(login) && key.pubkey != pubkey);
        let account = self.accounts.by_name.get_mut(&name).expect("checked above");
        match account.keys.iter_mut().find(|key| key.pubkey == pubkey) {
            Some(known) => known.login = Some(login),
            None => account.keys.push(AccountKey {
                pubkey,
                login: Some(login),
                last_nonce: 0,
            }),
        }
        account.has_had_key = true;
        let tid = account.tid;
        self.accounts.by_key.insert(pubkey, name);

        emit!(
            self,
            "account.key_added",
            account = name,
            pubkey = &*hex(&pubkey)
        );
        let reply = self.reply(Ok(pack(&tid)));
        self.applied(LedgerInput::KeyAdded(name, pubkey, login), reply)
    }

    fn is_contract(&self, name: Name) -> bool {
        [
            self.jobs_contract,
            self.registry_contract,
            self.market.rules.token.contract,
        ]
        .contains(&name)
    }

    fn check_new_key(&self, name: Name, pubkey: PublicKey, login: Login) -> Result<()> {
        let account = self.accounts.expect(name)?;
        ensure!(
            !self.is_contract(name),
            "account_exists",
            "'{name}' is the name of a contract"
        );
        ensure!(
            is_usable(&pubkey),
            "pubkey_invalid",
            "the key is not a usable Ed25519 public key"
        );
        let is_own = account
            .keys
            .iter()
            .any(|key| key.pubkey == pubkey && key.login.is_none_or(|its| its == login));
        let is_free = is_own || !self.accounts.by_key.contains_key(&pubkey);
        ensure!(
            is_free,
            "pubkey_exists",
            "this key is revoked, or belongs to another login"
        );
        Ok(())
    }

    /// Revokes the keys that `logins` have authorized.
    pub fn end_logins(&mut self, logins: &[(Name, Login)], epoch_us: u64) -> Applied {
        if logins.is_empty() {
            return self.unchanged(Ok(()));
        }
        self.advance_time(epoch_us);
        for (name, login) in logins {
            self.revoke_keys(*name, |key| key.login == Some(*login));
        }
        self.finish(LedgerInput::LoginsEnded(logins.to_vec()))
    }

    fn revoke_keys(&mut self, name: Name, is_revoked: impl Fn(&AccountKey) -> bool) {
        let Some(account) = self.accounts.by_name.get_mut(&name) else {
            return;
        };
        for key in account
            .keys
            .extract_if(.., |key| is_revoked(key))
            .collect::<Vec<_>>()
        {
            emit!(
                self,
                "account.key_revoked",
                account = name,
                pubkey = &*hex(&key.pubkey)
            );
        }
    }

    /// Revokes all keys of an account, and ends its protocols, offers and rentals. `heir` receives
    /// its money, including later payments and refunds.
    pub fn close_account(&mut self, name: Name, heir: Option<Name>, epoch_us: u64) -> Applied {
        if self.account(name).is_none() || self.is_contract(name) {
            return self.unchanged(Ok(()));
        }

        self.advance_time(epoch_us);
        self.revoke_keys(name, |_| true);
        let protocols = self
            .registry
            .protocols
            .keys()
            .filter(|key| key.owner == name);
        for key in protocols.copied().collect::<Vec<_>>() {
            self.end_protocol(key);
        }

        let offers = self
            .market
            .offers
            .values()
            .filter(|offer| offer.seller == name);
        for node in offers.map(|offer| offer.machine.uuid).collect::<Vec<_>>() {
            self.withdraw_offer(node);
        }
        for address in self.market.open.clone().into_values() {
            self.leave_agreement(address, name);
        }
        self.end_reservations_of(name);

        // An heir that has an heir of its own could create a cycle.
        if let Some(heir) =
            heir.filter(|heir| *heir != name && !self.tokens.heirs.contains_key(heir))
        {
            if self.account(heir).is_none() {
                self.accounts.open(
                    heir,
                    Account {
                        created: self.epoch(),
                        ..Account::default()
                    },
                );
            }
            self.tokens.heirs.insert(name, heir);
            for (contract, balance) in self
                .balances(name)
                .filter(|(_, it)| it.amount > 0)
                .collect::<Vec<_>>()
            {
                self.transfer_checked(contract, name, heir, balance, "the account was removed");
            }
        }

        emit!(self, "account.closed", account = name);
        self.finish(LedgerInput::AccountClosed(name, heir))
    }
}
