//! A new primary load balancer repeats no work, and workers refuse commands of the old one.

use sim::client::JobPlan;
use sim::process::Behaviour;
use sim::scenario::Scenario;
use sim::world::{LOAD_BALANCER, MASTER, Settings};
use wire::{
    ChunkState, Duration, ErrorCode, FixedPart, InventoryRequest, Kind, StatusState, WorkerStatus,
};

const SECOND: Duration = Duration::from_secs(1);

/// Restarts the load balancer, which then becomes primary in a new epoch.
fn take_over(cluster: &mut Scenario) {
    cluster.crash(LOAD_BALANCER);
    cluster.run(SECOND / 2);
    cluster.restart(LOAD_BALANCER);
    cluster.until_ready();
}

/// Returns a cluster whose master keeps few past events, so that a load balancer that falls behind
/// needs a snapshot.
fn with_few_events(workers: usize) -> Scenario {
    Scenario::new(Settings {
        workers,
        event_bytes_max: Some(150),
        ..Settings::default()
    })
}

#[test]
fn result_of_an_old_epoch_counts() {
    let mut cluster = Scenario::with_workers(1);
    let w1 = cluster.world.worker(1);
    let job = cluster.submit(JobPlan::new(1, Behaviour::lasting(3 * SECOND)));
    cluster.run(SECOND);
    take_over(&mut cluster);
    assert_eq!((cluster.epoch(), cluster.ended(job, 0)), (Some(2), None));
    cluster.until_ended(job);
    cluster.settle();
    assert_eq!(cluster.ended(job, 0), Some(ChunkState::Finished));
    assert_eq!(cluster.history(job, 0), [(w1, 1)]);
    let epochs: Vec<u64> = cluster
        .sent_results(w1, MASTER)
        .iter()
        .map(|status| status.epoch)
        .collect();
    assert_eq!(
        epochs,
        [1],
        "the result has the epoch in which the chunk was assigned"
    );
}

#[test]
fn a_new_primary_continues_to_count_attempts() {
    let mut cluster = Scenario::with_workers(1);
    let w1 = cluster.world.worker(1);
    let mut plan = JobPlan::new(
        1,
        Behaviour {
            fail_attempt_max: 9,
            ..Behaviour::lasting(SECOND)
        },
    );
    plan.spec.retry.count = 2;
    let job = cluster.submit(plan);
    // The chunk fails while there is no load balancer, so only the log contains the number of the
    // next attempt.
    cluster.run(SECOND / 2);
    cluster.crash(LOAD_BALANCER);
    cluster.until("the failure is in the log", |cluster| {
        cluster.attempt(job, 0) == 2
    });
    cluster.restart(LOAD_BALANCER);
    cluster.until_started(job, 0, 2);
    take_over(&mut cluster);
    cluster.settle();
    assert_eq!(cluster.history(job, 0), [(w1, 1), (w1, 2), (w1, 3)]);
    assert_eq!(cluster.ended(job, 0), Some(ChunkState::Failed));
}

#[test]
fn a_new_primary_continues_to_count_crashes_of_workers() {
    let mut cluster = Scenario::with_workers(2);
    let job = cluster.submit(JobPlan::new(
        1,
        Behaviour {
            is_poison: true,
            ..Behaviour::lasting(SECOND)
        },
    ));
    cluster.until("the chunk has crashed a worker", |cluster| {
        cluster.attempt(job, 0) == 2
    });
    take_over(&mut cluster);
    cluster.settle();
    let attempts: Vec<u32> = cluster.runs(job, 0).iter().map(|run| run.attempt).collect();
    assert_eq!(attempts, [1, 2, 3], "the limit is three crashes");
    assert_eq!(cluster.ended(job, 0), Some(ChunkState::Failed));
    assert!(
        cluster.world.checker.history.state.jobs[&job]
            .lost
            .contains(0)
    );
}

#[test]
fn a_restarted_load_balancer_needs_a_new_epoch() {
    let mut cluster = Scenario::with_workers(1);
    let w1 = cluster.world.worker(1);
    cluster.crash(LOAD_BALANCER);
    // The load balancer cannot register, but it receives the log, which names its earlier boot as
    // primary.
    let hello = cluster.hold(LOAD_BALANCER, MASTER, Kind::NodeHello);
    cluster.restart(LOAD_BALANCER);
    let job = cluster.submit(JobPlan::new(4, Behaviour::default()));
    cluster.run(3 * SECOND);
    assert_eq!(cluster.load_balancer().core.index(), cluster.index());
    assert_eq!(cluster.epoch(), None, "it continues an old epoch");
    assert!(
        cluster.requests(w1, job).is_empty(),
        "it sent a request without an epoch"
    );
    cluster.release(hello);
    cluster.settle();
    let requests = cluster.requests(w1, job);
    assert!(!requests.is_empty() && requests.iter().all(|request| request.epoch == 2));
}

#[test]
fn late_status_of_an_old_epoch_is_ignored() {
    let mut cluster = Scenario::with_workers(2);
    let statuses = cluster.world.hold(|envelope| {
        let frame = &envelope.frames[0];
        frame[0] == Kind::WorkerStatus as u8
            && WorkerStatus::decode(frame, |status, _| {
                status.state == StatusState::Accepted as u8
            }) == Ok(true)
    });
    let job = cluster.submit(JobPlan::failing_once(2 * SECOND));
    cluster.until_started(job, 0, 1);
    let first = cluster.runs(job, 0)[0].host;
    assert_eq!(cluster.world.held(statuses).len(), 1);
    cluster.crash(LOAD_BALANCER);
    cluster.until("the first attempt has failed", |cluster| {
        cluster.attempt(job, 0) == 2
    });
    cluster.restart(LOAD_BALANCER);
    cluster.until_ready();
    cluster.until("the second attempt is requested", |cluster| {
        cluster.holder_in(2, job).is_some()
    });
    let inventory_requests =
        |cluster: &Scenario| cluster.sent::<InventoryRequest>(LOAD_BALANCER, first).len();
    let before = inventory_requests(&cluster);
    cluster.release(statuses);
    cluster.run(3 * SECOND / 2);
    let second = cluster.holder_in(2, job).expect("it was requested");
    assert!(
        second == first || !cluster.counts_as_held(first, job, 0),
        "the old status was used"
    );
    // A status of an old attempt would cause a request for an inventory.
    assert_eq!(
        inventory_requests(&cluster),
        before,
        "the old status was used"
    );
    cluster.settle();
    assert_eq!(cluster.ended(job, 0), Some(ChunkState::Finished));
}

#[test]
fn an_old_attempt_in_an_inventory_is_checked_again() {
    let mut cluster = Scenario::with_workers(1);
    let w1 = cluster.world.worker(1);
    let job = cluster.submit(JobPlan::failing_once(SECOND));
    let results = cluster.hold_results(w1);
    cluster.until("the first attempt has failed", |cluster| {
        cluster.worker(w1).core.unconfirmed_count() == 1
    });
    cluster.crash(LOAD_BALANCER);
    cluster.restart(LOAD_BALANCER);
    // The worker sends the inventory while it holds the failure. The inventory arrives after the
    // failure is confirmed.
    let inventory = cluster.hold(w1, LOAD_BALANCER, Kind::Inventory);
    cluster.until("the inventory of epoch 2 is sent", |cluster| {
        cluster
            .inventories(w1)
            .iter()
            .any(|inventory| inventory.epoch == 2)
    });
    cluster.release(results);
    cluster.until("the failure is confirmed", |cluster| {
        cluster.worker(w1).core.unconfirmed_count() == 0
    });
    cluster.until("the load balancer has caught up", |cluster| {
        cluster.load_balancer().core.index() == cluster.index()
    });
    assert!(!cluster.world.held(inventory).is_empty());
    let before = cluster.sent::<InventoryRequest>(LOAD_BALANCER, w1).len();
    cluster.release(inventory);
    cluster.run(Duration::from_millis(2));
    assert!(cluster.counts_as_held(w1, job, 0));
    cluster.until_started(job, 0, 2);
    assert!(
        cluster.sent::<InventoryRequest>(LOAD_BALANCER, w1).len() > before,
        "no new inventory was requested"
    );
    cluster.settle();
    assert_eq!(cluster.history(job, 0), [(w1, 1), (w1, 2)]);
}

#[test]
fn a_failure_that_a_snapshot_skips_is_checked_again() {
    let mut cluster = with_few_events(1);
    let w1 = cluster.world.worker(1);
    let job = cluster.submit(JobPlan::failing_once(SECOND));
    cluster.until_started(job, 0, 1);
    let batches = cluster.lose(MASTER, LOAD_BALANCER, Kind::WatchBatch);
    let confirmations = cluster.hold(MASTER, w1, Kind::ResultConfirmed);
    cluster.until("the first attempt has failed", |cluster| {
        cluster.attempt(job, 0) == 2
    });
    // The load balancer has fallen behind and gets a snapshot, which does not contain the event
    // that frees the worker.
    cluster.submit(JobPlan::new(1, Behaviour::default()));
    cluster.release(batches);
    let before = cluster.inventories(w1).len();
    cluster.until(
        "the worker reports the failure in an inventory",
        |cluster| {
            cluster.inventories(w1)[before..]
                .iter()
                .any(|inventory| inventory.num_items == 1)
        },
    );
    // Confirm the failure before the worker repeats it, so that no other entry frees the chunk.
    cluster.run(SECOND / 4);
    cluster.release(confirmations);
    cluster.until_started(job, 0, 2);
    cluster.settle();
    assert_eq!(cluster.history(job, 0), [(w1, 1), (w1, 2)]);
}

#[test]
fn a_snapshot_does_not_end_the_grace_period() {
    let mut cluster = with_few_events(2);
    let job = cluster.submit(JobPlan::new(1, Behaviour::lasting(20 * SECOND)));
    cluster.until_started(job, 0, 1);
    let holder = cluster.runs(job, 0)[0].host;
    cluster.isolate(holder);
    cluster.crash(LOAD_BALANCER);
    cluster.restart(LOAD_BALANCER);
    cluster.until("there is a primary again", |cluster| {
        cluster.epoch() == Some(2)
    });
    // The load balancer falls behind and gets a snapshot, which lists the silent worker again.
    let batches = cluster.lose(MASTER, LOAD_BALANCER, Kind::WatchBatch);
    cluster.submit(JobPlan::new(1, Behaviour::default()));
    cluster.submit(JobPlan::new(1, Behaviour::default()));
    cluster.release(batches);
    cluster.run(4 * SECOND);
    assert_eq!(
        cluster.history(job, 0),
        [(holder, 1)],
        "a chunk was reassigned in the grace period"
    );
    cluster.until_started(job, 0, 2);
    cluster.settle();
}

#[test]
fn request_of_an_old_epoch_is_refused() {
    let mut cluster = Scenario::with_workers(1);
    let w1 = cluster.world.worker(1);
    let old = cluster.hold(LOAD_BALANCER, w1, Kind::WorkerRequest);
    let job = cluster.submit(JobPlan::new(1, Behaviour::default()));
    cluster.until("the chunk is requested", |cluster| {
        cluster.was_requested(w1, job, 0)
    });
    cluster.crash(LOAD_BALANCER);
    let first = cluster.world.held(old)[0].clone();
    cluster.restart(LOAD_BALANCER);
    cluster.until_ready();
    // The old request has the sequence number that the worker expects next, so only its epoch marks
    // it as stale.
    cluster.world.network.deliver(first, cluster.world.now);
    cluster.run(SECOND / 100);
    assert_eq!(
        cluster.runs(job, 0).len(),
        0,
        "the worker executed a request of an old epoch"
    );
    assert!(cluster.errors(w1, LOAD_BALANCER, ErrorCode::StaleEpoch) > 0);
    cluster.world.forget(old);
    cluster.settle();
    assert_eq!(cluster.history(job, 0), [(w1, 1)]);
    assert!(
        cluster
            .requests(w1, job)
            .iter()
            .any(|request| request.epoch == 2)
    );
}

#[test]
fn a_primary_assigns_nothing_before_it_has_the_key_for_seals() {
    let mut cluster = Scenario::with_workers(1);
    let w1 = cluster.world.worker(1);
    cluster.crash(LOAD_BALANCER);
    let welcome = cluster.hold(MASTER, LOAD_BALANCER, Kind::NodeWelcome);
    cluster.restart(LOAD_BALANCER);
    cluster.until_ready();

    let job = cluster.submit(JobPlan::new(1, Behaviour::default()));
    cluster.run(SECOND);
    assert!(
        cluster.requests(w1, job).is_empty(),
        "it sealed a request without the key"
    );

    cluster.release(welcome);
    cluster.settle();
    assert_eq!(cluster.history(job, 0), [(w1, 1)]);
}
