//! The storage nodes of a connection: which one receives uploads, and from which ones files are
//! read.

use std::collections::BTreeSet;
use std::io::Write;

use content::{Download, FetchError, HolderAddress};
use node::Frame;
use wire::record::NodeRecord;
use wire::{
    Duration, ErrorCode, FileAddress, FileId, FixedPart, HaveRequest, Instant, NodeId, PeerId,
    Role, ToClient,
};

use crate::{ClientError, Connection, ReadError};

/// Time without an answer after which another storage node is used, if there is one.
pub(crate) const STORAGE_SILENCE_MAX: Duration = Duration::from_secs(3);
/// Pause before a busy storage node is asked again.
const BUSY_PAUSE: Duration = Duration::from_millis(50);
const MESSAGES_PER_TURN_MAX: usize = 64;

impl Connection {
    /// All storage nodes. Lost ones come last: they may return.
    pub(crate) fn storage_nodes(&mut self) -> Result<Vec<NodeRecord>, ClientError> {
        let mut nodes = self.nodes()?;
        nodes.retain(|node| node.role == Role::Storage);
        nodes.sort_by_key(|node| node.state);
        if nodes.is_empty() {
            return Err(ClientError::NoStorage {
                what: "the cluster has no storage node".into(),
            });
        }
        Ok(nodes)
    }

    /// Connects to a storage node, unless it is connected.
    pub(crate) fn connect_storage(&mut self, node: &NodeRecord) -> Result<PeerId, ClientError> {
        let HolderAddress {
            endpoint,
            key,
            role,
            class,
            ..
        } = HolderAddress::of_node(node);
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

    /// The connection to the storage node that receives uploads.
    pub(crate) fn storage(&mut self) -> Result<PeerId, ClientError> {
        if let Some((_, peer)) = self.storage_node.and_then(|node| self.storages.get(&node)) {
            return Ok(*peer);
        }
        let node = self.storage_nodes()?.swap_remove(0);
        self.storage_node = Some(node.node);
        self.connect_storage(&node)
    }

    /// Switches uploads to the next storage node that is not in `excluded`, because the current one
    /// is silent or full. Returns `None` if all are excluded.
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
                                    detail: wire::bytes_text(detail),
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

    /// Starts a download from the cached list of storage nodes. The list is fetched if it is empty.
    pub(crate) fn begin_download(&mut self, download: &mut Download) -> Result<(), ClientError> {
        if self.holders.is_empty() {
            return self.update_holders(download).map(drop);
        }
        download.set_holders(&self.holders, self.clock.now());
        Ok(())
    }

    /// Fetches the list of storage nodes from the masters, and passes it to the download. Returns
    /// true if it contains a new node or connection.
    fn update_holders(&mut self, download: &mut Download) -> Result<bool, ClientError> {
        let nodes = match self.storage_nodes() {
            Ok(nodes) => nodes,
            Err(error) if self.holders.is_empty() || matches!(error, ClientError::Interrupted) => {
                return Err(error);
            }
            // Without a master there is no newer list of nodes. The known ones may answer again.
            Err(_) => return Ok(false),
        };
        let connect = |node: &NodeRecord| Ok((self.connect_storage(node)?, node.name.clone()));
        let holders = nodes
            .iter()
            .map(connect)
            .collect::<Result<Vec<_>, ClientError>>()?;
        let is_changed = holders.iter().any(|holder| !self.holders.contains(holder));
        self.holders = holders;
        download.set_holders(&self.holders, self.clock.now());
        Ok(is_changed)
    }

    /// Writes the rest of a download to `into`. Returns the length of the whole download.
    pub(crate) fn finish_download(
        &mut self,
        mut download: Download,
        into: &mut dyn Write,
    ) -> Result<u64, ReadError> {
        self.begin_download(&mut download)?;
        while !download.is_complete() {
            let block = self.wait_for_download(&mut download, Download::next_block)?;
            into.write_all(&block).map_err(ReadError::Output)?;
            self.report_progress(download.position(), Some(download.length));
        }
        // The next file is probably on the same node.
        if let Some(at) = self
            .holders
            .iter()
            .position(|(peer, _)| Some(*peer) == download.sender)
        {
            self.holders[..=at].rotate_right(1);
        }
        Ok(download.length)
    }

    /// Waits until `take` returns a part of the download.
    pub(crate) fn wait_for_download<T>(
        &mut self,
        download: &mut Download,
        take: impl Fn(&mut Download, Instant) -> Option<T>,
    ) -> Result<T, ClientError> {
        let mut received_at = self.clock.now();
        let mut silent_since = received_at;
        // The first turn does not wait. It handles messages that arrived while a slow writer was
        // busy: that time does not count as silence of the node.
        let mut deadline = received_at;
        loop {
            self.check_signals()?;
            match download.turn(&mut self.endpoint, self.clock, deadline) {
                Ok(true) => {
                    received_at = self.clock.now();
                    silent_since = received_at;
                }
                Ok(false) => {}
                // Another node may have the file.
                Err(FetchError::FileUnknown(_)) if self.update_holders(download)? => {}
                Err(error) => return Err(fetch_failed(download.address, error)),
            }
            let now = self.clock.now();
            if let Some(taken) = take(download, now) {
                return Ok(taken);
            }

            if now.since(received_at) >= self.timeout {
                return Err(self.silent_storage("read", download.address.file));
            }
            if now.since(silent_since) >= STORAGE_SILENCE_MAX {
                self.update_holders(download)?;
                silent_since = self.clock.now();
            }
            deadline = (received_at + self.timeout).min(silent_since + STORAGE_SILENCE_MAX);
        }
    }

    pub(crate) fn silent_storage(&self, verb: &str, file: FileId) -> ClientError {
        let waited = self.timeout.as_secs();
        ClientError::NoStorage {
            what: format!("cannot {verb} file {file}: no storage node answered within {waited} s"),
        }
    }
}

fn fetch_failed(address: FileAddress, error: FetchError) -> ClientError {
    match error {
        FetchError::FileUnknown(address) => {
            let detail = format!(
                "no storage node has file {}: it was lost or deleted",
                address.file
            );
            ClientError::Refused {
                code: ErrorCode::FileUnknown,
                detail,
            }
        }
        // A range beyond the end of the file is the only invalid request that a caller can cause.
        FetchError::Refused {
            code: ErrorCode::InvalidRequest,
            ..
        }
        | FetchError::OutOfRange { .. } => ClientError::OutOfRange { address },
        FetchError::Refused { code, detail } => ClientError::Refused { code, detail },
        FetchError::Local { what, why } => ClientError::Local { what, why },
        error @ (FetchError::Protocol { .. }
        | FetchError::Mismatch { .. }
        | FetchError::Wrong { .. }
        | FetchError::Deadline { .. }) => ClientError::Protocol(error.to_string()),
    }
}
