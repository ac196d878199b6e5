//! Results of tasks and their details, in the JSON format of the Stevedore API (ledger-rules.md,
//! "Tasks and results").
//!
//! A result is a job, and a detail is one of its chunks. The ledger maps results to jobs; their
//! state comes from the masters.

use std::collections::BTreeMap;

use ledger::Rejection;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Map, Value};
use wire::record::{ChunkRecord, JobRecord};
use wire::result::{Bundle, OutputEntry};
use wire::{Cause, ChunkRange, ChunkSet, ChunkState, EntryKind, ErrorCode, JobId};

use crate::{ClientError, Connection};

/// The statuses of results and details.
pub const STATUSES: [&str; 6] = [
    "QUEUED",
    "RUNNING",
    "COMPLETE",
    "ERROR",
    "CANCELLED",
    "KILLED",
];

/// Selects results. The default selects all.
#[derive(Clone, Copy, Default, Debug)]
pub struct ResultFilter {
    pub task: Option<u64>,
    pub job: Option<JobId>,
}

/// How to stop a result.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TaskStop {
    /// Stops only waiting details.
    Cancel,
    /// Stops running details too.
    Kill,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "TaskResult")]
pub struct TaskResultJson {
    /// The same as result_id
    pub id: u64,
    /// Number of the result
    pub result_id: u64,
    /// Number of the task
    pub task_id: u64,
    /// The command. If empty, the image's default is used
    #[schemars(with = "Vec<String>")]
    pub command: Value,
    /// Environment variables
    #[schemars(with = "BTreeMap<String, String>")]
    pub parameters: Value,
    /// Number of executions
    pub times: u64,
    /// State of all executions together
    #[schemars(extend("enum" = STATUSES))]
    pub status: &'static str,
    /// Time of the request, in seconds since 1970
    pub submitted_at: Option<u64>,
    /// Start of the first execution, in seconds since 1970
    pub start: Option<u64>,
    /// End of the last execution, in seconds since 1970
    pub end: Option<u64>,
    /// Seconds from start to end
    pub duration: Option<u64>,
    /// Number of executions with each status
    #[schemars(with = "BTreeMap<String, u64>")]
    pub counts: Map<String, Value>,
    /// Number of the job, which has the logs and files. Null if it was deleted or is private
    pub job: Option<u64>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "TaskDetail")]
pub struct TaskDetailJson {
    /// The same as detail_id
    pub id: u64,
    /// Number of the result
    pub result_id: u64,
    /// Number of the execution, unique across all results
    pub detail_id: u64,
    /// Number of the task
    pub task_id: u64,
    /// Number of the execution in its result, from 0
    pub chunk: u32,
    /// Number of the last attempt, from 1
    pub attempt: u32,
    /// State
    #[schemars(extend("enum" = STATUSES))]
    pub status: &'static str,
    /// Time of the request, in seconds since 1970
    pub submitted_at: Option<u64>,
    /// Start, in seconds since 1970
    pub start: Option<u64>,
    /// End, in seconds since 1970
    pub end: Option<u64>,
    /// Seconds from start to end
    pub duration: Option<u64>,
    /// Exit code; 128 + N after signal N
    pub exit_code: Option<u8>,
    /// UUID of the worker
    pub worker: Option<String>,
    /// Name of the container: JOB.CHUNK.ATTEMPT
    pub container_id: Option<String>,
    /// CPU time in microseconds
    pub cpu_us: Option<u64>,
    /// Hash of the outputs. Null until it has succeeded, and while storage is not responding
    pub output_digest: Option<String>,
    /// Why it failed
    pub error: Option<String>,
    /// True if the execution was killed
    pub kill_requested: bool,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "StoppedResult")]
pub struct StoppedResultJson {
    /// Number of the result
    pub result_id: u64,
    /// Number of the execution, if the request named one
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "u64")]
    pub detail_id: Option<u64>,
    /// Number of executions that were stopped
    pub affected: u64,
    /// The state now
    #[schemars(extend("enum" = STATUSES))]
    pub status: &'static str,
    /// The execution was killed
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "bool")]
    pub kill_requested: Option<bool>,
}

/// The progress of a result: the number of details in each of `STATUSES`, the start time of the
/// first detail, and the end time of the last. Times are in microseconds.
struct Progress {
    counts: [u64; 6],
    started_us: u64,
    ended_us: u64,
    /// Number of the job. `None` if it was deleted, or has ended and is not shared with this
    /// account.
    job: Option<u64>,
}

impl Progress {
    /// The progress that the ledger has recorded at the end of a run.
    fn of_end(end: &Value, job: Option<u64>) -> Self {
        let [finished, failed, canceled, killed] =
            ["finished", "failed", "canceled", "killed"].map(|name| number(&end[name]));
        let counts = [0, 0, finished, failed, canceled, killed];
        Self {
            counts,
            started_us: number(&end["started_us"]),
            ended_us: number(&end["ended_us"]),
            job,
        }
    }

    fn of_job(job: &JobRecord) -> Self {
        let counts = job.counts;
        let canceled = (counts.canceled + counts.aborted).saturating_sub(counts.killed);
        let counts = [
            counts.waiting,
            counts.running,
            counts.finished,
            counts.failed,
            canceled,
            counts.killed,
        ];
        Self {
            counts,
            started_us: job.started_at.map_or(0, |at| at.0),
            ended_us: job.finished_at.map_or(0, |at| at.0),
            job: Some(job.number),
        }
    }

    /// True if no detail is queued or running. The programs of killed ones may still be stopping.
    fn is_over(&self) -> bool {
        let [queued, running, ..] = self.counts;
        queued + running == 0
    }

    fn status(&self) -> &'static str {
        let [queued, running, _, error, canceled, killed] = self.counts;
        match () {
            () if queued == self.counts.iter().sum::<u64>() => "QUEUED",
            () if queued + running > 0 => "RUNNING",
            () if killed > 0 => "KILLED",
            () if canceled > 0 => "CANCELLED",
            () if error > 0 => "ERROR",
            () => "COMPLETE",
        }
    }
}

fn refused<T>(code: &'static str, message: String) -> Result<T, ClientError> {
    Err(ClientError::Ledger(Rejection::new(code, message)))
}

fn number(value: &Value) -> u64 {
    value.as_u64().unwrap_or(0)
}

impl Connection {
    /// Returns a page of results, and the key after which the next page begins.
    pub fn results(
        &mut self,
        filter: ResultFilter,
        is_newest_first: bool,
        after: Option<&str>,
        limit: u32,
    ) -> Result<(Vec<TaskResultJson>, Option<String>), ClientError> {
        let task = filter
            .task
            .map(|task| format!("&task_id={task}"))
            .unwrap_or_default();
        let job = filter
            .job
            .map(|job| format!("&job={job}"))
            .unwrap_or_default();
        let after = after
            .map(|after| format!("&after={after}"))
            .unwrap_or_default();
        let page = self.view(&format!(
            "results?last={is_newest_first}&limit={limit}{task}{job}{after}"
        ))?;
        let runs = page.body.as_array().cloned().unwrap_or_default();
        let mut live = None;
        let results = runs
            .iter()
            .map(|run| Ok(result_json(run, &self.progress_among(run, &mut live)?)));
        Ok((results.collect::<Result<_, ClientError>>()?, page.next))
    }

    pub fn result(&mut self, id: &str) -> Result<TaskResultJson, ClientError> {
        let run = self.run_of(id)?;
        Ok(result_json(&run, &self.progress(&run)?))
    }

    /// Returns a page of details after the detail `after`, and the key after which the next page
    /// begins.
    pub fn details(
        &mut self,
        id: &str,
        after: u64,
        limit: u32,
    ) -> Result<(Vec<TaskDetailJson>, Option<u64>), ClientError> {
        let run = self.run_of(id)?;
        let first_detail = number(&run["first_detail_id"]);
        let first =
            u32::try_from(after.saturating_add(1).saturating_sub(first_detail)).unwrap_or(u32::MAX);
        let job = self.job_of(&run)?;
        let chunks = self.chunks_from(job.job, first, limit)?;
        let last = chunks
            .last()
            .map(|chunk| u64::from(chunk.chunk))
            .filter(|last| last + 1 < job.counts.total());
        let digests = self.output_digests(&chunks)?;
        let details = chunks
            .iter()
            .zip(digests)
            .map(|(chunk, digest)| detail_json(&run, &job, chunk, digest));
        Ok((details.collect(), last.map(|last| first_detail + last)))
    }

    pub fn detail(&mut self, id: &str, detail: &str) -> Result<TaskDetailJson, ClientError> {
        let (run, job, chunk) = self.find_detail(id, detail)?;
        let digest = self
            .output_digests(std::slice::from_ref(&chunk))?
            .pop()
            .flatten();
        Ok(detail_json(&run, &job, &chunk, digest))
    }

    /// Returns the hexadecimal digests that identify the outputs of chunks. `None` for a chunk that
    /// has not finished, and for all chunks if storage does not answer.
    fn output_digests(
        &mut self,
        chunks: &[ChunkRecord],
    ) -> Result<Vec<Option<String>>, ClientError> {
        let bundle = |chunk: &ChunkRecord| chunk.result.and_then(|result| result.bundle);
        let finished = |chunk: &&ChunkRecord| chunk.state == ChunkState::Finished;
        let bundles: Vec<Bundle> = chunks.iter().filter(finished).filter_map(bundle).collect();
        let mut indexes = match self.output_indexes(&bundles) {
            Err(ClientError::NoStorage { .. }) => return Ok(vec![None; chunks.len()]),
            indexes => indexes?.into_iter(),
        };

        let digest = |chunk: &ChunkRecord| {
            let result = Some(chunk).filter(finished)?.result?;
            let index = result.bundle.and_then(|_| indexes.next().flatten());
            // A chunk without an index has no output files.
            let stdout = match (&index, result.bundle) {
                (Some(index), _) => index.stdout?,
                (None, Some(bundle)) if bundle.stdout_length > 0 => return None,
                (None, _) => content::hash_bytes(b""),
            };

            let content = |output: &OutputEntry| match output.kind {
                EntryKind::File => Some(output.hash.0),
                EntryKind::Symlink => Some(content::hash_bytes(&output.target).0),
                EntryKind::Directory => None,
            };
            let outputs = index.iter().flat_map(|index| &index.outputs);
            let outputs = outputs
                .filter_map(|output| Some((&output.name[..], content(output)?)))
                .collect();
            let digest =
                ledger::output_digest(result.exit_code.unwrap_or(0).into(), &stdout.0, &outputs);
            Some(wire::hex(&digest))
        };
        Ok(chunks.iter().map(digest).collect())
    }

    /// Stops the details of a result that have not ended.
    pub fn stop_result(
        &mut self,
        id: &str,
        how: TaskStop,
    ) -> Result<StoppedResultJson, ClientError> {
        let run = self.run_of(id)?;
        let progress = self.progress(&run)?;
        if progress.is_over() {
            return refused(
                "result_finished",
                format!("result {id} is {}", progress.status()),
            );
        }
        let job = self.job_of(&run)?;
        let mut affected = 0;
        match how {
            TaskStop::Kill => affected = self.cancel(job.job, None)?,
            TaskStop::Cancel => {
                let mut waiting = ChunkSet::full(job.counts.total() as u32);
                for record in self.chunk_states(job.job)? {
                    waiting.subtract(&record.chunks);
                }
                for range in waiting.ranges() {
                    affected += self.cancel(job.job, Some(range))?;
                }
            }
        }
        let status = self.progress(&run)?.status();
        Ok(StoppedResultJson {
            result_id: number(&run["result_id"]),
            detail_id: None,
            affected,
            status,
            kill_requested: None,
        })
    }

    /// Stops one detail. `Cancel` is for a waiting detail, `Kill` for a running one.
    pub fn stop_detail(
        &mut self,
        id: &str,
        detail: &str,
        how: TaskStop,
    ) -> Result<StoppedResultJson, ClientError> {
        let (run, job, chunk) = self.find_detail(id, detail)?;
        let status = detail_json(&run, &job, &chunk, None).status;
        let (needed, code) = match how {
            TaskStop::Cancel => ("QUEUED", "detail_not_queued"),
            TaskStop::Kill => ("RUNNING", "detail_not_running"),
        };
        if status != needed {
            return refused(code, format!("detail {detail} is {status}"));
        }
        let affected = self.cancel(job.job, Some(ChunkRange::one(chunk.chunk)))?;
        let after = self.detail(id, detail)?;
        Ok(StoppedResultJson {
            result_id: number(&run["result_id"]),
            detail_id: Some(after.detail_id),
            affected,
            status: after.status,
            kill_requested: Some(how == TaskStop::Kill),
        })
    }

    fn run_of(&mut self, id: &str) -> Result<Value, ClientError> {
        match id.parse::<u64>() {
            Ok(id) => Ok(self.view(&format!("results/{id}"))?.body),
            Err(_) => refused("result_unknown", format!("no result {id}")),
        }
    }

    fn job_of(&mut self, run: &Value) -> Result<JobRecord, ClientError> {
        match self.job(run["job"].as_str().unwrap_or_default()) {
            Err(ClientError::Refused {
                code: ErrorCode::UnknownJob,
                ..
            }) => refused(
                "result_unknown",
                format!(
                    "the details of result {} were deleted, or belong to another account",
                    run["result_id"]
                ),
            ),
            job => job,
        }
    }

    fn find_detail(
        &mut self,
        id: &str,
        detail: &str,
    ) -> Result<(Value, JobRecord, ChunkRecord), ClientError> {
        let run = self.run_of(id)?;
        let chunk = detail
            .parse::<u64>()
            .ok()
            .and_then(|id| id.checked_sub(number(&run["first_detail_id"])));
        let Some(chunk) = chunk.filter(|chunk| *chunk < number(&run["times"])) else {
            return refused("detail_unknown", format!("no detail {detail}"));
        };
        let job = self.job_of(&run)?;
        match self.chunks_from(job.job, chunk as u32, 1)?.pop() {
            Some(chunk) => Ok((run, job, chunk)),
            None => refused("detail_unknown", format!("no detail {detail}")),
        }
    }

    fn progress(&mut self, run: &Value) -> Result<Progress, ClientError> {
        self.progress_among(run, &mut None)
    }

    /// The progress of a run. `live` caches the list of all unfinished jobs, because the jobs of
    /// other accounts can be listed but not looked up.
    fn progress_among(
        &mut self,
        run: &Value,
        live: &mut Option<Vec<JobRecord>>,
    ) -> Result<Progress, ClientError> {
        match self.job_of(run) {
            Ok(job) => return Ok(Progress::of_job(&job)),
            Err(ClientError::Ledger(_)) => {}
            Err(error) => return Err(error),
        }
        // The ledger keeps the progress of ended jobs, because their records may be deleted.
        if !run["end"].is_null() {
            return Ok(Progress::of_end(&run["end"], None));
        }
        let jobs = match live {
            Some(jobs) => jobs,
            None => live.insert(self.jobs_of(false, true)?),
        };
        match jobs.iter().find(|job| run["job"] == job.job.to_string()) {
            Some(job) => Ok(Progress::of_job(job)),
            // The job has ended in the meantime.
            None => Ok(Progress::of_end(
                &self.run_of(&run["result_id"].to_string())?["end"],
                None,
            )),
        }
    }
}

/// Converts microseconds to whole seconds. 0 means that the event has not happened.
fn seconds(us: u64) -> Option<u64> {
    (us != 0).then_some(us / 1_000_000)
}

/// Returns the run time in seconds: `None` until the end, and 0 for a detail that was stopped
/// before it started.
fn duration(start: Option<u64>, end: Option<u64>) -> Option<u64> {
    end.map(|end| start.map_or(0, |start| end.saturating_sub(start)))
}

fn result_json(run: &Value, progress: &Progress) -> TaskResultJson {
    let start = seconds(progress.started_us);
    let end = seconds(progress.ended_us);
    let counts = STATUSES
        .iter()
        .zip(progress.counts)
        .map(|(name, count)| ((*name).to_owned(), count.into()));
    TaskResultJson {
        id: number(&run["result_id"]),
        result_id: number(&run["result_id"]),
        task_id: number(&run["task_id"]),
        command: run["command"].clone(),
        parameters: run["parameters"].clone(),
        times: number(&run["times"]),
        status: progress.status(),
        submitted_at: seconds(number(&run["submitted_us"])),
        start,
        end,
        duration: duration(start, end),
        counts: counts.collect(),
        job: progress.job,
    }
}

fn detail_json(
    run: &Value,
    job: &JobRecord,
    chunk: &ChunkRecord,
    output_digest: Option<String>,
) -> TaskDetailJson {
    let id = number(&run["first_detail_id"]) + u64::from(chunk.chunk);
    let has_started = chunk.started_at.is_some();
    let status = match chunk.state {
        ChunkState::Waiting => 0,
        ChunkState::Running | ChunkState::Stopping => 1,
        ChunkState::Finished => 2,
        ChunkState::Failed => 3,
        ChunkState::Canceled if has_started => 5,
        ChunkState::Canceled | ChunkState::Aborted => 4,
    };

    let result = chunk.result.as_ref();
    let exit_code = result.and_then(|result| {
        result
            .exit_code
            .or(result.signal.map(|signal| signal.saturating_add(128)))
    });
    let error = match (status, result.map(|result| result.cause)) {
        (3, None | Some(Cause::None)) => Some("worker_lost".to_owned()),
        (3, Some(Cause::Exit | Cause::Signal)) => exit_code.map(|code| format!("exit code {code}")),
        (3, Some(cause)) => Some(cause.word().to_owned()),
        _ => None,
    };

    let start = seconds(chunk.started_at.map_or(0, |at| at.0));
    let end = seconds(chunk.finished_at.map_or(0, |at| at.0));
    TaskDetailJson {
        id,
        result_id: number(&run["result_id"]),
        detail_id: id,
        task_id: number(&run["task_id"]),
        chunk: chunk.chunk,
        attempt: chunk.attempt,
        status: STATUSES[status],
        submitted_at: seconds(number(&run["submitted_us"])),
        start,
        end,
        duration: duration(start, end),
        exit_code,
        worker: chunk.node.map(|node| node.to_string()),
        container_id: has_started
            .then(|| format!("{}.{}.{}", job.number, chunk.chunk, chunk.attempt)),
        cpu_us: result.map(|result| result.cpu_us),
        output_digest,
        error,
        kill_requested: status == 5,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_status_of_a_result_follows_from_its_details() {
        let status = |counts| {
            Progress {
                counts,
                started_us: 0,
                ended_us: 0,
                job: None,
            }
            .status()
        };
        for (counts, expected) in [
            ([3, 0, 0, 0, 0, 0], "QUEUED"),
            ([1, 0, 0, 1, 0, 0], "RUNNING"),
            ([0, 1, 2, 0, 0, 0], "RUNNING"),
            ([0, 0, 2, 1, 0, 0], "ERROR"),
            ([0, 0, 2, 0, 1, 0], "CANCELLED"),
            ([0, 0, 0, 1, 1, 1], "KILLED"),
            ([0, 0, 3, 0, 0, 0], "COMPLETE"),
        ] {
            assert_eq!(status(counts), expected, "{counts:?}");
        }

        let progress = Progress {
            counts: [0, 0, 2, 1, 0, 0],
            started_us: 10_000_000,
            ended_us: 25_900_000,
            job: None,
        };
        let result = result_json(&json!({}), &progress);
        assert_eq!(
            (result.start, result.end, result.duration),
            (Some(10), Some(25), Some(15))
        );
    }
}
