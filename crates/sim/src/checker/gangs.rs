//! Checks that no member outlives its attempt, and that a gang has the right verdict.

use std::collections::BTreeSet;

use master::core::state::AcceptedJob;
use wire::{Cause, ChunkRange, NodeId};

use crate::process::{EXIT_CODE_PEER_GONE, Ending, RunEntry, RunJournal};

/// Checks chunks whose attempt the log has just ended. `is_excused` selects the runs that were
/// abandoned, or lost in a restore.
pub fn check_attempts(
    job: &AcceptedJob,
    range: ChunkRange,
    journal: &RunJournal,
    is_excused: impl Fn(&RunEntry) -> bool,
) {
    for chunk in range.chunks() {
        for run in journal.of_chunk(job.job, chunk) {
            assert!(
                run.ended.is_some() || is_excused(run),
                "{run:?} outlives its attempt"
            );
        }
    }

    for accepted in job.results.read(range) {
        let result = accepted.result;
        assert_ne!(
            (result.cause, result.exit_code),
            (Cause::Exit, Some(EXIT_CODE_PEER_GONE)),
            "the program of job {} is blamed for the end of a member",
            job.number
        );

        if result.cause == Cause::None {
            let runs = journal.of_chunk(job.job, accepted.chunk);
            let head = runs.filter(|run| run.worker == accepted.worker).last();
            check_success(
                head.expect("a finished chunk has run"),
                job.width(),
                journal,
            );
        }
    }
}

fn check_success(head: &RunEntry, width: u64, journal: &RunJournal) {
    assert!(
        matches!(head.ended, Some((_, Ending::Succeeded))),
        "{head:?} has not succeeded"
    );

    let gang = journal.gang_of(head);
    let workers: BTreeSet<NodeId> = gang.iter().map(|it| it.worker).collect();
    let ranks: BTreeSet<u32> = gang.iter().filter_map(|it| Some(it.member?.rank)).collect();
    assert_eq!(
        [gang.len(), workers.len(), ranks.len()],
        [width as usize; 3],
        "{gang:?} is no whole gang"
    );
}
