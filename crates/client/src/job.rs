//! Submits and cancels jobs.

use std::collections::BTreeMap;
use wire::Duration;
use wire::change::JobStep;
use wire::job::{JobBody, JobSpec};
use wire::job::{JobDemand, JobShape, WAIT_HINT};
use wire::query::{DefinitionPlace, GetDefinition};
use wire::record::JobRecord;
use wire::stream::ClientStdin;
use wire::workspace::JobWorkspace;
use wire::{
    CancelJob, ChangeJob, ChunkRange, ErrorCode, FileAddress, FileId, FixedPart, JobId, Message,
    NodeId, NodeState, Record, Role, SubmitJob, ToClient, limit,
};

use crate::{ClientError, Connection, Staged};

/// The workspace layer with the files that earlier jobs have requested.
pub const HINTS_LAYER_PATH: &[u8] = b".zg/view/asked";
/// The last layer, with the directories and the files that are not stored.
pub const LISTING_LAYER_PATH: &[u8] = b".zg/view/listing";

/// A job that has not been submitted.
#[derive(Debug, Clone)]
pub struct JobDraft {
    /// The ID of the job. Submitting the same draft again does not create a second job.
    pub job: JobId,
    pub spec: JobSpec,
    /// The program, if it is sent within the request.
    pub program: Vec<u8>,
    /// The files of `spec.inputs`, in the same order.
    pub inputs: Vec<FileId>,
}

/// A job that a majority of the masters has stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Submitted {
    pub job: JobId,
    pub number: u64,
    /// The log index of the submission.
    pub index: u64,
}

impl JobDraft {
    /// Creates a job with one chunk that runs the command `arguments`.
    pub fn new(arguments: Vec<Vec<u8>>) -> Self {
        let spec = JobSpec::of_command(arguments);
        Self {
            job: JobId::now(),
            spec,
            program: Vec::new(),
            inputs: Vec::new(),
        }
    }

    /// The number of chunks.
    pub fn chunk_count(&self) -> Result<u32, ClientError> {
        let count = self.spec.array.count();
        u32::try_from(count).map_err(|_| {
            ClientError::Request(format!(
                "the array has {count} chunks, the limit is {}",
                limit::CHUNKS_MAX
            ))
        })
    }

    /// Clears the job's dependencies, hold and begin time.
    pub fn start_at_once(&mut self) {
        self.spec.start.after.clear();
        self.spec.start.is_held = false;
        self.spec.start.begin_at = None;
    }

    /// Copies the workspace listings from an earlier job. They can change even if the work is the
    /// same.
    fn keep_listings_of(&mut self, first: &JobDraft) {
        let Some((workspace, earlier)) = self
            .spec
            .project
            .workspace
            .as_mut()
            .zip(first.spec.project.workspace.as_ref())
        else {
            return;
        };
        *workspace = JobWorkspace {
            project_dir: workspace.project_dir.take(),
            subdirectory: std::mem::take(&mut workspace.subdirectory),
            ..earlier.clone()
        };

        // These two layers are the last inputs. The hints layer may be missing.
        for path in [LISTING_LAYER_PATH, HINTS_LAYER_PATH] {
            if let Some(own) = self.spec.input_at(path) {
                self.inputs.remove(own);
                self.spec.inputs.files.remove(own);
            }
        }
        for path in [HINTS_LAYER_PATH, LISTING_LAYER_PATH] {
            if let Some(at) = first.spec.input_at(path) {
                self.inputs.push(first.inputs[at]);
                let input = first.spec.inputs.files[at].clone();
                self.spec.inputs.files.push(input);
            }
        }
    }

    /// Replaces the file `old` with `new` in all inputs.
    pub fn replace_input(&mut self, old: FileId, new: Staged) {
        let inputs = self.inputs.iter_mut().zip(&mut self.spec.inputs.files);
        for (file, input) in inputs.filter(|(file, _)| **file == old) {
            *file = new.file;
            input.hash = new.hash;
            input.file_length = new.length;
            input.parts_length = new.parts_length;
        }
    }

    /// Encodes the `submit_job` message.
    pub(crate) fn frame(&self, sender: NodeId, request: u64) -> Result<Vec<u8>, ClientError> {
        self.check()?;
        let fixed = SubmitJob {
            job_uuid: self.job,
            program_length: self.program.len() as u64,
            num_input_files: self.inputs.len() as u64,
            request,
            chunk_count: self.chunk_count()?,
            ..SubmitJob::DEFAULT
        };
        Ok(fixed.frame(
            sender,
            &JobBody::encode(&self.program, &self.inputs, &self.spec),
        ))
    }

    /// Keeps only the given chunks, which retain their numbers and therefore their table rows.
    /// `chunks` are indexes into the array, in order.
    pub fn retain(&mut self, chunks: &[u32]) {
        let array = &mut self.spec.array;
        let mut parts: Vec<(u64, u64, u64)> = Vec::new();
        for number in chunks.iter().map(|chunk| array.number(*chunk)) {
            match parts.last_mut() {
                Some((_, last, _)) if *last + 1 == number => *last = number,
                _ => parts.push((number, number, 1)),
            }
        }
        array.parts = parts;
    }

    /// Checks the draft as far as that is possible without the cluster.
    pub fn check(&self) -> Result<(), ClientError> {
        // `spec.check` runs first: if a single part is too large, its error names that part.
        let body = JobBody {
            program: &self.program,
            inputs: &self.inputs,
            spec: &[],
            additions: &[],
        };
        self.spec.check(&body, self.chunk_count()?)?;

        let size = size_of::<wire::layout::SubmitJob>()
            + JobBody::encode(&self.program, &self.inputs, &self.spec).len();
        if size > limit::SUBMIT_SIZE_MAX {
            let max = limit::SUBMIT_SIZE_MAX;
            let what = "program, arguments, environment, table and inputs";
            return Err(ClientError::Request(format!(
                "{what} take {size} bytes in total, the limit is {max}"
            )));
        }
        Ok(())
    }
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
    /// begin time, the jobs that it reuses, its workspace listings and, with `is_singleton`, the
    /// dependencies. A repeated request is then identical to the first.
    pub(crate) fn keep_first_times(
        &mut self,
        draft: &mut JobDraft,
        is_singleton: bool,
    ) -> Result<(), ClientError> {
        let has_begin = draft.spec.start.begin_at.is_some();
        let has_workspace = draft.spec.project.workspace.is_some();
        let has_stdin = draft.spec.inputs.client_stdin != ClientStdin::Unused;
        if !has_begin && !is_singleton && !has_workspace && !has_stdin && draft.spec.cache.is_none()
        {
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
    pub fn check_fit(&mut self, drafts: &[JobDraft]) -> Result<(), ClientError> {
        let nodes = self.nodes()?;
        self.prepare_uploads();

        let owner = self.own_account()?;
        let now = self.clock.wall();
        let workers = nodes
            .iter()
            .filter(|node| node.role == Role::Worker && node.state != NodeState::Lost);
        let workers: Vec<_> = workers.map(|node| (node, node.kind())).collect();

        let uses_pools = drafts
            .iter()
            .any(|draft| !draft.spec.requirements.named.is_empty());
        let pools = if uses_pools {
            self.status()?.pools
        } else {
            BTreeMap::new()
        };
        let pools = &pools
            .into_iter()
            .map(|(name, (size, _))| (name, size))
            .collect();

        // Only the masters know which workers a paid job, or the job of another account, may use.
        let is_checked = |spec: &&JobSpec| {
            !spec.start.waits_for_workers && spec.payment.is_none() && spec.rerun_of.is_none()
        };
        for spec in drafts.iter().map(|draft| &draft.spec).filter(is_checked) {
            let time_limit = spec.limits.time_limit_ms.map(Duration::from_millis);
            let demand = JobDemand {
                shape: &JobShape::of(spec),
                owner,
                time_limit,
                pools,
            };
            let connected = || workers.iter().map(|(node, kind)| node.facts(kind, now));
            let fitting = connected().filter(|worker| demand.fits(*worker)).count();
            let too_few = demand.missing_workers(fitting);
            if demand.refusal(connected()).is_none() && too_few.is_none() {
                continue;
            }

            let planned: Vec<_> = self
                .allocators(None)?
                .into_iter()
                .filter(|it| it.counts(demand.shape))
                .map(|it| (it.kind(), it))
                .collect();
            let planned = planned.iter().map(|(kind, it)| it.facts(kind));
            let too_few = too_few.filter(|_| !planned.clone().any(|it| demand.fits(it)));
            if let Some(why) = demand.refusal(connected().chain(planned)).or(too_few) {
                return Err(ClientError::Refused {
                    code: ErrorCode::Impossible,
                    detail: format!("{why}{WAIT_HINT}"),
                });
            }
        }
        Ok(())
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

    /// Holds or releases a job, or changes one of its settings, such as the priority. Returns false
    /// if nothing changed.
    pub fn change_job(&mut self, job: JobId, step: JobStep) -> Result<bool, ClientError> {
        let sender = self.cluster.node;
        let body = step.to_record();
        Ok(self.commit(|request| {
            ChangeJob {
                request,
                job_uuid: job,
                ..ChangeJob::DEFAULT
            }
            .frame(sender, &body)
        })? > 0)
    }

    /// Cancels the unfinished chunks in `range`, or in the whole job. Returns the number of
    /// canceled chunks.
    pub fn cancel(&mut self, job: JobId, range: Option<ChunkRange>) -> Result<u64, ClientError> {
        Ok(self.cancel_each(&[(job, range.unwrap_or(ChunkRange::new(0, u32::MAX)))])?[0])
    }

    /// Cancels several ranges of chunks at the same time. Returns the number of canceled chunks for
    /// each range.
    pub fn cancel_each(&mut self, ranges: &[(JobId, ChunkRange)]) -> Result<Vec<u64>, ClientError> {
        let sender = self.cluster.node;
        self.commit_each(ranges.len(), |at, request| {
            let (job_uuid, ChunkRange { first, count }) = ranges[at];
            CancelJob {
                request,
                job_uuid,
                first,
                count,
                ..CancelJob::DEFAULT
            }
            .frame(sender, &[])
        })
    }

    /// Returns a new draft with the job's definition, including later changes. Restricted to its
    /// owner and operators.
    pub fn definition(&mut self, record: &JobRecord) -> Result<JobDraft, ClientError> {
        let mut draft = self.as_submitted(record)?;
        draft.spec.set_control(record.control);
        draft.spec.rerun_of = None;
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
        let spec = body.submitted_spec()?;
        Ok(JobDraft {
            job: JobId::now(),
            spec,
            program: body.program.to_vec(),
            inputs: body.inputs.to_vec(),
        })
    }
}

#[cfg(test)]
mod tests {
    use wire::ArraySpec;

    use super::*;

    fn a_draft() -> JobDraft {
        JobDraft::new(vec![b"true".to_vec()])
    }

    #[test]
    fn a_plain_command_is_valid() {
        a_draft().check().unwrap();
    }

    #[test]
    fn arguments_beyond_the_limit_are_refused_with_size_and_limit() {
        let mut draft = a_draft();
        draft.spec.command.arguments.push(vec![b'x'; 2 << 20]);
        let error = draft.check().unwrap_err().to_string();
        assert!(
            error.contains("arguments and environment: 2097158 bytes exceed the limit of 1048576"),
            "{error}"
        );
    }

    #[test]
    fn lines_beyond_the_limit_are_refused_with_size_and_limit() {
        let mut draft = a_draft();
        let rows = wire::job::FactorRows::Listed {
            cells: vec![vec![b'x'; 1000]; 3000],
        };
        draft.spec.table.factors = vec![wire::job::TableFactor {
            columns: vec!["line".into()],
            rows,
        }];
        draft.spec.array = ArraySpec::parse("1-3000").unwrap();
        let error = draft.check().unwrap_err().to_string();
        assert!(
            error.contains("table") && error.contains("the limit is 2031616"),
            "{error}"
        );
    }

    #[test]
    fn some_chunks_keep_their_numbers() {
        let mut draft = a_draft();
        draft.spec.array = ArraySpec::parse("1-9:2").unwrap();
        draft.retain(&[0, 3, 4]);
        assert_eq!(draft.spec.array.parts, [(1, 1, 1), (7, 7, 1), (9, 9, 1)]);
        draft.spec.array = ArraySpec::parse("0-9%2").unwrap();
        draft.retain(&[2, 3, 4, 9]);
        assert_eq!(
            (draft.spec.array.parts, draft.spec.array.running_max),
            (vec![(2, 4, 1), (9, 9, 1)], Some(2))
        );
    }
}
