//! The slot of a run: what the run requires of it, and what its plan needs to know about it.

use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use wire::{Hash, JobId, SandboxLevel};

use super::chunk::Chunk;
use super::job::Isolation;
use super::machine::MachineLayout;
use super::places::in_place_directories;
use crate::host::gpus::RunGpus;

/// The slot that a program runs in.
pub(crate) struct SlotPlace<'a> {
    /// The slot's directory on the machine.
    pub(crate) path: &'a Path,
    /// Numbers of the CPUs that the run may use; empty = all.
    pub(crate) cpus: &'a [u32],
    /// `None` if the machine has no GPUs.
    pub(crate) gpus: Option<RunGpus>,
    /// The `StagedInputs::own_paths` of the previous run, if the slot has kept its copy.
    pub(crate) earlier_paths: &'a [PathBuf],
}

/// The next run's requirements for its slot.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SlotNeeds {
    pub(crate) level: SandboxLevel,
    /// The number of the mount with the run's inputs, if it has any. A slot process sees only those
    /// mounts that existed when it was started.
    pub(crate) mount: Option<u64>,
    /// The user id of the run's account. Another account gets a new process and new directories,
    /// because a program can leave things in both, and can keep a directory open from another slot.
    pub(crate) account: Option<u32>,
    /// Identifies the absolute paths at which the run mounts directories or may write, if there are
    /// any. The sandbox is changed for these paths once, so a run with other paths gets a new
    /// process.
    pub(crate) places: Option<Hash>,
    /// The run's job, if the run has no sandbox. See `Slot::rename_for`.
    pub(crate) exposed_job: Option<JobId>,
    /// True if the run has no memory limit, so that its slot must be in the shared cgroup.
    pub(crate) is_shared: bool,
    /// See `SlotSettings::is_foreign`.
    pub(crate) is_foreign: bool,
}

impl SlotNeeds {
    /// The needs of a slot that has no run yet.
    pub(crate) fn idle(level: SandboxLevel, mount: Option<u64>) -> Self {
        Self {
            level,
            mount,
            account: None,
            places: None,
            exposed_job: None,
            is_shared: true,
            is_foreign: false,
        }
    }

    pub(crate) fn of(chunk: &Chunk, machine: Option<&MachineLayout>, mount: Option<u64>) -> Self {
        let isolation = chunk.plan.isolation;
        let (level, places) = match isolation {
            Isolation::Sandbox(level) => (level, places(chunk, machine)),
            Isolation::None | Isolation::Crun | Isolation::Docker => (SandboxLevel::None, None),
        };

        Self {
            level,
            mount,
            account: Some(chunk.job.user.id()),
            places,
            exposed_job: (!isolation.is_confined()).then_some(chunk.job.id),
            is_shared: chunk.memory.is_none(),
            is_foreign: chunk.job.is_foreign,
        }
    }
}

/// See `SlotNeeds::places`.
fn places(chunk: &Chunk, machine: Option<&MachineLayout>) -> Option<Hash> {
    let project = &chunk.job.spec.project;
    let mut paths = Vec::from_iter(project.project_dir.as_deref());
    paths.extend(project.mounts.iter().map(|mount| &*mount.path));
    if let Some(workspace) = &project.workspace {
        paths.extend(workspace.roots.iter().map(|root| &*root.path));
        paths.extend(in_place_directories(workspace));
        paths.extend(workspace.temporary.iter().map(|path| &**path));
    }

    let mut parts = Vec::from_iter(paths.iter().map(|path| path.as_os_str().as_bytes()));
    if let Some(writable) = job::writable_directories(&chunk.job.spec) {
        parts.push(if project.workspace.is_some() {
            b"writable"
        } else {
            b"writable, with a cache"
        });
        parts.extend(writable.iter().map(|path| path.as_bytes()));
    }
    // A sandbox has the top-level directories that the machine had when it was made.
    parts.extend(machine.map(|layout| &layout.root_stamp.0[..]));
    let flags = [chunk.job.spec.host.host_tmp, chunk.plan.moves_files].map(u8::from);
    (!parts.is_empty()).then(|| content::hash_bytes(&[&parts.join(&0)[..], &flags].concat()))
}
