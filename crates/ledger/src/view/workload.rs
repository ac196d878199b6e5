//! Views of workloads, in the form in which nodes read them (ledger-rules.md,
//! "Reservation fields").

use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Map, Value};

use crate::action::LargeNumber;
use crate::{Category, NextAction, Reservation, Workload};

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Workload")]
pub struct WorkloadJson {
    /// RESERVATION-NUMBER
    workload_id: String,
    /// Number of the customer's account
    user: String,
    /// Kind of workload
    #[serde(rename = "type")]
    #[schemars(extend("enum" = Category::WORDS))]
    kind: &'static str,
    /// Its description in the reservation
    #[schemars(with = "Map<String, Value>")]
    content: Value,
    /// Time of the reservation, in seconds since 1970
    created: u64,
    /// Seconds until the end of the reservation
    duration: LargeNumber,
    /// Always empty
    signature: &'static str,
    /// True if the node must delete the workload
    to_delete: bool,
}

impl Reservation {
    /// Views of the selected workloads. `id` is the reservation's id.
    pub(super) fn workloads_json(
        &self,
        id: u32,
        is_wanted: impl Fn(&Workload) -> bool,
    ) -> Vec<(&Workload, WorkloadJson)> {
        let show = |(workload, mut content): (_, Value)| {
            let workload: &Workload = workload;
            content["reservation_id"] = id.into();
            let mounts = content
                .get_mut("volumes")
                .and_then(Value::as_array_mut)
                .into_iter()
                .flatten();
            for volume in mounts.map(|mount| &mut mount["volume_id"]) {
                if let Some(own) = volume.as_str().filter(|volume| volume.starts_with('-')) {
                    *volume = format!("{id}{own}").into();
                }
            }

            let row = WorkloadJson {
                workload_id: format!("{id}-{}", workload.id),
                user: self.customer_tid.to_string(),
                kind: workload.category.word(),
                content,
                created: self.epoch,
                duration: (self.data.expiration_reservation - self.epoch).into(),
                signature: "",
                to_delete: self.next_action == NextAction::Delete,
            };
            (workload, row)
        };
        self.contents(is_wanted).into_iter().map(show).collect()
    }
}
