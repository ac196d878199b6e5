//! Snapshot files: the bytes of a snapshot, followed by their BLAKE3 hash.
//!
//! A file is renamed to its final name once it is durable, so it is always complete. The two newest
//! files are kept. A damaged snapshot is an error: the log no longer has the entries that would be
//! needed to start from an older one.

use std::fs;
use std::io::{self, Read};
use std::path::Path;

use node::exhaustion;

use super::data_dir::{numbered_files, write_new};
use super::load_error::LoadError;
use crate::core::SnapshotHeader;

pub(super) const DIR: &str = "snapshots";
const SUFFIX: &str = ".snapshot";
const HASH_SIZE: usize = 32;
/// Number of snapshots to keep.
const KEPT: usize = 2;

/// Reads the newest snapshot, or returns `None` if there is none yet. The snapshot must contain all
/// entries up to `compacted`, which the log has deleted.
pub(super) fn load(dir: &Path, compacted: u64) -> Result<Option<Vec<u8>>, LoadError> {
    let dir = dir.join(DIR);
    let failed = |path: &Path| {
        let path = path.to_owned();
        move |source| LoadError::Io { path, source }
    };
    fs::create_dir_all(&dir).map_err(failed(&dir))?;
    let newest = numbered_files(&dir, SUFFIX).map_err(failed(&dir))?.pop();
    let Some((_, path)) = newest.filter(|(index, _)| *index >= compacted) else {
        if compacted == 0 {
            return Ok(None);
        }
        let dir = dir.display();
        let what =
            format!("{dir} has no snapshot at index {compacted} or later, which the log requires");
        return Err(LoadError::Damaged(what));
    };
    let mut bytes = fs::read(&path).map_err(failed(&path))?;
    let content_size = bytes.len().checked_sub(HASH_SIZE);
    let is_whole =
        content_size.is_some_and(|size| content::hash_bytes(&bytes[..size]).0 == bytes[size..]);
    if !is_whole {
        return Err(LoadError::Damaged(format!(
            "{} is damaged: the hash does not match",
            path.display()
        )));
    }
    bytes.truncate(bytes.len() - HASH_SIZE);
    Ok(Some(bytes))
}

/// Reads only the header of the newest snapshot, without checking its hash.
pub(super) fn header(dir: &Path) -> Option<SnapshotHeader> {
    let (_, path) = numbered_files(&dir.join(DIR), SUFFIX).ok()?.pop()?;
    let mut bytes = Vec::new();
    fs::File::open(path)
        .ok()?
        .take(SnapshotHeader::SIZE_MAX as u64)
        .read_to_end(&mut bytes)
        .ok()?;
    SnapshotHeader::decode(&bytes).ok()
}

/// Makes a snapshot durable, then deletes all but the newest two. Waits while descriptors or memory
/// have run out: each attempt writes and syncs the whole file again.
pub(super) fn save(dir: &Path, index: u64, mut bytes: Vec<u8>) -> io::Result<()> {
    let dir = dir.join(DIR);
    let hash = content::hash_bytes(&bytes);
    bytes.extend_from_slice(&hash.0);
    let path = dir.join(format!("{index:020}{SUFFIX}"));
    exhaustion::retry(|| write_new(&path, &bytes))?;

    let snapshots = exhaustion::retry(|| numbered_files(&dir, SUFFIX))?;
    for (_, old) in &snapshots[..snapshots.len().saturating_sub(KEPT)] {
        fs::remove_file(old)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_snapshot_is_loaded_and_two_are_kept() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(load(dir.path(), 0).unwrap(), None);
        for index in [9, 100, 20] {
            save(dir.path(), index, format!("state {index}").into_bytes()).unwrap();
        }
        assert_eq!(load(dir.path(), 100).unwrap().unwrap(), b"state 100");
        let refused = load(dir.path(), 101).unwrap_err().to_string();
        assert!(
            refused.contains("no snapshot at index 101 or later"),
            "{refused}"
        );
        assert_eq!(fs::read_dir(dir.path().join(DIR)).unwrap().count(), KEPT);
    }

    #[test]
    fn a_damaged_snapshot_is_an_error_that_names_the_file() {
        let dir = tempfile::tempdir().unwrap();
        load(dir.path(), 0).unwrap();
        save(dir.path(), 1, b"old".to_vec()).unwrap();
        save(dir.path(), 2, b"new".to_vec()).unwrap();
        let (_, newest) = numbered_files(&dir.path().join(DIR), SUFFIX)
            .unwrap()
            .pop()
            .unwrap();
        for damaged in [&b"nEw"[..], b""] {
            let mut bytes = fs::read(&newest).unwrap();
            bytes.truncate(bytes.len().min(HASH_SIZE + 3));
            bytes.splice(..bytes.len() - HASH_SIZE, damaged.iter().copied());
            fs::write(&newest, &bytes).unwrap();
            let refused = load(dir.path(), 0).unwrap_err().to_string();
            assert!(refused.contains(newest.to_str().unwrap()), "{refused}");
        }
    }
}
