//! Assignments, inventories, retracts, kills and losses between a load balancer and its workers.
//!
//! `sim/tests` runs whole scenarios with the real cores of workers and masters. The tests here check individual
//! decisions of the load balancer.

use crate::scenario::*;
use wire::event::LogEvent;
use wire::job::JobSpec;
use wire::*;

/// A primary and two workers. The first worker has room for `credit` chunks. The second has no room until its next
/// heartbeat.
fn two_workers(credit: u32) -> (Scenario, Worker, Worker) {
    let mut scenario = a_load_balancer();
    let (mut one, mut two) = (Worker::number(1), Worker::number(2));
    (one.credit, two.credit) = (credit, 0);
    scenario.join(&mut one);
    scenario.join(&mut two);
    two.credit = credit;
    (scenario, one, two)
}

#[test]
fn a_processed_assignment_that_an_inventory_does_not_list_is_given_to_another_worker() {
    let (mut scenario, mut one, two) = two_workers(4);
    scenario.submit(j(1), 2);
    scenario.sent();
    scenario.receives(two.peer, &two.heartbeat());
    (one.seen, one.credit) = (1, 0);
    scenario.receives(one.peer, &one.inventory(&[queued(j(1), r(0, 1), 1)]));
    assert_eq!(scenario.sent(), [assign_with_body(w(2), 1, j(1), r(1, 1), 1)]);
}

#[test]
fn unanswered_commands_are_resent_in_order_with_growing_pauses() {
    let (mut scenario, mut one, _) = two_workers(4);
    scenario.submit(j(1), 1);
    scenario.submit(j(2), 1);
    let both = [assign_with_body(w(1), 1, j(1), r(0, 1), 1), assign_with_body(w(1), 2, j(2), r(0, 1), 1)];
    assert_eq!(scenario.sent(), both);
    scenario.pass(ms(199), &[]);
    assert_eq!(scenario.sent(), []);
    scenario.pass(ms(2), &[]);
    assert_eq!(scenario.sent(), both);
    scenario.pass(ms(398), &[]);
    assert_eq!(scenario.sent(), []);
    scenario.pass(ms(2), &[]);
    assert_eq!(scenario.sent(), both);
    scenario.pass(ms(700), &[]);
    assert_eq!(scenario.sent(), []);
    scenario.accept(&mut one, 1, 0, j(1), r(0, 1));
    scenario.pass(ms(800), &[]);
    assert_eq!(scenario.sent(), [both[1].clone(), both[1].clone()]);
    scenario.accept(&mut one, 2, 0, j(2), r(0, 1));
    scenario.pass(ms(2_000), &[&one]);
    assert_eq!(scenario.sent(), []);
}

#[test]
fn a_worker_without_the_jobs_body_gets_it_with_the_same_sequence_number() {
    let (mut scenario, mut one, _) = two_workers(1);
    scenario.submit(j(1), 3);
    scenario.accept(&mut one, 1, 1, j(1), r(0, 1));
    assert_eq!(scenario.sent()[1], assign(w(1), 2, j(1), r(1, 1), 1));
    scenario.receives(one.peer, &one.unknown_job(2, j(1)));
    assert_eq!(scenario.sent(), [assign_with_body(w(1), 2, j(1), r(1, 1), 1)]);
    // A repeated error does not cause another resend before the timeout.
    scenario.receives(one.peer, &one.unknown_job(2, j(1)));
    assert_eq!(scenario.sent(), []);
    scenario.accept(&mut one, 2, 1, j(1), r(1, 1));
    assert_eq!(scenario.sent(), [assign(w(1), 3, j(1), r(2, 1), 1)]);
}

#[test]
fn a_loss_that_a_busy_leader_refused_is_proposed_again() {
    let (mut scenario, mut one, _) = two_workers(2);
    scenario.submit(j(1), 2);
    scenario.accept(&mut one, 1, 0, j(1), r(0, 2));
    scenario.sent();
    let lost = Output::Lost { worker: w(1), boot: BootNonce(1), flags: 0, items: vec![(j(1), r(0, 2), 1)] };
    scenario.pass(ms(5_100), &[]);
    assert_eq!(scenario.sent(), std::slice::from_ref(&lost));
    for _ in 0..3 {
        let busy = error_frame(US, ErrorCode::Busy, Some(Kind::Lost), 0, JobId::NIL, "busy");
        scenario.receives(MASTER, &busy);
        assert_eq!(scenario.sent(), []);
        scenario.pass(ms(1_100), &[]);
        assert_eq!(scenario.sent(), std::slice::from_ref(&lost));
    }
}

#[test]
fn the_chunks_of_a_stopped_worker_are_lost_at_once_and_it_gets_no_others() {
    let (mut scenario, mut one, _) = two_workers(2);
    scenario.submit(j(1), 2);
    scenario.accept(&mut one, 1, 0, j(1), r(0, 2));
    scenario.sent();
    let stopped = Inventory { boot: BootNonce(1), flags: INVENTORY_STOPPED, ..Inventory::DEFAULT };
    scenario.receives(one.peer, &stopped.frame(w(1), &[]));
    let (worker, boot, flags, items) = (w(1), BootNonce(1), LOST_STOPPED, vec![(j(1), r(0, 2), 1)]);
    assert_eq!(scenario.sent(), [Output::Lost { worker, boot, flags, items }]);
    scenario.submit(j(2), 4);
    assert!(!scenario.sent().iter().any(|sent| matches!(sent, Output::Assign { to, .. } if *to == w(1))));
}

#[test]
fn a_clean_restart_of_a_worker_is_not_reported_as_a_crash() {
    let (mut scenario, mut one, _) = two_workers(2);
    scenario.submit(j(1), 2);
    scenario.accept(&mut one, 1, 0, j(1), r(0, 2));
    scenario.sent();
    // The inventory of the restarted process overtakes the final inventory of the stopped one.
    let new = Inventory { boot: BootNonce(2), epoch: scenario.epoch, ..Inventory::DEFAULT };
    scenario.receives(one.peer, &new.frame(w(1), &[]));
    let stopped = Inventory { boot: BootNonce(1), flags: INVENTORY_STOPPED, ..Inventory::DEFAULT };
    scenario.receives(one.peer, &stopped.frame(w(1), &[]));
    scenario.sent();
    scenario.pass(ms(1_100), &[]);
    let is_crash = |sent: &Output| matches!(sent, Output::Lost { flags, .. } if flags & LOST_STOPPED == 0);
    let sent = scenario.sent();
    assert!(!sent.is_empty() && !sent.iter().any(is_crash), "{sent:?}");
}

#[test]
fn a_worker_gets_and_holds_only_chunks_of_accounts_that_it_serves() {
    let mut scenario = a_load_balancer();
    scenario.submit(j(1), 2);
    // One worker has not registered, and the other serves another account.
    let (mut one, mut two) = (Worker::number(1), Worker { account: 7, ..Worker::number(2) });
    (one.epoch, one.credit) = (scenario.epoch, 2);
    two.credit = 2;
    scenario.receives(one.peer, &one.inventory(&[running(j(1), r(0, 1), 1)]));
    scenario.join(&mut two);
    scenario.receives(two.peer, &two.inventory(&[running(j(1), r(1, 1), 1)]));
    assert!(!scenario.sent().iter().any(|sent| matches!(sent, Output::Assign { .. })));
    assert!(scenario.held(&one, j(1)).is_empty() && scenario.held(&two, j(1)).is_empty());
}

#[test]
fn a_missing_inventory_is_requested_once_per_second() {
    let mut scenario = a_load_balancer();
    let mut one = Worker::number(1);
    scenario.register(&mut one);
    scenario.sent();
    for _ in 0..100 {
        scenario.receives(one.peer, &one.heartbeat());
        scenario.pass(ms(100), &[]);
    }
    let is_request = |sent: &&Output| matches!(sent, Output::RequestInventory { .. });
    let requests = scenario.sent().iter().filter(is_request).count();
    assert!((9..=10).contains(&requests), "{requests} requests in ten seconds");
}

#[test]
fn a_silent_worker_keeps_the_chunks_that_it_reported_in_an_earlier_epoch() {
    let mut scenario = a_load_balancer();
    let (mut one, mut two) = (Worker::number(1), Worker::number(2));
    (one.credit, two.credit) = (0, 0);
    scenario.join(&mut one);
    scenario.join(&mut two);
    scenario.submit(j(1), 3);
    // Another primary assigns chunks, and the workers report them to us too.
    scenario.grant_other(2);
    (one.epoch, two.epoch) = (2, 2);
    scenario.receives(one.peer, &one.accepted(j(1), r(0, 1), 1));
    scenario.receives(two.peer, &two.accepted(j(1), r(1, 1), 1));
    scenario.grant(3);
    scenario.sent();
    (one.epoch, one.credit) = (3, 5);
    scenario.receives(one.peer, &one.inventory(&[running(j(1), r(0, 1), 1)]));
    assert_eq!(scenario.sent(), []);
    // Worker 2 stays silent. After the grace period, only the unreported chunk can be assigned.
    scenario.pass(ms(5_100), &[&one]);
    let query = |sent| if let Output::QueryStatus { request } = sent { Some(request) } else { None };
    let request = scenario.sent().into_iter().find_map(query).expect("a query for the leader's log index");
    let answer = Answer { request, index: scenario.index(), ..Answer::DEFAULT };
    scenario.receives(MASTER, &answer.frame(NODE_OF_MASTER, &[]));
    assert_eq!(scenario.sent(), [assign_with_body(w(1), 1, j(1), r(2, 1), 1)]);
    assert_eq!(scenario.held(&two, j(1)), [r(1, 1)]);
}

#[test]
fn a_partly_ended_assignment_is_resent_empty_and_an_inventory_is_requested() {
    let (mut scenario, mut one, _) = two_workers(4);
    scenario.submit(j(1), 4);
    scenario.sent();
    scenario.end(j(1), r(1, 1), ChunkState::Finished);
    scenario.pass(ms(201), &[]);
    assert_eq!(scenario.sent()[0], Output::EmptyAssign { to: w(1), sequence: 1, time_limit_ms: 0 });
    one.seen = 1;
    scenario.receives(one.peer, &one.heartbeat());
    scenario.pass(ms(1_000), &[]);
    let sent = scenario.sent();
    assert!(sent.contains(&Output::RequestInventory { to: w(1), epoch: 1 }), "{sent:?}");
    assert_eq!(scenario.held(&one, j(1)), [r(0, 1), r(2, 2)]);
    // The inventory shows that the worker never received the first copy.
    scenario.receives(one.peer, &one.inventory(&[]));
    assert_eq!(scenario.sent(), [assign(w(1), 2, j(1), r(0, 1), 1), assign(w(1), 3, j(1), r(2, 2), 1)]);
}

#[test]
fn during_the_grace_period_a_silent_worker_blocks_old_jobs_but_not_new_ones() {
    let mut scenario = a_fresh_load_balancer();
    let frame = submit(j(1), 2, &JobSpec::default());
    let (mut one, two) = (Worker::number(1), Worker::number(2));
    scenario.snapshot(&[job_snapshot(&frame), one.registered(), two.registered()]);
    scenario.grant(1);
    one.epoch = 1;
    scenario.receives(one.peer, &one.inventory(&[]));
    assert_eq!(scenario.sent(), []);
    scenario.submit(j(2), 2);
    assert_eq!(scenario.sent(), [assign_with_body(w(1), 1, j(2), r(0, 2), 1)]);
    scenario.accept(&mut one, 1, 2, j(2), r(0, 2));
    scenario.pass(ms(4_900), &[&one]);
    assert_eq!(scenario.sent(), []);
    scenario.pass(ms(200), &[&one]);
    let sent = scenario.sent();
    let [Output::QueryStatus { request }] = sent[..] else { panic!("{sent:?}") };
    // Nothing is assigned until the load balancer has read the log up to the leader's index.
    scenario.answers_watches = false;
    scenario.end(j(1), r(0, 1), ChunkState::Finished);
    let answer = Answer { request, index: scenario.index(), ..Answer::DEFAULT };
    scenario.receives(MASTER, &answer.frame(NODE_OF_MASTER, &[]));
    assert_eq!(scenario.sent(), []);
    scenario.answers_watches = true;
    scenario.answer_watch();
    assert_eq!(scenario.sent(), [assign_with_body(w(1), 2, j(1), r(1, 1), 1)]);
}

#[test]
fn a_worker_that_registers_in_our_epoch_blocks_no_job() {
    let mut scenario = a_fresh_load_balancer();
    let frame = submit(j(1), 1, &JobSpec::default());
    scenario.snapshot(&[job_snapshot(&frame)]);
    scenario.grant(1);
    let (mut one, two) = (Worker::number(1), Worker::number(2));
    scenario.register(&mut one);
    scenario.log(&[two.registered()]);
    scenario.sent();
    one.epoch = 1;
    scenario.receives(one.peer, &one.inventory(&[]));
    assert_eq!(scenario.sent(), [assign_with_body(w(1), 1, j(1), r(0, 1), 1)]);
}

#[test]
fn a_snapshot_in_our_epoch_unblocks_only_workers_that_registered_since_the_last_view() {
    let mut scenario = a_fresh_load_balancer();
    let frame = submit(j(1), 2, &JobSpec::default());
    let (mut one, mut two, three) = (Worker::number(1), Worker::number(2), Worker::number(3));
    scenario.snapshot(&[one.registered(), two.registered(), job_snapshot(&frame)]);
    scenario.grant(1);
    one.epoch = 1;
    scenario.receives(one.peer, &one.inventory(&[]));
    let grant = LogEvent::EpochGranted { load_balancer: US, boot: OUR_BOOT, epoch: 1 };
    scenario.snapshot(&[one.registered(), two.registered(), three.registered(), grant, job_snapshot(&frame)]);
    scenario.receives(one.peer, &one.inventory(&[]));
    // Worker 2 may hold chunks from an earlier epoch.
    scenario.pass(ms(2_000), &[&one]);
    assert!(!scenario.sent().iter().any(|sent| matches!(sent, Output::Assign { .. })));
    // Worker 3 is silent too, but it registered too late to hold such chunks.
    two.epoch = 1;
    scenario.receives(two.peer, &two.inventory(&[running(j(1), r(0, 1), 1)]));
    assert_eq!(scenario.sent(), [assign_with_body(w(1), 1, j(1), r(1, 1), 1)]);
}

#[test]
fn canceled_chunks_are_killed_until_the_worker_confirms_it() {
    let (mut scenario, mut one, _) = two_workers(3);
    scenario.submit(j(1), 4);
    scenario.accept(&mut one, 1, 1, j(1), r(0, 3));
    scenario.end(j(1), r(1, 1), ChunkState::Finished);
    assert_eq!(scenario.sent().last(), Some(&assign(w(1), 2, j(1), r(3, 1), 1)));
    scenario.log(&[LogEvent::ChunksEnded { job: j(1), state: ChunkState::Canceled, ranges: vec![r(0, 1), r(2, 2)] }]);
    scenario.log(&[LogEvent::JobEnded { job: j(1), state: JobState::Canceled, at: WallTime(0) }]);
    let index = scenario.index() - 1;
    let sent = scenario.sent();
    let [Output::Kill { request, .. }] = sent[..] else { panic!("{sent:?}") };
    let kill = Output::Kill { to: w(1), request, job: j(1), range: r(0, 4), index };
    assert_eq!(sent, std::slice::from_ref(&kill));
    // This confirmation does not count: the worker has not processed command 2 yet.
    scenario.receives(one.peer, &one.killed(request));
    scenario.pass(ms(210), &[]);
    assert_eq!(scenario.sent(), [Output::EmptyAssign { to: w(1), sequence: 2, time_limit_ms: 0 }]);
    one.seen = 2;
    scenario.receives(one.peer, &one.heartbeat());
    scenario.pass(ms(1_000), &[&one]);
    assert_eq!(scenario.sent(), [kill]);
    scenario.receives(one.peer, &one.killed(request));
    scenario.pass(ms(2_000), &[&one]);
    assert_eq!(scenario.sent(), []);
}

#[test]
fn a_kill_beyond_the_limit_is_sent_after_the_next_inventory() {
    /// As in `core/worker_view.rs`.
    const KILLS_MAX: u32 = 4096;
    let chunk_count = 2 * KILLS_MAX + 1;
    let (mut scenario, mut one, _) = two_workers(chunk_count);
    scenario.submit(j(1), chunk_count);
    scenario.accept(&mut one, 1, 0, j(1), r(0, chunk_count));
    scenario.pass(ms(1_000), &[&one]);
    scenario.sent();
    // Every other chunk is canceled, so each needs its own kill, and there is one too many.
    let canceled: Vec<_> = (0..=KILLS_MAX).map(|chunk| r(2 * chunk, 1)).collect();
    scenario.log(&[LogEvent::ChunksEnded { job: j(1), state: ChunkState::Canceled, ranges: canceled.clone() }]);
    let last = canceled[KILLS_MAX as usize];
    let kill = |sent| if let Output::Kill { request, range, .. } = sent { Some((request, range)) } else { None };
    let kills: Vec<(u64, ChunkRange)> = scenario.sent().into_iter().filter_map(kill).collect();
    assert_eq!(kills.len(), KILLS_MAX as usize);
    assert!(!kills.iter().any(|(_, range)| *range == last));
    scenario.pass(ms(110), &[]);
    assert_eq!(scenario.sent(), [Output::RequestInventory { to: w(1), epoch: 1 }]);
    let listed = [running(j(1), r(1, 1), 1), running(j(1), last, 1)];
    one.confirmed_index = scenario.index();
    // The limit is still reached, so another inventory is requested.
    scenario.receives(one.peer, &one.inventory(&listed));
    scenario.receives(one.peer, &one.killed(kills[0].0));
    scenario.pass(ms(1_000), &[]);
    assert!(scenario.sent().contains(&Output::RequestInventory { to: w(1), epoch: 1 }));
    scenario.receives(one.peer, &one.inventory(&listed));
    let sent = scenario.sent();
    assert!(matches!(sent[..], [Output::Kill { job, range, .. }] if (job, range) == (j(1), last)), "{sent:?}");
    scenario.pass(ms(2_500), &[&one]);
    assert!(!scenario.sent().contains(&Output::RequestInventory { to: w(1), epoch: 1 }));
}

#[test]
fn ended_chunks_that_an_inventory_lists_are_killed() {
    let (mut scenario, mut one, _) = two_workers(2);
    scenario.submit(j(1), 2);
    scenario.end(j(1), r(0, 1), ChunkState::Canceled);
    scenario.sent();
    one.seen = 1;
    one.confirmed_index = scenario.index();
    scenario.receives(one.peer, &one.inventory(&[queued(j(1), r(0, 2), 1), running(j(9), r(5, 1), 1)]));
    let kill = |sent| if let Output::Kill { job, range, .. } = sent { Some((job, range)) } else { None };
    let kills: Vec<_> = scenario.sent().into_iter().filter_map(kill).collect();
    assert_eq!(kills, [(j(9), r(5, 1))], "the kill of chunk 0 was sent before");
    assert_eq!(scenario.held(&one, j(1)), [r(1, 1)]);
}

#[test]
fn a_replaced_primary_sends_no_more_commands() {
    let (mut scenario, mut one, _) = two_workers(2);
    scenario.submit(j(1), 4);
    scenario.sent();
    scenario.grant_other(2);
    one.credit = 9;
    scenario.receives(one.peer, &one.heartbeat());
    scenario.end(j(1), r(0, 4), ChunkState::Canceled);
    scenario.pass(ms(6_000), &[&one]);
    assert_eq!(scenario.sent(), []);
}

#[test]
fn unexpected_and_malformed_messages_are_refused() {
    let mut scenario = a_load_balancer();
    scenario.all_sent();
    let peer = PeerId(150);
    scenario.receives(peer, &CancelJob::DEFAULT.frame(w(1), &[]));
    scenario.receives(peer, &[2, 0, 0]);
    let without_items = Inventory { boot: BootNonce(1), num_items: u32::MAX, ..Inventory::DEFAULT };
    scenario.receives(peer, &without_items.frame(w(1), &[]));
    // Errors are never answered.
    scenario.receives(peer, &error_frame(w(1), ErrorCode::Malformed, None, 0, JobId::NIL, "no"));
    let refused = |code| Output::Refused { to: peer, code: code as u16 };
    let codes = [ErrorCode::NotAllowed, ErrorCode::Malformed, ErrorCode::Malformed];
    assert_eq!(scenario.all_sent(), codes.map(refused));
}

#[test]
fn a_worker_that_was_considered_lost_is_asked_for_an_inventory() {
    let mut scenario = a_load_balancer();
    let mut one = Worker::number(1);
    scenario.join(&mut one);
    scenario.submit(j(1), 1);
    scenario.end(j(1), r(0, 1), ChunkState::Finished);
    scenario.pass(ms(2_000), &[&one]);
    scenario.all_sent();
    let items = [running(j(1), r(0, 1), 1)];
    scenario.receives(one.peer, &one.heartbeat_running(&items));
    assert!(scenario.sent().iter().any(|sent| matches!(sent, Output::RequestInventory { .. })));
    scenario.receives(one.peer, &one.inventory(&items));
    let sent = scenario.sent();
    assert!(sent.iter().any(|sent| matches!(sent, Output::Kill { job, .. } if *job == j(1))), "{sent:?}");
}
