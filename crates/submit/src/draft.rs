//! Builds jobs from requests that name things of this machine: replaces paths, variables, local times and `last` by
//! stored files and plain values, lets the client library build the job, then uploads what is missing.
//!
//! In this order, mistakes are found before the first byte is uploaded.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};

use client::quantity::size_text;
use client::report::{Failure, Notes};
use client::request::{After, Begin, CacheChoice, FutureResults, Referents, StoredSource, Text};
use client::{
    Connection, GraphDraft, HashIndex, InputSource, JobRequest, LoadedTable, LocalTree, Staged,
    Submitted, Trust, shape, stage_reader,
};
use content::Source;
use wire::job::{
    CHUNK_FILES_PATH, FilePlace, JobMount, MountKind, Project, TableFactor, WORK_DIRECTORY,
    as_path, is_url,
};
use wire::{FileAddress, FileId, limit};

use crate::command::Program;
use crate::local::{TO_WRITE, absolute_pattern, inner_path, inputs, is_stdin, refuse_url, source};
use crate::project::{self, Here, LocalOptions, ProjectPlan, UnkeyedFiles};
use crate::results::{self, PlacedInput};
use crate::table::{Cells, LocalRows, RemoteRows};
use crate::transfer::{self, Import, Transfers};
use crate::{resume, script};

pub const NO_FOLDER: &str = "zg: this folder was not sent; if the program needs it, add --input .";

/// What a job gets without an option that names it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Defaults {
    /// The folder, the environment and the variables that its command needs, unless the job is paid or redundant.
    Project,
    Nothing,
}

/// Jobs whose files are stored.
pub struct PreparedJobs {
    pub graph: GraphDraft,
    /// The table of each job.
    pub tables: Vec<LoadedTable>,
    /// What to print if a chunk fails: what was sent, or how to send more.
    pub advice: Vec<String>,
    /// The jobs that import their URLs. They have been submitted.
    pub imports: Vec<Submitted>,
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
    /// The trees to store. `true` for one that the line about what was sent names.
    trees: Vec<(LocalTree, bool)>,
    /// The tables to store.
    tables: Vec<(Source, Staged)>,
    /// The content of this process's standard input, if a job needs it.
    stdin: Option<(Source, Staged)>,
    /// The lines that say what is sent.
    sent: Vec<String>,
    /// The jobs that import URLs.
    imports: Vec<Import>,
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
    if request.program.is_some() || request.program_file.is_some() || has_folder(&request) {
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
    script::check_line_ends(&path, &head)?;
    script::warn_of_unread(script::PREFIX, &path, &head, notes);
    Ok(request.over(&script::flags(&path, &head)?)?)
}

/// True if a stored tree is the working directory, as in the printed definition of a job.
fn has_folder(request: &JobRequest) -> bool {
    request
        .input
        .iter()
        .filter_map(StoredSource::parse)
        .any(|source| source.path.is_empty())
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

/// Fails if a job has too many inputs. It is called before further ones are read.
fn check_count(count: usize, hint: &str) -> Result<(), Failure> {
    if count > limit::INPUTS_MAX {
        return Err(Failure::usage(format!(
            "{count} inputs given, the limit is {}",
            limit::INPUTS_MAX
        ))
        .hint(hint));
    }
    Ok(())
}

/// Replaces relative paths on the workers' machines, and local times.
fn replace_local_values(request: &mut JobRequest, here: &Path) -> Result<(), Failure> {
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
        *path = Text(absolute_pattern(here, path.as_path()));
    }
    request.submit_dir.get_or_insert(here.into());
    request.begin = request.begin.map(Begin::without_local_time).transpose()?;
    Ok(())
}

/// The path in the working directory of an input that is stored, or will be a result.
fn stored_path(word: &Text, referents: &Referents) -> Option<PathBuf> {
    if let Some(source) = StoredSource::parse(word) {
        return Some(as_path(&source.path).to_owned());
    }
    let results = FutureResults::parse(word)?;
    Some(
        as_path(
            &results
                .input(referents.job("input", results.job).ok()?)
                .ok()?
                .to,
        )
        .to_owned(),
    )
}

/// Reads the factors of one request from the cluster.
struct ClusterRows<'a, 'b> {
    builder: &'a mut DraftBuilder<'b>,
    inputs: &'a [StoredSource],
    /// The request, without its table.
    options: JobRequest,
}

impl RemoteRows for ClusterRows<'_, '_> {
    fn stored(&mut self, position: usize) -> Result<Vec<u8>, Failure> {
        let input = self
            .inputs
            .iter()
            .find(|input| input.path == TableFactor::input_path(position));
        let missing = || {
            Failure::usage(format!(
                "factor {position} of the table is stored, but is not an input"
            ))
        };
        let address = input.ok_or_else(missing)?.address;
        // The table of an earlier job of the same graph is not stored yet.
        let mut pending = self
            .builder
            .prepared
            .tables
            .iter()
            .flat_map(|table| &table.stored);
        if let Some(bytes) =
            pending.find(|bytes| FileId::of(content::hash_bytes(bytes)) == address.file)
        {
            return Ok(bytes.clone());
        }
        let mut bytes = Vec::new();
        self.builder.connection.read_to(address, &mut bytes)?;
        Ok(bytes)
    }

    fn objects(&mut self, column: &str, url: &Text) -> Result<Cells, Failure> {
        Transfers::of(&self.options)?.rows(self.builder.connection, self.builder.notes, column, url)
    }
}

impl<'a> DraftBuilder<'a> {
    pub fn new(connection: &'a mut Connection, defaults: Defaults, notes: &'a dyn Notes) -> Self {
        let (referents, files, trees, tables, stdin, sent, imports) = Default::default();
        let prepared = PreparedJobs {
            graph: GraphDraft::new(Vec::new(), Vec::new()),
            tables: Vec::new(),
            advice: Vec::new(),
            imports: Vec::new(),
        };
        Self {
            connection,
            notes,
            defaults,
            prepared,
            referents,
            files,
            trees,
            tables,
            stdin,
            sent,
            imports,
        }
    }

    /// Adds a job, which may depend on those added earlier. The request has passed `with_script_options`.
    pub fn add(&mut self, request: JobRequest) -> Result<(), Failure> {
        let here = Here::find()?;
        let mut request = self.connection.completed(request, &mut self.referents)?;
        let rows = self.read_table(&mut request)?;
        self.import_urls(&mut request, &rows)?;
        let is_paid = request.protocol.is_some()
            || request.researcher.is_some()
            || request.redundancy.is_some();
        // A printed definition has its directory, and everything else that it needs.
        let is_final =
            request.submit_dir.is_some() || request.places.is_some() || has_folder(&request);
        let has_defaults =
            self.defaults == Defaults::Project && !is_paid && !is_final && !request.noop;
        project::settle_variables(&mut request, &rows.names())?;
        replace_local_values(&mut request, &here.path)?;
        let built = self.take_built_software(&mut request)?;
        let unkeyed = request
            .is_cached()
            .then(|| self.unkeyed_files(&request, &rows))
            .transpose()?;
        let mut options = LocalOptions {
            has_defaults,
            has_built_software: !built.is_empty(),
            unkeyed,
            ..LocalOptions::default()
        };
        self.replace_inputs(&mut request, &rows, &mut options)?;
        options.chunk_stdin = request
            .stdin
            .take_if(|word| rows.names().is_in(&word.0) && !is_stdin(word.as_path()));
        self.replace_single_files(&mut request)?;
        let mut plan = project::plan(&mut request, &rows, options, &here)?;
        request.software.clear();
        plan.project.mounts.splice(..0, built);
        let row_files = plan.row_files.take();
        self.add_plan(&mut request, plan)?;
        let draft = self.connection.draft(&request, &mut self.referents)?;
        if let Some(files) = row_files {
            files.save(draft.job);
        }
        self.prepared.graph.jobs.push(draft);
        self.prepared.tables.push(rows.table);
        Ok(())
    }

    /// Lets the only job take over the results of the one that `word` selects.
    pub fn resume(&mut self, word: &str) -> Result<(), Failure> {
        let PreparedJobs { graph, tables, .. } = &mut self.prepared;
        let draft = &graph.jobs[0];
        let id = draft
            .spec
            .input_at(CHUNK_FILES_PATH)
            .map(|position| draft.inputs[position]);
        let files = self
            .trees
            .iter()
            .find(|(tree, _)| Some(tree.staged().file) == id)
            .map(|(tree, _)| tree.tree());
        graph.resumed.push(resume::resumption(
            self.connection,
            self.notes,
            word,
            draft,
            &tables[0],
            files,
        )?);
        Ok(())
    }

    /// Stores the files of the jobs, submits their imports, and returns the jobs.
    pub fn finish(mut self) -> Result<PreparedJobs, Failure> {
        self.upload()?;
        for Import { draft, summary, .. } in &self.imports {
            let submitted = self.connection.submit(draft)?;
            self.notes
                .note(&format!("zg: job {} imports {summary}", submitted.number));
            self.prepared.imports.push(submitted);
        }
        Ok(self.prepared)
    }

    /// Reads the table of a request. Its large factors become inputs.
    fn read_table(&mut self, request: &mut JobRequest) -> Result<LocalRows, Failure> {
        let inputs: Vec<StoredSource> = request
            .input
            .iter()
            .filter_map(StoredSource::parse)
            .collect();
        let stored = |position| {
            inputs
                .iter()
                .find(|input| input.path == TableFactor::input_path(position))
        };
        let options = JobRequest {
            table: Default::default(),
            ..request.clone()
        };
        let rows = LocalRows::read(
            request,
            &mut ClusterRows {
                builder: self,
                inputs: &inputs,
                options,
            },
        )?;
        if !rows.object_columns.is_empty() {
            transfer::add_store_variables(request);
        }
        for (position, bytes) in rows.table.stored.iter().enumerate() {
            if !bytes.is_empty() && stored(position).is_none() {
                let (content, staged) = stage_reader(&bytes[..])?;
                request
                    .input
                    .push(self.input(PlacedInput::new(staged, TableFactor::input_path(position))));
                self.tables.push((content, staged));
            }
        }
        if request.submit_dir.is_none() {
            rows.warn(request, self.notes);
            let (count, all) = (rows.array.count(), rows.table.table.count());
            if count < all {
                self.notes.note(&format!(
                    "zg: --array selects {count} of the {all} rows; to repeat each row, use --param"
                ));
            }
        }
        Ok(rows)
    }

    /// Replaces each URL among the inputs by the results of a job that imports it.
    fn import_urls(&mut self, request: &mut JobRequest, rows: &LocalRows) -> Result<(), Failure> {
        for position in 0..request.input.len() {
            let word = &request.input[position];
            if !is_url(&word.0) {
                continue;
            }
            if rows.names().is_in(&word.0) {
                let hint = "Use --each-file with a pattern such as 's3://BUCKET/*.csv', or import the whole prefix";
                return Err(
                    Failure::usage(format!("--input {word}: a URL cannot have a column"))
                        .hint(hint),
                );
            }
            let import = Transfers::of(request)?.import(
                self.connection,
                self.notes,
                word,
                &mut self.referents,
            )?;
            // Jobs of a graph that name the same URL in the same way share its import.
            let same = self
                .imports
                .iter()
                .find(|known| known.draft.spec == import.draft.spec);
            request.input[position] = match same {
                Some(known) => FutureResults::parse(&import.input)
                    .expect("it is one")
                    .with_job(&known.draft.job.to_string()),
                None => import.input.clone(),
            };
            if same.is_none() {
                self.imports.push(import);
            }
        }
        Ok(())
    }

    fn unkeyed_files(
        &mut self,
        request: &JobRequest,
        rows: &LocalRows,
    ) -> Result<UnkeyedFiles, Failure> {
        let mut unkeyed = UnkeyedFiles::new(request, rows)?;
        for word in request.each_parents() {
            unkeyed.rows.inherit(
                word.parse()
                    .or_else(|_| self.connection.job(&word).map(|job| job.job))?,
            );
        }
        Ok(unkeyed)
    }

    /// The number of the newest job if `word` is `last`.
    fn last_job(&mut self, word: &str) -> Result<Option<String>, Failure> {
        if word != "last" {
            return Ok(None);
        }
        Ok(Some(self.connection.job_or_graph(word)?.number.to_string()))
    }

    /// Turns each `--software job:JOB/DIR` into an input, and returns the mounts at the paths where they were built.
    fn take_built_software(&mut self, request: &mut JobRequest) -> Result<Vec<JobMount>, Failure> {
        let mut mounts = Vec::new();
        for word in request
            .software
            .extract_if(.., |word| FutureResults::parse(word).is_some())
            .collect::<Vec<Text>>()
        {
            let wanted = FutureResults::parse(&word).expect("it was selected for that");
            let inner = inner_path(Path::new(wanted.path)).filter(|_| wanted.target.is_none());
            let wrong = || {
                Failure::usage(format!("--software {word} does not name a directory"))
                    .hint("For example: job:build/venv")
            };
            let earlier = self
                .prepared
                .graph
                .jobs
                .iter()
                .find(|draft| draft.job.to_string() == wanted.job);
            let spec = match earlier {
                Some(draft) => draft.spec.clone(),
                None => {
                    self.connection
                        .job(wanted.job)
                        .and_then(|job| self.connection.definition(&job))?
                        .spec
                }
            };
            let folder = spec
                .project
                .folder
                .as_deref()
                .or(spec.host.cwd.as_deref())
                .map_or(Path::new(WORK_DIRECTORY), as_path);
            let path = folder.join(inner.ok_or_else(wrong)?);
            request.input.push(Text(
                [
                    &word.0[..],
                    b":",
                    &FilePlace::Outside(path.clone()).input_path(),
                ]
                .concat(),
            ));
            mounts.push(JobMount {
                path: Text::from(path).0,
                kind: MountKind::Prefix,
            });
        }
        Ok(mounts)
    }

    /// Replaces `last`, and the results that exist by stored files. Moves the local inputs to `options`.
    fn replace_inputs(
        &mut self,
        request: &mut JobRequest,
        rows: &LocalRows,
        options: &mut LocalOptions,
    ) -> Result<(), Failure> {
        for condition in &mut request.after {
            if let After::Job { job, .. } = condition
                && let Some(number) = self.last_job(job)?
            {
                *job = number;
            }
        }
        if let Some(CacheChoice::Jobs(words)) = &mut request.cache {
            for word in words {
                *word = self.last_job(word)?.unwrap_or_else(|| word.clone());
            }
        }
        let mut has_replaced = false;
        let (listed, mut placed) = (request.uses.clone(), Vec::new());
        for word in std::mem::take(&mut request.input) {
            // The inputs of a printed request are final, even if they contain the text of `-I`.
            let results = FutureResults::parse(&word);
            if results
                .as_ref()
                .is_some_and(|results| listed.contains(&results.job.into()))
                || StoredSource::parse(&word).is_some()
            {
                placed.push(word);
                continue;
            }
            let is_varying = rows.names().is_in(&word.0);
            if is_varying && results.is_none() {
                options.chunk_inputs.push(word);
                continue;
            }
            let target = results.as_ref().and_then(|results| results.target);
            if is_varying && target.is_some_and(|target| !rows.names().is_in(target.as_bytes())) {
                let message =
                    format!("--input {word}: the results of all rows would get the same path");
                return Err(Failure::usage(message)
                    .hint("For a chunk's own results, write job:JOB.%{CHUNK}/PATH"));
            }
            let mut words = BTreeSet::new();
            rows.for_each(if is_varying { u64::MAX } else { 1 }, |values| {
                words.insert(values.argument(&word.0));
                check_count(words.len(), "Pass all results of the job: --input job:JOB")
            })?;
            for word in words.into_iter().map(Text) {
                match results {
                    Some(_) => self.add_results(word, request, &mut placed)?,
                    None => options.inputs.extend(inputs(word.as_os_str())?),
                }
            }
            // The text of `-I` may be meant only for results.
            let words = || {
                request
                    .command
                    .iter()
                    .chain(&request.shell)
                    .chain(&options.chunk_inputs)
            };
            has_replaced |= is_varying
                && request
                    .replace
                    .as_ref()
                    .is_some_and(|text| !words().any(|word| text.is_in(&word.0)));
        }
        if has_replaced && options.chunk_inputs.is_empty() {
            request.replace = None;
        }
        request.input = placed;
        self.connection.look_up(
            &JobRequest {
                after: Vec::new(),
                ..request.clone()
            },
            &mut self.referents,
        )?;
        options.stored = request
            .input
            .iter()
            .filter_map(|word| stored_path(word, &self.referents))
            .collect();
        options.stored.retain(|path| !path.starts_with(".zg"));
        Ok(())
    }

    /// Adds results of another job to `placed`. Existing results become stored files. The others stay as they are, and
    /// so do those that each chunk reads from its counterpart.
    fn add_results(
        &mut self,
        mut word: Text,
        request: &mut JobRequest,
        placed: &mut Vec<Text>,
    ) -> Result<(), Failure> {
        let wanted = FutureResults::parse(&word)
            .ok_or_else(|| Failure::usage(format!("--input {word} is not UTF-8")))?;
        if let Some(number) = self.last_job(wanted.job)? {
            word = wanted.with_job(&number);
        }
        let wanted = FutureResults::parse(&word).expect("it still begins with job:");
        let needs = JobRequest {
            name: request.name.clone(),
            after: request.after.clone(),
            input: vec![word.clone()],
            ..JobRequest::default()
        };
        self.connection.look_up(&needs, &mut self.referents)?;
        let parent = self.referents.job("input", wanted.job)?;
        let is_awaited = self
            .referents
            .dependencies(&request.after)?
            .iter()
            .any(|after| after.is_on(parent.job));
        // `.finished` selects the chunks that have finished by now, unless this job waits for the other one anyway.
        let do_exist = wanted.is_partial && !is_awaited
            || parent.has_ended && !wanted.is_same_chunk && !wanted.is_merged;
        if !do_exist {
            placed.push(word);
            return Ok(());
        }
        let job = self.connection.job_by_id(parent.job)?;
        let inputs = results::as_inputs(self.connection, self.notes, &job, &wanted)?;
        check_count(
            placed.len() + inputs.len(),
            "Pass all results of the job: --input job:JOB",
        )?;
        placed.extend(inputs.into_iter().map(|input| self.input(input)));
        request.uses.push(job.number.to_string().into());
        Ok(())
    }

    /// Hashes the local files of a job, and makes them its inputs.
    fn add_plan(&mut self, request: &mut JobRequest, plan: ProjectPlan) -> Result<(), Failure> {
        let ProjectPlan {
            project,
            trees,
            remarks,
            notes,
            lacks_folder,
            row_files: _,
        } = plan;
        let has_own = request.places.is_some() && project != Project::default();
        if has_own
            || has_folder(request) && trees.iter().any(|tree| tree.paths.contains(&Vec::new()))
        {
            let hint = "Store them with zg file put, and add them as --input UUID:PATH";
            return Err(Failure::usage(
                "this definition has its folder already, so local files cannot be added",
            )
            .hint(hint));
        }
        if project != Project::default() {
            request.places = Some(project.into());
        }
        let mut titles = Vec::new();
        for planned in trees {
            let tree = LocalTree::read(
                &planned.root,
                &planned.set,
                &mut HashIndex::of_sent(&planned.root),
            )?;
            for path in planned.paths {
                request
                    .input
                    .push(self.input(PlacedInput::new(tree.staged(), path)));
            }
            titles.extend(
                planned
                    .title
                    .iter()
                    .map(|title| format!("{title} ({})", shape::tree_text(tree.tree()))),
            );
            if self
                .trees
                .iter()
                .all(|(known, _)| known.staged() != tree.staged())
            {
                self.trees.push((tree, planned.title.is_some()));
            }
        }
        let sent = (!titles.is_empty()).then(|| format!("sent {}", titles.join(", ")));
        let line = sent
            .into_iter()
            .chain(remarks)
            .collect::<Vec<String>>()
            .join("; ");
        for line in [line]
            .into_iter()
            .chain(notes)
            .filter(|line| !line.is_empty())
            .map(|line| format!("zg: {line}"))
        {
            if !self.sent.contains(&line) {
                self.sent.push(line.clone());
                self.prepared.advice.push(line);
            }
        }
        if lacks_folder && self.prepared.graph.jobs.is_empty() {
            let line = NO_FOLDER.to_owned();
            // A program that finds an empty folder may well succeed, so a person is told at once.
            match self.notes.is_watched() {
                true => self.sent.push(line),
                false => self.prepared.advice.push(line),
            }
        }
        Ok(())
    }

    /// Replaces the paths of the program, the image and standard input.
    fn replace_single_files(&mut self, request: &mut JobRequest) -> Result<(), Failure> {
        if let Some(word) = &mut request.program_file {
            let staged = self
                .read(word)?
                .ok_or_else(|| Failure::usage(format!("program_file {word} is a directory")))?;
            *word = self.address(staged).to_string().into();
        }
        if let Some(word) = &mut request.image {
            let wrong = || Failure::usage(format!("--image {word} is not an image archive"));
            let staged = self
                .read(word)?
                .ok_or_else(|| wrong().hint("Create one: docker save IMAGE -o FILE.tar"))?;
            *word = self.address(staged).to_string().into();
        }
        if let Some(word) = &mut request.stdin {
            let staged = if is_stdin(word.as_path()) {
                Some(self.own_stdin()?)
            } else {
                self.read(word)?
            };
            let wrong = || Failure::usage(format!("--stdin {word} is a directory"));
            let staged = staged.ok_or_else(|| {
                wrong().hint("Pass it with --input, and read it in $ZG_INPUT_DIR")
            })?;
            *word = self.address(staged).to_string().into();
        }
        Ok(())
    }

    /// Reads the standard input of this process to its end, unless an earlier job has done that.
    fn own_stdin(&mut self) -> Result<Staged, Failure> {
        let (_, staged) = match &mut self.stdin {
            Some(read) => read,
            unread => unread.insert(stage_reader(io::stdin().lock())?),
        };
        Ok(*staged)
    }

    /// Hashes a local file, or looks up a stored one. `None` for a directory.
    fn read(&mut self, word: &Text) -> Result<Option<Staged>, Failure> {
        let source = source(word.as_os_str())?;
        let staged = match &source {
            InputSource::Local(path) if path.is_dir() => return Ok(None),
            InputSource::Local(path) if let Some(staged) = self.files.get(path) => *staged,
            InputSource::Local(path) => *self
                .files
                .entry(path.clone())
                .or_insert(self.connection.describe(&source)?),
            InputSource::Stored(_) => self.connection.describe(&source)?,
        };
        Ok(Some(staged).filter(|staged| !staged.is_tree))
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
    fn input(
        &mut self,
        PlacedInput {
            staged,
            path,
            modified_ns,
        }: PlacedInput,
    ) -> Text {
        StoredSource {
            address: self.address(staged),
            path,
            is_executable: staged.executable,
            modified_ns,
        }
        .text()
    }

    /// Uploads the files that are not stored yet.
    fn upload(&mut self) -> Result<(), Failure> {
        let notes = self.notes;
        if !self.files.is_empty() || !self.trees.is_empty() || self.stdin.is_some() {
            // The masters check this too, but only after the upload.
            self.connection.check_fit(&self.prepared.graph.jobs)?;
        }
        let files: Vec<(&Path, Staged)> = self
            .files
            .iter()
            .map(|(path, staged)| (path.as_path(), *staged))
            .collect();
        self.connection.on_progress = notes.transfer_progress(self.connection.clock());
        for ((path, staged), _) in files
            .iter()
            .zip(self.connection.upload_each(&files)?)
            .filter(|(_, is_new)| *is_new)
        {
            notes.note(&format!(
                "stored {} ({}) as {}",
                path.display(),
                size_text(staged.length),
                staged.file
            ));
        }
        for (tree, is_named) in &self.trees {
            self.connection.on_progress = notes.transfer_progress(self.connection.clock());
            if self.connection.put_tree(tree, Trust::Known)? && !is_named {
                notes.note(&format!(
                    "zg: sent the inputs ({})",
                    shape::tree_text(tree.tree())
                ));
            }
        }
        for (content, staged) in std::mem::take(&mut self.tables)
            .into_iter()
            .chain(self.stdin.take())
        {
            self.connection.on_progress = notes.transfer_progress(self.connection.clock());
            self.connection.store(content, &staged)?;
        }
        self.connection.on_progress = None;
        self.sent.iter().for_each(|line| notes.note(line));
        Ok(())
    }
}
