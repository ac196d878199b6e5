//! Orders (operations that the core requests from the disk threads) and their results.

use content::{Ask, ServeRefusal};
use wire::record::NodeRecord;
use wire::{Duration, FileId, Hash};

/// Identifies an order to the disk. The result has the same ticket.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct DiskTicket(pub u64);

/// A file that is durable on this node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Sealed {
    pub file: FileId,
    pub hash: Hash,
    /// Length of the file in bytes.
    pub length: u64,
}

/// An operation for the disk threads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DiskOrder {
    /// Begin an upload with this number, unless the store has a file with this hash. With
    /// `is_checked`, a stored replica counts only after it has been checked. Only results of chunks
    /// (`is_result`) may use the reserved disk space.
    Begin {
        upload: u64,
        length: Option<u64>,
        hash: Hash,
        is_result: bool,
        is_checked: bool,
    },
    /// Write the second frame of the current message, which has this length.
    Write {
        upload: u64,
        offset: u64,
        length: u64,
        /// True if the payload has to be decompressed to `length` bytes.
        is_compressed: bool,
    },
    /// Verify the content of an upload, and make it durable.
    Commit {
        upload: u64,
        hash: Hash,
        length: u64,
    },
    /// Delete an unfinished upload.
    Abort { upload: u64 },
    /// Read the content that a peer asks for.
    Read { ask: Ask },
    /// Report which of `files` the store has. With `is_read`, check their content first.
    Have { files: Vec<FileId>, is_read: bool },
    /// Check the content of a file, and remove the file from the store if it is damaged.
    Check { file: FileId },
    /// Replicate files to another storage node. With `is_awaited`, a client waits for the replica.
    Copy {
        to: Box<NodeRecord>,
        files: Vec<FileId>,
        is_awaited: bool,
    },
    /// Compare the stored files between `after` (exclusive) and `last` (inclusive) with the
    /// masters' list. `group` identifies the group of masters. The first comparison binds the store
    /// to that group.
    Compare {
        group: u64,
        after: FileId,
        last: FileId,
        files: Vec<FileId>,
    },
    /// Move files to the trash, or with `is_final` delete them.
    Discard { files: Vec<FileId>, is_final: bool },
    /// Delete files that have been in the trash for `age`.
    EmptyTrash { age: Duration },
    /// Check the next file of the weekly pass over the store, if one is due.
    Scrub,
}

/// The result of a successful order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DiskOutput {
    /// The upload has begun.
    Begun,
    /// No upload was begun: the store has the file.
    Exists { length: u64 },
    /// The first `contiguous` bytes of the upload are written.
    Written { contiguous: u64 },
    /// The file is durable.
    Committed(Sealed),
    /// The upload is deleted.
    Aborted,
    /// The content was read. The shell holds the bytes.
    Read { file_length: u64, plain_length: u32 },
    /// One bit per requested file (lowest bit first), set if the file is stored, and the files
    /// found to be damaged.
    Had { bits: Vec<u8>, damaged: Vec<FileId> },
    /// The file was checked. If it was damaged, it has been removed from the store.
    Checked { is_right: bool },
    /// The files that the other node now has. `is_unavailable` is true if that node did not answer
    /// or had no disk space.
    Copied {
        files: Vec<Sealed>,
        is_unavailable: bool,
    },
    /// Listed files that are not in the store, and stored files that are not listed. If there are
    /// many differences, the lists are truncated, and the next comparison finds the rest.
    Compared {
        missing: Vec<FileId>,
        unlisted: Vec<FileId>,
    },
    /// The files are in the trash.
    Discarded,
    /// Old files in the trash are deleted. `is_full` is true if the disk still has no space for new
    /// input files.
    TrashEmptied { is_full: bool },
    /// The file that was checked; nil if none was due.
    Scrubbed {
        file: FileId,
        length: u64,
        is_right: bool,
        /// Number of damaged files that the store keeps aside.
        damaged_count: u32,
    },
}

/// The reason why an order was not performed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DiskError {
    /// The stored replica has to be checked first.
    Unchecked(FileId),
    /// The order failed with this error, which is sent to the peer.
    Refused(ServeRefusal),
}

pub type DiskResult = Result<DiskOutput, DiskError>;
