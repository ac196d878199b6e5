//! Seed jobs, which are sent by peers that implement only the original protocol (the "seed").

use crate::scenario::{LB1, Scenario, a_worker, job};
use wire::job::{JobBody, JobSpec};
use wire::{FileId, FixedPart, NodeId, PeerId, WorkerRequest};
use worker::core::{Event, RunEnd};

const J1: u8 = 1;

fn seed_request(worker: &mut Scenario, from: PeerId, inputs: &[FileId]) -> Vec<String> {
    let request = WorkerRequest {
        job_uuid: job(J1),
        program_length: 4,
        num_input_files: inputs.len() as u64,
        ..WorkerRequest::DEFAULT
    };
    let body = JobBody::encode(b"prog", inputs, &JobSpec::default());
    let body = &body[..4 + 16 * inputs.len()];
    worker.receives(from, request.seed_frame(NodeId([1; 16]), body))
}

#[test]
fn a_seed_job_runs_and_is_answered_in_the_seeds_form() {
    let mut worker = a_worker()
        .without_masters()
        .with_one_load_balancer()
        .build();
    let accepted = ["add j1", "lb1: j1 accepted (42 bytes)", "stage j1"];
    assert_eq!(seed_request(&mut worker, LB1, &[FileId([3; 16])]), accepted);
    assert_eq!(
        seed_request(&mut worker, LB1, &[]),
        ["lb1: j1 accepted (42 bytes)"],
        "a repeated request"
    );
    let running = ["start j1.0 attempt 1 in 0", "lb1: j1 running (42 bytes)"];
    assert_eq!(worker.step(Event::Staged { job: job(J1) }), running);
    assert_eq!(
        seed_request(&mut worker, LB1, &[]),
        ["lb1: j1 running (42 bytes)"]
    );
    assert_eq!(
        worker.exits(job(J1), 0, RunEnd::Code(0)),
        ["collect 0 Nothing"]
    );
    assert_eq!(
        worker.collected(job(J1), 0, false),
        ["lb1: j1 succeeded (42 bytes)", "remove j1"]
    );
    assert_eq!(worker.worker.unconfirmed_count(), 0);
}

#[test]
fn a_seed_job_fails_if_its_program_fails_or_its_inputs_are_missing() {
    let mut worker = a_worker()
        .without_masters()
        .with_one_load_balancer()
        .build();
    seed_request(&mut worker, LB1, &[]);
    worker.step(Event::Staged { job: job(J1) });
    worker.exits(job(J1), 0, RunEnd::Code(1));
    assert_eq!(
        worker.collected(job(J1), 0, false),
        ["lb1: j1 failed (42 bytes)", "remove j1"]
    );
    seed_request(&mut worker, LB1, &[FileId([3; 16])]);
    worker.step(Event::StageFailed {
        job: job(J1),
        is_temporary: false,
    });
    worker.exits(job(J1), 0, RunEnd::NotStarted { exit_code: 126 });
    assert_eq!(
        worker.collected(job(J1), 0, false),
        ["lb1: j1 failed (42 bytes)", "remove j1"]
    );
}

#[test]
fn seed_jobs_are_not_reported_to_load_balancers_and_masters() {
    let mut worker = a_worker().build();
    seed_request(&mut worker, LB1, &[]);
    worker.step(Event::Staged { job: job(J1) });
    assert_eq!(
        worker.ask_inventory(LB1, 1),
        ["lb1: inventory epoch 1 seen 0 confirmed 5"]
    );
    worker.ends(job(J1), 0, RunEnd::Code(0));
    assert!(worker.tick().iter().all(|word| word.contains("idle")));
    assert!(worker.assign_as(PeerId(99), 0, 0, job(J1), 0, 1, 1)[0].contains("not_allowed"));
}
