//! Which chunks may use room that is kept for another.

use wire::{Duration, Instant};

/// The longest time limit before an unknown end. So much later may the waiting chunk start.
const UNKNOWN_END_LIMIT: Duration = Duration::from_secs(3_600);

/// The longest time limit with which a chunk may use room that is needed at `needed_at`, where
/// `None` is an unknown time. Returns `None` if even its `grace` is too long.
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

/// True if a chunk with this time limit may use that room.
pub fn fits(
    time_limit: Option<Duration>,
    needed_at: Option<Instant>,
    grace: Duration,
    now: Instant,
) -> bool {
    time_limit.is_some() && time_limit <= time_limit_max(needed_at, grace, now)
}
