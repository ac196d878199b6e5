//! `zg job ls`.

use std::io::{self, Write};

use clap::Args;
use client::escape::printable;
use client::jobs::selection::parts_of;
use client::results::missing::{report, report_empty_graph};
use client::results::{Selection, results_parser};
use client::{Connection, ReadError, ResultEntry, ResultSelector, json};
use terminal::context::{CommandResult, Context};
use terminal::output::Output;
use wire::record::JobRecord;
use wire::{EntryKind, WallTime};

use super::list::ListCommand;

/// List the result files of a job; without a job, list jobs
#[derive(Args)]
pub struct LsCommand {
    /// Results, e.g. 36, 36.1, 36.1-3, 36.1/log.txt or '36/*.bam'
    #[arg(value_parser = results_parser(), conflicts_with = "ListCommand")]
    results: Option<ResultSelector>,
    /// Use the files of this attempt [default: the chunk's result, or its last attempt if it has no
    /// result]
    #[arg(long, value_name = "N", requires = "results")]
    attempt: Option<u32>,
    #[command(flatten)]
    jobs: ListCommand,
}

impl LsCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let Some(mut results) = self.results else {
            return self.jobs.execute(context);
        };

        let connection = &mut context.connect()?;
        connection.settle_results(&mut results)?;
        let selection = Selection {
            results,
            attempt: self.attempt,
        };
        list_results(connection, &context.output, &selection)
    }
}

pub fn list_results(
    connection: &mut Connection,
    output: &Output,
    selection: &Selection,
) -> CommandResult {
    let found = selection.find(connection)?;
    let mut values = Vec::new();
    let mut exit = None;

    for (job, directory) in parts_of(connection, &found)? {
        let mut pages = selection.pages(connection, output, &job)?;
        let mut count = 0;
        while let Some(page) = pages.next(connection)? {
            count += page.len();
            let mut stdout = io::stdout().lock();
            for mut result in page {
                if let Some(directory) = &directory {
                    result.path = [directory, &b"/"[..], result.path.as_bytes()]
                        .concat()
                        .into();
                }
                if output.is_json() {
                    values.push(json::result(&result));
                } else if output.is_quiet() {
                    writeln!(stdout, "{}", id(&job, &result)).map_err(ReadError::Output)?;
                } else {
                    writeln!(stdout, "{}", line(&result)).map_err(ReadError::Output)?;
                }
            }
        }

        if count > 0 || directory.is_none() || !pages.damaged.is_empty() {
            exit = exit.max(Some(report(
                output,
                &job,
                &pages,
                count,
                selection.results.pattern.is_some(),
            )?));
        }
    }

    if output.is_json() {
        output.value("results", serde_json::json!(values), String::new);
    }
    exit.map_or_else(|| Ok(report_empty_graph(output, &found)), Ok)
}

/// Returns the selector by which other commands refer to a result: `JOB.CHUNK/PATH`. Those commands
/// would mistake the name of a chunk's directory for a job.
fn id(job: &JobRecord, result: &ResultEntry) -> String {
    let chunk = job.array.number(result.chunk);
    format!("{}.{chunk}/{}", job.number, printable(&result.entry.name))
}

/// Size, time and name of a result, as in `ls -l`.
fn line(result: &ResultEntry) -> String {
    let entry = &result.entry;
    let name = printable(result.path.as_bytes());
    let time = WallTime(entry.modified_ns / 1_000).rfc3339();
    // Omit fractions of a second.
    let time = time.get(..19).unwrap_or_default().replace('T', " ");
    let name = match entry.kind {
        EntryKind::File => name,
        EntryKind::Directory => format!("{name}/"),
        EntryKind::Symlink => format!("{name} -> {}", printable(&entry.target)),
    };
    format!("{:>12}  {time}  {name}", entry.length)
}
