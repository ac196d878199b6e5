//! Endpoints over real sockets: which peers are admitted, and that refused ones do not disturb
//! others.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;

use node::{Bind, Certificate, Endpoint, EndpointConfig, EndpointError, PeerClass};
use wire::{BootNonce, ErrorCode, NodeId, Role};

use crate::cluster::{
    Answered, Cluster, Peer, SERVER, W1, W2, a_cluster, a_peer, a_peer_with, answered, status,
    watch,
};

const UNBOUND: NodeId = NodeId([3; 16]);

/// A plain ZeroMQ socket with a monitor of its connection.
struct Raw {
    socket: zmq::Socket,
    monitor: zmq::Socket,
    _context: zmq::Context,
}

fn a_raw_socket(
    kind: zmq::SocketType,
    address: &str,
    keys: Option<(&Certificate, [u8; 32])>,
) -> Raw {
    let context = zmq::Context::new();
    let socket = context.socket(kind).unwrap();
    socket.set_linger(0).unwrap();
    socket
        .set_identity(&[b"X", &NodeId::random().0[..]].concat())
        .unwrap();
    if let Some((own, server)) = keys {
        socket.set_curve_serverkey(&server).unwrap();
        socket.set_curve_publickey(&own.public.0).unwrap();
        socket.set_curve_secretkey(&own.secret.unwrap()).unwrap();
    }

    socket
        .monitor("inproc://raw", zmq::SocketEvent::ALL as i32)
        .unwrap();
    let monitor = context.socket(zmq::PAIR).unwrap();
    monitor.connect("inproc://raw").unwrap();
    socket.connect(address).unwrap();
    Raw {
        socket,
        monitor,
        _context: context,
    }
}

impl Raw {
    /// Returns true once the server has refused or closed the connection.
    fn is_refused(&self) -> bool {
        const REFUSED: [zmq::SocketEvent; 4] = [
            zmq::SocketEvent::DISCONNECTED,
            zmq::SocketEvent::HANDSHAKE_FAILED_NO_DETAIL,
            zmq::SocketEvent::HANDSHAKE_FAILED_PROTOCOL,
            zmq::SocketEvent::HANDSHAKE_FAILED_AUTH,
        ];
        while let Ok(event) = self.monitor.recv_multipart(zmq::DONTWAIT) {
            let number = u16::from_ne_bytes([event[0][0], event[0][1]]);
            assert_ne!(
                number,
                zmq::SocketEvent::HANDSHAKE_SUCCEEDED.to_raw(),
                "an unknown peer was admitted"
            );
            if REFUSED.iter().any(|refused| refused.to_raw() == number) {
                return true;
            }
        }
        false
    }

    fn answer(&self, cluster: &mut Cluster) -> Vec<Vec<u8>> {
        cluster.until("an answer to a raw socket", |_| {
            self.socket.recv_multipart(zmq::DONTWAIT).ok()
        })
    }
}

#[test]
fn an_admitted_peer_has_a_number_and_an_identity() {
    let mut cluster = a_cluster();
    let mut worker = a_peer(&cluster, Some(W1), Some(Role::Worker), Some(W1));
    assert!(!worker.endpoint.is_connected(worker.server));

    let answer = worker.ask(&mut cluster, vec![watch(W1, 3), vec![5; 100_000]]);
    assert_eq!(answered(&answer), Answered::Batch(3));
    assert_eq!(answer[1], vec![5; 100_000]);
    assert!(worker.endpoint.is_connected(worker.server));
    assert_eq!(
        worker.endpoint.identity(worker.server).unwrap().node,
        Some(SERVER)
    );

    let peer = cluster.received[0].0;
    let identity = cluster.received[0].1;
    assert_eq!(
        (identity.role, identity.node, identity.class),
        (Role::Worker, Some(W1), PeerClass::Control)
    );

    // The peer keeps its number.
    let answer = worker.ask(&mut cluster, vec![watch(W1, 4)]);
    assert_eq!(answered(&answer), Answered::Batch(4));
    assert_eq!(cluster.received.len(), 2);
    assert_eq!(cluster.received[1].0, cluster.received[0].0);
    assert_eq!(cluster.server.identity(peer), Some(&identity));
}

#[test]
fn a_peer_without_encryption_is_refused() {
    let mut cluster = a_cluster();
    let raw = a_raw_socket(zmq::DEALER, &cluster.address(), None);
    raw.socket.send(status(W1), zmq::DONTWAIT).unwrap();
    cluster.until("a refusal", |_| raw.is_refused().then_some(()));
    cluster.assert_honest_peer_works();
    assert_eq!(cluster.received.len(), 1);
}

#[test]
fn a_client_with_a_wrong_server_key_cannot_connect() {
    let mut cluster = a_cluster();
    let known = cluster.admit("known", Some(Role::Worker), Some(W1));
    let raw = a_raw_socket(
        zmq::DEALER,
        &cluster.address(),
        Some((&known, Certificate::new().public.0)),
    );
    raw.socket.send(status(W1), zmq::DONTWAIT).unwrap();
    cluster.until("a refusal", |_| raw.is_refused().then_some(()));
    cluster.assert_honest_peer_works();
    assert_eq!(cluster.received.len(), 1);
}

#[test]
fn a_peer_connects_once_its_certificate_is_installed() {
    let mut cluster = a_cluster();
    let late = Certificate::new()
        .with("role", Role::Worker)
        .with("node", W1);
    let mut worker = a_peer_with(&cluster, W1, late.clone());
    let raw = a_raw_socket(
        zmq::DEALER,
        &cluster.address(),
        Some((&late, cluster.certificate.public.0)),
    );
    cluster.until("a refusal", |_| raw.is_refused().then_some(()));
    drop(raw);
    late.save_public(cluster.key_path("late")).unwrap();
    let answer = worker.ask(&mut cluster, vec![watch(W1, 1)]);
    assert_eq!(answered(&answer), Answered::Batch(1));
}

#[test]
fn a_removed_key_is_refused_on_old_and_new_connections() {
    let mut cluster = a_cluster();
    let fired = cluster.admit("fired", Some(Role::Worker), Some(W1));
    let mut worker = a_peer_with(&cluster, W1, fired.clone());
    assert_eq!(
        answered(&worker.ask(&mut cluster, vec![watch(W1, 1)])),
        Answered::Batch(1)
    );
    fs::remove_file(cluster.key_path("fired")).unwrap();
    cluster.until("the old connection to be refused", |cluster| {
        let answer = worker.ask(cluster, vec![status(W1)]);
        (answered(&answer) == Answered::Error(ErrorCode::NotAllowed, 0)).then_some(())
    });
    let raw = a_raw_socket(
        zmq::DEALER,
        &cluster.address(),
        Some((&fired, cluster.certificate.public.0)),
    );
    cluster.until("a refusal", |_| raw.is_refused().then_some(()));
    cluster.assert_honest_peer_works();
}

#[test]
fn an_oversized_frame_ends_only_its_own_connection() {
    let mut cluster = a_cluster();
    let known = cluster.admit("known", Some(Role::Worker), Some(W1));
    let raw = a_raw_socket(
        zmq::DEALER,
        &cluster.address(),
        Some((&known, cluster.certificate.public.0)),
    );
    raw.socket.send(status(W1), 0).unwrap();
    raw.answer(&mut cluster);
    while raw.monitor.recv_multipart(zmq::DONTWAIT).is_ok() {}

    let mut oversized = status(W1);
    oversized.resize(wire::limit::FRAME_SIZE_MAX + 1, 0);
    raw.socket.send(oversized, 0).unwrap();
    cluster.until("the connection to end", |_| raw.is_refused().then_some(()));
    drop(raw);
    assert_eq!(cluster.received.len(), 1);
    cluster.assert_honest_peer_works();
}

#[test]
fn an_endless_message_closes_its_connection_before_it_fills_the_memory() {
    let mut cluster = a_cluster();
    let mut honest = a_peer(&cluster, Some(W2), Some(Role::Worker), Some(W2));
    honest.ask(&mut cluster, vec![watch(W2, 1)]);

    let known = cluster.admit("known", Some(Role::Worker), Some(W1));
    let raw = a_raw_socket(
        zmq::DEALER,
        &cluster.address(),
        Some((&known, cluster.certificate.public.0)),
    );
    raw.socket.send(status(W1), 0).unwrap();
    raw.answer(&mut cluster);
    while raw.monitor.recv_multipart(zmq::DONTWAIT).is_ok() {}

    // ZeroMQ holds back the frames until the last one is queued, so they arrive as fast as
    // possible.
    const FRAMES: usize = 400;
    for _ in 0..FRAMES {
        raw.socket.send(vec![0; 1 << 20], zmq::SNDMORE).unwrap();
    }
    raw.socket.send("", 0).unwrap();
    cluster.until("the connection to end", |_| raw.is_refused().then_some(()));
    drop(raw);
    assert_eq!(cluster.received.len(), 2);

    // Other connections stay open.
    honest.ask(&mut cluster, vec![watch(W2, 2)]);
    assert_eq!(
        honest.endpoint.identity(honest.server).unwrap().node,
        Some(SERVER)
    );
}

#[test]
fn a_frame_of_the_maximum_size_is_delivered() {
    let mut cluster = a_cluster();
    let mut worker = a_peer(&cluster, Some(W1), Some(Role::Worker), Some(W1));
    let block = vec![9; wire::limit::FRAME_SIZE_MAX];
    let answer = worker.ask(&mut cluster, vec![watch(W1, 1), block.clone()]);
    assert!(answer[1] == block);
}

#[test]
fn invalid_and_silent_tcp_connections_are_closed() {
    let mut cluster = a_cluster();
    let address = cluster.address().strip_prefix("tcp://").unwrap().to_owned();
    for bytes in [
        &[0x5a; 200][..],
        &[0xff; 4096],
        b"GET / HTTP/1.1\r\n\r\n",
        b"",
    ] {
        let mut stream = TcpStream::connect(&address).unwrap();
        stream.write_all(bytes).unwrap();
        stream.set_nonblocking(true).unwrap();
        let mut sink = [0; 4096];
        cluster.until("the server to hang up", |_| match stream.read(&mut sink) {
            Ok(0) => Some(()),
            Ok(_) => None,
            Err(error) => (error.kind() != std::io::ErrorKind::WouldBlock).then_some(()),
        });
    }
    cluster.assert_honest_peer_works();
    assert_eq!(cluster.received.len(), 1);
}

#[test]
fn a_foreign_node_uuid_is_refused_and_the_connection_stays() {
    let mut cluster = a_cluster();
    let mut worker = a_peer(&cluster, Some(W1), Some(Role::Worker), Some(W1));
    assert_eq!(
        answered(&worker.ask(&mut cluster, vec![watch(W2, 8)])),
        Answered::Error(ErrorCode::NotAllowed, 8)
    );
    assert_eq!(
        answered(&worker.ask(&mut cluster, vec![watch(W1, 9)])),
        Answered::Batch(9)
    );
    assert_eq!(cluster.received.len(), 1);
    cluster.assert_honest_peer_works();
}

#[test]
fn an_unbound_key_keeps_its_first_uuid() {
    let mut cluster = a_cluster();
    cluster.admit("w2", Some(Role::Worker), Some(W2));
    let mut client = a_peer(&cluster, None, Some(Role::Client), None);
    assert_eq!(
        answered(&client.ask(&mut cluster, vec![watch(W2, 1)])),
        Answered::Error(ErrorCode::NotAllowed, 1)
    );
    assert_eq!(
        answered(&client.ask(&mut cluster, vec![watch(W1, 2)])),
        Answered::Batch(2)
    );
    assert_eq!(cluster.received[0].1.node, Some(W1));
    assert_eq!(
        answered(&client.ask(&mut cluster, vec![watch(UNBOUND, 3)])),
        Answered::Error(ErrorCode::NotAllowed, 3)
    );
    assert_eq!(cluster.received.len(), 1);
}

#[test]
fn malformed_and_unknown_messages_are_answered() {
    let mut cluster = a_cluster();
    let mut worker = a_peer(&cluster, Some(W1), Some(Role::Worker), Some(W1));
    let mut ask = |frames| answered(&worker.ask(&mut cluster, frames));
    assert_eq!(
        ask(vec![vec![1, 2, 3]]),
        Answered::Error(ErrorCode::Malformed, 0)
    );
    assert_eq!(ask(vec![vec![]]), Answered::Error(ErrorCode::Malformed, 0));
    let mut unknown = watch(W1, 1);
    unknown[0] = 250;
    assert_eq!(
        ask(vec![unknown]),
        Answered::Error(ErrorCode::UnknownType, 1)
    );
    let many = |count| {
        [watch(W1, 5)]
            .into_iter()
            .chain((1..count).map(|_| vec![0]))
            .collect::<Vec<_>>()
    };
    let answer = ask(many(wire::limit::FRAMES_MAX));
    assert_eq!(answer, Answered::Batch(5));
    assert_eq!(cluster.received.len(), 1);

    let known = cluster.admit("raw", Some(Role::Worker), Some(W1));
    let raw = a_raw_socket(
        zmq::DEALER,
        &cluster.address(),
        Some((&known, cluster.certificate.public.0)),
    );
    raw.socket
        .send_multipart(many(wire::limit::FRAMES_MAX + 1), 0)
        .unwrap();
    assert_eq!(
        answered(&raw.answer(&mut cluster)),
        Answered::Error(ErrorCode::Malformed, 5)
    );
    raw.socket.send_multipart(many(1_000), 0).unwrap();
    assert_eq!(
        answered(&raw.answer(&mut cluster)),
        Answered::Error(ErrorCode::Malformed, 5)
    );
    assert_eq!(cluster.received.len(), 1);
    cluster.assert_honest_peer_works();
}

#[test]
fn a_req_socket_is_supported() {
    let mut cluster = a_cluster();
    let known = cluster.admit("req", None, None);
    let raw = a_raw_socket(
        zmq::REQ,
        &cluster.address(),
        Some((&known, cluster.certificate.public.0)),
    );
    for _ in 0..2 {
        raw.socket.send(status(W1), 0).unwrap();
        assert_eq!(answered(&raw.answer(&mut cluster)), Answered::Batch(0));
    }
    assert_eq!(cluster.received.len(), 2);
    assert_eq!(cluster.received[0].2, vec![status(W1)]);
    // It also receives refusals.
    raw.socket.send(watch(W1, 6), 0).unwrap();
    assert_eq!(
        answered(&raw.answer(&mut cluster)),
        Answered::Error(ErrorCode::NotAllowed, 6)
    );
}

#[test]
#[ignore = "ci"]
fn a_connection_without_a_valid_token_is_closed() {
    let mut cluster = a_cluster();
    let mut config = EndpointConfig::new(SERVER, BootNonce::new(1, 1), Certificate::new());
    config.token_check = Some(std::sync::Arc::new(|_, _| false));
    config.binds = vec![Bind {
        address: "plain://127.0.0.1:*".into(),
        class: PeerClass::Bulk,
    }];
    cluster.server = Endpoint::open(config).unwrap();

    let address = cluster.address().replace("plain://", "tcp://");
    let raw = a_raw_socket(zmq::DEALER, &address, None);
    raw.socket.send(watch(W1, 1), 0).unwrap();
    assert_eq!(
        answered(&raw.answer(&mut cluster)),
        Answered::Error(ErrorCode::NotAllowed, 1)
    );

    let closed = zmq::SocketEvent::DISCONNECTED.to_raw().to_ne_bytes();
    cluster.until("the end of the connection", |_| {
        let event = raw.monitor.recv_multipart(zmq::DONTWAIT).ok()?;
        event[0].starts_with(&closed).then_some(())
    });
}

#[test]
fn a_local_socket_needs_no_keys_and_is_closed_to_other_users() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("bulk");
    let address = format!("ipc://{}", path.display());
    let certificate = Certificate::new().to_public();
    let mut config = EndpointConfig::new(SERVER, BootNonce::new(1, 1), certificate.clone());
    config.binds = vec![Bind {
        address: address.clone(),
        class: PeerClass::Bulk,
    }];
    let server = Endpoint::open(config.clone()).unwrap();
    assert_eq!(server.bound(), vec![address.clone()]);
    assert_eq!(
        fs::metadata(&path).unwrap().permissions().mode() & 0o777,
        0o600
    );

    let mut cluster = Cluster {
        dir,
        certificate: certificate.clone(),
        server,
        received: Vec::new(),
    };
    let mut endpoint = Endpoint::open(EndpointConfig::new(
        W1,
        BootNonce::new(1, 1),
        certificate.clone(),
    ))
    .unwrap();
    let server = endpoint
        .connect(&address, None, Role::Master, PeerClass::Bulk)
        .unwrap();
    let mut worker = Peer {
        endpoint,
        server,
        inbox: Vec::new(),
    };

    assert_eq!(
        answered(&worker.ask(&mut cluster, vec![watch(W1, 1)])),
        Answered::Batch(1)
    );
    assert_eq!(cluster.received[0].1.class, PeerClass::Bulk);

    let refused = |address: &str, config: &EndpointConfig| {
        let binds = vec![Bind {
            address: address.into(),
            class: PeerClass::Bulk,
        }];
        Endpoint::open(EndpointConfig {
            binds,
            ..config.clone()
        })
        .err()
        .unwrap()
    };
    assert!(matches!(
        refused("tcp://127.0.0.1:*", &config),
        EndpointError::SecretMissing { .. }
    ));

    config.certificate = Certificate::new();
    assert!(matches!(
        refused("inproc://x", &config),
        EndpointError::Address { .. }
    ));
    assert!(matches!(
        refused(&format!("ipc:///{}", "x".repeat(200)), &config),
        EndpointError::Address { .. }
    ));

    config.certificates_dir = Some("/nowhere".into());
    assert!(matches!(
        refused("tcp://127.0.0.1:*", &config),
        EndpointError::Certificates { .. }
    ));

    let result = worker
        .endpoint
        .connect("tcp://127.0.0.1:1", None, Role::Master, PeerClass::Bulk);
    assert!(matches!(
        result,
        Err(EndpointError::ServerKeyMissing { .. })
    ));
}
