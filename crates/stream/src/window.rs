//! The window of one direction of a stream, which grows on demand.
//!
//! A window doubles when all of it has passed within a short time. So it grows only on a fast link,
//! and the bytes in flight delay other streams by at most about twice that time.

use wire::stream::WINDOW_SIZE;
use wire::{Duration, Instant};

const SIZE_MAX: usize = 32 << 20;
/// A window limits a stream only if a round trip takes at least as long as the window. So this is
/// also the longest round trip at which windows grow.
const PASS_TIME_MAX: Duration = Duration::from_millis(200);
/// Bytes by which all windows of a process may grow together.
pub(crate) const GROWTH_MAX: usize = 256 << 20;

#[derive(Debug, Default)]
pub(crate) struct Window {
    /// Bytes by which the window has grown.
    pub(crate) growth: usize,
    /// The offset and the time at which the current pass began.
    pass: (u64, Instant),
}

impl Window {
    pub(crate) fn size(&self) -> usize {
        WINDOW_SIZE + self.growth
    }

    /// Notes that the bytes below `offset` have left the window. Any growth is taken from `budget`.
    pub(crate) fn on_passed(&mut self, offset: u64, now: Instant, budget: &mut usize) {
        let (first, since) = self.pass;
        let size = self.size();
        if offset - first < size as u64 {
            return;
        }

        self.pass = (offset, now);
        if now.since(since) <= PASS_TIME_MAX {
            let more = size.min(SIZE_MAX - size).min(*budget);
            self.growth += more;
            *budget -= more;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The size of a window after it has passed ten times, each in this time.
    fn size_after(pass_ms: u64, budget: &mut usize) -> usize {
        let mut window = Window::default();
        let mut offset = 0;
        for pass in 1..=10 {
            offset += window.size() as u64;
            window.on_passed(offset, Instant(pass * pass_ms * 1_000), budget);
        }
        window.size()
    }

    #[test]
    fn a_window_grows_only_on_a_fast_link_and_within_the_budget() {
        let mut budget = 40 << 20;
        assert_eq!(size_after(300, &mut budget), WINDOW_SIZE);
        assert_eq!(size_after(20, &mut budget), SIZE_MAX);
        assert_eq!(size_after(20, &mut budget), WINDOW_SIZE + (10 << 20));
        assert_eq!(size_after(20, &mut budget), WINDOW_SIZE);
    }
}
