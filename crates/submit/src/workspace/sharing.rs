//! Detects the directories that this computer shares with the workers.
//!
//! The masters compare the mounts (`wire::file_systems`). Nothing is recorded, because a record
//! would be stale as soon as another worker joins.

use std::path::{Path, PathBuf};

use client::Connection;
use client::escape::printable;
use client::report::Failure;
use job::can_be_covered;
use node::file_systems::{MountTable, empty_top_directories, top_directories};
use wire::file_systems::{FileSystems, Machine, SharedDirectories};
use wire::limit::MOUNTS_MAX;
use wire::path::{as_path, is_within};
use wire::query::FindShared;

/// What this computer has in common with all known workers of the account.
#[derive(Clone, Debug, Default)]
pub struct Sharing {
    /// The real paths of the shared directories. Empty unless chunks run as this Unix user on all
    /// workers.
    pub shared: Vec<PathBuf>,
    /// The paths inside `shared` that differ on a worker, and at which this computer has files.
    pub unshared: Vec<PathBuf>,
    /// The directories that would be in `shared` if chunks ran as this Unix user.
    pub with_other_user: Vec<PathBuf>,
    /// The workers' network mount points at which this computer has nothing, or an empty directory.
    pub of_workers: Vec<PathBuf>,
    /// The directories of workers that the options of one job name. They win over all rules.
    pub named: Vec<PathBuf>,
    /// The network mount points that any worker has.
    pub network_mounts: Vec<PathBuf>,
    /// True if all known workers run on this computer.
    pub is_only_this_computer: bool,
    /// True if there are known workers or allocators, and none can mount a workspace.
    pub cannot_mount: bool,
    /// If `cannot_mount`, the fix that a worker suggests, made safe for printing.
    pub mount_fix: Option<String>,
    computer: Machine,
    found: SharedDirectories,
}

impl Sharing {
    pub fn detect(connection: &mut Connection) -> Result<Self, Failure> {
        let table = MountTable::read();
        let home = std::env::var_os("HOME").and_then(|home| Path::new(&home).canonicalize().ok());
        let top = top_directories(&table).into_iter();
        let top = top.filter(|it| it.is_directory).map(|it| it.real);
        let top = top.chain(empty_top_directories(&table));

        let directories = home.into_iter().filter(|it| can_be_covered(it)).chain(top);
        let query = FindShared {
            computer: table.machine(),
            directories: directories
                .take(MOUNTS_MAX)
                .map(|path| bytes(&path).to_vec())
                .collect(),
        };
        let mut found = connection.ask(&query)?;

        // The cluster must not add anything to the workspace.
        let was_asked = |path: &Vec<u8>| query.directories.iter().any(|it| is_within(path, it));
        found.shared.retain(was_asked);
        found.unshared.retain(was_asked);
        Ok(Self::new(&table, query.computer, found))
    }

    fn new(table: &MountTable, computer: Machine, found: SharedDirectories) -> Self {
        let fix = found.mount_fix.as_ref();
        let mut sharing = Self {
            of_workers: coverable(&found.of_workers),
            network_mounts: coverable(&found.network_mounts),
            is_only_this_computer: found.is_only_this_computer,
            cannot_mount: found.cannot_mount,
            mount_fix: fix.map(|fix| printable(fix.as_bytes())),
            computer,
            ..Self::default()
        };
        // A job reveals which of these paths are vacant here, so private places are left out.
        sharing.of_workers.retain(|path| {
            let is_private = ["/tmp", "/var", "/run"]
                .iter()
                .any(|it| path.starts_with(it));
            let has_dot = path
                .iter()
                .any(|it| it.as_encoded_bytes().starts_with(b"."));
            !is_private && !has_dot && table.is_vacant(path)
        });

        if found.is_same_user {
            sharing.shared = coverable(&found.shared);
            sharing.unshared = coverable(&found.unshared);
            sharing.unshared.retain(|path| !table.is_vacant(path));
            sharing.found = found;
        } else {
            sharing.with_other_user = coverable(&found.shared);
        }
        sharing
    }

    /// True if all chunks run on this computer, as this Unix user.
    pub fn is_local_user(&self) -> bool {
        self.is_only_this_computer && self.found.is_same_user
    }

    /// Returns the evidence for a job that uses these directories in place. Those that were not
    /// detected as shared are ignored.
    pub fn evidence_for(&self, directories: &[PathBuf]) -> FileSystems {
        let given = directories.iter().map(|path| bytes(path).to_vec());
        let directories: Vec<_> = given.filter(|path| self.found.is_shared(path)).collect();
        if directories.is_empty() {
            return FileSystems::default();
        }

        let is_inside = |path: &[u8]| directories.iter().any(|it| is_within(path, it));
        let mut unshared = self.found.unshared.clone();
        unshared.retain(|path| is_inside(path));
        let mut machine = self.computer.clone();
        machine.mounts.retain(|mount| {
            is_inside(&mount.point) || directories.iter().any(|it| is_within(it, &mount.point))
        });

        FileSystems {
            machine,
            directories,
            unshared,
            is_user_mapped: self.found.is_user_mapped,
        }
    }
}

fn bytes(path: &Path) -> &[u8] {
    path.as_os_str().as_encoded_bytes()
}

/// Keeps the paths at which a job can mount something. Workers choose some of them.
fn coverable(paths: &[Vec<u8>]) -> Vec<PathBuf> {
    let paths = paths.iter().map(|path| as_path(path).to_owned());
    paths.filter(|path| can_be_covered(path)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sharing(is_same_user: bool) -> Sharing {
        let found = SharedDirectories {
            shared: vec![b"/data".to_vec(), b"/home/ann".to_vec()],
            unshared: vec![b"/home/ann/disk".to_vec()],
            is_same_user,
            ..SharedDirectories::default()
        };
        Sharing::new(&MountTable::default(), Machine::default(), found)
    }

    #[test]
    fn a_job_relies_only_on_the_shared_directories_that_it_uses() {
        let evidence = sharing(true).evidence_for(&["/data".into(), "/other".into()]);

        assert_eq!(evidence.directories, [b"/data"]);
        assert!(evidence.unshared.is_empty());
        assert_eq!(sharing(true).evidence_for(&[]), FileSystems::default());
    }

    #[test]
    fn nothing_is_shared_with_another_unix_user() {
        let sharing = sharing(false);

        assert!(sharing.shared.is_empty());
        assert_eq!(sharing.with_other_user.len(), 2);
        assert_eq!(
            sharing.evidence_for(&["/data".into()]),
            FileSystems::default()
        );
    }
}
