//! A run counts as ended only once its processes are known to have exited. The checker `leases`
//! watches every step.

use sim::client::{JobPlan, tenants};
use sim::network::Host;
use sim::process::{Behaviour, Ending};
use sim::scenario::Scenario;
use sim::world::{LOAD_BALANCER, MASTER};
use wire::job::{Dependency, JobAdditions, WritableDirectories};
use wire::quota::QuotaChange;
use wire::workspace::JobWorkspace;
use wire::{ChunkState, DependencyKind, Duration, JobId};

const SECOND: Duration = Duration::from_secs(1);

fn lasting(seconds: u32) -> JobPlan {
    JobPlan::new(1, Behaviour::lasting(seconds * SECOND))
}

fn on_shared_paths(seconds: u32) -> JobPlan {
    let mut plan = lasting(seconds);
    plan.spec.host.cwd = Some(b"/shared".to_vec());
    plan
}

fn writing_to(paths: &[&str], mut plan: JobPlan) -> JobPlan {
    let paths = paths.iter().map(|path| (*path).into()).collect();
    plan.spec.host.writable = Some(WritableDirectories { paths });
    plan
}

/// A job whose chunk runs on one of two workers.
struct Started {
    job: JobId,
    holder: Host,
    idle: Host,
}

fn start(cluster: &mut Scenario, plan: JobPlan) -> Started {
    cluster.set_up(vec![tenants::first_user()]);
    let job = cluster.submit(plan);
    cluster.until_started(job, 0, 1);
    cluster.run(SECOND);

    let holder = cluster.runs(job, 0)[0].host;
    let idle = cluster.world.workers().find(|worker| *worker != holder);
    Started {
        job,
        holder,
        idle: idle.expect("there are two workers"),
    }
}

#[test]
fn output_files_and_a_declared_shared_directory_need_a_lease_like_cwd() {
    let is_leased = |plan: &JobPlan| job::is_leased(&plan.spec, &JobAdditions::default());
    assert!(!is_leased(&lasting(1)) && !is_leased(&writing_to(&[], lasting(1))));

    let mut with_stdout = lasting(1);
    with_stdout.spec.host.stdout = Some(b"/shared/out".to_vec());
    let mut with_stderr = lasting(1);
    with_stderr.spec.host.stderr = Some(b"/shared/err".to_vec());
    let mut with_directory = lasting(1);
    with_directory.spec.project.workspace = Some(JobWorkspace {
        shared: vec!["/shared".into()],
        ..JobWorkspace::default()
    });

    for plan in [on_shared_paths(1), with_stdout, with_stderr, with_directory] {
        assert!(is_leased(&plan) && job::shares_paths(&plan.spec));
    }
}

#[test]
fn a_cut_shorter_than_the_wait_restarts_nothing() {
    let mut cluster = Scenario::with_workers(2);
    let Started { job, holder, .. } = start(&mut cluster, on_shared_paths(270));

    cluster.isolate(holder);
    cluster.run(290 * SECOND);
    assert_eq!(cluster.runs(job, 0)[0].ended, None, "it is frozen");

    cluster.settle();
    assert_eq!(cluster.history(job, 0), [(holder, 1)]);
    assert_eq!(cluster.ended(job, 0), Some(ChunkState::Finished));
}

#[test]
fn a_run_that_was_abandoned_is_killed_instead_of_thawed() {
    let mut cluster = Scenario::with_workers(2);
    let Started { job, holder, idle } = start(&mut cluster, on_shared_paths(320));

    cluster.isolate(holder);
    cluster.run(305 * SECOND);
    assert_eq!(cluster.history(job, 0), [(holder, 1), (idle, 2)]);

    cluster.heal();
    cluster.run(330 * SECOND);
    let endings: Vec<_> = cluster
        .runs(job, 0)
        .iter()
        .map(|run| run.ended.unwrap().1)
        .collect();
    assert_eq!(endings, [Ending::Signal(9), Ending::Succeeded]);
    assert_eq!(cluster.ended(job, 0), Some(ChunkState::Finished));
}

#[test]
fn the_late_success_of_a_run_that_was_abandoned_does_not_count() {
    let mut cluster = Scenario::with_workers(2);
    let Started { job, holder, idle } = start(&mut cluster, on_shared_paths(30));

    cluster.isolate(holder);
    cluster.run(305 * SECOND);
    cluster.heal();
    cluster.run(10 * SECOND);
    assert_eq!(cluster.worker(holder).held_count(), 0, "it has reported");
    assert_eq!(cluster.ended(job, 0), None);

    cluster.settle();
    assert_eq!(cluster.history(job, 0), [(holder, 1), (idle, 2)]);
}

#[test]
fn a_take_over_does_not_shorten_the_wait_or_take_capacity_on_another_worker() {
    let mut cluster = Scenario::with_workers(2);
    let mut plan = lasting(100);
    plan.spec.retry.crash_limit = 1;
    let Started { job, holder, idle } = start(&mut cluster, plan);

    cluster.isolate(holder);
    cluster.crash(LOAD_BALANCER);
    cluster.restart(LOAD_BALANCER);
    cluster.run(60 * SECOND);
    assert!(!cluster.was_requested(idle, job, 0));

    cluster.settle();
    assert_eq!(cluster.history(job, 0), [(holder, 1)]);
    assert_eq!(cluster.ended(job, 0), Some(ChunkState::Finished));
}

#[test]
fn a_long_outage_of_the_only_master_pauses_the_run_and_its_time_limit() {
    let mut cluster = Scenario::with_workers(2);
    let mut plan = on_shared_paths(250);
    plan.spec.limits.time_limit_ms = Some(260_000);
    let Started { job, holder, .. } = start(&mut cluster, plan);

    cluster.crash(MASTER);
    cluster.run(400 * SECOND);
    assert_eq!(cluster.runs(job, 0)[0].ended, None);

    cluster.settle();
    assert_eq!(cluster.history(job, 0), [(holder, 1)]);
    assert_eq!(cluster.ended(job, 0), Some(ChunkState::Finished));
}

#[test]
fn a_leader_without_a_majority_renews_no_lease() {
    let mut cluster = Scenario::with_three_masters(2);
    let Started { holder, .. } = start(&mut cluster, on_shared_paths(30));
    let leader = cluster.leader().unwrap();
    let replies = cluster.sent::<wire::LeaseReply>(leader, holder).len();

    // The master is still the leader when the next request arrives.
    cluster.until("a request was answered", |cluster| {
        cluster.sent::<wire::LeaseReply>(leader, holder).len() > replies
    });
    cluster.run(SECOND * 19 / 20);
    cluster.cut_from_masters(leader);
    cluster.run(5 * SECOND);

    assert_eq!(
        cluster.sent::<wire::LeaseReply>(leader, holder).len(),
        replies + 1
    );
}

#[test]
fn a_restart_of_the_worker_frees_its_run_at_once() {
    let mut cluster = Scenario::with_workers(2);
    let Started { job, holder, .. } = start(&mut cluster, on_shared_paths(20));

    cluster.crash(holder);
    cluster.restart(holder);
    cluster.run(2 * SECOND);

    assert_eq!(cluster.runs(job, 0).len(), 2);
    cluster.settle();
}

#[test]
fn any_other_run_waits_a_tenth_of_its_age() {
    let mut cluster = Scenario::with_workers(2);
    let Started { job, holder, idle } = start(&mut cluster, lasting(1_000));
    cluster.run(200 * SECOND);

    cluster.isolate(holder);
    cluster.run(18 * SECOND);
    assert_eq!(cluster.history(job, 0), [(holder, 1)]);

    cluster.run(4 * SECOND);
    assert_eq!(cluster.history(job, 0), [(holder, 1), (idle, 2)]);
}

#[test]
fn a_young_run_that_may_write_in_place_is_frozen_and_moves_within_30_seconds() {
    let mut cluster = Scenario::with_workers(2);
    let Started { job, holder, idle } = start(&mut cluster, writing_to(&["/nfs"], lasting(25)));

    cluster.isolate(holder);
    cluster.run(18 * SECOND);
    assert_eq!(cluster.history(job, 0), [(holder, 1)]);

    cluster.run(10 * SECOND);
    assert_eq!(cluster.history(job, 0), [(holder, 1), (idle, 2)]);
    assert_eq!(cluster.runs(job, 0)[0].ended, None, "it is frozen");
    cluster.settle();
}

#[test]
fn an_old_run_that_may_write_in_place_waits_a_tenth_of_its_age() {
    let mut cluster = Scenario::with_workers(2);
    let Started { job, holder, .. } = start(&mut cluster, writing_to(&["/nfs"], lasting(650)));
    cluster.run(600 * SECOND);

    cluster.isolate(holder);
    cluster.run(50 * SECOND);
    cluster.settle();

    assert_eq!(cluster.history(job, 0), [(holder, 1)]);
}

#[test]
fn short_chunks_that_may_write_in_place_share_their_leases_and_do_not_wait() {
    const CHUNKS: u32 = 1_000;
    let run = |paths| {
        let mut cluster = Scenario::with_workers(1);
        let submitted_at = cluster.world.now;
        let short = JobPlan::new(CHUNKS, Behaviour::lasting(SECOND / 1_000));
        let job = cluster.submit(writing_to(paths, short));
        cluster.until_ended(job);

        let worker = cluster.world.workers().next().unwrap();
        let requests = cluster.sent::<wire::LeaseRequest>(worker, MASTER).len();
        let (ended_at, _) = cluster.runs(job, CHUNKS - 1)[0].ended.unwrap();
        (requests as u32, ended_at.since(submitted_at))
    };

    let (free, leased) = (run(&[]), run(&["/nfs"]));
    assert!(free.0 == 0 && leased.0 < CHUNKS / 20, "{leased:?}");
    assert!(leased.1 < free.1 * 21 / 20, "{leased:?} {free:?}");
}

#[test]
fn the_older_of_two_runs_continues_and_its_failure_counts() {
    let mut cluster = Scenario::with_workers(2);
    let mut plan = JobPlan::failing_once(30 * SECOND);
    plan.spec.retry.count = 0;
    let Started { job, holder, idle } = start(&mut cluster, plan);

    cluster.isolate(holder);
    cluster.until_started(job, 0, 2);
    cluster.heal();
    cluster.settle();

    assert_eq!(cluster.history(job, 0), [(holder, 1), (idle, 2)]);
    let runs = cluster.runs(job, 0);
    assert_eq!(runs[0].ended.unwrap().1, Ending::Failed);
    assert!(matches!(runs[1].ended, Some((_, Ending::Signal(_)))));
    assert_eq!(cluster.ended(job, 0), Some(ChunkState::Failed));
}

#[test]
fn the_younger_of_two_runs_uses_no_retry() {
    let mut cluster = Scenario::with_workers(2);
    let Started { job, holder, .. } = start(&mut cluster, JobPlan::failing_once(30 * SECOND));

    cluster.isolate(holder);
    cluster.until_started(job, 0, 2);
    cluster.heal();
    cluster.settle();

    assert_eq!(cluster.runs(job, 0).len(), 3);
    assert_eq!(cluster.ended(job, 0), Some(ChunkState::Finished));
}

#[test]
fn a_dependent_job_waits_until_the_canceled_run_is_abandoned() {
    let mut cluster = Scenario::with_workers(2);
    let Started { job, holder, .. } = start(&mut cluster, on_shared_paths(1_000));
    let mut plan = lasting(1);
    plan.spec.start.after = vec![Dependency::on(DependencyKind::Any, job)];
    let dependent = cluster.submit(plan);

    cluster.isolate(holder);
    cluster.client("cancel", |client, context| client.cancel(job, context));
    cluster.run(290 * SECOND);
    assert_eq!(cluster.ended(job, 0), Some(ChunkState::Canceled));
    assert!(cluster.is_live(job) && cluster.runs(dependent, 0).is_empty());

    cluster.until_ended(dependent);
    assert!(!cluster.is_live(job));
    cluster.settle();
}

#[test]
fn a_take_over_does_not_free_the_pool_of_a_leased_run() {
    let mut cluster = Scenario::with_workers(2);
    cluster.set_quota(QuotaChange::Pool {
        name: "licence".into(),
        amount: Some(1),
    });
    let mut plan = on_shared_paths(50);
    plan.spec.requirements.named = [("licence".into(), 1)].into();
    let Started { holder, .. } = start(&mut cluster, plan.clone());
    let second = cluster.submit(plan);

    cluster.isolate(holder);
    cluster.crash(LOAD_BALANCER);
    cluster.restart(LOAD_BALANCER);
    cluster.run(30 * SECOND);
    assert!(cluster.runs(second, 0).is_empty());

    cluster.settle();
}

#[test]
fn a_worker_that_cannot_reach_the_leader_gives_its_leased_chunks_back() {
    let mut cluster = Scenario::with_workers(2);
    cluster.set_up(vec![tenants::first_user()]);
    cluster.cut(cluster.world.worker(1), MASTER);

    let mut plan = on_shared_paths(1);
    plan.chunk_count = 8;
    let job = cluster.submit(plan);
    cluster.until_ended(job);

    cluster.settle();
}
