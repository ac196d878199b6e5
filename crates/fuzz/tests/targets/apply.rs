//! The replicated state: random entries, and damaged valid ones.

use fuzz::{Plan, sample};
use master::core::entry::{
    Cancel, EpochGrant, Expiry, RunningRange, creation_frame, from_account, tick_frame,
};
use master::core::log;
use master::core::state::State;
use wire::{ChunkRange, WallTime};

use crate::for_each_plan;

/// Returns requests as log entries contain them, including those that the leader generates itself.
pub(crate) fn requests() -> Vec<Vec<u8>> {
    let mut frames = sample::requests();
    for epoch in [sample::EPOCH, sample::EPOCH + 1] {
        frames.push(
            EpochGrant {
                load_balancer: sample::BALANCER,
                boot: sample::BOOT,
                epoch,
            }
            .frame(),
        );
    }
    for age in [0, 50, 1 << 40] {
        let before = WallTime(sample::WALL + 100 - age);
        frames.push(
            Expiry {
                jobs_before: before,
                files_before: before,
                drops_written: true,
                free_bytes: 1_000,
                awaits_downloads: age > 0,
            }
            .frame(),
        );
    }
    frames.extend([
        creation_frame(&sample::genesis()),
        tick_frame(&[sample::WORKER], &[wire::JobId([3; 16])]),
    ]);

    let running = |first, count, attempt, worker| {
        let range = ChunkRange::new(first, count);
        let started_at = Some(WallTime(sample::WALL));
        RunningRange {
            range,
            attempt,
            worker,
            started_at,
            wait_ms: Some(5_000),
        }
    };
    for job in sample::JOBS {
        for range in [ChunkRange::new(4, 3), ChunkRange::new(0, u32::MAX)] {
            let running = vec![
                running(1, 4, 1, sample::WORKER),
                running(6, 3, 2, sample::OTHER_WORKER),
            ];
            frames.push(
                Cancel {
                    job,
                    range,
                    running,
                }
                .frame(),
            );
        }
    }

    let from_accounts: Vec<Vec<u8>> = frames
        .iter()
        .flat_map(|frame| {
            sample::KEYS[1..]
                .iter()
                .map(|key| from_account(*key, frame))
        })
        .collect();
    frames.extend(from_accounts);
    frames
}

/// Returns a state to which the samples refer.
pub(crate) fn a_state() -> State {
    let mut state = State::default();
    let samples = requests();
    let is_first = |frame: &&Vec<u8>| {
        [
            wire::Kind::RecordFile,
            wire::Kind::SubmitJob,
            wire::Kind::NodeHello,
        ]
        .iter()
        .any(|kind| frame[0] == *kind as u8)
    };
    let grant = EpochGrant {
        load_balancer: sample::BALANCER,
        boot: sample::BOOT,
        epoch: sample::EPOCH,
    }
    .frame();
    let first = samples.iter().filter(is_first).map(|frame| &frame[..]);
    let creation = creation_frame(&sample::genesis());
    state.apply(
        1,
        &log::encode_entry(WallTime(sample::WALL), first.chain([&grant[..], &creation])),
    );
    state.check_invariants();
    assert_eq!(state.jobs.len(), 2, "both sample jobs are accepted");
    state
}

fn entry(plan: &mut Plan<'_>, samples: &[Vec<u8>]) -> Vec<u8> {
    if plan.one_in(16) {
        // Random bytes.
        return (0..plan.byte() % 40).map(|_| plan.byte()).collect();
    }
    let frames: Vec<Vec<u8>> = (0..=plan.byte() % 3).map(|_| plan.frame(samples)).collect();
    let stamp = if plan.one_in(8) {
        plan.number()
    } else {
        sample::WALL + u64::from(plan.byte())
    };
    let mut entry = log::encode_entry(WallTime(stamp), frames.iter().map(|frame| &frame[..]));
    if plan.one_in(16) {
        plan.damage(&mut entry, samples);
    }
    entry
}

#[test]
fn any_entries_leave_equal_valid_states_on_all_masters() {
    let samples = requests();
    let first = a_state();
    for_each_plan!(1_000, |plan: &mut Plan<'_>| {
        let mut state = first.clone();
        // A second master, which is sometimes restored from a snapshot.
        let mut other = first.clone();
        while !plan.is_over() {
            let entry = entry(plan, &samples);
            let index = state.index + 1;
            let applied = state.apply(index, &entry);
            let same = other.apply(index, &entry);
            assert_eq!(
                (&applied.outcomes, &applied.events),
                (&same.outcomes, &same.events)
            );
            for event in &applied.events {
                let mut to = wire::Writer::new();
                event.encode(&mut to);
                let read = wire::event::LogEvent::decode(&mut wire::Reader::new(&to.bytes));
                assert_eq!(read.as_ref(), Ok(event));
            }
            state.check_invariants();
            assert_eq!(state, other);
            if plan.one_in(8) {
                other = State::decode(&state.encode()).expect("encoded states are valid");
                assert_eq!(state, other);
            }
        }
    });
}
