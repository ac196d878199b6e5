//! Shows what a job is doing, for `zg run`, `zg job wait` and `zg top`: a bar while it runs, its
//! first failure at once, and a summary at its end. The bar and the summary appear only on a
//! terminal, because a script may read the streams.

use std::io;
use std::path::Path;

use client::escape::{printable, quoted};
use client::quantity::{age_text, size_text};
use client::report::Notes;
use client::{Connection, LoadedTable};
use rustix::fs::{FileType, fstat};
use terminal::output::Output;
use terminal::status_line;
use wire::record::{ChunkCounts, ChunkRecord, JobRecord};
use wire::{Cause, ChunkState, Instant, JobState, OutputStream};

use super::running_lines::RunningLines;

/// Maximum number of a failed chunk's last lines that are shown.
const FAILURE_LINES_MAX: usize = 12;
/// Minimum width of the bar itself, in columns.
const BAR_WIDTH_MIN: usize = 8;
/// Maximum width of the bar itself, in columns.
const BAR_WIDTH_MAX: usize = 30;
/// Maximum number of failure groups in a summary.
const GROUPS_MAX: usize = 3;
/// Maximum number of chunks of a job whose records are read for its summary.
pub const SUMMARIZED_MAX: u64 = 2_000_000;

/// True if bars and summaries are shown.
pub fn is_shown(output: &Output) -> bool {
    Notes::is_watched(output)
}

/// Like `is_shown`, for a command that prints the output of programs. If that output goes into a
/// pipe, its reader prints at unknown moments, and would run into a bar or a summary.
pub fn is_shown_with_output(output: &Output) -> bool {
    let status = fstat(io::stdout());
    is_shown(output) && !status.is_ok_and(|it| FileType::from_raw_mode(it.st_mode).is_fifo())
}

/// The progress bar of one job.
#[derive(Default)]
pub struct JobBar {
    /// The time of the first update, and the chunks that had ended by then.
    first: Option<(Instant, u64)>,
    /// The text of the last update.
    line: String,
    below: RunningLines,
}

impl JobBar {
    /// Updates the bar, and shows it in the status line, above the lines of the running chunks.
    pub fn show(&mut self, connection: &mut Connection, job: &JobRecord) {
        self.update(job, connection.clock().now(), status_line::width());
        self.below.update(connection, job);
        self.redraw();
    }

    /// Shows the bar again, after other output has erased it.
    pub fn redraw(&self) {
        status_line::show(&format!("{}{}", self.line, self.below.text));
    }

    /// Returns the bar as a line of at most `width` characters.
    pub fn update(&mut self, job: &JobRecord, now: Instant, width: usize) -> &str {
        let ended = job.counts.ended();
        let (since, before) = *self.first.get_or_insert((now, ended));
        let rate = ended.saturating_sub(before) as f64 / now.since(since).as_secs_f64().max(0.001);

        let prefix = format!("job {}", job.number);
        let rest = width.saturating_sub(prefix.len() + 2);
        let bar_width = (rest / 3).clamp(BAR_WIDTH_MIN, BAR_WIDTH_MAX);
        let counts = status_text(&job.counts, rate, rest.saturating_sub(bar_width));

        let filled = "#".repeat((ended * bar_width as u64 / job.counts.total().max(1)) as usize);
        self.line = format!("{prefix} {filled:-<bar_width$} {counts}");
        &self.line
    }
}

/// The counts, the rate in chunks per second and the time left, as far as they fit into `width`.
fn status_text(counts: &ChunkCounts, rate: f64, width: usize) -> String {
    let ended = counts.ended();
    let total = counts.total();
    let rate_text = if rate >= 0.1 {
        format!("{rate:.1}/s")
    } else {
        format!("{:.1}/min", rate * 60.0)
    };

    let by_importance = [
        Some(format!("{ended}/{total}")),
        (counts.failed > 0).then(|| format!("{} failed", counts.failed)),
        (rate > 0.0).then(|| {
            format!(
                "{} left",
                age_text(((total - ended) as f64 / rate * 1e3) as u64)
            )
        }),
        (rate > 0.0).then_some(rate_text),
        Some(format!("{} running", counts.running)),
    ];

    let mut text = String::new();
    for part in by_importance.into_iter().flatten() {
        let longer = if text.is_empty() {
            part
        } else {
            format!("{text}, {part}")
        };
        if longer.len() <= width {
            text = longer;
        }
    }
    text
}

/// Names a chunk for display: its number, and its row if it has one. The first column stands for
/// a whole sheet.
pub fn chunk_name(table: &LoadedTable, number: u64) -> String {
    let mut row = table.row(number).unwrap_or_default();
    let factors = &table.table.factors;
    row.0
        .retain(|(column, _)| factors.iter().any(|factor| factor.columns[0] == *column));
    if row.0.is_empty() {
        return number.to_string();
    }
    format!("{number} ({})", printable(&row.name()))
}

/// The explanation of the cause `worker_ended`.
pub const WORKER_ENDED: &str = "it was interrupted three times because its worker's lifetime ended; set --time-limit, so that it starts only on a worker with enough time left";

/// Describes how a chunk failed, as the end of a sentence.
pub fn failure_text(chunk: &ChunkRecord) -> String {
    match chunk.result.map(|result| (result.cause, result.exit_code)) {
        Some((Cause::Exit, Some(code))) => format!("failed with exit code {code}"),
        Some((Cause::Oom, _)) => "ran out of memory (see --mem)".to_owned(),
        Some((Cause::Timeout, _)) => "reached its time limit (see --time-limit)".to_owned(),
        Some((Cause::WorkerEnded, _)) => format!("failed: {WORKER_ENDED}"),
        Some((Cause::Policy, _)) => "failed: an output is missing, or could not be kept".to_owned(),
        _ => format!("failed: {}", client::explain::failures::cause_text(chunk)),
    }
}

/// Prints a failed chunk's last lines.
pub fn show_failure(connection: &mut Connection, output: &Output, name: &str, chunk: &ChunkRecord) {
    let mut lines = connection.last_lines(chunk, OutputStream::Error, FAILURE_LINES_MAX);
    if lines.is_empty() {
        lines = connection.last_lines(chunk, OutputStream::Output, FAILURE_LINES_MAX);
    }
    let introduction = if lines.is_empty() {
        ""
    } else {
        "; its last lines:"
    };
    output.note(&format!(
        "zg: chunk {name} {}{introduction}",
        failure_text(chunk)
    ));
    for line in lines {
        output.note(&format!("  {}", line.replace('\t', "    ")));
    }
}

/// The facts about a job's chunks that its summary needs.
#[derive(Default)]
pub struct JobSummary {
    memory_kib_max: u64,
    has_files: bool,
}

impl JobSummary {
    pub fn add(&mut self, chunk: &ChunkRecord) {
        let Some(result) = chunk.result else { return };
        self.memory_kib_max = self.memory_kib_max.max(result.max_rss_kib);
        self.has_files |= chunk.state == ChunkState::Finished
            && result.bundle.is_some_and(|bundle| bundle.has_outputs());
    }

    /// Prints the summary of a job that has ended: one line, and the failures of an array.
    /// `fetched` is the directory or URL to which its results were copied.
    pub fn print(
        &self,
        connection: &mut Connection,
        output: &Output,
        job: &JobRecord,
        fetched: Option<&Path>,
    ) {
        output.note(&self.line(job, fetched));
        if job.state == JobState::Finished || job.counts.total() == 1 {
            return;
        }

        // The job has ended in any case, so an error only costs these details.
        if job.counts.total() <= SUMMARIZED_MAX
            && let Ok(failures) = connection.failures(job)
        {
            for group in failures.groups.iter().take(GROUPS_MAX) {
                output.note(&format!("  {}", group.summary(failures.sample.is_some())));
            }
        }

        let mut next = format!("  See: zg explain {}", job.number);
        if is_worth_resuming(job) {
            next += ". To run only the unfinished chunks, submit again with --resume";
        }
        output.note(&next);
    }

    fn line(&self, job: &JobRecord, fetched: Option<&Path>) -> String {
        let number = job.number;
        let total = job.counts.total();
        let end = job.finished_at.unwrap_or_default();
        let time = match end.0.saturating_sub(job.submitted_at.0) / 1_000 {
            ms @ ..10_000 => format!("{:.1} s", ms as f64 / 1e3),
            ms => age_text(ms),
        };

        let mut facts = Vec::new();
        match job.counts.finished {
            _ if total == 1 => {}
            finished if finished == total => facts.push(format!("{total} chunks")),
            finished => facts.push(format!("{finished} of {total} chunks finished")),
        }
        if self.memory_kib_max > 0 {
            let memory = size_text(self.memory_kib_max.saturating_mul(1024));
            facts.push(format!("peak memory {memory}"));
        }

        let mut line = format!("zg: job {number} {} after {time}", job.state);
        if !facts.is_empty() {
            line += &format!(" ({})", facts.join(", "));
        }
        match fetched {
            Some(target) if self.has_files => line + "; results are in " + &quoted(target),
            _ if job.state != JobState::Finished => line,
            None if self.has_files => format!("{line}. For its files: zg get {number}"),
            _ if total > 1 => format!("{line}. See: zg table {number}"),
            _ => line,
        }
    }
}

/// True if `--resume` accepts this job, and would keep some of its chunks.
fn is_worth_resuming(job: &JobRecord) -> bool {
    job.redundant_runs.is_empty() && job.counts.finished > 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_narrow_terminal_shows_the_most_important_figures() {
        let counts = ChunkCounts {
            waiting: 290,
            running: 10,
            finished: 98,
            failed: 2,
            ..ChunkCounts::default()
        };
        assert_eq!(
            status_text(&counts, 10.0, 180),
            "100/400, 2 failed, 30 s left, 10.0/s, 10 running"
        );
        assert_eq!(status_text(&counts, 10.0, 24), "100/400, 2 failed");
        assert_eq!(
            status_text(&counts, 0.0, 180),
            "100/400, 2 failed, 10 running"
        );
    }
}
