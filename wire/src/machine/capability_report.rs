//! A worker's capability report, which describes its machine and its network.
//!
//! The leader keeps the last report of each worker in memory. Any account can run a worker, so the
//! leader limits the size of a report, and clients escape its texts.

use crate::capabilities::Capabilities;
use crate::{Duration, NodeId};

/// Maximum number of unreachable addresses in a capability report.
pub const UNREACHABLE_MAX: usize = 16;
/// Maximum size of each text in a capability report, in bytes.
pub const TEXT_SIZE_MAX: usize = 1024;
/// How long a worker may be without the masters, storage or its cache before it is unhealthy.
pub const FAULT_TIME_MAX: Duration = Duration::from_secs(30);

/// The body of a `worker_capability_report`.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct CapabilityReport {
    #[bilrost(1)]
    pub capabilities: Capabilities,
    #[bilrost(2)]
    pub unreachable: Vec<Unreachable>,
    /// False until the worker has dialed the addresses of the cluster once.
    #[bilrost(3)]
    pub has_dialed: bool,
    /// The error that makes the worker unhealthy, such as the last line of its `health_command`.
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

/// The capability report of one worker, in the answer to a query of `capability_reports`.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct NodeCapabilityReport {
    #[bilrost(1)]
    pub node: NodeId,
    #[bilrost(2)]
    pub capability_report: CapabilityReport,
}

impl CapabilityReport {
    /// Keeps one entry for each missing capability, and truncates anything that exceeds the limits.
    pub fn bounded(mut self) -> Self {
        let capabilities = &mut self.capabilities;
        capabilities
            .missing_capabilities
            .sort_by_key(|missing| missing.capability);
        capabilities
            .missing_capabilities
            .dedup_by_key(|missing| missing.capability);
        self.unreachable.truncate(UNREACHABLE_MAX);

        shorten(&mut capabilities.scratch);
        if let Some(mount) = &mut capabilities.mount {
            shorten(mount);
        }
        if let Some(failure) = &mut self.health_failure {
            shorten(failure);
        }
        for missing in &mut capabilities.missing_capabilities {
            shorten(&mut missing.why);
            shorten(&mut missing.fix);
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
