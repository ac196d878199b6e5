//! Commands from load balancers: sequence numbers, epochs, duplicates, retracts and kills.

use crate::scenario::{BOOT, LB1, LB2, MASTER, Scenario, a_worker, job};
use wire::owner::UserRefusal;
use wire::{BootNonce, Duration, ErrorCode, FixedPart, NodeId, PeerId, WorkerRequest};
use worker::core::{Event, RunEnd};

const J1: u8 = 1;

/// A worker that runs chunks 0 and 1 of job 1 and has queued chunks 2 to 5, all by command 1.
fn a_busy_worker() -> Scenario {
    let mut worker = a_worker().build();
    worker.assign(1, job(J1), 0, 6);
    worker
}

#[test]
fn an_accepted_range_is_acknowledged_to_both_load_balancers_and_starts() {
    let mut worker = a_worker().build();
    assert_eq!(
        worker.assign(1, job(J1), 0, 3),
        [
            "add j1",
            "lb1: accepted 0+3 epoch 1 seen 1",
            "lb2: accepted 0+3 epoch 1 seen 1",
            "start j1.0 attempt 1 in 0",
            "start j1.1 attempt 1 in 1",
        ]
    );
    assert_eq!(worker.tick(), ["lb1: idle free 0", "lb2: idle free 0"]);
}

#[test]
fn a_chunk_assigned_twice_starts_once() {
    let mut worker = a_busy_worker();
    // A repeated command is answered but not executed. A new command with the same chunks starts
    // nothing either.
    let again = [
        "lb1: accepted 0+6 epoch 1 seen 1",
        "lb2: accepted 0+6 epoch 1 seen 1",
    ];
    assert_eq!(worker.assign(1, job(J1), 0, 6), again);
    let later = [
        "lb1: accepted 0+6 epoch 1 seen 2",
        "lb2: accepted 0+6 epoch 1 seen 2",
    ];
    assert_eq!(worker.assign(2, job(J1), 0, 6), later);
    worker.ends(job(J1), 0, RunEnd::Code(0));
    assert_eq!(
        worker.assign(3, job(J1), 0, 1).len(),
        2,
        "its result is not confirmed"
    );
    assert_eq!(
        (worker.worker.queued_count(), worker.worker.running_count()),
        (3, 2)
    );
}

#[test]
fn only_new_chunks_of_a_range_are_queued() {
    let mut worker = a_worker().build();
    worker.assign(1, job(J1), 2, 3);
    worker.assign(2, job(J1), 0, 8);
    assert_eq!(
        worker.ask_inventory(LB1, 1),
        ["lb1: inventory epoch 1 seen 2 confirmed 5, q 4+1 q 0+2 q 5+3 r 2+2"]
    );
}

#[test]
fn a_hundred_thousand_chunks_are_queued_as_one_range() {
    let mut worker = a_worker().build();
    worker.assign(1, job(J1), 0, 100_000);
    assert_eq!(worker.worker.queued_count(), 99_998);
    assert_eq!(
        worker.ask_inventory(LB1, 1),
        ["lb1: inventory epoch 1 seen 1 confirmed 5, q 2+99998 r 0+2"]
    );
    assert_eq!(
        worker.retract(2, job(J1), 2, 99_998),
        ["lb1: retracted seen 2 confirmed 5"]
    );
    assert_eq!(worker.worker.queued_count(), 0);
}

#[test]
fn a_command_after_a_gap_is_ignored() {
    let mut worker = a_worker().build();
    assert_eq!(worker.assign(2, job(J1), 0, 1), [""; 0]);
    assert_eq!(worker.worker.running_count(), 0);
    assert_eq!(worker.assign(1, job(J1), 1, 1).len(), 4);
    assert_eq!(worker.assign(2, job(J1), 0, 1).len(), 3);
}

#[test]
fn a_request_without_the_body_of_an_unknown_job_is_refused() {
    let mut worker = a_worker().build();
    let known = WorkerRequest {
        sequence: 1,
        is_known: true,
        ..worker.request(job(J1), 0, 1)
    };
    let answer = worker.receives(LB1, known.frame(NodeId([1; 16]), &[]));
    assert_eq!(
        answer,
        [format!(
            "lb1: error unknown_job about 1: job {} is unknown to this worker",
            job(J1)
        )]
    );
    // The refused request did not consume its sequence number.
    assert_eq!(worker.assign(1, job(J1), 0, 1).len(), 4);
    let known = WorkerRequest {
        sequence: 2,
        first: 1,
        ..known
    };
    assert_eq!(
        worker
            .receives(LB1, known.frame(NodeId([1; 16]), &[]))
            .len(),
        3
    );
}

#[test]
fn a_command_to_another_boot_is_ignored() {
    let mut worker = a_worker().build();
    let body = worker.body();
    let earlier = WorkerRequest {
        sequence: 1,
        worker_boot: BootNonce(BOOT - 1),
        ..worker.request(job(J1), 0, 1)
    };
    assert_eq!(
        worker.receives(LB1, earlier.frame(NodeId([1; 16]), &body)),
        [""; 0]
    );
    assert_eq!(worker.worker.epoch(), 0);
}

#[test]
fn chunks_beyond_the_job_are_refused() {
    let mut worker = a_worker().build();
    worker.chunk_count = 10;
    let answer = worker.assign(1, job(J1), 8, 3);
    assert!(
        answer[1].contains("error invalid_request about 1: chunks 8+3 are out of range"),
        "{answer:?}"
    );
    assert_eq!(worker.assign(1, job(J1), 8, 2).len(), 4);
}

#[test]
fn only_connected_load_balancers_may_assign() {
    let mut worker = a_worker().build();
    for peer in [MASTER, PeerId(99)] {
        let answer = worker.assign_as(peer, 1, 1, job(J1), 0, 1, 1);
        assert!(
            answer.len() == 1 && answer[0].contains("error not_allowed"),
            "{answer:?}"
        );
    }
}

#[test]
fn malformed_messages_are_refused() {
    let mut worker = a_worker().build();
    assert!(worker.receives(LB1, vec![1; 3])[0].contains("error malformed"));
    let body = [0xff; 5];
    let request = WorkerRequest {
        sequence: 1,
        ..worker.request(job(J1), 0, 1)
    };
    assert!(
        worker.receives(LB1, request.frame(NodeId([1; 16]), &body))[0]
            .contains("error malformed about 1")
    );
    assert_eq!(
        worker.receives(
            LB1,
            wire::error_frame(NodeId([1; 16]), ErrorCode::Busy, None, 0, job(J1), "")
        ),
        [""; 0]
    );
}

#[test]
fn a_job_with_a_path_outside_its_directory_is_refused_and_later_commands_are_executed() {
    let mut worker = a_worker().build();
    let input = |path: &[u8]| wire::job::Input {
        file_length: 1,
        path: path.into(),
        ..Default::default()
    };
    worker.spec.inputs.files = vec![input(b"../../../etc/passwd")];
    let sent = worker.assign(1, job(J1), 0, 1);
    assert!(
        sent.len() == 1 && sent[0].contains("error malformed about 1"),
        "{sent:?}"
    );
    worker.spec.inputs.files = vec![input(b"in/it")];
    let done = worker.assign(2, job(J1), 0, 1);
    assert_eq!(
        done[..3],
        ["add j1", "stage j1", "lb1: accepted 0+1 epoch 1 seen 2"]
    );
}

#[test]
fn commands_of_an_older_epoch_are_refused() {
    let mut worker = a_worker().build();
    assert_eq!(worker.assign_as(LB1, 1, 1, job(J1), 0, 1, 1).len(), 4);
    assert_eq!(
        worker.ask_inventory(LB2, 2),
        ["lb2: inventory epoch 2 seen 0 confirmed 5, r 0+1"]
    );
    let stale = ["lb1: error stale_epoch about 2: epoch 1 is stale: the current epoch is 2"];
    assert_eq!(worker.assign_as(LB1, 1, 2, job(J1), 1, 1, 1), stale);
    assert_eq!(worker.retract(2, job(J1), 0, 1), stale);
    assert_eq!(worker.kill(2, job(J1), 0, 1, 9), stale);
    assert_eq!(
        worker.ask_inventory(LB1, 1),
        ["lb1: error stale_epoch about 0: epoch 1 is stale: the current epoch is 2"]
    );
    // Sequence numbers restart in each epoch.
    assert_eq!(
        worker.assign_as(LB2, 2, 1, job(J1), 1, 1, 1)[0],
        "lb1: accepted 1+1 epoch 2 seen 1"
    );
}

#[test]
fn an_inventory_lists_queued_running_and_ended_chunks() {
    let mut worker = a_busy_worker();
    worker.ends(job(J1), 0, RunEnd::Code(0));
    worker.ends(job(J1), 1, RunEnd::Code(1));
    assert_eq!(
        worker.ask_inventory(LB2, 1),
        ["lb2: inventory epoch 1 seen 1 confirmed 5, q 4+2 r 2+2 well 0+1 badly 1+1"]
    );
}

#[test]
fn a_higher_attempt_is_adopted_by_queued_and_running_chunks_but_not_by_successes() {
    let mut worker = a_busy_worker();
    worker.ends(job(J1), 0, RunEnd::Code(0));
    assert_eq!(worker.assign_as(LB1, 1, 2, job(J1), 0, 4, 2).len(), 2);
    assert_eq!(
        worker.ask_inventory(LB1, 1),
        ["lb1: inventory epoch 1 seen 2 confirmed 5, q 3+1@2 q 4+2 r 2+1@2 r 1+1@2 well 0+1"]
    );
    // The result has the new attempt.
    worker.ends(job(J1), 1, RunEnd::Code(3));
    let sent = worker.tick();
    assert!(
        sent.contains(&"master: batch 2 j1 attempt 2: 1+1 exit with 0 files".to_owned()),
        "{sent:?}"
    );
}

#[test]
fn a_lower_attempt_changes_nothing() {
    let mut worker = a_worker().build();
    worker.assign_as(LB1, 1, 1, job(J1), 0, 1, 3);
    worker.ends(job(J1), 0, RunEnd::Code(1));
    assert_eq!(worker.assign_as(LB1, 1, 2, job(J1), 0, 1, 2).len(), 2);
    assert_eq!(
        worker.ask_inventory(LB1, 1),
        ["lb1: inventory epoch 1 seen 2 confirmed 5, badly 0+1@3"]
    );
}

#[test]
fn a_kill_is_answered_when_its_chunks_have_stopped() {
    let mut worker = a_busy_worker();
    assert_eq!(
        worker.kill(77, job(J1), 0, 100, 30),
        ["terminate 0", "terminate 1"]
    );
    assert_eq!(worker.worker.queued_count(), 0);
    assert_eq!(worker.kill(77, job(J1), 0, 100, 30), [""; 0]);
    assert_eq!(
        worker.ends(job(J1), 1, RunEnd::Signal(15)),
        ["collect 1 PartialOutputs"]
    );
    // A canceled run is reported for the meter, and repeated until that is confirmed.
    let report = "master: batch 1 j1 attempt 1: 1+1 canceled with 0 files";
    assert_eq!(
        worker.wait_quietly(Duration::from_secs(30)),
        [report, report, "kill 0", "save j1.0 as 3"]
    );
    assert_eq!(
        worker.ends(job(J1), 0, RunEnd::Signal(9)),
        [
            "release run 3",
            "collect 0 PartialOutputs",
            "lb1: killed 77"
        ]
    );
    assert_eq!(worker.kill(78, job(J1), 0, 100, 31), ["lb1: killed 78"]);
    // The confirmed log index advances to the index of the cancellation.
    assert_eq!(
        worker.ask_inventory(LB1, 1),
        ["lb1: inventory epoch 1 seen 1 confirmed 31"]
    );
}

#[test]
fn after_a_kill_only_outputs_are_reported() {
    let mut worker = a_worker().build();
    worker.assign(1, job(J1), 0, 3);
    // When the kill arrives, chunk 0 is in a batch, 1 is being uploaded, and the outputs of 2 are
    // being collected.
    worker.ends(job(J1), 0, RunEnd::Code(0));
    worker.tick();
    worker.exits(job(J1), 1, RunEnd::Code(0));
    assert_eq!(worker.collected(job(J1), 1, true), ["upload j1.1"]);
    worker.exits(job(J1), 2, RunEnd::Code(0));
    assert_eq!(worker.kill(5, job(J1), 0, u32::MAX, 40), [""; 0]);
    assert_eq!(
        worker.collected(job(J1), 2, true),
        ["upload j1.2", "lb1: killed 5"]
    );
    worker.uploaded(job(J1), &[1, 2]);
    let sent = worker.tick_quietly();
    assert!(
        sent[0].starts_with("master: batch 2 j1 attempt 1: 1+2 none"),
        "{sent:?}"
    );
    assert_eq!(worker.confirm(2, 41), ["release j1.1", "release j1.2"]);
    assert_eq!(
        worker.ask_inventory(LB1, 1),
        ["lb1: inventory epoch 1 seen 1 confirmed 41"]
    );
}

#[test]
fn a_job_whose_user_is_refused_is_returned_without_a_result() {
    let mut worker = a_worker().with(|it| it.checks_users = true).build();
    worker.assign(1, job(J1), 0, 3);
    assert_eq!(worker.worker.running_count(), 0);

    let refusal = UserRefusal::Root;
    let refused = Event::UserRefused {
        job: job(J1),
        refusal,
    };
    assert_eq!(worker.step(refused), [""; 0]);

    // The load balancer sent this command before it learned of the refusal.
    assert_eq!(worker.assign(2, job(J1), 3, 1), [""; 0]);
    worker.tick();

    let credit = worker.credit();
    assert_eq!(credit.refused, [job(J1)]);
    assert_eq!(credit.refused_users, [(job(J1), refusal)].into());
    assert_eq!(credit.jobs, []);
}
