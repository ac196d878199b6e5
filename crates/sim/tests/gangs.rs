//! A chunk with members gets all its workers or none, and ends on all of them.

use sim::client::{JobPlan, tenants};
use sim::scenario::Scenario;
use sim::world::Settings;
use wire::quota::QuotaKind;
use wire::{ChunkState, JobId, Kind};

use crate::plans::*;

fn on(members: u32, mut plan: JobPlan) -> JobPlan {
    plan.spec.requirements.members = Some(members);
    plan.spec.limits.grace_ms = 10;
    plan
}

/// Returns the attempt of each run of the first chunk.
fn attempts(cluster: &Scenario, job: JobId) -> Vec<u32> {
    cluster.runs(job, 0).iter().map(|run| run.attempt).collect()
}

fn start_pair(cluster: &mut Scenario, plan: JobPlan) -> JobId {
    let job = cluster.submit(on(2, plan));
    cluster.until_started(job, 0, 2);
    job
}

fn host_of(cluster: &Scenario, job: JobId, rank: u32) -> sim::network::Host {
    let mut runs = runs(cluster, job);
    let run = runs.find(|run| run.member.is_some_and(|member| member.rank == rank));
    run.expect("it has started").host
}

#[test]
fn two_wide_jobs_take_turns() {
    let mut cluster = cluster_of(4, 2);
    let [ann, bob] = ["ann", "bob"].map(|name| cluster.add_account(name));
    let jobs = [ann, bob].map(|owner| cluster.submit(of(owner, on(3, array(5, 2.0, 1.0)))));

    cluster.run(6 * SECOND);
    assert_eq!(jobs.map(|job| runs(&cluster, job).count()), [9, 9]);
    cluster.run(5 * SECOND);
    assert_eq!(jobs.map(|job| cluster.is_live(job)), [false; 2]);
}

#[test]
fn kept_workers_are_backfilled_until_the_last_is_free() {
    let mut cluster = cluster_of(3, 1);
    let since = cluster.world.now;
    cluster.submit(limited(array(1, 1.0, 50.0), 51));
    let wide = cluster.submit(on(3, array(1, 1.0, 1.0)));
    let long = cluster.submit(limited(array(2, 1.0, 60.0), 61));

    assert_takes(&mut cluster, limited(array(4, 1.0, 10.0), 11), 20.0);
    assert_starts(&mut cluster, wide, since, 50.0);
    assert_eq!(runs(&cluster, long).count(), 0);
}

#[test]
fn a_run_without_an_end_keeps_no_cluster_idle() {
    let mut cluster = cluster_of(4, 2);
    cluster.submit(array(1, 1.0, 1e6));
    cluster.submit(on(4, array(1, 2.0, 1.0)));

    for pause in [7, 100] {
        cluster.run(pause * SECOND);
        assert_takes(&mut cluster, array(7, 1.0, 2.0), 2.0);
    }
}

#[test]
fn a_stream_without_time_limits_cannot_starve_the_widest_job() {
    for (seconds, wait) in [(1.5, 3), (20.0, 135)] {
        let mut cluster = cluster_of(4, 2);
        let bob = cluster.add_account("bob");
        cluster.submit(of(bob, stream(1.0, seconds)));
        cluster.run(100 * SECOND);

        let wide = cluster.submit(on(4, array(1, 2.0, 1.0)));
        cluster.run(wait * SECOND);
        assert_eq!(
            attempts(&cluster, wide),
            [1; 4],
            "beside chunks of {seconds} s"
        );
    }
}

#[test]
fn quotas_pools_and_the_meter_count_every_member() {
    let mut cluster = cluster_of(3, 4);
    let ann = cluster.add_account("ann");
    cluster.set_quota(tenants::limit(ann, QuotaKind::Cpus, 5_000));
    cluster.set_quota(licences(3));

    let plan = on(2, array(4, 1.0, 10.0));
    let jobs = [of(ann, plan.clone()), licensed(plan, 1)].map(|plan| cluster.submit(plan));
    cluster.run(SECOND);
    assert_eq!(jobs.map(|job| running(&cluster, job)), [4, 2]);

    cluster.settle();
    let used = cluster.master().core.state().jobs[&jobs[0]].used;
    assert_eq!((used.cpus_held_us / 1_000_000, used.finished), (80, 4));
}

#[test]
fn a_program_that_fails_for_a_lost_member_is_not_blamed() {
    for rank in [0, 1] {
        let mut cluster = Scenario::with_workers(3);
        let job = start_pair(&mut cluster, array(1, 1.0, 1.0));

        cluster.crash(host_of(&cluster, job, rank));
        cluster.run(10 * SECOND);
        assert_eq!(cluster.ended(job, 0), Some(ChunkState::Finished));
        assert_eq!(attempts(&cluster, job), [1, 1, 2, 2]);
    }
}

#[test]
fn on_shared_paths_the_next_attempt_waits_until_a_silent_member_is_abandoned() {
    let mut cluster = Scenario::with_workers(3);
    cluster.set_up(vec![tenants::first_user()]);
    let mut plan = array(1, 1.0, 10.0);
    plan.spec.host.cwd = Some(b"/shared".to_vec());
    let job = start_pair(&mut cluster, plan);

    cluster.isolate(host_of(&cluster, job, 1));
    cluster.run(295 * SECOND);
    assert_eq!(attempts(&cluster, job), [1, 1]);

    cluster.run(10 * SECOND);
    assert_eq!(attempts(&cluster, job), [1, 1, 2, 2]);
    cluster.settle();
}

#[test]
fn the_preemption_of_one_member_stops_all_and_uses_no_retry() {
    for worker in ["w1", "w2"] {
        let mut cluster = cluster_of(2, 1);
        let mut plan = array(1, 1.0, 10.0);
        plan.spec.requirements.is_preemptible = true;
        let job = start_pair(&mut cluster, plan);

        let mut other = array(1, 1.0, 2.0);
        other.spec.requirements.nodes = [worker.into()].into();
        cluster.submit(other);
        cluster.run(SECOND);
        assert_eq!(running(&cluster, job), 0);

        cluster.settle();
        assert_eq!(cluster.ended(job, 0), Some(ChunkState::Finished));
    }
}

#[test]
fn after_a_take_over_a_started_gang_continues_and_half_of_one_is_placed_again() {
    let mut cluster = Scenario::new(Settings {
        load_balancers: 2,
        workers: 2,
        ..Settings::default()
    });
    let started = start_pair(&mut cluster, array(1, 1.0, 30.0));

    let primary = cluster.primary().expect("there is a primary");
    cluster.lose(primary, host_of(&cluster, started, 1), Kind::WorkerRequest);
    let half = cluster.submit(on(2, array(1, 1.0, 1.0)));
    cluster.run(SECOND);
    assert_eq!(attempts(&cluster, half), [0; 0]);

    cluster.crash(primary);
    cluster.run(15 * SECOND);
    assert_eq!(cluster.ended(half, 0), Some(ChunkState::Finished));
    cluster.settle();
    assert_eq!(attempts(&cluster, started), [1, 1]);
}

#[test]
fn members_use_what_gpus_keep_if_the_other_workers_are_too_few() {
    let mut cluster = Scenario::calm(vec![gpu_machine(2, 0), gpu_machine(2, 2)]);
    assert_takes(&mut cluster, on(2, array(1, 2.0, 1.0)), 1.0);
}
