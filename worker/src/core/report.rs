//! Sends results to the leader, and repeats them until they are confirmed.

use wire::{Error, ErrorCode, FixedPart, Instant, Kind, PeerId, WorkerStatus, Writer};

use super::event::Action;
use super::result::Batch;
use super::{Timer, Worker};

/// Number of ready results at which they are sent without waiting for more.
const READY_COUNT_MIN: u64 = 64;
/// Maximum number of unconfirmed batches. Further results wait, and are then sent in larger
/// batches.
const BATCHES_MAX: usize = 64;

impl Worker {
    /// Sends ready results at the end of a turn, unless a short wait could put more of them into
    /// one message.
    pub(super) fn report_results_if_due(&mut self, now: Instant, actions: &mut Vec<Action>) {
        if self.results.ready_count == 0 || self.masters.leader().is_none() {
            return;
        }
        // The first result after a pause and the last result are sent immediately. Waiting pays off
        // only while short chunks end in quick succession and more are running or queued.
        let is_last = self.running_count() == 0 && self.queued_count() == 0;
        let due = self
            .results
            .sent_at
            .map_or(now, |at| at + self.settings.result_delay);
        if is_last || due <= now || self.results.ready_count >= READY_COUNT_MIN {
            self.report_results(now, actions);
        } else {
            self.timers.set_earlier(Timer::Results, due);
        }
    }

    /// Sends all ready results in as few batches as possible.
    pub(super) fn report_results(&mut self, now: Instant, actions: &mut Vec<Action>) {
        self.timers.stop(Timer::Results);
        self.results.sent_at = Some(now);
        let Some(leader) = self.masters.leader() else {
            return;
        };
        if self.results.first_postponed().is_some() {
            return;
        }

        while self.results.batches.len() < BATCHES_MAX
            && let Some(((job, state, attempt, epoch), chunks)) = self.results.take_ready()
        {
            self.results.last_batch += 1;
            let batch = self.results.last_batch;
            let seals = self.results.seals(job, &chunks);
            let (results, num_files, num_runs) = self.results.encode(job, &chunks);
            let mut body = Writer::new();
            body.plain(&seals[..]).raw(&results);
            let status = WorkerStatus {
                job_uuid: job,
                state: state as u8,
                epoch,
                batch,
                attempt,
                first: chunks.first().expect("a batch is never empty"),
                count: chunks.len() as u32,
                num_runs,
                num_files,
                num_seals: seals.len() as u32,
                // A client may ask for the input counts as soon as its job has ended, before the
                // next heartbeat.
                ..self.inputs.add_to(self.status())
            };
            let frame = status.frame(self.settings.node, &body.bytes);

            self.results.mark_sent(job, &chunks, batch);
            let interval = self.settings.resend_interval_min;
            let receipts_at = self.results.receipts_at(job, &chunks);
            let is_refused = self.is_stale(receipts_at, now);
            let due = if is_refused { now } else { now + interval };
            if !is_refused {
                actions.push(Action::Send {
                    to: leader,
                    frame: frame.clone(),
                });
            }

            let sent = Batch {
                job,
                chunks,
                frame,
                due,
                interval,
                is_refused,
                is_postponed: false,
                receipts_at,
            };
            self.results.batches.insert(batch, sent);
            self.timers.set_earlier(Timer::Resend, due);
        }
    }

    /// True if the storage receipts are so old that storage may soon delete the files, which the
    /// masters have not recorded yet. The outputs must then be uploaded again.
    fn is_stale(&self, receipts_at: Option<Instant>, now: Instant) -> bool {
        receipts_at.is_some_and(|at| now.since(at) >= self.settings.receipt_age_max)
    }

    /// Resends batches that were not confirmed in time.
    pub(super) fn resend_results(&mut self, now: Instant, actions: &mut Vec<Action>) {
        let due: Vec<u64> = self
            .results
            .due()
            .filter(|(_, due)| *due <= now)
            .map(|(id, _)| id)
            .collect();
        for id in due {
            let is_stale = self.is_stale(self.results.batches[&id].receipts_at, now);
            let batch = self.results.batches.get_mut(&id).expect("found above");
            if batch.is_refused || is_stale {
                self.results.upload_again(id, actions);
                continue;
            }
            batch.interval = (batch.interval * 2).min(self.settings.resend_interval_max);
            batch.due = now + batch.interval;
            if let Some(to) = self.masters.leader() {
                actions.push(Action::Send {
                    to,
                    frame: batch.frame.clone(),
                });
            }
        }
        if let Some(next) = self.results.due().map(|(_, due)| due).min() {
            self.timers.set(Timer::Resend, next);
        }
    }

    /// Sends all unconfirmed results to a new leader, which may not have received them.
    pub(super) fn resend_all_results(&mut self, now: Instant, actions: &mut Vec<Action>) {
        for batch in self
            .results
            .batches
            .values_mut()
            .filter(|batch| !batch.is_refused)
        {
            (batch.due, batch.is_postponed) = (now, false);
            batch.interval = self.settings.resend_interval_min / 2;
        }
        self.resend_results(now, actions);
    }

    pub(super) fn on_result_confirmed(
        &mut self,
        batch: u64,
        index: u64,
        now: Instant,
        actions: &mut Vec<Action>,
    ) {
        if self.results.drop_batch(batch, &mut self.jobs, now, actions) {
            self.assignment.confirmed_index = self.assignment.confirmed_index.max(index);
            self.resume_postponed(now, actions);
        } else {
            self.on_save_answered(batch, false, now, actions);
        }
    }

    /// Sends the next two postponed batches after the leader has accepted one. Sending only two
    /// raises the leader's load gradually.
    fn resume_postponed(&mut self, now: Instant, actions: &mut Vec<Action>) {
        if self.results.first_postponed().is_none() {
            return;
        }
        let later = now + self.settings.resend_interval_min;
        let postponed = self
            .results
            .batches
            .values_mut()
            .filter(|batch| batch.is_postponed);
        for (position, batch) in postponed.enumerate() {
            (batch.is_postponed, batch.due) = if position < 2 {
                (false, now)
            } else {
                (true, later)
            };
        }
        self.resend_results(now, actions);
    }

    /// Handles an error from a master about a query, a batch or a heartbeat. A refused registration
    /// needs no handling here, because a timer repeats it.
    pub(super) fn on_master_error(
        &mut self,
        from: PeerId,
        error: &Error,
        detail: &[u8],
        now: Instant,
        actions: &mut Vec<Action>,
    ) {
        let code = ErrorCode::from_number(error.code);
        let request = error.request;
        self.masters.on_error(from, code, detail, now, actions);
        if error.regarding == Kind::Query as u8 {
            return self.on_query_refused(error, detail, actions);
        }
        if matches!(code, Some(ErrorCode::NotLeader | ErrorCode::NotRegistered))
            || error.regarding != Kind::WorkerStatus as u8
        {
            return;
        }

        if code == Some(ErrorCode::UnknownJob) {
            if self
                .results
                .drop_batch(request, &mut self.jobs, now, actions)
            {
                self.resume_postponed(now, actions);
            } else {
                self.on_save_answered(request, false, now, actions);
            }
            return;
        }

        // After any other error, the batch is sent again when it is due.
        let Some(batch) = self.results.batches.get_mut(&request) else {
            if code == Some(ErrorCode::ReceiptInvalid) {
                self.on_save_answered(request, true, now, actions);
            }
            return;
        };
        batch.is_postponed = false;
        if code == Some(ErrorCode::ReceiptInvalid) {
            batch.is_refused = true;
        } else if matches!(code, Some(ErrorCode::Busy | ErrorCode::DiskFull)) {
            // The leader is reachable, so the interval does not have to grow.
            let interval = self.settings.resend_interval_min;
            (batch.is_postponed, batch.interval, batch.due) = (true, interval / 2, now + interval);
            self.timers.set_earlier(Timer::Resend, now + interval);
        }
    }
}
