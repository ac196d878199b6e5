//! Research protocols: the funds and rates from which contributors are paid.

use std::collections::{BTreeMap, BTreeSet};

use borsh::{BorshDeserialize, BorshSerialize};

use super::jobs::{ContributorRole, ProtocolKey};
use crate::rate::Due;
use crate::reply::require;
use crate::word::worded;
use crate::{Asset, Name, NodeUuid, Rate, Result};

/// The time for which the runs of a dismissed node still count while they are being stopped, in
/// microseconds.
const STOPPING_US: u64 = 60_000_000;

/// A protocol of an owner for a researcher.
#[derive(Clone, PartialEq, Debug, BorshSerialize, BorshDeserialize)]
#[cfg_attr(test, derive(borsh::BorshSchema))]
pub struct Protocol {
    pub title: String,
    pub datadir: String,
    /// The account that receives the rest of the fund when the protocol is deleted.
    pub fundaccount: Name,
    /// Money in escrow, from which contributors are paid.
    pub fund: Asset,
    pub tokencontract: Name,
    pub dispatcher_pay: Rate,
    pub pay: Rate,
    /// Unpaid amounts for recorded time.
    pub(crate) debts: BTreeMap<Creditor, Debt>,
    /// True if contributors are paid only when somebody calls `payout`.
    pub pays_by_hand: bool,
    /// The nodes of other accounts that the protocol's owner has admitted.
    pub(crate) admitted: BTreeMap<NodeUuid, AdmittedWorker>,
    /// The account that is credited for dispatching its jobs; `None` = the cluster's account.
    pub(crate) dispatcher: Option<Name>,
}

worded!(
    /// The reason why a node is no longer admitted.
    AdmissionEnd { Dismissed = "dismissed", Suspect = "suspect" }
);

/// A node that may run the jobs of a protocol.
#[derive(Clone, PartialEq, Eq, Debug, BorshSerialize, BorshDeserialize)]
#[cfg_attr(test, derive(borsh::BorshSchema))]
pub(crate) struct AdmittedWorker {
    pub(crate) seller: Name,
    /// The name of the node.
    pub(crate) name: String,
    pub(crate) cpus: u32,
    /// All admitted CPUs are paid for up to this time, in microseconds since 1970.
    pub(crate) counted_until_us: u64,
    pub(crate) end: Option<Dismissal>,
}

/// The reason for the end of an admission, and its time.
#[derive(Clone, Copy, PartialEq, Eq, Debug, BorshSerialize, BorshDeserialize)]
#[cfg_attr(test, derive(borsh::BorshSchema))]
pub(crate) struct Dismissal {
    pub(crate) reason: AdmissionEnd,
    /// Time of the dismissal, in microseconds since 1970.
    pub(crate) at_us: u64,
}

impl AdmittedWorker {
    /// Returns the CPU time that can still be counted for work between `since` and `now`. All times
    /// are in microseconds.
    pub(crate) fn allowance(&self, since: u64, now: u64) -> u64 {
        let until = self.end.map_or(now, |end| now.min(end.at_us + STOPPING_US));
        until
            .saturating_sub(self.counted_until_us.max(since))
            .saturating_mul(self.cpus.into())
    }

    /// Uses up a part of the allowance.
    pub(crate) fn count(&mut self, since: u64, time: u64) {
        self.counted_until_us = self.counted_until_us.max(since) + time.div_ceil(self.cpus.into());
    }
}

/// A contributor whom a protocol has to pay.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, BorshSerialize, BorshDeserialize)]
#[cfg_attr(test, derive(borsh::BorshSchema))]
pub(crate) struct Creditor {
    pub(crate) role: ContributorRole,
    pub(crate) contributor: Name,
}

/// A protocol's debt to a contributor.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, BorshSerialize, BorshDeserialize)]
#[cfg_attr(test, derive(borsh::BorshSchema))]
pub(crate) struct Debt {
    /// Unpaid time in microseconds.
    pub(crate) time: u64,
    pub(crate) due: Due,
}

impl Debt {
    pub(crate) fn add(&mut self, time: u64, due: Due) {
        *self = Self {
            time: self.time.saturating_add(time),
            due: self.due.plus(due),
        };
    }

    /// Subtracts a payment. Returns the time that it paid for.
    pub(crate) fn pay(&mut self, units: i64, rate: Rate) -> u64 {
        let due = self.due.minus(Due::of(units));
        // A remainder below one unit stays due, but its time counts as paid.
        let left = if due.units() == 0 {
            0
        } else {
            rate.time_for(due).min(self.time)
        };
        let paid = self.time - left;
        *self = Self { time: left, due };
        paid
    }
}

impl Protocol {
    pub fn rate(&self, role: ContributorRole) -> Rate {
        match role {
            ContributorRole::Worker => self.pay,
            ContributorRole::Dispatcher => self.dispatcher_pay,
        }
    }
}

#[derive(Clone, PartialEq, Debug, Default, BorshSerialize, BorshDeserialize)]
#[cfg_attr(test, derive(borsh::BorshSchema))]
pub(crate) struct Registry {
    pub(crate) protocols: BTreeMap<ProtocolKey, Protocol>,
    /// The owners of each researcher's protocols.
    pub(crate) owners: BTreeMap<Name, BTreeSet<Name>>,
}

impl Registry {
    pub(crate) fn find(&self, owner: Name, researcher: Name) -> Result<&Protocol> {
        let protocol = self.protocols.get(&ProtocolKey { owner, researcher });
        Ok(require!(
            protocol,
            "protocol_unknown",
            "'{owner}' has no protocol for '{researcher}'"
        ))
    }

    /// The debt of a researcher's protocols to a contributor, in the token of the first protocol
    /// that has a debt.
    pub(crate) fn due_to(
        &self,
        role: ContributorRole,
        contributor: Name,
        researcher: Name,
    ) -> Option<Asset> {
        let owners = self.owners.get(&researcher).into_iter().flatten();
        let debts = owners.filter_map(|owner| {
            let protocol = &self.protocols[&ProtocolKey {
                owner: *owner,
                researcher,
            }];
            let units = protocol
                .debts
                .get(&Creditor { role, contributor })?
                .due
                .units();
            Some(Asset {
                amount: units,
                ..protocol.fund
            })
            .filter(|due| due.amount > 0)
        });

        debts.reduce(|sum, due| {
            let is_same = sum.symbol == due.symbol;
            if is_same {
                Asset {
                    amount: sum.amount.saturating_add(due.amount),
                    ..sum
                }
            } else {
                sum
            }
        })
    }

    /// Returns the protocol that pays by default: the researcher's own protocol, or else the first
    /// owner's.
    pub(crate) fn main_of(&self, researcher: Name) -> Result<ProtocolKey> {
        let owners = self.owners.get(&researcher);
        let owners = require!(owners, "protocol_unknown", "'{researcher}' has no protocol");
        let owner = owners
            .get(&researcher)
            .or(owners.first())
            .copied()
            .expect("a researcher without owners is removed");
        Ok(ProtocolKey { owner, researcher })
    }

    /// Clears the time of a contributor's debts, because the row that counted it was deleted. A
    /// fraction of the smallest unit remains due.
    pub(crate) fn clear_unpaid_time(&mut self, creditor: Creditor, researcher: Name) {
        for &owner in self.owners.get(&researcher).into_iter().flatten() {
            let protocol = self.protocols.get_mut(&ProtocolKey { owner, researcher });
            if let Some(debt) = protocol.and_then(|it| it.debts.get_mut(&creditor)) {
                debt.time = 0;
            }
        }
    }

    pub(crate) fn insert(&mut self, key: ProtocolKey, protocol: Protocol) {
        self.protocols.insert(key, protocol);
        self.owners
            .entry(key.researcher)
            .or_default()
            .insert(key.owner);
    }

    /// Removes a protocol that exists.
    pub(crate) fn remove(&mut self, key: ProtocolKey) {
        self.protocols.remove(&key);
        let owners = self
            .owners
            .get_mut(&key.researcher)
            .expect("each protocol has its owner here");
        owners.remove(&key.owner);
        if owners.is_empty() {
            self.owners.remove(&key.researcher);
        }
    }

    pub(crate) fn check_invariants(&self) {
        let listed = self.owners.iter().flat_map(|(&researcher, owners)| {
            owners
                .iter()
                .map(move |&owner| ProtocolKey { owner, researcher })
        });
        assert_eq!(
            listed.collect::<BTreeSet<_>>(),
            self.protocols.keys().copied().collect()
        );
        assert!(
            self.protocols
                .values()
                .all(|protocol| protocol.fund.amount >= 0),
            "no fund is negative"
        );
    }
}
