//! Views of reservations.

use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Map, Value};

use super::workload::WorkloadJson;
use super::{View, ViewParameters, value, words};
use crate::action::LargeNumber;
use crate::ledger::Ledger;
use crate::reply::require;
use crate::table::reservations::Purpose;
use crate::text::hex;
use crate::{
    Category, NextAction, Reservation, ReservationSignature, Result, ResultKey, ResultState,
    Workload, WorkloadId, parse_gwid,
};

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Reservation")]
pub struct ReservationJson {
    /// Number
    id: u32,
    /// The text that the customer has signed
    json: String,
    /// The signed text, parsed as an object
    #[schemars(with = "Map<String, Value>")]
    data_reservation: Value,
    /// Number of the customer's account
    customer_tid: u32,
    /// The customer's signature, in hex
    customer_signature: Option<String>,
    /// State
    #[schemars(extend("enum" = NextAction::WORDS))]
    next_action: &'static str,
    /// Signatures that approve provisioning
    signatures_provision: Vec<ReservationSignatureJson>,
    /// Signatures of the farmers
    signatures_farmer: Vec<ReservationSignatureJson>,
    /// Signatures that approve deletion
    signatures_delete: Vec<ReservationSignatureJson>,
    /// Time of the registration, in seconds since 1970
    epoch: u64,
    /// Time of its end, in seconds since 1970
    end: LargeNumber,
    /// Amount for an hour
    price: String,
    /// Amount that is locked
    escrow: String,
    /// Amount that the sellers have received
    paid: String,
    /// The state of each workload on each node
    results: Vec<WorkloadResultJson>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "ReservationSignature")]
struct ReservationSignatureJson {
    /// Number of the account that signed
    tid: u32,
    /// The signature, in hex
    signature: String,
    /// Time, in seconds since 1970
    epoch: u64,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "WorkloadResult")]
struct WorkloadResultJson {
    /// Kind of workload
    #[schemars(extend("enum" = Category::WORDS))]
    category: &'static str,
    /// RESERVATION-NUMBER
    workload_id: String,
    /// The node, as in its offer
    node_id: String,
    /// Further data as JSON text, such as the endpoint of a container
    data_json: String,
    /// The node's signature in hex. Empty if the masters reported the result
    signature: String,
    /// State
    #[schemars(extend("enum" = ResultState::WORDS))]
    state: &'static str,
    /// Human-readable message
    message: String,
    /// Time, in seconds since 1970
    epoch: u64,
}

impl Ledger {
    pub(super) fn reservations_page(&self, mut query: ViewParameters) -> Result<View> {
        let node = query.take("node_id", value::<String>)?;
        let states = query.take("state", |text| words(text, &NextAction::WORDS))?;
        let epoch = query.take("epoch", value::<u64>)?;
        let cursor = query.take("cursor", value::<u32>)?;
        let (after, page) = query.page(value::<u32>)?;
        self.reservations.expect_started()?;
        let is_shown = |reservation: &Reservation| {
            node.as_ref().is_none_or(|node| {
                reservation
                    .data
                    .workloads
                    .iter()
                    .any(|it| it.nodes.contains(node))
            }) && states
                .as_ref()
                .is_none_or(|states| states.contains(&reservation.next_action.word()))
                && epoch.is_none_or(|epoch| reservation.epoch > epoch)
        };
        let rows = self
            .reservations_from(cursor.unwrap_or(0))
            .skip_while(|(id, _)| Some(*id) <= after);
        let rows = rows.filter(|(_, reservation)| is_shown(reservation));
        Ok(page.fill(
            rows.map(|(id, reservation)| (id.to_string(), self.shown_reservation(id, reservation))),
        ))
    }

    pub(super) fn reservation_json(&self, id: &str) -> Result<ReservationJson> {
        self.reservations.expect_started()?;
        let id = require!(
            id.parse().ok(),
            "reservation_unknown",
            "there is no reservation {id}"
        );
        Ok(self.shown_reservation(id, self.reservations.find(id)?))
    }

    /// The workloads that nodes have to provide or delete.
    pub(super) fn workloads_page(&self, mut query: ViewParameters) -> Result<View> {
        let node = query.take("node_id", value::<String>)?;
        let epoch = query.take("epoch", value::<u64>)?;
        let cursor = query.take("cursor", value::<u32>)?;
        let (after, page) = query.page(parse_gwid)?;
        self.reservations.expect_started()?;
        let first = cursor
            .unwrap_or(0)
            .max(after.map_or(0, |id| id.reservation));
        let active = self.reservations_from(first).filter(|(_, reservation)| {
            reservation.is_active() && epoch.is_none_or(|epoch| reservation.epoch > epoch)
        });
        let is_asked = |workload: &Workload| {
            node.as_ref()
                .is_none_or(|node| workload.nodes.contains(node))
        };
        let rows = active.flat_map(|(id, reservation)| {
            let rows = reservation.workloads_json(id, |workload| {
                is_asked(workload) && Some(WorkloadId::new(id, workload.id)) > after
            });
            rows.into_iter()
                .map(move |(workload, row)| (format!("{id}-{}", workload.id), row))
        });
        Ok(page.fill(rows))
    }

    pub(super) fn workload_json(&self, gwid: &str) -> Result<Option<WorkloadJson>> {
        self.reservations.expect_started()?;
        let id = parse_gwid(gwid)?;
        let (reservation, _) = self.reservations.find_workload(id)?;
        let found = reservation.workloads_json(id.reservation, |workload| workload.id == id.number);
        Ok(found.into_iter().next().map(|(_, row)| row))
    }

    fn shown_reservation(&self, id: u32, reservation: &Reservation) -> ReservationJson {
        let signature = |it: &ReservationSignature| ReservationSignatureJson {
            tid: it.tid,
            signature: hex(&it.signature),
            epoch: it.epoch,
        };
        let signatures = |purpose| {
            reservation.signatures[purpose as usize]
                .iter()
                .map(signature)
                .collect::<Vec<_>>()
        };

        let results = reservation
            .results
            .iter()
            .map(|(ResultKey { workload, node }, result)| {
                WorkloadResultJson {
                    category: result.category.word(),
                    workload_id: format!("{id}-{workload}"),
                    node_id: node.clone(),
                    data_json: result.data_json.clone(),
                    // Results reported by the masters have no signature.
                    signature: if result.signature == [0; 64] {
                        String::new()
                    } else {
                        hex(&result.signature)
                    },
                    state: result.state.word(),
                    message: result.message.clone(),
                    epoch: result.epoch,
                }
            });

        let rentals = || {
            reservation
                .nodes
                .values()
                .filter_map(|node| self.rentals.all.get(&node.rental?))
        };
        let hourly = reservation
            .nodes
            .values()
            .map(|node| node.price.hourly().amount as u64);

        ReservationJson {
            id,
            json: reservation.json.clone(),
            data_reservation: reservation.data_json(),
            customer_tid: reservation.customer_tid,
            customer_signature: reservation
                .customer_signature
                .map(|signature| hex(&signature)),
            next_action: reservation.next_action.word(),
            signatures_provision: signatures(Purpose::Provision),
            signatures_farmer: signatures(Purpose::Farmer),
            signatures_delete: signatures(Purpose::Delete),
            epoch: reservation.epoch,
            end: reservation.end.into(),
            price: format!(
                "{}/hour",
                self.market.money(hourly.fold(0, u64::saturating_add))
            ),
            escrow: self
                .market
                .money(rentals().map(|rental| rental.escrow).sum())
                .to_string(),
            paid: self
                .market
                .money(rentals().map(|rental| rental.paid).sum())
                .to_string(),
            results: results.collect(),
        }
    }
}
