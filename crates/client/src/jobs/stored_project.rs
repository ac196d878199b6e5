//! The project directory of a job, as far as the cluster still stores it.

use std::path::{Path, PathBuf};

use content::tree::Tree;
use content::workspace::{CopyChoice, Workspace};
use wire::path::RelativePath;
use wire::record::{JobRecord, KeptResults};
use wire::{EntryKind, FileId};

use crate::{ClientError, Connection};

#[derive(Debug)]
pub struct StoredProject {
    pub tree: Tree<Vec<u8>>,
    /// The entries that the job could see, but whose content is not stored. The paths are relative.
    pub listed_only: Vec<PathBuf>,
    /// The names of the layers that were stored with the job and have been deleted since.
    pub deleted_layers: Vec<RelativePath>,
    /// Number of the uploads for the job's file requests that have been deleted since.
    pub deleted_uploads: usize,
}

impl Connection {
    /// Reads the project of a job, without its software environments. Returns `None` if the job has
    /// no project directory.
    pub fn stored_project(
        &mut self,
        job: &JobRecord,
    ) -> Result<Option<StoredProject>, ClientError> {
        let draft = self.definition(job)?;
        let spec = draft.spec.project.workspace.as_ref();
        let Some(project_dir) = spec.and_then(|spec| spec.project_dir()) else {
            return Ok(None);
        };

        let mut workspace = Workspace::default();
        let mut deleted_layers = Vec::new();
        for (file, input) in draft.inputs.iter().zip(&draft.spec.inputs.files) {
            let is_wanted = input.is_layer() && !input.role().is_software();
            if is_wanted && !self.push_if_stored(&mut workspace, *file)? {
                deleted_layers.push(input.path.clone());
            }
        }
        let mut deleted_uploads = 0;
        for file in self.workspace_update(job.job, 0)?.layers {
            deleted_uploads += usize::from(!self.push_if_stored(&mut workspace, file)?);
        }

        let project = StoredProject::of(&workspace, project_dir)?;
        Ok(project.map(|project| StoredProject {
            deleted_layers,
            deleted_uploads,
            ..project
        }))
    }

    /// Like `stored_project`, for the job with the number `origin`, whose results `job` has kept.
    pub fn project_of_origin(
        &mut self,
        job: &JobRecord,
        origin: u64,
        kept: &KeptResults,
    ) -> Result<Option<StoredProject>, ClientError> {
        match self.job(&origin.to_string()) {
            Ok(found) => return self.stored_project(&found),
            Err(error) if error.affects_all() => return Err(error),
            Err(_) => {}
        }

        let mut workspace = Workspace::default();
        for layer in &kept.layers {
            self.push_if_stored(&mut workspace, *layer)?;
        }
        let spec = self.definition(job)?.spec.project.workspace;
        let project_dir = spec.as_ref().and_then(|spec| spec.project_dir());
        project_dir.map_or(Ok(None), |directory| {
            StoredProject::of(&workspace, directory)
        })
    }

    fn push_if_stored(
        &mut self,
        workspace: &mut Workspace,
        layer: FileId,
    ) -> Result<bool, ClientError> {
        let is_stored = self.file(layer)?.is_some();
        if is_stored {
            workspace.push(self.layer(layer)?);
        }
        Ok(is_stored)
    }
}

impl StoredProject {
    fn of(workspace: &Workspace, project_dir: &Path) -> Result<Option<Self>, ClientError> {
        let Some(top) = workspace.find(project_dir).node() else {
            return Ok(None);
        };
        let mut listed_only = Vec::new();
        let bytes = workspace.to_tree(&top, &mut |path, node, is_known| {
            let kind = workspace.entry(node.first).kind();
            let has_children = workspace.children(node, 0).next().is_some();
            if is_known || kind == EntryKind::Symlink || has_children {
                return CopyChoice::Copy;
            }
            listed_only.extend(path.strip_prefix(project_dir).map(PathBuf::from));
            CopyChoice::Skip
        });

        let tree = Tree::decode(bytes).map_err(|error| ClientError::Protocol(error.to_string()))?;
        Ok(Some(Self {
            tree,
            listed_only,
            deleted_layers: Vec::new(),
            deleted_uploads: 0,
        }))
    }
}
