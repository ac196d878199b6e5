//! Where the files of a job appear, so that a command finds them at the paths that they have on the
//! user's machine.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};

use crate::workspace::JobWorkspace;

/// Inputs below this path do not appear in the working directory.
pub const RESERVED_PATH: &[u8] = b".zg/";
pub const PROGRAM_PATH: &[u8] = b".zg/program";
pub const STDIN_PATH: &[u8] = b".zg/stdin";
pub const IMAGE_PATH: &[u8] = b".zg/image";
/// The directory of the stored factors of the table.
pub const TABLE_PATH: &[u8] = b".zg/table";
/// The tree with the files of single chunks, each at its `FilePlace::key`.
pub const CHUNK_FILES_PATH: &[u8] = b".zg/chunks";
/// The content of a mount is the input whose path is this prefix followed by the mount's path.
pub const ROOT_PATH: &[u8] = b".zg/root";
/// The working directory of a job without a project directory.
pub const WORK_DIRECTORY: &str = "/zg/work";
/// The directories that a sandbox replaces with a private one, unless the job has `--host-tmp`.
pub const TMP_DIRECTORIES: [&str; 2] = ["/tmp", "/var/tmp"];
/// Maximum number of a job's mounts.
pub const MOUNTS_MAX: usize = 256;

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

/// The paths of the user's machine that a job brings along. Empty for a job that runs in
/// `WORK_DIRECTORY` with the worker's software.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct Project {
    /// The absolute path at which `WORK_DIRECTORY` appears in a sandbox.
    #[bilrost(tag(1), encoding(plainbytes))]
    pub project_dir: Option<Vec<u8>>,
    #[bilrost(2)]
    pub mounts: Vec<JobMount>,
    /// The files that each chunk gets from the workspace, or else from `CHUNK_FILES_PATH`.
    #[bilrost(3)]
    pub chunk_inputs: Vec<ChunkInput>,
    /// The file to run, instead of looking up the first argument. A relative path is among the
    /// inputs.
    #[bilrost(tag(4), encoding(plainbytes))]
    pub program: Option<Vec<u8>>,
    /// The processor architecture that the software was built for, such as `x86_64`; `None` if any
    /// will do.
    #[bilrost(5)]
    pub architecture: Option<String>,
    /// The interpreters of the system that the software needs.
    #[bilrost(6)]
    pub interpreters: Vec<SystemPython>,
    /// The job's workspace; `None` if programs see only the inputs.
    #[bilrost(8)]
    pub workspace: Option<JobWorkspace>,
    /// True for copy mode: a chunk runs in a private copy of the stored files, at another path, and
    /// nothing is mounted for it. Any worker can run such a job.
    #[bilrost(9)]
    pub is_copy: bool,
}

/// A directory that programs see at an absolute path.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct JobMount {
    #[bilrost(tag(1), encoding(plainbytes))]
    pub path: Vec<u8>,
    #[bilrost(2)]
    pub kind: MountKind,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, bilrost::Enumeration)]
pub enum MountKind {
    /// An alias of the working directory: the user reached the project directory through a symlink
    /// with this path.
    ProjectDir = 0,
    /// Read-only software that all chunks share. Its `bin` comes first in `PATH`.
    Prefix = 1,
    /// Read-only files of single chunks.
    ChunkFiles = 2,
}

/// A path with columns in it, which names another file or directory for each chunk.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct ChunkInput {
    /// The path on the user's machine, or a URL.
    #[bilrost(tag(1), encoding(plainbytes))]
    pub path: Vec<u8>,
    /// The input path at which the chunk finds the file; `None` if it keeps its own path.
    #[bilrost(tag(2), encoding(plainbytes))]
    pub to: Option<Vec<u8>>,
}

/// The Python of the system from which a venv was made.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct SystemPython {
    #[bilrost(tag(1), encoding(plainbytes))]
    pub path: Vec<u8>,
    /// Major and minor version, such as `3.11`.
    #[bilrost(2)]
    pub version: String,
}

/// Where a path of the user's machine lies.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum FilePlace {
    /// This relative path in the project directory; empty for the project directory itself.
    Inside(PathBuf),
    /// This absolute path.
    Outside(PathBuf),
}

impl FilePlace {
    /// Returns the path in the tree at `CHUNK_FILES_PATH`.
    pub fn key(&self) -> PathBuf {
        match self {
            Self::Inside(path) => Path::new("inside").join(path),
            Self::Outside(path) => {
                Path::new("outside").join(path.strip_prefix("/").unwrap_or(path))
            }
        }
    }

    /// Returns the path of an input that programs find at this place.
    pub fn input_path(&self) -> Vec<u8> {
        match self {
            Self::Inside(path) => path.as_os_str().as_bytes().to_vec(),
            Self::Outside(path) => [ROOT_PATH, path.as_os_str().as_bytes()].concat(),
        }
    }
}

impl JobMount {
    pub fn path(&self) -> &Path {
        as_path(&self.path)
    }
}

impl Project {
    /// Returns true if only a worker that can mount files at the user's paths may run the job. A
    /// container runtime mounts the project directory of a job without a workspace itself.
    pub fn needs_mount(&self, has_image: bool) -> bool {
        let has_own_paths = self.project_dir.is_some() || !self.mounts.is_empty();
        !self.is_copy && (self.workspace.is_some() || has_own_paths && !has_image)
    }

    /// Finds the place of a path without looking at any file. `submit_dir` is the directory in
    /// which it was typed.
    pub fn locate(&self, submit_dir: &Path, path: &Path) -> FilePlace {
        let absolute = without_dots(&submit_dir.join(path));
        let aliases = self
            .mounts
            .iter()
            .filter(|mount| mount.kind == MountKind::ProjectDir)
            .map(JobMount::path);
        match [submit_dir]
            .into_iter()
            .chain(aliases)
            .find_map(|project_dir| absolute.strip_prefix(project_dir).ok())
        {
            Some(inner) => FilePlace::Inside(inner.to_owned()),
            None => FilePlace::Outside(absolute),
        }
    }

    /// Returns the working directory, relative to `WORK_DIRECTORY`.
    pub fn subdirectory(&self) -> &Path {
        as_path(
            self.workspace
                .as_ref()
                .map_or(&[], |workspace| &workspace.subdirectory),
        )
    }

    /// Returns the directories of the workspace that come from the worker's own file system.
    pub fn shared_paths(&self) -> &[Vec<u8>] {
        self.workspace
            .as_ref()
            .map_or(&[], |workspace| &workspace.shared)
    }

    /// Returns the absolute paths at which the working directory appears, besides `WORK_DIRECTORY`.
    pub fn project_dir_paths(&self) -> impl Iterator<Item = &Path> {
        let aliases = self
            .mounts
            .iter()
            .filter(|mount| mount.kind == MountKind::ProjectDir)
            .map(JobMount::path);
        self.project_dir
            .as_deref()
            .map(as_path)
            .into_iter()
            .chain(aliases)
    }

    /// Returns the path of a mount relative to the working directory, if it lies in there.
    pub fn inner_path<'a>(&self, mount: &'a JobMount) -> Option<&'a Path> {
        self.in_project_dir(mount.path())
            .filter(|inner| !inner.as_os_str().is_empty())
    }

    /// Makes an absolute path relative to the working directory, if it is in or equal to that
    /// directory.
    pub fn in_project_dir<'a>(&self, path: &'a Path) -> Option<&'a Path> {
        let mut project_dirs = self.project_dir_paths().chain([Path::new(WORK_DIRECTORY)]);
        project_dirs.find_map(|project_dir| path.strip_prefix(project_dir).ok())
    }

    /// Returns the rule that the project breaks, if any.
    pub(super) fn check(&self) -> Result<(), String> {
        if self.mounts.len() > MOUNTS_MAX {
            return Err(format!(
                "{} directories are to be mounted, but the limit is {MOUNTS_MAX}",
                self.mounts.len()
            ));
        }

        let is_in_work = |mount: &&JobMount| {
            let inner = mount
                .path
                .strip_prefix(WORK_DIRECTORY.as_bytes())
                .is_some_and(is_plain_absolute);
            inner && mount.kind != MountKind::ProjectDir
        };
        for path in self
            .mounts
            .iter()
            .filter(|mount| !is_in_work(mount))
            .map(|mount| &mount.path)
            .chain(&self.project_dir)
        {
            if !can_be_covered(as_path(path)) {
                return Err(format!(
                    "nothing can be mounted at '{}'",
                    crate::bytes_text(path)
                ));
            }
        }

        self.workspace.iter().try_for_each(JobWorkspace::check)?;
        self.interpreters.iter().try_for_each(SystemPython::check)
    }
}

impl SystemPython {
    /// Validates the interpreter. A worker looks for the interpreter outside any sandbox, and
    /// reports what it finds.
    fn check(&self) -> Result<(), String> {
        if !is_system_software(as_path(&self.path)) {
            return Err(format!(
                "'{}' is not a program of the system",
                crate::bytes_text(&self.path)
            ));
        }
        if self.version.contains('/') {
            return Err(format!(
                "'{}' is not a version of Python, such as 3.11",
                self.version
            ));
        }
        Ok(())
    }
}

pub fn as_path(bytes: &[u8]) -> &Path {
    Path::new(OsStr::from_bytes(bytes))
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

/// Returns true for an absolute path without `.`, `..` and empty names.
pub(crate) fn is_plain_absolute(path: &[u8]) -> bool {
    path.strip_prefix(b"/")
        .is_some_and(|rest| super::rule::check_path(rest).is_ok())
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
    fn an_interpreter_cannot_name_other_files_of_the_worker() {
        let is_accepted = |path: &str, version: &str| {
            let python = SystemPython {
                path: path.into(),
                version: version.into(),
            };
            let project = Project {
                interpreters: vec![python],
                ..Project::default()
            };
            project.check().is_ok()
        };

        assert!(is_accepted("/usr/bin/python3", "3.11"));
        assert!(is_accepted("/etc/alternatives/python3", "3.13t"));
        for path in [
            "/proc/1/root/home/bob",
            "/dev/fd/3",
            "/etc/ssl/private/k",
            "/usr/../root",
        ] {
            assert!(!is_accepted(path, "3.11"), "{path}");
        }
        assert!(!is_accepted("/usr/bin/env", "3/../../../home/bob"));
    }

    #[test]
    fn a_path_is_inside_the_project_dir_however_it_is_written() {
        let alias = JobMount {
            path: b"/link".to_vec(),
            kind: MountKind::ProjectDir,
        };
        let project = Project {
            mounts: vec![alias],
            ..Project::default()
        };
        let locate = |path: &str| project.locate(Path::new("/home/p"), Path::new(path));
        for path in ["a/b", "./a//b/", "/home/p/a/b", "../p/a/b", "/link/a/b"] {
            assert_eq!(locate(path), FilePlace::Inside("a/b".into()), "{path}");
        }
        assert_eq!(locate("../../../q"), FilePlace::Outside("/q".into()));
        assert_eq!(locate("/home/pq").input_path(), b".zg/root/home/pq");
    }
}
