//! Events for watchers.

use crate::scenario::frames::*;
use crate::scenario::*;
use master::core::Event;
use wire::job::{Invocation, JobSpec, RetryPolicy};
use wire::{Duration, FixedPart, JobId, Message, Role};

#[test]
fn a_watch_is_answered_at_once_if_there_are_events() {
    let mut master = a_master().build();
    master.receives(CLIENT_PEER, submit(1, J1, &a_spec(2)));
    let answers = master.receives(BALANCER_PEER, watch(1, 2, None, false));
    assert_eq!(answers, ["2: batch #1 (2, 3] accepted 1"]);
}

#[test]
fn a_watch_without_events_waits() {
    let mut master = a_master().build();
    let index = master.core.state().index;
    assert_eq!(
        master.receives(BALANCER_PEER, watch(1, index, None, false)),
        [""; 0]
    );
    let replies = master.receives(CLIENT_PEER, submit(1, J1, &a_spec(2)));
    assert_eq!(
        replies,
        [
            "1: job_accepted #1 number 1",
            "2: batch #1 (2, 3] accepted 1"
        ]
    );
    // The watch is answered once. The next events need a new watch.
    assert_eq!(
        master.receives(CLIENT_PEER, cancel(2, J1, 0, 1)),
        ["1: committed #2 changed 1"]
    );
    assert_eq!(
        master.receives(BALANCER_PEER, watch(2, 3, None, false)),
        ["2: batch #2 (3, 4] canceled 0"]
    );
}

#[test]
fn a_watch_is_answered_after_its_time_limit() {
    let mut master = a_master().build();
    master.receives(BALANCER_PEER, watch(1, 2, None, false));
    assert_eq!(master.wait(Duration::from_millis(999)), [""; 0]);
    assert_eq!(
        master.wait(Duration::from_millis(1)),
        ["2: batch #1 (2, 2] "]
    );
    assert_eq!(master.wait(Duration::from_secs(5)), [""; 0]);
}

#[test]
fn a_new_watch_replaces_the_previous_one() {
    let mut master = a_master().build();
    master.receives(BALANCER_PEER, watch(1, 2, None, false));
    master.receives(BALANCER_PEER, watch(2, 2, None, false));
    assert_eq!(master.wait(Duration::from_secs(5)), ["2: batch #2 (2, 2] "]);
}

#[test]
fn a_new_watcher_gets_a_snapshot_and_then_events() {
    let mut master = a_master().build();
    master.makes_primary(1);
    master.receives(
        CLIENT_PEER,
        submit(
            1,
            J1,
            &JobSpec {
                retry: RetryPolicy {
                    count: 1,
                    ..a_spec(4).retry
                },
                ..a_spec(4)
            },
        ),
    );
    master.receives(CLIENT_PEER, submit(2, J2, &a_spec(1)));
    master.receives(
        W1_PEER,
        succeeded(W1, J1, &[a_run(0, &[a_result()])]).frame(),
    );
    master.receives(
        W1_PEER,
        failed(W1, J1, 1, &[a_run(1, &[exit(1)])]).number(2).frame(),
    );
    master.receives(
        W1_PEER,
        succeeded(W1, J2, &[a_run(0, &[a_result()])])
            .number(3)
            .frame(),
    );
    let index = master.core.state().index;
    let answers = master.receives(BALANCER_PEER, watch(9, 0, None, true));
    let nodes = "node m1; node loadbalancer-b1";
    // The snapshot does not contain the ended job.
    let expected = format!(
        "2: snapshot #9 ({index}, {index}] {nodes}; quotas; epoch 1; job 1 with 1 sets, 1 attempts"
    );
    assert_eq!(answers, [expected]);
    assert_eq!(
        master.receives(BALANCER_PEER, watch(10, index, None, false)),
        [""; 0]
    );
}

#[test]
fn a_watcher_of_a_job_gets_only_its_events() {
    let mut master = a_master().build();
    master.receives(CLIENT_PEER, submit(1, J1, &a_spec(1)));
    master.receives(CLIENT_PEER, submit(2, J2, &a_spec(1)));
    // Watchers of a single job do not need its definition, and may not see its environment.
    assert_eq!(
        master.receives(W2_PEER, watch(1, 2, Some(J1), false)),
        [""; 0]
    );
    assert_eq!(
        master.receives(W2_PEER, watch(2, 4, Some(J1), false)),
        [""; 0]
    );
    assert_eq!(
        master.receives(CLIENT_PEER, cancel(3, J2, 0, 1)),
        ["1: committed #3 changed 1"]
    );
    let replies = master.receives(
        W1_PEER,
        succeeded(W1, J1, &[a_run(0, &[a_result()])]).frame(),
    );
    assert_eq!(
        replies,
        [
            "3: confirmed 1",
            "4: batch #2 (4, 6] finished 0; job finished"
        ]
    );

    let ended = master.receives(W2_PEER, watch(3, 0, Some(J1), true));
    assert_eq!(
        ended,
        ["4: snapshot #3 (6, 6] job 1 with 1 sets, 0 attempts; job finished"]
    );
    let unknown = JobId([9; 16]);
    let refused = master.receives(W2_PEER, watch(4, 0, Some(unknown), false));
    assert_eq!(
        refused,
        [format!("4: error unknown_job #4: no job {unknown}")]
    );
}

#[test]
fn a_watcher_gets_a_snapshot_if_events_were_discarded() {
    let mut master = a_master()
        .limits(|limits| limits.event_bytes_max = 500)
        .build();
    for n in 1..=20u8 {
        master.receives(CLIENT_PEER, submit(n.into(), JobId([n; 16]), &a_spec(1)));
    }
    let answers = master.receives(BALANCER_PEER, watch(1, 5, None, false));
    assert!(
        answers[0].starts_with("2: snapshot #1 (22, 22] node m1; quotas; job 1 with"),
        "{answers:?}"
    );
    assert!(
        master.receives(BALANCER_PEER, watch(2, 21, None, false))[0]
            .starts_with("2: batch #2 (21, 22] accepted 20")
    );
    // A watcher with a later index has read from a log that no longer exists.
    assert!(
        master.receives(BALANCER_PEER, watch(3, 99, None, false))[0].starts_with("2: snapshot #3")
    );
}

#[test]
fn events_in_the_log_are_available_after_a_restart() {
    let mut master = a_master().build();
    master.receives(CLIENT_PEER, submit(1, J1, &a_spec(1)));
    let mut master = master.crash_and_restart();
    let answers = master.receives(BALANCER_PEER, watch(1, 2, None, false));
    assert!(
        answers[0].starts_with("2: batch #1 (2, 5] accepted 1; node m1"),
        "{answers:?}"
    );
}

#[test]
fn many_events_are_sent_in_several_batches() {
    let mut master = a_master().build();
    let spec = JobSpec {
        command: Invocation {
            environment: [(b"E".to_vec(), vec![b'x'; 100_000])].into(),
            ..a_spec(1).command
        },
        ..a_spec(1)
    };
    for n in 1..=10u8 {
        master.receives(CLIENT_PEER, submit(n.into(), JobId([n; 16]), &spec));
    }
    let (mut after, mut batches, mut accepted) = (2, 0, Vec::new());
    while after < master.core.state().index {
        let sent = master.receives_frames(&[(BALANCER_PEER, watch(1, after, None, false))]);
        let Ok(Message::WatchBatch(fixed, body)) = Message::decode(&sent[0].1) else {
            panic!("no batch")
        };
        assert!(sent.len() == 1 && fixed.after == after && sent[0].1.len() < 300_000);
        accepted.extend(events(&fixed, body).iter().map(event_word));
        after = fixed.index;
        batches += 1;
    }
    assert_eq!(batches, 5);
    assert_eq!(
        accepted,
        (1..=10)
            .map(|n| format!("accepted {n}"))
            .collect::<Vec<_>>()
    );
}

#[test]
fn a_snapshot_larger_than_a_frame_is_sent_in_parts() {
    let mut master = a_master().build();
    let spec = JobSpec {
        command: Invocation {
            environment: [(b"E".to_vec(), vec![b'x'; 900_000])].into(),
            ..a_spec(1).command
        },
        ..a_spec(1)
    };
    for n in 1..=3u8 {
        master.receives(CLIENT_PEER, submit(n.into(), JobId([n; 16]), &spec));
    }
    let sent = master.receives_frames(&[(BALANCER_PEER, watch(1, 0, None, true))]);
    assert_eq!(sent.len(), 3);
    let mut answers = Vec::new();
    for (part, (_, frame)) in sent.iter().enumerate() {
        assert!(frame.len() <= wire::limit::FRAME_SIZE_MAX);
        let Ok(Message::WatchBatch(fixed, body)) = Message::decode(frame) else {
            panic!("no batch")
        };
        assert_eq!(
            (fixed.part, fixed.parts, fixed.request),
            (part as u16, 3, 1)
        );
        answers.extend(events(&fixed, body).iter().map(event_word));
    }
    let job = |n: u8| format!("job {n} with 0 sets, 0 attempts");
    assert_eq!(
        answers,
        ["node m1".into(), "quotas".into(), job(1), job(2), job(3)]
    );
}

#[test]
#[ignore = "ci"]
fn a_large_job_is_sent_as_several_events() {
    let mut master = a_master().build();
    // The submit message is near the size limit, and every other chunk ends, so the job and its
    // sets of chunks do not fit into one frame.
    let program = vec![b'#'; 1_040_000];
    let lines = JobSpec {
        command: Invocation {
            environment: [(b"E".to_vec(), vec![b'x'; 980_000])].into(),
            ..a_spec(600_000).command
        },
        ..a_spec(600_000)
    };
    let body = wire::job::JobBody::encode(&program, &[], &lines);
    let fixed = wire::SubmitJob {
        job_uuid: J1,
        program_length: 1_040_000,
        chunk_count: 600_000,
        ..wire::SubmitJob::DEFAULT
    };
    assert_eq!(
        master.receives(CLIENT_PEER, fixed.frame(CLIENT, &body)),
        ["1: job_accepted #0 number 1"]
    );
    master.checks_invariants = false;
    for start in (0..600_000).step_by(2_000) {
        let runs: Vec<_> = (0..1_000)
            .map(|n| a_run(start + 2 * n, &[a_result()]))
            .collect();
        master.receives(
            W1_PEER,
            succeeded(W1, J1, &runs).number(start.into()).frame(),
        );
    }
    let sent = master.receives_frames(&[(BALANCER_PEER, watch(1, 0, None, true))]);
    let mut ended = 0;
    for (_, frame) in &sent {
        assert!(frame.len() <= wire::limit::FRAME_SIZE_MAX);
        let Ok(Message::WatchBatch(fixed, body)) = Message::decode(frame) else {
            panic!("no batch")
        };
        for event in events(&fixed, body) {
            if let wire::event::LogEvent::ChunksEnded { ranges, .. } = event {
                ended += ranges.iter().map(|range| range.count).sum::<u32>();
            }
        }
    }
    assert_eq!(ended, 300_000);
}

#[test]
fn watches_of_closed_connections_are_removed() {
    let mut master = a_master().limits(|limits| limits.watches_max = 1).build();
    master.receives(BALANCER_PEER, watch(1, 2, None, false));
    assert_eq!(
        master.receives(W1_PEER, watch(1, 2, None, false)),
        ["3: error busy #1: too many watches are open"]
    );
    master.step(Event::PeerGone {
        peer: BALANCER_PEER,
    });
    assert_eq!(master.receives(W1_PEER, watch(2, 2, None, false)), [""; 0]);
    assert_eq!(master.wait(Duration::from_secs(2)), ["3: batch #2 (2, 2] "]);
}

#[test]
fn watchers_are_notified_of_new_workers() {
    let mut master = a_master().build();
    master.receives(BALANCER_PEER, watch(1, 2, None, false));
    let replies = master.receives(W1_PEER, hello(1, &a_node(W1, Role::Worker, 1)));
    assert_eq!(
        replies,
        [
            "3: welcome #1 [\"m1\"]",
            "2: batch #1 (2, 3] node worker-11"
        ]
    );
}
