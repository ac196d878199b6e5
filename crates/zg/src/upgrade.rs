//! `zg cluster upgrade` and `zg node restart`.

use std::collections::BTreeSet;

use client::{ClientError, Connection};
use serde_json::json;
use wire::record::NodeRecord;
use wire::{BuildName, Duration, ErrorCode, NodeState, Role};

use super::context::{CommandResult, Context};
use super::failure::Failure;
use super::node::select;
use super::output::printable;

/// Time for the check of the next build, and then for the restart of the masters.
const SWITCH_TIMEOUT: Duration = Duration::from_secs(120);
/// Silence after which a worker that restarts is given up, in milliseconds.
const SILENCE_MAX_MS: u64 = 75_000;
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A build that is installed on masters that run another one.
pub struct NextBuild {
    pub build: BuildName,
    /// The names of the voters that do not have it.
    pub lacking: Vec<String>,
    voters: usize,
}

impl NextBuild {
    /// The build that most voters offer, if any.
    pub fn of(nodes: &[NodeRecord], running: Option<&BuildName>) -> Option<Self> {
        let voters = || {
            nodes
                .iter()
                .filter(|node| node.role == Role::Master && !node.is_learner)
        };
        // A master that was down during a switch still offers the build that runs now.
        let builds: BTreeSet<_> = voters()
            .filter_map(|node| node.next_build.as_ref())
            .filter(|build| Some(*build) != running)
            .collect();
        let of = |build: &BuildName| {
            let lacking = voters()
                .filter(|node| node.next_build.as_ref() != Some(build))
                .map(|node| node.name.clone());
            Self {
                build: build.clone(),
                lacking: lacking.collect(),
                voters: voters().count(),
            }
        };
        builds
            .into_iter()
            .map(of)
            .min_by_key(|next| next.lacking.len())
    }

    pub fn text(&self) -> String {
        let Self {
            build,
            lacking,
            voters,
        } = self;
        format!(
            "{} is ready on {} of {voters} masters (build {build})",
            build.release(),
            voters - lacking.len()
        )
    }

    pub fn next_step(&self) -> String {
        match self.lacking.is_empty() {
            true => "zg cluster upgrade".into(),
            false => format!(
                "install it on {}, and restart there",
                self.lacking.join(", ")
            ),
        }
    }
}

/// Says for each of these nodes what is wrong with its program, if anything is.
pub fn troubles<'a>(
    nodes: impl IntoIterator<Item = &'a NodeRecord>,
) -> impl Iterator<Item = String> {
    let text = |node: &NodeRecord| {
        Some(printable(
            format!("{}: {}", node.name, node.program_trouble.as_ref()?).as_bytes(),
        ))
    };
    nodes.into_iter().filter_map(text)
}

/// Switches the masters to `build`, and waits until one of them leads with it.
pub fn switch(connection: &mut Connection, build: &BuildName) -> Result<(), Failure> {
    let usual = std::mem::replace(&mut connection.timeout, SWITCH_TIMEOUT);
    let switched = connection.switch_build(build);
    connection.timeout = usual;
    switched.map_err(|error| match error {
        ClientError::Refused {
            code: ErrorCode::InvalidRequest,
            ..
        } => Failure::from(error).exit(1).hint("See: zg status"),
        _ => error.into(),
    })?;
    let deadline = connection.clock().now() + SWITCH_TIMEOUT;
    while connection.clock().now() < deadline {
        match connection.status() {
            Ok(status) if status.build.as_ref() == Some(build) => return Ok(()),
            Ok(_) | Err(ClientError::NoMaster { .. } | ClientError::Refused { .. }) => {
                std::thread::sleep(POLL_INTERVAL)
            }
            Err(error) => return Err(error.into()),
        }
    }
    let message =
        format!("the masters have agreed to switch to build {build}, but none leads with it");
    Err(Failure::new(ErrorCode::TimedOut, message)
        .exit(1)
        .hint("See their logs, and: zg doctor"))
}

pub fn upgrade(context: &Context) -> CommandResult {
    let mut connection = context.connect()?;
    let (running, nodes) = (connection.status()?.build, connection.nodes()?);
    let from = running
        .as_ref()
        .map(BuildName::to_string)
        .unwrap_or_default();
    let Some(NextBuild { build, .. }) = NextBuild::of(&nodes, running.as_ref()) else {
        if let Some(trouble) =
            troubles(nodes.iter().filter(|node| node.role == Role::Master)).next()
        {
            return Err(Failure::new(ErrorCode::RoleFailed, trouble)
                .hint("Make room on its machine, and restart it"));
        }
        let message = format!("the masters run build {from}, and no other one is ready");
        return Err(Failure::new(ErrorCode::NotFound, message)
            .exit(1)
            .hint("Install zg on each master, and restart it"));
    };
    switch(&mut connection, &build)?;
    context.output.value("upgrade", json!({ "from": from, "build": build.as_str() }), || {
        format!(
            "the masters have switched from build {from} to {build}\nTo restart the workers: zg node restart --all\n"
        )
    });
    Ok(0)
}

/// Restarts one worker, or without a name all that are up.
pub fn restart(context: &Context, name: Option<&str>, wait: bool) -> CommandResult {
    let mut connection = context.connect()?;
    let nodes = match name {
        Some(name) => vec![select(&mut connection, name)?],
        None => connection
            .nodes()?
            .into_iter()
            .filter(|node| node.role == Role::Worker && !node.has_left)
            .collect(),
    };
    let mut restarting = Vec::new();
    for node in nodes {
        let why =
            match node.role == Role::Worker && (node.state == NodeState::Lost || node.has_left) {
                true => format!("{} is not running: start it on its machine", node.name),
                false => match connection.restart_worker(node.node, node.boot) {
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
                },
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
                .map(|node| format!("{} {state}\n", node.name))
                .collect()
        },
    );
    Ok(0)
}

/// Waits until these workers have registered again. Fails with the names of those that do not run the installed program.
fn wait_for_boots(connection: &mut Connection, workers: &[NodeRecord]) -> Result<(), Failure> {
    let (mut left, mut failures) = (workers.to_vec(), Vec::new());
    while !left.is_empty() {
        std::thread::sleep(POLL_INTERVAL);
        let nodes = connection.nodes()?;
        left.retain(|worker| {
            let failure = |why| Some(format!("{} {why}", worker.name));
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
    match failures.is_empty() {
        true => Ok(()),
        false => Err(Failure::new(ErrorCode::RoleFailed, failures.join("; "))
            .hint("Read the log on its machine")),
    }
}
