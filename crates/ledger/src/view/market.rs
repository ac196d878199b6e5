//! Views of offers, agreements and letters.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Value, json};

use super::{View, ViewParameters, after_key, is_wanted, value, words};
use crate::action::{LargeNumber, size_rate_text};
use crate::contract::market::{NoDeal, Purchase, block_price};
use crate::contract::rentals::BLOCK_US;
use crate::ledger::Ledger;
use crate::reply::require;
use crate::text::{self, base64, from_hex, hex, uuid};
use crate::{
    Address, Agreement, AgreementWorker, Asset, Digest, Mailbox, Name, Offer, Result, public_key_of,
};

/// The states accepted by the filter. EXPIRED never matches: an agreement is settled in the block
/// in which it expires.
const STATES: [&str; 4] = ["CREATED", "ACTIVE", "EXPIRED", "SETTLED"];

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Offer")]
pub struct OfferJson {
    /// Account of the worker
    account: String,
    /// Number of the registration
    index: u32,
    /// The key that has signed the offer and receives its letters, in hex
    pubkey: String,
    /// Display name
    name: String,
    /// Name of the node
    node: String,
    /// Its name in orders
    node_id: String,
    /// Its UUID
    node_uuid: String,
    /// The projects and accounts that it serves; empty = all
    to: Vec<String>,
    /// Number of CPUs
    cpus: u32,
    /// Memory in MiB
    memory: LargeNumber,
    /// Disk space for volumes in GiB
    disk: u64,
    /// The reserved part of cpu, memory and disk
    #[schemars(with = "BTreeMap<String, u64>")]
    reserved: Value,
    /// Amount for a block
    price: String,
    /// Price of a CPU, such as 1 ZIG/cpu-hour
    cpu_price: String,
    /// Price of memory, such as 0.1 ZIG/gib-hour
    memory_price: String,
    /// Price of volumes
    disk_price: String,
    /// Maximum length of an agreement, in blocks
    max_length: LargeNumber,
    /// Kind of work; empty = any
    app_type: String,
    /// True if it also tests other workers
    tester: bool,
    /// True if its owner signs each order
    sign_orders: bool,
    /// True if a part of it is rented
    busy: bool,
    /// Address of the agreement that rents the whole worker
    agreement: Option<String>,
    /// Share of the time that it was up, from 0 to 1000
    uptime: u64,
    /// Counters of its past agreements, and a score from 0 to 1000
    #[schemars(with = "BTreeMap<String, u64>")]
    reputation: Value,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Quote")]
pub struct QuoteJson {
    /// The sellers
    workers: Vec<String>,
    /// Cost of the workers
    work: String,
    /// Number of testers
    testers: usize,
    /// Maximum cost of the testers
    testing: String,
    /// The sum of both
    cost: String,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Agreement")]
pub struct AgreementJson {
    /// 0x and 40 hex digits
    address: String,
    /// The account that bought it
    client: String,
    /// The key that has signed the purchase and receives the client's letters, in hex
    client_pubkey: String,
    /// The workers that were bought
    workers: Vec<AgreementWorkerJson>,
    /// The workers that test them
    testers: Vec<AgreementTesterJson>,
    /// Amount for a block, of all workers together
    price: String,
    /// Number of workers that do the same work
    redundancy: u32,
    /// Kind of work
    app_type: String,
    /// First block
    start: u64,
    /// Last block
    end: LargeNumber,
    /// Amount that is locked
    escrow: String,
    /// UUID of its job
    job: Option<String>,
    /// CREATED, ACTIVE or SETTLED
    state: &'static str,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "AgreementWorker")]
struct AgreementWorkerJson {
    /// Account of the worker
    account: String,
    /// UUID of its node
    node_uuid: String,
    /// Its public key, in hex
    pubkey: String,
    /// Amount for a block
    price: String,
    /// Its endpoint; may be empty
    endpoint: String,
    /// Port for data
    dtport: u16,
    /// Port of the endpoint
    port: u16,
    /// Block in which it accepted the agreement
    acked_at: Option<u64>,
    /// Number of blocks in which it was up
    blocks_up: u64,
    /// Amount that it has received
    paid: String,
    /// Number of checks that it has passed
    checks_passed: u64,
    /// True if it has failed a check that the testers passed
    check_failed: bool,
    /// pass or fail
    verdict: Option<&'static str>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "AgreementTester")]
struct AgreementTesterJson {
    /// Account of the tester
    account: String,
    /// Its public key, in hex
    pubkey: Option<String>,
    /// Block in which it was chosen
    since: u64,
    /// Amount that it has received
    paid: String,
    /// Number of checks that it has answered
    reports: u64,
    /// Number of answered checks in which its output was correct
    agreed: u64,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Letter")]
pub struct LetterJson {
    /// Hash of the letter, in hex
    id: String,
    /// Account of the sender
    from: String,
    /// Address of the agreement
    topic: String,
    /// Block after which it is deleted
    expires: u64,
    /// The sealed content, in base64
    payload: String,
    /// The sender's signature, in hex
    signature: String,
}

impl Ledger {
    /// Lists offers. The filters match workers in the same way as a purchase does.
    pub(super) fn market_workers_page(&self, mut query: ViewParameters) -> Result<View> {
        let length = query.take("min_length", value::<u64>)?;
        let price = query.take("max_price", Asset::money_units)?;
        let app_type = query.take("app_type", value::<String>)?;
        let is_idle = query.take("idle", value::<bool>)?;
        let seller = query.take("account", str::parse::<Name>)?;
        let buyer = query.take("to", str::parse::<Name>)?;
        let (after, page) = query.page(value::<u32>)?;
        let is_shown = |offer: &&Offer| {
            Some(offer.index) > after
                && offer.max_length >= length.unwrap_or(0)
                && block_price(offer.whole_price()) <= price.unwrap_or(u64::MAX)
                && (offer.app_type.is_empty()
                    || app_type
                        .as_ref()
                        .is_none_or(|wanted| *wanted == offer.app_type))
                && is_wanted(is_idle, self.rentals.is_free(offer.machine.uuid))
                && is_wanted(seller, offer.seller)
                && buyer.is_none_or(|buyer| offer.serves(buyer))
        };
        let mut offers: Vec<&Offer> = self.market.offers.values().filter(is_shown).collect();
        offers.sort_by_key(|offer| offer.index);
        Ok(page.fill(
            offers
                .into_iter()
                .map(|offer| (offer.index.to_string(), self.offer_json(offer))),
        ))
    }

    /// Returns the offer with the given `node_id`, or the only offer of the account with the given
    /// name.
    pub(super) fn market_worker_json(&self, word: &str) -> Result<OfferJson> {
        let offer = match self.market.offer_by_id(word) {
            Some(offer) => offer,
            None => self.market.offer_of(word.parse()?, "")?,
        };
        Ok(self.offer_json(offer))
    }

    fn offer_json(&self, offer: &Offer) -> OfferJson {
        let mut reputation = json!(self.reputation(offer.seller));
        reputation["score"] = self.reputation(offer.seller).score().into();
        let (machine, [_, memory_price, disk_price]) = (&offer.machine, offer.unit_prices());
        let reserved = self
            .reserved(|node| node == machine.node_id)
            .remove(&machine.node_id)
            .unwrap_or_default();

        OfferJson {
            account: offer.seller.to_string(),
            index: offer.index,
            pubkey: hex(&offer.pubkey),
            name: offer.name.clone(),
            node: machine.name.clone(),
            node_id: machine.node_id.clone(),
            node_uuid: uuid(machine.uuid),
            to: offer.to.iter().map(Name::to_string).collect(),
            cpus: machine.cpus,
            memory: machine.memory.into(),
            disk: offer.disk,
            reserved: json!(reserved),
            price: Asset::money(block_price(offer.whole_price())).to_string(),
            cpu_price: offer.cpu_price().to_string(),
            memory_price: size_rate_text(memory_price),
            disk_price: size_rate_text(disk_price),
            max_length: offer.max_length.into(),
            app_type: offer.app_type.clone(),
            tester: offer.is_tester,
            sign_orders: offer.signs_orders,
            busy: !self.rentals.is_free(machine.uuid),
            agreement: self.rentals.agreement_on(machine.uuid).map(text::address),
            uptime: self.uptime(offer),
            reputation,
        }
    }

    /// The current cost of a purchase. Testers are drawn only at the purchase, so the quote assumes
    /// the most expensive ones.
    pub(super) fn quote_json(&self, mut query: ViewParameters) -> Result<View> {
        let client = query
            .take("client", str::parse::<Name>)?
            .unwrap_or_default();
        let length = require!(
            query.take("length", value::<u64>)?,
            "field_invalid",
            "'length' is missing"
        );
        let purchase = Purchase {
            client,
            length,
            redundancy: query.take("redundancy", value::<u32>)?.unwrap_or(1),
            max_price: query.take("max_price", Asset::money_units)?,
            app_type: query.take("app_type", value::<String>)?.unwrap_or_default(),
            workers: query
                .take("workers", |text| text.split(',').map(str::parse).collect())?
                .unwrap_or_default(),
        };

        let deal = self
            .find_deal(&purchase)
            .map_err(NoDeal::word)
            .map_err(|reason| crate::Rejection::new(reason, format!("no workers fit: {reason}")))?;
        let mut testers: Vec<Offer> = self
            .tester_candidates(client, &deal.workers)
            .into_iter()
            .cloned()
            .collect();
        testers.sort_by_key(|offer| std::cmp::Reverse(offer.cpu_price().hourly().amount));
        testers.truncate(self.market.rules.tester_count);
        let testing = require!(
            self.testing_cost(&testers, length),
            "amount_overflow",
            "the cost exceeds 2^62 - 1 units"
        );

        query.row(QuoteJson {
            workers: deal
                .workers
                .iter()
                .map(|offer| offer.seller.to_string())
                .collect(),
            work: Asset::money(deal.cost).to_string(),
            testers: testers.len(),
            testing: Asset::money(testing).to_string(),
            cost: Asset::money(deal.cost + testing).to_string(),
        })
    }

    pub(super) fn agreements_page(&self, mut query: ViewParameters) -> Result<View> {
        let client = query.take("client", str::parse::<Name>)?;
        let worker = query.take("worker", str::parse::<Name>)?;
        let tester = query.take("tester", str::parse::<Name>)?;
        let states = query.take("state", |text| words(text, &STATES))?;
        let (after, page) = query.page(address)?;
        let is_shown = |agreement: &Agreement| {
            is_wanted(client, agreement.client)
                && worker.is_none_or(|wanted| {
                    agreement
                        .workers
                        .iter()
                        .any(|worker| worker.account == wanted)
                })
                && tester.is_none_or(|wanted| {
                    agreement
                        .testers
                        .iter()
                        .any(|tester| tester.account == wanted)
                })
                && states
                    .as_ref()
                    .is_none_or(|states| states.contains(&agreement.state.word()))
        };
        let agreements =
            after_key(&self.market.agreements, after).filter(|(_, agreement)| is_shown(agreement));
        Ok(page.fill(
            agreements.map(|(at, agreement)| (text::address(*at), self.deal_json(*at, agreement))),
        ))
    }

    pub(super) fn agreement_json(&self, text: &str) -> Result<AgreementJson> {
        let at = address(text)?;
        let agreement = require!(
            self.agreement(at),
            "agreement_unknown",
            "there is no agreement {text}"
        );
        Ok(self.deal_json(at, agreement))
    }

    fn deal_json(&self, at: Address, agreement: &Agreement) -> AgreementJson {
        let rental = |id: usize| &self.rentals.all[&id];
        let money = |units: u64| Asset::money(units).to_string();
        let worker = |worker: &AgreementWorker| AgreementWorkerJson {
            account: worker.account.to_string(),
            node_uuid: uuid(worker.node),
            pubkey: hex(&worker.pubkey),
            price: money(block_price(rental(worker.rental).price)),
            endpoint: worker.endpoint.clone(),
            dtport: worker.dtport,
            port: worker.port,
            acked_at: worker.acked_at,
            blocks_up: rental(worker.rental).held_us / BLOCK_US,
            paid: money(rental(worker.rental).paid),
            checks_passed: worker.checks_passed,
            check_failed: worker.has_failed_check,
            verdict: worker
                .has_passed
                .map(|has_passed| if has_passed { "pass" } else { "fail" }),
        };

        let testers = agreement.testers.iter().map(|tester| AgreementTesterJson {
            account: tester.account.to_string(),
            pubkey: self.offer(tester.node).map(|offer| hex(&offer.pubkey)),
            since: tester.since,
            paid: money(rental(tester.rental).paid),
            reports: tester.reports,
            agreed: tester.agreed,
        });

        let shown = agreement.workers.iter().filter(|worker| !worker.is_no_show);
        let price = shown
            .map(|worker| block_price(rental(worker.rental).price))
            .fold(0, u64::saturating_add);

        AgreementJson {
            address: text::address(at),
            client: agreement.client.to_string(),
            client_pubkey: hex(&agreement.client_pubkey),
            workers: agreement.workers.iter().map(worker).collect(),
            testers: testers.collect(),
            price: money(price),
            redundancy: agreement.redundancy,
            app_type: agreement.app_type.clone(),
            start: agreement.start,
            end: agreement.end.into(),
            escrow: money(agreement.rentals().map(|id| rental(id).escrow).sum()),
            job: agreement.job.map(uuid),
            state: agreement.state.word(),
        }
    }

    /// Lists the letters addressed to one key.
    pub(super) fn letters_page(
        &self,
        mailbox: &Mailbox,
        mut query: ViewParameters,
    ) -> Result<View> {
        let to = query.take("to", public_key_of)?;
        let to = require!(
            to,
            "field_invalid",
            "'to' is missing: the recipient's public key"
        );
        let topic = query.take("topic", address)?;
        let (after, page) = query.page(letter_id)?;
        let letters = mailbox
            .read(to, topic, self.height())
            .filter(|(id, _)| Some(**id) > after);
        Ok(page.fill(letters.map(|(id, letter)| {
            let row = LetterJson {
                id: hex(id),
                from: letter.from.to_string(),
                topic: text::address(letter.topic),
                expires: letter.expires,
                payload: base64(&letter.payload),
                signature: hex(&letter.signature),
            };
            (hex(id), row)
        })))
    }
}

fn letter_id(text: &str) -> Result<Digest> {
    Ok(require!(
        from_hex(text),
        "field_invalid",
        "'{text}' is not the id of a letter"
    ))
}

fn address(text: &str) -> Result<Address> {
    Ok(require!(
        text::from_address(text),
        "field_invalid",
        "'{text}' is not an address: 0x and 40 hex digits"
    ))
}
