//! The workspace of a job: the files of its user's computer, as its chunks see them.
//!
//! The workspace is a list of layers (`crate::tree`), whose root is `/`. The first layers are
//! inputs of the job. If a program uses an entry that no layer has stored, its worker sends a file
//! request to the masters, and the user's computer uploads another layer. See
//! `doc/decisions/0032-workspaces.md`.

use std::path::{Path, PathBuf};

use crate::job::{MOUNTS_MAX, as_path, can_be_covered, is_plain_absolute, shell_word};
use crate::{FileId, Hash, JobId, WallTime, bytes_text};

/// The directory of the inputs that are layers. They take precedence in the order of the inputs.
pub const LAYERS_PATH: &[u8] = b".zg/view/";
/// The name of the layer with the files of the table's rows.
pub const ROWS_LAYER_PATH: &[u8] = b".zg/view/rows";
/// The beginning of the name of an environment's layer.
pub const SOFTWARE_LAYER_PATH: &[u8] = b".zg/view/software-";
/// A result outside the working directory has this name, followed by its absolute path.
pub const OUTSIDE_RESULTS: &[u8] = b".zg/root";
/// An empty result with this name, followed by an absolute path, marks a deleted file.
pub const DELETED_RESULTS: &[u8] = b".zg/deleted";
/// An empty output with this name, followed by `/NAME`, marks a file of an earlier attempt that
/// this attempt has deleted. Only attempts that have not succeeded have such outputs.
pub const DELETED_PREVIOUS: &[u8] = b".zg/deleted-previous";
/// A worker that cannot mount the workspace requests this instead of a path. It means all files
/// that `zg submit` would store.
pub const ALL_FILES: &[u8] = b"";
/// Maximum number of a job's open file requests. Further requests are repeated later.
pub const FILE_REQUESTS_MAX: usize = 1_000;
/// Maximum number of a job's uploads.
pub const UPLOADS_MAX: usize = 65_536;
/// Maximum number of blocks in `LayerReads`.
pub const READ_BLOCKS_MAX: usize = 4_096;

/// Names of files that usually hold secrets. `*` stands for any text, at one end.
#[rustfmt::skip]
const PRIVATE_NAMES: &[&str] = &[
    ".env", ".env.*", ".env~", "*.env", ".envrc", ".netrc", ".npmrc", ".pypirc", ".pgpass", ".Renviron",
    ".git-credentials", "id_rsa*", "id_dsa*", "id_ecdsa*", "id_ed25519*", "*.pem", "*.key", "*.p12",
    "*.pfx", "*.jks", "*.keystore", "*.keytab", "*.kdbx", "*.tfstate", "token", ".token", "*.token",
    "credentials", "credentials.json", "credentials.toml", "kaggle.json", "client_secret*",
    "secrets.json", "secrets.toml", "secrets.yaml", "secrets.yml", "service-account.json",
    "service_account.json",
];
/// Suffixes that mark a file with such a name as not secret.
const PUBLIC_ENDINGS: [&str; 4] = [".pub", ".example", ".sample", ".template"];
/// Directories in the home directory that contain the directories of many programs.
const COLLECTIONS: [&str; 5] = [
    ".cache",
    ".config",
    ".local",
    ".local/share",
    ".local/state",
];

/// Where the files of a workspace appear, and which computer can upload them. All paths are
/// absolute.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct JobWorkspace {
    /// The real path of the project, or else of the current directory. It appears at `/zg/work`
    /// too. `None` if the job runs in a directory of the worker.
    #[bilrost(tag(1), encoding(plainbytes))]
    pub project_dir: Option<Vec<u8>>,
    /// The working directory, relative to `project_dir`.
    #[bilrost(tag(2), encoding(plainbytes))]
    pub subdirectory: Vec<u8>,
    /// The real path of the home directory.
    #[bilrost(tag(3), encoding(plainbytes))]
    pub home: Option<Vec<u8>>,
    /// The paths at which a sandbox mounts the workspace.
    #[bilrost(4)]
    pub roots: Vec<WorkspaceRoot>,
    /// Directories that come from the worker's own file system, even inside a root.
    #[bilrost(tag(5), encoding(plainbytes))]
    pub shared: Vec<Vec<u8>>,
    #[bilrost(6)]
    pub copying: Copying,
    #[bilrost(7)]
    pub origin: WorkspaceOrigin,
}

/// A file or directory of a workspace that programs see at a path.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, bilrost::Message)]
pub struct WorkspaceRoot {
    #[bilrost(tag(1), encoding(plainbytes))]
    pub path: Vec<u8>,
    /// The root's path in the workspace. It differs from `path` if the user typed a path that
    /// contains a symlink.
    #[bilrost(tag(2), encoding(plainbytes))]
    pub real: Vec<u8>,
}

/// How a worker that cannot mount the workspace handles the job.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, bilrost::Enumeration)]
pub enum Copying {
    /// The worker copies the files that the job's own layers have stored.
    #[default]
    Ready = 0,
    /// The worker requests `ALL_FILES` first.
    AfterAsking = 1,
    /// The worker cannot run the job, because parts of the project, or directories that the command
    /// names, would be missing.
    Impossible = 2,
}

/// The computer that has listed a workspace. It has no effect on what programs see.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct WorkspaceOrigin {
    /// Identifies the process that serves file requests on the computer.
    #[bilrost(1)]
    pub computer: Hash,
    /// The computer's host name.
    #[bilrost(2)]
    pub name: String,
    /// Identifies the computer's record of the paths that the command has allowed.
    #[bilrost(3)]
    pub grants: Hash,
    /// When the workspace was listed, by the computer's clock.
    #[bilrost(4)]
    pub listed_at: WallTime,
}

/// The blocks of a layer that programs have read, in the order of their first reads.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct LayerReads {
    /// The blocks, each as the position of a stored file in the layer and the number of a block of
    /// that file.
    #[bilrost(tag(1), encoding(packed))]
    pub blocks: Vec<(u32, u32)>,
}

impl LayerReads {
    /// Appends the blocks that are not listed yet, up to `READ_BLOCKS_MAX`.
    pub fn extend(&mut self, blocks: impl IntoIterator<Item = (u32, u32)>) {
        for block in blocks.into_iter().take(READ_BLOCKS_MAX) {
            if self.blocks.len() < READ_BLOCKS_MAX && !self.blocks.contains(&block) {
                self.blocks.push(block);
            }
        }
    }
}

impl JobWorkspace {
    pub fn project_dir(&self) -> Option<&Path> {
        self.project_dir.as_deref().map(as_path)
    }

    pub fn home(&self) -> Option<&Path> {
        self.home.as_deref().map(as_path)
    }

    /// Returns the real path of the working directory.
    pub fn directory(&self) -> Option<PathBuf> {
        let inner = as_path(&self.subdirectory);
        Some(self.project_dir()?.iter().chain(inner).collect())
    }

    /// Returns the topmost root or project directory that contains this real path, as a real path.
    pub fn root_of(&self, path: &Path) -> Option<&Path> {
        let roots = self.roots.iter().map(|root| as_path(&root.real));
        roots
            .chain(self.project_dir())
            .filter(|root| path.starts_with(root))
            .min_by_key(|root| root.as_os_str().len())
    }

    /// Returns the path that a user would allow so that a job can read this file: the directory
    /// that it logically belongs to, such as `~/data`, or else the file itself.
    pub fn path_to_allow<'a>(&self, file: &'a Path) -> &'a Path {
        let is_collection = |path: &Path| match self.home() {
            Some(home) => {
                home.starts_with(path) || COLLECTIONS.iter().any(|name| path == home.join(name))
            }
            None => false,
        };
        let is_subject = |path: &&Path| {
            let has_project_dir = self.project_dir().is_some_and(|it| it.starts_with(path));
            self.root_of(path).is_some() && !has_project_dir && !is_collection(path)
        };

        if looks_private(file) {
            return file;
        }
        file.ancestors().filter(is_subject).last().unwrap_or(file)
    }

    /// Returns the command that allows `path_to_allow`.
    pub fn allow_command(&self, file: &Path) -> String {
        let path = self.path_to_allow(file).as_os_str().as_encoded_bytes();
        format!("zg allow {}", bytes_text(&shell_word(path, false)))
    }

    /// Returns the rule that the workspace breaks, if any.
    pub(crate) fn check(&self) -> Result<(), String> {
        let count = self.roots.len() + self.shared.len();
        if count > MOUNTS_MAX {
            return Err(format!(
                "the workspace has {count} mount points, but the limit is {MOUNTS_MAX}"
            ));
        }

        let shown = self.roots.iter().map(|root| &root.path);
        if let Some(path) = shown
            .chain(&self.shared)
            .chain(&self.home)
            .find(|path| !can_be_covered(as_path(path)))
        {
            return Err(format!("nothing can be mounted at '{}'", bytes_text(path)));
        }

        let real = self.roots.iter().map(|root| &root.real);
        let is_plain = real
            .chain(&self.project_dir)
            .all(|path| is_workspace_path(path))
            && (self.subdirectory.is_empty() || crate::job::check_path(&self.subdirectory).is_ok());
        if is_plain {
            Ok(())
        } else {
            Err("a path of the workspace is not a normalized absolute path".into())
        }
    }
}

/// Returns true for an absolute path without `.`, `..` and empty names.
pub fn is_workspace_path(path: &[u8]) -> bool {
    path == b"/" || is_plain_absolute(path)
}

/// Returns true for a result that is not in the working directory, or marks a deleted file.
pub fn is_outside_result(name: &[u8]) -> bool {
    let name = as_path(name);
    let prefixes = [OUTSIDE_RESULTS, DELETED_RESULTS, DELETED_PREVIOUS];
    prefixes.iter().any(|it| name.starts_with(as_path(it)))
}

/// Returns true if a file has a name that files with passwords or keys usually have.
pub fn looks_private(file: &Path) -> bool {
    let name = file.file_name().unwrap_or_default().to_string_lossy();
    PRIVATE_NAMES.iter().any(|it| matches_name(it, &name))
        && !PUBLIC_ENDINGS.iter().any(|end| name.ends_with(end))
}

/// Returns true if a name matches a pattern, in which `*` stands for any text, at one end.
pub fn matches_name(pattern: &str, name: &str) -> bool {
    match (pattern.strip_prefix('*'), pattern.strip_suffix('*')) {
        (Some(end), _) => name.ends_with(end),
        (_, Some(start)) => name.starts_with(start),
        (None, None) => name == pattern,
    }
}

/// The body of `extend_workspace`.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct WorkspaceUpload {
    /// A stored layer; `None` if the earlier layers already contain everything.
    #[bilrost(1)]
    pub layer: Option<FileId>,
    /// The file requests that this upload resolves.
    #[bilrost(tag(2), encoding(plainbytes))]
    pub paths: Vec<Vec<u8>>,
}

/// The file requests and uploads of a job.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct WorkspaceUpdate {
    /// The layers that the sender does not have yet.
    #[bilrost(tag(1), encoding(packed))]
    pub layers: Vec<FileId>,
    /// True if the request for `ALL_FILES` was served.
    #[bilrost(2)]
    pub has_all: bool,
    #[bilrost(3)]
    pub open: Vec<OpenFileRequest>,
    /// Time since the job's computer last reported that it is uploading.
    #[bilrost(4)]
    pub idle_ms: u64,
}

/// A file request: a file to upload, or a directory to list.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct OpenFileRequest {
    #[bilrost(tag(1), encoding(plainbytes))]
    pub path: Vec<u8>,
    /// Time since the request was first made.
    #[bilrost(2)]
    pub age_ms: u64,
}

/// The unfinished jobs from one computer.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct AskingJobs {
    #[bilrost(1)]
    pub count: u64,
    /// The jobs with open file requests.
    #[bilrost(tag(2), encoding(packed))]
    pub asking: Vec<JobId>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_path_to_allow_is_the_subject_of_a_file() {
        let root = |path: &str| WorkspaceRoot {
            path: path.into(),
            real: path.into(),
        };
        let workspace = JobWorkspace {
            project_dir: Some(b"/home/ann/work/p".to_vec()),
            home: Some(b"/home/ann".to_vec()),
            roots: vec![root("/home/ann"), root("/data/ref")],
            ..JobWorkspace::default()
        };

        for (file, allowed) in [
            ("/home/ann/data/raw/a.csv", "/home/ann/data"),
            ("/home/ann/a.csv", "/home/ann/a.csv"),
            ("/home/ann/work/q/a.csv", "/home/ann/work/q"),
            ("/home/ann/.cache/torch/hub/w", "/home/ann/.cache/torch"),
            ("/home/ann/.local/share/x/y", "/home/ann/.local/share/x"),
            ("/home/ann/data/.env", "/home/ann/data/.env"),
            ("/data/ref/g/h.fa", "/data/ref"),
        ] {
            assert_eq!(workspace.path_to_allow(Path::new(file)), Path::new(allowed));
        }
    }

    #[test]
    fn keys_look_private_and_their_examples_do_not() {
        for name in ".env .env.local a/id_rsa tls.key prod.env".split(' ') {
            assert!(looks_private(Path::new(name)), "{name}");
        }
        for name in ".env.example id_rsa.pub keys.py tokens.txt environment".split(' ') {
            assert!(!looks_private(Path::new(name)), "{name}");
        }
    }
}
