//! Time values of the cores: instants of the local monotonic clock, and wall-clock time.

use std::ops::{Add, Sub};

pub use std::time::Duration;

use crate::encoding::{Encoding, encodings, field_as};
use crate::{DecodeError, Reader, Writer};

/// A point in time of the monotonic clock, in microseconds. Unlike std's `Instant` it can be
/// created by tests and the simulator.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct Instant(pub u64);

field_as!(Instant, u64, Varint, empty Instant(0), to |time| time.0, from |micros| Some(Instant(micros)));

impl Instant {
    /// Returns the duration since `earlier`, zero if `earlier` is later.
    pub fn since(self, earlier: Instant) -> Duration {
        Duration::from_micros(self.0.saturating_sub(earlier.0))
    }
}

impl Add<Duration> for Instant {
    type Output = Instant;
    fn add(self, duration: Duration) -> Instant {
        Instant(
            self.0
                .saturating_add(u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)),
        )
    }
}

impl Sub<Duration> for Instant {
    type Output = Instant;
    fn sub(self, duration: Duration) -> Instant {
        Instant(
            self.0
                .saturating_sub(u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)),
        )
    }
}

/// Microseconds since 1970 UTC, read from the machine's clock or from the leader's time stamp in a
/// log entry.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct WallTime(pub u64);

field_as!(WallTime, u64, Varint, empty WallTime(0), to |time| time.0, from |micros| Some(WallTime(micros)));

impl WallTime {
    /// Formats the time as RFC 3339 in UTC with microseconds, as in all JSON output.
    pub fn rfc3339(self) -> String {
        let seconds = self.0 / 1_000_000;
        let micros = self.0 % 1_000_000;
        let days = seconds / 86_400;
        let second = seconds % 86_400;
        // Civil date from days since 1970-01-01 (Howard Hinnant's days_from_civil, inverted): era
        // of 400 years, March first.
        let z = days + 719_468;
        let era = z / 146_097;
        let day_of_era = z % 146_097;
        let year_of_era =
            (day_of_era - day_of_era / 1_460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
        let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
        let month_index = (5 * day_of_year + 2) / 153;
        let day = day_of_year - (153 * month_index + 2) / 5 + 1;
        let month = if month_index < 10 {
            month_index + 3
        } else {
            month_index - 9
        };
        let year = year_of_era + era * 400 + u64::from(month <= 2);
        let hour = second / 3_600;
        let minute = second / 60 % 60;
        let second = second % 60;
        format!("{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{micros:06}Z")
    }
}

/// A time as file systems store it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, bilrost::Message)]
pub struct EntryTime {
    /// Seconds since 1970.
    #[bilrost(1)]
    pub s: i64,
    /// Nanoseconds after `s`, less than a second.
    #[bilrost(2)]
    pub ns: u32,
}

impl EntryTime {
    /// Returns the time this many nanoseconds after 1970.
    pub fn of_nanoseconds(count: u64) -> Self {
        Self {
            s: (count / 1_000_000_000) as i64,
            ns: (count % 1_000_000_000) as u32,
        }
    }
}

impl From<i64> for EntryTime {
    fn from(s: i64) -> Self {
        Self { s, ns: 0 }
    }
}

encodings! {
    WallTime: |time, to| to.varint(time.0), |from| Ok(Self(from.varint()?));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wall_time_prints_as_rfc_3339() {
        assert_eq!(WallTime(0).rfc3339(), "1970-01-01T00:00:00.000000Z");
        assert_eq!(
            WallTime(951_782_400_000_001).rfc3339(),
            "2000-02-29T00:00:00.000001Z"
        );
        assert_eq!(
            WallTime(1_795_513_666_500_000).rfc3339(),
            "2026-11-24T09:47:46.500000Z"
        );
    }

    #[test]
    fn instants_neither_wrap_nor_go_below_zero() {
        assert_eq!(Instant(1).since(Instant(2)), Duration::ZERO);
        assert_eq!(Instant(1) - Duration::from_secs(1), Instant(0));
        assert_eq!(
            Instant(u64::MAX) + Duration::from_secs(1),
            Instant(u64::MAX)
        );
    }
}
