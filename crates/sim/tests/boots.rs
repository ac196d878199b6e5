//! A restarted worker is a new boot: the chunks of its old boot are free at once, and old messages
//! are ignored.

use sim::client::JobPlan;
use sim::process::Behaviour;
use sim::scenario::{Scenario, range_of};
use sim::world::{LOAD_BALANCER, MASTER};
use wire::{ChunkState, Duration, Kind, Lost};

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn chunks_of_an_old_boot_are_reassigned_at_once() {
    let mut cluster = Scenario::with_workers(1);
    let w1 = cluster.world.worker(1);
    let job = cluster.submit(JobPlan::new(2, Behaviour::lasting(2 * SECOND)));
    cluster.until_started(job, 1, 1);
    cluster.crash(w1);
    cluster.run(SECOND / 10);
    cluster.restart(w1);
    let since = cluster.world.now;
    cluster.until_started(job, 0, 2);
    cluster.until_started(job, 1, 2);
    assert!(
        cluster.world.now.since(since) < SECOND,
        "the load balancer waited for the grace period of an old boot"
    );
    assert_eq!(cluster.history(job, 0), [(w1, 1), (w1, 2)]);
    let flags = cluster
        .sent(LOAD_BALANCER, MASTER)
        .into_iter()
        .map(|lost: Lost| (lost.has_newer_boot, lost.was_stopped));
    assert_eq!(flags.collect::<Vec<_>>(), [(true, false)]);
    cluster.settle();
    assert_eq!(cluster.ended(job, 0), Some(ChunkState::Finished));
}

#[test]
fn late_inventory_of_an_old_boot_is_ignored() {
    let mut cluster = Scenario::with_workers(2);
    let job = cluster.submit(JobPlan::new(1, Behaviour::lasting(4 * SECOND)));
    cluster.until_started(job, 0, 1);
    let first = cluster.runs(job, 0)[0].host;
    // Keep a copy of an inventory of the old boot that lists the chunk.
    let late = cluster.hold(first, LOAD_BALANCER, Kind::Inventory);
    cluster.reconnect(first);
    cluster.run(SECOND / 100);
    let items: u32 = cluster
        .inventories(first)
        .last()
        .expect("it reconnected")
        .num_items;
    assert_eq!((cluster.world.held(late).len(), items), (1, 1));
    let inventory = cluster.world.held(late)[0].clone();
    cluster.release(late);
    cluster.run(SECOND / 100);
    cluster.crash(first);
    cluster.until_started(job, 0, 2);
    cluster.restart(first);
    cluster.until_ready();
    // The new boot has processed its first request, so the sequence number of the old inventory is
    // valid for it too.
    let mut plan = JobPlan::new(1, Behaviour::default());
    plan.spec.requirements.nodes = [cluster.world.machine(first).name.clone()].into();
    let other = cluster.submit(plan);
    cluster.until_ended(other);
    assert_eq!(cluster.history(other, 0)[0].0, first);
    cluster.world.network.deliver(inventory, cluster.world.now);
    cluster.run(SECOND / 10);
    assert_ne!(cluster.runs(job, 0)[1].host, first);
    assert!(
        !cluster.counts_as_held(first, job, 0),
        "an inventory of an old boot was used"
    );
    cluster.settle();
    assert_eq!(cluster.runs(job, 0).len(), 2);
}

#[test]
fn empty_request_fills_a_gap_in_the_sequence() {
    let mut cluster = Scenario::with_workers(1);
    let w1 = cluster.world.worker(1);
    // The job is canceled after its first request was lost.
    let requests = cluster.lose(LOAD_BALANCER, w1, Kind::WorkerRequest);
    let canceled = cluster.submit(JobPlan::new(2, Behaviour::default()));
    cluster.until("the chunk is requested", |cluster| {
        cluster.was_requested(w1, canceled, 0)
    });
    cluster.cancel(canceled);
    cluster.run(SECOND / 100);
    cluster.release(requests);
    let next = cluster.submit(JobPlan::new(1, Behaviour::default()));
    let since = cluster.world.now;
    cluster.until_ended(next);
    assert!(
        cluster.world.now.since(since) < 3 * SECOND,
        "the worker waits for a lost request"
    );
    let requests = cluster.requests(w1, canceled);
    let lost = requests
        .iter()
        .find(|request| range_of(request).count == 2)
        .expect("it was sent once")
        .sequence;
    assert!(
        requests
            .iter()
            .any(|request| request.sequence == lost && range_of(request).count == 0)
    );
    cluster.settle();
    assert_eq!(cluster.runs(canceled, 0).len(), 0);
    assert_eq!(cluster.history(next, 0), [(w1, 1)]);
}

#[test]
fn a_worker_is_ready_only_while_it_can_get_work() {
    let mut cluster = Scenario::with_workers(1);
    let w1 = cluster.world.worker(1);
    let is_ready = |cluster: &Scenario| cluster.worker(w1).core.is_ready();

    let inventories = cluster.hold(w1, LOAD_BALANCER, Kind::Inventory);
    cluster.crash(w1);
    cluster.restart(w1);
    cluster.run(2 * SECOND + SECOND / 4);
    assert!(!is_ready(&cluster));

    // The leader does not wait for the worker's next heartbeat.
    cluster.release(inventories);
    cluster.run(SECOND / 2);
    assert!(is_ready(&cluster));

    cluster.cut(w1, LOAD_BALANCER);
    cluster.run(5 * SECOND);
    assert!(!is_ready(&cluster));
}
