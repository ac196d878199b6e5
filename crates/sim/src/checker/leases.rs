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
        // A worker that has not learnt of a restore yet goes on with the work of the lost time.
        let machine = &machines[run.host.0];
        if *lease_end <= now || machine.generation != history.state.generation() {
            continue;
        }

        let last = journal.of_chunk(run.job, run.chunk).last();
        assert_eq!(last, Some(run), "a run is active beside a later one");

        let job = history.state.jobs.get(&run.job);
        let holder = job.and_then(|job| job.holders.get(&run.chunk));
        let holder = holder.map(|holder| (holder.of.worker, holder.of.boot, holder.attempt));
        assert_eq!(
            holder,
            Some((run.worker, run.boot, run.attempt)),
            "{run:?} is active on {}, but is not the holder",
            machine.name
        );
    }
}
