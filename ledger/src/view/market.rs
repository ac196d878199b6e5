//! Views of offers, agreements and letters (ledger spec §4.9).

use serde_json::{Value, json};

use super::{View, ViewParameters, after_key, is_wanted, value, words};
use crate::action::number_json;
use crate::ledger::Ledger;
use crate::reply::require;
use crate::text::{self, base64, from_hex, hex, uuid};
use crate::{Address, Agreement, AgreementWorker, Asset, Digest, Mailbox, MarketWorker, Name, Result, public_key_of};

/// The states accepted by the filter. EXPIRED never matches: an agreement is settled in the block in which it expires.
const STATES: [&str; 4] = ["CREATED", "ACTIVE", "EXPIRED", "SETTLED"];

impl Ledger {
    /// Lists offers. The filters match workers in the same way as a purchase does.
    pub(super) fn market_workers_page(&self, mut query: ViewParameters) -> Result<View> {
        let (length, price) = (query.take("min_length", value::<u64>)?, query.take("max_price", Asset::money_units)?);
        let (app_type, is_idle) = (query.take("app_type", value::<String>)?, query.take("idle", value::<bool>)?);
        let (after, page) = query.page(str::parse::<Name>)?;
        let is_shown = |worker: &MarketWorker| {
            worker.max_length >= length.unwrap_or(0)
                && worker.price <= price.unwrap_or(u64::MAX)
                && (worker.app_type.is_empty() || app_type.as_ref().is_none_or(|wanted| *wanted == worker.app_type))
                && is_wanted(is_idle, worker.agreement.is_none())
        };
        let workers = after_key(&self.market.workers, after).filter(|(_, worker)| is_shown(worker));
        Ok(page.fill(workers.map(|(name, worker)| (name.to_string(), self.offer_json(*name, worker)))))
    }

    pub(super) fn market_worker_json(&self, name: Name) -> Result<Value> {
        let worker = require!(self.market_worker(name), "worker_unknown", "'{name}' has no offer in the market");
        Ok(self.offer_json(name, worker))
    }

    fn offer_json(&self, name: Name, worker: &MarketWorker) -> Value {
        let mut reputation = json!(self.reputation(name));
        reputation["score"] = self.reputation(name).score().into();
        json!({
            "account": name.to_string(),
            "index": worker.index,
            "pubkey": hex(&worker.pubkey),
            "name": worker.name,
            "price": Asset::money(worker.price).to_string(),
            "max_length": number_json(worker.max_length),
            "app_type": worker.app_type,
            "tester": worker.is_tester,
            "deposit": Asset::money(worker.deposit).to_string(),
            "busy": worker.agreement.is_some(),
            "agreement": worker.agreement.map(text::address),
            "uptime": self.uptime(name),
            "reputation": reputation,
        })
    }

    fn key_json(&self, name: Name) -> Value {
        self.market_worker(name).map(|worker| hex(&worker.pubkey)).into()
    }

    pub(super) fn agreements_page(&self, mut query: ViewParameters) -> Result<View> {
        let client = query.take("client", str::parse::<Name>)?;
        let worker = query.take("worker", str::parse::<Name>)?;
        let tester = query.take("tester", str::parse::<Name>)?;
        let states = query.take("state", |text| words(text, &STATES))?;
        let (after, page) = query.page(address)?;
        let is_shown = |agreement: &Agreement| {
            is_wanted(client, agreement.client)
                && worker.is_none_or(|wanted| agreement.workers.iter().any(|worker| worker.account == wanted))
                && tester.is_none_or(|wanted| agreement.testers.iter().any(|tester| tester.account == wanted))
                && states.as_ref().is_none_or(|states| states.contains(&agreement.state.word()))
        };
        let agreements = after_key(&self.market.agreements, after).filter(|(_, agreement)| is_shown(agreement));
        Ok(page.fill(agreements.map(|(at, agreement)| (text::address(*at), self.deal_json(*at, agreement)))))
    }

    pub(super) fn agreement_json(&self, text: &str) -> Result<Value> {
        let at = address(text)?;
        let agreement = require!(self.agreement(at), "agreement_unknown", "there is no agreement {text}");
        Ok(self.deal_json(at, agreement))
    }

    fn deal_json(&self, at: Address, agreement: &Agreement) -> Value {
        let worker = |worker: &AgreementWorker| {
            json!({
                "account": worker.account.to_string(),
                "pubkey": hex(&worker.pubkey),
                "price": Asset::money(worker.price).to_string(),
                "endpoint": worker.endpoint,
                "dtport": worker.dtport,
                "port": worker.port,
                "acked_at": worker.acked_at.map(number_json),
                "blocks_up": number_json(worker.blocks_up),
                "chunks_agreed": number_json(worker.chunks.agreed),
                "chunks_differed": number_json(worker.chunks.differed),
                "verdict": worker.has_passed.map(|has_passed| if has_passed { "pass" } else { "fail" }),
            })
        };
        let testers = agreement.testers.iter().map(|tester| {
            let (account, pubkey) = (tester.account.to_string(), self.key_json(tester.account));
            json!({
                "account": account,
                "pubkey": pubkey,
                "since": number_json(tester.since),
                "chunks_agreed": number_json(tester.chunks.agreed),
                "chunks_differed": number_json(tester.chunks.differed),
            })
        });
        json!({
            "address": text::address(at),
            "client": agreement.client.to_string(),
            "client_pubkey": hex(&agreement.client_pubkey),
            "workers": agreement.workers.iter().map(worker).collect::<Value>(),
            "testers": testers.collect::<Value>(),
            "price": Asset::money(agreement.price).to_string(),
            "redundancy": agreement.redundancy,
            "app_type": agreement.app_type,
            "start": number_json(agreement.start),
            "end": number_json(agreement.end),
            "escrow": Asset::money(agreement.escrow).to_string(),
            "job": agreement.job.map(uuid),
            "state": agreement.state.word(),
        })
    }

    /// Letters to one key.
    pub(super) fn letters_page(&self, mailbox: &Mailbox, mut query: ViewParameters) -> Result<View> {
        let to = query.take("to", public_key_of)?;
        let to = require!(to, "field_invalid", "'to' is missing: the recipient's public key");
        let topic = query.take("topic", address)?;
        let (after, page) = query.page(letter_id)?;
        let letters = mailbox.read(to, topic, self.height()).filter(|(id, _)| Some(**id) > after);
        Ok(page.fill(letters.map(|(id, letter)| {
            let row = json!({
                "id": hex(id),
                "from": letter.from.to_string(),
                "topic": text::address(letter.topic),
                "expires": number_json(letter.expires),
                "payload": base64(&letter.payload),
                "signature": hex(&letter.signature),
            });
            (hex(id), row)
        })))
    }
}

fn letter_id(text: &str) -> Result<Digest> {
    Ok(require!(from_hex(text), "field_invalid", "'{text}' is not the id of a letter"))
}

fn address(text: &str) -> Result<Address> {
    Ok(require!(text::from_address(text), "field_invalid", "'{text}' is not an address: 0x and 40 hex digits"))
}
