//! Replicas of files on other storage nodes, made before the client gets its receipts or at the
//! request of the leader.

use std::collections::BTreeMap;

use storage::{DiskOutput, Sealed};
use wire::limit::REPLICAS_DEFAULT;
use wire::record::{NodeList, NodeRecord, Placement};
use wire::{
    BootNonce, ClientKey, Duration, FileId, FixedPart, NodeId, PeerId, Record, ReplicateFiles, Role,
};

use crate::scenario::*;

/// A registered node that has received a list of these other storage nodes, each given as id and
/// boot.
fn with_others(others: &[(u8, u64)]) -> Scenario {
    let mut node = a_storage_node(limits(), &[M1]);
    node.wait(Duration::ZERO);
    list_others(&mut node, others);
    node
}

fn list_others(node: &mut Scenario, others: &[(u8, u64)]) -> Vec<String> {
    let listed = others
        .iter()
        .map(|(id, boot)| (*id, *boot, Placement::default()));
    list_nodes(node, REPLICAS_DEFAULT, listed)
}

/// Delivers the master's list of storage nodes and the required number of replicas.
fn list_nodes(
    node: &mut Scenario,
    replicas: u32,
    others: impl IntoIterator<Item = (u8, u64, Placement)>,
) -> Vec<String> {
    let mut nodes = Vec::new();
    for (id, boot, placement) in others {
        let record = NodeRecord {
            boot: BootNonce(boot),
            public_key: ClientKey([id; 32]),
            pid: 1,
            placement,
            name: format!("s{id}"),
            endpoint: format!("tcp://s{id}:1"),
            ..NodeRecord::new(NodeId([id; 16]), Role::Storage)
        };
        nodes.push(record);
    }
    node.is_welcomed(replicas, &NodeList { nodes }.to_record())
}

/// A storage node of this weight, in this failure domain.
fn placed(id: u8, weight: u32, domain: &str) -> (u8, u64, Placement) {
    (
        id,
        1,
        Placement {
            weight,
            failure_domain: domain.into(),
        },
    )
}

/// Reports that the disk has committed the file.
fn committed(node: &mut Scenario, ticket: u64) -> Vec<String> {
    node.performed(ticket, DiskOutput::Committed(sealed(7)))
}

/// Reports that the other node has stored `files`.
fn copied(node: &mut Scenario, ticket: u64, files: Vec<Sealed>) -> Vec<String> {
    node.performed(
        ticket,
        DiskOutput::Copied {
            files,
            is_unavailable: false,
        },
    )
}

/// Reports that replication failed because the other node is unavailable.
fn not_copied(node: &mut Scenario, ticket: u64) -> Vec<String> {
    node.performed(
        ticket,
        DiskOutput::Copied {
            files: vec![],
            is_unavailable: true,
        },
    )
}

#[test]
fn the_client_gets_its_receipts_when_another_node_has_a_replica() {
    let mut node = with_others(&[(2, 1), (9, 7)]);
    assert_eq!(node.receives(C, &commit(5, 7)), ["#1 commit 1 length 7"]);
    assert_eq!(committed(&mut node, 1), ["#2 copy 1 to s2 (awaited)"]);
    // The client reconnects and repeats the commit. It gets the reply on the new connection.
    let busy = node.receives(PeerId(2), &commit(5, 7));
    assert_eq!(busy, ["to 2: error busy request 2005 regarding 34"]);
    let done = copied(&mut node, 2, vec![sealed(7)]);
    assert_eq!(done, ["to 2: done 5 request 2005 length 7 and on 2"]);
}

#[test]
fn a_replica_is_not_replicated_again() {
    let mut node = with_others(&[(2, 1)]);
    let mut frame = commit(5, 7);
    let length = frame.len();
    frame[length - 4] = true as u8;
    node.receives(C, &frame);
    assert_eq!(
        committed(&mut node, 1),
        ["to 1: done 5 request 2005 length 7"]
    );
}

#[test]
fn an_unavailable_node_delays_only_one_file() {
    let mut node = with_others(&[(2, 1)]);
    node.receives(C, &commit(5, 7));
    assert_eq!(committed(&mut node, 1), ["#2 copy 1 to s2 (awaited)"]);
    let done = not_copied(&mut node, 2);
    assert_eq!(done, ["to 1: done 5 request 2005 length 7"]);
    node.receives(C, &commit(6, 7));
    assert_eq!(
        committed(&mut node, 3),
        ["to 1: done 6 request 2006 length 7"],
        "the node counts as unavailable"
    );

    let file = sealed(7).file;
    assert_eq!(replicate_files(&mut node, M1, &[file]), ["#4 copy 1 to s2"]);
    copied(&mut node, 4, vec![sealed(7)]);
    node.receives(C, &commit(7, 7));
    assert_eq!(
        committed(&mut node, 5),
        ["#6 copy 1 to s2 (awaited)"],
        "the node is available again"
    );
}

fn replicate_files(node: &mut Scenario, from: PeerId, files: &[FileId]) -> Vec<String> {
    let body: Vec<u8> = files.iter().flat_map(|file| file.0).collect();
    let fixed = ReplicateFiles {
        num_files: files.len() as u32,
        ..ReplicateFiles::DEFAULT
    };
    node.receives(from, &fixed.frame(MASTER, &body))
}

#[test]
fn files_that_the_leader_lists_are_copied_and_reported() {
    let mut node = with_others(&[(2, 1)]);
    let file = sealed(7).file;
    let files = [file, FileId([6; 16])];
    assert_eq!(
        replicate_files(&mut node, PeerId(55), &files),
        [""; 0],
        "not from the leader"
    );
    assert_eq!(replicate_files(&mut node, M1, &files), ["#1 copy 2 to s2"]);
    // The leader repeats the list, which is ignored while the replicas are made.
    assert_eq!(replicate_files(&mut node, M1, &files), [""; 0]);
    let reported = copied(&mut node, 1, vec![sealed(7)]);
    assert_eq!(reported, ["to 101: record 1 on [9, 2]"]);
    assert_eq!(
        replicate_files(&mut node, M1, &files[1..]),
        ["#2 copy 1 to s2"]
    );
    assert_eq!(not_copied(&mut node, 2), [""; 0]);
    assert_eq!(
        replicate_files(&mut node, M1, &files[1..]),
        ["#3 copy 1 to s2"]
    );
    // Unavailable nodes are chosen last.
    list_others(&mut node, &[(2, 1), (3, 1)]);
    not_copied(&mut node, 3);
    assert_eq!(replicate_files(&mut node, M1, &files), ["#4 copy 2 to s3"]);
}

/// Requests replicas of 200 files, and returns how many go to each of the other nodes.
fn shares(node: &mut Scenario) -> BTreeMap<String, u32> {
    let files: Vec<FileId> = (1..=200).map(|n| FileId([n; 16])).collect();
    let orders = replicate_files(node, M1, &files);
    let share = |order: &String| {
        let [_, _, count, _, name] = order.split(' ').collect::<Vec<_>>()[..] else {
            panic!("not a copy: {order}")
        };
        (name.to_owned(), count.parse().expect("a number"))
    };
    orders.iter().map(share).collect()
}

#[test]
fn replicas_are_distributed_by_weight() {
    let mut node = with_others(&[]);
    list_nodes(&mut node, 2, [placed(2, 100, ""), placed(3, 300, "")]);
    let shares = shares(&mut node);
    assert!(
        (35..=65).contains(&shares["s2"]) && shares["s2"] + shares["s3"] == 200,
        "{shares:?}"
    );
}

#[test]
fn replicas_go_to_different_failure_domains() {
    let mut node = with_others(&[]);
    list_nodes(
        &mut node,
        3,
        [placed(2, 1, "a"), placed(3, 1, "a"), placed(4, 1, "b")],
    );
    let shares = shares(&mut node);
    assert_eq!(
        (shares["s4"], shares["s2"] + shares["s3"]),
        (200, 200),
        "{shares:?}"
    );
}

#[test]
fn an_unavailable_node_is_replaced_by_the_next_and_checked_again_later() {
    let mut node = with_others(&[]);
    list_nodes(
        &mut node,
        3,
        [placed(2, 1, ""), placed(3, 1, ""), placed(4, 1, "")],
    );

    node.receives(C, &commit(5, 7));
    let first = committed(&mut node, 1);
    let second = not_copied(&mut node, 2);
    assert!(
        first[0].starts_with("#2 copy 1 to") && second[0].starts_with("#3 copy 1 to"),
        "the next node is asked"
    );

    let third = copied(&mut node, 3, vec![sealed(7)]);
    assert!(third[0].starts_with("#4 copy 1 to") && third[0] != second[0] && third[0] != first[0]);
    let done = copied(&mut node, 4, vec![sealed(7)]);
    assert!(
        done[0].contains("done 5") && done[0].matches("and on").count() == 2,
        "{done:?}"
    );

    // The first node is checked again after a while, and then gets files again.
    let asked = node.wait(Duration::from_secs(10));
    let unavailable = first[0].split(' ').nth(4).expect("a name");
    assert!(
        asked.contains(&format!("#5 copy 0 to {unavailable}")),
        "{asked:?}"
    );
    copied(&mut node, 5, vec![]);
    node.receives(C, &commit(6, 7));
    assert_eq!(
        committed(&mut node, 6),
        [format!("#7 copy 1 to {unavailable} (awaited)")]
    );
}
