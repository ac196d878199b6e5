//! File transfers between simulated machines: the transfer code of `content`, with the data in
//! memory.

use content::{FetchError, Put, PutAction, PutContent, hash_bytes};
use wire::record::StoredFile;
use wire::{Duration, FileClass, FileId, Hash, Instant, NodeId, PeerId, ToClient};

use crate::network::{self, Host};

/// A transfer without progress for this long switches to the next node. This is shorter than in
/// real shells, because simulations are short.
const STALLED_AFTER: Duration = Duration::from_secs(3);

#[derive(Debug)]
pub struct SimUpload {
    /// The storage node.
    pub to: Host,
    put: Put,
    began_at: Instant,
    content: PutContent,
    bytes: Vec<u8>,
}

impl SimUpload {
    /// Starts an upload. `class` is 0 for an input and 1 for a result. `number` must be unique for
    /// the sender.
    pub fn new(
        sender: NodeId,
        number: u64,
        class: FileClass,
        bytes: Vec<u8>,
        nodes: &[Host],
        now: Instant,
    ) -> Self {
        let content = PutContent {
            hash: hash_bytes(&bytes),
            length: bytes.len() as u64,
            class,
            is_checked: false,
            is_replica: false,
        };
        // Choose the node by hash, to spread the load.
        let to = nodes[usize::from(content.hash.0[0]) % nodes.len()];
        Self {
            to,
            put: Put::new(sender, number, content),
            began_at: now,
            content,
            bytes,
        }
    }

    /// Replicates a file from one storage node to another.
    pub fn copy(sender: NodeId, number: u64, bytes: Vec<u8>, to: Host, now: Instant) -> Self {
        let mut upload = Self::new(sender, number, FileClass::Input, bytes, &[to], now);
        upload.content.is_replica = true;
        upload.put = Put::new(sender, number, upload.content);
        upload
    }

    /// Returns true if there was no progress for `STALLED_AFTER`.
    pub fn is_stalled(&self, now: Instant) -> bool {
        now.since(
            self.put
                .progressed_at()
                .unwrap_or(self.began_at)
                .max(self.began_at),
        ) >= STALLED_AFTER
    }

    /// Restarts a stalled upload at the next node, with a new number.
    pub fn switch_node_if_stalled(
        &mut self,
        sender: NodeId,
        number: u64,
        nodes: &[Host],
        now: Instant,
    ) {
        if nodes.len() > 1 && self.is_stalled(now) {
            (self.to, self.began_at) = (next_of(nodes, self.to), now);
            self.put = Put::new(sender, number, self.content);
        }
    }

    pub fn messages(&mut self, now: Instant) -> Vec<Vec<Vec<u8>>> {
        let bytes = &self.bytes;
        let actions = self.put.actions(now).into_iter();
        let message = |action| match action {
            PutAction::Send { frame } => vec![frame],
            PutAction::SendBlock {
                frame,
                offset,
                length,
            } => {
                vec![
                    frame,
                    bytes[offset as usize..offset as usize + length].to_vec(),
                ]
            }
        };
        actions.map(message).collect()
    }

    pub fn receive(&mut self, message: &ToClient<'_>, now: Instant) {
        self.put
            .receive(message, now)
            .expect("a valid file is accepted");
    }

    /// Returns the time at which `messages` must be called next.
    pub fn next_deadline(&self) -> Option<Instant> {
        self.put.next_deadline()
    }

    /// Returns the file and its receipts, once it is durable.
    pub fn stored(&self) -> Option<StoredFile> {
        let receipts = self.put.receipts()?.to_vec();
        let PutContent {
            hash,
            length,
            class,
            is_checked: _,
            is_replica: _,
        } = self.content;
        Some(StoredFile {
            file: FileId::of(hash),
            hash,
            length,
            class,
            receipts,
        })
    }
}

/// The download of one file.
#[derive(Debug)]
pub struct SimDownload {
    inner: content::Download,
    bytes: Vec<u8>,
}

impl SimDownload {
    pub fn new(sender: NodeId, first_request: u64, hash: Hash, length: u64) -> Self {
        Self {
            inner: content::Download::of_file(sender, first_request, hash, length),
            bytes: Vec::new(),
        }
    }

    /// Returns the requests to send to `nodes`, each with its receiver. Returns an error if none of
    /// them can send the file now.
    pub fn messages(
        &mut self,
        nodes: &[Host],
        now: Instant,
    ) -> Result<Vec<(PeerId, Vec<u8>)>, FetchError> {
        let named: Vec<_> = nodes
            .iter()
            .map(|host| (network::server(*host), network::endpoint(*host)))
            .collect();
        self.inner.set_replicas(&named, now);
        self.take_blocks(now);
        self.inner.tick(now);
        self.inner.check()?;
        Ok(self.inner.take_requests())
    }

    pub fn receive(&mut self, from: Host, frame: &[u8], content: &[Vec<u8>], now: Instant) {
        let frames = std::iter::once(frame).chain(content.iter().map(Vec::as_slice));
        self.inner.receive(
            network::server(from),
            frames.map(|frame| frame.to_vec().into()).collect(),
            now,
        );
        self.take_blocks(now);
    }

    fn take_blocks(&mut self, now: Instant) {
        while let Some(block) = self.inner.next_block(now) {
            self.bytes.extend_from_slice(&block);
        }
    }

    /// Returns true if the download is complete. Panics if the content is wrong.
    pub fn is_done(&self) -> bool {
        let done = self.inner.is_complete();
        assert!(
            !done || FileId::of(hash_bytes(&self.bytes)) == self.inner.address().file,
            "the fetched file is wrong"
        );
        done
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        self.inner.next_deadline()
    }
}

fn next_of(nodes: &[Host], node: Host) -> Host {
    let position = nodes
        .iter()
        .position(|known| *known == node)
        .map_or(0, |position| position + 1);
    nodes[position % nodes.len()]
}
