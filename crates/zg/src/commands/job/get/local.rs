//! The local directory that results are written to.
//!
//! Any result may be written to a directory that `zg job get` created. In the user's own
//! directories, a result must stay within the project, must not be inside `.git`, and must not be a
//! symlink to another location. The last two rules always apply to results from other accounts'
//! workers.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use client::escape::{printable, quoted};
use client::quantity::size_text;
use client::report::{Failure, Notes};
use client::selected::find_chunk;
use client::{
    ClientError, Connection, Destination, Fetched, ResultDirectories, ResultEntry, SentFiles,
    ZG_IGNORE, directory_of,
};
use content::DirectoryHandle;
use serde_json::json;
use submit::local::umask;
use submit::project::listed;
use terminal::output::Output;
use wire::job::{as_path, without_dots};
use wire::record::JobRecord;
use wire::workspace::{DELETED_PREVIOUS, DELETED_RESULTS, JobWorkspace, OUTSIDE_RESULTS};
use wire::{EntryKind, JobId};

use super::{GetOptions, GetReport};

/// The local directory for results. It is created when the first result is written.
pub(super) struct LocalResults {
    path: PathBuf,
    /// The number of the job or graph.
    number: u64,
    /// False if the directory name comes from the job. The path must then not follow a symlink.
    is_chosen: bool,
    is_forced: bool,
    /// True if the job belongs to the user. Only then do its paths refer to this computer.
    is_own: bool,
    /// True once a job has results from another account's worker.
    is_foreign: bool,
    /// The permission bits that are cleared on every result.
    masked: u32,
    /// The job whose results are being written, and the files that it saw, if they are needed and
    /// still stored.
    sent: Option<(JobId, Option<Arc<SentFiles>>)>,
    known: Option<Destination>,
    /// The destination state for the project root, if the directory is below the root.
    known_above: Option<Destination>,
    made: ResultDirectories,
    pub fetched: Fetched,
    /// The results that were not written, and the files that chunks have deleted.
    elsewhere: BTreeSet<PathBuf>,
    deleted: BTreeSet<PathBuf>,
    /// The results that were not written because of `is_foreign`.
    refused: BTreeSet<PathBuf>,
    /// The directories to which replaced files may have been moved.
    replaced: BTreeSet<PathBuf>,
    /// The files that were already in the directory, and have not matched any result so far.
    leftovers: BTreeSet<PathBuf>,
}

/// A page of results, grouped by destination.
#[derive(Default)]
struct SortedResults {
    /// Results for a directory that `zg job get` creates or has created.
    refreshed: Vec<ResultEntry>,
    /// Results for the user's own directory.
    own: Vec<ResultEntry>,
    /// Results for other parts of the project, with paths relative to the project root.
    above: Vec<ResultEntry>,
}

impl LocalResults {
    pub(super) fn new(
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
                // Another account must not decide which of the user's directories is written to.
                None if !is_own => format!("job-{}", found.number).into(),
                None => OsStr::from_bytes(&directory_of(found)).into(),
            },
            number: found.number,
            is_forced: options.force,
            is_own,
            is_foreign: false,
            // Another account must not decide who may access the user's files either.
            masked: if is_own { 0 } else { umask() },
            sent: None,
            known: None,
            known_above: None,
            made: ResultDirectories::open(),
            fetched: Fetched::default(),
            elsewhere: BTreeSet::new(),
            deleted: BTreeSet::new(),
            refused: BTreeSet::new(),
            replaced: BTreeSet::new(),
            leftovers: BTreeSet::new(),
        })
    }

    /// True if a directory does not exist yet, or `zg job get` created it.
    fn is_made(&self, path: &Path) -> bool {
        let found = path
            .canonicalize()
            .and_then(|real| Ok((real.metadata()?, real)));
        found.map_or(true, |(found, real)| self.made.contains(&real, &found))
    }

    /// Returns the directories at and just below the destination that an earlier `zg job get` may
    /// have created for chunks.
    fn earlier_directories(&self) -> Vec<PathBuf> {
        if self.is_made(&self.path) {
            return vec![PathBuf::new()];
        }

        // The current directory also has the results of unrelated jobs.
        let is_here = self.path.canonicalize().ok() == std::env::current_dir().ok();
        let is_of_chunk = |name: &[u8]| name.contains(&b'=') || name.iter().all(u8::is_ascii_digit);

        let entries = self.path.read_dir().into_iter().flatten().flatten();
        let made = entries.filter(|it| it.path().is_dir() && self.is_made(&it.path()));
        let names = made.map(|entry| entry.file_name());
        let names = names.filter(|name| !is_here || is_of_chunk(name.as_bytes()));
        names.map(PathBuf::from).collect()
    }

    /// Records the files left by an earlier `zg job get`, in order to report those that are not
    /// results of this job.
    pub(super) fn look_for_leftovers(&mut self) {
        let mut open = self.earlier_directories();
        while let Some(directory) = open.pop() {
            let entries = self.path.join(&directory).read_dir();
            for entry in entries.into_iter().flatten().flatten() {
                let path = directory.join(entry.file_name());
                if !entry.file_type().is_ok_and(|it| it.is_dir()) {
                    self.leftovers.insert(path);
                } else if entry.file_name() != ".zg" {
                    open.push(path);
                }
            }
        }
    }

    /// Refuses to put results from the workers of other accounts among the user's files.
    pub(super) fn check_source(
        &mut self,
        connection: &mut Connection,
        job: &JobRecord,
    ) -> Result<(), Failure> {
        if job.ran_on_own_workers {
            return Ok(());
        }

        let nodes = connection.nodes()?;
        let foreign = find_chunk(connection, job, |chunk| {
            let worker = chunk.node.filter(|_| chunk.result.is_some())?;
            let known = nodes.iter().find(|node| node.node == worker);
            let is_trusted = known.is_some_and(|it| it.account.is_none_or(|it| it == job.owner));
            (!is_trusted).then(|| known.map_or(worker.to_string(), |node| node.full_name()))
        })?;

        let Some(worker) = foreign else {
            return Ok(());
        };
        self.is_foreign = true;

        let is_empty = self.path.read_dir().is_ok_and(|mut it| it.next().is_none());
        if is_empty || self.is_made(&self.path) {
            return Ok(());
        }
        let number = self.number;
        Err(Failure::usage(format!(
            "job {} has results from {worker}, which may be another account's worker, so they go \
             only to a new directory",
            job.number
        ))
        .hint(format!("Run: zg get {number} job-{number}")))
    }

    /// Writes a page of the results of `job`.
    pub(super) fn write(
        &mut self,
        connection: &mut Connection,
        job: &JobRecord,
        mut page: Vec<ResultEntry>,
    ) -> Result<(), Failure> {
        let is_new = !self.path.exists();
        let (root, real) = self
            .open()
            .map_err(|it| ClientError::local(self.path.display(), it))?;
        if is_new {
            self.made.insert(&real);
        }
        if self
            .sent
            .as_ref()
            .is_none_or(|(known, _)| *known != job.job)
        {
            // If the job's files have been deleted, all local files count as the user's own.
            let sent = (!is_new).then(|| connection.uploaded_files(job));
            let sent = sent.transpose()?.flatten();
            self.sent = Some((job.job, sent.map(Arc::new)));
        }
        let sent = self.sent.as_ref().and_then(|(_, sent)| sent.clone());

        for result in &mut page {
            result.entry.mode &= !self.masked;
            self.leftovers.remove(as_path(&result.path));
        }
        let workspace = sent
            .as_ref()
            .and_then(|sent| sent.spec.project.workspace.as_ref());
        let workspace = workspace
            .filter(|workspace| self.is_own && workspace.directory().as_ref() == Some(&real));
        let new = self.new_directories(&real, &page);
        let sorted = self.sort(page, &real, workspace);

        let known = self
            .known
            .get_or_insert_with(|| Destination::open(&real, self.is_forced));
        known.job = sent.clone().map(|sent| (job.number, sent));
        self.replaced.insert(known.replaced_directory());
        let mut written = Ok(());
        for (results, is_refreshed) in [(&sorted.refreshed, true), (&sorted.own, false)] {
            known.is_refreshed = is_refreshed;
            written = written
                .and_then(|()| connection.fetch_results(results, &root, known, &mut self.fetched));
        }
        for path in &new {
            self.made.insert(path);
        }
        written?;

        if let Some(project_dir) = workspace
            .and_then(JobWorkspace::project_dir)
            .filter(|_| !sorted.above.is_empty())
        {
            let root = DirectoryHandle::open(project_dir)
                .map_err(|error| Failure::io(project_dir, &error))?;
            let known = self
                .known_above
                .get_or_insert_with(|| Destination::open(project_dir, self.is_forced));
            known.job = sent.clone().map(|sent| (job.number, sent));
            self.replaced.insert(known.replaced_directory());
            connection.fetch_results(&sorted.above, &root, known, &mut self.fetched)?;
        }
        Ok(())
    }

    /// Opens the directory, creating it if necessary. Also returns its real path.
    fn open(&self) -> std::io::Result<(DirectoryHandle, PathBuf)> {
        let root = if self.is_chosen {
            std::fs::create_dir_all(&self.path)?;
            DirectoryHandle::open(&self.path)?
        } else {
            let here = DirectoryHandle::open(Path::new("."))?;
            here.entry(self.path.as_os_str().as_bytes())?
                .create_directory()?
        };
        Ok((root, self.path.canonicalize()?))
    }

    /// The directories of chunks, and of a graph's jobs, that these results will create.
    fn new_directories(&self, real: &Path, page: &[ResultEntry]) -> BTreeSet<PathBuf> {
        let tops: BTreeSet<&OsStr> = page.iter().filter_map(own_directory).collect();
        let paths = tops.into_iter().map(|name| real.join(name));
        paths.filter(|path| !path.exists()).collect()
    }

    /// Groups a page of results by destination. `workspace` is set if the job ran in the directory
    /// `real`.
    fn sort(
        &mut self,
        page: Vec<ResultEntry>,
        real: &Path,
        workspace: Option<&JobWorkspace>,
    ) -> SortedResults {
        let is_root_made = workspace.is_none() && self.is_made(real);
        let project = workspace
            .and_then(JobWorkspace::project_dir)
            .unwrap_or(real);
        let mut last_top: Option<(PathBuf, bool)> = None;

        let mut sorted = SortedResults::default();
        for result in page {
            let name = as_path(&result.entry.name);
            let is_directory = result.entry.kind == EntryKind::Directory;
            if let Ok(path) = name.strip_prefix(as_path(DELETED_RESULTS)) {
                self.deleted
                    .extend((!is_directory).then(|| Path::new("/").join(path)));
                continue;
            }
            if is_directory && name == Path::new(".zg")
                || name.starts_with(as_path(DELETED_PREVIOUS))
            {
                continue;
            }

            let inner = as_path(&result.path);
            if self.is_foreign && !is_harmless(&result, inner, real) {
                self.refused
                    .extend((!is_directory).then(|| real.join(inner)));
                continue;
            }

            if let Some(top) = own_directory(&result).map(|top| real.join(top))
                && last_top.as_ref().is_none_or(|(last, _)| *last != top)
            {
                last_top = Some((top.clone(), self.is_made(&top)));
            }
            let has_own = own_directory(&result).is_some();
            if is_root_made || has_own && last_top.as_ref().is_some_and(|(_, is_made)| *is_made) {
                sorted.refreshed.push(result);
                continue;
            }

            let outside = name.strip_prefix(as_path(OUTSIDE_RESULTS)).ok();
            let path = match outside.filter(|_| !has_own) {
                Some(path) => Path::new("/").join(path),
                None => real.join(as_path(&result.path)),
            };
            let is_above = outside.is_some() && !has_own;
            let inner = path
                .strip_prefix(project)
                .ok()
                .filter(|_| !is_above || workspace.is_some());
            match inner.filter(|inner| is_harmless(&result, inner, project)) {
                Some(inner) if is_above => sorted.above.push(ResultEntry {
                    path: inner.as_os_str().as_bytes().to_vec(),
                    ..result
                }),
                Some(_) => sorted.own.push(result),
                None if is_directory => {}
                None => drop(self.elsewhere.insert(path)),
            }
        }
        sorted
    }

    /// Counts the conflicts as failures, except those in a cache.
    pub(super) fn count_conflicts(&mut self) {
        for (path, why) in std::mem::take(&mut self.fetched.conflicts) {
            let above = as_path(&path).ancestors().skip(1);
            let mut above = above.filter(|directory| *directory != Path::new(""));
            if !above.any(|it| self.path.join(it).join("CACHEDIR.TAG").exists()) {
                self.fetched.failed.push(why);
            }
        }
    }

    /// Prints where the results are and their size, and what was not done.
    pub(super) fn print(&self, output: &Output, options: GetOptions) {
        self.print_notes(output);

        let fetched = &self.fetched;
        let texts = |paths: &BTreeSet<PathBuf>| -> Vec<String> {
            paths.iter().map(|it| it.to_string_lossy().into()).collect()
        };
        let mut value = json!({
            "path": self.path.to_string_lossy(),
            "files": fetched.files,
            "length": fetched.bytes,
            "failed": fetched.failed,
        });
        for (name, paths) in [("elsewhere", &self.elsewhere), ("deleted", &self.deleted)] {
            if !paths.is_empty() {
                value[name] = texts(paths).into();
            }
        }

        let files = if fetched.files == 1 { "file" } else { "files" };
        let size = size_text(fetched.bytes);
        let text = format!("{} ({} {files}, {size})", quoted(&self.path), fetched.files);
        match options.report {
            GetReport::Nothing => {}
            GetReport::Note if !output.is_json() => output.note(&format!("zg: results: {text}")),
            GetReport::Note | GetReport::Output => output.value("results", value, || text),
        }
    }

    pub(super) fn warn_of_leftovers(&self, output: &Output) {
        if !self.leftovers.is_empty() {
            let paths = self.leftovers.iter();
            output.warn(&format!(
                "warning: {} also has files that are not results of job {}: {}",
                quoted(&self.path),
                self.number,
                listed(paths.map(|path| printable(path.as_os_str().as_bytes())))
            ));
        }
    }

    fn print_notes(&self, output: &Output) {
        let here = std::env::current_dir().unwrap_or_default();
        let shown = |path: &PathBuf| {
            printable(
                path.strip_prefix(&here)
                    .unwrap_or(path)
                    .as_os_str()
                    .as_bytes(),
            )
        };

        let number = self.number;
        if !self.elsewhere.is_empty() {
            output.note(&format!(
                "zg: job {number} also wrote {}, which zg get does not write into your project directory. To fetch \
                 all: zg get {number} job-{number}",
                listed(self.elsewhere.iter().map(shown))
            ));
        }
        if !self.refused.is_empty() {
            output.note(&format!(
                "zg: left out {}: results from another account's worker must not contain .git, .zgignore, or a symlink that leaves the directory",
                listed(self.refused.iter().map(shown))
            ));
        }
        if !self.deleted.is_empty() {
            let names = listed(self.deleted.iter().map(shown));
            output.note(&format!(
                "zg: job {number} deleted {names}; zg get does not delete local files"
            ));
        }
        self.warn_of_leftovers(output);
        for directory in self.replaced.iter().filter(|it| it.exists()) {
            output.note(&format!(
                "zg: the replaced files are in {}",
                shown(directory)
            ));
        }
    }
}

impl Drop for LocalResults {
    fn drop(&mut self) {
        self.made.save();
    }
}

/// The name of the directory of a result's chunk, or of its job in a graph.
fn own_directory(result: &ResultEntry) -> Option<&OsStr> {
    let top = as_path(&result.path).iter().next();
    top.filter(|_| result.path != result.entry.name)
}

/// True if a result may be written to the path `inner` of the project.
fn is_harmless(result: &ResultEntry, inner: &Path, project: &Path) -> bool {
    // These files control which code runs on this computer, and which files are uploaded from it.
    let is_kept = |name: &OsStr| {
        [".git", ZG_IGNORE]
            .iter()
            .any(|it| name.eq_ignore_ascii_case(it))
    };
    if inner == Path::new("") || inner.iter().any(is_kept) {
        return false;
    }
    if result.entry.kind != EntryKind::Symlink {
        return true;
    }

    // After a path component that may be a symlink, `..` could lead anywhere.
    let target = as_path(&result.entry.target);
    let components = target.components();
    let mut after_name = components.skip_while(|it| !matches!(it, Component::Normal(_)));
    let directory = project.join(inner.parent().unwrap_or(inner));
    !after_name.any(|it| it == Component::ParentDir)
        && without_dots(&directory.join(target)).starts_with(project)
}
