//! One master over a long time: no state grows without bound, and a wrong clock deletes nothing.

use master::core::Event;
use wire::change::{JobStep, NodeStep, PinStep};
use wire::result::{Bundle, ChunkResult};
use wire::{Duration, JobId, PeerId, Role};

use crate::ephemeral_workers::{add_ann, add_ephemeral_worker};
use crate::ledger::genesis;
use crate::scenario::frames::*;
use crate::scenario::group::job;
use crate::scenario::*;

const HOUR: Duration = Duration::from_secs(3_600);

/// Lets time pass with one tick in each hour, and stores what the master wants to store.
fn pass_hours(master: &mut Scenario, hours: u32) {
    for _ in 0..hours {
        master.now = master.now + HOUR;
        master.tick();
        while let Some((ticket, bytes)) = master.segments.pop_front() {
            master.step(Event::SegmentStored {
                ticket,
                file: &a_file(&bytes),
            });
            master.tick();
        }
    }
}

#[test]
fn a_leap_of_the_clock_brings_a_deletion_forward_by_at_most_a_day() {
    let (mut master, file) = (a_master().build(), a_file(b"pinned for a week"));
    master.receives_all(&[
        (CLIENT_PEER, submit(1, J1, &a_spec(1))),
        (CLIENT_PEER, record_file(2, &file)),
    ]);
    master.receives(CLIENT_PEER, cancel(3, J1, 0, 1));
    master.receives(
        CLIENT_PEER,
        pin_file(
            file.file,
            PinStep::Pin {
                seconds: 7 * 86_400,
                name: None,
            },
        ),
    );
    master.now = master.now + 40 * 24 * HOUR;
    master.tick();
    for _ in 0..2 {
        master = master.crash_at_the_same_time();
    }
    let has = |master: &Scenario| {
        let state = master.core.state();
        (
            state.jobs.contains_key(&J1),
            state.files.get(file.file).is_some(),
        )
    };
    // The leap counts as one day. An unused file stays for a day after its pin, and a job for 30
    // days.
    for (hours, expected) in [
        (7 * 24 - 1, (true, true)),
        (2, (true, false)),
        (22 * 24 - 2, (true, false)),
        (2, (false, false)),
    ] {
        pass_hours(&mut master, hours);
        assert_eq!(has(&master), expected, "{hours}");
    }
}

/// Finishes the only chunk of a job, with a result file.
fn leave_a_file(master: &mut Scenario, job: JobId) {
    let file = a_file(&job.0);
    let bundle = Some(Bundle {
        file: file.file,
        index_length: 100,
        ..Bundle::default()
    });
    let result = ChunkResult {
        bundle,
        ..a_result()
    };
    let batch = succeeded(W1, job, &[a_run(0, &[result])]).file(file);
    master.registers(W1_PEER, &a_node(W1, Role::Worker, 1));
    master.receives(W1_PEER, batch.frame());
}

fn jobs_after_days(master: &mut Scenario, days: u32) -> usize {
    pass_hours(master, days * 24);
    master.core.state().jobs.len()
}

#[test]
fn a_job_with_result_files_expires_only_after_its_download() {
    let mut master = a_master().build();
    master.receives(CLIENT_PEER, submit(1, J1, &a_spec(1)));
    master.receives(CLIENT_PEER, change_job(J1, JobStep::MarkDownloaded));
    leave_a_file(&mut master, J1);
    assert_eq!(jobs_after_days(&mut master, 40), 1);

    master.receives(CLIENT_PEER, change_job(J1, JobStep::MarkDownloaded));
    assert_eq!(jobs_after_days(&mut master, 1), 0);
}

#[test]
fn the_jobs_of_a_graph_stay_while_one_of_them_awaits_its_download() {
    let mut master = a_master().build();
    let jobs = [(J1, a_spec(1)), (J2, a_spec(1))];
    master.receives(CLIENT_PEER, submit_graph(1, job(9), b"g", &jobs));
    leave_a_file(&mut master, J1);
    master.receives(CLIENT_PEER, cancel(2, J2, 0, 1));
    assert_eq!(jobs_after_days(&mut master, 40), 2);

    master.receives(CLIENT_PEER, change_job(J1, JobStep::MarkDownloaded));
    assert_eq!(jobs_after_days(&mut master, 1), 0);
}

#[test]
fn a_resumed_job_stays_as_long_as_its_study() {
    let mut master = a_master().build();
    let mut spec = a_spec(1);
    spec.study = Some(wire::job::JobStudy {
        earlier: vec![J1],
        ..Default::default()
    });
    master.receives(CLIENT_PEER, submit(1, J1, &a_spec(1)));
    master.receives(CLIENT_PEER, cancel(2, J1, 0, 1));
    master.receives(CLIENT_PEER, submit(3, J2, &spec));
    leave_a_file(&mut master, J2);
    assert_eq!(jobs_after_days(&mut master, 40), 2);

    master.receives(CLIENT_PEER, change_job(J2, JobStep::MarkDownloaded));
    assert_eq!(jobs_after_days(&mut master, 1), 0);
}

#[test]
fn the_time_of_an_operator_applies_to_all_jobs_but_kept_ones() {
    let mut master = a_master().keeping_jobs(HOUR).build();
    for (request, job) in [(1, J1), (2, J2)] {
        master.receives(CLIENT_PEER, submit(request, job, &a_spec(1)));
        leave_a_file(&mut master, job);
    }
    master.receives(CLIENT_PEER, change_job(J1, JobStep::SetKept(true)));
    assert_eq!(jobs_after_days(&mut master, 1), 1);

    master.receives(CLIENT_PEER, change_job(J1, JobStep::SetKept(false)));
    assert_eq!(jobs_after_days(&mut master, 1), 0);
}

#[test]
fn an_idle_master_writes_between_an_entry_an_hour_and_one_a_minute() {
    for mut master in [a_master().build(), a_master().genesis(genesis()).build()] {
        master.wait(Duration::from_secs(5));
        let before = master.core.state().index;
        master.wait(2 * HOUR);
        let entries = master.core.state().index - before;
        assert!((2..=120).contains(&entries), "{entries}");
    }
}

#[test]
#[ignore = "ci"]
fn the_state_stops_growing() {
    const DAYS: u64 = 250;
    let master = a_master()
        .genesis(genesis())
        .limits(|limits| limits.journal_bytes_max = 20_000)
        .build();
    let mut master = add_ann(master);
    master.checks_invariants = false;
    master.registers(PeerId(9), &a_node(STORAGE, Role::Storage, 1));
    let (mut sizes, mut work) = (Vec::new(), Vec::new());
    for day in 0..DAYS {
        for number in day * 20..(day + 1) * 20 {
            let ephemeral_worker = add_ephemeral_worker(&mut master, number as u16);
            master.registers(W1_PEER, &ephemeral_worker);
            master.receives(
                CLIENT_PEER,
                change_node(
                    1,
                    ephemeral_worker.node,
                    NodeStep::Leave {
                        boot: ephemeral_worker.boot,
                    },
                ),
            );
        }
        let jobs = || (day * 200..(day + 1) * 200).map(|number| (number, job(number)));
        master.receives_all(
            &jobs()
                .map(|(n, job)| (CLIENT_PEER, submit(n, job, &a_spec(1))))
                .collect::<Vec<_>>(),
        );
        master.receives_all(
            &jobs()
                .map(|(n, job)| (CLIENT_PEER, cancel(n, job, 0, 1)))
                .collect::<Vec<_>>(),
        );
        let before = (master.core.state().index, master.action_count);
        pass_hours(&mut master, 24);
        work.push(master.core.state().index - before.0 + master.action_count - before.1);
        if [DAYS / 2, DAYS].contains(&(day + 1)) {
            let state = master.core.state();
            state.check_invariants();
            assert_eq!(
                (state.last_job_number, state.jobs.len() / 1_000),
                ((day + 1) * 200, 6)
            );
            sizes.push(state.encode().len() - state.journal.tail.len());
            assert!(state.journal.tail.len() < 21_000);
        }
    }
    // Entries and actions of the ticks in the second and in the last quarter.
    let [_, early, _, late] =
        [0, 1, 2, 3].map(|quarter| work[quarter * 62..][..62].iter().sum::<u64>());
    assert!(late <= early + early / 50, "{early}, {late}");
    // The uuids of deleted jobs take 17 bytes each, until there are 200,000. The rest is for the
    // events that every account keeps, for larger numbers, and for the list of the journal's files.
    let allowed = 25_000 * 17 + 70_000;
    assert!(sizes[1] < sizes[0] + allowed, "{sizes:?}");
}
