//! Builds jobs from requests that refer to things on this computer. Each job passes these steps:
//!
//! 1. **Complete** the request with its rows, and with what it inherits (`complete.rs`). No later
//!    step changes the request.
//! 2. **Observe** this computer and the cluster (`observe.rs`).
//! 3. **Choose** how the job gets its files (`crate::mode`). This is pure.
//! 4. **Select** the files (`crate::select`), and hash them.
//! 5. **Build** the job's definition (`build.rs`). This is pure.
//!
//! Then the missing files of all jobs are uploaded (`upload.rs`). This order ensures that mistakes
//! are found before the first byte is uploaded.

mod build;
mod complete;
mod copy_consent;
pub mod graph_file;
mod inputs;
mod local_files;
mod observe;
mod trees;
mod upload;
mod worker_data;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::PathBuf;

use client::admin::usage::largest_jobs;
use client::report::{Failure, Notes};
use client::request::{Referents, StoredSource, Text};
use client::{Connection, GraphDraft, JobRequest, LoadedTable, Staged, Submitted};
use content::Source;
use job::ObjectList;
use wire::path::RelativePath;
use wire::{ErrorCode, FileAddress, Hash, limit};

use crate::environment::consent;
use crate::local::program::Program;
use crate::local::script;
use crate::mode::{Caller, Mode, Submission, has_project_dir};
use crate::resume::{self, LocalFiles, NewJobs, Resume, StagePlan};
use crate::select::{ObservedJob, Selection, select};
use crate::surroundings::Here;
use crate::tree::{FileStamp, HashIndex};
use crate::url::Import;
use crate::workspace::sharing::Sharing;
use build::Additions;
pub use complete::with_followed_chunks;
pub use trees::StagedTrees;

/// The options that concern a submission as a whole.
#[derive(Clone, Debug, Default)]
pub struct PrepareOptions {
    pub resume: Option<Resume>,
    /// The files that define the jobs, such as the notebook that submits them.
    pub sources: Vec<PathBuf>,
    /// If true, the jobs are only planned, and their files are not stored.
    pub is_dry_run: bool,
    pub purpose: Purpose,
}

/// What the caller does with the prepared jobs.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Purpose {
    /// It submits them with `StagedTrees::submit`, so saved trees need not be looked up first.
    SubmitWithTrees,
    #[default]
    Submit,
    /// It prints their definitions, which must be the same each time.
    Print,
}

/// Jobs whose files are stored.
pub struct PreparedJobs {
    pub graph: GraphDraft,
    /// The table of each job.
    pub tables: Vec<LoadedTable>,
    /// The notes about these jobs that were shown to the user.
    pub notes: Vec<String>,
    /// The already submitted jobs that import the URLs of the prepared jobs.
    pub imports: Vec<Submitted>,
    /// The destinations of the jobs' results, by job index.
    pub gets: BTreeMap<usize, ResultTarget>,
    /// For each job, which of its chunks run.
    pub plans: Vec<StagePlan>,
    pub trees: StagedTrees,
}

impl Default for PreparedJobs {
    fn default() -> Self {
        Self {
            graph: GraphDraft::new(Vec::new(), Vec::new()),
            tables: Vec::new(),
            notes: Vec::new(),
            imports: Vec::new(),
            gets: BTreeMap::new(),
            plans: Vec::new(),
            trees: StagedTrees::default(),
        }
    }
}

/// The values of `--get` and `--merge`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ResultTarget {
    /// A directory or a URL.
    pub to: Text,
    pub is_merged: bool,
}

/// Builds jobs that are submitted together.
struct DraftBuilder<'a> {
    connection: &'a mut Connection,
    notes: &'a dyn Notes,
    caller: Caller,
    /// The jobs that have been added so far.
    prepared: PreparedJobs,
    referents: Referents,
    /// The programs, images and standard inputs that were read so far.
    files: BTreeMap<PathBuf, Staged>,
    /// True if the trees of the same files may differ from those of an earlier command.
    may_vary: bool,
    /// True if there is only one job.
    is_single: bool,
    /// The tables to store.
    tables: Vec<(Source, Staged)>,
    /// The content of this process's standard input, if a job needs it.
    stdin: Option<(Source, Staged)>,
    /// For each job, what `--resume` compares of its files.
    local_files: Vec<LocalFiles>,
    /// The files that the tables and the jobs were read from.
    sources: Vec<PathBuf>,
    /// See `Selection::reminder`.
    reminders: Vec<String>,
    /// What the workers have in common with this computer, once a job has needed it.
    sharing: Option<Sharing>,
    /// The jobs that import URLs.
    imports: Vec<Import>,
    /// The objects that the URLs in rows resolve to, as far as they have been listed.
    objects: ObjectList,
    /// The directories of workers that the current job reads.
    worker_data: worker_data::WorkerData,
}

/// Builds the job of a request, and stores its files.
pub fn prepare(
    connection: &mut Connection,
    request: JobRequest,
    options: &PrepareOptions,
    caller: Caller,
    notes: &dyn Notes,
) -> Result<PreparedJobs, Failure> {
    let mut builder = DraftBuilder::new(connection, options, caller, notes);
    builder.add(with_script_options(request, notes)?)?;
    builder.finish(options)
}

/// Checks the program of a request. If it is a local script, adds the options in its `#ZG` lines.
pub fn with_script_options(request: JobRequest, notes: &dyn Notes) -> Result<JobRequest, Failure> {
    check_command_size(&request.command)?;
    if request.program.is_some() || request.program_file.is_some() || has_project_dir(&request) {
        return Ok(request);
    }

    let command: Vec<OsString> = request
        .command
        .iter()
        .map(|word| word.as_os_str().into())
        .collect();
    let Program::Local { path, head } = Program::of(&command, &request)? else {
        script::warn_of_unsent(&command, notes);
        return Ok(request);
    };

    if head.is_empty() {
        return Err(Failure::usage(format!(
            "program {} is empty",
            path.display()
        )));
    }
    script::check_startable(&path, &head)?;
    script::warn_of_unread(script::PREFIX, &path, &head, notes);
    Ok(request.over(&script::flags(&path, &head)?)?)
}

fn check_command_size(command: &[Text]) -> Result<(), Failure> {
    let size: usize = command.iter().map(|word| word.0.len() + 1).sum();
    if size > limit::ARGUMENTS_SIZE_MAX {
        let max = limit::ARGUMENTS_SIZE_MAX;
        return Err(Failure::usage(format!(
            "the arguments total {size} bytes; the limit is {max}"
        ))
        .hint(
            "Pass them in a file with --input, or with --each-line to run one chunk for each line",
        ));
    }
    Ok(())
}

impl<'a> DraftBuilder<'a> {
    fn new(
        connection: &'a mut Connection,
        options: &PrepareOptions,
        caller: Caller,
        notes: &'a dyn Notes,
    ) -> Self {
        Self {
            connection,
            notes,
            caller,
            prepared: PreparedJobs::default(),
            referents: Referents {
                ignores_rows: caller == Caller::Slurm,
                ..Referents::default()
            },
            files: BTreeMap::new(),
            may_vary: options.purpose != Purpose::Print,
            is_single: true,
            tables: Vec::new(),
            stdin: None,
            local_files: Vec::new(),
            sources: Vec::new(),
            reminders: Vec::new(),
            sharing: None,
            imports: Vec::new(),
            objects: ObjectList::default(),
            worker_data: Default::default(),
        }
    }

    /// Adds a job, which may depend on those added earlier. The request has passed
    /// `with_script_options`.
    fn add(&mut self, request: JobRequest) -> Result<(), Failure> {
        let here = Here::find()?;
        let (request, rows) = self.complete(request)?;
        let submission = Submission::of(&request, self.caller);

        let seen = self.observe(&request, submission, &rows, here)?;
        let mut mode = Mode::choose(&request, self.caller, submission, &seen.surroundings)?;
        if self.is_single && rows.array.count() == 1 {
            mode = mode.of_single_chunk(&request);
        }
        let job = ObservedJob {
            request: &request,
            rows: &rows,
            environment: &seen.environment,
            inputs: &seen.inputs,
            surroundings: &seen.surroundings,
            mode: &mode,
        };

        let mut selection = select(job)?;
        if mode.needs_copy_consent(&request, &seen.surroundings, &selection.project) {
            copy_consent::ask(self.connection, self.notes, &seen.surroundings.sharing)?;
        }
        let additions = self.additions(job, &mut selection)?;
        let definition = build::definition(job, seen.options, &selection, additions);

        let mut draft = self.connection.draft(&definition, &mut self.referents)?;
        draft.spec.inputs.has_live_files = mode.has_live_files(&request, &selection.project);
        let local_files = self.add_fingerprints(&mut draft, job, &selection)?;
        self.local_files.push(local_files);
        self.sources.extend_from_slice(&rows.files);
        if draft.spec.cache.is_some() && !job::can_reuse(&draft.spec) {
            self.add_note(
                "--cache reuses nothing in copy mode, which cannot record what a program reads",
            );
        }

        if let Some(to) = request.get {
            let is_merged = request.merge;
            let position = self.prepared.graph.jobs.len();
            self.prepared
                .gets
                .insert(position, ResultTarget { to, is_merged });
        }
        self.prepared.graph.jobs.push(draft);
        self.prepared.tables.push(rows.table);
        Ok(())
    }

    /// Acts on a selection: explains it, asks about environment variables, lists the URLs of the
    /// rows, and hashes the trees, which it takes out of the selection.
    fn additions(
        &mut self,
        job: ObservedJob<'_>,
        selection: &mut Selection,
    ) -> Result<Additions, Failure> {
        let ObservedJob {
            request,
            surroundings,
            mode,
            ..
        } = job;
        if let Some(record) = &selection.record {
            record.save()?;
        }

        let project = &selection.project;
        let mut notes = selection.notes.clone();
        self.reminders.extend(selection.reminder.take());
        if let Some(warning) = mode.live_warning(request, project) {
            self.notes.warn(&format!("zg: {warning}"));
        } else {
            notes.extend(mode.copy_note(request, surroundings, project, &selection.left_out));
        }

        let mut additions = Additions {
            environment: job.environment.clone(),
            inputs: Vec::new(),
            stores: request.stores.clone(),
        };
        if let Some(inheritance) = mode.inheritance(surroundings, project) {
            additions.environment.is_git_index_stale = selection.is_git_index_stale;
            let environment = &mut additions.environment;
            let offered = environment.offered(inheritance, selection.is_program_unknown);
            let consent = consent::decide(self.connection, self.notes, &offered)?;
            environment.add_defaults(offered, &consent, inheritance, &job.rows.names());
            notes.extend(consent.note);
        }
        self.add_objects(job, &selection.urls, &mut additions)?;
        additions.inputs.extend(self.stage_trees(job, selection)?);

        for note in notes {
            self.add_note(&note);
        }
        Ok(additions)
    }

    fn add_note(&mut self, note: &str) {
        let line = format!("zg: {note}");
        if !self.prepared.notes.contains(&line) {
            self.prepared.notes.push(line);
        }
    }

    fn add_new_reminders(&mut self) -> Result<(), Failure> {
        for reminder in std::mem::take(&mut self.reminders) {
            let mut shown = HashIndex::of_notes(Here::find()?.project_dir());
            let stamp = FileStamp::of_bytes(reminder.as_bytes());
            if shown.peek(stamp).is_none() {
                self.add_note(&reminder);
                shown.insert(stamp, Hash::NIL);
                shown.save();
            }
        }
        Ok(())
    }

    /// Decides what the jobs take over from earlier ones, stores their files, submits their imports,
    /// and returns the jobs.
    fn finish(mut self, options: &PrepareOptions) -> Result<PreparedJobs, Failure> {
        for warning in self
            .connection
            .check_machine_names(&self.prepared.graph.jobs)?
        {
            self.notes.warn(&warning);
        }

        self.sources.extend_from_slice(&options.sources);
        let trees = self
            .prepared
            .trees
            .trees()
            .map(|(file, tree)| (file, &**tree));
        let new = NewJobs {
            tables: &self.prepared.tables,
            files: &self.local_files,
            trees: &trees.collect(),
            imports: &self.imports,
            sources: &self.sources,
            is_dry_run: options.is_dry_run,
        };
        let graph = &mut self.prepared.graph;
        self.prepared.plans = match &options.resume {
            Some(resume) => resume::apply(self.connection, self.notes, resume, graph, new)?,
            None => Vec::from_iter(
                graph
                    .jobs
                    .iter()
                    .map(|job| StagePlan::of_all(job, "--resume is not given")),
            ),
        };
        if options.is_dry_run {
            return Ok(self.prepared);
        }

        self.add_new_reminders()?;
        let is_optimistic = options.purpose == Purpose::SubmitWithTrees && options.resume.is_none();
        self.upload(is_optimistic)
            .map_err(|failure| self.with_largest_jobs(failure))?;
        for Import { draft, summary, .. } in &self.imports {
            let submitted = self.connection.submit(draft)?;
            self.notes
                .note(&format!("zg: job {} imports {summary}", submitted.number));
            self.prepared.imports.push(submitted);
        }
        Ok(self.prepared)
    }

    /// Full storage deletes no job early, so the user has to choose one.
    fn with_largest_jobs(&mut self, failure: Failure) -> Failure {
        let jobs = failure
            .has_code(ErrorCode::DiskFull)
            .then(|| self.connection.jobs(true));
        match jobs.and_then(Result::ok).and_then(largest_jobs) {
            Some((names, largest)) => failure.hint(format!(
                "The largest jobs are {names}. To delete one: zg job remove {largest}"
            )),
            None => failure,
        }
    }

    /// The address of a file, which the request may then use even if the file is not stored yet.
    fn address(&mut self, staged: Staged) -> FileAddress {
        let address = FileAddress {
            file: staged.file,
            piece: staged.piece,
        };
        self.referents.files.insert(address, staged);
        address
    }

    /// The value of `input` that puts a file at its path.
    fn input(&mut self, staged: Staged, path: RelativePath) -> Text {
        StoredSource {
            address: self.address(staged),
            path,
            is_executable: staged.executable,
            modified_ns: None,
        }
        .text()
    }
}
