//! Writes stored trees as new directories.

use std::io;
use std::path::{Path, PathBuf};

use client::Connection;
use client::report::Failure;
use content::tree::Tree;
use submit::download::get_tree;

/// Writes a tree as the new directory `path`, which appears only when it is complete.
pub fn write_directory(
    connection: &mut Connection,
    tree: &Tree<Vec<u8>>,
    path: &Path,
) -> Result<(), Failure> {
    check_is_new(path)?;

    let failed = |error: io::Error| Failure::unwritable(path, &error);
    let fresh = partial_path(path, &std::process::id().to_string());
    connection.catch_signals();
    let written = get_tree(connection, tree, &fresh).map_err(Failure::from);
    let written = written.and_then(|()| std::fs::rename(&fresh, path).map_err(failed));
    if written.is_err() {
        // Ignore errors from the cleanup, so that the original error is reported.
        let _ = std::fs::remove_dir_all(&fresh);
    }
    written
}

pub fn check_is_new(path: &Path) -> Result<(), Failure> {
    if path.symlink_metadata().is_ok() {
        let message = format!("{} already exists", path.display());
        return Err(Failure::usage(message).hint("Choose a path that does not exist yet"));
    }
    Ok(())
}

/// The temporary name of `path` until it is complete.
pub fn partial_path(path: &Path, mark: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(format!(".zg-{mark}"));
    name.into()
}
