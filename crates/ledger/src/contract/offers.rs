//! Offers: the owner of a node declares which buyers it serves, and at what price.
//!
//! A node runs the work of another account only through an offer. Projects admit the node
//! (`admission.rs`), and agreements and reservations rent it (`rentals.rs`).

use std::collections::BTreeSet;

use super::rentals::BLOCK_US;
use crate::arguments::{ArgumentReader, unpack};
use crate::asset::AMOUNT_MAX;
use crate::event::emit;
use crate::ledger::Ledger;
use crate::reply::{ensure, require};
use crate::table::id::NodeUuid;
use crate::table::market::{HOUR_BLOCKS, Offer, OwnedWorker, Prices, Reputation};
use crate::{Kind, Name, PublicKey, Rate, Result, SignedCommand};

/// Maximum number of projects and accounts that an offer names.
const BUYERS_MAX: usize = 100;

/// The arguments of `offer` and of `registerWorker`.
struct OfferTerms {
    /// The node's name or uuid. An empty string selects the sender's only worker.
    node: String,
    /// The name of the offer. If it is empty, the node's name is used.
    name: String,
    to: Vec<Name>,
    prices: Result<Prices>,
    disk: u64,
    max_length: u64,
    app_type: String,
    is_tester: bool,
    signs_orders: bool,
}

impl OfferTerms {
    fn of_offer(from: &mut ArgumentReader<'_>) -> Self {
        let node = from.text(0..=256);
        let to = from.list(8, |from| from.name());
        let cpu = from.rate().of(crate::Symbol::MONEY);
        let memory = from.amount();
        let disk = from.amount();
        Self {
            node,
            name: String::new(),
            to,
            prices: cpu.map(|cpu: Rate| Prices::Hourly {
                cpu: cpu.hourly().amount as u64,
                memory,
                disk,
            }),
            disk: from.u32().into(),
            max_length: from.u64(),
            app_type: from.text(0..=32),
            is_tester: from.bool(),
            signs_orders: from.bool(),
        }
    }

    fn of_registration(from: &mut ArgumentReader<'_>) -> Self {
        Self {
            max_length: from.u64(),
            prices: per_block(from.amount()),
            name: from.text(1..=32),
            app_type: from.text(0..=32),
            is_tester: from.bool(),
            node: from.node(),
            to: Vec::new(),
            disk: 0,
            signs_orders: true,
        }
    }

    /// Keeps the restrictions of the offer that a registration replaces. A registration has no
    /// argument for the buyers, and its kind of work is optional.
    fn keep_restrictions(&mut self, known: &Offer) {
        self.to.clone_from(&known.to);
        if self.app_type.is_empty() {
            self.app_type.clone_from(&known.app_type);
        }
    }

    /// Reads the terms of the offer in a command. Returns `None` if the command makes no offer.
    fn of(command: &SignedCommand<'_>) -> Option<Result<Self>> {
        let is = |kind: Kind| command.kind == kind as u16;
        let of_offer = is(Kind::OfferNode).then(|| unpack(command.body, Self::of_offer));
        of_offer.or_else(|| {
            is(Kind::RegisterMarketWorker).then(|| unpack(command.body, Self::of_registration))
        })
    }
}

fn per_block(price: u64) -> Result<Prices> {
    let max = AMOUNT_MAX as u64 / HOUR_BLOCKS;
    ensure!(
        price <= max,
        "amount_overflow",
        "the price of an hour exceeds 2^62 - 1 units"
    );
    Ok(Prices::PerBlock(price))
}

impl Ledger {
    pub fn offer(&self, node: NodeUuid) -> Option<&Offer> {
        self.market.offers.get(&node)
    }

    pub fn reputation(&self, name: Name) -> Reputation {
        self.market
            .reputation
            .get(&name)
            .copied()
            .unwrap_or_default()
    }

    /// The node's uptime since it was first offered, in thousandths.
    pub fn uptime(&self, offer: &Offer) -> u64 {
        (1000 * u128::from(offer.up_us))
            .checked_div(offer.offered_us.into())
            .map_or(1000, |share| share as u64)
    }

    /// For a command that offers a node, returns the sender and the node's name or uuid (empty =
    /// the sender's only worker). The masters look the node up, and call `apply_on`.
    pub fn offered_node(command: &[u8]) -> Option<(Name, String)> {
        let command = SignedCommand::decode(command).ok()?;
        Some((command.account, OfferTerms::of(&command)?.ok()?.node))
    }

    /// Makes or replaces an offer, and returns its index. Rentals keep the price at which they were
    /// bought.
    pub(crate) fn make_offer(
        &mut self,
        command: &SignedCommand<'_>,
        pubkey: PublicKey,
        machine: Option<&OwnedWorker>,
    ) -> Result<u32> {
        let seller = command.account;
        let mut terms = OfferTerms::of(command).expect("the command makes an offer")?;
        let prices = terms.prices.clone()?;
        ensure!(
            terms.max_length > 0,
            "length_invalid",
            "the maximum length must be at least 1 block"
        );
        self.check_buyers(&terms.to)?;
        let machine = require!(
            machine,
            "node_unknown",
            "'{seller}' has no such worker: run zg invite worker"
        )
        .clone();

        let known = self.offer(machine.uuid);
        if let Some(known) = known
            && command.kind == Kind::RegisterMarketWorker as u16
        {
            terms.keep_restrictions(known);
        }

        let index = known.map_or(self.market.registrations, |known| known.index);
        let offer = Offer {
            index,
            seller,
            pubkey,
            name: if terms.name.is_empty() {
                machine.name.clone()
            } else {
                terms.name
            },
            machine,
            to: terms.to,
            prices,
            disk: terms.disk,
            max_length: terms.max_length,
            app_type: terms.app_type,
            is_tester: terms.is_tester,
            signs_orders: terms.signs_orders,
            last_heartbeat: known.map_or(self.height(), |known| known.last_heartbeat),
            offered_us: known.map_or(0, |known| known.offered_us),
            up_us: known.map_or(0, |known| known.up_us),
        };
        if known.is_none() {
            self.market.registrations += 1;
        }

        self.market.offers.insert(offer.machine.uuid, offer);
        emit!(
            self,
            "market.worker_registered",
            worker = seller,
            index = u64::from(index)
        );
        Ok(index)
    }

    /// Checks the projects and accounts that an offer names.
    fn check_buyers(&self, to: &[Name]) -> Result<()> {
        ensure!(
            to.len() <= BUYERS_MAX,
            "field_too_long",
            "an offer can name {BUYERS_MAX} projects and accounts"
        );
        for buyer in to {
            require!(
                self.account(*buyer),
                "account_unknown",
                "there is no project or account '{buyer}'"
            );
        }
        Ok(())
    }

    pub(crate) fn change_price(&mut self, sender: Name, body: &[u8]) -> Result<()> {
        let (price, node) = unpack(body, |from| (from.amount(), from.node()))?;
        let node = self.market.offer_of(sender, &node)?.machine.uuid;
        let prices = per_block(price)?;
        self.market
            .offers
            .get_mut(&node)
            .expect("found above")
            .prices = prices;
        emit!(
            self,
            "market.price_changed",
            worker = sender,
            price = self.market.money(price)
        );
        Ok(())
    }

    /// Deletes an offer. Its rentals continue until one side ends them.
    pub(crate) fn unregister_market_worker(&mut self, sender: Name, body: &[u8]) -> Result<()> {
        let node = unpack(body, |from| from.node())?;
        self.withdraw_offer(self.market.offer_of(sender, &node)?.machine.uuid);
        Ok(())
    }

    pub(super) fn withdraw_offer(&mut self, node: NodeUuid) {
        let offer = self
            .market
            .offers
            .remove(&node)
            .expect("the caller has found it");
        emit!(self, "market.worker_left", worker = offer.seller);
    }

    pub(super) fn note_heartbeat(&mut self, node: NodeUuid) {
        let height = self.height();
        if let Some(offer) = self.market.offers.get_mut(&node) {
            offer.last_heartbeat = height;
        }
    }

    /// Adds the duration of the last block to each offer's offered time and uptime. Uptime is
    /// measured in time rather than in blocks, because blocks differ in length.
    pub(crate) fn count_uptime(&mut self, length_us: u64) {
        let height = self.height();
        let oldest = height.saturating_sub(self.market.rules.heartbeat_window);
        // Once billing of a rental has started, the masters report its node in every block.
        let counting = self.rentals.open_ones().filter(|rental| rental.held_us > 0);
        let rented: BTreeSet<NodeUuid> = counting.map(|rental| rental.node).collect();

        for (node, offer) in &mut self.market.offers {
            offer.offered_us += length_us;
            if offer.last_heartbeat < oldest {
                continue;
            }

            // A missed block counts as at most `BLOCK_US` of downtime. Any further time is a pause
            // of the masters.
            let has_missed = rented.contains(node) && offer.last_heartbeat + 1 < height;
            let down_us = if has_missed { BLOCK_US } else { 0 };
            offer.up_us += length_us.saturating_sub(down_us);
        }
    }

    /// True if the masters recently received a heartbeat from the node.
    pub(crate) fn is_up(&self, offer: &Offer) -> bool {
        self.height() - offer.last_heartbeat <= self.market.rules.heartbeat_window
    }
}
