//! The facts from which a run is planned, and the paths that several parts of its plan need.

use std::path::{Path, PathBuf};

use wire::job::JobSpec;

use super::chunk::Chunk;
use super::copy_paths::CopyPaths;
use super::host::Host;
use super::job::JobPlan;
use super::places::in_subdirectory;
use super::slot::SlotPlace;
use super::staged::StagedInputs;

pub(crate) struct Planner<'a> {
    pub(super) host: &'a Host,
    pub(super) spec: &'a JobSpec,
    pub(super) job_plan: &'a JobPlan,
    pub(super) chunk: &'a Chunk,
    pub(super) staged: &'a StagedInputs<'a>,
    pub(super) slot: &'a SlotPlace<'a>,
    /// The slot's directory `zg`, as the program sees it.
    pub(super) zg: PathBuf,
    pub(super) paths: CopyPaths<'a>,
    /// The working directory, as the program sees it.
    pub(super) directory: PathBuf,
    /// The run's own working directory in `zg`. It differs from `directory` if the job or the image
    /// names another one, and if the project directory appears at its original path.
    pub(super) scratch: PathBuf,
}

impl<'a> Planner<'a> {
    pub(crate) fn new(
        host: &'a Host,
        chunk: &'a Chunk,
        staged: &'a StagedInputs<'a>,
        slot: &'a SlotPlace<'a>,
    ) -> Self {
        let spec = &chunk.job.spec;
        let zg = chunk.plan.zg_directory(slot.path);
        let scratch = in_subdirectory(&spec.project, &zg.join(chunk.plan.shown_project_place()));
        let directory = other_directory(chunk, staged).unwrap_or_else(|| scratch.clone());

        Self {
            host,
            spec,
            job_plan: &chunk.plan,
            chunk,
            staged,
            slot,
            zg,
            paths: CopyPaths::new(spec, staged.workspace),
            directory,
            scratch,
        }
    }

    /// True if the program has a root directory of its own.
    pub(super) fn is_confined(&self) -> bool {
        self.job_plan.isolation.is_confined()
    }

    /// Makes the paths in an argument or in the value of a variable lead into the run's copy.
    pub(super) fn adjust_word(&self, word: &[u8]) -> Vec<u8> {
        self.paths.adjust_word(word, &self.zg)
    }

    /// Makes a path lead into the run's copy.
    pub(super) fn adjust_path(&self, path: &Path) -> PathBuf {
        self.paths.adjust_path(path, &self.zg)
    }

    /// Where the program finds the home directory of the user's computer.
    pub(super) fn workspace_home(&self) -> Option<PathBuf> {
        let home = self.spec.project.workspace.as_ref()?.home()?;
        Some(self.adjust_path(home))
    }

    /// The home of the run's user in the machine's user database.
    pub(super) fn listed_home(&self) -> Option<&'a Path> {
        match &self.chunk.user {
            Some(user) => user.listed_home(),
            None => self.host.listed_home.as_deref(),
        }
    }

    /// The directory of the machine with the run's inputs, which has the layout of `/zg`.
    pub(super) fn inputs(&self) -> Option<PathBuf> {
        let inputs = || self.chunk.own_files(&self.host.directory).join("zg");
        self.job_plan.layer.map(|_| inputs())
    }

    /// The directory of the machine with the job's program, if that came as a file.
    pub(super) fn program_directory(&self) -> Option<PathBuf> {
        let job = &self.chunk.job;
        let has_file = !job.program.is_empty() || job.spec.inputs.program.is_some();
        has_file.then(|| self.host.directory.program(job.id))
    }

    /// The directory with the checkpoint that the run starts in.
    pub(super) fn checkpoint(&self) -> Option<PathBuf> {
        let directory = || self.host.directory.checkpoint(self.chunk.id);
        self.staged.is_resumed.then(directory)
    }

    /// Where the program finds a directory of the machine that a sandbox or a container mounts as
    /// `/zg/NAME`. Without such a directory, it finds an empty one in the slot.
    pub(super) fn seen_as(&self, name: &str, on_machine: Option<PathBuf>) -> PathBuf {
        let direct = on_machine.filter(|_| !self.is_confined());
        direct.unwrap_or_else(|| self.zg.join(name))
    }
}

/// The working directory, unless it is `Planner::scratch`.
fn other_directory(chunk: &Chunk, staged: &StagedInputs<'_>) -> Option<PathBuf> {
    let spec = &chunk.job.spec;
    if let Some(cwd) = &spec.host.cwd {
        return Some(chunk.path_on_machine(cwd));
    }
    if let Some(project_dir) = &chunk.plan.original_project_dir {
        return Some(in_subdirectory(&spec.project, project_dir));
    }

    let of_image = &staged.image?.image.as_ref().ok()?.working_directory;
    (of_image.starts_with('/') && of_image != "/").then(|| of_image.into())
}
