//! Each chunk has one result, even if messages are lost or cross each other.

use std::cell::Cell;

use sim::client::JobPlan;
use sim::process::Behaviour;
use sim::scenario::{Scenario, range_of};
use sim::world::{LOAD_BALANCER, MASTER, STORAGE};
use wire::{ChunkState, Duration, Killed, Kind, PutBlock, PutGrant};

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn result_is_sent_again_until_it_is_confirmed() {
    let mut cluster = Scenario::with_workers(1);
    let w1 = cluster.world.worker(1);
    let confirmations = cluster.lose(MASTER, w1, Kind::ResultConfirmed);
    let job = cluster.submit(JobPlan::new(1, Behaviour::default()));
    cluster.until_ended(job);
    let index = cluster.index();
    cluster.run(8 * SECOND);
    assert!(cluster.sent_results(w1, MASTER).len() >= 3);
    assert_eq!(cluster.worker(w1).core.unconfirmed_count(), 1);
    assert_eq!(
        cluster.index(),
        index,
        "a repeated result added a log entry"
    );
    cluster.release(confirmations);
    cluster.until("the result is confirmed", |cluster| {
        cluster.worker(w1).core.unconfirmed_count() == 0
    });
    cluster.settle();
    assert_eq!(cluster.history(job, 0), [(w1, 1)]);
}

#[test]
fn chunks_that_finish_during_a_cancel_are_canceled() {
    let mut cluster = Scenario::with_workers(1);
    let w1 = cluster.world.worker(1);
    let job = cluster.submit(JobPlan::new(4, Behaviour::lasting(SECOND)));
    cluster.until("two chunks have finished", |cluster| {
        (0..2).all(|chunk| cluster.ended(job, chunk).is_some())
    });
    // The other two also succeed, but the cancel enters the log before their results.
    let results = cluster.hold_results(w1);
    let kills = cluster.hold(LOAD_BALANCER, w1, Kind::Kill);
    cluster.until("the other two have run", |cluster| {
        cluster.worker(w1).core.unconfirmed_count() == 2
    });
    cluster.cancel(job);
    cluster.release(results);
    cluster.until("the results are confirmed", |cluster| {
        cluster.worker(w1).core.unconfirmed_count() == 0
    });
    cluster.release(kills);
    cluster.settle();
    let states: Vec<_> = (0..4)
        .map(|chunk| cluster.ended(job, chunk).expect("it has ended"))
        .collect();
    use ChunkState::{Canceled, Finished};
    assert_eq!(states, [Finished, Finished, Canceled, Canceled]);
    assert!((0..4).all(|chunk| cluster.history(job, chunk) == [(w1, 1)]));
}

#[test]
fn canceled_chunks_are_killed() {
    let mut cluster = Scenario::with_workers(1);
    let w1 = cluster.world.worker(1);
    let job = cluster.submit(JobPlan::new(6, Behaviour::lasting(30 * SECOND)));
    cluster.until("two chunks run", |cluster| {
        cluster.worker(w1).core.running_count() == 2
    });
    // The running chunks reach the master in two heartbeats: first the worker's, then the load
    // balancer's.
    cluster.run(2 * SECOND);
    let since = cluster.world.now;
    cluster.cancel(job);
    let canceled = &cluster.master().core.state().jobs[&job].canceled;
    let running: Vec<_> = (0..6)
        .filter_map(|chunk| canceled.of(chunk).map(|run| (chunk, run.started_at)))
        .collect();
    assert!(
        running.iter().map(|(chunk, _)| *chunk).eq(0..2),
        "{running:?}"
    );
    assert!(
        running.iter().all(|(_, started_at)| started_at.is_some()),
        "{running:?}"
    );
    cluster.until("no chunk is running or queued", |cluster| {
        cluster.worker(w1).core.running_count() == 0 && cluster.worker(w1).core.queued_count() == 0
    });
    assert!(cluster.world.now.since(since) < 4 * SECOND);
    cluster.settle();
    assert_eq!(
        (2..6)
            .map(|chunk| cluster.runs(job, chunk).len())
            .sum::<usize>(),
        0
    );
    assert!(!cluster.sent::<Killed>(w1, LOAD_BALANCER).is_empty());
}

#[test]
fn kill_is_repeated_after_a_late_request() {
    let mut cluster = Scenario::with_workers(1);
    let w1 = cluster.world.worker(1);
    let requests = cluster.hold(LOAD_BALANCER, w1, Kind::WorkerRequest);
    let job = cluster.submit(JobPlan::new(1, Behaviour::lasting(60 * SECOND)));
    cluster.until("the chunk is requested", |cluster| {
        cluster.was_requested(w1, job, 0)
    });
    cluster.cancel(job);
    cluster.until("the worker answers the kill", |cluster| {
        !cluster.sent::<Killed>(w1, LOAD_BALANCER).is_empty()
    });
    cluster.run(SECOND / 10);
    cluster.release(requests);
    cluster.until_started(job, 0, 1);
    let since = cluster.world.now;
    cluster.until("the chunk is killed", |cluster| {
        cluster.worker(w1).core.running_count() == 0
    });
    assert!(cluster.world.now.since(since) < 5 * SECOND);
    cluster.settle();
    assert_eq!(cluster.ended(job, 0), Some(ChunkState::Canceled));
}

#[test]
fn failure_of_an_old_attempt_is_confirmed_without_effect() {
    let mut cluster = Scenario::with_workers(2);
    let behaviour = Behaviour {
        fail_attempt_max: 1,
        ..Behaviour::lasting(4 * SECOND)
    };
    let job = cluster.submit(JobPlan::new(1, behaviour));
    cluster.until_started(job, 0, 1);
    let first = cluster.runs(job, 0)[0].host;
    cluster.isolate(first);
    cluster.until("the worker is lost", |cluster| cluster.attempt(job, 0) == 2);
    cluster.until_started(job, 0, 2);
    assert_eq!(
        cluster.worker(first).core.unconfirmed_count(),
        1,
        "the first attempt has not failed yet"
    );
    cluster.heal();
    cluster.until("the failure is confirmed", |cluster| {
        cluster.worker(first).core.unconfirmed_count() == 0
    });
    assert_eq!((cluster.ended(job, 0), cluster.attempt(job, 0)), (None, 2));
    cluster.settle();
    assert_eq!(cluster.ended(job, 0), Some(ChunkState::Finished));
    assert_eq!(cluster.runs(job, 0).len(), 2);
}

#[test]
fn request_for_a_higher_attempt_confirms_a_failure() {
    let mut cluster = Scenario::with_workers(1);
    let w1 = cluster.world.worker(1);
    let confirmations = cluster.lose(MASTER, w1, Kind::ResultConfirmed);
    let job = cluster.submit(JobPlan::failing_once(SECOND / 4));
    cluster.until("the second attempt is requested", |cluster| {
        cluster
            .requests(w1, job)
            .iter()
            .any(|request| request.attempt == 2 && range_of(request).count == 1)
    });
    assert_eq!(cluster.worker(w1).core.unconfirmed_count(), 1);
    cluster.until_started(job, 0, 2);
    assert_eq!(cluster.worker(w1).core.unconfirmed_count(), 0);
    cluster.release(confirmations);
    cluster.settle();
    assert_eq!(cluster.history(job, 0), [(w1, 1), (w1, 2)]);
    assert_eq!(cluster.ended(job, 0), Some(ChunkState::Finished));
}

#[test]
fn an_upload_survives_a_restart_of_the_storage_node() {
    let mut cluster = Scenario::with_workers(1);
    let w1 = cluster.world.worker(1);
    // The first `put_begin`, which has the file attached, is lost. The second one arrives only after
    // the restart. The worker sends a third one meanwhile.
    let [_, late] = [(); 2].map(|()| {
        let is_first = Cell::new(true);
        cluster.world.hold(move |envelope| {
            let is_begin = envelope.frames[0][0] == Kind::PutBegin as u8;
            (envelope.from, envelope.to) == (w1, STORAGE) && is_begin && is_first.replace(false)
        })
    });
    let commits = cluster.hold(w1, STORAGE, Kind::PutCommit);
    let job = cluster.submit(JobPlan::new(
        1,
        Behaviour {
            output_per_mille: 1000,
            ..Behaviour::default()
        },
    ));
    cluster.until("all blocks are stored", |cluster| {
        !cluster.world.held(commits).is_empty()
    });
    cluster.crash(STORAGE);
    cluster.restart(STORAGE);
    cluster.release(late);
    cluster.until("the upload has begun again", |cluster| {
        cluster.sent::<PutGrant>(STORAGE, w1).len() == 2
    });
    cluster.release(commits);
    cluster.settle();
    assert_eq!(cluster.history(job, 0), [(w1, 1)]);
    assert_eq!(
        cluster.sent::<PutBlock>(w1, STORAGE).len(),
        2,
        "one before the restart, and one after it"
    );
}
