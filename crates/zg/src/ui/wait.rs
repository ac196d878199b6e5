//! Waiting for jobs, for `zg job wait`, `zg job logs`, `zg submit` and `zg run`.

use std::path::Path;

use client::escape::printable;
use client::explain::waiting::ABOUT_TO_START;
use client::jobs::selection::find_chunk;
use client::report::{Failure, Notes};
use client::{ClientError, Connection, OutputCursor, Patience, Submitted, json};
use submit::url::transfer_reason;
use submit::workspace::computer_id;
use terminal::context::CommandResult;
use terminal::job::survive_outages;
use terminal::output::{Output, eprint};
use wire::record::JobRecord;
use wire::{ChunkState, Duration, ErrorCode, Instant, JobId, OutputStream};

use super::progress::{self, JobBar, JobSummary, SUMMARIZED_MAX};

/// If a job waits longer than this, the reason is printed.
pub const UNEXPLAINED_MAX: Duration = Duration::from_secs(2);

/// Reports once that a budget has stopped a job, which then waits for its owner.
#[derive(Default)]
pub struct HoldNotice {
    is_shown: bool,
}

impl HoldNotice {
    pub fn update(&mut self, connection: &mut Connection, output: &Output, job: &JobRecord) {
        let is_held = job.is_held_by_budget && job.counts.running == 0;
        // Ignore errors: the wait itself reports persistent ones.
        self.is_shown = is_held && (self.is_shown || explain(connection, output, job.job).is_ok());
    }
}

/// Waits until a job has ended, and shows its progress and its first failure meanwhile.
fn wait_job(
    connection: &mut Connection,
    output: &Output,
    job: &JobRecord,
    deadline: Option<Instant>,
) -> Result<JobRecord, Failure> {
    let mut bar = (progress::is_shown(output) && !job.state.is_terminal()).then(JobBar::default);
    let mut may_show_failure = output.shows_progress();
    // A job that is already held is explained like any other that waits.
    let mut hold = HoldNotice {
        is_shown: job.is_held_by_budget && job.counts.running == 0,
    };
    let mut show = |connection: &mut Connection, record: &JobRecord| {
        hold.update(connection, output, record);
        if record.counts.failed > 0 && std::mem::take(&mut may_show_failure) {
            // Ignore errors: the wait continues, and reports persistent ones.
            let _ = show_first_failure(connection, output, record);
        }
        if let Some(bar) = &mut bar {
            bar.show(connection, record);
        }
    };

    let soon = connection.clock().now() + UNEXPLAINED_MAX;
    if output.shows_progress() && deadline.is_none_or(|deadline| soon <= deadline) {
        match connection.wait_job(job.job, Some(soon), &mut show) {
            Ok(ended) => return Ok(ended),
            Err(ClientError::TimedOut { .. }) => explain(connection, output, job.job)?,
            // The wait below handles errors.
            Err(_) => {}
        }
    }
    connection
        .wait_job(job.job, deadline, show)
        .map_err(|error| match error {
            ClientError::TimedOut { .. } => {
                Failure::from(error).hint(format!("See: zg job info {}", job.number))
            }
            _ => error.into(),
        })
}

fn show_first_failure(
    connection: &mut Connection,
    output: &Output,
    job: &JobRecord,
) -> Result<(), ClientError> {
    if let Some(chunk) = find_chunk(connection, job, |chunk| {
        (chunk.state == ChunkState::Failed).then_some(chunk)
    })? {
        let name = progress::chunk_name(
            &connection.table_of(job).unwrap_or_default(),
            job.array.number(chunk.chunk),
        );
        progress::show_failure(
            connection,
            output,
            &format!("{}.{name}", job.number),
            &chunk,
        );
    }
    Ok(())
}

/// Prints the summary of a job that has ended, on a terminal. `fetched` is the directory that has
/// its results.
pub fn summarize(
    connection: &mut Connection,
    output: &Output,
    job: &JobRecord,
    fetched: Option<&Path>,
) {
    if !progress::is_shown(output) || job.num_jobs.is_some() {
        return;
    }
    let mut summary = JobSummary::default();
    let add = |chunk| {
        summary.add(&chunk);
        None::<()>
    };
    if job.counts.total() > SUMMARIZED_MAX || find_chunk(connection, job, add).is_ok() {
        summary.print(connection, output, job, fetched);
    }
}

/// Waits until a job, or all jobs of a graph, have ended. Returns its record.
pub fn wait_all(
    connection: &mut Connection,
    output: &Output,
    record: &JobRecord,
    deadline: Option<Instant>,
) -> Result<JobRecord, Failure> {
    survive_outages(connection, output, record.number);
    if let Some(deadline) = deadline {
        connection.patience = Patience::Until(deadline);
    }

    let mut ended = record.clone();
    for part in connection.jobs_in(record)? {
        submit::resume::record_output(part.job);
        ended = wait_job(connection, output, &part, deadline)?;
    }
    if record.num_jobs.is_some() {
        ended = connection.job_or_graph(&record.job.to_string())?;
    }
    Ok(ended)
}

/// Prints why a job is waiting, unless one of its chunks is running.
pub fn explain(
    connection: &mut Connection,
    output: &Output,
    job: JobId,
) -> Result<(), ClientError> {
    if !output.shows_progress() {
        return Ok(());
    }
    let record = connection.job_by_id(job)?;
    if record.counts.running == 0
        && let Some(reason) = connection.wait_reason(&record)?
        && reason.text != ABOUT_TO_START
        && !waits_for_this_computer(connection, &record)?
    {
        eprint(&format!(
            "job {} is waiting: {}\n",
            record.number,
            printable(reason.text.as_bytes())
        ));
    }
    Ok(())
}

/// Returns true if the job is waiting for uploads from this computer. Either the uploads are in
/// progress, or the user has been prompted for consent.
fn waits_for_this_computer(
    connection: &mut Connection,
    job: &JobRecord,
) -> Result<bool, ClientError> {
    if job.open_file_requests == 0 || job.owner != connection.own_account()? {
        return Ok(false);
    }
    let workspace = connection.definition(job)?.spec.project.workspace;
    Ok(workspace.is_some_and(|it| it.origin.computer == computer_id(connection.cluster())))
}

/// Reports the jobs that did not finish, and returns the exit code.
pub fn report_ended(output: &Output, ended: &[JobRecord], ignore_failures: bool) -> CommandResult {
    let failed: Vec<&JobRecord> = ended
        .iter()
        .filter(|record| json::job_exit(record) != Some(0))
        .collect();
    let Some(first) = failed.first() else {
        return Ok(0);
    };
    if output.is_json() && !ignore_failures {
        let message = failed
            .iter()
            .map(|record| summary(record))
            .collect::<Vec<_>>()
            .join("; ");
        return Err(
            Failure::new(ErrorCode::ChunksFailed, message).hint(format!("See: {}", details(first)))
        );
    }
    // On a terminal, the summary of a job has already reported its failures.
    let is_summarized =
        |record: &JobRecord| progress::is_shown(output) && record.num_jobs.is_none();
    for record in failed.into_iter().filter(|record| !is_summarized(record)) {
        output.note(&format!("{}. See: {}", summary(record), details(record)));
    }
    Ok(u8::from(!ignore_failures))
}

/// Returns the command that lists the chunks of a job, or the jobs of a graph.
fn details(record: &JobRecord) -> String {
    format!(
        "zg {} {}",
        if record.num_jobs.is_some() {
            "job info"
        } else {
            "chunk list"
        },
        record.number
    )
}

fn summary(record: &JobRecord) -> String {
    let word = if record.num_jobs.is_some() {
        "graph"
    } else {
        "job"
    };
    let counts = &record.counts;
    let parts = [
        (counts.failed, "failed"),
        (counts.canceled, "canceled"),
        (counts.aborted, "aborted"),
    ];
    let parts = parts
        .iter()
        .filter(|(count, _)| *count > 0)
        .map(|(count, word)| format!("{count} {word}"));
    let parts = parts.collect::<Vec<_>>().join(", ");
    format!(
        "{word} {} {}; chunks: {} total, {parts}",
        record.number,
        record.state,
        counts.total()
    )
}

/// Rewinds `cursor` and prints a note, because the chunk's output no longer matches the printed
/// text. `rerun` is the new attempt, if the chunk was restarted.
pub fn restart_output(cursor: &mut OutputCursor, chunk: u64, rerun: Option<u32>) {
    let stream = match cursor.stream {
        OutputStream::Output => "standard output",
        OutputStream::Error => "standard error",
    };
    eprint(&match rerun {
        Some(attempt) => format!(
            "zg: chunk {chunk} was restarted and its {stream} differs; printing attempt {attempt} from the beginning\n"
        ),
        None => {
            format!(
                "zg: the {stream} of chunk {chunk} has changed; printing it from the beginning\n"
            )
        }
    });
    cursor.restart();
}

/// Waits for transfers, and fails with the reason if one of their chunks fails. A chunk of a put is
/// aborted if it has no result to write; the job that should have produced the result reports that.
pub fn wait_for_transfers(
    connection: &mut Connection,
    output: &Output,
    transfers: &[Submitted],
) -> Result<bool, Failure> {
    let mut are_complete = true;
    for transfer in transfers {
        let record = connection.job_by_id(transfer.job)?;
        let ended = wait_all(connection, output, &record, None)?;
        if ended.counts.failed + ended.counts.canceled > 0 {
            return Err(failure_of(connection, &ended)?);
        }

        are_complete &= ended.counts.aborted == 0;
        print_warnings(connection, output, &ended)?;
    }
    Ok(are_complete)
}

/// Prints the warnings of a transfer's first chunk. Only a transfer that writes a manifest has any.
fn print_warnings(
    connection: &mut Connection,
    output: &Output,
    job: &JobRecord,
) -> Result<(), Failure> {
    let chunk = connection.chunks_from(job.job, 0, 1)?.pop();
    let Some(stderr) = chunk.and_then(|it| it.result?.bundle?.stderr()) else {
        return Ok(());
    };

    for line in connection.read_bytes(stderr)?.split(|byte| *byte == b'\n') {
        if line.starts_with(b"warning: ") {
            output.warn(&printable(line));
        }
    }
    Ok(())
}

fn failure_of(connection: &mut Connection, job: &JobRecord) -> Result<Failure, Failure> {
    let why = match connection.failures(job)?.groups.first() {
        Some(group) if !group.example.1.is_empty() => {
            transfer_reason(&printable(group.example.1.as_bytes()))
        }
        Some(group) => group.cause.clone(),
        None => "it was canceled".into(),
    };
    let name = printable(&job.name);
    let number = job.number;
    let hint = format!(
        "See: zg job explain {number}. To try again: {}",
        client::resubmit_command(job)
    );
    Ok(Failure::new(ErrorCode::ChunksFailed, format!("{name} has failed: {why}")).hint(hint))
}

/// Prints a note if chunks were reused, so that the user knows that their programs did not run.
pub fn note_reuse(
    connection: &mut Connection,
    output: &Output,
    record: &JobRecord,
) -> Result<(), ClientError> {
    if record.reused.is_none_or(|count| count == 0) {
        return Ok(());
    }

    for job in connection.jobs_in(record)? {
        let Some(reused) = job.reused.filter(|count| *count > 0) else {
            continue;
        };
        let total = job.counts.total();
        let mut line = format!("{reused} of {total} chunks reused earlier results");
        if record.num_jobs.is_some() {
            line = format!("job {}: {line}", client::report::title_of(&job));
        }
        if reused < total {
            line += &format!(". See: zg job explain {}", job.number);
        }
        output.note(&format!("zg: {line}"));
    }
    Ok(())
}
