//! Stages a job's workspace, and finds the locations of the job's other inputs in it.

pub(crate) mod copy_mode;
pub(crate) mod layers;
pub(crate) mod read_hints;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use content::workspace::{CopyChoice, Found, LayerEntry, Workspace, WorkspaceNode};
use wire::job::{ChunkInput, InputRole, WORK_DIRECTORY};
use wire::path::{RelativePath, as_path, check_path};
use wire::workspace::JobWorkspace;
use wire::{Duration, EntryKind};

use crate::core::JobDetails;
use crate::host::directory::{WORK_PLACE, place_of};
use crate::mount::fetcher::InputError;
use crate::mount::{InputKind, InputTree, LayerRole, MountedWorkspace, PublishedInput};
use crate::plan::chunk::Chunk;
use crate::plan::job::{JobPlan, WorkspacePlace};
use crate::plan::places::place_in_workspace;
use crate::plan::workspace::{StoredWorkspace, TreeBytes};
use crate::stage::input_file::{InputFile, input_path, part_of, stored_input};
use layers::{JobSource, Layers};
use read_hints::ReadHints;

/// Minimum time for which a run waits for an upload.
const PATIENCE_MIN: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(crate) struct StagedWorkspace {
    pub(crate) spec: JobWorkspace,
    /// The job's own layers.
    layers: Vec<Arc<InputTree>>,
    pub(crate) workspace: Workspace<TreeBytes>,
    /// The position of the layer at `LayerKind::Rows`.
    pub(crate) rows_layer: Option<usize>,
    /// The mounted workspace; `None` if the workspace is copied.
    pub(crate) mounted: Option<Arc<MountedWorkspace>>,
}

/// The source of workspaces.
pub(crate) struct Workspaces {
    pub(crate) layers: Layers,
    /// The handle for prefetch hints; `None` without masters or a mount.
    pub(crate) read_hints: Option<ReadHints>,
    /// See `Config::client_timeout`.
    pub(crate) client_timeout: Duration,
}

impl Workspaces {
    /// Fetches the layers of a workspace. Its files will belong to the user `owner`.
    pub(crate) fn stage(
        &self,
        job: &JobDetails,
        spec: &JobWorkspace,
        plan: &JobPlan,
        owner: u32,
    ) -> Result<StagedWorkspace, InputError> {
        let mut inputs = Vec::new();
        for (position, input) in job.spec.inputs.files.iter().enumerate() {
            if input.is_layer() {
                inputs.push((stored_input(job, position), LayerRole::of(input.role())));
            }
        }
        let rows_layer = inputs.iter().position(|(_, role)| *role == LayerRole::Rows);
        let layers = self.layers.read(job, &inputs)?;

        let mut mounted = None;
        if plan.mounted_workspace.is_some() {
            let source = Box::new(JobSource {
                layers: self.layers.clone(),
                job: job.clone(),
            });
            // To hold a run would end its terminal or its calls, which wait longer for their client.
            let patience_min = if job.spec.inputs.client_stdin.is_streamed() {
                PATIENCE_MIN.max(self.client_timeout)
            } else {
                PATIENCE_MIN
            };
            mounted = Some(Arc::new(MountedWorkspace::new(
                job.id,
                spec.clone(),
                source,
                patience_min,
            )));

            if let Some(hints) = &self.read_hints {
                for layer in layers.iter().filter(|layer| layer.is_environment()) {
                    hints.note_use(job, owner, layer);
                }
            }
        }

        let mut workspace = Workspace::default();
        for layer in &layers {
            workspace.push(layer.tree().clone());
        }
        let staged = StagedWorkspace {
            spec: spec.clone(),
            layers,
            workspace,
            rows_layer,
            mounted,
        };
        staged.check()?;
        Ok(staged)
    }
}

impl StagedWorkspace {
    /// Rejects a workspace that is missing any of the directories to be mounted.
    fn check(&self) -> Result<(), InputError> {
        let root = Path::new("/");
        for path in [root].into_iter().chain(self.spec.project_dir()) {
            if self.kind_at(path) != Some(EntryKind::Directory) {
                return Err(format!("the workspace has no directory {}", path.display()).into());
            }
        }
        Ok(())
    }

    fn kind_at(&self, path: &Path) -> Option<EntryKind> {
        Some(
            self.workspace
                .entry(self.workspace.find(path).node()?.first)
                .kind(),
        )
    }

    pub(crate) fn stored(&self) -> StoredWorkspace<'_> {
        StoredWorkspace {
            spec: &self.spec,
            layers: &self.workspace,
            rows_layer: self.rows_layer,
        }
    }

    pub(crate) fn resolve(&self, path: &Path) -> PathBuf {
        self.stored().resolve(path)
    }

    pub(crate) fn is_of_environment(&self, at: LayerEntry) -> bool {
        let layer = self.layers.get(at.layer);
        layer.is_some_and(|layer| layer.is_environment())
    }

    /// Returns the input that shows the workspace, or `None` if the workspace is copied.
    pub(crate) fn published(&self, plan: &JobPlan) -> Option<PublishedInput> {
        let WorkspacePlace { place, path } = plan.mounted_workspace.clone()?;
        Some(PublishedInput {
            path: place.into(),
            kind: InputKind::Workspace {
                workspace: self.mounted.clone()?,
                layers: self.layers.clone(),
                path,
            },
        })
    }

    /// Moves inputs from the paths that they would have without a workspace to their paths in this
    /// workspace.
    pub(crate) fn place_all(
        &self,
        plan: &JobPlan,
        inputs: &mut [InputFile],
    ) -> Result<(), InputError> {
        for input in inputs {
            let in_work = input.path.strip_prefix(WORK_PLACE).ok();
            let outside = match InputRole::of(input.path.as_bytes()) {
                InputRole::Mount(path) if !plan.is_project_only => Some(path),
                _ => None,
            };

            let path = match (in_work.zip(self.spec.directory()), outside) {
                (Some((inner, directory)), _) => directory.join(inner),
                (None, Some(path)) => match path
                    .strip_prefix(WORK_DIRECTORY)
                    .ok()
                    .zip(self.spec.project_dir())
                {
                    Some((inner, project_dir)) => project_dir.join(inner),
                    None => path.to_owned(),
                },
                (None, None) => continue,
            };
            input.path = self.place(plan, &path)?;
        }
        Ok(())
    }

    /// The location of an input that replaces the workspace's entry at this path.
    fn place(&self, plan: &JobPlan, path: &Path) -> Result<RelativePath, InputError> {
        let refused = |why: &str| format!("no input can be put at {}: {why}", path.display());
        let (parent, name) = path
            .parent()
            .zip(path.file_name())
            .ok_or_else(|| refused("it has no name"))?;
        let parent = self.resolve(parent);

        // A directory that is created for the input must not replace one that the user may have.
        let is_mounted = self.mounted.is_some() && self.spec.root_of(&parent).is_some();
        if is_mounted && self.workspace.find(&parent) == Found::Unlisted {
            return Err(refused("its directory was not listed").into());
        }

        let real = parent.join(name);
        let inner = self
            .spec
            .project_dir()
            .and_then(|it| real.strip_prefix(it).ok());
        let place = match inner {
            Some(inner) => plan.project_place.join(inner),
            None if !plan.is_project_only => place_in_workspace(&real),
            None => return Err(refused("it is outside the project").into()),
        };
        Ok(input_path(&place))
    }

    /// Resolves a path, and finds the entry that has its content.
    pub(crate) fn find_stored(
        &self,
        path: &Path,
    ) -> Result<(WorkspaceNode, LayerEntry), InputError> {
        self.stored().find(path).ok_or_else(|| unsent(path))
    }

    /// Makes an input from the file or directory that a path resolves to. All of it must be stored.
    fn input_at(&self, path: &Path, place: RelativePath) -> Result<InputFile, InputError> {
        let (node, at) = self.find_stored(path)?;
        if self.workspace.entry(at).kind() != EntryKind::Directory {
            return part_of(self.workspace.tree(at), at.position, place)
                .ok_or_else(|| unsent(path));
        }

        let mut missing = None;
        let tree = self.workspace.to_tree(&node, &mut |path, _, is_stored| {
            if !is_stored {
                missing = Some(unsent(path));
            }
            CopyChoice::Copy
        });
        missing.map_or(Ok(InputFile::of_tree(tree, place)), Err)
    }

    /// The files of a run's row that are placed at a different path than their original one.
    pub(crate) fn moved_row_inputs(&self, run: &Chunk) -> Result<Vec<InputFile>, InputError> {
        let mut inputs = Vec::new();
        for (path, wanted) in row_paths(run) {
            if let Some(to) = &wanted.to {
                let to = run.values().argument(to);
                check_path(&to).map_err(InputError::lasting)?;
                inputs.push(self.input_at(&path, place_of(&to))?);
            }
        }
        Ok(inputs)
    }

    /// Adds the files of a run's row that a copied workspace omits to its other `inputs`, and moves
    /// all of them to their final paths.
    pub(crate) fn add_row_inputs(
        &self,
        run: &Chunk,
        inputs: &mut Vec<InputFile>,
    ) -> Result<(), InputError> {
        self.place_all(&run.plan, inputs)?;

        let copies = row_paths(run).flat_map(|(path, _)| self.row_copies(&run.job.spec, &path));
        inputs.splice(..0, copies);
        Ok(())
    }
}

/// The absolute path of each file of a run's row, as it was typed.
fn row_paths(run: &Chunk) -> impl Iterator<Item = (PathBuf, &ChunkInput)> {
    let spec = &run.job.spec;
    let submit_dir = spec.command.base_dir();
    run.local_inputs().map(|wanted| {
        let path = run.values().argument(&wanted.path);
        (submit_dir.join(as_path(&path)), wanted)
    })
}

fn unsent(path: &Path) -> InputError {
    format!("'{}' was not sent with the job", path.display()).into()
}
