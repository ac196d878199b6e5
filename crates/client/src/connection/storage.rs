//! The storage nodes of a connection: the connections to them, and which one receives uploads.

use std::collections::BTreeSet;

use content::ReplicaAddress;
use node::Frame;
use wire::record::NodeRecord;
use wire::{
    Duration, ErrorCode, FileId, FixedPart, HaveRequest, NodeId, NodeState, PeerId, Role, ToClient,
};

use crate::{ClientError, Connection};

/// Time without an answer after which another storage node is used, if there is one.
pub(crate) const STORAGE_SILENCE_MAX: Duration = Duration::from_secs(3);
/// Pause before a busy storage node is asked again.
const BUSY_PAUSE: Duration = Duration::from_millis(50);
const MESSAGES_PER_TURN_MAX: usize = 64;

impl Connection {
    /// Returns all storage nodes. Lost nodes are listed last, because they may still come back.
    pub(crate) fn storage_nodes(&mut self) -> Result<Vec<NodeRecord>, ClientError> {
        let storages = storages_among(self.nodes()?)?;
        self.log_in_for_storage(&storages);
        Ok(storages)
    }

    /// Like `storage_nodes`, but may return a cached list.
    pub(crate) fn known_storage_nodes(&mut self) -> Result<Vec<NodeRecord>, ClientError> {
        storages_among(self.nodes_with(|node| node.role == Role::Storage)?)
    }

    /// Starts to connect to the storage node that will receive uploads, if one is known, so that
    /// the handshake overlaps with other requests. Errors are reported when the node is used.
    pub(crate) fn prepare_uploads(&mut self) {
        if self.listed_nodes.iter().any(|it| it.role == Role::Storage) {
            let _ = self.storage();
        }
    }

    /// The storage node that receives uploads at first.
    pub fn first_storage_node(&mut self) -> Result<NodeRecord, ClientError> {
        Ok(self.known_storage_nodes()?.swap_remove(0))
    }

    /// True if the last list of nodes has storage nodes, and all are up. Then a file that the
    /// masters have not recorded as lost can be read.
    pub fn has_all_storage(&self) -> bool {
        let storages = storages_among(self.listed_nodes.clone());
        storages.is_ok_and(|nodes| nodes.iter().all(|node| node.state == NodeState::Up))
    }

    /// Connects to a storage node, unless it is connected.
    pub fn connect_storage(&mut self, node: &NodeRecord) -> Result<PeerId, ClientError> {
        let ReplicaAddress {
            endpoint,
            key,
            role,
            class,
            ..
        } = self.address_of(node);
        if let Some((_, peer)) = self
            .storages
            .get(&node.node)
            .filter(|(known, _)| *known == endpoint)
        {
            return Ok(*peer);
        }
        let peer = self.endpoint.connect(&endpoint, key, role, class);
        let peer = peer.map_err(|error| ClientError::NoStorage {
            what: error.to_string(),
        })?;
        if let Some((_, moved)) = self.storages.insert(node.node, (endpoint, peer)) {
            self.endpoint.disconnect(moved);
        }
        Ok(peer)
    }

    /// Returns the socket of a storage node that this client uses for files.
    fn address_of(&self, node: &NodeRecord) -> ReplicaAddress {
        // With `via`, an unencrypted socket is reached only through ssh, which may not be needed.
        if node.bulk_endpoint.starts_with("plain://") && !self.cluster.via.is_direct() {
            return ReplicaAddress::control(&node.endpoint, Some(node.public_key));
        }
        ReplicaAddress::of_node(node)
    }

    /// The connection to the storage node that receives uploads.
    pub(crate) fn storage(&mut self) -> Result<PeerId, ClientError> {
        if let Some((_, peer)) = self.storage_node.and_then(|node| self.storages.get(&node)) {
            return Ok(*peer);
        }
        let node = self.first_storage_node()?;
        self.storage_node = Some(node.node);
        self.connect_storage(&node)
    }

    /// Switches uploads to the next storage node that is not in `excluded`, because the current one
    /// is unresponsive or full. Returns `None` if all are excluded.
    pub(crate) fn next_storage(
        &mut self,
        excluded: &BTreeSet<NodeId>,
    ) -> Result<Option<PeerId>, ClientError> {
        let mut nodes = match self.storage_nodes() {
            Ok(nodes) => nodes,
            Err(ClientError::Interrupted) => return Err(ClientError::Interrupted),
            // Without a master there is no list of nodes. The current node may answer again.
            Err(_) => return self.storage().map(Some),
        };
        nodes.sort_by_key(|node| node.node);
        let current = nodes
            .iter()
            .position(|node| Some(node.node) == self.storage_node);
        nodes.rotate_left(current.map_or(0, |current| current + 1));
        let Some(next) = nodes.iter().find(|node| !excluded.contains(&node.node)) else {
            return Ok(None);
        };
        self.storage_node = Some(next.node);
        self.connect_storage(next).map(Some)
    }

    /// Asks a storage node which of `files` it has. Returns `None` if it does not answer within
    /// `timeout`. The request is sent once, because with `true` the node reads all files each time.
    pub(crate) fn have(
        &mut self,
        storage: PeerId,
        files: &[FileId],
        is_checked: bool,
        timeout: Duration,
    ) -> Result<Option<Vec<bool>>, ClientError> {
        let request = self.next_request();
        let body: Vec<u8> = files.iter().flat_map(|file| file.0).collect();
        let fixed = HaveRequest {
            request,
            num_files: files.len() as u32,
            is_checked,
            ..HaveRequest::DEFAULT
        };
        let frame = fixed.frame(self.cluster.node, &body);

        let mut send_at = self.clock.now();
        let deadline = send_at + timeout;
        loop {
            self.check_signals()?;
            let now = self.clock.now();
            if now >= deadline {
                return Ok(None);
            }
            if now >= send_at {
                // If the queue is full, the frame is lost, which counts as no answer.
                let _ = self.endpoint.send(storage, frame.clone());
                send_at = deadline;
            }

            self.endpoint.wait(Some(send_at));
            for frames in self.messages_from(storage) {
                match ToClient::decode(&frames[0]) {
                    Ok(ToClient::HaveResponse(response, bits))
                        if response.request == request && bits.len() * 8 >= files.len() =>
                    {
                        return Ok(Some(
                            (0..files.len()).map(|at| wire::bit(bits, at)).collect(),
                        ));
                    }
                    Ok(ToClient::Error(error, detail)) if error.request == request => {
                        match ErrorCode::from_number(error.code) {
                            Some(ErrorCode::Busy | ErrorCode::NotReady) => {
                                send_at = now + BUSY_PAUSE
                            }
                            Some(code) => {
                                return Err(ClientError::Refused {
                                    code,
                                    detail: wire::detail_text(detail),
                                });
                            }
                            None => return Err(ClientError::Protocol("unknown error code".into())),
                        }
                    }
                    // An answer to an earlier request.
                    Ok(_) | Err(_) => {}
                }
            }
        }
    }

    /// Returns the messages received from `peer`, each with all its frames. Messages from other
    /// peers are dropped.
    pub(crate) fn messages_from(&mut self, peer: PeerId) -> Vec<Vec<Frame>> {
        let mut messages = Vec::new();
        self.endpoint
            .drain(MESSAGES_PER_TURN_MAX, &mut |from, _, frames| {
                if from == peer {
                    messages.push(frames);
                }
            });
        messages
    }

    pub(crate) fn silent_storage(&self, verb: &str, file: FileId) -> ClientError {
        let waited = self.timeout.as_secs();
        ClientError::NoStorage {
            what: format!("cannot {verb} file {file}: no storage node answered within {waited} s"),
        }
    }
}

fn storages_among(mut nodes: Vec<NodeRecord>) -> Result<Vec<NodeRecord>, ClientError> {
    nodes.retain(|node| node.role == Role::Storage);
    nodes.sort_by_key(|node| node.state);
    if nodes.is_empty() {
        return Err(ClientError::NoStorage {
            what: "the cluster has no storage node".into(),
        });
    }
    Ok(nodes)
}
