//! Checks that the ledger records exactly the CPU time of the accepted attempts of all finished chunks.

use ledger::ContributorRole;
use master::core::state::State;
use wire::{ChunkRange, ChunkState, JobId};

use super::records::RecordChecker;
use crate::process::{Ending, RunEntry, RunJournal};

pub fn check_end(state: &State, records: &RecordChecker, journal: &RunJournal) {
    let Some(ledger) = &state.ledger else { return };
    let mut worked = 0;
    for run in (1..).map_while(|id| ledger.run(id).ok()) {
        let job = JobId(run.job);
        let end = run.end.unwrap_or_else(|| panic!("job {job} has ended, but its run has not"));
        assert_eq!(end.finished + end.failed, run.times, "{end:?} of job {job}");
        let all = ChunkRange::new(0, run.times as u32);
        for record in records.of(job, all).filter(|record| record.state == ChunkState::Finished) {
            let cpu_us = record.result.expect("a finished chunk has a result").cpu_us;
            let is_its = |ran: &&RunEntry| Some(ran.worker) == record.node && ran.attempt == record.attempt;
            let took = |ran: &RunEntry| ran.ended.map(|(at, how)| (at.since(ran.started_at).as_micros() as u64, how));
            let has_run = journal
                .of_chunk(job, record.chunk)
                .filter(is_its)
                .any(|ran| took(ran) == Some((cpu_us, Ending::Succeeded)));
            assert!(has_run, "chunk {} of job {job} did not take {cpu_us} us: {record:?}", record.chunk);
            worked += cpu_us;
        }
    }
    let counted: u64 =
        ledger.contributions(ContributorRole::Worker).map(|(_, _, contribution)| contribution.total_time).sum();
    assert_eq!(counted, worked, "microseconds of work in the ledger, and on the workers");
}
