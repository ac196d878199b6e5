//! The clock by which jobs and files age.
//!
//! It follows the stamps of the entries, but a gap between two entries advances it by at most a
//! day. The rest of such a gap is a *leap*. So a wrong clock brings a deletion forward by at most a
//! day, even if there is only one master.

use wire::WallTime;

/// Maximum amount by which a gap between two entries advances the clock, in microseconds.
const GAP_MAX_US: u64 = 86_400_000_000;
const LEAPS_MAX: usize = 64;

/// A period that does not count towards the age of jobs and files.
#[derive(Clone, Copy, PartialEq, Eq, Debug, bilrost::Message)]
pub(super) struct Leap {
    #[bilrost(0)]
    pub from: WallTime,
    #[bilrost(1)]
    pub to: WallTime,
}

/// The leaps, oldest first.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct Leaps(#[bilrost(1)] Vec<Leap>);

impl Leaps {
    /// Records the stamps of two neighbouring entries. Returns the leap between them, if there is
    /// one.
    pub(super) fn note(&mut self, before: WallTime, after: WallTime) -> Option<Leap> {
        let leap = Leap {
            from: WallTime(before.0.saturating_add(GAP_MAX_US)),
            to: after,
        };
        if before == WallTime(0) || leap.from >= leap.to {
            return None;
        }
        self.0.push(leap);
        if self.0.len() > LEAPS_MAX {
            // Merge the two oldest leaps. The time between them no longer counts, which can only
            // delay a deletion.
            self.0[0].to = self.0.remove(1).to;
        }
        Some(leap)
    }

    /// Converts a stamp in the log to the time on this clock, in microseconds.
    pub fn counted(&self, stamp: WallTime) -> u64 {
        self.0.iter().fold(stamp.0, |time, Leap { from, to }| {
            time.saturating_sub(to.0.min(stamp.0).saturating_sub(from.0))
        })
    }

    /// Returns the time on this clock of an entry with the stamp `next`, if it follows an entry
    /// with the stamp `last`.
    pub fn counted_next(&self, last: WallTime, next: WallTime) -> u64 {
        self.counted(next.min(WallTime(last.0.saturating_add(GAP_MAX_US))))
    }

    /// Returns the earliest stamp whose time on this clock is `counted`.
    pub fn stamp(&self, counted: u64) -> WallTime {
        let mut time = counted;
        for Leap { from, to } in &self.0 {
            if time > from.0 {
                time = time.saturating_add(to.0.saturating_sub(from.0));
            }
        }
        WallTime(time)
    }
}
