//! Valid messages of every kind, from which the targets start.
//!
//! They share a small set of nodes, jobs and numbers, so that one message often refers to the
//! subject of another.

mod dispatch;
mod master;
mod opening;
mod query;
mod request;
mod subject;
mod transfer;

pub use master::{events, steps};
pub use opening::{balancer_opening, master_opening, storage_opening, worker_opening};
pub use query::typed_queries;
pub use request::requests;
pub use subject::*;

/// Returns messages of every kind.
pub fn frames() -> Vec<Vec<u8>> {
    let mut frames = requests();
    for more in [
        dispatch::worker_statuses(),
        dispatch::worker_inventories(),
        dispatch::leases(),
        vec![dispatch::capability_report(), dispatch::workspace_upload()],
        dispatch::balancer_messages(),
        master::master_messages(),
        query::queries(),
        transfer::transfers(),
    ] {
        frames.extend(more);
    }
    frames.extend(steps(MASTER, BALANCER));
    frames
}
