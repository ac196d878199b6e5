//! Jobs, their chunks and logs.

use std::ffi::OsStr;
use std::io::{self, Seek, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use axum::http::header::CONTENT_DISPOSITION;
use client::request::{GraphJob, GraphRequest, Referents};
use client::study::Versions;
use client::{
    ClientError, Connection, FollowedOutput, GraphDraft, JobDraft, JobRequest, OutputCursor,
    PartialOutputChoice, ReadOutcome, Rerun, ResultPages, ResultSelector, Streams, Submitted, json,
};
use serde_json::{Map, Value};
use wire::change::JobStep;
use wire::query::{ListJobInputs, ListJobs, Page, StoredInput};
use wire::record::{ChunkRecord, JobRecord};
use wire::{
    ArraySpec, ChunkRange, ChunkSet, ChunkState, EntryKind, ErrorCode, FileAddress, JobId,
    OutputStream,
};

use crate::call::Call;
use crate::pool::Pool;
use crate::problem::Problem;
use crate::reply::{self, ApiResult};

/// Files of up to this many bytes are read into memory before they are sent.
const SMALL_SIZE_MAX: u64 = 1 << 20;
/// Maximum size of the response to `/states`: one byte per chunk.
const STATES_MAX: u64 = 16 << 20;
/// Logs are plain text, so that no browser runs one that contains HTML.
const LOG_TYPE: &str = "text/plain; charset=utf-8";

pub fn list(connection: &mut Connection, call: &Call) -> ApiResult {
    let is_newest_first = call.flag("last")?;
    let all = call.flag("all")? || is_newest_first;
    let query = ListJobs {
        with_ended: all,
        of_all_users: !call.flag("mine")?,
        is_newest_first,
        page: call.paging()?,
    };
    let Page { items: jobs, next } = connection.ask(&query)?;
    call.page(
        jobs.iter().map(json::job).collect::<Vec<_>>(),
        next.map(|next| next.to_string()),
    )
}

fn job(connection: &mut Connection, call: &Call) -> Result<JobRecord, Problem> {
    Ok(connection.job(call.part("id"))?)
}

pub fn info(connection: &mut Connection, call: &Call) -> ApiResult {
    let record = connection.job_or_graph(call.part("id"))?;
    let mut value = json::job(&record);
    if !call.flag("brief")? {
        let request = connection.request_of(&record)?;
        value.spec = Some(request.map(|request| request.to_json()).into());
    }
    reply::json(value)
}

/// Returns the body of a submission. Its idempotency key may be in a header.
fn submission(call: &Call) -> Result<Map<String, Value>, Problem> {
    let mut fields = call.fields.0.clone();
    if let Some(key) = call.idempotency_key() {
        let key = Value::from(key);
        if fields
            .insert("idempotency_key".into(), key.clone())
            .is_some_and(|own| !own.is_null() && own != key)
        {
            return Err(Problem::field(
                "idempotency_key",
                "it differs from the header Idempotency-Key",
            ));
        }
    }
    Ok(fields)
}

pub fn submit(connection: &mut Connection, call: &Call) -> ApiResult {
    if call.fields.get("job").is_some() {
        return Err(Problem::new(ErrorCode::FieldUnknown, "unknown field job")
            .hint("Send a graph to /api/v1/graphs"));
    }
    let request = JobRequest::from_json(submission(call)?)?;
    let draft = connection.draft_typed(request, &mut Referents::default())?;
    submit_draft(connection, draft)
}

/// Submits the stored request of a job with the changes in the body.
pub fn submit_changed(connection: &mut Connection, call: &Call) -> ApiResult {
    let job = job(connection, call)?;
    let draft = connection.draft_changed(&job, submission(call)?)?;
    submit_draft(connection, draft)
}

fn submit_draft(connection: &mut Connection, draft: JobDraft) -> ApiResult {
    connection.check_machine_names(std::slice::from_ref(&draft))?;
    connection.check_fit(std::slice::from_ref(&draft))?;
    submitted(&connection.submit(&draft).map_err(Problem::of_change)?)
}

pub fn submit_graph(connection: &mut Connection, call: &Call) -> ApiResult {
    let request = GraphRequest::from_json(submission(call)?)?;
    let graph = connection.new_job_id(request.shared.idempotency_key.as_deref())?;
    let name = request.shared.name.clone().unwrap_or_default().0;
    let mut jobs = Vec::new();
    let mut referents = Referents::default();
    for GraphJob { place, request } in request.ordered(graph)? {
        jobs.push(
            connection
                .draft_typed(request, &mut referents)
                .map_err(|error| error.at(&place))?,
        );
    }
    connection.check_machine_names(&jobs)?;
    connection.check_fit(&jobs)?;
    submitted(
        &connection
            .submit_graph(&GraphDraft {
                graph,
                ..GraphDraft::new(name, jobs)
            })
            .map_err(Problem::of_change)?,
    )
}

pub fn cancel(connection: &mut Connection, call: &Call) -> ApiResult {
    let job = connection.job_to_change(call.part("id"))?;
    let parts: Vec<(JobId, ChunkRange)> = match call.query.get("chunks") {
        Some(chunks) => {
            let numbers =
                ArraySpec::parse(chunks).map_err(|error| Problem::field("chunks", error))?;
            let job = self::job(connection, call)?;
            job.array
                .positions(&numbers)
                .ranges()
                .map(|range| (job.job, range))
                .collect()
        }
        // Cancel the jobs of a graph in reverse order. Otherwise canceling a job could start one
        // that waits for it.
        None => connection
            .jobs_in(&job)?
            .iter()
            .rev()
            .map(|job| (job.job, ChunkRange::new(0, u32::MAX)))
            .collect(),
    };

    let canceled: u64 = connection
        .cancel_each(&parts)
        .map_err(Problem::of_change)?
        .iter()
        .sum();
    reply::json(json::CanceledJobJson {
        id: job.job.to_string(),
        number: job.number,
        canceled,
    })
}

pub fn explain(connection: &mut Connection, call: &Call) -> ApiResult {
    let job = job(connection, call)?;
    let reason = connection.wait_reason(&job)?;
    let failures = connection.failures(&job)?;
    reply::json(json::explanation(&job, reason.as_ref(), &failures))
}

pub fn hold(connection: &mut Connection, call: &Call) -> ApiResult {
    change(connection, call, JobStep::Hold)
}

pub fn release(connection: &mut Connection, call: &Call) -> ApiResult {
    change(connection, call, JobStep::Release)
}

fn change(connection: &mut Connection, call: &Call, step: JobStep) -> ApiResult {
    let record = connection.job_to_change(call.part("id"))?;
    for job in connection.jobs_in(&record)? {
        connection
            .change_job(job.job, step)
            .map_err(Problem::of_change)?;
    }
    reply::json(json::job(&connection.job_by_id(record.job)?))
}

pub fn resubmit(connection: &mut Connection, call: &Call) -> ApiResult {
    let job = job(connection, call)?;
    let chunks: Option<Vec<u32>> = match call.query.get("state") {
        None => None,
        Some(state) => {
            let chunks = connection.chunks(job.job)?;
            let selected = chunks
                .iter()
                .filter(|chunk| chunk.state.word() == state)
                .map(|chunk| chunk.chunk);
            Some(selected.collect())
        }
    };
    if let (Some([]), Some(state)) = (chunks.as_deref(), call.query.get("state")) {
        return Err(
            ClientError::NotFound(format!("job {} has no {state} chunks", job.number)).into(),
        );
    }

    let rerun = match (chunks.as_deref(), call.query.get("state")) {
        (None, _) => Rerun::All,
        (Some(chunks), Some(state)) if state == ChunkState::Finished.word() => Rerun::Only(chunks),
        (Some(chunks), _) => Rerun::Repair(chunks),
    };
    let mut again = connection.again(&job, rerun, false)?;
    again.jobs[0].job = connection.new_job_id(call.idempotency_key().as_deref())?;
    for resumed in &mut again.resumed {
        resumed.job = again.jobs[0].job;
    }

    submitted(
        &connection
            .submit_graph(&again)
            .map_err(Problem::of_change)?,
    )
}

fn submitted(submitted: &Submitted) -> ApiResult {
    let path = format!("/api/v1/jobs/{}", submitted.job);
    reply::created(
        &path,
        json::SubmittedJobJson {
            id: submitted.job.to_string(),
            number: submitted.number,
        },
    )
}

pub fn inputs(connection: &mut Connection, call: &Call) -> ApiResult {
    let job = job(connection, call)?;
    let Page {
        items: inputs,
        next,
    } = connection.ask(&ListJobInputs {
        job: job.job,
        page: call.paging()?,
    })?;
    let rows: Vec<_> = inputs
        .iter()
        .map(|StoredInput { file, input }| json::job_input(*file, input))
        .collect();
    call.page(rows, next.map(|next| next.to_string()))
}

/// Returns the position of the chunk that follows the one in the parameter `after`.
fn first_index(job: &JobRecord, call: &Call) -> Result<u32, Problem> {
    Ok(match call.query.get("after") {
        Some(_) => job
            .array
            .index(call.number("after")?)
            .map_or(0, |index| index.saturating_add(1)),
        None => 0,
    })
}

pub fn table(connection: &mut Connection, call: &Call) -> ApiResult {
    let job = job(connection, call)?;
    let offset = call.number("offset")? as usize;
    let count = match call.query.get("count") {
        Some(_) => call.number("count")? as usize,
        None => usize::MAX,
    };

    let is_descending = call.flag("descending")?;
    let has_details = call.flag("details")?;
    let is_study = call.flag("study")?;
    if is_study && has_details {
        return Err(Problem::field("details", "a study has no details"));
    }
    let latest = match call.query.get("latest").map(String::as_str) {
        None => None,
        Some("none") => Some(None),
        Some(numbers) => {
            let numbers = ArraySpec::parse(numbers);
            Some(Some(
                numbers.map_err(|error| Problem::field("latest", error))?,
            ))
        }
    };

    let sort = call.query.get("sort");
    let is_whole = sort.is_some() || is_study;
    let parts = if is_study {
        connection.study_rows(&job, Versions::Newest)?
    } else {
        let (first, limit) = if is_whole {
            (0, usize::MAX)
        } else {
            (offset, count)
        };
        let chunks = chunks_at(connection, &job, first, limit)?;
        vec![connection.plain_rows(job.clone(), chunks)?]
    };

    let mut table = connection.result_table(parts)?;
    connection.add_latest_lines(&mut table, |row| {
        let has_row = |numbers: &ArraySpec| numbers.index(row.number).is_some();
        latest
            .as_ref()
            .is_none_or(|numbers| numbers.as_ref().is_some_and(has_row))
    });
    if let Some(column) = sort {
        table.sort(column, is_descending)?;
    }
    if is_whole {
        table.rows.drain(..offset.min(table.rows.len()));
        table.rows.truncate(count);
    }

    let mut chunks = Vec::new();
    if has_details {
        chunks.extend(table.rows.iter().map(|row| row.chunk.clone()));
    }
    reply::json(json::ResultTableJson {
        columns: json::result_columns(&table),
        rows: table
            .rows
            .iter()
            .map(|row| json::result_row(&table, row))
            .collect(),
        chunks: rows(connection, &job, &chunks)?,
        unreadable: table.unreadable.iter().map(|chunk| chunk.number).collect(),
        omits_fields: table.omits_fields,
    })
}

/// Returns up to `count` chunks from index `first` on. The masters answer with pages of limited
/// size.
fn chunks_at(
    connection: &mut Connection,
    job: &JobRecord,
    first: usize,
    count: usize,
) -> Result<Vec<ChunkRecord>, Problem> {
    let end = (job.counts.total() as usize).min(first.saturating_add(count));
    let mut chunks = Vec::new();
    while first + chunks.len() < end {
        let next = first + chunks.len();
        let page = connection.chunks_from(job.job, next as u32, (end - next) as u32)?;
        if page.is_empty() {
            break;
        }
        chunks.extend(page);
    }
    Ok(chunks)
}

pub fn chunks(connection: &mut Connection, call: &Call) -> ApiResult {
    let job = job(connection, call)?;
    let limit = call.limit()?;
    let first = first_index(&job, call)?;
    let chunks = match call.query.get("state") {
        Some(state) => chunks_in_state(connection, &job, state, first, limit)?,
        None => connection.chunks_from(job.job, first, limit)?,
    };
    let last = chunks
        .last()
        .map(|chunk| chunk.chunk)
        .filter(|last| u64::from(*last) + 1 < job.counts.total());
    call.page(
        rows(connection, &job, &chunks)?,
        last.map(|last| job.array.number(last).to_string()),
    )
}

pub fn chunk(connection: &mut Connection, call: &Call) -> ApiResult {
    let job = job(connection, call)?;
    let chunks = connection.chunks_from(job.job, index_of(&job, call.part("n"))?, 1)?;
    reply::json(
        rows(connection, &job, &chunks)?
            .pop()
            .ok_or_else(|| unknown_chunk(&job, call.part("n")))?,
    )
}

/// Returns the position of the chunk with this number in its array.
fn index_of(job: &JobRecord, number: &str) -> Result<u32, Problem> {
    number
        .parse()
        .ok()
        .and_then(|number| job.array.index(number))
        .ok_or_else(|| unknown_chunk(job, number))
}

fn unknown_chunk(job: &JobRecord, number: &str) -> Problem {
    Problem::new(
        ErrorCode::ChunkUnknown,
        format!("job {} has no chunk {number}", job.number),
    )
}

/// Describes chunks. If storage is down, their outputs are null.
fn rows(
    connection: &mut Connection,
    job: &JobRecord,
    chunks: &[ChunkRecord],
) -> Result<Vec<json::ChunkJson>, Problem> {
    let row = |(chunk, outputs): (&ChunkRecord, Result<Vec<_>, client::ClientError>)| {
        let outputs =
            outputs.inspect_err(|error| tracing::warn!("cannot list output files: {error}"));
        json::chunk(&job.array, chunk, outputs.as_deref().ok())
    };
    Ok(chunks
        .iter()
        .zip(connection.outputs_of(chunks)?)
        .map(row)
        .collect())
}

/// Returns up to `limit` chunks in a state, starting at index `first`.
fn chunks_in_state(
    connection: &mut Connection,
    job: &JobRecord,
    state: &str,
    first: u32,
    limit: u32,
) -> Result<Vec<ChunkRecord>, Problem> {
    let unknown = || {
        Problem::new(
            ErrorCode::StateUnknown,
            format!("'{state}' is not a state of chunks"),
        )
    };
    let state = ChunkState::from_word(state).ok_or_else(unknown)?;

    // The masters do not list waiting chunks, so compute them by subtracting all other states.
    let mut wanted = ChunkSet::full(if state == ChunkState::Waiting {
        job.counts.total() as u32
    } else {
        0
    });
    for record in connection.chunk_states(job.job)? {
        match state {
            ChunkState::Waiting => wanted.subtract(&record.chunks),
            _ if record.state == state => wanted = record.chunks,
            _ => {}
        }
    }
    wanted.remove(ChunkRange::new(0, first));

    let mut chunks = Vec::new();
    while let Some(range) = wanted
        .take_first(limit - chunks.len() as u32)
        .filter(|range| range.count > 0)
    {
        chunks.extend(connection.chunks_from(job.job, range.first, range.count)?);
    }
    Ok(chunks)
}

pub fn states(connection: &mut Connection, call: &Call) -> ApiResult {
    let job = job(connection, call)?;
    if job.counts.total() > STATES_MAX {
        let message = format!(
            "job {} has more than {STATES_MAX} chunks: list them by pages",
            job.number
        );
        return Err(Problem::new(ErrorCode::TooLarge, message));
    }
    let mut states = vec![0; job.counts.total() as usize];
    for record in connection.chunk_states(job.job)? {
        for range in record
            .chunks
            .ranges_in(ChunkRange::new(0, states.len() as u32))
        {
            states[range.first as usize..range.end() as usize].fill(record.state as u8);
        }
    }
    Ok(reply::bytes("application/octet-stream", states))
}

/// Streams all output files of a job as a tar archive.
pub fn results(connection: &mut Connection, call: &Call, pool: &Pool) -> ApiResult {
    let job = job(connection, call)?;
    let name = format!("job-{}", job.number);
    let selector = match call.query.get("chunk") {
        Some(number) => format!(
            "{}.{}",
            job.number,
            job.array.number(index_of(&job, number)?)
        ),
        None => job.number.to_string(),
    };
    let selector: ResultSelector = selector
        .parse()
        .map_err(|_| Problem::field("chunk", "invalid chunk selection"))?;
    let body =
        pool.stream(move |connection, writer| write_results(connection, &job, &selector, writer))?;
    // Generated clients do not support tar's own content type.
    let mut response = reply::bytes("application/octet-stream", body);
    reply::set(
        &mut response,
        CONTENT_DISPOSITION,
        &format!("attachment; filename={name}.tar"),
    );
    Ok(response)
}

/// Writes the files of a job as a tar archive.
fn write_results(
    connection: &mut Connection,
    job: &JobRecord,
    selector: &ResultSelector,
    writer: &mut dyn Write,
) -> Result<(), Problem> {
    let mut pages = ResultPages::new(job, selector, PartialOutputChoice::Attempt(None))
        .expect("the selected chunk exists");
    pages.names = connection.directory_names(job)?;
    let failed = |error: io::Error| Problem::internal(error.to_string());

    let mut archive = tar::Builder::new(writer);
    while let Some(page) = pages.next(connection)? {
        let mut list = connection.result_list(&page);
        for result in page {
            let entry = &result.entry;
            let path = Path::new(OsStr::from_bytes(result.path.as_bytes()));
            let mut header = tar::Header::new_gnu();
            header.set_mode(entry.mode);
            header.set_mtime(entry.modified_ns / 1_000_000_000);
            header.set_size(entry.length);
            let added = match entry.kind {
                EntryKind::Directory => {
                    header.set_entry_type(tar::EntryType::Directory);
                    archive.append_data(&mut header, path, io::empty())
                }
                EntryKind::Symlink => {
                    header.set_entry_type(tar::EntryType::Symlink);
                    archive.append_link(
                        &mut header,
                        path,
                        Path::new(OsStr::from_bytes(&entry.target)),
                    )
                }
                EntryKind::File if entry.length <= SMALL_SIZE_MAX => {
                    let mut content = Vec::new();
                    connection.read_result(&mut list, &result, &mut content)?;
                    archive.append_data(&mut header, path, &content[..])
                }
                EntryKind::File => {
                    let mut content = content::temporary_file()
                        .map_err(|error| Problem::internal(error.to_string()))?;
                    connection.read_result(&mut list, &result, &mut content)?;
                    content.rewind().map_err(failed)?;
                    archive.append_data(&mut header, path, content)
                }
            };
            added.map_err(failed)?;
        }
    }

    match pages.damaged.first() {
        Some(damaged) => Err(Problem::internal(damaged.clone())),
        None => archive.finish().map_err(failed),
    }?;
    if selector.is_whole() {
        connection.mark_downloaded([job].into_iter())?;
    }
    Ok(())
}

/// Streams the output of a chunk from `offset`, or its last `tail` bytes. With `follow`, continues
/// until the chunk has ended.
///
/// If a worker is lost, the chunk runs again and normally writes the same output. If it writes
/// something else, or if a program overwrites its output, the response is aborted, and the client
/// has to discard it and start again.
pub fn logs(connection: &mut Connection, call: &Call, pool: &Pool) -> ApiResult {
    let stream = match call.query.get("stream").map(String::as_str) {
        None | Some("stdout") => OutputStream::Output,
        Some("stderr") => OutputStream::Error,
        Some(other) => {
            return Err(Problem::field(
                "stream",
                format!("'{other}' is neither stdout nor stderr"),
            ));
        }
    };
    let offset = call.number("offset")?;
    let follow = call.flag("follow")?;
    let tail = call
        .query
        .get("tail")
        .map(|_| call.number("tail"))
        .transpose()?;

    let job = job(connection, call)?;
    let index = index_of(&job, call.part("n"))?;

    if call.query.contains_key("attempt") {
        let attempt = call.number("attempt")?;
        let chunk = connection
            .chunks_from(job.job, index, 1)?
            .pop()
            .ok_or_else(|| unknown_chunk(&job, call.part("n")))?;

        // The last attempt may still be running, so it takes the default path below.
        if attempt != u64::from(chunk.attempt) {
            let whole = stored_log(connection, job.job, &chunk, attempt, stream)?;
            let address = whole.and_then(|address| {
                let (_, length) = address.piece?;
                address.skip(tail.map_or(offset, |tail| length.saturating_sub(tail).max(offset)))
            });
            let body = pool.stream(move |connection, writer| {
                address.map_or(Ok(0), |address| connection.read_to(address, writer))?;
                Ok(())
            })?;
            return Ok(reply::bytes(LOG_TYPE, body));
        }
    }

    let body = pool.stream(move |connection, writer| {
        let mut cursor = OutputCursor::new(job.job, index, stream, offset);
        if let Some(tail) = tail {
            cursor = cursor.tail(tail);
        }
        // Only this read can skip to the tail.
        if !follow || tail.is_some() {
            let outcome = connection.read_output(&mut cursor, writer)?;
            if !follow || matches!(outcome, ReadOutcome::Changed { .. }) {
                return check_outcome(outcome);
            }
        }

        let streams = Streams::new(connection.cluster());
        let output = FollowedOutput {
            cursor: &mut cursor,
            to: writer,
        };
        let (outcome, _) = connection.follow_output(&streams, &mut [output])?;
        check_outcome(outcome)
    })?;
    Ok(reply::bytes(LOG_TYPE, body))
}

/// Returns the address of a stream of an earlier attempt.
fn stored_log(
    connection: &mut Connection,
    job: JobId,
    chunk: &ChunkRecord,
    attempt: u64,
    stream: OutputStream,
) -> Result<Option<FileAddress>, Problem> {
    let run = connection.attempt_of(job, chunk, Some(u32::try_from(attempt).unwrap_or(0)))?;
    let Some(bundle) = run.and_then(|run| run.result?.bundle) else {
        let why = format!("attempt {attempt} left no output");
        return Err(Problem::new(ErrorCode::NotFound, why));
    };
    Ok(bundle.stream(stream))
}

/// Fails if the response with a log has to be aborted.
fn check_outcome(outcome: ReadOutcome) -> Result<(), Problem> {
    match outcome {
        ReadOutcome::Changed { rerun } => {
            let why = rerun.map_or("the program has overwritten its output".into(), |attempt| {
                format!("attempt {attempt} wrote different output than the previous attempt")
            });
            Err(Problem::new(ErrorCode::OutputChanged, why))
        }
        ReadOutcome::NoAnswer => Err(Problem::busy("the chunk's worker is not responding")),
        ReadOutcome::Partial | ReadOutcome::UpToDate | ReadOutcome::Ended(_) => Ok(()),
    }
}
