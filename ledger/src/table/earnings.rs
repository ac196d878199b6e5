//! Table of earnings: the latest payments to each account, and the sums that each customer has paid it.

use std::collections::{BTreeMap, VecDeque};

use borsh::{BorshDeserialize, BorshSerialize};

use super::agreement::Address;
use super::jobs::ContributorRole;
use crate::rate::Due;
use crate::word::worded;
use crate::{Name, Rate, Symbol};

/// Maximum number of entries in an account's history.
const RECENT_MAX: usize = 1_000;

worded!(
    /// The contract that pays for work.
    Payer { Protocol = "protocols", Market = "agreements", Reservation = "reservations" }
);

/// A piece of work and its pay.
#[derive(Clone, Copy, PartialEq, Eq, Debug, BorshSerialize, BorshDeserialize)]
pub(crate) enum Work {
    /// CPU time in microseconds. `job` is the number of the job; 0 = recorded by hand.
    Job { job: u64, role: ContributorRole, time: u64, rate: Rate },
    /// Blocks at a price in smallest units. Zero blocks = an output was wrong, and `lost` units of the deposit were
    /// destroyed.
    Agreement { agreement: Address, blocks: u64, price: u64, lost: u64 },
    /// A container's CPU time in microseconds, and the amount paid in smallest units. The amount never exceeds the
    /// reservation's escrow.
    Reservation { reservation: u32, time: u64, rate: Rate, paid: i64 },
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, BorshSerialize, BorshDeserialize)]
pub(crate) struct Earning {
    /// Number of the preceding event.
    pub(crate) seq: u64,
    /// Seconds since 1970.
    pub(crate) epoch: u64,
    /// The account that pays.
    pub(crate) customer: Name,
    pub(crate) work: Work,
}

/// A payer, a payee and a token.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, BorshSerialize, BorshDeserialize)]
pub(crate) struct Relation {
    pub(crate) customer: Name,
    pub(crate) account: Name,
    /// See `Symbol::raw`.
    pub(crate) symbol: u64,
}

#[derive(Clone, PartialEq, Debug, Default, BorshSerialize, BorshDeserialize)]
pub(crate) struct Earnings {
    /// Recent earnings of each account, oldest first.
    pub(crate) recent: BTreeMap<Name, VecDeque<Earning>>,
    /// Lifetime earnings, indexed by `Payer`.
    pub(crate) totals: BTreeMap<Relation, [Due; 3]>,
}

impl Work {
    pub(crate) fn payer(&self) -> Payer {
        match self {
            Self::Job { .. } => Payer::Protocol,
            Self::Agreement { .. } => Payer::Market,
            Self::Reservation { .. } => Payer::Reservation,
        }
    }

    pub(crate) fn earned(&self) -> Due {
        match *self {
            Self::Job { time, rate, .. } => rate.earned(time),
            Self::Reservation { paid, .. } => Due::of(paid),
            Self::Agreement { blocks, price, .. } => Due::of((blocks * price) as i64),
        }
    }
}

impl Earnings {
    pub(crate) fn add(&mut self, account: Name, earning: Earning, symbol: Symbol) {
        let recent = self.recent.entry(account).or_default();
        if recent.len() == RECENT_MAX {
            recent.pop_front();
        }
        recent.push_back(earning);
        let relation = Relation { customer: earning.customer, account, symbol: symbol.raw() };
        let total = &mut self.totals.entry(relation).or_default()[earning.work.payer() as usize];
        *total = total.plus(earning.work.earned());
    }
}
