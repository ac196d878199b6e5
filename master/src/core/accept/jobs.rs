//! Checks that a job's inputs exist, and that some worker can run it.

use job::{JobDemand, JobShape, WAIT_HINT, WorkerFacts, WorkerKind};
use wire::change::JobStep;
use wire::quota::QuotaKind;
use wire::record::NodeRecord;
use wire::{AccountId, Duration, ErrorCode, NodeId, bytes_text};

use super::super::Core;
use super::super::entry::{JobChange, LogRequest, Submit};
use super::super::event::{ErrorReply, Turn};
use super::super::state::RequestOutcome;
use super::super::variables::VariablesKey;
use super::{Check, PROPOSE, refuse};

/// Maximum number of bytes by which encryption may make a request exceed the limit for jobs.
const ENCRYPTION_SIZE_MAX: usize = wire::limit::KIB;

impl Core {
    /// Checks a job or a graph. It enters the log as `replacement`, with encrypted variables.
    pub(super) fn check_submission(
        &self,
        request: &LogRequest<'_>,
        frame: &[u8],
        owner: AccountId,
        replacement: &mut Option<Vec<u8>>,
        turn: &Turn<'_>,
    ) -> Check {
        let key = VariablesKey::new(&self.config.receipt_key, owner);
        let encrypted = key.encrypt_message(frame);
        let size = encrypted.len();
        let max = wire::limit::SUBMIT_SIZE_MAX + ENCRYPTION_SIZE_MAX;
        if size > max {
            let detail =
                format!("with encrypted variables it takes {size} bytes, the limit is {max}");
            return refuse(ErrorCode::TooLarge, detail);
        }

        // The state may have the jobs in either form, since data format 8 has no encryption.
        let known = [&LogRequest::decode(&encrypted)?, request].map(|form| self.known(form));
        let is_accepted =
            |outcome: &RequestOutcome| matches!(outcome, RequestOutcome::Accepted { .. });
        if let Some(outcome) = known.into_iter().flatten().max_by_key(is_accepted) {
            return Ok(Some(outcome));
        }

        for submit in request.submits().iter() {
            self.check_job(submit, owner, turn).map_err(|mut error| {
                if let LogRequest::SubmitGraph(_) = request {
                    error.detail =
                        format!("job '{}': {}", bytes_text(&submit.spec.name), error.detail);
                }
                error
            })?;
        }
        *replacement = Some(encrypted.into_owned());
        PROPOSE
    }

    /// The outcome of a job or graph whose uuid is not new.
    fn known(&self, request: &LogRequest<'_>) -> Option<RequestOutcome> {
        if let LogRequest::SubmitGraph(graph) = request {
            return self.state.known_graph(graph);
        }
        let submits = request.submits();
        self.state.known_job(submits[0].job, submits[0].frame)
    }

    /// Checks a new job.
    fn check_job(&self, submit: &Submit<'_>, owner: AccountId, turn: &Turn<'_>) -> Check {
        if submit.frame.len() > wire::limit::SUBMIT_SIZE_MAX {
            let size = submit.frame.len();
            let max = wire::limit::SUBMIT_SIZE_MAX;
            return refuse(
                ErrorCode::TooLarge,
                format!("the job takes {size} bytes, the limit is {max}"),
            );
        }

        if submit.spec.command.encrypted.is_some() {
            return refuse(ErrorCode::InvalidRequest, "only masters encrypt variables");
        }

        if submit.spec.redundancy.is_some()
            && (job::shares_paths(&submit.spec) || job::may_write_in_place(&submit.spec))
        {
            let detail = "the runs of --redundancy would write to the same paths at once: leave \
                          out --cwd, --stdout and --stderr";
            return refuse(ErrorCode::InvalidRequest, detail);
        }

        for (id, input) in submit.body.inputs.iter().zip(&submit.spec.inputs.files) {
            let is_held = self.state.may_read(*id, owner);
            let is_known = self
                .state
                .files
                .get(*id)
                .filter(|_| is_held)
                .is_some_and(|file| {
                    file.length == input.file_length
                        && (input.hash.is_nil() || file.hash == input.hash)
                });
            // A client uploads a tree that it has stored before only if the job is refused.
            if !is_known || input.is_tree && self.state.files.has_lost_bytes(*id) {
                let detail = if input.is_layer() {
                    "some files of the workspace are no longer stored: repeat the original \
                     command. To restore the code of a job: zg get JOB --inputs"
                        .to_owned()
                } else {
                    let path = input.path.to_string();
                    format!(
                        "input '{path}': no file {id} of {} bytes is stored",
                        input.file_length
                    )
                };
                return refuse(ErrorCode::FileUnknown, detail);
            }
        }

        let payer = match self.state.payer(&submit.spec) {
            Ok(payer) => payer,
            Err(refused) => return Ok(Some(refused)),
        };

        let time_limit = self
            .state
            .time_limit_for(submit, owner)
            .map(Duration::from_millis);
        let mut shape = JobShape::of(&submit.spec);
        let has_host_options = job::has_host_options(&submit.spec);
        shape.set_owner(&self.state.directory.owner(owner), has_host_options);
        let demand = JobDemand {
            shape: &shape,
            owner,
            time_limit,
            pools: &self.state.quotas.pools,
        };
        if !demand.shape.requirements.is_preemptible {
            self.check_gpu_and_cpu_limits(demand)?;
        }
        // Skip the check if the job waits for other workers to join, or if more workers may be
        // admitted for it.
        if !submit.spec.start.waits_for_workers && payer.is_none() {
            self.check_billed_cpus(demand, turn)?;
        }

        let may_wait = || {
            submit.spec.start.waits_for_workers
                || self
                    .state
                    .fits_admitted(demand, payer, &submit.spec, turn.wall)
        };
        match self.refusal(demand, turn).filter(|_| !may_wait()) {
            Some(why) => refuse(ErrorCode::Impossible, format!("{why}{WAIT_HINT}")),
            None => PROPOSE,
        }
    }

    /// Refuses a job if a single chunk exceeds its account's quota. Such a job would wait forever.
    fn check_gpu_and_cpu_limits(&self, demand: JobDemand<'_>) -> Result<(), ErrorReply> {
        let owner = demand.owner;
        let mut need = wire::resources::Resources::default();
        need.add(&demand.shape.resources(), demand.shape.width());

        for (kind, need) in [
            (QuotaKind::Cpus, need.cpus_milli),
            (QuotaKind::Gpus, need.gpus_milli),
        ] {
            if let Some(limit) = self
                .state
                .quotas
                .limit(owner, kind)
                .filter(|limit| *limit < need)
            {
                let limit = kind.text(limit);
                let need = kind.text(need);
                let remedy = "ask for less, or ask an operator (zg user quota)";
                let detail = format!(
                    "the quota '{kind}' of {owner} is {limit}, but a chunk needs {need}: {remedy}"
                );
                return Err(ErrorReply::new(ErrorCode::NotAllowed, detail));
            }
        }
        Ok(())
    }

    /// Refuses a job if, on every worker that it fits, a chunk is billed for more CPUs than its
    /// account's quota allows.
    fn check_billed_cpus(&self, demand: JobDemand<'_>, turn: &Turn<'_>) -> Result<(), ErrorReply> {
        let JobDemand { owner, shape, .. } = demand;
        let limit = self.state.quotas.limit(owner, QuotaKind::Cpus);
        let Some(limit) = limit.filter(|_| !shape.requirements.is_preemptible) else {
            return Ok(());
        };

        let mut billed = Vec::new();
        for (kind, mut workers) in self.state.worker_kinds() {
            if demand.misfits_of(kind).next().is_none()
                && workers.any(|node| {
                    !node.has_left && demand.fits(WorkerFacts::of_node(node, kind, turn.wall))
                })
            {
                billed.push(shape.billed_cpus_on(kind) * shape.width());
            }
        }
        for allocator in self.state.directory.allocators.serving(owner, turn.wall) {
            let kind = WorkerKind::of_allocator(allocator);
            if shape.counts_for(allocator)
                && demand.fits(WorkerFacts::of_allocator(allocator, &kind))
            {
                billed.push(shape.billed_cpus_on(&kind) * shape.width());
            }
        }

        let Some(least) = billed.into_iter().min().filter(|least| limit < *least) else {
            return Ok(());
        };
        let detail = format!(
            "the quota 'cpus' of {owner} is {}, but a chunk counts as {}: use less --mem or no \
             --exclusive, or ask an operator",
            QuotaKind::Cpus.text(limit),
            QuotaKind::Cpus.text(least)
        );
        Err(ErrorReply::new(ErrorCode::NotAllowed, detail))
    }

    /// Explains why no worker can run a job, whether connected or planned by an allocator.
    fn refusal(&self, demand: JobDemand<'_>, turn: &Turn<'_>) -> Option<String> {
        let is_alive = |node| {
            self.presence
                .is_alive(node, turn.now, self.config.timings.grace_ms)
        };
        self.refusal_among(is_alive, demand, turn)?;
        // A worker that fits may not have contacted the new leader yet.
        self.refusal_among(
            |node| is_alive(node) || self.awaits_contact(node, turn.now),
            demand,
            turn,
        )
    }

    /// Checks one worker of each kind, and the workers that the job names. Further workers of a
    /// kind are checked only if the first is excluded, ends too early, or has other file systems.
    fn refusal_among(
        &self,
        counts: impl Fn(NodeId) -> bool,
        demand: JobDemand<'_>,
        turn: &Turn<'_>,
    ) -> Option<String> {
        let is_up = |node: &NodeRecord| !node.has_left && counts(node.node);
        let names = &demand.shape.requirements.nodes;
        let named = names
            .iter()
            .flat_map(|name| self.state.workers_named(name))
            .filter(|(_, node)| is_up(node));

        let is_settled =
            |kind: &WorkerKind| !names.is_empty() || demand.misfits_of(kind).next().is_some();
        let samples = self.state.worker_kinds().flat_map(|(kind, workers)| {
            let count = if is_settled(kind) { 1 } else { usize::MAX };
            workers
                .filter(|node| is_up(node))
                .take(count)
                .map(move |node| (kind, node))
        });

        let allocators = self
            .state
            .directory
            .allocators
            .serving(demand.owner, turn.wall);
        let planned: Vec<_> = allocators
            .filter(|allocator| demand.shape.counts_for(allocator))
            .map(|allocator| (allocator, WorkerKind::of_allocator(allocator)))
            .collect();

        let connected = named
            .chain(samples)
            .map(|(kind, node)| WorkerFacts::of_node(node, kind, turn.wall));
        let mut planned = planned
            .iter()
            .map(|(allocator, kind)| WorkerFacts::of_allocator(allocator, kind));
        let refusal = demand.refusal(connected.chain(planned.clone()));
        if refusal.is_some() || !demand.shape.has_members() || planned.any(|it| demand.fits(it)) {
            return refusal;
        }

        let mut fitting = 0;
        for (kind, workers) in self.state.worker_kinds() {
            let facts = workers
                .filter(|node| is_up(node))
                .map(|node| WorkerFacts::of_node(node, kind, turn.wall));
            fitting += facts.filter(|facts| demand.fits(*facts)).count();
        }
        demand.missing_workers(fitting)
    }

    pub(super) fn check_job_change(&self, change: JobChange, turn: &Turn<'_>) -> Check {
        let Some(job) = self.state.jobs.get(&change.job) else {
            return Ok(Some(RequestOutcome::UnknownJob { job: change.job }));
        };
        match change.step {
            JobStep::SetMemory(memory) => {
                let shape = &JobShape {
                    memory: Some(memory),
                    ..job.shape()
                };
                let demand = JobDemand {
                    shape,
                    owner: job.owner,
                    time_limit: None,
                    pools: &self.state.quotas.pools,
                };

                if job.payer.is_none() && job.control.memory < Some(memory) {
                    self.check_billed_cpus(demand, turn)?;
                }

                // A job that already fits no worker may still be changed.
                let fits_now = || {
                    self.refusal(
                        JobDemand {
                            shape: &job.shape(),
                            ..demand
                        },
                        turn,
                    )
                    .is_none()
                };
                self.refusal(demand, turn)
                    .filter(|_| fits_now())
                    .map_or(PROPOSE, |why| refuse(ErrorCode::Impossible, why))
            }
            JobStep::Hold
            | JobStep::Release
            | JobStep::SetPriority(_)
            | JobStep::SetRunningMax(_)
            | JobStep::BeginAt(_)
            | JobStep::SetUrgent(_)
            | JobStep::AllowOtherMachines
            | JobStep::SetKept(_)
            | JobStep::MarkDownloaded
            | JobStep::SetTimeLimit(_) => PROPOSE,
        }
    }
}
