//! Redundant runs of a job: their placement, and the outcome of a chunk when they differ.

use master::core::entry::EpochGrant;
use master::core::state::{AcceptedJob, RequestOutcome};
use proptest::prelude::*;
use wire::job::{JobAdditions, JobSpec, RedundantRun, RetryPolicy};
use wire::result::{Bundle, ChunkResult};
use wire::{Cause, ChunkState, Hash, JobId, JobState, NodeId, Role};

use crate::apply::Replica;
use crate::scenario::frames::*;

const W3: NodeId = NodeId([0x13; 16]);
const WORKERS: [NodeId; 3] = [W1, W2, W3];

/// Creates a job of `count` chunks, with one redundant run on each of three workers of different
/// owners.
fn three_redundant_runs(count: u32) -> (Replica, Vec<JobId>) {
    let mut replica = Replica::default();
    replica.apply(&[EpochGrant {
        load_balancer: BALANCER,
        boot: boot(1),
        epoch: 1,
    }
    .frame()]);
    for worker in WORKERS {
        replica.apply(&[hello(1, &a_node(worker, Role::Worker, 1))]);
    }
    replica.apply(&[submit(
        1,
        J1,
        &JobSpec {
            redundancy: Some(3),
            retry: RetryPolicy {
                max_fails: Some(0),
                ..a_spec(count).retry
            },
            ..a_spec(count)
        },
    )]);
    let redundant_runs = by_worker(&replica);
    (replica, redundant_runs)
}

/// The redundant runs in the order of their workers.
fn by_worker(replica: &Replica) -> Vec<JobId> {
    let runs = |worker: &NodeId| {
        let on = |job: &&AcceptedJob| {
            job.placement
                .as_ref()
                .is_some_and(|placement| placement.nodes.contains(worker))
        };
        replica
            .state
            .jobs
            .values()
            .find(on)
            .expect("each worker has a redundant run")
            .job
    };
    WORKERS.iter().map(runs).collect()
}

/// A result with an output that consists of this byte.
fn made(byte: u8) -> ChunkResult {
    let bundle = Bundle {
        file: a_file(&[byte]).file,
        stdout_length: 1,
        digest: Hash([byte; 32]),
        ..Bundle::default()
    };
    ChunkResult {
        bundle: Some(bundle),
        ..a_result()
    }
}

/// Reports the outputs of a worker's redundant run, one for each chunk from `first` on.
fn reports(
    replica: &mut Replica,
    worker: usize,
    redundant_runs: &[JobId],
    first: u32,
    outputs: &[u8],
) -> Vec<String> {
    let results: Vec<ChunkResult> = outputs.iter().map(|byte| made(*byte)).collect();
    let mut batch = succeeded(
        WORKERS[worker],
        redundant_runs[worker],
        &[a_run(first, &results)],
    );
    for byte in outputs {
        batch = batch.file(a_file(&[*byte]));
    }
    replica.one(batch.frame()).1
}

#[test]
fn redundant_runs_run_on_workers_of_different_owners_instead_of_the_job() {
    let (replica, redundant_runs) = three_redundant_runs(2);
    let held = "held, priority 0, cap 0, begin 0";
    let free = "priority 0, cap 0, begin 0";
    // All redundant runs have the number of the original job, because programs can read it.
    let expected = [
        &["accepted 1"][..],
        &["accepted 1", "on ", free].repeat(3),
        &["on w11", "on w12", "on w13", held],
    ];
    assert_eq!(replica.events, expected.concat());
    assert!(
        redundant_runs
            .iter()
            .all(|redundant_run| replica.state.jobs[redundant_run].is_hidden)
    );

    let mut replica = Replica::default();
    replica.apply(&[
        hello(1, &a_node(W1, Role::Worker, 1)),
        submit(
            1,
            J1,
            &JobSpec {
                redundancy: Some(2),
                ..a_spec(1)
            },
        ),
    ]);
    let refusal = format!("{:?}", replica.outcomes[1]);
    assert!(
        refusal.contains(
            "--redundancy 2 needs workers of 2 different owners, but the maximum here is 1"
        ),
        "{refusal}"
    );
    let redundant_run = RedundantRun {
        original: J2,
        original_number: 2,
        number: 1,
        seller: None,
        after: Vec::new(),
        is_check: false,
    };
    let forged = submit_with_additions(
        J1,
        &a_spec(1),
        &JobAdditions {
            redundant_run: Some(redundant_run),
            service: None,
        },
    );
    assert!(matches!(replica.one(forged).0, RequestOutcome::Refused(_)));
}

#[test]
fn a_chunk_ends_when_most_redundant_runs_agree_and_its_other_redundant_runs_are_canceled() {
    let (mut replica, redundant_runs) = three_redundant_runs(2);
    assert_eq!(
        reports(&mut replica, 0, &redundant_runs, 0, &[7, 8]),
        ["finished 0+2", "job finished at 6000"]
    );
    assert_eq!(
        reports(&mut replica, 1, &redundant_runs, 1, &[8]),
        ["finished 1+1", "finished 1+1", "canceled 1+1"]
    );
    assert_eq!(
        replica.state.jobs[&J1].ended_state(1),
        Some(ChunkState::Finished)
    );
    assert_eq!(replica.state.jobs[&J1].ended_state(0), None);
    reports(&mut replica, 1, &redundant_runs, 0, &[7]);
    let job = &replica.state.jobs[&J1];
    assert_eq!(
        (job.counts().job_state(), job.files.len()),
        (JobState::Finished, 2)
    );
    assert!(replica.state.jobs.keys().eq([&J1]) && job.redundant_runs.is_empty());
}

#[test]
fn without_a_majority_a_further_owner_runs_the_chunk_once() {
    for (output, state) in [(7, JobState::Finished), (9, JobState::Failed)] {
        let mut replica = Replica::default();
        replica.apply(&WORKERS.map(|worker| hello(1, &a_node(worker, Role::Worker, 1))));
        replica.apply(&[submit(
            1,
            J1,
            &JobSpec {
                redundancy: Some(2),
                ..a_spec(1)
            },
        )]);
        let first = by_worker(&replica);
        reports(&mut replica, 0, &first, 0, &[7]);
        reports(&mut replica, 1, &first, 0, &[8]);
        let added = replica.state.jobs[&J1]
            .redundant_runs
            .iter()
            .copied()
            .find(|redundant_run| !first.contains(redundant_run))
            .expect("a copy");
        assert!(
            replica.state.jobs[&added]
                .placement
                .as_ref()
                .is_some_and(|placement| placement.nodes.iter().eq([&W3]))
        );
        reports(&mut replica, 2, &[added; 3], 0, &[output]);
        let job = &replica.state.jobs[&J1];
        assert_eq!(
            (job.counts().job_state(), job.kept_redundant_runs.len()),
            (state, if output == 7 { 1 } else { 3 })
        );
    }
}

#[test]
fn the_majority_decides_and_a_differing_redundant_run_stays_visible() {
    let (mut replica, redundant_runs) = three_redundant_runs(2);
    reports(&mut replica, 0, &redundant_runs, 0, &[7, 8]);
    reports(&mut replica, 1, &redundant_runs, 0, &[9, 8]);
    reports(&mut replica, 2, &redundant_runs, 0, &[7, 8]);
    let job = &replica.state.jobs[&J1];
    assert_eq!(job.counts().job_state(), JobState::Finished);
    let results = job.results.read(job.range());
    assert_eq!(
        results[0].result.bundle.expect("an output").file,
        a_file(&[7]).file
    );
    // The second worker's redundant run is kept, and is now readable.
    assert!(
        replica
            .state
            .jobs
            .keys()
            .all(|job| [J1, redundant_runs[1]].contains(job))
    );
    assert!(!replica.state.jobs[&redundant_runs[1]].is_hidden);
    let event = replica.state.admin_events.iter().last().expect("an event");
    assert!(
        event
            .text
            .contains("differ from other redundant runs of job 1"),
        "{}",
        event.text
    );
}

#[test]
fn a_redundant_run_is_wrong_where_its_output_is_outvoted_but_not_where_it_fails() {
    let (mut replica, redundant_runs) = three_redundant_runs(3);
    replica.apply(&[failed(W1, redundant_runs[0], 1, &[a_run(0, &[exit(4)])]).frame()]);
    reports(&mut replica, 1, &redundant_runs, 0, &[7, 8, 9]);
    reports(&mut replica, 2, &redundant_runs, 0, &[7]);
    assert!(replica.state.jobs[&redundant_runs[0]].has_differed);
    assert_eq!(replica.state.jobs[&redundant_runs[0]].wrong_chunk, None);

    let (mut replica, redundant_runs) = three_redundant_runs(3);
    reports(&mut replica, 0, &redundant_runs, 0, &[7, 1, 1]);
    reports(&mut replica, 1, &redundant_runs, 0, &[7, 8, 9]);
    reports(&mut replica, 2, &redundant_runs, 1, &[8, 9]);
    assert_eq!(replica.state.jobs[&redundant_runs[0]].wrong_chunk, Some(1));
}

#[test]
fn a_chunk_without_a_majority_fails() {
    let (mut replica, redundant_runs) = three_redundant_runs(1);
    for (worker, output) in [(0, 7), (1, 8), (2, 9)] {
        reports(&mut replica, worker, &redundant_runs, 0, &[output]);
    }
    let job = &replica.state.jobs[&J1];
    let result = job.results.read(job.range())[0].result;
    assert_eq!(
        (job.counts().job_state(), result.cause, result.bundle),
        (JobState::Failed, Cause::Policy, None)
    );
}

#[test]
fn failures_count_towards_the_majority_and_lost_workers_do_not() {
    let (mut replica, redundant_runs) = three_redundant_runs(2);
    let fails = |worker: usize| {
        failed(
            WORKERS[worker],
            redundant_runs[worker],
            1,
            &[a_run(0, &[exit(4)])],
        )
        .frame()
    };
    replica.apply(&[fails(0), fails(1)]);
    let job = &replica.state.jobs[&J1];
    assert_eq!(job.results.read(job.range())[0].result.exit_code, Some(4));
    // More chunks have failed than the job tolerates, so the redundant runs stop too.
    assert_eq!((job.counts().failed, job.counts().aborted), (1, 1));
    assert!(replica.state.jobs_live.is_empty());

    let (mut replica, redundant_runs) = three_redundant_runs(1);
    for (worker, redundant_run) in WORKERS.into_iter().zip(&redundant_runs).take(2) {
        for attempt in 1..=3 {
            replica.apply(&[lost(
                1,
                (boot(1), 1),
                (worker, boot(1)),
                &[an_item(*redundant_run, 0, 1, attempt)],
            )]);
        }
    }
    reports(&mut replica, 2, &redundant_runs, 0, &[7]);
    let job = &replica.state.jobs[&J1];
    assert!(
        job.is_live(),
        "one output is no majority of three, so another owner runs the chunk"
    );
}

#[test]
fn canceling_a_job_ends_its_redundant_runs() {
    let (mut replica, redundant_runs) = three_redundant_runs(4);
    reports(&mut replica, 0, &redundant_runs, 0, &[7]);
    replica.apply(&[cancel(1, J1, 0, 2)]);
    let open = |replica: &Replica, job: JobId| replica.state.jobs[&job].open.len();
    assert_eq!(
        (
            open(&replica, J1),
            open(&replica, redundant_runs[0]),
            open(&replica, redundant_runs[1])
        ),
        (2, 2, 2)
    );
    replica.apply(&[cancel(1, J1, 0, 4)]);
    assert!(replica.state.jobs.keys().eq([&J1]));
}

#[test]
fn a_new_worker_helps_with_one_of_the_redundant_runs() {
    let (mut replica, redundant_runs) = three_redundant_runs(4);
    let (_, events) = replica.one(hello(1, &a_node(NodeId([0x14; 16]), Role::Worker, 1)));
    assert_eq!(events.len(), 2, "{events:?}");
    let nodes = redundant_runs.iter().map(|redundant_run| {
        replica.state.jobs[redundant_run]
            .placement
            .as_ref()
            .expect("a place")
            .nodes
            .len()
    });
    assert_eq!(nodes.sum::<usize>(), 4);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    /// Whatever the order of reports, each chunk ends once, with the majority's output. `Replica`
    /// checks the state after each entry.
    #[test]
    fn every_chunk_gets_the_output_of_the_majority(
        steps in prop::collection::vec((0..3usize, 0..4u32, 0..3u8), 1..40),
        canceled in prop::option::of((0..20usize, 0..4u32)),
    ) {
        let (mut replica, redundant_runs) = three_redundant_runs(4);
        let mut outputs = [[None; 4]; 3];
        let mut is_canceled = [false; 4];
        for (number, (worker, chunk, output)) in steps.into_iter().enumerate() {
            if let Some((_, from)) = canceled.filter(|(at, _)| *at == number) {
                (from..4).for_each(|chunk| is_canceled[chunk as usize] = replica.state.jobs[&J1].open.contains(chunk));
                replica.apply(&[cancel(1, J1, from, 4 - from)]);
            }
            if replica.state.jobs.contains_key(&redundant_runs[worker]) {
                let is_open = replica.state.jobs[&redundant_runs[worker]].open.contains(chunk);
                reports(&mut replica, worker, &redundant_runs, chunk, &[output]);
                outputs[worker][chunk as usize] = outputs[worker][chunk as usize].or(is_open.then_some(output));
            }
        }
        let job = &replica.state.jobs[&J1];
        for chunk in 0..4 {
            let made: Vec<u8> = outputs.iter().filter_map(|of| of[chunk as usize]).collect();
            let expected = match ledger::majority(&made, 3) {
                _ if is_canceled[chunk as usize] => Some(ChunkState::Canceled),
                Some(_) => Some(ChunkState::Finished),
None if made.len() < 3 => None,
                None => Some(ChunkState::Failed),
            };
            // A failure ends the whole job.
            let ended = job.ended_state(chunk);
            prop_assert!(ended == expected || ended == Some(ChunkState::Aborted), "{chunk}: {ended:?}, not {expected:?}");
        }
    }
}
