//! `zg whoami`.

use client::Cluster;
use client::escape::quoted;
use serde_json::json;
use terminal::context::{CommandResult, Context};
use wire::query::GetOwnAccount;

use crate::ui::accounts::{uses_json, uses_text};

/// Prints the account of this client, its cluster, and its usage of its quotas.
pub fn execute(context: &Context) -> CommandResult {
    let dir = Cluster::find(context.cluster.as_deref())?;
    let masters: Vec<String> = Cluster::load(&dir)?
        .masters
        .into_iter()
        .map(|master| master.endpoint)
        .collect();
    let record = context.connect()?.ask(&GetOwnAccount)?;
    let name = record.account.name();
    let value = json!({
        "account": name,
        "is_operator": record.is_operator(),
        "cluster": dir.to_string_lossy(),
        "masters": masters,
        "quotas": uses_json(&record.uses),
    });
    context.output.value("caller", value, || {
        let name = record.account;
        let rank = if record.is_granted_operator {
            ", an operator"
        } else {
            ""
        };
        format!(
            "{name}{rank}\ncluster: {} ({})\n\n{}",
            quoted(&dir),
            masters.join(", "),
            uses_text(&context.output, &record.uses)
        )
    });
    Ok(0)
}
