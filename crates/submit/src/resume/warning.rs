//! Warns of the changes that concern all rows, and do not make a finished row run again.

use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

use client::escape::printable;
use client::explain::difference::{changed_input, changed_variables, unless_gone};
use client::report::{Failure, Notes};
use client::{Connection, JobDraft, first_difference};
use wire::path::as_path;

use super::Fingerprints;
use crate::url::Import;

/// Names the first input, environment variable or option in which two jobs differ. `named` has the
/// workspace paths of the local files that `--input` names for all chunks.
pub(super) fn warn_of_changes(
    connection: &mut Connection,
    notes: &dyn Notes,
    earlier: &JobDraft,
    new: &JobDraft,
    named: &[PathBuf],
    imports: &[Import],
) -> Result<(), Failure> {
    let before = &earlier.spec;
    let now = &new.spec;

    let mut changed = changed_variables(earlier, new);
    if before.command.arguments != now.command.arguments {
        changed.insert(0, "the command".into());
    }
    if now.table.is_empty() && before.array.count() != now.array.count() {
        changed.push("$ZG_CHUNK_COUNT".into());
    }
    for import in imports {
        if now.inputs.uses.contains(&import.draft.job) && !had_import(connection, earlier, import)?
        {
            changed.push(import.summary.clone());
        }
    }
    changed.extend(changed_input(connection, earlier, new)?);
    if before.outputs.patterns != now.outputs.patterns {
        changed.push("--output".into());
    }
    if before.project.is_copy != now.project.is_copy {
        changed.push("--copy".into());
    }
    changed.extend(changed_named_files(connection, earlier, new, named)?);

    let others = match changed.len() {
        0 => return Ok(()),
        1 => String::new(),
        count => format!(" and {} more", count - 1),
    };
    notes.warn(&format!(
        "warning: the kept results or checkpoints were made before {}{others} changed",
        changed[0]
    ));
    Ok(())
}

/// True if a job has imported the same objects. Each submission has its own import job, whose table
/// lists the object versions.
fn had_import(
    connection: &mut Connection,
    earlier: &JobDraft,
    import: &Import,
) -> Result<bool, Failure> {
    for job in &earlier.spec.inputs.uses {
        let found = connection.job_by_id(*job);
        let other = unless_gone(found.and_then(|job| connection.definition(&job)))?;
        if other.is_some_and(|other| {
            other.spec.table == import.draft.spec.table && other.inputs == import.draft.inputs
        }) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// For each shared input in the workspace, the first file whose content has changed, and the
/// in-place inputs that have changed.
fn changed_named_files(
    connection: &mut Connection,
    earlier: &JobDraft,
    new: &JobDraft,
    named: &[PathBuf],
) -> Result<Vec<String>, Failure> {
    if named.is_empty() {
        return Ok(Vec::new());
    }

    let before = Fingerprints::load(connection, earlier)?;
    let now = Fingerprints::load(connection, new)?;
    let paths = named.iter().map(|path| path.as_os_str().as_bytes());
    let (in_place, mut others): (Vec<_>, Vec<_>) =
        paths.partition(|it| before.has_changed(&now, it));
    // The new target of a symlink is the same change as the symlink.
    for target in in_place.iter().flat_map(|it| as_path(it).canonicalize()) {
        others.retain(|other| as_path(other) != target);
    }
    let mut changed = Vec::from_iter(in_place.into_iter().map(printable));

    let Some(before) = unless_gone(connection.sent_files(earlier))? else {
        return Ok(changed);
    };
    let now = connection.sent_files(new)?;

    changed.extend(others.into_iter().filter_map(|path| {
        let contents = [&before, &now].map(|it| it.below(path));
        let path = first_difference(&contents[0], &contents[1])?;
        Some(printable(path.strip_suffix(b"/").unwrap_or(path)))
    }));
    Ok(changed)
}
