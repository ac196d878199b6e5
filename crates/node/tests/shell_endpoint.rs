//! Endpoints over real sockets: delivery, queues, reconnecting and waiting.

use std::collections::BTreeSet;
use std::net::{Shutdown, TcpListener, TcpStream};
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use node::{
    Bind, Certificate, Clock, Endpoint, EndpointConfig, EndpointError, PeerClass, SendError,
};
use wire::{BootNonce, Instant, Kind, Message, PeerId, Role};

use crate::cluster::{
    Answered, PATIENCE, SERVER, W1, a_cluster, a_peer, answered, open_server, status, watch,
};

#[test]
fn ten_thousand_messages_are_answered() {
    const COUNT: u64 = 10_000;
    let mut cluster = a_cluster();
    let mut worker = a_peer(&cluster, Some(W1), Some(Role::Worker), Some(W1));
    for request in 1..=COUNT {
        worker.send(vec![watch(W1, request)]);
    }
    let mut back = BTreeSet::new();
    cluster.until("all answers", |_| {
        worker.turn();
        back.extend(
            worker
                .inbox
                .drain(..)
                .map(|frames| match answered(&frames) {
                    Answered::Batch(request) => request,
                    Answered::Error(code, request) => panic!("{request} was refused: {code}"),
                }),
        );
        (back.len() as u64 == COUNT).then_some(())
    });
    assert_eq!(cluster.received.len() as u64, COUNT);
}

#[test]
fn sending_to_a_disconnected_peer_is_an_error() {
    let mut cluster = a_cluster();
    let mut worker = a_peer(&cluster, Some(W1), Some(Role::Worker), Some(W1));
    worker.ask(&mut cluster, vec![watch(W1, 1)]);
    let peer = cluster.received[0].0;
    drop(worker);
    cluster.until("an error", |cluster| {
        cluster
            .server
            .send(peer, status(SERVER))
            .is_err_and(|error| error == SendError::Unreachable)
            .then_some(())
    });
    assert_eq!(
        cluster.server.send(peer, status(SERVER)),
        Err(SendError::Unreachable)
    );
    assert_eq!(
        cluster.server.send(PeerId(999), status(SERVER)),
        Err(SendError::Unreachable)
    );
    cluster.assert_honest_peer_works();
}

#[test]
fn the_queue_for_an_unreachable_server_is_limited() {
    let certificate = Certificate::new();
    let mut config = EndpointConfig::new(W1, BootNonce::new(1, 1), certificate.clone());
    config.queue_bytes_max = 100_000;
    let mut endpoint = Endpoint::open(config).unwrap();
    // No process listens on the discard port.
    let server = endpoint
        .connect(
            "tcp://127.0.0.1:9",
            Some(certificate.public),
            Role::Master,
            PeerClass::Control,
        )
        .unwrap();
    let results: Vec<_> = (0..20)
        .map(|_| endpoint.send(server, vec![0; 9_000]))
        .collect();
    assert_eq!(results.iter().filter(|result| result.is_ok()).count(), 10);
    assert_eq!(results[19], Err(SendError::Full));
    endpoint.disconnect(server);
    assert_eq!(endpoint.send(server, vec![0]), Err(SendError::Unreachable));
}

#[test]
fn a_peer_reconnects_to_a_restarted_server() {
    let mut cluster = a_cluster();
    let mut worker = a_peer(&cluster, Some(W1), Some(Role::Worker), Some(W1));
    worker.ask(&mut cluster, vec![watch(W1, 1)]);

    let address = cluster.address();
    // The port is free again only when the old endpoint is dropped.
    let placeholder = open_server(&cluster.dir, &cluster.certificate, "tcp://127.0.0.1:*");
    drop(std::mem::replace(&mut cluster.server, placeholder));
    let deadline = Clock.now() + PATIENCE;
    while worker.endpoint.is_connected(worker.server) {
        worker.turn();
        assert!(
            Clock.now() < deadline,
            "the end of the server is not noticed"
        );
    }

    let mut config = EndpointConfig::new(SERVER, BootNonce::new(2, 1), cluster.certificate.clone());
    config.certificates_dir = Some(cluster.dir.path().to_owned());
    config.binds = vec![Bind {
        address: address.clone(),
        class: PeerClass::Control,
    }];
    cluster.server = loop {
        match Endpoint::open(config.clone()) {
            Ok(server) => break server,
            // libzmq closes the old socket with some delay.
            Err(EndpointError::Bind { .. }) => {
                assert!(Clock.now() < deadline, "the port is not freed")
            }
            Err(error) => panic!("{error}"),
        }
    };

    assert_eq!(cluster.address(), address);
    assert_eq!(
        answered(&worker.ask(&mut cluster, vec![watch(W1, 2)])),
        Answered::Batch(2)
    );
    // The new server has identified the worker by its key.
    assert_eq!(
        cluster.received.last().expect("the second watch").1.node,
        Some(W1)
    );
}

#[test]
fn a_peer_that_connects_again_has_a_new_number() {
    let mut cluster = a_cluster();
    let mut worker = a_peer(&cluster, Some(W1), Some(Role::Worker), Some(W1));
    for request in 1..=5 {
        assert_eq!(
            answered(&worker.ask(&mut cluster, vec![watch(W1, request)])),
            Answered::Batch(request)
        );
        let address = cluster.address();
        let key = cluster.certificate.public;
        let old = worker.server;
        worker.server = worker
            .endpoint
            .connect(&address, Some(key), Role::Master, PeerClass::Control)
            .unwrap();
        worker.endpoint.disconnect(old);
    }
    let numbers: BTreeSet<PeerId> = cluster.received.iter().map(|(peer, _, _)| *peer).collect();
    assert_eq!(numbers.len(), 5);
}

/// Forwards TCP connections to the server, and can cut them on the client's side only.
struct Relay {
    address: String,
    carried: Arc<Mutex<Vec<(TcpStream, TcpStream)>>>,
}

fn a_relay(server: &str) -> Relay {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = format!("tcp://{}", listener.local_addr().unwrap());
    let server = server.strip_prefix("tcp://").unwrap().to_owned();
    let carried: Arc<Mutex<Vec<(TcpStream, TcpStream)>>> = Arc::default();
    let connections = carried.clone();
    std::thread::spawn(move || {
        for client in listener.incoming().map_while(Result::ok) {
            let Ok(upstream) = TcpStream::connect(&server) else {
                return;
            };
            for (mut from, mut to) in [(&client, &upstream), (&upstream, &client)]
                .map(|(from, to)| (from.try_clone().unwrap(), to.try_clone().unwrap()))
            {
                // Closing one side does not close the other.
                std::thread::spawn(move || std::io::copy(&mut from, &mut to));
            }
            connections.lock().unwrap().push((client, upstream));
        }
    });
    Relay { address, carried }
}

impl Relay {
    fn cut_clients(&self) {
        for (client, _upstream) in self.carried.lock().unwrap().iter() {
            // The connection may already be closed.
            let _ = client.shutdown(Shutdown::Both);
        }
    }
}

#[test]
fn a_connection_cut_on_one_side_is_replaced() {
    let mut cluster = a_cluster();
    let relay = a_relay(&cluster.address());
    let mut worker = a_peer(&cluster, Some(W1), Some(Role::Worker), Some(W1));
    let key = cluster.certificate.public;
    worker.server = worker
        .endpoint
        .connect(&relay.address, Some(key), Role::Master, PeerClass::Control)
        .unwrap();

    for request in 1..=3 {
        // Messages sent while the connection breaks are lost, so the client repeats them.
        cluster.until("an answer", |cluster| {
            worker.send(vec![watch(W1, request)]);
            let deadline = Clock.now() + Duration::from_millis(500);
            while worker.inbox.is_empty() && Clock.now() < deadline {
                worker.turn();
                cluster.turn();
            }
            worker
                .inbox
                .pop()
                .filter(|frames| answered(frames) == Answered::Batch(request))
        });

        relay.cut_clients();
        cluster.until("the cut to be noticed", |_| {
            worker.turn();
            (!worker.endpoint.is_connected(worker.server)).then_some(())
        });
    }
}

#[test]
fn the_bell_wakes_a_loop_without_a_deadline() {
    const COUNT: u32 = 20_000;
    let mut endpoint =
        Endpoint::open(EndpointConfig::new(W1, BootNonce::NONE, Certificate::new())).unwrap();
    let (outbox, inbox) = node::channel::to_owner(8, &endpoint.bell());
    let helper =
        std::thread::spawn(move || (0..COUNT).for_each(|number| outbox.send(number).unwrap()));
    let mut next = 0;
    while next < COUNT {
        endpoint.wait(None);
        while let Ok(number) = inbox.try_recv() {
            assert_eq!(number, next);
            next += 1;
        }
    }
    helper.join().unwrap();
}

#[test]
fn a_wait_ends_at_its_deadline_and_not_before() {
    let mut endpoint =
        Endpoint::open(EndpointConfig::new(W1, BootNonce::NONE, Certificate::new())).unwrap();
    for milliseconds in [0, 1, 30] {
        let deadline: Instant = Clock.now() + Duration::from_micros(milliseconds * 1_000 + 100);
        endpoint.wait(Some(deadline));
        assert!(Clock.now() >= deadline);
    }
    // A deadline in the past returns at once.
    endpoint.wait(Some(Instant(0)));
}

#[test]
fn a_turn_that_hit_its_limit_does_not_sleep() {
    let mut cluster = a_cluster();
    let mut worker = a_peer(&cluster, Some(W1), Some(Role::Worker), Some(W1));
    worker.ask(&mut cluster, vec![watch(W1, 0)]);
    for request in 1..=50 {
        worker.send(vec![watch(W1, request)]);
    }
    let mut seen = 0;
    let deadline = Clock.now() + PATIENCE;
    while seen < 50 {
        // This would block forever if `wait` ignored the messages left over from the previous turn.
        cluster.server.wait(None);
        seen += cluster.server.drain(3, &mut |_, _, frames| {
            assert_eq!(Message::decode(&frames[0]).unwrap().kind(), Kind::Watch);
        });
        assert!(Clock.now() < deadline);
    }
}

/// Tells a copy of the test program to be the sender. Its value is the server's address.
const SENDER: &str = "ZG_TEST_SENDER";

/// Sends messages, closes the endpoint, and exits while another endpoint is still open, like a
/// worker with its helper threads. The certificates are in the working directory.
fn send_and_exit(address: &str) -> ! {
    let [own, server] = ["own", "server"].map(|name| Certificate::load(name).unwrap());
    let config = EndpointConfig::new(W1, BootNonce::new(1, 1), own);
    let _other = Endpoint::open(config.clone()).unwrap();
    let mut endpoint = Endpoint::open(config).unwrap();

    let key = Some(server.public);
    let server = endpoint
        .connect(address, key, Role::Master, PeerClass::Control)
        .unwrap();
    endpoint.send(server, watch(W1, 1)).unwrap();
    let deadline = Clock.now() + PATIENCE;
    while endpoint.drain(1, &mut |_, _, _| {}) == 0 {
        assert!(Clock.now() < deadline, "the server does not answer");
        endpoint.wait(Some(deadline));
    }

    for request in 2..=101 {
        let frames = vec![watch(W1, request), vec![0; 10_000]];
        endpoint.send(server, frames).unwrap();
    }
    endpoint.close(PATIENCE);
    std::process::exit(0)
}

#[test]
fn messages_sent_before_close_outlast_the_process() {
    if let Ok(address) = std::env::var(SENDER) {
        send_and_exit(&address);
    }

    let mut cluster = a_cluster();
    let dir = tempfile::tempdir().unwrap();
    let own = cluster.admit("sender", Some(Role::Worker), Some(W1));
    own.save_secret(dir.path().join("own")).unwrap();
    let server = &cluster.certificate;
    server.save_public(dir.path().join("server")).unwrap();

    let mut sender = Command::new(std::env::current_exe().unwrap());
    sender.arg("messages_sent_before_close_outlast_the_process");
    sender.env(SENDER, cluster.address()).current_dir(&dir);
    let mut sender = sender.spawn().unwrap();
    cluster.until("the first message", |cluster| cluster.received.pop());
    assert!(sender.wait().unwrap().success());

    // The rest is not answered: the sender's kernel would reset the connection, and drop its data.
    let deadline = Clock.now() + PATIENCE;
    let mut count = 0;
    while count < 100 {
        assert!(Clock.now() < deadline, "only {count} messages have arrived");
        cluster.server.wait(Some(deadline));
        count += cluster.server.drain(100, &mut |_, _, _| {});
    }
}

#[test]
fn closing_both_ends_of_a_connection_does_not_block_others() {
    let mut cluster = a_cluster();
    // A single libzmq thread serves all connections of this process, and reports when each one
    // closes.
    for request in 0..100 {
        let mut other = a_cluster();
        let mut peer = a_peer(&other, Some(W1), Some(Role::Worker), Some(W1));
        let answer = peer.ask(&mut other, vec![watch(W1, request)]);
        assert_eq!(answered(&answer), Answered::Batch(request));
        drop(other);
        drop(peer);
    }
    cluster.assert_honest_peer_works();
}
