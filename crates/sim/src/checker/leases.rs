//! Checks that no two runs of a chunk ever work on the same paths.
//!
//! A run with a lease is *active* while it has neither ended nor been frozen. An active run must be
//! the last one of its chunk that was started, so an earlier one never thaws. The log must name it
//! as the holder, so its job cannot end and no dependent job starts beside it.

use wire::Instant;

use super::History;
use crate::machine::Machine;
use crate::process::RunJournal;

pub fn check(machines: &[Machine], journal: &RunJournal, history: &History, now: Instant) {
    for (number, lease_end) in &journal.leases {
        let run = &journal.runs[number.0];
        // A worker that has not learned of a restore yet continues work that the restored state
        // does not contain.
        let machine = &machines[run.host.0];
        if *lease_end <= now || machine.generation != history.state.generation() {
            continue;
        }

        let last = journal.of_chunk(run.job, run.chunk).last();
        let is_of_gang = last.is_some_and(|last| journal.gang_of(run).contains(&last));
        assert!(
            last == Some(run) || is_of_gang,
            "{run:?} is active beside a later one: {last:?}"
        );

        let job = history.state.jobs.get(&run.job);
        let holders = job.into_iter().flat_map(|job| job.holders_of(run.chunk));
        let mut holders = holders.map(|it| (it.of.worker, it.of.boot, it.attempt));
        assert!(
            holders.any(|holder| holder == (run.worker, run.boot, run.attempt)),
            "{run:?} is active on {}, but is not the holder",
            machine.name
        );
    }
}
