//! Looks up the files, jobs and times that a request refers to.

use std::collections::btree_map::Entry;

use content::tree::Tree;
use job::is_url;
use ledger::Name;
use wire::file_systems::Machine;
use wire::job::JobSpec;
use wire::query::FindShared;
use wire::query::{ListCachedJobs, Paging};
use wire::{FileAddress, JobId};

use super::input::address_of;
use super::referents::{LAST, ParentJob, ParentRows, ParentTable, Referents};
use super::spec::{payment, shell_command};
use super::{After, CacheChoice, FutureResults, JobRequest, StoredSource, Text};
use crate::{ClientError, Connection, InputSource, JobDraft, directory_name};

/// The path at which the jobs of a protocol find its `datadir`.
pub const DATADIR_PATH: &str = "datadir";

impl JobRequest {
    /// True for a job that may run on the workers of strangers.
    pub fn is_paid(&self) -> bool {
        self.protocol.is_some() || self.researcher.is_some() || self.redundancy.is_some()
    }

    /// True unless programs work in the directories of their worker.
    pub fn has_read_only_machine(&self) -> bool {
        self.cwd.is_none() && !(self.no_sandbox || self.slurm || self.noop)
    }
}

impl Connection {
    /// Like `draft`, for a request that a user may have typed, and that `zg` has not checked.
    pub fn draft_typed(
        &mut self,
        request: JobRequest,
        referents: &mut Referents,
    ) -> Result<JobDraft, ClientError> {
        let mut request = self.completed(request, referents)?;
        if request.is_typed() {
            let table = self.load_rows(request.table.to_table()?, &request.input, referents)?;
            request.check_name()?;
            request.settle_placeholders(&table)?;
        }
        if request.has_read_only_machine() && request.writable.is_none() {
            request.writable = Some(self.network_mounts(&request)?);
        }
        self.draft(&request, referents)
    }

    /// The directories in which a job may write if no computer has submitted it.
    fn network_mounts(&mut self, request: &JobRequest) -> Result<Vec<Text>, ClientError> {
        if request.is_paid() || request.image.is_some() {
            return Ok(Vec::new());
        }

        let found = self.ask(&FindShared {
            computer: Machine::default(),
            directories: Vec::new(),
        })?;
        let points = found.network_mounts.into_iter().map(Text);
        Ok(points
            .filter(|point| job::can_be_covered(point.as_path()))
            .collect())
    }

    /// Builds and checks the job of a request. It is added to `referents`, so that later jobs of a
    /// graph can use it.
    pub fn draft(
        &mut self,
        request: &JobRequest,
        referents: &mut Referents,
    ) -> Result<JobDraft, ClientError> {
        let request = &self.completed(request.clone(), referents)?;
        self.look_up(request, referents)?;
        self.check_rows(request, referents)?;
        let mut draft = request.to_draft(referents)?;
        self.find_earlier_jobs(&mut draft.spec)?;

        draft.job = self.new_job_id(request.idempotency_key.as_deref())?;
        if request.idempotency_key.is_some() {
            self.keep_first_times(&mut draft, request.after.contains(&After::Singleton))?;
        }
        draft.check()?;

        let directory = directory_name(&draft.spec.name).unwrap_or_else(|| b"results".to_vec());
        let parent = ParentJob {
            job: draft.job,
            directory,
            array: draft.spec.array.clone(),
            has_ended: false,
        };
        referents.jobs.insert(draft.job.to_string(), vec![parent]);
        referents.rows.insert(draft.job, ParentRows::of(&draft));
        let table = ParentTable::of(&draft);
        referents.result_tables.insert(draft.job, table);
        Ok(draft)
    }

    /// Fills in the values that a request inherits, unless it sets them: the full name and the fund
    /// of its project, the `datadir` of the protocol that pays for it, and the rows of the job
    /// that it follows chunk by chunk.
    pub fn completed(
        &mut self,
        mut request: JobRequest,
        referents: &mut Referents,
    ) -> Result<JobRequest, ClientError> {
        self.settle_names(&mut request)?;
        self.inherit_rows(&mut request, referents)?;
        self.fetch_inherited(&mut request, referents.rerun_of)?;

        if let Some(project) = &mut request.project {
            project.0 = self.full_project_name(project.0)?;
        }
        if let Some(project) = request.project.filter(|_| request.researcher.is_none())
            && (request.protocol.is_some() || self.fund_of(project.0)?.is_some())
        {
            request.researcher = Some(project);
        }

        let is_datadir = |word: &Text| {
            let stored = StoredSource::parse(word).map(|source| source.path);
            stored.is_some_and(|path| path.as_bytes() == DATADIR_PATH.as_bytes())
                || FutureResults::parse(word)
                    .is_some_and(|results| results.target == Some(DATADIR_PATH))
        };
        if !request.input.iter().any(is_datadir) {
            let datadir = self.datadir_of(&request)?;
            request
                .input
                .extend(datadir.map(|datadir| format!("{datadir}:{DATADIR_PATH}").into()));
        }
        Ok(request)
    }

    /// Returns the rows of a job's table, or `None` if the job has no table or only its owner may
    /// see the table.
    pub(super) fn rows_of(
        &mut self,
        word: &str,
        referents: &Referents,
    ) -> Result<Option<ParentRows>, ClientError> {
        if referents.ignores_rows {
            return Ok(None);
        }
        if let Some(rows) = word.parse().ok().and_then(|job| referents.rows.get(&job)) {
            return Ok(rows.clone());
        }
        match self.job(word).and_then(|job| self.definition(&job)) {
            Err(ClientError::Refused {
                code: wire::ErrorCode::NotAllowed,
                ..
            }) => Ok(None),
            draft => Ok(ParentRows::of(&draft?)),
        }
    }

    /// The `datadir` of the protocol that pays for a request, if it is a URL or the address of a
    /// stored file. Any other text is only a description.
    fn datadir_of(&mut self, request: &JobRequest) -> Result<Option<String>, ClientError> {
        if request.protocol.is_none() && request.researcher.is_none() {
            return Ok(None);
        }

        let referents = Referents {
            sender: self.own_account()?,
            ..Referents::default()
        };
        let Some(payment) = payment(request.researcher, request.protocol, &referents) else {
            return Ok(None);
        };

        let researcher = Name::of(payment.researcher);
        let of_project = if payment.protocol.is_none() {
            self.fund_of(payment.researcher)?
        } else {
            None
        };
        let protocols = match self.view_all(&format!("protocols?researcher={researcher}")) {
            Err(error) if error.affects_all() => return Err(error),
            // The masters will refuse the job and report the reason.
            found => found.unwrap_or_default(),
        };

        // As in `Ledger::protocol_for`: use the named protocol, else the protocol of the project or
        // researcher, else the only one.
        let owner = payment.protocol.map_or(researcher, Name::of).to_string();
        let first = protocols.first().filter(|_| payment.protocol.is_none());
        let found = of_project
            .as_ref()
            .or_else(|| protocols.iter().find(|it| it["owner"] == owner))
            .or(first);
        let Some(protocol) = found else {
            return Ok(None);
        };

        let is_input = |text: &&str| is_url(text.as_bytes()) || text.parse::<FileAddress>().is_ok();
        Ok(protocol["datadir"]
            .as_str()
            .filter(is_input)
            .map(str::to_owned))
    }

    /// Selects the earlier jobs whose results a cached job reuses, unless its owner has chosen
    /// them.
    pub(crate) fn find_earlier_jobs(&mut self, spec: &mut JobSpec) -> Result<(), ClientError> {
        if let Some(cache) = spec.cache.as_mut().filter(|cache| !cache.is_chosen) {
            let name = spec.name.clone();
            let arguments = spec.command.arguments.clone();
            let found = self.ask(&ListCachedJobs {
                name,
                arguments,
                page: Paging::default(),
                rerun_of: spec.rerun_of,
            })?;
            cache.earlier = found.items.iter().map(|job| job.job).collect();
        }
        Ok(())
    }

    /// Returns the stored projects of the jobs that a cached request names, or else of the newest
    /// job whose results it may reuse.
    pub fn earlier_projects(
        &mut self,
        request: &JobRequest,
    ) -> Result<Vec<Tree<Vec<u8>>>, ClientError> {
        let mut jobs = Vec::new();
        if let Some(CacheChoice::Jobs(words)) = &request.cache {
            for word in words {
                let found = self.job_or_graph(word)?;
                jobs.extend(self.jobs_in(&found)?);
            }
        } else {
            let arguments = match &request.shell {
                Some(script) => shell_command(script),
                None => request.command.iter().map(|word| word.0.clone()).collect(),
            };
            let found = self.ask(&ListCachedJobs {
                name: request.name.clone().unwrap_or_default().0,
                arguments,
                page: Paging::default(),
                rerun_of: None,
            })?;
            jobs.extend(found.items.into_iter().max_by_key(|job| job.number));
        }

        let mut trees = Vec::new();
        for job in &jobs {
            match self.stored_project(job) {
                Err(error) if error.affects_all() => return Err(error),
                project => trees.extend(project.ok().flatten().map(|project| project.tree)),
            }
        }
        Ok(trees)
    }

    /// Looks up the files and jobs that a request refers to, unless they are already in
    /// `referents`. Local forms are skipped.
    pub fn look_up(
        &mut self,
        request: &JobRequest,
        referents: &mut Referents,
    ) -> Result<(), ClientError> {
        referents.now = self.clock().wall();
        if request.protocol.is_some() && request.researcher.is_none() {
            referents.sender = self.own_account()?;
        }

        for condition in &request.after {
            match condition {
                After::Singleton => referents.namesakes = self.namesakes(request)?,
                After::Job { job, .. } => self.look_up_job(job, referents)?,
            }
        }

        let (files, mut jobs) = named_in(request);
        if let Some(CacheChoice::Jobs(words)) = &request.cache {
            jobs.extend(words.iter().cloned());
        }
        for job in jobs {
            self.look_up_job(&job, referents)?;
        }
        for results in request.input.iter().filter_map(FutureResults::parse) {
            if !results.is_same_chunk {
                self.look_up_table(results.job, referents)?;
            }
        }
        for address in files {
            if let Entry::Vacant(entry) = referents.files.entry(address) {
                entry.insert(self.describe(&InputSource::Stored(address))?);
            }
        }
        Ok(())
    }

    fn look_up_job(&mut self, word: &str, referents: &mut Referents) -> Result<(), ClientError> {
        if word != LAST && !referents.jobs.contains_key(word) {
            let found = self.job_or_graph(word)?;
            referents.jobs.insert(
                word.into(),
                self.jobs_in(&found)?.iter().map(ParentJob::of).collect(),
            );
        }
        Ok(())
    }

    /// Looks up the table that names a job's results. An account that may not see it gets numbers.
    fn look_up_table(&mut self, word: &str, referents: &mut Referents) -> Result<(), ClientError> {
        let Some([parent]) = referents.jobs.get(word).map(Vec::as_slice) else {
            return Ok(());
        };
        if parent.array.directory(0).is_none() || referents.result_tables.contains_key(&parent.job)
        {
            return Ok(());
        }

        let job = self.job_by_id(parent.job)?;
        let table = match self.definition(&job) {
            Err(
                ClientError::Refused {
                    code: wire::ErrorCode::NotAllowed,
                    ..
                }
                | ClientError::NotFound(_),
            ) => None,
            draft => ParentTable::of(&draft?),
        };
        referents.result_tables.insert(job.job, table);
        Ok(())
    }

    fn namesakes(&mut self, request: &JobRequest) -> Result<Vec<JobId>, ClientError> {
        let Some(name) = request.name.as_ref().filter(|name| !name.0.is_empty()) else {
            return Err(ClientError::field(
                "after",
                "a singleton dependency requires a job name",
            ));
        };
        let same = self
            .jobs(false)?
            .into_iter()
            .filter(|other| other.num_jobs.is_none() && other.name == name.0);
        Ok(same.map(|other| other.job).collect())
    }
}

/// Returns the stored files that a request names, and the selectors of the jobs whose results it
/// uses.
fn named_in(request: &JobRequest) -> (Vec<FileAddress>, Vec<String>) {
    let single = [&request.program_file, &request.image, &request.stdin];
    let mut files: Vec<FileAddress> = single
        .into_iter()
        .flatten()
        .filter_map(address_of)
        .collect();
    let mut jobs: Vec<String> = request.uses.iter().map(Text::to_string).collect();
    for word in &request.input {
        files.extend(StoredSource::parse(word).map(|source| source.address));
        jobs.extend(FutureResults::parse(word).map(|results| results.job.to_owned()));
    }
    (files, jobs)
}
