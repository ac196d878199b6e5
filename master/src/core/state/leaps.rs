//! The clock by which jobs and files age.
//!
//! It follows the stamps of the entries, but a gap between two entries advances it by at most a day. The rest of such a
//! gap is a *leap*. So a wrong clock brings a deletion forward by at most a day, even if there is only one master.

use wire::WallTime;

/// In microseconds.
const GAP_MAX_US: u64 = 86_400_000_000;
const LEAPS_MAX: usize = 64;

/// The periods that do not count, oldest first: when each begins and ends.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct Leaps(#[bilrost(1)] Vec<(WallTime, WallTime)>);

impl Leaps {
    /// Records the stamps of two neighbouring entries. Returns the leap between them, if there is one.
    pub(super) fn note(
        &mut self,
        before: WallTime,
        after: WallTime,
    ) -> Option<(WallTime, WallTime)> {
        let leap = (WallTime(before.0.saturating_add(GAP_MAX_US)), after);
        if before == WallTime(0) || leap.0 >= leap.1 {
            return None;
        }
        self.0.push(leap);
        if self.0.len() > LEAPS_MAX {
            // The time between the two oldest no longer counts, which can only delay a deletion.
            self.0[0].1 = self.0.remove(1).1;
        }
        Some(leap)
    }

    /// The time on this clock, in microseconds, of a stamp in the log.
    pub fn counted(&self, stamp: WallTime) -> u64 {
        self.0.iter().fold(stamp.0, |time, (from, to)| {
            time.saturating_sub(to.0.min(stamp.0).saturating_sub(from.0))
        })
    }

    /// The time on this clock of an entry with the stamp `next`, if it follows one with the stamp `last`.
    pub fn counted_next(&self, last: WallTime, next: WallTime) -> u64 {
        self.counted(next.min(WallTime(last.0.saturating_add(GAP_MAX_US))))
    }

    /// The earliest stamp with this time on the clock.
    pub fn stamp(&self, counted: u64) -> WallTime {
        let skip = |time: u64, (from, to): &(WallTime, WallTime)| {
            if time > from.0 {
                time.saturating_add(to.0.saturating_sub(from.0))
            } else {
                time
            }
        };
        WallTime(self.0.iter().fold(counted, skip))
    }
}
