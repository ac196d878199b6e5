//! Selects the results of a job, and reports those that are missing.

use clap::Args;
use clap::builder::{OsStringValueParser, TypedValueParser};
use client::escape::printable;
use client::jobs::selection::not_finished;
use client::report::Failure;
use client::{
    ChunkSelector, ClientError, Connection, PartialOutputChoice, ResultPages, ResultSelector,
    result_pages,
};
use terminal::context::CommandResult;
use terminal::output::{Output, eprint};
use wire::record::JobRecord;
use wire::{ErrorCode, JobState};

/// Maximum number of failures that are reported individually.
const FAILURES_MAX: usize = 20;

#[derive(Args)]
pub struct Selection {
    /// Results, e.g. 36, 36.1, 36.1-3, 36.1/log.txt or '36/*.bam'
    #[arg(value_parser = results_parser())]
    pub results: ResultSelector,
    /// Use the files of this attempt of a chunk [default: the chunk's result, or else its last
    /// attempt]
    #[arg(long, value_name = "N", hide_short_help = true)]
    pub attempt: Option<u32>,
}

pub fn results_parser() -> impl TypedValueParser<Value = ResultSelector> {
    OsStringValueParser::new().try_map(|word| ResultSelector::from_word(&word))
}

impl Selection {
    /// The selected job. A graph can be selected only as a whole.
    pub fn find(&self, connection: &mut Connection) -> Result<JobRecord, ClientError> {
        let job = &self.results.chunks.job;
        if self.is_whole() {
            connection.job_or_graph(job)
        } else {
            connection.job(job)
        }
    }

    /// The selected results of a job, in the directories that its rows name.
    pub fn pages<'a>(
        &'a self,
        connection: &mut Connection,
        job: &'a JobRecord,
    ) -> Result<ResultPages<'a>, Failure> {
        let mut pages = result_pages(
            job,
            &self.results,
            PartialOutputChoice::Attempt(self.attempt),
        )?;
        pages.names = connection.directory_names(job)?;
        Ok(pages)
    }

    pub fn is_whole(&self) -> bool {
        let ChunkSelector { chunks, state, .. } = &self.results.chunks;
        chunks.is_none()
            && state.is_none()
            && self.attempt.is_none()
            && self.results.pattern.is_none()
    }
}

pub fn report_empty_graph(output: &Output, graph: &JobRecord) -> CommandResult {
    output.note(&format!(
        "zg: graph {0} has no files. See: zg job info {0}",
        graph.number
    ));
    Ok(u8::from(graph.state != JobState::Finished))
}

/// Reports missing files and chunks. Fails if a file was asked for and none was found.
pub fn report(
    output: &Output,
    job: &JobRecord,
    pages: &ResultPages<'_>,
    count: usize,
    has_pattern: bool,
) -> CommandResult {
    report_failures(&pages.damaged);
    if count > 0 || !pages.damaged.is_empty() {
        note_unfinished(output, job, pages);
        return Ok(u8::from(!pages.damaged.is_empty()));
    }
    if has_pattern {
        let message = format!("job {} has no such result", job.number);
        return Err(Failure::new(ErrorCode::NotFound, message).hint(see_results(job, pages)));
    }
    let number = job.number;
    output.note(&match pages.unfinished > 0 {
        true if pages.is_single() => {
            format!("zg: this chunk has not finished, and has no files. See: zg explain {number}")
        }
        true => format!("zg: job {number} has no files. {}", see_results(job, pages)),
        false => format!("zg: job {number} has no files"),
    });
    Ok(u8::from(pages.unfinished > 0 && pages.is_single()))
}

/// A hint with the command that lists the available files.
fn see_results(job: &JobRecord, pages: &ResultPages<'_>) -> String {
    if pages.unfinished > 0 && !pages.is_single() {
        format!(
            "To list the files of an unfinished chunk: zg job ls {}.CHUNK",
            job.number
        )
    } else {
        format!("See: zg job ls {}", job.number)
    }
}

pub fn note_unfinished(output: &Output, job: &JobRecord, pages: &ResultPages<'_>) {
    if pages.unfinished == 0 {
        return;
    }
    output.note(&if pages.is_single() {
        "zg: the chunk has not finished. These files are from an incomplete attempt".into()
    } else {
        let chunks = not_finished(job, pages.unfinished);
        format!(
            "zg: skipped {chunks}. To list the files of such a chunk: zg job ls {}.CHUNK",
            job.number
        )
    });
}

pub fn report_failures(failures: &[String]) {
    for failure in failures.iter().take(FAILURES_MAX) {
        eprint(&format!("zg: {}\n", printable(failure.as_bytes())));
    }
    if failures.len() > FAILURES_MAX {
        eprint(&format!(
            "zg: {} more files failed\n",
            failures.len() - FAILURES_MAX
        ));
    }
}
