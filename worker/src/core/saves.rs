//! Saves: uploads of the partial outputs of running programs. They survive the loss of the worker.
//!
//! Standard output and error of a running program are saved every 30 s. With `--checkpoint`, they
//! are saved together with its files, at the interval that the job sets. After a restart, a worker
//! also saves the files that its previous process left in the slots, but not as a checkpoint: the
//! machine may have crashed before they reached its disk. The masters keep the latest save of each
//! attempt until the attempt's result arrives.
//!
//! A disturbed run has seen errors that are not its own, so its files never become a checkpoint.

use std::collections::BTreeMap;

use wire::record::StoredFile;
use wire::result::{Bundle, ChunkResult};
use wire::run::{Run, encode_results};
use wire::{
    Cause, Duration, Executor, FileId, FixedPart, Instant, JobId, Keep, SandboxLevel, StatusState,
    WallTime, WorkerStatus,
};

use super::event::{Action, Parcel, SlotIndex};
use super::settings::LeftRun;
use super::{Timer, Worker};

/// The pause between two saves of a run is at least this multiple of the last save's duration, so
/// that saving does not slow the run down.
const PAUSE_FACTOR: u32 = 10;

#[derive(Clone, Debug)]
struct Save {
    left: LeftRun,
    /// The slot and number of the run, if it is still running.
    running: Option<(SlotIndex, u64)>,
    begun_at: Instant,
    report: Option<Report>,
}

/// The message that reports a stored save to the masters.
#[derive(Clone, Debug)]
struct Report {
    batch: u64,
    frame: Vec<u8>,
    sent_at: Option<Instant>,
}

#[derive(Debug, Default)]
pub(super) struct Saves {
    /// The saves, keyed by save number. Saves and runs share one number sequence.
    saves: BTreeMap<u64, Save>,
}

impl Saves {
    /// Creates a save for each run that the previous process left, numbered from 1.
    pub(super) fn new(left: &[LeftRun], now: Instant) -> Self {
        let saves = left.iter().map(|left| Save {
            left: *left,
            running: None,
            begun_at: now,
            report: None,
        });
        Self {
            saves: (1..).zip(saves).collect(),
        }
    }

    fn in_batch(&self, batch: u64) -> Option<u64> {
        let is_in = |save: &Save| {
            save.report
                .as_ref()
                .is_some_and(|report| report.batch == batch)
        };
        self.saves
            .iter()
            .find(|(_, save)| is_in(save))
            .map(|(number, _)| *number)
    }
}

impl Worker {
    /// Schedules the first save of a run that has just started.
    pub(super) fn expect_save(&mut self, slot: SlotIndex, job: JobId, now: Instant) {
        self.schedule_save(slot, job, Duration::ZERO, now);
    }

    /// Schedules a save after the job's interval, or after `pause` if that is longer.
    fn schedule_save(&mut self, slot: SlotIndex, job: JobId, pause: Duration, now: Instant) {
        let job = self.jobs.at(job).expect("a job with chunks is known");
        if job.keep != Keep::None && job.seed_peer.is_none() && !self.settings.masters.is_empty() {
            let interval = job
                .checkpoint_interval
                .unwrap_or(self.settings.save_interval);
            self.timers
                .set(Timer::Save(slot), now + interval.max(pause));
        }
    }

    pub(super) fn save_run(
        &mut self,
        slot: SlotIndex,
        at: WallTime,
        now: Instant,
        actions: &mut Vec<Action>,
    ) {
        let Some(run) = self.slots.at(slot).filter(|run| run.result.is_none()) else {
            return;
        };

        let started_at =
            WallTime(at.0.saturating_sub(now.since(run.started_at).as_micros() as u64));
        let job = run.job;
        let chunk = run.chunk;
        let attempt = run.attempt;
        let left = LeftRun {
            job,
            chunk,
            attempt,
            started_at,
            found_at: at,
        };
        let interval = self.jobs.at(job).and_then(|job| job.checkpoint_interval);

        self.last_run += 1;
        let run = run.run;
        let is_requested = self.begin_requested_save(slot, self.last_run);
        actions.push(Action::Save {
            slot,
            run,
            save: self.last_run,
            is_checkpoint: interval.is_some() || is_requested,
        });
        let running = Some((slot, run));
        self.saves.saves.insert(
            self.last_run,
            Save {
                left,
                running,
                begun_at: now,
                report: None,
            },
        );
    }

    /// Reports the saves among these newly stored outputs to the masters.
    pub(super) fn on_saves_stored(
        &mut self,
        file: Option<&StoredFile>,
        contents: Option<&StoredFile>,
        references: &[FileId],
        parcels: &[Parcel],
        now: Instant,
        actions: &mut Vec<Action>,
    ) {
        let own = self.status();
        for parcel in parcels {
            let Some(save) = self.saves.saves.get_mut(&parcel.run) else {
                continue;
            };
            let Some((bundle, file)) = parcel.bundle.zip(file) else {
                self.end_save(parcel.run, now, actions);
                continue;
            };

            let run = save.running.and_then(|(slot, _)| self.slots.at(slot));
            if bundle.is_checkpoint && run.is_some_and(|run| run.disturbance.is_some()) {
                self.end_save(parcel.run, now, actions);
                continue;
            }

            let LeftRun {
                job,
                chunk,
                attempt,
                started_at,
                found_at,
            } = save.left;
            let result = ChunkResult {
                started_at: Some(started_at),
                duration_us: found_at.0.saturating_sub(started_at.0),
                cpu_us: 0,
                max_rss_kib: 0,
                executor: Executor::Process,
                sandbox: SandboxLevel::None,
                exit_code: None,
                signal: None,
                cause: Cause::WorkerLost,
                bundle: Some(Bundle {
                    file_index: contents.is_some().into(),
                    ..bundle
                }),
                cache: None,
            };

            self.results.last_batch += 1;
            let batch = self.results.last_batch;
            let state = StatusState::WritingBack as u8;
            let of_chunk = WorkerStatus {
                job_uuid: job,
                state,
                batch,
                attempt,
                first: chunk,
                ..own
            };
            // The masters expect a contents file immediately before its bundle's file.
            let mut files = Vec::from_iter(contents.into_iter().chain([file]).cloned());
            files.extend(references.iter().copied().map(StoredFile::reference));
            let status = WorkerStatus {
                num_runs: 1,
                num_files: files.len() as u32,
                ..of_chunk
            };
            let body = encode_results(&files, &[Run::new(chunk, [result])]);
            save.report = Some(Report {
                batch,
                frame: status.frame(self.settings.node, &body),
                sent_at: None,
            });
        }

        self.send_saves(now, actions);
    }

    /// Sends unconfirmed reports, each at most once per `resend_interval_min`.
    pub(super) fn send_saves(&mut self, now: Instant, actions: &mut Vec<Action>) {
        let Some(leader) = self.masters.leader() else {
            return;
        };
        for report in self
            .saves
            .saves
            .values_mut()
            .filter_map(|save| save.report.as_mut())
        {
            if report
                .sent_at
                .is_none_or(|at| now.since(at) >= self.settings.resend_interval_min)
            {
                report.sent_at = Some(now);
                actions.push(Action::Send {
                    to: leader,
                    frame: report.frame.clone(),
                });
            }
        }
    }

    /// Handles the masters' answer to a save. Does nothing if `batch` is not a save. `is_stale`
    /// means that the receipts were refused, so storage may have deleted the outputs.
    pub(super) fn on_save_answered(
        &mut self,
        batch: u64,
        is_stale: bool,
        now: Instant,
        actions: &mut Vec<Action>,
    ) {
        let Some(number) = self.saves.in_batch(batch) else {
            return;
        };

        let save = self.saves.saves.get_mut(&number).expect("found above");
        match save.running {
            Some((slot, _)) if !is_stale => {
                self.end_requested_save(slot, number, true);
                self.end_save(number, now, actions);
            }
            None if !is_stale => self.end_save(number, now, actions),
            Some((slot, _)) => {
                actions.push(Action::ForgetSave { slot });
                self.end_save(number, now, actions);
            }
            None => {
                save.report = None;
                actions.push(Action::Upload {
                    job: save.left.job,
                    run: number,
                });
            }
        }
    }

    /// Deletes the outputs of a save, and schedules the next one if its program still runs.
    fn end_save(&mut self, number: u64, now: Instant, actions: &mut Vec<Action>) {
        let save = self.saves.saves.remove(&number).expect("a save ends once");
        actions.push(Action::Release { run: number });
        if let Some((slot, run)) = save.running
            && self
                .slots
                .at(slot)
                .is_some_and(|held| held.run == run && held.result.is_none())
        {
            self.end_requested_save(slot, number, false);
            let pause: Duration = now.since(save.begun_at) * PAUSE_FACTOR;
            self.schedule_save(slot, save.left.job, pause, now);
        }
    }

    /// Drops the save of a run that has ended, because the run's result supersedes it.
    pub(super) fn drop_save(&mut self, run: u64, actions: &mut Vec<Action>) {
        let is_its =
            |(_, save): (&u64, &Save)| save.running.is_some_and(|(_, running)| running == run);
        let number = self
            .saves
            .saves
            .iter()
            .find(|it| is_its(*it))
            .map(|(number, _)| *number);
        if let Some(number) = number {
            self.saves.saves.remove(&number);
            actions.push(Action::Release { run: number });
        }
    }
}
