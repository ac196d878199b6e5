//! A real worker core with simulated programs that only sleep.

use std::collections::{BTreeMap, BTreeSet};

use wire::{Duration, Instant, JobId, WallTime};
use worker::core::{Action, CoreConfig, Event, RunEnd, Usage, Worker};

/// Runs jobs whose command is `sleep SECONDS`.
pub struct StandIn {
    core: Worker,
    durations: BTreeMap<JobId, Duration>,
    /// The start and the end of each run.
    runs: BTreeMap<u64, (Instant, Instant)>,
    ends: BTreeSet<(Instant, u64)>,
}

impl StandIn {
    pub fn new(config: CoreConfig, now: Instant) -> Self {
        // There is no output to save.
        let config = CoreConfig {
            save_interval: Duration::from_secs(1 << 32),
            ..config
        };
        let core = Worker::new(config, now);
        Self {
            core,
            durations: BTreeMap::new(),
            runs: BTreeMap::new(),
            ends: BTreeSet::new(),
        }
    }

    /// Handles an event, and appends all of the core's actions. Actions that concern programs have
    /// already been performed.
    pub fn step(&mut self, event: Event<'_>, now: Instant, actions: &mut Vec<Action>) {
        let mut next = actions.len();
        self.core.step(event, now, actions);
        while let Some(action) = actions.get(next) {
            next += 1;
            match *action {
                Action::AddJob { ref details } => {
                    let seconds = wire::bytes_text(&details.spec.command.arguments[1])
                        .parse()
                        .expect("seconds");
                    self.durations
                        .insert(details.id, Duration::from_secs_f64(seconds));
                }
                Action::RemoveJob { job } => drop(self.durations.remove(&job)),
                Action::Start { run, job, .. } => {
                    self.set_end(run, now, now + self.durations[&job])
                }
                Action::Terminate { run, .. } => self.set_end(run, self.runs[&run].0, now),
                Action::Collect { run, .. } => self.core.step(
                    Event::Collected {
                        run,
                        is_kept: false,
                    },
                    now,
                    actions,
                ),
                _ => {}
            }
        }
    }

    fn set_end(&mut self, run: u64, start: Instant, end: Instant) {
        if let Some((_, before)) = self.runs.insert(run, (start, end)) {
            self.ends.remove(&(before, run));
        }
        self.ends.insert((end, run));
    }

    /// Ends the programs whose sleep is over, and ends the turn.
    pub fn tick(&mut self, now: Instant, at: WallTime, actions: &mut Vec<Action>) {
        while let Some((end, run)) = self.ends.first().copied().filter(|(end, _)| *end <= now) {
            self.ends.pop_first();
            let (start, _) = self.runs.remove(&run).expect("it has started");
            let usage = Usage {
                duration_us: end.since(start).as_micros() as u64,
                ..Usage::default()
            };
            self.step(
                Event::Exited {
                    run,
                    end: RunEnd::Code(0),
                    usage,
                    at,
                },
                now,
                actions,
            );
        }
        self.step(Event::Tick { at }, now, actions);
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        self.core
            .next_deadline()
            .into_iter()
            .chain(self.ends.first().map(|(end, _)| *end))
            .min()
    }
}
