//! Jobs that wait for other jobs.

use super::*;

const J3: JobId = JobId([0x83; 16]);

/// A job that starts after others.
fn a_follower(count: u32, after: &[(DependencyKind, JobId)]) -> JobSpec {
    let after = after
        .iter()
        .map(|(kind, job)| Dependency::on(*kind, *job))
        .collect();
    JobSpec {
        start: StartRules {
            after,
            ..a_spec(count).start
        },
        ..a_spec(count)
    }
}

#[test]
fn a_chunk_for_which_two_dependencies_fail_at_once_is_aborted_once() {
    let mut replica = a_replica(a_spec(2));
    let both = [(DependencyKind::Each, J1), (DependencyKind::Ok, J1)];
    replica.one(submit(1, J2, &a_follower(2, &both)));

    replica.one(succeeded(W1, J1, &[a_run(0, &[a_result()])]).frame());
    replica.one(failed(W1, J1, 1, &[a_run(1, &[exit(1)])]).frame());

    let counts = replica.state.jobs[&J2].counts();
    assert_eq!((counts.aborted, counts.waiting), (2, 0));
}

#[test]
fn chunks_are_released_when_their_dependencies_have_finished() {
    let mut replica = a_replica(a_spec(4));
    replica.apply(&[succeeded(W1, J1, &[a_run(3, &[a_result()])]).frame()]);
    let each = a_follower(4, &[(DependencyKind::Each, J1)]);
    // Chunks whose dependency has already finished are released at once.
    assert_eq!(
        replica.one(submit(1, J2, &each)).1,
        ["accepted 2", "released 3+1"]
    );
    assert_eq!(
        replica
            .one(submit(1, J3, &a_follower(2, &[(DependencyKind::Ok, J2)])))
            .1,
        ["accepted 3"]
    );
    let (_, events) =
        replica.one(succeeded(W1, J1, &[a_run(0, &[a_result(), a_result()])]).frame());
    assert_eq!(events, ["finished 0+2", "released 0+2"]);
    // A failed chunk aborts the chunk of J2 that depends on it. This later aborts J3, which needs
    // all chunks of J2.
    let (_, events) = replica.one(failed(W1, J1, 1, &[a_run(2, &[exit(1)])]).frame());
    assert_eq!(
        events[..4],
        [
            "freed w11 ≤1 2+1",
            "failed 2+1",
            "job failed at 6000",
            "aborted 2+1"
        ]
    );
    assert_eq!(replica.state.jobs[&J2].unmet, Some(1));
    let runs = [a_run(0, &[a_result(), a_result()]), a_run(3, &[a_result()])];
    let (_, events) = replica.one(succeeded(W1, J2, &runs).frame());
    assert_eq!(
        events,
        [
            "finished 0+2,3+1",
            "job aborted at 7000",
            "aborted 0+2",
            "job aborted at 7000"
        ]
    );
    assert_eq!(
        (replica.state.jobs[&J3].unmet, replica.state.jobs_live.len()),
        (Some(2), 0)
    );
}

#[test]
fn a_job_that_depends_on_an_ended_job_starts_or_ends_at_once() {
    let mut replica = a_replica(a_spec(1));
    replica.apply(&[failed(W1, J1, 1, &[a_run(0, &[exit(1)])]).frame()]);
    let cases = [
        (DependencyKind::Ok, "aborted 0+2"),
        (DependencyKind::Any, "released 0+2"),
        (DependencyKind::Fail, "released 0+2"),
    ];
    for (number, (kind, expected)) in (1..).zip(cases) {
        let job = JobId([0x90 + number; 16]);
        let (outcome, events) = replica.one(submit(1, job, &a_follower(2, &[(kind, J1)])));
        assert!(
            matches!(outcome, RequestOutcome::Accepted { .. }) && events[1] == expected,
            "{kind}: {events:?}"
        );
    }
    let unlike = replica.one(submit(1, J2, &a_follower(2, &[(DependencyKind::Each, J1)])));
    assert!(matches!(unlike, (RequestOutcome::Refused(_), events) if events.is_empty()));
    let unknown = replica.one(submit(1, J2, &a_follower(2, &[(DependencyKind::Any, J3)])));
    assert_eq!(unknown.0, RequestOutcome::UnknownJob { job: J3 });
}

#[test]
fn a_long_chain_ends_in_one_entry() {
    let mut replica = a_replica(a_spec(1));
    let job = |number: u32| {
        let mut uuid = [0xa0; 16];
        uuid[..4].copy_from_slice(&number.to_le_bytes());
        JobId(uuid)
    };
    replica.apply(&[submit(
        1,
        job(0),
        &a_follower(1, &[(DependencyKind::Ok, J1)]),
    )]);
    let next = |number| {
        submit(
            1,
            job(number),
            &a_follower(1, &[(DependencyKind::Ok, job(number - 1))]),
        )
    };
    replica.apply(&(1..5_000).map(next).collect::<Vec<_>>());
    replica.one(cancel(1, J1, 0, 1));
    assert!(replica.state.jobs_live.is_empty());
    assert_eq!(replica.state.jobs[&job(4_999)].unmet, Some(5_000));
}

#[test]
fn a_canceled_job_waits_for_nothing() {
    let mut replica = a_replica(a_spec(2));
    replica.apply(&[submit(1, J2, &a_follower(2, &[(DependencyKind::Any, J1)]))]);
    assert_eq!(
        replica.one(cancel(1, J2, 0, 2)).1,
        ["canceled 0+2", "job canceled at 3000"]
    );
    assert_eq!(
        replica.one(cancel(1, J1, 0, 2)).1,
        ["canceled 0+2", "job canceled at 4000"]
    );
}
