//! The reasons for waiting that follow from the state of the nodes.

use wire::record::{JobRecord, NodeRecord, StatusRecord};
use wire::{AccountId, NodeState, Role};

use super::WaitReason;
use crate::escape::printable;
use crate::jobs::fit::{UNSERVED, unavailable_text};

/// No load balancer runs the masters' release. None can then become primary, and the present
/// primary may be unable to read the log.
pub struct BalancerMismatch {
    pub problem: String,
    /// What the operator should do.
    pub next: String,
}

/// Returns the mismatch, if the cluster has load balancers and all run another release.
pub fn balancer_mismatch(nodes: &[NodeRecord], status: &StatusRecord) -> Option<BalancerMismatch> {
    let release = status.build.as_ref()?.release();
    let balancers: Vec<&NodeRecord> = nodes
        .iter()
        .filter(|node| node.role == Role::LoadBalancer && node.state != NodeState::Lost)
        .collect();
    if balancers.is_empty() || balancers.iter().any(|node| node.version == release) {
        return None;
    }

    let names = names(&balancers);
    Some(BalancerMismatch {
        problem: format!("the masters run {release}, and no load balancer does"),
        next: format!("finish the upgrade, or install {release} on {names} and restart it"),
    })
}

/// Returns why no chunk can start, if the state of the nodes explains it.
pub(super) fn reason_of_nodes(
    job: &JobRecord,
    nodes: &[NodeRecord],
    status: &StatusRecord,
) -> Option<WaitReason> {
    let workers = || nodes.iter().filter(|node| node.role == Role::Worker);
    let in_state = |state| workers().filter(move |node| node.state == state);

    if let Some(BalancerMismatch { problem, next }) = balancer_mismatch(nodes, status) {
        return Some(WaitReason::new("unknown", format!("{problem}: {next}")));
    }

    let is_lost = |node: &NodeRecord| node.state == NodeState::Lost;
    if status.primary.is_none()
        || nodes
            .iter()
            .any(|node| Some(node.node) == status.primary && is_lost(node))
    {
        return Some(WaitReason::new(
            "unknown",
            "no load balancer is primary; another one takes over within seconds",
        ));
    }

    if in_state(NodeState::Up).next().is_none() {
        let draining: Vec<&NodeRecord> = in_state(NodeState::Draining).collect();
        let text = if in_state(NodeState::Unready).next().is_some() {
            "no worker answers the primary load balancer. If that lasts, run: zg doctor".to_owned()
        } else if draining.is_empty() {
            "no worker is connected. See: zg node list".to_owned()
        } else {
            format!(
                "all workers are draining ({}); to use one again: zg node undrain NAME",
                names(&draining)
            )
        };
        return Some(WaitReason::new("no_worker", text));
    }

    let up: Vec<&NodeRecord> = in_state(NodeState::Up)
        .filter(|node| node.serves(job.owner))
        .collect();
    if up.is_empty() {
        let text = match &*unavailable_text(nodes, job.owner) {
            "" => UNSERVED.to_owned(),
            unavailable => format!("no worker serves this account{unavailable}. See: zg doctor"),
        };
        return Some(WaitReason::new("no_worker", text));
    }
    if up.iter().all(|node| status.full.contains(&node.node)) {
        return Some(WaitReason::new(
            "resources",
            format!("the disks of all workers are full: {}", names(&up)),
        ));
    }

    let mut storage = nodes
        .iter()
        .filter(|node| node.role == Role::Storage)
        .peekable();
    let text = "no storage node responds, so inputs cannot be read. See: zg node list";
    if storage.peek().is_some() && storage.all(is_lost) {
        return Some(WaitReason::new("resources", text));
    }

    up.iter()
        .all(|node| node.health.failure.is_some())
        .then(|| {
            let error = unhealthy_text(nodes, job.owner);
            let text = format!("all workers are unhealthy{error}. See: zg node list");
            WaitReason::new("resources", text)
        })
}

/// Returns the error of the first unhealthy worker that serves `owner`, as an addition to a
/// sentence. It is empty if there is none.
pub(super) fn unhealthy_text(nodes: &[NodeRecord], owner: AccountId) -> String {
    for node in nodes.iter().filter(|node| node.serves(owner)) {
        if let Some(failure) = &node.health.failure {
            return printable(format!(" ({}: {failure})", node.full_name()).as_bytes());
        }
    }
    String::new()
}

fn names(nodes: &[&NodeRecord]) -> String {
    let names: Vec<_> = nodes.iter().map(|node| node.full_name()).collect();
    names.join(", ")
}

#[cfg(test)]
mod tests {
    use wire::NodeId;
    use wire::record::ChunkCounts;

    use super::super::tests::{a_job, a_worker, with_primary};
    use super::*;

    #[test]
    fn a_job_that_waits_for_an_old_load_balancer_asks_for_its_upgrade() {
        let status = StatusRecord {
            build: "0.4.0+ab".parse().ok(),
            ..with_primary()
        };
        let a_balancer = |version: &str| NodeRecord {
            name: "lb1".into(),
            version: version.into(),
            ..NodeRecord::new(NodeId([9; 16]), Role::LoadBalancer)
        };
        let job = a_job(7, ChunkCounts::default());
        let mut nodes = vec![a_worker("w1", NodeState::Up, 4_000), a_balancer("0.3.0")];

        let reason = reason_of_nodes(&job, &nodes, &status).expect("a reason");
        assert!(reason.text.contains("install 0.4.0 on lb1"), "{reason:?}");

        nodes.push(a_balancer("0.4.0"));
        assert_eq!(reason_of_nodes(&job, &nodes, &status), None);
    }

    #[test]
    fn the_reason_names_the_missing_node_or_resource() {
        let job = a_job(
            7,
            ChunkCounts {
                waiting: 4,
                ..ChunkCounts::default()
            },
        );
        let worker = a_worker("w1", NodeState::Up, 4_000);
        let other = |node, role, state| NodeRecord {
            state,
            ..NodeRecord::new(NodeId([node; 16]), role)
        };
        let full = StatusRecord {
            full: vec![worker.node],
            ..with_primary()
        };

        for (node, status, code, part) in [
            (
                other(9, Role::LoadBalancer, NodeState::Lost),
                with_primary(),
                "unknown",
                "load balancer",
            ),
            (
                other(8, Role::Storage, NodeState::Lost),
                with_primary(),
                "resources",
                "storage",
            ),
            (
                other(8, Role::Storage, NodeState::Up),
                full,
                "resources",
                "disks of all workers are full: w1",
            ),
        ] {
            let reason = reason_of_nodes(&job, &[worker.clone(), node], &status).expect("a reason");
            assert!(
                reason.code == code && reason.text.contains(part),
                "{reason:?}"
            );
        }
        assert_eq!(reason_of_nodes(&job, &[worker], &with_primary()), None);
    }
}
