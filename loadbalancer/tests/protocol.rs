//! Assignments, inventories, retracts, kills and losses between a load balancer and its workers.
//!
//! `crates/sim/tests` runs whole scenarios with the real cores of workers and masters. The tests
//! here check individual decisions of the load balancer.

use crate::scenario::*;
use wire::event::LogEvent;
use wire::job::JobSpec;
use wire::*;

/// A primary and two workers. The first worker has capacity for `credit` chunks. The second has no
/// capacity until its next heartbeat.
fn two_workers(credit: u32) -> (Scenario, Worker, Worker) {
    let mut balancer = a_load_balancer();
    let mut one = Worker::number(1);
    let mut two = Worker::number(2);
    one.credit = credit;
    two.credit = 0;
    balancer.join(&mut one);
    balancer.join(&mut two);
    two.credit = credit;
    (balancer, one, two)
}

#[test]
fn a_processed_assignment_that_an_inventory_does_not_list_is_given_to_another_worker() {
    let (mut balancer, mut one, two) = two_workers(4);
    balancer.submit(j(1), 2);
    assert_eq!(balancer.heartbeat(&two), [""; 0]);
    one.seen = 1;
    one.credit = 0;
    assert_eq!(
        balancer.inventory(&one, &[queued(j(1), r(0, 1), 1)]),
        ["w2: assign #1 j1 1+1 attempt 1 with body"]
    );
}

#[test]
fn an_inventory_with_an_impossible_sequence_number_is_refused() {
    let (mut balancer, mut one, _) = two_workers(4);
    one.seen = u64::MAX;
    let sent = balancer.inventory(&one, &[]);
    assert!(
        sent.len() == 1 && sent[0].contains("invalid_request"),
        "{sent:?}"
    );
}

#[test]
fn unanswered_commands_are_resent_in_order_with_growing_pauses() {
    let (mut balancer, mut one, _) = two_workers(4);
    let both = [
        "w1: assign #1 j1 0+1 attempt 1 with body",
        "w1: assign #2 j2 0+1 attempt 1 with body",
    ];
    assert_eq!(balancer.submit(j(1), 1), [both[0]]);
    assert_eq!(balancer.submit(j(2), 1), [both[1]]);
    assert_eq!(balancer.wait(ms(199)), [""; 0]);
    assert_eq!(balancer.wait(ms(2)), both);
    assert_eq!(balancer.wait(ms(398)), [""; 0]);
    assert_eq!(balancer.wait(ms(2)), both);
    assert_eq!(balancer.wait(ms(700)), [""; 0]);
    assert_eq!(balancer.accept(&mut one, 1, 0, j(1), r(0, 1)), [""; 0]);
    assert_eq!(balancer.wait(ms(800)), [both[1]; 2]);
    assert_eq!(balancer.accept(&mut one, 2, 0, j(2), r(0, 1)), [""; 0]);
    assert_eq!(balancer.wait_with(ms(2_000), &[&one]), [""; 0]);
}

#[test]
fn a_worker_without_the_jobs_body_gets_it_with_the_same_sequence_number() {
    let (mut balancer, mut one, _) = two_workers(1);
    balancer.submit(j(1), 3);
    assert_eq!(
        balancer.accept(&mut one, 1, 1, j(1), r(0, 1)),
        ["w1: assign #2 j1 1+1 attempt 1"]
    );
    assert_eq!(
        balancer.receives(one.peer, &one.unknown_job(2, j(1))),
        ["w1: assign #2 j1 1+1 attempt 1 with body"]
    );
    // A repeated error does not cause another resend before the timeout.
    assert_eq!(
        balancer.receives(one.peer, &one.unknown_job(2, j(1))),
        [""; 0]
    );
    assert_eq!(
        balancer.accept(&mut one, 2, 1, j(1), r(1, 1)),
        ["w1: assign #3 j1 2+1 attempt 1"]
    );
}

#[test]
fn a_loss_that_a_busy_leader_refused_is_proposed_again() {
    let (mut balancer, mut one, _) = two_workers(2);
    balancer.submit(j(1), 2);
    balancer.accept(&mut one, 1, 0, j(1), r(0, 2));
    let lost = "master: lost w1 boot 1, j1 0+2 attempt 1";
    assert_eq!(balancer.wait(ms(5_100)), [lost]);
    for _ in 0..3 {
        let busy = error_frame(US, ErrorCode::Busy, Some(Kind::Lost), 0, JobId::NIL, "busy");
        assert_eq!(balancer.receives(MASTER, &busy), [""; 0]);
        assert_eq!(balancer.wait(ms(1_100)), [lost]);
    }
}

#[test]
fn the_chunks_of_a_stopped_worker_are_lost_at_once_and_it_gets_no_others() {
    let (mut balancer, mut one, _) = two_workers(2);
    balancer.submit(j(1), 2);
    balancer.accept(&mut one, 1, 0, j(1), r(0, 2));
    let stopped = Inventory {
        boot: BootNonce(1),
        has_stopped: true,
        ..Inventory::DEFAULT
    };
    assert_eq!(
        balancer.receives(one.peer, &stopped.frame(w(1), &[])),
        ["master: lost w1 boot 1 stopped, j1 0+2 attempt 1"]
    );
    assert_eq!(balancer.submit(j(2), 4), [""; 0]);
}

#[test]
fn a_clean_restart_of_a_worker_is_not_reported_as_a_crash() {
    let (mut balancer, mut one, _) = two_workers(2);
    balancer.submit(j(1), 2);
    balancer.accept(&mut one, 1, 0, j(1), r(0, 2));
    // The inventory of the restarted process overtakes the final inventory of the stopped one.
    one.boot = BootNonce(2);
    one.seen = 0;
    balancer.inventory(&one, &[]);
    let stopped = Inventory {
        boot: BootNonce(1),
        has_stopped: true,
        ..Inventory::DEFAULT
    };
    balancer.receives(one.peer, &stopped.frame(w(1), &[]));
    assert_eq!(
        balancer.wait(ms(1_100)),
        ["master: lost w1 boot 1 stopped restarted, j1 0+2 attempt 1"; 2]
    );
}

#[test]
fn a_worker_gets_and_holds_only_chunks_of_accounts_that_it_serves() {
    let mut balancer = a_load_balancer();
    balancer.submit(j(1), 2);
    // One worker has not registered, and the other serves another account.
    let mut one = Worker::number(1);
    let mut two = Worker::number(2);
    two.account = "ann".parse().ok();
    one.epoch = balancer.epoch;
    one.credit = 2;
    two.credit = 2;
    assert_eq!(
        balancer.inventory(&one, &[running(j(1), r(0, 1), 1)]),
        ["w1: kill j1 0+1 index 2"]
    );
    assert_eq!(balancer.join(&mut two), ["w2: request inventory epoch 1"]);
    assert_eq!(
        balancer.inventory(&two, &[running(j(1), r(1, 1), 1)]),
        ["w2: kill j1 1+1 index 3"]
    );
    assert!(balancer.held(&one, j(1)).is_empty() && balancer.held(&two, j(1)).is_empty());
}

#[test]
fn a_missing_inventory_is_requested_once_per_second() {
    let mut balancer = a_load_balancer();
    let mut one = Worker::number(1);
    balancer.register(&mut one);
    let ten_seconds =
        (0..100).flat_map(|_| [balancer.heartbeat(&one), balancer.wait(ms(100))].concat());
    assert_eq!(
        ten_seconds.collect::<Vec<_>>(),
        ["w1: request inventory epoch 1"; 10]
    );
}

#[test]
fn a_silent_worker_keeps_the_chunks_that_it_reported_in_an_earlier_epoch() {
    let mut balancer = a_load_balancer();
    let mut one = Worker::number(1);
    let mut two = Worker::number(2);
    one.credit = 0;
    two.credit = 0;
    balancer.join(&mut one);
    balancer.join(&mut two);
    balancer.submit(j(1), 3);
    // Another primary assigns chunks, and the workers report them to us too.
    balancer.grant_other(2);
    one.epoch = 2;
    two.epoch = 2;
    balancer.receives(one.peer, &one.accepted(j(1), r(0, 1), 1));
    balancer.receives(two.peer, &two.accepted(j(1), r(1, 1), 1));
    balancer.grant(3);
    one.epoch = 3;
    one.credit = 5;
    assert_eq!(
        balancer.inventory(&one, &[running(j(1), r(0, 1), 1)]),
        [""; 0]
    );
    // Worker 2 stays silent. After the grace period, only the unreported chunk can be assigned.
    let mut expected = vec!["w2: request inventory epoch 3"; 5];
    expected.extend(["master: lost w2 boot 1, j1 1+1 attempt 1", "master: query"]);
    assert_eq!(balancer.wait_with(ms(5_100), &[&one]), expected);
    assert_eq!(
        balancer.answer_query(),
        ["w1: assign #1 j1 2+1 attempt 1 with body"]
    );
    assert_eq!(balancer.held(&two, j(1)), [r(1, 1)]);
}

#[test]
fn a_partly_ended_assignment_is_resent_empty_and_an_inventory_is_requested() {
    let (mut balancer, mut one, _) = two_workers(4);
    balancer.submit(j(1), 4);
    assert_eq!(balancer.end(j(1), r(1, 1), ChunkState::Finished), [""; 0]);
    assert_eq!(balancer.wait(ms(201)), ["w1: assign #1 nothing"]);
    one.seen = 1;
    assert_eq!(balancer.heartbeat(&one), [""; 0]);
    assert_eq!(balancer.wait(ms(1_000)), ["w1: request inventory epoch 1"]);
    assert_eq!(balancer.held(&one, j(1)), [r(0, 1), r(2, 2)]);
    // The inventory shows that the worker never received the first copy.
    assert_eq!(
        balancer.inventory(&one, &[]),
        [
            "w1: assign #2 j1 0+1 attempt 1",
            "w1: assign #3 j1 2+2 attempt 1"
        ]
    );
}

#[test]
fn during_the_grace_period_a_silent_worker_blocks_old_jobs_but_not_new_ones() {
    let mut balancer = a_fresh_load_balancer();
    let frame = submit(j(1), 2, &JobSpec::default());
    let mut one = Worker::number(1);
    let two = Worker::number(2);
    assert_eq!(
        balancer.snapshot(&[job_snapshot(&frame), one.registered(), two.registered()]),
        [""; 0]
    );
    assert_eq!(balancer.grant(1), [""; 0]);
    one.epoch = 1;
    assert_eq!(balancer.inventory(&one, &[]), [""; 0]);
    assert_eq!(
        balancer.submit(j(2), 2),
        ["w1: assign #1 j2 0+2 attempt 1 with body"]
    );
    assert_eq!(balancer.accept(&mut one, 1, 2, j(2), r(0, 2)), [""; 0]);
    assert_eq!(balancer.wait_with(ms(4_900), &[&one]), [""; 0]);
    assert_eq!(balancer.wait_with(ms(200), &[&one]), ["master: query"]);
    // Nothing is assigned until the load balancer has read the log up to the leader's index.
    balancer.answers_watches = false;
    assert_eq!(balancer.end(j(1), r(0, 1), ChunkState::Finished), [""; 0]);
    assert_eq!(balancer.answer_query(), [""; 0]);
    balancer.answers_watches = true;
    assert_eq!(
        balancer.answer_watch(),
        ["w1: assign #2 j1 1+1 attempt 1 with body"]
    );
}

#[test]
fn a_worker_that_registers_in_our_epoch_blocks_no_job() {
    let mut balancer = a_fresh_load_balancer();
    let frame = submit(j(1), 1, &JobSpec::default());
    balancer.snapshot(&[job_snapshot(&frame)]);
    balancer.grant(1);
    let mut one = Worker::number(1);
    let two = Worker::number(2);
    balancer.register(&mut one);
    balancer.log(&[two.registered()]);
    one.epoch = 1;
    assert_eq!(
        balancer.inventory(&one, &[]),
        ["w1: assign #1 j1 0+1 attempt 1 with body"]
    );
}

#[test]
fn a_snapshot_in_our_epoch_unblocks_only_workers_that_registered_since_the_last_view() {
    let mut balancer = a_fresh_load_balancer();
    let frame = submit(j(1), 2, &JobSpec::default());
    let mut one = Worker::number(1);
    let mut two = Worker::number(2);
    let three = Worker::number(3);
    assert_eq!(
        balancer.snapshot(&[one.registered(), two.registered(), job_snapshot(&frame)]),
        [""; 0]
    );
    assert_eq!(balancer.grant(1), [""; 0]);
    one.epoch = 1;
    assert_eq!(balancer.inventory(&one, &[]), [""; 0]);

    let grant = LogEvent::EpochGranted {
        load_balancer: US,
        boot: OUR_BOOT,
        epoch: 1,
    };
    let snapshot = [
        one.registered(),
        two.registered(),
        three.registered(),
        grant,
        job_snapshot(&frame),
    ];
    assert_eq!(
        balancer.snapshot(&snapshot),
        ["w1: request inventory epoch 1"]
    );
    assert_eq!(balancer.inventory(&one, &[]), [""; 0]);

    // Worker 2 may hold chunks from an earlier epoch.
    assert_eq!(balancer.wait_with(ms(2_000), &[&one]), [""; 0]);
    // Worker 3 is silent too, but it registered too late to hold such chunks.
    two.epoch = 1;
    assert_eq!(
        balancer.inventory(&two, &[running(j(1), r(0, 1), 1)]),
        ["w1: assign #1 j1 1+1 attempt 1 with body"]
    );
}

#[test]
fn canceled_chunks_are_killed_until_the_worker_confirms_it() {
    let (mut balancer, mut one, _) = two_workers(3);
    balancer.submit(j(1), 4);
    assert_eq!(
        balancer.accept(&mut one, 1, 1, j(1), r(0, 3)),
        ["w1: assign #2 j1 3+1 attempt 1"]
    );
    assert_eq!(balancer.end(j(1), r(1, 1), ChunkState::Finished), [""; 0]);

    let canceled = LogEvent::ChunksEnded {
        job: j(1),
        state: ChunkState::Canceled,
        ranges: vec![r(0, 1), r(2, 2)],
    };
    assert_eq!(balancer.log(&[canceled]), ["w1: kill j1 0+4 index 6"]);
    assert_eq!(
        balancer.log(&[LogEvent::JobEnded {
            job: j(1),
            state: JobState::Canceled,
            at: WallTime(0)
        }]),
        [""; 0]
    );

    let request = balancer.kill_requests[0];
    // This confirmation does not count: the worker has not processed command 2 yet.
    assert_eq!(balancer.receives(one.peer, &one.killed(request)), [""; 0]);
    assert_eq!(balancer.wait(ms(210)), ["w1: assign #2 nothing"]);

    one.seen = 2;
    assert_eq!(balancer.heartbeat(&one), [""; 0]);
    assert_eq!(
        balancer.wait_with(ms(1_000), &[&one]),
        ["w1: kill j1 0+4 index 6"]
    );
    assert_eq!(balancer.kill_requests, [request; 2]);
    assert_eq!(balancer.receives(one.peer, &one.killed(request)), [""; 0]);
    assert_eq!(balancer.wait_with(ms(2_000), &[&one]), [""; 0]);
}

#[test]
fn a_kill_beyond_the_limit_is_sent_after_the_next_inventory() {
    /// As in `core/worker_view.rs`.
    const KILLS_MAX: u32 = 4096;
    let chunk_count = 2 * KILLS_MAX + 1;
    let (mut balancer, mut one, _) = two_workers(0);
    balancer.submit(j(1), chunk_count);
    balancer.inventory(&one, &[queued(j(1), r(0, chunk_count), 1)]);
    balancer.wait_with(ms(1_000), &[&one]);

    // Every other chunk is canceled, so each needs its own kill, and there is one too many.
    let ranges: Vec<_> = (0..=KILLS_MAX).map(|chunk| r(2 * chunk, 1)).collect();
    let mut kills: Vec<_> = ranges
        .iter()
        .map(|range| format!("w1: kill j1 {}+1 index 5", range.first))
        .collect();
    let last_kill = kills.pop().expect("a kill");
    let request = ["w1: request inventory epoch 1".to_owned()];
    let canceled = LogEvent::ChunksEnded {
        job: j(1),
        state: ChunkState::Canceled,
        ranges,
    };
    assert_eq!(balancer.log(&[canceled]), [&kills[..], &request].concat());

    let listed = [
        running(j(1), r(1, 1), 1),
        running(j(1), r(2 * KILLS_MAX, 1), 1),
    ];
    one.confirmed_index = balancer.index();
    // The limit is still reached, so another inventory is requested after the unanswered kills are
    // repeated.
    assert_eq!(balancer.inventory(&one, &listed), [""; 0]);
    assert_eq!(
        balancer.receives(one.peer, &one.killed(balancer.kill_requests[0])),
        [""; 0]
    );
    assert_eq!(balancer.wait(ms(1_000)), [&request, &kills[1..]].concat());
    assert_eq!(balancer.inventory(&one, &listed), [last_kill]);
    assert_eq!(
        balancer
            .wait_with(ms(2_500), &[&one])
            .iter()
            .find(|line| !line.starts_with("w1: kill")),
        None
    );
}

#[test]
fn ended_chunks_that_an_inventory_lists_are_killed() {
    let (mut balancer, mut one, _) = two_workers(2);
    balancer.submit(j(1), 2);
    balancer.end(j(1), r(0, 1), ChunkState::Canceled);
    one.seen = 1;
    one.confirmed_index = balancer.index();
    let listed = [queued(j(1), r(0, 2), 1), running(j(9), r(5, 1), 1)];
    assert_eq!(
        balancer.inventory(&one, &listed),
        ["w1: kill j9 5+1 index 5"],
        "the kill of chunk 0 was sent before"
    );
    assert_eq!(balancer.held(&one, j(1)), [r(1, 1)]);
}

#[test]
fn a_replaced_primary_sends_no_more_commands() {
    let (mut balancer, mut one, _) = two_workers(2);
    balancer.submit(j(1), 4);
    assert_eq!(balancer.grant_other(2), [""; 0]);
    one.credit = 9;
    assert_eq!(balancer.heartbeat(&one), [""; 0]);
    assert_eq!(balancer.end(j(1), r(0, 4), ChunkState::Canceled), [""; 0]);
    assert_eq!(balancer.wait_with(ms(6_000), &[&one]), [""; 0]);
}

#[test]
fn unexpected_and_malformed_messages_are_refused() {
    let mut balancer = a_load_balancer();
    balancer.shows_routine = true;
    let peer = PeerId(150);
    assert_eq!(
        balancer.receives(peer, &CancelJob::DEFAULT.frame(w(1), &[])),
        ["peer 150: error not_allowed"]
    );
    assert_eq!(
        balancer.receives(peer, &[2, 0, 0]),
        ["peer 150: error malformed"]
    );
    let without_items = Inventory {
        boot: BootNonce(1),
        num_items: u32::MAX,
        ..Inventory::DEFAULT
    };
    assert_eq!(
        balancer.receives(peer, &without_items.frame(w(1), &[])),
        ["peer 150: error malformed"]
    );
    // Errors are never answered.
    assert_eq!(
        balancer.receives(
            peer,
            &error_frame(w(1), ErrorCode::Malformed, None, 0, JobId::NIL, "no")
        ),
        [""; 0]
    );
}

#[test]
fn a_worker_that_was_considered_lost_is_asked_for_an_inventory() {
    let mut balancer = a_load_balancer();
    let mut one = Worker::number(1);
    balancer.join(&mut one);
    balancer.submit(j(1), 1);
    balancer.end(j(1), r(0, 1), ChunkState::Finished);
    balancer.wait_with(ms(2_000), &[&one]);
    let items = [running(j(1), r(0, 1), 1)];
    assert_eq!(
        balancer.receives(one.peer, &one.heartbeat_running(&items)),
        ["w1: request inventory epoch 1"]
    );
    assert_eq!(
        balancer.inventory(&one, &items),
        ["w1: kill j1 0+1 index 4"]
    );
}
