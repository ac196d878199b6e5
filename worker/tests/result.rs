//! Results are kept, sent in batches, and repeated until they are confirmed.

use crate::scenario::{self, LB1, MASTER, MASTER2, a_bundle, a_file, a_worker, job};
use wire::record::InputCounts;
use wire::{Duration, ErrorCode, Message, PeerId};
use worker::core::{Event, Parcel, RunEnd};

const J1: u8 = 1;
const MS: Duration = Duration::from_millis(1);

#[test]
fn results_are_kept_until_confirmed() {
    let mut worker = a_worker().build();
    worker.assign(1, job(J1), 0, 1);
    worker.ends(job(J1), 0, RunEnd::Code(0));
    assert_eq!(
        worker.tick(),
        [
            "master: batch 1 j1 attempt 1: 0+1 none with 0 files",
            "lb1: idle free 2",
            "lb2: idle free 2",
        ]
    );
    assert_eq!(worker.worker.unconfirmed_count(), 1);
    assert_eq!(worker.confirm(1, 9), [""; 0]);
    assert_eq!(worker.worker.unconfirmed_count(), 0);
    assert_eq!(
        worker.ask_inventory(LB1, 1),
        ["lb1: inventory epoch 1 seen 1 confirmed 9"]
    );
}

#[test]
fn a_result_carries_the_current_input_counters() {
    let mut worker = a_worker().build();
    worker.assign(1, job(J1), 0, 1);
    worker.ends(job(J1), 0, RunEnd::Code(0));
    let counts = InputCounts {
        opens_passthrough: 2,
        bytes_fetched: 7,
        ..InputCounts::default()
    };
    worker.step(Event::InputsCounted { counts });
    worker.tick();
    let (_, frame) = worker
        .frames
        .iter()
        .find(|(to, _)| *to == MASTER)
        .expect("the result");
    let Ok(Message::WorkerStatus(status, _)) = Message::decode(frame) else {
        panic!("a result is a status")
    };
    assert_eq!(
        (InputCounts::from_status(&status), status.num_runs),
        (counts, 1)
    );
}

#[test]
fn unconfirmed_results_are_sent_to_a_new_leader_at_once() {
    let mut worker = a_worker().build();
    worker.assign(1, job(J1), 0, 1);
    worker.ends(job(J1), 0, RunEnd::Code(0));
    worker.tick();
    assert_eq!(
        worker.leads(MASTER2, 2),
        ["master2: batch 1 j1 attempt 1: 0+1 none with 0 files"]
    );
    assert_eq!(
        worker.leads(MASTER, 1),
        [""; 0],
        "a deposed leader is not followed"
    );
    assert_eq!(
        worker.wait_quietly(1_000 * MS),
        ["master2: batch 1 j1 attempt 1: 0+1 none with 0 files"]
    );
}

#[test]
fn without_a_leader_results_wait() {
    let mut worker = a_worker().build();
    worker.assign(1, job(J1), 0, 1);
    worker.receives(
        MASTER,
        wire::error_frame(
            scenario::ME,
            ErrorCode::NotLeader,
            None,
            0,
            job(J1),
            "master2",
        ),
    );
    worker.ends(job(J1), 0, RunEnd::Code(0));
    assert_eq!(worker.tick(), ["lb1: idle free 2", "lb2: idle free 2"]);
    worker.leads(MASTER2, 2);
    assert_eq!(
        worker.tick(),
        ["master2: batch 1 j1 attempt 1: 0+1 none with 0 files"]
    );
}

#[test]
fn results_in_quick_succession_are_sent_together() {
    let mut worker = a_worker()
        .slots(8)
        .with_one_load_balancer()
        .with_result_delay(Duration::from_secs(1))
        .build();
    worker.assign(1, job(J1), 0, 8);
    worker.ends(job(J1), 0, RunEnd::Code(0));
    worker.tick();
    for chunk in [5, 1, 2, 4] {
        worker.ends(job(J1), chunk, RunEnd::Code(0));
    }
    worker.ends(job(J1), 3, RunEnd::Signal(11));
    assert!(!worker.tick().iter().any(|word| word.contains("batch")));
    let batches = [
        "master: batch 2 j1 attempt 1: 1+2 none, 4+2 none with 0 files",
        "master: batch 3 j1 attempt 1: 3+1 signal with 0 files",
    ];
    let mut done = worker.wait_quietly(Duration::from_millis(500));
    // The first batch is repeated because it is not confirmed.
    done.retain(|word| !word.contains("batch 1 "));
    assert_eq!(done, batches);
}

#[test]
fn the_last_result_is_sent_at_once() {
    let mut worker = a_worker()
        .slots(2)
        .with_one_load_balancer()
        .with_result_delay(Duration::from_secs(1))
        .build();
    worker.assign(1, job(J1), 0, 2);
    worker.ends(job(J1), 0, RunEnd::Code(0));
    worker.tick();
    worker.ends(job(J1), 1, RunEnd::Code(0));
    assert!(
        worker
            .tick()
            .contains(&"master: batch 2 j1 attempt 1: 1+1 none with 0 files".to_owned())
    );
}

#[test]
fn a_result_with_outputs_is_reported_when_they_are_stored() {
    let mut worker = a_worker().with_one_load_balancer().build();
    worker.assign(1, job(J1), 0, 2);
    for chunk in [0, 1] {
        worker.exits(job(J1), chunk, RunEnd::Code(0));
        assert_eq!(
            worker.collected(job(J1), chunk, true),
            [format!("upload j1.{chunk}")]
        );
    }
    assert_eq!(worker.tick(), ["lb1: idle free 2"]);
    assert_eq!(worker.uploaded(job(J1), &[0, 1]), [""; 0]);
    assert_eq!(
        worker.tick(),
        ["master: batch 1 j1 attempt 1: 0+2 none with 1 files"]
    );
    assert_eq!(worker.confirm(1, 9), ["release j1.0", "release j1.1"]);
}

#[test]
fn refused_outputs_fail_the_chunk() {
    let mut worker = a_worker().with_one_load_balancer().build();
    worker.assign(1, job(J1), 0, 2);
    for chunk in [0, 1] {
        worker.exits(job(J1), chunk, RunEnd::Code(0));
        worker.collected(job(J1), chunk, true);
    }
    let (one, other) = (worker.runs[&(job(J1), 0)].1, worker.runs[&(job(J1), 1)].1);
    let parcels = [
        Parcel {
            run: one,
            bundle: Some(a_bundle(0)),
            is_refused: true,
        },
        Parcel {
            run: other,
            bundle: None,
            is_refused: false,
        },
    ];
    worker.step(Event::Uploaded {
        references: &[],
        contents: None,
        file: Some(&a_file()),
        parcels: &parcels,
    });
    let batches = [
        "master: batch 1 j1 attempt 1: 1+1 none with 0 files",
        "master: batch 2 j1 attempt 1: 0+1 policy with 1 files",
        "lb1: idle free 2",
    ];
    assert_eq!(worker.tick(), batches);
}

#[test]
fn outputs_with_a_refused_receipt_are_uploaded_again() {
    let mut worker = a_worker().with_one_load_balancer().build();
    worker.assign(1, job(J1), 0, 1);
    worker.exits(job(J1), 0, RunEnd::Code(0));
    worker.collected(job(J1), 0, true);
    worker.uploaded(job(J1), &[0]);
    worker.tick();
    assert_eq!(worker.master_refuses(1, ErrorCode::ReceiptInvalid), [""; 0]);
    assert_eq!(worker.wait_quietly(1_000 * MS), ["upload j1.0"]);
    worker.uploaded(job(J1), &[0]);
    assert_eq!(
        worker.tick(),
        ["master: batch 2 j1 attempt 1: 0+1 none with 1 files"]
    );
    assert_eq!(worker.confirm(2, 9), ["release j1.0"]);
}

#[test]
fn outputs_with_old_receipts_are_uploaded_again() {
    let mut worker = a_worker().with_one_load_balancer().build();
    worker.assign(1, job(J1), 0, 1);
    worker.exits(job(J1), 0, RunEnd::Code(0));
    worker.collected(job(J1), 0, true);
    worker.uploaded(job(J1), &[0]);
    let batch = |n: u32| format!("master: batch {n} j1 attempt 1: 0+1 none with 1 files");
    assert_eq!(worker.tick()[0], batch(1));
    // The leader stays busy until the receipts are so old that storage may soon delete the file.
    for _ in 1..1_800 {
        worker.leads(MASTER, 1);
        worker.master_refuses(1, ErrorCode::Busy);
        assert_eq!(worker.wait_quietly(1_000 * MS), [batch(1)]);
    }
    worker.master_refuses(1, ErrorCode::Busy);
    assert_eq!(worker.wait_quietly(1_000 * MS), ["upload j1.0"]);
    worker.uploaded(job(J1), &[0]);
    assert_eq!(worker.tick(), [batch(2)]);
    assert_eq!(worker.confirm(2, 9), ["release j1.0"]);
}

#[test]
fn results_of_a_job_unknown_to_the_masters_are_dropped() {
    let mut worker = a_worker().build();
    worker.assign(1, job(J1), 0, 1);
    worker.ends(job(J1), 0, RunEnd::Code(0));
    worker.tick();
    assert_eq!(worker.master_refuses(1, ErrorCode::Busy), [""; 0]);
    assert_eq!(worker.worker.unconfirmed_count(), 1);
    assert_eq!(worker.master_refuses(1, ErrorCode::UnknownJob), [""; 0]);
    assert_eq!(worker.worker.unconfirmed_count(), 0);
}

#[test]
fn a_busy_leader_gets_one_batch_at_a_time() {
    let mut worker = a_worker().with_one_load_balancer().build();
    worker.spec.limits.cpus_milli = 64_000;
    let batch = |n: u32| {
        format!(
            "master: batch {n} j1 attempt 1: {}+1024 policy with 0 files",
            (n - 1) * 1024
        )
    };
    worker.assign(1, job(J1), 0, 5 * 1024);
    assert_eq!(worker.tick_quietly(), [1, 2, 3, 4, 5].map(batch));
    for n in 1..=5 {
        assert_eq!(worker.master_refuses(n, ErrorCode::Busy), [""; 0]);
    }
    // Only the first batch is repeated, every second. New results wait.
    worker.assign(2, job(J1), 5 * 1024, 1024);
    for _ in 0..2 {
        assert_eq!(worker.wait_quietly(999 * MS), [""; 0]);
        assert_eq!(worker.wait_quietly(MS), [batch(1)]);
        assert_eq!(worker.master_refuses(1, ErrorCode::Busy), [""; 0]);
    }
    assert_eq!(worker.wait_quietly(1_000 * MS), [batch(1)]);
    assert_eq!(worker.confirm(1, 9), [2, 3].map(batch));
    assert_eq!(worker.confirm(2, 10), [4, 5].map(batch));
    assert_eq!(worker.tick_quietly(), [batch(6)]);
    for n in 3..=6 {
        assert_eq!(worker.confirm(n, 11), [""; 0]);
    }
    assert_eq!(worker.worker.unconfirmed_count(), 0);
}

#[test]
fn only_a_master_confirms() {
    let mut worker = a_worker().build();
    worker.assign(1, job(J1), 0, 1);
    worker.ends(job(J1), 0, RunEnd::Code(0));
    worker.tick();
    let confirmed = wire::ResultConfirmed {
        batch: 1,
        ..wire::ResultConfirmed::DEFAULT
    };
    for peer in [LB1, PeerId(99)] {
        let answer = worker.receives(peer, wire::FixedPart::frame(&confirmed, scenario::ME, &[]));
        assert!(answer[0].contains("not_allowed"), "{answer:?}");
    }
    assert_eq!(worker.worker.unconfirmed_count(), 1);
}

#[test]
fn a_batch_has_at_most_1024_chunks() {
    let mut worker = a_worker().with_one_load_balancer().build();
    worker.spec.limits.cpus_milli = 64_000;
    // The chunks need more CPUs than the worker has, so all of them fail.
    worker.assign(1, job(J1), 0, 3_000);
    assert_eq!(
        worker.tick_quietly(),
        [
            "master: batch 1 j1 attempt 1: 0+1024 policy with 0 files",
            "master: batch 2 j1 attempt 1: 1024+1024 policy with 0 files",
            "master: batch 3 j1 attempt 1: 2048+952 policy with 0 files",
        ]
    );
}

#[test]
fn unconfirmed_results_reduce_the_credit() {
    let mut worker = a_worker().with_one_load_balancer().build();
    worker.spec.limits.cpus_milli = 64_000;
    worker.assign(1, job(J1), 0, 65_530);
    assert_eq!(worker.credit().chunks, 6);
    worker.assign(2, job(J1), 65_530, 4);
    assert_eq!(worker.credit().chunks, 2);
    worker.assign(3, job(J1), 65_534, 2);
    assert_eq!(worker.credit().chunks, 0);
    worker.tick();
    worker.confirm(1, 9);
    let sent = worker.tick();
    assert!(sent.contains(&"lb1: idle free 2".to_owned()), "{sent:?}");
}

#[test]
fn the_result_of_a_long_run_is_held_only_where_a_stop_may_signal_its_program() {
    for (holds_results, is_unsignaled) in [(false, false), (true, false), (true, true)] {
        let mut worker = a_worker()
            .with(|config| config.holds_results = holds_results)
            .build();
        worker.assign(1, job(J1), 0, 1);
        worker.wait_quietly(1_500 * MS);
        if is_unsignaled {
            let (_, run) = worker.runs[&(job(J1), 0)];
            worker.step(Event::Unsignaled { run });
        }
        worker.ends(job(J1), 0, RunEnd::Code(0));

        let has_result = |sent: Vec<String>| sent.iter().any(|it| it.starts_with("master: batch"));
        let is_held = holds_results && !is_unsignaled;
        assert_eq!(has_result(worker.tick()), !is_held);
        assert!(!is_held || has_result(worker.wait(250 * MS)));
    }
}
