//! Credit: the resources that chunks hold, prefetching, GPUs, the shared memory, and a worker's end
//! time.

use std::collections::BTreeMap;

use wire::job::Input;
use wire::record::RunLoad;
use wire::{
    Duration, FixedPart, Instant, Kind, NodeId, PeerId, SignalChunk, WallTime, WorkerRequest,
};
use worker::core::{Event, RunEnd};

use crate::scenario::{LB1, MASTER, MASTER2, Scenario, a_worker, job};

const MS: Duration = Duration::from_millis(1);
const MIB: u64 = 1 << 20;

/// Assigns chunks of job 1 that are queued behind `behind` other chunks of the job.
fn prefetch(
    worker: &mut Scenario,
    sequence: u64,
    first: u32,
    count: u32,
    behind: u32,
) -> Vec<String> {
    let request = WorkerRequest {
        sequence,
        behind,
        ..worker.request(job(1), first, count)
    };
    worker.receives(LB1, request.frame(NodeId([9; 16]), &worker.body()))
}

fn succeeds_after(worker: &mut Scenario, chunk: u32, time: Duration) -> Vec<String> {
    let (_, run) = worker.runs[&(job(1), chunk)];
    worker.now = worker.now + time;
    worker.step(Event::Exited {
        run,
        end: RunEnd::Code(0),
        usage: Default::default(),
        at: WallTime(1),
    });
    worker.step(Event::Collected {
        run,
        is_kept: false,
    })
}

/// Reports how much memory the first chunks of job 1 use, in MiB.
fn measure(worker: &mut Scenario, used: &[u64]) {
    let load = |(chunk, mib): (u32, &u64)| {
        (
            worker.runs[&(job(1), chunk)].1,
            RunLoad {
                cpus_milli: 0,
                memory: mib * MIB,
                totals: None,
            },
        )
    };
    let loads: BTreeMap<u64, RunLoad> = (0..).zip(used).map(load).collect();
    worker.step(Event::Measured { loads: &loads });
}

fn results(worker: &mut Scenario) -> String {
    let sent = [worker.leads(MASTER, 1), worker.wait(500 * MS)].concat();
    sent.into_iter()
        .filter(|line| line.starts_with("master: batch"))
        .collect()
}

#[test]
fn a_chunk_holds_its_resources_while_its_inputs_are_fetched() {
    let mut worker = a_worker().with_one_load_balancer().build();
    worker.spec.inputs.files = vec![Input {
        file_length: 3,
        path: "a".into(),
        ..Input::default()
    }];
    worker.spec.limits.memory = Some(1 << 30);
    worker.assign(1, job(1), 0, 1);
    let free = worker.credit().capacity.free;
    assert_eq!(
        (free.cpus_milli, free.memory, worker.worker.running_count()),
        (1_000, 3 << 30, 0)
    );
}

#[test]
fn freed_resources_are_reported_once_per_turn() {
    let mut worker = a_worker().with_one_load_balancer().build();
    worker.assign(1, job(1), 0, 2);
    assert_eq!(worker.tick(), ["lb1: idle free 0"]);
    worker.ends(job(1), 0, RunEnd::Code(0));
    worker.ends(job(1), 1, RunEnd::Code(0));
    assert_eq!(
        worker.tick().last().map(String::as_str),
        Some("lb1: idle free 2")
    );
    assert_eq!(worker.tick(), [""; 0]);
}

#[test]
fn prefetched_chunks_hold_nothing_and_take_over_the_resources_of_their_job() {
    let mut worker = a_worker().with_one_load_balancer().build();
    worker.assign(1, job(1), 0, 1);
    assert_eq!(
        prefetch(&mut worker, 2, 1, 30, 1).len(),
        1,
        "nothing starts on the free CPU"
    );
    let credit = worker.credit();
    assert_eq!(
        (
            credit.capacity.free.cpus_milli,
            credit.jobs[0].holding,
            credit.jobs[0].prefetched
        ),
        (1_000, 1, 30)
    );
    assert_eq!(
        credit.jobs[0].prefetch_window(1),
        0,
        "no success was measured"
    );
    assert_eq!(
        succeeds_after(&mut worker, 0, 5 * MS),
        ["start j1.1 attempt 1 in 0"]
    );
    assert_eq!(worker.credit().jobs[0].prefetch_window(1), 20);
    worker.wait(101 * MS);
    assert_eq!(
        worker.credit().jobs[0].prefetch_window(1),
        0,
        "this chunk is not short"
    );
}

#[test]
fn failures_say_nothing_about_the_pace_of_a_job() {
    let mut worker = a_worker().with_one_load_balancer().build();
    worker.assign(1, job(1), 0, 2);
    worker.ends(job(1), 0, RunEnd::NotStarted { exit_code: 127 });
    let credit = worker.credit();
    assert_eq!(
        (
            credit.streaks[&wire::AccountId::First].failures.len(),
            credit.jobs[0].chunk_time_us
        ),
        (1, None)
    );
}

#[test]
fn only_a_run_that_started_after_the_first_of_five_failures_ends_their_streak() {
    let mut worker = a_worker().slots(7).with_one_load_balancer().build();
    worker.assign(1, job(1), 0, 7);
    for chunk in 1..=5 {
        worker.ends(job(1), chunk, RunEnd::Code(1));
    }

    worker.ends(job(1), 0, RunEnd::Code(0));
    assert_eq!(worker.credit().streaks.len(), 1);
    worker.ends(job(1), 6, RunEnd::Code(0));
    assert_eq!(worker.credit().streaks.len(), 0);
}

#[test]
fn a_preempted_run_gets_at_most_30_seconds_and_its_resources_stay_reserved() {
    let mut worker = a_worker().with_one_load_balancer().build();
    worker.spec.requirements.is_preemptible = true;
    worker.spec.limits.grace_ms = 100_000;
    worker.assign(1, job(1), 0, 3);
    worker.spec.requirements.is_preemptible = false;
    worker.assign(2, job(2), 0, 1);

    let kill = "kill 1".to_owned();
    assert!(!worker.wait_quietly(29_999 * MS).contains(&kill));
    assert_eq!(worker.credit().jobs[1].queued_at, None);
    assert!(worker.wait_quietly(MS).contains(&kill));

    worker.exits(job(1), 1, RunEnd::Signal(9));
    assert_eq!(
        worker.collected(job(1), 1, false),
        ["start j2.0 attempt 1 in 1"]
    );
}

#[test]
fn a_cpu_runs_ten_chunks_of_a_tenth() {
    let mut worker = a_worker()
        .with_one_load_balancer()
        .with(|settings| settings.memory = 16 << 30)
        .build();
    worker.spec.limits.cpus_milli = 100;
    worker.assign(1, job(1), 0, 20);
    assert_eq!(
        (
            worker.worker.running_count(),
            worker.credit().capacity.free.cpus_milli
        ),
        (20, 0)
    );
}

#[test]
fn fractions_of_a_gpu_fill_one_device_first() {
    let mut worker = a_worker()
        .slots(4)
        .with_one_load_balancer()
        .with(|settings| settings.offer.gpus = 2)
        .build();
    worker.spec.requirements.gpus_milli = 400;
    worker.assign(1, job(1), 0, 3);
    let free: Vec<u64> = worker
        .credit()
        .capacity
        .devices
        .iter()
        .map(|device| device.free_milli)
        .collect();
    assert_eq!(free, [200, 600]);
}

#[test]
fn a_chunk_with_a_memory_limit_waits_for_memory_that_others_are_using() {
    let mut worker = a_worker().with_one_load_balancer().build();
    worker.assign(1, job(1), 0, 1);
    measure(&mut worker, &[3_500]);
    worker.spec.limits.memory = Some(1 << 30);
    assert_eq!(worker.assign(2, job(2), 0, 1).len(), 2, "it does not start");
    assert_eq!(
        worker.ends(job(1), 0, RunEnd::Code(0)).len(),
        2,
        "it starts"
    );
}

#[test]
fn when_the_shared_memory_runs_out_only_a_chunk_above_its_part_is_to_blame() {
    let out_of_memory = || {
        let mut worker = a_worker().with_one_load_balancer().build();
        worker.assign(1, job(1), 0, 2);
        measure(&mut worker, &[1_000, 3_000]);
        // The kernel has chosen a process of the smaller chunk.
        assert_eq!(
            worker.exits(job(1), 0, RunEnd::OutOfMemory),
            ["kill 1", "collect 0 PartialOutputs"]
        );
        worker
    };
    let mut worker = out_of_memory();
    worker.collected(job(1), 0, false);
    assert!(results(&mut worker).contains("0+1 interrupted"));
    let mut worker = out_of_memory();
    worker.ends(job(1), 1, RunEnd::Signal(9));
    assert!(results(&mut worker).contains("1+1 oom"));
}

#[test]
fn a_chunk_that_grows_too_fast_to_be_measured_does_not_run_again_for_ever() {
    let mut worker = a_worker().with_one_load_balancer().build();
    worker.assign_as(LB1, 1, 1, job(1), 0, 1, 4);
    worker.ends(job(1), 0, RunEnd::OutOfMemory);
    assert!(results(&mut worker).contains("0+1 oom"));
}

#[test]
fn at_its_end_a_worker_returns_its_chunks_and_starts_none_that_would_pass_it() {
    let end = Instant(10_000_000);
    let mut worker = a_worker()
        .with_one_load_balancer()
        .with(|settings| settings.ends_at = Some(end))
        .build();
    worker.assign(1, job(1), 0, 1);
    worker.spec.limits.time_limit_ms = Some(11_000);
    assert_eq!(worker.assign(2, job(2), 0, 1).len(), 2, "it does not start");
    assert_eq!(worker.wait_quietly(10_000 * MS), ["terminate 0"]);
    worker.ends(job(1), 0, RunEnd::Code(0));
    assert!(results(&mut worker).contains("0+1 worker_ended"));
    assert!(!worker.worker.is_over());
    worker.confirm(1, 9);
    assert!(worker.worker.is_over());
}

#[test]
fn an_ephemeral_worker_leaves_when_it_is_idle_or_has_no_leader() {
    let an_ephemeral_worker = || {
        let limits = (Some(3_000 * MS), Some(9_000 * MS));
        a_worker()
            .with_one_load_balancer()
            .with(|it| (it.idle_max, it.leaderless_max) = limits)
            .build()
    };
    let mut idle = an_ephemeral_worker();
    idle.wait(2_000 * MS);
    assert!(!idle.worker.is_over());
    idle.wait(2_000 * MS);
    assert_eq!(idle.worker.end_reason(), Some("it is idle"));

    let mut busy = an_ephemeral_worker();
    busy.assign(1, job(1), 0, 1);
    for _ in 0..20 {
        busy.leads(MASTER, 1);
        busy.wait(1_000 * MS);
    }
    assert!(!busy.worker.is_over());
    busy.wait(13_000 * MS);
    assert_eq!(busy.worker.end_reason(), Some("no master answers"));
}

/// Assigns a self-test as job 2, whose input is already staged.
fn start_self_test(worker: &mut Scenario, sequence: u64) -> Vec<String> {
    worker.spec = job::self_test("w1");
    worker.chunk_count = 1;
    worker.assign(sequence, job(2), 0, 1);
    worker.step(Event::Staged { job: job(2) })
}

#[test]
fn a_self_test_starts_on_a_full_worker_and_cannot_be_suspended() {
    let mut worker = a_worker()
        .with(|it| it.offer.default_memory = 2 << 30)
        .build();
    worker.assign(1, job(1), 0, 2);
    let free = worker.credit().capacity.free;
    assert_eq!((free.cpus_milli, free.memory), (0, 0));

    start_self_test(&mut worker, 2);
    assert_eq!(worker.worker.running_count(), 3);

    let stop = SignalChunk {
        request: 1,
        job_uuid: job(2),
        attempt: 1,
        signal: 19,
        ..SignalChunk::DEFAULT
    };
    let actions = worker.receives(MASTER, stop.frame(NodeId::NIL, b""));
    assert!(
        matches!(&actions[..], [only] if only.ends_with("signaled 1: false")),
        "{actions:?}"
    );
}

#[test]
fn a_self_test_does_not_keep_an_ephemeral_worker_alive() {
    let mut ephemeral_worker = a_worker().with(|it| it.idle_max = Some(3_000 * MS)).build();
    ephemeral_worker.wait(2_000 * MS);
    start_self_test(&mut ephemeral_worker, 1);
    assert_eq!(ephemeral_worker.worker.running_count(), 1);

    ephemeral_worker.wait(2_000 * MS);
    assert_eq!(ephemeral_worker.worker.end_reason(), Some("it is idle"));
}

#[test]
fn the_capability_report_is_sent_after_a_change_and_to_a_new_leader() {
    let mut worker = a_worker().build();
    assert_eq!(capability_reports_after_tick(&mut worker), []);

    worker.step(Event::Dialed {
        unreachable: Vec::new(),
    });
    assert_eq!(capability_reports_after_tick(&mut worker), [MASTER]);
    assert_eq!(capability_reports_after_tick(&mut worker), []);

    worker.leads(MASTER2, 9);
    assert_eq!(capability_reports_after_tick(&mut worker), [MASTER2]);
}

/// The peers to which the next tick sends a capability report.
fn capability_reports_after_tick(worker: &mut Scenario) -> Vec<PeerId> {
    worker.frames.clear();
    worker.tick();
    worker
        .frames
        .iter()
        .filter(|(_, frame)| frame[0] == Kind::WorkerCapabilityReport as u8)
        .map(|(to, _)| *to)
        .collect()
}
