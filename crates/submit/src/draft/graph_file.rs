//! `--file`: reads a graph of jobs from a TOML file, or from JSON as `zg job info` prints it.

use std::fmt::Display;
use std::path::Path;

use client::report::{Failure, Notes};
use client::request::{GraphJob, GraphRequest};
use client::{Connection, JobRequest};
use serde_json::{Map, Value};

use crate::draft::{DraftBuilder, PrepareOptions, PreparedJobs, with_script_options};
use crate::local;
use crate::mode::Caller;

/// Reads a file, and stores the inputs of its jobs. The options of `given` apply to all jobs.
pub fn prepare(
    connection: &mut Connection,
    path: &Path,
    mut given: JobRequest,
    options: &PrepareOptions,
    caller: Caller,
    notes: &dyn Notes,
) -> Result<PreparedJobs, Failure> {
    let file = path.display().to_string();
    let object = read(path)?;
    let mut request =
        GraphRequest::from_json(object).map_err(|error| Failure::from(error).at(&file))?;
    let mut key = given
        .idempotency_key
        .take()
        .or(request.shared.idempotency_key.take());
    let name = given.name.take();

    // Every option may name a job of the graph, so the jobs are completed before they are ordered.
    for job in &mut request.job {
        *job = with_script_options(given.over(job)?, notes).map_err(|failure| failure.at(&file))?;
    }
    if let [job] = &mut request.job[..] {
        job.name = name.clone().or(job.name.take());
        key = key.or(job.idempotency_key.take());
    }

    let graph = connection.new_job_id(key.as_deref())?;
    let stem = request
        .has_list
        .then(|| path.file_stem().unwrap_or_default().into());
    let name = name
        .or(request.shared.name.take())
        .or(stem)
        .unwrap_or_default()
        .0;

    let mut builder = DraftBuilder::new(connection, options, caller, notes);
    builder.is_single = request.job.len() == 1;
    builder.may_vary &= key.is_none();
    for GraphJob { place, request } in request
        .ordered(graph)
        .map_err(|error| Failure::from(error).at(&file))?
    {
        builder
            .add(request)
            .map_err(|failure| failure.at(&format!("{file}: {place}")))?;
    }

    builder.prepared.graph.graph = graph;
    builder.prepared.graph.name = name;
    builder.sources.push(path.to_owned());
    builder.finish(options)
}

fn read(path: &Path) -> Result<Map<String, Value>, Failure> {
    let text = local::text(path)?;
    let value = if local::is_json(path, &text) {
        serde_json::from_str(&text).map_err(|error| syntax_error(path, error))?
    } else {
        node::settings::parse(&text).map_err(|error| syntax_error(path, error))?
    };

    match value {
        Value::Object(values) => Ok(values),
        _ => Err(Failure::usage(format!(
            "{}: the top level is not a table",
            path.display()
        ))),
    }
}

fn syntax_error(path: &Path, error: impl Display) -> Failure {
    // Drop the excerpt of the file that the parser prints below the error's position.
    let text = error.to_string();
    let lines: Vec<&str> = text.lines().filter(|line| !line.contains('|')).collect();
    Failure::usage(format!("{}: {}", path.display(), lines.join(": ")))
}
