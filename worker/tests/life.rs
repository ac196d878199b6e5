//! The life of a chunk on a worker: inputs, slots, time limits and outputs.

use crate::scenario::{self, LB1, MASTER, Scenario, a_worker, job};
use wire::job::Input;
use wire::stream::{RelayAddress, StreamOrder, StreamPurpose};
use wire::{
    Duration, FixedPart, Message, NodeId, OpenStream, ReadOutput, Record, RequeueChunk,
    WorkerRequest,
};
use worker::core::{Disturbance, Event, RunEnd, StartTrouble};

const J1: u8 = 1;
const J2: u8 = 2;
const MS: Duration = Duration::from_millis(1);

fn an_input(name: &str) -> Input {
    Input {
        file_length: 3,
        path: name.into(),
        ..Input::default()
    }
}

#[test]
fn inputs_are_staged_once_and_other_jobs_do_not_wait_for_them() {
    let mut worker = a_worker().with_one_load_balancer().build();
    worker.spec.inputs.files = vec![an_input("a")];
    let done = worker.assign(1, job(J1), 0, 1);
    assert_eq!(
        done,
        ["add j1", "stage j1", "lb1: accepted 0+1 epoch 1 seen 1"]
    );
    assert_eq!(
        worker.assign(2, job(J1), 1, 1),
        ["lb1: accepted 1+1 epoch 1 seen 2"]
    );
    worker.spec.inputs.files.clear();
    let passes = [
        "add j2",
        "lb1: accepted 0+1 epoch 1 seen 3",
        "start j2.0 attempt 1 in 0",
    ];
    assert_eq!(worker.assign(3, job(J2), 0, 1), passes);
    assert_eq!(
        worker.step(Event::Staged { job: job(J1) }),
        ["start j1.0 attempt 1 in 1"]
    );
}

#[test]
fn only_as_many_chunks_run_as_copies_of_their_inputs_fit_the_disk() {
    let mut worker = a_worker().slots(4).with_one_load_balancer().build();
    worker.spec.inputs.files = vec![an_input("a")];
    worker.assign(1, job(J1), 0, 3);

    let measured = Event::CopiesMeasured {
        job: job(J1),
        size: 40,
        free_bytes: 100,
    };
    assert_eq!(worker.step(measured), [""; 0]);
    assert_eq!(
        worker.step(Event::Staged { job: job(J1) }),
        ["start j1.0 attempt 1 in 0", "start j1.1 attempt 1 in 1"]
    );

    let done = worker.ends(job(J1), 0, RunEnd::Code(0));
    assert!(
        done.contains(&"start j1.2 attempt 1 in 0".into()),
        "{done:?}"
    );
}

#[test]
fn missing_inputs_fail_the_queued_chunks_and_are_fetched_again_for_the_next() {
    let mut worker = a_worker().with_one_load_balancer().build();
    worker.spec.inputs.files = vec![an_input("a")];
    worker.assign(1, job(J1), 0, 2);
    assert_eq!(
        worker
            .step(Event::StageFailed {
                job: job(J1),
                is_temporary: false
            })
            .len(),
        2
    );
    // The shell starts no program for these chunks, and writes the reason to their standard error.
    (0..2)
        .for_each(|chunk| drop(worker.ends(job(J1), chunk, RunEnd::NotStarted { exit_code: 126 })));
    let sent = worker.tick();
    assert!(
        sent.contains(&"master: batch 1 j1 attempt 1: 0+2 input_missing with 0 files".to_owned()),
        "{sent:?}"
    );
    assert_eq!(worker.assign_as(LB1, 1, 2, job(J1), 0, 1, 2)[0], "stage j1");
}

#[test]
fn chunks_whose_inputs_do_not_fit_on_the_disk_wait_for_free_space() {
    let mut worker = a_worker().with_one_load_balancer().build();
    worker.spec.inputs.files = vec![an_input("a")];
    worker.assign(1, job(J1), 0, 2);
    worker.step(Event::DiskLow { is_low: true });
    assert_eq!(
        worker.step(Event::StageFailed {
            job: job(J1),
            is_temporary: true
        }),
        [""; 0]
    );
    assert_eq!(
        (worker.worker.queued_count(), worker.credit().chunks),
        (2, 0)
    );
    assert_eq!(worker.step(Event::DiskLow { is_low: false }), ["stage j1"]);
    assert_eq!(worker.step(Event::Staged { job: job(J1) }).len(), 2);
}

#[test]
fn results_use_no_field_that_masters_of_the_first_release_would_refuse() {
    const FIRST_RELEASE_SIZE: usize = 188;

    let mut worker = a_worker().with_one_load_balancer().build();
    let space = wire::record::DiskSpace { free: 1, size: 2 };
    worker.step(Event::SpaceMeasured { space });
    worker.spec.command.is_noop = true;
    worker.assign(1, job(J1), 0, 1);
    worker.tick();

    let is_batch = |frame: &&Vec<u8>| match Message::decode(frame) {
        Ok(Message::WorkerStatus(status, _)) => status.num_runs > 0,
        _ => false,
    };
    let mut frames = worker.frames.iter().map(|(_, frame)| frame);
    let batch = frames.find(is_batch).expect("it has reported the chunk");
    let newer = &batch[FIRST_RELEASE_SIZE..wire::Kind::WorkerStatus.fixed_size()];
    assert!(newer.iter().all(|byte| *byte == 0), "{newer:?}");
}

#[test]
fn chunks_without_a_program_end_at_the_next_tick_and_take_no_slot() {
    let mut worker = a_worker().with_one_load_balancer().build();
    worker.assign(1, job(J2), 0, 6);
    worker.spec.command.is_noop = true;
    let queued = ["add j1", "lb1: accepted 10+1500 epoch 1 seen 2"];
    assert_eq!(worker.assign(2, job(J1), 10, 1500), queued);
    assert_eq!(
        (worker.worker.running_count(), worker.worker.next_deadline()),
        (2, Some(worker.now))
    );

    let sent = worker.tick();
    let batches: Vec<_> = sent
        .iter()
        .filter(|word| word.starts_with("master"))
        .collect();
    assert_eq!(
        batches[0],
        "master: batch 1 j1 attempt 1: 10+1024 none with 0 files"
    );
    assert_eq!(
        batches[1..],
        ["master: batch 2 j1 attempt 1: 1034+476 none with 0 files"]
    );
    // Equal results are encoded once.
    for (_, frame) in &worker.frames {
        assert!(frame.len() < wire::Kind::WorkerStatus.fixed_size() + 86);
    }
    assert!(
        sent.iter().all(|word| !word.starts_with("start")),
        "{sent:?}"
    );
    assert_eq!(
        (
            worker.worker.queued_count(),
            worker.worker.unconfirmed_count()
        ),
        (4, 1500)
    );
    assert_eq!((worker.worker.running_count(), worker.tick()), (2, vec![]));

    worker.confirm(1, 9);
    assert_eq!(worker.worker.unconfirmed_count(), 476);
}

#[test]
fn chunks_without_a_program_wait_for_their_inputs_and_can_be_retracted() {
    let mut worker = a_worker().with_one_load_balancer().build();
    worker.spec.command.is_noop = true;
    worker.spec.inputs.files = vec![an_input("a")];
    worker.assign(1, job(J1), 0, 6);
    assert_eq!(worker.tick_quietly(), [""; 0]);
    worker.retract(2, job(J1), 4, 2);
    assert_eq!(worker.step(Event::Staged { job: job(J1) }), [""; 0]);
    assert_eq!(
        worker.tick()[0],
        "master: batch 1 j1 attempt 1: 0+4 none with 0 files"
    );
}

#[test]
fn chunks_without_a_program_wait_while_too_many_results_are_unconfirmed() {
    const RESULTS_MAX: u32 = 65_536;
    let mut worker = a_worker().with_one_load_balancer().build();
    worker.spec.command.is_noop = true;
    worker.assign(1, job(J1), 0, RESULTS_MAX + 100);
    worker.tick();
    assert_eq!(
        (
            worker.worker.queued_count(),
            worker.worker.unconfirmed_count()
        ),
        (100, RESULTS_MAX as usize)
    );
    assert_eq!((worker.credit().chunks, worker.tick()), (0, vec![]));
    worker.confirm(1, 9);
    worker.tick();
    assert_eq!(
        (
            worker.worker.queued_count(),
            worker.worker.unconfirmed_count()
        ),
        (0, RESULTS_MAX as usize - 924)
    );
}

#[test]
fn chunks_of_half_a_cpu_share_one() {
    let mut worker = a_worker().slots(1).with_one_load_balancer().build();
    worker.spec.limits.cpus_milli = 500;
    let done = worker.assign(1, job(J1), 0, 3);
    assert_eq!(
        done[2..],
        ["start j1.0 attempt 1 in 0", "start j1.1 attempt 1 in 1"]
    );
}

#[test]
fn running_chunks_do_not_exceed_the_memory() {
    let mut worker = a_worker().with_one_load_balancer().build();
    worker.spec.limits.memory = Some(3 << 30);
    assert_eq!(
        worker.assign(1, job(J1), 0, 2)[2..],
        ["start j1.0 attempt 1 in 0"]
    );
    assert_eq!(
        worker.ends(job(J1), 0, RunEnd::Code(0))[1..],
        ["start j1.1 attempt 1 in 0"]
    );
}

#[test]
fn a_program_is_terminated_at_its_time_limit_and_killed_after_the_grace_period() {
    let mut worker = a_worker().with_one_load_balancer().build();
    (
        worker.spec.limits.time_limit_ms,
        worker.spec.limits.grace_ms,
    ) = (Some(500), 2_000);
    worker.assign(1, job(J1), 0, 1);
    assert_eq!(worker.wait_quietly(499 * MS), [""; 0]);
    assert_eq!(worker.wait_quietly(MS), ["terminate 0"]);
    assert_eq!(worker.wait_quietly(1_999 * MS), [""; 0]);
    assert_eq!(worker.wait_quietly(MS), ["kill 0"]);
    worker.leads(scenario::MASTER, 1);
    assert_eq!(
        worker.ends(job(J1), 0, RunEnd::Signal(9)),
        ["collect 0 PartialOutputs"]
    );
    let sent = worker.tick();
    assert!(
        sent.contains(&"master: batch 1 j1 attempt 1: 0+1 timeout with 0 files".to_owned()),
        "{sent:?}"
    );
}

#[test]
fn a_program_gets_its_signal_before_the_time_limit_but_not_at_its_start() {
    let mut worker = a_worker().with_one_load_balancer().build();
    worker.spec.limits.signal = Some(wire::job::EarlySignal {
        number: 10,
        before_ms: 200,
        target: wire::SignalTarget::Program,
    });
    worker.spec.limits.time_limit_ms = Some(500);
    worker.assign(1, job(J1), 0, 2);
    worker.exits(job(J1), 1, RunEnd::Code(0));
    assert_eq!(worker.wait_quietly(199 * MS), [""; 0]);
    assert_eq!(worker.wait_quietly(MS), ["signal 10 to 0"]);
    let shorter = WorkerRequest {
        sequence: 2,
        time_limit_ms: 400,
        num_input_files: 0,
        ..worker.request(job(J1), 0, 0)
    };
    worker.receives(LB1, shorter.frame(NodeId([9; 16]), b""));
    assert_eq!(
        worker.wait_quietly(100 * MS),
        ["terminate 0"],
        "and no second signal"
    );

    let mut worker = a_worker().with_one_load_balancer().build();
    worker.spec.limits.signal = Some(wire::job::EarlySignal {
        number: 10,
        before_ms: 500,
        target: wire::SignalTarget::Program,
    });
    worker.spec.limits.time_limit_ms = Some(500);
    worker.assign(1, job(J1), 0, 1);
    assert_eq!(worker.wait_quietly(500 * MS), ["terminate 0"]);
}

#[test]
fn a_program_that_ends_in_the_grace_period_counts_as_timed_out() {
    let mut worker = a_worker().with_one_load_balancer().build();
    worker.spec.limits.time_limit_ms = Some(500);
    worker.assign(1, job(J1), 0, 2);
    worker.exits(job(J1), 1, RunEnd::Code(0));
    worker.wait(500 * MS);
    assert_eq!(
        worker.ends(job(J1), 0, RunEnd::Code(0)),
        ["collect 0 PartialOutputs"]
    );
    worker.collected(job(J1), 1, false);
    let sent = worker.tick();
    assert!(
        sent.contains(&"master: batch 2 j1 attempt 1: 0+1 timeout with 0 files".to_owned()),
        "{sent:?}"
    );
    assert!(
        sent.contains(&"master: batch 1 j1 attempt 1: 1+1 none with 0 files".to_owned()),
        "{sent:?}"
    );
    // The program has ended, so it is not killed.
    assert_eq!(
        worker
            .wait_quietly(2_500 * MS)
            .iter()
            .filter(|word| word.starts_with("kill"))
            .count(),
        0
    );
}

#[test]
fn a_new_time_limit_also_holds_for_running_chunks() {
    let mut worker = a_worker().with_one_load_balancer().build();
    worker.spec.limits.time_limit_ms = Some(500);
    worker.assign(1, job(J1), 0, 1);
    let limit = |worker: &mut Scenario, sequence, time_limit_ms| {
        let fixed = WorkerRequest {
            sequence,
            time_limit_ms,
            ..worker.request(job(J1), 0, 0)
        };
        worker.receives(
            LB1,
            WorkerRequest {
                num_input_files: 0,
                ..fixed
            }
            .frame(NodeId([9; 16]), b""),
        )
    };
    limit(&mut worker, 2, u64::MAX);
    worker.wait(3_000 * MS);
    let words = limit(&mut worker, 3, 5_000);
    assert!(
        words.iter().all(|word| !word.starts_with("terminate")),
        "{words:?}"
    );
    // The chunk has already run longer than the new limit.
    limit(&mut worker, 4, 1_000);
    let words = worker.tick();
    assert!(
        words.iter().any(|word| word.starts_with("terminate")),
        "{words:?}"
    );
}

#[test]
fn all_outputs_are_collected_after_a_success_and_partial_outputs_after_a_failure() {
    let mut worker = a_worker().with_one_load_balancer().build();
    worker.assign(1, job(J1), 0, 3);
    assert_eq!(
        worker.exits(job(J1), 0, RunEnd::Code(0)),
        ["collect 0 Everything"]
    );
    assert_eq!(
        worker.exits(job(J1), 1, RunEnd::Code(2)),
        ["collect 1 PartialOutputs"]
    );
    // A slot is not free before it is clean.
    assert_eq!(
        worker.collected(job(J1), 0, false),
        ["start j1.2 attempt 1 in 0"]
    );
    assert_eq!(
        worker.exits(job(J1), 2, RunEnd::NotStarted { exit_code: 127 }),
        ["collect 0 PartialOutputs"]
    );
}

#[test]
fn an_idle_job_is_removed() {
    let mut worker = a_worker().with_one_load_balancer().build();
    worker.assign(1, job(J1), 0, 1);
    assert_eq!(
        worker.wait_quietly(90_000 * MS),
        ["save j1.0 as 2"],
        "it has a chunk here"
    );
    worker.ends(job(J1), 0, RunEnd::Code(0));
    worker.leads(scenario::MASTER, 1);
    worker.wait_quietly(250 * MS);
    worker.tick();
    worker.confirm(1, 9);
    assert_eq!(worker.wait_quietly(120_000 * MS), ["remove j1"]);
    let known = WorkerRequest {
        sequence: 2,
        is_known: true,
        ..worker.request(job(J1), 1, 1)
    };
    assert!(
        worker.receives(LB1, known.frame(NodeId([1; 16]), &[]))[0].contains("error unknown_job")
    );
}

#[test]
fn a_run_that_fills_the_disk_is_killed_and_fails_with_cause_policy() {
    let mut worker = a_worker().with_one_load_balancer().build();
    worker.assign(1, job(J1), 0, 2);
    assert_eq!(worker.step(Event::DiskLow { is_low: true }), [""; 0]);
    assert_eq!(
        worker.measures(50, 0, job(J1), &[24, 10]),
        [""; 0],
        "something else fills the disk"
    );
    assert_eq!(worker.measures(50, 0, job(J1), &[900, 800]), ["evict 0"]);
    assert_eq!(
        worker.exits(job(J1), 0, RunEnd::Signal(9)),
        ["collect 0 Heads"]
    );
    assert_eq!(
        worker.measures(50, 0, job(J1), &[900, 800]),
        [""; 0],
        "its files are not deleted yet"
    );
    assert_eq!(worker.collected(job(J1), 0, true), ["upload j1.0"]);
    worker.uploaded(job(J1), &[0]);
    assert!(
        worker
            .tick()
            .contains(&"master: batch 1 j1 attempt 1: 0+1 policy with 1 files".to_owned())
    );
}

#[test]
fn outputs_are_cut_if_a_run_filled_the_disk_and_kept_if_it_was_canceled() {
    let mut worker = a_worker().with_one_load_balancer().build();
    worker.assign(1, job(J1), 0, 2);
    worker.measures(50, 0, job(J1), &[900, 800]);
    assert_eq!(
        worker.exits(job(J1), 0, RunEnd::Code(0)),
        ["collect 0 Heads"]
    );
    worker.collected(job(J1), 0, false);
    assert_eq!(worker.measures(50, 0, job(J1), &[0, 800]), ["evict 1"]);
    worker.kill(1, job(J1), 1, 1, 0);
    assert_eq!(
        worker.exits(job(J1), 1, RunEnd::Signal(9)),
        ["collect 1 PartialOutputs"]
    );
}

/// The causes in the results that the worker sends next.
fn next_results(worker: &mut Scenario) -> String {
    let mut sent = worker.leads(MASTER, 1);
    sent.extend(worker.wait(Duration::from_secs(1)));
    sent.into_iter()
        .find(|word| word.starts_with("master: batch"))
        .expect("results are sent")
}

#[test]
fn a_run_is_not_blamed_for_outputs_that_wait_for_storage() {
    let mut worker = a_worker().with_one_load_balancer().build();
    worker.assign(1, job(J1), 0, 1);
    assert_eq!(worker.measures(50, 60, job(J1), &[900]), [""; 0]);
    assert_eq!(
        worker.measures(20, 90, job(J1), &[900]),
        ["evict 0 for the outbox"]
    );
    worker.ends(job(J1), 0, RunEnd::Signal(9));
    assert!(next_results(&mut worker).contains("0+1 interrupted"));
}

#[test]
fn a_failure_on_a_full_disk_counts_only_for_the_run_that_filled_it() {
    for (held, outbox_bytes, cause) in [
        (900, 0, "exit"),
        (10, 0, "interrupted"),
        (900, 100, "interrupted"),
    ] {
        let mut worker = a_worker().with_one_load_balancer().build();
        worker.assign(1, job(J1), 0, 1);
        let (_, run) = worker.runs[&(job(J1), 0)];
        worker.step(Event::FailedOnFullDisk {
            run,
            usage: &worker.disk(0, outbox_bytes, job(J1), &[held]),
        });
        worker.ends(job(J1), 0, RunEnd::Code(1));
        assert!(
            next_results(&mut worker).contains(cause),
            "{held} {outbox_bytes}"
        );
    }
}

#[test]
fn a_run_whose_streams_find_no_space_on_a_disk_that_another_has_filled_runs_again() {
    for (held, cause) in [(900, "policy"), (10, "interrupted")] {
        let mut worker = a_worker().with_one_load_balancer().build();
        worker.assign(1, job(J1), 0, 1);
        let (_, run) = worker.runs[&(job(J1), 0)];
        worker.step(Event::FailedOnFullDisk {
            run,
            usage: &worker.disk(0, 0, job(J1), &[held]),
        });
        worker.ends(job(J1), 0, RunEnd::OutputTooLarge);
        assert!(next_results(&mut worker).contains(cause), "{held}");
    }
}

#[test]
fn a_start_is_retried_with_growing_pauses_and_then_fails() {
    let mut worker = a_worker().with_one_load_balancer().build();
    worker.assign(1, job(J1), 0, 1);
    for pause in [100, 200, 400, 800, 1600] {
        assert_eq!(
            worker.start_fails(job(J1), 0, StartTrouble::NoResources),
            [""; 0]
        );
        assert!(
            !worker
                .wait(MS * (pause - 1))
                .contains(&"start again in 0".to_owned())
        );
        assert!(worker.wait(MS).contains(&"start again in 0".to_owned()));
    }
    assert_eq!(
        worker.start_fails(job(J1), 0, StartTrouble::NoResources),
        ["collect 0 PartialOutputs"]
    );
    worker.collected(job(J1), 0, false);
    assert!(next_results(&mut worker).contains("0+1 exit"));
}

#[test]
fn a_start_that_the_engine_prevents_uses_no_retry_of_the_chunk() {
    for (trouble, retries) in [(StartTrouble::EngineAway, 25), (StartTrouble::NoMount, 300)] {
        let mut worker = a_worker().with_one_load_balancer().build();
        worker.assign(1, job(J1), 0, 1);
        for _ in 0..retries {
            assert_eq!(worker.start_fails(job(J1), 0, trouble), [""; 0]);
            worker.step(Event::SlotProcessEnded { slot: 0 });
            assert!(worker.tick().contains(&"start again in 0".to_owned()));
        }
        assert_eq!(
            worker.start_fails(job(J1), 0, trouble),
            ["collect 0 PartialOutputs"]
        );
        worker.collected(job(J1), 0, false);
        assert!(next_results(&mut worker).contains("0+1 interrupted"));
    }
}

#[test]
fn a_canceled_run_is_never_started_again() {
    let mut worker = a_worker().with_one_load_balancer().build();
    worker.assign(1, job(J1), 0, 2);
    worker.start_fails(job(J1), 0, StartTrouble::SlotNotReady);
    assert_eq!(worker.kill(1, job(J1), 0, 2, 0), ["terminate 1"]);
    assert_eq!(worker.tick()[0], "collect 0 PartialOutputs");
    assert_eq!(
        worker.start_fails(job(J1), 1, StartTrouble::NoResources),
        ["collect 1 PartialOutputs"]
    );
    assert!(
        !worker
            .wait(Duration::from_secs(5))
            .iter()
            .any(|word| word.contains("start"))
    );
}

#[test]
fn a_slot_that_cannot_be_cleaned_stays_occupied() {
    let mut worker = a_worker().slots(1).with_one_load_balancer().build();
    worker.assign(1, job(J1), 0, 2);
    worker.exits(job(J1), 0, RunEnd::Code(0));
    let (_, run) = worker.runs[&(job(J1), 0)];
    assert_eq!(
        worker.step(Event::CleanFailed {
            run,
            is_kept: false
        }),
        [""; 0]
    );
    assert!(
        worker
            .wait(Duration::from_secs(1))
            .contains(&"clean 0".to_owned())
    );
    assert_eq!(
        worker.collected(job(J1), 0, false),
        ["start j1.1 attempt 1 in 0"]
    );
}

#[test]
fn a_run_that_could_not_read_an_input_fails_even_if_its_program_succeeds() {
    let mut worker = a_worker().slots(10).with_one_load_balancer().build();
    worker.assign(1, job(J1), 0, 7);
    worker.assign(2, job(J2), 0, 3);
    worker.exits(job(J1), 2, RunEnd::Code(1));
    assert_eq!(
        worker.step(Event::JobDisturbed {
            job: job(J1),
            by: Disturbance::InputMissing
        }),
        [""; 0]
    );
    worker.exits(job(J1), 0, RunEnd::Signal(7));
    assert_eq!(
        worker.exits(job(J1), 4, RunEnd::Code(0)),
        ["collect 4 PartialOutputs"]
    );
    worker.exits(job(J1), 6, RunEnd::OutOfMemory);
    let (_, missed) = worker.runs[&(job(J2), 2)];
    assert_eq!(
        worker.step(Event::Disturbed {
            run: missed,
            by: Disturbance::InputMissing
        }),
        [""; 0]
    );
    worker.exits(job(J2), 0, RunEnd::Code(1));
    worker.exits(job(J2), 2, RunEnd::Code(0));
    for (job, chunk) in
        [(J1, 0), (J1, 2), (J1, 4), (J1, 6), (J2, 0), (J2, 2)].map(|(id, chunk)| (job(id), chunk))
    {
        worker.collected(job, chunk, false);
    }
    let sent = worker.tick_quietly();
    let expected = [
        "master: batch 1 j1 attempt 1: 0+1 input_missing, 2+1 exit, 4+1 input_missing, 6+1 oom with 0 files",
        "master: batch 2 j2 attempt 1: 0+1 exit, 2+1 input_missing with 0 files",
    ];
    assert_eq!(sent[..2], expected);
    for chunk in [1, 3, 5] {
        worker.exits(job(J1), chunk, RunEnd::Signal(15));
    }
    assert_eq!(
        worker.step(Event::JobDisturbed {
            job: job(J1),
            by: Disturbance::InputMissing
        }),
        [""; 0],
        "no run is left"
    );
    assert_eq!(
        worker.step(Event::Disturbed {
            run: missed,
            by: Disturbance::InputMissing
        }),
        [""; 0],
        "the run has ended"
    );
}

#[test]
fn an_idle_job_is_removed_at_once_while_the_disk_is_almost_full() {
    let mut worker = a_worker().with_one_load_balancer().build();
    worker.assign(1, job(J1), 0, 1);
    assert_eq!(
        worker.step(Event::DiskLow { is_low: true }),
        [""; 0],
        "it has a chunk here"
    );
    worker.ends(job(J1), 0, RunEnd::Code(0));
    worker.leads(scenario::MASTER, 1);
    worker.tick();
    assert!(worker.confirm(1, 9).contains(&"remove j1".to_owned()));
    let waits = worker.assign(2, job(J2), 0, 1);
    assert!(
        !waits.iter().any(|word| word.contains("remove")),
        "its chunk waits for disk space: {waits:?}"
    );
}

#[test]
fn nothing_starts_while_the_disk_is_almost_full() {
    let mut worker = a_worker().with_one_load_balancer().build();
    worker.step(Event::DiskLow { is_low: true });
    let waits = worker.assign(1, job(J1), 0, 1);
    assert_eq!(waits, ["add j1", "lb1: accepted 0+1 epoch 1 seen 1"]);
    let starts = worker.step(Event::DiskLow { is_low: false });
    assert_eq!(starts, ["start j1.0 attempt 1 in 0"]);
    assert_eq!(worker.tick(), ["lb1: idle free 1"]);
}

#[test]
fn a_stream_is_opened_only_to_the_requested_attempt() {
    let mut worker = a_worker().slots(1).with_one_load_balancer().build();
    worker.assign(1, job(J1), 0, 2);
    let order = StreamOrder {
        purpose: StreamPurpose::Stdin.to_record(),
        relay: RelayAddress {
            node: NodeId([8; 16]),
            endpoint: "tcp://relay:7201".into(),
            key: wire::ClientKey([8; 32]),
        },
    };
    let mut open = |chunk, attempt| {
        let request = OpenStream {
            request: 7,
            job_uuid: job(J1),
            chunk,
            attempt,
            ..OpenStream::DEFAULT
        };
        worker.receives(MASTER, request.frame(NodeId([9; 16]), &order.to_record()))
    };

    assert_eq!(open(0, 1), ["open Stdin to j1.0"]);
    assert_eq!(open(0, 2), ["master: stream 7 of attempt 0"]);
    assert_eq!(open(1, 1), ["master: stream 7 of attempt 0"]);
}

#[test]
fn output_is_sent_while_the_requested_attempt_runs() {
    let mut worker = a_worker().slots(1).with_one_load_balancer().build();
    worker.assign(1, job(J1), 0, 2);
    let read = |chunk, attempt, stream, offset, length| {
        let (request, job_uuid) = (7, job(J1));
        ReadOutput {
            request,
            job_uuid,
            chunk,
            attempt,
            stream,
            offset,
            length,
            ..ReadOutput::DEFAULT
        }
        .frame(NodeId([9; 16]), b"")
    };
    assert_eq!(
        worker.receives(MASTER, read(0, 1, 1, 5, 100)),
        ["send 100 bytes of j1.0 in 0: From(Output, 5)"]
    );
    assert_eq!(
        worker.receives(MASTER, read(0, 1, 0, 0, 100)),
        ["send 100 bytes of j1.0 in 0: Latest"]
    );
    let huge = format!("send 65536 bytes of j1.0 in 0: From(Error, {})", u64::MAX);
    assert_eq!(
        worker.receives(MASTER, read(0, 1, 2, u64::MAX, u32::MAX)),
        [huge]
    );
    let empty = ["master: output 7 of attempt 0"];
    assert_eq!(
        worker.receives(MASTER, read(0, 2, 1, 0, 1)),
        empty,
        "another attempt"
    );
    assert_eq!(
        worker.receives(MASTER, read(1, 1, 1, 0, 1)),
        empty,
        "it is queued"
    );
    assert_eq!(
        worker.receives(MASTER, read(9, 1, 1, 0, 1)),
        empty,
        "it is not here"
    );
    assert_eq!(
        worker.receives(MASTER, read(0, 1, 3, 0, 1)),
        empty,
        "there is no such stream"
    );
    worker.exits(job(J1), 0, RunEnd::Code(0));
    assert_eq!(
        worker.receives(MASTER, read(0, 1, 1, 0, 1)),
        empty,
        "its outputs are being collected"
    );
    assert!(
        worker.receives(LB1, read(0, 1, 1, 0, 1))[0].contains("does not accept read_output"),
        "only masters may ask"
    );
}

#[test]
fn a_requeued_program_is_terminated_once_and_reported_as_requeued_unless_it_is_canceled() {
    let mut worker = a_worker().with_one_load_balancer().build();
    worker.assign(1, job(J1), 0, 2);
    let requeue = |chunk, attempt| {
        RequeueChunk {
            request: 7,
            job_uuid: job(J1),
            chunk,
            attempt,
            ..RequeueChunk::DEFAULT
        }
        .frame(NodeId([9; 16]), b"")
    };
    assert_eq!(
        worker.receives(MASTER, requeue(0, 2)),
        ["master: requeued 7: false"],
        "another attempt"
    );
    assert_eq!(
        worker.receives(MASTER, requeue(0, 1)),
        ["master: requeued 7: true", "terminate 0"]
    );
    assert_eq!(
        worker.receives(MASTER, requeue(0, 1)),
        ["master: requeued 7: true"]
    );
    assert_eq!(
        worker.ends(job(J1), 0, RunEnd::Code(0)),
        ["collect 0 PartialOutputs"]
    );
    let sent = worker.tick();
    assert!(
        sent.contains(&"master: batch 1 j1 attempt 1: 0+1 requeued with 0 files".to_owned()),
        "{sent:?}"
    );

    worker.kill(1, job(J1), 1, 1, 5);
    worker.receives(MASTER, requeue(1, 1));
    worker.ends(job(J1), 1, RunEnd::Signal(15));
    let sent = worker.tick();
    assert!(
        sent.contains(&"master: batch 2 j1 attempt 1: 1+1 canceled with 0 files".to_owned()),
        "{sent:?}"
    );
}

#[test]
fn a_repeated_request_sends_its_signal_once() {
    let mut worker = a_worker().with_one_load_balancer().build();
    worker.assign(1, job(J1), 0, 1);
    let signal = |attempt, nonce| {
        wire::SignalChunk {
            request: 7,
            job_uuid: job(J1),
            attempt,
            nonce,
            signal: 10,
            ..wire::SignalChunk::DEFAULT
        }
        .frame(NodeId([9; 16]), b"")
    };
    assert_eq!(
        worker.receives(MASTER, signal(2, 5)),
        ["master: signaled 7: false"],
        "another attempt"
    );
    for nonce in [5, 6] {
        assert_eq!(
            worker.receives(MASTER, signal(1, nonce)),
            ["master: signaled 7: true", "signal 10 to 0"]
        );
    }
    assert_eq!(
        worker.receives(MASTER, signal(1, 5)),
        ["master: signaled 7: true"]
    );
}

#[test]
fn starts_are_reported_at_once_until_there_are_many() {
    let delay = Duration::from_millis(2);
    let mut worker = a_worker()
        .slots(20)
        .with(|settings| settings.start_report_delay = delay)
        .build();
    let is_report = |action: &String| action.starts_with("master: idle");

    let mut reported = Vec::new();
    for chunk in 0..20 {
        worker.assign(u64::from(chunk) + 1, job(J1), chunk, 1);
        let sent = worker.wait(delay);
        if sent.iter().any(is_report) {
            reported.push(chunk);
        }
    }
    assert_eq!(reported, Vec::from_iter(0..9));

    let later = worker.wait(Duration::from_millis(250));
    assert_eq!(later.into_iter().filter(is_report).count(), 1);
}
