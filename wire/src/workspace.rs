//! The workspace of a job: the files of its user's computer, as its chunks see them.
//!
//! The workspace is a list of layers (`content::tree`), whose root is `/`. The first layers are
//! inputs of the job. If a program uses an entry that no layer has stored, its worker sends a file
//! request to the masters, and the user's computer uploads another layer. See
//! `doc/internals/decisions/0032-workspaces.md`.

use std::path::{Path, PathBuf};

use crate::file_systems::FileSystems;
use crate::path::{RelativePath, UserPath, as_path, is_plain_absolute, is_workspace_path};
use crate::{FileId, Hash, JobId, WallTime};

/// The first byte of an encoded `FileRequest::Lookup`.
const LOOKUP_MARK: &[u8] = b"?";
/// The first byte of an encoded `FileRequest::Range`.
const RANGE_MARK: &[u8] = b"@";
/// Maximum number of a job's open file requests. Further requests are repeated later.
pub const FILE_REQUESTS_MAX: usize = 1_000;
/// Maximum number of a workspace's hidden paths.
pub const HIDDEN_MAX: usize = 1_024;
/// Maximum number of a job's uploads.
pub const UPLOADS_MAX: usize = 65_536;
/// Maximum number of blocks in `LayerReads`.
pub const READ_BLOCKS_MAX: usize = 4_096;

/// Where the files of a workspace appear, and which computer can upload them. All paths are
/// absolute.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct JobWorkspace {
    /// The real path of the project, or else of the current directory. It appears at `/zg/work`
    /// too. `None` if the job runs in a directory of the worker.
    #[bilrost(1)]
    pub project_dir: Option<UserPath>,
    /// The working directory, relative to `project_dir`.
    #[bilrost(2)]
    pub subdirectory: RelativePath,
    /// The real path of the home directory; `None` if it is not part of the workspace.
    #[bilrost(3)]
    pub home: Option<UserPath>,
    /// The paths at which a sandbox mounts the workspace. In copy mode nothing is mounted, and
    /// these are the directories that have moved into the copy.
    #[bilrost(4)]
    pub roots: Vec<WorkspaceRoot>,
    /// The directories that the user has declared shared. They come from the worker's own file
    /// system, even inside a root, and chunks need a lease to use them.
    #[bilrost(5)]
    pub shared: Vec<UserPath>,
    #[bilrost(7)]
    pub origin: WorkspaceOrigin,
    /// Further directories that come from the worker's own file system, even inside a root, if the
    /// worker has them: those that were detected as shared, and the workers' own network mounts.
    #[bilrost(8)]
    pub in_place: Vec<UserPath>,
    /// The hidden paths, which need not exist. They are never part of a result. A sandbox masks
    /// them inside `shared` and `in_place`, except in copy mode.
    #[bilrost(9)]
    pub hidden: Vec<UserPath>,
    /// The real paths of the stored software environments, if they need special handling: in copy
    /// mode they are relocated, and in a live workspace they stay private.
    #[bilrost(10)]
    pub environments: Vec<UserPath>,
    /// In a live workspace, the real paths of the inputs. They are read-only snapshots.
    #[bilrost(11)]
    pub inputs: Vec<UserPath>,
    /// The temporary directories, such as `/tmp`, that are part of the workspace. They begin with
    /// only the roots in them, and a program's files there are results.
    #[bilrost(12)]
    pub temporary: Vec<UserPath>,
}

/// A file or directory of a workspace that programs see at a path.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, bilrost::Message)]
pub struct WorkspaceRoot {
    #[bilrost(1)]
    pub path: UserPath,
    /// The root's path in the workspace. It differs from `path` if the user typed a path that
    /// contains a symlink.
    #[bilrost(2)]
    pub real: UserPath,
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
    /// The evidence for the detected shared directories, which a worker must match.
    #[bilrost(5)]
    pub file_systems: FileSystems,
    /// The commit that the project had checked out, if it is a git repository.
    #[bilrost(6)]
    pub git_commit: Option<String>,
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
        self.project_dir.as_deref()
    }

    pub fn home(&self) -> Option<&Path> {
        self.home.as_deref()
    }

    /// Returns the real path of the working directory.
    pub fn directory(&self) -> Option<PathBuf> {
        Some(
            self.project_dir()?
                .iter()
                .chain(&*self.subdirectory)
                .collect(),
        )
    }

    /// Returns the topmost root or project directory that contains this real path, as a real path.
    pub fn root_of(&self, path: &Path) -> Option<&Path> {
        let roots = self.roots.iter().map(|root| &*root.real);
        roots
            .chain(self.project_dir())
            .filter(|root| path.starts_with(root))
            .min_by_key(|root| root.as_os_str().len())
    }
}

/// What a worker needs to know about a real path.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FileRequest<'a> {
    /// The bytes of a file, or the names in a directory. These may need the user's consent.
    Content(&'a Path),
    /// Whether an entry exists, and its attributes. These never need consent.
    Lookup(&'a Path),
    /// Some bytes of a file of which other ranges have been uploaded (`content::ranges`).
    Range {
        path: &'a Path,
        offset: u64,
        length: u32,
    },
}

impl<'a> FileRequest<'a> {
    /// Returns `None` unless the request has a normalized absolute path.
    pub fn decode(bytes: &'a [u8]) -> Option<Self> {
        if let Some(rest) = bytes.strip_prefix(RANGE_MARK) {
            return Self::decode_range(rest);
        }
        match bytes.strip_prefix(LOOKUP_MARK) {
            Some(path) => is_plain_absolute(path).then(|| Self::Lookup(as_path(path))),
            None => is_workspace_path(bytes).then(|| Self::Content(as_path(bytes))),
        }
    }

    fn decode_range(bytes: &'a [u8]) -> Option<Self> {
        let (numbers, path) = bytes.split_at(bytes.iter().position(|byte| *byte == b'/')?);
        let (offset, length) = str::from_utf8(numbers).ok()?.split_once('+')?;

        let range = Self::Range {
            path: as_path(path),
            offset: offset.parse().ok()?,
            length: length.parse().ok()?,
        };
        (is_plain_absolute(path) && range.encode()[1..] == *bytes).then_some(range)
    }

    pub fn path(self) -> &'a Path {
        match self {
            Self::Content(path) | Self::Lookup(path) | Self::Range { path, .. } => path,
        }
    }

    /// Returns the path, after `?` for a lookup and after `@OFFSET+LENGTH` for a range. Messages
    /// have file requests in this form.
    pub fn encode(self) -> Vec<u8> {
        let mark = match self {
            Self::Content(_) => Vec::new(),
            Self::Lookup(_) => LOOKUP_MARK.to_vec(),
            Self::Range { offset, length, .. } => {
                [RANGE_MARK, format!("{offset}+{length}").as_bytes()].concat()
            }
        };
        [&mark, self.path().as_os_str().as_encoded_bytes()].concat()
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
    /// True if the layer has only files of environments, which are not kept as the job's code.
    #[bilrost(3)]
    pub is_software: bool,
}

/// The file requests and uploads of a job.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct WorkspaceUpdate {
    /// The layers that the sender does not have yet.
    #[bilrost(tag(1), encoding(packed))]
    pub layers: Vec<FileId>,
    #[bilrost(3)]
    pub open: Vec<OpenFileRequest>,
    /// Time since the job's computer last reported that it is uploading.
    #[bilrost(4)]
    pub idle_ms: u64,
}

/// A file request that no upload has resolved yet.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct OpenFileRequest {
    /// An encoded `FileRequest`.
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
    /// The update for the job of `ListAsking::served`, if that job has open file requests.
    #[bilrost(3)]
    pub update: Option<WorkspaceUpdate>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_request_has_a_normalized_absolute_path() {
        let path = Path::new("/data/ref");
        let range = FileRequest::Range {
            path,
            offset: 1 << 40,
            length: 4_096,
        };
        assert_eq!(FileRequest::decode(b"@01+2/a"), None);
        for request in [FileRequest::Content(path), FileRequest::Lookup(path), range] {
            assert_eq!(FileRequest::decode(&request.encode()), Some(request));
        }
        for bytes in ["", "?", "?/", "??/a", "?/a/../b", "a"] {
            assert_eq!(FileRequest::decode(bytes.as_bytes()), None, "{bytes}");
        }
    }
}
