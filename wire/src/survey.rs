//! A worker's capability report, which describes its machine and its network.
//!
//! The leader keeps the last report of each worker in memory. Any account can run a worker, so the
//! leader limits the size of a report, and clients escape its texts.

use crate::NodeId;
use crate::abilities::Abilities;

/// Maximum number of unreachable addresses in a capability report.
pub const UNREACHABLE_MAX: usize = 16;
/// Maximum size of each text in a capability report, in bytes.
pub const TEXT_SIZE_MAX: usize = 1024;

/// The body of a `worker_survey`.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct Survey {
    #[bilrost(1)]
    pub abilities: Abilities,
    #[bilrost(2)]
    pub unreachable: Vec<Unreachable>,
    /// False until the worker has dialed the addresses of the cluster once.
    #[bilrost(3)]
    pub has_dialed: bool,
    /// While the worker's `health_command` fails: the command's last line of output, or how it
    /// failed.
    #[bilrost(4)]
    pub health_failure: Option<String>,
}

/// An address to which a worker cannot connect.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct Unreachable {
    /// The node that announced the address.
    #[bilrost(1)]
    pub node: NodeId,
    /// Host and port.
    #[bilrost(2)]
    pub address: String,
    #[bilrost(3)]
    pub why: String,
}

/// The capability report of one worker, in the answer to a query of `surveys`.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct NodeSurvey {
    #[bilrost(1)]
    pub node: NodeId,
    #[bilrost(2)]
    pub survey: Survey,
}

impl Survey {
    /// Keeps one entry for each missing capability, and truncates anything that exceeds the limits.
    pub fn bounded(mut self) -> Self {
        let abilities = &mut self.abilities;
        abilities.lacks.sort_by_key(|lack| lack.ability);
        abilities.lacks.dedup_by_key(|lack| lack.ability);
        self.unreachable.truncate(UNREACHABLE_MAX);

        shorten(&mut abilities.scratch);
        if let Some(mount) = &mut abilities.mount {
            shorten(mount);
        }
        if let Some(failure) = &mut self.health_failure {
            shorten(failure);
        }
        for lack in &mut abilities.lacks {
            shorten(&mut lack.why);
            shorten(&mut lack.cure);
        }
        for unreachable in &mut self.unreachable {
            shorten(&mut unreachable.address);
            shorten(&mut unreachable.why);
        }

        // Cloning releases the memory of the truncated parts.
        self.clone()
    }
}

fn shorten(text: &mut String) {
    text.truncate(text.floor_char_boundary(TEXT_SIZE_MAX));
}
