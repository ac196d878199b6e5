//! Watching the masters' log: answers, gaps and snapshots.

use crate::scenario::*;
use wire::event::LogEvent;
use wire::job::{JobControl, JobSpec};
use wire::owner::JobOwner;
use wire::*;

#[test]
fn an_answered_watch_is_followed_by_the_next() {
    let mut balancer = a_load_balancer();
    balancer.shows_routine = true;
    assert_eq!(balancer.submit(j(1), 1), ["master: watch after 2"]);
    assert_eq!(balancer.core.index(), 2);
}

#[test]
fn an_incomplete_answer_is_requested_again() {
    let mut balancer = a_load_balancer();
    balancer.shows_routine = true;
    let request = balancer.watch_request();
    balancer.answers_watches = false;
    balancer.submit(j(1), 1);
    let part = |part| {
        let after = 1;
        let index = 2;
        WatchBatch {
            request,
            after,
            index,
            part,
            parts: 2,
            ..WatchBatch::DEFAULT
        }
        .frame(NODE_OF_MASTER, &[])
    };
    assert_eq!(balancer.receives(MASTER, &part(0)), [""; 0]);
    let mut lines = balancer.wait(ms(1_501));
    lines.retain(|line| !line.contains("heartbeat"));
    assert_eq!(lines, ["master: watch after 1"]);
    assert_ne!(balancer.watch_request(), request);
    // The missing part belongs to the old request and is ignored.
    assert_eq!(balancer.receives(MASTER, &part(1)), [""; 0]);
    assert_eq!(balancer.core.index(), 1);
    balancer.answers_watches = true;
    assert_eq!(balancer.answer_watch(), ["master: watch after 2"]);
    assert_eq!(balancer.core.index(), 2);
}

#[test]
fn outdated_malformed_and_foreign_batches_change_nothing() {
    let mut balancer = a_load_balancer();
    balancer.shows_routine = true;

    let batch = WatchBatch {
        after: 5,
        index: 9,
        ..WatchBatch::DEFAULT
    };
    assert_eq!(
        balancer.receives(MASTER, &batch.frame(NODE_OF_MASTER, &[])),
        [""; 0],
        "not an answer to the current watch"
    );

    let request = balancer.watch_request();
    let batch = WatchBatch { request, ..batch };
    assert_eq!(
        balancer.receives(MASTER, &batch.frame(NODE_OF_MASTER, &[])),
        ["master: watch after 1"],
        "a gap"
    );

    let request = balancer.watch_request();
    let batch = WatchBatch {
        request,
        after: 1,
        num_events: 3,
        ..batch
    };
    assert_eq!(
        balancer.receives(MASTER, &batch.frame(NODE_OF_MASTER, b"\x01\x02nonsense")),
        [""; 0]
    );
    assert_eq!(balancer.core.index(), 1);

    let batch = WatchBatch {
        num_events: 0,
        ..batch
    };
    assert_eq!(
        balancer.receives(PeerId(101), &batch.frame(NODE_OF_MASTER, &[])),
        [""; 0]
    );
    assert_eq!(balancer.core.index(), 1, "not from a master");
}

#[test]
fn a_snapshot_is_applied_when_all_its_parts_have_arrived() {
    let mut balancer = a_fresh_load_balancer();
    let frame = submit(j(1), 5, &JobSpec::default());
    let grant = LogEvent::EpochGranted {
        load_balancer: US,
        boot: OUR_BOOT,
        epoch: 4,
    };
    let request = balancer.watch_request();
    for (part, event) in [job_snapshot(&frame), grant].iter().enumerate() {
        assert_eq!(balancer.core.epoch(), None);
        let mut body = Writer::new();
        event.encode(&mut body);
        let batch = WatchBatch {
            request,
            is_snapshot: true,
            num_events: 1,
            part: part as u16,
            parts: 2,
            ..WatchBatch::DEFAULT
        };
        balancer.receives(MASTER, &batch.frame(NODE_OF_MASTER, &body.bytes));
    }
    assert_eq!(balancer.core.epoch(), Some(4));
}

#[test]
fn after_a_snapshot_in_our_epoch_unfinished_chunks_stay_held_until_the_next_inventory() {
    let mut balancer = a_load_balancer();
    let mut one = Worker::number(1);
    balancer.join(&mut one);
    balancer.submit(j(1), 4);
    balancer.submit(j(2), 2);
    balancer.accept(&mut one, 1, 0, j(1), r(0, 4));

    // Meanwhile chunk 0 has finished, chunk 1 was canceled, chunk 2 has failed once, and job 2 has
    // ended.
    let frame = submit(j(1), 4, &JobSpec::default());
    let set = |range| ChunkSet::from_iter([range]);
    let job = LogEvent::JobSnapshot {
        number: 1,
        owner: JobOwner::default(),
        frame: (&frame[..]).into(),
        ended: vec![
            (ChunkState::Finished, set(r(0, 1))),
            (ChunkState::Canceled, set(r(1, 1))),
        ],
        attempts: vec![(r(2, 1), 2)],
        blocked: ChunkSet::new(),
        control: JobControl::default(),
    };
    let grant = LogEvent::EpochGranted {
        load_balancer: US,
        boot: OUR_BOOT,
        epoch: 1,
    };
    assert_eq!(
        balancer.snapshot(&[job, one.registered(), grant]),
        ["w1: kill j1 0+2 index 4", "w1: request inventory epoch 1"]
    );
    assert_eq!(balancer.held(&one, j(1)), [r(2, 2)]);

    // The inventory shows that the worker has discarded chunk 2, so its second attempt can be
    // assigned.
    one.credit = 1;
    assert_eq!(
        balancer.inventory(&one, &[running(j(1), r(3, 1), 1)]),
        ["w1: assign #2 j1 2+1 attempt 2"]
    );
}

#[test]
fn a_snapshot_may_split_a_large_job_into_several_events() {
    let mut balancer = a_fresh_load_balancer();
    let frame = submit(j(1), 6, &JobSpec::default());
    balancer.snapshot(&[
        job_snapshot(&frame),
        LogEvent::ChunksWaiting {
            job: j(1),
            attempt: 3,
            wait_ms: 0,
            ranges: vec![r(2, 1)],
        },
        LogEvent::ChunksWaiting {
            job: j(1),
            attempt: 2,
            wait_ms: 0,
            ranges: vec![r(4, 1)],
        },
        LogEvent::ChunksEnded {
            job: j(1),
            state: ChunkState::Finished,
            ranges: vec![r(0, 1)],
        },
        LogEvent::ChunksEnded {
            job: j(1),
            state: ChunkState::Failed,
            ranges: vec![r(4, 1)],
        },
    ]);
    balancer.grant(1);

    let mut one = Worker::number(1);
    one.credit = 0;
    balancer.join(&mut one);
    one.credit = 9;
    let remaining = [
        "w1: assign #1 j1 1+1 attempt 1 with body",
        "w1: assign #2 j1 2+1 attempt 3",
        "w1: assign #3 j1 3+1 attempt 1",
        "w1: assign #4 j1 5+1 attempt 1",
    ];
    assert_eq!(balancer.heartbeat(&one), remaining);
}
