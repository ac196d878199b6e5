//! Fuzz targets: no input may crash a decoder or a core.
//!
//! By default, each target runs the same inputs every time. With
//! `BOLERO_RANDOM_TEST_TIME_MS=300000` it runs fresh ones for five minutes, and a failure prints
//! the `BOLERO_RANDOM_SEED` that replays it.

mod admission;
mod apply;
mod balancer;
mod files;
mod group;
mod input;
mod ledger;
mod live;
mod master;
mod releases;
mod snapshot;
mod storage;
mod wire;
mod worker;

#[global_allocator]
static ALLOCATOR: fuzz::memory::RecordingAllocator = fuzz::memory::RecordingAllocator;

/// Runs `$test` with `$count` fixed plans, or with bolero's. Choose a count that takes about two
/// seconds. This is a macro because bolero names a target after the function that calls it.
macro_rules! for_each_plan {
    ($count:expr, $test:expr) => {{
        let test = $test;
        if crate::input::is_from_bolero() {
            // Without a generator, bolero's inputs have at most 64 bytes.
            let inputs = bolero::produce_with::<Vec<u8>>().len(0..=fuzz::PLAN_SIZE_MAX);
            bolero::check!()
                .with_generator(inputs)
                .for_each(|bytes: &Vec<u8>| test(&mut fuzz::Plan::new(bytes)));
        } else {
            crate::input::for_each_fixed($count, test);
        }
    }};
}
pub(crate) use for_each_plan;

/// Checks that a sent message is valid.
fn assert_valid(frame: &[u8]) {
    if let Err(error) = ::wire::Message::decode(frame) {
        panic!("an invalid message was sent: {error}");
    }
}
