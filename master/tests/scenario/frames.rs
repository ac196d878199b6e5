//! Builders for requests to masters, and random requests.

use master::core::entry::{Cancel, RunningRange};
use proptest::prelude::*;
use wire::result::{Bundle, ChunkResult};
use wire::{Cause, ChunkRange, NodeId, StatusState, WallTime};

pub use super::messages::*;

/// A time in microseconds; 0 = none.
pub fn time(micros: u64) -> Option<WallTime> {
    (micros > 0).then_some(WallTime(micros))
}

/// Builds the leader's request to cancel chunks of J1, of which the chunks in `running` were
/// running.
pub fn cancel_running(first: u32, count: u32, running: &[RunningRange]) -> Vec<u8> {
    Cancel {
        job: J1,
        range: ChunkRange::new(first, count),
        running: running.to_vec(),
    }
    .frame()
}

/// A running range in a cancel.
pub fn running(
    first: u32,
    count: u32,
    attempt: u32,
    worker: NodeId,
    started_at: u64,
) -> RunningRange {
    RunningRange {
        range: ChunkRange::new(first, count),
        attempt,
        worker,
        started_at: time(started_at),
        wait_ms: None,
    }
}

/// A random request that changes chunks of a job with `chunks` chunks.
pub fn a_request(chunks: u32) -> impl Strategy<Value = Vec<u8>> {
    let results = (any::<bool>(), 1u32..4, 0u32..chunks, 1u32..9, 0u8..4).prop_map(
        move |(good, attempt, first, count, kind)| {
            let count = count.min(chunks - first);
            let file = a_file(&[kind]);
            let bundle = Bundle {
                file: file.file,
                offset: kind.into(),
                stdout_length: 1,
                ..Bundle::default()
            };
            let bundle = (kind > 1).then_some(bundle);
            let result = if good { a_result() } else { exit(kind) };
            let of = |n: u32| ChunkResult {
                bundle,
                cpu_us: u64::from(n % 3),
                ..result
            };
            let runs = [a_run(first, &(0..count).map(of).collect::<Vec<_>>())];
            let batch = if good {
                succeeded(W1, J1, &runs)
            } else {
                failed(W2, J1, attempt, &runs)
            };
            batch.file(file).frame()
        },
    );

    let saves = (1u32..4, 0u32..chunks, 1u8..9).prop_map(move |(attempt, chunk, size)| {
        let file = a_file(&[size % 4]);
        let bundle = Some(Bundle {
            file: file.file,
            stdout_length: 1,
            ..Bundle::default()
        });
        let result = ChunkResult {
            bundle,
            cause: Cause::WorkerLost,
            duration_us: size.into(),
            ..a_result()
        };
        let mut batch = failed(W1, J1, attempt, &[a_run(chunk, &[result])]).file(file);
        batch.fixed.state = StatusState::WritingBack as u8;
        batch.frame()
    });

    let losses = (1u32..5, 0u32..chunks, 1u32..12).prop_map(move |(attempt, first, count)| {
        lost(
            1,
            (boot(1), 1),
            (W1, boot(1)),
            &[an_item(J1, first, count, attempt)],
        )
    });

    let cancels = (0u32..chunks, 1u32..4, 0u32..chunks, 1u32..4, 1u32..3).prop_map(
        move |(first, count, from, runs, attempt)| {
            let items = [
                running(from, 1, attempt, W1, 5),
                running(from + 1, runs, 1, W2, 0),
            ];
            cancel_running(first, count, &items)
        },
    );

    prop_oneof![6 => results, 2 => saves, 3 => losses, 1 => cancels]
}
