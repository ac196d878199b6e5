//! Sends the leader a capability report: the worker's capabilities, and the addresses that it
//! cannot reach.
//!
//! The report is a separate message, so that heartbeats stay small. It has no reply, and is
//! repeated in case it was lost.

use wire::capability_report::{CapabilityReport, Unreachable};
use wire::record::NodeRecord;
use wire::{Duration, Instant, NodeId, Record, Role, WorkerCapabilityReport};

use super::Worker;
use super::event::Action;

const CAPABILITY_REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// An endpoint that a worker must be able to reach.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NeededEndpoint {
    pub node: NodeId,
    pub role: Role,
    pub name: String,
    pub endpoint: String,
}

#[derive(Debug, Default)]
pub(super) struct CapabilityReportState {
    needed: Vec<NeededEndpoint>,
    /// The endpoints that did not respond; `None` until the shell has dialed.
    unreachable: Option<Vec<Unreachable>>,
    /// When the current report was sent to the leader; `None` if it has not been sent.
    sent_at: Option<Instant>,
}

impl CapabilityReportState {
    /// Updates the needed endpoints from the masters' list of nodes.
    pub(super) fn follow(&mut self, nodes: &[NodeRecord]) {
        self.needed.clear();
        for node in nodes {
            // The second port of a master is only for other masters.
            let bulk = (node.role == Role::Storage).then_some(&node.bulk_endpoint);
            for endpoint in [&node.endpoint].into_iter().chain(bulk) {
                self.needed.push(NeededEndpoint {
                    node: node.node,
                    role: node.role,
                    name: node.name.clone(),
                    endpoint: endpoint.clone(),
                });
            }
        }
    }

    pub(super) fn on_dialed(&mut self, unreachable: Vec<Unreachable>) {
        self.unreachable = Some(unreachable);
        self.send_again();
    }

    pub(super) fn send_again(&mut self) {
        self.sent_at = None;
    }
}

impl Worker {
    /// The endpoints of the masters, load balancers and storage nodes.
    pub fn needed_endpoints(&self) -> &[NeededEndpoint] {
        &self.capability_report.needed
    }

    pub(super) fn send_capability_report_if_due(
        &mut self,
        now: Instant,
        actions: &mut Vec<Action>,
    ) {
        let sent_at = self.capability_report.sent_at;
        let is_due = sent_at.is_none_or(|at| now.since(at) >= CAPABILITY_REPORT_INTERVAL);
        if !is_due || !self.masters.is_registered() {
            return;
        }
        let Some(leader) = self.masters.leader() else {
            return;
        };

        self.capability_report.sent_at = Some(now);
        let capability_report = CapabilityReport {
            capabilities: self.settings.capabilities.clone(),
            unreachable: self
                .capability_report
                .unreachable
                .clone()
                .unwrap_or_default(),
            has_dialed: self.capability_report.unreachable.is_some(),
            health_failure: self.health.failure().cloned(),
        };
        if capability_report == CapabilityReport::default() {
            return;
        }

        let fixed = WorkerCapabilityReport {
            boot: self.settings.boot,
            ..WorkerCapabilityReport::DEFAULT
        };
        self.send(
            leader,
            fixed,
            &capability_report.bounded().to_record(),
            actions,
        );
    }
}
