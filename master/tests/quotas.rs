//! Account quotas, and the counts of running chunks in a large cluster.

use wire::change::{AccessChange, JobStep, PinStep};
use wire::job::JobSpec;
use wire::query::GetStatus;
use wire::quota::{QuotaChange, QuotaKind, QuotaSetting};
use wire::{ClientKey, Duration, ErrorCode, FixedPart, JobId, LeaderHeartbeat, NodeId, Role};

use crate::scenario::frames::*;
use crate::scenario::group::job;
use crate::scenario::*;

const ANN: ClientKey = ClientKey([0xa1; 32]);

/// A master on which the account `ann` has this quota.
fn with_quota(kind: QuotaKind, amount: u64) -> Scenario {
    let (mut master, invitation) = (a_master().build(), ClientKey([0xa0; 32]));
    master.receives(CLIENT_PEER, invite(invitation, "ann", Role::Client));
    master.receives_from(invitation, join(ANN, NodeId([0xa1; 16])));
    let change = QuotaChange::Account {
        account: None,
        kind,
        setting: Some(QuotaSetting {
            amount: Some(amount),
        }),
    };
    let request = change_access(AccessChange::SetQuotas {
        changes: vec![change],
    });
    assert!(master.receives_from(ANN, request.clone())[0].contains("ask an operator"));
    assert_eq!(
        master.receives(CLIENT_PEER, request),
        ["1: committed #1 changed 1"]
    );
    master
}

fn submits(master: &mut Scenario, job: JobId, spec: &JobSpec) -> String {
    master.receives_from(ANN, submit(1, job, spec)).concat()
}

#[test]
fn large_jobs_are_refused_when_the_state_of_their_account_is_full_and_the_log_stays_as_it_is() {
    let mut master = with_quota(QuotaKind::State, 250_000);
    let mut spec = a_spec(1);
    spec.command.arguments.push(vec![b'x'; 100_000]);
    assert!(
        [1, 2]
            .iter()
            .all(|number| submits(&mut master, job(*number), &spec).contains("job_accepted"))
    );
    let index = master.core.state().index;
    assert!(submits(&mut master, job(3), &spec).contains("the quota 'state' of ann"));
    assert!(
        submits(&mut master, job(2), &spec).contains("job_accepted"),
        "a repeated request is not new work"
    );
    assert_eq!(master.core.state().index, index);
    assert!(
        master.receives(CLIENT_PEER, submit(1, job(4), &spec))[0].contains("job_accepted"),
        "another account"
    );

    let mut master = master.crash_and_restart();
    master.receives_from(ANN, cancel(2, job(1), 0, 1));
    assert!(
        submits(&mut master, job(3), &spec).contains("the quota 'state'"),
        "an ended job is still kept"
    );
    master.receives_from(ANN, forget(3, job(1)));
    assert!(submits(&mut master, job(3), &spec).contains("job_accepted"));
}

#[test]
fn results_are_kept_above_the_storage_quota_but_nothing_new_is_accepted() {
    let mut master = with_quota(QuotaKind::Stored, 10);
    master.registers(W1_PEER, &a_node(W1, Role::Worker, 1));
    let (small, large) = (a_file(b"small"), a_file(b"larger than the limit"));
    assert!(master.receives_from(ANN, record_file(1, &small))[0].contains("committed"));
    assert!(
        master.receives_from(ANN, record_file(2, &large))[0].contains("the quota 'stored' of ann")
    );
    submits(&mut master, J1, &a_spec(1));
    let bundle = Some(wire::result::Bundle {
        file: large.file,
        stdout_length: 21,
        ..Default::default()
    });
    let results = succeeded(
        W1,
        J1,
        &[a_run(
            0,
            &[wire::result::ChunkResult {
                bundle,
                ..a_result()
            }],
        )],
    );
    assert_eq!(
        master.receives(W1_PEER, results.file(large).frame()),
        ["3: confirmed 1"]
    );
    assert!(submits(&mut master, J2, &a_spec(1)).contains("the quota 'stored' of ann"));
    let pin = pin_file(
        small.file,
        PinStep::Pin {
            seconds: 1 << 31,
            name: None,
        },
    );
    assert!(master.receives_from(ANN, pin)[0].contains("the quota 'stored' of ann"));
}

#[test]
fn a_job_without_a_time_limit_gets_the_limit_of_its_account_and_cannot_raise_it() {
    let mut master = with_quota(QuotaKind::Time, 60_000);
    submits(&mut master, J1, &a_spec(1));
    assert_eq!(
        master.core.state().jobs[&J1].control.time_limit_ms,
        Some(60_000)
    );
    for limit in [None, Some(60_001)] {
        assert!(
            master.receives_from(ANN, change_job(J1, JobStep::SetTimeLimit(limit)))[0]
                .contains("quota 'time'")
        );
    }
    assert!(
        master.receives(CLIENT_PEER, change_job(J1, JobStep::SetTimeLimit(None)))[0]
            .contains("changed 1")
    );
}

#[test]
fn a_graph_counts_with_all_its_jobs() {
    let mut master = with_quota(QuotaKind::Jobs, 1);
    let graph = submit_graph(1, job(9), b"graph", &[(J1, a_spec(1)), (J2, a_spec(1))]);
    assert!(master.receives_from(ANN, graph)[0].contains("the quota 'jobs' of ann"));
}

#[test]
fn more_than_a_thousand_running_jobs_are_counted_and_a_restarted_master_waits_for_their_worker() {
    let mut master = a_master().build();
    master.checks_invariants = false;
    master.registers(W1_PEER, &a_node(W1, Role::Worker, 1));
    for number in 0..1_100 {
        master.receives(CLIENT_PEER, submit(number, job(number), &a_spec(2)));
    }
    let mut master = master.crash_and_restart();
    assert_eq!(
        master.asks(GetStatus).map(drop).map_err(|(code, _)| code),
        Err(ErrorCode::NotReady)
    );
    let items: Vec<_> = (0..1_100)
        .map(|number| an_item(job(number), 0, 1, 1))
        .collect();
    master.receives(
        W1_PEER,
        heartbeat_running(W1, boot(1), &items, &[Duration::ZERO; 1_100]),
    );
    let status = master.asks(GetStatus).expect("an answer");
    assert_eq!(
        (status.chunks_running, status.chunks_waiting),
        (1_100, 1_100)
    );
}

#[test]
fn a_new_key_is_not_announced_to_workers() {
    let mut master = a_master().build();
    master.makes_primary(1);
    master.registers(W1_PEER, &a_node(W1, Role::Worker, 1));
    let heartbeat = |master: &mut Scenario| {
        master
            .receives_frames(&[(W1_PEER, heartbeat(W1, boot(1)))])
            .remove(0)
            .1
    };
    let version = |frame: Vec<u8>| {
        LeaderHeartbeat::decode(&frame, |fixed, _| fixed.nodes_version).expect("a heartbeat")
    };
    let before = version(heartbeat(&mut master));
    let sent = master.receives(CLIENT_PEER, invite(ANN, "ann", Role::Client));
    assert_eq!(sent, ["2: heartbeat", "1: committed #1 changed 1"]);
    assert_eq!(version(heartbeat(&mut master)), before);
}
