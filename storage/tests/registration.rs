//! Registration with the masters, and heartbeats. Finding the leader is tested in
//! `crates/node/tests/master_link.rs`.

use wire::Duration;
use wire::limit::REPLICAS_DEFAULT;

use crate::scenario::*;

#[test]
fn a_node_registers_and_then_sends_heartbeats_to_the_leader() {
    let mut node = a_storage_node(limits(), &[M1, M2]);
    assert_eq!(
        node.wait(Duration::ZERO),
        ["to 101: hello boot 7", "to 102: hello boot 7"]
    );
    assert!(!node.storage.is_registered());
    node.is_welcomed(REPLICAS_DEFAULT, &[]);
    assert!(node.storage.is_registered());
    for _ in 0..2 {
        assert_eq!(
            node.wait(Duration::from_secs(1)),
            ["to 101: status 0 boot 7"]
        );
    }
}

#[test]
fn a_node_without_masters_works_alone() {
    let mut node = a_storage_node(limits(), &[]);
    assert_eq!(node.wait(Duration::from_secs(10)), [""; 0]);
}
