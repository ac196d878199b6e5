//! Waits until a node that joins a cluster has registered, and examines a new worker.
//!
//! A worker's key may read the list of nodes and the worker's own capability report, but may not
//! submit jobs. The self-test therefore runs only if the user is logged in to the same cluster on
//! this machine.

use std::net::TcpStream;
use std::thread;

use client::report::Failure;
use client::{ClientError, Cluster, Connection};
use node::Via;
use node::directory::ProcessDir;
use node::settings::Server;
use wire::capability_report::CapabilityReport;
use wire::query::ListNodes;
use wire::record::NodeRecord;
use wire::{BootNonce, Duration, NodeId, NodeState, Role};

use crate::doctor::WorkerFindings;
use crate::layout::BoundEndpoints;
use crate::ready::{READY_TIMEOUT, is_alive};

/// How long to wait for a worker to test the addresses of the cluster.
const CAPABILITY_REPORT_TIMEOUT: Duration = Duration::from_secs(20);
/// Timeout of a request to a cluster that has just answered.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A node that is about to start.
pub struct Newcomer {
    dir: ProcessDir,
    role: Role,
    node: NodeId,
    /// A connection with the node's own key.
    connection: Connection,
    /// The boot that was registered before the start, if any.
    earlier_boot: Option<BootNonce>,
}

impl Newcomer {
    /// Prepares to watch the node whose directory is fully set up. `masters` are the masters listed
    /// in its invitation.
    pub fn new(
        dir: ProcessDir,
        role: Role,
        mut masters: Vec<Server>,
        via: Via,
    ) -> Result<Self, Failure> {
        let certificate = dir.certificate(role, "")?;
        let node = certificate
            .node()
            .expect("the certificate of a role has one");

        // The invitation may be older than the masters that the node knows.
        let saved = node::saved_contacts(&dir.0).masters;
        if !saved.is_empty() {
            masters = saved
                .into_iter()
                .map(|it| Server {
                    endpoint: it.endpoint,
                    key: it.key,
                })
                .collect();
        }

        let mut connection = Connection::open(Cluster {
            dir: dir.0.clone(),
            masters,
            via,
            certificate,
            node,
        })?;
        connection.timeout = REQUEST_TIMEOUT;
        let earlier_boot = record_of(&mut connection, node).map(|record| record.boot);

        Ok(Self {
            dir,
            role,
            node,
            connection,
            earlier_boot,
        })
    }

    /// True once a new boot has registered. A gateway does not register, so it only has to listen.
    pub fn is_up(&mut self) -> bool {
        if self.role == Role::Gateway {
            return BoundEndpoints::of(&self.dir)
                .is_ok_and(|it| TcpStream::connect(it.bind).is_ok());
        }
        record_of(&mut self.connection, self.node)
            .is_some_and(|record| is_new_boot(&record, self.earlier_boot))
    }

    /// Examines a worker that is up. `log_in` returns the user's own connection, if there is one.
    pub fn examine(
        mut self,
        log_in: impl FnOnce() -> Option<Connection>,
    ) -> Result<Examination, ClientError> {
        let capability_report = wait_for_capability_report(&mut self.connection, self.node)?;
        let nodes = self.connection.list(ListNodes::default())?;

        if let Some(mut login) = log_in().and_then(|login| of_same_cluster(login, self.node)) {
            return Ok(Examination {
                findings: WorkerFindings::examine(&mut login, &nodes, Some(self.node))?,
                is_logged_in: true,
            });
        }

        let mut findings = WorkerFindings::default();
        let record = nodes.iter().find(|node| node.node == self.node);
        if let Some((record, capability_report)) = record.zip(capability_report) {
            findings.add_capability_report(record, &capability_report, &nodes);
        }
        Ok(Examination {
            findings,
            is_logged_in: false,
        })
    }
}

/// The result of examining a new worker.
pub struct Examination {
    pub findings: WorkerFindings,
    /// False if the self-test was skipped, because the user has no login to the worker's cluster.
    pub is_logged_in: bool,
}

/// Waits for the worker that is starting in `dir`, and examines it with the user's connection.
/// Returns `None` if the worker does not register in time.
pub fn examine_when_up(
    mut login: Connection,
    dir: &ProcessDir,
) -> Result<Option<WorkerFindings>, Failure> {
    login.on_waiting = None;
    let clock = login.clock();
    let started_at = clock.now();

    while clock.now().since(started_at) < READY_TIMEOUT {
        thread::sleep(POLL_INTERVAL);
        if !dir.is_complete() {
            continue;
        }

        // The record of an earlier boot stays up for a few seconds, but has no recent heartbeat.
        let node = dir
            .certificate(Role::Worker, "")?
            .node()
            .unwrap_or_default();
        let waited = clock.now().since(started_at);
        let is_up = record_of(&mut login, node).is_some_and(|record| {
            is_new_boot(&record, None) && Duration::from_millis(record.health.silent_ms) < waited
        });
        if is_up {
            wait_for_capability_report(&mut login, node)?;
            let nodes = login.nodes()?;
            let findings = WorkerFindings::examine(&mut login, &nodes, Some(node))?;
            return Ok(Some(findings));
        }
    }
    Ok(None)
}

fn record_of(connection: &mut Connection, node: NodeId) -> Option<NodeRecord> {
    let nodes = connection.list(ListNodes::default()).ok()?;
    nodes.into_iter().find(|record| record.node == node)
}

fn is_new_boot(record: &NodeRecord, earlier_boot: Option<BootNonce>) -> bool {
    is_alive(record) && Some(record.boot) != earlier_boot
}

/// Waits until a worker has tested the addresses of the cluster and, unless one of them was
/// unreachable, is ready for work.
pub(crate) fn wait_for_capability_report(
    connection: &mut Connection,
    node: NodeId,
) -> Result<Option<CapabilityReport>, ClientError> {
    let deadline = connection.clock().now() + CAPABILITY_REPORT_TIMEOUT;
    loop {
        let capability_report = connection.capability_report_of(node)?;
        let is_ready = record_of(connection, node).is_some_and(|it| it.state != NodeState::Unready);
        let is_settled = capability_report
            .as_ref()
            .is_some_and(|it| it.has_dialed && (is_ready || !it.unreachable.is_empty()));
        if is_settled || connection.clock().now() >= deadline {
            return Ok(capability_report);
        }
        thread::sleep(POLL_INTERVAL);
    }
}

/// Returns the user's connection if it leads to the cluster of this node.
fn of_same_cluster(mut login: Connection, node: NodeId) -> Option<Connection> {
    login.on_waiting = None;
    login.timeout = REQUEST_TIMEOUT;
    record_of(&mut login, node).map(|_| login)
}
