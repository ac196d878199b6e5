//! The fixed inputs of the targets.
//!
//! Bolero cannot provide them: its seed selects only the first input, and all others are fresh.

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};

use fuzz::{PLAN_SIZE_MAX, Plan};

/// Returns true if the environment asks for fresh inputs, or for the replay of one.
pub(crate) fn is_from_bolero() -> bool {
    [
        "BOLERO_RANDOM_TEST_TIME_MS",
        "BOLERO_RANDOM_ITERATIONS",
        "BOLERO_RANDOM_SEED",
    ]
    .iter()
    .any(|name| std::env::var_os(name).is_some())
}

/// Runs `test` with the first `count` fixed inputs.
pub(crate) fn for_each_fixed(count: u64, test: impl Fn(&mut Plan<'_>)) {
    for number in 0..count {
        let bytes = fixed(number);
        let outcome = catch_unwind(AssertUnwindSafe(|| test(&mut Plan::new(&bytes))));
        assert!(outcome.is_ok(), "input {number} failed: {bytes:?}");
    }
}

/// Returns a chain of hashes that depends only on `number`.
fn fixed(number: u64) -> Vec<u8> {
    let mut hash = content::hash_bytes(&number.to_le_bytes()).0;
    let length = usize::from(u16::from_le_bytes([hash[0], hash[1]])) % (PLAN_SIZE_MAX + 1);

    let mut bytes = Vec::new();
    while bytes.len() < length {
        hash = content::hash_bytes(&hash).0;
        bytes.extend_from_slice(&hash);
    }
    bytes.truncate(length);
    bytes
}

#[test]
fn fixed_inputs_differ_and_are_both_short_and_long() {
    let inputs: BTreeSet<Vec<u8>> = (0..100).map(fixed).collect();

    assert_eq!(inputs.len(), 100);
    assert!(inputs.iter().any(|it| it.len() < PLAN_SIZE_MAX / 10));
    assert!(inputs.iter().any(|it| it.len() > PLAN_SIZE_MAX * 9 / 10));
}
