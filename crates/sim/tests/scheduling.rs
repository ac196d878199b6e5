//! Which chunk starts when and where, compared with the ideal schedule.

use std::collections::BTreeSet;

use sim::client::{JobPlan, tenants};
use sim::hardware::{CLUSTER_POOL, GIB, Hardware};
use sim::process::Behaviour;
use sim::scenario::Scenario;
use sim::schedule::FaultStep;
use sim::world::{LOAD_BALANCER, Settings};
use wire::explanation::Obstacle;
use wire::quota::{QuotaChange, QuotaKind};
use wire::{ChunkState, Instant, Kind};

use crate::plans::*;

#[test]
fn narrow_chunks_go_to_the_idle_worker_beside_a_wide_one() {
    let mut all_memory = array(1, 1.0, 20.0);
    all_memory.spec.limits.memory = Some(64 * GIB);
    for wide in [array(1, 8.0, 20.0), all_memory] {
        let mut cluster = cluster_of(2, 8);
        cluster.submit(wide);
        assert_takes(&mut cluster, array(8, 1.0, 1.0), 1.0);
    }
}

#[test]
fn no_wide_chunk_queues_behind_a_long_one() {
    let mut cluster = cluster_of(2, 8);
    cluster.submit(array(1, 8.0, 12.0));
    assert_takes(&mut cluster, array(11, 8.0, 1.0), 11.0);
}

#[test]
fn a_higher_priority_gets_the_next_free_resources() {
    // The second array is prefetched.
    for (busy, wait) in [(array(30, 8.0, 1.0), 0.5), (array(20_000, 1.0, 0.01), 0.1)] {
        let mut cluster = cluster_of(1, 8);
        cluster.submit(busy);
        cluster.run(SECOND / 2);
        let (mut urgent, since) = (array(1, 8.0, 1.0), cluster.world.now);
        urgent.spec.start.priority = 100;
        let job = cluster.submit(urgent);
        assert_starts(&mut cluster, job, since, wait);
    }
}

#[test]
fn prefetching_does_not_starve_an_account_with_a_smaller_share() {
    let mut cluster = cluster_of(1, 8);
    let [ann, bob] = ["ann", "bob"].map(|name| cluster.add_account(name));
    cluster.submit(of(bob, array(4, 1.0, 100.0)));
    let mut half_of_the_memory = of(ann, array(1, 1.0, 100.0));
    half_of_the_memory.spec.limits.memory = Some(32 * GIB);
    cluster.submit(half_of_the_memory);
    cluster.submit(of(ann, array(900, 1.0, 0.01)));
    cluster.run(SECOND);
    let since = cluster.world.now;
    let job = cluster.submit(of(bob, array(1, 1.0, 1.0)));
    assert_starts(&mut cluster, job, since, 0.1);
}

#[test]
fn accounts_share_by_weight_whatever_their_jobs_and_priorities() {
    let mut cluster = cluster_of(2, 8);
    let [ann, bob] = ["ann", "bob"].map(|name| cluster.add_account(name));
    let mut greedy = of(ann, array(20, 1.0, 1.0));
    greedy.spec.start.priority = 1_000;
    for _ in 0..100 {
        cluster.submit(greedy.clone());
    }
    let job = cluster.submit(of(bob, array(160, 1.0, 1.0)));
    cluster.run(SECOND * 3 / 2);
    assert_eq!(running(&cluster, job), 8);
    cluster.set_quota(tenants::limit(bob, QuotaKind::Weight, 3_000));
    cluster.run(SECOND * 19 / 10);
    assert_eq!(running(&cluster, job), 12);
}

#[test]
fn the_dominant_resource_decides_the_share() {
    let mut cluster = Scenario::calm(vec![Hardware {
        memory: 18 * GIB,
        ..Hardware::with_cpus(9)
    }]);
    let [ann, bob] = ["ann", "bob"].map(|name| cluster.add_account(name));
    cluster.submit(array(1, 9.0, 1.0));
    // The example of Ghodsi et al., "Dominant Resource Fairness", section 4.1.
    let jobs = [(ann, 1.0, 4), (bob, 3.0, 1)].map(|(owner, cpus, gib)| {
        let mut plan = of(owner, array(50, cpus, 10.0));
        plan.spec.limits.memory = Some(gib * GIB);
        cluster.submit(plan)
    });
    cluster.run(2 * SECOND);
    assert_eq!(jobs.map(|job| running(&cluster, job)), [3, 2]);
}

#[test]
fn only_an_urgent_job_crosses_accounts() {
    let mut cluster = cluster_of(1, 4);
    let ann = cluster.add_account("ann");
    cluster.submit(of(ann, array(100, 1.0, 1.0)));
    let mut urgent = array(8, 1.0, 1.0);
    urgent.spec.start.is_urgent = true;
    assert_takes(&mut cluster, urgent, 3.0);
}

#[test]
fn chunks_that_end_in_time_use_the_resources_reserved_for_a_wide_one() {
    let mut cluster = cluster_of(1, 8);
    let since = cluster.world.now;
    cluster.submit(limited(array(1, 1.0, 15.0), 16));
    let wide = cluster.submit(array(1, 8.0, 1.0));
    let unlimited = cluster.submit(array(1, 1.0, 1.0));
    assert_takes(&mut cluster, limited(array(70, 1.0, 1.0), 2), 10.0);
    assert!(cluster.world.checker.reserved.backfills >= 10);
    assert_eq!(
        cluster
            .load_balancer()
            .core
            .explain(wide)
            .kept_worker
            .as_deref(),
        Some("w1")
    );
    assert!(matches!(
        cluster.load_balancer().core.explain(unlimited).obstacle,
        Obstacle::Kept {
            time_limit_ms: Some(5_000..6_100),
            ..
        }
    ));
    assert_starts(&mut cluster, wide, since, 15.0);
}

#[test]
fn a_wide_chunk_does_not_starve_behind_narrow_ones_without_limits() {
    let mut cluster = cluster_of(3, 4);
    let ann = cluster.add_account("ann");
    let behaviour = Behaviour {
        duration_min_us: 500_000,
        duration_max_us: 2_000_000,
        ..Behaviour::default()
    };
    let narrow = cluster.submit(JobPlan::new(1_000, behaviour));
    cluster.run(3 * SECOND);
    let since = cluster.world.now;
    let wide = cluster.submit(of(ann, array(1, 4.0, 1.0)));
    while runs(&cluster, wide).next().is_none() {
        cluster.run(SECOND / 20);
        assert!(
            running(&cluster, narrow) >= 7,
            "more than one worker is kept"
        );
    }
    assert!(cluster.world.now.since(since) < SECOND * 21 / 10);
}

#[test]
fn fractions_of_a_cpu_add_up() {
    assert_takes(&mut cluster_of(1, 2), array(40, 0.1, 3.0), 6.0);
}

#[test]
fn chunks_without_gpus_leave_the_workers_with_gpus_free() {
    let mut hardware = vec![Hardware::with_cpus(2), Hardware::with_cpus(8)];
    hardware[0].offer.gpus = 2;
    let mut cluster = Scenario::calm(hardware);
    cluster.submit(array(8, 1.0, 10.0));
    let mut on_gpus = array(4, 1.0, 1.0);
    on_gpus.spec.requirements.gpus_milli = 1_000;
    assert_takes(&mut cluster, on_gpus, 2.0);
}

#[test]
fn quotas_and_pools_count_the_chunks_of_silent_workers() {
    let mut cluster = Scenario::with_workers(3);
    let ann = cluster.add_account("ann");
    cluster.set_quota(tenants::limit(ann, QuotaKind::Cpus, 1_000));
    cluster.set_quota(QuotaChange::Pool {
        name: CLUSTER_POOL.into(),
        amount: Some(1),
    });
    let mut licensed = array(2, 1.0, 20.0);
    licensed.spec.requirements.named = [(CLUSTER_POOL.into(), 1)].into();
    let jobs = [of(ann, array(2, 1.0, 20.0)), licensed].map(|plan| cluster.submit(plan));
    cluster.run(SECOND);
    let holder = cluster.runs(jobs[0], 0)[0].host;
    cluster.cut(holder, LOAD_BALANCER);
    cluster.run(15 * SECOND);
    assert_eq!(jobs.map(|job| runs(&cluster, job).count()), [1, 1]);
    let obstacles = jobs.map(|job| cluster.load_balancer().core.explain(job).obstacle);
    assert!(
        matches!(
            obstacles,
            [
                Obstacle::Quota { held: 1_000, .. },
                Obstacle::Pool { held: 1, .. }
            ]
        ),
        "{obstacles:?}"
    );
    cluster.settle();
}

#[test]
fn a_worker_with_an_end_gets_no_chunk_that_would_pass_it_and_returns_the_others() {
    let hardware = vec![Hardware {
        ends_at: Some(Instant(10_000_000)),
        ..Hardware::with_cpus(2)
    }];
    let mut cluster = Scenario::new(Settings {
        workers: 1,
        hardware,
        ..Settings::default()
    });
    let mut too_long = limited(array(1, 1.0, 1.0), 20);
    too_long.spec.start.waits_for_workers = true;
    let (too_long, unlimited) = (
        cluster.submit(too_long),
        cluster.submit(array(1, 1.0, 15.0)),
    );
    cluster.settle();
    assert!(cluster.runs(too_long, 0)[0].started_at > Instant(10_000_000));
    assert_eq!(cluster.runs(unlimited, 0).len(), 2);
    assert_eq!(
        cluster.ended(unlimited, 0),
        Some(ChunkState::Finished),
        "the return uses no retry"
    );
}

#[test]
fn heartbeats_without_news_cause_no_search() {
    let mut cluster = cluster_of(30, 2);
    cluster.submit(array(100, 1.0, 30.0));
    cluster.run(2 * SECOND);
    let steps = cluster.load_balancer().core.steps();
    cluster.run(10 * SECOND);
    assert_eq!(cluster.load_balancer().core.steps(), steps);
}

#[test]
fn the_cost_of_a_start_does_not_grow_with_waiting_jobs_or_workers() {
    let steps_per_start = |workers: usize, jobs: usize| {
        let mut cluster = Scenario::new(Settings {
            workers,
            invariants_every: 100_000,
            ..Settings::default()
        });
        let blocker = cluster.submit(array(2 * workers as u32, 1.0, 1_000.0));
        let behaviour = Behaviour {
            duration_min_us: 500_000,
            duration_max_us: 1_500_000,
            ..Behaviour::default()
        };
        for _ in 0..jobs {
            cluster.submit(JobPlan::new(1, behaviour));
        }

        // One of its programs may ignore SIGTERM, so the other jobs may end before it does.
        cluster.client("cancel", |client, context| client.cancel(blocker, context));
        let (steps, runs) = (
            cluster.load_balancer().core.steps(),
            cluster.world.journal.runs.len(),
        );
        cluster.until("some have started", |cluster| {
            cluster.world.journal.runs.len() >= runs + 150
        });
        (cluster.load_balancer().core.steps() - steps) / 150
    };
    let (few, many) = (steps_per_start(4, 200), steps_per_start(40, 3_000));
    assert!(many <= 2 * few, "{many} steps instead of {few}");
}

#[test]
fn a_worker_that_has_left_delays_no_take_over() {
    let mut cluster = Scenario::new(Settings {
        workers: 2,
        load_balancers: 2,
        ..Settings::default()
    });
    cluster.world.change(FaultStep::Stop {
        host: cluster.world.worker(2),
    });
    let job = cluster.submit(array(100, 1.0, 0.2));
    cluster.run(5 * SECOND);
    cluster.crash(cluster.primary().expect("there is one"));
    cluster.until_ended(job);
    let starts: Vec<Instant> = runs(&cluster, job)
        .map(|run| run.started_at)
        .collect::<BTreeSet<_>>()
        .into_iter()
        .collect();
    let pause = starts
        .windows(2)
        .map(|pair| pair[1].since(pair[0]))
        .max()
        .expect("chunks have run");
    assert!(pause < SECOND, "no chunk started for {pause:?}");
}

#[test]
fn a_chunk_that_would_end_too_late_stays_out_of_reserved_resources() {
    let mut cluster = cluster_of(1, 8);
    let since = cluster.world.now;
    cluster.submit(limited(array(1, 4.0, 3.0), 4));
    let wide = cluster.submit(array(1, 6.0, 1.0));

    // Four CPUs are free, but only two will be left beside the wide chunk.
    let long = cluster.submit(limited(array(4, 1.0, 20.0), 30));
    cluster.run(SECOND);
    assert_eq!(running(&cluster, long), 2);

    assert_starts(&mut cluster, wide, since, 3.0);
}

#[test]
fn delayed_prefetched_chunks_keep_their_resources() {
    let mut cluster = Scenario::with_workers(1);
    let w1 = cluster.world.worker(1);
    let job = cluster.submit(array(300, 1.0, 0.01));
    cluster.run(SECOND / 2);

    // The worker's queue runs empty, so it reports free CPUs that the delayed chunks will take.
    let requests = cluster.hold(LOAD_BALANCER, w1, Kind::WorkerRequest);
    cluster.run(SECOND / 2);
    assert_eq!(running(&cluster, job), 0);
    assert!(!cluster.world.held(requests).is_empty());

    cluster.release(requests);
    cluster.settle();
}

#[test]
fn capacity_in_a_pool_starts_a_chunk_on_another_worker() {
    let mut cluster = cluster_of(2, 2);
    cluster.set_quota(QuotaChange::Pool {
        name: CLUSTER_POOL.into(),
        amount: Some(1),
    });

    // Nothing changes on the second worker when the first job ends.
    let since = cluster.world.now;
    let [_, second] = ["w1", "w2"].map(|worker| {
        let mut plan = array(1, 1.0, 2.5);
        plan.spec.requirements.named = [(CLUSTER_POOL.into(), 1)].into();
        plan.spec.requirements.nodes = [worker.into()].into();
        cluster.submit(plan)
    });

    assert_starts(&mut cluster, second, since, 2.5);
}
