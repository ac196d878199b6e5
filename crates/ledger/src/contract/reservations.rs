//! Reservations: workloads for specific nodes, signed by the customer, the signers and the farmers.
//!
//! An order holds neither capacity nor money until its last signature. Then both are checked, and
//! its nodes are rented. Until then, its customer or one of its sellers can withdraw it.

use std::collections::{BTreeMap, BTreeSet};

use super::market::total;
use super::rentals::NewRental;
use crate::arguments::unpack;
use crate::crypto::SignatureBytes;
use crate::event::emit;
use crate::ledger::Ledger;
use crate::reply::{ensure, reject, require};
use crate::table::accounts::{GATEWAY, OPERATOR};
use crate::table::rental::RentalUse;
use crate::table::reservation_data::{ReservationData, SigningRequest, Workload};
use crate::table::reservations::{
    Expiration, NextAction, Purpose, Reservation, ReservationSignature, ReservedNode, ResultKey,
    ResultState, digest_of, plain_number,
};
use crate::table::workload::NodeCapacity;
use crate::{Name, Offer, Result, text};

impl Ledger {
    pub fn reservation(&self, id: u32) -> Option<&Reservation> {
        self.reservations.by_id.get(&id)
    }

    /// The reservations with ids from `id` upwards.
    pub(crate) fn reservations_from(&self, id: u32) -> impl Iterator<Item = (u32, &Reservation)> {
        self.reservations
            .by_id
            .range(id..)
            .map(|(id, reservation)| (*id, reservation))
    }

    fn has_signed(&self, tid: u32, message: &[u8], signature: &SignatureBytes) -> bool {
        self.accounts
            .name_of(tid)
            .and_then(|name| self.accounts.by_name[&name].signer_of(message, signature))
            .is_some()
    }

    pub(crate) fn start_package(&mut self, sender: Name, body: &[u8]) -> Result<()> {
        let package = unpack(body, |from| from.any_text())?;
        self.expect_operator(sender)?;
        ensure!(
            package == "workloadmanager",
            "package_unknown",
            "there is no package '{package}'"
        );
        self.reservations.is_started = true;
        emit!(self, "package.started", name = package);
        Ok(())
    }

    /// Registers an order. Returns its id, its time of registration, and its next action.
    pub(crate) fn register_reservation(
        &mut self,
        sender: Name,
        body: &[u8],
    ) -> Result<(u32, u64, NextAction)> {
        let (json, customer_tid, customer_signature) = unpack(body, |from| {
            (
                from.long_text(256 << 10),
                from.u32(),
                from.optional(|from| from.array()),
            )
        })?;

        self.reservations.expect_started()?;
        let epoch = self.epoch();
        let customer = self.accounts.name_of(customer_tid);
        let customer = require!(
            customer,
            "customer_unknown",
            "there is no account {customer_tid}"
        );
        let may_order = sender == customer || self.accounts.has_roles(sender, OPERATOR | GATEWAY);
        ensure!(
            may_order,
            "not_authorized",
            "'{sender}' may not make reservations for '{customer}'"
        );

        let mut data = ReservationData::parse(json, epoch)?;
        if data.delete.signers.is_empty() {
            // Without listed signers, the customer alone can delete the reservation.
            data.delete = SigningRequest {
                signers: BTreeSet::from([customer_tid]),
                quorum_min: 1,
            };
        }
        self.check_order(customer, &data)?;

        let digest = digest_of(customer_tid, json);
        let is_new = !self.reservations.digests.contains(&digest);
        ensure!(
            is_new,
            "reservation_duplicate",
            "the customer has already made an identical reservation"
        );
        let is_valid = customer_signature
            .as_ref()
            .is_none_or(|signature| self.has_signed(customer_tid, json.as_bytes(), signature));
        ensure!(
            is_valid,
            "signature_invalid",
            "the signature of '{customer}' does not match the reservation"
        );

        let mut reservation = Reservation {
            json: json.to_owned(),
            end: data.expiration_reservation,
            data,
            customer_tid,
            customer_signature,
            epoch,
            ..Reservation::default()
        };
        self.price_nodes(customer, &mut reservation)?;
        self.check_capacity(&reservation)?;
        self.check_complete(&reservation)?;

        let id = self.reservations.insert(digest, reservation);

        emit!(
            self,
            "reservation.registered",
            customer,
            reservation = u64::from(id)
        );
        self.advance(id, false);
        Ok((id, epoch, self.reservations.by_id[&id].next_action))
    }

    /// Checks the nodes, the signers and the cluster that an order names.
    fn check_order(&self, customer: Name, data: &ReservationData) -> Result<()> {
        for node in data.workloads.iter().flat_map(|workload| &workload.nodes) {
            self.offer_for(customer, node)?;
        }

        for tid in data.provision.signers.iter().chain(&data.delete.signers) {
            ensure!(
                self.accounts.name_of(*tid).is_some(),
                "signer_unknown",
                "there is no account {tid}"
            );
        }

        for request in [&data.provision, &data.delete] {
            let count = request.signers.len();
            let quorum = request.quorum_min;
            ensure!(
                quorum as usize <= count,
                "quorum_invalid",
                "quorum_min is {quorum}, but there are only {count} signers"
            );
        }

        let is_ours = data
            .cluster_id
            .as_ref()
            .is_none_or(|id| *id == text::uuid(self.cluster));
        ensure!(
            is_ours,
            "cluster_mismatch",
            "the reservation was signed for another cluster"
        );
        Ok(())
    }

    /// Completes a new order with its nodes, at their current prices, and with the farmers who have
    /// to sign it.
    fn price_nodes(&self, customer: Name, reservation: &mut Reservation) -> Result<()> {
        for (node, needs) in reservation.needs(|_, _| true) {
            let offer = self.offer_for(customer, &node)?;
            if offer.signs_orders || self.reservations.needs_payment_proof {
                reservation
                    .farmers
                    .insert(self.accounts.by_name[&offer.seller].tid);
            }
            let uuid = offer.machine.uuid;
            let seller = offer.seller;
            let price = offer.price_of(needs);
            reservation.nodes.insert(
                node,
                ReservedNode {
                    uuid,
                    seller,
                    price,
                    rental: None,
                },
            );
        }
        Ok(())
    }

    fn customer_of(&self, reservation: &Reservation) -> Name {
        self.accounts
            .name_of(reservation.customer_tid)
            .expect("accounts are never deleted")
    }

    /// The offer of a node that a customer may reserve.
    fn offer_for(&self, customer: Name, node: &str) -> Result<&Offer> {
        let offer = self.market.offer_by_id(node);
        let offer = require!(
            offer,
            "node_unknown",
            "nobody offers a node '{node}': see zg ledger market workers"
        );
        ensure!(
            offer.serves(customer),
            "not_offered",
            "node {node} is not offered to '{customer}'"
        );
        Ok(offer)
    }

    /// Refuses a reservation that exceeds the free capacity of its nodes.
    fn check_capacity(&self, new: &Reservation) -> Result<()> {
        for (id, asked) in new.needs(|_, _| true) {
            let offer = self.offer_for(self.customer_of(new), &id)?;
            let reserved = self
                .reserved(|node| node == id)
                .remove(&id)
                .unwrap_or_default();
            let is_bought = self.rentals.agreement_on(offer.machine.uuid).is_some();
            let short = is_bought.then(|| "an agreement holds all of it".into());
            if let Some(why) = short.or_else(|| offer.capacity().shortage(reserved.plus(asked))) {
                reject!(
                    "capacity_exceeded",
                    "node {} of '{}' has insufficient capacity: {why}",
                    offer.machine.name,
                    offer.seller
                );
            }
        }
        Ok(())
    }

    /// If an order has all its signatures, checks capacity, prices and the customer's money.
    fn check_complete(&self, order: &Reservation) -> Result<()> {
        let mut order = order.clone();
        while order.next_action != NextAction::Deploy {
            let Some(next) = order.next(self.epoch(), false, false) else {
                return Ok(());
            };
            order.next_action = next;
        }
        self.check_capacity(&order)?;
        self.check_cost(&order, order.end - self.epoch()).map(drop)
    }

    /// Checks that the sellers still accept the prices of a reservation, and that its customer can
    /// pay for `seconds` seconds. Returns the cost.
    fn check_cost(&self, reservation: &Reservation, seconds: u64) -> Result<u64> {
        let customer = self.customer_of(reservation);
        for (id, needs) in reservation.needs(|_, _| true) {
            let offer = self.offer_for(customer, &id)?;
            let is_same = offer.price_of(needs).hourly().amount
                <= reservation.nodes[&id].price.hourly().amount;
            ensure!(
                is_same,
                "price_too_high",
                "'{}' has raised the price: make a new order",
                offer.seller
            );
        }

        let cost = total(
            reservation
                .nodes
                .values()
                .map(|node| node.price.cost(microseconds(seconds))),
        );
        let cost = require!(cost, "amount_overflow", "the cost exceeds 2^62 - 1 units");
        self.tokens.expect_balance(
            self.market.rules.token.contract,
            customer,
            self.market.money(cost),
        )?;
        Ok(cost)
    }

    /// Rents the nodes of an order that has passed `check_complete`.
    fn rent_nodes(&mut self, id: u32) {
        let reservation = &self.reservations.by_id[&id];
        let buyer = self.customer_of(reservation);
        let time = microseconds(reservation.end - self.epoch());
        for (node_id, ReservedNode { uuid, price, .. }) in reservation.nodes.clone() {
            let offer = self.market.offers[&uuid].clone();
            let escrow = price.cost(time).expect("it was checked");
            let rental = self.open_rental(
                &offer,
                NewRental {
                    buyer,
                    usage: RentalUse::Reservation(id),
                    price,
                    escrow,
                },
            );
            self.reservations
                .existing(id)
                .nodes
                .get_mut(&node_id)
                .expect("listed above")
                .rental = Some(rental);
        }

        self.reservations.existing(id).seed = self.chance();
    }

    /// Moves the end of a reservation, at the prices of its order. Returns the cost, and the new
    /// end.
    pub(crate) fn extend_reservation(&mut self, sender: Name, body: &[u8]) -> Result<(u64, u64)> {
        let (id, seconds) = unpack(body, |from| (from.u32(), from.u64()))?;
        self.reservations.expect_started()?;
        let reservation = self.reservations.find(id)?;
        ensure!(
            sender == self.customer_of(reservation),
            "not_authorized",
            "'{sender}' is not the customer of reservation {id}"
        );
        self.expect_next(reservation, reservation.end, &[NextAction::Deploy])?;

        let end = reservation.end.checked_add(seconds).filter(|_| seconds > 0);
        let end = require!(
            end,
            "length_invalid",
            "cannot extend a reservation by {seconds} seconds"
        );
        let cost = self.check_cost(reservation, seconds)?;

        for node in reservation.nodes.clone().into_values() {
            let escrow = node
                .price
                .cost(microseconds(seconds))
                .expect("it is a part of the cost");
            self.extend_rental(node.rental.expect("the reservation is deployed"), escrow);
        }

        let before = std::mem::replace(&mut self.reservations.existing(id).end, end);
        if before != self.reservations.by_id[&id].data.expiration_provisioning {
            self.reservations.due.remove(&Expiration { at: before, id });
        }
        self.reservations.due.insert(Expiration { at: end, id });
        emit!(
            self,
            "reservation.extended",
            reservation = u64::from(id),
            cost = self.market.money(cost),
            end
        );
        Ok((cost, end))
    }

    /// Ends the reservations that an account has bought or sold, and its open orders.
    pub(super) fn end_reservations_of(&mut self, account: Name) {
        let is_party = |it: &Reservation| {
            self.customer_of(it) == account || it.nodes.values().any(|node| node.seller == account)
        };
        let ids: Vec<u32> = self
            .reservations_from(0)
            .filter(|(_, it)| is_party(it))
            .map(|(id, _)| id)
            .collect();
        for id in ids {
            self.reservations.existing(id).is_withdrawn = true;
            self.advance(id, false);
        }
    }

    /// Resources reserved on the selected nodes. A workload counts from the last signature until
    /// its node reports it deleted.
    pub(crate) fn reserved(
        &self,
        is_wanted: impl Fn(&str) -> bool,
    ) -> BTreeMap<String, NodeCapacity> {
        let mut reserved = BTreeMap::<String, NodeCapacity>::new();
        for (_, reservation) in self
            .reservations_from(0)
            .filter(|(_, reservation)| reservation.is_active())
        {
            let is_held = |workload: &Workload, node: &str| {
                let result = reservation.results.get(&ResultKey::new(workload.id, node));
                is_wanted(node) && result.is_none_or(|result| result.state != ResultState::Deleted)
            };
            for (node, needs) in reservation.needs(is_held) {
                let sum = reserved.entry(node).or_default();
                *sum = sum.plus(needs);
            }
        }
        reserved
    }

    pub(crate) fn sign_customer(&mut self, body: &[u8]) -> Result<()> {
        let (id, signature) = unpack(body, |from| (from.u32(), from.array()))?;
        self.reservations.expect_started()?;
        let reservation = self.reservations.find(id)?;
        if reservation.customer_signature == Some(signature) {
            return Ok(());
        }

        self.expect_next(
            reservation,
            reservation.data.expiration_provisioning,
            &[NextAction::Create],
        )?;
        let is_signed = self.has_signed(
            reservation.customer_tid,
            reservation.json.as_bytes(),
            &signature,
        );
        ensure!(
            is_signed,
            "signature_invalid",
            "the customer's signature does not match the reservation"
        );
        self.check_complete(&Reservation {
            customer_signature: Some(signature),
            ..reservation.clone()
        })?;

        self.reservations.existing(id).customer_signature = Some(signature);
        emit!(
            self,
            "reservation.signed",
            reservation = u64::from(id),
            role = "customer"
        );
        self.advance(id, false);
        Ok(())
    }

    fn expect_next(
        &self,
        reservation: &Reservation,
        expiration: u64,
        allowed: &[NextAction],
    ) -> Result<()> {
        ensure!(
            self.epoch() < expiration,
            "reservation_expired",
            "the reservation has expired"
        );
        let next = reservation.next_action;
        ensure!(
            allowed.contains(&next),
            "state_invalid",
            "not allowed while the reservation is in state {}",
            next.word()
        );
        Ok(())
    }

    pub(crate) fn sign_reservation(&mut self, body: &[u8], purpose: Purpose) -> Result<()> {
        let (id, tid, signature) = unpack(body, |from| (from.u32(), from.u32(), from.array()))?;
        self.reservations.expect_started()?;
        let reservation = self.reservations.find(id)?;
        let before = reservation.signatures[purpose as usize]
            .iter()
            .find(|signed| signed.tid == tid);
        if before.is_some_and(|before| before.signature == signature) {
            return Ok(());
        }

        let sellers: BTreeSet<u32> = reservation
            .nodes
            .values()
            .map(|node| self.accounts.by_name[&node.seller].tid)
            .collect();
        self.expect_signer(reservation, purpose, tid, &sellers)?;
        ensure!(
            before.is_none(),
            "already_signed",
            "account {tid} has already given a different signature"
        );

        let message = format!("{id}{}{}{tid}", reservation.json, purpose.word());
        let is_signed = self.has_signed(tid, message.as_bytes(), &signature);
        ensure!(
            is_signed,
            "signature_invalid",
            "the signature of account {tid} is not valid for this step"
        );
        // A customer who owns the nodes has nothing to pay.
        let is_paid = reservation.paid.contains(&tid) || tid == reservation.customer_tid;
        ensure!(
            purpose != Purpose::Farmer || !self.reservations.needs_payment_proof || is_paid,
            "payment_missing",
            "the customer must first pay account {tid} by a transfer with memo 'reservation {id}'"
        );

        let mut signed = reservation.clone();
        signed.signatures[purpose as usize].push(ReservationSignature {
            tid,
            signature,
            epoch: self.epoch(),
        });
        match purpose {
            Purpose::Provision | Purpose::Farmer => self.check_complete(&signed)?,
            Purpose::Delete => signed.is_withdrawn |= signed.is_order() || sellers.contains(&tid),
        }

        *self.reservations.existing(id) = signed;
        emit!(
            self,
            "reservation.signed",
            reservation = u64::from(id),
            role = purpose.word()
        );
        self.advance(id, false);
        Ok(())
    }

    /// Fails unless the account `tid` may sign this step now.
    fn expect_signer(
        &self,
        reservation: &Reservation,
        purpose: Purpose,
        tid: u32,
        sellers: &BTreeSet<u32>,
    ) -> Result<()> {
        let ReservationData {
            provision,
            delete,
            expiration_provisioning,
            ..
        } = &reservation.data;

        // The list of deletion signers exists to protect running workloads. While the reservation
        // is still an order, either side may withdraw.
        let is_party = tid == reservation.customer_tid || sellers.contains(&tid);
        if purpose == Purpose::Delete && reservation.is_order() && is_party {
            return Ok(());
        }

        let (expiration, allowed, signers) = match purpose {
            Purpose::Provision => (
                *expiration_provisioning,
                &[NextAction::Sign][..],
                &provision.signers,
            ),
            Purpose::Farmer => (
                *expiration_provisioning,
                &[NextAction::Sign, NextAction::Pay][..],
                sellers,
            ),
            Purpose::Delete if sellers.contains(&tid) => {
                (reservation.end, &[NextAction::Deploy][..], sellers)
            }
            Purpose::Delete => (reservation.end, &[NextAction::Deploy][..], &delete.signers),
        };

        self.expect_next(reservation, expiration, allowed)?;
        ensure!(
            signers.contains(&tid),
            "signer_not_listed",
            "account {tid} is not a listed signer for this step"
        );
        Ok(())
    }

    /// Records a transfer from a customer to a farmer whose memo is `reservation <id>`.
    ///
    /// Any amount counts: the farmer accepts it by signing.
    pub(crate) fn note_reservation_payment(&mut self, customer: Name, farmer: Name, memo: &str) {
        let Some(id) = memo.strip_prefix("reservation ").and_then(plain_number) else {
            return;
        };
        let [customer, farmer] = [customer, farmer].map(|name| self.accounts.by_name[&name].tid);
        if let Some(reservation) = self.reservations.by_id.get_mut(&id)
            && reservation.customer_tid == customer
            && reservation.farmers.contains(&farmer)
        {
            reservation.paid.insert(farmer);
        }
    }

    /// Moves a reservation through all steps that are complete.
    pub(super) fn advance(&mut self, id: u32, is_tick: bool) {
        let epoch = self.epoch();
        let cancels_unprovisioned = self.reservations.cancels_unprovisioned;
        while let Some(reservation) = self.reservations.by_id.get_mut(&id)
            && let Some(next) = reservation.next(epoch, is_tick, cancels_unprovisioned)
        {
            let before = std::mem::replace(&mut reservation.next_action, next);
            emit!(
                self,
                "reservation.state",
                reservation = u64::from(id),
                from = before.word(),
                to = next.word()
            );
            if next == NextAction::Deploy {
                self.rent_nodes(id);
            } else if next == NextAction::Delete {
                for node in self.reservations.by_id[&id].nodes.clone().into_values() {
                    self.close_rental(node.rental.expect("the reservation was deployed"));
                }
            }
        }
    }

    /// Advances the reservations whose expiration has passed, in id order.
    pub(crate) fn tick_reservations(&mut self) {
        let later = self.reservations.due.split_off(&Expiration {
            at: self.epoch() + 1,
            id: 0,
        });
        let due = std::mem::replace(&mut self.reservations.due, later);
        for id in due.into_iter().map(|it| it.id).collect::<BTreeSet<u32>>() {
            self.advance(id, true);
        }
    }
}

fn microseconds(seconds: u64) -> u128 {
    u128::from(seconds) * 1_000_000
}
