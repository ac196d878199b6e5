//! The workspace of a request, as it is printed with a job's definition.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use wire::workspace::{Copying, JobWorkspace, WorkspaceOrigin, WorkspaceRoot};
use wire::{Hash, WallTime};

use super::value::Text;

#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, PartialEq)]
#[serde(deny_unknown_fields)]
#[schemars(inline)]
pub(super) struct WorkspaceRequest {
    /// Real path of the project directory
    project_dir: Option<Text>,
    /// Working directory, relative to the project directory
    subdirectory: Text,
    home: Option<Text>,
    /// Each path at which the workspace appears, with its real path
    roots: Vec<(Text, Text)>,
    /// Directories that come from the worker's own file system
    shared: Vec<Text>,
    /// Instructions for a worker without FUSE
    copying: CopyingRequest,
    /// Host name of the computer that serves file requests
    computer_name: String,
    /// Identifies the process that serves file requests on that computer
    #[serde(with = "hexadecimal")]
    #[schemars(with = "String")]
    computer: Hash,
    /// Identifies that computer's record of which files may be uploaded
    #[serde(with = "hexadecimal")]
    #[schemars(with = "String")]
    grants: Hash,
    /// Time at which the files were listed, in microseconds since 1970
    listed_at: u64,
}

#[derive(Serialize, Deserialize, JsonSchema, Clone, Copy, Debug, PartialEq)]
#[serde(rename_all = "snake_case")]
#[schemars(inline)]
enum CopyingRequest {
    Ready,
    AfterAsking,
    Impossible,
}

mod hexadecimal {
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serializer};
    use wire::Hash;

    pub fn serialize<S: Serializer>(hash: &Hash, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(hash)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Hash, D::Error> {
        let bytes = wire::parse_hex(&String::deserialize(from)?);
        let hash = bytes.and_then(|bytes| bytes.try_into().ok()).map(Hash);
        hash.ok_or_else(|| D::Error::custom("it must be 64 hexadecimal digits"))
    }
}

impl From<WorkspaceRequest> for JobWorkspace {
    fn from(request: WorkspaceRequest) -> Self {
        let root = |(Text(path), Text(real))| WorkspaceRoot { path, real };
        Self {
            project_dir: request.project_dir.map(|path| path.0),
            subdirectory: request.subdirectory.0,
            home: request.home.map(|path| path.0),
            roots: request.roots.into_iter().map(root).collect(),
            shared: request.shared.into_iter().map(|path| path.0).collect(),
            copying: match request.copying {
                CopyingRequest::Ready => Copying::Ready,
                CopyingRequest::AfterAsking => Copying::AfterAsking,
                CopyingRequest::Impossible => Copying::Impossible,
            },
            origin: WorkspaceOrigin {
                computer: request.computer,
                name: request.computer_name,
                grants: request.grants,
                listed_at: WallTime(request.listed_at),
            },
        }
    }
}

impl From<JobWorkspace> for WorkspaceRequest {
    fn from(workspace: JobWorkspace) -> Self {
        let root = |WorkspaceRoot { path, real }| (Text(path), Text(real));
        Self {
            project_dir: workspace.project_dir.map(Text),
            subdirectory: Text(workspace.subdirectory),
            home: workspace.home.map(Text),
            roots: workspace.roots.into_iter().map(root).collect(),
            shared: workspace.shared.into_iter().map(Text).collect(),
            copying: match workspace.copying {
                Copying::Ready => CopyingRequest::Ready,
                Copying::AfterAsking => CopyingRequest::AfterAsking,
                Copying::Impossible => CopyingRequest::Impossible,
            },
            computer_name: workspace.origin.name,
            computer: workspace.origin.computer,
            grants: workspace.origin.grants,
            listed_at: workspace.origin.listed_at.0,
        }
    }
}
