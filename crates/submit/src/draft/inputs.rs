//! Sorts the inputs of a job, and resolves those that are not local files: URLs, and the results of
//! other jobs.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use client::jobs::selection::not_finished;
use client::report::Failure;
use client::request::{FutureResults, Referents, StoredSource, Text};
use client::{JobRequest, stage_reader};
use job::{FilePlace, ObjectList, TemplateNames, is_url};
use wire::job::{InputRole, JobMount, MountKind, ResultChunks, TablePart, WORK_DIRECTORY};
use wire::path::as_path;
use wire::{ChunkState, Record};

use super::DraftBuilder;
use super::build::Additions;
use crate::local::{self, TO_READ, inner_path, refuse_url};
use crate::select::ObservedJob;
use crate::surroundings::Inputs;
use crate::url::{self, Transfers};

impl DraftBuilder<'_> {
    /// Returns the values of `--input`. For each URL that all chunks share, they have the results
    /// of a job that imports it.
    pub(super) fn import_urls(
        &mut self,
        request: &JobRequest,
        names: &TemplateNames<'_>,
        inputs: &mut Inputs,
    ) -> Result<Vec<Text>, Failure> {
        let mut words = request.input.clone();
        for word in &mut words {
            if !is_url(&word.0) || names.is_in(&word.0) {
                continue;
            }

            let import = Transfers::of(request)?.import(
                self.connection,
                self.notes,
                word,
                &mut self.referents,
            )?;
            inputs.imported.push(import.imported.clone());

            // Jobs of a graph that name the same URL in the same way share its import.
            let same = self
                .imports
                .iter()
                .find(|known| known.draft.spec == import.draft.spec);
            *word = match same {
                Some(known) => FutureResults::parse(&import.input)
                    .expect("it is one")
                    .with_job(&known.draft.job.to_string()),
                None => import.input.clone(),
            };
            if same.is_none() {
                self.imports.push(import);
            }
        }
        Ok(words)
    }

    /// Lists the URLs that single chunks get, and adds their objects and their stores to the job.
    pub(super) fn add_objects(
        &mut self,
        job: ObservedJob<'_>,
        urls: &BTreeMap<String, bool>,
        additions: &mut Additions,
    ) -> Result<(), Failure> {
        if urls.is_empty() {
            return Ok(());
        }

        let mut unlisted = Vec::new();
        for url in urls
            .keys()
            .filter(|url| !self.objects.by_url.contains_key(*url))
        {
            url::checked_source(&url.as_str().into(), "--input")?;
            unlisted.push(url.as_str());
        }
        let transfers = Transfers::new(job.request, additions.environment.clone());
        let listed = transfers.list(self.connection, self.notes, &unlisted)?;
        self.objects
            .by_url
            .extend(unlisted.into_iter().map(str::to_owned).zip(listed));

        let mut list = ObjectList::default();
        for (url, must_be_single) in urls {
            let objects = &self.objects.by_url[url];
            url::check_paths(objects)?;
            if *must_be_single && !objects[0].path.is_empty() {
                return Err(Failure::usage(format!(
                    "--stdin needs one object, but {url} is a prefix"
                )));
            }
            list.by_url.insert(url.clone(), objects.clone());
        }

        let (content, staged) = stage_reader(&list.to_record()[..])?;
        additions
            .inputs
            .push(self.input(staged, InputRole::Table(TablePart::Objects).path()));
        self.tables.push((content, staged));

        let urls = Vec::from_iter(urls.keys().map(String::as_str));
        additions.stores = url::stores_for(self.connection, &urls)?;
        url::add_store_variables(
            &mut additions.environment,
            &job.rows.names().without_replace(),
        );
        Ok(())
    }

    /// Returns the input for `--software job:JOB/DIR`, and its mount where it was built.
    pub(super) fn built_software(&mut self, word: &Text) -> Result<(Text, JobMount), Failure> {
        refuse_url(word.as_path(), TO_READ)?;
        let Some(wanted) = FutureResults::parse(word) else {
            let message = format!("--software {word} is not the result of a job");
            return Err(Failure::usage(message).hint(format!(
                    "Chunks see your workspace: add its bin directory to PATH, and add --input {word} if it is outside your home"
                )));
        };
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
        let project_dir = spec
            .project
            .project_dir
            .as_deref()
            .or(spec.host.cwd.as_deref().map(as_path))
            .unwrap_or(Path::new(WORK_DIRECTORY));

        let directory = project_dir.iter().chain(spec.project.subdirectory());
        let path = directory
            .collect::<PathBuf>()
            .join(inner.ok_or_else(wrong)?);
        let place = FilePlace::Outside(path.clone()).input_path();
        let mount = JobMount {
            path: Text::from(path).0.into(),
            kind: MountKind::Prefix,
        };
        Ok((Text([&word.0[..], b":", place.as_bytes()].concat()), mount))
    }

    /// Sorts values of `--input` into `inputs`, and checks those that name results.
    pub(super) fn sort_inputs(
        &mut self,
        words: Vec<Text>,
        request: &JobRequest,
        names: &TemplateNames<'_>,
        inputs: &mut Inputs,
    ) -> Result<(), Failure> {
        for word in words {
            if let Some(results) = FutureResults::parse(&word) {
                // The inputs of a printed request are final, even if they contain the text of `-I`.
                if request.uses.contains(&results.job.into()) {
                    inputs.stored.push(word);
                } else {
                    inputs.stored.push(self.checked_results(word, names)?);
                }
                continue;
            }
            if StoredSource::parse(&word).is_some() {
                inputs.stored.push(word);
                continue;
            }

            match names.unescape(&word.0).map(Text) {
                None => inputs.of_chunks.push(word),
                // With `SRC:DST`, the file would have to be uploaded.
                Some(word)
                    if !word.0.contains(&b':') && inputs.is_only_on_workers(word.as_path()) =>
                {
                    inputs.on_workers.push(word.as_path().to_owned());
                }
                Some(word) => inputs.local.extend(local::inputs(word.as_os_str())?),
            }
        }
        Ok(())
    }

    /// The paths in the working directory that stored inputs and results occupy.
    pub(super) fn stored_paths(
        &mut self,
        request: &JobRequest,
        names: &TemplateNames<'_>,
    ) -> Result<Vec<PathBuf>, Failure> {
        self.connection.look_up(request, &mut self.referents)?;
        Ok(request
            .input
            .iter()
            .filter_map(|word| stored_path(word, &self.referents, names))
            .filter(|path| !path.starts_with(".zg"))
            .collect())
    }

    /// Resolves `last` in a `job:` input. Fails if the job has ended without the results.
    fn checked_results(&mut self, word: Text, names: &TemplateNames<'_>) -> Result<Text, Failure> {
        let option = format!("--input {word}");
        let wanted = FutureResults::parse(&word).expect("it begins with job:");
        if names.without_replace().is_in(wanted.job.as_bytes()) {
            let message = format!("{option}: the name of a job cannot have a placeholder");
            return Err(
                Failure::usage(message).hint("For a chunk's own results, write job:JOB.{#}/PATH")
            );
        }
        let job = &self.without_last(wanted.job)?;
        let resolved = wanted.with_job(job);

        let needs = JobRequest {
            input: vec![resolved.clone()],
            ..JobRequest::default()
        };
        self.connection.look_up(&needs, &mut self.referents)?;
        let parent = self.referents.job("input", job)?;
        let chunks = wanted.input(parent, names)?.chunks;
        let numbers = match chunks {
            ResultChunks::All | ResultChunks::Merged => Some(parent.array.clone()),
            _ => chunks.numbers(),
        };
        let Some(numbers) = numbers.filter(|_| parent.has_ended) else {
            return Ok(resolved);
        };

        let mut missing = parent.array.positions(&numbers);
        for record in self.connection.chunk_states(parent.job)? {
            if record.state == ChunkState::Finished {
                missing.subtract(&record.chunks);
            }
        }
        if missing.is_empty() {
            return Ok(resolved);
        }

        let record = self.connection.job_by_id(parent.job)?;
        let number = record.number;
        let missing = not_finished(&record, missing.len());
        let hint = format!("To use only the finished chunks: --input job:{number}.finished");
        Err(Failure::usage(format!("{option}: job {number} has {missing}")).hint(hint))
    }
}

/// The path in the working directory of an input that is stored, or will be a result.
fn stored_path(word: &Text, referents: &Referents, names: &TemplateNames<'_>) -> Option<PathBuf> {
    if let Some(source) = StoredSource::parse(word) {
        return Some(source.path.to_path_buf());
    }
    let results = FutureResults::parse(word)?;
    let parent = referents.job("input", results.job).ok()?;
    let input = results.input(parent, names).ok()?;
    let path = job::result_input::fixed_path(&input, names).unwrap_or(input.to);
    (!path.is_empty()).then(|| as_path(&path).to_owned())
}
