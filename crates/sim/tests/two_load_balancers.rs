//! If the primary of two load balancers crashes, is cut off or is paused, the other one takes over.
//! No chunk is lost or runs twice.

use sim::client::JobPlan;
use sim::network::Host;
use sim::process::Behaviour;
use sim::scenario::Scenario;
use sim::schedule::FaultStep;
use sim::world::{MASTER, Settings};
use wire::{ChunkState, Duration, ErrorCode, JobId, Kind};

const SECOND: Duration = Duration::from_secs(1);

fn with_two_load_balancers(workers: usize) -> Scenario {
    Scenario::new(Settings {
        load_balancers: 2,
        workers,
        ..Settings::default()
    })
}

/// Starts four chunks that take `duration` on two workers. Returns the cluster, the job, and the
/// primary.
fn a_busy_cluster(duration: Duration) -> (Scenario, JobId, Host) {
    let mut cluster = with_two_load_balancers(2);
    let job = cluster.submit(JobPlan::new(4, Behaviour::lasting(duration)));
    until_all_run(&mut cluster, job);
    let primary = cluster.primary().expect("there is a primary");
    (cluster, job, primary)
}

fn until_all_run(cluster: &mut Scenario, job: JobId) {
    cluster.until("all chunks run", |cluster| {
        (0..4).all(|chunk| cluster.runs(job, chunk).len() == 1)
    });
}

fn until_replaced(cluster: &mut Scenario, primary: Host) {
    cluster.until("the other is primary", |cluster| {
        cluster.primary().is_some_and(|now| now != primary)
    });
}

/// Checks that every chunk ran once and finished.
fn assert_undisturbed(cluster: &Scenario, job: JobId, chunks: u32) {
    for chunk in 0..chunks {
        assert_eq!(
            (cluster.runs(job, chunk).len(), cluster.attempt(job, chunk)),
            (1, 1),
            "chunk {chunk}"
        );
        assert_eq!(cluster.ended(job, chunk), Some(ChunkState::Finished));
    }
}

#[test]
fn running_chunks_survive_a_crash_of_the_primary() {
    let (mut cluster, job, primary) = a_busy_cluster(3 * SECOND);
    let crashed_at = cluster.world.now;
    cluster.crash(primary);
    until_replaced(&mut cluster, primary);
    let next = cluster.submit(JobPlan::new(20, Behaviour::default()));
    cluster.until_ended(next);
    // The new primary need not wait for the grace period, because all workers have sent
    // inventories.
    assert!(cluster.world.now.since(crashed_at) < 5 * SECOND);
    cluster.settle();
    assert_undisturbed(&cluster, job, 4);
    assert_undisturbed(&cluster, next, 20);
}

#[test]
fn a_primary_cut_off_from_all_workers_is_replaced() {
    let (mut cluster, job, primary) = a_busy_cluster(8 * SECOND);
    for worker in cluster.world.workers().collect::<Vec<_>>() {
        cluster.cut(worker, primary);
    }
    let cut_at = cluster.world.now;
    until_replaced(&mut cluster, primary);
    // The primary reports after three seconds that it reaches no workers, and is replaced three
    // seconds later.
    assert!(cluster.world.now.since(cut_at) < 7 * SECOND);
    cluster.run(10 * SECOND);
    cluster.settle();
    assert_undisturbed(&cluster, job, 4);
}

#[test]
fn a_stale_primary_does_no_harm() {
    let (mut cluster, job, primary) = a_busy_cluster(SECOND);
    // The primary receives no log events, so it does not detect that it was replaced.
    let log = cluster.hold(MASTER, primary, Kind::WatchBatch);
    cluster.world.change(FaultStep::Pause { host: primary });
    until_replaced(&mut cluster, primary);
    cluster.run(10 * SECOND);
    cluster.world.change(FaultStep::Resume { host: primary });
    let other = cluster.submit(JobPlan::new(50, Behaviour::default()));
    assert_eq!(
        cluster.epoch_of(primary),
        Some(1),
        "the old primary detected its replacement too early"
    );
    cluster.run(SECOND);
    cluster.release(log);
    cluster.settle();
    assert_eq!(cluster.epoch_of(primary), None);
    assert_undisturbed(&cluster, job, 4);
    assert_undisturbed(&cluster, other, 50);
}

#[test]
fn late_request_of_a_replaced_primary_is_refused() {
    let mut cluster = with_two_load_balancers(1);
    let (w1, primary) = (
        cluster.world.worker(1),
        cluster.primary().expect("there is a primary"),
    );
    let requests = cluster.hold(primary, w1, Kind::WorkerRequest);
    let job = cluster.submit(JobPlan::new(4, Behaviour::lasting(SECOND)));
    cluster.until("the chunks are requested", |cluster| {
        !cluster.world.held(requests).is_empty()
    });
    cluster.world.change(FaultStep::Pause { host: primary });
    until_replaced(&mut cluster, primary);
    until_all_run(&mut cluster, job);
    cluster.release(requests);
    cluster.run(SECOND / 10);
    assert!(cluster.errors(w1, primary, ErrorCode::StaleEpoch) > 0);
    cluster.settle();
    assert_undisturbed(&cluster, job, 4);
}

#[test]
fn a_standby_counts_the_attempts_of_a_delayed_chunk() {
    let mut cluster = with_two_load_balancers(1);
    let w1 = cluster.world.worker(1);
    let primary = cluster.primary().expect("there is a primary");
    let behaviour = Behaviour {
        fail_attempt_max: 2,
        ..Behaviour::lasting(SECOND)
    };
    let mut plan = JobPlan::new(1, behaviour);
    plan.spec.retry.count = 2;
    plan.spec.retry.wait_ms = 50;
    let job = cluster.submit(plan);

    // A standby does not expire retry delays, so it still has the first delay when the second
    // failure occurs.
    cluster.until("two attempts have failed", |it| it.attempt(job, 0) == 3);
    cluster.crash(primary);
    cluster.until_started(job, 0, 3);
    assert_eq!(
        cluster.history(job, 0),
        [(w1, 1), (w1, 2), (w1, 3)],
        "an old attempt ran again"
    );
    cluster.settle();
}
