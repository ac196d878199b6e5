//! Tokens: creation, issue, transfer and retirement (ledger-rules.md, "Account actions").

use crate::arguments::unpack;
use crate::asset::AMOUNT_MAX;
use crate::event::emit;
use crate::ledger::Ledger;
use crate::reply::{ensure, require};
use crate::table::tokens::{Token, TokenKey};
use crate::{Asset, Name, Result};

impl Ledger {
    pub fn token(&self, contract: Name, symbol_code: u64) -> Option<&Token> {
        self.tokens.by_key.get(&TokenKey {
            contract,
            code: symbol_code,
        })
    }

    /// Returns all balances of an account, each with the token's contract.
    pub fn balances(&self, holder: Name) -> impl Iterator<Item = (Name, Asset)> {
        self.tokens.by_key.iter().filter_map(move |(key, token)| {
            let amount = *self.tokens.balances.get(&key.held_by(holder))?;
            Some((
                key.contract,
                Asset {
                    amount,
                    symbol: token.symbol,
                },
            ))
        })
    }

    pub(crate) fn create_token(&mut self, sender: Name, body: &[u8]) -> Result<()> {
        let (contract, issuer, maximum) =
            unpack(body, |from| (from.name(), from.name(), from.asset()))?;
        self.expect_authority(sender, contract)?;
        self.accounts.expect(contract)?;
        self.accounts.expect(issuer)?;
        expect_positive(maximum)?;

        let key = TokenKey::new(contract, maximum.symbol);
        ensure!(
            !self.tokens.by_key.contains_key(&key),
            "token_exists",
            "'{contract}' already has this token"
        );
        let market = self.market.rules.token.contract;
        let money = self.market.rules.token.symbol;
        let fits = key != TokenKey::new(market, money) || maximum.symbol == money;
        let example = Asset {
            amount: 1,
            symbol: money,
        };
        ensure!(
            fits,
            "symbol_mismatch",
            "the market needs this token with {} decimals: {example}",
            money.precision()
        );

        let token = Token {
            symbol: maximum.symbol,
            issuer,
            supply: 0,
            max_supply: maximum.amount,
        };
        self.tokens.by_key.insert(key, token);
        emit!(self, "token.created", contract, maximum_supply = maximum);
        Ok(())
    }

    pub(crate) fn issue_token(&mut self, sender: Name, body: &[u8]) -> Result<()> {
        let (contract, to, quantity, memo) = unpack(body, |from| {
            (from.name(), from.name(), from.asset(), from.text(0..=256))
        })?;
        let token = match self.first_issue(contract, sender, quantity) {
            Some(token) => token,
            None => self.expect_issuer(contract, sender, quantity)?,
        };
        self.accounts.expect(to)?;
        let max = Asset {
            amount: token.max_supply,
            ..quantity
        };
        ensure!(
            token.supply + quantity.amount <= max.amount,
            "supply_exceeded",
            "the supply would exceed the maximum of {max}"
        );

        self.tokens
            .by_key
            .entry(TokenKey::new(contract, token.symbol))
            .or_insert(token);
        self.tokens.change_supply(contract, to, quantity);
        emit!(self, "token.issued", contract, to, quantity, memo = &*memo);
        Ok(())
    }

    /// Returns the market's token if an operator is issuing it for the first time. Other tokens
    /// must be created first.
    fn first_issue(&self, contract: Name, sender: Name, quantity: Asset) -> Option<Token> {
        let is_market =
            self.market.rules.token.is(contract, quantity.symbol) && quantity.amount > 0;
        let is_first = is_market
            && self.token(contract, quantity.symbol.code()).is_none()
            && self.is_operator(sender);
        is_first.then_some(Token {
            symbol: quantity.symbol,
            issuer: sender,
            supply: 0,
            max_supply: AMOUNT_MAX,
        })
    }

    pub(crate) fn retire_token(&mut self, sender: Name, body: &[u8]) -> Result<()> {
        let (contract, quantity, memo) =
            unpack(body, |from| (from.name(), from.asset(), from.text(0..=256)))?;
        self.expect_issuer(contract, sender, quantity)?;
        self.tokens.expect_balance(contract, sender, quantity)?;
        self.tokens.change_supply(
            contract,
            sender,
            Asset {
                amount: -quantity.amount,
                ..quantity
            },
        );
        emit!(self, "token.retired", contract, quantity, memo = &*memo);
        Ok(())
    }

    fn expect_issuer(&self, contract: Name, sender: Name, quantity: Asset) -> Result<Token> {
        // Looked up by code alone, so that a wrong precision is reported only to the issuer.
        let token = self.token(contract, quantity.symbol.code());
        let token = require!(
            token,
            "token_unknown",
            "'{contract}' has no token {}",
            quantity.symbol.letters()
        );
        ensure!(
            token.issuer == sender,
            "not_authorized",
            "only the issuer '{}' may issue or retire this token",
            token.issuer
        );
        let token = *self.tokens.find(contract, quantity.symbol)?;
        expect_positive(quantity)?;
        Ok(token)
    }

    pub(crate) fn transfer(&mut self, sender: Name, body: &[u8]) -> Result<()> {
        let (contract, from, to, quantity, memo) = unpack(body, |from| {
            (
                from.name(),
                from.name(),
                from.name(),
                from.asset(),
                from.text(0..=256),
            )
        })?;
        ensure!(
            sender == from,
            "not_authorized",
            "'{sender}' may not transfer from account '{from}'"
        );
        ensure!(
            from != to,
            "transfer_to_self",
            "cannot transfer from '{from}' to itself"
        );
        self.accounts.expect(to)?;
        self.tokens.find(contract, quantity.symbol)?;
        expect_positive(quantity)?;
        self.tokens.expect_balance(contract, from, quantity)?;
        self.transfer_checked(contract, from, to, quantity, &memo);
        self.note_reservation_payment(from, to, &memo);
        Ok(())
    }

    /// Makes a transfer whose accounts and balance were checked.
    pub(crate) fn transfer_checked(
        &mut self,
        contract: Name,
        from: Name,
        to: Name,
        quantity: Asset,
        memo: &str,
    ) {
        self.tokens.transfer(contract, from, to, quantity);
        emit!(
            self,
            "token.transferred",
            contract,
            from,
            to,
            quantity,
            memo
        );
    }
}

fn expect_positive(quantity: Asset) -> Result<()> {
    ensure!(
        quantity.amount > 0,
        "asset_invalid",
        "the amount must be positive, not {quantity}"
    );
    Ok(())
}
