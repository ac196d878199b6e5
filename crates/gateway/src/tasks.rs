//! Tasks, their results and the details of results, with the paths and fields of Stevedore. See
//! "Tasks and results" in doc/internals/ledger-rules.md.
//!
//! A task is a container image, a result is a job that runs it, and a detail is a chunk of that
//! job. The ledger stores how they belong together; their states come from the masters, as for any
//! other job.

use axum::http::header::LOCATION;
use axum::http::{Method, StatusCode};
use client::Connection;
use client::ledger::task::{
    ResultFilter, STATUSES, StoppedResultJson, TaskDetailJson, TaskResultJson, TaskStop,
};
use ledger::tasks::TIMES_MAX;
use ledger::{Kind, Name, TaskStatus};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use wire::{ErrorCode, Scope};

use crate::call::{BodyKind, Call, LIMIT_DEFAULT, Route, Success, get, post};
use crate::field::FieldType::{Either, Flag, Number, Text, Word};
use crate::field::{
    ACCOUNT, AFTER, ApiField, LAST, LIMIT, LIMIT_MAX, NUMBER, PAIRS, TEXTS, UUID, derived, objects,
    optional, required,
};
use crate::problem::Problem;
use crate::reply::{self, ApiResult};
use crate::signer::Signer;
use crate::uploads;

objects! {
    CREATE "TaskRequest" {
        "repository": Text, "An image, such as redis:7 or registry.example.org/redis, or file:UUID";
        "name"?: Text, "Display name. Default: the repository";
        "status"?: Text, "Ignored";
    }
    RUN "RunRequest" {
        "operation"?: Word(&["RUN"]), "The operation";
        "task_id"?: NUMBER, "The same ID as in the path";
        "times"?: Number(1, TIMES_MAX), "How many times to run the image. Default: 1";
        "command"?: Either(&[Text, TEXTS]), "Overrides the image's command. A string is split as a shell does";
        "parameters"?: PAIRS, "Environment variables";
        "researcher"?: ACCOUNT, "The account that pays for the run";
    }
    REFRESH "RefreshRequest" {
        "repository"?: Text, "The new image. Default: the same repository";
    }
    STOP "StopRequest" {
        "operation": Word(&["CANCEL", "KILL"]), "CANCEL stops queued executions, KILL also running ones";
    }
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Task")]
struct TaskJson {
    /// The same as task_id
    id: u64,
    /// Number of the task
    task_id: u64,
    /// The image
    repository: String,
    /// Display name
    name: String,
    /// The account that registered it
    owner: String,
    /// State of the import
    #[schemars(extend("enum" = TaskStatus::WORDS))]
    status: String,
    /// True if the task can be run
    available: bool,
    #[serde(flatten)]
    import: Option<TaskImportJson>,
}

#[derive(Deserialize, Serialize, JsonSchema)]
struct TaskImportJson {
    /// BLAKE3 hash of the stored image, in hex. This field and those below are not in lists
    digest: Option<String>,
    /// Bytes of the stored image
    size: u64,
    /// Why the import, or the last refresh, has failed
    error: Option<String>,
    /// Time of the registration, in seconds since 1970
    created_at: u64,
    /// Time of the last change, in seconds since 1970
    updated_at: u64,
    /// Number of its runs
    results: u64,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "TaskReference")]
struct TaskReferenceJson {
    /// Number of the task
    task_id: u64,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "ResultReference")]
struct ResultReferenceJson {
    /// Number of the result
    result_id: u64,
}

/// The maximum length of an `Idempotency-Key`, in bytes.
const KEY_SIZE_MAX: usize = 64;

const TASK_ID: ApiField = required("task_id", NUMBER, "Number of the task");
const RESULT_ID: ApiField = required("result_id", NUMBER, "Number of the result");
const DETAIL_ID: ApiField = required("detail_id", NUMBER, "Number of the execution");
const KEY: ApiField = optional(
    "Idempotency-Key",
    Text,
    "At most 64 bytes: requests with the same key take effect only once",
);

pub static ROUTES: &[Route] = &[
    get("list_tasks", "/task/", "List tasks", tasks)
        .parameters(&[optional("available", Flag, "Only tasks that can be run"), AFTER, LIMIT])
        .returns(derived::<Vec<TaskJson>>()),
    post("create_task", "/task/", "Register a container image as a task, or repeat a failed import", create)
        .parameters(&[KEY])
        .body(BodyKind::Json(CREATE))
        .creates(derived::<TaskReferenceJson>())
        .or(&[Success::Json(200, derived::<TaskReferenceJson>())]),
    get("get_task", "/task/{task_id}/", "Get a task", task).parameters(&[TASK_ID]).returns(derived::<TaskJson>()),
    post("run_task", "/task/{task_id}/", "Run a task", run)
        .parameters(&[TASK_ID, KEY])
        .body(BodyKind::Json(RUN))
        .returns(derived::<ResultReferenceJson>()),
    post("remove_task", "/task/{task_id}/", "Remove a task; the results of its runs stay", remove)
        .method(&Method::DELETE)
        .parameters(&[TASK_ID])
        .returns(derived::<TaskReferenceJson>()),
    post(
        "refresh_task",
        "/task/{task_id}/refresh/",
        "Import the image of a task again, or replace it. On failure, the task keeps its image and records the error",
        refresh,
    )
    .parameters(&[TASK_ID])
    .body(BodyKind::Json(REFRESH))
    .returns(derived::<TaskJson>()),
    get("list_results", "/result/", "List results", results)
        .parameters(&[
            optional("task_id", NUMBER, "Only the results of this task"),
            optional("job", UUID, "Only the result whose job has this UUID"),
            optional("status", Word(&STATUSES), "Only results with this status"),
            LAST,
            AFTER,
            LIMIT,
        ])
        .returns(derived::<Vec<TaskResultJson>>()),
    get("get_result", "/result/{result_id}/", "Get a result", result).parameters(&[RESULT_ID]).returns(derived::<TaskResultJson>()),
    post("stop_result", "/result/{result_id}/", "Stop a result", stop)
        .parameters(&[RESULT_ID])
        .body(BodyKind::Json(STOP))
        .returns(derived::<StoppedResultJson>()),
    get("list_details", "/result/{result_id}/detail/", "List the executions of a result", details)
        .parameters(&[RESULT_ID, AFTER, LIMIT])
        .returns(derived::<Vec<TaskDetailJson>>())
        .reads_storage(),
    get("get_detail", "/result/{result_id}/detail/{detail_id}/", "Get an execution", detail)
        .parameters(&[RESULT_ID, DETAIL_ID])
        .returns(derived::<TaskDetailJson>())
        .reads_storage(),
    post("stop_detail", "/result/{result_id}/detail/{detail_id}/", "Stop an execution", stop_detail)
        .parameters(&[RESULT_ID, DETAIL_ID])
        .body(BodyKind::Json(STOP))
        .returns(derived::<StoppedResultJson>())
        .reads_storage(),
];

fn task_json(row: &Value) -> TaskJson {
    let id = number(&row["task_id"]);
    let text = |name: &str| row[name].as_str().unwrap_or_default().to_owned();
    TaskJson {
        id,
        task_id: id,
        repository: text("repository"),
        name: text("name"),
        owner: text("owner"),
        status: text("status"),
        available: row["status"] == "READY",
        import: None,
    }
}

fn number(id: &Value) -> u64 {
    id.as_u64().unwrap_or_default()
}

/// Returns the page size. Unlike other lists, these default to the maximum.
fn limit(call: &Call) -> Result<u32, Problem> {
    if call.query.contains_key("limit") {
        call.limit()
    } else {
        Ok(LIMIT_MAX)
    }
}

fn tasks(connection: &mut Connection, call: &Call) -> ApiResult {
    let limit = limit(call)?;
    let after = call
        .query
        .get("after")
        .map(|after| format!("&after={}", client::escaped(after)))
        .unwrap_or_default();
    let view = connection.view(&format!("tasks?limit={limit}{after}"))?;
    let mut rows = view.body.as_array().cloned().unwrap_or_default();
    if call.flag("available")? {
        rows.retain(|row| row["status"] == "READY");
    }
    call.page(rows.iter().map(task_json).collect::<Vec<_>>(), view.next)
}

/// Reads the task that the path names.
fn task_row(connection: &mut Connection, call: &Call) -> Result<Value, Problem> {
    let id = call.part("task_id");
    if id.parse::<u64>().is_err() {
        return Err(Problem::of_ledger("task_unknown", format!("no task {id}")));
    }
    Ok(connection.view(&format!("tasks/{id}"))?.body)
}

fn task(connection: &mut Connection, call: &Call) -> ApiResult {
    let row = task_row(connection, call)?;
    reply::json(TaskJson {
        import: TaskImportJson::deserialize(&row).ok(),
        ..task_json(&row)
    })
}

/// Returns the idempotency key for the ledger.
///
/// The ledger stores keys per signing account, and the gateway signs for all callers. To keep
/// callers apart, the key is combined with the caller's account. A request without a key gets a new
/// one, because the gateway may sign the command again if the reply is lost.
fn idempotency_key(call: &Call) -> Result<String, Problem> {
    derive_key(call.caller.account, call.idempotency_key().as_deref())
}

fn derive_key(account: Name, key: Option<&str>) -> Result<String, Problem> {
    match key.filter(|key| !key.is_empty()) {
        None => Ok(wire::JobId::now().to_string()),
        Some(key) if key.len() > KEY_SIZE_MAX => {
            let why = format!(
                "Idempotency-Key has {} bytes; the limit is {KEY_SIZE_MAX}",
                key.len()
            );
            Err(Problem::of_ledger("field_too_long", why))
        }
        Some(key) => Ok(uploads::name(account, key)),
    }
}

fn create(connection: &mut Connection, call: &Call) -> ApiResult {
    let repository = call.fields.text("repository")?.unwrap_or_default();
    let name = call.fields.text("name")?;
    if name.as_deref() == Some("") {
        return Err(Problem::of_ledger(
            "name_invalid",
            "name must have 1 to 100 characters",
        ));
    }
    let key = idempotency_key(call)?;
    let name = name.unwrap_or_default();
    let caller = call.caller.account.to_string();
    let arguments = json!({ "repository": repository, "name": name, "idempotency_key": key, "on_behalf_of": caller });
    let created = Signer::of(connection)?
        .execute(connection, Kind::CreateTask, &arguments)
        .map_err(with_task)?;
    let id = number(&created["task_id"]);
    // A task whose import failed is imported again, which creates no task.
    let task = connection.view(&format!("tasks/{id}"))?.body;
    let status = if task["imports"] == 1 {
        StatusCode::CREATED
    } else {
        StatusCode::OK
    };
    let mut response = reply::created(&format!("/task/{id}/"), TaskReferenceJson { task_id: id })?;
    *response.status_mut() = status;
    Ok(response)
}

fn refresh(connection: &mut Connection, call: &Call) -> ApiResult {
    let repository = call.fields.text("repository")?.unwrap_or_default();
    change(
        connection,
        call,
        Kind::RefreshTask,
        json!({ "repository": repository }),
    )?;
    task(connection, call)
}

fn remove(connection: &mut Connection, call: &Call) -> ApiResult {
    let id = change(connection, call, Kind::RemoveTask, json!({}))?;
    reply::json(TaskReferenceJson { task_id: id })
}

/// Executes an action, on behalf of the caller, on the task that the path names, and returns the
/// task's ID.
fn change(
    connection: &mut Connection,
    call: &Call,
    kind: Kind,
    mut arguments: Value,
) -> Result<u64, Problem> {
    let task = task_row(connection, call)?;
    let caller = call.caller.account.to_string();
    // The ledger checks the account, but cannot check the scope of the token.
    if task["owner"] != caller && call.caller.scope < Scope::Admin {
        let id = &task["task_id"];
        let owner = task["owner"].as_str().unwrap_or_default();
        let message =
            format!("only '{owner}', or an operator with an admin token, may change task {id}");
        return Err(Problem::new(ErrorCode::NotAuthorized, message));
    }
    (arguments["task_id"], arguments["on_behalf_of"]) = (task["task_id"].clone(), caller.into());
    Signer::of(connection)?
        .execute(connection, kind, &arguments)
        .map_err(with_task)?;
    Ok(number(&task["task_id"]))
}

/// Adds the ID of the existing task if the repository or the name is taken. The ledger's message
/// ends with that ID.
fn with_task(problem: Problem) -> Problem {
    if !["repository_exists", "name_exists"].contains(&problem.code()) {
        return problem;
    }
    let id = problem
        .message()
        .rsplit(' ')
        .next()
        .and_then(|id| id.parse::<u64>().ok());
    match id {
        Some(id) => problem.task_id(id).location(format!("/task/{id}/")),
        None => problem,
    }
}

fn operation(
    call: &Call,
    known: &[&'static str],
    default: Option<&'static str>,
) -> Result<&'static str, Problem> {
    let invalid =
        |message: String| Problem::of_ledger("operation_invalid", message).hint(known.join(", "));
    let Some(operation) = call.fields.text("operation")? else {
        return default.ok_or_else(|| invalid("operation is required".into()));
    };
    let found = known.iter().copied().find(|known| *known == operation);
    found.ok_or_else(|| invalid(format!("unknown operation {operation}")))
}

fn run(connection: &mut Connection, call: &Call) -> ApiResult {
    let id = call.part("task_id");
    operation(call, &["RUN"], Some("RUN"))?;
    if let Some(other) = call
        .fields
        .0
        .get("task_id")
        .filter(|other| other.as_u64() != id.parse().ok())
    {
        return Err(Problem::of_ledger(
            "task_id_mismatch",
            format!("path says {id}, body says {other}"),
        ));
    }

    let invalid = || {
        Problem::of_ledger(
            "times_invalid",
            format!("times must be an integer from 1 to {TIMES_MAX}"),
        )
    };
    let times = match call.fields.get("times") {
        None => 1,
        Some(times) => times
            .as_u64()
            .filter(|times| (1..=TIMES_MAX).contains(times))
            .ok_or_else(invalid)?,
    };

    task_row(connection, call)?;
    let command = match call.fields.get("command") {
        Some(Value::String(line)) => shlex::split(line)
            .ok_or_else(|| Problem::of_ledger("command_invalid", "unbalanced quote"))?,
        _ => call.fields.texts("command")?.unwrap_or_default(),
    };
    let parameters: Map<String, Value> = call
        .fields
        .pairs("parameters")?
        .into_iter()
        .map(|(name, value)| (name, value.into()))
        .collect();
    let arguments = json!({
        "task_id": id.parse::<u64>().unwrap_or(0),
        "times": times,
        "command": command,
        "parameters": parameters,
        "researcher": call.researcher()?,
        "idempotency_key": idempotency_key(call)?,
    });

    let started = Signer::of(connection)?.execute(connection, Kind::RunTask, &arguments)?;
    let id = number(&started["result_id"]);
    let mut response = reply::json(ResultReferenceJson { result_id: id })?;
    reply::set(&mut response, LOCATION, &format!("/result/{id}/"));
    Ok(response)
}

fn results(connection: &mut Connection, call: &Call) -> ApiResult {
    let task = call
        .query
        .get("task_id")
        .map(|_| call.number("task_id"))
        .transpose()?;
    let job = call
        .query
        .get("job")
        .filter(|job| !job.is_empty())
        .map(|job| {
            job.parse()
                .map_err(|_| Problem::field("job", format!("'{job}' is not a UUID")))
        });
    let filter = ResultFilter {
        task,
        job: job.transpose()?,
    };

    let status = call.query.get("status");
    if let Some(status) = status.filter(|status| !STATUSES.contains(&status.as_str())) {
        return Err(Problem::new(
            ErrorCode::StateUnknown,
            format!("'{status}' is not one of {}", STATUSES.join(", ")),
        ));
    }
    let is_newest_first = call.flag("last")?;
    let limit = limit(call)?;

    let mut next = call.query.get("after").map(|after| client::escaped(after));
    let mut results = Vec::new();
    // The masters cannot filter by status, so results are filtered here until the page is full.
    let page_limit = if status.is_some() {
        limit.max(LIMIT_DEFAULT)
    } else {
        limit
    };
    loop {
        let page;
        (page, next) = connection.results(filter, is_newest_first, next.as_deref(), page_limit)?;
        results.extend(
            page.into_iter()
                .filter(|result| status.is_none_or(|status| result.status == *status)),
        );
        if next.is_none() || results.len() >= limit as usize {
            break;
        }
    }

    if results.len() > limit as usize {
        results.truncate(limit as usize);
        next = results.last().map(|last| last.id.to_string());
    }
    call.page(results, next)
}

fn result(connection: &mut Connection, call: &Call) -> ApiResult {
    reply::json(connection.result(call.part("result_id"))?)
}

fn details(connection: &mut Connection, call: &Call) -> ApiResult {
    let (details, next) =
        connection.details(call.part("result_id"), call.number("after")?, limit(call)?)?;
    call.page(details, next.map(|next| next.to_string()))
}

fn detail(connection: &mut Connection, call: &Call) -> ApiResult {
    reply::json(connection.detail(call.part("result_id"), call.part("detail_id"))?)
}

fn stop_kind(call: &Call) -> Result<TaskStop, Problem> {
    Ok(if operation(call, &["CANCEL", "KILL"], None)? == "KILL" {
        TaskStop::Kill
    } else {
        TaskStop::Cancel
    })
}

fn stop(connection: &mut Connection, call: &Call) -> ApiResult {
    let kind = stop_kind(call)?;
    reply::json(
        connection
            .stop_result(call.part("result_id"), kind)
            .map_err(Problem::of_change)?,
    )
}

fn stop_detail(connection: &mut Connection, call: &Call) -> ApiResult {
    let kind = stop_kind(call)?;
    let stopped = connection.stop_detail(call.part("result_id"), call.part("detail_id"), kind);
    reply::json(stopped.map_err(Problem::of_change)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_account_has_its_own_idempotency_keys() {
        let [alice, bob] = ["alice", "bob"].map(|name| name.parse().unwrap());
        let derive = |account, key: &str| {
            derive_key(account, Some(key)).map_err(|problem| problem.code().to_owned())
        };
        assert_eq!(derive(alice, "k"), derive(alice, "k"));
        assert_ne!(derive(alice, "k"), derive(bob, "k"));
        assert_eq!(
            derive(alice, &"k".repeat(KEY_SIZE_MAX)).unwrap().len(),
            64,
            "the ledger accepts it"
        );
        assert_eq!(
            derive(alice, &"k".repeat(KEY_SIZE_MAX + 1)),
            Err("field_too_long".to_owned())
        );
        assert_ne!(derive(alice, ""), derive(alice, ""));
    }
}
