//! The stager threads, their orders and their results.

use std::sync::Arc;
use std::{io, thread};

use node::channel::{self, Outbox};
use wire::{Duration, JobId};

use super::chunk_run::ChunkRun;
use super::staged::StagedJob;
use super::stager::Stager;
use crate::core::{Disturbance, JobDetails};
use crate::host::order_queue::OrderQueue;
use crate::mount::fetcher::InputError;
use crate::plan::job::JobPlan;

/// Number of threads that stage jobs. One slow input must not delay all other jobs.
const JOB_STAGERS: usize = 2;
/// Maximum number of jobs that wait for a stager. The core keeps no more jobs than that.
const ORDERS_MAX: usize = crate::core::JOBS_MAX;
/// Pause before a temporary failure is reported, because the next attempt follows at once.
const FAILURE_PAUSE: Duration = Duration::from_secs(1);

/// The order to prepare the files that all runs of a job share.
pub(crate) struct JobOrder {
    pub(crate) job: Arc<JobDetails>,
    pub(crate) plan: Arc<JobPlan>,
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

/// Starts the threads that stage jobs. They send their results to `done`.
pub(super) fn start(
    stager: &Arc<Stager>,
    done: &Outbox<StagingResult>,
) -> io::Result<OrderQueue<JobOrder>> {
    let (orders, waiting) = channel::to_helper::<JobOrder>(ORDERS_MAX);
    for _ in 0..JOB_STAGERS {
        let waiting = waiting.clone();
        let done = done.clone();
        let stager = stager.clone();
        thread::Builder::new()
            .name("stager".into())
            .spawn(move || {
                while let Ok(order) = waiting.recv()
                    && done.send(stage_job(&stager, &order)).is_ok()
                {}
            })?;
    }
    Ok(OrderQueue::new(orders))
}

fn stage_job(stager: &Stager, order: &JobOrder) -> StagingResult {
    let staged = stager.stage_job(&order.job, &order.plan).inspect_err(pause);
    StagingResult {
        job: order.job.id,
        inputs: order.job.id,
        run: None,
        result: staged.map(Arc::new).map(StagedFiles::Job),
    }
}

/// Prepares the files of a run: its row, its own inputs, its checkpoint, and its secrets.
pub(super) fn stage_run(stager: &Stager, run: ChunkRun) -> StagingResult {
    StagingResult {
        job: run.job.id,
        inputs: run.inputs,
        run: Some(run.id),
        result: stager
            .stage_run(run)
            .inspect_err(pause)
            .map(Box::new)
            .map(StagedFiles::Run),
    }
}

fn pause(error: &InputError) {
    if error.kind == Disturbance::Temporary {
        thread::sleep(FAILURE_PAUSE);
    }
}
