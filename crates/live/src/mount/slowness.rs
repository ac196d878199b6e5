//! Notices when programs spend most of their time waiting to read live files.

use node::Clock;
use wire::{Duration, Instant};

use super::Mount;
use crate::message::Request;

/// The waits are added up over periods of this length.
const PERIOD: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct Slowness {
    period_start: Option<Instant>,
    waited: Duration,
    is_reported: bool,
}

impl Slowness {
    /// Returns true once, at the end of the first period that was spent mostly waiting.
    fn add_wait(&mut self, start: Instant, end: Instant) -> bool {
        self.waited += end.since(start);
        let elapsed = end.since(*self.period_start.get_or_insert(start));
        if elapsed < PERIOD || self.is_reported {
            return false;
        }

        self.is_reported = std::mem::take(&mut self.waited) > elapsed / 2;
        self.period_start = None;
        self.is_reported
    }
}

impl Mount {
    /// Performs a request that `--input` would have avoided, and counts its time if it `is_live`.
    pub(super) fn timed<T>(&self, is_live: bool, request: impl FnOnce() -> T) -> T {
        let clock = Clock::new();
        let start = clock.now();
        let outcome = request();
        if is_live && self.slowness.lock().add_wait(start, clock.now()) {
            self.server.send(Request::ReportSlow);
        }
        outcome
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Counts the reports in a minute in which each second begins with a wait of this length.
    fn reports(wait_ms: u64) -> usize {
        let mut slowness = Slowness::default();
        let starts = (0..60).map(|second| Instant(second * 1_000_000));
        let wait = Duration::from_millis(wait_ms);
        starts
            .filter(|start| slowness.add_wait(*start, *start + wait))
            .count()
    }

    #[test]
    fn waiting_is_reported_once_if_it_takes_most_of_the_time() {
        assert_eq!([reports(300), reports(700)], [0, 1]);
    }
}
