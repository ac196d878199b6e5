//! Fuzz targets: no input may crash a decoder or a core.
//!
//! `cargo nextest run -p fuzz` runs each target for two seconds, `BOLERO_RANDOM_TEST_TIME_MS=300000` for five
//! minutes. A failure prints a `BOLERO_RANDOM_SEED` that reproduces it.

mod admission;
mod apply;
mod balancer;
mod files;
mod group;
mod ledger;
mod master;
mod releases;
mod snapshot;
mod storage;
mod wire;
mod worker;

#[global_allocator]
static ALLOCATOR: fuzz::memory::RecordingAllocator = fuzz::memory::RecordingAllocator;

/// Runs `$test` with many plans.
macro_rules! for_each_plan {
    ($test:expr) => {
        bolero::check!()
            .with_test_time(fuzz::TEST_TIME)
            .with_max_len(fuzz::PLAN_SIZE_MAX)
            .for_each(|bytes: &[u8]| {
                $test(&mut fuzz::Plan::new(bytes));
            })
    };
}
pub(crate) use for_each_plan;

/// Checks that a sent message is valid.
fn assert_valid(frame: &[u8]) {
    if let Err(error) = ::wire::Message::decode(frame) {
        panic!("an invalid message was sent: {error}");
    }
}
