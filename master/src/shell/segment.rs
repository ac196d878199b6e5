//! Uploads segments to storage nodes in a separate thread, one at a time.

use std::{io, thread};

use content::{LocalIdentity, PutError, ReplicaAddress, ReplicaClient, ReplicaClients, Source};
use node::channel::{self, Inbox, Orders, Outbox};
use node::{Bell, Certificate};
use wire::record::{NodeRecord, StoredFile};
use wire::{BootNonce, Duration, FileClass, NodeId, NodeState};

use crate::core::Ticket;

/// How long an upload may make no progress before the next storage node is tried.
const PUT_TIMEOUT: Duration = Duration::from_secs(10);

/// Bytes to upload, and the storage nodes to choose from.
struct SegmentUpload {
    ticket: Ticket,
    bytes: Vec<u8>,
    nodes: Vec<NodeRecord>,
}

/// The result of an upload. `None` if no storage node accepted the file.
pub(super) type Stored = (Ticket, Option<StoredFile>);

/// Queues uploads for the thread and returns their results.
pub(super) struct SegmentStore {
    orders: Orders<SegmentUpload>,
    done: Inbox<Stored>,
    /// Uploads that were refused because the thread is still busy with an upload from an earlier
    /// term.
    refused: Vec<Ticket>,
}

impl SegmentStore {
    pub(super) fn start(
        node: NodeId,
        boot: BootNonce,
        certificate: Certificate,
        bell: &Bell,
    ) -> io::Result<Self> {
        let (orders, waiting) = channel::to_helper::<SegmentUpload>(1);
        let (outbox, done) = channel::to_owner(1, bell);
        let replicas = ReplicaClients::new(LocalIdentity {
            node,
            boot,
            certificate,
            via: node::Via::default(),
        });
        thread::Builder::new()
            .name("segments".into())
            .spawn(move || run(replicas, &waiting, &outbox))?;
        Ok(Self {
            orders,
            done,
            refused: Vec::new(),
        })
    }

    pub(super) fn store(&mut self, ticket: Ticket, bytes: Vec<u8>, nodes: Vec<NodeRecord>) {
        if self
            .orders
            .try_send(SegmentUpload {
                ticket,
                bytes,
                nodes,
            })
            .is_err()
        {
            self.refused.push(ticket);
        }
    }

    pub(super) fn next_done(&mut self) -> Option<Stored> {
        let refused = self.refused.pop().map(|ticket| (ticket, None));
        refused.or_else(|| self.done.try_recv().ok())
    }
}

fn run(
    mut replicas: ReplicaClients,
    waiting: &channel::Receiver<SegmentUpload>,
    done: &Outbox<Stored>,
) {
    while let Ok(SegmentUpload {
        ticket,
        bytes,
        nodes,
    }) = waiting.recv()
    {
        replicas.keep_only(
            &nodes
                .iter()
                .map(ReplicaAddress::of_node)
                .collect::<Vec<_>>(),
        );
        if done
            .send((ticket, put(&mut replicas, Source::of_bytes(bytes), &nodes)))
            .is_err()
        {
            return;
        }
    }
}

/// Uploads a file, trying each node once. The hash selects the first node, and drained nodes are
/// tried last. The core repeats failed uploads.
fn put(
    replicas: &mut ReplicaClients,
    mut source: Source,
    nodes: &[NodeRecord],
) -> Option<StoredFile> {
    let hash = source.hash().expect("reading memory cannot fail");
    let first = usize::from(hash.0[0]);
    let mut order: Vec<&NodeRecord> = (0..nodes.len())
        .map(|at| &nodes[(first + at) % nodes.len()])
        .collect();
    order.sort_by_key(|node| node.state == NodeState::Draining);
    for node in order {
        let put = |replica: &mut ReplicaClient| {
            replica.put_hashed(&mut source, hash, FileClass::Segment, PUT_TIMEOUT)
        };
        let connected = replicas.to(&ReplicaAddress::of_node(node));
        let connected = connected.map_err(|error| PutError::Local {
            what: node.endpoint.clone(),
            why: error.to_string(),
        });
        match connected.and_then(put) {
            Ok(stored) => return Some(stored),
            Err(error) => {
                tracing::warn!(node = node.name, %error, "cannot store a segment, trying the next node")
            }
        }
    }
    None
}
