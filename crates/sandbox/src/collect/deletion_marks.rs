//! Empty outputs that mark deleted files.

use std::path::PathBuf;

use wire::bytes_text;
use wire::job::OutputRole;
use wire::result::OutputEntry;

use super::manifest::{OUTPUTS_MAX, PackManifest, PackedFile, PackedPlace};

/// Adds an empty file for each absolute workspace path, or for the topmost deleted directory above
/// it. The run fails unless all are recorded, because a download would keep the other files.
pub(super) fn add_deleted(mut paths: Vec<PathBuf>, manifest: &mut PackManifest) {
    paths.sort();
    paths.dedup_by(|inner, outer| inner.starts_with(outer));

    let mut omitted = None;
    for path in paths {
        let name = OutputRole::Deleted(&path).name().as_bytes().to_vec();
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
        let place = PackedPlace::Copied { offset: 0 };
        manifest.files.push(PackedFile { entry, place });
    }

    manifest.sort();
    manifest.files.dedup_by(|a, b| a.entry.name == b.entry.name);

    if let Some(path) = omitted {
        manifest.fail(format!(
            "the deletion of '{}' is not kept: its path is too long, or the chunk has written and \
             deleted more than {OUTPUTS_MAX} files",
            bytes_text(path.as_os_str().as_encoded_bytes())
        ));
    }
}
