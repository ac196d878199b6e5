//! The open uploads.

use std::collections::{BTreeMap, BTreeSet};

use wire::{ClientKey, FileId, Hash, Instant, PeerId};

use super::disk::DiskOrder;
use super::pending::UploadKey;
use super::readers::LimitedAccount;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum UploadState {
    /// Disk space is being reserved.
    Beginning,
    /// The disk checks the replica that is already stored.
    Checking { request: u64 },
    /// Blocks are accepted.
    Open,
    /// The disk verifies the content and makes it durable.
    Committing,
}

/// The amount that an upload counts against its account's `stored` quota.
#[derive(Clone, Copy, Debug)]
pub struct Charge {
    /// The sender's key.
    pub key: ClientKey,
    pub bytes: u64,
}

#[derive(Debug)]
pub struct Upload {
    /// Identifies the upload on the disk. Never reused.
    pub number: u64,
    /// The sender's latest connection, for replies.
    pub peer: PeerId,
    /// The hash from `put_begin`. A repeated `put_begin` has the same hash and length.
    pub hash: Hash,
    pub length: Option<u64>,
    pub is_result: bool,
    /// True for the contents of a result, which may be dropped once they are written to a store.
    pub is_contents: bool,
    /// True if the sender must not learn whether this content is stored already.
    pub is_secret: bool,
    /// The account whose limit applies.
    pub account: Option<LimitedAccount>,
    /// The charge against the account's quota; `None` if the account has no storage quota.
    pub charge: Option<Charge>,
    pub state: UploadState,
    /// The request number of `put_begin`, while the content that came with it is being written.
    pub attached: Option<u64>,
    /// Length of the prefix that is on disk, in bytes.
    pub contiguous: u64,
    /// Number of blocks that wait for the disk.
    pub blocks_in_flight: u32,
    /// Time of the last progress, or of the last message from the sender.
    pub active_at: Instant,
}

impl Upload {
    pub fn begin_order(&self, is_checked: bool) -> DiskOrder {
        let Self {
            number,
            length,
            is_result,
            ..
        } = *self;
        // Without a hash, the disk does not look for a stored replica.
        let hash = if self.is_secret { Hash::NIL } else { self.hash };
        DiskOrder::Begin {
            upload: number,
            length,
            hash,
            is_result,
            is_checked,
        }
    }
}

#[derive(Debug, Default)]
pub struct UploadTable {
    pub open: BTreeMap<UploadKey, Upload>,
    last_number: u64,
    /// Number of blocks that wait for the disk, including blocks of aborted uploads.
    pub blocks_in_flight: u32,
}

impl UploadTable {
    pub fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    /// Panics if an invariant is broken. `writes` are the pending writes of each upload, and
    /// `checks` are the files that are being checked.
    pub fn check_invariants(
        &self,
        writes: &BTreeMap<u64, u32>,
        checks: &BTreeSet<FileId>,
        blocks_per_upload_max: u32,
    ) {
        for upload in self.open.values() {
            let is_checking = matches!(upload.state, UploadState::Checking { .. });
            assert!(
                !is_checking || checks.contains(&FileId::of(upload.hash)),
                "no check is pending for the upload"
            );
            assert_eq!(
                upload.blocks_in_flight,
                writes.get(&upload.number).copied().unwrap_or(0)
            );
            assert!(upload.blocks_in_flight <= blocks_per_upload_max);
            assert!(upload.number <= self.last_number);
        }
    }
}
