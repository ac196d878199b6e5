//! `zg service list`.

use clap::Args;
use client::Connection;
use client::admin::usage::name_in_ledger;
use serde_json::{Value, json};
use terminal::context::{CommandResult, Context};
use terminal::output::{Output, local_time};
use wire::WallTime;

use crate::ui::{ids, json_text};

const COLUMNS: &[&str] = &[
    ">id", "state", "address", "ends", ">price", ">paid", "message",
];

/// List your services
#[derive(Args)]
pub struct ListCommand;

impl ListCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let connection = &mut context.connect()?;
        let output = &context.output;

        let own = name_in_ledger(connection.own_account()?);
        let tid = connection.view(&format!("accounts/{own}"))?.body["tid"].clone();
        let reservations = connection.view_all("reservations?state=create,sign,pay,deploy")?;
        let rows: Vec<Value> = reservations
            .iter()
            .filter(|reservation| reservation["customer_tid"] == tid)
            .map(summary)
            .collect();
        output.value("services", rows.clone().into(), || {
            ids::or_json_table(output, COLUMNS, &rows)
        });
        Ok(0)
    }
}

pub fn print_service(connection: &mut Connection, output: &Output, id: u32) -> CommandResult {
    let service = summary(&connection.view(&format!("reservations/{id}"))?.body);
    output.value("service", service.clone(), || {
        json_text::table(output, COLUMNS, std::slice::from_ref(&service))
    });
    Ok(0)
}

/// The fields of a reservation that are relevant to its customer.
pub fn summary(reservation: &Value) -> Value {
    let mut results = reservation["results"].as_array().into_iter().flatten();
    let result = results
        .find(|result| result["category"] == "CONTAINER")
        .unwrap_or(&Value::Null);
    let data: Value =
        serde_json::from_str(result["data_json"].as_str().unwrap_or_default()).unwrap_or_default();

    let state = match (
        reservation["next_action"].as_str(),
        result["state"].as_str(),
    ) {
        (Some("DEPLOY"), Some("OK")) if data["endpoint"].is_string() => "running",
        (Some("DEPLOY"), Some("ERROR")) => "failing",
        (Some("DEPLOY"), None) => "starting",
        (Some("CREATE" | "SIGN" | "PAY"), _) => "unsigned",
        _ => "ended",
    };

    let end = WallTime(
        reservation["end"]
            .as_u64()
            .unwrap_or(0)
            .saturating_mul(1_000_000),
    );
    json!({
        "id": reservation["id"],
        "state": state,
        "address": if state == "ended" { "" } else { data["endpoint"].as_str().unwrap_or_default() },
        "job": data["job"],
        "ends": local_time(end),
        "price": reservation["price"],
        "paid": reservation["paid"],
        "message": if reservation["next_action"] == "DEPLOY" && state != "running" { result["message"].as_str().unwrap_or_default() } else { "" },
    })
}
