//! The cluster's status, its nodes, and their usage.

use std::collections::BTreeMap;

use client::admin::usage::DAYS_DEFAULT;
use client::{Connection, json};
use wire::query::{ChunkOfJob, ListBudgets};
use wire::quota::QuotaKind;
use wire::record::{AccountRecord, JobRecord, NodeRecord};
use wire::resources::WHOLE;
use wire::usage::UsageGroup;
use wire::{AccountId, ErrorCode, NodeState, Resources, Role};

use crate::call::Call;
use crate::problem::Problem;
use crate::reply::{self, ApiResult};

pub fn status(connection: &mut Connection, _: &Call) -> ApiResult {
    let status = connection.status()?;
    let nodes = connection.nodes()?;
    reply::json(json::status(&status, &nodes))
}

pub fn caller(connection: &mut Connection, call: &Call) -> ApiResult {
    reply::json(json::CallerJson {
        account: connection.own_account()?.name().map(str::to_owned),
        ledger_id: call.caller.account.to_string(),
        scope: call.caller.scope.word(),
    })
}

pub fn nodes(connection: &mut Connection, _: &Call) -> ApiResult {
    reply::json(
        connection
            .nodes()?
            .iter()
            .map(json::node)
            .collect::<Vec<_>>(),
    )
}

/// Finds the node that the path names by its UUID. The name of a machine means its worker.
fn select(connection: &mut Connection, call: &Call) -> Result<NodeRecord, Problem> {
    Ok(connection.find_node(call.part("id"), Role::Worker)?)
}

pub fn node(connection: &mut Connection, call: &Call) -> ApiResult {
    reply::json(json::node(&select(connection, call)?))
}

pub fn chunks(connection: &mut Connection, call: &Call) -> ApiResult {
    let node = select(connection, call)?.node;
    let mut rows = Vec::new();
    let mut job = None;
    for ChunkOfJob { job: id, chunk } in connection.running_on(node, call.limit()?)? {
        // Chunks are grouped by job, so each job is read once.
        if job.as_ref().is_none_or(|job: &JobRecord| job.job != id) {
            job = Some(connection.job_by_id(id)?);
        }
        let job = job.as_ref().expect("read above");
        rows.push(json::ChunkJson {
            job: Some(job.number),
            ..json::chunk(&job.array, &chunk, Some(&[]))
        });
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
    let is_changed = connection
        .drain_node(node, is_drained)
        .map_err(Problem::of_change)?;
    reply::json(json::DrainedNodeJson {
        id: node.to_string(),
        changed: is_changed,
    })
}

/// Sums the jobs that have not ended, which every account may list.
pub fn shares(connection: &mut Connection, _: &Call) -> ApiResult {
    let mut jobs_by_owner = BTreeMap::<AccountId, Vec<JobRecord>>::new();
    for job in connection.jobs_of(false, true)? {
        // Skip graphs and jobs with redundant runs: their counts cover the chunks of other jobs.
        if job.num_jobs.is_none() && job.redundant_runs.is_empty() {
            jobs_by_owner.entry(job.owner).or_default().push(job);
        }
    }

    let capacity = capacity(&connection.nodes()?);
    let accounts = connection.accounts()?;
    let mut rows = Vec::new();
    for (owner, jobs) in jobs_by_owner {
        let held = held_by(&jobs);
        rows.push(json::AccountShareJson {
            account: owner.name().map(str::to_owned),
            held: json::HeldJson {
                cpus: json::whole(held.cpus_milli),
                memory_bytes: held.memory,
                gpus: json::whole(held.gpus_milli),
            },
            // The chunks of a lost worker may still count as running.
            share: (held.dominant_share(&capacity) as f64 / 1e9).min(1.0),
            weight: accounts
                .iter()
                .find(|record| record.account == owner)
                .map(weight),
            chunks_running: jobs.iter().map(|job| job.counts.running).sum(),
            chunks_waiting: jobs.iter().map(|job| job.counts.waiting).sum(),
        });
    }
    reply::json(rows)
}

/// Returns the total resources of all workers.
fn capacity(nodes: &[NodeRecord]) -> Resources {
    let mut total = Resources::default();
    for node in nodes
        .iter()
        .filter(|node| node.role == Role::Worker && node.state != NodeState::Lost)
    {
        let cpus_milli = node.cpus_milli.into();
        let gpus_milli = u64::from(node.offer.gpus) * WHOLE;
        total.add(
            &Resources {
                cpus_milli,
                memory: node.memory,
                gpus_milli,
                ..Resources::default()
            },
            1,
        );
    }
    total
}

/// Returns the total resources requested by the running chunks of these jobs.
fn held_by(jobs: &[JobRecord]) -> Resources {
    let mut held = Resources::default();
    for job in jobs {
        let each = Resources {
            cpus_milli: job.cpus_milli.into(),
            memory: job.control.memory.unwrap_or(0),
            gpus_milli: job.requirements.gpus_milli,
            ..Resources::default()
        };
        held.add(&each, job.counts.running);
    }
    held
}

fn weight(account: &AccountRecord) -> f64 {
    let setting = account
        .uses
        .iter()
        .find(|entry| entry.kind == QuotaKind::Weight);
    json::whole(setting.and_then(|entry| entry.limit).unwrap_or(WHOLE))
}

pub fn usage(connection: &mut Connection, call: &Call) -> ApiResult {
    let invalid = |name: &str, text: &str| {
        Problem::new(
            ErrorCode::InvalidRequest,
            format!("invalid value '{text}' for the parameter '{name}'"),
        )
    };
    let by = call
        .query
        .get("by")
        .map(|text| UsageGroup::from_word(text).ok_or_else(|| invalid("by", text)))
        .transpose()?;
    let days = call
        .query
        .get("days")
        .map(|text| text.parse().map_err(|_| invalid("days", text)))
        .transpose()?;
    let of = call
        .query
        .get("of")
        .filter(|text| !text.is_empty())
        .map(|text| AccountId::from_project(text).map_err(|_| invalid("of", text)))
        .transpose()?;
    let rows = connection.usage(
        by.unwrap_or(UsageGroup::User),
        days.unwrap_or(DAYS_DEFAULT),
        of,
    )?;
    reply::json(rows.iter().map(json::usage_row).collect::<Vec<_>>())
}

pub fn budgets(connection: &mut Connection, _: &Call) -> ApiResult {
    reply::json(
        connection
            .list(ListBudgets::default())?
            .iter()
            .map(json::budget)
            .collect::<Vec<_>>(),
    )
}
