//! Reservations: workloads for specific nodes, signed by the customer, the signers and the farmers (ledger spec §5).

use std::collections::{BTreeMap, BTreeSet};

use crate::arguments::unpack;
use crate::asset::AMOUNT_MAX;
use crate::crypto::SignatureBytes;
use crate::event::emit;
use crate::ledger::Ledger;
use crate::reply::{ensure, reject, require};
use crate::table::accounts::{GATEWAY, OPERATOR};
use crate::table::reservation_data::{Category, ReservationData, SigningRequest, Workload};
use crate::table::reservations::{
    Farm, FarmNode, NextAction, Purpose, Reservation, ReservationSignature, ResultState, WorkloadResult, digest_of,
    node_id, parse_gwid, parse_gwid_or_integer, plain_number,
};
use crate::table::workload::NodeCapacity;
use crate::{Name, Result, text};

impl Ledger {
    pub fn reservation(&self, id: u32) -> Option<&Reservation> {
        self.reservations.by_id.get(&id)
    }

    /// The reservations with ids from `id` upwards.
    pub(crate) fn reservations_from(&self, id: u32) -> impl Iterator<Item = (u32, &Reservation)> {
        self.reservations.by_id.range(id..).map(|(id, reservation)| (*id, reservation))
    }

    pub fn farm_node(&self, node: &str) -> Option<&FarmNode> {
        self.reservations.nodes.get(node)
    }

    fn has_signed(&self, tid: u32, message: &[u8], signature: &SignatureBytes) -> bool {
        self.accounts.name_of(tid).and_then(|name| self.accounts.by_name[&name].signer_of(message, signature)).is_some()
    }

    pub(crate) fn start_package(&mut self, sender: Name, body: &[u8]) -> Result<()> {
        let package = unpack(body, |from| from.any_text())?;
        self.expect_operator(sender)?;
        ensure!(package == "workloadmanager", "package_unknown", "there is no package '{package}'");
        self.reservations.is_started = true;
        emit!(self, "package.started", name = package);
        Ok(())
    }

    pub(crate) fn register_farm(&mut self, sender: Name, body: &[u8]) -> Result<u32> {
        let name = unpack(body, |from| from.text(1..=64))?;
        self.reservations.expect_started()?;
        Ok(self.open_farm(sender, name))
    }

    fn open_farm(&mut self, owner: Name, name: String) -> u32 {
        let id = self.reservations.farms.len() as u32 + 1;
        let owner_tid = self.accounts.by_name[&owner].tid;
        self.reservations.farms.insert(id, Farm { name, owner_tid });
        emit!(self, "farm.registered", owner, farm = u64::from(id));
        id
    }

    /// Registers a node. If no farm is given, the node joins the sender's first farm, which is created if necessary.
    pub(crate) fn register_node(&mut self, sender: Name, body: &[u8]) -> Result<()> {
        let (uuid, node) = unpack(body, |from| {
            let (account, farm, uuid) = (from.name(), from.u32(), from.uuid());
            let (cpu, memory, hdd, ssd) = (from.u32(), from.u32(), from.u32(), from.u32());
            (uuid, FarmNode { account, farm, cpu, memory, hdd, ssd, price: from.rate() })
        })?;
        let node = FarmNode { price: node.price.of(self.market.rules.token.1)?, ..node };
        let FarmNode { account, farm, .. } = node;
        self.reservations.expect_started()?;
        let tid = self.accounts.by_name[&sender].tid;
        let own = self.reservations.farms.iter().find(|(_, known)| known.owner_tid == tid).map(|(id, _)| *id);
        if farm != 0 {
            let known = require!(self.reservations.farms.get(&farm), "farm_unknown", "there is no farm {farm}");
            ensure!(known.owner_tid == tid, "not_authorized", "farm {farm} does not belong to '{sender}'");
        }
        let pubkey = self.accounts.expect(account)?.first_key;
        // Only an operator binds nodes to accounts. Otherwise the owner of a farm could claim anybody's node.
        let bound = self.accounts.by_name[&account].node;
        let is_bound = bound.is_some_and(|node| [node, [0; 16]].contains(&uuid));
        ensure!(is_bound, "node_bound", "the node is not bound to '{account}': ask an operator to bind it");
        let id = pubkey.map(|key| node_id(&key));
        let id = require!(id, "not_authorized", "'{account}' has no key to sign results with");
        let is_free =
            self.farm_node(&id).is_none_or(|node| node.farm == if farm == 0 { own.unwrap_or(0) } else { farm });
        ensure!(is_free, "node_exists", "the node of '{account}' belongs to another farm");
        let farm = if farm == 0 { own.unwrap_or_else(|| self.open_farm(sender, sender.to_string())) } else { farm };
        self.reservations.nodes.insert(id, FarmNode { farm, ..node });
        emit!(self, "node.registered", account, farm = u64::from(farm));
        Ok(())
    }

    /// Registers a reservation and locks its cost. Returns its id, its time of registration, and its next action.
    pub(crate) fn register_reservation(&mut self, sender: Name, body: &[u8]) -> Result<(u32, u64, NextAction)> {
        let (json, customer_tid, customer_signature) =
            unpack(body, |from| (from.long_text(256 << 10), from.u32(), from.optional(|from| from.array())))?;
        self.reservations.expect_started()?;
        let epoch = self.epoch();
        let customer = self.accounts.name_of(customer_tid);
        let customer = require!(customer, "customer_unknown", "there is no account {customer_tid}");
        let may_order = sender == customer || self.accounts.has_roles(sender, OPERATOR | GATEWAY);
        ensure!(may_order, "not_authorized", "'{sender}' may not make reservations for '{customer}'");
        let mut data = ReservationData::parse(json, epoch)?;
        if data.delete.signers.is_empty() {
            // Without listed signers, the customer alone can delete the reservation.
            data.delete = SigningRequest { signers: BTreeSet::from([customer_tid]), quorum_min: 1 };
        }
        let farmers = self.farmers_of(&data)?;
        for tid in data.provision.signers.iter().chain(&data.delete.signers) {
            ensure!(self.accounts.name_of(*tid).is_some(), "signer_unknown", "there is no account {tid}");
        }
        for request in [&data.provision, &data.delete] {
            let (count, quorum) = (request.signers.len(), request.quorum_min);
            ensure!(
                quorum as usize <= count,
                "quorum_invalid",
                "quorum_min is {quorum}, but there are only {count} signers"
            );
        }
        let is_ours = data.cluster_id.as_ref().is_none_or(|id| *id == text::uuid(self.cluster));
        ensure!(is_ours, "cluster_mismatch", "the reservation was signed for another cluster");
        let digest = digest_of(customer_tid, json);
        let is_new = !self.reservations.digests.contains(&digest);
        ensure!(is_new, "reservation_duplicate", "the customer has already made an identical reservation");
        let is_signed = |signature| self.has_signed(customer_tid, json.as_bytes(), signature);
        let is_valid = customer_signature.as_ref().is_none_or(is_signed);
        ensure!(is_valid, "signature_invalid", "the signature of '{customer}' does not match the reservation");

        let json = json.to_owned();
        let reservation =
            Reservation { json, data, customer_tid, customer_signature, epoch, farmers, ..Reservation::default() };
        self.check_room(&reservation)?;
        let charges = self.charges_of(&reservation);
        let time_us = (reservation.data.expiration_reservation - epoch).saturating_mul(1_000_000);
        let cost = charges.iter().map(|(_, charge)| charge.cost(time_us)).fold(0, i64::saturating_add);
        let escrow = self.market.money(cost.min(AMOUNT_MAX) as u64);
        let token = self.market.rules.token.0;
        self.tokens.expect_balance(token, customer, escrow)?;

        self.tokens.lock(token, customer, escrow);
        self.reservations.digests.insert(digest);
        let id = self.reservations.by_id.last_key_value().map_or(0, |(id, _)| *id) + 1;
        let ReservationData { expiration_provisioning, expiration_reservation, .. } = reservation.data;
        self.reservations.due.extend([(expiration_provisioning, id), (expiration_reservation, id)]);
        let charges = charges.into_iter().collect();
        self.reservations.by_id.insert(id, Reservation { escrow: escrow.amount as u64, charges, ..reservation });
        emit!(self, "reservation.registered", customer, reservation = u64::from(id));
        self.advance(id, false);
        Ok((id, epoch, self.reservations.by_id[&id].next_action))
    }

    /// The owners of the reserved nodes.
    fn farmers_of(&self, data: &ReservationData) -> Result<BTreeSet<u32>> {
        let nodes = data.workloads.iter().flat_map(|workload| &workload.nodes);
        let owner = |node: &String| {
            let known =
                require!(self.farm_node(node), "node_unknown", "no farm has a node '{node}': see zg reservation nodes");
            Ok(self.reservations.farms[&known.farm].owner_tid)
        };
        nodes.map(owner).collect()
    }

    /// Refuses a reservation that exceeds the free capacity of its nodes.
    fn check_room(&self, new: &Reservation) -> Result<()> {
        for (id, asked) in new.needs(|_, _| true) {
            let node = self.farm_node(&id).expect("its owner was found");
            let [cpu, memory, hdd, ssd] = [node.cpu, node.memory, node.hdd, node.ssd].map(u64::from);
            let reserved = self.reserved(|node| node == id).remove(&id).unwrap_or_default();
            let short = NodeCapacity { cpu, memory, hdd, ssd }.shortage(reserved.plus(asked));
            if let Some(why) = short {
                reject!("capacity_exceeded", "node {id} of '{}' has no room: {why}", node.account);
            }
        }
        Ok(())
    }

    /// Resources reserved on the selected nodes. A workload counts from its registration until its node reports it
    /// deleted (K-8).
    pub(crate) fn reserved(&self, is_wanted: impl Fn(&str) -> bool) -> BTreeMap<String, NodeCapacity> {
        let mut reserved = BTreeMap::<String, NodeCapacity>::new();
        for (_, reservation) in self.reservations_from(0).filter(|(_, reservation)| !reservation.is_over()) {
            let is_held = |workload: &Workload, node: &str| {
                let result = reservation.results.get(&(workload.id, node.to_owned()));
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
        self.expect_next(reservation, reservation.data.expiration_provisioning, &[NextAction::Create])?;
        let is_signed = self.has_signed(reservation.customer_tid, reservation.json.as_bytes(), &signature);
        ensure!(is_signed, "signature_invalid", "the customer's signature does not match the reservation");
        self.reservations.existing(id).customer_signature = Some(signature);
        emit!(self, "reservation.signed", reservation = u64::from(id), role = "customer");
        self.advance(id, false);
        Ok(())
    }

    fn expect_next(&self, reservation: &Reservation, expiration: u64, allowed: &[NextAction]) -> Result<()> {
        ensure!(self.epoch() < expiration, "reservation_expired", "the reservation has expired");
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
        let before = reservation.signatures[purpose as usize].iter().find(|signed| signed.tid == tid);
        if before.is_some_and(|before| before.signature == signature) {
            return Ok(());
        }
        let ReservationData { provision, delete, expiration_provisioning, expiration_reservation, .. } =
            &reservation.data;
        let (expiration, allowed, signers) = match purpose {
            Purpose::Provision => (*expiration_provisioning, &[NextAction::Sign][..], &provision.signers),
            Purpose::Farmer => {
                (*expiration_provisioning, &[NextAction::Sign, NextAction::Pay][..], &reservation.farmers)
            }
            Purpose::Delete => (*expiration_reservation, &[NextAction::Deploy][..], &delete.signers),
        };
        self.expect_next(reservation, expiration, allowed)?;
        ensure!(signers.contains(&tid), "signer_not_listed", "account {tid} is not a listed signer for this step");
        ensure!(before.is_none(), "already_signed", "account {tid} has already given a different signature");
        let message = format!("{id}{}{}{tid}", reservation.json, purpose.word());
        let is_signed = self.has_signed(tid, message.as_bytes(), &signature);
        ensure!(is_signed, "signature_invalid", "the signature of account {tid} is not valid for this step");
        // A customer who owns the nodes has nothing to pay.
        let is_paid = reservation.paid.contains(&tid) || tid == reservation.customer_tid;
        ensure!(
            purpose != Purpose::Farmer || !self.reservations.needs_payment_proof || is_paid,
            "payment_missing",
            "the customer must first pay account {tid} by a transfer with memo 'reservation {id}'"
        );
        let signed = ReservationSignature { tid, signature, epoch: self.epoch() };
        self.reservations.existing(id).signatures[purpose as usize].push(signed);
        emit!(self, "reservation.signed", reservation = u64::from(id), role = purpose.word());
        self.advance(id, false);
        Ok(())
    }

    /// Records a transfer from a customer to a farmer whose memo is `reservation <id>`.
    ///
    /// Any amount counts: the farmer accepts it by signing.
    pub(crate) fn note_reservation_payment(&mut self, customer: Name, farmer: Name, memo: &str) {
        let Some(id) = memo.strip_prefix("reservation ").and_then(plain_number) else { return };
        let [customer, farmer] = [customer, farmer].map(|name| self.accounts.by_name[&name].tid);
        if let Some(reservation) = self.reservations.by_id.get_mut(&id)
            && reservation.customer_tid == customer
            && reservation.farmers.contains(&farmer)
        {
            reservation.paid.insert(farmer);
        }
    }

    /// The sender's node id, if the workload is for that node.
    fn node_of(&self, sender: Name, workload: &Workload) -> Option<String> {
        let id = node_id(&self.accounts.by_name[&sender].first_key?);
        workload.nodes.contains(&id).then_some(id)
    }

    pub(crate) fn set_result(&mut self, sender: Name, body: &[u8]) -> Result<()> {
        let (gwid, result) = unpack(body, |from| {
            let gwid = from.any_text();
            let result = WorkloadResult {
                category: from.one_of(Category::ALL),
                state: from.one_of(ResultState::ALL),
                message: from.text(0..=256),
                data_json: from.long_text(64 << 10).to_owned(),
                signature: from.array(),
                epoch: self.epoch(),
            };
            (gwid, result)
        })?;
        self.reservations.expect_started()?;
        let at = parse_gwid(gwid)?;
        let (reservation, workload) = self.reservations.find_workload(at)?;
        let node = self.node_of(sender, workload);
        let node = require!(node, "not_authorized", "'{sender}' is not a node of workload {gwid}");
        ensure!(
            reservation.is_active(),
            "state_invalid",
            "not allowed while the reservation is in state {}",
            reservation.next_action.word()
        );
        let is_deleted = result.state == ResultState::Deleted;
        ensure!(!is_deleted, "result_state_invalid", "use workload_deleted to report a deletion");
        let expected = workload.category;
        ensure!(result.category == expected, "category_mismatch", "workload {gwid} is a {expected:?}");
        if !result.data_json.is_empty() {
            expect_object(&result.data_json)?;
        }
        let signed = [&[result.state as u8], result.message.as_bytes(), result.data_json.as_bytes()].concat();
        let is_signed = self.accounts.by_name[&sender].signer_of(&signed, &result.signature).is_some();
        ensure!(is_signed, "signature_invalid", "the node's signature does not match the result");
        let is_ok = result.state == ResultState::Ok;
        self.reservations.existing(at.0).results.insert((at.1, node), result);
        emit!(self, "reservation.result", workload = gwid, is_ok);
        self.advance(at.0, false);
        Ok(())
    }

    /// Records that a node has deleted a workload. Operators may report it for a node that is gone.
    pub(crate) fn delete_workload(&mut self, sender: Name, body: &[u8]) -> Result<()> {
        let (gwid, node) = unpack(body, |from| (from.any_text(), from.any_text()))?;
        self.reservations.expect_started()?;
        let at = parse_gwid_or_integer(gwid)?;
        let (reservation, workload) = self.reservations.find_workload(at)?;
        let node = match node.is_empty() {
            true => self.node_of(sender, workload),
            false => workload.nodes.iter().find(|of| *of == node && self.is_operator(sender)).cloned(),
        };
        let node = require!(node, "not_authorized", "'{sender}' may not report workload {gwid} as deleted");
        let next = reservation.next_action;
        ensure!(
            next == NextAction::Delete,
            "state_invalid",
            "not allowed while the reservation is in state {}",
            next.word()
        );
        let missing = WorkloadResult {
            category: workload.category,
            state: ResultState::Ok,
            message: String::new(),
            data_json: String::new(),
            signature: [0; 64],
            epoch: self.epoch(),
        };
        let result = self.reservations.existing(at.0).results.entry((at.1, node)).or_insert(missing);
        if std::mem::replace(&mut result.state, ResultState::Deleted) != ResultState::Deleted {
            emit!(self, "reservation.workload_deleted", workload = gwid);
            self.advance(at.0, false);
        }
        Ok(())
    }

    /// Moves a reservation through all steps that are complete.
    pub(super) fn advance(&mut self, id: u32, is_tick: bool) {
        let (epoch, cancels_unprovisioned) = (self.epoch(), self.reservations.cancels_unprovisioned);
        while let Some(reservation) = self.reservations.by_id.get_mut(&id)
            && let Some(next) = reservation.next(epoch, is_tick, cancels_unprovisioned)
        {
            let before = std::mem::replace(&mut reservation.next_action, next);
            emit!(self, "reservation.state", reservation = u64::from(id), from = before.word(), to = next.word());
        }
        if self.reservations.existing(id).is_over() {
            self.settle_reservation(id);
        }
    }

    /// Advances the reservations whose expiration has passed, in id order.
    pub(crate) fn tick_reservations(&mut self) {
        let later = self.reservations.due.split_off(&(self.epoch() + 1, 0));
        let due = std::mem::replace(&mut self.reservations.due, later);
        for id in due.into_iter().map(|(_, id)| id).collect::<BTreeSet<u32>>() {
            self.advance(id, true);
        }
    }
}

/// Checks that a result's data is a JSON object. The ledger does not interpret it.
fn expect_object(json: &str) -> Result<()> {
    match serde_json::from_str::<BTreeMap<String, serde::de::IgnoredAny>>(json) {
        Ok(_) => Ok(()),
        Err(error) => reject!("json_invalid", "the result's data is not a JSON object: {error}"),
    }
}
