//! `zg secret list`.

use clap::Args;
use client::escape::printable;
use serde_json::{Value, json};
use terminal::context::{CommandResult, Context};
use terminal::output::local_time;
use wire::NodeId;
use wire::query::ListSecrets;
use wire::secret::SecretRecord;

use crate::ui::ids;

/// List the names of your secrets
#[derive(Args)]
pub struct ListCommand;

impl ListCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let connection = &mut context.connect()?;
        let output = &context.output;

        let mut secrets = connection.list(ListSecrets::default())?;
        secrets.retain(|secret| !secret.name.starts_with(job::store::SECRET_PREFIX));
        let nodes = connection.nodes()?;
        let name_of = |id: &NodeId| {
            nodes
                .iter()
                .find(|node| node.node == *id)
                .map_or_else(|| id.to_string(), |it| printable(it.name.as_bytes()))
        };
        let names =
            |secret: &SecretRecord| secret.nodes.iter().map(name_of).collect::<Vec<String>>();
        let value = |it: &SecretRecord| {
            json!({
                "name": it.name,
                "set_at": it.set_at.rfc3339(),
                "nodes": names(it),
            })
        };
        let row =
            |it: &SecretRecord| vec![it.name.clone(), local_time(it.set_at), names(it).join(",")];
        output.value(
            "secrets",
            secrets.iter().map(value).collect::<Value>(),
            || {
                ids::or_table(
                    output,
                    &["NAME", "SET", "ALSO FOR"],
                    &secrets.iter().map(row).collect::<Vec<_>>(),
                )
            },
        );
        Ok(0)
    }
}
