//! Submits jobs, and reads their definitions back.

use job::WAIT_HINT;
use wire::job::{Inherited, JobBody, JobSpec};
use wire::query::{DecryptVariables, DefinitionPlace, GetDefinition};
use wire::record::{JobRecord, NodeRecord};
use wire::stream::ClientStdin;
use wire::{ErrorCode, FileAddress, JobId, Message, ToClient};

use super::fit::{FitCheck, UNSERVED};
use crate::{ClientError, Connection, JobDraft};

/// A job that a majority of the masters has stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Submitted {
    pub job: JobId,
    pub number: u64,
    /// The log index of the submission.
    pub index: u64,
}

impl Connection {
    /// Returns the ID for a new job or graph. It is derived from this account's idempotency key, if
    /// there is one. A key that is a UUID is used as the ID.
    pub fn new_job_id(&mut self, key: Option<&str>) -> Result<JobId, ClientError> {
        let Some(key) = key.filter(|key| !key.is_empty()) else {
            return Ok(JobId::now());
        };
        if let Ok(job) = key.parse() {
            return Ok(job);
        }
        Ok(JobId::keyed(
            content::hash_bytes(key.as_bytes()),
            self.own_account()?,
        ))
    }

    /// If a job with this draft's ID exists, copies its time-dependent settings into the draft: the
    /// begin time, the jobs that it reuses, its workspace listings, its umask and, with `is_singleton`, the
    /// dependencies. A repeated request is then identical to the first.
    pub(crate) fn keep_first_times(
        &mut self,
        draft: &mut JobDraft,
        is_singleton: bool,
    ) -> Result<(), ClientError> {
        let has_begin = draft.spec.start.begin_at.is_some();
        let has_workspace = draft.spec.project.workspace.is_some();
        let has_stdin = draft.spec.inputs.client_stdin != ClientStdin::Unused;
        let has_shell = draft.spec.command.inherited != Inherited::default();
        let may_differ = has_begin || is_singleton || has_workspace || has_stdin || has_shell;
        if !may_differ && draft.spec.cache.is_none() {
            return Ok(());
        }

        let first = match self.job_by_id(draft.job) {
            Err(ClientError::Refused {
                code: ErrorCode::UnknownJob,
                ..
            }) => {
                return Ok(());
            }
            record => self.as_submitted(&record?)?,
        };
        draft.keep_listings_of(&first);
        let first = first.spec;
        draft.spec.inputs.client_stdin = first.inputs.client_stdin;
        draft.spec.command.inherited = first.command.inherited;
        draft.spec.requirements.computer = first.requirements.computer;

        if let Some((cache, first)) = draft.spec.cache.as_mut().zip(first.cache)
            && !cache.is_chosen
        {
            cache.earlier = first.earlier;
        }
        if has_begin {
            draft.spec.start.begin_at = first.start.begin_at;
        }
        if is_singleton {
            draft.spec.start.after = first.start.after;
        }
        Ok(())
    }

    /// Fails if no connected or planned worker can run a chunk of one of these jobs.
    /// The masters check this again. Call it before their files are uploaded.
    ///
    /// Returns a warning if the jobs will wait because no worker serves this account.
    pub fn check_fit(&mut self, drafts: &[JobDraft]) -> Result<Option<&'static str>, ClientError> {
        // Workers may have joined since the nodes were listed, so only a new list can refuse a job.
        if !self.listed_nodes.is_empty()
            && matches!(self.fit_among(self.listed_nodes.clone(), drafts), Ok(None))
        {
            return Ok(None);
        }

        let nodes = self.nodes()?;
        self.fit_among(nodes, drafts)
    }

    fn fit_among(
        &mut self,
        nodes: Vec<NodeRecord>,
        drafts: &[JobDraft],
    ) -> Result<Option<&'static str>, ClientError> {
        let mut check = FitCheck::of_nodes(self, nodes)?;

        // Only the masters know which workers a paid job, or the job of another account, may use.
        let is_checked = |spec: &&JobSpec| {
            !spec.start.waits_for_workers && spec.payment.is_none() && spec.rerun_of.is_none()
        };
        for spec in drafts.iter().map(|draft| &draft.spec).filter(is_checked) {
            if let Some(refusal) = check.refusal(spec)? {
                return Err(ClientError::Refused {
                    code: ErrorCode::Impossible,
                    detail: format!("{refusal}{WAIT_HINT}"),
                });
            }
        }

        let needs_worker = drafts.iter().any(|draft| is_checked(&&draft.spec));
        Ok((needs_worker && check.is_unserved()?).then_some(UNSERVED))
    }

    /// Submits a job. Returns when a majority of the masters has stored it. The job's files must
    /// already be stored.
    pub fn submit(&mut self, draft: &JobDraft) -> Result<Submitted, ClientError> {
        let sender = self.cluster.node;
        draft.check()?;
        let frame =
            self.request(|request| draft.frame(sender, request).expect("it was checked"))?;
        let ToClient::JobAccepted(accepted, _) = ToClient::decode(&frame)? else {
            return Err(ClientError::Protocol(
                "unexpected message in answer to a submission".into(),
            ));
        };
        Ok(Submitted {
            job: draft.job,
            number: accepted.number,
            index: accepted.index,
        })
    }

    /// Returns a new draft with the job's definition, including later changes. Restricted to its
    /// owner and operators.
    pub fn definition(&mut self, record: &JobRecord) -> Result<JobDraft, ClientError> {
        let mut draft = self.as_submitted(record)?;
        draft.spec.set_control(record.control);
        draft.spec.rerun_of = None;
        draft.spec.study = None;
        Ok(draft)
    }

    fn as_submitted(&mut self, record: &JobRecord) -> Result<JobDraft, ClientError> {
        let frame = match self.ask(&GetDefinition { job: record.job })? {
            DefinitionPlace::Here(frame) => frame,
            DefinitionPlace::Stored(file) => {
                let mut frame = Vec::new();
                self.read_to(FileAddress { file, piece: None }, &mut frame)
                    .map_err(|error| {
                        ClientError::NotFound(format!(
                            "the definition of job {} cannot be read: {error}",
                            record.number
                        ))
                    })?;
                frame
            }
        };

        let Message::SubmitJob(fixed, body) = Message::decode(&frame)? else {
            return Err(ClientError::Protocol(
                "unexpected message in the definition of a job".into(),
            ));
        };
        let body = JobBody::decode(body, fixed.program_length, fixed.num_input_files)?;
        let mut spec = body.submitted_spec()?;
        if let Some(encrypted) = spec.command.encrypted.take() {
            let job = record.job;
            let plain = self.ask(&DecryptVariables { job, encrypted })?;
            spec.command.add_variables(plain);
        }
        Ok(JobDraft {
            job: JobId::now(),
            spec,
            program: body.program.to_vec(),
            inputs: body.inputs.to_vec(),
        })
    }
}
