//! The open file requests of a job, its uploads, and the chunks that wait for them.

use std::collections::{BTreeMap, BTreeSet};

use wire::workspace::FILE_REQUESTS_MAX;
use wire::{ChunkRange, ChunkSet, FileId, WallTime};

/// The file requests and uploads of one job.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct FileRequests {
    /// The open file requests, by path.
    #[bilrost(tag(1), encoding(map<plainbytes, general>))]
    pub open: BTreeMap<Vec<u8>, PendingFileRequest>,
    /// The uploaded layers, in the order in which they apply.
    #[bilrost(tag(2), encoding(packed))]
    pub uploads: Vec<FileId>,
    /// The chunks that wait for an upload. Some may have ended since.
    #[bilrost(4)]
    pub held: ChunkSet,
    /// True from the timeout of the file requests until the next upload. No chunk is held in that
    /// time.
    #[bilrost(5)]
    pub is_abandoned: bool,
    /// The `uploads` that have only files of environments.
    #[bilrost(tag(6), encoding(packed))]
    pub software: BTreeSet<FileId>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, bilrost::Message)]
pub struct PendingFileRequest {
    #[bilrost(1)]
    pub asked_at: WallTime,
    /// True if a held chunk may be waiting for this request.
    #[bilrost(2)]
    pub holds_chunks: bool,
}

impl FileRequests {
    /// True if this path would become a new file request.
    pub fn is_new(&self, path: &[u8]) -> bool {
        self.open.len() < FILE_REQUESTS_MAX && !self.open.contains_key(path)
    }

    /// The time of the oldest file request for which chunks are held.
    pub fn held_since(&self) -> Option<WallTime> {
        let holding = self
            .open
            .values()
            .filter(|file_request| file_request.holds_chunks);
        holding.map(|file_request| file_request.asked_at).min()
    }

    /// Holds chunks whose runs did not get a requested file. Returns false if all requests have
    /// been settled in the meantime.
    pub(super) fn hold(&mut self, range: ChunkRange) -> bool {
        if self.open.is_empty() {
            return false;
        }

        for file_request in self.open.values_mut() {
            file_request.holds_chunks = true;
        }
        self.held.insert(range);
        true
    }

    /// Settles the requests for these paths. Returns true if held chunks may have been waiting for
    /// one of them.
    pub(in crate::core::state) fn settle(&mut self, paths: &[Vec<u8>]) -> bool {
        let mut frees_chunks = false;
        for path in paths {
            let file_request = self.open.remove(path);
            frees_chunks |= file_request.is_some_and(|file_request| file_request.holds_chunks);
        }
        frees_chunks
    }

    /// Drops the data that only a live job needs.
    pub(super) fn close(&mut self) {
        self.open.clear();
        self.held = ChunkSet::new();
    }
}
