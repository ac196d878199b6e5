//! The market: workers offer time at a price, and clients buy agreements (ledger spec §4.3 and §4.4).

use std::collections::BTreeSet;

use crate::arguments::unpack;
use crate::asset::AMOUNT_MAX;
use crate::crypto::sha256;
use crate::event::emit;
use crate::ledger::{Applied, Ledger};
use crate::packed::halves_of;
use crate::record::LedgerInput;
use crate::reply::{ensure, require};
use crate::table::agreement::{Address, Agreement, AgreementWorker, ComparedChunks};
use crate::table::market::{MarketWorker, Reputation};
use crate::{Name, PublicKey, Result};

/// The arguments of a purchase.
struct Purchase {
    client: Name,
    client_pubkey: PublicKey,
    redundancy: u32,
    length: u64,
    value: u64,
    max_price: Option<u64>,
    app_type: String,
    /// Empty = choose the cheapest suitable workers.
    workers: Vec<Name>,
}

/// The workers chosen for a purchase, and their total cost.
struct Deal {
    workers: Vec<Name>,
    /// Price per block.
    price: u64,
    cost: u64,
    /// Block height at which the agreement ends.
    end: u64,
}

impl Ledger {
    pub fn market_worker(&self, name: Name) -> Option<&MarketWorker> {
        self.market.workers.get(&name)
    }

    pub fn reputation(&self, name: Name) -> Reputation {
        self.market.reputation.get(&name).copied().unwrap_or_default()
    }

    /// The worker's uptime since it registered, in thousandths.
    pub fn uptime(&self, name: Name) -> Option<u64> {
        let worker = self.market.workers.get(&name)?;
        let since = self.height() - worker.registered_at;
        let current = (self.height() - worker.last_heartbeat).min(self.market.rules.heartbeat_window);
        Some((1000 * (worker.up_blocks + current)).checked_div(since).unwrap_or(1000))
    }

    pub(crate) fn register_market_worker(&mut self, sender: Name, pubkey: PublicKey, body: &[u8]) -> Result<u32> {
        let (max_length, price, name, app_type, is_tester, deposit) = unpack(body, |from| {
            (
                from.u64(),
                from.amount(),
                from.text(1..=32),
                from.text(0..=32),
                from.bool(),
                from.optional(|from| from.amount()),
            )
        })?;
        ensure!(max_length > 0, "length_invalid", "the maximum length must be at least 1 block");
        let earned = price.checked_mul(max_length).filter(|earned| *earned <= AMOUNT_MAX as u64);
        let deposit = deposit.or(earned);
        let deposit = require!(deposit, "amount_overflow", "price times maximum length exceeds 2^62 - 1 units");
        let locked = self.market.workers.get(&sender).map_or(0, |worker| worker.deposit);
        let is_free = deposit >= locked || !self.market.is_engaged(sender);
        ensure!(is_free, "worker_busy", "'{sender}' cannot lower its deposit during an agreement");
        self.change_deposit(sender, locked, deposit)?;
        let height = self.height();
        let market = &mut self.market;
        let worker = market.workers.entry(sender).or_insert_with(|| {
            let index = market.registrations;
            market.registrations += 1;
            MarketWorker { index, registered_at: height, last_heartbeat: height, ..MarketWorker::default() }
        });
        // A running agreement keeps its own copy of the price.
        (worker.pubkey, worker.name, worker.price, worker.max_length) = (pubkey, name, price, max_length);
        (worker.app_type, worker.is_tester, worker.deposit) = (app_type, is_tester, deposit);
        let index = worker.index;
        emit!(self, "market.worker_registered", worker = sender, index = u64::from(index));
        Ok(index)
    }

    /// Locks or returns the difference between two deposits.
    fn change_deposit(&mut self, account: Name, before: u64, after: u64) -> Result<()> {
        let more = self.market.money(after.saturating_sub(before));
        let less = self.market.money(before.saturating_sub(after));
        let contract = self.market.rules.token.0;
        self.tokens.expect_balance(contract, account, more)?;
        self.tokens.lock(contract, account, more);
        self.tokens.unlock(contract, account, less);
        Ok(())
    }

    fn expect_market_worker(&mut self, name: Name) -> Result<&mut MarketWorker> {
        let worker = self.market.workers.get_mut(&name);
        Ok(require!(worker, "worker_unknown", "'{name}' has no offer in the market"))
    }

    pub(crate) fn change_price(&mut self, sender: Name, body: &[u8]) -> Result<()> {
        let price = unpack(body, |from| from.amount())?;
        let MarketWorker { deposit, max_length, .. } = *self.expect_market_worker(sender)?;
        // With a smaller deposit, no client could buy the longest agreement.
        let needed = price.checked_mul(max_length).filter(|needed| *needed <= AMOUNT_MAX as u64);
        let needed = require!(needed, "amount_overflow", "price times maximum length exceeds 2^62 - 1 units");
        self.change_deposit(sender, deposit, deposit.max(needed))?;
        let worker = self.expect_market_worker(sender)?;
        (worker.price, worker.deposit) = (price, deposit.max(needed));
        emit!(self, "market.price_changed", worker = sender, price = self.market.money(price));
        Ok(())
    }

    pub(crate) fn unregister_market_worker(&mut self, sender: Name, body: &[u8]) -> Result<()> {
        unpack(body, |_| ())?;
        self.expect_market_worker(sender)?;
        ensure!(!self.market.is_engaged(sender), "worker_busy", "'{sender}' is still serving or testing an agreement");
        self.withdraw_offer(sender);
        Ok(())
    }

    /// Returns the deposit of an offer, and deletes the offer unless an agreement still needs it.
    pub(super) fn withdraw_offer(&mut self, name: Name) {
        let Some(worker) = self.market.workers.get_mut(&name) else { return };
        let deposit = std::mem::take(&mut worker.deposit);
        self.tokens.unlock(self.market.rules.token.0, name, self.market.money(deposit));
        if !self.market.is_engaged(name) {
            self.market.workers.remove(&name);
            emit!(self, "market.worker_left", worker = name);
        }
    }

    fn count_uptime(&mut self, name: Name) {
        let (height, window) = (self.height(), self.market.rules.heartbeat_window);
        if let Some(worker) = self.market.workers.get_mut(&name) {
            worker.up_blocks += (height - worker.last_heartbeat).min(window);
            worker.last_heartbeat = height;
        }
    }

    /// True if the masters should report which market workers are up: in every block while agreements are open, and
    /// otherwise twice per heartbeat window.
    pub fn wants_heartbeats(&self) -> bool {
        !self.market.open.is_empty() || self.height().is_multiple_of((self.market.rules.heartbeat_window / 2).max(1))
    }

    /// Number of blocks since the last heartbeat of a market worker.
    pub fn silence(&self, name: Name) -> u64 {
        self.market.workers.get(&name).map_or(0, |worker| self.height() - worker.last_heartbeat)
    }

    /// True if the masters recently received a heartbeat from the worker.
    pub(super) fn is_market_worker_up(&self, worker: &MarketWorker) -> bool {
        self.height() - worker.last_heartbeat <= self.market.rules.heartbeat_window
    }

    /// The workers of the market, each with the node that is bound to it.
    pub fn market_nodes(&self) -> impl Iterator<Item = (Name, Option<[u8; 16]>)> {
        self.market.workers.keys().map(|name| (*name, self.account(*name).and_then(|account| account.node)))
    }

    /// Records heartbeats from these workers. No signature is needed: a worker consents by making an offer.
    pub fn on_worker_heartbeats(&mut self, workers: &[Name], epoch_us: u64) -> Applied {
        self.advance_time(epoch_us);
        for worker in workers {
            self.count_uptime(*worker);
            self.count_service(*worker);
        }
        self.finish(LedgerInput::WorkerHeartbeats(workers.to_vec()))
    }

    /// Buys an agreement. Returns its address, cost, change and end, or the zero address and the reason for the
    /// refusal.
    pub(crate) fn buy_contract(
        &mut self,
        sender: Name,
        client_pubkey: PublicKey,
        nonce: u64,
        body: &[u8],
    ) -> Result<(Address, u64, u64, u64, &'static str)> {
        let purchase = unpack(body, |from| Purchase {
            client: sender,
            client_pubkey,
            redundancy: from.u32(),
            length: from.u64(),
            value: from.amount(),
            max_price: from.optional(|from| from.amount()),
            app_type: from.text(0..=32),
            workers: from.list(8, |from| from.name()),
        })?;
        self.tokens.expect_balance(self.market.rules.token.0, sender, self.market.money(purchase.value))?;
        match self.find_deal(&purchase) {
            Ok(deal) => {
                let cluster = halves_of(self.cluster);
                let seed = sha256(&[b"ZGA1", &cluster, &sender.0.to_le_bytes(), &nonce.to_le_bytes()]);
                let address = *seed.last_chunk().expect("a hash has 32 bytes");
                let is_new = !self.market.agreements.contains_key(&address);
                ensure!(
                    is_new,
                    "nonce_replayed",
                    "another key of '{sender}' has bought an agreement with nonce {nonce}"
                );
                let (cost, end) = (deal.cost, deal.end);
                let change = purchase.value - cost;
                self.create_agreement(address, purchase, deal);
                Ok((address, cost, change, end, ""))
            }
            Err(reason) => {
                emit!(self, "market.purchase_refused", client = sender, reason);
                Ok((Address::default(), 0, purchase.value, 0, reason))
            }
        }
    }

    /// Chooses the workers, or returns the first reason why there is no deal.
    fn find_deal(&self, purchase: &Purchase) -> Result<Deal, &'static str> {
        let Purchase { redundancy, length, value, ref workers, .. } = *purchase;
        let count = redundancy as usize;
        refuse_if([
            (redundancy == 0, "redundancy_invalid"),
            (length == 0, "length_invalid"),
            (!workers.is_empty() && workers.len() != count, "redundancy_mismatch"),
            (workers.iter().collect::<BTreeSet<_>>().len() != workers.len(), "worker_duplicate"),
        ])?;
        workers.iter().try_for_each(|name| self.check_worker(*name, purchase))?;
        let chosen = if workers.is_empty() { self.cheapest_workers(purchase, count) } else { workers.clone() };
        if chosen.len() < count {
            return Err("workers_unavailable");
        }
        let price: u128 = chosen.iter().map(|name| u128::from(self.market.workers[name].price)).sum();
        let cost = price.checked_mul(length.into()).filter(|cost| *cost <= AMOUNT_MAX as u128);
        let (Some(cost), Some(end)) = (cost, self.height().checked_add(length)) else { return Err("amount_overflow") };
        if u128::from(value) < cost {
            return Err("value_too_low");
        }
        Ok(Deal { workers: chosen, price: price as u64, cost: cost as u64, end })
    }

    /// The cheapest workers that fit a purchase. Ties are broken by reputation.
    fn cheapest_workers(&self, purchase: &Purchase, count: usize) -> Vec<Name> {
        let fit = self.market.workers.iter().filter(|(name, _)| self.check_worker(**name, purchase).is_ok());
        let rank = |(name, worker): (&Name, &MarketWorker)| {
            (worker.price, std::cmp::Reverse(self.reputation(*name).score()), worker.index, *name)
        };
        let mut ranked: Vec<_> = fit.map(rank).collect();
        ranked.sort();
        ranked.into_iter().take(count).map(|(.., name)| name).collect()
    }

    fn check_worker(&self, name: Name, purchase: &Purchase) -> Result<(), &'static str> {
        let Some(worker) = self.market.workers.get(&name) else { return Err("worker_unknown") };
        let share = u128::from(worker.price) * u128::from(purchase.length);
        let has_type =
            worker.app_type == purchase.app_type || worker.app_type.is_empty() || purchase.app_type.is_empty();
        refuse_if([
            (name == purchase.client, "worker_is_client"),
            (worker.agreement.is_some(), "worker_busy"),
            (worker.max_length < purchase.length, "length_too_long"),
            (!self.is_market_worker_up(worker), "worker_down"),
            (!has_type, "app_type_mismatch"),
            (purchase.max_price.is_some_and(|max| worker.price > max), "price_too_high"),
            (u128::from(worker.deposit) < share, "deposit_too_low"),
        ])
    }

    /// Moves the price into escrow and assigns the workers.
    fn create_agreement(&mut self, address: Address, purchase: Purchase, deal: Deal) {
        let Purchase { client, client_pubkey, redundancy, app_type, .. } = purchase;
        self.tokens.lock(self.market.rules.token.0, client, self.market.money(deal.cost));
        let mut workers = Vec::new();
        for name in &deal.workers {
            let worker = self.market.workers.get_mut(name).expect("chosen from the market");
            worker.agreement = Some(address);

            let chunks = ComparedChunks { account: *name, ..ComparedChunks::default() };
            workers.push(AgreementWorker {
                account: *name,
                pubkey: worker.pubkey,
                price: worker.price,
                chunks,
                ..AgreementWorker::default()
            });
            self.market.reputation.entry(*name).or_default().agreements += 1;
        }
        let mut agreement = Agreement {
            client,
            client_pubkey,
            workers,
            price: deal.price,
            redundancy,
            app_type,
            start: self.height(),
            end: deal.end,
            escrow: deal.cost,
            ..Agreement::default()
        };
        agreement.testers = self.draw_testers(address, &agreement);
        self.market.agreements.insert(address, agreement);
        let number = self.market.open.last_key_value().map_or(0, |(number, _)| number + 1);
        self.market.open.insert(number, address);
        emit!(self, "market.agreement_created", agreement = address, client, cost = self.market.money(deal.cost));
    }
}

/// Returns the first reason that applies as an error.
fn refuse_if<const N: usize>(reasons: [(bool, &'static str); N]) -> Result<(), &'static str> {
    reasons.into_iter().find(|(applies, _)| *applies).map_or(Ok(()), |(_, reason)| Err(reason))
}
