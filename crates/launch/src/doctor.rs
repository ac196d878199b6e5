//! Finds out what is wrong with a cluster: `probe` collects the facts, `findings` interprets them,
//! and `workers` examines the workers.

mod findings;
mod probe;
mod self_test;
mod up_machines;
mod workers;

use client::{ClientError, Cluster, Connection};
use wire::Role;
use wire::record::{DiskState, NodeRecord};

use probe::ClusterProbe;

pub use findings::{Finding, Severity};
pub use up_machines::{UpMachine, UpMachines};
pub use workers::WorkerFindings;

/// The result of examining a cluster.
#[derive(Default)]
pub struct Diagnosis {
    /// The findings that do not concern individual workers.
    pub findings: Vec<Finding>,
    /// Empty unless the cluster has a leader.
    pub workers: WorkerFindings,
    pub has_leader: bool,
}

impl Diagnosis {
    /// Examines the masters and, if they have a leader, the workers.
    pub fn of(connection: &mut Connection, up: Option<UpMachines>) -> Result<Self, ClientError> {
        let mut probe = ClusterProbe::take(connection.cluster(), up.clone());
        // ssh may need a password. If it fails, the findings show its error.
        if probe.leader.is_none() && connection.cluster().via.connect().unwrap_or(false) {
            probe = ClusterProbe::take(connection.cluster(), up);
        }

        let mut findings = findings::of(&probe);
        let mut workers = WorkerFindings::default();

        if let Some((_, nodes)) = &probe.leader {
            let is_full =
                |it: &NodeRecord| it.role == Role::Storage && it.health.disk == DiskState::Full;
            if nodes.iter().any(is_full) {
                findings.extend(findings::largest_jobs(connection.jobs(true)?));
            }

            match WorkerFindings::examine(connection, nodes, None) {
                Ok(found) => workers = found,
                Err(error @ ClientError::Interrupted) => return Err(error),
                Err(error) => findings.push(Finding::problem(
                    format!("cannot examine the workers: {error}"),
                    "zg status",
                )),
            }
        }

        Ok(Self {
            findings,
            workers,
            has_leader: probe.leader.is_some(),
        })
    }
}

/// Returns the problems that the individual masters report. It needs no leader.
pub fn problems_of_masters(cluster: &Cluster, up: Option<UpMachines>) -> Vec<Finding> {
    let mut findings = findings::of(&ClusterProbe::take(cluster, up));
    findings.retain(|finding| finding.severity == Severity::Problem);
    findings
}
