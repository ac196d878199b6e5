//! A server and its peers in one thread, connected by real sockets.

use std::path::PathBuf;
use std::time::Duration;

use node::{Bind, Certificate, Clock, Endpoint, EndpointConfig, Frame, Identity, PeerClass};
use wire::{BootNonce, ErrorCode, FixedPart, Message, NodeId, PeerId, Role};

pub(crate) const SERVER: NodeId = NodeId([0xaa; 16]);
pub(crate) const W1: NodeId = NodeId([1; 16]);
pub(crate) const W2: NodeId = NodeId([2; 16]);
const STEP: Duration = Duration::from_millis(5);
pub(crate) const PATIENCE: Duration = Duration::from_secs(20);

/// A certificate directory, and a server that answers each message with a `watch_batch`. The answer
/// echoes the message's request number and all frames after the first.
pub(crate) struct Cluster {
    pub(crate) dir: tempfile::TempDir,
    pub(crate) certificate: Certificate,
    pub(crate) server: Endpoint,
    pub(crate) received: Vec<(PeerId, Identity, Vec<Vec<u8>>)>,
}

pub(crate) fn a_cluster() -> Cluster {
    let dir = tempfile::tempdir().unwrap();
    let certificate = Certificate::new()
        .with("role", Role::Master)
        .with("node", SERVER);
    let server = open_server(&dir, &certificate, "tcp://127.0.0.1:*");
    Cluster {
        dir,
        certificate,
        server,
        received: Vec::new(),
    }
}

pub(crate) fn open_server(
    dir: &tempfile::TempDir,
    certificate: &Certificate,
    address: &str,
) -> Endpoint {
    let mut config = EndpointConfig::new(SERVER, BootNonce::new(1, 1), certificate.clone());
    config.certificates_dir = Some(dir.path().to_owned());
    config.binds = vec![Bind {
        address: address.into(),
        class: PeerClass::Control,
    }];
    Endpoint::open(config).unwrap()
}

impl Cluster {
    pub(crate) fn address(&self) -> String {
        self.server.bound()[0].clone()
    }

    pub(crate) fn key_path(&self, name: &str) -> PathBuf {
        self.dir.path().join(format!("{name}.key"))
    }

    /// Creates a certificate that the server admits.
    pub(crate) fn admit(
        &self,
        name: &str,
        role: Option<Role>,
        node: Option<NodeId>,
    ) -> Certificate {
        let mut certificate = Certificate::new();
        if let Some(role) = role {
            certificate = certificate.with("role", role);
        }
        if let Some(node) = node {
            certificate = certificate.with("node", node);
        }
        certificate.save_public(self.key_path(name)).unwrap();
        certificate
    }

    pub(crate) fn turn(&mut self) {
        self.server.wait(Some(Clock.now() + STEP));
        let mut answers = Vec::new();
        let received = &mut self.received;
        self.server.drain(100, &mut |peer, identity, frames| {
            let request = match Message::decode(&frames[0]) {
                Ok(Message::Watch(watch, _)) => watch.request,
                _ => 0,
            };
            received.push((
                peer,
                *identity,
                frames.iter().map(|frame| frame.to_vec()).collect(),
            ));
            let answer = wire::WatchBatch {
                request,
                ..wire::WatchBatch::DEFAULT
            }
            .frame(SERVER, &[]);
            answers.push((
                peer,
                [Frame::from(answer)]
                    .into_iter()
                    .chain(frames.into_iter().skip(1))
                    .collect::<Vec<_>>(),
            ));
        });

        for (peer, answer) in answers {
            // The peer may have disconnected.
            let _ = self.server.send(peer, answer);
        }
    }

    /// Runs the server until `done` returns a result.
    pub(crate) fn until<T>(
        &mut self,
        what: &str,
        mut done: impl FnMut(&mut Cluster) -> Option<T>,
    ) -> T {
        let deadline = Clock.now() + PATIENCE;
        loop {
            if let Some(result) = done(self) {
                return result;
            }
            assert!(Clock.now() < deadline, "timeout while waiting for {what}");
            self.turn();
        }
    }

    /// Checks that a new worker still gets an answer.
    pub(crate) fn assert_honest_peer_works(&mut self) {
        let mut worker = a_peer(self, Some(W2), Some(Role::Worker), Some(W2));
        let answer = worker.ask(self, vec![watch(W2, 7)]);
        assert_eq!(answered(&answer), Answered::Batch(7));
    }
}

/// An endpoint that is connected to the server.
pub(crate) struct Peer {
    pub(crate) endpoint: Endpoint,
    pub(crate) server: PeerId,
    pub(crate) inbox: Vec<Vec<Vec<u8>>>,
}

/// Creates a peer that sends as `node`. Its new certificate names `role` and the node `certified`.
pub(crate) fn a_peer(
    cluster: &Cluster,
    node: Option<NodeId>,
    role: Option<Role>,
    certified: Option<NodeId>,
) -> Peer {
    let name = format!("peer-{}", NodeId::random());
    let certificate = cluster.admit(&name, role, certified);
    a_peer_with(cluster, node.unwrap_or(W1), certificate)
}

pub(crate) fn a_peer_with(cluster: &Cluster, node: NodeId, certificate: Certificate) -> Peer {
    let mut endpoint =
        Endpoint::open(EndpointConfig::new(node, BootNonce::new(1, 9), certificate)).unwrap();
    let server = endpoint
        .connect(
            &cluster.address(),
            Some(cluster.certificate.public),
            Role::Master,
            PeerClass::Control,
        )
        .unwrap();
    Peer {
        endpoint,
        server,
        inbox: Vec::new(),
    }
}

impl Peer {
    pub(crate) fn send(&mut self, frames: Vec<Vec<u8>>) {
        self.endpoint.send(self.server, frames).unwrap();
    }

    pub(crate) fn turn(&mut self) {
        self.endpoint.wait(Some(Clock.now() + STEP));
        let inbox = &mut self.inbox;
        self.endpoint.drain(100, &mut |_, _, frames| {
            inbox.push(frames.iter().map(|frame| frame.to_vec()).collect());
        });
    }

    pub(crate) fn ask(&mut self, cluster: &mut Cluster, frames: Vec<Vec<u8>>) -> Vec<Vec<u8>> {
        self.send(frames);
        cluster.until("an answer", |_| {
            self.turn();
            self.inbox.pop()
        })
    }
}

pub(crate) fn watch(node: NodeId, request: u64) -> Vec<u8> {
    wire::Watch {
        request,
        ..wire::Watch::DEFAULT
    }
    .frame(node, &[])
}

pub(crate) fn status(node: NodeId) -> Vec<u8> {
    wire::WorkerStatus::DEFAULT.seed_frame(node, &[])
}

#[derive(PartialEq, Eq, Debug)]
pub(crate) enum Answered {
    Batch(u64),
    Error(ErrorCode, u64),
}

pub(crate) fn answered(frames: &[Vec<u8>]) -> Answered {
    match Message::decode(&frames[0]).unwrap() {
        Message::WatchBatch(batch, _) => Answered::Batch(batch.request),
        Message::Error(error, _) => {
            Answered::Error(ErrorCode::from_number(error.code).unwrap(), error.request)
        }
        other => panic!("unexpected {other:?}"),
    }
}
