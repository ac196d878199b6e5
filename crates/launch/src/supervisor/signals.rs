//! Signals as events for the main loop of `zg dev`, a server, or `zg alloc`.

use std::cell::Cell;
use std::time::Duration;

use client::report::Failure;
use node::signal::{self, Signal, SignalQueue};
use wire::ErrorCode;

/// SIGINT, SIGTERM, SIGHUP and SIGCHLD, blocked for the whole process and read here.
pub struct Signals {
    queue: SignalQueue,
    stops_at_hangup: bool,
    /// True if the last stop signal was SIGINT.
    pub was_interrupt: Cell<bool>,
}

impl Signals {
    /// Blocks the signals in this thread and in threads that are started later. SIGHUP has no
    /// effect, unless `stops_at_hangup`.
    pub fn take(stops_at_hangup: bool) -> Result<Signals, Failure> {
        // A write to a closed terminal or pipe must not end this process before it has cleaned up.
        signal::ignore(Signal::SIGPIPE);

        let blocked = Signal::SIGINT | Signal::SIGTERM | Signal::SIGHUP | Signal::SIGCHLD;
        let queue = SignalQueue::block(blocked).map_err(|error| {
            Failure::new(
                ErrorCode::System,
                format!("cannot receive signals: {error}"),
            )
        })?;
        Ok(Signals {
            queue,
            stops_at_hangup,
            was_interrupt: Cell::new(false),
        })
    }

    /// Waits for a signal, up to `timeout`. Returns true if a stop signal has arrived.
    pub fn wait(&self, timeout: Option<Duration>) -> bool {
        // Rounded up, so that the caller's deadline has passed afterwards.
        let timeout = timeout.map(|timeout| timeout + Duration::from_millis(1));

        let mut must_stop = false;
        for received in self.queue.wait(timeout) {
            let number = received.number;
            let is_hangup = number == libc::SIGHUP && self.stops_at_hangup;
            if number == libc::SIGINT || number == libc::SIGTERM || is_hangup {
                self.was_interrupt.set(number == libc::SIGINT);
                must_stop = true;
            }
        }
        must_stop
    }
}
