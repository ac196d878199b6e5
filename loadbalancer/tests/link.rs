//! Registration with the masters, and heartbeats. Finding the leader is tested in
//! `crates/node/tests/master_link.rs`.

use crate::scenario::*;
use loadbalancer::core::Event;
use wire::*;

/// A master that is not in the settings.
const NEW_MASTER: PeerId = PeerId(7);

#[test]
fn a_load_balancer_registers_and_requests_a_snapshot() {
    let mut balancer = an_unstarted_load_balancer();
    balancer.shows_routine = true;
    let heartbeat = "master: heartbeat epoch 0 index 0 workers 0";
    assert_eq!(
        balancer.tick(),
        [
            heartbeat,
            "master: watch after 0 fresh",
            "master: hello l1 boot 7"
        ]
    );
    let welcome = NodeWelcome {
        request: balancer.hello_request,
        index: 3,
        ..NodeWelcome::DEFAULT
    };
    assert_eq!(
        balancer.receives(MASTER, &welcome.frame(NODE_OF_MASTER, &[])),
        [""; 0]
    );
    assert_eq!(
        balancer.notes,
        ["registered with the masters at log index 3"]
    );
}

#[test]
fn the_watch_and_hello_go_to_a_new_leader_at_once_and_heartbeats_to_all_masters() {
    let mut balancer = a_fresh_load_balancer();
    let kind = Some(Kind::LoadBalancerHeartbeat);
    let detail = address_of(NEW_MASTER).to_string();
    balancer.receives(
        MASTER,
        &error_frame(
            NODE_OF_MASTER,
            ErrorCode::NotLeader,
            kind,
            0,
            JobId::NIL,
            &detail,
        ),
    );
    balancer.step(Event::Connecting {
        peer: NEW_MASTER,
        address: &address_of(NEW_MASTER),
    });

    balancer.shows_routine = true;
    let leads = LeaderHeartbeat {
        term: 2,
        is_leader: true,
        ..LeaderHeartbeat::DEFAULT
    };
    let leads = leads.frame(NODE_OF_MASTER, &[]);
    assert_eq!(
        balancer.receives(MASTER, &leads),
        ["master: watch after 0 fresh", "master: hello l1 boot 7"]
    );
    assert_eq!(balancer.receives(MASTER, &leads), [""; 0]);

    let heartbeat = |to| format!("{to}: heartbeat epoch 0 index 0 workers 0");
    assert_eq!(
        balancer.wait(ms(201)),
        [
            "master: hello l1 boot 7",
            &heartbeat("master"),
            &heartbeat("peer 7")
        ]
    );
}
