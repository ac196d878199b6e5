//! Partial outputs are outputs of a chunk other than its accepted result, such as the outputs of a
//! canceled run. They are kept, but never change the chunk's state.

use master::core::entry::{ArchivedSegment, EpochGrant, Expiry};
use master::core::log;
use master::core::state::{RequestOutcome, State};
use wire::job::{JobSpec, RetryPolicy};
use wire::record::StoredFile;
use wire::result::{Bundle, ChunkResult};
use wire::{Audience, Cause, ChunkRange, ChunkState, FileClass, NodeId, StatusState, WallTime};

use crate::scenario::frames::*;

struct Log(State);

impl Log {
    fn new(spec: JobSpec) -> Self {
        let mut log = Self(State::default());
        log.apply(submit(1, J1, &spec));
        log
    }

    fn apply(&mut self, request: Vec<u8>) -> u64 {
        let entry = log::encode_entry(WallTime(1_000_000), [&request[..]]);
        let outcome = self.0.apply(self.0.index + 1, &entry).outcomes.remove(0);
        self.0.check_invariants();
        assert!(
            State::decode(&self.0.encode()).expect("a valid snapshot") == self.0,
            "a snapshot contains all partial outputs"
        );
        match outcome {
            RequestOutcome::Accepted { .. } => 0,
            RequestOutcome::Changed { changed } => changed,
            other => panic!("{other:?}"),
        }
    }

    /// Reports that a run of chunk 0 has ended on this worker and left a file with this content.
    fn ends(&mut self, worker: NodeId, attempt: u32, cause: Cause, content: &[u8]) -> u64 {
        self.writes(worker, attempt, cause, content, 1_000)
    }

    /// Like `ends`, with the given run time.
    fn writes(
        &mut self,
        worker: NodeId,
        attempt: u32,
        cause: Cause,
        content: &[u8],
        duration_us: u64,
    ) -> u64 {
        let file = a_file(content);
        let bundle = Bundle {
            file: file.file,
            stdout_length: 1,
            ..Bundle::default()
        };
        let result = ChunkResult {
            cause,
            bundle: Some(bundle),
            duration_us,
            ..a_result()
        };
        let runs = [a_run(0, &[result])];
        let mut batch = failed(worker, J1, attempt, &runs).file(file);
        batch.fixed.state = match cause {
            Cause::None => StatusState::Succeeded,
            Cause::Canceled => StatusState::Canceled,
            Cause::WorkerLost => StatusState::WritingBack,
            _ => StatusState::Failed,
        } as u8;
        self.apply(batch.frame())
    }

    /// Reports a periodic checkpoint whose new bytes are `content`, and which refers to the bytes of
    /// `earlier` ones.
    fn saves(&mut self, attempt: u32, content: &[u8], earlier: &[&[u8]], duration_us: u64) -> u64 {
        let contents = StoredFile {
            class: FileClass::Contents,
            ..a_file(content)
        };
        let file = a_file(&[b"logs of ", content].concat());
        let bundle = Bundle {
            file: file.file,
            file_index: 1,
            index_length: 1,
            is_checkpoint: true,
            ..Bundle::default()
        };
        let result = ChunkResult {
            cause: Cause::WorkerLost,
            bundle: Some(bundle),
            duration_us,
            ..a_result()
        };

        let runs = [a_run(0, &[result])];
        let mut batch = failed(W1, J1, attempt, &runs).file(contents).file(file);
        for content in earlier {
            batch = batch.file(StoredFile::reference(a_file(content).file));
        }
        batch.fixed.state = StatusState::WritingBack as u8;
        self.apply(batch.frame())
    }

    fn cancel(&mut self) {
        self.apply(cancel(1, J1, 0, u32::MAX));
    }

    fn state(&self) -> Option<ChunkState> {
        self.0.jobs[&J1].ended_state(0)
    }

    /// Lists the partial outputs by attempt and worker.
    fn partial_outputs(&self) -> Vec<(u32, NodeId)> {
        let all = self.0.jobs[&J1].partial_outputs.read(ChunkRange::new(0, 9));
        all.iter()
            .map(|partial_outputs| (partial_outputs.attempt, partial_outputs.worker))
            .collect()
    }

    fn needed_by(&self, content: &[u8]) -> u64 {
        self.0
            .files
            .get(a_file(content).file)
            .map_or(0, |file| file.needed_by)
    }
}

#[test]
fn partial_outputs_never_change_a_state() {
    let mut log = Log::new(a_spec(2));
    log.ends(W1, 1, Cause::Canceled, b"too early");
    assert_eq!(
        (log.state(), log.partial_outputs()),
        (None, vec![(1, W1)]),
        "kept even before the cancel is logged"
    );
    log.cancel();
    assert_eq!(log.ends(W2, 2, Cause::Canceled, b"a"), 1);
    assert_eq!(log.ends(W2, 2, Cause::Canceled, b"a"), 0, "sent again");
    assert_eq!(
        (log.state(), log.partial_outputs()),
        (Some(ChunkState::Canceled), vec![(1, W1), (2, W2)])
    );
    assert_eq!(log.needed_by(b"a"), 1);
}

#[test]
fn a_result_that_arrives_after_a_cancel_is_kept_as_partial_outputs() {
    for cause in [Cause::None, Cause::Exit] {
        let mut log = Log::new(a_spec(2));
        log.cancel();
        assert_eq!(log.ends(W1, 1, cause, b"complete"), 1);
        assert_eq!(
            (log.state(), log.partial_outputs()),
            (Some(ChunkState::Canceled), vec![(1, W1)])
        );
    }
}

#[test]
fn a_retried_chunk_keeps_the_failed_attempt_as_partial_outputs() {
    let mut log = Log::new(JobSpec {
        retry: RetryPolicy {
            count: 1,
            ..a_spec(1).retry
        },
        ..a_spec(1)
    });
    log.ends(W1, 1, Cause::Exit, b"first");
    log.ends(W2, 2, Cause::None, b"second");
    assert_eq!(
        (log.state(), log.partial_outputs()),
        (Some(ChunkState::Finished), vec![(1, W1)])
    );
    let result = log.0.jobs[&J1].results.read(ChunkRange::one(0))[0];
    assert_eq!((result.worker, result.attempt), (W2, 2));
    // A worker that was considered lost reports the same output as the result, so nothing is added.
    assert_eq!(log.ends(W1, 3, Cause::None, b"second"), 0);
    assert_eq!(log.partial_outputs(), [(1, W1)]);
}

#[test]
fn a_final_failure_is_the_result_and_has_no_partial_outputs() {
    let mut log = Log::new(a_spec(1));
    for changed in [1, 0] {
        assert_eq!(log.ends(W1, 1, Cause::Exit, b"log"), changed);
        assert_eq!(
            (log.state(), log.partial_outputs()),
            (Some(ChunkState::Failed), vec![])
        );
    }
}

#[test]
fn partial_outputs_are_kept_for_an_archived_chunk() {
    let mut log = Log::new(a_spec(1));
    log.cancel();
    let range = ChunkRange::one(0);
    let bytes = log.0.jobs[&J1]
        .segment(range)
        .expect("the chunk has ended")
        .encode();
    let file: StoredFile = a_file(&bytes);
    log.apply(
        ArchivedSegment {
            job: J1,
            range,
            file,
        }
        .frame(),
    );
    log.ends(W1, 1, Cause::Canceled, b"late");
    assert_eq!(
        (log.state(), log.partial_outputs()),
        (Some(ChunkState::Canceled), vec![(1, W1)])
    );
}

#[test]
fn partial_outputs_are_kept_until_their_job_is_deleted() {
    let mut log = Log::new(a_spec(1));
    log.cancel();
    log.ends(W1, 1, Cause::Canceled, b"a");

    let everything_else = Expiry {
        files_before: WallTime(u64::MAX),
        free_bytes: u64::MAX,
        ..Expiry::default()
    };
    log.apply(everything_else.frame());
    assert_eq!(log.needed_by(b"a"), 1);

    log.apply(forget(1, J1));
    assert!(log.0.files.get(a_file(b"a").file).is_none());
}

#[test]
fn deleted_partial_outputs_are_no_longer_shared() {
    let mut log = Log::new(a_spec(1));
    log.cancel();
    log.ends(W1, 1, Cause::Canceled, b"a");
    log.apply(share_job(J1, Audience::Everybody, true));
    let (file, stranger) = (a_file(b"a").file, account("ann"));
    assert!(log.0.may_read(file, stranger));
    log.apply(forget(1, J1));
    assert!(!log.0.may_read(file, stranger));
}

/// Marks the partial output of a running program.
const SO_FAR: Cause = Cause::WorkerLost;

#[test]
fn a_later_save_replaces_an_earlier_one_and_frees_its_file() {
    let mut log = Log::new(JobSpec {
        retry: RetryPolicy {
            count: 1,
            ..a_spec(2).retry
        },
        ..a_spec(2)
    });
    assert_eq!(log.writes(W1, 1, SO_FAR, b"a", 30), 1);
    assert_eq!(log.writes(W1, 1, SO_FAR, b"ab", 60), 1);
    assert_eq!((log.needed_by(b"a"), log.needed_by(b"ab")), (0, 1));
    assert_eq!(
        log.writes(W1, 1, SO_FAR, b"a", 30),
        0,
        "a delayed older save is ignored"
    );
    assert_eq!((log.state(), log.partial_outputs()), (None, vec![(1, W1)]));
    // The program fails and runs again.
    log.writes(W1, 1, Cause::Exit, b"abc", 90);
    assert_eq!(
        (
            log.needed_by(b"ab"),
            log.needed_by(b"abc"),
            log.partial_outputs()
        ),
        (0, 1, vec![(1, W1)])
    );
    assert_eq!(
        log.writes(W1, 1, SO_FAR, b"ab", 99),
        0,
        "a save after the end of its run is ignored"
    );
}

#[test]
fn a_result_replaces_the_partial_output_of_its_run() {
    for cause in [Cause::None, Cause::Exit] {
        let mut log = Log::new(a_spec(1));
        log.writes(W1, 1, SO_FAR, b"a", 30);
        log.ends(W1, 1, cause, b"ab");
        assert_eq!(
            (
                log.partial_outputs(),
                log.needed_by(b"a"),
                log.needed_by(b"ab")
            ),
            (vec![], 0, 1),
            "{cause}"
        );
        assert_eq!(
            log.writes(W2, 2, SO_FAR, b"b", 30),
            1,
            "another attempt, whose worker was lost"
        );
    }
}

#[test]
fn a_chunk_lost_with_its_worker_keeps_output_that_is_recovered_later() {
    let mut log = Log::new(JobSpec {
        retry: RetryPolicy {
            crash_limit: 1,
            ..a_spec(1).retry
        },
        ..a_spec(1)
    });
    log.apply(
        EpochGrant {
            load_balancer: BALANCER,
            boot: boot(1),
            epoch: 1,
        }
        .frame(),
    );
    log.apply(lost(
        1,
        (boot(1), 1),
        (W1, boot(1)),
        &[an_item(J1, 0, 1, 1)],
    ));
    assert_eq!(log.state(), Some(ChunkState::Failed));
    assert_eq!(log.writes(W1, 1, SO_FAR, b"last words", 30), 1);
    assert_eq!(
        (log.state(), log.partial_outputs()),
        (Some(ChunkState::Failed), vec![(1, W1)])
    );
}

#[test]
fn a_checkpoint_keeps_exactly_the_earlier_ones_that_it_refers_to() {
    let mut log = Log::new(a_spec(1));
    log.saves(1, b"first", &[], 1);
    log.saves(1, b"second", &[b"first"], 2);
    log.saves(1, b"third", &[b"first"], 3);
    let needs = |log: &Log| [&b"first"[..], b"second", b"third"].map(|it| log.needed_by(it));
    assert_eq!(needs(&log), [1, 0, 1]);

    assert_eq!(log.saves(1, b"fourth", &[b"second"], 4), 0);
    assert_eq!(needs(&log), [1, 0, 1]);

    log.ends(W1, 1, Cause::None, b"result");
    assert_eq!(needs(&log), [0, 0, 0]);
}

#[test]
fn a_loss_after_a_new_checkpoint_does_not_count_as_a_crash() {
    let mut log = Log::new(a_spec(1));
    let grant = EpochGrant {
        load_balancer: BALANCER,
        boot: boot(1),
        epoch: 1,
    };
    log.apply(grant.frame());
    let mut state_after_loss = |attempt, saves| {
        if saves {
            log.saves(attempt, &[attempt as u8], &[], 1);
        }
        let items = [an_item(J1, 0, 1, attempt)];
        log.apply(lost(1, (boot(1), 1), (W1, boot(1)), &items));
        log.state()
    };

    for attempt in 1..=7 {
        assert_eq!(state_after_loss(attempt, attempt <= 5), None);
    }
    assert_eq!(state_after_loss(8, false), Some(ChunkState::Failed));
}

#[test]
fn a_job_has_started_with_the_attempt_of_its_first_checkpoint() {
    let mut log = Log::new(a_spec(1));
    log.writes(W1, 1, Cause::WorkerLost, b"only logs", 1);
    assert_eq!(log.0.jobs[&J1].started_at, None);

    log.saves(1, b"checkpoint", &[], 2);
    assert_eq!(log.0.jobs[&J1].started_at, a_result().started_at);
}

#[test]
fn outputs_that_are_no_checkpoint_do_not_replace_one() {
    let mut log = Log::new(a_spec(1));
    log.saves(1, b"checkpoint", &[], 1);

    log.writes(W1, 1, Cause::WorkerLost, b"after a crash", 2);
    log.ends(W1, 1, Cause::Exit, b"incomplete");

    assert_eq!(log.state(), Some(ChunkState::Failed));
    assert_eq!(log.needed_by(b"checkpoint"), 1);
}

#[test]
fn the_checkpoint_of_a_later_attempt_deletes_the_files_of_earlier_ones_but_not_their_logs() {
    let mut log = Log::new(a_spec(1));
    log.saves(1, b"first", &[], 1);
    log.saves(2, b"second", &[], 1);

    assert!(log.0.files.get(a_file(b"first").file).is_none());
    assert_eq!(log.needed_by(b"logs of first"), 1);
    assert_eq!(log.needed_by(b"second"), 1);
}
