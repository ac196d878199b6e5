//! Builds a job from its flags and command: reads local files, looks up stored ones, then uploads what is missing.
//!
//! In this order, mistakes are found before the first byte is uploaded.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};

use client::quantity::size_text;
use client::{
    Connection, FutureResults, InputSource, JobDraft, LocalTree, ParentJob, PathSet, RETRY_WAIT_MS, Staged, Trust,
    shape, stage_reader,
};
use content::Source;
use wire::job::{Dependency, Input, JobPayment, replace};
use wire::{ArraySpec, FileAddress, FileId, JobId, WallTime, bytes_text, limit};

use super::command::{self, Program};
use super::failure::Failure;
use super::flag_value::{absolute_pattern, environment, inner_path, inputs, is_stdin, lines, output_glob, source};
use super::flags::{AfterJob, JobFlags};
use super::output::Output;
use super::{results, script};

/// Reserved input names for the program, standard input and the container image.
const PROGRAM_PATH: &[u8] = b".zg/program";
const STDIN_PATH: &[u8] = b".zg/stdin";
const IMAGE_PATH: &[u8] = b".zg/image";
/// The placeholder command of a job that has no command.
const NOOP_NAME: &[u8] = b":noop";
/// Up to this many uploads are reported one by one.
const NOTES_MAX: usize = 20;

/// The flags, command and program from which a job is built.
#[derive(Default)]
pub struct JobSource {
    pub flags: JobFlags,
    pub command: Vec<OsString>,
    /// The content of the program, instead of a local file.
    pub program: Option<Vec<u8>>,
    /// The program, if it is a stored file.
    pub program_file: Option<FileAddress>,
    /// One line for each chunk, given directly instead of with `--each-line`.
    pub entries: Vec<Vec<u8>>,
}

/// Returns the UUID for a new job or graph. It is derived from the idempotency key, if there is one.
pub fn job_id(connection: &mut Connection, key: Option<&str>) -> Result<JobId, Failure> {
    Ok(key.map(|key| connection.job_of_key(key)).transpose()?.unwrap_or_else(JobId::now))
}

/// Builds jobs that are submitted together.
pub struct DraftBuilder<'a> {
    connection: &'a mut Connection,
    output: &'a Output,
    /// The jobs that have been added so far.
    drafts: Vec<JobDraft>,
    /// The job that is being built.
    draft: JobDraft,
    /// The sources read so far, so that each is read only once.
    contents: BTreeMap<InputSource, InputContent>,
    /// Local directories of which only some files are sent: those that `-I` has selected.
    parts: Vec<(PathBuf, LocalTree)>,
    /// The content of this process's standard input, if a job needs it.
    stdin: Option<(Source, Staged)>,
}

enum InputContent {
    File(Staged),
    Tree(LocalTree),
}

impl InputContent {
    fn staged(&self) -> Staged {
        match self {
            InputContent::File(staged) => *staged,
            InputContent::Tree(tree) => tree.staged(),
        }
    }
}

/// Builds the job for `flags` and `command`, and stores its files.
pub fn prepare(
    connection: &mut Connection,
    flags: JobFlags,
    command: Vec<OsString>,
    output: &Output,
) -> Result<JobDraft, Failure> {
    let mut builder = DraftBuilder::new(connection, output);
    builder.add(JobSource { flags, command, ..JobSource::default() })?;
    Ok(builder.finish()?.pop().expect("a job was added"))
}

pub fn no_command() -> Failure {
    Failure::usage("no command given").hint("Add it at the end: zg run [OPTIONS] -- COMMAND")
}

/// Converts the command to bytes. Its size is checked before anything is copied.
fn arguments(command: &[OsString]) -> Result<Vec<Vec<u8>>, Failure> {
    let size: usize = command.iter().map(|word| word.len() + 1).sum();
    if size > limit::ARGUMENTS_SIZE_MAX {
        let max = limit::ARGUMENTS_SIZE_MAX;
        return Err(Failure::usage(format!("the arguments total {size} bytes; the limit is {max}"))
            .hint("Pass them in a file with --input, or with --each-line to run one chunk for each line"));
    }
    Ok(command.iter().map(|word| word.as_bytes().to_vec()).collect())
}

impl<'a> DraftBuilder<'a> {
    pub fn new(connection: &'a mut Connection, output: &'a Output) -> Self {
        let draft = JobDraft::new(Vec::new());
        let (drafts, contents, parts, stdin) = (Vec::new(), BTreeMap::new(), Vec::new(), None);
        Self { connection, output, drafts, draft, contents, parts, stdin }
    }

    /// Adds a job, which may depend on those added earlier.
    pub fn add(&mut self, source: JobSource) -> Result<(), Failure> {
        let JobSource { flags, command, program: content, program_file, entries } = source;
        let arguments = arguments(&command)?;
        // A job without a command gets a placeholder that cannot be run by mistake, unless its image supplies the
        // command.
        let is_nameless = arguments.is_empty() && flags.image.is_none();
        if is_nameless && !flags.noop {
            return Err(no_command());
        }
        self.draft = JobDraft::new(if is_nameless { vec![NOOP_NAME.to_vec()] } else { arguments });
        let is_given = content.is_some() || program_file.is_some();
        let program = if is_given { Program::Named } else { Program::of(&command, &flags)? };
        let flags = match &program {
            Program::Shipped { path, head } => {
                script::check_line_ends(path, head)?;
                script::warn_of_unread(script::PREFIX, path, head);
                flags.over(script::flags(path, head)?)
            }
            Program::Named => {
                if !is_given {
                    script::warn_of_unsent(&command);
                }
                flags
            }
        };
        self.set_plain(&flags)?;
        self.set_chunks(&flags, entries)?;
        self.set_replaced(&flags)?;
        if let Program::Shipped { path, head } = program {
            self.set_program(path, head)?;
        }
        if let Some(address) = program_file {
            self.add_program(InputSource::Stored(address))?;
        }
        self.draft.program = content.unwrap_or(std::mem::take(&mut self.draft.program));
        self.set_inputs(&flags)?;
        if flags.idempotency_key.is_some() {
            let is_singleton = flags.after.iter().any(|after| after.job == client::SINGLETON);
            self.connection.keep_first_times(&mut self.draft, is_singleton)?;
        }
        self.draft.check()?;
        if let Some(note) = command::unsent_files(&self.draft.spec) {
            self.output.note(&note);
        }
        self.drafts.push(std::mem::replace(&mut self.draft, JobDraft::new(Vec::new())));
        Ok(())
    }

    /// Stores the files of the jobs, and returns the jobs.
    pub fn finish(mut self) -> Result<Vec<JobDraft>, Failure> {
        self.upload()?;
        Ok(self.drafts)
    }

    /// Finds a job that was added to this builder earlier, by its UUID.
    fn earlier(&self, job: &str) -> Option<&JobDraft> {
        let job = job.parse::<JobId>().ok()?;
        self.drafts.iter().find(|draft| draft.job == job)
    }

    fn set_plain(&mut self, flags: &JobFlags) -> Result<(), Failure> {
        let here = std::env::current_dir()
            .map_err(|error| Failure::new("local_file", format!("cannot find the current directory: {error}")))?;
        self.draft.job = job_id(self.connection, flags.idempotency_key.as_deref())?;
        let spec = &mut self.draft.spec;
        spec.name = flags.name.clone().unwrap_or_default().into_vec();
        spec.command.environment = flags.env.iter().map(|pair| environment(pair)).collect::<Result<_, _>>()?;
        spec.command.chunk_environment =
            flags.chunk_env.iter().map(|pair| environment(pair)).collect::<Result<_, _>>()?;
        let path = |path: &Option<PathBuf>| path.as_ref().map(|path| absolute_pattern(&here, path));
        (spec.host.cwd, spec.host.stdout, spec.host.stderr) =
            (path(&flags.cwd), path(&flags.stdout), path(&flags.stderr));
        spec.command.submit_dir = Some(here.into_os_string().into_vec());
        spec.outputs.patterns = flags.output.iter().map(|glob| output_glob(glob)).collect::<Result<_, _>>()?;
        spec.limits.cpus_milli = flags.cpus.unwrap_or(spec.limits.cpus_milli);
        spec.limits.memory = flags.mem;
        spec.start.priority = flags.priority.unwrap_or(0);
        spec.limits.time_limit_ms = flags.time_limit;
        spec.limits.signal = flags.signal;
        spec.retry.count = flags.retries.unwrap_or(0);
        spec.retry.wait_ms = flags.retry_wait.unwrap_or(RETRY_WAIT_MS);
        if let Some(retry_on) = &flags.retry_on {
            spec.retry.on = retry_on.clone();
        }
        spec.retry.crash_limit = flags.crash_limit.unwrap_or(spec.retry.crash_limit);
        spec.retry.max_fails = flags.max_fails;
        spec.redundancy = flags.redundancy;
        let researcher = match (flags.researcher, flags.protocol) {
            (None, Some(protocol)) => {
                Some(self.connection.own_account()?).filter(|own| !own.is_operators()).or(Some(protocol))
            }
            (researcher, _) => researcher,
        };
        spec.payment = researcher.map(|researcher| JobPayment { researcher, protocol: flags.protocol });
        spec.inputs.prefetch = flags.prefetch;
        spec.host.no_sandbox = flags.no_sandbox;
        spec.host.host_tmp = flags.host_tmp;
        spec.command.is_noop = flags.noop;
        spec.outputs.save_every_ms = flags.save_every;
        spec.limits.grace_ms = flags.grace.unwrap_or(spec.limits.grace_ms);
        spec.outputs.keep = flags.keep.unwrap_or(spec.outputs.keep);
        spec.start.is_held = flags.hold;
        if let Some(wait_ms) = flags.begin {
            spec.start.begin_at = Some(WallTime(self.connection.clock().wall().0 + wait_ms * 1_000));
        }
        for AfterJob { kind, job } in &flags.after {
            if job == client::SINGLETON {
                let same = self.connection.after_namesakes(&self.draft.spec.name)?;
                self.draft.spec.start.after.extend(same);
                continue;
            }
            let job = match self.earlier(job) {
                Some(earlier) => earlier.job,
                None => self.connection.job(job)?.job,
            };
            let dependency = Dependency { kind: *kind, job };
            if !self.draft.spec.start.after.contains(&dependency) {
                self.draft.spec.start.after.push(dependency);
            }
        }
        Ok(())
    }

    fn set_chunks(&mut self, flags: &JobFlags, entries: Vec<Vec<u8>>) -> Result<(), Failure> {
        let spec = &mut self.draft.spec;
        if !entries.is_empty() {
            spec.array = ArraySpec::plain(u32::try_from(entries.len()).unwrap_or(u32::MAX));
            spec.entries = entries;
        }
        if let Some(path) = &flags.each_line {
            spec.entries = lines(path)?;
            if spec.entries.is_empty() {
                let message = format!("{} has no lines, but a job needs at least one chunk", path.display());
                return Err(Failure::usage(message));
            }
            spec.array = ArraySpec::plain(u32::try_from(spec.entries.len()).unwrap_or(u32::MAX));
        }
        if let Some(array) = &flags.array {
            spec.array = array.clone();
        }
        Ok(())
    }

    /// Sets the placeholder that `-I` replaces in the arguments. It stays unset if it occurs only in an `--input`.
    fn set_replaced(&mut self, flags: &JobFlags) -> Result<(), Failure> {
        let Some(text) = &flags.replace else { return Ok(()) };
        let spec = &mut self.draft.spec;
        if spec.command.arguments.iter().any(|argument| contains(argument, text)) {
            spec.command.replace = Some(text.clone().into_bytes());
        } else if !flags.input.iter().any(|word| contains(word.as_bytes(), text)) {
            let message = format!("-I '{text}': no argument and no --input contains this text");
            return Err(Failure::usage(message).hint(format!("Example: -I {text} --input {text} -- wc -l {text}")));
        }
        Ok(())
    }

    fn set_program(&mut self, path: PathBuf, head: Vec<u8>) -> Result<(), Failure> {
        if head.is_empty() {
            return Err(Failure::usage(format!("program {} is empty", path.display())));
        }
        if head.len() <= limit::PROGRAM_SIZE_MAX {
            self.draft.program = head;
            return Ok(());
        }
        self.add_program(InputSource::Local(path))
    }

    /// Adds the program as an input, because it is too large for the request or is already stored.
    fn add_program(&mut self, source: InputSource) -> Result<(), Failure> {
        let position = self.add_input(source, PROGRAM_PATH.to_vec())?;
        self.draft.spec.inputs.files[position as usize].executable = true;
        self.draft.spec.inputs.program = Some(position);
        Ok(())
    }

    fn set_inputs(&mut self, flags: &JobFlags) -> Result<(), Failure> {
        // The program, standard input and the image are inputs too.
        let further = usize::from(flags.stdin.is_some()) + usize::from(flags.image.is_some());
        self.check_count(flags.input.len() + further, "Put them into one directory: --input DIR")?;
        if let Some(word) = &flags.image {
            let position = self.add_input(source(word)?, IMAGE_PATH.to_vec())?;
            let input = &self.draft.spec.inputs.files[position as usize];
            if input.is_tree || input.piece.is_some() {
                let message = format!("--image {} is not an image archive", Path::new(word).display());
                return Err(Failure::usage(message).hint("Create one: docker save IMAGE -o FILE.tar"));
            }
            self.draft.spec.inputs.image = Some(position);
        }
        let mut selected = PathSet::default();
        for word in &flags.input {
            if let Some(word) = word.to_str().and_then(|word| word.strip_prefix("job:")) {
                for word in self.for_each_chunk(word, flags.replace.as_deref())? {
                    if self.add_future_results(&word)? {
                        continue;
                    }
                    let (job, inputs) = results::as_inputs(self.connection, &word)?;
                    self.check_count(inputs.len(), "Pass all results of the job: --input job:JOB")?;
                    for (staged, path) in inputs {
                        self.push(staged, path);
                    }
                    if !self.draft.spec.inputs.uses.contains(&job) {
                        self.draft.spec.inputs.uses.push(job);
                    }
                }
                continue;
            }
            if let Some(text) = flags.replace.as_ref().filter(|text| contains(word.as_bytes(), text)) {
                self.select_for_each_chunk(word, text, &mut selected)?;
                continue;
            }
            let inputs = inputs(word)?;
            self.check_count(inputs.len(), "Pass the directory that contains them: --input DIR")?;
            for (source, path) in inputs {
                self.add_input(source, path)?;
            }
        }
        self.add_selected(selected)?;
        if let Some(word) = &flags.stdin {
            // Standard input is read last, because the program that writes to the pipe may take a long time.
            let position = match is_stdin(word) {
                true => self.add_own_stdin(flags)?,
                false => self.add_input(source(word)?, STDIN_PATH.to_vec())?,
            };
            if self.draft.spec.inputs.files[position as usize].is_tree {
                let message = format!("--stdin {} is a directory", Path::new(word).display());
                return Err(Failure::usage(message).hint("Pass it with --input, and read it in $ZG_INPUT_DIR"));
            }
            self.draft.spec.inputs.stdin = Some(position);
        }
        Ok(())
    }

    /// Adds results of another job as an input that is resolved later, and makes the new job wait for them. This is
    /// needed if the results do not exist yet, or if each chunk reads those of the chunk with the same number. Returns
    /// false, and adds nothing, if existing result files can be used directly.
    fn add_future_results(&mut self, word: &str) -> Result<bool, Failure> {
        let wanted = FutureResults::parse(word);
        let parent = match self.earlier(wanted.job) {
            Some(earlier) => ParentJob {
                job: earlier.job,
                name: earlier.spec.name.clone(),
                array: earlier.spec.array.clone(),
                has_ended: false,
            },
            None => ParentJob::of(&self.connection.job(wanted.job)?),
        };
        // `.finished` selects the chunks that have finished by now, unless this job waits for the other one anyway.
        let is_awaited = self.draft.spec.start.after.iter().any(|after| after.job == parent.job);
        if wanted.is_partial && !is_awaited || parent.has_ended && !wanted.is_same_chunk {
            return Ok(false);
        }
        wanted.add_to(&mut self.draft.spec, &parent)?;
        Ok(true)
    }

    /// Fails if the inputs so far, plus `further` ones that have not been read yet, exceed the limit.
    fn check_count(&self, further: usize, hint: &str) -> Result<(), Failure> {
        let (count, max) = (self.draft.inputs.len() + further, limit::INPUTS_MAX);
        if count > max {
            return Err(Failure::usage(format!("{count} inputs given, the limit is {max}")).hint(hint));
        }
        Ok(())
    }

    /// Expands `word` once for each chunk, by replacing the placeholder `text` of `-I`.
    fn for_each_chunk(&self, word: &str, text: Option<&str>) -> Result<BTreeSet<String>, Failure> {
        let Some(text) = text.filter(|text| word.contains(text)) else { return Ok(BTreeSet::from([word.into()])) };
        let chunks = self.draft.chunk_count()?;
        self.check_count(chunks as usize, "Pass all results of the job: --input job:JOB")?;
        let value = |chunk| word.replace(text, &bytes_text(&command::replacement(&self.draft.spec, chunk)));
        Ok((0..chunks).map(value).collect())
    }

    /// Selects the local files that `word` names when `text` is replaced for each chunk.
    fn select_for_each_chunk(&self, word: &OsStr, text: &str, selected: &mut PathSet) -> Result<(), Failure> {
        for chunk in 0..self.draft.chunk_count()? {
            let value = command::replacement(&self.draft.spec, chunk);
            let name = replace(word.as_bytes(), text.as_bytes(), &value);
            let path = Path::new(OsStr::from_bytes(&name));
            let inner = inner_path(path).ok_or_else(|| {
                let message =
                    format!("--input {}: '{}' is not below this directory", word.display(), bytes_text(&name));
                Failure::usage(message).hint("Run zg in the directory that contains the files, and use relative paths")
            })?;
            // Fails if the file does not exist.
            source(path.as_os_str())?;
            selected.add(&inner);
        }
        Ok(())
    }

    /// Adds local files that keep their relative paths. There may be more of them than a job can have inputs, so each
    /// top-level directory becomes a single input: a tree with only the selected files.
    fn add_selected(&mut self, selected: PathSet) -> Result<(), Failure> {
        self.check_count(
            selected.0.len(),
            "Run zg in the parent directory, so that all paths begin with the same directory",
        )?;
        for (name, below) in selected.0 {
            let path = PathBuf::from(OsString::from_vec(name.clone()));
            if let Some(part) = below {
                let tree = LocalTree::read_part(&path, part)?;
                self.push(tree.staged(), name);
                self.parts.push((path, tree));
            } else {
                self.add_input(source(path.as_os_str())?, name)?;
            }
        }
        Ok(())
    }

    /// Reads the standard input of this process to its end.
    fn add_own_stdin(&mut self, flags: &JobFlags) -> Result<u32, Failure> {
        if flags.each_line.as_ref().is_some_and(is_stdin) {
            let message = "--each-line and --stdin cannot both read standard input";
            return Err(Failure::usage(message).hint("Write one of them to a file first"));
        }
        let (content, staged) = stage_reader(io::stdin().lock())?;
        self.stdin = Some((content, staged));
        Ok(self.push(staged, STDIN_PATH.to_vec()))
    }

    /// Adds an input and returns its position.
    fn add_input(&mut self, source: InputSource, path: Vec<u8>) -> Result<u32, Failure> {
        let staged = match self.contents.get(&source) {
            Some(content) => content.staged(),
            None => {
                let content = match &source {
                    InputSource::Local(path) if path.is_dir() => InputContent::Tree(LocalTree::read(path)?),
                    InputSource::Local(_) | InputSource::Stored(_) => {
                        InputContent::File(self.connection.describe(&source)?)
                    }
                };
                let staged = content.staged();
                self.contents.insert(source, content);
                staged
            }
        };
        Ok(self.push(staged, path))
    }

    fn push(&mut self, staged: Staged, path: Vec<u8>) -> u32 {
        let position = self.draft.inputs.len() as u32;
        self.draft.inputs.push(staged.file);
        self.draft.spec.inputs.files.push(Input {
            hash: staged.hash,
            file_length: staged.length,
            piece: staged.piece,
            path,
            executable: staged.executable,
            is_tree: staged.is_tree,
        });
        position
    }

    /// Uploads the files that are not stored yet.
    fn upload(&mut self) -> Result<(), Failure> {
        let output = self.output;
        let is_local = |source: &InputSource| matches!(source, InputSource::Local(_));
        if self.contents.keys().any(is_local) || !self.parts.is_empty() || self.stdin.is_some() {
            // The masters check this too, but only after the upload.
            self.connection.check_fit(&self.drafts)?;
        }
        let mut files: Vec<(&Path, Staged)> = Vec::new();
        let mut trees: Vec<(&Path, &LocalTree)> =
            self.parts.iter().map(|(path, tree)| (path.as_path(), tree)).collect();
        let mut seen: BTreeSet<FileId> = BTreeSet::new();
        for (source, content) in &self.contents {
            let InputSource::Local(path) = source else { continue };
            match content {
                // Another source has the same content.
                _ if !seen.insert(content.staged().file) => {}
                InputContent::File(staged) => files.push((path, *staged)),
                InputContent::Tree(tree) => trees.push((path, tree)),
            }
        }
        self.connection.on_progress = output.transfer_progress(self.connection.clock());
        let is_new = self.connection.upload_each(&files)?;
        let new: Vec<_> = files.iter().zip(is_new).filter(|(_, is_new)| *is_new).map(|(file, _)| file).collect();
        if new.len() > NOTES_MAX {
            let size = size_text(new.iter().map(|(_, staged)| staged.length).sum());
            output.note(&format!("stored {} files ({size})", new.len()));
        } else {
            for (path, staged) in new {
                let size = size_text(staged.length);
                output.note(&format!("stored {} ({size}) as {}", path.display(), staged.file));
            }
        }
        for (path, tree) in trees {
            self.connection.on_progress = output.transfer_progress(self.connection.clock());
            if self.connection.put_tree(tree, Trust::Known)? {
                let (size, file) = (shape::tree_text(tree.tree()), tree.staged().file);
                output.note(&format!("stored {} ({size}) as {file}", path.display()));
            }
        }
        if let Some((content, staged)) = self.stdin.take() {
            self.connection.on_progress = output.transfer_progress(self.connection.clock());
            self.connection.store(content, &staged)?;
        }
        self.connection.on_progress = None;
        Ok(())
    }
}

fn contains(word: &[u8], text: &str) -> bool {
    matches!(replace(word, text.as_bytes(), b""), Cow::Owned(_))
}
