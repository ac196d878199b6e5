//! Replaces the inputs that are not local files: URLs, and the results of other jobs.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use client::report::Failure;
use client::request::{After, CacheChoice, FutureResults, Referents, StoredSource, Text};
use client::{JobRequest, stage_reader};
use wire::job::{
    FilePlace, JobMount, MountKind, OBJECTS_PATH, ObjectList, WORK_DIRECTORY, as_path, is_url,
};
use wire::{Record, limit};

use super::DraftBuilder;
use crate::local::{TO_READ, inner_path, inputs, refuse_url};
use crate::project::LocalOptions;
use crate::results;
use crate::results::PlacedInput;
use crate::table::LocalRows;
use crate::transfer::{self, ImportedUrl, Transfers};

impl DraftBuilder<'_> {
    /// Replaces each URL that all chunks share by the results of a job that imports it.
    pub(super) fn import_urls(
        &mut self,
        request: &mut JobRequest,
        rows: &LocalRows,
    ) -> Result<Vec<ImportedUrl>, Failure> {
        let mut imported = Vec::new();
        for position in 0..request.input.len() {
            let word = &request.input[position];
            if !is_url(&word.0) || rows.names().is_in(&word.0) {
                continue;
            }

            let import = Transfers::of(request)?.import(
                self.connection,
                self.notes,
                word,
                &mut self.referents,
            )?;
            imported.push(import.imported.clone());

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
        Ok(imported)
    }

    /// Lists the URLs that single chunks get, and adds their objects and their stores to the job.
    pub(super) fn add_objects(
        &mut self,
        request: &mut JobRequest,
        urls: &BTreeMap<String, bool>,
    ) -> Result<(), Failure> {
        if urls.is_empty() {
            return Ok(());
        }

        let mut unlisted = Vec::new();
        for url in urls
            .keys()
            .filter(|url| !self.objects.by_url.contains_key(*url))
        {
            transfer::checked_source(&url.as_str().into(), "--input")?;
            unlisted.push(url.as_str());
        }
        let listed = Transfers::of(request)?.list(self.connection, self.notes, &unlisted)?;
        self.objects
            .by_url
            .extend(unlisted.into_iter().map(str::to_owned).zip(listed));

        let mut list = ObjectList::default();
        for (url, must_be_single) in urls {
            let objects = &self.objects.by_url[url];
            transfer::check_paths(objects)?;
            if *must_be_single && !objects[0].path.is_empty() {
                return Err(Failure::usage(format!(
                    "--stdin needs one object, but {url} is a prefix"
                )));
            }
            list.by_url.insert(url.clone(), objects.clone());
        }

        let (content, staged) = stage_reader(&list.to_record()[..])?;
        request
            .input
            .push(self.input(PlacedInput::new(staged, OBJECTS_PATH.into())));
        self.tables.push((content, staged));

        let urls = Vec::from_iter(urls.keys().map(String::as_str));
        request.stores = transfer::stores_for(self.connection, &urls)?;
        transfer::add_store_variables(request);
        Ok(())
    }

    /// Returns the number of the newest job if the selector is `last`.
    fn last_job(&mut self, word: &str) -> Result<Option<String>, Failure> {
        if word != "last" {
            return Ok(None);
        }
        Ok(Some(self.connection.job_or_graph(word)?.number.to_string()))
    }

    /// Replaces `last` in `--after` and `--cache`.
    fn replace_last(&mut self, request: &mut JobRequest) -> Result<(), Failure> {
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
        Ok(())
    }

    /// Turns each `--software job:JOB/DIR` into an input, and returns the mounts at the paths where
    /// they were built.
    pub(super) fn take_built_software(
        &mut self,
        request: &mut JobRequest,
    ) -> Result<Vec<JobMount>, Failure> {
        let mut mounts = Vec::new();
        for word in std::mem::take(&mut request.software) {
            refuse_url(word.as_path(), TO_READ)?;
            let Some(wanted) = FutureResults::parse(&word) else {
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
                .or(spec.host.cwd.as_deref())
                .map_or(Path::new(WORK_DIRECTORY), as_path);

            let directory = project_dir.iter().chain(spec.project.subdirectory());
            let path = directory
                .collect::<PathBuf>()
                .join(inner.ok_or_else(wrong)?);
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

    /// Resolves `last`, and replaces existing results with stored files. Moves the local inputs to
    /// `options`.
    pub(super) fn replace_inputs(
        &mut self,
        request: &mut JobRequest,
        rows: &LocalRows,
        options: &mut LocalOptions,
    ) -> Result<(), Failure> {
        self.replace_last(request)?;

        let mut has_replaced = false;
        let listed = request.uses.clone();
        let mut placed = Vec::new();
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

            for word in words_of_rows(&word, rows, is_varying)? {
                match results {
                    Some(_) => self.add_results(word, request, &mut placed)?,
                    None if options.is_only_on_workers(request, word.as_path()) => {}
                    None => options.inputs.extend(inputs(word.as_os_str())?),
                }
            }

            // The text of `-I` may be meant only for results.
            if is_varying && let Some(text) = &request.replace {
                let mut words = request
                    .command
                    .iter()
                    .chain(&request.shell)
                    .chain(&options.chunk_inputs);
                has_replaced |= !words.any(|word| text.is_in(&word.0));
            }
        }

        if has_replaced && options.chunk_inputs.is_empty() {
            request.replace = None;
        }
        request.input = placed;
        options.stored = self.stored_paths(request)?;
        Ok(())
    }

    /// The paths in the working directory that stored inputs and results occupy.
    fn stored_paths(&mut self, request: &JobRequest) -> Result<Vec<PathBuf>, Failure> {
        self.connection.look_up(
            &JobRequest {
                after: Vec::new(),
                ..request.clone()
            },
            &mut self.referents,
        )?;

        Ok(request
            .input
            .iter()
            .filter_map(|word| stored_path(word, &self.referents))
            .filter(|path| !path.starts_with(".zg"))
            .collect())
    }

    /// Adds results of another job to `placed`. Existing results become stored files. Results that
    /// do not exist yet stay as they are, and so do results that each chunk reads from its
    /// counterpart.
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

        // `.finished` selects the chunks that have finished by now, unless this job waits for the
        // other one anyway.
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
}

/// The distinct values that an input expands to. Unless it varies by row, only the first row is
/// read.
fn words_of_rows(word: &Text, rows: &LocalRows, is_varying: bool) -> Result<Vec<Text>, Failure> {
    let mut words = BTreeSet::new();
    rows.for_each(if is_varying { u64::MAX } else { 1 }, |values| {
        words.insert(values.argument(&word.0));
        check_count(words.len(), "Pass all results of the job: --input job:JOB")
    })?;
    Ok(words.into_iter().map(Text).collect())
}

/// Fails if a job has too many inputs. Called before further inputs are read.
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

/// The path in the working directory of an input that is stored, or will be a result.
fn stored_path(word: &Text, referents: &Referents) -> Option<PathBuf> {
    if let Some(source) = StoredSource::parse(word) {
        return Some(as_path(&source.path).to_owned());
    }
    let results = FutureResults::parse(word)?;
    let parent = referents.job("input", results.job).ok()?;
    let input = results.input(parent).ok()?;
    Some(as_path(&input.to).to_owned())
}
