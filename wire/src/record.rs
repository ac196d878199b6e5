//! The records in message bodies. This file has chunk items, input counters and stored files; the
//! submodules have the answers to queries.

mod account;
mod job;
mod node;
mod status;
mod totals;

pub use account::*;
pub use job::*;
pub use node::*;
pub use status::*;
pub use totals::{DURATION_BOUNDS_US, DurationCounts, Totals};

use bytemuck::{Pod, Zeroable};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use crate::encoding::{Encoding, encode_fields, field_as};
use crate::{
    ChunkRange, ClientKey, DecodeError, FileClass, FileId, Hash, JobId, NodeId, Reader, U32, U64,
    WallTime, WorkerStatus, Writer,
};

encode_fields! {
    StoredFile: file, hash, length, class, receipts;
}

// Records are cast from bytes in place, so their integers have the byte order of the machine.
const _: () = assert!(cfg!(target_endian = "little"), "the wire is little-endian");

/// Values of `ChunkItem::state`.
pub mod holding {
    pub const QUEUED: u8 = 1;
    pub const RUNNING: u8 = 2;
    pub const ENDED_WELL: u8 = 3;
    pub const ENDED_BADLY: u8 = 4;
}

/// Neighbouring chunks of one job and attempt that a worker holds, in inventories and `lost`. 29
/// bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Pod, Zeroable)]
#[repr(C, packed)]
pub struct ChunkItem {
    pub job_uuid: [u8; 16],
    pub first: u32,
    pub count: u32,
    pub attempt: u32,
    /// One of the values in `holding`.
    pub state: u8,
}

impl ChunkItem {
    pub fn new(job: JobId, range: ChunkRange, attempt: u32, state: u8) -> Self {
        Self {
            job_uuid: job.0,
            first: range.first,
            count: range.count,
            attempt,
            state,
        }
    }

    pub fn job(&self) -> JobId {
        JobId(self.job_uuid)
    }

    pub fn range(&self) -> ChunkRange {
        ChunkRange::new(self.first, self.count)
    }
}

/// Casts `bytes` to records without copying. Fails unless they are a whole number of records.
pub fn records<T: Pod>(bytes: &[u8]) -> Result<&[T], DecodeError> {
    bytemuck::try_cast_slice(bytes).map_err(|_| DecodeError::Body {
        what: "its length is not a multiple of the record size",
    })
}

/// Casts the first `count` records of `bytes`.
pub fn records_of<T: Pod>(bytes: &[u8], count: u32) -> Result<&[T], DecodeError> {
    let size = (count as usize)
        .checked_mul(size_of::<T>())
        .filter(|size| *size <= bytes.len());
    records(
        &bytes[..size.ok_or(DecodeError::Body {
            what: "it has fewer records than stated",
        })?],
    )
}

pub fn records_bytes<T: Pod>(records: &[T]) -> &[u8] {
    bytemuck::cast_slice(records)
}

/// Counters of how the programs on a worker read their inputs, since the worker started.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct InputCounts {
    /// Opens of files whose reads bypass the worker and go to its cache directly.
    #[bilrost(1)]
    pub opens_passthrough: u64,
    /// Opens of files whose reads go through the worker.
    #[bilrost(2)]
    pub opens_cached: u64,
    /// Opens that had to wait for the file. Each is also counted in one of the fields above.
    #[bilrost(3)]
    pub opens_waited: u64,
    /// Opens and reads that failed.
    #[bilrost(4)]
    pub reads_failed: u64,
    /// Bytes served by the worker. Reads that bypass it are not counted.
    #[bilrost(5)]
    pub bytes_served: u64,
    /// Bytes fetched from storage.
    #[bilrost(6)]
    pub bytes_fetched: u64,
    /// Opens of files whose content had to be fetched. Each is also counted in one of the first two
    /// fields.
    #[bilrost(7)]
    pub opens_missed: u64,
    /// Disk space that the cache uses now, in bytes.
    #[bilrost(8)]
    pub cache_bytes: u64,
    /// The quota of the cache, in bytes.
    #[bilrost(9)]
    pub cache_bytes_max: u64,
}

impl InputCounts {
    /// Reads the counters from a heartbeat or a batch of results.
    pub fn from_status(status: &WorkerStatus) -> Self {
        Self {
            opens_passthrough: status.opens_passthrough,
            opens_cached: status.opens_cached,
            opens_waited: status.opens_waited,
            reads_failed: status.reads_failed,
            bytes_served: status.bytes_served,
            bytes_fetched: status.bytes_fetched,
            opens_missed: status.opens_missed,
            cache_bytes: status.cache_bytes,
            cache_bytes_max: status.cache_bytes_max,
        }
    }

    /// Returns the fraction of opens that found their content in the cache; `None` if there were
    /// none.
    pub fn hit_rate(&self) -> Option<f64> {
        let opens = self.opens_passthrough.saturating_add(self.opens_cached);
        (opens > 0).then(|| opens.saturating_sub(self.opens_missed) as f64 / opens as f64)
    }

    /// Writes the counters into a status.
    pub fn add_to(self, status: WorkerStatus) -> WorkerStatus {
        WorkerStatus {
            opens_passthrough: self.opens_passthrough,
            opens_cached: self.opens_cached,
            opens_waited: self.opens_waited,
            reads_failed: self.reads_failed,
            bytes_served: self.bytes_served,
            bytes_fetched: self.bytes_fetched,
            opens_missed: self.opens_missed,
            cache_bytes: self.cache_bytes,
            cache_bytes_max: self.cache_bytes_max,
            ..status
        }
    }
}

/// The counters of one worker, in the answer to a query of `inputs`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, bilrost::Message)]
pub struct NodeInputs {
    #[bilrost(1)]
    pub node: NodeId,
    #[bilrost(2)]
    pub counts: InputCounts,
}

/// Proof by a storage node that it stores a file durably: a MAC with the cluster's receipt key. 48
/// bytes.
#[derive(
    Clone,
    Copy,
    PartialEq,
    Eq,
    Debug,
    Default,
    FromBytes,
    IntoBytes,
    KnownLayout,
    Immutable,
    Unaligned,
)]
#[repr(C)]
pub struct Receipt {
    pub node: NodeId,
    pub mac: [u8; 32],
}

/// A key that may connect, as sent by the masters to other nodes. 57 bytes.
#[derive(
    Clone,
    Copy,
    PartialEq,
    Eq,
    Debug,
    Default,
    FromBytes,
    IntoBytes,
    KnownLayout,
    Immutable,
    Unaligned,
)]
#[repr(C)]
pub struct AdmittedKey {
    pub key: ClientKey,
    /// The node that the key belongs to; nil for the keys of people.
    pub node: NodeId,
    /// The account's id in the ledger; `u64::MAX` = the operators' account, 0 = no account's
    /// restrictions apply to the key.
    pub account: U64,
    /// A `Role`; 0 = the key is revoked.
    pub role: u8,
}

/// Proof that a range of chunks was assigned to a worker: a MAC with the key that masters and load
/// balancers share. 24 bytes.
#[derive(
    Clone,
    Copy,
    PartialEq,
    Eq,
    Debug,
    Default,
    FromBytes,
    IntoBytes,
    KnownLayout,
    Immutable,
    Unaligned,
)]
#[repr(C)]
pub struct Seal {
    pub first: U32,
    pub count: U32,
    pub mac: [u8; 16],
}

impl Seal {
    pub fn range(&self) -> ChunkRange {
        ChunkRange::new(self.first.get(), self.count.get())
    }
}

field_as!(
    Receipt, Vec<u8>, PlainBytes,
    empty Receipt::default(),
    to |receipt| receipt.as_bytes().to_vec(),
    from |bytes| Receipt::read_from_bytes(&bytes).ok()
);

impl Encoding<'_> for Receipt {
    fn put(&self, to: &mut Writer) {
        to.plain(self);
    }

    fn take(from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(*from.plain()?)
    }
}

/// A durable file on storage, with the receipts that prove it.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct StoredFile {
    #[bilrost(1)]
    pub file: FileId,
    #[bilrost(2)]
    pub hash: Hash,
    /// Length in bytes.
    #[bilrost(3)]
    pub length: u64,
    #[bilrost(4)]
    pub class: FileClass,
    #[bilrost(5)]
    pub receipts: Vec<Receipt>,
}

impl StoredFile {
    /// Creates a reference to a file of an earlier job, for a batch with reused results. The
    /// masters already have its other fields.
    pub fn reference(file: FileId) -> Self {
        Self {
            file,
            hash: Hash::NIL,
            length: 0,
            class: FileClass::Result,
            receipts: Vec::new(),
        }
    }

    pub fn is_reference(&self) -> bool {
        *self == Self::reference(self.file)
    }

    /// Appends the dense encoding, which results and `record_file` use.
    pub fn encode(&self, to: &mut Writer) {
        self.put(to);
    }

    pub fn decode(from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Self::take(from)
    }
}

/// A segment in the answer to a query.
#[derive(Clone, Copy, PartialEq, Eq, Debug, bilrost::Message)]
pub struct SegmentRecord {
    #[bilrost(1)]
    pub range: ChunkRange,
    #[bilrost(2)]
    pub file: FileId,
    #[bilrost(3)]
    pub hash: Hash,
    /// Length in bytes.
    #[bilrost(4)]
    pub length: u64,
}

/// The masters' record of a file.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct FileRecord {
    #[bilrost(1)]
    pub file: FileId,
    #[bilrost(2)]
    pub hash: Hash,
    #[bilrost(3)]
    pub length: u64,
    #[bilrost(4)]
    pub class: FileClass,
    /// Number of durable replicas.
    #[bilrost(5)]
    pub replicas: u32,
    #[bilrost(6)]
    pub stored_at: WallTime,
    /// Number of jobs and trees that need the file.
    #[bilrost(7)]
    pub needed_by: u64,
    /// The time until which the file is pinned; `None` if it is not pinned.
    #[bilrost(8)]
    pub pinned_until: Option<WallTime>,
    /// Name under which a user stored the file; empty if the cluster stored it for a job.
    #[bilrost(tag(9), encoding(plainbytes))]
    pub name: Vec<u8>,
    /// For a tree, the total length of the stored files that it lists, in bytes.
    #[bilrost(10)]
    pub parts_length: Option<u64>,
}
