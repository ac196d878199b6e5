//! Table of earnings: the latest payments to and from each account, and the total that each
//! customer has paid to each account.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use borsh::{BorshDeserialize, BorshSerialize};

use super::jobs::ContributorRole;
use super::rental::RentalUse;
use crate::rate::Due;
use crate::{Name, Rate, Symbol};

/// Maximum number of entries in an account's history.
const RECENT_MAX: usize = 1_000;

/// The contract that pays for work.
#[derive(Clone, Copy)]
pub(crate) enum Payer {
    Protocol,
    Market,
    Reservation,
}

/// A piece of work and its pay.
#[derive(Clone, Copy, PartialEq, Eq, Debug, BorshSerialize, BorshDeserialize)]
#[cfg_attr(test, derive(borsh::BorshSchema))]
pub(crate) enum Work {
    /// CPU time in microseconds. `job` is the number of the job; 0 = recorded by hand.
    Job {
        job: u64,
        role: ContributorRole,
        time: u64,
        rate: Rate,
    },
    /// The billed duration of a rental in microseconds, its hourly price, and the amount paid in
    /// smallest units.
    Rental {
        usage: RentalUse,
        time: u64,
        price: Rate,
        paid: i64,
    },
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, BorshSerialize, BorshDeserialize)]
#[cfg_attr(test, derive(borsh::BorshSchema))]
pub(crate) struct Earning {
    /// Number of the preceding event.
    pub(crate) seq: u64,
    /// Seconds since 1970.
    pub(crate) epoch: u64,
    /// The account that pays.
    pub(crate) customer: Name,
    /// The account that is paid.
    pub(crate) account: Name,
    pub(crate) work: Work,
}

/// A payer, a payee and a token.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, BorshSerialize, BorshDeserialize)]
#[cfg_attr(test, derive(borsh::BorshSchema))]
pub(crate) struct Relation {
    pub(crate) customer: Name,
    pub(crate) account: Name,
    /// See `Symbol::raw`.
    pub(crate) symbol: u64,
}

#[derive(Clone, PartialEq, Debug, Default, BorshSerialize, BorshDeserialize)]
#[cfg_attr(test, derive(borsh::BorshSchema))]
pub(crate) struct Earnings {
    /// Each account's recent incoming and outgoing payments, oldest first.
    pub(crate) recent: BTreeMap<Name, VecDeque<Earning>>,
    /// Lifetime earnings, indexed by `Payer`.
    pub(crate) totals: BTreeMap<Relation, [Due; 3]>,
}

impl Work {
    pub(crate) fn payer(&self) -> Payer {
        match self {
            Self::Job { .. } => Payer::Protocol,
            Self::Rental {
                usage: RentalUse::Agreement(_) | RentalUse::Testing(_),
                ..
            } => Payer::Market,
            Self::Rental {
                usage: RentalUse::Reservation(_),
                ..
            } => Payer::Reservation,
        }
    }

    pub(crate) fn earned(&self) -> Due {
        match *self {
            Self::Job { time, rate, .. } => rate.earned(time),
            Self::Rental { paid, .. } => Due::of(paid),
        }
    }

    pub(crate) fn symbol(&self) -> Symbol {
        let (Self::Job { rate, .. } | Self::Rental { price: rate, .. }) = self;
        rate.hourly().symbol
    }

    /// The sum of two payments for the same job or rental. `None` if they are for different things.
    fn plus(self, more: Self) -> Option<Self> {
        match (self, more) {
            (
                Self::Job {
                    job,
                    role,
                    time,
                    rate,
                },
                Self::Job { time: added, .. },
            ) if job != 0 => {
                let is_same = more
                    == Self::Job {
                        job,
                        role,
                        time: added,
                        rate,
                    };
                is_same.then_some(Self::Job {
                    job,
                    role,
                    time: time.checked_add(added)?,
                    rate,
                })
            }
            (
                Self::Rental {
                    usage,
                    time,
                    price,
                    paid,
                },
                Self::Rental {
                    time: added,
                    paid: more_paid,
                    ..
                },
            ) => {
                let is_same = more
                    == Self::Rental {
                        usage,
                        time: added,
                        price,
                        paid: more_paid,
                    };
                is_same.then_some(Self::Rental {
                    usage,
                    time: time.checked_add(added)?,
                    price,
                    paid: paid.checked_add(more_paid)?,
                })
            }
            (Self::Job { .. } | Self::Rental { .. }, _) => None,
        }
    }
}

impl Earnings {
    /// Adds a payment to the histories of both parties. Payments for the same job or rental are
    /// merged into one entry.
    pub(crate) fn add(&mut self, earning: Earning) {
        let Earning {
            customer,
            account,
            work,
            ..
        } = earning;
        for side in BTreeSet::from([customer, account]) {
            let recent = self.recent.entry(side).or_default();
            let is_between =
                |known: &Earning| (known.customer, known.account) == (customer, account);
            let same = recent
                .iter()
                .rposition(|known| is_between(known) && known.work.plus(work).is_some());
            let sum = same.and_then(|position| recent.remove(position)?.work.plus(work));
            if recent.len() == RECENT_MAX {
                recent.pop_front();
            }
            recent.push_back(Earning {
                work: sum.unwrap_or(work),
                ..earning
            });
        }

        let relation = Relation {
            customer,
            account,
            symbol: work.symbol().raw(),
        };
        let total = &mut self.totals.entry(relation).or_default()[earning.work.payer() as usize];
        *total = total.plus(earning.work.earned());
    }
}
