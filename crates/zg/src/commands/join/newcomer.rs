//! Waits until the node that `zg join` starts has registered, and examines a new worker.
//!
//! A worker's key may read the list of nodes and the worker's own capability report, but may not
//! submit jobs. The self-test therefore runs only if the user is logged in to the same cluster on
//! this machine.

use std::fs;
use std::io::{self, IsTerminal};
use std::net::TcpStream;
use std::thread;

use client::report::Failure;
use client::{ClientError, Cluster, Connection};
use launch::layout::BoundEndpoints;
use launch::ready::READY_TIMEOUT;
use node::Via;
use node::directory::ProcessDir;
use node::settings::Server;
use rustix::process::{Signal, getpid, getppid, set_parent_process_death_signal};
use terminal::context::{CommandResult, Context};
use terminal::output::eprint;
use wire::capability_report::CapabilityReport;
use wire::query::ListNodes;
use wire::record::NodeRecord;
use wire::{BootNonce, Duration, NodeId, NodeState, Role};

use crate::commands::doctor::WorkerFindings;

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

    /// Prints what is wrong with a worker that is up. Returns 1 if there is a problem.
    pub fn examine(mut self, context: &Context) -> CommandResult {
        let capability_report = wait_for_capability_report(&mut self.connection, self.node)?;
        let nodes = self.connection.list(ListNodes::default())?;

        let mut found = WorkerFindings::default();
        let mut next = "";
        if let Some(mut login) = login_to_cluster_of(context, self.node) {
            found = WorkerFindings::examine(&mut login, &nodes, Some(self.node))?;
        } else {
            let record = nodes.iter().find(|node| node.node == self.node);
            if let Some((record, capability_report)) = record.zip(capability_report) {
                found.add_capability_report(record, &capability_report, &nodes);
            }
            next = "to run a test job on this worker, run zg doctor where you are logged in\n";
        }

        eprint(&(found.text() + next));
        Ok(u8::from(found.has_problem()))
    }
}

/// Starts a child process that examines the worker which this process is about to become. This
/// happens only for a logged-in user at a terminal; the worker logs its own findings in any case.
///
/// Must be called before any thread is started.
pub fn examine_later(context: &Context, dir: &ProcessDir) {
    let is_wanted = io::stderr().is_terminal() && context.output.shows_progress();
    if !is_wanted || Cluster::find(context.cluster.as_deref()).is_err() || is_alone_in_group() {
        return;
    }

    let worker = getpid();
    // SAFETY: this process has a single thread, so the child may do anything.
    if unsafe { libc::fork() } != 0 {
        return;
    }

    let _ = set_parent_process_death_signal(Some(Signal::TERM));
    if getppid() == Some(worker)
        && let Err(failure) = examine_when_up(context, dir)
    {
        eprint(&format!("zg join: no test job ran: {}\n", failure.message));
    }
    std::process::exit(0);
}

/// True if this process has its own cgroup. A child process in that cgroup would prevent the worker
/// from creating cgroups below it.
fn is_alone_in_group() -> bool {
    let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let Some(group) = groups.lines().find_map(|line| line.strip_prefix("0::")) else {
        return false;
    };
    fs::read_to_string(format!("/sys/fs/cgroup{group}/cgroup.procs"))
        .is_ok_and(|members| members.lines().count() == 1)
}

fn examine_when_up(context: &Context, dir: &ProcessDir) -> Result<(), Failure> {
    let mut login = context.connect()?;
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
            eprint(&WorkerFindings::examine(&mut login, &nodes, Some(node))?.text());
            break;
        }
    }
    Ok(())
}

fn record_of(connection: &mut Connection, node: NodeId) -> Option<NodeRecord> {
    let nodes = connection.list(ListNodes::default()).ok()?;
    nodes.into_iter().find(|record| record.node == node)
}

fn is_new_boot(record: &NodeRecord, earlier_boot: Option<BootNonce>) -> bool {
    record.state != NodeState::Lost && !record.has_left && Some(record.boot) != earlier_boot
}

/// Waits until a worker has tested the addresses of the cluster and, unless one of them was
/// unreachable, is ready for work.
pub fn wait_for_capability_report(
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

/// The user's own connection, if it is to the same cluster as this node.
fn login_to_cluster_of(context: &Context, node: NodeId) -> Option<Connection> {
    let mut login = context.connect().ok()?;
    login.on_waiting = None;
    login.timeout = REQUEST_TIMEOUT;
    record_of(&mut login, node).map(|_| login)
}
