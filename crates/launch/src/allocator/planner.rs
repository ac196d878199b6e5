//! Decides which allocations to submit and to cancel. It performs no I/O and reads no clock.
//!
//! The other system's queue is the only authoritative state. The planner's own state only makes it
//! more careful: it acts on a demand only after two consecutive polls have shown it, and it pauses
//! after failures.

use std::collections::BTreeMap;

use wire::allocator::WorkerDemand;
use wire::{Duration, Instant};

/// The pause after a failure doubles, from `PAUSE_MIN` up to `PAUSE_MAX`.
const PAUSE_MIN: Duration = Duration::from_secs(5);
const PAUSE_MAX: Duration = Duration::from_secs(600);
/// Maximum number of submits after one poll.
const SUBMITS_MAX: usize = 20;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Allocation {
    /// The allocation's ID in the other system.
    pub id: String,
    pub name: String,
    pub state: AllocationState,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AllocationState {
    Pending,
    Running,
    /// An ended allocation stays listed until it is canceled.
    Ended,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum AllocStep {
    Submit,
    /// Cancels a pending allocation, or removes an ended one from the list.
    Cancel(Allocation),
    /// The allocation's worker has registered under this name.
    Started(Allocation, String),
    /// The allocation ended after its worker had registered, or because the planner canceled it.
    Ended(Allocation),
    /// The allocation ended before its worker registered.
    Failed(Allocation),
}

#[derive(Debug)]
struct Tracked {
    allocation: Allocation,
    has_registered: bool,
    is_canceled: bool,
}

#[derive(Debug, Default)]
pub struct Planner {
    allocations_max: usize,
    /// The allocations that have not ended, by name.
    tracked: BTreeMap<String, Tracked>,
    /// The demand at the last poll.
    demand: Option<usize>,
    /// The current pause, or `None` if nothing has failed since a worker last registered.
    pause: Option<Duration>,
    paused_until: Instant,
}

impl Planner {
    pub fn new(allocations_max: usize) -> Self {
        Self {
            allocations_max,
            ..Self::default()
        }
    }

    /// Handles a poll. `listed` holds this allocator's allocations, ending with those that should
    /// start last. `demand` must have been read after that listing.
    pub fn on_poll(
        &mut self,
        listed: &[Allocation],
        demand: &WorkerDemand,
        now: Instant,
    ) -> Vec<AllocStep> {
        let mut steps = self.follow(listed, demand, now);
        let needed = usize::try_from(demand.workers).unwrap_or(usize::MAX);
        let before = self.demand.replace(needed);
        let coming = self.counts().0;

        let free = self.allocations_max.saturating_sub(self.tracked.len());
        let missing = needed
            .min(before.unwrap_or(0))
            .saturating_sub(coming)
            .min(free)
            .min(SUBMITS_MAX);
        let submits = match self.pause {
            None => missing,
            // After a failure, submit one allocation at a time to test whether the cause is fixed.
            Some(_) => missing.min(usize::from(coming == 0 && now >= self.paused_until)),
        };
        steps.extend(vec![AllocStep::Submit; submits]);

        let unneeded = coming.saturating_sub(needed.max(before.unwrap_or(usize::MAX)));
        let surplus = unneeded.max(
            self.tracked
                .values()
                .filter(|it| !it.is_canceled)
                .count()
                .saturating_sub(self.allocations_max),
        );
        let is_pending = |allocation: &&Allocation| {
            allocation.state == AllocationState::Pending
                && !self.tracked[&allocation.name].is_canceled
        };
        steps.extend(
            listed
                .iter()
                .rev()
                .filter(is_pending)
                .take(surplus)
                .cloned()
                .map(AllocStep::Cancel),
        );
        steps
    }

    /// Updates `tracked`, and reports what has changed.
    fn follow(
        &mut self,
        listed: &[Allocation],
        demand: &WorkerDemand,
        now: Instant,
    ) -> Vec<AllocStep> {
        let mut steps = Vec::new();
        let mut before = std::mem::take(&mut self.tracked);
        for allocation in listed
            .iter()
            .filter(|allocation| allocation.state != AllocationState::Ended)
        {
            let known = before.remove(&allocation.name);
            let (mut has_registered, was_canceled) =
                known.map_or((false, false), |it| (it.has_registered, it.is_canceled));
            if let Some(worker) = demand
                .registered
                .get(&allocation.name)
                .filter(|_| !has_registered)
            {
                has_registered = true;
                self.pause = None;
                steps.push(AllocStep::Started(allocation.clone(), worker.clone()));
            }

            // The allocation may have started just before it was canceled.
            let is_canceled = was_canceled && !has_registered;
            self.tracked.insert(
                allocation.name.clone(),
                Tracked {
                    allocation: allocation.clone(),
                    has_registered,
                    is_canceled,
                },
            );
        }

        for Tracked {
            allocation,
            has_registered,
            is_canceled,
        } in before.into_values()
        {
            let last = listed
                .iter()
                .find(|it| it.name == allocation.name)
                .cloned()
                .unwrap_or(allocation);
            let has_worked = has_registered || demand.registered.contains_key(&last.name);
            steps.push(if has_worked || is_canceled {
                AllocStep::Ended(last)
            } else {
                AllocStep::Failed(last)
            });
        }

        if steps
            .iter()
            .any(|step| matches!(step, AllocStep::Failed(_)))
        {
            self.on_failure(now);
        }
        steps.extend(
            listed
                .iter()
                .filter(|it| it.state == AllocationState::Ended)
                .cloned()
                .map(AllocStep::Cancel),
        );
        steps
    }

    /// Records a submitted allocation, which may fail before it is ever listed.
    pub fn on_submitted(&mut self, name: &str) {
        let allocation = Allocation {
            id: name.into(),
            name: name.into(),
            state: AllocationState::Pending,
        };
        self.tracked.insert(
            name.into(),
            Tracked {
                allocation,
                has_registered: false,
                is_canceled: false,
            },
        );
    }

    pub fn on_canceled(&mut self, name: &str) {
        if let Some(tracked) = self.tracked.get_mut(name) {
            tracked.is_canceled = true;
        }
    }

    /// Starts a pause that is longer than the last one.
    pub fn on_failure(&mut self, now: Instant) {
        let pause = self
            .pause
            .map_or(PAUSE_MIN, |pause| (pause * 2).min(PAUSE_MAX));
        self.pause = Some(pause);
        self.paused_until = now + pause;
    }

    /// The current pause after a failure.
    pub fn pause(&self) -> Duration {
        self.pause.unwrap_or_default()
    }

    /// The number of allocations whose workers have not registered yet, and the number whose
    /// workers have.
    pub fn counts(&self) -> (usize, usize) {
        let wanted = || self.tracked.values().filter(|tracked| !tracked.is_canceled);
        let running = wanted().filter(|tracked| tracked.has_registered).count();
        (wanted().count() - running, running)
    }

    pub fn is_tracked(&self, name: &str) -> bool {
        self.tracked.contains_key(name)
    }

    /// True if the last poll has found neither allocations nor demand.
    pub fn is_idle(&self) -> bool {
        self.tracked.is_empty() && self.demand == Some(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Polls at a time in seconds. Each allocation is written as a name and `:p` (pending), `:s`
    /// (starting), `:r` (registered) or `:e` (ended).
    fn poll(planner: &mut Planner, seconds: u64, allocations: &str, workers: u64) -> String {
        let mut listed = Vec::new();
        let mut demand = WorkerDemand {
            workers,
            ..WorkerDemand::default()
        };
        for (name, letter) in allocations
            .split(' ')
            .filter_map(|word| word.split_once(':'))
        {
            let state = match letter {
                "p" => AllocationState::Pending,
                "e" => AllocationState::Ended,
                _ => AllocationState::Running,
            };
            demand
                .registered
                .extend((letter == "r").then(|| (name.into(), name.into())));
            listed.push(Allocation {
                id: name.into(),
                name: name.into(),
                state,
            });
        }

        let text = |step| match step {
            AllocStep::Submit => "submit".into(),
            AllocStep::Cancel(it) => format!("cancel {}", it.name),
            AllocStep::Started(it, _) => format!("started {}", it.name),
            AllocStep::Ended(it) => format!("ended {}", it.name),
            AllocStep::Failed(it) => format!("failed {}", it.name),
        };
        let steps = planner.on_poll(&listed, &demand, Instant(seconds * 1_000_000));
        steps
            .into_iter()
            .map(text)
            .collect::<Vec<String>>()
            .join(", ")
    }

    #[test]
    fn a_new_planner_continues_with_the_allocations_that_it_finds() {
        let mut planner = Planner::new(4);
        assert_eq!(poll(&mut planner, 0, "a:r b:s c:p", 9), "started a");
        assert_eq!(poll(&mut planner, 1, "a:r b:s c:p", 9), "submit");
        assert_eq!(poll(&mut planner, 2, "a:r b:s c:p d:p", 9), "");
    }

    #[test]
    fn a_demand_that_passes_at_once_causes_nothing() {
        let mut planner = Planner::new(4);
        for (second, workers) in (0..).zip([1, 4, 1, 0, 1]) {
            assert_eq!(poll(&mut planner, second, "a:p", workers), "");
        }
    }

    #[test]
    fn only_pending_allocations_are_canceled() {
        let mut planner = Planner::new(9);
        poll(&mut planner, 0, "a:r b:s c:p d:p", 2);
        assert_eq!(poll(&mut planner, 1, "a:r b:s c:p d:p", 2), "cancel d");
        planner.on_canceled("d");
        assert_eq!(poll(&mut planner, 2, "a:r b:s c:p", 0), "ended d");
        assert_eq!(poll(&mut planner, 3, "a:r b:s c:p", 0), "cancel c");
    }

    #[test]
    fn after_failures_it_tries_one_at_a_time_for_ever() {
        let mut planner = Planner::new(3);
        poll(&mut planner, 0, "", 9);
        let mut now = 0;
        for _ in 0..100 {
            planner.on_submitted("a");
            assert_eq!(poll(&mut planner, now, "a:e", 9), "failed a, cancel a");
            now += planner.pause().as_secs();
            assert_eq!(poll(&mut planner, now - 1, "", 9), "");
            assert_eq!(poll(&mut planner, now, "", 9), "submit");
        }
        assert_eq!(planner.pause(), PAUSE_MAX);
        assert_eq!(
            poll(&mut planner, now, "b:r", 9),
            "started b, submit, submit"
        );
    }
}
