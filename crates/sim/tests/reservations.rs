//! The first job in scheduling order reserves the resources that it is missing, and CPUs and memory
//! are reserved for free GPUs.

use sim::client::tenants;
use sim::hardware::GIB;
use sim::scenario::Scenario;
use sim::schedule::FaultStep;
use sim::world::Settings;
use wire::explanation::Obstacle;
use wire::quota::QuotaKind;

use crate::plans::*;

#[test]
fn a_wide_chunk_gets_resources_within_the_quota_of_its_account() {
    let mut cluster = cluster_of(2, 8);
    let ann = cluster.add_account("ann");
    cluster.set_quota(tenants::limit(ann, QuotaKind::Cpus, 4_000));
    cluster.submit(of(ann, stream(1.0, 1.0)));
    cluster.run(5 * SECOND);

    let wide = cluster.submit(of(ann, array(1, 4.0, 1.0)));
    cluster.run(3 * SECOND);
    assert_eq!(runs(&cluster, wide).count(), 1);
}

#[test]
fn a_chunk_gets_a_whole_pool_and_a_whole_worker() {
    let mut cluster = cluster_of(2, 4);
    let [ann, bob] = ["ann", "bob"].map(|name| cluster.add_account(name));
    cluster.set_quota(licences(4));
    cluster.submit(of(bob, limited(licensed(stream(1.0, 1.0), 1), 2)));
    cluster.submit(of(bob, stream(1.0, 1.0)));
    cluster.run(5 * SECOND);

    let wide = cluster.submit(of(ann, licensed(array(1, 4.0, 1.0), 4)));
    cluster.run(3 * SECOND);
    assert_eq!(runs(&cluster, wide).count(), 1);
}

#[test]
fn behind_a_job_that_lacks_only_a_pool_the_next_reserves_workers() {
    let mut cluster = cluster_of(2, 4);
    let [ann, bob] = ["ann", "bob"].map(|name| cluster.add_account(name));
    cluster.set_quota(licences(1));
    cluster.submit(licensed(array(1, 4.0, 1_000.0), 1));
    cluster.submit(of(ann, licensed(array(1, 4.0, 1.0), 1)));
    let narrow = cluster.submit(of(bob, stream(1.0, 1.0)));
    cluster.run(5 * SECOND);
    assert_eq!(running(&cluster, narrow), 4);

    let wide = cluster.submit(of(ann, array(1, 4.0, 1.0)));
    cluster.run(2 * SECOND);
    assert_eq!(runs(&cluster, wide).count(), 1);
}

#[test]
fn chunks_of_up_to_an_hour_backfill_before_an_unknown_end() {
    let of_cpus = |amount, seconds| array(1, amount as f64, seconds);
    let of_licences = |amount, seconds| licensed(array(1, 1.0, seconds), amount);
    for needing in [of_cpus, of_licences] {
        let mut cluster = cluster_of(1, 8);
        cluster.set_quota(licences(8));
        let since = cluster.world.now;
        cluster.submit(needing(1_u64, 10.0));
        let wide = cluster.submit(needing(8, 1.0));
        let too_long = cluster.submit(limited(needing(1, 1.0), 3_601));

        let mut short = limited(needing(1, 3.0), 3_600);
        short.chunk_count = 1_000;
        let short = cluster.submit(short);
        cluster.run(SECOND);
        assert_eq!(running(&cluster, short), 7);
        assert_eq!(cluster.load_balancer().core.explain(short).backfilled, 7);

        assert_starts(&mut cluster, wide, since, 12.0);
        assert_eq!(runs(&cluster, too_long).count(), 0);
    }
}

#[test]
fn a_job_with_idle_reserved_resources_stays_first_and_explain_says_so() {
    let of_cpus = |amount, seconds| array(1, amount as f64, seconds);
    let of_licences = |amount, seconds| licensed(array(1, 1.0, seconds), amount);
    for needing in [of_cpus, of_licences] {
        let mut cluster = cluster_of(1, 8);
        let [ann, bob, cid] = ["ann", "bob", "cid"].map(|name| cluster.add_account(name));
        cluster.set_quota(licences(8));
        assert_takes(&mut cluster, of(ann, array(1, 1.0, 1.0)), 1.0);
        assert_takes(&mut cluster, of(bob, array(1, 1.0, 2.0)), 2.0);

        let since = cluster.world.now;
        cluster.submit(of(bob, needing(1_u64, 10.0)));
        let wide = cluster.submit(of(ann, needing(8, 1.0)));
        cluster.submit(of(bob, needing(1, 100.0)));
        let newcomer = cluster.submit(of(cid, needing(1, 100.0)));
        cluster.run(SECOND);

        let core = &cluster.load_balancer().core;
        let ahead = [wide, newcomer].map(|job| core.explain(job).accounts_ahead);
        assert_eq!(ahead, [0, 1]);
        assert_starts(&mut cluster, wide, since, 10.0);
    }
}

/// Returns a cluster in which a new job waits for runs of up to 10 s, instead of an hour.
fn an_impatient_cluster(workers: usize) -> Scenario {
    let mut cluster = Scenario::new(Settings {
        workers,
        hardware: vec![gpu_machine(8, 8); workers],
        half_life: 480 * SECOND,
        ..Settings::default()
    });
    cluster.world.checker.waits.is_calm = true;
    cluster
}

#[test]
fn an_endless_run_keeps_the_other_gpus_idle_only_for_a_while() {
    let mut cluster = an_impatient_cluster(1);
    let since = cluster.world.now;
    let notebook = cluster.submit(with_gpus(array(1, 1.0, 1e6), 1));
    let wide = cluster.submit(with_gpus(array(1, 1.0, 1.0), 8));
    let narrow = cluster.submit(with_gpus(stream(1.0, 2.0), 1));

    cluster.run(9 * SECOND);
    assert_eq!(running(&cluster, narrow), 0);
    cluster.run(3 * SECOND);
    assert!(runs(&cluster, narrow).count() >= 7);

    cluster.run(100 * SECOND);
    let busy = seconds_of(&cluster, narrow) / cluster.world.now.since(since).as_secs_f64();
    assert!(busy > 6.0, "{busy} GPUs were busy");
    let explanation = cluster.load_balancer().core.explain(wide);
    assert_eq!(explanation.kept_worker, None);
    assert_eq!(explanation.open_ended_worker.as_deref(), Some("w1"));

    cluster.cancel(notebook);
    cluster.run(15 * SECOND);
    assert_eq!(runs(&cluster, wide).count(), 1);
}

#[test]
fn a_reservation_leaves_an_endless_run_for_a_worker_that_drains() {
    let mut cluster = an_impatient_cluster(2);
    cluster.submit(with_gpus(array(1, 1.0, 1e6), 1));
    cluster.submit(with_gpus(stream(1.0, 2.0), 1));
    cluster.run(15 * SECOND);

    let wide = cluster.submit(with_gpus(array(1, 1.0, 1.0), 8));
    cluster.run(4 * SECOND);
    assert_eq!(runs(&cluster, wide).count(), 1);
}

#[test]
fn a_reservation_waits_for_old_runs_if_their_age_is_usual_or_its_job_is_urgent() {
    let mut cluster = an_impatient_cluster(1);
    cluster.submit(with_gpus(stream(1.0, 30.0), 1));
    cluster.run(100 * SECOND);
    let wide = cluster.submit(with_gpus(array(1, 1.0, 1.0), 8));
    cluster.run(40 * SECOND);
    assert_eq!(runs(&cluster, wide).count(), 1);

    let mut cluster = an_impatient_cluster(1);
    let since = cluster.world.now;
    cluster.submit(with_gpus(array(1, 1.0, 30.0), 1));
    let mut urgent = with_gpus(array(1, 1.0, 1.0), 8);
    urgent.spec.start.is_urgent = true;
    let urgent = cluster.submit(urgent);
    cluster.submit(with_gpus(array(1, 1.0, 100.0), 1));
    assert_starts(&mut cluster, urgent, since, 30.0);
}

#[test]
fn explain_names_no_worker_and_no_time_that_another_account_may_get() {
    let mut cluster = Scenario::calm(vec![gpu_machine(4, 0), gpu_machine(4, 4)]);
    let [ann, bob] = ["ann", "bob"].map(|name| cluster.add_account(name));
    cluster.submit(of(ann, array(1, 1.0, 1_000.0)));
    cluster.submit(of(bob, limited(with_gpus(array(9, 1.0, 5.0), 4), 9)));
    let job = cluster.submit(of(ann, with_gpus(array(1, 1.0, 1.0), 2)));
    cluster.run(SECOND);

    let explanation = cluster.load_balancer().core.explain(job);
    assert_eq!(explanation.accounts_ahead, 0);
    assert_eq!(
        (explanation.kept_worker, explanation.capacity_in_ms),
        (None, None)
    );
}

#[test]
fn a_quota_counts_memory_as_its_share_of_the_worker() {
    let mut cluster = cluster_of(1, 8);
    let mal = cluster.add_account("mal");
    cluster.set_quota(tenants::limit(mal, QuotaKind::Cpus, 4_000));

    let mut plan = of(mal, array(6, 0.001, 1.0));
    plan.spec.limits.memory = Some(16 * GIB);
    assert_takes(&mut cluster, plan, 3.0);
}

#[test]
fn free_gpus_keep_cpus_and_memory() {
    for (memory, expected) in [(None, 4 + 4), (Some(16 * GIB), 4 + 2)] {
        let mut cluster = Scenario::calm(vec![gpu_machine(4, 0), gpu_machine(8, 4)]);
        let mut plain = array(99, 1.0, 300.0);
        plain.spec.limits.memory = memory;
        let plain = cluster.submit(plain);
        cluster.run(SECOND);
        assert_eq!(running(&cluster, plain), expected);
        assert_eq!(
            cluster.load_balancer().core.explain(plain).obstacle,
            Obstacle::KeptForGpus {
                worker: "w2".into()
            }
        );

        let mut on_gpus = with_gpus(array(4, 1.0, 1.0), 1);
        on_gpus.spec.limits.memory = Some(8 * GIB);
        assert_takes(&mut cluster, on_gpus, 1.0);
    }
}

#[test]
fn gpus_keep_nothing_from_a_job_that_fits_no_other_worker() {
    let mut cluster = Scenario::calm(vec![gpu_machine(4, 0), gpu_machine(8, 4)]);
    assert_takes(&mut cluster, array(1, 8.0, 1.0), 1.0);

    let mut named = array(8, 1.0, 1.0);
    named.spec.requirements.nodes = ["w2".into()].into();
    assert_takes(&mut cluster, named, 1.0);

    let mut blocker = array(1, 4.0, 300.0);
    blocker.spec.requirements.nodes = ["w1".into()].into();
    cluster.submit(blocker);
    let job = cluster.submit(array(99, 1.0, 300.0));
    cluster.run(SECOND);
    assert_eq!(running(&cluster, job), 4);

    cluster.world.checker.waits.is_calm = false;
    let host = cluster.world.worker(1);
    cluster.world.change(FaultStep::Stop { host });
    cluster.until("it uses the kept CPUs", |cluster| {
        running(cluster, job) == 8
    });
}
