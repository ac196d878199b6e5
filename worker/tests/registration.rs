//! Registration with the masters, and the connections to load balancers. Finding the leader is
//! tested in `crates/node/tests/master_link.rs`.

use crate::scenario::{LB1, LB2, MASTER, a_node, a_worker, job};
use wire::record::NodeRecord;
use wire::{ClientKey, Duration, PeerId, Role};
use worker::core::{Event, RunEnd};

const MS: Duration = Duration::from_millis(1);

#[test]
fn the_first_messages_are_a_hello_and_a_status() {
    let mut worker = a_worker()
        .not_welcome_yet()
        .with_one_load_balancer()
        .build();
    let connected = |endpoint: &'static str, peer| Event::Connected { peer, endpoint };
    assert_eq!(worker.step(connected("lb1", LB1)), ["lb1: idle"]);
    assert_eq!(
        worker.step(connected("lb9", PeerId(9))),
        ["disconnect peer 9"],
        "it was not requested"
    );
    assert_eq!(
        worker.wait(100 * MS),
        ["master: hello 1", "master2: hello 1"]
    );
}

#[test]
fn inventories_wait_until_the_leader_has_sent_its_log_index() {
    let mut worker = a_worker().not_welcome_yet().build();
    // A primary requests an inventory. Its epoch is adopted, but the answer has to wait.
    assert_eq!(worker.ask_inventory(LB1, 3), [""; 0]);
    assert_eq!(worker.worker.epoch(), 3);
    assert_eq!(
        worker.welcome(17, &[]),
        [
            "0 storage nodes",
            "lb1: inventory epoch 3 seen 0 confirmed 17",
            "lb2: inventory epoch 3 seen 0 confirmed 17",
        ]
    );
    // Later welcomes do not raise the confirmed index, unless the worker has restarted.
    worker.leads_with_list(MASTER, 1, 2);
    assert_eq!(worker.tick_quietly(), ["master: hello 2"]);
    assert_eq!(worker.welcome_to(2, 30, &[]), ["0 storage nodes"]);
    assert_eq!(
        worker.ask_inventory(LB1, 3),
        ["lb1: inventory epoch 3 seen 0 confirmed 17"]
    );
}

#[test]
fn load_balancers_listed_only_by_the_masters_are_connected_and_disconnected() {
    let mut worker = a_worker()
        .not_welcome_yet()
        .with_one_load_balancer()
        .build();
    let nodes = [
        a_node(Role::LoadBalancer, "lb1"),
        a_node(Role::LoadBalancer, "third"),
        a_node(Role::Storage, "s"),
    ];
    assert_eq!(
        worker.welcome(4, &nodes),
        [
            "connect loadbalancer third",
            "1 storage nodes",
            "lb1: inventory epoch 0 seen 0 confirmed 4"
        ]
    );
    let third = Event::Connected {
        peer: LB2,
        endpoint: "third",
    };
    assert_eq!(
        worker.step(third),
        ["lb2: idle", "lb2: inventory epoch 0 seen 0 confirmed 4"]
    );
    // Load balancers from the settings stay connected even if the masters do not list them.
    worker.leads_with_list(MASTER, 1, 2);
    worker.tick();
    assert_eq!(
        worker.welcome_to(2, 5, &[]),
        ["disconnect lb2", "0 storage nodes"]
    );
    assert!(worker.assign_as(LB2, 9, 1, job(1), 0, 1, 1)[0].contains("not_allowed"));
    assert_eq!(worker.assign_as(LB1, 9, 1, job(1), 0, 1, 1).len(), 3);
}

#[test]
fn a_load_balancer_at_the_address_of_a_lost_one_is_connected() {
    let mut worker = a_worker()
        .not_welcome_yet()
        .with_one_load_balancer()
        .build();
    let with_key = |byte| NodeRecord {
        public_key: ClientKey([byte; 32]),
        ..a_node(Role::LoadBalancer, "third")
    };
    assert_eq!(
        worker.welcome(4, &[1, 2].map(with_key))[..2],
        ["connect loadbalancer third"; 2]
    );
    for peer in [PeerId(9), LB2] {
        assert_eq!(
            worker.step(Event::Connecting {
                peer,
                endpoint: "third"
            }),
            [""; 0]
        );
    }
    assert_eq!(
        worker.step(Event::Connected {
            peer: LB2,
            endpoint: "third"
        })[0],
        "lb2: idle"
    );
}

#[test]
fn a_connection_that_was_never_established_ends_when_its_load_balancer_moves() {
    let mut worker = a_worker()
        .not_welcome_yet()
        .with_one_load_balancer()
        .build();
    worker.welcome(4, &[a_node(Role::LoadBalancer, "third")]);
    worker.step(Event::Connecting {
        peer: LB2,
        endpoint: "third",
    });
    worker.leads_with_list(MASTER, 1, 2);
    worker.tick();
    let done = worker.welcome_to(2, 5, &[a_node(Role::LoadBalancer, "elsewhere")]);
    assert_eq!(
        done[..2],
        ["disconnect lb2", "connect loadbalancer elsewhere"]
    );
    // The connection is also closed if the new list arrives before the connection has an id.
    let late = Event::Connecting {
        peer: PeerId(9),
        endpoint: "third",
    };
    assert_eq!(worker.step(late), ["disconnect peer 9"]);
}

#[test]
fn a_load_balancer_that_reconnects_gets_an_inventory() {
    let mut worker = a_worker().with_one_load_balancer().build();
    worker.assign(1, job(1), 0, 3);
    worker.ends(job(1), 0, RunEnd::Code(0));
    assert_eq!(
        worker.step(Event::Connected {
            peer: LB1,
            endpoint: "lb1"
        }),
        [
            "lb1: idle",
            "lb1: inventory epoch 1 seen 1 confirmed 5, r 2+1 r 1+1 well 0+1"
        ]
    );
}

#[test]
fn without_masters_an_inventory_is_sent_at_once() {
    let mut worker = a_worker().without_masters().build();
    assert_eq!(
        worker.ask_inventory(LB1, 3),
        ["lb1: inventory epoch 3 seen 0 confirmed 0"]
    );
}

#[test]
fn heartbeats_with_running_chunks_are_sent_to_all_masters_and_load_balancers() {
    let mut worker = a_worker().build();
    worker.assign(1, job(1), 0, 2);
    worker.tick();
    let heartbeats = |age: u32| {
        [
            "master: idle",
            "master2: idle",
            "lb1: idle free 0",
            "lb2: idle free 0",
        ]
        .map(|start| format!("{start}, r 0+2 for {age} {age} ms"))
    };
    assert_eq!(
        worker.wait(250 * MS),
        heartbeats(250),
        "the first one after a start is early"
    );
    assert_eq!(worker.wait(1_000 * MS), heartbeats(1_250));
}
