//! Purchases: a client buys an agreement, which rents whole nodes for a number of blocks.

use std::collections::BTreeSet;

use borsh::BorshSerialize;

use super::rentals::{BLOCK_US, NewRental};
use crate::arguments::unpack;
use crate::crypto::sha256;
use crate::event::emit;
use crate::ledger::Ledger;
use crate::packed::halves_of;
use crate::reply::{ensure, require};
use crate::table::agreement::{Agreement, AgreementWorker};
use crate::table::id::Address;
use crate::table::rental::RentalUse;
use crate::word::worded;
use crate::{Name, Offer, PublicKey, Rate, Result};

/// A client's purchase request.
pub(crate) struct Purchase {
    pub(crate) client: Name,
    pub(crate) redundancy: u32,
    pub(crate) length: u64,
    /// Maximum price per worker and block.
    pub(crate) max_price: Option<u64>,
    pub(crate) app_type: String,
    /// The sellers to buy from. If the list is empty, the cheapest suitable sellers are chosen.
    pub(crate) workers: Vec<Name>,
}

/// The nodes chosen for a purchase.
pub(crate) struct Deal {
    pub(crate) workers: Vec<Offer>,
    /// The cost of all workers for all blocks.
    pub(crate) cost: u64,
    /// Block height at which the agreement ends.
    pub(crate) end: u64,
}

worded! {
    /// Why a purchase is refused. The words are error codes.
    NoDeal {
        RedundancyInvalid = "redundancy_invalid",
        LengthInvalid = "length_invalid",
        RedundancyMismatch = "redundancy_mismatch",
        WorkerDuplicate = "worker_duplicate",
        WorkerUnknown = "worker_unknown",
        WorkerIsClient = "worker_is_client",
        NotOffered = "not_offered",
        WorkerBusy = "worker_busy",
        LengthTooLong = "length_too_long",
        WorkerDown = "worker_down",
        AppTypeMismatch = "app_type_mismatch",
        PriceTooHigh = "price_too_high",
        WorkersUnavailable = "workers_unavailable",
        AmountOverflow = "amount_overflow",
        ValueTooLow = "value_too_low",
    }
}

/// The result of a purchase. It is packed in the order of its fields.
#[derive(Default, BorshSerialize)]
pub(crate) struct Bought {
    agreement: Address,
    cost: u64,
    /// The part of the offered value that was not needed.
    change: u64,
    /// Block height at which the agreement ends.
    end: u64,
    /// The reason for a refusal; empty if there is an agreement.
    reason: &'static str,
    /// The part of the cost that is for testers.
    testing: u64,
}

/// The cost of `blocks` blocks at an hourly price. `None` if it exceeds the largest possible
/// amount.
pub(crate) fn cost_of_blocks(price: Rate, blocks: u64) -> Option<u64> {
    price.cost(u128::from(blocks) * u128::from(BLOCK_US))
}

/// The price of one block, rounded up.
pub(crate) fn block_price(price: Rate) -> u64 {
    cost_of_blocks(price, 1).expect("it is less than the price of an hour")
}

impl Ledger {
    /// Buys an agreement. A refused purchase returns the zero address and its reason.
    pub(crate) fn buy_contract(
        &mut self,
        client: Name,
        pubkey: PublicKey,
        nonce: u64,
        body: &[u8],
    ) -> Result<Bought> {
        let (purchase, value) = unpack(body, |from| {
            let redundancy = from.u32();
            let length = from.u64();
            let value = from.amount();
            let purchase = Purchase {
                client,
                redundancy,
                length,
                max_price: from.optional(|from| from.amount()),
                app_type: from.text(0..=32),
                workers: from.list(8, |from| from.name()),
            };
            (purchase, value)
        })?;
        self.tokens.expect_balance(
            self.market.rules.token.contract,
            client,
            self.market.money(value),
        )?;

        let address = self.address_for(client, nonce);

        let found = self.find_deal(&purchase).and_then(|deal| {
            let testers = self.draw_testers(address, self.tester_candidates(client, &deal.workers));
            let testing = self
                .testing_cost(&testers, purchase.length)
                .ok_or(NoDeal::AmountOverflow)?;
            if value < deal.cost + testing {
                Err(NoDeal::ValueTooLow)
            } else {
                Ok((deal, testers, testing))
            }
        });
        let (deal, testers, testing) = match found {
            Ok(found) => found,
            Err(no_deal) => {
                let reason = no_deal.word();
                emit!(self, "market.purchase_refused", client, reason);
                return Ok(Bought {
                    change: value,
                    reason,
                    ..Bought::default()
                });
            }
        };
        let is_new = !self.market.agreements.contains_key(&address);
        ensure!(
            is_new,
            "nonce_replayed",
            "another key of '{client}' has bought an agreement with nonce {nonce}"
        );

        let cost = deal.cost + testing;
        let end = deal.end;
        self.create_agreement(address, pubkey, purchase, &deal);
        for tester in &testers {
            self.add_tester(address, tester);
        }
        emit!(
            self,
            "market.agreement_created",
            agreement = address,
            client,
            cost = self.market.money(cost)
        );
        Ok(Bought {
            agreement: address,
            cost,
            change: value - cost,
            end,
            reason: "",
            testing,
        })
    }

    /// The address of the agreement that a client buys with this nonce.
    fn address_for(&self, client: Name, nonce: u64) -> Address {
        let seed = sha256(&[
            b"ZGA1",
            &halves_of(self.cluster),
            &client.0.to_le_bytes(),
            &nonce.to_le_bytes(),
        ]);
        *seed.last_chunk().expect("a hash has 32 bytes")
    }

    /// Chooses the workers, or returns the first reason why there is no deal.
    pub(crate) fn find_deal(&self, purchase: &Purchase) -> Result<Deal, NoDeal> {
        let Purchase {
            redundancy,
            length,
            workers: ref sellers,
            ..
        } = *purchase;
        let count = redundancy as usize;
        refuse_if([
            (redundancy == 0, NoDeal::RedundancyInvalid),
            (length == 0, NoDeal::LengthInvalid),
            (
                !sellers.is_empty() && sellers.len() != count,
                NoDeal::RedundancyMismatch,
            ),
            (
                sellers.iter().collect::<BTreeSet<_>>().len() != sellers.len(),
                NoDeal::WorkerDuplicate,
            ),
        ])?;

        let mut workers = self.cheapest_offers(purchase);
        if !sellers.is_empty() {
            let of_seller = |seller: &Name| {
                let any = self
                    .market
                    .offers
                    .values()
                    .find(|offer| offer.seller == *seller)
                    .ok_or(NoDeal::WorkerUnknown)?;
                let fitting = workers
                    .iter()
                    .copied()
                    .find(|offer| offer.seller == *seller);
                fitting.map_or_else(|| self.check_offer(any, purchase).map(|()| any), Ok)
            };
            workers = sellers.iter().map(of_seller).collect::<Result<_, _>>()?;
        }
        if workers.len() < count {
            return Err(NoDeal::WorkersUnavailable);
        }
        workers.truncate(count);

        let cost = total(
            workers
                .iter()
                .map(|offer| cost_of_blocks(offer.whole_price(), length)),
        );
        let (Some(cost), Some(end)) = (cost, self.height().checked_add(length)) else {
            return Err(NoDeal::AmountOverflow);
        };
        Ok(Deal {
            workers: workers.into_iter().cloned().collect(),
            cost,
            end,
        })
    }

    /// Returns each seller's cheapest suitable offer, sorted by ascending price. Ties are broken by
    /// reputation.
    fn cheapest_offers(&self, purchase: &Purchase) -> Vec<&Offer> {
        let offers = self.market.offers.values();
        let mut fitting: Vec<&Offer> = offers
            .filter(|offer| self.check_offer(offer, purchase).is_ok())
            .collect();
        fitting.sort_by_key(|offer| {
            (
                offer.whole_price().hourly().amount,
                std::cmp::Reverse(self.reputation(offer.seller).score()),
                offer.index,
            )
        });
        // Two nodes of one owner cannot verify each other.
        let mut sellers = BTreeSet::new();
        fitting.retain(|offer| sellers.insert(offer.seller));
        fitting
    }

    fn check_offer(&self, offer: &Offer, purchase: &Purchase) -> Result<(), NoDeal> {
        let has_type = offer.app_type == purchase.app_type
            || offer.app_type.is_empty()
            || purchase.app_type.is_empty();
        refuse_if([
            (offer.seller == purchase.client, NoDeal::WorkerIsClient),
            (!offer.serves(purchase.client), NoDeal::NotOffered),
            (
                !self.rentals.is_free(offer.machine.uuid),
                NoDeal::WorkerBusy,
            ),
            (offer.max_length < purchase.length, NoDeal::LengthTooLong),
            (!self.is_up(offer), NoDeal::WorkerDown),
            (!has_type, NoDeal::AppTypeMismatch),
            (
                purchase
                    .max_price
                    .is_some_and(|max| block_price(offer.whole_price()) > max),
                NoDeal::PriceTooHigh,
            ),
        ])
    }

    /// Rents the workers of a deal.
    fn create_agreement(
        &mut self,
        address: Address,
        client_pubkey: PublicKey,
        purchase: Purchase,
        deal: &Deal,
    ) {
        let Purchase {
            client,
            redundancy,
            app_type,
            length,
            ..
        } = purchase;

        let mut workers = Vec::new();
        for offer in &deal.workers {
            let price = offer.whole_price();
            let escrow = cost_of_blocks(price, length).expect("it is a part of the cost");
            let rental = self.open_rental(
                offer,
                NewRental {
                    buyer: client,
                    usage: RentalUse::Agreement(address),
                    price,
                    escrow,
                },
            );
            let account = offer.seller;
            let node = offer.machine.uuid;
            let pubkey = offer.pubkey;
            workers.push(AgreementWorker {
                account,
                node,
                pubkey,
                rental,
                ..AgreementWorker::default()
            });
            self.market
                .reputation
                .entry(account)
                .or_default()
                .agreements += 1;
        }

        let start = self.height();
        let agreement = Agreement {
            client,
            client_pubkey,
            workers,
            redundancy,
            app_type,
            start,
            end: deal.end,
            ..Agreement::default()
        };
        self.market.agreements.insert(address, agreement);
        let number = self
            .market
            .open
            .last_key_value()
            .map_or(0, |(number, _)| number + 1);
        self.market.open.insert(number, address);
    }

    /// Adds blocks to an agreement, at the prices of its purchase. Returns their cost, and the new
    /// end.
    pub(crate) fn extend_agreement(&mut self, sender: Name, body: &[u8]) -> Result<(u64, u64)> {
        let (address, length) = unpack(body, |from| (from.array(), from.u64()))?;
        let agreement = require!(
            self.agreement(address),
            "agreement_unknown",
            "there is no such agreement"
        );
        ensure!(
            agreement.client == sender,
            "not_authorized",
            "'{sender}' is not the client of this agreement"
        );
        ensure!(
            agreement.is_open(),
            "state_invalid",
            "the agreement has ended"
        );

        let end = agreement.end.checked_add(length).filter(|_| length > 0);
        let end = require!(
            end,
            "length_invalid",
            "cannot extend an agreement by {length} blocks"
        );

        let mut costs = Vec::new();
        for worker in agreement.serving() {
            let seller = worker.account;
            let price = self.rentals.all[&worker.rental].price;
            let offer = self.offer(worker.node).filter(|offer| offer.serves(sender));
            let offer = require!(
                offer,
                "not_offered",
                "'{seller}' no longer offers the node to '{sender}'"
            );
            let is_same = offer.whole_price().hourly().amount <= price.hourly().amount;
            ensure!(
                is_same,
                "price_too_high",
                "'{seller}' has raised the price: buy a new agreement"
            );
            let max = offer.max_length;
            ensure!(
                end - self.height() <= max,
                "length_too_long",
                "'{seller}' sells at most {max} blocks ahead"
            );
            costs.push((worker.rental, cost_of_blocks(price, length)));
        }

        let cost = total(costs.iter().map(|(_, cost)| *cost));
        let cost = require!(cost, "amount_overflow", "the cost exceeds 2^62 - 1 units");
        self.tokens.expect_balance(
            self.market.rules.token.contract,
            sender,
            self.market.money(cost),
        )?;

        for (rental, cost) in costs {
            self.extend_rental(rental, cost.expect("it is a part of the sum"));
        }
        self.market.agreement(address).end = end;
        emit!(
            self,
            "market.extended",
            agreement = address,
            cost = self.market.money(cost),
            end
        );
        Ok((cost, end))
    }
}

/// The sum of the costs. `None` if it exceeds the largest possible amount.
pub(crate) fn total(costs: impl IntoIterator<Item = Option<u64>>) -> Option<u64> {
    let add = |sum: u64, cost: Option<u64>| {
        Some(sum + cost?).filter(|sum| *sum <= crate::asset::AMOUNT_MAX as u64)
    };
    costs.into_iter().try_fold(0, add)
}

/// Fails with the first of `reasons` whose condition is true.
fn refuse_if<const N: usize>(reasons: [(bool, NoDeal); N]) -> Result<(), NoDeal> {
    reasons
        .into_iter()
        .find(|(applies, _)| *applies)
        .map_or(Ok(()), |(_, reason)| Err(reason))
}
