//! No chunk runs again unnecessarily.

use sim::client::JobPlan;
use sim::network::Host;
use sim::process::Behaviour;
use sim::scenario::Scenario;
use sim::world::{LOAD_BALANCER, MASTER};
use wire::{ChunkState, Duration, ErrorCode, JobId, Kind, Lost};

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn inventory_ahead_of_the_load_balancers_log_waits() {
    let (mut cluster, job, holder, idle) = running(SECOND);
    // From here on the load balancer receives no log events.
    let batches = cluster.hold(MASTER, LOAD_BALANCER, Kind::WatchBatch);
    cluster.until("the chunk has finished", |cluster| {
        cluster.ended(job, 0) == Some(ChunkState::Finished)
    });
    cluster.until("the result is confirmed", |cluster| {
        cluster.worker(holder).core.unconfirmed_count() == 0
    });
    cluster.reconnect(holder);
    cluster.run(SECOND);
    let inventory = *cluster.inventories(holder).last().expect("it reconnected");
    assert!(
        inventory.num_items == 0
            && inventory.confirmed_index > cluster.load_balancer().core.index()
    );
    assert!(
        cluster.counts_as_held(holder, job, 0),
        "the load balancer used an inventory ahead of its log"
    );
    cluster.release(batches);
    cluster.settle();
    assert_eq!(cluster.history(job, 0), [(holder, 1)]);
    assert!(!cluster.was_requested(idle, job, 0));
}

#[test]
fn a_chunk_is_not_reassigned_while_its_request_is_delayed() {
    let mut cluster = Scenario::with_workers(2);
    let (w1, w2) = (cluster.world.worker(1), cluster.world.worker(2));
    let filters = [w1, w2].map(|worker| cluster.hold(LOAD_BALANCER, worker, Kind::WorkerRequest));
    let job = cluster.submit(JobPlan::new(1, Behaviour::default()));
    let is_requested =
        |cluster: &Scenario| cluster.was_requested(w1, job, 0) || cluster.was_requested(w2, job, 0);
    cluster.until("the chunk is requested", is_requested);
    let (holder, idle) = if cluster.was_requested(w1, job, 0) {
        (w1, w2)
    } else {
        (w2, w1)
    };
    // The worker sends inventories before it receives the request.
    let before = cluster.inventories(holder).len();
    cluster.reconnect(holder);
    cluster.run(8 * SECOND);
    assert!(
        cluster.inventories(holder)[before..]
            .iter()
            .all(|inventory| inventory.num_items == 0)
    );
    assert!(cluster.counts_as_held(holder, job, 0));
    assert!(
        !cluster.was_requested(idle, job, 0),
        "the chunk was reassigned while its request was in flight"
    );
    let requests = cluster.requests(holder, job);
    assert!(
        requests.len() > 1
            && requests
                .iter()
                .all(|request| request.sequence == requests[0].sequence)
    );
    assert_eq!(cluster.runs(job, 0).len(), 0);
    filters
        .into_iter()
        .for_each(|filter| cluster.release(filter));
    cluster.settle();
    assert_eq!(cluster.history(job, 0), [(holder, 1)]);
}

#[test]
fn a_worker_that_still_reaches_the_leader_is_not_lost() {
    let mut cluster = Scenario::with_workers(1);
    let w1 = cluster.world.worker(1);
    let job = cluster.submit(JobPlan::new(1, Behaviour::lasting(15 * SECOND)));
    cluster.until_started(job, 0, 1);
    cluster.cut(w1, LOAD_BALANCER);
    cluster.run(12 * SECOND);
    let reports = cluster.sent::<Lost>(LOAD_BALANCER, MASTER).len();
    assert!(
        reports >= 2,
        "the load balancer does not report the worker as lost"
    );
    assert_eq!(
        cluster.errors(MASTER, LOAD_BALANCER, ErrorCode::Busy),
        reports,
        "the leader did not refuse each report"
    );
    assert_eq!((cluster.attempt(job, 0), cluster.ended(job, 0)), (1, None));
    cluster.settle();
    assert_eq!(cluster.history(job, 0), [(w1, 1)]);
    assert_eq!(cluster.ended(job, 0), Some(ChunkState::Finished));
}

#[test]
fn a_free_slot_does_not_mean_that_a_chunk_has_ended() {
    let (mut cluster, job, holder, idle) = running(SECOND / 2);
    let node = cluster.world.machine(holder).node;
    let free = |cluster: &Scenario| {
        cluster
            .load_balancer()
            .core
            .credit_of(node)
            .map(|(it, _)| it.capacity.free.cpus_milli)
    };
    let results = cluster.hold_results(holder);
    cluster.run(4 * SECOND);
    assert_eq!(
        free(&cluster),
        Some(2_000),
        "the free slot was not reported to the load balancer"
    );
    assert!(cluster.counts_as_held(holder, job, 0));
    assert!(!cluster.was_requested(idle, job, 0));
    cluster.release(results);
    cluster.settle();
    assert_eq!(cluster.history(job, 0), [(holder, 1)]);
}

#[test]
fn a_chunk_stays_with_its_idle_worker_until_the_log_ends_it() {
    let (mut cluster, job, holder, _) = running(SECOND / 2);
    let batches = cluster.hold(MASTER, LOAD_BALANCER, Kind::WatchBatch);
    cluster.until_ended(job);

    // The worker's heartbeats no longer list the job.
    cluster.run(2 * SECOND);
    assert!(cluster.counts_as_held(holder, job, 0));

    cluster.release(batches);
    cluster.settle();
    assert_eq!(cluster.history(job, 0), [(holder, 1)]);
}

#[test]
fn a_silent_worker_blocks_only_its_own_chunks() {
    let mut cluster = Scenario::with_workers(2);
    let job = cluster.submit(JobPlan::new(60, Behaviour::lasting(SECOND / 4)));
    cluster.run(SECOND / 10);
    let w1 = cluster.world.worker(1);
    let held: Vec<u32> = (0..60)
        .filter(|chunk| cluster.counts_as_held(w1, job, *chunk))
        .collect();
    assert!(!held.is_empty() && held.len() < 30);
    cluster.isolate(w1);
    cluster.run(4 * SECOND);
    let ran_elsewhere =
        |cluster: &Scenario, chunk| cluster.runs(job, chunk).iter().any(|run| run.host != w1);
    assert!(
        held.iter().all(|chunk| !ran_elsewhere(&cluster, *chunk)),
        "a chunk of the silent worker was reassigned"
    );
    let open = (0..60)
        .filter(|chunk| cluster.ended(job, *chunk).is_none())
        .count();
    assert!(open < 60 - 20, "chunks of the other worker did not run");
    // A new primary has no inventory of the silent worker, but that worker cannot hold chunks of
    // later jobs.
    cluster.crash(LOAD_BALANCER);
    cluster.restart(LOAD_BALANCER);
    cluster.until("there is a primary again", |cluster| {
        cluster.epoch() == Some(2)
    });
    cluster.run(SECOND / 10);
    let since = cluster.world.now;
    let fresh = cluster.submit(JobPlan::new(1, Behaviour::default()));
    cluster.until_ended(fresh);
    assert!(
        cluster.world.now.since(since) < SECOND,
        "a silent worker blocks a chunk that it cannot hold"
    );
    assert!(
        held.iter().all(|chunk| !ran_elsewhere(&cluster, *chunk)),
        "a chunk was reassigned in the grace period"
    );
    cluster.until("its chunks are reassigned", |cluster| {
        held.iter().all(|chunk| ran_elsewhere(cluster, *chunk))
    });
    assert!(
        cluster.world.now.since(since) > 4 * SECOND,
        "chunks were reassigned in the grace period"
    );
    cluster.settle();
}

#[test]
fn a_new_boot_sends_no_inventory_before_it_knows_the_leaders_index() {
    let (mut cluster, job, holder, idle) = running(SECOND);
    let batches = cluster.hold(MASTER, LOAD_BALANCER, Kind::WatchBatch);
    cluster.until("the chunk has finished", |cluster| {
        cluster.ended(job, 0) == Some(ChunkState::Finished)
    });
    let (finished_at, before) = (cluster.index(), cluster.inventories(holder).len());
    cluster.crash(holder);
    let welcome = cluster.hold(MASTER, holder, Kind::NodeWelcome);
    cluster.restart(holder);
    cluster.run(3 * SECOND);
    assert_eq!(
        cluster.inventories(holder).len(),
        before,
        "the worker sent an inventory before it was registered"
    );
    cluster.release(welcome);
    cluster.run(2 * SECOND);
    let inventories = &cluster.inventories(holder)[before..];
    assert!(!inventories.is_empty());
    assert!(
        inventories
            .iter()
            .all(|inventory| inventory.confirmed_index >= finished_at)
    );
    assert!(!cluster.was_requested(idle, job, 0) && cluster.requests(holder, job).len() == 1);
    cluster.release(batches);
    cluster.settle();
    assert_eq!(cluster.history(job, 0), [(holder, 1)]);
}

#[test]
fn a_duplicate_of_the_last_request_starts_nothing() {
    let mut cluster = Scenario::with_workers(1);
    let w1 = cluster.world.worker(1);
    let requests = cluster.hold(LOAD_BALANCER, w1, Kind::WorkerRequest);
    let job = cluster.submit(JobPlan::new(1, Behaviour::default()));
    cluster.until("the chunk is requested", |it| it.was_requested(w1, job, 0));
    let duplicate = cluster.world.held(requests)[0].clone();
    cluster.release(requests);
    cluster.settle();

    cluster.world.network.deliver(duplicate, cluster.world.now);
    cluster.run(SECOND);
    assert_eq!(cluster.history(job, 0), [(w1, 1)], "the chunk ran again");
}

/// Starts a job of one chunk that takes `duration`. Returns the cluster, the job, its worker, and
/// an idle worker.
fn running(duration: Duration) -> (Scenario, JobId, Host, Host) {
    let mut cluster = Scenario::with_workers(2);
    let job = cluster.submit(JobPlan::new(1, Behaviour::lasting(duration)));
    cluster.until_started(job, 0, 1);
    let (w1, w2) = (cluster.world.worker(1), cluster.world.worker(2));
    let (holder, idle) = if cluster.runs(job, 0)[0].host == w1 {
        (w1, w2)
    } else {
        (w2, w1)
    };
    (cluster, job, holder, idle)
}
