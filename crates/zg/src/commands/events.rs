//! `zg events`.

use client::escape::printable;
use client::json;
use serde_json::json;
use terminal::context::{CommandResult, Context};
use terminal::output::local_time;
use wire::record::EventRecord;

/// Prints administrative changes and refused requests.
pub fn execute(context: &Context) -> CommandResult {
    let events = context.connect()?.events()?;
    let account = |event: &EventRecord| event.account.name().map(str::to_owned);
    let to_json = |event: &EventRecord| {
        json!({
            "at": json::time(event.at),
            "account": account(event),
            "event": event.text,
        })
    };
    context
        .output
        .value("events", events.iter().map(to_json).collect(), || {
            let row = |event: &EventRecord| {
                let by = account(event).unwrap_or_else(|| "operator".into());
                vec![local_time(event.at), by, printable(event.text.as_bytes())]
            };
            context.output.table(
                &["TIME", "BY", "EVENT"],
                &events.iter().map(row).collect::<Vec<_>>(),
            )
        });
    Ok(0)
}
