//! Preemptible chunks use any idle resources, and release them if that lets another chunk fit.

use sim::client::{JobPlan, tenants};
use sim::process::Ending;
use sim::scenario::Scenario;
use wire::quota::QuotaKind;
use wire::{ChunkState, JobId};

use crate::plans::*;

fn preemptible(mut plan: JobPlan) -> JobPlan {
    plan.spec.requirements.is_preemptible = true;
    plan.spec.limits.grace_ms = 10;
    plan
}

/// Starts four jobs one after the other.
fn start_four(cluster: &mut Scenario, plan: JobPlan) -> [JobId; 4] {
    [(); 4].map(|()| {
        let job = cluster.submit(preemptible(plan.clone()));
        cluster.run(SECOND);
        job
    })
}

#[test]
fn only_the_youngest_are_stopped_and_use_no_retry() {
    let on_gpus = |gpus, seconds| with_gpus(array(1, 0.5, seconds), gpus);
    let on_licences = |amount, seconds| licensed(array(1, 0.5, seconds), amount);
    let on_cpus = |cpus, seconds| array(1, cpus as f64, seconds);
    for needing in [on_gpus, on_licences, on_cpus] {
        for (amount, starts) in [(1, [1, 1, 1, 2]), (2, [1, 1, 2, 2])] {
            let mut cluster = Scenario::calm(vec![gpu_machine(2, 2); 2]);
            cluster.set_quota(licences(4));
            let jobs = start_four(&mut cluster, needing(1, 20.0));

            assert_takes(&mut cluster, needing(amount, 1.0), 1.0);
            cluster.settle();
            assert_eq!(jobs.map(|job| runs(&cluster, job).count()), starts);
            assert_eq!(
                jobs.map(|job| cluster.ended(job, 0)),
                [Some(ChunkState::Finished); 4]
            );
        }
    }
}

#[test]
fn nothing_is_stopped_while_there_is_idle_capacity() {
    let mut cluster = cluster_of(3, 4);
    let job = cluster.submit(preemptible(array(6, 1.0, 20.0)));

    assert_takes(&mut cluster, array(6, 1.0, 1.0), 1.0);
    assert_eq!(runs(&cluster, job).count(), 6);
}

#[test]
fn they_use_reserved_resources_until_the_wide_chunk_fits() {
    let mut cluster = cluster_of(1, 4);
    let since = cluster.world.now;
    cluster.submit(array(1, 1.0, 5.0));
    let wide = cluster.submit(array(1, 4.0, 1.0));
    let job = cluster.submit(preemptible(array(9, 1.0, 100.0)));
    cluster.run(4 * SECOND);
    assert_eq!(
        (running(&cluster, job), runs(&cluster, job).count()),
        (3, 3)
    );

    assert_starts(&mut cluster, wide, since, 5.0);
}

#[test]
fn they_exceed_quotas_and_use_resources_reserved_for_gpus() {
    let mut cluster = Scenario::calm(vec![gpu_machine(4, 0), gpu_machine(4, 4)]);
    let ann = cluster.add_account("ann");
    cluster.set_quota(tenants::limit(ann, QuotaKind::Cpus, 1_000));
    let job = cluster.submit(of(ann, preemptible(array(9, 2.0, 100.0))));
    cluster.run(SECOND);
    assert_eq!(running(&cluster, job), 4);

    assert_takes(&mut cluster, of(ann, with_gpus(array(2, 1.0, 1.0), 1)), 2.0);
}

#[test]
fn they_never_preempt_and_count_as_use() {
    let mut cluster = cluster_of(1, 1);
    let [ann, bob] = ["ann", "bob"].map(|name| cluster.add_account(name));
    cluster.submit(of(ann, preemptible(array(1, 1.0, 10.0))));
    assert_takes(&mut cluster, of(bob, preemptible(array(1, 1.0, 2.0))), 12.0);

    let since = cluster.world.now;
    cluster.submit(of(bob, array(9, 1.0, 3.0)));
    let job = cluster.submit(of(ann, array(1, 1.0, 1.0)));
    assert_starts(&mut cluster, job, since, 9.0);
}

#[test]
fn a_chunk_gets_its_lease_only_when_its_victim_has_ended() {
    let mut cluster = cluster_of(1, 1);
    let victim = cluster.submit(preemptible(array(1, 1.0, 20.0)));
    cluster.until_started(victim, 0, 1);

    let mut plan = array(1, 1.0, 1.0);
    plan.spec.retry.crash_limit = 1;
    let job = cluster.submit(plan);
    cluster.until("the chunk is leased", |cluster| {
        !cluster.master().core.state().jobs[&job].holders.is_empty()
    });

    let (_, ending) = cluster.runs(victim, 0)[0].ended.expect("it has ended");
    assert_ne!(ending, Ending::Succeeded);
    cluster.until_started(job, 0, 1);
}
