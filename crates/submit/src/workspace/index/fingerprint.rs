//! Recognizes an unchanged directory tree from its listings alone, so that a scan need not enter it.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use wire::Hash;

use super::{ScanIndex, hash_of};
use crate::tree::{FileStatus, ZG_IGNORE, is_settled};

/// Identifies the name and the status of every entry of a tree, and the context of their verdicts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Fingerprint {
    pub hash: Hash,
    /// The number of entries, including the top.
    pub entries: usize,
}

impl ScanIndex {
    /// Returns `None` unless all directories were read ahead, and no entry has just changed.
    pub(in crate::workspace) fn fingerprint(
        &self,
        top: &Path,
        status: FileStatus,
        context: Hash,
    ) -> Option<Fingerprint> {
        let listings = self.listings.lock();
        let mut found = Vec::new();
        let mut positions = Vec::new();

        let mut open = vec![(top.to_owned(), status.stamp)];
        while let Some((path, stamp)) = open.pop() {
            let position = self.position(path.as_os_str())?;
            let listing = listings
                .get(position)?
                .as_ref()
                .filter(|listing| listing.stamp == stamp)?;

            for (name, status) in listing.names.iter().zip(&listing.statuses) {
                // A `.zgignore` also protects git's objects, so the scan must find it.
                let is_plain = !name.eq_ignore_ascii_case(ZG_IGNORE.as_bytes());
                let status =
                    status.filter(|status| is_plain && is_settled(&status.stamp, self.begun_at))?;
                if status.is_dir() {
                    open.push((path.join(OsStr::from_bytes(name)), status.stamp));
                }
            }
            found.push((&listing.names, &listing.statuses));
            positions.push(position);
        }

        self.next.lock().unchanged.extend(positions);
        is_settled(&status.stamp, self.begun_at).then(|| Fingerprint {
            entries: 1 + found
                .iter()
                .map(|(_, statuses)| statuses.len())
                .sum::<usize>(),
            hash: hash_of(&(context.0, top, status, &found)),
        })
    }
}
