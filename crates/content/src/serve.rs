//! Responses to `file_request`.
//!
//! The request has two forms. The bare form, the only one in the original protocol, gets the whole
//! file in one `file_response`. The file's size is limited, because all of it stays in memory until
//! it is sent. The ranged form gets a range of at most 1 MiB of the file or of its outline.

use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use memmap2::{Advice, Mmap};
use node::{Frame, Frames};
use wire::limit::{BLOCK_SIZE, WHOLE_FILE_SIZE_MAX};
use wire::{
    ErrorCode, FileId, FilePart, FileRequest, FileResponse, FixedPart, JobId, Kind, NodeId,
};

use crate::compression::compress;
use crate::store::BlockKey;
use crate::{Outline, Store, StoreError, outline_size};

/// Headers of at least this size have both offset and length. A shorter one is the bare form.
const RANGED_HEADER_SIZE_MIN: u64 = 57;
/// Shorter ranges are compressed for each request, which costs little more than the request itself.
const CACHED_LENGTH_MIN: u64 = 16 * 1024;

/// A decoded `file_request`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ask {
    pub file: FileId,
    /// The request number, repeated in the response; 0 in the bare form.
    pub request: u64,
    pub range: AskRange,
    /// True if a part may come from a damaged replica, because the receiver verifies it.
    pub allows_damage: bool,
    /// True if a part has to be verified here, because the receiver cannot.
    pub is_checked: bool,
    pub accepts_compressed: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AskRange {
    /// The whole file, in the bare form.
    Whole,
    /// A range of the file.
    Part { offset: u64, length: u64 },
    /// A range of the outline.
    Outline { offset: u64, length: u64 },
    /// A part that this version does not know.
    Unknown { part: u32 },
}

/// Why a request is refused, as reported to the peer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{code}: {detail}")]
pub struct ServeRefusal {
    pub code: ErrorCode,
    pub detail: String,
}

impl From<StoreError> for ServeRefusal {
    fn from(error: StoreError) -> Self {
        Self {
            code: error.code(),
            detail: error.to_string(),
        }
    }
}

/// The requested data, in frames that share a mapping of the file or a compressed block.
#[derive(Debug)]
pub struct Served {
    pub file_length: u64,
    pub frames: Vec<Frame>,
    /// See `FileResponse::plain_length`.
    pub plain_length: u32,
}

impl Ask {
    pub fn of(request: &FileRequest) -> Self {
        let FileRequest {
            offset,
            length,
            part,
            ..
        } = *request;
        let range = match FilePart::from_number(part) {
            _ if request.header.length < RANGED_HEADER_SIZE_MIN => AskRange::Whole,
            Some(FilePart::Content | FilePart::Damaged) => AskRange::Part { offset, length },
            Some(FilePart::Outline) => AskRange::Outline { offset, length },
            None => AskRange::Unknown { part },
        };
        Self {
            file: request.file_uuid,
            request: request.request,
            range,
            allows_damage: part == FilePart::Damaged as u32,
            is_checked: request.is_checked,
            accepts_compressed: request.accepts_compressed,
        }
    }

    /// Returns the maximum size of the response's payload in bytes.
    pub fn size_max(&self) -> u64 {
        match self.range {
            AskRange::Whole => WHOLE_FILE_SIZE_MAX,
            AskRange::Part { length, .. } | AskRange::Outline { length, .. } => {
                length.min(BLOCK_SIZE as u64)
            }
            AskRange::Unknown { .. } => 0,
        }
    }

    /// Builds the `file_response` header. The bare form gets the 49 bytes of the original protocol;
    /// other requests get all fields.
    pub fn response(&self, sender: NodeId, file_length: u64, plain_length: u32) -> Vec<u8> {
        let fixed = FileResponse {
            plain_length,
            file_uuid: self.file,
            file_length,
            request: self.request,
            ..FileResponse::DEFAULT
        };
        match self.range {
            AskRange::Whole => fixed.seed_frame(sender, &[]),
            AskRange::Part { offset, .. } => FileResponse { offset, ..fixed }.frame(sender, &[]),
            AskRange::Outline { offset, .. } => FileResponse {
                offset,
                is_outline: true,
                ..fixed
            }
            .frame(sender, &[]),
            AskRange::Unknown { .. } => unreachable!("requests for unknown parts are refused"),
        }
    }

    /// Returns the `error` message that refuses the request.
    pub fn refusal(&self, sender: NodeId, refusal: &ServeRefusal) -> Vec<u8> {
        wire::error_frame(
            sender,
            refusal.code,
            Some(Kind::FileRequest),
            self.request,
            JobId::NIL,
            &refusal.detail,
        )
    }

    /// Returns an error if the file has to be verified, or its outline computed, before the request
    /// can be answered.
    pub fn at_hand(&self, store: &Store) -> Result<(), StoreError> {
        store.sealed(self.file)?;
        let outline = || match store.kept_outline(self.file) {
            Err(StoreError::OutlineUnknown(file)) => Err(StoreError::Unchecked(file)),
            kept => kept,
        };

        match self.range {
            AskRange::Part { offset, .. } if self.is_checked => {
                self.check_blocks(&*store.map(self.file)?, &outline()?, offset)
            }
            AskRange::Whole | AskRange::Part { .. } | AskRange::Unknown { .. } => Ok(()),
            AskRange::Outline { .. } => outline().map(drop),
        }
    }

    /// Verifies the blocks that the requested part lies in.
    fn check_blocks(&self, file: &Mmap, outline: &Outline, offset: u64) -> Result<(), StoreError> {
        let block_size = BLOCK_SIZE as u64;
        let length = file.len() as u64;
        let end = offset.saturating_add(self.size_max()).min(length);

        for block in offset / block_size..end.div_ceil(block_size) {
            let start = block * block_size;
            let bytes = &file[start as usize..length.min(start + block_size) as usize];
            if !outline.holds(block, bytes) {
                return Err(StoreError::Unchecked(self.file));
            }
        }
        Ok(())
    }

    /// Reads the requested data. The pages are loaded here, on the caller's thread: a page fault on
    /// the I/O thread of the sockets would delay all peers.
    pub fn read(&self, store: &Store) -> Result<Served, ServeRefusal> {
        let file_length = match store.length(self.file) {
            Err(StoreError::FileUnknown(_)) if self.allows_damage => {
                return self.read_damaged(store);
            }
            length => length?,
        };

        let range = match self.range {
            AskRange::Whole if file_length > WHOLE_FILE_SIZE_MAX => {
                let detail = format!(
                    "file {} has {file_length} bytes, the limit for one message is {WHOLE_FILE_SIZE_MAX}: request ranges \
                     (a file_request with offset and length, 65 bytes)",
                    self.file
                );
                return Err(ServeRefusal {
                    code: ErrorCode::TooLarge,
                    detail,
                });
            }
            AskRange::Whole => 0..file_length,
            AskRange::Part { offset, length } => self.range(offset, length, file_length, "file")?,
            AskRange::Outline { offset, length } => {
                let range = self.range(
                    offset,
                    length,
                    outline_size(file_length),
                    "the outline of file",
                )?;
                let outline = store.outline(self.file)?.encode();
                let frames = vec![Frame::Bytes(
                    outline[range.start as usize..range.end as usize].to_vec(),
                )];
                return Ok(Served {
                    file_length,
                    frames,
                    plain_length: 0,
                });
            }
            AskRange::Unknown { part } => {
                let detail = format!(
                    "unknown part {part} of file {}: use 0 for the content or 1 for the outline",
                    self.file
                );
                return Err(ServeRefusal {
                    code: ErrorCode::InvalidRequest,
                    detail,
                });
            }
        };

        let length = range.end - range.start;
        if let Some(compressed) = self.read_compressed(store, range.start, length)? {
            return Ok(Served {
                file_length,
                frames: vec![compressed],
                plain_length: length as u32,
            });
        }
        Ok(Served {
            file_length,
            frames: frames(store.map(self.file)?, range.start, length),
            plain_length: 0,
        })
    }

    /// Returns a range in compressed form, if the receiver accepts that and the range shrinks.
    fn read_compressed(
        &self,
        store: &Store,
        offset: u64,
        length: u64,
    ) -> Result<Option<Frame>, StoreError> {
        if !self.accepts_compressed || self.range == AskRange::Whole {
            return Ok(None);
        }

        // A receiver that cannot verify the bytes gets those that `at_hand` has just verified.
        if self.is_checked || length < CACHED_LENGTH_MIN {
            let plain = frames(store.map(self.file)?, offset, length);
            return Ok(compress(&plain[0]).map(Frame::from));
        }

        let key = BlockKey {
            file: self.file,
            offset,
            length,
        };
        let block = store.compressed(key)?;
        Ok(block.map(|bytes| Frame::shared(bytes.clone(), 0..bytes.len())))
    }

    /// Reads the requested range of a file that is held in memory. The bare form is refused.
    pub fn read_memory(&self, bytes: &[u8], outline: &Outline) -> Result<Vec<u8>, ServeRefusal> {
        let cut = |bytes: &[u8], offset, length, of| {
            let range = self.range(offset, length, bytes.len() as u64, of)?;
            Ok(bytes[range.start as usize..range.end as usize].to_vec())
        };
        match self.range {
            AskRange::Part { offset, length } => cut(bytes, offset, length, "file"),
            AskRange::Outline { offset, length } => {
                cut(&outline.encode(), offset, length, "the outline of file")
            }
            AskRange::Whole | AskRange::Unknown { .. } => {
                let detail = format!("request a range of file {} or of its outline", self.file);
                Err(ServeRefusal {
                    code: ErrorCode::InvalidRequest,
                    detail,
                })
            }
        }
    }

    /// Reads a part of a damaged replica, which is not mapped, because its pages may be unreadable.
    fn read_damaged(&self, store: &Store) -> Result<Served, ServeRefusal> {
        let (file, file_length) = store.damaged(self.file)?;
        let AskRange::Part { offset, length } = self.range else {
            return Err(StoreError::FileUnknown(self.file).into());
        };
        let range = self.range(offset, length, file_length, "file")?;
        let mut bytes = vec![0; (range.end - range.start) as usize];
        file.read_exact_at(&mut bytes, range.start)
            .map_err(StoreError::from)?;
        Ok(Served {
            file_length,
            frames: vec![Frame::Bytes(bytes)],
            plain_length: 0,
        })
    }

    /// Returns the requested range, cut at `size`.
    fn range(
        &self,
        offset: u64,
        length: u64,
        size: u64,
        of: &str,
    ) -> Result<Range<u64>, ServeRefusal> {
        if length > BLOCK_SIZE as u64 || offset > size {
            let detail = format!(
                "invalid range {offset}+{length} of {of} {} with {size} bytes: a range must begin within it and have at \
                 most {BLOCK_SIZE} bytes",
                self.file
            );
            return Err(ServeRefusal {
                code: ErrorCode::InvalidRequest,
                detail,
            });
        }
        Ok(offset..offset + length.min(size - offset))
    }

    /// Builds the complete response: the requested data or a refusal.
    pub fn answer(&self, store: &Store, sender: NodeId) -> Frames {
        match self.read(store) {
            Ok(served) => {
                let response = self.response(sender, served.file_length, served.plain_length);
                let mut frames = vec![Frame::from(response)];
                frames.extend(served.frames);
                Frames(frames)
            }
            Err(refusal) => self.refusal(sender, &refusal).into(),
        }
    }
}

/// Splits the `length` bytes at `offset` into frames of at most one block. An empty range gives one
/// empty frame.
fn frames(map: Arc<Mmap>, offset: u64, length: u64) -> Vec<Frame> {
    let start = offset as usize;
    let end = (offset + length) as usize;
    if length > 0 {
        // Kernels before 5.14 do not support this; they load the pages when they are sent.
        let _ = map.advise_range(Advice::PopulateRead, start, end - start);
    }
    let owner: Arc<dyn AsRef<[u8]> + Send + Sync> = map;
    let mut frames: Vec<Frame> = (start..end)
        .step_by(BLOCK_SIZE)
        .map(|at| Frame::shared(owner.clone(), at..end.min(at + BLOCK_SIZE)))
        .collect();
    if frames.is_empty() {
        frames.push(Frame::Bytes(Vec::new()));
    }
    frames
}
