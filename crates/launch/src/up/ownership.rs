//! Refuses a directory that another user controls.
//!
//! Whoever can rename a directory's ancestor can replace the directory, with the keys and programs
//! in it. As with ssh, the check ends at the home directory.

use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use client::escape::quoted;
use client::report::Failure;
use rustix::process::geteuid;
use wire::ErrorCode;

const STICKY: u32 = 0o1000;
const GROUP_WRITE: u32 = 0o020;
const OTHERS_WRITE: u32 = 0o002;
const GROUP_OR_OTHERS_SEARCH: u32 = 0o011;

/// A directory that another user controls.
#[derive(Clone, Debug, thiserror::Error)]
#[error(
    "{} {why}, so the cluster's files would not be safe in it",
    quoted(dir)
)]
pub struct UnsafeDir {
    dir: PathBuf,
    why: &'static str,
}

impl From<UnsafeDir> for Failure {
    fn from(error: UnsafeDir) -> Self {
        Self::new(ErrorCode::NotAllowed, error.to_string())
            .hint("Use a directory that only you or root can change")
    }
}

/// Fails if a user other than this one and root can replace `dir`, which need not exist yet.
pub fn check_control(dir: &Path) -> Result<(), UnsafeDir> {
    let home = std::env::home_dir();
    let real_home = home.as_ref().and_then(|home| home.canonicalize().ok());
    let homes = Vec::from_iter(home.into_iter().chain(real_home));

    // Both the symlinks on the way and the directories that they lead to must be safe.
    let real = dir.ancestors().find_map(|it| it.canonicalize().ok());

    for path in std::iter::once(dir).chain(real.as_deref()) {
        let is_sheltered = |home: &PathBuf| path.starts_with(home) && is_closed(home);
        if homes.iter().any(is_sheltered) {
            continue;
        }

        let is_below_home = |it: &&Path| homes.iter().all(|home| home != it);
        for ancestor in path.ancestors().take_while(is_below_home) {
            if let Some(why) = fs::symlink_metadata(ancestor).ok().and_then(weakness) {
                let dir = ancestor.to_owned();
                return Err(UnsafeDir { dir, why });
            }
        }
    }
    Ok(())
}

/// True if no other user can enter the directory.
fn is_closed(dir: &Path) -> bool {
    fs::metadata(dir).is_ok_and(|it| it.mode() & GROUP_OR_OTHERS_SEARCH == 0)
}

fn weakness(entry: Metadata) -> Option<&'static str> {
    // In a user namespace, root's files belong to another ID.
    let root = fs::metadata("/").map_or(0, |it| it.uid());
    let is_own = entry.uid() == geteuid().as_raw();
    if !is_own && entry.uid() != 0 && entry.uid() != root {
        return Some("belongs to another user");
    }
    if entry.is_symlink() || entry.mode() & STICKY != 0 {
        return None;
    }

    // Where each user has a group of their own, new directories are writable by that group.
    if entry.mode() & OTHERS_WRITE != 0 {
        Some("is writable by all users")
    } else if entry.mode() & GROUP_WRITE != 0 && !node::users::is_own_group(entry.gid()) {
        Some("is writable by its group")
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;

    #[test]
    fn a_directory_below_one_that_others_can_change_is_refused() {
        let top = tempfile::tempdir().unwrap();
        let scratch = top.path().join("scratch");
        fs::create_dir_all(scratch.join("ann")).unwrap();
        symlink(scratch.join("ann"), top.path().join("symlink")).unwrap();

        for (mode, is_safe) in [(0o755, true), (0o1777, true), (0o777, false)] {
            fs::set_permissions(&scratch, fs::Permissions::from_mode(mode)).unwrap();
            for dir in ["scratch/ann/new", "symlink/new"] {
                let checked = check_control(&top.path().join(dir));
                assert_eq!(checked.is_ok(), is_safe, "{dir} with {mode:o}");
            }
        }
    }
}
