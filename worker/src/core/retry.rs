//! Retries of starts that failed for a temporary reason, and of slots that could not be cleaned.
//!
//! The run keeps its slot during the pause, and its time limit keeps running.

use wire::{Duration, Instant, WallTime};

use super::event::{Action, Disturbance, RunEnd, SlotIndex, StartTrouble, Usage};
use super::stop_reason::StopReason;
use super::{Timer, Worker};

const SIGTERM: u8 = 15;

/// The first pause after a failed start.
const PAUSE_MIN: Duration = Duration::from_millis(100);
/// Maximum number of times that the pause doubles.
const DOUBLINGS_MAX: u32 = 5;
/// Maximum number of retries if the machine lacks resources to start a program. The retries span 3
/// s.
const RESOURCE_RETRIES_MAX: u32 = 5;
/// Maximum number of retries while the Docker Engine is unavailable, for example during an upgrade.
/// The retries span over a minute.
const ENGINE_RETRIES_MAX: u32 = 25;
/// Maximum number of retries while the mount is missing. The retries span 30 s; the mount normally
/// returns within a second.
const MOUNT_RETRIES_MAX: u32 = 300;
/// Pause before a slot is prepared or cleaned again: disk space must be freed first.
const SLOT_PAUSE: Duration = Duration::from_secs(1);

/// An operation on a slot that waits for its retry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Retry {
    Start,
    Clean { is_kept: bool },
}

/// Counts of the failed starts of a run.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct FailedStarts {
    program: u32,
    mount: u32,
}

impl FailedStarts {
    /// Counts a failure. Returns the pause before the next try, or `None` if there are no retries
    /// left.
    fn count(&mut self, trouble: StartTrouble) -> Option<Duration> {
        let retries_max = match trouble {
            StartTrouble::SlotNotReady => return Some(SLOT_PAUSE),
            StartTrouble::NoMount => {
                self.mount += 1;
                return (self.mount <= MOUNT_RETRIES_MAX).then_some(PAUSE_MIN);
            }
            // This may last a long time, and another worker may have free memory.
            StartTrouble::MemoryInUse => 1,
            StartTrouble::NoResources => RESOURCE_RETRIES_MAX,
            StartTrouble::EngineAway => ENGINE_RETRIES_MAX,
        };

        let pause = PAUSE_MIN * (1 << self.program.min(DOUBLINGS_MAX));
        self.program += 1;
        (self.program <= retries_max).then_some(pause)
    }
}

impl Worker {
    pub(super) fn on_start_failed(
        &mut self,
        run: u64,
        trouble: StartTrouble,
        at: WallTime,
        now: Instant,
        actions: &mut Vec<Action>,
    ) {
        let (slot, held) = self
            .slots
            .find(run)
            .expect("a run is in its slot until it has ended");
        let job = held.job;
        self.end_range(slot, job);

        let held = self.slots.at(slot).expect("found above");
        if held.stop != StopReason::No {
            return self.on_exited(
                run,
                RunEnd::Signal(SIGTERM),
                Usage::default(),
                at,
                now,
                actions,
            );
        }

        if let Some(pause) = held.failed_starts.count(trouble) {
            held.retry = Some(Retry::Start);
            self.timers.set(Timer::Retry(slot), now + pause);
            self.timers.stop(Timer::Save(slot));
            return;
        }

        // A chunk that cannot get enough memory or processes may be the cause itself. All other
        // failures are the engine's fault.
        if trouble != StartTrouble::NoResources {
            held.disturbance = held.disturbance.max(Some(Disturbance::Temporary));
        }
        self.on_exited(
            run,
            RunEnd::NOT_STARTABLE,
            Usage::default(),
            at,
            now,
            actions,
        );
    }

    pub(super) fn on_clean_failed(&mut self, run: u64, is_kept: bool, now: Instant) {
        let (slot, held) = self
            .slots
            .find(run)
            .expect("a run is in its slot until the slot is clean");
        held.retry = Some(Retry::Clean { is_kept });
        self.timers.set(Timer::Retry(slot), now + SLOT_PAUSE);
    }

    /// Ends the pause of a start that waits in this slot. Returns false if none waits.
    pub(super) fn end_pause(&mut self, slot: SlotIndex, now: Instant) -> bool {
        let is_paused = self
            .slots
            .at(slot)
            .is_some_and(|held| held.retry == Some(Retry::Start));
        if is_paused {
            self.timers.set(Timer::Retry(slot), now);
        }
        is_paused
    }

    pub(super) fn on_retry_due(
        &mut self,
        slot: SlotIndex,
        at: WallTime,
        now: Instant,
        actions: &mut Vec<Action>,
    ) {
        let held = self
            .slots
            .at(slot)
            .expect("a run keeps its slot during a pause");
        let run = held.run;
        let job = held.job;
        match held
            .retry
            .take()
            .expect("the timer is set only for a retry")
        {
            Retry::Start if held.stop != StopReason::No => {
                self.on_exited(
                    run,
                    RunEnd::Signal(SIGTERM),
                    Usage::default(),
                    at,
                    now,
                    actions,
                );
            }
            Retry::Start => {
                actions.push(Action::StartAgain { slot, run });
                self.expect_save(slot, job, now);
            }
            Retry::Clean { is_kept } => actions.push(Action::Clean { slot, run, is_kept }),
        }
    }
}
