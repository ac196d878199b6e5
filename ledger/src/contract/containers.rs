//! Reserved containers: which ones the masters must run, their results, and the payment of farmers (the nodes' owners).
//!
//! The masters run each container as a job on its node, and report its state here. The customer's money is locked when
//! the reservation is registered. Farmers are paid for the time that the containers ran, and the rest is refunded.

use serde_json::Value;

use crate::arguments::unpack;
use crate::command::SignedCommand;
use crate::event::emit;
use crate::kind::Kind;
use crate::ledger::{Applied, Ledger};
use crate::record::{LedgerInput, WorkloadId};
use crate::reply::require;
use crate::table::earnings::Work;
use crate::table::reservation_data::{Category, Workload, secret_fields};
use crate::table::reservations::{Charge, NextAction, Purpose, Reservation, ResultState, WorkloadResult};
use crate::table::tasks::service_id;
use crate::{Name, Result};

/// A longer gap between two reports of a container counts as downtime.
const SILENCE_MAX_US: u64 = 10_000_000;

/// A workload that nodes have to provide or delete.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ActiveWorkload {
    pub id: WorkloadId,
    /// Uuid of the container's job. It is unpredictable until all farmers have signed, so no other job can take it
    /// first.
    pub job: [u8; 16],
    pub category: Category,
    /// True if the workload has to be deleted.
    pub is_ending: bool,
}

/// The settings that a node needs to run a container.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReservedContainer {
    pub customer: Name,
    /// Uuid of the node.
    pub node: [u8; 16],
    pub image: String,
    /// Empty = the image's own command.
    pub command: Vec<String>,
    pub environment: Vec<(String, String)>,
    /// The variables that get secrets of the customer, each with the name of its secret.
    pub secrets: Vec<(String, String)>,
    pub cpus: u32,
    /// MiB.
    pub memory: u64,
    pub volumes: Vec<ReservedVolume>,
    /// Time at which the reservation ends, in microseconds since 1970.
    pub until_us: u64,
}

/// A volume that a container mounts.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReservedVolume {
    pub id: WorkloadId,
    /// GiB.
    pub size: u64,
    pub path: String,
}

impl Ledger {
    /// The uuid, CPUs and memory (MiB) of a node that a command offers for reservations.
    pub fn registered_node(&self, command: &[u8]) -> Option<([u8; 16], u32, u32)> {
        let command = SignedCommand::decode(command).ok()?;
        let registered = unpack(command.body, |from| {
            let (account, _, uuid, cpu, memory) = (from.name(), from.u32(), from.uuid(), from.u32(), from.u32());
            let _ = (from.u32(), from.u32(), from.rate());
            (account, uuid, cpu, memory)
        });
        let (account, uuid, cpu, memory) = registered.ok().filter(|_| command.kind == Kind::RegisterNode as u16)?;
        let bound = self.account(account)?.node;
        Some((if uuid == [0; 16] { bound? } else { uuid }, cpu, memory))
    }

    /// The images of the containers in a `register_reservation`.
    pub(super) fn reserved_images(body: &[u8]) -> Vec<String> {
        let (order, _) = order_in(body);
        let containers = order["containers"].as_array().into_iter().flatten();
        containers.map(|container| text(&container["flist"]).to_owned()).collect()
    }

    /// If a command registers a reservation: its customer, unless the sender may not order for that one, and the fields
    /// that must hold names of the customer's secrets, each with its value.
    pub fn secrets_in(&self, command: &[u8]) -> (Option<Name>, Vec<(String, String)>) {
        let command = SignedCommand::decode(command).ok().filter(|it| it.kind == Kind::RegisterReservation as u16);
        let (order, customer) = command.map(|command| order_in(command.body)).unwrap_or_default();
        let may_order =
            |customer: &Name| command.is_some_and(|it| it.account == *customer || self.is_of_operators(it.account));
        (self.accounts.name_of(customer).filter(may_order), secret_fields(&order))
    }

    /// The workloads that nodes have to provide or delete now.
    pub fn active_workloads(&self) -> impl Iterator<Item = ActiveWorkload> {
        let active = self.reservations_from(0).filter(|(_, reservation)| reservation.is_active());
        active.flat_map(|(id, reservation)| {
            let is_ending = reservation.next_action == NextAction::Delete;
            let workloads = reservation.data.workloads.iter();
            workloads.map(move |workload| ActiveWorkload {
                id: (id, workload.id),
                job: service_id((id, workload.id), &reservation.signatures[Purpose::Farmer as usize]),
                category: workload.category,
                is_ending,
            })
        })
    }

    /// The settings of a container, or the reason why its node cannot run it.
    pub fn reserved_container(&self, (id, number): WorkloadId) -> Result<ReservedContainer> {
        let (reservation, workload) = self.reservations.find_workload((id, number))?;
        let content = reservation.contents(|workload| workload.id == number).remove(0).1;
        let node = self.farm_node(text(&content["node_id"])).and_then(|node| self.account(node.account)?.node);
        let node = require!(node, "node_unknown", "the node is no longer bound to an account");
        let customer = self.accounts.name_of(reservation.customer_tid);
        let volumes = content["volumes"].as_array().into_iter().flatten().map(|mount| {
            let own = text(&mount["volume_id"]).strip_prefix('-').and_then(|own| own.parse::<u32>().ok());
            let own = require!(own, "volume_unknown", "cannot mount a volume of another reservation");
            let is_it = |volume: &Workload| {
                (volume.id, volume.category, &volume.nodes) == (own, Category::Volume, &workload.nodes)
            };
            let volume = reservation.contents(is_it);
            let size = volume.first().and_then(|(_, volume)| volume["size"].as_u64());
            let size = require!(size, "volume_unknown", "{own} is not a volume on the container's node");
            Ok(ReservedVolume { id: (id, own), size, path: text(&mount["mountpoint"]).to_owned() })
        });
        let pairs = |field: &str| {
            let members = content[field].as_object().into_iter().flatten();
            members.map(|(name, value)| (name.clone(), text(value).to_owned())).collect()
        };
        Ok(ReservedContainer {
            customer: customer.unwrap_or_default(),
            node,
            image: text(&content["flist"]).to_owned(),
            command: text(&content["entrypoint"]).split_whitespace().map(str::to_owned).collect(),
            environment: pairs("environment"),
            secrets: pairs("secret_environment"),
            cpus: content["capacity"]["cpu"].as_u64().unwrap_or(1) as u32,
            memory: content["capacity"]["memory"].as_u64().unwrap_or(0),
            volumes: volumes.collect::<Result<_>>()?,
            until_us: reservation.data.expiration_reservation.saturating_mul(1_000_000),
        })
    }

    /// Records that these containers are running.
    pub fn on_container_heartbeats(&mut self, running: &[WorkloadId], epoch_us: u64) -> Applied {
        self.advance_time(epoch_us);
        let now = self.epoch_us;
        for (id, number) in running {
            let Some(reservation) = self.reservations.by_id.get_mut(id) else { continue };
            if let Some(charge) = reservation.charges.get_mut(number) {
                let since = now.saturating_sub(std::mem::replace(&mut charge.heartbeat_us, now));
                charge.served_us += if since <= SILENCE_MAX_US { since } else { 0 };
            }
        }
        self.finish(LedgerInput::ContainerHeartbeats(running.to_vec()))
    }

    /// Records the result of a workload on all its nodes, as the masters report it.
    pub fn report_workload(
        &mut self,
        at: WorkloadId,
        state: ResultState,
        message: &str,
        data_json: &str,
        epoch_us: u64,
    ) -> Applied {
        let Ok((_, workload)) = self.reservations.find_workload(at) else { return self.unchanged(Ok(())) };
        let (category, nodes) = (workload.category, workload.nodes.clone());
        let results = &self.reservations.existing(at.0).results;
        let is_known = |node: &String| {
            let known = results.get(&(at.1, node.clone()));
            known.is_some_and(|known| (known.state, &*known.message) == (state, message))
        };
        if nodes.iter().all(is_known) {
            return self.unchanged(Ok(()));
        }
        self.advance_time(epoch_us);
        let epoch = self.epoch();
        let reservation = self.reservations.existing(at.0);
        for node in nodes {
            let (message, data_json) = (message.to_owned(), data_json.to_owned());
            let result = WorkloadResult { category, state, message, data_json, signature: [0; 64], epoch };
            reservation.results.insert((at.1, node), result);
        }
        let gwid = format!("{}-{}", at.0, at.1);
        emit!(self, "reservation.result", workload = &*gwid, is_ok = state == ResultState::Ok);
        self.advance(at.0, false);
        self.finish(LedgerInput::WorkloadReported(at, state, message.into(), data_json.into()))
    }

    /// The cost of the containers of a new reservation until its end.
    pub(super) fn charges_of(&self, reservation: &Reservation) -> Vec<(u32, Charge)> {
        let containers = reservation.contents(|workload| workload.category == Category::Container);
        let charge = |(workload, content): (&Workload, Value)| {
            let node = self.farm_node(workload.nodes.first()?)?;
            let farmer = self.accounts.name_of(self.reservations.farms[&node.farm].owner_tid)?;
            let cpus = content["capacity"]["cpu"].as_u64().unwrap_or(1);
            Some((workload.id, Charge { farmer, cpus, price: node.price, heartbeat_us: 0, served_us: 0 }))
        };
        containers.into_iter().filter_map(charge).collect()
    }

    /// Pays the farmers of a reservation that has ended, and returns the rest to its customer.
    pub(super) fn settle_reservation(&mut self, id: u32) {
        let reservation = self.reservations.existing(id);
        let mut rest = std::mem::take(&mut reservation.escrow);
        let (customer_tid, charges) = (reservation.customer_tid, reservation.charges.clone());
        let customer = self.accounts.name_of(customer_tid).expect("accounts are never deleted");
        let contract = self.market.rules.token.0;
        for charge in charges.values() {
            let pay = (charge.cost(charge.served_us) as u64).min(rest);
            rest -= pay;
            let pay = self.market.money(pay);
            self.tokens.unlock(contract, charge.farmer, pay);
            if pay.amount > 0 {
                emit!(self, "reservation.paid", reservation = u64::from(id), farmer = charge.farmer, quantity = pay);
                let time = charge.served_us.saturating_mul(charge.cpus);
                let work = Work::Reservation { reservation: id, time, rate: charge.price, paid: pay.amount };
                self.earn(charge.farmer, customer, work, pay.symbol);
            }
        }
        self.tokens.unlock(contract, customer, self.market.money(rest));
    }
}

/// The order in a `register_reservation`, and the tid of its customer. Null and 0 if it is malformed.
fn order_in(body: &[u8]) -> (Value, u32) {
    let fields = unpack(body, |from| (from.long_text(256 << 10), from.u32(), from.optional(|from| from.array::<64>())));
    fields.ok().and_then(|(json, tid, _)| Some((serde_json::from_str(json).ok()?, tid))).unwrap_or_default()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
