//! Examines workers: reads each worker's capability report, and runs a self-test on it.

use std::collections::{BTreeMap, BTreeSet};

use client::admin::machine::state_word;
use client::{ClientError, Connection};
use wire::capabilities::MissingCapability;
use wire::capability_report::CapabilityReport;
use wire::record::{DiskState, NodeRecord};
use wire::{AccountId, Duration, NodeId, NodeState, Role};

use super::findings::{Finding, Severity, names};
use super::self_test::{self, Verdict};
use crate::ready::is_alive;

/// Time limit of each request.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Placeholder for the worker names in the text of a finding. A name cannot contain this text.
const WORKERS: &str = "<workers>";

/// The findings about workers. Workers with the same finding share one line.
#[derive(Default)]
pub struct WorkerFindings {
    workers: BTreeMap<Finding, Vec<NodeRecord>>,
    /// The workers on which the self-test has succeeded.
    pub passed: BTreeSet<NodeId>,
}

impl WorkerFindings {
    /// Examines all workers, or just the worker `only`. `nodes` lists all nodes.
    pub fn examine(
        connection: &mut Connection,
        nodes: &[NodeRecord],
        only: Option<NodeId>,
    ) -> Result<Self, ClientError> {
        connection.timeout = TIMEOUT;
        connection.query_timeout = TIMEOUT;
        let user = connection.own_account()?;
        let capability_reports: BTreeMap<NodeId, CapabilityReport> = connection
            .capability_reports(only)?
            .into_iter()
            .map(|found| (found.node, found.capability_report))
            .collect();

        let workers = nodes
            .iter()
            .filter(|node| node.role == Role::Worker)
            .filter(|node| only.is_none_or(|only| only == node.node));
        let mut found = Self::default();
        let mut candidates = Vec::new();
        for node in workers {
            if !is_alive(node) {
                // A worker that cannot reach the masters is lost, but the reason may be known.
                if let Some(failure) = node.health.failure.as_ref().filter(|_| node.serves(user)) {
                    found.add_health_failure(node, failure);
                }
                continue;
            }

            // Ignore reports from other accounts' workers, which could otherwise suggest any
            // command to this user.
            let capability_report = capability_reports
                .get(&node.node)
                .filter(|_| node.serves(user));
            if let Some(capability_report) = capability_report {
                found.add_capability_report(node, capability_report, nodes);
            }

            match obstacle(node, capability_report, nodes, user) {
                Some(why) => found.add_verdict(node, &Verdict::NotTried(why)),
                None => candidates.push(node),
            }
        }

        if !candidates.is_empty() {
            found.run_self_tests(connection, &candidates)?;
        }
        Ok(found)
    }

    fn run_self_tests(
        &mut self,
        connection: &mut Connection,
        candidates: &[&NodeRecord],
    ) -> Result<(), ClientError> {
        let verdicts = self_test::run(connection, candidates);
        for node in candidates {
            match &verdicts {
                Ok(verdicts) => self.add_verdict(node, &verdicts[&node.node]),
                Err(ClientError::Interrupted) => return Err(ClientError::Interrupted),
                Err(error @ ClientError::Refused { .. }) => {
                    self.add_verdict(node, &Verdict::NotTried(error.to_string()));
                }
                Err(error) => self.add_verdict(node, &Verdict::Failed(error.to_string())),
            }
        }
        Ok(())
    }

    /// Adds a worker's missing capabilities, and the addresses of live nodes that it cannot reach.
    pub fn add_capability_report(
        &mut self,
        worker: &NodeRecord,
        capability_report: &CapabilityReport,
        nodes: &[NodeRecord],
    ) {
        for missing in &capability_report.capabilities.missing_capabilities {
            self.add_missing_capability(worker, missing);
        }

        if let Some(failure) = &capability_report.health_failure {
            self.add_health_failure(worker, failure);
        }

        for unreachable in &capability_report.unreachable {
            let Some(node) = live_node(nodes, unreachable.node) else {
                continue;
            };
            let what = format!(
                "worker {WORKERS} cannot reach {} {} at {}: {}",
                node.role,
                node.full_name(),
                unreachable.address,
                unreachable.why
            );
            let next = format!(
                "open the port in the firewall, or set address in the settings.toml of {}",
                node.full_name()
            );
            self.add(worker, Finding::problem(what, next));
        }
    }

    fn add_health_failure(&mut self, worker: &NodeRecord, failure: &str) {
        let what = format!("worker {WORKERS} is unhealthy: {failure}");
        let next = "fix its machine or its network; it then accepts chunks again by itself";
        self.add(worker, Finding::problem(what, next));
    }

    pub fn add_missing_capability(&mut self, worker: &NodeRecord, missing: &MissingCapability) {
        let what = format!(
            "worker {WORKERS} has no {}, so {} ({})",
            missing.capability.name(),
            job::consequence(missing.capability),
            // Workers with the same missing capability share a line, even if the reason has a path
            // with their IDs.
            missing.why.replace(&worker.node.to_string(), "ID")
        );
        self.add(worker, Finding::advice(what, &missing.fix));
    }

    fn add_verdict(&mut self, worker: &NodeRecord, verdict: &Verdict) {
        let finding = match verdict {
            Verdict::Passed => {
                self.passed.insert(worker.node);
                return;
            }
            Verdict::Failed(why) => Finding::problem(
                format!("the test job failed on worker {WORKERS}: {why}"),
                "zg node info NAME, and read the worker's log on its machine",
            ),
            Verdict::NotTried(why) => Finding::advice(
                format!("no test job ran on worker {WORKERS}: {why}"),
                "zg node info NAME",
            ),
        };
        self.add(worker, finding);
    }

    fn add(&mut self, worker: &NodeRecord, finding: Finding) {
        self.workers
            .entry(finding)
            .or_default()
            .push(worker.clone());
    }

    /// Keeps the problems, and the advice whose text `is_wanted` accepts.
    pub fn retain_advice(&mut self, is_wanted: impl Fn(&str) -> bool) {
        self.workers.retain(|finding, workers| {
            let what = finding.what.replacen(WORKERS, &names(&*workers), 1);
            finding.severity == Severity::Problem || is_wanted(&what)
        });
    }

    pub fn has_problem(&self) -> bool {
        self.workers
            .keys()
            .any(|it| it.severity == Severity::Problem)
    }

    /// The findings with the names of their workers, problems first.
    pub fn findings(&self) -> Vec<Finding> {
        self.workers
            .iter()
            .map(|(finding, workers)| Finding {
                what: finding.what.replacen(WORKERS, &names(workers), 1),
                ..finding.clone()
            })
            .collect()
    }
}

fn live_node(nodes: &[NodeRecord], id: NodeId) -> Option<&NodeRecord> {
    nodes.iter().find(|node| node.node == id && is_alive(node))
}

/// Returns the reason why a job of `user` could not run on this worker now, if one is known.
fn obstacle(
    worker: &NodeRecord,
    capability_report: Option<&CapabilityReport>,
    nodes: &[NodeRecord],
    user: AccountId,
) -> Option<String> {
    if !worker.serves(user) {
        return Some("it serves another account, which can test it with zg doctor".into());
    }
    if worker.health.disk != DiskState::Ok {
        return Some(format!("its disk is {}", worker.health.disk.word()));
    }
    if matches!(worker.state, NodeState::Draining | NodeState::Lost)
        || worker.is_restarting
        || worker.health.failure.is_some()
    {
        return Some(format!("it is {}", state_word(worker)));
    }

    let unreachable =
        capability_report.map_or(&[][..], |capability_report| &capability_report.unreachable);
    for role in [Role::LoadBalancer, Role::Storage] {
        let is_usable = nodes
            .iter()
            .filter(|node| node.role == role && is_alive(node))
            .any(|node| unreachable.iter().all(|it| it.node != node.node));
        if !is_usable {
            return Some(format!("it cannot reach any {role}"));
        }
    }
    None
}
