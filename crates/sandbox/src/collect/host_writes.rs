//! Fails a cached run that has written to a directory of the worker.
//!
//! Such a run sees these directories through its overlay, so its changes are in the slot. They
//! would be lost, and a reused result could not repeat them.

use std::fs::Metadata;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use wire::path::as_path;

use super::PackFiles;
use super::leftover::PYTHON_CACHE;
use super::manifest::PackManifest;
use super::select_outputs::is_deleted_input;
use super::written::{existing, input_area, slot_area};
use crate::area::{Area, check_time, is_same_file, joined};
use crate::backend::Changes;
use crate::protocol::pack::PackOrder;
use crate::protocol::paths::MACHINE;

enum Change {
    Wrote(PathBuf),
    Deleted(PathBuf),
}

pub(super) fn refuse_changes(
    order: &PackOrder,
    files: &PackFiles<'_>,
    manifest: &mut PackManifest,
) {
    let Some(workspace) = &order.outputs.workspace else {
        return;
    };

    let place = Path::new(MACHINE);
    let found = slot_area(order, files, place, true).and_then(|mut changes| {
        changes.origin = Some("/".into());
        let inputs = input_area(files, place);
        first_change(&*files.changes, &changes, inputs.as_ref(), &workspace.homes)
    });

    match existing(found, "what the chunk wrote on the worker", manifest).flatten() {
        Some(Change::Wrote(path)) => manifest.fail(format!(
            "a cached chunk wrote {} on the worker. Write to the working directory, open a \
             database as immutable, or leave out --cache",
            path.display()
        )),
        Some(Change::Deleted(path)) => manifest.fail(format!(
            "a cached chunk deleted {}, which is on the worker and would not be deleted again when \
             the result is reused. Leave out --cache",
            path.display()
        )),
        None => {}
    }
}

/// `inputs` has the worker's directories as the run found them. It is `None` after a restart of the
/// worker.
fn first_change(
    backend: &dyn Changes,
    changes: &Area,
    inputs: Option<&Area>,
    homes: &[PathBuf],
) -> io::Result<Option<Change>> {
    // A deletion is the best example, and a file is better than the new directory that contains it.
    let mut written = None;
    let mut new_directory = None;

    let mut open = vec![Vec::new()];
    while let Some(directory) = open.pop() {
        for name in changes.names(&directory)? {
            check_time()?;
            let name = joined(&directory, &name?);
            let path = Path::new("/").join(as_path(&name));
            if is_discarded(&path, homes) {
                continue;
            }

            let found = changes.metadata(&name)?;
            if is_deleted_input(&found) {
                return Ok(Some(Change::Deleted(path)));
            }
            if !found.is_dir() {
                // An overlay copies a file as soon as it is opened for writing.
                let is_same = |inputs| is_same_file(changes, inputs, &name).unwrap_or(false);
                if written.is_none() && !(found.is_file() && inputs.is_some_and(is_same)) {
                    written = Some(path);
                }
                continue;
            }

            if let Some(inputs) = inputs {
                if !inputs.metadata(&name).as_ref().is_ok_and(Metadata::is_dir) {
                    new_directory.get_or_insert(path);
                } else if let Some(path) = backend.deleted_in(changes, inputs, &name).pop() {
                    return Ok(Some(Change::Deleted(path)));
                }
            }
            open.push(name);
        }
    }
    Ok(written.or(new_directory).map(Change::Wrote))
}

/// True for Python's bytecode, and for a dot file or dot directory in a home. Many programs write
/// their caches and settings there unasked.
fn is_discarded(path: &Path, homes: &[PathBuf]) -> bool {
    let is_dotted = path
        .file_name()
        .is_some_and(|it| it.as_bytes().starts_with(b"."));
    let is_in_home = path
        .parent()
        .is_some_and(|parent| homes.iter().any(|home| home == parent));
    path.ends_with(PYTHON_CACHE) || is_dotted && is_in_home
}
