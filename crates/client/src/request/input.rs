//! The inputs of a request: stored files, and results of other jobs, which may not exist yet.

use content::PathPattern;
use job::TemplateNames;
use wire::job::{Input, InputRole, JobSpec, ResultChunks, ResultInput, TablePart};
use wire::path::RelativePath;
use wire::{ArraySpec, DependencyKind, FileAddress, JobId};

use super::referents::{ParentJob, ParentTable, Referents};
use super::value::Text;
use crate::{ClientError, JobDraft, Staged, array_text, split_job};

const EXECUTABLE: &[u8] = b"executable:";
const MODIFIED: &[u8] = b"modified=";
const JOB: &str = "job:";
const MERGED: &str = "merged";
const FINISHED: &str = "finished";
const SAME: &str = "{#}";

/// The options of a request that become inputs.
pub(super) struct Sources {
    pub program_file: Option<Text>,
    pub image: Option<Text>,
    pub input: Vec<Text>,
    pub stdin: Option<Text>,
    pub uses: Vec<Text>,
}

/// `[executable:][modified=NANOSECONDS:]ADDRESS[:PATH]`. A tree at the path `.` is the working
/// directory itself.
pub struct StoredSource {
    pub address: FileAddress,
    pub path: RelativePath,
    pub is_executable: bool,
    /// See `Input::modified_ns`.
    pub modified_ns: Option<u64>,
}

impl StoredSource {
    /// Parses an input. Returns `None` if it does not name a stored file.
    pub fn parse(word: &Text) -> Option<Self> {
        let plain = word.0.strip_prefix(EXECUTABLE);
        let timed = plain.unwrap_or(&word.0).strip_prefix(MODIFIED);
        let mut parts = timed
            .or(plain)
            .unwrap_or(&word.0)
            .splitn(2 + usize::from(timed.is_some()), |byte| *byte == b':');

        let modified_ns = if timed.is_some() {
            Some(str::from_utf8(parts.next()?).ok()?.parse().ok()?)
        } else {
            None
        };
        let address: FileAddress = str::from_utf8(parts.next()?).ok()?.parse().ok()?;
        let path = match parts.next() {
            Some(b"." | b"./") => Vec::new(),
            Some(b"") => return None,
            Some(path) => path.to_vec(),
            None => address.file.to_string().into_bytes(),
        };

        Some(Self {
            address,
            path: path.into(),
            is_executable: plain.is_some(),
            modified_ns,
        })
    }

    /// Formats the source as a value of `input`. The inverse of `parse`.
    pub fn text(&self) -> Text {
        let prefix = if self.is_executable { EXECUTABLE } else { b"" };
        let time = self.modified_ns.map_or(Vec::new(), |time| {
            [MODIFIED, format!("{time}:").as_bytes()].concat()
        });
        let path = if self.path.is_empty() {
            b"."
        } else {
            self.path.as_bytes()
        };
        Text(
            [
                prefix,
                &time,
                self.address.to_string().as_bytes(),
                b":",
                path,
            ]
            .concat(),
        )
    }
}

pub(super) fn address_of(word: &Text) -> Option<FileAddress> {
    str::from_utf8(&word.0).ok()?.parse().ok()
}

impl Sources {
    pub fn add_to(self, draft: &mut JobDraft, referents: &Referents) -> Result<(), ClientError> {
        for word in &self.uses {
            add_used(
                &mut draft.spec,
                referents.job("uses", &word.to_string())?.job,
            );
        }
        let listed = draft.spec.inputs.uses.clone();

        if let Some(word) = &self.program_file {
            let staged = single_file("program_file", word, referents)?;
            draft.spec.inputs.program = Some(push(draft, staged, InputRole::Program.path(), true));
        }
        if let Some(word) = &self.image {
            let staged = single_file("image", word, referents)?;
            if staged.piece.is_some() {
                return Err(ClientError::field(
                    "image",
                    format!("{word} is a piece of a file, not an image archive"),
                ));
            }
            draft.spec.inputs.image = Some(push(draft, staged, InputRole::Image.path(), false));
        }

        for word in &self.input {
            if let Some(results) = FutureResults::parse(word) {
                let parent = referents.job("input", results.job)?;
                let table = referents.result_tables.get(&parent.job);
                let table = table.and_then(Option::as_ref);
                results.add_to(&mut draft.spec, parent, table, listed.contains(&parent.job))?;
                continue;
            }
            let source = StoredSource::parse(word).ok_or_else(|| local_path("input", word))?;
            let position = push(
                draft,
                stored(source.address, referents)?,
                source.path,
                source.is_executable,
            );
            draft.spec.inputs.files[position as usize].modified_ns = source.modified_ns;
        }

        if let Some(word) = &self.stdin {
            let staged = single_file("stdin", word, referents)?;
            draft.spec.inputs.stdin = Some(push(draft, staged, InputRole::Stdin.path(), false));
        }

        add_result_factors(draft, referents);
        Ok(())
    }

    pub fn of(draft: &JobDraft, word_of: impl Fn(JobId) -> String) -> Self {
        let inputs = &draft.spec.inputs;
        let uses = inputs.uses.iter().map(|job| word_of(*job).into()).collect();
        let mut sources = Self {
            program_file: None,
            image: None,
            input: Vec::new(),
            stdin: None,
            uses,
        };

        for (position, (file, input)) in (0..).zip(draft.inputs.iter().zip(&inputs.files)) {
            let address = FileAddress {
                file: *file,
                piece: input.piece,
            };
            match Some(position) {
                position if position == inputs.program => {
                    sources.program_file = Some(address.to_string().into())
                }
                position if position == inputs.image => {
                    sources.image = Some(address.to_string().into())
                }
                position if position == inputs.stdin => {
                    sources.stdin = Some(address.to_string().into())
                }
                // The inputs that select results add these again.
                _ if matches!(
                    input.role(),
                    InputRole::Table(TablePart::FactorOfResults(_))
                ) => {}
                _ => {
                    let Input {
                        path,
                        executable,
                        modified_ns,
                        ..
                    } = input.clone();
                    sources.input.push(
                        StoredSource {
                            address,
                            path,
                            is_executable: executable,
                            modified_ns,
                        }
                        .text(),
                    );
                }
            }
        }

        for ResultInput {
            job,
            chunks,
            path,
            to,
            ..
        } in &inputs.results
        {
            let chunk = match chunks {
                ResultChunks::All => String::new(),
                ResultChunks::Same => format!(".{SAME}"),
                ResultChunks::Merged => format!(".{MERGED}"),
                ResultChunks::Finished => format!(".{FINISHED}"),
                ResultChunks::Numbers(text) => format!(".{text}"),
            };
            let to: &[u8] = if to.is_empty() { b"." } else { to };
            let slash = if path.is_empty() { "" } else { "/" };
            let start = format!("{JOB}{}{chunk}{slash}", word_of(*job));
            sources
                .input
                .push(Text([start.as_bytes(), path, b":", to].concat()));
        }
        sources
    }
}

fn local_path(field: &str, word: &Text) -> ClientError {
    if job::is_url(&word.0) {
        return ClientError::local_form(
            field,
            format!("the URL {word}"),
            "import it with zg submit --store-only",
        );
    }
    ClientError::local_form(
        field,
        format!("the path '{word}'"),
        "store the file, and use its address",
    )
}

fn stored(address: FileAddress, referents: &Referents) -> Result<Staged, ClientError> {
    referents
        .files
        .get(&address)
        .copied()
        .ok_or_else(|| ClientError::NotFound(format!("no file {address}")))
}

fn single_file(field: &str, word: &Text, referents: &Referents) -> Result<Staged, ClientError> {
    let staged = stored(
        address_of(word).ok_or_else(|| local_path(field, word))?,
        referents,
    )?;
    if staged.is_tree {
        return Err(ClientError::field(
            field,
            format!("{word} is a directory, not a file"),
        ));
    }
    Ok(staged)
}

impl JobDraft {
    /// Adds a stored file at a path below the working directory, and returns its input.
    pub fn add_input(&mut self, staged: Staged, path: RelativePath) -> &mut Input {
        let position = push(self, staged, path, staged.executable);
        &mut self.spec.inputs.files[position as usize]
    }
}

/// Adds an input and returns its position.
fn push(draft: &mut JobDraft, staged: Staged, path: RelativePath, executable: bool) -> u32 {
    draft.inputs.push(staged.file);
    draft.spec.inputs.files.push(Input {
        executable,
        ..staged.to_input(path)
    });
    draft.inputs.len() as u32 - 1
}

fn add_used(spec: &mut JobSpec, job: JobId) {
    if !spec.inputs.uses.contains(&job) {
        spec.inputs.uses.push(job);
    }
}

/// Adds the stored factors that name the directories in the job's `job:` inputs.
fn add_result_factors(draft: &mut JobDraft, referents: &Referents) {
    let results = draft.spec.inputs.results.iter();
    let named = Vec::from_iter(results.filter(|it| it.names.is_some()).map(|it| it.job));

    for table in named.iter().flat_map(|job| &referents.result_tables[job]) {
        for (file, input) in &table.factors {
            if draft.spec.input_at(&input.path).is_none() {
                draft.inputs.push(*file);
                draft.spec.inputs.files.push(input.clone());
            }
        }
    }
}

/// The parts of an input `job:JOB[.CHUNKS][/PATH][:DST]`.
pub struct FutureResults<'a> {
    /// The whole input, without `job:`.
    pub word: &'a str,
    pub job: &'a str,
    pub is_same_chunk: bool,
    pub chunk: Option<&'a str>,
    pub path: &'a str,
    pub target: Option<&'a str>,
}

impl<'a> FutureResults<'a> {
    /// Parses an input. Returns `None` if it does not begin with `job:`.
    pub fn parse(input: &'a Text) -> Option<Self> {
        let word = str::from_utf8(&input.0).ok()?.strip_prefix(JOB)?;
        let start = if word.starts_with("name:") {
            "name:".len()
        } else {
            0
        };
        let colon = TemplateNames::default().last_colon(&word.as_bytes()[start..]);
        let (text, target) = match colon.map(|at| start + at) {
            Some(at) => (&word[..at], Some(&word[at + 1..])),
            None => (word, None),
        };

        let (chunks, path) = text.split_once('/').unwrap_or((text, ""));
        let placeholder = chunks.rfind(".{").filter(|_| chunks.ends_with('}'));
        let (job, chunk) = match (placeholder, chunks.rsplit_once('.')) {
            (Some(at), _) => (&chunks[..at], Some(&chunks[at + 1..])),
            (None, Some((job, MERGED))) if start == 0 => (job, Some(MERGED)),
            (None, _) => split_job(chunks),
        };

        Some(Self {
            word,
            job,
            is_same_chunk: chunk.is_some_and(|it| it == SAME || it.starts_with("{#:")),
            chunk,
            path: path.trim_end_matches('/'),
            target,
        })
    }

    /// Returns `JOB[.CHUNKS]`.
    pub fn selector(&self) -> &'a str {
        &self.word[..self.job.len() + self.chunk.map_or(0, |chunk| 1 + chunk.len())]
    }

    /// Returns the same input with a different job selector.
    pub fn with_job(&self, job: &str) -> Text {
        format!("{JOB}{job}{}", &self.word[self.job.len()..]).into()
    }

    /// Returns the input with `placeholder` as its chunk, if the chunk is the text of `-I`.
    pub fn with_replaced_chunk(&self, replace: &Text, placeholder: &str) -> Option<Text> {
        let (selector, rest) = self.word.split_at(self.selector().len());
        let job = selector.strip_suffix(&format!(".{replace}"))?;
        Some(format!("{JOB}{job}.{placeholder}{rest}").into())
    }

    /// Adds the results to a job's inputs, and makes the job wait until they exist. `is_listed` is
    /// true if the request names the other job in `uses`, as a printed request does.
    fn add_to(
        &self,
        spec: &mut JobSpec,
        parent: &ParentJob,
        table: Option<&ParentTable>,
        is_listed: bool,
    ) -> Result<(), ClientError> {
        let mut input = self.input(parent, &TemplateNames::of(spec))?;
        if input.chunks.has_directories(&parent.array) {
            input.names = table.map(|table| table.names.clone());
        }

        if self.is_same_chunk && parent.array.positions(&spec.array).len() < spec.array.count() {
            let chunks = array_text(&parent.array);
            return Err(ClientError::field(
                "input",
                format!(
                    "{JOB}{} has only chunks {chunks}. Use the same --array",
                    self.word
                ),
            ));
        }

        // If the other job has ended, add no dependency for results that are used chunk by chunk:
        // this job may have only some of its chunks. A printed request already has the dependencies
        // of its job.
        let is_settled = parent.has_ended && (self.is_same_chunk || is_listed);
        let after = &mut spec.start.after;
        let awaits_end = after
            .iter()
            .any(|after| after.is_on(parent.job) && after.kind != DependencyKind::Each);
        for dependency in job::result_input::dependencies(&input, &parent.array, &spec.array) {
            if !is_settled && !awaits_end && !after.contains(&dependency) {
                after.push(dependency);
            }
        }

        add_used(spec, parent.job);
        spec.inputs.results.push(input);
        Ok(())
    }

    /// Converts this selection of the results of `parent` to an input, in which directories are
    /// named by numbers. `names` belongs to the job that gets the input.
    pub fn input(
        &self,
        parent: &ParentJob,
        names: &TemplateNames<'_>,
    ) -> Result<ResultInput, ClientError> {
        let names = names.without_replace();
        let chunks = self.chunks(&parent.array, &names)?;
        PathPattern::new(&without_placeholders(self.path, &names))
            .map_err(|error| self.wrong(&error.to_string()))?;

        // The last slash may be inside braces, as in `{d/a,b}.txt`.
        let is_plain = |text: &str| {
            let text = without_placeholders(text, &names);
            !PathPattern::has_wildcard(&text) && !text.contains('}')
        };
        let last = self.path.rsplit('/').next().unwrap_or_default();
        let is_one = is_plain(self.path) && !chunks.has_directories(&parent.array);

        let to = match self.target {
            Some("") => return Err(self.wrong("a path is missing after ':'")),
            Some("." | "./") => Vec::new(),
            None if self.path.is_empty() => names.escape(&parent.directory),
            None if is_plain(last) => last.into(),
            None => Vec::new(),
            Some(target) if self.path.is_empty() => target.trim_end_matches('/').into(),
            Some(target) if target.ends_with('/') && is_one => format!("{target}{last}").into(),
            Some(target) => target.into(),
        };
        if names.last_colon(&to).is_some() {
            return Err(self.wrong(
                "the name of an input cannot contain ':'. End the option with another name",
            ));
        }

        Ok(ResultInput {
            job: parent.job,
            chunks,
            path: self.path.into(),
            to,
            names: None,
        })
    }

    fn chunks(
        &self,
        array: &ArraySpec,
        names: &TemplateNames<'_>,
    ) -> Result<ResultChunks, ClientError> {
        let text = match self.chunk {
            None => return Ok(ResultChunks::All),
            Some(_) if self.is_same_chunk => return Ok(ResultChunks::Same),
            Some(MERGED) => return Ok(ResultChunks::Merged),
            Some(FINISHED) => return Ok(ResultChunks::Finished),
            Some(text) if names.is_in(text.as_bytes()) => text,
            Some(text) => {
                let text = text.trim_start_matches('[').trim_end_matches(']');
                let numbers = ArraySpec::parse(text).map_err(|_| {
                    self.wrong("select chunks by their numbers, or with {#}, finished or merged")
                })?;
                if array.positions(&numbers).is_empty() {
                    let why = format!("the job has no such chunk, only {}", array_text(array));
                    return Err(self.wrong(&why));
                }
                text
            }
        };
        Ok(ResultChunks::Numbers(text.into()))
    }

    fn wrong(&self, why: &str) -> ClientError {
        ClientError::field("input", format!("{JOB}{}: {why}", self.word))
    }
}

/// Returns a pattern with a letter in place of each placeholder.
fn without_placeholders(pattern: &str, names: &TemplateNames<'_>) -> String {
    let mut text = pattern.to_owned();
    for found in names.find(pattern.as_bytes()).into_iter().rev() {
        text.replace_range(found.range, "x");
    }
    text
}
