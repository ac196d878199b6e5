//! Shows what a job is doing, for `zg run`, `zg job wait` and `zg top`: a bar while it runs, its
//! first failure at once, and a summary at its end. The bar and the summary appear only on a
//! terminal, because a script may read the streams.

use std::io;
use std::path::Path;

use client::escape::{printable, quoted};
use client::quantity::{age_text, size_text};
use client::report::Notes;
use client::{Connection, LoadedTable, reason};
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressFinish, ProgressStyle};
use terminal::output::{Output, columns_of};
use wire::record::{ChunkCounts, ChunkRecord, JobRecord};
use wire::{Cause, ChunkState, Instant, OutputStream};

/// Number of the last lines of a failed chunk that are shown.
const FAILURE_LINES_MAX: usize = 12;
/// The columns that the bar itself gets at least.
const BAR_WIDTH_MIN: usize = 8;

/// True if bars and summaries are shown.
pub fn is_shown(output: &Output) -> bool {
    Notes::is_watched(output)
}

/// The bar of one job. It disappears when it is dropped.
pub struct JobBar {
    pub bar: ProgressBar,
    /// The time of the first update, and the chunks that had ended by then.
    first: Option<(Instant, u64)>,
}

impl JobBar {
    pub fn new(target: ProgressDrawTarget) -> Self {
        let style = ProgressStyle::with_template("{prefix} {wide_bar} {msg}")
            .expect("the template is valid");
        let bar =
            ProgressBar::with_draw_target(None, target).with_style(style.progress_chars("#-"));
        Self {
            bar: bar.with_finish(ProgressFinish::AndClear),
            first: None,
        }
    }

    /// A bar on standard error, if it is shown.
    pub fn on_terminal(output: &Output) -> Option<Self> {
        is_shown(output).then(|| Self::new(ProgressDrawTarget::stderr()))
    }

    pub fn update(&mut self, job: &JobRecord, now: Instant) {
        let (since, before) = *self.first.get_or_insert((now, job.counts.ended()));
        let rate = job.counts.ended().saturating_sub(before) as f64
            / now.since(since).as_secs_f64().max(0.001);
        let prefix = format!("job {}", job.number);
        let width = columns_of(io::stderr())
            .or(columns_of(io::stdout()))
            .unwrap_or(80);
        let message = status_text(
            &job.counts,
            rate,
            width.saturating_sub(prefix.len() + 2 + BAR_WIDTH_MIN),
        );
        self.bar.set_length(job.counts.total());
        self.bar.set_position(job.counts.ended());
        self.bar.set_prefix(prefix);
        self.bar.set_message(message);
        self.bar.force_draw();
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

/// A chunk for people: its number, and its row if it has one.
pub fn chunk_name(table: &LoadedTable, number: u64) -> String {
    table.name(number).map_or(number.to_string(), |name| {
        format!("{number} ({})", printable(&name))
    })
}

/// What the cause `worker_ended` means.
pub const WORKER_ENDED: &str = "it was interrupted three times because its worker's lifetime ended; set --time-limit, so that it starts only on a worker with enough time left";

/// How a chunk has failed, as the end of a sentence.
pub fn failure_text(chunk: &ChunkRecord) -> String {
    match chunk.result.map(|result| (result.cause, result.exit_code)) {
        Some((Cause::Exit, Some(code))) => format!("failed with exit code {code}"),
        Some((Cause::WorkerEnded, _)) => format!("failed: {WORKER_ENDED}"),
        Some((Cause::Policy, _)) => "failed: an output is missing, or could not be kept".to_owned(),
        _ => format!("failed: {}", reason::cause_text(chunk)),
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

/// What the chunks of a job have used and left.
#[derive(Default)]
pub struct JobSummary {
    /// The run time in microseconds and the index of the longest chunk.
    longest: Option<(u64, u32)>,
    memory_kib_max: u64,
    has_files: bool,
    first_failed: Option<u32>,
}

impl JobSummary {
    pub fn add(&mut self, chunk: &ChunkRecord) {
        if chunk.state == ChunkState::Failed {
            self.first_failed.get_or_insert(chunk.chunk);
        }
        let Some(result) = chunk.result else { return };
        self.longest = self.longest.max(Some((result.duration_us, chunk.chunk)));
        self.memory_kib_max = self.memory_kib_max.max(result.max_rss_kib);
        self.has_files |= chunk.state == ChunkState::Finished
            && result.bundle.is_some_and(|bundle| bundle.has_outputs());
    }

    /// Prints the summary of a job that has ended. `fetched` is the directory to which its results
    /// are copied.
    pub fn print(
        &self,
        output: &Output,
        job: &JobRecord,
        table: &LoadedTable,
        fetched: Option<&Path>,
    ) {
        let number = job.number;
        let counts = &job.counts;
        let time = age_text(
            job.finished_at
                .unwrap_or_default()
                .0
                .saturating_sub(job.submitted_at.0)
                / 1_000,
        );
        let chunks = if counts.total() > 1 {
            format!(
                ": {} of {} chunks finished",
                counts.finished,
                counts.total()
            )
        } else {
            String::new()
        };
        output.note(&format!("job {number} {} after {time}{chunks}", job.state));

        if let Some((duration_us, chunk)) = self.longest.filter(|_| counts.total() > 1) {
            let name = chunk_name(table, job.array.number(chunk));
            output.note(&format!(
                "  longest: chunk {name}, {:.1} s",
                duration_us as f64 / 1e6
            ));
        }
        if self.memory_kib_max > 0 {
            output.note(&format!(
                "  peak memory: {}",
                size_text(self.memory_kib_max.saturating_mul(1024))
            ));
        }
        match fetched {
            _ if !self.has_files => {}
            Some(directory) => output.note(&format!("  results: in {}", quoted(directory))),
            None => output.note("  results: on the cluster"),
        }

        let next = match self.first_failed {
            Some(chunk) => format!("zg job logs {number}.{}", job.array.number(chunk)),
            None if self.has_files && fetched.is_none() => format!("zg job get {number}"),
            None if counts.total() > 1 => format!("zg job table {number}"),
            None => format!("zg job logs {number}"),
        };
        output.note(&format!("  next: {next}"));
        if (1..counts.total()).contains(&counts.finished) {
            output.note("  then: the same command with --resume");
        }
    }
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
