//! The cluster in the format of the Mesos API, for existing programs that list contributors.

use std::collections::BTreeMap;

use client::Connection;
use ledger::action::LargeNumber;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Map, Value, json};
use wire::query::{ListJobs, Page, Paging};
use wire::record::{ChunkRecord, JobRecord, NodeRecord};
use wire::{ChunkState, NodeState, Role};

use crate::call::{BodyKind, Call, Route, get, post};
use crate::field::FieldType::{Text, Word};
use crate::field::{LIMIT, LIMIT_MAX, NUMBER, derived, objects, optional};
use crate::problem::Problem;
use crate::reply::{self, ApiResult};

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
    .returns(derived::<AgentsJson>()),
    get(
        "get_mesos_state",
        "/master/state",
        "Get the leader, the dispatchers and the workers",
        state,
    )
    .returns(derived::<StateJson>()),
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
    .returns(derived::<TasksJson>())
    .reads_storage(),
    post(
        "call_mesos",
        "/api/v1",
        "Run a call of the Mesos operator API: GET_AGENTS or GET_TASKS",
        operate,
    )
    .body(BodyKind::Json(OPERATE))
    .returns(derived::<ResponseJson>())
    .reads_storage(),
];

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "MesosAgents")]
struct AgentsJson {
    /// The workers
    slaves: Vec<AgentJson>,
    /// Always empty
    recovered_slaves: Vec<AgentJson>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "MesosAgent")]
struct AgentJson {
    /// UUID of the worker
    id: String,
    /// Name of the worker
    hostname: String,
    /// Port of its endpoint, or 5051
    port: u16,
    /// Its address as Mesos writes it
    pid: String,
    /// True if the worker accepts work
    active: bool,
    /// Always null
    registered_time: Option<f64>,
    /// cpus, and mem in MiB. disk and gpus are 0
    #[schemars(with = "BTreeMap<String, f64>")]
    resources: Resources,
    /// cpus in use. The others are 0
    #[schemars(with = "BTreeMap<String, f64>")]
    used_resources: Resources,
    /// Its account, if it has one
    attributes: Attributes,
    /// Its work for each researcher
    contributions: Vec<ContributionJson>,
}

#[derive(Default, Serialize)]
struct Resources {
    cpus: f64,
    mem: f64,
    disk: f64,
    gpus: f64,
}

type Attributes = BTreeMap<&'static str, String>;

#[derive(Clone, Serialize, JsonSchema)]
#[schemars(rename = "MesosContribution")]
struct ContributionJson {
    /// worker or dispatcher
    #[serde(rename = "type")]
    kind: &'static str,
    /// Account of the researcher
    #[schemars(with = "String")]
    researcher: Value,
    /// CPU time in microseconds
    #[schemars(with = "LargeNumber")]
    total_time: Value,
    /// The part that is not paid yet
    #[schemars(with = "LargeNumber")]
    unpaid_time: Value,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "MesosState")]
struct StateJson {
    /// UUID of the cluster
    id: Option<String>,
    /// Version of the gateway
    version: &'static str,
    /// Address of the leading master
    leader: Option<String>,
    /// Number of workers that accept work
    activated_slaves: usize,
    /// Number of the other workers
    deactivated_slaves: usize,
    /// The load balancers
    masters: Vec<MasterJson>,
    /// The workers
    slaves: Vec<AgentJson>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "MesosMaster")]
struct MasterJson {
    /// UUID of the load balancer
    id: String,
    /// Name of the load balancer
    hostname: String,
    /// True if the load balancer is up
    active: bool,
    /// Its account, if it has one
    attributes: Attributes,
    /// Its work for each researcher
    contributions: Vec<ContributionJson>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "MesosTasks")]
struct TasksJson {
    /// Chunks
    tasks: Vec<TaskJson>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "MesosTask")]
struct TaskJson {
    /// JOB_UUID.CHUNK.ATTEMPT
    id: String,
    /// Name or command of the job
    name: String,
    /// Always ziggurat
    framework_id: &'static str,
    /// UUID of the worker
    slave_id: Option<String>,
    /// TASK_STAGING, TASK_RUNNING, TASK_FINISHED, TASK_FAILED or TASK_KILLED
    state: &'static str,
    /// Always 1 cpu and 0 mem
    resources: BTreeMap<&'static str, f64>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "MesosResponse")]
struct ResponseJson {
    /// The call
    #[serde(rename = "type")]
    kind: &'static str,
    /// The response to GET_AGENTS, as Mesos defines it
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Map<String, Value>")]
    get_agents: Option<Value>,
    /// The response to GET_TASKS: pending_tasks, tasks and completed_tasks
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "BTreeMap<String, Vec<TaskJson>>")]
    get_tasks: Option<Value>,
}

/// The work that was recorded for the owners of nodes.
struct Contributors {
    /// The contributions of each account.
    contributions: BTreeMap<String, Vec<ContributionJson>>,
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
        let mut contributions: BTreeMap<String, Vec<ContributionJson>> = BTreeMap::new();
        for (role, list) in [
            ("worker", "contracts/jobs/workers"),
            ("dispatcher", "contracts/jobs/dispatchers"),
        ] {
            for row in rows(connection, list)? {
                contributions
                    .entry(text(&row[role]).unwrap_or_default())
                    .or_default()
                    .push(ContributionJson {
                        kind: role,
                        researcher: row["researcher"].clone(),
                        total_time: row["total_time"].clone(),
                        unpaid_time: row["unpaid_time"].clone(),
                    });
            }
        }
        Ok(Self { contributions })
    }

    /// Returns the attributes and contributions of a node.
    fn of(&self, node: &NodeRecord) -> (Attributes, Vec<ContributionJson>) {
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
            .filter(|it| it.kind == role);
        (
            BTreeMap::from([("account", account)]),
            contributions.cloned().collect(),
        )
    }
}

/// Returns the node's address without the protocol, such as `10.0.0.5:5051`.
fn address(node: &NodeRecord) -> &str {
    node.endpoint.split("://").nth(1).unwrap_or_default()
}

fn slave(node: &NodeRecord, contributors: &Contributors) -> AgentJson {
    let (attributes, contributions) = contributors.of(node);
    let port = address(node)
        .rsplit(':')
        .next()
        .and_then(|port| port.parse().ok())
        .unwrap_or(AGENT_PORT);
    let cpus = f64::from(node.cpus_milli) / 1000.0;
    let memory_mib = (node.memory >> 20) as f64;
    AgentJson {
        id: node.node.to_string(),
        hostname: node.name.clone(),
        port,
        pid: format!("slave(1)@{}", address(node)),
        active: node.state == NodeState::Up,
        // The masters do not store when a node first registered.
        registered_time: None,
        resources: Resources {
            cpus,
            mem: memory_mib,
            ..Resources::default()
        },
        used_resources: Resources {
            cpus: (node.health.chunks_running as f64).min(cpus),
            ..Resources::default()
        },
        attributes,
        contributions,
    }
}

fn workers(nodes: &[NodeRecord], contributors: &Contributors) -> Vec<AgentJson> {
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
        slaves.retain(|slave| slave.id == *id);
    }
    reply::json(AgentsJson {
        slaves,
        recovered_slaves: Vec::new(),
    })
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
            MasterJson {
                id: node.node.to_string(),
                hostname: node.name.clone(),
                active: node.state == NodeState::Up,
                attributes,
                contributions,
            }
        });
    let masters = masters.collect();

    let active = slaves.iter().filter(|slave| slave.active).count();
    let cluster = connection
        .view("ledger")
        .ok()
        .and_then(|view| view.body["cluster"].as_str().map(str::to_owned));
    reply::json(StateJson {
        id: cluster,
        version: env!("CARGO_PKG_VERSION"),
        leader,
        activated_slaves: active,
        deactivated_slaves: slaves.len() - active,
        masters,
        slaves,
    })
}

fn task(job: &JobRecord, chunk: &ChunkRecord) -> TaskJson {
    let state = match chunk.state {
        ChunkState::Waiting => "TASK_STAGING",
        ChunkState::Running => "TASK_RUNNING",
        ChunkState::Stopping => "TASK_KILLING",
        ChunkState::Finished => "TASK_FINISHED",
        ChunkState::Failed => "TASK_FAILED",
        ChunkState::Canceled | ChunkState::Aborted => "TASK_KILLED",
    };
    let name = if job.name.is_empty() {
        &job.command
    } else {
        &job.name
    };
    TaskJson {
        id: format!("{}.{}.{}", job.job, chunk.chunk, chunk.attempt),
        name: String::from_utf8_lossy(name).into_owned(),
        framework_id: "ziggurat",
        slave_id: chunk.node.map(|node| node.to_string()),
        state,
        resources: BTreeMap::from([("cpus", 1.0), ("mem", 0.0)]),
    }
}

/// Returns up to `limit` chunks after the first `offset`, starting with the newest job.
fn newest(
    connection: &mut Connection,
    limit: usize,
    mut offset: u64,
) -> Result<Vec<TaskJson>, Problem> {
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
    reply::json(TasksJson {
        tasks: newest(connection, limit as usize, offset)?,
    })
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
            reply::json(ResponseJson {
                kind: "GET_AGENTS",
                get_agents: Some(json!({ "agents": agents })),
                get_tasks: None,
            })
        }
        "GET_TASKS" => {
            let tasks = newest(connection, TASKS_MAX, 0)?;
            let in_state = |states: &[&str]| -> Vec<&TaskJson> {
                tasks
                    .iter()
                    .filter(|task| states.contains(&task.state))
                    .collect()
            };
            let by_state = json!({
                "pending_tasks": in_state(&["TASK_STAGING"]),
                "tasks": in_state(&["TASK_RUNNING"]),
                "completed_tasks": in_state(&["TASK_FINISHED", "TASK_FAILED", "TASK_KILLED"]),
            });
            reply::json(ResponseJson {
                kind: "GET_TASKS",
                get_agents: None,
                get_tasks: Some(by_state),
            })
        }
        other => Err(Problem::of_ledger(
            "type_unsupported",
            format!("'{other}' is neither GET_AGENTS nor GET_TASKS"),
        )),
    }
}

/// Returns a worker as `GET_AGENTS` returns it.
fn agent(slave: &AgentJson) -> Value {
    let cpus =
        json!([{ "name": "cpus", "type": "SCALAR", "scalar": { "value": slave.resources.cpus } }]);
    json!({
        "active": slave.active,
        "agent_info": {
            "hostname": slave.hostname,
            "id": { "value": slave.id },
            "port": slave.port,
            "resources": [],
        },
        "pid": slave.pid,
        "registered_time": slave.registered_time,
        "total_resources": cpus,
        "contributions": slave.contributions,
    })
}
