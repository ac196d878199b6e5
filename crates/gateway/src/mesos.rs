//! The cluster in the format of the Mesos API, for existing programs that list contributors (ledger
//! spec §3.8, S0-40).

use std::collections::BTreeMap;

use client::Connection;
use serde_json::{Value, json};
use wire::query::{ListJobs, Page, Paging};
use wire::record::{ChunkRecord, JobRecord, NodeRecord};
use wire::{ChunkState, NodeState, Role};

use crate::call::{BodyKind, Call, Route, get, post};
use crate::field::FieldType::{Text, Word};
use crate::field::{LIMIT, LIMIT_MAX, NUMBER, objects, optional};
use crate::problem::Problem;
use crate::reply::{self, ApiResult};
use crate::schema::mesos::{AGENTS, RESPONSE, STATE, TASKS};

/// The port of a Mesos agent, for nodes whose address has none.
const AGENT_PORT: u16 = 5051;
const TASKS_MAX: usize = 1000;

objects! {
    OPERATE "MesosCall" {
        "type": Word(&["GET_AGENTS", "GET_TASKS"]), "The call";
    }
}

pub static ROUTES: &[Route] = &[
    get(
        "list_mesos_agents",
        "/master/slaves",
        "List workers with their contributions",
        slaves,
    )
    .parameters(&[optional("slave_id", Text, "Only the worker with this UUID")])
    .returns(AGENTS),
    get(
        "get_mesos_state",
        "/master/state",
        "Get the leader, the dispatchers and the workers",
        state,
    )
    .returns(STATE),
    get(
        "list_mesos_tasks",
        "/master/tasks",
        "List chunks, starting with the newest job",
        tasks,
    )
    .parameters(&[
        LIMIT,
        optional("offset", NUMBER, "Number of chunks to skip"),
    ])
    .returns(TASKS)
    .reads_storage(),
    post(
        "call_mesos",
        "/api/v1",
        "Run a call of the Mesos operator API: GET_AGENTS or GET_TASKS",
        operate,
    )
    .body(BodyKind::Json(OPERATE))
    .returns(RESPONSE)
    .reads_storage(),
];

/// The work that was recorded for the owners of nodes.
struct Contributors {
    /// The contributions of each account.
    contributions: BTreeMap<String, Vec<Value>>,
}

fn rows(connection: &mut Connection, path: &str) -> Result<Vec<Value>, Problem> {
    match connection.view_all(path) {
        // The cluster has no ledger.
        Err(client::ClientError::Refused { .. }) => Ok(Vec::new()),
        rows => Ok(rows?),
    }
}

impl Contributors {
    fn read(connection: &mut Connection) -> Result<Self, Problem> {
        let text = |value: &Value| value.as_str().map(str::to_owned);
        let mut contributions: BTreeMap<String, Vec<Value>> = BTreeMap::new();
        for (role, list) in [
            ("worker", "contracts/jobs/workers"),
            ("dispatcher", "contracts/jobs/dispatchers"),
        ] {
            for row in rows(connection, list)? {
                contributions
                    .entry(text(&row[role]).unwrap_or_default())
                    .or_default()
                    .push(json!({
                        "type": role,
                        "researcher": row["researcher"],
                        "total_time": row["total_time"],
                        "unpaid_time": row["unpaid_time"],
                    }));
            }
        }
        Ok(Self { contributions })
    }

    /// Returns the attributes and contributions of a node.
    fn of(&self, node: &NodeRecord) -> (Value, Value) {
        let account =
            client::admin::usage::name_in_ledger(node.account.unwrap_or_default()).to_string();
        let role = if node.role == Role::Worker {
            "worker"
        } else {
            "dispatcher"
        };
        let contributions = self
            .contributions
            .get(&account)
            .into_iter()
            .flatten()
            .filter(|it| it["type"] == role);
        (
            json!({ "account": account }),
            contributions.cloned().collect(),
        )
    }
}

/// Returns the node's address without the protocol, such as `10.0.0.5:5051`.
fn address(node: &NodeRecord) -> &str {
    node.endpoint.split("://").nth(1).unwrap_or_default()
}

fn slave(node: &NodeRecord, contributors: &Contributors) -> Value {
    let (attributes, contributions) = contributors.of(node);
    let port = address(node)
        .rsplit(':')
        .next()
        .and_then(|port| port.parse().ok())
        .unwrap_or(AGENT_PORT);
    let cpus = f64::from(node.cpus_milli) / 1000.0;
    let memory_mib = (node.memory >> 20) as f64;
    json!({
        "id": node.node.to_string(),
        "hostname": node.name,
        "port": port,
        "pid": format!("slave(1)@{}", address(node)),
        "active": node.state == NodeState::Up,
        // The masters do not store when a node first registered.
        "registered_time": Value::Null,
        "resources": { "cpus": cpus, "mem": memory_mib, "disk": 0.0, "gpus": 0.0 },
        "used_resources": {
            "cpus": (node.health.chunks_running as f64).min(cpus), "mem": 0.0, "disk": 0.0, "gpus": 0.0,
        },
        "attributes": attributes,
        "contributions": contributions,
    })
}

fn workers(nodes: &[NodeRecord], contributors: &Contributors) -> Vec<Value> {
    nodes
        .iter()
        .filter(|node| node.role == Role::Worker)
        .map(|node| slave(node, contributors))
        .collect()
}

fn slaves(connection: &mut Connection, call: &Call) -> ApiResult {
    let contributors = Contributors::read(connection)?;
    let mut slaves = workers(&connection.nodes()?, &contributors);
    if let Some(id) = call.query.get("slave_id") {
        slaves.retain(|slave| slave["id"] == **id);
    }
    reply::json(json!({ "slaves": slaves, "recovered_slaves": [] }))
}

fn state(connection: &mut Connection, _: &Call) -> ApiResult {
    let contributors = Contributors::read(connection)?;
    let nodes = connection.nodes()?;
    let slaves = workers(&nodes, &contributors);

    let leader = nodes
        .iter()
        .find(|node| node.is_leader)
        .map(|node| format!("master@{}", address(node)));
    let masters = nodes
        .iter()
        .filter(|node| node.role == Role::LoadBalancer)
        .map(|node| {
            let (attributes, contributions) = contributors.of(node);
            json!({
                "id": node.node.to_string(),
                "hostname": node.name,
                "active": node.state == NodeState::Up,
                "attributes": attributes,
                "contributions": contributions,
            })
        });
    let masters: Vec<Value> = masters.collect();

    let active = slaves
        .iter()
        .filter(|slave| slave["active"] == true)
        .count();
    let cluster = connection
        .view("ledger")
        .map(|view| view.body["cluster"].clone())
        .unwrap_or_default();
    reply::json(json!({
        "id": cluster,
        "version": env!("CARGO_PKG_VERSION"),
        "leader": leader,
        "activated_slaves": active,
        "deactivated_slaves": slaves.len() - active,
        "masters": masters,
        "slaves": slaves,
    }))
}

fn task(job: &JobRecord, chunk: &ChunkRecord) -> Value {
    let state = match chunk.state {
        ChunkState::Waiting => "TASK_STAGING",
        ChunkState::Running => "TASK_RUNNING",
        ChunkState::Stopping => "TASK_KILLING",
        ChunkState::Finished => "TASK_FINISHED",
        ChunkState::Failed => "TASK_FAILED",
        ChunkState::Canceled | ChunkState::Aborted => "TASK_KILLED",
    };
    json!({
        "id": format!("{}.{}.{}", job.job, chunk.chunk, chunk.attempt),
        "name": String::from_utf8_lossy(if job.name.is_empty() { &job.command } else { &job.name }),
        "framework_id": "ziggurat",
        "slave_id": chunk.node.map(|node| node.to_string()),
        "state": state,
        "resources": { "cpus": 1.0, "mem": 0.0 },
    })
}

/// Returns up to `limit` chunks after the first `offset`, starting with the newest job.
fn newest(
    connection: &mut Connection,
    limit: usize,
    mut offset: u64,
) -> Result<Vec<Value>, Problem> {
    let mut tasks = Vec::new();
    let mut after = None;
    loop {
        let page = Paging {
            start: after,
            limit: Some(LIMIT_MAX),
        };
        let query = ListJobs {
            with_ended: true,
            of_all_users: true,
            is_newest_first: true,
            page,
        };
        let Page { items: jobs, next } = connection.ask(&query)?;

        for job in jobs {
            let total = job.counts.total();
            if offset >= total {
                offset -= total;
                continue;
            }
            let remaining = (limit - tasks.len()) as u32;
            let chunks = connection.chunks_from(job.job, offset as u32, remaining)?;
            offset = 0;
            tasks.extend(chunks.iter().map(|chunk| task(&job, chunk)));
            if tasks.len() >= limit {
                return Ok(tasks);
            }
        }
        match next {
            Some(_) => after = next,
            None => return Ok(tasks),
        }
    }
}

fn tasks(connection: &mut Connection, call: &Call) -> ApiResult {
    let limit = call.limit()?;
    let offset = call.number("offset")?;
    reply::json(json!({ "tasks": newest(connection, limit as usize, offset)? }))
}

fn operate(connection: &mut Connection, call: &Call) -> ApiResult {
    match call
        .fields
        .get("type")
        .and_then(Value::as_str)
        .unwrap_or_default()
    {
        "GET_AGENTS" => {
            let contributors = Contributors::read(connection)?;
            let agents: Vec<Value> = workers(&connection.nodes()?, &contributors)
                .iter()
                .map(agent)
                .collect();
            reply::json(json!({ "type": "GET_AGENTS", "get_agents": { "agents": agents } }))
        }
        "GET_TASKS" => {
            let tasks = newest(connection, TASKS_MAX, 0)?;
            let in_state = |states: &[&str]| -> Vec<&Value> {
                tasks
                    .iter()
                    .filter(|task| states.iter().any(|state| task["state"] == **state))
                    .collect()
            };
            reply::json(json!({ "type": "GET_TASKS", "get_tasks": {
                "pending_tasks": in_state(&["TASK_STAGING"]),
                "tasks": in_state(&["TASK_RUNNING"]),
                "completed_tasks": in_state(&["TASK_FINISHED", "TASK_FAILED", "TASK_KILLED"]),
            } }))
        }
        other => Err(Problem::of_ledger(
            "type_unsupported",
            format!("'{other}' is neither GET_AGENTS nor GET_TASKS"),
        )),
    }
}

/// Returns a worker as `GET_AGENTS` returns it.
fn agent(slave: &Value) -> Value {
    let cpus = json!([{ "name": "cpus", "type": "SCALAR", "scalar": { "value": slave["resources"]["cpus"] } }]);
    json!({
        "active": slave["active"],
        "agent_info": {
            "hostname": slave["hostname"],
            "id": { "value": slave["id"] },
            "port": slave["port"],
            "resources": [],
        },
        "pid": slave["pid"],
        "registered_time": slave["registered_time"],
        "total_resources": cpus,
        "contributions": slave["contributions"],
    })
}
