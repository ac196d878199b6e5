//! Keeps the end-to-end cases of the first two tiers from waiting for the disk.
//!
//! Each of their clusters would write its copies of `zg` to the disk, with `fsync` or `syncfs`. Only
//! a power cut or a failing disk shows whether those calls work, and such tests run elsewhere.
//! `fdatasync` stays, because the client needs it to detect writes through a memory mapping.

use std::process::Command;

use crate::{command, output_of};

/// Returns `tests` under a seccomp filter that skips flushes, or unchanged if this user may not
/// install one.
pub(super) fn without_flushes(tests: Command) -> Command {
    if output_of(filter().arg("true")).is_err() {
        return tests;
    }

    let mut filtered = filter();
    filtered.arg(tests.get_program()).args(tests.get_args());
    filtered
}

/// The command that runs its further arguments under the filter.
fn filter() -> Command {
    command("/usr/bin/python3", &["-I", "tests/lab/deny.py", "flushes"])
}
