//! Checks whether the workers of a cluster can run a job, before the job is submitted.

use std::collections::BTreeSet;

use job::{JobDemand, JobShape, WorkerFacts, WorkerKind};
use wire::allocator::AllocatorRecord;
use wire::job::JobSpec;
use wire::record::NodeRecord;
use wire::resources::NamedAmounts;
use wire::{AccountId, Duration, NodeState, Role};

use crate::escape::printable;
use crate::report::listed;
use crate::{ClientError, Connection};

/// What an account can do if all workers serve other accounts.
pub const UNSERVED: &str =
    "no connected worker serves this account. To add workers of your own: zg up HOST...";

/// The end of a sentence that names the workers of `owner` that accept no chunks now, and so do not
/// count in a refusal. It is empty if there are none.
pub(crate) fn unavailable_text(nodes: &[NodeRecord], owner: AccountId) -> String {
    match unavailable_workers(nodes, owner) {
        Some(names) => format!(", not counting {names}"),
        None => String::new(),
    }
}

/// Says why no worker fits a job, given the reason `why` among the workers that accept chunks.
pub(crate) fn no_worker_text(
    why: &str,
    names: &BTreeSet<String>,
    nodes: &[NodeRecord],
    owner: AccountId,
) -> String {
    let is_named = |node: &&NodeRecord| {
        node.role == Role::Worker
            && names
                .iter()
                .any(|name| node.node_name().matches(name, owner))
    };
    let named = Vec::from_iter(nodes.iter().filter(is_named).cloned());
    let is_available = |node: &NodeRecord| node.state == NodeState::Up && !node.is_restarting;

    match unavailable_workers(&named, owner) {
        Some(names) if !named.iter().any(is_available) => format!("it can run only on {names}"),
        Some(_) | None => format!("{why}{}", unavailable_text(nodes, owner)),
    }
}

/// Lists the workers of `owner` that accept no chunks now, each with its state.
fn unavailable_workers(nodes: &[NodeRecord], owner: AccountId) -> Option<String> {
    let mut unavailable = Vec::new();
    for node in nodes {
        let why = match node.state {
            NodeState::Up if node.is_restarting => "restarting",
            NodeState::Up => continue,
            state => state.word(),
        };
        if node.role == Role::Worker && node.serves(owner) {
            unavailable.push(format!("{} ({why})", node.full_name()));
        }
    }

    unavailable.sort();
    (!unavailable.is_empty()).then(|| printable(listed(unavailable).as_bytes()))
}

/// Checks any number of jobs against one listing of the connected and planned workers.
pub struct FitCheck<'a> {
    connection: &'a mut Connection,
    owner: AccountId,
    workers: Vec<(NodeRecord, WorkerKind)>,
    lost: Vec<NodeRecord>,
    /// The sizes of the cluster's pools. They are fetched when a job needs them.
    pools: Option<NamedAmounts>,
    /// The allocators are fetched when the connected workers are not enough for a job.
    allocators: Option<Vec<AllocatorRecord>>,
}

/// Why the workers cannot run a chunk of a job.
#[derive(Debug, thiserror::Error)]
pub enum FitRefusal {
    #[error("{0}")]
    NoWorker(String),
    /// Some workers can run a member of the chunk, but it has more members.
    #[error("{0}")]
    TooFewWorkers(String),
}

impl<'a> FitCheck<'a> {
    pub fn new(connection: &'a mut Connection) -> Result<Self, ClientError> {
        let nodes = connection.nodes()?;
        Self::of_nodes(connection, nodes)
    }

    pub(crate) fn of_nodes(
        connection: &'a mut Connection,
        nodes: Vec<NodeRecord>,
    ) -> Result<Self, ClientError> {
        let mut workers = Vec::new();
        let mut lost = Vec::new();
        for node in nodes {
            if node.state == NodeState::Lost {
                lost.push(node);
            } else if node.role == Role::Worker {
                let kind = WorkerKind::of_node(&node);
                workers.push((node, kind));
            }
        }
        connection.prepare_uploads();

        Ok(Self {
            owner: connection.own_account()?,
            connection,
            workers,
            lost,
            pools: None,
            allocators: None,
        })
    }

    /// True if the cluster has workers, but neither they nor planned ones serve this account.
    pub fn is_unserved(&mut self) -> Result<bool, ClientError> {
        let owner = self.owner;
        let connected = self.workers.iter().map(|(node, _)| node);
        let mut all = connected.chain(&self.lost);
        if self.workers.is_empty() || all.any(|it| it.role == Role::Worker && it.serves(owner)) {
            return Ok(false);
        }
        let allocators = self.connection.allocators(None)?;
        Ok(!allocators.iter().any(|it| it.serves(owner)))
    }

    /// Returns `None` if the workers can run a chunk of this job once they are idle.
    pub fn refusal(&mut self, spec: &JobSpec) -> Result<Option<FitRefusal>, ClientError> {
        if self.pools.is_none() && !spec.requirements.named.is_empty() {
            let pools = self.connection.status()?.pools.into_iter();
            self.pools = Some(pools.map(|(name, (size, _))| (name, size)).collect());
        }
        let demand = JobDemand {
            shape: &JobShape::of(spec),
            owner: self.owner,
            time_limit: spec.limits.time_limit_ms.map(Duration::from_millis),
            pools: &self.pools.clone().unwrap_or_default(),
        };

        let now = self.connection.clock.wall();
        let connected = self
            .workers
            .iter()
            .map(|(node, kind)| WorkerFacts::of_node(node, kind, now));
        let fitting = connected.clone().filter(|it| demand.fits(*it)).count();
        let too_few = demand.missing_workers(fitting);
        if demand.refusal(connected.clone()).is_none() && too_few.is_none() {
            return Ok(None);
        }

        if self.allocators.is_none() {
            self.allocators = Some(self.connection.allocators(None)?);
        }
        let allocators = self.allocators.iter().flatten();
        let planned: Vec<_> = allocators
            .filter(|it| demand.shape.counts_for(it))
            .map(|it| (WorkerKind::of_allocator(it), it))
            .collect();
        let planned = planned
            .iter()
            .map(|(kind, it)| WorkerFacts::of_allocator(it, kind));

        let too_few = too_few.filter(|_| !planned.clone().any(|it| demand.fits(it)));
        let no_worker = demand.refusal(connected.chain(planned));
        let lost = unavailable_text(&self.lost, self.owner);
        Ok(no_worker
            .map(|why| FitRefusal::NoWorker(why + &lost))
            .or(too_few.map(FitRefusal::TooFewWorkers)))
    }
}
