//! Checks the meter against the runs that really happened, and the ledger against the meter.
//!
//! A job's usage is never above the sum of its runs. It includes every run whose result was
//! accepted. Random runs are shorter than a minute; `tests/usage.rs` has long ones.

use std::collections::{BTreeMap, BTreeSet};

use ledger::ContributorRole;
use master::core::state::State;
use wire::{ChunkState, JobId};

use super::records::RecordChecker;
use crate::process::{Ending, RunEntry, RunJournal};

/// Returns the duration of a run, in microseconds. A simulated program uses one CPU all the time.
fn took(run: &RunEntry) -> u64 {
    run.ended
        .map_or(0, |(at, _)| at.since(run.started_at).as_micros() as u64)
}

pub fn check_end(state: &State, records: &RecordChecker, journal: &RunJournal) {
    let mut bounds = BTreeMap::<JobId, (u64, u64)>::new();
    // After a restore, an attempt can run again, with the same duration.
    let mut accepted = BTreeSet::new();
    for run in &journal.runs {
        let mut recorded = records.of(run.job, wire::ChunkRange::one(run.chunk));
        let is_accepted = matches!(run.ended, Some((_, Ending::Succeeded)))
            && recorded.any(|it| {
                (it.state, it.node, it.attempt)
                    == (ChunkState::Finished, Some(run.worker), run.attempt)
                    && it.result.is_some_and(|result| result.cpu_us == took(run))
            });
        let (least, most) = bounds.entry(run.shown_job).or_default();
        *least += if is_accepted && accepted.insert((run.job, run.chunk)) {
            took(run)
        } else {
            0
        };
        *most += took(run);
    }

    for (job, (least, most)) in bounds
        .iter()
        .filter_map(|(job, bounds)| Some((state.jobs.get(job)?, *bounds)))
    {
        let used = job.used.cpu_used_us;
        assert!(
            used <= most,
            "job {} has used {most} us, but {used} are counted",
            job.number
        );
        assert!(
            used >= least,
            "job {} has used at least {least} us, but {used} are counted",
            job.number
        );
    }

    let Some(ledger) = &state.ledger else { return };
    let mut metered = 0;
    for run in (1..).map_while(|id| ledger.run(id).ok()) {
        let job = JobId(run.job);
        let end = run
            .end
            .unwrap_or_else(|| panic!("job {job} has ended, but its run has not"));
        assert_eq!(end.finished + end.failed, run.times, "{end:?} of job {job}");
        metered += state.jobs[&job].used.cpus_held_us;
    }

    let mut ledger = ledger.clone();
    // Results that came after the end of their job are recorded by the next full minute.
    (0..60).for_each(|_| drop(ledger.tick(0)));
    let paid: u64 = ledger
        .contributions(ContributorRole::Worker)
        .map(|(_, _, it)| it.total_time)
        .sum();
    assert_eq!(
        paid, metered,
        "microseconds of work in the ledger, and in the meter"
    );
}
