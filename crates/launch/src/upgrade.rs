//! Finds the build that is installed on the masters, and switches them to it.

use std::collections::BTreeSet;

use client::escape::printable;
use client::report::Failure;
use client::{ClientError, Connection};
use master::shell::programs::own_build;
use semver::Version;
use wire::record::NodeRecord;
use wire::{BuildName, Duration, ErrorCode, Role};

/// Time for the check of the next build, and then for the restart of the masters.
const SWITCH_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A build that is installed on masters that are still running another build.
pub struct NextBuild {
    pub build: BuildName,
    /// The names of the voters on which the build is not installed.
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
        // A master that was down during a switch still offers the build that is now running.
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
        if self.lacking.is_empty() {
            "zg cluster upgrade".into()
        } else {
            format!(
                "install it on {}, and restart them",
                self.lacking.join(", ")
            )
        }
    }
}

/// True if `version` is a later release than this program.
pub fn is_newer_than_own(version: &str) -> bool {
    Version::parse(version).ok() > Version::parse(own_build().release()).ok()
}

/// Describes the problem with each node's binary, if there is one.
pub fn troubles<'a>(
    nodes: impl IntoIterator<Item = &'a NodeRecord>,
) -> impl Iterator<Item = String> {
    let text = |node: &NodeRecord| {
        Some(printable(
            format!("{}: {}", node.full_name(), node.program_trouble.as_ref()?).as_bytes(),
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
        format!("the masters have agreed to switch to build {build}, but no leader runs it yet");
    Err(Failure::new(ErrorCode::TimedOut, message)
        .exit(1)
        .hint("See their logs, and: zg doctor"))
}
