//! Deletes directory trees, regardless of their depth and permissions.
//!
//! A process of another run may have been handed a directory of the tree, and may replace its
//! entries with symlinks meanwhile. So every name is resolved relative to an open directory, and no
//! symlink is followed.

use std::ffi::{CStr, CString};
use std::fs::{self, Metadata, Permissions};
use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use rustix::fs::{AtFlags, CWD, Dir, Mode, OFlags, openat, renameat, unlinkat};
use rustix::io::Errno;
use rustix::path::Arg;

const DIRECTORY: OFlags = OFlags::DIRECTORY
    .union(OFlags::NOFOLLOW)
    .union(OFlags::CLOEXEC);

/// Number of times that deletion is tried if another process keeps adding entries.
const REMOVE_PASSES_MAX: u32 = 8;

/// Deletes a file or directory tree, even if its permissions forbid it. Succeeds if nothing exists
/// at `path`.
///
/// A program may nest directories ten thousand levels deep, which exceeds both the stack of a
/// recursive function and the longest path. Therefore directories below the first level are first
/// moved up to the root of the tree.
pub fn remove_tree(path: &Path) -> io::Result<()> {
    for _ in 1..REMOVE_PASSES_MAX {
        match remove_tree_once(path) {
            Err(error) if error.kind() == ErrorKind::DirectoryNotEmpty => {}
            removed => return removed,
        }
    }
    remove_tree_once(path)
}

fn remove_tree_once(path: &Path) -> io::Result<()> {
    match metadata(path)? {
        None => return Ok(()),
        Some(metadata) if !metadata.is_dir() => {
            return ignore_missing(unlinkat(CWD, path, AtFlags::empty()));
        }
        Some(_) => {}
    }
    let Some(root) = open_directory(CWD, path)? else {
        return Ok(());
    };
    let mut number = 0;
    // Directories directly below the root.
    let mut waiting = delete_files(&root)?;
    while let Some(name) = waiting.pop() {
        let Some(directory) = open_directory(&root, &*name)? else {
            continue;
        };
        for child in delete_files(&directory)? {
            waiting.extend(move_up(&directory, &child, &root, &mut number)?);
        }
        ignore_missing(unlinkat(&root, &*name, AtFlags::REMOVEDIR))?;
    }
    ignore_missing(unlinkat(CWD, path, AtFlags::REMOVEDIR))
}

/// Opens a directory so that it can be emptied. Returns `None` if another process has removed or
/// replaced it.
fn open_directory(parent: impl AsFd, name: impl Arg + Copy) -> io::Result<Option<OwnedFd>> {
    let opened = set_directory_mode(&parent, name, 0o700)
        .and_then(|()| Ok(openat(&parent, name, DIRECTORY, Mode::empty())?));
    match opened {
        Err(error)
            if matches!(
                error.raw_os_error(),
                Some(libc::ENOENT | libc::ENOTDIR | libc::ELOOP)
            ) =>
        {
            Ok(None)
        }
        opened => opened.map(Some),
    }
}

/// Sets the mode of a directory. Fails if `name` is a symlink.
pub fn set_directory_mode(parent: impl AsFd, name: impl Arg, mode: u32) -> io::Result<()> {
    let directory = openat(parent, name, DIRECTORY | OFlags::PATH, Mode::empty())?;
    fs::set_permissions(
        format!("/proc/self/fd/{}", directory.as_raw_fd()),
        Permissions::from_mode(mode),
    )
}

/// Deletes the files and symlinks in a directory, and returns the names of its subdirectories.
fn delete_files(directory: &OwnedFd) -> io::Result<Vec<CString>> {
    let mut subdirectories = Vec::new();
    for entry in Dir::read_from(directory)? {
        let entry = entry?;
        let name = entry.file_name();
        if name == c"." || name == c".." {
            continue;
        }
        match unlinkat(directory, name, AtFlags::empty()) {
            Err(Errno::ISDIR) => subdirectories.push(name.to_owned()),
            removed => ignore_missing(removed)?,
        }
    }
    Ok(subdirectories)
}

/// Moves a directory into `root` under an unused name. Returns `None` if another process has
/// removed it.
fn move_up(
    parent: &OwnedFd,
    name: &CStr,
    root: &OwnedFd,
    number: &mut u64,
) -> io::Result<Option<CString>> {
    // Moving a directory changes its `..` entry, which requires write permission.
    let _ = set_directory_mode(parent, name, 0o700);
    loop {
        *number += 1;
        let unused = CString::new(format!(".zg-{number}")).expect("it has no NUL");
        match renameat(parent, name, root, &*unused) {
            Ok(()) => return Ok(Some(unused)),
            Err(Errno::NOENT) => return Ok(None),
            Err(Errno::EXIST | Errno::NOTEMPTY | Errno::NOTDIR | Errno::ISDIR) => {}
            Err(errno) => return Err(errno.into()),
        }
    }
}

/// Treats a missing file as deleted.
fn ignore_missing(removed: Result<(), Errno>) -> io::Result<()> {
    match removed {
        Err(Errno::NOENT) => Ok(()),
        removed => Ok(removed?),
    }
}

/// Returns the metadata of `path` without following symlinks; `None` if nothing exists there.
pub fn metadata(path: &Path) -> io::Result<Option<Metadata>> {
    match fs::symlink_metadata(path) {
        Ok(metadata) => Ok(Some(metadata)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Renames a file or directory. Adds write permission to a directory if necessary, because moving a
/// directory changes its `..` entry.
pub fn move_away(from: &Path, to: &Path) -> io::Result<()> {
    match fs::rename(from, to) {
        Err(error)
            if error.kind() == ErrorKind::PermissionDenied
                && metadata(from)?.is_some_and(|it| it.is_dir()) =>
        {
            set_directory_mode(CWD, from, 0o700)?;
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
        // Grow the chain at the top by moving it into a new directory each time, so that every path
        // stays short.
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
        // Names that collide with the names given to moved directories.
        fs::write(tree.join(".zg-1"), "").expect("written");
        fs::create_dir_all(tree.join(".zg-2/x")).expect("created");
        fs::create_dir_all(tree.join("chain/.zg-3")).expect("created");
        std::os::unix::fs::symlink("/etc", tree.join("chain/link")).expect("created");
        // With a small stack, as helper threads have.
        let removed = std::thread::Builder::new()
            .stack_size(64 * 1024)
            .spawn(move || {
                remove_tree(&tree).expect("removed");
                assert!(!tree.exists());
            });
        removed.expect("started").join().expect("it ends well");
        assert!(Path::new("/etc/passwd").exists());
    }
}
