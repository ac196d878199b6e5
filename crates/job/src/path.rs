//! Classifies the paths of a machine: those of the operating system, those that a job may mount
//! over, and those in a job's project directory.

use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};

use wire::job::{InputRole, MountKind, Project};
use wire::path::{RelativePath, is_plain_absolute};

/// The directories that a sandbox replaces with a private one, unless the job has `--host-tmp`.
pub const TMP_DIRECTORIES: [&str; 2] = ["/tmp", "/var/tmp"];
/// Every machine has its own version of these directories, and no job may mount over anything in
/// them.
const SYSTEM_DIRECTORIES: [&str; 13] = [
    "/bin", "/sbin", "/lib", "/lib32", "/lib64", "/libx32", "/usr", "/etc", "/proc", "/sys",
    "/dev", "/zg", "/.host",
];
/// The directories of the system's programs and libraries.
const SOFTWARE_DIRECTORIES: [&str; 6] = [
    "/usr",
    "/bin",
    "/sbin",
    "/lib",
    "/lib64",
    "/etc/alternatives",
];
/// Directories that a job cannot mount over, although it can mount over their subdirectories.
const SHARED_DIRECTORIES: [&str; 6] = ["/", "/tmp", "/var", "/var/tmp", "/opt", "/run"];

/// Where a path of the user's machine lies.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum FilePlace {
    /// This relative path in the project directory; empty for the project directory itself.
    Inside(PathBuf),
    /// This absolute path.
    Outside(PathBuf),
}

impl FilePlace {
    /// Finds the place of a path without looking at any file. `submit_dir` is the directory in
    /// which it was typed.
    pub fn of(project: &Project, submit_dir: &Path, path: &Path) -> Self {
        let absolute = without_dots(&submit_dir.join(path));
        let aliases = project
            .mounts
            .iter()
            .filter(|mount| mount.kind == MountKind::ProjectDir)
            .map(|mount| &*mount.path);
        match [submit_dir]
            .into_iter()
            .chain(aliases)
            .find_map(|project_dir| absolute.strip_prefix(project_dir).ok())
        {
            Some(inner) => Self::Inside(inner.to_owned()),
            None => Self::Outside(absolute),
        }
    }

    /// Returns the path in the tree at `InputRole::ChunkFiles`.
    pub fn key(&self) -> PathBuf {
        match self {
            Self::Inside(path) => Path::new("inside").join(path),
            Self::Outside(path) => {
                Path::new("outside").join(path.strip_prefix("/").unwrap_or(path))
            }
        }
    }

    /// Returns the path of an input that programs find at this place.
    pub fn input_path(&self) -> RelativePath {
        match self {
            Self::Inside(path) => InputRole::File(path).path(),
            Self::Outside(path) => InputRole::Mount(path).path(),
        }
    }
}

/// Removes `.` and `..` from an absolute path, as if it had no symlinks.
pub fn without_dots(path: &Path) -> PathBuf {
    let mut plain = PathBuf::from("/");
    for component in path.components() {
        match component {
            Component::Normal(name) => plain.push(name),
            Component::ParentDir => drop(plain.pop()),
            Component::RootDir | Component::CurDir | Component::Prefix(_) => {}
        }
    }
    plain
}

/// Returns true for a path in a directory of the operating system, such as `/usr` or `/lib64`.
pub fn is_of_system(path: &Path) -> bool {
    let is_listed = SYSTEM_DIRECTORIES
        .iter()
        .any(|directory| path.starts_with(directory));
    let is_lock = ["/run/lock", "/var/lock", "/var/run"]
        .iter()
        .any(|directory| path.starts_with(directory));
    (is_listed || is_lock) && !path.components().any(|name| name == Component::ParentDir)
}

/// Returns true for a path among the programs and libraries of the operating system, which every
/// sandbox shows.
pub fn is_system_software(path: &Path) -> bool {
    let is_listed = SOFTWARE_DIRECTORIES
        .iter()
        .any(|directory| path.starts_with(directory));
    is_listed && is_of_system(path)
}

/// Returns true for one of the `TMP_DIRECTORIES`, or a path below one.
pub fn is_in_tmp(path: &Path) -> bool {
    TMP_DIRECTORIES.iter().any(|tmp| path.starts_with(tmp))
}

/// Returns true if a job may mount its own files at this path. The sandbox itself depends on all
/// other paths.
pub fn can_be_covered(path: &Path) -> bool {
    let is_shared = SHARED_DIRECTORIES
        .iter()
        .any(|directory| path == Path::new(directory));
    is_plain_absolute(path.as_os_str().as_bytes()) && !is_shared && !is_of_system(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_directories_of_the_system_are_never_covered() {
        for path in [
            "/home/ann",
            "/tmp/p",
            "/var/tmp/p",
            "/var/lib/p",
            "/opt/p",
            "/root",
            "/run/media/p",
            "/binary",
            "/library",
        ] {
            assert!(can_be_covered(Path::new(path)), "{path}");
        }
        let refused = "/ /tmp /tmp/ /var /var/tmp /opt /run /run/lock/x /usr/src/app /lib64/x /etc /zg/work /.host/x a \
            //etc /home/../etc /home/./a /proc/1";
        for path in refused.split(' ') {
            assert!(!can_be_covered(Path::new(path)), "{path}");
        }
    }

    #[test]
    fn a_path_is_inside_the_project_dir_however_it_is_written() {
        let alias = wire::job::JobMount {
            path: "/link".into(),
            kind: MountKind::ProjectDir,
        };
        let project = Project {
            mounts: vec![alias],
            ..Project::default()
        };
        let locate = |path: &str| FilePlace::of(&project, Path::new("/home/p"), Path::new(path));
        for path in ["a/b", "./a//b/", "/home/p/a/b", "../p/a/b", "/link/a/b"] {
            assert_eq!(locate(path), FilePlace::Inside("a/b".into()), "{path}");
        }
        assert_eq!(locate("../../../q"), FilePlace::Outside("/q".into()));
        assert_eq!(
            locate("/home/pq").input_path().as_bytes(),
            b".zg/root/home/pq"
        );
    }
}
