//! The project of a request: its workspace, and the paths at which its inputs appear. `zg` derives
//! it from the local options, and it is printed with a job's definition.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use wire::job::{ChunkInput, JobMount, MountKind, Project, SystemPython};

use super::value::Text;
use super::workspace::WorkspaceRequest;

#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, Default, PartialEq)]
#[serde(default, deny_unknown_fields)]
#[schemars(inline)]
pub struct ProjectRequest {
    /// Absolute path at which the working directory appears
    #[serde(skip_serializing_if = "Option::is_none")]
    project_dir: Option<Text>,
    /// Directories at absolute paths. The content of PATH is the input .zg/root/PATH
    #[serde(skip_serializing_if = "Vec::is_empty")]
    mounts: Vec<MountRequest>,
    /// Paths that contain table columns; each chunk gets its files from the input .zg/chunks
    #[serde(skip_serializing_if = "Vec::is_empty")]
    chunk_inputs: Vec<ChunkInputRequest>,
    /// File to run, instead of looking up the first argument
    #[serde(skip_serializing_if = "Option::is_none")]
    program: Option<Text>,
    /// CPU architecture that the software needs, e.g. x86_64
    #[serde(skip_serializing_if = "Option::is_none")]
    architecture: Option<String>,
    /// Python interpreters that the workers must have
    #[serde(skip_serializing_if = "Vec::is_empty")]
    interpreters: Vec<InterpreterRequest>,
    /// The workspace: the files of the user's computer. Its layers are the inputs in .zg/view
    #[serde(skip_serializing_if = "Option::is_none")]
    workspace: Option<WorkspaceRequest>,
    /// Copy mode: chunks run in a private copy of the stored files, at another path
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    is_copy: bool,
}

#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, PartialEq)]
#[serde(rename_all = "snake_case")]
#[schemars(inline)]
enum MountRequest {
    /// Read-only files for all chunks, whose bin directory comes first in PATH
    Prefix(Text),
    /// Read-only files for individual chunks
    ChunkFiles(Text),
    /// An additional path at which the working directory appears
    ProjectDir(Text),
}

#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, PartialEq)]
#[serde(deny_unknown_fields)]
#[schemars(inline)]
struct ChunkInputRequest {
    path: Text,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    to: Option<Text>,
}

#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, PartialEq)]
#[serde(deny_unknown_fields)]
#[schemars(inline)]
struct InterpreterRequest {
    path: Text,
    version: String,
}

impl From<ProjectRequest> for Project {
    fn from(request: ProjectRequest) -> Self {
        let ProjectRequest {
            project_dir,
            mounts,
            chunk_inputs,
            program,
            architecture,
            interpreters,
            workspace,
            is_copy,
        } = request;

        let mount = |mount| match mount {
            MountRequest::Prefix(Text(path)) => JobMount {
                path: path.into(),
                kind: MountKind::Prefix,
            },
            MountRequest::ChunkFiles(Text(path)) => JobMount {
                path: path.into(),
                kind: MountKind::ChunkFiles,
            },
            MountRequest::ProjectDir(Text(path)) => JobMount {
                path: path.into(),
                kind: MountKind::ProjectDir,
            },
        };
        let input = |ChunkInputRequest { path, to }| ChunkInput {
            path: path.0,
            to: to.map(|to| to.0),
        };
        let python = |InterpreterRequest { path, version }| SystemPython {
            path: path.0.into(),
            version,
        };

        Self {
            project_dir: project_dir.map(|path| path.0.into()),
            mounts: mounts.into_iter().map(mount).collect(),
            chunk_inputs: chunk_inputs.into_iter().map(input).collect(),
            program: program.map(|path| path.0),
            architecture,
            interpreters: interpreters.into_iter().map(python).collect(),
            workspace: workspace.map(Into::into),
            is_copy,
        }
    }
}

impl From<Project> for ProjectRequest {
    fn from(
        Project {
            project_dir,
            mounts,
            chunk_inputs,
            program,
            architecture,
            interpreters,
            workspace,
            is_copy,
        }: Project,
    ) -> Self {
        let mount = |JobMount { path, kind }| match kind {
            MountKind::Prefix => MountRequest::Prefix(path.into()),
            MountKind::ChunkFiles => MountRequest::ChunkFiles(path.into()),
            MountKind::ProjectDir => MountRequest::ProjectDir(path.into()),
        };
        let input = |ChunkInput { path, to }| ChunkInputRequest {
            path: Text(path),
            to: to.map(Text),
        };
        let python = |SystemPython { path, version }| InterpreterRequest {
            path: path.into(),
            version,
        };

        Self {
            project_dir: project_dir.map(Text::from),
            mounts: mounts.into_iter().map(mount).collect(),
            chunk_inputs: chunk_inputs.into_iter().map(input).collect(),
            program: program.map(Text),
            architecture,
            interpreters: interpreters.into_iter().map(python).collect(),
            workspace: workspace.map(Into::into),
            is_copy,
        }
    }
}
