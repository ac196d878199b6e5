//! `zg job get` and `--get`: copies results to this machine. A local file is never deleted, and is
//! replaced only if its content is on the cluster, or with `--force`.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use clap::Args;
use client::escape::{printable, quoted};
use client::quantity::size_text;
use client::report::Failure;
use client::selected::{parts_of, result_pages};
use client::{
    ClientError, Connection, Destination, Fetched, ResultDirectories, ResultEntry, directory_of,
};
use content::DirectoryHandle;
use serde_json::json;
use submit::local::{TO_WRITE, refuse_url, umask};
use terminal::context::{CommandResult, Context};
use terminal::output::Output;
use wire::record::JobRecord;
use wire::{EntryKind, ErrorCode, Hash};

use crate::ui::results::{self, Selection};

/// Copy the result files of a job to this machine
///
/// For an array, each chunk has a directory. A local file is replaced only if an earlier get wrote
/// it or it was sent to the job, and it has not changed since. Large files that are already
/// complete are not copied again.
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
    /// If two chunks have different files of the same name, nothing is written.
    #[arg(long)]
    pub merge: bool,
    /// Replace local files with results, even if you have changed them
    #[arg(long)]
    pub force: bool,
    /// True if standard output has the output of the job, to which nothing may be added.
    #[arg(skip)]
    pub is_after_output: bool,
}

/// The local directory that results are written to. It is created with the first of them.
struct LocalResults {
    path: PathBuf,
    /// False if the name comes from the job, so that it must not lead through a link.
    is_chosen: bool,
    is_forced: bool,
    /// True if the results of several jobs are written as those of one.
    is_mixed: bool,
    /// The permission bits that no result gets.
    masked: u32,
    known: Option<Destination>,
    made: ResultDirectories,
    fetched: Fetched,
}

impl LocalResults {
    fn new(
        connection: &mut Connection,
        found: &JobRecord,
        directory: Option<PathBuf>,
        options: GetOptions,
    ) -> Result<Self, Failure> {
        let is_own = found.owner == connection.own_account()?;
        Ok(Self {
            is_chosen: directory.is_some(),
            path: match directory {
                Some(directory) => directory,
                // Another account must not decide which directory of this person is written to.
                None if !is_own => format!("job-{}", found.number).into(),
                None => OsStr::from_bytes(&directory_of(found)).into(),
            },
            is_forced: options.force,
            is_mixed: options.merge && found.num_jobs.is_some(),
            // Another account must not decide who may use this person's files either.
            masked: if is_own { 0 } else { umask() },
            known: None,
            made: ResultDirectories::open(),
            fetched: Fetched::default(),
        })
    }

    /// Prints where the results are, and their size.
    fn print(&self, output: &Output, options: GetOptions) {
        let fetched = &self.fetched;
        let path = self.path.to_string_lossy();
        let value = json!({
            "path": path,
            "files": fetched.files,
            "length": fetched.bytes,
            "failed": fetched.failed,
        });
        let files = if fetched.files == 1 {
            "1 file"
        } else {
            &format!("{} files", fetched.files)
        };
        let text = format!(
            "{} ({files}, {})",
            quoted(&self.path),
            size_text(fetched.bytes)
        );
        if options.is_after_output && !output.is_json() {
            output.note(&format!("zg: results: {text}"))
        } else {
            output.value("results", value, || text)
        }
    }

    /// Writes a page of the results of `job`.
    fn write(
        &mut self,
        connection: &mut Connection,
        job: &JobRecord,
        mut page: Vec<ResultEntry>,
        is_first: bool,
    ) -> Result<(), Failure> {
        let failed = |error| ClientError::local(self.path.display(), error);
        let is_new = !self.path.exists();
        let root = if self.is_chosen {
            std::fs::create_dir_all(&self.path).and_then(|()| DirectoryHandle::open(&self.path))
        } else {
            DirectoryHandle::open(Path::new(".")).and_then(|here| {
                here.entry(self.path.as_os_str().as_bytes())?
                    .create_directory()
            })
        };
        let root = root.map_err(failed)?;
        let real = self.path.canonicalize().map_err(failed)?;

        let known = self
            .known
            .get_or_insert_with(|| Destination::open(&real, self.is_forced));
        if is_first && (!is_new || job.reused.is_some()) {
            known.expect(connection, job);
        }
        if self.is_mixed {
            known.command = Hash::NIL;
        }
        if is_new {
            known.record_root();
        }

        // The directories of chunks and of a graph's jobs are ours too.
        let is_ours = |result: &&ResultEntry| result.path != result.entry.name && !is_new;
        let tops = page
            .iter()
            .filter(is_ours)
            .filter_map(|result| result.path.split(|byte| *byte == b'/').next());
        let mut new: Vec<PathBuf> = tops
            .map(|name| real.join(OsStr::from_bytes(name)))
            .collect();
        new.dedup();
        new.retain(|path| !path.exists());
        new.extend(is_new.then_some(real));

        for result in &mut page {
            result.entry.mode &= !self.masked;
        }
        let written = connection.fetch_results(&page, &root, known, &mut self.fetched);
        for path in &new {
            self.made.insert(path);
        }
        Ok(written?)
    }
}

impl Drop for LocalResults {
    fn drop(&mut self) {
        self.made.save();
    }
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
        let mut pages = result_pages(&job, &selection.results, selection.remains())?;
        let mut count = 0;
        while let Some(mut page) = pages.next(connection)? {
            let is_first = count == 0;
            count += page.len();
            if let Some(below) = &below {
                for result in &mut page {
                    result.path = [below, &b"/"[..], &result.path].concat();
                }
            }
            if options.merge {
                merged.add(page)?;
            } else if !page.is_empty() {
                local.write(connection, &job, page, is_first)?;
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

    if !merged.0.is_empty() {
        let job = connection.jobs_in(&found)?.remove(0);
        local.write(connection, &job, merged.finish()?, true)?;
    }

    let fetched = &local.fetched;
    results::report_failures(&fetched.failed);
    if total == 0 && fetched.failed.is_empty() {
        return results::report_empty_graph(output, &found);
    }
    local.print(output, options);
    Ok(u8::from(!fetched.failed.is_empty()))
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

/// The results of all chunks, by their names within their chunks.
#[derive(Default)]
struct MergedResults(BTreeMap<Vec<u8>, ResultEntry>);

impl MergedResults {
    fn add(&mut self, page: Vec<ResultEntry>) -> Result<(), Failure> {
        for result in page {
            let content =
                |it: &ResultEntry| (it.entry.kind, it.entry.hash, it.entry.target.clone());
            match self.0.entry(result.entry.name.clone()) {
                Entry::Vacant(vacant) => drop(vacant.insert(result)),
                Entry::Occupied(known) if content(known.get()) == content(&result) => {}
                Entry::Occupied(known) => return Err(conflict(known.get(), &result)),
            }
        }
        Ok(())
    }

    /// Returns the results with their names as their paths.
    fn finish(self) -> Result<Vec<ResultEntry>, Failure> {
        for (name, result) in &self.0 {
            let above = (0..name.len())
                .filter(|at| name[*at] == b'/')
                .filter_map(|at| self.0.get(&name[..at]));
            if let Some(file) = above
                .into_iter()
                .find(|above| above.entry.kind != EntryKind::Directory)
            {
                return Err(conflict(file, result));
            }
        }
        Ok(self
            .0
            .into_iter()
            .map(|(path, result)| ResultEntry { path, ..result })
            .collect())
    }
}

fn conflict(one: &ResultEntry, other: &ResultEntry) -> Failure {
    let message = format!(
        "cannot merge: {} and {} differ; nothing was written",
        printable(&one.path),
        printable(&other.path)
    );
    Failure::new(ErrorCode::ExistsDifferent, message)
        .exit(1)
        .hint("Get the results without --merge, or name them after a column")
}
