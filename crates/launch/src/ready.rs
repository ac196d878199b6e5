//! Checks whether a cluster that is starting can run jobs.

use std::time::Duration;

use client::report::Failure;
use client::{ClientError, Cluster, Connection};
use wire::record::NodeRecord;
use wire::{NodeId, NodeState, Role};

/// Interval between checks that the cluster is ready for jobs.
pub const PROBE_INTERVAL: Duration = Duration::from_millis(20);
/// Timeout of each request in such a check.
const PROBE_TIMEOUT: Duration = Duration::from_millis(200);
pub const READY_TIMEOUT: Duration = Duration::from_secs(60);

/// Opens a connection whose requests time out quickly, because the masters may not run yet.
pub(crate) fn connect(cluster: Cluster) -> Result<Connection, ClientError> {
    let mut connection = Connection::open(cluster)?;
    connection.timeout = PROBE_TIMEOUT;
    Ok(connection)
}

/// True if the node is neither lost nor has left the cluster.
pub(crate) fn is_alive(node: &NodeRecord) -> bool {
    node.state != NodeState::Lost && !node.has_left
}

/// Returns true if the `expected` nodes are up and the primary load balancer has received the log.
pub(crate) fn can_run(connection: &mut Connection, expected: &[NodeId]) -> Result<bool, Failure> {
    let (nodes, status) = match connection
        .nodes()
        .and_then(|nodes| Ok((nodes, connection.status()?)))
    {
        Ok(answers) => answers,
        // A master that is still starting either does not answer or refuses the request.
        Err(ClientError::NoMaster { .. } | ClientError::Refused { .. }) => return Ok(false),
        Err(error) => return Err(error.into()),
    };
    let is_up = |id: &NodeId| {
        nodes
            .iter()
            .filter(|node| matches!(node.state, NodeState::Up | NodeState::Draining))
            .any(|node| node.node == *id && !node.is_learner)
    };
    let has_primary = nodes
        .iter()
        .any(|node| node.role == Role::LoadBalancer && node.is_primary);
    Ok(has_primary && status.primary_index > 0 && expected.iter().all(is_up))
}
