//! The stager threads, their orders and their results.

use std::sync::Arc;
use std::{io, thread};

use node::channel::{self, Outbox};
use wire::{Duration, JobId};

use super::chunk_run::ChunkRun;
use super::staged::StagedJob;
use super::stager::Stager;
use crate::core::{Disturbance, JobDetails};
use crate::mount::fetcher::InputError;
use crate::plan::job::JobPlan;

/// Number of threads that stage jobs. One slow input must not delay all other jobs.
pub(crate) const JOB_STAGERS: usize = 2;
/// Number of threads that prepare the files of individual runs. Each run occupies its slot while it
/// waits.
pub(crate) const RUN_STAGERS: usize = 4;
/// Maximum number of jobs that wait for a stager. The core keeps no more jobs than that.
const ORDERS_MAX: usize = crate::core::JOBS_MAX;
/// Pause before a temporary failure is reported, because the next attempt follows at once.
const FAILURE_PAUSE: Duration = Duration::from_secs(1);

/// An order to the stager threads.
pub(crate) enum StageOrder {
    /// Prepare the files that all runs of a job share.
    Job(Arc<JobDetails>, Arc<JobPlan>),
    /// Prepare the files of a run: its row, its own inputs, its checkpoint, and its secrets.
    Run(Box<ChunkRun>),
}

/// The result of staging a job, or the files for a run.
#[derive(Debug)]
pub(crate) struct StagingResult {
    pub(crate) job: JobId,
    /// See `Chunk::inputs`.
    pub(crate) inputs: JobId,
    pub(crate) run: Option<u64>,
    pub(crate) result: Result<StagedFiles, InputError>,
}

#[derive(Debug)]
pub(crate) enum StagedFiles {
    Job(Arc<StagedJob>),
    /// The run, with the information gathered during staging.
    Run(Box<ChunkRun>),
}

/// Starts `count` threads, which send their results to `done`.
pub(crate) fn start(
    stager: &Arc<Stager>,
    count: usize,
    done: &Outbox<StagingResult>,
) -> io::Result<channel::Orders<StageOrder>> {
    let (orders, waiting) = channel::to_helper::<StageOrder>(ORDERS_MAX);
    for _ in 0..count {
        let waiting = waiting.clone();
        let done = done.clone();
        let stager = stager.clone();
        thread::Builder::new()
            .name("stager".into())
            .spawn(move || {
                while let Ok(order) = waiting.recv()
                    && take_on(&stager, order, &done)
                {}
            })?;
    }
    Ok(orders)
}

/// Executes a staging order. Returns false if the worker is stopping.
fn take_on(stager: &Arc<Stager>, order: StageOrder, done: &Outbox<StagingResult>) -> bool {
    let run = match &order {
        StageOrder::Run(run) if run.job.spec.has_objects() => run,
        _ => return done.send(fulfil(stager, order)).is_ok(),
    };

    // A download may take hours. Its run holds a slot, which limits the number of these threads.
    let failed = StagingResult {
        job: run.job.id,
        inputs: run.inputs,
        run: Some(run.id),
        result: Err(InputError::temporary("no thread can be started")),
    };
    let own = done.clone();
    let stager = stager.clone();
    let thread = thread::Builder::new().name("objects".into());
    let started = thread.spawn(move || own.send(fulfil(&stager, order)).is_ok());
    started.is_ok() || done.send(failed).is_ok()
}

fn fulfil(stager: &Stager, order: StageOrder) -> StagingResult {
    let staged = match order {
        StageOrder::Job(job, plan) => StagingResult {
            job: job.id,
            inputs: job.id,
            run: None,
            result: stager
                .stage_job(&job, &plan)
                .map(Arc::new)
                .map(StagedFiles::Job),
        },
        StageOrder::Run(run) => StagingResult {
            job: run.job.id,
            inputs: run.inputs,
            run: Some(run.id),
            result: stager.stage_run(*run).map(Box::new).map(StagedFiles::Run),
        },
    };

    if matches!(&staged.result, Err(error) if error.kind == Disturbance::Temporary) {
        thread::sleep(FAILURE_PAUSE);
    }
    staged
}
