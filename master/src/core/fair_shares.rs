//! Divides a limited capacity between accounts, so that no account can starve the others.

use std::collections::BTreeMap;

use wire::{AccountId, Audience};

use super::state::Caller;

/// An account may use 1/`PER_ACCOUNT` of the capacity, but always at least one item.
const PER_ACCOUNT: usize = 8;
/// 1/`KEPT` of the capacity is reserved for nodes and operators.
const KEPT: usize = 10;

/// Each caller's usage of a limited resource, such as requests or bytes.
#[derive(Debug, Default)]
pub(super) struct Shares {
    total: usize,
    by_owner: BTreeMap<Owner, usize>,
}

/// A group of callers that share a limit.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Owner {
    /// All nodes and operators.
    Operators,
    Account(AccountId),
    /// The holders of invitations and revoked keys.
    Others,
}

impl From<Caller> for Owner {
    fn from(caller: Caller) -> Self {
        match caller {
            Caller::Operator(_) | Caller::Worker(Audience::Everybody) => Self::Operators,
            Caller::Account(account) | Caller::Worker(Audience::Account(account)) => {
                Self::Account(account)
            }
            Caller::Invited(_) | Caller::Revoked => Self::Others,
        }
    }
}

impl Shares {
    /// True if the owner may take `amount`, given a total capacity of `max`.
    pub(super) fn has_capacity(&self, owner: Owner, amount: usize, max: usize) -> bool {
        let total = self.total + amount;
        let own = self.by_owner.get(&owner).copied().unwrap_or(0);
        match owner {
            Owner::Operators => total <= max,
            Owner::Account(_) | Owner::Others => {
                total <= max - max / KEPT && (own == 0 || own + amount <= max / PER_ACCOUNT)
            }
        }
    }

    pub(super) fn take(&mut self, owner: Owner, amount: usize) {
        self.total += amount;
        *self.by_owner.entry(owner).or_default() += amount;
    }

    /// Releases an amount that was acquired with `take`.
    pub(super) fn give_back(&mut self, owner: Owner, amount: usize) {
        self.total -= amount;
        let own = self
            .by_owner
            .get_mut(&owner)
            .expect("the owner has taken it");
        *own -= amount;
        if *own == 0 {
            self.by_owner.remove(&owner);
        }
    }

    pub(super) fn total(&self) -> usize {
        self.total
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_account_cannot_starve_the_others() {
        let owner = |number: u32| Owner::Account(format!("u{number}").parse().unwrap());
        let mut shares = Shares::default();
        let take_all = |shares: &mut Shares, owner| {
            let mut taken = 0;
            while shares.has_capacity(owner, 1, 80) {
                shares.take(owner, 1);
                taken += 1;
            }
            taken
        };
        assert_eq!(take_all(&mut shares, owner(1)), 10);
        let others: usize = (2..20)
            .map(|account| take_all(&mut shares, owner(account)))
            .sum();
        assert_eq!(others, 62);
        assert_eq!(take_all(&mut shares, Owner::Operators), 8);
        shares.give_back(Owner::Operators, 8);
        shares.give_back(owner(1), 10);
        assert!(
            shares.has_capacity(owner(1), 10, 80),
            "a single large item is accepted"
        );
        assert!(!shares.has_capacity(owner(1), 11, 80));
        assert_eq!(shares.total(), 62);
    }
}
