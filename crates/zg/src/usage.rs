//! `zg usage`, `zg budget` and `zg ledger statement`: what was used, what may be used, and what it has cost.

use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Args, Subcommand};
use client::quantity::parse_duration_ms;
use client::usage::{DAYS_DEFAULT, cost_text, efficiency, hours, hours_text, name_in_ledger};
use client::{Connection, shape};
use serde_json::{Value, json};
use wire::AccountId;
use wire::query::ListBudgets;
use wire::usage::{
    Budget, BudgetPeriod, BudgetRecord, BudgetUnit, DAY_US, HOUR_US, MeteredUse, UsageGroup,
    UsageRecord,
};

use super::context::{CommandResult, Context};
use super::failure::Failure;
use super::json_text::{self, plain};
use super::output::{Output, printable};

/// Show what jobs have held and used, and what it has cost
///
/// A run holds its CPUs, memory and GPUs from its start to its end, whatever its outcome. Operators see everything.
/// Others see their own jobs, the projects that they own, and the work on their own nodes.
#[derive(Args)]
pub struct UsageCommand {
    /// Only the jobs of this account or project
    name: Option<AccountId>,
    /// What the rows stand for
    #[arg(long, default_value = "user", value_parser = one_of(UsageGroup::ALL, UsageGroup::word))]
    by: UsageGroup,
    /// Number of days up to today, which begin at midnight UTC, e.g. 7d [default: 30d]
    #[arg(long, value_name = "DAYS", value_parser = parse_days)]
    since: Option<u32>,
}

#[derive(Subcommand)]
pub enum BudgetCommand {
    /// Set a budget; when it is used up, new chunks wait and running ones finish
    #[command(after_help = "Example:\n  zg budget set ann 1000 cpu-hours --per month")]
    Set {
        /// An account or a project
        name: AccountId,
        /// Number of hours
        #[arg(value_parser = parse_hours)]
        amount: u64,
        /// What is counted
        #[arg(default_value = "cpu-hours", value_parser = one_of(BudgetUnit::ALL, BudgetUnit::word))]
        unit: BudgetUnit,
        /// The period of the calendar, in UTC, after which it starts again
        #[arg(long, default_value = "month", value_parser = one_of(BudgetPeriod::ALL, BudgetPeriod::word))]
        per: BudgetPeriod,
    },
    /// Remove the budgets of an account or a project
    Remove {
        /// An account or a project
        name: AccountId,
        /// Only the budget in this unit
        #[arg(value_parser = one_of(BudgetUnit::ALL, BudgetUnit::word))]
        unit: Option<BudgetUnit>,
    },
    /// List budgets, and what is left of them
    List,
}

fn one_of<T: Copy + Send + Sync>(
    all: &'static [T],
    word: fn(T) -> &'static str,
) -> impl TypedValueParser<Value = T> {
    let find = move |text: String| {
        *all.iter()
            .find(|value| word(**value) == text)
            .expect("clap has checked it")
    };
    PossibleValuesParser::new(all.iter().copied().map(word)).map(find)
}

fn parse_days(text: &str) -> Result<u32, String> {
    let time_us = parse_duration_ms(text)
        .map_err(|error| error.to_string())?
        .saturating_mul(1_000);
    let days = u32::try_from(time_us / DAY_US)
        .ok()
        .filter(|days| *days > 0 && time_us.is_multiple_of(DAY_US));
    days.ok_or_else(|| "usage is kept by days: give a number of them, such as 1d or 30d".into())
}

/// Parses hours to microseconds.
fn parse_hours(text: &str) -> Result<u64, String> {
    let hours = text
        .parse::<f64>()
        .ok()
        .filter(|hours| (0.0..=1e9).contains(hours));
    Ok(
        (hours.ok_or("give a number of hours, such as 1000 or 0.5")? * HOUR_US as f64).round()
            as u64,
    )
}

impl UsageCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let (mut connection, output) = (context.connect()?, &context.output);
        let days = self.since.unwrap_or(DAYS_DEFAULT);
        let of = self.name.map(|name| {
            if name.name() == Some(ledger::OPERATOR_ACCOUNT) {
                AccountId::Operators
            } else {
                name
            }
        });
        let rows = connection.usage(self.by, days, of)?;
        let mut budgets = connection.list(ListBudgets::default())?;
        budgets.retain(|record| of.is_none_or(|name| record.holder == name));
        let account = connection.own_account()?;
        let money = read_statement(&mut connection, account).ok();
        let value = json!({
            "by": self.by.word(),
            "days": days,
            "usage": rows.iter().map(shape::usage_row).map(Value::from).collect::<Value>(),
            "budgets": budgets.iter().map(shape::budget).map(Value::from).collect::<Value>(),
            "statement": money,
        });
        output.object(value, || {
            let table = if rows.is_empty() {
                match of {
                    Some(name) => {
                        format!("no usage of {name} in {days} days that you may see. See: zg usage")
                    }
                    None => format!("nothing has run in {days} days"),
                }
            } else {
                usage_table(output, self.by, &rows)
            };
            let budgets = (!budgets.is_empty()).then(|| budget_table(output, &budgets));
            paragraphs([Some(table), budgets, money.as_ref().and_then(money_line)])
        });
        Ok(0)
    }
}

fn paragraphs(texts: impl IntoIterator<Item = Option<String>>) -> String {
    texts
        .into_iter()
        .flatten()
        .map(|text| text.trim_end().to_owned())
        .collect::<Vec<_>>()
        .join("\n\n")
}

fn usage_table(output: &Output, by: UsageGroup, rows: &[UsageRecord]) -> String {
    let mut total = MeteredUse::default();
    rows.iter().for_each(|row| total.add(&row.used));
    let (has_gpus, has_cost) = (total.gpus_held_us > 0, total.cost_nanos > 0);
    let group = by.word().to_uppercase();
    let columns = [
        (group.as_str(), true),
        ("OWNER", by == UsageGroup::Node),
        (">CPU-HOURS", true),
        (">CPU USED", true),
        (">GIB-HOURS", true),
        (">MEMORY USED", true),
        (">GPU-HOURS", has_gpus),
        (">FINISHED", true),
        (">COST", has_cost),
        (">PER CHUNK", has_cost),
    ];
    let cells = |name: String, owner: String, used: &MeteredUse| {
        let percent =
            |part: Option<f64>| part.map_or("-".into(), |part| format!("{:.0} %", 100.0 * part));
        let all = [
            name,
            owner,
            hours_text(hours(used.cpus_held_us)),
            percent(efficiency(used.cpu_used_us, used.cpus_held_us)),
            hours_text(shape::usage(used).memory_gib_hours),
            percent(efficiency(used.memory_used_mib_ms, used.memory_held_mib_ms)),
            hours_text(hours(used.gpus_held_us)),
            used.finished.to_string(),
            cost_text(used.cost_nanos),
            used.cost_nanos
                .checked_div(used.finished)
                .map_or("-".into(), cost_text),
        ];
        all.into_iter()
            .zip(columns)
            .filter(|(_, (_, is_shown))| *is_shown)
            .map(|(cell, _)| cell)
            .collect()
    };
    let unnamed = if by == UsageGroup::Node {
        "(several)"
    } else {
        "(none)"
    };
    let mut lines: Vec<Vec<String>> = Vec::new();
    for UsageRecord { name, owner, used } in rows {
        let name = if name.is_empty() {
            unnamed.into()
        } else {
            printable(name.as_bytes())
        };
        lines.push(cells(
            name,
            owner.map_or("cluster".into(), |owner| owner.to_string()),
            used,
        ));
    }
    if rows.len() > 1 {
        lines.push(cells("(total)".into(), String::new(), &total));
    }
    let headers: Vec<&str> = columns
        .iter()
        .filter(|(_, is_shown)| *is_shown)
        .map(|(header, _)| *header)
        .collect();
    output.table(&headers, &lines)
}

fn budget_table(output: &Output, budgets: &[BudgetRecord]) -> String {
    let line = |record: &BudgetRecord| {
        let (limit, used) = (record.budget.limit_us, record.used_us);
        let [limit, used, left] =
            [limit, used, limit.saturating_sub(used)].map(|time| hours_text(hours(time)));
        vec![
            record.holder.to_string(),
            limit,
            record.unit.to_string(),
            record.budget.period.to_string(),
            used,
            left,
        ]
    };
    output.table(
        &["BUDGET OF", ">LIMIT", "UNIT", "PER", ">USED", ">LEFT"],
        &budgets.iter().map(line).collect::<Vec<_>>(),
    )
}

impl BudgetCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let (mut connection, output) = (context.connect()?, &context.output);
        let name = match self {
            Self::Set {
                name,
                amount,
                unit,
                per,
            } => {
                connection.set_budget(
                    name,
                    unit,
                    Some(Budget {
                        limit_us: amount,
                        period: per,
                    }),
                )?;
                Some(name)
            }
            Self::Remove { name, unit } => {
                for known in BudgetUnit::ALL
                    .iter()
                    .filter(|known| unit.is_none_or(|unit| unit == **known))
                {
                    connection.set_budget(name, *known, None)?;
                }
                Some(name)
            }
            Self::List => None,
        };
        let mut budgets = connection.list(ListBudgets::default())?;
        budgets.retain(|record| name.is_none_or(|name| record.holder == name));
        output.value(
            "budgets",
            budgets.iter().map(shape::budget).map(Value::from).collect(),
            || match name {
                _ if !budgets.is_empty() => budget_table(output, &budgets),
                Some(name) => format!("{name} has no budget"),
                None => "no budgets".into(),
            },
        );
        Ok(0)
    }
}

fn read_statement(connection: &mut Connection, account: AccountId) -> Result<Value, Failure> {
    Ok(connection
        .view(&format!("accounts/{}/statement", name_in_ledger(account)))?
        .body)
}

fn items<'a>(statement: &'a Value, field: &str) -> &'a [Value] {
    statement[field].as_array().map_or(&[], Vec::as_slice)
}

/// The amounts in a field of a statement.
fn amounts(statement: &Value, field: &str) -> String {
    let amounts: Vec<String> = items(statement, field).iter().map(plain).collect();
    if amounts.is_empty() {
        "nothing".into()
    } else {
        amounts.join(" and ")
    }
}

/// Sums up a statement. `None` if no money has moved.
fn money_line(statement: &Value) -> Option<String> {
    let (spent, earned) = (
        amounts(statement, "spent_total"),
        amounts(statement, "earned_total"),
    );
    let line =
        format!("In all, you have spent {spent} and earned {earned}. See: zg ledger statement");
    (!items(statement, "spent_total").is_empty()).then_some(line)
}

/// `zg ledger statement`.
pub fn statement(context: &Context, account: Option<AccountId>) -> CommandResult {
    let mut connection = context.connect()?;
    let account = account.map_or_else(|| connection.own_account(), Ok)?;
    let statement = read_statement(&mut connection, account)?;
    context.output.value("statement", statement.clone(), || {
        let section = |field: &str, columns: &[&str]| {
            let rows = items(&statement, field);
            (!rows.is_empty()).then(|| {
                format!(
                    "{field}:\n{}",
                    json_text::table(&context.output, columns, rows)
                )
            })
        };
        let head = format!(
            "{} has {}",
            plain(&statement["account"]),
            amounts(&statement, "balances")
        );
        let of_sides = ["with", ">sum", ">due"];
        paragraphs([
            Some(head),
            section("locked", &["for", ">sum"]),
            section("earned", &of_sides),
            section("spent", &of_sides),
        ])
    });
    Ok(0)
}
