//! The clock of the process, the only source of time.

use wire::{Instant, WallTime};

use crate::quantity::parse_wait_ms;

/// Reads the clocks of the machine. A shell does this once per turn and passes the time to its
/// core.
#[derive(Clone, Copy, Debug, Default)]
pub struct Clock;

impl Clock {
    pub fn new() -> Clock {
        Clock
    }

    /// Returns the microseconds since the machine booted. Not affected by changes of the wall
    /// clock.
    pub fn now(&self) -> Instant {
        Instant(microseconds(libc::CLOCK_MONOTONIC))
    }

    /// Returns the microseconds since 1970 UTC, for time stamps that people read.
    pub fn wall(&self) -> WallTime {
        WallTime(microseconds(libc::CLOCK_REALTIME))
    }
}

/// A text that cannot be the end time of a worker.
#[derive(Debug, thiserror::Error)]
pub enum EndError {
    #[error("the end '{text}' has passed already")]
    Passed { text: String },
    #[error(
        "'{text}' is not a valid end time: use a duration such as 8h, or a time as in @$(date -d 18:00 +%s)"
    )]
    Malformed { text: String },
}

/// Parses the end time of a worker: a duration from `now`, or `@` followed by seconds since 1970
/// UTC.
pub fn parse_end(text: &str, now: WallTime) -> Result<WallTime, EndError> {
    let end = match text.strip_prefix('@') {
        Some(seconds) => seconds
            .parse::<u64>()
            .ok()
            .and_then(|seconds| seconds.checked_mul(1_000_000)),
        None => parse_wait_ms(text)
            .ok()
            .map(|wait_ms| now.0 + wait_ms * 1_000),
    };
    match end.map(WallTime) {
        Some(end) if end > now => Ok(end),
        Some(_) => Err(EndError::Passed { text: text.into() }),
        None => Err(EndError::Malformed { text: text.into() }),
    }
}

// Uses libc instead of rustix, so that libfaketime can shift the clocks of a process.
fn microseconds(clock: libc::clockid_t) -> u64 {
    let mut time = libc::timespec {
        tv_sec: 0,
        tv_nsec: 0,
    };
    // SAFETY: `time` is a valid timespec for the call to fill.
    let status = unsafe { libc::clock_gettime(clock, &mut time) };
    assert_eq!(status, 0, "Linux has CLOCK_MONOTONIC and CLOCK_REALTIME");
    // A wall clock set before 1970 reads as 1970.
    let seconds = u64::try_from(time.tv_sec).unwrap_or(0);
    seconds * 1_000_000 + time.tv_nsec as u64 / 1_000
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_clock_never_steps_back() {
        let clock = Clock::new();
        let readings: Vec<Instant> = (0..1_000).map(|_| clock.now()).collect();
        assert!(readings.is_sorted());
    }

    #[test]
    fn wall_time_is_after_2024() {
        assert!(Clock::new().wall() > WallTime(1_735_689_600_000_000));
    }
}
