//! Waits for a condition instead of a fixed time.

use std::process::{Child, ExitStatus};
use std::time::Duration;

use node::Clock;

/// Upper bound of every wait. A test that reaches it has failed.
pub const SOON: Duration = Duration::from_secs(60);
/// Bounds of the pause between two polls.
const PAUSE_MIN: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_millis(200);

/// Waits until a child has ended.
pub fn wait_for(child: &mut Child) -> ExitStatus {
    until(|| child.try_wait().expect("it is ours")).expect("it ends")
}

/// Polls `find` until it returns a value. Returns `None` if that takes longer than `SOON`.
pub fn until<T>(find: impl FnMut() -> Option<T>) -> Option<T> {
    until_within(SOON, find)
}

pub(super) fn until_within<T>(limit: Duration, mut find: impl FnMut() -> Option<T>) -> Option<T> {
    let clock = Clock::new();
    let started_at = clock.now();
    loop {
        if let Some(found) = find() {
            return Some(found);
        }

        let waited = clock.now().since(started_at);
        if waited >= limit {
            return None;
        }
        // Most polls start a process, so a long wait polls rarely and leaves the CPUs to others.
        std::thread::sleep((waited / 4).clamp(PAUSE_MIN, PAUSE_MAX));
    }
}
