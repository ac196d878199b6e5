//! `zg job get` and `--get`.

mod inputs;

use std::path::{Path, PathBuf};

use clap::Args;
use client::Connection;
use client::escape::quoted;
use client::quantity::size_text;
use client::report::Failure;
use client::request::Text;
use client::results::Selection;
use job::is_url;
use serde_json::json;
use submit::download::{DownloadOptions, Summary, check_selection, download, submit_writes};
use submit::draft::ResultTarget;
use submit::url::check_destination;
use terminal::context::{CommandResult, Context};
use terminal::output::Output;
use terminal::prompt::confirm;
use wire::ErrorCode;
use wire::record::JobRecord;

use crate::ui::wait::wait_for_transfers;
use inputs::get_inputs;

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
    /// Copy the project as the job saw it into a new directory, instead of the results
    ///
    /// The project's small files are kept as long as the job. Software environments are not copied.
    /// The default directory is job-NUMBER-inputs. If several jobs have computed the selected rows,
    /// it has a directory for each.
    #[arg(long, conflicts_with_all = ["merge", "force", "attempt"])]
    inputs: bool,
}

impl GetCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let connection = &mut context.connect()?;
        let output = &context.output;

        if self.inputs {
            return get_inputs(connection, output, self.selection, self.directory);
        }
        get(
            connection,
            output,
            self.selection,
            self.directory,
            self.options,
        )
    }
}

#[derive(Args, Clone, Copy, Default)]
pub struct GetOptions {
    /// Put the files of all chunks into one directory, instead of one directory per chunk
    ///
    /// If chunks have different files of one name, these go to .zg/conflicts, and the exit code is 1.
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
    selection: Selection,
    directory: Option<PathBuf>,
    options: GetOptions,
) -> CommandResult {
    let selected = selection.divide(connection)?;
    if let Some(url) = directory
        .as_ref()
        .map(Text::from)
        .filter(|it| is_url(&it.0))
    {
        return get_to_url(
            connection,
            output,
            &selected.selection,
            &selected.found,
            url,
            options,
        );
    }

    let GetOptions {
        merge,
        force,
        report,
    } = options;
    let options = DownloadOptions {
        merge,
        force,
        confirm,
    };
    let downloaded = download(connection, output, &selected, directory, options)?;
    if let Some(summary) = &downloaded.summary {
        print_summary(output, summary, report);
    }
    Ok(downloaded.exit)
}

/// Prints where the results are, and their size.
fn print_summary(output: &Output, summary: &Summary, report: GetReport) {
    let mut value = json!({
        "path": summary.path.to_string_lossy(),
        "files": summary.files,
        "length": summary.bytes,
        "failed": summary.failed,
    });
    if !summary.left_out.is_empty() {
        let paths = summary.left_out.iter();
        value["left_out"] = paths.map(|path| path.to_string_lossy()).collect();
    }

    let files = if summary.files == 1 { "file" } else { "files" };
    let size = size_text(summary.bytes);
    let text = format!(
        "{} ({} {files}, {size})",
        quoted(&summary.path),
        summary.files
    );
    match report {
        GetReport::Nothing => {}
        GetReport::Note if !output.is_json() => output.note(&format!("zg: results: {text}")),
        GetReport::Note | GetReport::Output => output.value("results", value, || text),
    }
}

fn get_to_url(
    connection: &mut Connection,
    output: &Output,
    selection: &Selection,
    found: &JobRecord,
    to: Text,
    options: GetOptions,
) -> CommandResult {
    let is_merged = options.merge;
    let target = ResultTarget { to, is_merged };
    check_selection(connection, output, selection, found, &target)?;

    let url = check_destination(&target.to)?;
    let transfers = submit_writes(connection, output, found, url, is_merged, false)?;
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
        Selection {
            results,
            attempt: None,
        },
        Some(directory.to_owned()),
        options,
    )
}
