//! `zg cluster list`.

use clap::Args;
use client::Cluster;
use client::cluster::known::DEV;
use serde_json::json;
use terminal::context::{CommandResult, Context};

use super::known::known_clusters;
use crate::ui::ids;

/// List your clusters
#[derive(Args)]
pub struct ListCommand;

impl ListCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let known = known_clusters()?;
        let used = Cluster::find(context.cluster.as_deref()).ok();
        let used = used.and_then(|dir| dir.canonicalize().ok());

        let mut clusters = Vec::new();
        for name in known.names().into_iter().chain([DEV.to_owned()]) {
            let Some(dir) = known.find(&name).and_then(|dir| dir.canonicalize().ok()) else {
                continue;
            };
            let masters = Cluster::load(&dir)
                .map(|cluster| cluster.masters)
                .unwrap_or_default();
            let masters: Vec<String> = masters.into_iter().map(|master| master.endpoint).collect();
            clusters.push((
                name,
                used.as_ref() == Some(&dir),
                masters,
                dir.display().to_string(),
            ));
        }

        let to_json = |(name, is_used, masters, dir): &_| {
            json!({
                "name": name,
                "is_used": is_used,
                "masters": masters,
                "dir": dir,
            })
        };
        context
            .output
            .value("clusters", clusters.iter().map(to_json).collect(), || {
                let row = |(name, is_used, masters, dir): (String, bool, Vec<String>, String)| {
                    vec![
                        name,
                        if is_used { "yes" } else { "" }.into(),
                        masters.join(", "),
                        dir,
                    ]
                };
                let rows: Vec<Vec<String>> = clusters.iter().cloned().map(row).collect();
                ids::or_table(
                    &context.output,
                    &["NAME", "USED", "MASTERS", "DIRECTORY"],
                    &rows,
                )
            });
        Ok(0)
    }
}
