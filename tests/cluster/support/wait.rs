//! Waits for a condition instead of a fixed time.

use std::cell::RefCell;
use std::process::{Child, ExitStatus};
use std::time::Duration;

use node::Clock;

/// Upper bound of every wait. A test that reaches it has failed.
pub const SOON: Duration = Duration::from_secs(60);
/// Bounds of the pause between two polls.
const PAUSE_MIN: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_millis(200);

thread_local! {
/// The last command of this thread with its output, which usually explains a timeout.
pub(super) static LAST_COMMAND: RefCell<String> = const { RefCell::new(String::new()) };
}

/// Waits until a child has ended.
#[track_caller]
pub fn wait_for(child: &mut Child) -> ExitStatus {
    until("the process ends", || child.try_wait().expect("it is ours"))
}

/// Like `until`, for a condition without a value.
#[track_caller]
pub fn wait_until(what: &str, mut is_true: impl FnMut() -> bool) {
    until(what, || is_true().then_some(()));
}

/// Polls `find` until it returns a value. `what` completes the sentence "waiting until".
#[track_caller]
pub fn until<T>(what: &str, find: impl FnMut() -> Option<T>) -> T {
    match until_within(SOON, find) {
        Some(found) => found,
        None => time_out(what),
    }
}

/// Fails the test with the only message after which `cargo xtask test` retries it.
#[track_caller]
pub(super) fn time_out(what: &str) -> ! {
    panic!(
        "TIMED OUT: waiting until {what}\nLast command: {}",
        LAST_COMMAND.take()
    );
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
