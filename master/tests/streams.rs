//! Opening streams to running chunks, and the resources that executors have to free.

use crate::scenario::frames::*;
use crate::scenario::*;
use wire::query::FindWanted;
use wire::{
    ClientKey, Duration, FixedPart, NodeId, OpenStream, PeerId, Role, StreamId, StreamOpened,
};

const OTHER_STORAGE: NodeId = NodeId([0x52; 16]);

fn open(chunk: u32) -> OpenStream {
    OpenStream {
        request: 7,
        job_uuid: J1,
        chunk,
        stream: StreamId([5; 16]),
        ..OpenStream::DEFAULT
    }
}

fn asks(master: &mut Scenario, request: OpenStream) -> Vec<String> {
    master.receives(CLIENT_PEER, request.frame(CLIENT, b""))
}

fn starts(master: &mut Scenario, chunks: u32) -> Vec<String> {
    let ages = vec![Duration::ZERO; chunks as usize];
    let running = heartbeat_running(W1, boot(1), &[an_item(J1, 0, chunks, 1)], &ages);
    master.receives(W1_PEER, running)
}

/// Creates a master on which the first of the three chunks of J1 runs on W1.
fn a_master_with(relays: &[NodeId]) -> Scenario {
    let mut master = a_master().build();
    master.makes_primary(1);
    for (peer, relay) in (50..).zip(relays) {
        master.registers(PeerId(peer), &a_node(*relay, Role::Storage, 1));
    }
    master.registers(W1_PEER, &a_node(W1, Role::Worker, 1));
    master.receives(CLIENT_PEER, submit(1, J1, &a_spec(3)));
    starts(&mut master, 1);
    master
}

#[test]
fn only_the_worker_of_the_chunk_can_open_a_stream() {
    let mut master = a_master_with(&[STORAGE]);
    assert_eq!(
        asks(&mut master, open(0)),
        [format!("3: open #1 chunk 0 attempt 1 via {STORAGE}")]
    );

    let opened = StreamOpened {
        request: 1,
        attempt: 1,
        ..StreamOpened::DEFAULT
    };
    assert_eq!(master.receives(W2_PEER, opened.frame(W2, b"")), [""; 0]);
    assert_eq!(
        master.receives(W1_PEER, opened.frame(W1, b"")),
        ["1: opened #7 attempt 1"]
    );
}

#[test]
fn a_request_waits_for_the_start_of_its_chunk_for_a_second() {
    let mut master = a_master_with(&[STORAGE]);
    assert_eq!(asks(&mut master, open(1)), [""; 0]);
    assert_eq!(asks(&mut master, open(2)), [""; 0]);

    let started = starts(&mut master, 2);
    let order = format!("3: open #1 chunk 1 attempt 1 via {STORAGE}");
    assert!(started.contains(&order), "{started:?}");

    let later = master.wait(Duration::from_millis(1_200));
    assert!(
        later.contains(&"1: opened #7 attempt 0".into()),
        "{later:?}"
    );
}

#[test]
fn a_chunk_that_ends_before_its_start_ends_the_request() {
    let mut master = a_master_with(&[STORAGE]);
    asks(&mut master, open(1));

    let over = "1: opened #7 attempt 0 over".to_string();
    let canceled = master.receives(CLIENT_PEER, cancel(2, J1, 1, 1));
    assert!(canceled.contains(&over), "{canceled:?}");
    assert_eq!(asks(&mut master, open(1)), [over]);
}

#[test]
fn a_stream_moves_to_another_relay() {
    let mut master = a_master_with(&[STORAGE, OTHER_STORAGE]);
    for (number, failed, next) in [(1, STORAGE, OTHER_STORAGE), (2, OTHER_STORAGE, STORAGE)] {
        let request = OpenStream {
            attempt: 1,
            worker_uuid: W1,
            relay_uuid: failed,
            ..open(0)
        };
        assert_eq!(
            asks(&mut master, request),
            [format!("3: open #{number} chunk 0 attempt 1 via {next}")]
        );
    }

    assert_eq!(
        asks(&mut a_master_with(&[]), open(0)),
        ["1: error not_ready #7: no storage node is up to relay the stream"]
    );
}

#[test]
fn resources_are_wanted_only_for_the_waiting_chunks_of_other_accounts() {
    let mut master = a_master_with(&[]);
    let (invitation, ann) = (ClientKey([101; 32]), ClientKey([1; 32]));
    master.receives(CLIENT_PEER, invite(invitation, "ann", Role::Client));
    master.receives_from(invitation, join(ann, NodeId([1; 16])));
    let places = FindWanted {
        workers: vec![W1; 5],
    };

    let own = master.asks(places.clone()).expect("an answer");
    assert_eq!(own.workers, []);
    let wanted = master.asks_as(ann, Role::Client, places);
    assert_eq!(wanted.expect("an answer").workers, [W1; 2]);
}
