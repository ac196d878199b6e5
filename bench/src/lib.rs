//! Shared parts of the benchmarks: paired measurements, because times on a shared machine mean
//! little by themselves.
//!
//! A candidate and its baseline run in turn for several rounds, and the result is the ratio of
//! their medians: a slower machine slows down both.

#![allow(clippy::disallowed_methods)]

mod cluster;
mod lab;
pub mod reference;
mod stand_in;
pub mod virtual_cluster;
pub mod workload;

use std::time::{Duration, Instant};

pub use cluster::{BenchCluster, binaries};
pub use lab::run_in_lab;
pub use stand_in::StandIn;

/// Number of rounds of each side. Odd, so that the median is one of them.
const ROUNDS: usize = 7;

#[derive(Clone, Copy, Debug)]
pub struct Pair {
    pub baseline: Duration,
    pub candidate: Duration,
    /// The candidate's slowest round divided by its fastest.
    pub spread: f64,
}

impl Pair {
    /// Runs both in turn. Each call must do the same amount of work.
    pub fn measure(mut baseline: impl FnMut(), mut candidate: impl FnMut()) -> Self {
        let sides = in_turns(2, |side| if side == 0 { baseline() } else { candidate() });
        Self {
            baseline: sides[0].median,
            candidate: sides[1].median,
            spread: sides[1].spread,
        }
    }

    /// The candidate's speed relative to the baseline: above 1 is faster.
    pub fn speed_ratio(&self) -> f64 {
        self.baseline.as_secs_f64() / self.candidate.as_secs_f64()
    }
}

/// Statistics of several rounds.
#[derive(Clone, Copy, Debug)]
pub struct Rounds {
    pub median: Duration,
    pub fastest: Duration,
    /// Slowest round divided by fastest.
    pub spread: f64,
}

impl Rounds {
    /// `rounds` must not be empty.
    pub fn of(mut rounds: Vec<Duration>) -> Self {
        rounds.sort();
        let fastest = rounds[0];
        let slowest = rounds[rounds.len() - 1];
        let spread = slowest.as_secs_f64() / fastest.as_secs_f64();
        Self {
            median: rounds[rounds.len() / 2],
            fastest,
            spread,
        }
    }
}

/// Runs `work` for each side (baseline or candidate) in turn, for several rounds. The first round
/// is a warm-up and does not count.
pub fn in_turns(sides: usize, mut work: impl FnMut(usize)) -> Vec<Rounds> {
    let mut rounds = vec![Vec::new(); sides];
    for turn in 0..=ROUNDS {
        for (side, rounds) in rounds.iter_mut().enumerate() {
            let taken = time(|| work(side));
            if turn > 0 {
                rounds.push(taken);
            }
        }
    }
    rounds.into_iter().map(Rounds::of).collect()
}

/// Waits until `is_so` returns true. Panics after a minute, with `what` in the message.
pub fn wait_for(what: &str, mut is_so: impl FnMut() -> bool) {
    let start = Instant::now();
    while !is_so() {
        assert!(
            start.elapsed() < Duration::from_secs(60),
            "timed out waiting for {what}"
        );
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// Measures how long `work` takes.
pub fn time(work: impl FnOnce()) -> Duration {
    let start = Instant::now();
    work();
    start.elapsed()
}
