//! The top-level directories of this machine that do not belong to its system.

use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use job::{can_be_covered, matches_name};
use rustix::fs::{Access, access};

use super::MountTable;

/// The top-level directories of the system and its drivers. `*` stands for any text.
#[rustfmt::skip]
const OF_SYSTEM: &[&str] = &[
    "bin", "boot", "dev", "etc", "lib", "lib32", "lib64", "libx32", "lost+found", "nix", "proc",
    "run", "sbin", "snap", "sys", "tmp", "usr", "var", "zg",
    "opt/rocm*", "opt/amdgpu*", "opt/nvidia", "opt/mellanox", "opt/amazon", "opt/cray",
    "opt/containerd",
];
/// The directories whose children count as top-level directories.
const COLLECTIONS: [&str; 5] = ["home", "opt", "srv", "mnt", "media"];
/// A collection with more children counts as a whole.
const CHILDREN_MAX: usize = 32;

/// A top-level directory or file.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct TopDirectory {
    pub path: PathBuf,
    /// See `MountTable::real_path`.
    pub real: PathBuf,
    pub is_directory: bool,
}

/// Lists the top-level entries outside the system that this user can use, except empty directories.
/// Anything on a remote mount counts as a non-empty directory.
pub fn top_directories(table: &MountTable) -> Vec<TopDirectory> {
    top_directories_in(Path::new("/"), table)
}

/// The real paths of the empty top-level directories in which this user may write.
pub fn empty_top_directories(table: &MountTable) -> Vec<PathBuf> {
    let paths = top_paths(Path::new("/"), table).into_iter();
    let real = paths.filter_map(|path| table.real_path(&path));
    let empty = real.filter(|real| can_be_covered(real) && table.is_vacant(real));
    empty
        .filter(|real| access(real, Access::WRITE_OK).is_ok())
        .collect()
}

fn top_directories_in(root: &Path, table: &MountTable) -> Vec<TopDirectory> {
    let paths = top_paths(root, table).into_iter();
    paths.filter_map(|path| examine(path, table)).collect()
}

fn top_paths(root: &Path, table: &MountTable) -> Vec<PathBuf> {
    let mut paths = Vec::new();
    for path in children(root) {
        let is_collection = COLLECTIONS.iter().any(|name| path.ends_with(name));
        let real = is_collection.then(|| table.real_path(&path)).flatten();
        let Some(real) = real.filter(|real| !table.is_remote(real)) else {
            paths.push(path);
            continue;
        };

        // `/opt` cannot be covered, because it holds drivers.
        let inner = children(&path);
        if (real != path || inner.len() > CHILDREN_MAX) && can_be_covered(&path) {
            paths.push(path);
        } else {
            paths.extend(inner);
        }
    }

    paths.retain(|path| {
        let name = path.strip_prefix(root).unwrap_or(path).to_string_lossy();
        !OF_SYSTEM.iter().any(|it| matches_name(it, &name))
    });
    paths.sort();
    paths
}

/// Lists a directory without its dot names.
fn children(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries
        .filter(|entry| !entry.file_name().as_bytes().starts_with(b"."))
        .map(|entry| entry.path())
        .collect()
}

fn examine(path: PathBuf, table: &MountTable) -> Option<TopDirectory> {
    let real = table.real_path(&path)?;
    // Debian has symlinks such as `/vmlinuz`.
    if !can_be_covered(&path) || !can_be_covered(&real) || real.starts_with("/boot") {
        return None;
    }

    let is_remote = table.is_remote(&real);
    let is_directory = is_remote || real.is_dir();
    let is_usable = if is_directory {
        is_remote || access(&real, Access::EXEC_OK).is_ok() && !table.is_vacant(&real)
    } else {
        real.is_file() && access(&real, Access::READ_OK).is_ok()
    };
    is_usable.then_some(TopDirectory {
        path,
        real,
        is_directory,
    })
}

impl MountTable {
    /// Returns true if this machine has nothing at the path, or an empty local directory.
    pub fn is_vacant(&self, path: &Path) -> bool {
        self.real_path(path).is_none_or(|real| {
            !self.is_remote(&real) && fs::read_dir(real).is_ok_and(|mut it| it.next().is_none())
        })
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::super::tests::table;
    use super::*;

    #[test]
    fn the_system_and_empty_directories_are_left_out() {
        let temporary = tempfile::tempdir().unwrap();
        let root = temporary.path().canonicalize().unwrap();
        let directories = "usr/x lib/x library/x .dot/x empty data/x nfs home/ann/x home/bob \
                           opt/rocm-6/x opt/tool/x mnt";
        for directory in directories.split(' ') {
            fs::create_dir_all(root.join(directory)).unwrap();
        }
        for number in 0..=CHILDREN_MAX {
            fs::create_dir_all(root.join(format!("srv/{number}"))).unwrap();
        }
        fs::write(root.join("file"), "").unwrap();
        for (target, name) in [("nfs/s", "scratch"), ("gone", "dangling"), ("/usr", "u")] {
            symlink(target, root.join(name)).unwrap();
        }
        let table = table(&format!(
            "2 1 0:2 / {0}/nfs rw - nfs s:/ rw\n3 1 0:3 / {0}/mnt rw - autofs auto.mnt rw",
            root.display()
        ));

        let found = top_directories_in(&root, &table);

        let paths: Vec<PathBuf> = found.iter().map(|it| it.path.clone()).collect();
        let expected = "data file home/ann library mnt nfs opt/tool scratch srv".split(' ');
        assert_eq!(paths, expected.map(|it| root.join(it)).collect::<Vec<_>>());
        assert!(!found[1].is_directory);
        assert_eq!(found[7].real, root.join("nfs/s"));
    }
}
