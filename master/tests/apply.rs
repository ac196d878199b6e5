//! How logged requests change jobs. Whatever the order of requests, each chunk ends only once.

mod dependencies;
mod retries;

use master::core::entry::{CANCEL_RUNNING_MAX, EpochGrant};
use master::core::log;
use master::core::state::{Epoch, RequestOutcome, State};
use proptest::prelude::*;
use wire::change::JobStep;
use wire::event::LogEvent;
use wire::job::{Dependency, JobSpec, RetryOn, RetryPolicy, StartRules};
use wire::result::ChunkResult;
use wire::{
    AccountId, Cause, ChunkRange, ChunkState, DependencyKind, FixedPart, JobId, JobState, Lost,
    NodeId, Role, WallTime,
};

use crate::scenario::MASTER;
use crate::scenario::frames::*;

/// A state, with the outcomes and events of its last entry.
#[derive(Default)]
pub struct Replica {
    pub state: State,
    pub outcomes: Vec<RequestOutcome>,
    /// The events as text, for comparison.
    pub events: Vec<String>,
    /// Time that has passed between entries, in microseconds.
    pub waited_us: u64,
}

impl Replica {
    /// Applies an entry with these requests. Entry n has the timestamp n milliseconds.
    pub fn apply(&mut self, requests: &[Vec<u8>]) -> &mut Self {
        let index = self.state.index + 1;
        let entry = log::encode_entry(
            WallTime(index * 1_000 + self.waited_us),
            requests.iter().map(|frame| &frame[..]),
        );
        let applied = self.state.apply(index, &entry);
        self.outcomes = applied.outcomes;
        self.events = applied.events.iter().map(word).collect();
        self.state.check_invariants();
        let bytes = self.state.encode();
        let read = State::decode(&bytes).expect("a valid snapshot");
        assert!(
            read.encode() == bytes && read.index == self.state.index,
            "a snapshot contains the whole state"
        );
        self
    }

    pub fn one(&mut self, request: Vec<u8>) -> (RequestOutcome, Vec<String>) {
        self.apply(&[request]);
        (self.outcomes[0].clone(), self.events.clone())
    }

    fn job(&self) -> &master::core::state::AcceptedJob {
        &self.state.jobs[&J1]
    }

    fn state_of(&self, chunk: u32) -> (Option<ChunkState>, u32, u32) {
        let tries = self.job().tries.of(chunk);
        (self.job().ended_state(chunk), tries.attempt, tries.crashes)
    }
}

fn word(event: &LogEvent<'_>) -> String {
    let list = |ranges: &[ChunkRange]| {
        ranges
            .iter()
            .map(|range| format!("{}+{}", range.first, range.count))
            .collect::<Vec<_>>()
            .join(",")
    };

    match event {
        LogEvent::JobAccepted { number, .. } => format!("accepted {number}"),
        LogEvent::GraphAccepted { number, .. } => format!("accepted graph {number}"),
        LogEvent::QuotasChanged { .. } => "quotas".into(),
        LogEvent::ChunksEnded { state, ranges, .. } => format!("{state} {}", list(ranges)),
        LogEvent::HolderFreed {
            worker,
            attempt_max,
            ranges,
            ..
        } => {
            format!(
                "freed w{:x} ≤{} {}",
                worker.0[0],
                *attempt_max as i32,
                list(ranges)
            )
        }
        LogEvent::ChunksWaiting {
            attempt,
            wait_ms: 0,
            ranges,
            ..
        } => {
            format!("waiting for {attempt}: {}", list(ranges))
        }
        LogEvent::ChunksWaiting {
            attempt,
            wait_ms,
            ranges,
            ..
        } => {
            format!("waiting {wait_ms} ms for {attempt}: {}", list(ranges))
        }
        LogEvent::JobEnded { state, at, .. } => format!("job {state} at {}", at.0),
        LogEvent::EpochGranted { epoch, .. } => format!("epoch {epoch}"),
        LogEvent::NodeRegistered { node } => format!("registered {}", node.name),
        LogEvent::ChunksLeased { range, .. } => format!("leased {}", range.first),
        LogEvent::JobSnapshot { .. } => "snapshot".into(),
        LogEvent::JobPlaced {
            nodes,
            is_exclusive,
            ..
        } => {
            let nodes: Vec<String> = nodes
                .iter()
                .map(|node| format!("w{:x}", node.0[0]))
                .collect();
            format!(
                "{} {}",
                if *is_exclusive { "alone on" } else { "on" },
                nodes.join(",")
            )
        }
        LogEvent::ChunksBlocked { ranges, .. } => format!("blocked {}", list(ranges)),
        LogEvent::ChunksReleased { ranges, .. } => format!("released {}", list(ranges)),
        LogEvent::JobChanged { control, .. } => {
            let held = if control.is_held { "held, " } else { "" };
            format!(
                "{held}priority {}, cap {}, begin {}",
                control.priority,
                control.running_max.unwrap_or(0),
                control.begin_at.map_or(0, |at| at.0)
            )
        }
    }
}

/// A state with epoch 1 for the first boot of the load balancer, and a job.
fn a_replica(spec: JobSpec) -> Replica {
    let mut replica = Replica::default();
    replica.apply(&[
        EpochGrant {
            load_balancer: BALANCER,
            boot: boot(1),
            epoch: 1,
        }
        .frame(),
        submit(1, J1, &spec),
    ]);
    replica
}

const fn changed(changed: u64) -> RequestOutcome {
    RequestOutcome::Changed { changed }
}

fn words(list: &[&str]) -> Vec<String> {
    list.iter().map(|word| word.to_string()).collect()
}

#[test]
fn jobs_are_numbered_in_log_order_and_a_repeated_submit_gets_the_same_answer() {
    let mut replica = a_replica(a_spec(4));
    let first = RequestOutcome::Accepted {
        job: J1,
        number: 1,
        index: 1,
    };
    assert_eq!(replica.outcomes[1], first);
    assert_eq!(
        replica.one(submit(9, J2, &a_spec(1))),
        (
            RequestOutcome::Accepted {
                job: J2,
                number: 2,
                index: 2
            },
            words(&["accepted 2"])
        )
    );
    assert_eq!(replica.one(submit(77, J1, &a_spec(4))), (first, vec![]));
    let (outcome, events) = replica.one(submit(1, J1, &a_spec(5)));
    assert!(
        matches!(outcome, RequestOutcome::ExistsDifferent { .. }) && events.is_empty(),
        "{outcome:?}"
    );
}

#[test]
fn a_success_of_any_attempt_counts_and_the_first_accepted_wins() {
    let mut replica = a_replica(a_spec(4));
    let mut early = succeeded(W1, J1, &[a_run(0, &[a_result(), a_result()])]);
    early.fixed.attempt = 7;
    assert_eq!(
        replica.one(early.frame()),
        (changed(2), words(&["finished 0+2"]))
    );

    let late = succeeded(W2, J1, &[a_run(1, &[a_result(), a_result()])]);
    assert_eq!(
        replica.one(late.frame()),
        (changed(1), words(&["finished 2+1"]))
    );
    let workers: Vec<NodeId> = replica
        .job()
        .results
        .read(ChunkRange::new(0, 4))
        .iter()
        .map(|accepted| accepted.worker)
        .collect();
    assert_eq!(workers, [W1, W1, W2]);
    assert_eq!(replica.one(late.frame()), (changed(0), vec![]));
}

#[test]
fn the_last_chunk_ends_the_job_at_the_stamp_of_its_entry() {
    let mut replica = a_replica(a_spec(1));
    let (_, events) = replica.one(succeeded(W1, J1, &[a_run(0, &[a_result()])]).frame());
    assert_eq!(events, ["finished 0+1", "job finished at 2000"]);
    assert_eq!(
        (replica.job().started_at, replica.job().finished_at),
        (time(5_000), time(2_000))
    );
    assert!(replica.state.jobs_live.is_empty());
}

#[test]
fn a_chunk_that_never_started_does_not_set_the_start_of_its_job() {
    let mut replica = a_replica(a_spec(4));
    let never = ChunkResult {
        started_at: None,
        ..exit(1)
    };
    replica.one(failed(W1, J1, 1, &[a_run(0, &[never])]).frame());
    assert_eq!(replica.job().started_at, None);
    replica.one(succeeded(W1, J1, &[a_run(1, &[a_result()])]).frame());
    replica.one(failed(W1, J1, 1, &[a_run(2, &[never])]).frame());
    assert_eq!(replica.job().started_at, Some(WallTime(5_000)));
}

#[test]
fn a_failure_of_an_earlier_attempt_only_frees_its_holder() {
    let mut replica = a_replica(a_spec(2));
    replica.apply(&[lost(
        1,
        (boot(1), 1),
        (W1, boot(1)),
        &[an_item(J1, 0, 1, 1)],
    )]);
    let (outcome, events) = replica.one(failed(W2, J1, 1, &[a_run(0, &[exit(1)])]).frame());
    assert_eq!(
        (outcome, events),
        (changed(0), words(&["freed w12 ≤1 0+1"]))
    );
    assert_eq!(replica.state_of(0), (None, 2, 1));
}

#[test]
fn a_cancel_ends_all_open_chunks() {
    let mut replica = a_replica(a_spec(10));
    replica.apply(&[succeeded(W1, J1, &[a_run(4, &[a_result()])]).frame()]);
    assert_eq!(
        replica.one(cancel(1, J1, 3, 4)),
        (changed(3), words(&["canceled 3+1,5+2"]))
    );
    let (outcome, events) = replica.one(cancel(1, J1, 0, u32::MAX));
    assert_eq!(
        (outcome, events),
        (
            changed(6),
            words(&["canceled 0+3,7+3", "job canceled at 4000"])
        )
    );
    assert_eq!(
        replica.one(cancel(1, J1, 0, u32::MAX)),
        (changed(0), vec![])
    );
    let late = succeeded(W1, J1, &[a_run(0, &[a_result()])]);
    assert_eq!(replica.one(late.frame()), (changed(0), vec![]));
    assert_eq!(
        replica.one(cancel(1, J2, 0, 1)),
        (RequestOutcome::UnknownJob { job: J2 }, vec![])
    );
}

#[test]
fn a_cancel_records_where_its_chunks_ran() {
    let mut replica = a_replica(a_spec(20));
    replica.apply(&[
        succeeded(W1, J1, &[a_run(2, &[a_result()])]).frame(),
        lost(1, (boot(1), 1), (W1, boot(1)), &[an_item(J1, 4, 1, 1)]),
    ]);
    let running = [
        running(1, 3, 1, W1, 700),
        running(4, 1, 1, W1, 800),
        running(6, 1, 1, W2, 0),
        running(9, 1, 1, W2, 900),
        running(18, 90, 1, W2, 600),
    ];
    let (outcome, events) = replica.one(cancel_running(0, 8, &running));
    assert_eq!(
        (outcome, events),
        (changed(7), words(&["canceled 0+2,3+5"]))
    );
    let ran = |replica: &Replica, chunk| {
        let run = replica.job().canceled.of(chunk)?;
        Some((
            run.worker,
            run.started_at.map_or(0, |at| at.0),
            run.canceled_at.0,
        ))
    };
    // Chunk 2 had finished, the attempt of chunk 4 was already lost, and 9 and 18 are outside the
    // canceled range.
    let answers: Vec<_> = (0..20)
        .filter_map(|chunk| ran(&replica, chunk).map(|ran| (chunk, ran)))
        .collect();
    assert_eq!(
        answers,
        [
            (1, (W1, 700, 3_000)),
            (3, (W1, 700, 3_000)),
            (6, (W2, 0, 3_000))
        ]
    );
    assert_eq!(replica.job().started_at, time(700));

    replica.apply(&[cancel_running(0, u32::MAX, &running[4..])]);
    assert_eq!(
        (ran(&replica, 1), ran(&replica, 9)),
        (Some((W1, 700, 3_000)), None)
    );
    assert_eq!(ran(&replica, 19), Some((W2, 600, 4_000)));
    let again = replica.one(cancel_running(0, u32::MAX, &[running[2]]));
    assert_eq!(
        (again.0, ran(&replica, 6)),
        (changed(0), Some((W2, 0, 3_000)))
    );
}

#[test]
fn a_cancel_with_invalid_running_ranges_is_refused() {
    let mut replica = a_replica(a_spec(9));
    let one = running(3, 2, 1, W1, 0);
    let wrong = [
        vec![running(3, 0, 1, W1, 0)],
        vec![one, one],
        vec![one, running(0, 1, 1, W1, 0)],
        vec![running(u32::MAX, 2, 1, W1, 0)],
        (0..=CANCEL_RUNNING_MAX as u32)
            .map(|chunk| running(chunk, 1, 1, W1, 0))
            .collect(),
    ];
    for ranges in &wrong {
        let outcome = replica.one(cancel_running(0, 9, ranges)).0;
        assert!(
            matches!(outcome, RequestOutcome::Refused(_)),
            "{outcome:?} for {:?}",
            ranges[0]
        );
    }
    assert_eq!(replica.job().counts().waiting, 9);
}

#[test]
fn a_job_is_aborted_when_more_chunks_failed_than_it_allows() {
    let mut replica = a_replica(JobSpec {
        retry: RetryPolicy {
            max_fails: Some(1),
            ..a_spec(9).retry
        },
        ..a_spec(9)
    });
    let (_, events) = replica.one(failed(W1, J1, 1, &[a_run(0, &[exit(1)])]).frame());
    assert_eq!(events, ["freed w11 ≤1 0+1", "failed 0+1"]);
    let (outcome, events) = replica.one(failed(W1, J1, 1, &[a_run(4, &[exit(1)])]).frame());
    assert_eq!(outcome, changed(8));
    assert_eq!(
        events,
        [
            "freed w11 ≤1 4+1",
            "failed 4+1",
            "aborted 1+3,5+4",
            "job aborted at 3000"
        ]
    );
    assert_eq!(replica.job().counts().job_state(), JobState::Aborted);
}

#[test]
fn a_job_can_be_held_released_and_changed_until_it_ends() {
    let mut replica = a_replica(a_spec(1));
    let changes = [
        (JobStep::Hold, "held, priority 0, cap 0, begin 0"),
        (
            JobStep::SetPriority(-2),
            "held, priority -2, cap 0, begin 0",
        ),
        (
            JobStep::SetRunningMax(Some(3)),
            "held, priority -2, cap 3, begin 0",
        ),
        (
            JobStep::BeginAt(time(9)),
            "held, priority -2, cap 3, begin 9",
        ),
        (JobStep::Release, "priority -2, cap 3, begin 9"),
    ];
    for (step, event) in changes {
        assert_eq!(
            replica.one(change_job(J1, step)),
            (changed(1), words(&[event]))
        );
        assert_eq!(
            replica.one(change_job(J1, step)),
            (changed(0), vec![]),
            "the same again"
        );
    }
    assert!(matches!(
        replica
            .one(change_job(J1, JobStep::SetRunningMax(Some(0))))
            .0,
        RequestOutcome::Refused(_)
    ));
    replica.apply(&[cancel(1, J1, 0, 1)]);
    assert_eq!(
        replica.one(change_job(J1, JobStep::Hold)),
        (changed(0), vec![])
    );
}

#[test]
fn results_of_an_unknown_job_or_chunk_are_refused() {
    let mut replica = a_replica(a_spec(2));
    let unknown = succeeded(W1, J2, &[a_run(0, &[a_result()])]);
    assert_eq!(
        replica.one(unknown.frame()),
        (RequestOutcome::UnknownJob { job: J2 }, vec![])
    );
    let beyond = succeeded(
        W1,
        J1,
        &[a_run(0, &[a_result()]), a_run(1, &[a_result(), a_result()])],
    );
    let (outcome, events) = replica.one(beyond.frame());
    assert!(matches!(outcome, RequestOutcome::Refused(_)) && events.is_empty());
    assert_eq!(replica.state_of(0).0, None);
}

#[test]
fn a_file_is_recorded_once_and_gains_replicas() {
    let mut replica = Replica::default();
    let mut file = a_file(b"content");
    assert_eq!(replica.one(record_file(1, &file)).0, changed(1));
    assert_eq!(replica.one(record_file(1, &file)).0, changed(0));
    file.receipts[0].node = W1;
    assert_eq!(replica.one(record_file(1, &file)).0, changed(1));
    assert_eq!(
        replica
            .state
            .files
            .record(file.file, AccountId::First)
            .unwrap()
            .replicas,
        2
    );
    let other = wire::record::StoredFile {
        length: 3,
        ..file.clone()
    };
    assert!(matches!(
        replica.one(record_file(1, &other)).0,
        RequestOutcome::ExistsDifferent { .. }
    ));
    let misnamed = wire::record::StoredFile {
        hash: a_hash(3),
        ..file
    };
    assert!(matches!(
        replica.one(record_file(1, &misnamed)).0,
        RequestOutcome::Refused(_)
    ));
}

#[test]
fn the_newest_boot_of_a_node_is_registered() {
    let mut replica = Replica::default();
    assert_eq!(
        replica.one(hello(1, &a_node(W1, Role::Worker, 2))).0,
        changed(1)
    );
    assert_eq!(
        replica.state.nodes_version, 0,
        "`node_welcome` does not list workers"
    );
    assert_eq!(
        replica.one(hello(1, &a_node(W1, Role::Worker, 2))),
        (changed(0), vec![])
    );
    assert_eq!(
        replica.one(hello(1, &a_node(W1, Role::Worker, 1))),
        (changed(0), vec![])
    );
    assert_eq!(replica.state.nodes[&W1].boot, boot(2));
    replica.apply(&[hello(1, &a_node(STORAGE, Role::Storage, 1))]);
    assert_eq!(replica.state.nodes_version, 1);
    replica.apply(&[hello(1, &a_node(MASTER, Role::Master, 1))]);
    assert_eq!(replica.state.nodes_version, 2);
}

#[test]
fn the_stamp_never_decreases() {
    let mut state = State::default();
    state.apply(1, &log::encode_entry(WallTime(500), []));
    state.apply(2, &log::encode_entry(WallTime(400), []));
    assert_eq!(state.stamp, WallTime(500));
}

#[test]
fn a_job_of_four_billion_chunks_is_cheap() {
    let count = u32::MAX;
    let mut replica = a_replica(a_spec(count));
    replica.apply(&[lost(
        1,
        (boot(1), 1),
        (W1, boot(1)),
        &[an_item(J1, 0, count, 1)],
    )]);
    assert_eq!(replica.state_of(count - 1), (None, 2, 1));
    assert_eq!(
        replica.one(cancel(1, J1, 0, count)).0,
        changed(u64::from(count))
    );
    assert!(replica.state.encode().len() < 2_000_000);
}

proptest! {
    #[test]
    fn each_chunk_ends_once_and_events_match_the_state(
        requests in proptest::collection::vec(a_request(12), 1..60),
        max_fails in proptest::option::of(3u32..12),
    ) {
        let mut replica = a_replica(JobSpec { retry: RetryPolicy { count: 2, max_fails, ..a_spec(12).retry }, ..a_spec(12) });
        let mut answers = [None; 12];
        for request in requests {
            let before: Vec<_> = (0..12).map(|chunk| replica.state_of(chunk)).collect();
            let index = replica.state.index + 1;
            let entry = log::encode_entry(WallTime(index), [&request[..]]);
            for event in replica.state.apply(index, &entry).events {
                if let LogEvent::ChunksEnded { state, ranges, .. } = event {
                    for chunk in ranges.iter().flat_map(|range| range.chunks()) {
                        prop_assert_eq!(answers[chunk as usize].replace(state), None, "each chunk ends once");
                    }
                }
            }
            replica.state.check_invariants();
            for (chunk, (state, attempt, _)) in (0..).zip(before) {
                let now = replica.state_of(chunk);
                prop_assert!(state.is_none() || now.0 == state, "chunk {} left {:?}", chunk, state);
                prop_assert!(now.1 >= attempt && now.2 < now.1.max(4));
                prop_assert_eq!(answers[chunk as usize], now.0);
            }
        }
    }

}
