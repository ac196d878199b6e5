//! Views of workloads, in the form in which nodes read them (ledger spec §5.1).

use serde_json::{Value, json};

use crate::action::number_json;
use crate::{NextAction, Reservation, Workload};

impl Reservation {
    /// Views of the selected workloads. `id` is the reservation's id.
    pub(super) fn workloads_json(
        &self,
        id: u32,
        is_wanted: impl Fn(&Workload) -> bool,
    ) -> Vec<(&Workload, Value)> {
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

            let row = json!({
                "workload_id": format!("{id}-{}", workload.id),
                "user": self.customer_tid.to_string(),
                "type": workload.category.word(),
                "content": content,
                "created": number_json(self.epoch),
                "duration": number_json(self.data.expiration_reservation - self.epoch),
                "signature": "",
                "to_delete": self.next_action == NextAction::Delete,
            });
            (workload, row)
        };
        self.contents(is_wanted).into_iter().map(show).collect()
    }
}
