//! `zg node restart`.

use clap::Args;
use client::report::Failure;
use client::{ClientError, Connection};
use launch::upgrade::troubles;
use serde_json::json;
use terminal::context::{CommandResult, Context};
use wire::record::NodeRecord;
use wire::{Duration, ErrorCode, NodeState, Role};

use crate::ui::nodes::select_node;

/// Time without a heartbeat after which the wait for a restarting worker is abandoned, in
/// milliseconds.
const SILENCE_MAX_MS: u64 = 75_000;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Restart workers with the installed build once their running chunks have finished
///
/// The workers accept no new chunks in the meantime. `zg node undrain` cancels the restart.
#[derive(Args)]
pub struct RestartCommand {
    /// Name of the machine, or the beginning of its worker's ID
    #[arg(required_unless_present = "all")]
    node: Option<String>,
    /// Restart all workers except ephemeral ones
    #[arg(long, conflicts_with = "node")]
    all: bool,
    /// Wait until they have restarted
    #[arg(long)]
    wait: bool,
}

impl RestartCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let name = self.node.as_deref();
        let wait = self.wait;

        let mut connection = context.connect()?;
        let nodes = match name {
            Some(name) => vec![select_node(&mut connection, name, Role::Worker)?],
            None => connection
                .nodes()?
                .into_iter()
                .filter(|node| node.role == Role::Worker && !node.has_left)
                .collect(),
        };

        let mut restarting = Vec::new();
        for node in nodes {
            let why =
                if node.role == Role::Worker && (node.state == NodeState::Lost || node.has_left) {
                    format!(
                        "{} is not running: start it on its machine",
                        node.full_name()
                    )
                } else {
                    match connection.restart_worker(node.node, node.boot) {
                        Ok(()) => {
                            restarting.push(node);
                            continue;
                        }
                        Err(
                            error @ ClientError::Refused {
                                code: ErrorCode::InvalidRequest,
                                ..
                            },
                        ) => error.to_string(),
                        Err(error) => return Err(error.into()),
                    }
                };
            if name.is_some() {
                return Err(Failure::new(ErrorCode::InvalidRequest, why)
                    .exit(1)
                    .hint("See: zg node list"));
            }
            context.output.note(&why);
        }

        if wait {
            wait_for_boots(&mut connection, &restarting)?;
        }

        context.output.value(
            "nodes",
            restarting
                .iter()
                .map(|it| json!({"id": it.node.to_string(), "name": it.name}))
                .collect(),
            || {
                let state = if wait {
                    "has restarted"
                } else {
                    "restarts when its running chunks have ended"
                };
                restarting
                    .iter()
                    .map(|node| format!("{} {state}\n", node.full_name()))
                    .collect()
            },
        );
        Ok(0)
    }
}

/// Waits until `workers` have registered again. Fails with the names of the workers that do not run
/// the installed build.
fn wait_for_boots(connection: &mut Connection, workers: &[NodeRecord]) -> Result<(), Failure> {
    let mut left = workers.to_vec();
    let mut failures = Vec::new();
    while !left.is_empty() {
        std::thread::sleep(POLL_INTERVAL);
        let nodes = connection.nodes()?;
        left.retain(|worker| {
            let failure = |why| Some(format!("{} {why}", worker.full_name()));
            failures.extend(
                match nodes
                    .iter()
                    .find(|node| node.node == worker.node && !node.has_left)
                {
                    None => failure("was stopped"),
                    Some(node) if node.boot > worker.boot => troubles([node]).next(),
                    Some(node) if !node.is_restarting => {
                        failure("was undrained, so it does not restart")
                    }
                    Some(node) if node.health.silent_ms >= SILENCE_MAX_MS => failure("is lost"),
                    Some(_) => return true,
                },
            );
            false
        });
    }

    if failures.is_empty() {
        Ok(())
    } else {
        Err(Failure::new(ErrorCode::RoleFailed, failures.join("; "))
            .hint("Read the log on its machine"))
    }
}
