//! The cluster's status, its nodes, and their usage.

use client::usage::DAYS_DEFAULT;
use client::{Connection, shape};
use wire::ErrorCode;
use wire::query::{ChunkOfJob, ListBudgets};
use wire::record::{JobRecord, NodeRecord};
use wire::usage::UsageGroup;

use crate::call::Call;
use crate::problem::Problem;
use crate::reply::{self, ApiResult};

pub fn status(connection: &mut Connection, _: &Call) -> ApiResult {
    let (status, nodes) = (connection.status()?, connection.nodes()?);
    reply::json(shape::status(&status, &nodes))
}

pub fn nodes(connection: &mut Connection, _: &Call) -> ApiResult {
    reply::json(connection.nodes()?.iter().map(shape::node).collect::<Vec<_>>())
}

/// Finds the node that the path names by its UUID or name.
fn select(connection: &mut Connection, call: &Call) -> Result<NodeRecord, Problem> {
    let id = call.part("id");
    let mut nodes = connection.nodes()?.into_iter();
    nodes
        .find(|node| node.name == id || node.node.to_string() == id)
        .ok_or_else(|| Problem::new(ErrorCode::NodeUnknown, format!("no node '{id}'")))
}

pub fn node(connection: &mut Connection, call: &Call) -> ApiResult {
    reply::json(shape::node(&select(connection, call)?))
}

pub fn chunks(connection: &mut Connection, call: &Call) -> ApiResult {
    let node = select(connection, call)?.node;
    let (mut rows, mut job) = (Vec::new(), None);
    for ChunkOfJob { job: id, chunk } in connection.running_on(node, call.limit()?)? {
        // Chunks are grouped by job, so each job is read once.
        if job.as_ref().is_none_or(|job: &JobRecord| job.job != id) {
            job = Some(connection.job_by_id(id)?);
        }
        let job = job.as_ref().expect("read above");
        rows.push(shape::ChunkJson { job: Some(job.number), ..shape::chunk(&job.array, &chunk, Some(&[])) });
    }
    reply::json(rows)
}

pub fn drain(connection: &mut Connection, call: &Call) -> ApiResult {
    set_drained(connection, call, true)
}

pub fn undrain(connection: &mut Connection, call: &Call) -> ApiResult {
    set_drained(connection, call, false)
}

fn set_drained(connection: &mut Connection, call: &Call, is_drained: bool) -> ApiResult {
    let node = select(connection, call)?.node;
    let is_changed = connection.drain_node(node, is_drained).map_err(Problem::of_change)?;
    reply::json(shape::DrainedNodeJson { id: node.to_string(), changed: is_changed })
}

pub fn usage(connection: &mut Connection, call: &Call) -> ApiResult {
    let invalid = |name: &str, text: &str| {
        Problem::new(ErrorCode::InvalidRequest, format!("invalid value '{text}' for the parameter '{name}'"))
    };
    let by =
        call.query.get("by").map(|text| UsageGroup::from_word(text).ok_or_else(|| invalid("by", text))).transpose()?;
    let days = call.query.get("days").map(|text| text.parse().map_err(|_| invalid("days", text))).transpose()?;
    let of = call
        .query
        .get("of")
        .filter(|text| !text.is_empty())
        .map(|text| text.parse().map_err(|_| invalid("of", text)))
        .transpose()?;
    let rows = connection.usage(by.unwrap_or(UsageGroup::User), days.unwrap_or(DAYS_DEFAULT), of)?;
    reply::json(rows.iter().map(shape::usage_row).collect::<Vec<_>>())
}

pub fn budgets(connection: &mut Connection, _: &Call) -> ApiResult {
    reply::json(connection.list(ListBudgets::default())?.iter().map(shape::budget).collect::<Vec<_>>())
}
