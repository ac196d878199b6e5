//! Decides when a request is sent again, and when other masters are probed. It reads no clock.

use wire::{Duration, ErrorCode, Instant};

const RESEND_INTERVAL_MAX: Duration = Duration::from_secs(5);
/// Initial pause after a master has refused a request because it is busy or starting, or after all
/// masters have refused it because there is no leader.
const REFUSED_PAUSE: Duration = Duration::from_millis(50);
/// Longest pause while a master is busy.
const BUSY_PAUSE_MAX: Duration = Duration::from_secs(1);
/// Longest pause during an election, which takes about half a second.
const ELECTION_PAUSE_MAX: Duration = Duration::from_millis(200);
/// Interval between probes. An election may not be over at the first one.
const PROBE_INTERVAL: Duration = Duration::from_millis(100);

/// How long a connection waits for a master before it tries again.
#[derive(Debug, Clone, Copy)]
pub struct Pacing {
    /// Time until an unanswered request is sent again. It grows each time, up to 5 s.
    pub resend_interval: Duration,
    /// Time without an answer from a connected master before the others are probed.
    pub silence_max: Duration,
    /// Like `silence_max`, but for a master that is not connected.
    pub connect_timeout: Duration,
    /// Maximum number of probes for one request. After that, the request is sent to another master
    /// anyway.
    pub probes_max: usize,
}

impl Default for Pacing {
    fn default() -> Self {
        Self {
            resend_interval: Duration::from_secs(1),
            silence_max: Duration::from_millis(400),
            connect_timeout: Duration::from_millis(100),
            probes_max: 10,
        }
    }
}

/// When to send a request again, and the state of its last transmission.
pub(super) struct Resend {
    pacing: Pacing,
    /// Time of the next transmission.
    pub at: Instant,
    interval: Duration,
    sent_at: Instant,
    /// True if the current master has answered the last transmission, or has not been sent the
    /// request yet.
    pub is_answered: bool,
    refusals: usize,
    /// Length of the next pause after a refusal.
    pause: Duration,
    pub probe_count: usize,
    probe_at: Instant,
}

impl Resend {
    /// Creates a schedule in which the first transmission is due at once, and the second after
    /// `interval`.
    pub fn new(mut pacing: Pacing, interval: Duration, now: Instant) -> Self {
        // Callers pass a long interval for requests that masters answer late on purpose, such as
        // watches.
        if interval > pacing.resend_interval {
            pacing.silence_max = interval;
        }
        pacing.resend_interval = interval;

        Self {
            pacing,
            at: now,
            interval,
            sent_at: now,
            is_answered: true,
            refusals: 0,
            pause: REFUSED_PAUSE,
            probe_count: 0,
            probe_at: now,
        }
    }

    /// Schedules the next resend after the interval plus up to 25% jitter. The interval then grows
    /// by half.
    pub fn on_sent(&mut self, now: Instant, jitter: u64) {
        self.at = now + self.interval + self.interval / 4 * (jitter % 1024) as u32 / 1024;
        self.interval = (self.interval * 3 / 2).min(RESEND_INTERVAL_MAX);
        self.sent_at = now;
        self.is_answered = false;
    }

    /// Schedules the next transmission after a refusal that is not final.
    pub fn on_refusal(&mut self, code: Option<ErrorCode>, master_count: usize, now: Instant) {
        self.is_answered = true;
        self.refusals += 1;
        // The interval grows only while the masters do not respond.
        self.interval = self.pacing.resend_interval;

        // After a redirect, ask the next master at once. Pause only after as many refusals as there
        // are masters.
        if code == Some(ErrorCode::NotLeader) && !self.refusals.is_multiple_of(master_count) {
            self.at = now;
            return;
        }

        let pause_max = match code {
            Some(ErrorCode::NotLeader | ErrorCode::NotReady) => ELECTION_PAUSE_MAX,
            _ => BUSY_PAUSE_MAX,
        };
        self.at = now + self.pause;
        self.pause = (self.pause * 2).min(pause_max);
    }

    /// Returns the time of the next probe, if one is needed. `is_connected` refers to the current
    /// master.
    pub fn probe_due(&self, is_connected: bool) -> Option<Instant> {
        if self.is_answered || self.probe_count == self.pacing.probes_max {
            return None;
        }

        let silence_max = if is_connected {
            self.pacing.silence_max
        } else {
            self.pacing.connect_timeout
        };
        Some(self.probe_at.max(self.sent_at + silence_max))
    }

    /// Counts a probe, and returns the earliest time of the next one.
    pub fn on_probed(&mut self, now: Instant) -> Instant {
        self.probe_count += 1;
        self.probe_at = now + PROBE_INTERVAL;
        self.probe_at
    }

    /// Schedules the request for immediate transmission after a probe has found another leader.
    pub fn on_new_leader(&mut self, now: Instant) {
        self.at = now;
        self.is_answered = true;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at_ms(time: u64) -> Instant {
        Instant(0) + Duration::from_millis(time)
    }

    /// A request that was sent at time 0, with the default pacing.
    fn a_sent_request() -> Resend {
        let pacing = Pacing::default();
        let mut resend = Resend::new(pacing, pacing.resend_interval, at_ms(0));
        resend.on_sent(at_ms(0), 0);
        resend
    }

    #[test]
    fn an_unanswered_request_is_resent_at_growing_intervals() {
        let mut resend = a_sent_request();
        for time in [1_000, 2_500, 4_750, 8_125, 13_125, 18_125] {
            assert_eq!(resend.at, at_ms(time));
            resend.on_sent(at_ms(time), 0);
        }
    }

    #[test]
    fn redirects_are_followed_at_once_until_every_master_has_refused() {
        let mut resend = a_sent_request();
        for time in [0, 0, 50] {
            resend.on_refusal(Some(ErrorCode::NotLeader), 3, at_ms(0));
            assert_eq!(resend.at, at_ms(time));
        }
    }

    #[test]
    fn probes_find_a_new_leader_before_the_request_is_resent() {
        let mut resend = a_sent_request();
        for time in [400, 500, 600] {
            assert_eq!(resend.probe_due(true), Some(at_ms(time)));
            resend.on_probed(at_ms(time));
        }

        resend.on_new_leader(at_ms(600));
        assert_eq!(resend.at, at_ms(600));
        assert_eq!(resend.probe_due(true), None);
    }

    #[test]
    fn probes_begin_sooner_if_the_master_is_not_connected() {
        assert_eq!(a_sent_request().probe_due(false), Some(at_ms(100)));
    }
}
