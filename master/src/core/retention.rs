//! Decides when old jobs and unused files are deleted.
//!
//! The leader proposes only cutoff times. Each master then finds the older jobs and files in the
//! replicated state.

use wire::{Duration, Instant, WallTime};

use super::entry::Expiry;
use super::state::State;
use crate::config::Retention;

/// The clock that determines the age of jobs and files.
#[derive(Debug, Default)]
pub(super) struct RetentionClock {
    /// The time of the newest entry when this master became leader (see `Leaps`), and the monotonic
    /// time at that moment.
    start: Option<(u64, Instant)>,
    /// Earliest time at which further unused files may be deleted early because storage is full.
    spare_at: Instant,
    /// Earliest time of the next search for results that were written to a store.
    drop_at: Instant,
    /// Earliest time of the next search for expired jobs among those that stay.
    search_at: Instant,
}

/// While storage is full, unused files of `SPARE_BYTES` are deleted at this interval.
const SPARE_INTERVAL: Duration = Duration::from_secs(10);
const SPARE_BYTES: u64 = 1 << 30;

/// The interval between deleting the contents of results that were written to a store.
const DROP_INTERVAL: Duration = Duration::from_secs(1);

/// The pause after a search that has found no expired job, for each job that it may have examined.
const SEARCH_PAUSE: Duration = Duration::from_millis(1);

/// Maximum interval between two log entries, in microseconds, so that idle time counts: see
/// `Leaps`.
const ENTRY_INTERVAL_US: u64 = 3_000_000_000;

impl RetentionClock {
    /// Starts the clock of a new leader, before its own wall clock stamps any entry.
    pub(super) fn new(state: &State, now: Instant) -> Self {
        Self {
            start: (state.stamp != WallTime(0)).then_some((state.leaps.counted(state.stamp), now)),
            spare_at: now,
            drop_at: now,
            search_at: now,
        }
    }

    fn has_old_job(&mut self, state: &State, expiry: Expiry, now: Instant) -> bool {
        let oldest = state.jobs_ended.first();
        if now < self.search_at || oldest.is_none_or(|ended| expiry.jobs_before < ended.at) {
            return false;
        }

        let has_old = state.expired_jobs(expiry).next().is_some();
        if !has_old {
            self.search_at = now + SEARCH_PAUSE * state.jobs_ended.len() as u32;
        }
        has_old
    }

    /// The request to delete data that is older than `retention` allows, if there is any. If
    /// storage is full, the request also deletes unused files that are not old yet.
    pub(super) fn expiry(
        &mut self,
        state: &State,
        retention: &Retention,
        is_storage_full: bool,
        now: Instant,
        wall: WallTime,
    ) -> Option<Expiry> {
        // An empty log has no stamp yet.
        if state.stamp == WallTime(0) {
            return None;
        }
        let is_entry_due = wall.0.saturating_sub(state.stamp.0) >= ENTRY_INTERVAL_US;
        if state.recovery.is_deletion_paused {
            return is_entry_due.then(Expiry::default);
        }

        // If the wall clock jumps ahead, jobs and files must not expire early. So time also passes
        // no faster than the monotonic clock.
        let (start, at) = *self
            .start
            .get_or_insert((state.leaps.counted(state.stamp), now));
        let today = state
            .leaps
            .counted_next(state.stamp, wall)
            .min(start.saturating_add(now.0.saturating_sub(at.0)));
        let before = |age: Duration| {
            state
                .leaps
                .stamp(today.saturating_sub(age.as_micros() as u64))
        };

        let mut expiry = Expiry {
            jobs_before: before(retention.jobs()),
            awaits_downloads: retention.awaits_downloads(),
            files_before: before(retention.idle_files_s),
            ..Expiry::default()
        };

        if is_storage_full && now >= self.drop_at {
            expiry.drops_written = !state.written_results().is_empty();
            self.drop_at = now + DROP_INTERVAL;
        }
        if is_storage_full && now >= self.spare_at {
            let spare = state.files.spare(None, state.stamp).next();
            expiry.free_bytes = spare.map_or(0, |_| SPARE_BYTES);
            self.spare_at = now + SPARE_INTERVAL;
        }

        let has_old = self.has_old_job(state, expiry, now)
            || state
                .files
                .idle
                .first()
                .is_some_and(|idle| idle.since <= expiry.files_before);
        let makes_space = expiry.drops_written || expiry.free_bytes > 0;
        (has_old || is_entry_due || makes_space).then_some(expiry)
    }
}
