//! `zg job get` and `--get`: copies results to this machine. The content of a local file is never
//! lost without `--force`.

pub mod check;
mod local;
mod merged;
mod plan;
mod protected;
pub mod url;

use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use clap::Args;
use client::Connection;
use client::jobs::selection::parts_of;
use client::report::{Failure, Notes};
use client::request::Text;
use serde_json::json;
use submit::draft::ResultTarget;
use submit::url::check_destination;
use terminal::context::{CommandResult, Context};
use terminal::output::Output;
use wire::ErrorCode;
use wire::job::{as_path, is_url};
use wire::record::JobRecord;

use crate::ui::results::{self, Selection};
use crate::ui::wait::wait_for_transfers;
use local::LocalResults;
use merged::MergedResults;

/// Copy the result files of a job to this machine, or to a URL
///
/// For an array, each chunk gets its own directory, named after its row or its number.
///
/// A local file is replaced only if it is the same as the file that the job saw, or if an earlier
/// `zg get` wrote it into a directory that `zg get` created. Any other file is kept, and the exit
/// code is 1.
///
/// In the directory in which the job ran, the results of one chunk leave your files as a local run
/// would. Deleted files are moved to .zg/replaced, and changes outside the project need your
/// confirmation. In any other destination, files that chunks wrote outside their working directory
/// are copied to .zg/root inside it.
#[derive(Args)]
pub struct GetCommand {
    #[command(flatten)]
    selection: Selection,
    /// Destination directory or URL; it may end in columns, as in out/{sample} [default: the name
    /// of the job, or job-NUMBER]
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
    /// Put the files of all chunks into one directory, instead of one directory per chunk
    ///
    /// Nothing is written if two chunks have different files with the same name, or if a local file
    /// cannot be replaced.
    #[arg(long)]
    pub merge: bool,
    /// Replace or delete local files even if you have changed them, and do not ask before changing
    /// files outside the project
    #[arg(long)]
    pub force: bool,
    #[arg(skip)]
    pub report: GetReport,
}

/// How the directory and the size of the results are printed.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum GetReport {
    /// Print the report on standard output.
    #[default]
    Output,
    /// Print the report on standard error, because standard output has the output of the job.
    Note,
    /// Print no report, because the summary of the job names the directory.
    Nothing,
}

pub fn get(
    connection: &mut Connection,
    output: &Output,
    selection: &Selection,
    directory: Option<PathBuf>,
    options: GetOptions,
) -> CommandResult {
    let found = selection.find(connection)?;
    if let Some(url) = directory
        .as_ref()
        .map(Text::from)
        .filter(|it| is_url(&it.0))
    {
        return get_to_url(connection, output, selection, &found, url, options);
    }

    let parts = parts_of(connection, &found)?;
    let mut directory = directory;
    let mut listings = Vec::new();
    for (job, below) in &parts {
        let mut pages = selection.pages(connection, job)?;
        if let Some(path) = &mut directory {
            let prefix = as_path(pages.names.take_template(path.as_os_str().as_bytes()));
            *path = if prefix == Path::new("") {
                ".".into()
            } else {
                prefix.into()
            };
        }
        if pages.names.has_template() && below.is_some() {
            return Err(check::template_for_graph());
        }
        if !selection.results.is_single() || pages.names.has_template() {
            pages.names.check(options.merge)?;
        }
        listings.push((job, below, pages));
    }

    let mut local = LocalResults::new(connection, &found, directory, options)?;
    local.is_one_chunk = selection.results.pattern.is_none()
        && matches!(&listings[..], [(.., pages)] if pages.is_single());
    let has_directories = listings
        .iter()
        .any(|(.., pages)| pages.names.has_directories());
    if selection.is_whole() && has_directories {
        local.look_for_leftovers();
    }

    connection.catch_signals();
    let mut progress = output.transfer_progress(connection.clock());
    let mut total = 0;
    let mut merged = MergedResults::default();
    for (job, below, mut pages) in listings {
        local.check_source(connection, job)?;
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
                local.write(connection, job, page)?;
            }
            if let Some(progress) = &mut progress {
                progress(local.fetched.bytes, None);
            }
        }

        if count == 0 && below.is_none() {
            local.warn_of_leftovers(output);
            return results::report(
                output,
                job,
                &pages,
                count,
                selection.results.pattern.is_some(),
            );
        }

        total += count;
        local.fetched.failed.append(&mut pages.damaged);
        if count > 0 {
            results::note_unfinished(output, job, &pages);
        } else if pages.unfinished > 0 {
            output.note(&format!(
                "zg: skipped job {}, which has not finished",
                job.number
            ));
        }
    }

    let is_refused = options.merge && !local.write_merged(connection, merged)?;
    let has_failed = local.has_failed();
    results::report_failures(&local.fetched.failed);
    if is_refused {
        let number = found.number;
        output.warn(&format!(
            "zg: nothing was merged. For one directory per chunk, run: zg get {number} job-{number}"
        ));
    } else if total == 0 && !has_failed {
        return results::report_empty_graph(output, &found);
    } else {
        local.print(output);
    }
    Ok(u8::from(has_failed || local.is_incomplete))
}

fn get_to_url(
    connection: &mut Connection,
    output: &Output,
    selection: &Selection,
    found: &JobRecord,
    to: Text,
    options: GetOptions,
) -> CommandResult {
    if !selection.is_whole() {
        let failure = Failure::usage(
            "only all results of a job can be written to a URL, because the manifest lists them all",
        );
        return Err(failure.hint(format!("Run: zg get {} {to}", found.number)));
    }

    let jobs = connection.jobs_in(found)?;
    let jobs = jobs.iter().map(|job| connection.definition(job));
    let jobs = jobs.collect::<Result<Vec<_>, _>>()?;
    let is_merged = options.merge;
    let target = ResultTarget { to, is_merged };
    check::check_target(connection, output, &jobs, &target)?;

    let url = check_destination(&target.to)?;
    let transfers = url::submit_writes(connection, output, found, url, is_merged, false)?;
    if !wait_for_transfers(connection, output, &transfers)? {
        let number = found.number;
        let message =
            format!("job {number} has chunks that did not finish, so {url} has no new manifest");
        return Err(Failure::new(ErrorCode::ChunksFailed, message)
            .hint(format!("See: zg job explain {number}")));
    }

    output.value("results", json!({ "path": url }), || url.to_owned());
    Ok(0)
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
