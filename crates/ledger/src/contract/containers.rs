//! Reserved containers: which ones the masters must run, and their results.
//!
//! The masters run each container as a job on its node, and report its state here. That state does
//! not change the pay.

use serde_json::Value;

use crate::arguments::unpack;
use crate::command::SignedCommand;
use crate::event::emit;
use crate::kind::Kind;
use crate::ledger::{Applied, Ledger};
use crate::record::LedgerInput;
use crate::reply::require;
use crate::table::reservation_data::{Category, Workload, secret_fields};
use crate::table::reservations::{NextAction, ResultKey, ResultState, WorkloadResult};
use crate::table::tasks::service_id;
use crate::{Name, Result, WorkloadId};

/// A workload that nodes have to provide or delete.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ActiveWorkload {
    pub id: WorkloadId,
    /// Uuid of the container's job. It is unpredictable until the last signature, so no other job
    /// can take it first.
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
    /// The command line. If it is empty, the image's own command is used.
    pub command: Vec<String>,
    pub environment: Vec<(String, String)>,
    /// The environment variables that are set from the customer's secrets, each with the name of
    /// its secret.
    pub secrets: Vec<(String, String)>,
    pub cpus: u32,
    /// Memory in MiB.
    pub memory: u64,
    pub volumes: Vec<ReservedVolume>,
    /// Time at which the reservation ends, in microseconds since 1970.
    pub until_us: u64,
}

/// A volume that a container mounts.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReservedVolume {
    pub id: WorkloadId,
    /// Size in GiB.
    pub size: u64,
    pub path: String,
}

impl Ledger {
    /// The images of the containers in a `register_reservation`.
    pub(super) fn reserved_images(body: &[u8]) -> Vec<String> {
        let (order, _) = order_in(body);
        let containers = order["containers"].as_array().into_iter().flatten();
        containers
            .map(|container| text(&container["flist"]).to_owned())
            .collect()
    }

    /// For a command that registers a reservation, returns the customer (`None` if the sender may
    /// not order for that customer), and the name and value of each field that must name one of the
    /// customer's secrets.
    pub fn secrets_in(&self, command: &[u8]) -> (Option<Name>, Vec<(String, String)>) {
        let command = SignedCommand::decode(command)
            .ok()
            .filter(|it| it.kind == Kind::RegisterReservation as u16);
        let (order, customer) = command
            .map(|command| order_in(command.body))
            .unwrap_or_default();
        let may_order = |customer: &Name| {
            command.is_some_and(|it| it.account == *customer || self.is_of_operators(it.account))
        };
        (
            self.accounts.name_of(customer).filter(may_order),
            secret_fields(&order),
        )
    }

    /// The workloads that nodes have to provide or delete now.
    pub fn active_workloads(&self) -> impl Iterator<Item = ActiveWorkload> {
        let active = self
            .reservations_from(0)
            .filter(|(_, reservation)| reservation.is_active());
        active.flat_map(|(id, reservation)| {
            let is_ending = reservation.next_action == NextAction::Delete;
            let workloads = reservation.data.workloads.iter();
            workloads.map(move |workload| ActiveWorkload {
                id: WorkloadId::new(id, workload.id),
                job: service_id(WorkloadId::new(id, workload.id), &reservation.seed),
                category: workload.category,
                is_ending,
            })
        })
    }

    /// The settings of a container, or the reason why its node cannot run it.
    pub fn reserved_container(&self, id: WorkloadId) -> Result<ReservedContainer> {
        let (reservation, workload) = self.reservations.find_workload(id)?;
        let content = reservation
            .contents(|workload| workload.id == id.number)
            .remove(0)
            .1;
        let node = reservation.nodes[&workload.nodes[0]].uuid;
        let customer = self.accounts.name_of(reservation.customer_tid);

        let volumes = content["volumes"]
            .as_array()
            .into_iter()
            .flatten()
            .map(|mount| {
                let own = text(&mount["volume_id"])
                    .strip_prefix('-')
                    .and_then(|own| own.parse::<u32>().ok());
                let own = require!(
                    own,
                    "volume_unknown",
                    "cannot mount a volume of another reservation"
                );
                let is_it = |volume: &Workload| {
                    (volume.id, volume.category, &volume.nodes)
                        == (own, Category::Volume, &workload.nodes)
                };
                let volume = reservation.contents(is_it);
                let size = volume
                    .first()
                    .and_then(|(_, volume)| volume["size"].as_u64());
                let size = require!(
                    size,
                    "volume_unknown",
                    "{own} is not a volume on the container's node"
                );
                Ok(ReservedVolume {
                    id: WorkloadId::new(id.reservation, own),
                    size,
                    path: text(&mount["mountpoint"]).to_owned(),
                })
            });

        let pairs = |field: &str| {
            let members = content[field].as_object().into_iter().flatten();
            members
                .map(|(name, value)| (name.clone(), text(value).to_owned()))
                .collect()
        };
        Ok(ReservedContainer {
            customer: customer.unwrap_or_default(),
            node,
            image: text(&content["flist"]).to_owned(),
            command: words_of(text(&content["entrypoint"])),
            environment: pairs("environment"),
            secrets: pairs("secret_environment"),
            cpus: content["capacity"]["cpu"].as_u64().unwrap_or(1) as u32,
            memory: content["capacity"]["memory"].as_u64().unwrap_or(0),
            volumes: volumes.collect::<Result<_>>()?,
            until_us: reservation.end.saturating_mul(1_000_000),
        })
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
        let Ok((_, workload)) = self.reservations.find_workload(at) else {
            return self.unchanged(Ok(()));
        };
        let category = workload.category;
        let nodes = workload.nodes.clone();
        let results = &self.reservations.existing(at.reservation).results;
        let is_known = |node: &String| {
            let known = results.get(&ResultKey::new(at.number, node));
            known.is_some_and(|known| (known.state, &*known.message) == (state, message))
        };
        if nodes.iter().all(is_known) {
            return self.unchanged(Ok(()));
        }

        self.advance_time(epoch_us);
        let epoch = self.epoch();
        let reservation = self.reservations.existing(at.reservation);
        for node in nodes {
            let result = WorkloadResult {
                category,
                state,
                message: message.to_owned(),
                data_json: data_json.to_owned(),
                signature: [0; 64],
                epoch,
            };
            reservation
                .results
                .insert(ResultKey::new(at.number, node), result);
        }

        let gwid = at.to_string();
        emit!(
            self,
            "reservation.result",
            workload = &*gwid,
            is_ok = state == ResultState::Ok
        );
        self.advance(at.reservation, false);
        self.finish(LedgerInput::WorkloadReported(
            at,
            state,
            message.into(),
            data_json.into(),
        ))
    }
}

/// Returns the order in a `register_reservation`, and the tid of its customer. Returns null and 0
/// if the body is malformed.
fn order_in(body: &[u8]) -> (Value, u32) {
    let fields = unpack(body, |from| {
        (
            from.long_text(256 << 10),
            from.u32(),
            from.optional(|from| from.array::<64>()),
        )
    });
    fields
        .ok()
        .and_then(|(json, tid, _)| Some((serde_json::from_str(json).ok()?, tid)))
        .unwrap_or_default()
}

/// Splits an entry point into arguments. It is either a JSON list, as in a Dockerfile, or a
/// space-separated string.
fn words_of(entrypoint: &str) -> Vec<String> {
    serde_json::from_str(entrypoint)
        .unwrap_or_else(|_| entrypoint.split_whitespace().map(str::to_owned).collect())
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
