//! Empty outputs that mark deleted files, either from the workspace or from earlier attempts.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use wire::bytes_text;
use wire::path::as_path;
use wire::result::OutputEntry;
use wire::workspace::{DELETED_PREVIOUS, DELETED_RESULTS};

use super::deletion_watch::read_deletions;
use super::manifest::{OUTPUTS_MAX, PackManifest, PackedFile};
use crate::protocol::pack::{OuterArea, PackOrder, PackScope};

/// Records the given absolute workspace paths as deleted. The run fails unless all are recorded,
/// because a download would keep the other files.
pub(super) fn add_deleted(deleted: Vec<PathBuf>, manifest: &mut PackManifest) {
    if let Some(path) = add_marks(DELETED_RESULTS, deleted, manifest) {
        manifest.fail(format!(
            "the deletion of '{}' is not kept: its path is too long, or the chunk has written and \
             deleted more than {OUTPUTS_MAX} files",
            bytes_text(path.as_os_str().as_encoded_bytes())
        ));
    }
}

/// Records the files of earlier attempts that the run has deleted and not written again.
pub(super) fn add_deleted_previous(
    order: &PackOrder,
    record: &File,
    manifest: &mut PackManifest,
) -> io::Result<()> {
    let mut areas = vec![Path::new("out")];
    // A save does not include the files in the working directory that have replaced the deleted
    // ones.
    if order.scope != PackScope::Save {
        let work = order
            .workspace
            .as_ref()
            .and_then(|workspace| workspace.work.as_ref());
        areas.push(work.map_or(Path::new("work"), OuterArea::place));
    }

    let names = manifest.files.iter().map(|file| as_path(&file.entry.name));
    let kept: BTreeSet<&Path> = names.collect();
    let mut deleted = Vec::new();
    for path in read_deletions(record)? {
        let name = areas.iter().find_map(|area| path.strip_prefix(area).ok());
        if let Some(name) = name.filter(|name| !kept.contains(name)) {
            deleted.push(Path::new("/").join(name));
        }
    }

    if let Some(path) = add_marks(DELETED_PREVIOUS, deleted, manifest) {
        let path = bytes_text(path.as_os_str().as_encoded_bytes());
        manifest.note(format!("the deletion of '{path}' is not kept"));
    }
    Ok(())
}

/// Adds an empty file for each path, or for the topmost deleted directory above it. Returns the
/// first path that cannot be recorded.
fn add_marks(
    prefix: &[u8],
    mut paths: Vec<PathBuf>,
    manifest: &mut PackManifest,
) -> Option<PathBuf> {
    paths.sort();
    paths.dedup_by(|inner, outer| inner.starts_with(outer));

    let mut omitted = None;
    for path in paths {
        let name = [prefix, path.as_os_str().as_encoded_bytes()].concat();
        if manifest.files.len() >= OUTPUTS_MAX || wire::path::check_path(&name).is_err() {
            omitted.get_or_insert(path);
            continue;
        }

        let entry = OutputEntry {
            name,
            hash: content::hash_bytes(b""),
            mode: 0o644,
            ..OutputEntry::empty()
        };
        manifest.files.push(PackedFile { entry, offset: 0 });
    }

    manifest.sort();
    manifest.files.dedup_by(|a, b| a.entry.name == b.entry.name);
    omitted
}
