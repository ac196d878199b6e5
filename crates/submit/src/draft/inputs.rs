//! Handles the inputs that are not local files: URLs, and the results of other jobs.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use client::jobs::selection::not_finished;
use client::report::Failure;
use client::request::{After, CacheChoice, FutureResults, Referents, StoredSource, Text};
use client::{JobRequest, stage_reader};
use job::{FILE_COLUMN, FilePlace, LINE_COLUMN, ObjectList, Substitute, TemplateNames, is_url};
use wire::job::{JobMount, MountKind, OBJECTS_PATH, ResultChunks, WORK_DIRECTORY};
use wire::path::as_path;
use wire::{ChunkState, Record};

use super::DraftBuilder;
use crate::local::{TO_READ, inner_path, inputs, refuse_url};
use crate::plan::LocalOptions;
use crate::table::LocalRows;
use crate::url::{self, ImportedUrl, Transfers};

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
            url::checked_source(&url.as_str().into(), "--input")?;
            unlisted.push(url.as_str());
        }
        let listed = Transfers::of(request)?.list(self.connection, self.notes, &unlisted)?;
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
        request.input.push(self.input(staged, OBJECTS_PATH.into()));
        self.tables.push((content, staged));

        let urls = Vec::from_iter(urls.keys().map(String::as_str));
        request.stores = url::stores_for(self.connection, &urls)?;
        url::add_store_variables(request);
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

    /// Resolves `last`, checks the `job:` inputs, and moves the local inputs to `options`.
    pub(super) fn replace_inputs(
        &mut self,
        request: &mut JobRequest,
        rows: &LocalRows,
        options: &mut LocalOptions,
    ) -> Result<(), Failure> {
        self.replace_last(request)?;

        let names = rows.names();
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

            if results.is_some() {
                placed.push(self.checked_results(word, &names)?);
                continue;
            }
            match names.unescape(&word.0).map(Text) {
                None => options.chunk_inputs.push(word),
                Some(word) if options.is_only_on_workers(request, word.as_path()) => {
                    options.on_workers.push(word.as_path().to_owned());
                }
                Some(word) => options.inputs.extend(inputs(word.as_os_str())?),
            }
        }

        request.input = placed;
        options.stored = self.stored_paths(request, &names)?;
        Ok(())
    }

    /// The paths in the working directory that stored inputs and results occupy.
    fn stored_paths(
        &mut self,
        request: &JobRequest,
        names: &TemplateNames<'_>,
    ) -> Result<Vec<PathBuf>, Failure> {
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
        let job = self.last_job(wanted.job)?;
        let job = job.as_deref().unwrap_or(wanted.job);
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

/// In a job without a table of its own, turns `job:JOB.N` into `job:JOB.{#}` if `N` is the text of
/// `-I`. The job then inherits the other job's table.
pub fn with_followed_chunks(mut request: JobRequest) -> JobRequest {
    if request.table.0.is_empty() {
        replace_chunks(&mut request, "{#}");
    }
    request
}

fn replace_chunks(request: &mut JobRequest, placeholder: &str) {
    let Some(replace) = &request.replace else {
        return;
    };
    for word in &mut request.input {
        let results = FutureResults::parse(word);
        if let Some(new) = results.and_then(|it| it.with_replaced_chunk(replace, placeholder)) {
            *word = new;
        }
    }
}

/// Writes the text of `-I` in `job:` inputs as the placeholder that it stands for. Workers do not
/// replace it there, because default names such as that of the job may contain it by chance.
pub(super) fn spell_out_replace(request: &mut JobRequest, names: &TemplateNames<'_>) {
    let Some(replace) = request.replace.clone() else {
        return;
    };
    let mut columns = [LINE_COLUMN, FILE_COLUMN].into_iter();
    let column = columns.find(|column| names.columns.contains(column));
    let placeholder = format!("{{{}}}", column.unwrap_or("#"));

    for word in &mut request.input {
        // The inputs of a printed request are final.
        let results = FutureResults::parse(word);
        let Some(results) = results.filter(|it| !request.uses.contains(&it.job.into())) else {
            continue;
        };

        let start = "job:".len() + results.selector().len();
        let rest = word.0.split_off(start);
        let mut end = 0;
        for found in names.find(&rest) {
            if found.by == Substitute::Replaced {
                word.0.extend(&rest[end..found.range.start]);
                word.0.extend(placeholder.as_bytes());
                end = found.range.end;
            }
        }
        word.0.extend(&rest[end..]);
    }
    replace_chunks(request, &placeholder);

    // The text of `-I` may be meant only for results.
    let inputs = request.input.iter();
    let inputs = inputs.filter(|word| FutureResults::parse(word).is_none());
    let mut others = request.command.iter().chain(&request.shell).chain(inputs);
    let is_used = others.any(|word| replace.is_in(&word.0));
    let is_spelled_out = |word: &Text| Text::from(&*placeholder).is_in(&word.0);
    if !is_used && request.input.iter().any(is_spelled_out) {
        request.replace = None;
    }
}

/// The path in the working directory of an input that is stored, or will be a result.
fn stored_path(word: &Text, referents: &Referents, names: &TemplateNames<'_>) -> Option<PathBuf> {
    if let Some(source) = StoredSource::parse(word) {
        return Some(as_path(&source.path).to_owned());
    }
    let results = FutureResults::parse(word)?;
    let parent = referents.job("input", results.job).ok()?;
    let input = results.input(parent, names).ok()?;
    let path = job::result_input::fixed_path(&input, names).unwrap_or(input.to);
    (!path.is_empty()).then(|| as_path(&path).to_owned())
}
