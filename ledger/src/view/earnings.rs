//! Views of earnings: the payments to an account, and the sums between each customer and account.

use serde_json::{Value, json};

use super::{View, ViewParameters, after_key, is_wanted, value};
use crate::action::number_json;
use crate::ledger::Ledger;
use crate::reply::require;
use crate::table::earnings::{Earning, Payer, Relation, Work};
use crate::table::jobs::ContributorRole;
use crate::text::address;
use crate::{Asset, Name, Result, Symbol};

impl Ledger {
    /// An account's recent earnings, newest first.
    pub(super) fn history_page(&self, name: Name, query: ViewParameters) -> Result<View> {
        self.accounts.expect(name)?;
        let (after, page) = query.page(value::<u64>)?;
        let earnings = self.earnings.recent.get(&name).into_iter().flatten().rev();
        let earnings = earnings.filter(|earning| after.is_none_or(|after| earning.seq < after));
        Ok(page.fill(earnings.map(|earning| (earning.seq.to_string(), earning_json(earning)))))
    }

    /// The sums that customers have paid, or owe, to each account.
    pub(super) fn earnings_page(&self, mut query: ViewParameters) -> Result<View> {
        let customer = query.take("customer", str::parse::<Name>)?;
        let account = query.take("account", str::parse::<Name>)?;
        let (after, page) = query.page(relation)?;
        let rows = after_key(&self.earnings.totals, after);
        let rows = rows.filter(|(of, _)| is_wanted(customer, of.customer) && is_wanted(account, of.account));
        Ok(page.fill(rows.map(|(Relation { customer, account, symbol }, totals)| {
            let symbol = Symbol::new(*symbol).expect("it is that of a token");
            let sum = |amount| Asset { amount, symbol }.to_string();
            let mut row = json!({ "customer": customer.to_string(), "account": account.to_string() });
            for (payer, total) in Payer::ALL.into_iter().zip(totals) {
                row[payer.word()] = sum(total.units()).into();
            }
            row["sum"] = sum(totals.iter().copied().fold(Default::default(), crate::rate::Due::plus).units()).into();
            let due = ContributorRole::ALL.iter().filter_map(|role| self.registry.due_to(*role, *account, *customer));
            let due = due.filter(|due| due.symbol == symbol).map(|due| due.amount).fold(0, i64::saturating_add);
            row["due"] = sum(due).into();
            (format!("{customer}-{account}-{}", symbol.raw()), row)
        })))
    }
}

/// Parses the key of a row.
fn relation(key: &str) -> Result<Relation> {
    let parts: Vec<&str> = key.split('-').collect();
    let relation = match parts[..] {
        [customer, account, symbol] => {
            let names = customer.parse().ok().zip(account.parse().ok());
            names.zip(symbol.parse().ok()).map(|((customer, account), symbol)| Relation { customer, account, symbol })
        }
        _ => None,
    };
    Ok(require!(relation, "field_invalid", "'{key}' is not the key of a row"))
}

fn earning_json(earning: &Earning) -> Value {
    let cpu_time = |time: u64| format!("{}.{:06} s", time / 1_000_000, time % 1_000_000);
    let (job, role, work, quantity, rate, sum) = match earning.work {
        Work::Job { job, role, time, rate } => {
            let work = if job == 0 { "recorded time".to_owned() } else { format!("job {job}") };
            let sum = Asset { amount: rate.earned(time).units(), ..rate.hourly() };
            ((job != 0).then_some(job), role.word(), work, cpu_time(time), rate.to_string(), sum)
        }
        Work::Agreement { agreement, blocks, price, lost } => {
            let work = format!("agreement {}", address(agreement));
            let (rate, sum) = (format!("{}/block", Asset::money(price)), Asset::money(blocks * price));
            let lost = Asset { amount: -(lost as i64), ..sum };
            match blocks {
                0 => (None, "worker", work, "wrong outputs".to_owned(), "deposit".to_owned(), lost),
                _ => (None, "worker", work, format!("{blocks} blocks"), rate, sum),
            }
        }
        Work::Reservation { reservation, time, rate, paid } => {
            let sum = Asset { amount: paid, ..rate.hourly() };
            (None, "worker", format!("reservation {reservation}"), cpu_time(time), rate.to_string(), sum)
        }
    };
    json!({
        "epoch": number_json(earning.epoch),
        "work": work,
        "job": job,
        "role": role,
        "customer": earning.customer.to_string(),
        "quantity": quantity,
        "rate": rate,
        "sum": sum.to_string(),
    })
}
