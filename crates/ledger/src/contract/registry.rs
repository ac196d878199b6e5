//! The registry contract: research protocols, and the payments from their funds (ledger-rules.md,
//! "Actions of the registry contract").

use crate::arguments::unpack;
use crate::event::emit;
use crate::ledger::Ledger;
use crate::rate::Due;
use crate::reply::ensure;
use crate::table::accounts::Grant;
use crate::table::jobs::{ContributorRole, ProtocolKey};
use crate::table::registry::{Creditor, Protocol};
use crate::{Asset, Name, Result, SignedCommand};

impl Ledger {
    pub fn protocol(&self, owner: Name, researcher: Name) -> Option<&Protocol> {
        self.registry
            .protocols
            .get(&ProtocolKey { owner, researcher })
    }

    /// The protocol that pays for a researcher's job, and its owner. `owner` = `None` selects the
    /// researcher's own protocol, or else the only protocol for that researcher.
    pub fn protocol_for(&self, owner: Option<Name>, researcher: Name) -> Result<(Name, &Protocol)> {
        self.expect_connected()?;
        let owner = match owner {
            Some(owner) => owner,
            None => {
                // Anybody can add a protocol for a researcher, and its owner chooses the nodes that
                // get the inputs.
                let main = self.registry.main_of(researcher)?.owner;
                let is_clear = main == researcher || self.registry.owners[&researcher].len() == 1;
                ensure!(
                    is_clear,
                    "protocol_ambiguous",
                    "several accounts fund '{researcher}': name one with --protocol"
                );
                main
            }
        };
        Ok((owner, self.registry.find(owner, researcher)?))
    }

    /// The owner and the `datadir` of each protocol that pays for a researcher.
    pub fn datadirs_for(&self, researcher: Name) -> impl Iterator<Item = (Name, &str)> {
        let owners = self.registry.owners.get(&researcher).into_iter().flatten();
        owners.map(move |owner| {
            (
                *owner,
                &*self.registry.protocols[&ProtocolKey {
                    owner: *owner,
                    researcher,
                }]
                    .datadir,
            )
        })
    }

    /// If this command deletes a protocol, returns the protocol's owner and researcher.
    pub fn deleted_protocol(command: &[u8]) -> Option<ProtocolKey> {
        let command = SignedCommand::decode(command).ok()?;
        let is_deletion = command.kind == crate::Kind::DeleteProtocol as u16;
        unpack(command.body, |from| ProtocolKey {
            owner: from.name(),
            researcher: from.name(),
        })
        .ok()
        .filter(|_| is_deletion)
    }

    /// CPU time in microseconds that a protocol's fund covers after its debts. 0 if there is no
    /// such protocol.
    pub fn covered_time(&self, owner: Name, researcher: Name) -> u64 {
        let Some(protocol) = self.protocol(owner, researcher) else {
            return 0;
        };
        let free =
            Due::of(protocol.fund.amount).minus(self.owed(ProtocolKey { owner, researcher }));
        // A dispatcher is paid for the same time.
        let [pay, dispatcher_pay] =
            [protocol.pay, protocol.dispatcher_pay].map(|rate| rate.hourly().amount as u128);
        free.time_at(pay + dispatcher_pay)
    }

    /// A protocol's total debt, including time that is not recorded yet.
    pub(crate) fn owed(&self, key: ProtocolKey) -> Due {
        let protocol = &self.registry.protocols[&key];
        let metered = self
            .jobs
            .metered
            .iter()
            .filter(|(of, _)| of.protocol == key);
        let metered = metered.map(|(of, time)| protocol.rate(of.role).earned(*time));
        protocol
            .debts
            .values()
            .map(|debt| debt.due)
            .chain(metered)
            .fold(Due::default(), Due::plus)
    }

    pub(crate) fn add_protocol(&mut self, sender: Name, body: &[u8]) -> Result<()> {
        let (key, protocol) = unpack(body, |from| {
            let title = from.text(1..=128);
            let owner = from.name();
            let researcher = from.name();
            let protocol = Protocol {
                title,
                datadir: from.text(0..=256),
                fundaccount: from.name(),
                fund: from.asset(),
                tokencontract: from.name(),
                dispatcher_pay: from.rate(),
                pay: from.rate(),
                debts: Default::default(),
                pays_by_hand: from.appended_flag(),
                admitted: Default::default(),
                dispatcher: None,
            };
            (ProtocolKey { owner, researcher }, protocol)
        })?;
        let ProtocolKey { owner, researcher } = key;
        let Protocol {
            fundaccount,
            fund,
            tokencontract,
            ..
        } = protocol;

        ensure!(
            sender == owner,
            "not_authorized",
            "'{sender}' may not add a protocol for '{owner}'"
        );
        ensure!(
            fund.amount > 0,
            "asset_invalid",
            "the fund must be positive, not {fund}"
        );
        self.accounts.expect(researcher)?;
        self.accounts.expect(fundaccount)?;
        let is_new = self.protocol(owner, researcher).is_none();
        ensure!(
            is_new,
            "protocol_exists",
            "'{owner}' already has a protocol for '{researcher}'"
        );
        self.check_fund_account(owner, &protocol)?;

        let dispatcher_pay = protocol.dispatcher_pay.of(fund.symbol)?;
        let pay = protocol.pay.of(fund.symbol)?;
        self.tokens
            .expect_balance(tokencontract, fundaccount, fund)?;

        self.tokens.lock(tokencontract, fundaccount, fund);
        self.registry.insert(
            key,
            Protocol {
                dispatcher_pay,
                pay,
                ..protocol
            },
        );
        emit!(self, "registry.protocol_added", owner, researcher, fund);
        Ok(())
    }

    /// Checks that the owner of a new protocol may spend the token from its `fundaccount`.
    fn check_fund_account(&self, owner: Name, protocol: &Protocol) -> Result<()> {
        let Protocol {
            fundaccount,
            fund,
            tokencontract,
            ..
        } = *protocol;

        // The fund is locked at once.
        let may_spend = owner == fundaccount || self.is_granted(fundaccount, owner);
        ensure!(
            may_spend,
            "grant_missing",
            "'{fundaccount}' has not allowed '{owner}' to spend its money"
        );
        self.expect_registry_grant()?;

        self.tokens.find(tokencontract, fund.symbol)?;
        let has_row = self
            .tokens
            .balance(tokencontract, fundaccount, fund.symbol)
            .is_some();
        ensure!(
            has_row,
            "balance_row_missing",
            "'{fundaccount}' has never held this token"
        );
        Ok(())
    }

    /// Adds money to a fund.
    pub(crate) fn fund_protocol(&mut self, sender: Name, body: &[u8]) -> Result<()> {
        let (owner, researcher, quantity) =
            unpack(body, |from| (from.name(), from.name(), from.asset()))?;
        let Protocol {
            fund,
            tokencontract,
            ..
        } = *self.registry.find(owner, researcher)?;

        ensure!(
            quantity.symbol == fund.symbol,
            "symbol_mismatch",
            "the amount must match the fund's token, as in {fund}"
        );
        ensure!(
            quantity.amount > 0,
            "asset_invalid",
            "the amount must be positive, not {quantity}"
        );
        self.tokens
            .expect_balance(tokencontract, sender, quantity)?;

        self.tokens.lock(tokencontract, sender, quantity);
        let protocol = self
            .registry
            .protocols
            .get_mut(&ProtocolKey { owner, researcher })
            .expect("found above");
        // Cannot overflow: the sum of all amounts is at most the supply.
        protocol.fund.amount += quantity.amount;
        emit!(self, "registry.funded", owner, researcher, quantity);
        Ok(())
    }

    /// Pays all contributors, and returns the rest of the fund.
    pub(crate) fn delete_protocol(&mut self, sender: Name, body: &[u8]) -> Result<()> {
        let (owner, researcher) = unpack(body, |from| (from.name(), from.name()))?;
        let key = ProtocolKey { owner, researcher };
        ensure!(
            sender == owner,
            "not_authorized",
            "'{sender}' may not delete a protocol of '{owner}'"
        );
        let Protocol { fund, .. } = *self.registry.find(owner, researcher)?;
        if self.jobs.metered.keys().any(|of| of.protocol == key) {
            self.expect_connected()?;
        }

        let due = Asset {
            amount: self.owed(key).units(),
            ..fund
        };
        let is_enough = due.amount <= fund.amount;
        ensure!(
            is_enough,
            "fund_exhausted",
            "{due} is due, but the fund has only {fund}: add money to it first"
        );

        self.end_protocol(key);
        Ok(())
    }

    /// Pays the contributors of a protocol as far as its fund allows, refunds the rest, and deletes
    /// the protocol.
    pub(super) fn end_protocol(&mut self, key: ProtocolKey) {
        let ProtocolKey { owner, researcher } = key;
        self.flush_metered(|of| of.protocol == key);
        // Without a connected registry, this time was not recorded, and never can be.
        self.jobs.metered.retain(|of, _| of.protocol != key);

        let debts: Vec<Creditor> = self.registry.protocols[&key]
            .debts
            .keys()
            .copied()
            .collect();
        for Creditor { role, contributor } in debts {
            self.pay(key, role, contributor);
        }

        let Protocol {
            fund,
            fundaccount,
            tokencontract,
            ..
        } = self.registry.protocols[&key];
        self.tokens.unlock(tokencontract, fundaccount, fund);
        self.registry.remove(key);
        emit!(
            self,
            "registry.protocol_deleted",
            owner,
            researcher,
            returned = fund
        );
    }

    fn is_granted(&self, account: Name, code: Name) -> bool {
        self.accounts.grants.contains(&Grant { account, code })
    }

    pub(crate) fn expect_registry_grant(&self) -> Result<()> {
        let registry = self.registry_contract;
        let is_granted = self.is_granted(registry, registry);
        ensure!(
            is_granted,
            "grant_missing",
            "'{registry}' needs a grant to itself to make payouts"
        );
        Ok(())
    }

    /// Pays a contributor the amount due, up to the fund's balance. A fraction of the smallest unit
    /// remains due. Returns the amount, which may be zero.
    pub(crate) fn pay(
        &mut self,
        key: ProtocolKey,
        role: ContributorRole,
        contributor: Name,
    ) -> Asset {
        let ProtocolKey { owner, researcher } = key;
        let protocol = self
            .registry
            .protocols
            .get_mut(&key)
            .expect("the caller has found it");
        let rate = protocol.rate(role);
        let memo = format!("payout {}: {}", role.word(), protocol.title);
        let Protocol {
            fundaccount,
            tokencontract,
            ..
        } = *protocol;

        let debt = protocol
            .debts
            .entry(Creditor { role, contributor })
            .or_default();
        let quantity = Asset {
            amount: debt.due.units().min(protocol.fund.amount),
            ..protocol.fund
        };
        let time = debt.pay(quantity.amount, rate);
        if *debt == Default::default() {
            protocol.debts.remove(&Creditor { role, contributor });
        }
        protocol.fund.amount -= quantity.amount;
        self.jobs.settle(role, contributor, researcher, time);

        if quantity.amount > 0 {
            self.tokens.unlock(tokencontract, contributor, quantity);
            let contract = tokencontract;
            let from = fundaccount;
            let to = contributor;
            emit!(
                self,
                "token.transferred",
                contract,
                from,
                to,
                quantity,
                memo = &*memo
            );
            emit!(
                self,
                "registry.paid",
                owner,
                researcher,
                contributor,
                quantity
            );
        }
        quantity
    }
}
