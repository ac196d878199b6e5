//! Fetches from storage peers that know only the original protocol (message kinds 1 to 4).
//!
//! Such a peer ignores the range in a request, and answers with a bare `file_response` and the
//! whole content. The content is kept in memory, and the requests for its length, outline and
//! blocks are answered from there. The outline is computed from all of the content and must match
//! the file's id, so the file is verified whole before any block of it is used.

use std::collections::VecDeque;

use content::{Ask, AskRange, Outline, OutlineHasher};
use wire::limit::WHOLE_FILE_SIZE_MAX;
use wire::{FileId, FilePart, FileRequest, FileResponse, FixedPart, NodeId, PeerId};

/// Maximum total size of the contents in memory, in bytes. The oldest is dropped first, and is
/// requested again.
const BYTES_MAX: usize = 4 * WHOLE_FILE_SIZE_MAX as usize;
/// Maximum number of files whose contents are kept in memory.
const FILES_MAX: usize = 1_024;

/// True if the response has only the fields of the original protocol.
pub(super) fn is_bare(response: &FileResponse) -> bool {
    response.header.length == FileResponse::SIZE_MIN as u64
}

/// Content that has not been verified.
struct BareFile {
    from: PeerId,
    file: FileId,
    bytes: Vec<u8>,
    outline: Outline,
}

/// The contents that are being copied to the cache, the oldest first.
#[derive(Default)]
pub(super) struct BareFiles(VecDeque<BareFile>);

impl BareFiles {
    pub(super) fn add(&mut self, from: PeerId, file: FileId, bytes: Vec<u8>) {
        while !self.0.is_empty()
            && (self.0.len() == FILES_MAX || self.bytes() + bytes.len() > BYTES_MAX)
        {
            self.0.pop_front();
        }
        let mut hasher = OutlineHasher::default();
        hasher.update(&bytes);
        self.0.push_back(BareFile {
            from,
            file,
            bytes,
            outline: hasher.finish(),
        });
    }

    pub(super) fn has(&self, from: PeerId, file: FileId) -> bool {
        self.find(from, file).is_some()
    }

    pub(super) fn remove(&mut self, file: FileId) {
        self.0.retain(|known| known.file != file);
    }

    /// The response that a storage node with this content would send, and its payload.
    pub(super) fn answer(&self, from: PeerId, request: &FileRequest) -> Option<(Vec<u8>, Vec<u8>)> {
        let BareFile { bytes, outline, .. } = self.find(from, request.file_uuid)?;
        let FileRequest {
            file_uuid: file,
            offset,
            length,
            part,
            request,
            ..
        } = *request;
        let is_outline = part == FilePart::Outline as u32;
        let range = if is_outline {
            AskRange::Outline { offset, length }
        } else {
            AskRange::Part { offset, length }
        };
        let ask = Ask {
            file,
            request,
            range,
            allows_damage: false,
            is_checked: false,
            accepts_compressed: false,
        };
        // If the content is too short for the range, the length in the response shows that it is
        // wrong.
        let payload = ask.read_memory(bytes, outline).unwrap_or_default();
        Some((ask.response(NodeId::NIL, bytes.len() as u64, 0), payload))
    }

    fn find(&self, from: PeerId, file: FileId) -> Option<&BareFile> {
        self.0
            .iter()
            .find(|known| known.from == from && known.file == file)
    }

    fn bytes(&self) -> usize {
        self.0.iter().map(|known| known.bytes.len()).sum()
    }
}
