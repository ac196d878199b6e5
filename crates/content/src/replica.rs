//! A blocking client for a storage node. It fetches, uploads and queries files.
//!
//! It runs `Download` and `Put` over a separate endpoint, so that bulk data never delays
//! heartbeats. Use it only on threads that may block, never on one that owns a core.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use node::{Certificate, Clock, Endpoint, EndpointConfig, EndpointError, Frame, PeerClass, Via};
use wire::record::{NodeRecord, StoredFile};
use wire::{
    BootNonce, ClientKey, Duration, FileAddress, FileClass, FileId, FixedPart, Hash, HaveRequest,
    Instant, NodeId, NodeState, PeerId, Role, ToClient,
};

use crate::{Download, FetchError, Put, PutContent, PutError, Source, upload_number};

/// Maximum number of messages received per turn.
const MESSAGES_PER_TURN_MAX: usize = 32;
/// How long to wait for a response before a query is repeated.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause before repeating a query that a busy storage node refused.
const BUSY_PAUSE: Duration = Duration::from_millis(50);
/// Size of the range of request numbers reserved for each transfer or query.
const NUMBERS_PER_TRANSFER: u64 = 1 << 32;

/// The address and key of a storage node.
#[derive(Clone, Debug)]
pub struct ReplicaAddress {
    /// `tcp://…`, `plain://…` or `ipc://…`.
    pub endpoint: String,
    /// The storage node's CURVE key; only needed for `tcp://`.
    pub key: Option<ClientKey>,
    pub role: Role,
    pub class: PeerClass,
    /// The node is being drained: store files on other nodes if possible.
    pub is_drained: bool,
}

impl ReplicaAddress {
    /// Returns the address of a storage node's bulk socket. Falls back to its control socket if the
    /// bulk socket is reachable only on another machine.
    pub fn of_node(node: &NodeRecord) -> Self {
        let key = (node.public_key != ClientKey::default()).then_some(node.public_key);
        let is_drained = node.state == NodeState::Draining;
        let exists = |path| Path::new(path).exists();
        if node.bulk_endpoint.is_empty()
            || node
                .bulk_endpoint
                .strip_prefix("ipc://")
                .is_some_and(|path| !exists(path))
        {
            return Self {
                is_drained,
                ..Self::control(&node.endpoint, key)
            };
        }
        Self {
            endpoint: node.bulk_endpoint.clone(),
            key,
            role: Role::Storage,
            class: PeerClass::Bulk,
            is_drained,
        }
    }

    /// Returns the endpoint for logs and error messages: without the access token.
    pub fn shown(&self) -> &str {
        let token = self
            .endpoint
            .strip_prefix("plain://")
            .and_then(|rest| rest.split_once('/'));
        token.map_or(&self.endpoint, |(_, token)| {
            &self.endpoint[..self.endpoint.len() - token.len() - 1]
        })
    }

    /// Returns the control socket of a storage node.
    pub fn control(endpoint: &str, key: Option<ClientKey>) -> Self {
        let role = Role::Storage;
        let class = PeerClass::Control;
        Self {
            endpoint: endpoint.to_owned(),
            key,
            role,
            class,
            is_drained: false,
        }
    }
}

/// A connection to one storage node.
pub struct ReplicaClient {
    endpoint: Endpoint,
    peer: PeerId,
    clock: Clock,
    next_request: u64,
    /// A random number that distinguishes this connection's upload numbers.
    salt: u64,
    /// See `ReplicaClients::in_lane`.
    lane: u64,
}

impl ReplicaClient {
    /// Connects to a storage node, and reconnects after each failure until this is dropped.
    pub fn connect(
        node: NodeId,
        boot: BootNonce,
        certificate: Certificate,
        address: &ReplicaAddress,
    ) -> Result<Self, EndpointError> {
        Self::open(EndpointConfig::new(node, boot, certificate), address)
    }

    fn open(config: EndpointConfig, address: &ReplicaAddress) -> Result<Self, EndpointError> {
        let mut endpoint = Endpoint::open(config)?;
        let peer = endpoint.connect(&address.endpoint, address.key, address.role, address.class)?;
        let random = NodeId::random().halves().0;
        Ok(Self {
            endpoint,
            peer,
            clock: Clock::new(),
            // Random, because responses to an earlier process of this node may still arrive.
            next_request: random,
            salt: random,
            lane: 0,
        })
    }

    /// Reads a file or a piece and passes its bytes to `to` in order. The `download` closure
    /// creates the `Download` from this node's id and a request number.
    pub fn fetch(
        &mut self,
        download: impl FnOnce(NodeId, u64) -> Download,
        timeout: Duration,
        to: &mut dyn FnMut(&[u8]) -> io::Result<()>,
    ) -> Result<(), FetchError> {
        let mut download = download(self.endpoint.node(), self.number());
        let deadline = self.clock.now() + timeout;
        download.set_replicas(&[(self.peer, "the storage node".into())], self.clock.now());
        while !download.is_complete() {
            if let Some(bytes) = download.next_block(self.clock.now()) {
                let what = download.address().to_string();
                to(&bytes).map_err(|error| FetchError::Local {
                    what,
                    why: error.to_string(),
                })?;
            } else if deadline <= self.clock.now() {
                return Err(FetchError::Deadline {
                    address: download.address(),
                    held: download.position(),
                });
            } else {
                download.turn(&mut self.endpoint, self.clock, deadline)?;
            }
        }
        Ok(())
    }

    /// Returns, for each of `files`, whether the storage node has it. Accepts at most 100,000 files
    /// per call. The query is repeated until it is answered or refused.
    pub fn have(&mut self, files: &[FileId], timeout: Duration) -> Result<Vec<bool>, FetchError> {
        let address = FileAddress {
            file: files.first().copied().unwrap_or(FileId::NIL),
            piece: None,
        };
        let request = self.number();
        let num_files = u32::try_from(files.len()).unwrap_or(u32::MAX);
        let body: Vec<u8> = files.iter().flat_map(|file| file.0).collect();
        let frame = HaveRequest {
            request,
            num_files,
            ..HaveRequest::DEFAULT
        }
        .frame(self.endpoint.node(), &body);

        let mut next_send = self.clock.now();
        let deadline = next_send + timeout;
        loop {
            let now = self.clock.now();
            if deadline <= now {
                return Err(FetchError::Deadline { address, held: 0 });
            }
            if next_send <= now {
                let _ = self.endpoint.send(self.peer, frame.clone());
                next_send = now + QUERY_TIMEOUT;
            }

            for frames in self.receive(next_send.min(deadline)) {
                match ToClient::decode(&frames[0]) {
                    Ok(ToClient::HaveResponse(response, bits))
                        if response.request == request && bits.len() * 8 >= files.len() =>
                    {
                        return Ok((0..files.len()).map(|at| wire::bit(bits, at)).collect());
                    }
                    Ok(ToClient::Error(error, detail)) if error.request == request => {
                        match FetchError::of_refusal(address, error.code, detail) {
                            Some(error) => return Err(error),
                            None => next_send = now + BUSY_PAUSE,
                        }
                    }
                    Ok(_) | Err(_) => {}
                }
            }
        }
    }

    /// Stores content of this class and returns it with its receipts for the masters. Nothing is
    /// sent if the storage node already has the content, and an interrupted upload is resumed.
    /// Fails after `timeout` without progress.
    pub fn put(
        &mut self,
        source: &mut Source,
        class: FileClass,
        timeout: Duration,
    ) -> Result<StoredFile, PutError> {
        let hash = source.hash()?;
        self.put_hashed(source, hash, class, timeout)
    }

    /// Like `put`, for content whose hash is known.
    pub fn put_hashed(
        &mut self,
        source: &mut Source,
        hash: Hash,
        class: FileClass,
        timeout: Duration,
    ) -> Result<StoredFile, PutError> {
        self.put_content(source, hash, class, false, timeout)
    }

    /// Replicates a file from one storage node to another. The receiver does not replicate it
    /// further.
    pub fn replicate(
        &mut self,
        source: &mut Source,
        hash: Hash,
        timeout: Duration,
    ) -> Result<StoredFile, PutError> {
        self.put_content(source, hash, FileClass::Input, true, timeout)
    }

    fn put_content(
        &mut self,
        source: &mut Source,
        hash: Hash,
        class: FileClass,
        is_replica: bool,
        timeout: Duration,
    ) -> Result<StoredFile, PutError> {
        let start = self.clock.now();
        let content = PutContent {
            hash,
            length: source.length(),
            class,
            is_checked: false,
            is_replica,
        };
        // A storage node may copy one file over several connections at once: each needs a distinct
        // upload number.
        let number = upload_number(hash) ^ if is_replica { self.salt } else { self.lane };
        let mut put = Put::new(self.endpoint.node(), number, content);

        loop {
            let deadline = put.progressed_at().unwrap_or(start) + timeout;
            let now = self.clock.now();
            put.send(source, &mut self.endpoint, self.peer, now)?;

            if let Some(receipts) = put.receipts() {
                let file = FileId::of(hash);
                let length = content.length;
                return Ok(StoredFile {
                    file,
                    hash,
                    length,
                    class,
                    receipts: receipts.to_vec(),
                });
            }
            if deadline <= now {
                return Err(PutError::Deadline {
                    file: FileId::of(hash),
                    held: put.held(),
                    length: content.length,
                });
            }

            let received = self.receive(put.next_deadline().map_or(now, |at| at.min(deadline)));
            if received.is_empty() && !self.endpoint.moving().is_empty() {
                put.on_moving(self.clock.now());
            }
            for frames in received {
                if let Ok(message) = ToClient::decode(&frames[0]) {
                    put.receive(&message, self.clock.now())?;
                }
            }
        }
    }

    /// Waits for messages until `deadline`.
    fn receive(&mut self, deadline: Instant) -> Vec<Vec<Frame>> {
        self.endpoint.wait(Some(deadline));
        let mut messages = Vec::new();
        self.endpoint
            .drain(MESSAGES_PER_TURN_MAX, &mut |_, _, frames| {
                messages.push(frames)
            });
        messages
    }

    fn number(&mut self) -> u64 {
        self.next_request = self.next_request.wrapping_add(NUMBERS_PER_TRANSFER);
        self.next_request
    }
}

/// The identity with which a process connects to storage nodes.
#[derive(Clone, Debug)]
pub struct LocalIdentity {
    pub node: NodeId,
    pub boot: BootNonce,
    pub certificate: Certificate,
    pub via: Via,
}

impl LocalIdentity {
    /// Returns the configuration of an endpoint that binds nothing.
    pub fn endpoint_config(&self) -> EndpointConfig {
        EndpointConfig {
            via: self.via.clone(),
            ..EndpointConfig::new(self.node, self.boot, self.certificate.clone())
        }
    }
}

/// The open connections of one thread to storage nodes.
pub struct ReplicaClients {
    ourselves: LocalIdentity,
    /// The connections, keyed by both endpoint and key, because a new node may take over the
    /// address of another.
    open: BTreeMap<(String, Option<ClientKey>), ReplicaClient>,
    lane: u64,
}

impl ReplicaClients {
    pub fn new(ourselves: LocalIdentity) -> Self {
        Self {
            ourselves,
            open: BTreeMap::new(),
            lane: 0,
        }
    }

    /// Threads of one process that may upload equal files at the same time need different lanes.
    /// Otherwise a storage node sees one upload, and answers only one of them.
    pub fn in_lane(self, lane: u64) -> Self {
        Self { lane, ..self }
    }

    pub fn to(&mut self, address: &ReplicaAddress) -> Result<&mut ReplicaClient, EndpointError> {
        let place = (address.endpoint.clone(), address.key);
        if !self.open.contains_key(&place) {
            let mut replica = ReplicaClient::open(self.ourselves.endpoint_config(), address)?;
            replica.lane = self.lane;
            self.open.insert(place.clone(), replica);
        }
        Ok(self.open.get_mut(&place).expect("inserted above"))
    }

    /// Closes the connections to all storage nodes that are not in `addresses`.
    pub fn keep_only(&mut self, addresses: &[ReplicaAddress]) {
        self.open.retain(|(endpoint, key), _| {
            addresses
                .iter()
                .any(|it| it.endpoint == *endpoint && it.key == *key)
        });
    }
}
