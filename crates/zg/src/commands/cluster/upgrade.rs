//! `zg cluster upgrade`.

use clap::Args;
use client::report::Failure;
use launch::upgrade::{NextBuild, switch, troubles};
use serde_json::json;
use terminal::context::{CommandResult, Context};
use wire::{BuildName, ErrorCode, Role};

/// Switch all masters to the newly installed build, whether it is newer or older
///
/// First install zg on each master and restart it. The master continues to run its previous build
/// until you run this command. `zg status` shows when all masters are ready.
///
/// If the installed build cannot load the cluster's state, nothing changes. Running chunks are not
/// interrupted.
#[derive(Args)]
pub struct UpgradeCommand;

impl UpgradeCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let mut connection = context.connect()?;
        let running = connection.status()?.build;
        let nodes = connection.nodes()?;
        let from = running
            .as_ref()
            .map(BuildName::to_string)
            .unwrap_or_default();

        let Some(NextBuild { build, .. }) = NextBuild::of(&nodes, running.as_ref()) else {
            if let Some(trouble) =
                troubles(nodes.iter().filter(|node| node.role == Role::Master)).next()
            {
                return Err(Failure::new(ErrorCode::RoleFailed, trouble)
                    .hint("Free some disk space on its machine, and restart it"));
            }
            let message = format!("the masters run build {from}, and no other build is ready");
            return Err(Failure::new(ErrorCode::NotFound, message)
                .exit(1)
                .hint("Install zg on each master, and restart it"));
        };

        switch(&mut connection, &build)?;
        let text = format!(
            "the masters have switched from build {from} to {build}\nTo restart the workers: zg node restart --all\n"
        );
        let value = json!({
            "from": from,
            "build": build.as_str(),
        });
        context.output.value("upgrade", value, || text);
        Ok(0)
    }
}
