//! Damaged snapshots.

use fuzz::{Plan, memory};
use master::core::state::State;
use master::core::{decode_snapshot, encode_snapshot, log};
use wire::WallTime;

use crate::apply::{a_state, requests};
use crate::for_each_plan;

/// Returns a variety of states.
fn states() -> Vec<State> {
    let mut states = vec![State::default(), a_state()];
    let samples = requests();
    for (from, step) in [(0, 1), (7, 3), (20, 1), (12, 7)] {
        let mut state = a_state();
        for frame in samples.iter().skip(from).step_by(step) {
            let index = state.index + 1;
            state.apply(index, &log::encode_entry(WallTime(index), [&frame[..]]));
        }
        states.push(state);
    }
    states
}

/// Checks that a decoded state is valid, and that entries can be applied to it.
fn check_usable(mut state: State, samples: &[Vec<u8>]) {
    state.check_invariants();
    assert_eq!(State::decode(&state.encode()).as_ref(), Ok(&state));
    for frame in samples {
        let index = state.index.saturating_add(1);
        state.apply(index, &log::encode_entry(WallTime(index), [&frame[..]]));
    }
    state.check_invariants();
    for job in state.jobs.values() {
        let _ = (
            job.counts(),
            job.results.read(job.range()).len(),
            job.canceled.of(3),
        );
    }
}

#[test]
fn a_state_with_two_jobs_of_one_number_is_refused() {
    let mut state = a_state();
    let [first, second] = fuzz::sample::JOBS.map(|job| state.jobs[&job].number);
    assert_ne!(first, second);
    state
        .jobs
        .get_mut(&fuzz::sample::JOBS[1])
        .expect("the job is in the state")
        .number = first;
    assert!(State::decode(&state.encode()).is_err());
}

#[test]
fn a_damaged_state_is_refused_or_usable() {
    let samples = requests();
    let encoded: Vec<Vec<u8>> = states().iter().map(State::encode).collect();
    for_each_plan!(5_000, |plan: &mut Plan<'_>| {
        let mut bytes = plan.pick(&encoded).clone();
        plan.damage(&mut bytes, &encoded);
        let size_max = 4 * wire::limit::MIB + 64 * bytes.len();
        if let Ok(state) = memory::bounded(size_max, || State::decode(&bytes)) {
            check_usable(state, &samples);
        }
    });
}

#[test]
fn a_damaged_snapshot_is_refused_or_usable() {
    let states = states();
    let build = master::config::compiled_build();
    let encoded: Vec<Vec<u8>> = states
        .iter()
        .map(|state| encode_snapshot(3, state, &build, &build))
        .collect();
    for (bytes, state) in encoded.iter().zip(&states) {
        assert_eq!(
            decode_snapshot(bytes).map(|(state, header)| (state, header.term)),
            Ok((state.clone(), 3))
        );
    }
    let samples = requests();
    for_each_plan!(15_000, |plan: &mut Plan<'_>| {
        let mut bytes = plan.pick(&encoded).clone();
        plan.damage(&mut bytes, &encoded);
        let size_max = 4 * wire::limit::MIB + 255 * bytes.len();
        if let Ok((state, _)) = memory::bounded(size_max, || decode_snapshot(&bytes)) {
            check_usable(state, &samples);
        }
    });
}
