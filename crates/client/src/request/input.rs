//! The inputs of a request: stored files, and results of other jobs, which may not exist yet.

use content::PathPattern;
use wire::job::{Dependency, IMAGE_PATH, Input, JobSpec, PROGRAM_PATH, ResultInput, STDIN_PATH};
use wire::{DependencyKind, FileAddress, JobId};

use super::referents::{ParentJob, Referents};
use super::value::Text;
use crate::{ClientError, JobDraft, Staged, array_text, split_job};

const EXECUTABLE: &[u8] = b"executable:";
const MODIFIED: &[u8] = b"modified=";
const JOB: &str = "job:";
const MERGED: &str = ".merged";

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
    pub path: Vec<u8>,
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
            path,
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
            &self.path[..]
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
            draft.spec.inputs.program = Some(push(draft, staged, PROGRAM_PATH.to_vec(), true));
        }
        if let Some(word) = &self.image {
            let staged = single_file("image", word, referents)?;
            if staged.piece.is_some() {
                return Err(ClientError::field(
                    "image",
                    format!("{word} is a piece of a file, not an image archive"),
                ));
            }
            draft.spec.inputs.image = Some(push(draft, staged, IMAGE_PATH.to_vec(), false));
        }

        for word in &self.input {
            if let Some(results) = FutureResults::parse(word) {
                let parent = referents.job("input", results.job)?;
                results.add_to(&mut draft.spec, parent, listed.contains(&parent.job))?;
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
            draft.spec.inputs.stdin = Some(push(draft, staged, STDIN_PATH.to_vec(), false));
        }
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
            is_same_chunk,
            path,
            to,
            is_merged,
        } in &inputs.results
        {
            let chunk = if *is_same_chunk {
                ".%{CHUNK}"
            } else if *is_merged {
                MERGED
            } else {
                ""
            };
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
    if wire::job::is_url(&word.0) {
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
    pub fn add_input(&mut self, staged: Staged, path: Vec<u8>) -> &mut Input {
        let position = push(self, staged, path, staged.executable);
        &mut self.spec.inputs.files[position as usize]
    }
}

/// Adds an input and returns its position.
fn push(draft: &mut JobDraft, staged: Staged, path: Vec<u8>, executable: bool) -> u32 {
    let Staged {
        file,
        hash,
        length,
        piece,
        is_tree,
        parts_length,
        ..
    } = staged;
    draft.inputs.push(file);
    draft.spec.inputs.files.push(Input {
        hash,
        file_length: length,
        piece,
        path,
        executable,
        is_tree,
        modified_ns: None,
        parts_length,
    });
    draft.inputs.len() as u32 - 1
}

fn add_used(spec: &mut JobSpec, job: JobId) {
    if !spec.inputs.uses.contains(&job) {
        spec.inputs.uses.push(job);
    }
}

/// The parts of an input `job:JOB[.CHUNK][/PATH][:DST]`.
pub struct FutureResults<'a> {
    /// The whole input, without `job:`.
    pub word: &'a str,
    pub job: &'a str,
    pub is_same_chunk: bool,
    /// True to select only the chunks that have finished so far.
    pub is_partial: bool,
    /// See `ResultInput::is_merged`.
    pub is_merged: bool,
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
        let colon = word[start..].rfind(':').map(|at| start + at);
        let (text, target) = colon.map_or((word, None), |at| (&word[..at], Some(&word[at + 1..])));

        let (chunks, path) = text.split_once('/').unwrap_or((text, ""));
        let merged = chunks.strip_suffix(MERGED).filter(|_| start == 0);
        let (job, chunk) = match chunks.strip_suffix(".%{CHUNK}") {
            Some(job) => (job, Some("%{CHUNK}")),
            None => merged.map_or_else(|| split_job(chunks), |job| (job, None)),
        };

        let path = path.trim_end_matches('/');
        let is_same_chunk = chunk == Some("%{CHUNK}");
        let is_partial = chunk == Some("finished");
        Some(Self {
            word,
            job,
            is_same_chunk,
            is_partial,
            is_merged: merged.is_some(),
            chunk,
            path,
            target,
        })
    }

    /// Returns the same input with a different job selector.
    pub fn with_job(&self, job: &str) -> Text {
        format!("{JOB}{job}{}", &self.word[self.job.len()..]).into()
    }

    /// Adds the results to a job's inputs, and makes the job wait until they exist. `is_listed` is
    /// true if the request names the other job in `uses`, as a printed request does.
    fn add_to(
        &self,
        spec: &mut JobSpec,
        parent: &ParentJob,
        is_listed: bool,
    ) -> Result<(), ClientError> {
        let job = parent.job;
        let is_awaited = spec.start.after.iter().any(|after| after.is_on(job));
        if self.is_partial && !is_awaited {
            let what = format!("the choice of finished chunks in '{JOB}{}'", self.word);
            return Err(ClientError::local_form(
                "input",
                what,
                "use all results, or wait for the job with after",
            ));
        }

        let input = self.input(parent)?;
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
        // some of its chunks may have failed. A printed request already has the dependencies of its
        // job.
        let is_settled = parent.has_ended && (self.is_same_chunk || is_listed);
        if !is_settled && !is_awaited {
            let kind = if self.is_same_chunk {
                DependencyKind::Each
            } else {
                DependencyKind::Ok
            };
            spec.start.after.push(Dependency::on(kind, job));
        }

        add_used(spec, job);
        spec.inputs.results.push(input);
        Ok(())
    }

    /// Converts this selection of the results of `parent` to an input.
    pub fn input(&self, parent: &ParentJob) -> Result<ResultInput, ClientError> {
        let wrong = |what: &str| {
            Err(ClientError::field(
                "input",
                format!("{JOB}{}: {what}", self.word),
            ))
        };
        if self.is_merged && !self.path.is_empty() {
            return wrong("merged results can only be used as a whole");
        }
        if PathPattern::has_wildcard(self.path) {
            return wrong(
                "a pattern can only select results that exist, but the job has not ended. Use all of them (job:JOB), or \
                 wait for the job first: zg job wait JOB",
            );
        }
        if matches!(self.target, Some("." | "./")) {
            return wrong(
                "the names of the results are not known yet. Give them a directory, e.g. job:JOB:results",
            );
        }

        let directory = match self
            .chunk
            .filter(|_| !self.is_same_chunk && !self.is_partial)
        {
            None => None,
            Some(chunk) => match chunk
                .parse()
                .ok()
                .and_then(|number| parent.array.index(number))
            {
                Some(index) => parent.array.directory(index),
                None => {
                    return wrong(
                        "the job has no such chunk. Use a single chunk number, or %{CHUNK}",
                    );
                }
            },
        };
        let parts = directory
            .as_deref()
            .into_iter()
            .chain(Some(self.path).filter(|path| !path.is_empty()));
        let path = parts.collect::<Vec<&str>>().join("/").into_bytes();

        let own_name = match self.path.rsplit('/').next() {
            Some("") | None => parent.directory.clone(),
            Some(last) => last.as_bytes().to_vec(),
        };
        let to = match self.target {
            None => own_name,
            Some(target) if target.ends_with('/') && !self.path.is_empty() => {
                [target.as_bytes(), &own_name].concat()
            }
            Some(target) => target.trim_end_matches('/').as_bytes().to_vec(),
        };
        if to.contains(&b':') {
            return wrong(
                "the name of an input cannot contain ':'. End the option with another name",
            );
        }

        Ok(ResultInput {
            job: parent.job,
            is_same_chunk: self.is_same_chunk,
            path,
            to,
            is_merged: self.is_merged,
        })
    }
}
