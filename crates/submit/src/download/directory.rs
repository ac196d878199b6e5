//! The local directory that results are written to.
//!
//! In the directory in which a job ran, its results are written to the paths at which it wrote
//! them, and its deletions are applied. In any other directory, files from outside
//! the working directory stay below `.zg/root`.
//!
//! Trusted results may have any name in a destination that `zg job get` created. All other results
//! are subject to `protected.rs`. Results are untrusted if the job or a worker is another account's.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use client::ResultDirectoryNames;
use client::escape::{printable_path, quoted};
use client::jobs::selection::find_chunk;
use client::report::{Failure, Notes, listed};
use client::{ClientError, Connection, ResultEntry, directory_of};
use content::DirectoryHandle;
use wire::path::as_path;
use wire::record::JobRecord;

use super::appends::appended_inputs;
use super::destination::Destination;
use super::merged::{CONFLICTS, MergedResults};
use super::plan::{Creator, Plan, Planner, own_directory};
use super::write::Fetched;
use super::{DownloadOptions, Summary};
use crate::local::umask;
use crate::tree::ResultDirectories;
use crate::workspace::protected::ProtectedPaths;
use crate::workspace::scan::CACHE_TAG;

/// The local directory for results. It is created when the first result is written.
pub(super) struct LocalResults {
    path: PathBuf,
    /// The number of the job or graph.
    number: u64,
    /// False if the directory name comes from the job. The path must then not follow a symlink.
    is_chosen: bool,
    options: DownloadOptions,
    /// True if all results of one chunk are selected, or those of several are merged.
    pub applies_deletions: bool,
    /// True if the job belongs to the user.
    is_own: bool,
    is_untrusted: bool,
    destination: Option<Destination>,
    /// True if the directory did not exist before.
    is_new: bool,
    made: ResultDirectories,
    pub fetched: Fetched,
    /// The protected paths that were neither written nor deleted.
    left_out: BTreeSet<PathBuf>,
    /// See the same fields of `Plan`.
    leaving_symlinks: BTreeSet<PathBuf>,
    has_root_files: bool,
    /// See `Plan::not_deleted`.
    not_deleted: BTreeSet<PathBuf>,
    /// The directories to which replaced files may have been moved.
    replaced: BTreeSet<PathBuf>,
    /// The files that were already in the directory, and have not matched any result so far.
    leftovers: BTreeSet<PathBuf>,
}

impl LocalResults {
    pub(super) fn new(
        connection: &mut Connection,
        found: &JobRecord,
        directory: Option<PathBuf>,
        options: DownloadOptions,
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
            options,
            applies_deletions: false,
            is_own,
            is_untrusted: false,
            destination: None,
            is_new: false,
            made: ResultDirectories::open(),
            fetched: Fetched::default(),
            left_out: BTreeSet::new(),
            leaving_symlinks: BTreeSet::new(),
            has_root_files: false,
            not_deleted: BTreeSet::new(),
            replaced: BTreeSet::new(),
            leftovers: BTreeSet::new(),
        })
    }

    /// Returns the directories at and just below the destination that an earlier `zg job get` may
    /// have created for chunks.
    fn earlier_directories(&self) -> Vec<PathBuf> {
        if is_made(&self.made, &self.path) {
            return vec![PathBuf::new()];
        }

        // The current directory also has the results of unrelated jobs.
        let is_here = self.path.canonicalize().ok() == std::env::current_dir().ok();
        let is_of_chunk = |name: &[u8]| name.contains(&b'=') || name.iter().all(u8::is_ascii_digit);

        let entries = self.path.read_dir().into_iter().flatten().flatten();
        let made = entries.filter(|it| it.path().is_dir() && is_made(&self.made, &it.path()));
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

    /// Refuses to put untrusted results among the user's files.
    pub(super) fn check_source(
        &mut self,
        connection: &mut Connection,
        job: &JobRecord,
    ) -> Result<(), Failure> {
        let why = if !self.is_own {
            "belongs to another account".to_owned()
        } else if let Some(worker) = foreign_worker(connection, job)? {
            format!("ran on {worker}, which may be another account's worker")
        } else {
            return Ok(());
        };
        self.is_untrusted = true;

        let is_empty = self.path.read_dir().is_ok_and(|mut it| it.next().is_none());
        if is_empty || is_made(&self.made, &self.path) {
            return Ok(());
        }
        let number = self.number;
        Err(Failure::usage(format!(
            "job {} {why}, so its results go only to a new directory",
            job.number
        ))
        .hint(format!("Run: zg get {number} job-{number}")))
    }

    /// Writes a page of the results of `job`.
    pub(super) fn write(
        &mut self,
        connection: &mut Connection,
        job: &JobRecord,
        page: Vec<ResultEntry>,
    ) -> Result<(), Failure> {
        let mut plan = self.plan(connection, job, page)?;
        self.ask_for_outside(std::slice::from_mut(&mut plan));
        self.apply(connection, plan)
    }

    /// Writes merged results below `prefix`, and their conflicting versions to `CONFLICTS`.
    pub(super) fn write_merged(
        &mut self,
        connection: &mut Connection,
        merged: MergedResults,
        prefix: &[u8],
    ) -> Result<(), Failure> {
        let appended = appended_inputs(connection, merged.repeated())?;
        let is_cache =
            |directory: &[u8]| self.path.join(as_path(directory)).join(CACHE_TAG).exists();
        let merge = merged.finish(&appended, is_cache, prefix);

        let mut plans = Vec::new();
        for (job, page) in merge.pages {
            let job = connection.job_by_id(job)?;
            plans.push(self.plan(connection, &job, page)?);
        }
        self.ask_for_outside(&mut plans);
        for plan in plans {
            self.apply(connection, plan)?;
        }

        let real = self.path.canonicalize().unwrap_or_default();
        self.left_out
            .extend(merge.left_out.iter().map(|path| real.join(path)));
        if !merge.conflicts.is_empty() {
            let directory = real.join(CONFLICTS);
            let _ = std::fs::write(directory.join(".gitignore"), "*\n");
            self.fetched.failed.push(format!(
                "several chunks wrote {}; their versions are in {}",
                listed(merge.conflicts.iter().map(|name| printable_path(name))),
                shown(&directory)
            ));
        }
        Ok(())
    }

    /// Moves aside the leftovers in the directories of a job's chunks, if an earlier download has
    /// written them and they are unchanged. `below` is the job's directory in that of its graph.
    pub(super) fn remove_stale(
        &mut self,
        job: &JobRecord,
        below: &Path,
        names: &mut ResultDirectoryNames,
    ) -> Result<(), Failure> {
        if self.leftovers.is_empty() || !job.state.is_terminal() {
            return Ok(());
        }
        if self.destination.is_none() {
            self.open()
                .map_err(|error| ClientError::local(self.path.display(), error))?;
        }
        let destination = self.destination.as_mut().expect("opened above");
        if destination.job.0 != job.number {
            destination.job = (job.number, None);
        }

        let mut rows = BTreeSet::new();
        for chunk in 0..job.counts.total() as u32 {
            rows.extend(
                names
                    .directory(chunk)?
                    .map(|name| below.join(as_path(&name))),
            );
        }
        self.leftovers.retain(|path| {
            let is_in_row = path
                .ancestors()
                .skip(1)
                .any(|above| !above.is_empty() && rows.contains(above));
            !(is_in_row && destination.move_aside_if_written(path))
        });
        self.replaced.insert(destination.replaced_directory());
        Ok(())
    }

    /// True if a change was left out that is more than the state of a program.
    pub(super) fn is_incomplete(&self) -> bool {
        let protected = ProtectedPaths::of_user(&self.path);
        // git rewrites its index even in commands that only read.
        let is_state = |path: &PathBuf| protected.is_setting(path) || is_git_index(path);
        self.left_out
            .iter()
            .any(|path| !is_state(path) && !path.ends_with(".zg"))
    }

    fn plan(
        &mut self,
        connection: &mut Connection,
        job: &JobRecord,
        mut page: Vec<ResultEntry>,
    ) -> Result<Plan, Failure> {
        if self.destination.is_none() {
            self.open()
                .map_err(|it| ClientError::local(self.path.display(), it))?;
        }
        let destination = self.destination.as_mut().expect("opened above");

        if destination.job.0 != job.number {
            // If the job's files have been deleted, all local files count as the user's own.
            let sent = (!self.is_new).then(|| connection.uploaded_files(job));
            destination.job = (job.number, sent.transpose()?.flatten().map(Arc::new));
        }

        let spec = match &destination.job.1 {
            _ if self.is_new || self.is_untrusted => None,
            Some(sent) => Some(sent.spec.clone()),
            None => match connection.definition(job) {
                Err(error) if error.affects_all() => return Err(error.into()),
                draft => draft.ok().map(|draft| draft.spec),
            },
        };
        let real = destination.directory();
        let workspace = spec.and_then(|spec| {
            let mut workspace = spec.project.workspace?;
            // A job from a shared home has run in place.
            workspace.project_dir = workspace.project_dir.or(spec.host.cwd.map(Into::into));
            Some(workspace)
        });
        let workspace = workspace.filter(|it| it.directory().as_deref() == Some(real));

        // Another account must not decide who may access the user's files.
        let masked = if self.is_untrusted { umask() } else { 0 };
        for result in &mut page {
            result.entry.mode &= !masked;
            self.leftovers.remove(&*result.path);
        }

        let is_root_made = workspace.is_none() && is_made(&self.made, real);
        let tops: BTreeSet<&OsStr> = page.iter().filter_map(own_directory).collect();
        let made = tops
            .into_iter()
            .filter(|top| *top != ".zg")
            .map(|top| real.join(top));
        let made: BTreeSet<PathBuf> = made.filter(|top| is_made(&self.made, top)).collect();

        let mut planner = Planner::new(destination, workspace.as_ref(), self.applies_deletions);
        for result in page {
            let top = own_directory(&result).map(|top| real.join(top));
            let creator = if is_root_made {
                Creator::Zg
            } else if result.path.starts_with(CONFLICTS)
                || top.is_some_and(|top| made.contains(&top))
            {
                Creator::ZgInUserDirectory
            } else {
                Creator::User
            };
            planner.add(result, creator, self.is_untrusted);
        }

        let mut plan = planner.finish();
        plan.made = made;
        self.left_out.append(&mut plan.left_out);
        self.leaving_symlinks.append(&mut plan.leaving_symlinks);
        self.has_root_files |= plan.has_root_files;
        self.not_deleted.append(&mut plan.not_deleted);
        Ok(plan)
    }

    /// Opens the directory, creating it if necessary.
    fn open(&mut self) -> io::Result<()> {
        self.is_new = !self.path.exists();
        let handle = if self.is_chosen {
            std::fs::create_dir_all(&self.path)?;
            DirectoryHandle::open(&self.path)?
        } else {
            let here = DirectoryHandle::open(Path::new("."))?;
            here.entry(&self.path)?.create_directory()?
        };

        let real = self.path.canonicalize()?;
        if self.is_new {
            self.made.insert(&real);
        }
        self.destination = Some(Destination::open(handle, &real, self.options.force));
        Ok(())
    }

    /// Asks once for all changes outside the project. Without consent, they count as a failure.
    fn ask_for_outside(&mut self, plans: &mut [Plan]) {
        let places: BTreeSet<&PathBuf> = plans.iter().flat_map(|plan| &plan.places).collect();
        if places.is_empty() {
            return;
        }

        // The prompt names every place, since the reply covers them all.
        let names: Vec<String> = places.into_iter().map(|path| shown(path)).collect();
        let number = self.number;
        let question = format!(
            "job {number} changed files outside the project, in {}. Change them here too?",
            names.join(", ")
        );
        if self.options.force || (self.options.confirm)(&question) {
            return;
        }

        let merge = if self.options.merge { " --merge" } else { "" };
        self.fetched.failed.push(format!(
            "did not change {} outside the project. To do so: zg get {number} . --force{merge}",
            listed(names)
        ));
        for plan in plans {
            plan.drop_outside();
        }
    }

    fn apply(&mut self, connection: &mut Connection, plan: Plan) -> Result<(), Failure> {
        let destination = self.destination.as_mut().expect("a plan has opened it");
        let applied = plan.apply(connection, destination, &mut self.fetched);

        self.replaced.insert(destination.replaced_directory());
        for path in &plan.made {
            self.made.insert(path);
        }
        Ok(applied?)
    }

    /// Counts the conflicts as failures, except those in a cache. Returns true if there is any
    /// failure.
    pub(super) fn has_failed(&mut self) -> bool {
        for (path, why) in std::mem::take(&mut self.fetched.conflicts) {
            let destination = self.destination.as_ref().expect("a plan has opened it");
            if !destination.is_in_cache(as_path(&path)) {
                self.fetched.failed.push(why);
            }
        }
        !self.fetched.failed.is_empty()
    }

    pub(super) fn summary(&self) -> Summary {
        Summary {
            path: self.path.clone(),
            files: self.fetched.files,
            bytes: self.fetched.bytes,
            failed: self.fetched.failed.clone(),
            left_out: self.left_out.clone(),
        }
    }

    fn warn_of_leftovers(&self, notes: &dyn Notes) {
        if !self.leftovers.is_empty() {
            let paths = self.leftovers.iter();
            notes.warn(&format!(
                "warning: {} also has files that are not results of job {}: {}",
                quoted(&self.path),
                self.number,
                listed(paths.map(|path| printable_path(path)))
            ));
        }
    }

    fn note_left_out(&self, notes: &dyn Notes) {
        let number = self.number;
        if self.is_untrusted {
            let left_out = listed(self.left_out.iter().map(|path| shown(path)));
            if !left_out.is_empty() {
                notes.note(&format!(
                    "zg: left out {left_out}: untrusted results must not contain .git, .zgignore, \
                     or a symlink that leaves the directory"
                ));
            }
            return;
        }

        let hint = format!("For all results: zg get {number} job-{number}");
        let symlinks = listed(self.leaving_symlinks.iter().map(|path| shown(path)));
        if !symlinks.is_empty() {
            notes.warn(&format!(
                "zg: left out {symlinks}: a symlink must not point outside the project. {hint}"
            ));
        }

        let others = self.left_out.difference(&self.leaving_symlinks);
        let others = listed(others.map(|path| shown(path)));
        if !others.is_empty() {
            notes.note(&format!("zg: left out {others}. {hint}"));
        }
    }

    /// Reports what was not done, and where replaced files are.
    pub(super) fn note_omissions(&self, notes: &dyn Notes) {
        self.note_left_out(notes);

        let number = self.number;
        if self.has_root_files {
            notes.note(&format!(
                "zg: files from outside the working directory are below .zg/root. To write them \
                 to their own paths: zg get {number} . --merge"
            ));
        }
        if !self.not_deleted.is_empty() {
            notes.note(&format!(
                "zg: job {number} deleted {}; a download of single files deletes nothing",
                listed(self.not_deleted.iter().map(|path| shown(path)))
            ));
        }

        self.warn_of_leftovers(notes);
        for directory in self.replaced.iter().filter(|it| it.exists()) {
            notes.note(&format!(
                "zg: the replaced and deleted files are in {}",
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

fn is_git_index(path: &Path) -> bool {
    path.ends_with("index") && path.iter().any(|name| name == ".git")
}

/// True if a directory does not exist yet, or `zg job get` created it.
fn is_made(made: &ResultDirectories, path: &Path) -> bool {
    let found = path
        .canonicalize()
        .and_then(|real| Ok((real.metadata()?, real)));
    found.map_or(true, |(found, real)| made.contains(&real, &found))
}

/// Returns the name of a worker that has produced a result, and may be another account's.
fn foreign_worker(
    connection: &mut Connection,
    job: &JobRecord,
) -> Result<Option<String>, ClientError> {
    if job.ran_on_own_workers {
        return Ok(None);
    }

    let nodes = connection.nodes()?;
    find_chunk(connection, job, |chunk| {
        let worker = chunk.node.filter(|_| chunk.result.is_some())?;
        let known = nodes.iter().find(|node| node.node == worker);
        let is_trusted = known.is_some_and(|it| it.account.is_none_or(|it| it == job.owner));
        (!is_trusted).then(|| known.map_or(worker.to_string(), |node| node.full_name()))
    })
}

/// Formats a path, relative to the current directory if it is inside it.
fn shown(path: &Path) -> String {
    let here = std::env::current_dir().unwrap_or_default();
    let short = path.strip_prefix(here).unwrap_or(path);
    printable_path(short)
}
