//! Warnings that a job ran on a worker without a sandbox, or without the user's home directory.

use std::collections::BTreeSet;

use client::selected::find_chunk;
use client::{ClientError, Connection};
use wire::capabilities::Capability;
use wire::job::JobSpec;
use wire::record::{ChunkRecord, JobRecord, NodeRecord};
use wire::{Executor, NodeId, SandboxLevel};

/// Maximum number of chunks of a job that is searched for such workers.
const CHUNKS_MAX: u64 = 2_000_000;
/// The exit code of a chunk that its worker has refused.
const EXIT_CODE_NOT_STARTABLE: u8 = 126;

/// True if the programs of the job should run in a sandbox.
pub fn is_promised(spec: &JobSpec) -> bool {
    !spec.host.no_sandbox && spec.inputs.image.is_none() && !spec.command.is_noop
}

/// True if the job has a project directory that only a sandbox can show at its own path.
pub fn is_movable(spec: &JobSpec) -> bool {
    spec.project.project_dir.is_some() && spec.host.cwd.is_none()
}

/// The worker of a chunk whose program ran, or was refused, without a sandbox or a container.
pub fn worker_without(chunk: &ChunkRecord) -> Option<NodeId> {
    let result = chunk.result?;
    let was_refused = result.exit_code == Some(EXIT_CODE_NOT_STARTABLE);
    let was_tried = (result.duration_us > 0 || was_refused) && !result.is_reused();
    let is_bare = result.sandbox == SandboxLevel::None && result.executor == Executor::Process;
    chunk.node.filter(|_| was_tried && is_bare)
}

/// True if the programs of the job should see the user's home.
pub fn has_home(spec: &JobSpec) -> bool {
    is_promised(spec)
        && spec
            .project
            .workspace
            .as_ref()
            .is_some_and(|workspace| workspace.home.is_some())
}

/// The worker of a chunk whose program ran in a sandbox.
pub fn worker_with(chunk: &ChunkRecord) -> Option<NodeId> {
    let result = chunk
        .result
        .filter(|it| it.duration_us > 0 && !it.is_reused())?;
    chunk.node.filter(|_| result.sandbox != SandboxLevel::None)
}

/// Returns a warning that the worker copies workspaces instead of mounting them, or `None` if it
/// mounts them. The text is not escaped.
pub fn copied_workspace_warning(nodes: &[NodeRecord], worker: NodeId) -> Option<String> {
    let node = nodes.iter().find(|node| node.node == worker)?;
    let name = node.full_name();
    node.kind().copies_workspaces.then(|| {
        format!(
            "worker {name} cannot mount your files, so chunks saw only uploaded files of your home"
        )
    })
}

/// One line for each worker that ran chunks of the job without the sandbox or the home that they
/// should have had.
pub fn lines_of(connection: &mut Connection, job: &JobRecord) -> Result<Vec<String>, ClientError> {
    let mut bare = BTreeSet::new();
    let mut others = BTreeSet::new();
    if job.counts.total() <= CHUNKS_MAX {
        find_chunk(connection, job, |chunk| {
            bare.extend(worker_without(&chunk));
            others.extend(worker_with(&chunk));
            None::<()>
        })?;
    }

    // Only the owner and operators can read the definition.
    let draft = connection.definition(job).ok();
    let Some(spec) = draft.map(|draft| draft.spec).filter(is_promised) else {
        return Ok(Vec::new());
    };

    let mut lines = Vec::new();
    for worker in bare {
        lines.push(MissingSandbox::of(connection, worker, is_movable(&spec)).line());
    }
    if has_home(&spec) {
        let nodes = connection.nodes()?;
        lines.extend(
            others
                .into_iter()
                .filter_map(|it| copied_workspace_warning(&nodes, it)),
        );
    }
    Ok(lines)
}

/// Describes a worker that ran chunks without a sandbox. The texts are not escaped.
pub struct MissingSandbox {
    /// Names the worker, and the effect on the job.
    pub effect: String,
    /// How to get a sandbox.
    next: String,
}

impl MissingSandbox {
    pub fn of(connection: &mut Connection, worker: NodeId, is_movable: bool) -> Self {
        let nodes = connection.nodes().unwrap_or_default();
        let record = nodes.iter().find(|node| node.node == worker);
        let name = record.map_or(worker.to_string(), |node| node.full_name());
        let capability_report = connection.capability_report_of(worker).ok().flatten();
        let missing = capability_report
            .as_ref()
            .and_then(|it| it.capabilities.find_missing(Capability::Sandbox));

        let next = match (record.filter(|node| !node.has_left), missing) {
            (None, _) => "It has left the cluster; its log explains the fix".to_owned(),
            (Some(_), Some(missing)) => format!("On its machine: {}", missing.fix),
            (Some(node), None) if node.sandbox != SandboxLevel::None => {
                "It has a sandbox now".to_owned()
            }
            (Some(_), None) => format!("See: zg node info {name}"),
        };
        let consequence = if is_movable {
            "chunks ran in a copy of your project, at another path"
        } else {
            "chunks were not isolated from its machine"
        };
        let effect = format!("worker {name} had no sandbox for this job, so {consequence}");
        Self { effect, next }
    }

    pub fn line(&self) -> String {
        format!("{}. {}", self.effect, self.next)
    }
}
