//! A broken worker fails few chunks, and a broken job slows nothing down.

use sim::client::JobPlan;
use sim::hardware::Hardware;
use sim::process::Ending;
use sim::random::Random;
use sim::scenario::Scenario;
use sim::world::MASTER;
use wire::{ChunkState, Instant, JobId};

use crate::plans::*;

const SLOTS: u32 = 4;
/// Allowed failures in addition to one per slot: four more to reach a streak of five, and three
/// probes per minute.
const HANDFUL: usize = 7;

/// Creates four workers, of which the first breaks. That worker is the best fit in an idle cluster.
fn breaking_at(at: Instant) -> Scenario {
    let mut hardware = vec![Hardware::with_cpus(SLOTS); 4];
    hardware[0].memory /= 2;
    hardware[0].breaks_at = Some(at);

    let mut cluster = Scenario::calm(hardware);
    cluster.world.settings.invariants_every = 100;
    cluster
}

fn failing(mut plan: JobPlan) -> JobPlan {
    plan.behaviour.fail_per_mille = 1_000;
    plan
}

fn failed_runs(cluster: &Scenario) -> usize {
    let runs = cluster.world.journal.runs.iter();
    runs.filter(|run| matches!(run.ended, Some((_, Ending::Failed))))
        .count()
}

/// Breaks a worker at random moments under this work, while the others are busy and while they are
/// idle.
fn check_few_failures(submit: fn(&mut Scenario) -> Vec<JobId>) {
    let mut random = Random::new(1);
    for is_busy in [false, true, false, true, false, true] {
        let at = Instant(random.between(0, 4_000_000));
        let mut cluster = breaking_at(at);
        if is_busy {
            let mut others = of(cluster.add_account("bob"), array(3 * SLOTS, 1.0, 20.0));
            others.spec.requirements.excluded_nodes = ["w1".into()].into();
            cluster.submit(others);
        }

        for job in submit(&mut cluster) {
            cluster.until_ended(job);
        }
        let count = failed_runs(&cluster);
        assert!(
            (5..=SLOTS as usize + HANDFUL).contains(&count),
            "{count} failures from {at:?} on"
        );
    }
}

#[test]
fn few_chunks_of_an_array_fail() {
    check_few_failures(|cluster| {
        vec![cluster.submit(JobPlan {
            chunk_count: 120,
            ..stream(1.0, 1.5)
        })]
    });
}

#[test]
#[ignore = "ci"]
fn few_prefetched_chunks_fail() {
    check_few_failures(|cluster| vec![cluster.submit(array(4_000, 1.0, 0.02))]);
}

#[test]
fn few_single_jobs_fail() {
    check_few_failures(|cluster| {
        (0..80)
            .map(|_| cluster.submit(array(1, 1.0, 1.5)))
            .collect()
    });
}

#[test]
fn few_jobs_fail_that_arrive_one_by_one() {
    check_few_failures(|cluster| {
        let mut jobs = Vec::new();
        for _ in 0..40 {
            jobs.push(cluster.submit(array(1, 1.0, 0.2)));
            cluster.run(SECOND / 2);
        }
        jobs
    });
}

#[test]
fn with_retries_no_chunk_fails_and_the_worker_is_suspect() {
    let mut cluster = breaking_at(Instant(0));
    let mut plan = array(120, 1.0, 3.0);
    plan.spec.retry.count = 2;
    let job = cluster.submit(plan);

    cluster.run(10 * SECOND);
    let paused = cluster.load_balancer().core.explain(job).paused_workers;
    let paused: Vec<_> = paused
        .iter()
        .map(|it| (&it.name[..], it.is_suspect))
        .collect();
    assert_eq!(paused, [("w1", true)]);

    cluster.until_ended(job);
    assert_eq!(failed(&cluster, job, 120), 0);
}

#[test]
fn a_new_primary_knows_the_broken_worker() {
    let mut cluster = breaking_at(Instant(0));
    cluster.world.checker.waits.is_calm = false;
    cluster.submit(stream(1.0, 1.5));
    cluster.run(5 * SECOND);
    let before = failed_runs(&cluster);

    let primary = cluster.primary().expect("there is one");
    cluster.crash(primary);
    cluster.restart(primary);
    cluster.until_ready();
    cluster.run(5 * SECOND);
    assert_eq!(failed_runs(&cluster), before + 1);
}

#[test]
fn a_broken_job_fails_at_full_speed_and_leaves_no_trace() {
    for workers in [1, 2, 5] {
        let mut cluster = cluster_of(workers as usize, SLOTS);
        let job = cluster.submit(failing(array(200 * workers, 1.0, 0.1)));
        cluster.run(6 * SECOND);
        assert!(!cluster.is_live(job));

        assert_takes(&mut cluster, array(SLOTS * workers, 1.0, 1.0), 1.0);
    }
}

#[test]
fn a_job_that_fits_one_worker_is_blamed_for_its_failures() {
    let mut cluster = cluster_of(2, SLOTS);
    let mut pinned = failing(array(20, 1.0, 0.1));
    pinned.spec.requirements.nodes = ["w1".into()].into();

    assert_takes(&mut cluster, pinned, 0.5);
    assert_takes(&mut cluster, array(2 * SLOTS, 1.0, 1.0), 1.0);
}

#[test]
fn a_job_is_not_slowed_if_all_its_workers_fail() {
    for workers in [1, 3] {
        let breaking = Hardware {
            breaks_at: Some(Instant(3_000_000)),
            ..Hardware::with_cpus(SLOTS)
        };
        let mut cluster = Scenario::calm(vec![breaking; workers]);
        let job = cluster.submit(array(300, 1.0, 0.5));

        cluster.run(5 * SECOND);
        assert!(!cluster.is_live(job));
    }
}

#[test]
fn failures_slow_only_their_account_until_a_chunk_succeeds_or_runs_for_a_minute() {
    for (seconds, wait) in [(10.0, 10), (1_000.0, 60)] {
        let mut cluster = cluster_of(2, SLOTS);
        let [ann, mal] = ["ann", "mal"].map(|name| cluster.add_account(name));
        cluster.submit(array(1, SLOTS.into(), 1_000.0));
        for _ in 0..5 {
            assert_takes(&mut cluster, of(mal, failing(array(1, 1.0, 0.1))), 0.1);
        }
        assert_takes(&mut cluster, of(ann, array(SLOTS, 1.0, 0.5)), 0.5);

        let job = cluster.submit(of(mal, array(20, 1.0, seconds)));
        cluster.run(wait * SECOND);
        assert_eq!(runs(&cluster, job).count(), 1);
        cluster.run(3 * SECOND);
        assert_eq!(running(&cluster, job), SLOTS as usize);
    }
}

#[test]
fn a_broken_worker_does_not_hide_behind_a_blamed_job() {
    let mut cluster = breaking_at(Instant(0));
    let mut plan = array(100, 1.0, 4.0);
    // The first rows are bad, and fail at once.
    plan.behaviour.duration_min_us = 10_000;
    plan.behaviour.short_chunks = 20;
    plan.behaviour.fail_per_mille = 1_000;
    cluster.submit(plan);

    cluster.run(3 * SECOND);
    let count = failed_runs(&cluster);
    assert!(count <= 20 + 2 * HANDFUL, "{count} failures");
}

#[test]
fn a_broken_worker_does_not_hide_among_workers_that_have_all_failed() {
    let mut cluster = breaking_at(Instant(0));
    for _ in 0..20 {
        let job = cluster.submit(failing(array(1, 1.0, 0.01)));
        cluster.until_ended(job);
    }

    let job = cluster.submit(array(100, 1.0, 4.0));
    cluster.until_ended(job);
    let count = failed(&cluster, job, 100);
    assert!(count <= 2 * HANDFUL, "{count} failures");
}

#[test]
fn the_successes_of_another_job_do_not_clear_the_failures_of_an_array() {
    let mut cluster = cluster_of(2, SLOTS);
    cluster.submit(array(1, SLOTS.into(), 1_000.0));
    let mut other = array(2_000, 1.0, 0.15);
    other.spec.array.running_max = Some(1);
    let other = cluster.submit(other);

    cluster.submit(failing(array(100, 1.0, 0.4)));
    cluster.run(20 * SECOND);
    assert!(failed_runs(&cluster) <= SLOTS as usize + HANDFUL);
    assert!(runs(&cluster, other).count() > 40);
}

#[test]
fn resources_reserved_for_gpus_do_not_tie_jobs_to_a_broken_worker() {
    for (jobs, chunks) in [(1, 60), (60, 1)] {
        let broken = Hardware {
            breaks_at: Some(Instant(0)),
            ..Hardware::with_cpus(SLOTS)
        };
        let mut cluster = Scenario::calm(vec![broken, gpu_machine(SLOTS, SLOTS)]);
        // Reserved resources are released to waiting jobs only at the next review.
        cluster.world.checker.waits.is_calm = false;

        let jobs: Vec<_> = (0..jobs)
            .map(|_| cluster.submit(array(chunks, 1.0, 0.5)))
            .collect();
        cluster.run(10 * SECOND);

        assert!(jobs.iter().all(|job| !cluster.is_live(*job)));
        let count = failed_runs(&cluster);
        assert!(count <= SLOTS as usize + HANDFUL, "{count} failures");
    }
}

#[test]
fn a_broken_job_fails_at_full_speed_beside_the_resources_reserved_for_gpus() {
    let mut cluster = Scenario::calm(vec![Hardware::with_cpus(SLOTS), gpu_machine(SLOTS, SLOTS)]);
    let broken = cluster.submit(failing(array(200, 1.0, 0.1)));
    cluster.run(7 * SECOND);
    assert!(!cluster.is_live(broken));

    let job = cluster.submit(array(20, 1.0, 100.0));
    cluster.run(SECOND);
    assert_eq!(running(&cluster, job), SLOTS as usize);
}

#[test]
fn a_worker_without_the_masters_loses_its_chunks_and_recovers() {
    let mut cluster = cluster_of(2, 1);
    let cut_off = cluster.world.worker(1);
    let other = cluster.world.worker(2);
    cluster.cut(cut_off, MASTER);

    // The other worker is still busy when the first one is given up.
    let job = cluster.submit(array(3, 1.0, 25.0));
    cluster.run(40 * SECOND);
    assert!(cluster.worker(cut_off).core.health_failure().is_some());

    cluster.until_ended(job);
    for chunk in 0..3 {
        assert_eq!(cluster.ended(job, chunk), Some(ChunkState::Finished));
        let (last, attempt) = *cluster.history(job, chunk).last().unwrap();
        assert_eq!(last, other);
        assert!(attempt <= 2, "chunk {chunk} was lost more than once");
    }

    cluster.heal();
    cluster.run(5 * SECOND);
    let job = cluster.submit(array(2, 1.0, 1.0));
    cluster.until_ended(job);
    assert!(runs(&cluster, job).any(|run| run.host == cut_off));
}

#[test]
fn a_long_outage_of_the_masters_repeats_no_chunk() {
    let mut cluster = cluster_of(2, 1);
    let ended = cluster.submit(array(1, 1.0, 10.0));
    let running = cluster.submit(array(1, 1.0, 100.0));
    cluster.until_started(running, 0, 1);

    cluster.crash(MASTER);
    cluster.run(60 * SECOND);
    cluster.restart(MASTER);

    for job in [ended, running] {
        cluster.until_ended(job);
        assert_eq!(cluster.runs(job, 0).len(), 1);
    }
}
