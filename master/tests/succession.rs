//! When the leader grants the next epoch, and to which load balancer.

use crate::scenario::frames::*;
use crate::scenario::*;
use wire::{BootNonce, Duration, FixedPart, LoadBalancerHeartbeat, NodeId, Role};

const AUXILIARY: NodeId = NodeId([0xB2; 16]);
const SECOND: Duration = Duration::from_secs(1);
const BEAT: Duration = Duration::from_millis(200);

fn beat(node: NodeId, boot: BootNonce, workers_seen: u32) -> Vec<u8> {
    LoadBalancerHeartbeat {
        boot,
        workers_seen,
        ..LoadBalancerHeartbeat::DEFAULT
    }
    .frame(node, &[])
}

/// A master with a primary load balancer and another one.
fn a_master_with_two() -> Scenario {
    let mut master = a_master().build();
    assert_eq!(master.makes_primary(1), 1);
    master.registers(W2_PEER, &a_node(AUXILIARY, Role::LoadBalancer, 1));
    master
}

/// Sends heartbeats from both load balancers for `duration`. `primary` and `auxiliary` are the
/// numbers of workers that they report; `None` sends no heartbeats. Returns each new primary and
/// when it took over.
fn speak(
    master: &mut Scenario,
    primary: Option<u32>,
    auxiliary: Option<u32>,
    duration: Duration,
) -> Vec<(NodeId, Duration)> {
    let (began_at, mut changes) = (master.now, Vec::new());
    while master.now.since(began_at) < duration {
        let before = master.core.state().epoch;
        if let Some(seen) = primary {
            master.receives(BALANCER_PEER, beat(BALANCER, boot(1), seen));
        }
        if let Some(seen) = auxiliary {
            master.receives(W2_PEER, beat(AUXILIARY, boot(1), seen));
        }
        master.wait(BEAT);
        let epoch = master.core.state().epoch;
        if epoch != before {
            assert_eq!(epoch.number, before.number + 1);
            changes.push((epoch.load_balancer, master.now.since(began_at)));
        }
    }
    changes
}

#[test]
fn if_the_primary_restarts_another_load_balancer_takes_over() {
    let mut master = a_master_with_two();
    assert_eq!(speak(&mut master, Some(2), Some(2), SECOND), []);
    master.registers(BALANCER_PEER, &a_node(BALANCER, Role::LoadBalancer, 2));
    let epoch = master.core.state().epoch;
    assert_eq!(
        (epoch.number, epoch.load_balancer, epoch.boot),
        (2, AUXILIARY, boot(1))
    );
}

#[test]
fn a_load_balancer_of_another_release_does_not_become_primary() {
    let mut master = a_master().build();
    assert_eq!(master.makes_primary(1), 1);
    let other = wire::record::NodeRecord {
        version: "99.0.0".into(),
        ..a_node(AUXILIARY, Role::LoadBalancer, 1)
    };
    master.registers(W2_PEER, &other);
    assert_eq!(speak(&mut master, None, Some(2), 10 * SECOND), []);
    master.registers(W2_PEER, &a_node(AUXILIARY, Role::LoadBalancer, 2));
    master.wait(BEAT);
    assert_eq!(master.core.state().epoch.load_balancer, AUXILIARY);
}

#[test]
fn an_epoch_survives_a_restart_of_the_master() {
    let mut master = a_master().build();
    master.makes_primary(1);
    let mut master = master.crash_and_restart();
    let heard = master.receives(BALANCER_PEER, balancer_heartbeat(boot(1), 1, &[]));
    assert_eq!(heard, ["2: heartbeat"]);
    master.wait(10 * SECOND);
    assert_eq!(master.core.state().epoch.number, 1);
}

#[test]
fn a_silent_primary_is_replaced_within_a_second() {
    let mut master = a_master_with_two();
    assert_eq!(speak(&mut master, Some(2), Some(2), 10 * SECOND), []);
    let changes = speak(&mut master, None, Some(2), 10 * SECOND);
    assert!(
        matches!(changes[..], [(AUXILIARY, after)] if after < SECOND),
        "{changes:?}"
    );
}

/// Sends heartbeats until the primary is replaced. Returns the time that this took.
fn after_replacement(
    master: &mut Scenario,
    primary: Option<u32>,
    auxiliary: Option<u32>,
) -> Duration {
    let began_at = master.now;
    while speak(master, primary, auxiliary, BEAT).is_empty() {
        assert!(
            master.now.since(began_at) < 60 * SECOND,
            "the primary is not replaced"
        );
    }
    master.now.since(began_at)
}

#[test]
fn the_delay_between_repeated_replacements_grows() {
    let mut master = a_master_with_two();
    speak(&mut master, None, Some(2), SECOND);
    let mut reigns = Vec::new();
    for turn in 0..8 {
        let (primary, auxiliary) = if turn % 2 == 0 {
            (Some(2), None)
        } else {
            (None, Some(2))
        };
        reigns.push(after_replacement(&mut master, primary, auxiliary).as_millis() / 1000);
    }
    assert_eq!(reigns, [2, 6, 12, 24, 30, 30, 30, 30]);
    // After a quiet period, the delay is short again.
    speak(&mut master, Some(2), Some(2), 60 * SECOND);
    let changes = speak(&mut master, Some(2), None, SECOND);
    assert_eq!(changes.len(), 1, "{changes:?}");
}

#[test]
fn a_primary_with_clearly_fewer_workers_is_replaced() {
    for (primary, auxiliary, is_replaced) in [
        (0, 1, true),
        (0, 100, true),
        (3, 4, true),
        (80, 100, true),
        (81, 100, false),
        (2, 2, false),
        (4, 3, false),
    ] {
        let mut master = a_master_with_two();
        let changes = speak(&mut master, Some(primary), Some(auxiliary), 10 * SECOND);
        let expected = if is_replaced { 1 } else { 0 };
        assert_eq!(
            changes.len(),
            expected,
            "{primary} and {auxiliary}: {changes:?}"
        );
        assert!(
            changes
                .iter()
                .all(|(_, after)| (3 * SECOND..4 * SECOND).contains(after)),
            "{changes:?}"
        );
    }
}

#[test]
fn a_primary_with_fewer_workers_for_a_moment_is_not_replaced() {
    let mut master = a_master_with_two();
    for _ in 0..5 {
        assert_eq!(speak(&mut master, Some(0), Some(2), 2 * SECOND), []);
        assert_eq!(speak(&mut master, Some(2), Some(2), BEAT), []);
    }
}
