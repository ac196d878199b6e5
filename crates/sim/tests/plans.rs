//! The jobs and the assertions that the tests of the scheduler share.

use sim::client::JobPlan;
use sim::hardware::{CLUSTER_POOL, Hardware};
use sim::process::{Behaviour, RunEntry};
use sim::scenario::Scenario;
use wire::quota::QuotaChange;
use wire::{AccountId, ChunkState, Duration, Instant, JobId};

pub const SECOND: Duration = Duration::from_secs(1);

/// Creates a cluster of `count` workers with `cpus` CPUs each.
pub fn cluster_of(count: usize, cpus: u32) -> Scenario {
    Scenario::calm(vec![Hardware::with_cpus(cpus); count])
}

/// Returns an array whose chunks need `cpus` CPUs for `seconds`.
pub fn array(chunks: u32, cpus: f64, seconds: f64) -> JobPlan {
    let mut plan = JobPlan::new(chunks, Behaviour::lasting(Duration::from_secs_f64(seconds)));
    plan.spec.limits.cpus_milli = (cpus * 1_000.0) as u32;
    plan
}

/// Returns a practically endless array, whose chunks take about `seconds`.
pub fn stream(cpus: f64, seconds: f64) -> JobPlan {
    let mut plan = array(5_000, cpus, seconds * 0.7);
    plan.behaviour.duration_max_us = (seconds * 1.3e6) as u64;
    plan
}

pub fn with_gpus(mut plan: JobPlan, gpus: u64) -> JobPlan {
    plan.spec.requirements.gpus_milli = gpus * 1_000;
    plan
}

pub fn licensed(mut plan: JobPlan, amount: u64) -> JobPlan {
    plan.spec.requirements.named = [(CLUSTER_POOL.into(), amount)].into();
    plan
}

pub fn licences(amount: u64) -> QuotaChange {
    QuotaChange::Pool {
        name: CLUSTER_POOL.into(),
        amount: Some(amount),
    }
}

pub fn gpu_machine(cpus: u32, gpus: u32) -> Hardware {
    let mut machine = Hardware::with_cpus(cpus);
    machine.offer.gpus = gpus;
    machine
}

pub fn limited(mut plan: JobPlan, seconds: u64) -> JobPlan {
    plan.spec.limits.time_limit_ms = Some(seconds * 1_000);
    plan
}

pub fn of(owner: AccountId, plan: JobPlan) -> JobPlan {
    JobPlan { owner, ..plan }
}

pub fn runs(cluster: &Scenario, job: JobId) -> impl Iterator<Item = &RunEntry> {
    cluster
        .world
        .journal
        .runs
        .iter()
        .filter(move |run| run.job == job)
}

pub fn running(cluster: &Scenario, job: JobId) -> usize {
    runs(cluster, job).filter(|run| run.ended.is_none()).count()
}

/// Returns the sum of the times for which the job's chunks have run.
pub fn seconds_of(cluster: &Scenario, job: JobId) -> f64 {
    let times = runs(cluster, job).map(|run| {
        let end = run.ended.map_or(cluster.world.now, |(at, _)| at);
        end.since(run.started_at).as_secs_f64()
    });
    times.sum()
}

pub fn failed(cluster: &Scenario, job: JobId, chunks: u32) -> usize {
    (0..chunks)
        .filter(|chunk| cluster.ended(job, *chunk) == Some(ChunkState::Failed))
        .count()
}

#[track_caller]
pub fn assert_near(since: Instant, at: Instant, ideal: f64) {
    let seconds = at.since(since).as_secs_f64();
    assert!(
        (seconds - ideal).abs() < 0.1,
        "{seconds} s instead of {ideal} s"
    );
}

/// Submits a job, and checks the seconds until its last program has ended.
#[track_caller]
pub fn assert_takes(cluster: &mut Scenario, plan: JobPlan, ideal: f64) -> JobId {
    let since = cluster.world.now;
    let job = cluster.submit(plan);
    cluster.until("the job has ended", |cluster| !cluster.is_live(job));
    let end = runs(cluster, job)
        .filter_map(|run| Some(run.ended?.0))
        .max()
        .expect("it has run");
    assert_near(since, end, ideal);
    job
}

/// Waits for the first start of a job, and checks its time.
#[track_caller]
pub fn assert_starts(cluster: &mut Scenario, job: JobId, since: Instant, ideal: f64) {
    cluster.until("the job starts", |cluster| {
        runs(cluster, job).next().is_some()
    });
    assert_near(
        since,
        runs(cluster, job)
            .next()
            .expect("it has started")
            .started_at,
        ideal,
    );
}
