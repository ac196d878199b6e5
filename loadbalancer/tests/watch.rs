//! Watching the masters' log: answers, gaps and snapshots.

use crate::scenario::*;
use wire::event::{JobOwner, LogEvent};
use wire::job::{JobControl, JobSpec};
use wire::*;

#[test]
fn an_answered_watch_is_followed_by_the_next() {
    let mut scenario = a_load_balancer();
    scenario.all_sent();
    scenario.submit(j(1), 1);
    assert_eq!(scenario.all_sent(), [Output::Watch { after: 2, fresh: false }]);
    assert_eq!(scenario.core.index(), 2);
}

#[test]
fn an_incomplete_answer_is_requested_again() {
    let mut scenario = a_load_balancer();
    scenario.all_sent();
    let request = scenario.watch_request();
    scenario.answers_watches = false;
    scenario.submit(j(1), 1);
    let part = |part| {
        let (after, index) = (1, 2);
        WatchBatch { request, after, index, part, parts: 2, ..WatchBatch::DEFAULT }.frame(NODE_OF_MASTER, &[])
    };
    scenario.receives(MASTER, &part(0));
    scenario.pass(ms(1_501), &[]);
    assert!(scenario.all_sent().contains(&Output::Watch { after: 1, fresh: false }));
    assert_ne!(scenario.watch_request(), request);
    // The missing part belongs to the old request and is ignored.
    scenario.receives(MASTER, &part(1));
    assert_eq!((scenario.core.index(), scenario.all_sent()), (1, vec![]));
    scenario.answers_watches = true;
    scenario.answer_watch();
    assert_eq!((scenario.core.index(), scenario.all_sent()), (2, vec![Output::Watch { after: 2, fresh: false }]));
}

#[test]
fn outdated_malformed_and_foreign_batches_change_nothing() {
    let mut scenario = a_load_balancer();
    scenario.all_sent();
    let batch = WatchBatch { after: 5, index: 9, ..WatchBatch::DEFAULT };
    scenario.receives(MASTER, &batch.frame(NODE_OF_MASTER, &[]));
    assert_eq!(scenario.all_sent(), [], "not an answer to the current watch");
    let request = scenario.watch_request();
    let batch = WatchBatch { request, ..batch };
    scenario.receives(MASTER, &batch.frame(NODE_OF_MASTER, &[]));
    assert_eq!(scenario.all_sent(), [Output::Watch { after: 1, fresh: false }], "a gap");
    let request = scenario.watch_request();
    let batch = WatchBatch { request, after: 1, num_events: 3, ..batch };
    scenario.receives(MASTER, &batch.frame(NODE_OF_MASTER, b"\x01\x02nonsense"));
    assert_eq!((scenario.core.index(), scenario.all_sent()), (1, vec![]));
    let batch = WatchBatch { num_events: 0, ..batch };
    scenario.receives(PeerId(101), &batch.frame(NODE_OF_MASTER, &[]));
    assert_eq!(scenario.core.index(), 1, "not from a master");
}

#[test]
fn a_snapshot_is_applied_when_all_its_parts_have_arrived() {
    let mut scenario = a_fresh_load_balancer();
    let frame = submit(j(1), 5, &JobSpec::default());
    let grant = LogEvent::EpochGranted { load_balancer: US, boot: OUR_BOOT, epoch: 4 };
    let request = scenario.watch_request();
    for (part, event) in [job_snapshot(&frame), grant].iter().enumerate() {
        assert_eq!(scenario.core.epoch(), None);
        let mut body = Writer::new();
        event.encode(&mut body);
        let batch = WatchBatch {
            request,
            flags: BATCH_SNAPSHOT,
            num_events: 1,
            part: part as u16,
            parts: 2,
            ..WatchBatch::DEFAULT
        };
        scenario.receives(MASTER, &batch.frame(NODE_OF_MASTER, &body.bytes));
    }
    assert_eq!(scenario.core.epoch(), Some(4));
}

#[test]
fn after_a_snapshot_in_our_epoch_unfinished_chunks_stay_held_until_the_next_inventory() {
    let mut scenario = a_load_balancer();
    let mut one = Worker::number(1);
    scenario.join(&mut one);
    scenario.submit(j(1), 4);
    scenario.submit(j(2), 2);
    scenario.accept(&mut one, 1, 0, j(1), r(0, 4));
    scenario.sent();
    // Meanwhile chunk 0 has finished, chunk 1 was canceled, chunk 2 has failed once, and job 2 has ended.
    let frame = submit(j(1), 4, &JobSpec::default());
    let set = |range| ChunkSet::from_iter([range]).to_bytes();
    let job = LogEvent::JobSnapshot {
        number: 1,
        submitted_at: WallTime(0),
        owner: JobOwner::default(),
        frame: &frame,
        ended: vec![(ChunkState::Finished, set(r(0, 1))), (ChunkState::Canceled, set(r(1, 1)))],
        attempts: vec![(r(2, 1), 2)],
        blocked: ChunkSet::new().to_bytes(),
        control: JobControl::default(),
    };
    let grant = LogEvent::EpochGranted { load_balancer: US, boot: OUR_BOOT, epoch: 1 };
    scenario.snapshot(&[job, one.registered(), grant]);
    assert_eq!(scenario.held(&one, j(1)), [r(2, 2)]);
    scenario.pass(ms(101), &[]);
    let sent = scenario.sent();
    let is_kill = |sent: &&Output| matches!(sent, Output::Kill { job, range, .. } if *job == j(1) && *range == r(0, 2));
    assert_eq!(sent.iter().filter(is_kill).count(), 1, "{sent:?}");
    assert!(sent.contains(&Output::RequestInventory { to: w(1), epoch: 1 }), "{sent:?}");
    // The inventory shows that the worker has discarded chunk 2, so its second attempt can be assigned.
    one.credit = 1;
    scenario.receives(one.peer, &one.inventory(&[running(j(1), r(3, 1), 1)]));
    assert_eq!(scenario.sent(), [assign(w(1), 2, j(1), r(2, 1), 2)]);
}

#[test]
fn a_snapshot_may_split_a_large_job_into_several_events() {
    let mut scenario = a_fresh_load_balancer();
    let frame = submit(j(1), 6, &JobSpec::default());
    scenario.snapshot(&[
        job_snapshot(&frame),
        LogEvent::ChunksWaiting { job: j(1), attempt: 3, wait_ms: 0, ranges: vec![r(2, 1)] },
        LogEvent::ChunksWaiting { job: j(1), attempt: 2, wait_ms: 0, ranges: vec![r(4, 1)] },
        LogEvent::ChunksEnded { job: j(1), state: ChunkState::Finished, ranges: vec![r(0, 1)] },
        LogEvent::ChunksEnded { job: j(1), state: ChunkState::Failed, ranges: vec![r(4, 1)] },
    ]);
    scenario.grant(1);
    let mut one = Worker::number(1);
    one.credit = 0;
    scenario.join(&mut one);
    one.credit = 9;
    scenario.receives(one.peer, &one.heartbeat());
    let remaining = [
        assign_with_body(w(1), 1, j(1), r(1, 1), 1),
        assign(w(1), 2, j(1), r(2, 1), 3),
        assign(w(1), 3, j(1), r(3, 1), 1),
        assign(w(1), 4, j(1), r(5, 1), 1),
    ];
    assert_eq!(scenario.sent(), remaining);
}
