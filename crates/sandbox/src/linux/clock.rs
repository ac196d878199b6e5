//! The clock of a slot process.

/// The monotonic clock, for measuring durations. Instants of the worker's core come from its shell.
#[expect(
    clippy::disallowed_methods,
    reason = "a slot process measures for itself; the worker's clock is not in it"
)]
pub(crate) fn now() -> std::time::Instant {
    std::time::Instant::now()
}
