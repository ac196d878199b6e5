//! A worker that is asked to stop returns its chunks, so that they run again without using a retry.
//!
//! A batch system sends SIGTERM to the programs too, perhaps first, and a program may react by
//! exiting with code 0. So the most recent results are not trusted: they are held back for
//! `RESULT_HOLD`, and their chunks are returned as well.
//!
//! A worker that reaches its own end time first stops its runs with a dedicated cause, so that the
//! masters can count how often that happens to a chunk. Then it shuts down like any other worker.
//! So does an ephemeral worker that is no longer needed.

use wire::{Cause, Duration, FixedPart, Instant, Inventory, PeerId};

use super::event::{Action, SlotIndex};
use super::settings::{END_WAIT_MAX, RETURN_DELAY_MAX};
use super::stop_reason::StopReason;
use super::{Timer, Worker};

/// The shutdown stages of a worker that stops by itself.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum EndStage {
    Running,
    /// The worker has reached its end time, and its runs are being stopped.
    Ended,
    /// The worker no longer waits for the confirmation of its last results.
    Overdue,
    /// The worker has had no chunks for `idle_max`.
    Idle,
    /// The worker has had no leader for `leaderless_max`.
    Leaderless,
}

/// Tracks when the worker was last in use.
#[derive(Clone, Copy, Debug)]
pub(super) struct Activity {
    busy_at: Instant,
    led_at: Instant,
    /// True if a chunk has started since `busy_at`. Short chunks start and end between two checks.
    pub(super) has_started: bool,
}

impl Activity {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            busy_at: now,
            led_at: now,
            has_started: false,
        }
    }
}

impl Worker {
    /// True if the worker has reached its end time, and should be stopped now.
    pub fn is_over(&self) -> bool {
        match self.lifetime {
            EndStage::Running => false,
            EndStage::Ended => self.running_count() == 0 && self.unconfirmed_count() == 0,
            EndStage::Overdue | EndStage::Idle | EndStage::Leaderless => true,
        }
    }

    /// True if a restart was requested, and the worker would lose no work by restarting.
    pub fn may_restart(&self) -> bool {
        self.must_restart
            && self.lifetime == EndStage::Running
            && self.running_count() + self.unconfirmed_count() == 0
    }

    pub(super) fn on_restart_order(&mut self, must_restart: bool, actions: &mut Vec<Action>) {
        // Until the worker has registered, the request may be meant for its previous boot.
        let must_restart = must_restart && self.masters.is_registered();
        if std::mem::replace(&mut self.must_restart, must_restart) && !must_restart {
            self.stage_queued(actions);
        }
    }

    /// Returns the reason why the worker stops by itself, if it does.
    pub fn end_reason(&self) -> Option<&'static str> {
        match self.lifetime {
            EndStage::Running => None,
            EndStage::Ended | EndStage::Overdue => Some("it has reached its end time"),
            EndStage::Idle => Some("it is idle"),
            EndStage::Leaderless => Some("no master answers"),
        }
    }

    /// Stops an ephemeral worker that has been idle, or without a leader, for too long.
    pub(super) fn check_activity(&mut self, now: Instant) {
        // Self-tests do not count, or a regular `zg doctor` would keep an ephemeral worker alive
        // forever.
        let has_chunks = self
            .jobs
            .all()
            .any(|(_, job)| !job.held.is_empty() && !job.shape.is_self_test());
        if std::mem::take(&mut self.activity.has_started) || has_chunks {
            self.activity.busy_at = now;
        }
        if self.masters.leader().is_some() {
            self.activity.led_at = now;
        }

        let exceeds =
            |since: Instant, max: Option<Duration>| max.is_some_and(|max| now.since(since) >= max);
        if self.lifetime == EndStage::Running
            && exceeds(self.activity.led_at, self.settings.leaderless_max)
        {
            self.lifetime = EndStage::Leaderless;
        } else if self.lifetime == EndStage::Running
            && exceeds(self.activity.busy_at, self.settings.idle_max)
        {
            self.lifetime = EndStage::Idle;
        }
    }

    pub(super) fn on_end(&mut self, now: Instant, actions: &mut Vec<Action>) {
        if self.lifetime != EndStage::Running {
            self.lifetime = EndStage::Overdue;
            return;
        }

        self.lifetime = EndStage::Ended;
        self.timers.set(Timer::End, now + END_WAIT_MAX);
        self.end_runs(
            |run| run.stop == StopReason::No && run.result.is_none(),
            StopReason::WorkerEnded,
            now,
            actions,
        );
    }

    pub(super) fn on_stop(&mut self, now: Instant, actions: &mut Vec<Action>) {
        if self.is_stopping {
            return;
        }

        self.is_stopping = true;
        self.send_credit(0, &[], now, actions);
        self.return_runs(|_| true, now, actions);
        // Returning the chunks immediately would lose results that are still in flight. The delay
        // also lets programs that save their state quickly pass it to their next attempts.
        self.timers.set(Timer::Return, now + RETURN_DELAY_MAX);
    }

    /// Gives back the chunks that run in the selected slots, or that ran there and whose results
    /// are held back.
    pub(super) fn return_runs(
        &mut self,
        is_selected: impl Fn(SlotIndex) -> bool,
        now: Instant,
        actions: &mut Vec<Action>,
    ) {
        self.results
            .release_holds(|_, slot| is_selected(slot), true);

        let slots: Vec<SlotIndex> = self
            .slots
            .runs()
            .map(|(slot, _)| slot)
            .filter(|slot| is_selected(*slot))
            .collect();
        for slot in slots {
            let run = self.slots.at(slot).expect("listed above");
            if let (Some(result), Some(_)) = (
                &mut run.result,
                run.held_until.take().filter(|until| now < *until),
            ) {
                result.cause = Cause::Requeued;
            }

            // A run that has reached its time limit keeps that cause.
            let stop = if run.stop == StopReason::No {
                StopReason::Requeued
            } else {
                run.stop
            };
            self.end_run(slot, stop, now, actions);
        }
    }

    pub(super) fn release_holds(&mut self, now: Instant) {
        self.results.release_holds(|until, _| until <= now, false);
        if let Some(next) = self.results.next_release() {
            self.timers.set(Timer::Holds, next);
        }
    }

    /// Lets the load balancers assign all chunks of this worker elsewhere, and stops communicating
    /// with them. The partial outputs of the runs are still reported to the masters.
    pub(super) fn return_all(&mut self, actions: &mut Vec<Action>) {
        // The end of each program sets the timer again.
        let has_program = self.slots.runs().any(|(_, run)| run.result.is_none());
        if has_program || self.load_balancers.has_left {
            return;
        }

        actions.extend(
            self.stopped_notices()
                .into_iter()
                .map(|(to, frame)| Action::Send { to, frame }),
        );
        self.load_balancers.has_left = true;
    }

    /// The messages that notify the load balancers that this boot no longer holds any chunks.
    pub fn stopped_notices(&self) -> Vec<(PeerId, Vec<u8>)> {
        let stopped = Inventory {
            boot: self.settings.boot,
            has_stopped: true,
            ..Inventory::DEFAULT
        };
        let peers = self
            .load_balancers
            .peers()
            .filter(|_| self.masters.is_registered());
        peers
            .map(|to| (to, stopped.frame(self.settings.node, &[])))
            .collect()
    }
}
