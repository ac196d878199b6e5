//! Uploads: files in `staging/` that are written in order and hashed as they are written.

use std::fs::File;
use std::path::PathBuf;
use std::sync::Arc;

use wire::{FileId, Hash};

use crate::{Expected, OutlineHasher};

#[derive(Debug)]
pub(super) struct StoreUpload {
    pub(super) file: Arc<File>,
    pub(super) path: PathBuf,
    /// The announced length, if any.
    pub(super) length: Option<u64>,
    /// Bytes received, from the start of the file.
    pub(super) held: u64,
    pub(super) hasher: OutlineHasher,
    /// True once the content is verified and must not change any more.
    pub(super) is_ending: bool,
}

impl StoreUpload {
    /// Returns the part of `bytes` that continues the upload; empty for a repetition or after a
    /// gap.
    pub(super) fn new_part<'a>(&self, offset: u64, bytes: &'a [u8]) -> &'a [u8] {
        let Some(known) = self.held.checked_sub(offset) else {
            return &[];
        };
        let known = usize::try_from(known)
            .unwrap_or(usize::MAX)
            .min(bytes.len());
        &bytes[known..]
    }
}

/// An upload to commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Commit {
    pub upload: u64,
    pub expected: Expected,
    pub length: u64,
}

/// A stored file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CommittedFile {
    pub file: FileId,
    pub hash: Hash,
    pub length: u64,
    /// True if the store already had the file.
    pub already_there: bool,
}
