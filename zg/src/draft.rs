//! Builds jobs from requests that name things of this machine: replaces paths, variables, local times and `last` by
//! stored files and plain values, lets the client library build the job, then uploads what is missing.
//!
//! In this order, mistakes are found before the first byte is uploaded.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::io;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

use client::quantity::size_text;
use client::request::{After, Begin, FutureResults, ProgramBytes, Referents, StoredSource, Text};
use client::{Connection, InputSource, JobDraft, JobRequest, LocalTree, PathSet, Staged, Trust, shape, stage_reader};
use content::Source;
use wire::job::replace;
use wire::{ErrorCode, FileAddress, FileId, bytes_text, limit};

use super::command::{self, Program};
use super::failure::Failure;
use super::local::{self, absolute_pattern, inner_path, inputs, is_stdin, lines, source};
use super::output::Output;
use super::{results, script};

/// Up to this many uploads are reported one by one.
const NOTES_MAX: usize = 20;

/// Builds jobs that are submitted together.
pub struct DraftBuilder<'a> {
    connection: &'a mut Connection,
    output: &'a Output,
    /// The jobs that have been added so far.
    drafts: Vec<JobDraft>,
    referents: Referents,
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

/// Builds the job of a request, and stores its files.
pub fn prepare(connection: &mut Connection, request: JobRequest, output: &Output) -> Result<JobDraft, Failure> {
    let mut builder = DraftBuilder::new(connection, output);
    builder.add(with_program(request)?)?;
    Ok(builder.finish()?.pop().expect("a job was added"))
}

/// If the program is a local file, adds it to the request, together with the options in its `#ZG` lines.
pub fn with_program(request: JobRequest) -> Result<JobRequest, Failure> {
    check_command_size(&request.command)?;
    if request.program.is_some() || request.program_file.is_some() {
        return Ok(request);
    }
    let command: Vec<OsString> = request.command.iter().map(|word| word.as_os_str().into()).collect();
    let Program::Shipped { path, head } = Program::of(&command, &request)? else {
        script::warn_of_unsent(&command);
        return Ok(request);
    };
    if head.is_empty() {
        return Err(Failure::usage(format!("program {} is empty", path.display())));
    }
    script::check_line_ends(&path, &head)?;
    script::warn_of_unread(script::PREFIX, &path, &head);
    let mut request = request.over(&script::flags(&path, &head)?)?;
    if head.len() <= limit::PROGRAM_SIZE_MAX {
        request.program = Some(ProgramBytes(head));
    } else {
        request.program_file = Some(path.into());
    }
    Ok(request)
}

fn check_command_size(command: &[Text]) -> Result<(), Failure> {
    let size: usize = command.iter().map(|word| word.0.len() + 1).sum();
    if size > limit::ARGUMENTS_SIZE_MAX {
        let max = limit::ARGUMENTS_SIZE_MAX;
        return Err(Failure::usage(format!("the arguments total {size} bytes; the limit is {max}"))
            .hint("Pass them in a file with --input, or with --each-line to run one chunk for each line"));
    }
    Ok(())
}

/// Fails if a job has too many inputs. It is called before further ones are read.
fn check_count(count: usize, hint: &str) -> Result<(), Failure> {
    if count > limit::INPUTS_MAX {
        return Err(Failure::usage(format!("{count} inputs given, the limit is {}", limit::INPUTS_MAX)).hint(hint));
    }
    Ok(())
}

/// Replaces relative paths on the workers' machines, variables without a value, and local times.
fn replace_local_values(request: &mut JobRequest) -> Result<(), Failure> {
    let here = std::env::current_dir()
        .map_err(|error| Failure::new(ErrorCode::LocalFile, format!("cannot find the current directory: {error}")))?;
    for path in [&mut request.cwd, &mut request.stdout, &mut request.stderr].into_iter().flatten() {
        if path.0.is_empty() {
            return Err(Failure::usage("the path of --cwd, --stdout or --stderr is empty"));
        }
        *path = Text(absolute_pattern(&here, path.as_path()));
    }
    request.submit_dir.get_or_insert(here.into());
    for variable in request.env.iter_mut().chain(&mut request.chunk_env) {
        local::fill(variable)?;
    }
    request.begin = request.begin.map(Begin::without_local_time).transpose()?;
    Ok(())
}

fn read_entries(request: &mut JobRequest) -> Result<(), Failure> {
    let Some(path) = request.each_line.take() else { return Ok(()) };
    if request.entries.is_some() {
        return Err(
            Failure::usage("each_line and entries both give the lines of the chunks").hint("Remove one of them")
        );
    }
    if is_stdin(path.as_path()) && request.stdin.as_ref().is_some_and(|stdin| is_stdin(stdin.as_path())) {
        let message = "--each-line and --stdin cannot both read standard input";
        return Err(Failure::usage(message).hint("Write one of them to a file first"));
    }
    let entries = lines(path.as_path())?;
    if entries.is_empty() {
        return Err(Failure::usage(format!("{path} has no lines, but a job needs at least one chunk")));
    }
    request.entries = Some(entries.into_iter().map(Text).collect());
    Ok(())
}

/// `word` for each chunk, with the text of `-I` replaced by the chunk's line or number. `None` if it lacks that text.
fn for_each_chunk<'a>(
    request: &'a JobRequest,
    word: &'a Text,
) -> Result<Option<impl Iterator<Item = Text> + 'a>, Failure> {
    let Some(text) = request.replace.as_ref().filter(|text| text.is_in(&word.0)) else { return Ok(None) };
    let array = request.chunks()?;
    let count = u32::try_from(array.count()).unwrap_or(u32::MAX);
    Ok(Some((0..count).map(move |chunk| {
        let line = request.entries.as_ref().and_then(|entries| entries.get(chunk as usize)).cloned();
        let value = line.unwrap_or_else(|| array.number(chunk).to_string().into());
        Text(replace(&word.0, &text.0, &value.0).into_owned())
    })))
}

/// Selects a local file that `-I` has named.
fn select(word: &Text, name: &Text, selected: &mut PathSet) -> Result<(), Failure> {
    let inner = inner_path(name.as_path()).ok_or_else(|| {
        let message = format!("--input {word}: '{}' is not below this directory", bytes_text(&name.0));
        Failure::usage(message).hint("Run zg in the directory that contains the files, and use relative paths")
    })?;
    // Fails if the file does not exist.
    source(name.as_os_str())?;
    selected.add(&inner);
    Ok(())
}

impl<'a> DraftBuilder<'a> {
    pub fn new(connection: &'a mut Connection, output: &'a Output) -> Self {
        Self {
            connection,
            output,
            drafts: Vec::new(),
            referents: Referents::default(),
            contents: BTreeMap::new(),
            parts: Vec::new(),
            stdin: None,
        }
    }

    /// Adds a job, which may depend on those added earlier. The request has passed `with_program`.
    pub fn add(&mut self, mut request: JobRequest) -> Result<(), Failure> {
        replace_local_values(&mut request)?;
        read_entries(&mut request)?;
        self.replace_inputs(&mut request)?;
        self.replace_single_files(&mut request)?;
        let draft = self.connection.draft(&request, &mut self.referents)?;
        if let Some(note) = command::unsent_files(&draft.spec) {
            self.output.note(&note);
        }
        self.drafts.push(draft);
        Ok(())
    }

    /// Stores the files of the jobs, and returns the jobs.
    pub fn finish(mut self) -> Result<Vec<JobDraft>, Failure> {
        self.upload()?;
        Ok(self.drafts)
    }

    /// The number of the newest job if `word` is `last`.
    fn last_job(&mut self, word: &str) -> Result<Option<String>, Failure> {
        if word != "last" {
            return Ok(None);
        }
        Ok(Some(self.connection.job_or_graph(word)?.number.to_string()))
    }

    /// Replaces `last`, and all inputs by stored files, except results that cannot be listed yet.
    fn replace_inputs(&mut self, request: &mut JobRequest) -> Result<(), Failure> {
        for condition in &mut request.after {
            if let After::Job { job, .. } = condition
                && let Some(number) = self.last_job(job)?
            {
                *job = number;
            }
        }
        check_count(request.input.len(), "Put them into one directory: --input DIR")?;
        let words = std::mem::take(&mut request.input);
        let listed = request.uses.clone();
        let (mut placed, mut selected) = (Vec::new(), PathSet::default());
        for word in &words {
            // The inputs of a printed request are final, even if they contain the text of `-I`.
            let results = FutureResults::parse(word);
            let is_listed = results.as_ref().is_some_and(|results| listed.contains(&results.job.into()));
            if is_listed || StoredSource::parse(word).is_some() {
                placed.push(word.clone());
                continue;
            }
            let is_results = results.is_some();
            let each: Option<Vec<Text>> = match for_each_chunk(request, word)? {
                Some(names) if !is_results => {
                    for name in names {
                        select(word, &name, &mut selected)?;
                    }
                    continue;
                }
                Some(names) => Some(names.take(limit::INPUTS_MAX + 1).collect()),
                None => None,
            };
            if is_results {
                let mut each = each.unwrap_or_else(|| vec![word.clone()]);
                check_count(each.len(), "Pass all results of the job: --input job:JOB")?;
                each.sort_by(|one, other| one.0.cmp(&other.0));
                each.dedup();
                for word in each {
                    self.add_results(word, request, &mut placed)?;
                }
            } else {
                let inputs = inputs(word.as_os_str())?;
                check_count(placed.len() + inputs.len(), "Pass the directory that contains them: --input DIR")?;
                for (source, path) in inputs {
                    let staged = self.read(source)?;
                    placed.push(self.input(staged, &path));
                }
            }
        }
        self.add_selected(selected, &mut placed)?;
        request.input = placed;
        // The text of `-I` may be meant only for the inputs.
        if let Some(text) = request.replace.take_if(|text| !request.command.iter().any(|word| text.is_in(&word.0)))
            && !words.iter().any(|word| text.is_in(&word.0))
        {
            let message = format!("-I '{text}': no argument and no --input contains this text");
            return Err(Failure::usage(message).hint("Example: -I {} --input {} -- wc -l {}"));
        }
        Ok(())
    }

    /// Adds results of another job to `placed`. Existing results become stored files. The others stay as they are, and
    /// so do those that each chunk reads from its counterpart.
    fn add_results(&mut self, mut word: Text, request: &mut JobRequest, placed: &mut Vec<Text>) -> Result<(), Failure> {
        let wanted =
            FutureResults::parse(&word).ok_or_else(|| Failure::usage(format!("--input {word} is not UTF-8")))?;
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
        let is_awaited = self.referents.dependencies(&request.after)?.iter().any(|after| after.job == parent.job);
        // `.finished` selects the chunks that have finished by now, unless this job waits for the other one anyway.
        let do_exist = wanted.is_partial && !is_awaited || parent.has_ended && !wanted.is_same_chunk;
        if !do_exist {
            placed.push(word);
            return Ok(());
        }
        let job = self.connection.job_by_id(parent.job)?;
        let inputs = results::as_inputs(self.connection, &job, &wanted)?;
        check_count(placed.len() + inputs.len(), "Pass all results of the job: --input job:JOB")?;
        for (staged, path) in inputs {
            placed.push(self.input(staged, &path));
        }
        request.uses.push(job.number.to_string().into());
        Ok(())
    }

    /// Adds local files that keep their relative paths. There may be more of them than a job can have inputs, so each
    /// top-level directory becomes a single input: a tree with only the selected files.
    fn add_selected(&mut self, selected: PathSet, placed: &mut Vec<Text>) -> Result<(), Failure> {
        let hint = "Run zg in the parent directory, so that all paths begin with the same directory";
        check_count(placed.len() + selected.0.len(), hint)?;
        for (name, below) in selected.0 {
            let path = PathBuf::from(OsString::from_vec(name.clone()));
            let staged = match below {
                Some(part) => {
                    let tree = LocalTree::read_part(&path, part)?;
                    let staged = tree.staged();
                    self.parts.push((path, tree));
                    staged
                }
                None => self.read(source(path.as_os_str())?)?,
            };
            placed.push(self.input(staged, &name));
        }
        Ok(())
    }

    /// Replaces the paths of the program, the image and standard input.
    fn replace_single_files(&mut self, request: &mut JobRequest) -> Result<(), Failure> {
        if let Some(word) = &mut request.program_file {
            let staged = self.read(source(word.as_os_str())?)?;
            *word = self.address(staged).to_string().into();
        }
        if let Some(word) = &mut request.image {
            let staged = self.read(source(word.as_os_str())?)?;
            if staged.is_tree {
                let message = format!("--image {word} is not an image archive");
                return Err(Failure::usage(message).hint("Create one: docker save IMAGE -o FILE.tar"));
            }
            *word = self.address(staged).to_string().into();
        }
        // Standard input is read last, because the program that writes to the pipe may take a long time.
        if let Some(word) = &mut request.stdin {
            let staged =
                if is_stdin(word.as_path()) { self.own_stdin()? } else { self.read(source(word.as_os_str())?)? };
            if staged.is_tree {
                let message = format!("--stdin {word} is a directory");
                return Err(Failure::usage(message).hint("Pass it with --input, and read it in $ZG_INPUT_DIR"));
            }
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

    /// Hashes a local file or directory, or looks up a stored file.
    fn read(&mut self, source: InputSource) -> Result<Staged, Failure> {
        if let Some(content) = self.contents.get(&source) {
            return Ok(content.staged());
        }
        let content = match &source {
            InputSource::Local(path) if path.is_dir() => InputContent::Tree(LocalTree::read(path)?),
            InputSource::Local(_) | InputSource::Stored(_) => InputContent::File(self.connection.describe(&source)?),
        };
        Ok(self.contents.entry(source).or_insert(content).staged())
    }

    /// The address of a file, which the request may then use even if the file is not stored yet.
    fn address(&mut self, staged: Staged) -> FileAddress {
        let address = FileAddress { file: staged.file, piece: staged.piece };
        self.referents.files.insert(address, staged);
        address
    }

    /// The value of `input` that puts a file at this path.
    fn input(&mut self, staged: Staged, path: &[u8]) -> Text {
        StoredSource::text(self.address(staged), path, staged.executable)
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
