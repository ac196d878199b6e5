//! Reads the ledger by path, as JSON: single rows, and lists in pages (ledger-rules.md, "REST").
//!
//! A page starts after a key, not at a position, so no row is skipped or repeated when others are
//! added or deleted between two requests. A key of two parts is written with a `-`, such as
//! `bob-alice`.
//!
//! The comments on the fields of the `...Json` types are their descriptions in the OpenAPI
//! document. Amounts are texts such as `12.3456 ZIG`.

mod accounts;
mod earnings;
mod jobs;
mod market;
mod reservations;
mod tasks;
mod workload;

use std::collections::BTreeMap;
use std::ops::Bound;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Value, json};

use crate::action::number_json;
use crate::ledger::Ledger;
use crate::reply::{reject, require};
use crate::text::{self, hex, uuid};
use crate::{ContributorRole, EventValue, LedgerEvent, Mailbox, Rejection, Result};

pub use accounts::{AccountJson, BalanceJson, CurrencyJson};
pub use earnings::{EarningsJson, PaymentJson, StatementJson};
pub use jobs::{ContributionJson, RecordedWorkJson, ResearchProtocolJson, ShardsJson};
pub use market::{AgreementJson, LetterJson, OfferJson, QuoteJson};
pub use reservations::ReservationJson;
pub use workload::WorkloadJson;

/// Default number of rows per page.
const LIMIT_DEFAULT: usize = 100;
const LIMIT_MAX: usize = 1000;
/// Maximum size of a page in bytes. A page ends early at this size, so that it fits into one
/// message.
const PAGE_SIZE_MAX: usize = 1 << 20;

/// The answer to a request.
#[derive(Clone, PartialEq, Debug)]
pub struct View {
    pub body: Value,
    /// The value of `after` for the next page; `None` on the last page.
    pub next: Option<String>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Ledger")]
pub struct LedgerJson {
    /// UUID of the cluster
    cluster: String,
    /// Number of the last record in the journal
    record: u64,
    /// Hash of the journal, in hex
    hash: String,
    /// Number of the current block
    height: u64,
    /// Time of the ledger, in seconds since 1970
    epoch: u64,
    /// Number of the last event
    seq: u64,
    /// Hash of the current block, in hex
    block_hash: String,
    /// Number of accounts
    accounts: usize,
    /// Number of workers for sale
    workers: usize,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Registry")]
pub struct RegistryJson {
    /// Account of the registry contract
    registry_contract: String,
}

impl Ledger {
    /// Reads a path such as `market/workers?idle=true`.
    pub fn view(&self, path: &str) -> Result<View> {
        self.view_with(&Mailbox::default(), path)
    }

    /// Reads a path of the ledger or of the mailbox.
    pub fn view_with(&self, mailbox: &Mailbox, path: &str) -> Result<View> {
        let (path, query) = path.split_once('?').unwrap_or((path, ""));
        let query = ViewParameters::parse(query)?;
        let parts = path
            .split('/')
            .map(decode)
            .collect::<Result<Vec<String>, _>>()?;

        match parts.iter().map(String::as_str).collect::<Vec<&str>>()[..] {
            ["ledger"] => query.row(self.ledger_json()),
            ["events"] => self.events_page(query),
            ["accounts"] => self.accounts_page(query),
            ["accounts", name] => query.row(self.account_json(name.parse()?)?),
            ["accounts", name, "balances"] => self.balances_page(name.parse()?, query),
            ["accounts", name, "history"] => self.history_page(name.parse()?, query),
            ["accounts", name, "statement"] => query.row(self.statement_json(name.parse()?)?),
            ["accounts", name, "grants"] => self.grants_page(name.parse()?, query),
            ["earnings"] => self.earnings_page(query),
            ["tokens", contract, code] => query.row(self.token_json(contract.parse()?, code)?),
            ["contracts", "jobs", "reg"] => query.row(RegistryJson {
                registry_contract: self.connected_registry().to_string(),
            }),
            ["contracts", "jobs", "workers"] => {
                self.contributions_page(ContributorRole::Worker, query)
            }
            ["contracts", "jobs", "workers", who, researcher] => query.row(
                self.contribution_json(ContributorRole::Worker, who.parse()?, researcher.parse()?)?,
            ),
            ["contracts", "jobs", "dispatchers"] => {
                self.contributions_page(ContributorRole::Dispatcher, query)
            }
            ["contracts", "jobs", "dispatchers", who, researcher] => {
                query.row(self.contribution_json(
                    ContributorRole::Dispatcher,
                    who.parse()?,
                    researcher.parse()?,
                )?)
            }
            ["contracts", "jobs", "jobs"] => self.rows_page(query),
            ["contracts", "jobs", "shards"] => query.row(self.shards_json()),
            ["contracts", "jobs", "shards", shard] => query.row(self.shard_json(shard)?),
            ["protocols"] => self.protocols_page(query),
            ["protocols", owner] => query.row(self.main_protocol_json(owner.parse()?)?),
            ["protocols", owner, researcher] => {
                query.row(self.protocol_json(owner.parse()?, researcher.parse()?)?)
            }
            ["market", "workers"] => self.market_workers_page(query),
            ["market", "workers", name] => query.row(self.market_worker_json(name)?),
            ["market", "quote"] => self.quote_json(query),
            ["market", "check"] => query.row(json!({ "command": self.check_command_line() })),
            ["market", "agreements"] => self.agreements_page(query),
            ["market", "agreements", address] => query.row(self.agreement_json(address)?),
            ["market", "mailbox"] => self.letters_page(mailbox, query),
            ["reservations"] => self.reservations_page(query),
            ["reservations", "workloads"] => self.workloads_page(query),
            ["reservations", "workloads", gwid] => query.row(self.workload_json(gwid)?),
            ["reservations", id] => query.row(self.reservation_json(id)?),
            ["tasks"] => self.tasks_page(query),
            ["tasks", id] => query.row(self.task_json(id)?),
            ["results"] => self.runs_page(query),
            ["results", id] => query.row(self.run_json(id)?),
            _ => reject!("path_unknown", "unknown path '{path}'"),
        }
    }

    fn ledger_json(&self) -> LedgerJson {
        LedgerJson {
            cluster: uuid(self.cluster),
            record: self.number(),
            hash: hex(&self.hash()),
            height: self.height(),
            epoch: self.epoch(),
            seq: self.seq,
            block_hash: hex(&self.block_hash()),
            accounts: self.accounts.by_name.len(),
            workers: self.market.offers.len(),
        }
    }

    /// Lists the most recent events. Older events are not kept.
    fn events_page(&self, query: ViewParameters) -> Result<View> {
        let (after, page) = query.page(value::<u64>)?;
        let first = self
            .recent
            .partition_point(|event| Some(event.seq) <= after);
        Ok(page.fill(
            self.recent
                .range(first..)
                .map(|event| (event.seq.to_string(), event_json(event))),
        ))
    }
}

fn event_json(event: &LedgerEvent) -> Value {
    let [seq, height, epoch] = [event.seq, event.height, event.epoch].map(number_json);
    let mut body = json!({ "seq": seq, "height": height, "epoch": epoch, "kind": event.kind });
    for (name, value) in &event.fields {
        body[name.as_ref()] = match value {
            EventValue::Name(name) => name.to_string().into(),
            EventValue::Number(number) => number_json(*number),
            EventValue::Asset(asset) => asset.to_string().into(),
            EventValue::Text(text) => text.as_str().into(),
            EventValue::Flag(flag) => (*flag).into(),
        };
    }
    body
}

/// The parameters after the `?`. Any parameter left unread is an error.
struct ViewParameters(Vec<(String, String)>);

impl ViewParameters {
    fn parse(text: &str) -> Result<Self> {
        let pair = |part: &str| {
            let (name, value) = part.split_once('=').unwrap_or((part, ""));
            // Forms encode a space as '+'.
            Ok((decode(name)?, decode(&value.replace('+', " "))?))
        };
        text.split('&')
            .filter(|part| !part.is_empty())
            .map(pair)
            .collect::<Result<_, _>>()
            .map(Self)
    }

    /// Removes and parses a parameter. An empty value counts as missing, because forms send empty
    /// fields too.
    fn take<T>(&mut self, name: &str, read: impl Fn(&str) -> Result<T>) -> Result<Option<T>> {
        let Some(place) = self.0.iter().position(|(known, _)| known == name) else {
            return Ok(None);
        };
        let (_, value) = self.0.remove(place);
        let named = |why: Rejection| Rejection {
            message: format!("{name}: {}", why.message),
            ..why
        };
        if value.is_empty() && name != "limit" {
            Ok(None)
        } else {
            read(&value).map(Some).map_err(named)
        }
    }

    fn finish(self) -> Result<()> {
        if let Some((name, _)) = self.0.first() {
            reject!("field_unknown", "unknown parameter '{name}'");
        }
        Ok(())
    }

    /// Answers with a single row.
    fn row(self, body: impl Serialize) -> Result<View> {
        self.finish()?;
        Ok(View {
            body: json!(body),
            next: None,
        })
    }

    /// Returns the key after which the page starts, and the page. Call this method after `take` has
    /// removed all filters.
    fn page<K>(mut self, read: impl Fn(&str) -> Result<K>) -> Result<(Option<K>, ViewPage)> {
        let limit = self.take("limit", |text| {
            let limit = text
                .parse()
                .ok()
                .filter(|limit| (1..=LIMIT_MAX).contains(limit));
            Ok(require!(
                limit,
                "limit_invalid",
                "must be 1 to {LIMIT_MAX}, not '{text}'"
            ))
        })?;
        let after = self.take("after", read)?;
        self.finish()?;
        Ok((
            after,
            ViewPage {
                limit: limit.unwrap_or(LIMIT_DEFAULT),
            },
        ))
    }
}

struct ViewPage {
    limit: usize,
}

impl ViewPage {
    /// Adds rows, each with its key, until the page is full.
    fn fill(self, rows: impl IntoIterator<Item = (String, impl Serialize)>) -> View {
        let mut body = Vec::new();
        let mut size = 0;
        let mut last = None;
        for (key, row) in rows {
            let row = json!(row);
            size += row.to_string().len();
            // Include the first row even if it exceeds the size limit, so that paging makes
            // progress.
            if body.len() == self.limit || size > PAGE_SIZE_MAX && !body.is_empty() {
                return View {
                    body: body.into(),
                    next: last,
                };
            }
            body.push(row);
            last = Some(key);
        }
        View {
            body: body.into(),
            next: None,
        }
    }
}

/// Decodes `%41` to `A`.
fn decode(text: &str) -> Result<String> {
    Ok(require!(
        text::unescaped(text),
        "field_invalid",
        "'{text}' has an invalid '%' sequence"
    ))
}

/// Parses a value that has no error code of its own.
fn value<T: FromStr>(text: &str) -> Result<T> {
    Ok(require!(
        text.parse().ok(),
        "field_invalid",
        "invalid value '{text}'"
    ))
}

/// Parses a key of two parts.
fn pair<A: FromStr, B: FromStr>(text: &str) -> Result<(A, B)> {
    let (first, second) = text.split_once('-').unwrap_or((text, ""));
    Ok((value(first)?, value(second)?))
}

/// Parses a comma-separated list of known keywords, ignoring case.
fn words(text: &str, known: &[&'static str]) -> Result<Vec<&'static str>> {
    let find = |word: &str| {
        let found = known
            .iter()
            .copied()
            .find(|known| known.eq_ignore_ascii_case(word));
        Ok(require!(
            found,
            "state_unknown",
            "'{word}' is not one of {}",
            known.join(", ")
        ))
    };
    text.split(',').map(find).collect()
}

/// True if there is no filter or the value is the wanted one.
fn is_wanted<T: PartialEq>(filter: Option<T>, value: T) -> bool {
    filter.is_none_or(|wanted| wanted == value)
}

/// The rows after a key, or all rows.
fn after_key<K: Ord, V>(rows: &BTreeMap<K, V>, after: Option<K>) -> impl Iterator<Item = (&K, &V)> {
    rows.range((
        after.map_or(Bound::Unbounded, Bound::Excluded),
        Bound::Unbounded,
    ))
}
