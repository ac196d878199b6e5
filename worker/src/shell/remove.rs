//! Deletes directory trees, regardless of their depth and permissions.

use std::ffi::OsString;
use std::fs::{self, Metadata, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

/// Number of times that deletion is tried if another process keeps adding entries.
const REMOVE_PASSES_MAX: u32 = 8;

/// Deletes a file or directory tree, even if its permissions forbid it. Succeeds if nothing exists at `path`.
///
/// A program may nest directories ten thousand levels deep, which exceeds both the stack of a recursive function and
/// the longest path. Therefore directories below the first level are first moved up to the root of the tree.
pub(super) fn remove_tree(path: &Path) -> io::Result<()> {
    for _ in 1..REMOVE_PASSES_MAX {
        match remove_tree_once(path) {
            Err(error) if error.kind() == ErrorKind::DirectoryNotEmpty => {}
            removed => return removed,
        }
    }
    remove_tree_once(path)
}

fn remove_tree_once(root: &Path) -> io::Result<()> {
    let metadata = match fs::symlink_metadata(root) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        metadata => metadata?,
    };
    if !metadata.is_dir() {
        return ignore_missing(fs::remove_file(root));
    }
    let mut number = 0;
    // Directories directly below the root.
    let mut waiting: Vec<OsString> = Vec::new();
    empty_directory(root, |name, _| {
        waiting.push(name);
        Ok(())
    })?;
    while let Some(name) = waiting.pop() {
        let directory = root.join(name);
        empty_directory(&directory, |_, child| {
            // Moving a directory changes its `..` entry, which requires write permission.
            ignore_missing(fs::set_permissions(child, Permissions::from_mode(0o700)))?;
            let name = move_up(child, root, &mut number)?;
            waiting.extend(name);
            Ok(())
        })?;
        ignore_missing(fs::remove_dir(&directory))?;
    }
    ignore_missing(fs::remove_dir(root))
}

/// Deletes the files in a directory and passes its subdirectories, by name and path, to `take`.
fn empty_directory(path: &Path, mut take: impl FnMut(OsString, &Path) -> io::Result<()>) -> io::Result<()> {
    ignore_missing(fs::set_permissions(path, Permissions::from_mode(0o700)))?;
    let entries = match fs::read_dir(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };
    for entry in entries {
        let entry = entry?;
        // The type of the entry itself: symbolic links are deleted, not followed.
        if entry.file_type()?.is_dir() {
            take(entry.file_name(), &entry.path())?;
        } else {
            ignore_missing(fs::remove_file(entry.path()))?;
        }
    }
    Ok(())
}

/// Moves a directory into `root` under an unused name. Returns `None` if another process has removed it.
fn move_up(path: &Path, root: &Path, number: &mut u64) -> io::Result<Option<OsString>> {
    loop {
        *number += 1;
        let name = OsString::from(format!(".zg-{number}"));
        match fs::rename(path, root.join(&name)) {
            Ok(()) => return Ok(Some(name)),
            Err(error) => match error.kind() {
                ErrorKind::NotFound => return Ok(None),
                ErrorKind::AlreadyExists | ErrorKind::DirectoryNotEmpty | ErrorKind::NotADirectory => {}
                _ => return Err(error),
            },
        }
    }
}

/// Treats a missing file as deleted.
fn ignore_missing(removed: io::Result<()>) -> io::Result<()> {
    match removed {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// Metadata of `path` without following symbolic links; `None` if nothing exists there.
pub(super) fn metadata(path: &Path) -> io::Result<Option<Metadata>> {
    match fs::symlink_metadata(path) {
        Ok(metadata) => Ok(Some(metadata)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Renames a file or directory. Adds write permission to a directory if necessary, because moving a directory changes
/// its `..` entry.
pub(super) fn move_away(from: &Path, to: &Path) -> io::Result<()> {
    match fs::rename(from, to) {
        // Only for directories: on a symbolic link, `set_permissions` would change the target.
        Err(error) if error.kind() == ErrorKind::PermissionDenied && metadata(from)?.is_some_and(|it| it.is_dir()) => {
            fs::set_permissions(from, Permissions::from_mode(0o700))?;
            fs::rename(from, to)
        }
        renamed => renamed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tree_without_permissions_is_deleted() {
        let dir = tempfile::tempdir().expect("a directory");
        let tree = dir.path().join("tree");
        fs::create_dir_all(tree.join("a/b")).expect("created");
        fs::write(tree.join("a/b/f"), "").expect("written");
        for path in ["a/b", "a", ""] {
            fs::set_permissions(tree.join(path), Permissions::from_mode(0o000)).expect("we own it");
        }
        remove_tree(&tree).expect("removed");
        assert!(!tree.exists());
        remove_tree(&tree).expect("a missing tree is not an error");
    }

    /// Creates a chain of nested directories too deep for any path or recursive function.
    fn make_chain(root: &Path, depth: usize) {
        fs::create_dir(root).expect("created");
        // Grow the chain at the top by moving it into a new directory each time, so that every path stays short.
        fs::create_dir(root.join("chain")).expect("created");
        for _ in 0..depth {
            fs::create_dir(root.join("next")).expect("created");
            fs::rename(root.join("chain"), root.join("next/chain")).expect("moved");
            fs::rename(root.join("next"), root.join("chain")).expect("moved");
        }
    }

    #[test]
    fn directories_nested_too_deep_for_the_stack_are_deleted() {
        let dir = tempfile::tempdir().expect("a directory");
        let tree = dir.path().join("tree");
        make_chain(&tree, 1_500);
        // Names that collide with those of moved directories.
        fs::write(tree.join(".zg-1"), "").expect("written");
        fs::create_dir_all(tree.join(".zg-2/x")).expect("created");
        fs::create_dir_all(tree.join("chain/.zg-3")).expect("created");
        std::os::unix::fs::symlink("/etc", tree.join("chain/link")).expect("created");
        // With a small stack, as helper threads have.
        let removed = std::thread::Builder::new().stack_size(64 * 1024).spawn(move || {
            remove_tree(&tree).expect("removed");
            assert!(!tree.exists());
        });
        removed.expect("started").join().expect("it ends well");
        assert!(Path::new("/etc/passwd").exists());
    }
}
