//! Jobs that a fund pays for: what is credited, and how many chunks may start.

use wire::change::JobStep;
use wire::job::{ChunkLimits, JobPayment, StartRules};

use super::*;

/// A worker and the cluster together earn 10,000 units for a minute of a CPU.
const CHEAP: &str = "30 ZIG/cpu-hour";

#[test]
fn cpu_time_is_credited_to_workers_when_the_job_ends() {
    let mut master = a_master_with_money();
    (2..)
        .zip(research())
        .for_each(|(nonce, (kind, arguments))| does(&mut master, nonce, kind, arguments));
    master.registers(W1_PEER, &a_node(W1, Role::Worker, 1));

    let spec = paid(3, 3_600_000);
    master.receives(CLIENT_PEER, submit(7, J1, &spec));
    let total = |master: &Scenario| {
        let ledger = master
            .core
            .state()
            .ledger
            .as_ref()
            .expect("the ledger exists");
        ledger
            .contribution(
                ledger::ContributorRole::Worker,
                name("operator"),
                name("operator"),
            )
            .expect("a contribution")
            .total_time
    };

    // A worker is never paid for more time than has passed.
    master.wait(Duration::from_secs(1));
    let first = succeeded(W1, J1, &[a_run(0, &[used(100), used(0)])]).number(1);
    master.receives(W1_PEER, first.frame());
    master.receives(
        W1_PEER,
        succeeded(W1, J1, &[a_run(1, &[used(7)])]).number(2).frame(),
    );
    assert_eq!(total(&master), 0, "the job has not ended");

    let mut master = master.crash_and_restart();
    master.wait(Duration::from_millis(100));
    // The run of chunk 1 is counted already.
    master.receives(
        W1_PEER,
        succeeded(W1, J1, &[a_run(1, &[used(9), used(50)])])
            .number(3)
            .frame(),
    );
    assert_eq!(total(&master), 150);

    for (spec, word) in [
        (
            wire::job::JobSpec {
                payment: Some(JobPayment {
                    researcher: account("nobody"),
                    protocol: None,
                }),
                ..paid(1, 1)
            },
            "'nobody' has no protocol",
        ),
        (
            wire::job::JobSpec {
                payment: Some(JobPayment {
                    researcher: account("operator"),
                    protocol: Some(account("nobody")),
                }),
                ..paid(1, 1)
            },
            "'nobody' has no protocol",
        ),
    ] {
        let replies = master.receives(CLIENT_PEER, submit(8, J2, &spec));
        assert!(replies[0].contains(word), "{replies:?}");
    }
}

#[test]
fn work_is_counted_in_full_while_the_time_of_the_log_stands_still() {
    let mut master = a_master_with_money();
    (2..)
        .zip(research())
        .for_each(|(nonce, (kind, arguments))| does(&mut master, nonce, kind, arguments));
    master.registers(W1_PEER, &a_node(W1, Role::Worker, 1));
    master.set_back_us = 3_600_000_000;
    master.receives(CLIENT_PEER, submit(7, J1, &paid(1, 10)));
    master.wait(Duration::from_secs(1));
    master.receives(
        W1_PEER,
        succeeded(W1, J1, &[a_run(0, &[used(100)])])
            .number(1)
            .frame(),
    );
    let ledger = master
        .core
        .state()
        .ledger
        .as_ref()
        .expect("the ledger exists");
    let counted = ledger.contribution(
        ledger::ContributorRole::Worker,
        name("operator"),
        name("operator"),
    );
    assert_eq!(counted.expect("a contribution").total_time, 100);
}

/// A job of the operator's research.
fn paid(chunks: u32, time_limit_ms: u64) -> wire::job::JobSpec {
    wire::job::JobSpec {
        payment: Some(JobPayment {
            researcher: account("operator"),
            protocol: None,
        }),
        limits: ChunkLimits {
            time_limit_ms: (time_limit_ms > 0).then_some(time_limit_ms),
            ..a_spec(chunks).limits
        },
        ..a_spec(chunks)
    }
}

/// The result of a chunk that was busy all the time.
fn used(cpu_us: u64) -> wire::result::ChunkResult {
    wire::result::ChunkResult {
        cpu_us,
        duration_us: cpu_us,
        ..a_result()
    }
}

/// Time within which the leader has divided a fund.
const PLAN: Duration = Duration::from_millis(100);
const J3: wire::JobId = wire::JobId([3; 16]);

#[test]
fn paid_chunks_start_only_if_the_fund_covers_them() {
    let mut master = a_master_with_money();
    (2..)
        .zip(research_at(CHEAP))
        .for_each(|(nonce, (kind, arguments))| does(&mut master, nonce, kind, arguments));
    master.registers(W1_PEER, &a_node(W1, Role::Worker, 1));
    let running_max = |master: &Scenario, job| {
        let control = master.core.state().jobs[&job].dispatch_control();
        if control.is_held {
            None
        } else {
            Some(control.running_max.unwrap_or(0))
        }
    };

    // The fund holds 50,000 units, so it covers the next minute of five chunks.
    master.receives(CLIENT_PEER, submit(7, J1, &paid(4, 10)));
    master.wait(PLAN);
    master.receives(CLIENT_PEER, submit(8, J2, &paid(8, 10)));
    master.wait(PLAN);
    assert_eq!(
        (running_max(&master, J1), running_max(&master, J2)),
        (Some(0), Some(1)),
        "the first job has no limit"
    );

    let index = master.core.state().index;
    master.receives(CLIENT_PEER, submit(9, J3, &paid(1, 10)));
    let told = master.receives(PeerId(8), watch(1, index, None, false));
    assert!(
        told[0].contains("accepted 3; changed"),
        "load balancers must not start it: {told:?}"
    );
    master.wait(PLAN);
    assert_eq!(running_max(&master, J3), None, "nothing is left for it");

    master.wait(Duration::from_secs(40));
    master.receives(
        W1_PEER,
        succeeded(W1, J1, &[a_run(0, &[used(20_000_000), used(30_000_000)])])
            .number(1)
            .frame(),
    );
    master.wait(PLAN);
    let covered =
        |master: &Scenario| [J1, J2, J3].map(|job| master.core.state().jobs[&job].covered_count());
    assert_eq!(covered(&master), [2, 2, 0], "four minutes are left");

    let mut master = master.crash_and_restart();
    master.wait(PLAN);
    assert_eq!(covered(&master), [2, 2, 0]);

    let protocol = || json!({"owner":"operator","researcher":"operator"});
    let delete = packed(Kind::DeleteProtocol, &protocol());
    let refused = master.receives(
        CLIENT_PEER,
        command(&master, 7, 7, Kind::DeleteProtocol, &delete),
    );
    assert!(refused[0].contains("pays for job 1"), "{refused:?}");

    let more = json!({"owner":"operator","researcher":"operator","quantity":"4.0000 ZIG"});
    does(&mut master, 8, Kind::FundProtocol, more);
    master.wait(PLAN);
    assert_eq!(
        covered(&master),
        [2, 8, 1],
        "it covers all that the worker can run"
    );

    for (request, job) in [(10, J1), (11, J2)] {
        master.receives(CLIENT_PEER, cancel(request, job, 0, u32::MAX));
    }
    master.wait(PLAN);
    assert_eq!(running_max(&master, J3), Some(0));
    master.receives(CLIENT_PEER, cancel(12, J3, 0, u32::MAX));
    // Stopped chunks may still have to be paid.
    master.wait(2 * LONG);
    does(&mut master, 9, Kind::DeleteProtocol, protocol());
    assert_eq!(money(&master), 90_000, "all of it went to the operator");
}

#[test]
fn a_job_that_may_run_keeps_its_share_of_the_fund() {
    let mut master = a_master_with_money();
    (2..)
        .zip(research_at(CHEAP))
        .for_each(|(nonce, (kind, arguments))| does(&mut master, nonce, kind, arguments));
    let covered =
        |master: &Scenario| [J1, J2].map(|job| master.core.state().jobs[&job].covered_count());
    master.receives(
        CLIENT_PEER,
        submit(
            7,
            J1,
            &wire::job::JobSpec {
                start: StartRules {
                    is_held: true,
                    ..paid(4, 10).start
                },
                ..paid(4, 10)
            },
        ),
    );
    master.receives(CLIENT_PEER, submit(8, J2, &paid(8, 10)));
    master.wait(PLAN);
    assert_eq!(covered(&master), [0, 5], "a held job needs nothing");
    master.receives(CLIENT_PEER, change_job(J1, JobStep::Release));
    master.wait(PLAN);
    assert_eq!(
        covered(&master),
        [0, 5],
        "chunks of J2 may already be running"
    );
    master.receives(CLIENT_PEER, cancel(10, J2, 0, 6));
    master.wait(PLAN);
    assert_eq!(covered(&master), [3, 2]);
}
