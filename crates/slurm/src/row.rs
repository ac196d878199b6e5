//! The rows of `squeue` and `sacct`: one per plain job or array element, and one for all waiting
//! elements of an array.

mod field;

use std::collections::BTreeMap;
use std::rc::Rc;

use client::report::Failure;
use client::{ClientError, Connection, JobRequest, json};
use wire::record::{ChunkRecord, JobRecord, RunLoad};
use wire::{ArraySpec, ChunkRange, ChunkSet, ChunkState, ErrorCode, JobId, JobState, NodeId};

use crate::id::{SlurmId, runs};
use crate::state::{COMPLETING, LIVE, PENDING, RUNNING, SlurmState, state_of};
use crate::{PARTITION, QOS, user_name};
pub use field::{Style, check_fields, duration, print_rows};

/// Maximum number of chunk records in one request.
const PAGE_LENGTH: u32 = 10_000;

/// The fields that need a job's request, which takes a query for each job.
const OF_REQUEST: [&str; 11] = [
    "workdir",
    "stdout",
    "stderr",
    "numtasks",
    "ntasks",
    "cpus-per-task",
    "requeue",
    "uid",
    "userid",
    "gid",
    "groupid",
];

#[derive(Clone)]
enum RowPart {
    /// A job that is not an array.
    Whole,
    Element(u64),
    Waiting(ArraySpec),
}

#[derive(Clone)]
pub struct Row {
    pub job: Rc<JobRecord>,
    part: RowPart,
    pub state: SlurmState,
    chunk: Option<ChunkRecord>,
    /// The names of the nodes. The first node runs the script.
    pub nodes: Vec<String>,
    /// Set by `add_requests`, unless the job belongs to another account.
    request: Option<Rc<JobRequest>>,
    /// True for the row of the batch step, which `sacct` adds for each job that has started.
    is_step: bool,
}

impl Row {
    /// A row without a chunk's record.
    fn new(job: Rc<JobRecord>, part: RowPart, state: SlurmState) -> Self {
        Self {
            job,
            part,
            state,
            chunk: None,
            nodes: Vec::new(),
            is_step: false,
            request: None,
        }
    }

    /// Builds the row for a chunk. `names` has the name of each node.
    fn of_chunk(job: &Rc<JobRecord>, chunk: ChunkRecord, names: &BTreeMap<NodeId, String>) -> Self {
        Self {
            job: job.clone(),
            part: if is_array(job) {
                RowPart::Element(job.array.number(chunk.chunk))
            } else {
                RowPart::Whole
            },
            state: state_of(&chunk),
            nodes: chunk
                .workers()
                .iter()
                .filter_map(|node| names.get(node).cloned())
                .collect(),
            chunk: Some(chunk),
            is_step: false,
            request: None,
        }
    }

    /// Returns the row for the batch step of this job.
    pub fn step(mut self) -> Self {
        self.nodes.truncate(1);
        Self {
            is_step: true,
            ..self
        }
    }

    /// The chunk of an array element, or else all chunks of the job.
    pub fn range(&self) -> ChunkRange {
        let chunk = self
            .element()
            .and_then(|element| self.job.array.index(element));
        chunk.map_or(ChunkRange::new(0, u32::MAX), ChunkRange::one)
    }

    /// Returns the resource usage of a running job, or `None` if it is not measured.
    pub fn load(&self) -> Option<RunLoad> {
        self.chunk.as_ref()?.load
    }

    pub fn element(&self) -> Option<u64> {
        if let RowPart::Element(element) = self.part {
            Some(element)
        } else {
            None
        }
    }
}

/// Selects the rows to list.
pub struct RowFilter {
    /// The IDs to list. An empty list selects all jobs.
    pub ids: Vec<SlurmId>,
    pub states: Vec<SlurmState>,
    /// True if each waiting element gets its own row.
    pub each: bool,
}

/// True if a job is an array for Slurm's tools.
fn is_array(job: &JobRecord) -> bool {
    job.array != ArraySpec::plain(1)
}

/// Reads the rows of jobs. A job of another account has a single row, because its chunks cannot be
/// read.
pub fn read(
    connection: &mut Connection,
    jobs: Vec<JobRecord>,
    wanted: &RowFilter,
) -> Result<Vec<Row>, Failure> {
    let names: BTreeMap<NodeId, String> = connection
        .nodes()?
        .into_iter()
        .map(|node| (node.node, node.full_name()))
        .collect();

    let mut rows = Vec::new();
    for job in jobs
        .into_iter()
        .filter(|job| job.num_jobs.is_none())
        .map(Rc::new)
    {
        if !wanted.ids.is_empty() && wanted.ids.iter().all(|id| id.job != job.number) {
            continue;
        }
        match read_job(connection, &job, wanted, &names) {
            Ok(more) => rows.extend(more),
            Err(
                ClientError::NotFound(_)
                | ClientError::Refused {
                    code: ErrorCode::UnknownJob,
                    ..
                },
            ) => {
                let state = match job.state {
                    JobState::Waiting => PENDING,
                    JobState::Running => RUNNING,
                    JobState::Stopping => COMPLETING,
                    JobState::Finished => ("CD", "COMPLETED"),
                    JobState::Failed => ("F", "FAILED"),
                    JobState::Canceled | JobState::Aborted => ("CA", "CANCELLED"),
                };
                rows.push(Row::new(job, RowPart::Whole, state));
            }
            Err(error) => return Err(error.into()),
        }
    }

    rows.retain(|row| wanted.states.contains(&row.state));
    Ok(rows)
}

/// Reads the requests of the rows' jobs, if one of these fields needs them.
pub fn add_requests<'a>(
    connection: &mut Connection,
    rows: &mut [Row],
    mut fields: impl Iterator<Item = &'a str>,
) {
    if !fields.any(|field| OF_REQUEST.contains(&&*field.to_lowercase())) {
        return;
    }

    let mut requests: BTreeMap<JobId, Option<Rc<JobRequest>>> = BTreeMap::new();
    for row in rows {
        let read = || connection.request_of(&row.job).ok().flatten().map(Rc::new);
        row.request = requests.entry(row.job.job).or_insert_with(read).clone();
    }
}

/// The `partition`, `account` or `qos` of a job.
pub fn tag(job: &JobRecord, key: &str) -> String {
    job.tags.get(key).cloned().unwrap_or_else(|| match key {
        "partition" => PARTITION.into(),
        "qos" => QOS.into(),
        _ => job
            .project
            .map(|project| project.to_string())
            .or_else(|| json::owner(job))
            .unwrap_or_else(user_name),
    })
}

fn read_job(
    connection: &mut Connection,
    job: &Rc<JobRecord>,
    wanted: &RowFilter,
    names: &BTreeMap<NodeId, String>,
) -> Result<Vec<Row>, ClientError> {
    if !is_array(job) {
        return Ok(connection
            .chunks_from(job.job, 0, 1)?
            .into_iter()
            .map(|chunk| Row::of_chunk(job, chunk, names))
            .collect());
    }

    let selected = selected_chunks(job, &wanted.ids);
    let mut rows = Vec::new();
    let mut waiting = selected.clone();
    for record in connection.chunk_states(job.job)? {
        waiting.subtract(&record.chunks);
        let is_wanted = match record.state {
            ChunkState::Running => wanted.states.contains(&RUNNING),
            ChunkState::Stopping => wanted.states.contains(&COMPLETING),
            _ => wanted.states.iter().any(|state| !LIVE.contains(state)),
        };
        for range in record.chunks.ranges().filter(|_| is_wanted) {
            read_range(connection, job, range, &selected, |chunk| {
                rows.push(Row::of_chunk(job, chunk, names))
            })?;
        }
    }

    let waiting: Vec<u64> = waiting
        .iter()
        .map(|chunk| job.array.number(chunk))
        .collect();
    if wanted.each {
        for number in waiting {
            rows.push(Row::new(job.clone(), RowPart::Element(number), PENDING));
        }
    } else if !waiting.is_empty() {
        let elements = ArraySpec {
            parts: runs(waiting),
            running_max: job.control.running_max,
        };
        rows.push(Row::new(job.clone(), RowPart::Waiting(elements), PENDING));
    }
    Ok(rows)
}

/// Returns the chunks of an array that `ids` select, or all chunks if `ids` is empty.
fn selected_chunks(job: &JobRecord, ids: &[SlurmId]) -> ChunkSet {
    let ids: Vec<&SlurmId> = ids.iter().filter(|id| id.job == job.number).collect();
    if ids.is_empty() || ids.iter().any(|id| id.elements.is_none()) {
        return ChunkSet::full(job.counts.total() as u32);
    }

    ids.iter()
        .filter_map(|id| id.elements.as_ref())
        .flat_map(|elements| (0..elements.count() as u32).map(|at| elements.number(at)))
        .filter_map(|number| job.array.index(number))
        .map(ChunkRange::one)
        .collect()
}

fn read_range(
    connection: &mut Connection,
    job: &JobRecord,
    range: ChunkRange,
    selected: &ChunkSet,
    mut add: impl FnMut(ChunkRecord),
) -> Result<(), ClientError> {
    for part in selected.ranges_in(range) {
        let mut first = part.first;
        let end = part.end();
        while u64::from(first) < end {
            let count = PAGE_LENGTH.min((end - u64::from(first)) as u32);
            let page = connection.chunks_from(job.job, first, count)?;
            let Some(last) = page.last().map(|chunk| chunk.chunk) else {
                break;
            };
            page.into_iter().for_each(&mut add);
            first = last + 1;
        }
    }
    Ok(())
}
