//! The decisions that all chunks of a job share: how programs are isolated, and where their files
//! are.

use std::path::{Path, PathBuf};

use job::{TemplateNames, WriteOrder};
use sandbox::SLOT;
use wire::SandboxLevel;
use wire::job::{InputRole, JobSpec, LayerKind};
use wire::stream::ClientStdin;
use wire::workspace::JobWorkspace;

use super::copy_paths::moves_files;
use super::host::Host;
use super::places::{in_subdirectory, project_place};
use crate::core::JobDetails;
use crate::host::directory::{WORK_PLACE, WORKSPACE_PLACE, overlay_of};

/// How programs are isolated from the machine and from each other.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum Isolation {
    #[default]
    None,
    /// The level is not `SandboxLevel::None`.
    Sandbox(SandboxLevel),
    Crun,
    Docker,
}

impl Isolation {
    fn of(spec: &JobSpec, host: &Host) -> Self {
        match spec.inputs.image {
            Some(_) if host.has_engine => Self::Docker,
            Some(_) => Self::Crun,
            None if spec.host.no_sandbox || host.level == SandboxLevel::None => Self::None,
            None => Self::Sandbox(host.level),
        }
    }

    fn is_container(self) -> bool {
        matches!(self, Self::Crun | Self::Docker)
    }

    /// True if programs have a root directory of their own.
    pub(super) fn is_confined(self) -> bool {
        self != Self::None
    }
}

/// The mechanism that gives a run with inputs its own working directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum WorkLayer {
    /// An overlay in the namespace of its sandbox.
    Overlay,
    /// An overlay on the machine, at `overlay_of`. For a run without a sandbox, and for a
    /// container, whose namespace is gone when its files are packed.
    MachineOverlay,
    /// Copies in the slot.
    Copies,
}

/// The location of a mounted workspace among a run's inputs.
#[derive(Clone, Debug)]
pub struct WorkspacePlace {
    /// The path among the inputs.
    pub place: PathBuf,
    /// The workspace path that is shown at `place`.
    pub path: PathBuf,
}

/// Whose current files programs use, instead of a private snapshot.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum LiveFiles {
    #[default]
    None,
    /// Those of member 0 of their gang.
    OfGang,
    /// Those of the job's client.
    OfClient,
    /// The client's files cannot be mounted. So changes would be lost, and are refused.
    ReadOnlyCopy,
}

impl LiveFiles {
    pub(crate) fn are_mounted(self) -> bool {
        matches!(self, Self::OfGang | Self::OfClient)
    }
}

/// How the chunks of a job run on this worker. The default has neither a sandbox nor inputs.
#[derive(Clone, Debug, Default)]
pub(crate) struct JobPlan {
    pub(super) isolation: Isolation,
    /// True if the project directory is neither at `/zg/work` nor at its original paths.
    pub(super) moves_files: bool,
    /// `None` if programs find no input files in their working directory, nor in a mount.
    pub(super) layer: Option<WorkLayer>,
    /// Where the workspace is mounted. If a job has one and this is `None`, its stored files become
    /// plain inputs, and no file requests are made.
    pub(crate) mounted_workspace: Option<WorkspacePlace>,
    pub(crate) live_files: LiveFiles,
    /// True if the job cannot run here, because it needs its files at their original paths.
    pub(crate) lacks_mount: bool,
    /// True if the inputs are written to the disk instead of mounted.
    pub(crate) writes_inputs: bool,
    /// True if each chunk has inputs of its own.
    pub(crate) has_chunk_inputs: bool,
    /// True if chunks differ only in their commands, and need nothing of the worker while they run.
    /// A slot can then run a range of them.
    pub(crate) allows_ranges: bool,
    /// True if runs read the worker's own directories through the mount, which records their reads.
    pub(crate) traces_machine: bool,
    /// True if programs see only their image and the project directory: no files of the worker, and
    /// no other files of the user's computer.
    pub(crate) is_project_only: bool,
    /// The project directory in the slot and among the inputs, relative to `/zg`.
    pub(crate) project_place: PathBuf,
    /// The project directory, if it appears at the path that it has on the user's machine.
    pub(super) original_project_dir: Option<PathBuf>,
    /// The directory below `/zg` that receives the new files of the working directory.
    pub(crate) work_place: PathBuf,
}

impl JobPlan {
    pub(crate) fn new(job: &JobDetails, host: &Host) -> Self {
        let spec = &job.spec;
        let project = &spec.project;
        let moves_files = moves_files(spec);
        let isolation = Isolation::of(spec, host);
        let is_confined = isolation.is_confined();
        let has_sandbox = matches!(isolation, Isolation::Sandbox(_));
        let has_image = isolation.is_container();

        let layer = shows_inputs(job).then_some(match isolation {
            // Only copies can be adapted to another path.
            _ if moves_files || !host.has_overlay => WorkLayer::Copies,
            Isolation::Sandbox(_) => WorkLayer::Overlay,
            _ if host.is_root => WorkLayer::MachineOverlay,
            Isolation::None | Isolation::Crun | Isolation::Docker => WorkLayer::Copies,
        });

        let can_mount = host.has_mount && layer != Some(WorkLayer::Copies) && is_confined;
        let is_mounted = project.workspace.is_some() && can_mount && !project.is_copy;
        let is_whole = is_mounted && !has_image;
        let shows_original_paths = is_confined && (is_mounted || project.workspace.is_none());

        // A non-root worker's mount is in a namespace that only sandboxes enter.
        let reaches_mount = host.directory.mount.is_some() && (is_confined || host.is_root);

        let live_files = if spec.members_share_files() {
            LiveFiles::OfGang
        } else if !spec.inputs.has_live_files {
            LiveFiles::None
        } else if is_whole && !job.is_foreign {
            LiveFiles::OfClient
        } else {
            LiveFiles::ReadOnlyCopy
        };
        let can_be_live = host.has_mount && has_sandbox && !job.is_foreign;

        let project_place = if has_image {
            "work".into()
        } else {
            project_place(project)
        };
        let work_place = match project.workspace.as_ref().and_then(JobWorkspace::directory) {
            Some(_) => in_subdirectory(project, &project_place),
            None => "work".into(),
        };
        let original = project
            .project_dir
            .as_deref()
            .filter(|_| has_sandbox && !moves_files);

        let workspace = project.workspace.as_ref().filter(|_| is_mounted);
        let has_chunk_inputs = has_chunk_inputs(spec, moves_files, is_mounted);
        Self {
            isolation,
            moves_files,
            layer,
            mounted_workspace: workspace.and_then(|workspace| place_in_mount(workspace, has_image)),
            live_files,
            lacks_mount: project.needs_mount(has_image) && !shows_original_paths
                || live_files.are_mounted() && !can_be_live,
            writes_inputs: job.has_files() && !reaches_mount,
            has_chunk_inputs,
            allows_ranges: !has_chunk_inputs
                && !stages_each_run(job)
                && spec.inputs.client_stdin == ClientStdin::Unused,
            traces_machine: spec.cache.is_some() && !job.is_foreign && is_whole,
            is_project_only: has_image,
            project_place,
            original_project_dir: original.map(|path| path.to_owned()),
            work_place,
        }
    }

    /// True if programs could change the written inputs, which are therefore checked after each
    /// run.
    pub(crate) fn checks_inputs(&self) -> bool {
        self.writes_inputs && self.layer.is_some() && !self.isolation.is_confined()
    }

    /// The directory below `/zg` at which programs find the project directory.
    pub(super) fn shown_project_place(&self) -> &Path {
        if self.moves_files {
            &self.project_place
        } else {
            Path::new("work")
        }
    }

    /// True if programs run in a sandbox, which hides the worker's own files and its `/tmp`.
    pub(crate) fn has_sandbox(&self) -> bool {
        matches!(self.isolation, Isolation::Sandbox(_))
    }

    /// True if programs run in a Docker Engine, outside of their slot's process and cgroup.
    pub(crate) fn has_engine(&self) -> bool {
        self.isolation == Isolation::Docker
    }

    /// True if each slot gets a copy of the inputs.
    pub(crate) fn copies_inputs(&self) -> bool {
        self.layer == Some(WorkLayer::Copies)
    }

    /// True if a program can kill its slot process.
    pub(crate) fn exposes_slot(&self) -> bool {
        !self.isolation.is_confined()
    }

    /// The path at which programs see the subdirectory `zg` of the slot at `slot`.
    pub(super) fn zg_directory(&self, slot: &Path) -> PathBuf {
        if self.isolation.is_confined() {
            PathBuf::from(SLOT)
        } else {
            self.machine_overlay(slot)
                .unwrap_or_else(|| slot.join("zg"))
        }
    }

    /// The directory of the machine at which the overlay of the slot at `slot` is mounted.
    pub(crate) fn machine_overlay(&self, slot: &Path) -> Option<PathBuf> {
        (self.layer == Some(WorkLayer::MachineOverlay)).then(|| overlay_of(slot))
    }
}

/// An image gets only the project directory.
fn place_in_mount(workspace: &JobWorkspace, has_image: bool) -> Option<WorkspacePlace> {
    let (place, path) = if has_image {
        (WORK_PLACE, workspace.project_dir()?)
    } else {
        (WORKSPACE_PLACE, Path::new("/"))
    };
    Some(WorkspacePlace {
        place: place.into(),
        path: path.to_owned(),
    })
}

fn has_chunk_inputs(spec: &JobSpec, moves_files: bool, is_mounted: bool) -> bool {
    let mut files = spec.inputs.files.iter();
    let has_own_rows =
        moves_files && files.any(|it| it.role() == InputRole::Layer(LayerKind::Rows));
    let has_all_rows = spec.project.workspace.is_some() && !has_own_rows;

    let mut results = spec.inputs.results.iter();
    let mut inputs = spec.project.chunk_inputs.iter();
    // The mount can only trace a run's reads if the run has its own directory there.
    is_mounted && spec.cache.is_some()
        || spec.has_objects()
        || WriteOrder::of(spec).is_some()
        || results.any(|result| job::result_input::varies(result, &TemplateNames::of(spec)))
        || inputs.any(|it| it.to.is_some() || !has_all_rows)
}

/// True if each run needs something fetched or looked up, even without inputs of its own.
pub(crate) fn stages_each_run(job: &JobDetails) -> bool {
    let spec = &job.spec;
    let mut secrets = job::secret::needed_secrets(&spec.command);
    let has_checkpoints = spec.outputs.checkpoint_ms.is_some();
    job.additions.service.is_some()
        || spec.cache.is_some()
        || has_checkpoints
        || secrets.next().is_some()
}

fn shows_inputs(job: &JobDetails) -> bool {
    let JobDetails { spec, inputs, .. } = job;
    let is_visible = |position: usize| {
        let is_reserved = spec
            .inputs
            .files
            .get(position)
            .is_some_and(|input| !input.role().is_file());
        !is_reserved && ![spec.inputs.program, spec.inputs.image].contains(&Some(position as u32))
    };

    !spec.inputs.results.is_empty()
        || !spec.project.chunk_inputs.is_empty()
        || spec.has_objects()
        || spec.project.project_dir.is_some()
        || spec.project.workspace.is_some()
        || !spec.project.mounts.is_empty()
        || (0..inputs.len()).any(is_visible)
}
