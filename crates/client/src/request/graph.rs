//! The request for a graph: several jobs that refer to each other by name.
//!
//! Top-level keys other than `job` apply to all jobs. The jobs are sorted so that each depends only
//! on earlier ones. Their names are replaced by their UUIDs, so a name within the graph is never
//! mistaken for another job.

use std::collections::{BTreeMap, BTreeSet};

use content::hash_bytes;
use schemars::JsonSchema;
use serde_json::{Map, Value};
use wire::JobId;

use super::{After, FutureResults, JobRequest, Text};
use crate::ClientError;

/// Jobs that are accepted together or not at all. They refer to each other by name in `after` and
/// `input`.
#[derive(Debug, JsonSchema)]
pub struct GraphRequest {
    /// The jobs
    pub job: Vec<JobRequest>,
    /// The top-level options. The name and the idempotency key belong to the graph itself. The
    /// other options are already merged into the jobs.
    #[serde(flatten)]
    pub shared: JobRequest,
    /// False if the request is a single job without a `job` list. In that case its name may refer
    /// to an earlier job.
    #[schemars(skip)]
    pub has_list: bool,
}

/// A job of a graph, ready to be built.
pub struct GraphJob {
    /// Identifies the job in messages, e.g. `job 'count'`.
    pub place: String,
    pub request: JobRequest,
}

impl GraphRequest {
    /// Reads a graph. An object without `job` is a graph of one job.
    pub fn from_json(mut object: Map<String, Value>) -> Result<Self, ClientError> {
        let tables = match object.remove("job") {
            Some(Value::Array(tables)) if !tables.is_empty() => tables,
            Some(_) => {
                return Err(ClientError::field(
                    "job",
                    "not a list of jobs. In TOML, begin each job with [[job]]",
                ));
            }
            None => {
                let mut job = JobRequest::from_json(with_underscores(object)?)?;
                let shared = JobRequest {
                    idempotency_key: job.idempotency_key.take(),
                    ..JobRequest::default()
                };
                return Ok(Self {
                    job: vec![job],
                    shared,
                    has_list: false,
                });
            }
        };

        let shared = JobRequest::from_json(with_underscores(object)?)?;
        let mut jobs = Vec::new();
        for (position, table) in tables.into_iter().enumerate() {
            let Value::Object(table) = table else {
                return Err(ClientError::field(
                    "job",
                    format!("job {} is not a table", position + 1),
                ));
            };
            let place = place_of(table.get("name").and_then(Value::as_str), position);
            jobs.push(read_job(table, &shared).map_err(|error| error.at(&place))?);
        }

        let mut names = BTreeSet::new();
        for name in jobs.iter().filter_map(|job| job.name.as_ref()) {
            if !names.insert(&name.0) {
                return Err(ClientError::field(
                    "job",
                    format!("two jobs are named '{name}'"),
                ));
            }
        }

        // A graph of one job is submitted as that job.
        if let [job] = &mut jobs[..] {
            job.name = job.name.take().or(shared.name.clone());
        }
        Ok(Self {
            job: jobs,
            shared,
            has_list: true,
        })
    }

    /// Returns the jobs in dependency order. Their IDs are derived from `graph`, so a repeated
    /// request gets the same IDs. All options must already be merged into the jobs, including
    /// options from the command line and from scripts.
    pub fn ordered(self, graph: JobId) -> Result<Vec<GraphJob>, ClientError> {
        let id_of = |position: usize| {
            graph.part(hash_bytes(
                &[&graph.0[..], &position.to_le_bytes()].concat(),
            ))
        };

        self.shared.check_name()?;

        let mut names = GraphNames::new();
        for (position, job) in self.job.iter().enumerate().filter(|_| self.has_list) {
            if let Some(name) = &job.name {
                names.entry(name.to_string()).or_default().push(position);
            }
        }

        let mut jobs = Vec::new();
        let mut needs = Vec::new();
        for (position, mut request) in self.job.into_iter().enumerate() {
            let place = place_of(
                request.name.as_ref().map(Text::to_string).as_deref(),
                position,
            );
            if request
                .idempotency_key
                .replace(id_of(position).to_string())
                .is_some()
            {
                return Err(ClientError::field(
                    "idempotency_key",
                    "it can only be set for the whole graph",
                )
                .at(&place));
            }
            needs.push(
                replace_names(&mut request, &names, id_of).map_err(|error| error.at(&place))?,
            );
            jobs.push(Some(GraphJob { place, request }));
        }

        let order = in_order(&needs).map_err(|waiting| {
            let places: Vec<&str> = waiting
                .iter()
                .flat_map(|at| &jobs[*at])
                .map(|job| &*job.place)
                .take(5)
                .collect();
            ClientError::field(
                "after",
                format!("these jobs wait for each other: {}", places.join(", ")),
            )
        })?;
        Ok(order
            .into_iter()
            .filter_map(|position| jobs[position].take())
            .collect())
    }
}

fn place_of(name: Option<&str>, position: usize) -> String {
    name.map_or_else(
        || format!("job {}", position + 1),
        |name| format!("job '{name}'"),
    )
}

/// Keys may be written like the flags, as in `time-limit`.
fn with_underscores(object: Map<String, Value>) -> Result<Map<String, Value>, ClientError> {
    let mut renamed = Map::new();
    for (key, value) in object {
        let key = key.replace('-', "_");
        if renamed.insert(key.clone(), value).is_some() {
            return Err(ClientError::field(
                &key,
                "it is given twice, with '-' and with '_'",
            ));
        }
    }
    Ok(renamed)
}

fn read_job(table: Map<String, Value>, shared: &JobRequest) -> Result<JobRequest, ClientError> {
    const PROGRAM_KEYS: [&str; 4] = ["command", "shell", "program", "program_file"];
    let table = with_underscores(table)?;
    let has_program = PROGRAM_KEYS.iter().any(|key| table.contains_key(*key));
    let mut inherited = shared.to_json();
    inherited.retain(|key, _| match key.as_str() {
        "name" | "idempotency_key" => false,
        // A job with its own command or program inherits neither.
        key if PROGRAM_KEYS.contains(&key) => !has_program,
        key => table.get(key) != Some(&Value::Bool(false)),
    });
    JobRequest::from_json(table)?.over(&JobRequest::from_json(inherited)?)
}

/// The indexes of the jobs with each name. Several jobs can share a name if their script sets it.
type GraphNames = BTreeMap<String, Vec<usize>>;

/// Replaces the names of the graph's jobs with their UUIDs. Returns the positions of the jobs that
/// were named.
fn replace_names(
    job: &mut JobRequest,
    names: &GraphNames,
    id_of: impl Fn(usize) -> JobId,
) -> Result<Vec<usize>, ClientError> {
    let mut needs = Vec::new();
    let mut select = |word: &str| match names
        .get(word.strip_prefix("name:").unwrap_or(word))
        .map(Vec::as_slice)
    {
        None => Ok(None),
        Some([position]) => {
            needs.push(*position);
            Ok(Some(id_of(*position).to_string()))
        }
        Some(_) => Err(ClientError::field(
            "job",
            format!("several jobs are named '{word}': give each its own name"),
        )),
    };

    for condition in &mut job.after {
        let After::Job {
            job: word, chunk, ..
        } = condition
        else {
            continue;
        };
        let whole = chunk.map(|chunk| format!("{word}.{chunk}"));
        if let Some(name) = whole.filter(|name| names.contains_key(name)) {
            *word = name;
            *chunk = None;
        }
        if let Some(id) = select(word)? {
            *word = id;
        }
    }
    for word in &mut job.uses {
        if let Some(id) = select(&word.to_string())? {
            *word = id.into();
        }
    }

    // In `job:step.N`, the text of `-I` may stand for the chunk.
    let replaced = job.replace.as_ref().map(|text| format!(".{text}"));
    for input in job.input.iter_mut().chain(&mut job.software) {
        let Some(results) = FutureResults::parse(input) else {
            continue;
        };
        // In `job:step.1`, a job named `step.1` takes precedence over chunk 1 of `step`.
        let with_chunk = results
            .chunk
            .map(|chunk| format!("{}.{chunk}", results.job));
        let word = with_chunk
            .as_deref()
            .filter(|name| names.contains_key(*name))
            .or_else(|| results.job.strip_suffix(replaced.as_deref()?))
            .unwrap_or(results.job);
        if let Some(id) = select(word)? {
            *input = format!("job:{id}{}", &results.word[word.len()..]).into();
        }
    }
    Ok(needs)
}

/// Sorts indexes topologically, so that each comes after its dependencies. If there is a cycle,
/// returns the indexes that could not be sorted.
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
            return Err((0..needs.len())
                .filter(|position| !is_placed[*position])
                .collect());
        }
    }
    Ok(order)
}
