//! `zg job get` and `--get`: copies results to this machine. A local file is never deleted, and its
//! content is never lost without `--force`.

mod local;
mod merged;

use std::path::{Path, PathBuf};

use clap::Args;
use client::Connection;
use client::selected::{parts_of, result_pages};
use submit::local::{TO_WRITE, refuse_url};
use terminal::context::{CommandResult, Context};
use terminal::output::Output;

use crate::ui::results::{self, Selection};
use local::LocalResults;
use merged::MergedResults;

/// Copy the result files of a job to this machine
///
/// For an array, each chunk has a directory. A local file is replaced only if it equals what the job
/// saw, or if an earlier get wrote it to a directory of its own. Any other is kept, and the exit code
/// is 1. A new directory also gets what chunks wrote outside their working directory, in .zg/root.
#[derive(Args)]
pub struct GetCommand {
    #[command(flatten)]
    selection: Selection,
    /// Destination [default: the name of the job, or job-NUMBER]
    directory: Option<PathBuf>,
    #[command(flatten)]
    options: GetOptions,
}

impl GetCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let connection = &mut context.connect()?;
        let output = &context.output;

        get(
            connection,
            output,
            &self.selection,
            self.directory,
            self.options,
        )
    }
}

#[derive(Args, Clone, Copy, Default)]
pub struct GetOptions {
    /// Put the files of all chunks into the directory itself, instead of one directory for each
    ///
    /// If two chunks have different files of the same name, that file is not written.
    #[arg(long)]
    pub merge: bool,
    /// Replace local files with results, even if you have changed them
    #[arg(long)]
    pub force: bool,
    /// True if standard output has the output of the job, to which nothing may be added.
    #[arg(skip)]
    pub is_after_output: bool,
}

pub fn get(
    connection: &mut Connection,
    output: &Output,
    selection: &Selection,
    directory: Option<PathBuf>,
    options: GetOptions,
) -> CommandResult {
    if let Some(path) = &directory {
        refuse_url(path, TO_WRITE)?;
    }
    let found = selection.find(connection)?;
    let mut local = LocalResults::new(connection, &found, directory, options)?;

    connection.catch_signals();
    let mut progress = output.transfer_progress(connection.clock());
    let mut total = 0;
    let mut merged = MergedResults::default();
    for (job, below) in parts_of(connection, &found)? {
        local.check_source(connection, &job)?;
        let mut pages = result_pages(&job, &selection.results, selection.remains())?;
        let mut count = 0;
        while let Some(mut page) = pages.next(connection)? {
            count += page.len();
            if let Some(below) = &below {
                for result in &mut page {
                    result.path = [below, &b"/"[..], &result.path].concat();
                }
            }
            if options.merge {
                merged.add(job.job, page);
            } else if !page.is_empty() {
                local.write(connection, &job, page)?;
            }
            if let Some(progress) = &mut progress {
                progress(local.fetched.bytes, None);
            }
        }

        if count == 0 && below.is_none() {
            return results::report(
                output,
                &job,
                &pages,
                count,
                selection.results.pattern.is_some(),
            );
        }

        total += count;
        local.fetched.failed.append(&mut pages.damaged);
        if count > 0 {
            results::note_unfinished(output, &job, &pages);
        } else if pages.unfinished > 0 {
            output.note(&format!(
                "zg: skipped job {}, which has not finished",
                job.number
            ));
        }
    }

    for (job, page) in merged.finish(&mut local.fetched.conflicts) {
        let job = connection.job_by_id(job)?;
        local.write(connection, &job, page)?;
    }

    local.count_conflicts();
    results::report_failures(&local.fetched.failed);
    if total == 0 && local.fetched.failed.is_empty() {
        return results::report_empty_graph(output, &found);
    }
    local.print(output, options);
    Ok(u8::from(!local.fetched.failed.is_empty()))
}

/// Fetches all results of a job or a graph that has ended.
pub fn get_all(
    connection: &mut Connection,
    output: &Output,
    number: u64,
    directory: &Path,
    options: GetOptions,
) -> CommandResult {
    let results = number.to_string().parse().expect("a number selects a job");
    get(
        connection,
        output,
        &Selection {
            results,
            attempt: None,
        },
        Some(directory.to_owned()),
        options,
    )
}
