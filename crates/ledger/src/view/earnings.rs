//! Views of earnings: the payments to and from an account, its statement, and the sums between each
//! customer and account.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::{View, ViewParameters, after_key, is_wanted, value};
use crate::action::number_json;
use crate::ledger::Ledger;
use crate::rate::Due;
use crate::reply::require;
use crate::table::earnings::{Earning, Payer, Relation, Work};
use crate::table::rental::RentalUse;
use crate::text::address;
use crate::{Asset, Name, ProtocolKey, Result, Symbol};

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
    pub(super) fn statement_json(&self, name: Name) -> Result<Value> {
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
                earned.push(json!({ "with": customer.to_string(), "sum": sum, "due": due }));
                turnover.earned = turnover.earned.plus(amount);
            }
            if name == customer {
                spent.push(json!({ "with": account.to_string(), "sum": sum, "due": due }));
                turnover.spent = turnover.spent.plus(amount);
            }
        }

        let earned_total = sums.iter().map(|(symbol, it)| due_text(it.earned, *symbol));
        let spent_total = sums.iter().map(|(symbol, it)| due_text(it.spent, *symbol));
        Ok(json!({
            "account": name.to_string(),
            "balances": self.balances(name).map(|(_, balance)| balance.to_string()).collect::<Value>(),
            "locked": self.locked_json(name),
            "earned": earned,
            "spent": spent,
            "earned_total": earned_total.collect::<Value>(),
            "spent_total": spent_total.collect::<Value>(),
        }))
    }

    /// The funds and rentals in which money of an account is locked.
    fn locked_json(&self, name: Name) -> Vec<Value> {
        let mut locked = Vec::new();
        for (ProtocolKey { researcher, .. }, protocol) in self
            .registry
            .protocols
            .iter()
            .filter(|(_, it)| it.fundaccount == name)
        {
            locked.push(
                json!({ "for": format!("fund of {researcher}"), "sum": protocol.fund.to_string() }),
            );
        }

        for rental in self
            .rentals
            .open_ones()
            .filter(|rental| rental.buyer == name)
        {
            let purpose = format!("{}, with {}", rental_text(rental.usage), rental.seller);
            locked.push(json!({ "for": purpose, "sum": Asset::money(rental.escrow).to_string() }));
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
                let mut row =
                    json!({ "customer": customer.to_string(), "account": account.to_string() });
                for (payer, total) in Payer::ALL.into_iter().zip(totals) {
                    row[payer.word()] = sum(total.units()).into();
                }
                row["sum"] = sum(sum_of(totals).units()).into();
                row["due"] = sum(self.due_between(*customer, *account, symbol).units()).into();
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
fn earning_json(name: Name, earning: &Earning) -> Value {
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
    json!({
        "epoch": number_json(earning.epoch),
        "work": work,
        "job": job,
        "role": role,
        "customer": earning.customer.to_string(),
        "account": earning.account.to_string(),
        "quantity": format!("{}.{:06} s", time / 1_000_000, time % 1_000_000),
        "rate": rate,
        "sum": sum.to_string(),
    })
}
