//! Views of earnings: the payments to and from an account, its statement, and the sums between each
//! customer and account.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::Serialize;

use super::{View, ViewParameters, after_key, is_wanted, value};
use crate::ledger::Ledger;
use crate::rate::Due;
use crate::reply::require;
use crate::table::earnings::{Earning, Payer, Relation, Work};
use crate::table::rental::RentalUse;
use crate::text::address;
use crate::{Asset, Name, ProtocolKey, Result, Symbol};

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Payment")]
pub struct PaymentJson {
    /// Time, in seconds since 1970
    epoch: u64,
    /// The job, agreement or reservation
    work: String,
    /// Number of the job
    job: Option<u64>,
    /// worker, dispatcher or tester
    role: &'static str,
    /// The account that pays
    customer: String,
    /// The account that earns
    account: String,
    /// CPU time, or the duration of a rental
    quantity: String,
    /// Price for a unit
    rate: String,
    /// Amount; negative if this account has paid it
    sum: String,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Statement")]
pub struct StatementJson {
    /// Name
    account: String,
    /// The amounts that it can spend
    balances: Vec<String>,
    /// Its money that is locked in funds and rentals
    locked: Vec<LockedMoneyJson>,
    /// What it has earned, by customer
    earned: Vec<StatementRowJson>,
    /// What it has spent, by seller
    spent: Vec<StatementRowJson>,
    /// Its total earnings, by token
    earned_total: Vec<String>,
    /// Its total spending, by token
    spent_total: Vec<String>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "LockedMoney")]
struct LockedMoneyJson {
    /// The fund or lease
    #[serde(rename = "for")]
    purpose: String,
    /// Amount
    sum: String,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "StatementRow")]
struct StatementRowJson {
    /// The other account
    with: String,
    /// Amount
    sum: String,
    /// The part that is not paid yet
    due: String,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Earnings")]
pub struct EarningsJson {
    /// The account that pays
    customer: String,
    /// The account that earns
    account: String,
    /// Amount earned from research protocols
    protocols: String,
    /// Amount earned in the market
    agreements: String,
    /// Amount earned with reservations
    reservations: String,
    /// Total of the three amounts
    sum: String,
    /// The part that is not paid yet
    due: String,
}

/// An account's earnings and spending in one token.
#[derive(Default)]
struct Turnover {
    earned: Due,
    spent: Due,
}

fn due_text(due: Due, symbol: Symbol) -> String {
    let amount = due.units();
    Asset { amount, symbol }.to_string()
}

impl Ledger {
    /// An account's recent incoming and outgoing payments, newest first.
    pub(super) fn history_page(&self, name: Name, query: ViewParameters) -> Result<View> {
        self.accounts.expect(name)?;
        let (after, page) = query.page(value::<u64>)?;
        let earnings = self.earnings.recent.get(&name).into_iter().flatten().rev();
        let earnings = earnings.filter(|earning| after.is_none_or(|after| earning.seq < after));
        Ok(page
            .fill(earnings.map(|earning| (earning.seq.to_string(), earning_json(name, earning)))))
    }

    /// An account's statement: its balance, its locked money, its earnings and spending, and the
    /// part of each that is not paid out yet.
    pub(super) fn statement_json(&self, name: Name) -> Result<StatementJson> {
        self.accounts.expect(name)?;

        let mut earned = Vec::new();
        let mut spent = Vec::new();
        let mut sums = BTreeMap::<Symbol, Turnover>::new();
        for (relation, totals) in &self.earnings.totals {
            let Relation {
                customer,
                account,
                symbol,
            } = *relation;
            if name != account && name != customer {
                continue;
            }

            let symbol = Symbol::new(symbol).expect("the symbol belongs to a token");
            let amount = sum_of(totals);
            let sum = due_text(amount, symbol);
            let due = due_text(self.due_between(customer, account, symbol), symbol);

            let turnover = sums.entry(symbol).or_default();
            if name == account {
                earned.push(StatementRowJson {
                    with: customer.to_string(),
                    sum: sum.clone(),
                    due: due.clone(),
                });
                turnover.earned = turnover.earned.plus(amount);
            }
            if name == customer {
                spent.push(StatementRowJson {
                    with: account.to_string(),
                    sum,
                    due,
                });
                turnover.spent = turnover.spent.plus(amount);
            }
        }

        let earned_total = sums.iter().map(|(symbol, it)| due_text(it.earned, *symbol));
        let spent_total = sums.iter().map(|(symbol, it)| due_text(it.spent, *symbol));
        Ok(StatementJson {
            account: name.to_string(),
            balances: self
                .balances(name)
                .map(|(_, balance)| balance.to_string())
                .collect(),
            locked: self.locked_json(name),
            earned,
            spent,
            earned_total: earned_total.collect(),
            spent_total: spent_total.collect(),
        })
    }

    /// The funds and rentals in which money of an account is locked.
    fn locked_json(&self, name: Name) -> Vec<LockedMoneyJson> {
        let mut locked = Vec::new();
        for (ProtocolKey { researcher, .. }, protocol) in self
            .registry
            .protocols
            .iter()
            .filter(|(_, it)| it.fundaccount == name)
        {
            locked.push(LockedMoneyJson {
                purpose: format!("fund of {researcher}"),
                sum: protocol.fund.to_string(),
            });
        }

        for rental in self
            .rentals
            .open_ones()
            .filter(|rental| rental.buyer == name)
        {
            let purpose = format!("{}, with {}", rental_text(rental.usage), rental.seller);
            locked.push(LockedMoneyJson {
                purpose,
                sum: Asset::money(rental.escrow).to_string(),
            });
        }
        locked
    }

    /// The amount that a customer's funds owe an account.
    fn due_between(&self, customer: Name, account: Name, symbol: Symbol) -> Due {
        let protocols = self
            .registry
            .protocols
            .values()
            .filter(|it| (it.fundaccount, it.fund.symbol) == (customer, symbol));
        let debts = protocols
            .flat_map(|protocol| &protocol.debts)
            .filter(|(to, _)| to.contributor == account);
        debts
            .map(|(_, debt)| debt.due)
            .fold(Due::default(), Due::plus)
    }

    /// The sums that customers have paid, or owe, to each account.
    pub(super) fn earnings_page(&self, mut query: ViewParameters) -> Result<View> {
        let customer = query.take("customer", str::parse::<Name>)?;
        let account = query.take("account", str::parse::<Name>)?;
        let (after, page) = query.page(relation)?;
        let rows = after_key(&self.earnings.totals, after);
        let rows = rows
            .filter(|(of, _)| is_wanted(customer, of.customer) && is_wanted(account, of.account));
        Ok(page.fill(rows.map(
            |(
                Relation {
                    customer,
                    account,
                    symbol,
                },
                totals,
            )| {
                let symbol = Symbol::new(*symbol).expect("the symbol belongs to a token");
                let sum = |amount| Asset { amount, symbol }.to_string();
                let total = |payer: Payer| sum(totals[payer as usize].units());
                let row = EarningsJson {
                    customer: customer.to_string(),
                    account: account.to_string(),
                    protocols: total(Payer::Protocol),
                    agreements: total(Payer::Market),
                    reservations: total(Payer::Reservation),
                    sum: sum(sum_of(totals).units()),
                    due: sum(self.due_between(*customer, *account, symbol).units()),
                };
                (format!("{customer}-{account}-{}", symbol.raw()), row)
            },
        )))
    }
}

/// Parses the key of a row.
fn relation(key: &str) -> Result<Relation> {
    let parts: Vec<&str> = key.split('-').collect();
    let relation = match parts[..] {
        [customer, account, symbol] => {
            let names = customer.parse().ok().zip(account.parse().ok());
            names
                .zip(symbol.parse().ok())
                .map(|((customer, account), symbol)| Relation {
                    customer,
                    account,
                    symbol,
                })
        }
        _ => None,
    };
    Ok(require!(
        relation,
        "field_invalid",
        "'{key}' is not the key of a row"
    ))
}

fn sum_of(totals: &[Due]) -> Due {
    totals.iter().copied().fold(Due::default(), Due::plus)
}

fn rental_text(usage: RentalUse) -> String {
    match usage {
        RentalUse::Agreement(agreement) => format!("agreement {}", address(agreement)),
        RentalUse::Testing(agreement) => format!("checks of agreement {}", address(agreement)),
        RentalUse::Reservation(reservation) => format!("reservation {reservation}"),
    }
}

/// A row of the history of `name`. Outgoing payments are negative.
fn earning_json(name: Name, earning: &Earning) -> PaymentJson {
    let (job, role, work, time, rate) = match earning.work {
        Work::Job {
            job,
            role,
            time,
            rate,
        } => {
            let work = if job == 0 {
                "recorded time".to_owned()
            } else {
                format!("job {job}")
            };
            (
                (job != 0).then_some(job),
                role.word(),
                work,
                time,
                rate.to_string(),
            )
        }
        Work::Rental {
            usage, time, price, ..
        } => {
            let role = if matches!(usage, RentalUse::Testing(_)) {
                "tester"
            } else {
                "worker"
            };
            (
                None,
                role,
                rental_text(usage),
                time,
                format!("{}/hour", price.hourly()),
            )
        }
    };

    let sign = if earning.account == name { 1 } else { -1 };
    let sum = Asset {
        amount: sign * earning.work.earned().units(),
        symbol: earning.work.symbol(),
    };
    PaymentJson {
        epoch: earning.epoch,
        work,
        job,
        role,
        customer: earning.customer.to_string(),
        account: earning.account.to_string(),
        quantity: format!("{}.{:06} s", time / 1_000_000, time % 1_000_000),
        rate,
        sum: sum.to_string(),
    }
}
