//! The workspace of a request, as it is printed with a job's definition.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use wire::file_systems::FileSystems;
use wire::path::UserPath;
use wire::workspace::{JobWorkspace, WorkspaceOrigin, WorkspaceRoot};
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
    /// Directories that the user has declared shared with the workers
    shared: Vec<Text>,
    /// Further directories that come from the worker's own file system
    in_place: Vec<Text>,
    /// Paths that chunks cannot read, and that are never part of a result
    hidden: Vec<Text>,
    /// Software environments that are relocated in copy mode, or private in a live workspace
    environments: Vec<Text>,
    /// Inputs that are read-only snapshots in a live workspace
    inputs: Vec<Text>,
    /// Temporary directories, such as /tmp, whose files are results
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    temporary: Vec<Text>,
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
    /// The git commit that the project had checked out
    #[serde(skip_serializing_if = "Option::is_none")]
    git_commit: Option<String>,
    /// Encoded evidence for the detected shared directories, which a worker must match
    #[serde(with = "encoded")]
    #[schemars(with = "String")]
    file_systems: FileSystems,
}

mod encoded {
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serializer};
    use wire::Record;
    use wire::file_systems::FileSystems;

    pub fn serialize<S: Serializer>(evidence: &FileSystems, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&wire::hex(&evidence.to_record()))
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<FileSystems, D::Error> {
        let bytes = wire::parse_hex(&String::deserialize(from)?);
        let evidence = bytes.and_then(|bytes| FileSystems::from_record(&bytes).ok());
        evidence.ok_or_else(|| D::Error::custom("it must be copied from the definition of a job"))
    }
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

fn paths(texts: Vec<Text>) -> Vec<UserPath> {
    texts.into_iter().map(|path| path.0.into()).collect()
}

fn texts(paths: Vec<UserPath>) -> Vec<Text> {
    paths.into_iter().map(Text::from).collect()
}

impl From<WorkspaceRequest> for JobWorkspace {
    fn from(request: WorkspaceRequest) -> Self {
        let root = |(Text(path), Text(real))| WorkspaceRoot {
            path: path.into(),
            real: real.into(),
        };
        Self {
            project_dir: request.project_dir.map(|path| path.0.into()),
            subdirectory: request.subdirectory.0.into(),
            home: request.home.map(|path| path.0.into()),
            roots: request.roots.into_iter().map(root).collect(),
            shared: paths(request.shared),
            in_place: paths(request.in_place),
            hidden: paths(request.hidden),
            environments: paths(request.environments),
            inputs: paths(request.inputs),
            temporary: paths(request.temporary),
            origin: WorkspaceOrigin {
                computer: request.computer,
                name: request.computer_name,
                grants: request.grants,
                listed_at: WallTime(request.listed_at),
                git_commit: request.git_commit,
                file_systems: request.file_systems,
            },
        }
    }
}

impl From<JobWorkspace> for WorkspaceRequest {
    fn from(workspace: JobWorkspace) -> Self {
        let root = |WorkspaceRoot { path, real }| (path.into(), real.into());
        Self {
            project_dir: workspace.project_dir.map(Text::from),
            subdirectory: workspace.subdirectory.into(),
            home: workspace.home.map(Text::from),
            roots: workspace.roots.into_iter().map(root).collect(),
            shared: texts(workspace.shared),
            in_place: texts(workspace.in_place),
            hidden: texts(workspace.hidden),
            environments: texts(workspace.environments),
            inputs: texts(workspace.inputs),
            temporary: texts(workspace.temporary),
            computer_name: workspace.origin.name,
            computer: workspace.origin.computer,
            grants: workspace.origin.grants,
            listed_at: workspace.origin.listed_at.0,
            git_commit: workspace.origin.git_commit,
            file_systems: workspace.origin.file_systems,
        }
    }
}
