//! Looks at everything that a request refers to, on this computer and in the cluster.

use client::Connection;
use client::JobRequest;
use client::report::Failure;
use client::request::{After, Begin, CacheChoice, Text};
use job::{TemplateNames, is_url, split_template};
use node::file_systems::{MountTable, top_directories};
use wire::Record;
use wire::path::as_path;
use wire::query::{GetOwnAccount, ListNodes};
use wire::record::NodeRecord;

use super::DraftBuilder;
use super::build::PlainOptions;
use crate::environment::Environment;
use crate::local::{TO_WRITE, absolute_pattern, is_stdin, refuse_url};
use crate::mode::{Caller, Submission};
use crate::surroundings::{Here, Inputs, Surroundings};
use crate::table::LocalRows;
use crate::tree::{CacheFile, ResultDirectories};
use crate::url::check_destination;
use crate::workspace::index::IndexAhead;
use crate::workspace::sharing::Sharing;
use crate::workspace::software::active_environments;
use crate::workspace::{UserRules, computer_id};

pub(super) struct Observation {
    pub surroundings: Surroundings,
    /// The environment variables that the request names, with their values.
    pub environment: Environment,
    pub inputs: Inputs,
    pub options: PlainOptions,
}

impl DraftBuilder<'_> {
    pub(super) fn observe(
        &mut self,
        request: &JobRequest,
        submission: Submission,
        rows: &LocalRows,
        here: Here,
    ) -> Result<Observation, Failure> {
        let names = rows.names();
        let mut inputs = Inputs::default();
        let mut options = PlainOptions::default();

        let mut words = self.import_urls(request, &names, &mut inputs)?;
        options.destination = check_get(request, rows)?;

        let mut environment = Environment::of(request, &names)?;
        if submission != Submission::Definition && !request.slurm {
            environment.add_limits();
        }
        options.cwd = path_on_worker(request.cwd.as_ref(), &here, &names)?;
        options.stdout = path_on_worker(request.stdout.as_ref(), &here, &names)?;
        options.stderr = path_on_worker(request.stderr.as_ref(), &here, &names)?;
        options.begin = request.begin.map(Begin::without_local_time).transpose()?;

        let mut surroundings = self.surroundings(request, submission, rows, here)?;
        if submission.inherits(request) && !request.no_input {
            inputs.directories_of_workers = surroundings.sharing.of_workers.clone();
        }
        let named = &self.worker_data.directories;
        inputs.directories_of_workers.extend_from_slice(named);

        let writable = request.writable.iter().flatten();
        let writable = writable.filter(|_| submission == Submission::Wish);
        let writable = writable.map(|path| surroundings.here.absolute(path.as_path()));
        surroundings.sharing.named = writable.chain(named.iter().cloned()).collect();

        for word in &request.software {
            let (input, mount) = self.built_software(word)?;
            words.push(input);
            inputs.built.push(mount);
        }
        options.after = self.after_without_last(request)?;
        options.cache = self.cache_without_last(request)?;
        self.sort_inputs(words, request, &names, &mut inputs)?;

        let stored = JobRequest {
            input: inputs.stored.clone(),
            after: Vec::new(),
            cache: options.cache.clone(),
            ..request.clone()
        };
        inputs.stored_paths = self.stored_paths(&stored, &names)?;

        if let Some(word) = &request.program_file {
            options.program_file = Some(self.stage_program(word)?);
        }
        if let Some(word) = &request.image {
            options.image = Some(self.stage_image(word)?);
        }
        if let Some(word) = &request.stdin {
            if is_url(&word.0) || names.is_in(&word.0) && !is_stdin(word.as_path()) {
                inputs.stdin_of_chunks = Some(word.clone());
            } else {
                let path = names.unescape(&word.0).map_or(word.clone(), Text);
                options.stdin = Some(self.stage_stdin(&path)?);
            }
        }

        Ok(Observation {
            surroundings,
            environment,
            inputs,
            options,
        })
    }

    fn surroundings(
        &mut self,
        request: &JobRequest,
        submission: Submission,
        rows: &LocalRows,
        here: Here,
    ) -> Result<Surroundings, Failure> {
        let needs_sharing = match submission {
            Submission::Definition => false,
            Submission::Explicit => !request.input.is_empty() || !rows.file_columns.is_empty(),
            Submission::Wish => true,
        };
        let mut surroundings = Surroundings::default();
        if needs_sharing && self.sharing.is_none() {
            // The producer of a standard input may still be writing files of the project.
            if submission == Submission::Wish && !request.no_input && request.stdin.is_none() {
                surroundings.index = IndexAhead::start(here.project_dir());
            }
            self.sharing = Some(first_contact(self.connection)?);
        }

        if self.caller == Caller::Live && request.is_paid() {
            let note = "zg: a paid job gets only its inputs, not your live files";
            self.notes.warn(note);
        }

        if self.caller.is_attended() && request.is_cached() && !here.is_in_repository() {
            surroundings.earlier_projects = self.connection.earlier_projects(request)?;
        }
        if submission.inherits(request) {
            surroundings.top_directories = top_directories(&MountTable::read());
            surroundings.active_environments = active_environments().collect();
        }

        let cluster = self.connection.cluster();
        Ok(Surroundings {
            here,
            rules: UserRules::of_cluster(&cluster.dir)?,
            sharing: self.sharing.clone().unwrap_or_default(),
            computer: computer_id(cluster),
            ..surroundings
        })
    }

    /// Returns a selector of a job, with the number of the newest job in place of `last`.
    pub(super) fn without_last(&mut self, word: &str) -> Result<String, Failure> {
        if word != "last" {
            return Ok(word.to_owned());
        }
        Ok(self.connection.job_or_graph(word)?.number.to_string())
    }

    fn after_without_last(&mut self, request: &JobRequest) -> Result<Vec<After>, Failure> {
        let mut conditions = request.after.clone();
        for condition in &mut conditions {
            if let After::Job { job, .. } = condition {
                *job = self.without_last(job)?;
            }
        }
        Ok(conditions)
    }

    fn cache_without_last(&mut self, request: &JobRequest) -> Result<Option<CacheChoice>, Failure> {
        let mut cache = request.cache.clone();
        if let Some(CacheChoice::Jobs(words)) = &mut cache {
            for word in words {
                *word = self.without_last(word)?;
            }
        }
        Ok(cache)
    }
}

/// Asks for everything that a submission needs to know about the cluster, in one round trip. Meanwhile
/// it connects to the storage node of the last submission.
fn first_contact(connection: &mut Connection) -> Result<Sharing, Failure> {
    let file = CacheFile::new("storage", &connection.cluster().certificate.public.0);
    let last = file
        .read()
        .and_then(|bytes| NodeRecord::from_record(&bytes).ok());
    if let Some(node) = &last {
        // The error is reported if the node is used.
        let _ = connection.connect_storage(node);
    }

    connection.send_ahead(ListNodes::default());
    connection.send_ahead(GetOwnAccount);
    let sharing = Sharing::detect(connection)?;

    let is_known = |node: &NodeRecord| {
        last.as_ref().is_some_and(|last| {
            (last.node, &last.endpoint, &last.bulk_endpoint)
                == (node.node, &node.endpoint, &node.bulk_endpoint)
        })
    };
    if let Some(node) = connection
        .first_storage_node()
        .ok()
        .filter(|node| !is_known(node))
    {
        file.write(node.to_record());
    }
    Ok(sharing)
}

/// Makes the value of `--cwd`, `--stdout` or `--stderr` absolute.
fn path_on_worker(
    word: Option<&Text>,
    here: &Here,
    names: &TemplateNames<'_>,
) -> Result<Option<Text>, Failure> {
    let Some(word) = word else {
        return Ok(None);
    };
    if word.0.is_empty() {
        return Err(Failure::usage(
            "the path of --cwd, --stdout or --stderr is empty",
        ));
    }

    refuse_url(word.as_path(), TO_WRITE)?;
    Ok(Some(Text(absolute_pattern(
        &here.path,
        word.as_path(),
        names,
    ))))
}

/// Checks `--get`, and returns the job's `destination`. For a cached job, creates the directory.
fn check_get(request: &JobRequest, rows: &LocalRows) -> Result<Option<String>, Failure> {
    let to = match &request.get {
        Some(to) if is_url(&to.0) => return Ok(Some(check_destination(to)?.to_owned())),
        Some(to) => to,
        None if request.merge => return Err(Failure::usage("`merge` needs `get`")),
        None => return Ok(request.destination.clone()),
    };

    // Otherwise a program that lists its directory would miss the cache once the results have been
    // downloaded there.
    let (prefix, _) = split_template(&to.0, &rows.table.table);
    if request.is_cached() && !prefix.is_empty() {
        let directory = as_path(prefix);
        ResultDirectories::make(directory).map_err(|error| Failure::io(directory, &error))?;
    }
    Ok(request.destination.clone())
}
