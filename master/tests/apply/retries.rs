//! Failed and lost attempts: which are repeated, when, and how often.

use super::*;

#[test]
fn a_failure_without_a_retry_left_is_terminal() {
    let mut replica = a_replica(a_spec(3));
    let (outcome, events) = replica.one(failed(W1, J1, 1, &[a_run(1, &[exit(3)])]).frame());
    assert_eq!(
        (outcome, events),
        (changed(1), words(&["freed w11 ≤1 1+1", "failed 1+1"]))
    );
    assert_eq!(
        replica.job().results.read(ChunkRange::one(1))[0]
            .result
            .exit_code,
        Some(3)
    );
}

#[test]
fn a_failure_is_retried_while_retries_are_left_and_its_cause_is_listed() {
    let spec = JobSpec {
        retry: RetryPolicy {
            count: 1,
            on: RetryOn {
                causes: [Cause::Exit, Cause::Oom].into(),
                exit_codes: Some(vec![75]),
            },
            ..a_spec(4).retry
        },
        ..a_spec(4)
    };
    let mut replica = a_replica(spec);
    let oom = ChunkResult {
        cause: Cause::Oom,
        exit_code: None,
        signal: Some(9),
        ..a_result()
    };
    let timeout = ChunkResult {
        cause: Cause::Timeout,
        ..oom
    };
    let (_, events) =
        replica.one(failed(W1, J1, 1, &[a_run(0, &[exit(75), exit(1), oom, timeout])]).frame());
    assert_eq!(
        events,
        [
            "freed w11 ≤1 0+4",
            "waiting for 2: 0+1,2+1",
            "failed 1+1,3+1"
        ]
    );

    let (_, events) = replica.one(failed(W1, J1, 2, &[a_run(0, &[exit(75)])]).frame());
    assert_eq!(events, ["freed w11 ≤2 0+1", "failed 0+1"]);
    assert_eq!(replica.state_of(0), (Some(ChunkState::Failed), 2, 0));
}

#[test]
fn the_wait_before_a_retry_doubles_but_not_after_a_crash_or_a_timeout() {
    let mut replica = a_replica(JobSpec {
        retry: RetryPolicy {
            count: 9,
            wait_ms: 1_000,
            ..a_spec(1).retry
        },
        ..a_spec(1)
    });
    let fails = |attempt| failed(W1, J1, attempt, &[a_run(0, &[exit(1)])]).frame();
    assert_eq!(replica.one(fails(1)).1[1], "waiting 1000 ms for 2: 0+1");
    assert_eq!(replica.one(fails(2)).1[1], "waiting 2000 ms for 3: 0+1");
    let (_, events) = replica.one(lost(
        1,
        (boot(1), 1),
        (W1, boot(1)),
        &[an_item(J1, 0, 1, 3)],
    ));
    assert_eq!(events[1], "waiting for 4: 0+1");
    assert_eq!(replica.one(fails(4)).1[1], "waiting 4000 ms for 5: 0+1");

    let timeout = ChunkResult {
        cause: Cause::Timeout,
        ..exit(1)
    };
    let (_, events) = replica.one(failed(W1, J1, 5, &[a_run(0, &[timeout])]).frame());
    assert_eq!(events[1], "waiting 1000 ms for 6: 0+1");
}

#[test]
fn lost_attempts_do_not_count_as_retries() {
    let mut replica = a_replica(JobSpec {
        retry: RetryPolicy {
            count: 1,
            ..a_spec(1).retry
        },
        ..a_spec(1)
    });
    replica.apply(&[lost(
        1,
        (boot(1), 1),
        (W1, boot(1)),
        &[an_item(J1, 0, 1, 1)],
    )]);
    let (_, events) = replica.one(failed(W2, J1, 2, &[a_run(0, &[exit(1)])]).frame());
    assert_eq!(events, ["freed w12 ≤2 0+1", "waiting for 3: 0+1"]);
}

#[test]
fn a_lost_attempt_is_retried_until_the_crash_limit() {
    let mut replica = a_replica(JobSpec {
        retry: RetryPolicy {
            crash_limit: 3,
            ..a_spec(3).retry
        },
        ..a_spec(3)
    });
    for attempt in 1..=2 {
        let (outcome, events) = replica.one(lost(
            1,
            (boot(1), 1),
            (W1, boot(1)),
            &[an_item(J1, 0, 2, attempt)],
        ));
        assert_eq!(outcome, changed(2));
        assert_eq!(
            events,
            [
                String::from("freed w11 ≤-1 0+2"),
                format!("waiting for {}: 0+2", attempt + 1)
            ]
        );
    }
    let (_, events) = replica.one(lost(
        1,
        (boot(1), 1),
        (W1, boot(1)),
        &[an_item(J1, 0, 1, 3)],
    ));
    assert_eq!(events, ["freed w11 ≤-1 0+1", "failed 0+1"]);
    assert_eq!(replica.state_of(0), (Some(ChunkState::Failed), 3, 3));
    assert!(replica.job().lost.contains(0));
}

#[test]
fn a_loss_that_a_run_has_survived_is_forgiven_once() {
    let mut replica = a_replica(JobSpec {
        retry: RetryPolicy {
            crash_limit: 3,
            ..a_spec(1).retry
        },
        ..a_spec(1)
    });
    let survived = |attempt| master::core::entry::survived_frame(W1, &[an_item(J1, 0, 1, attempt)]);
    for attempt in 1..=2 {
        replica.one(lost(
            1,
            (boot(1), 1),
            (W1, boot(1)),
            &[an_item(J1, 0, 1, attempt)],
        ));
    }
    replica.one(survived(3));
    assert_eq!(replica.state_of(0).2, 2, "this run started after the loss");
    assert_eq!(replica.one(survived(2)).0, changed(1));
    assert_eq!(replica.one(survived(2)).0, changed(0));
    assert_eq!(replica.state_of(0), (None, 3, 1));
}

#[test]
fn the_loss_of_a_stopped_worker_is_not_a_crash() {
    let mut replica = a_replica(JobSpec {
        retry: RetryPolicy {
            crash_limit: 1,
            count: 1,
            ..a_spec(1).retry
        },
        ..a_spec(1)
    });
    for attempt in 1..=3 {
        let stopped = Lost {
            worker_uuid: W1,
            worker_boot: boot(1),
            epoch: 1,
            boot: boot(1),
            num_items: 1,
            was_stopped: true,
            ..Lost::DEFAULT
        };
        replica.one(stopped.frame(
            BALANCER,
            wire::record::records_bytes(&[an_item(J1, 0, 1, attempt)]),
        ));
        assert_eq!(replica.state_of(0), (None, attempt + 1, 0));
    }
    // The attempt also does not count as a failure of the chunk, which still has its retry.
    replica.one(failed(W1, J1, 4, &[a_run(0, &[exit(1)])]).frame());
    assert_eq!(replica.state_of(0), (None, 5, 0));
    replica.one(failed(W1, J1, 5, &[a_run(0, &[exit(1)])]).frame());
    assert_eq!(replica.state_of(0), (Some(ChunkState::Failed), 5, 0));
}

#[test]
fn a_requeued_chunk_starts_again_without_using_a_retry() {
    let mut replica = a_replica(JobSpec {
        retry: RetryPolicy {
            count: 1,
            max_fails: Some(0),
            ..a_spec(1).retry
        },
        ..a_spec(1)
    });
    let requeued = || {
        [a_run(
            0,
            &[ChunkResult {
                cause: Cause::Requeued,
                ..exit(0)
            }],
        )]
    };
    for attempt in 1..=3 {
        replica.one(failed(W1, J1, attempt, &requeued()).frame());
        assert_eq!(replica.state_of(0), (None, attempt + 1, 0));
    }
    replica.one(failed(W1, J1, 3, &requeued()).frame());
    assert_eq!(
        replica.state_of(0),
        (None, 4, 0),
        "a repeated report changes nothing"
    );
    replica.one(failed(W1, J1, 4, &[a_run(0, &[exit(1)])]).frame());
    assert_eq!(replica.state_of(0), (None, 5, 0));
    replica.one(failed(W1, J1, 5, &[a_run(0, &[exit(1)])]).frame());
    assert_eq!(replica.state_of(0), (Some(ChunkState::Failed), 5, 0));
}

#[test]
fn a_repeated_loss_only_frees_the_holder() {
    let mut replica = a_replica(a_spec(2));
    let request = lost(1, (boot(1), 1), (W1, boot(1)), &[an_item(J1, 0, 2, 1)]);
    replica.apply(std::slice::from_ref(&request));
    assert_eq!(
        replica.one(request),
        (changed(0), words(&["freed w11 ≤-1 0+2"]))
    );
    assert_eq!(replica.state_of(1), (None, 2, 1));
}

#[test]
fn only_the_primary_can_report_a_loss_in_its_epoch() {
    let mut replica = a_replica(a_spec(2));
    let statement = |boot_of_balancer, epoch| {
        lost(
            1,
            (boot_of_balancer, epoch),
            (W1, boot(1)),
            &[an_item(J1, 0, 2, 1)],
        )
    };
    let grant = EpochGrant {
        load_balancer: BALANCER,
        boot: boot(2),
        epoch: 2,
    }
    .frame();
    replica.apply(&[
        grant.clone(),
        statement(boot(1), 1),
        statement(boot(1), 2),
        statement(boot(2), 2),
        grant,
    ]);
    let stale = RequestOutcome::StaleEpoch { current: 2 };
    assert_eq!(
        replica.outcomes,
        [changed(1), stale.clone(), stale.clone(), changed(2), stale]
    );
    assert_eq!(
        replica.state.epoch,
        Epoch {
            number: 2,
            load_balancer: BALANCER,
            boot: boot(2)
        }
    );
}
