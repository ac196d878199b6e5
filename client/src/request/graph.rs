//! The request for a graph: several jobs that refer to each other by name.
//!
//! The keys beside `job` apply to all jobs. The jobs are sorted so that each depends only on earlier ones, and their
//! names are replaced by their UUIDs, so a name of the graph is never mistaken for another job.

use std::collections::BTreeMap;

use content::hash_bytes;
use schemars::JsonSchema;
use serde_json::{Map, Value};
use wire::JobId;

use super::{After, JobRequest, Text};
use crate::ClientError;

/// Jobs that are accepted together or not at all. They refer to each other by name in `after` and `input`.
#[derive(Debug, JsonSchema)]
pub struct GraphRequest {
    /// The jobs
    pub job: Vec<JobRequest>,
    /// The name and the idempotency key are those of the graph. The other options are already merged into the jobs.
    #[serde(flatten)]
    pub shared: JobRequest,
}

/// A job of a graph, ready to be built.
pub struct GraphJob {
    /// For messages, e.g. `job 'count'`.
    pub place: String,
    pub request: JobRequest,
}

impl GraphRequest {
    /// Reads a graph. An object without `job` is a graph of one job.
    pub fn from_json(mut object: Map<String, Value>) -> Result<Self, ClientError> {
        let tables = match object.remove("job") {
            Some(Value::Array(tables)) if !tables.is_empty() => tables,
            Some(_) => {
                return Err(ClientError::field("job", "not a list of jobs. In TOML, begin each job with [[job]]"));
            }
            None => {
                let mut job = JobRequest::from_json(with_underscores(object))?;
                let shared = JobRequest { idempotency_key: job.idempotency_key.take(), ..JobRequest::default() };
                return Ok(Self { job: vec![job], shared });
            }
        };
        let shared = JobRequest::from_json(with_underscores(object))?;
        let mut jobs = Vec::new();
        for (position, table) in tables.into_iter().enumerate() {
            let Value::Object(table) = table else {
                return Err(ClientError::field("job", format!("job {} is not a table", position + 1)));
            };
            let place = place_of(table.get("name").and_then(Value::as_str), position);
            jobs.push(read_job(with_underscores(table), &shared).map_err(|error| error.at(&place))?);
        }
        Ok(Self { job: jobs, shared })
    }

    /// The jobs in the order of their dependencies. Their IDs are derived from `graph`, so that a repeated request has
    /// the same ones.
    pub fn ordered(self, graph: JobId) -> Result<Vec<GraphJob>, ClientError> {
        let id_of = |position: usize| graph.part(hash_bytes(&[&graph.0[..], &position.to_le_bytes()].concat()));
        let mut names = BTreeMap::new();
        for (position, job) in self.job.iter().enumerate() {
            let Some(name) = job.name.as_ref().map(Text::to_string) else { continue };
            if names.insert(name.clone(), position).is_some() {
                return Err(ClientError::field("job", format!("two jobs are named '{name}'")));
            }
        }
        let (mut jobs, mut needs) = (Vec::new(), Vec::new());
        for (position, mut request) in self.job.into_iter().enumerate() {
            needs.push(replace_names(&mut request, &names, id_of));
            request.idempotency_key = Some(id_of(position).to_string());
            let place = place_of(request.name.as_ref().map(Text::to_string).as_deref(), position);
            jobs.push(Some(GraphJob { place, request }));
        }
        let order = in_order(&needs).map_err(|waiting| {
            let places: Vec<&str> = waiting.iter().flat_map(|at| &jobs[*at]).map(|job| &*job.place).take(5).collect();
            ClientError::field("after", format!("these jobs wait for each other: {}", places.join(", ")))
        })?;
        Ok(order.into_iter().filter_map(|position| jobs[position].take()).collect())
    }
}

fn place_of(name: Option<&str>, position: usize) -> String {
    name.map_or_else(|| format!("job {}", position + 1), |name| format!("job '{name}'"))
}

/// Keys may be written like the flags, as in `time-limit`.
fn with_underscores(object: Map<String, Value>) -> Map<String, Value> {
    object.into_iter().map(|(key, value)| (key.replace('-', "_"), value)).collect()
}

fn read_job(table: Map<String, Value>, shared: &JobRequest) -> Result<JobRequest, ClientError> {
    const PROGRAM_KEYS: [&str; 3] = ["command", "program", "program_file"];
    let has_program = PROGRAM_KEYS.iter().any(|key| table.contains_key(*key));
    let mut inherited = shared.to_json();
    inherited.retain(|key, _| match key.as_str() {
        "name" | "idempotency_key" => false,
        // A job with its own command or program inherits neither.
        key if PROGRAM_KEYS.contains(&key) => !has_program,
        key => table.get(key) != Some(&Value::Bool(false)),
    });
    let own = JobRequest::from_json(table)?;
    if own.idempotency_key.is_some() {
        return Err(ClientError::field("idempotency_key", "only the whole graph can have one"));
    }
    own.over(&JobRequest::from_json(inherited)?)
}

/// Replaces the names of the graph's jobs with their UUIDs. Returns the positions of these jobs.
fn replace_names(job: &mut JobRequest, names: &BTreeMap<String, usize>, id_of: impl Fn(usize) -> JobId) -> Vec<usize> {
    let mut needs = Vec::new();
    for condition in &mut job.after {
        let After::Job { job: word, .. } = condition else { continue };
        if let Some(position) = names.get(word.strip_prefix("name:").unwrap_or(word)) {
            *word = id_of(*position).to_string();
            needs.push(*position);
        }
    }
    for input in &mut job.input {
        let Some(word) = str::from_utf8(&input.0).ok().and_then(|text| text.strip_prefix("job:")) else { continue };
        let word = word.strip_prefix("name:").unwrap_or(word);
        // A name may contain the characters that end it, so the longest one counts.
        let is_named = |name: &&String| {
            word.strip_prefix(name.as_str()).is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '/', ':']))
        };
        if let Some(name) = names.keys().filter(is_named).max_by_key(|name| name.len()) {
            *input = format!("job:{}{}", id_of(names[name]), &word[name.len()..]).into();
            needs.push(names[name]);
        }
    }
    needs
}

/// Sorts positions so that each comes after those that it needs. If there is a cycle, returns those that are left.
fn in_order(needs: &[Vec<usize>]) -> Result<Vec<usize>, Vec<usize>> {
    let mut order = Vec::with_capacity(needs.len());
    let mut is_placed = vec![false; needs.len()];
    while order.len() < needs.len() {
        let before = order.len();
        for (position, needed) in needs.iter().enumerate() {
            if !is_placed[position] && needed.iter().all(|need| is_placed[*need]) {
                is_placed[position] = true;
                order.push(position);
            }
        }
        if order.len() == before {
            return Err((0..needs.len()).filter(|position| !is_placed[*position]).collect());
        }
    }
    Ok(order)
}
