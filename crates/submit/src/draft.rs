//! Builds jobs from requests that refer to things on this machine. It replaces paths, environment
//! variables, local times and `last` with stored files and plain values, lets the client library
//! build the job, and then uploads the missing files.
//!
//! This order ensures that mistakes are found before the first byte is uploaded.

pub mod graph_file;
mod inputs;
mod rows;
mod upload;

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use client::report::{Failure, Notes};
use client::request::{Begin, Referents, StoredSource, Text};
use client::{
    Connection, GraphDraft, JobDraft, JobRequest, LoadedTable, ResultDirectories, SentFiles,
    Staged, Submitted, stage_reader,
};
use content::Source;
use job::{ObjectList, TemplateNames, is_url, split_template, without_dots};
use wire::path::as_path;
use wire::workspace::LAYERS_PATH;
use wire::{FileAddress, limit};

use crate::environment;
use crate::local::program::Program;
use crate::local::{TO_WRITE, absolute_pattern, is_stdin, refuse_url, script};
use crate::plan::{self, Here, LocalOptions};
use crate::resume::{self, EarlierJob, FINGERPRINTS_PATH, Fingerprints};
use crate::table::LocalRows;
use crate::url::{Import, check_destination};
use crate::workspace::sharing::Sharing;
use crate::workspace::{UserRules, computer_id};
pub use inputs::with_followed_chunks;

/// The files and environment variables that a job gets by default.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Defaults {
    /// A workspace and the environment variables of this shell, unless the job is paid or
    /// redundant.
    Workspace,
    /// Like `Workspace`, for a job that the user waits for, so that little has to be uploaded in
    /// advance.
    AttendedWorkspace,
    /// Like `AttendedWorkspace`, for a job whose programs use the current files of this computer.
    /// The caller must serve them (`workspace::live`).
    LiveWorkspace,
    Nothing,
    /// Like `Nothing`, and the job neither inherits the rows of another job nor has to match them.
    Slurm,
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
}

impl Default for PreparedJobs {
    fn default() -> Self {
        Self {
            graph: GraphDraft::new(Vec::new(), Vec::new()),
            tables: Vec::new(),
            notes: Vec::new(),
            imports: Vec::new(),
            gets: BTreeMap::new(),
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
pub struct DraftBuilder<'a> {
    connection: &'a mut Connection,
    notes: &'a dyn Notes,
    defaults: Defaults,
    /// The jobs that have been added so far.
    pub prepared: PreparedJobs,
    referents: Referents,
    /// The programs, images and standard inputs that were read so far.
    files: BTreeMap<PathBuf, Staged>,
    /// The trees and layers to store.
    trees: Vec<upload::ReadTree>,
    /// The tables to store.
    tables: Vec<(Source, Staged)>,
    /// The content of this process's standard input, if a job needs it.
    stdin: Option<(Source, Staged)>,
    /// The job that each job resumes, if any. Empty without `--resume`.
    earlier: Vec<Option<EarlierJob>>,
    /// For each job, the workspace paths of the local files that `--input` names for all chunks.
    named: Vec<Vec<PathBuf>>,
    /// What the workers have in common with this computer, once a job has needed it.
    sharing: Option<Sharing>,
    /// The jobs that import URLs.
    imports: Vec<Import>,
    /// The objects that the URLs in rows resolve to, as far as they have been listed.
    objects: ObjectList,
}

/// Builds the job of a request, and stores its files.
pub fn prepare(
    connection: &mut Connection,
    request: JobRequest,
    defaults: Defaults,
    notes: &dyn Notes,
) -> Result<PreparedJobs, Failure> {
    let mut builder = DraftBuilder::new(connection, defaults, notes);
    builder.add(with_script_options(request, notes)?)?;
    builder.finish()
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

/// True if a stored tree is the working directory or a layer, as in the printed definition of a
/// job.
fn has_project_dir(request: &JobRequest) -> bool {
    request
        .input
        .iter()
        .filter_map(StoredSource::parse)
        .any(|source| source.path.is_empty() || source.path.starts_with(LAYERS_PATH))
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

/// Replaces relative paths on the workers' machines, and local times.
fn replace_local_values(
    request: &mut JobRequest,
    here: &Path,
    names: &TemplateNames<'_>,
) -> Result<(), Failure> {
    for path in [&mut request.cwd, &mut request.stdout, &mut request.stderr]
        .into_iter()
        .flatten()
    {
        if path.0.is_empty() {
            return Err(Failure::usage(
                "the path of --cwd, --stdout or --stderr is empty",
            ));
        }
        refuse_url(path.as_path(), TO_WRITE)?;
        *path = Text(absolute_pattern(here, path.as_path(), names));
    }
    request.submit_dir.get_or_insert(here.into());
    request.begin = request.begin.map(Begin::without_local_time).transpose()?;
    Ok(())
}

impl<'a> DraftBuilder<'a> {
    pub fn new(connection: &'a mut Connection, defaults: Defaults, notes: &'a dyn Notes) -> Self {
        Self {
            connection,
            notes,
            defaults,
            prepared: PreparedJobs::default(),
            referents: Referents {
                ignores_rows: defaults == Defaults::Slurm,
                ..Referents::default()
            },
            files: BTreeMap::new(),
            trees: Vec::new(),
            tables: Vec::new(),
            stdin: None,
            earlier: Vec::new(),
            named: Vec::new(),
            sharing: None,
            imports: Vec::new(),
            objects: ObjectList::default(),
        }
    }

    /// Adds a job, which may depend on those added earlier. The request has passed
    /// `with_script_options`.
    pub fn add(&mut self, request: JobRequest) -> Result<(), Failure> {
        let here = Here::find()?;
        let request = with_followed_chunks(request);
        let mut request = self.connection.completed(request, &mut self.referents)?;
        let rows = self.read_table(&mut request)?;
        inputs::spell_out_replace(&mut request, &rows.names());
        let imported = self.import_urls(&mut request, &rows)?;
        self.take_target(&mut request, &rows.table)?;

        let is_paid = request.protocol.is_some()
            || request.researcher.is_some()
            || request.redundancy.is_some();
        // A printed definition already has its directory, and everything else that it needs.
        let is_final =
            request.submit_dir.is_some() || request.places.is_some() || has_project_dir(&request);
        let has_defaults = !matches!(self.defaults, Defaults::Nothing | Defaults::Slurm)
            && !is_paid
            && !is_final
            && !request.noop;
        environment::settle_variables(&mut request, &rows.names())?;
        if !is_final && !request.slurm {
            environment::add_limits(&mut request);
        }
        replace_local_values(&mut request, &here.path, &rows.names())?;

        let has_local_files = !request.input.is_empty() || !rows.file_columns.is_empty();
        if self.sharing.is_none() && !is_final && (has_defaults || has_local_files) {
            self.sharing = Some(Sharing::detect(self.connection)?);
        }

        let cluster = self.connection.cluster().clone();
        let is_live = self.defaults == Defaults::LiveWorkspace;
        if is_live && is_paid {
            let note = "zg: a paid job gets only its inputs, not your live files";
            self.notes.warn(note);
        }
        let is_attended = is_live || self.defaults == Defaults::AttendedWorkspace;
        let earlier_projects = if is_attended && request.is_cached() && !here.is_in_repository() {
            self.connection.earlier_projects(&request)?
        } else {
            Vec::new()
        };
        let mut options = LocalOptions {
            inputs: Vec::new(),
            chunk_inputs: Vec::new(),
            chunk_stdin: None,
            stored: Vec::new(),
            on_workers: Vec::new(),
            imported,
            built: self.take_built_software(&mut request)?,
            has_defaults,
            is_attended,
            // A file that is not stored cannot be compared with what an earlier run has read.
            stores_little: is_attended && !request.is_cached(),
            earlier_projects,
            is_live,
            rules: UserRules::of_cluster(&cluster.dir)?,
            sharing: self.sharing.clone().unwrap_or_default(),
            computer: computer_id(&cluster),
        };
        self.replace_inputs(&mut request, &rows, &mut options)?;
        options.chunk_stdin = request.stdin.take_if(|word| {
            is_url(&word.0) || rows.names().is_in(&word.0) && !is_stdin(word.as_path())
        });
        if let Some(word) = &mut request.stdin
            && let Some(path) = rows.names().unescape(&word.0)
        {
            word.0 = path;
        }
        self.replace_single_files(&mut request)?;

        let mut plan = plan::plan(&mut request, &rows, &options, &here, self.notes)?;
        if let Some(inheritance) = plan.inheritance {
            let names = rows.names();
            let note = environment::add_defaults(
                self.connection,
                self.notes,
                &mut request,
                &names,
                inheritance,
            )?;
            plan.notes.extend(note);
        }
        let mut compared = resume::files_in_cells(&rows, &here.path)?;
        let mut named = Vec::new();
        for input in &options.inputs {
            let typed = here.path.join(&input.path);
            match input.path.canonicalize().ok().filter(|_| input.is_unplaced) {
                Some(real) if real == without_dots(&typed) => named.push(real),
                // A symlink may lead elsewhere next time, so its path gets a fingerprint.
                Some(real) => {
                    compared.insert(typed.as_os_str().as_bytes().to_vec());
                    named.extend([typed, real]);
                }
                None => named.push(here.path.join(&input.to)),
            }
        }
        self.named.push(named);
        compared.extend(plan.in_place.iter().map(|path| path.0.clone()));
        self.add_objects(&mut request, &plan.urls)?;
        let has_live_files = plan.has_live_files;
        self.add_plan(&mut request, plan)?;

        let mut draft = self.connection.draft(&request, &mut self.referents)?;
        draft.spec.inputs.has_live_files = has_live_files;
        self.add_fingerprints(&mut draft, &rows, compared)?;
        self.prepared.graph.jobs.push(draft);
        self.prepared.tables.push(rows.table);
        Ok(())
    }

    /// Moves `get` and `merge` from a request to the prepared jobs.
    fn take_target(
        &mut self,
        request: &mut JobRequest,
        table: &LoadedTable,
    ) -> Result<(), Failure> {
        let is_merged = std::mem::take(&mut request.merge);
        let to = match request.get.take() {
            Some(to) => to,
            None if is_merged => return Err(Failure::usage("`merge` needs `get`")),
            None => return Ok(()),
        };

        let (prefix, _) = split_template(&to.0, &table.table);
        if is_url(&to.0) {
            request.destination = Some(check_destination(&to)?.to_owned());
        } else if request.is_cached() && !prefix.is_empty() {
            // Otherwise a program that lists its directory would miss the cache once the results
            // have been downloaded there.
            let directory = as_path(prefix);
            ResultDirectories::make(directory).map_err(|error| Failure::io(directory, &error))?;
        }

        let position = self.prepared.graph.jobs.len();
        self.prepared
            .gets
            .insert(position, ResultTarget { to, is_merged });
        Ok(())
    }

    /// Records the files and URLs of single rows and the paths in `named`, so that `--resume` can
    /// tell which have changed.
    fn add_fingerprints(
        &mut self,
        draft: &mut JobDraft,
        rows: &LocalRows,
        named: BTreeSet<Vec<u8>>,
    ) -> Result<(), Failure> {
        if draft.spec.input_at(FINGERPRINTS_PATH).is_some() {
            return Ok(());
        }
        if named.is_empty() && draft.spec.project.chunk_inputs.is_empty() {
            return Ok(());
        }

        let files = SentFiles::new(&draft.spec, LoadedTable::default(), |position| {
            let mut trees = self.trees.iter().map(|read| &read.tree);
            let found = trees.find(|tree| tree.staged().file == draft.inputs[position]);
            Ok(found.map(|tree| tree.tree().clone()))
        })?;
        let fingerprints = Fingerprints::find(rows, named, &files, &self.objects)?;

        let (content, staged) = stage_reader(&fingerprints.encode()[..])?;
        draft.add_input(staged, FINGERPRINTS_PATH.into());
        self.tables.push((content, staged));
        Ok(())
    }

    /// Lets the jobs that were added take over results of the job or graph that `word` selects. An
    /// empty `word` selects the newest matching one.
    pub fn resume(&mut self, word: &str) -> Result<(), Failure> {
        let graph = &self.prepared.graph;
        self.earlier = resume::find_earlier(self.connection, self.notes, word, graph)?;
        Ok(())
    }

    /// Stores the files of the jobs, submits their imports, and returns the jobs.
    pub fn finish(mut self) -> Result<PreparedJobs, Failure> {
        let jobs = &self.prepared.graph.jobs;
        for warning in self.connection.check_machine_names(jobs)? {
            self.notes.warn(&warning);
        }

        self.upload()?;
        self.prepared.graph.resumed = resume::decide(
            self.connection,
            self.notes,
            self.earlier,
            &mut self.prepared.graph.jobs,
            &self.prepared.tables,
            &self.named,
            &self.imports,
        )?;

        for Import { draft, summary, .. } in &self.imports {
            let submitted = self.connection.submit(draft)?;
            self.notes
                .note(&format!("zg: job {} imports {summary}", submitted.number));
            self.prepared.imports.push(submitted);
        }
        Ok(self.prepared)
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
    fn input(&mut self, staged: Staged, path: Vec<u8>) -> Text {
        StoredSource {
            address: self.address(staged),
            path,
            is_executable: staged.executable,
            modified_ns: None,
        }
        .text()
    }
}
