//! Tokens, balances and escrow.
//!
//! Invariant: for each token, all balances and its escrow add up to the supply.

use std::collections::BTreeMap;

use borsh::{BorshDeserialize, BorshSerialize};

use crate::reply::{ensure, require};
use crate::{Asset, Name, Result, Symbol};

/// A token of a contract.
#[derive(Clone, Copy, PartialEq, Eq, Debug, BorshSerialize, BorshDeserialize)]
#[cfg_attr(test, derive(borsh::BorshSchema))]
pub struct Token {
    pub symbol: Symbol,
    pub issuer: Name,
    pub supply: i64,
    pub max_supply: i64,
}

/// Identifies a token, whatever its precision.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, BorshSerialize, BorshDeserialize)]
#[cfg_attr(test, derive(borsh::BorshSchema))]
pub(crate) struct TokenKey {
    pub(crate) contract: Name,
    /// See `Symbol::code`.
    pub(crate) code: u64,
}

impl TokenKey {
    pub(crate) fn new(contract: Name, symbol: Symbol) -> Self {
        let code = symbol.code();
        Self { contract, code }
    }

    pub(crate) fn held_by(self, holder: Name) -> BalanceKey {
        BalanceKey {
            token: self,
            holder,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, BorshSerialize, BorshDeserialize)]
#[cfg_attr(test, derive(borsh::BorshSchema))]
pub(crate) struct BalanceKey {
    pub(crate) token: TokenKey,
    pub(crate) holder: Name,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, BorshSerialize, BorshDeserialize)]
#[cfg_attr(test, derive(borsh::BorshSchema))]
pub(crate) struct Tokens {
    pub(crate) by_key: BTreeMap<TokenKey, Token>,
    /// The balances. A row is kept even when its balance falls to zero.
    pub(crate) balances: BTreeMap<BalanceKey, i64>,
    /// For each closed account, the account that receives its money. The mapping has no cycles.
    pub(crate) heirs: BTreeMap<Name, Name>,
    /// Amounts in escrow.
    locked: BTreeMap<TokenKey, i64>,
}

impl Tokens {
    /// Finds a token by its code. Fails if the precision differs.
    pub(crate) fn find(&self, contract: Name, symbol: Symbol) -> Result<&Token> {
        let token = self.by_key.get(&TokenKey::new(contract, symbol));
        let token = require!(
            token,
            "token_unknown",
            "'{contract}' has no token {}",
            symbol.letters()
        );
        let decimals = token.symbol.precision();
        let example = Asset {
            amount: 10_i64.pow(decimals as u32),
            symbol: token.symbol,
        };
        ensure!(
            token.symbol == symbol,
            "symbol_mismatch",
            "amounts of this token have {decimals} decimals, such as {example}"
        );
        Ok(token)
    }

    /// Returns an account's balance, or `None` if the account has no row for this token or the
    /// precision differs.
    pub(crate) fn balance(&self, contract: Name, holder: Name, symbol: Symbol) -> Option<i64> {
        self.find(contract, symbol).ok()?;
        self.balances
            .get(&TokenKey::new(contract, symbol).held_by(holder))
            .copied()
    }

    pub(crate) fn expect_balance(
        &self,
        contract: Name,
        holder: Name,
        quantity: Asset,
    ) -> Result<()> {
        let amount = self.balance(contract, holder, quantity.symbol).unwrap_or(0);
        let balance = Asset { amount, ..quantity };
        ensure!(
            amount >= quantity.amount,
            "balance_insufficient",
            "'{holder}' has {balance}, but needs {quantity}"
        );
        Ok(())
    }

    /// Changes a balance. The caller has checked that it stays at or above zero.
    fn add(&mut self, contract: Name, mut holder: Name, amount: Asset) {
        while let Some(heir) = self.heirs.get(&holder).filter(|_| amount.amount > 0) {
            holder = *heir;
        }
        let balance = self
            .balances
            .entry(TokenKey::new(contract, amount.symbol).held_by(holder))
            .or_default();
        *balance = balance
            .checked_add(amount.amount)
            .filter(|sum| *sum >= 0)
            .expect("the balance was checked");
    }

    /// Issues tokens to `holder`, or retires them if the quantity is negative.
    pub(crate) fn change_supply(&mut self, contract: Name, holder: Name, quantity: Asset) {
        let token = self
            .by_key
            .get_mut(&TokenKey::new(contract, quantity.symbol))
            .expect("the token was checked");
        token.supply += quantity.amount;
        self.add(contract, holder, quantity);
    }

    pub(crate) fn transfer(&mut self, contract: Name, from: Name, to: Name, quantity: Asset) {
        self.add(
            contract,
            from,
            Asset {
                amount: -quantity.amount,
                ..quantity
            },
        );
        self.add(contract, to, quantity);
    }

    /// Moves an amount from a balance into escrow.
    pub(crate) fn lock(&mut self, contract: Name, from: Name, quantity: Asset) {
        // Skip zero amounts: their token may not exist yet, and must not get balance rows.
        if quantity.amount > 0 {
            self.add(
                contract,
                from,
                Asset {
                    amount: -quantity.amount,
                    ..quantity
                },
            );
            *self
                .locked
                .entry(TokenKey::new(contract, quantity.symbol))
                .or_default() += quantity.amount;
        }
    }

    /// Pays an amount out of escrow.
    pub(crate) fn unlock(&mut self, contract: Name, to: Name, quantity: Asset) {
        if quantity.amount > 0 {
            *self
                .locked
                .entry(TokenKey::new(contract, quantity.symbol))
                .or_default() -= quantity.amount;
            self.add(contract, to, quantity);
        }
    }

    pub(crate) fn locked(&self, contract: Name, symbol: Symbol) -> i64 {
        self.locked
            .get(&TokenKey::new(contract, symbol))
            .copied()
            .unwrap_or(0)
    }

    pub(crate) fn check_invariants(&self) {
        for (key, token) in &self.by_key {
            let held = self
                .balances
                .range(key.held_by(Name(0))..=key.held_by(Name(u64::MAX)));
            let locked = self.locked.get(key).copied().unwrap_or(0);
            let sum =
                held.map(|(_, balance)| i128::from(*balance)).sum::<i128>() + i128::from(locked);
            assert_eq!(
                sum,
                i128::from(token.supply),
                "balances and escrow of {} are its supply",
                token.symbol
            );
            assert!((0..=token.max_supply).contains(&token.supply));
        }
        assert!(
            self.balances.values().all(|balance| *balance >= 0),
            "no balance is negative"
        );
    }
}
