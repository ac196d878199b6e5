//! Decides which chunks may use resources that are reserved for another chunk.

use wire::{Duration, Instant};

/// The longest time limit that may backfill when it is unknown when the resources are needed.
/// Backfill can then delay the waiting chunk by up to this long.
const UNKNOWN_END_LIMIT: Duration = Duration::from_secs(3_600);

/// The longest time limit with which a chunk may use resources that are needed at `needed_at`
/// (`None` = unknown). Returns `None` if `grace` alone exceeds the remaining time.
pub fn time_limit_max(
    needed_at: Option<Instant>,
    grace: Duration,
    now: Instant,
) -> Option<Duration> {
    match needed_at {
        Some(at) => at.since(now).checked_sub(grace),
        None => Some(UNKNOWN_END_LIMIT),
    }
}

/// True if a chunk with this time limit may use resources that are needed at `needed_at`.
pub fn fits(
    time_limit: Option<Duration>,
    needed_at: Option<Instant>,
    grace: Duration,
    now: Instant,
) -> bool {
    time_limit.is_some() && time_limit <= time_limit_max(needed_at, grace, now)
}
