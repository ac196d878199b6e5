//! Reads stored files, and pieces of them.
//!
//! A caller that will read many ranges lists them first, so that their round trips overlap. It
//! still passes each range when it reads it, so a list only saves time and never affects what is
//! read.

use std::fs::File;
use std::io::{Read, Seek, SeekFrom, Write};

use content::tree::{SIZE_MAX, Tree};
use content::{Download, FetchError, RangeCheck, StoredRange};
use wire::limit::BLOCK_SIZE;
use wire::record::NodeRecord;
use wire::{ErrorCode, FileAddress, FileId, Instant, Role};

use crate::connection::storage::STORAGE_SILENCE_MAX;
use crate::error::file_unknown;
use crate::{ClientError, Connection, ReadError};

/// The ranges that a caller plans to read, in order. The caller may skip any of them.
pub struct ReadList {
    download: Download,
    /// True once the download has been given a list of storage nodes.
    has_replicas: bool,
    /// When the list of storage nodes was last requested from the masters.
    listed_at: Option<Instant>,
    /// The connection's last request number at the time when the download last received data. Any
    /// other request discards pending answers from storage nodes.
    last_request: u64,
}

impl Connection {
    /// Creates a read list. Nothing is requested until its first range is read.
    pub fn read_list(&mut self, ranges: impl IntoIterator<Item = StoredRange>) -> ReadList {
        let first_request = self.next_request();
        ReadList {
            download: Download::new(self.cluster.node, first_request, Vec::from_iter(ranges)),
            has_replicas: false,
            listed_at: None,
            last_request: first_request,
        }
    }

    /// Like `read_list`, for pieces that are read with `read_piece`.
    pub fn piece_list(&mut self, pieces: impl IntoIterator<Item = FileAddress>) -> ReadList {
        let range = |piece| StoredRange::of_piece(piece, RangeCheck::Replica);
        self.read_list(pieces.into_iter().filter_map(range))
    }

    /// Writes a range to `into`, and returns its length. After an error, the list can still be
    /// used.
    pub fn read_range(
        &mut self,
        list: &mut ReadList,
        range: StoredRange,
        into: &mut dyn Write,
    ) -> Result<u64, ReadError> {
        if list.download.seek(&range, self.clock.now()) {
            match self.finish_range(list, into) {
                // The error may apply only to an adjacent range that was requested together with
                // this one.
                Err(ReadError::Client(ClientError::OutOfRange { .. }))
                    if list.download.position() == 0 => {}
                finished => return finished,
            }
        }

        let mut alone = self.read_list([range]);
        self.finish_range(&mut alone, into)
    }

    /// Like `read_to`, for an address that may be in a list.
    pub fn read_piece(
        &mut self,
        list: &mut ReadList,
        address: FileAddress,
        into: &mut dyn Write,
    ) -> Result<u64, ReadError> {
        let range = match StoredRange::of_piece(address, RangeCheck::Replica) {
            Some(piece) => piece,
            None => self.whole_range(address.file)?,
        };
        self.read_range(list, range, into)
    }

    /// Writes a stored file or a piece of one to `into`, and returns the number of bytes. Only
    /// verified bytes are written.
    pub fn read_to(
        &mut self,
        address: FileAddress,
        into: &mut dyn Write,
    ) -> Result<u64, ReadError> {
        let mut list = self.read_list([]);
        self.read_piece(&mut list, address, into)
    }

    pub fn read_bytes(&mut self, address: FileAddress) -> Result<Vec<u8>, ClientError> {
        let mut bytes = Vec::new();
        self.read_to(address, &mut bytes)?;
        Ok(bytes)
    }

    /// Reads a stored tree.
    pub fn tree(&mut self, file: FileId, length: u64) -> Result<Tree<Vec<u8>>, ClientError> {
        if length > SIZE_MAX {
            return Err(ClientError::Protocol(format!(
                "a tree has {length} bytes, the limit is {SIZE_MAX}"
            )));
        }
        let bytes = self.read_bytes(FileAddress { file, piece: None })?;
        Tree::decode(bytes).map_err(|error| ClientError::Protocol(format!("{file}: {error}")))
    }

    /// Completes `part`, an interrupted download, and returns the file's length. The download
    /// resumes at the first block that is missing or wrong.
    pub fn read_rest(&mut self, file: FileId, part: &mut File) -> Result<u64, ReadError> {
        let range = self.whole_range(file)?;
        let mut list = self.read_list([range]);
        self.wait_for(&mut list, |download, _| {
            download.has_outline().then_some(())
        })?;

        let mut block = Vec::with_capacity(BLOCK_SIZE);
        loop {
            block.clear();
            Read::take(&mut *part, BLOCK_SIZE as u64)
                .read_to_end(&mut block)
                .map_err(ReadError::Output)?;
            if !list.download.skip(&block) {
                break;
            }
        }

        let end = list.download.position();
        part.set_len(end)
            .and_then(|()| part.seek(SeekFrom::Start(end)))
            .map_err(ReadError::Output)?;
        self.finish_range(&mut list, part)
    }

    pub(crate) fn whole_range(&mut self, file: FileId) -> Result<StoredRange, ClientError> {
        let record = self.file(file)?.ok_or_else(|| file_unknown(file))?;
        Ok(StoredRange::of_file(record.hash, record.length))
    }

    /// Writes the rest of the list's current range to `into`. Returns the length of the whole
    /// range.
    fn finish_range(
        &mut self,
        list: &mut ReadList,
        into: &mut dyn Write,
    ) -> Result<u64, ReadError> {
        while !list.download.is_complete() {
            let block = self.wait_for(list, Download::next_block)?;
            into.write_all(&block).map_err(ReadError::Output)?;
            self.report_progress(list.download.position(), Some(list.download.length()));
        }

        // The next file is probably on the same node.
        let mut replicas = self.replicas.iter();
        if let Some(at @ 1..) = replicas.position(|(peer, _)| Some(*peer) == list.download.sender) {
            self.replicas[..=at].rotate_right(1);
            list.download.set_replicas(&self.replicas, self.clock.now());
        }
        Ok(list.download.length())
    }

    /// Waits until `take` returns a part of the list's current range.
    fn wait_for<T>(
        &mut self,
        list: &mut ReadList,
        take: impl Fn(&mut Download, Instant) -> Option<T>,
    ) -> Result<T, ClientError> {
        if !list.has_replicas {
            if self.replicas.is_empty() {
                let nodes = self.known_storage_nodes()?;
                self.set_replicas(&nodes)?;
            }
            list.download.set_replicas(&self.replicas, self.clock.now());
            list.has_replicas = true;
        }

        let mut received_at = self.clock.now();
        let mut silent_since = received_at;
        // The first turn does not wait. It handles messages that arrived while a slow writer was
        // busy, since that time must not count toward the node's timeout.
        let mut deadline = received_at;
        loop {
            if self.turn(list, deadline)? {
                received_at = self.clock.now();
                silent_since = received_at;
            }
            let now = self.clock.now();
            if let Some(taken) = take(&mut list.download, now) {
                self.report_answer(Role::Storage);
                return Ok(taken);
            }

            if now.since(received_at) >= self.timeout {
                if !self.keeps_waiting() {
                    return Err(self.silent_storage("read", list.download.address().file));
                }
                self.report_waiting(Role::Storage, "waiting for a storage node");
                received_at = now;
            }
            if now.since(silent_since) >= STORAGE_SILENCE_MAX {
                self.update_replicas(list)?;
                silent_since = self.clock.now();
            }
            deadline = (received_at + self.timeout).min(silent_since + STORAGE_SILENCE_MAX);
        }
    }

    /// Sends and receives until `deadline`. Returns false if no data arrived.
    fn turn(&mut self, list: &mut ReadList, deadline: Instant) -> Result<bool, ClientError> {
        self.check_signals()?;
        if list.last_request != self.last_request {
            list.last_request = self.last_request;
            list.download.repeat_requests();
        }

        let error = match list.download.turn(&mut self.endpoint, self.clock, deadline) {
            Ok(has_received) => return Ok(has_received),
            Err(error) => error,
        };

        // A new node may have the file. If no node has an intact replica, a damaged one may still
        // contain the right bytes.
        let now = self.clock.now();
        let is_stale = list
            .listed_at
            .is_none_or(|at| now.since(at) >= STORAGE_SILENCE_MAX);
        if matches!(error, FetchError::FileUnknown(_))
            && (is_stale && self.update_replicas(list)? || list.download.allow_damage(now))
        {
            return Ok(false);
        }
        Err(fetch_failed(list.download.address(), error))
    }

    /// Fetches the list of storage nodes from the masters, and passes it to the download. Returns
    /// true if it contains a new node or connection.
    fn update_replicas(&mut self, list: &mut ReadList) -> Result<bool, ClientError> {
        let nodes = self.storage_nodes();
        list.listed_at = Some(self.clock.now());
        let nodes = match nodes {
            Ok(nodes) => nodes,
            Err(error) if self.replicas.is_empty() || matches!(error, ClientError::Interrupted) => {
                return Err(error);
            }
            // Without a master, the list of nodes cannot be refreshed. The known nodes may respond
            // again.
            Err(_) => return Ok(false),
        };

        let is_changed = self.set_replicas(&nodes)?;
        list.download.set_replicas(&self.replicas, self.clock.now());
        Ok(is_changed)
    }

    /// Connects to these storage nodes. Returns true if a connection is new.
    fn set_replicas(&mut self, nodes: &[NodeRecord]) -> Result<bool, ClientError> {
        let mut replicas = Vec::new();
        for node in nodes {
            replicas.push((self.connect_storage(node)?, node.name.clone()));
        }

        let is_changed = replicas
            .iter()
            .any(|replica| !self.replicas.contains(replica));
        self.replicas = replicas;
        Ok(is_changed)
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
