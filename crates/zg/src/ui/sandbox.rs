//! The line that tells a user that a job ran on a worker without a sandbox.

use std::collections::BTreeSet;

use client::selected::find_chunk;
use client::{ClientError, Connection};
use wire::abilities::Ability;
use wire::job::JobSpec;
use wire::record::{ChunkRecord, JobRecord};
use wire::{Executor, NodeId, SandboxLevel};

/// Larger jobs are not searched.
const CHUNKS_MAX: u64 = 2_000_000;
/// The exit code of a chunk that its worker has refused.
const EXIT_CODE_NOT_STARTABLE: u8 = 126;

/// True if the programs of the job should run in a sandbox.
pub fn is_promised(spec: &JobSpec) -> bool {
    !spec.host.no_sandbox && spec.inputs.image.is_none() && !spec.command.is_noop
}

/// The worker of a chunk whose program ran, or was refused, without a sandbox or a container.
pub fn worker_without(chunk: &ChunkRecord) -> Option<NodeId> {
    let result = chunk.result?;
    let was_refused = result.exit_code == Some(EXIT_CODE_NOT_STARTABLE);
    let was_tried = (result.duration_us > 0 || was_refused) && !result.is_reused();
    let is_bare = result.sandbox == SandboxLevel::None && result.executor == Executor::Process;
    chunk.node.filter(|_| was_tried && is_bare)
}

/// One line for each worker that ran chunks of the job without the sandbox that it should have had.
pub fn lines_of(connection: &mut Connection, job: &JobRecord) -> Result<Vec<String>, ClientError> {
    let mut workers = BTreeSet::new();
    if job.counts.total() <= CHUNKS_MAX {
        find_chunk(connection, job, |chunk| {
            workers.extend(worker_without(&chunk));
            None::<()>
        })?;
    }

    // Only the owner and operators can read the definition.
    if workers.is_empty()
        || !connection
            .definition(job)
            .is_ok_and(|it| is_promised(&it.spec))
    {
        return Ok(Vec::new());
    }
    Ok(workers
        .into_iter()
        .map(|worker| line(connection, worker))
        .collect())
}

/// Names the worker, the consequence and the cure. The text is not escaped.
pub fn line(connection: &mut Connection, worker: NodeId) -> String {
    let nodes = connection.nodes().unwrap_or_default();
    let record = nodes.iter().find(|node| node.node == worker);
    let name = record.map_or(worker.to_string(), |node| node.full_name());
    let survey = connection.survey_of(worker).ok().flatten();
    let lack = survey
        .as_ref()
        .and_then(|it| it.abilities.lack_of(Ability::Sandbox));

    let next = match (record.filter(|node| !node.has_left), lack) {
        (None, _) => "It has left the cluster; its log names the cure".to_owned(),
        (Some(_), Some(lack)) => format!("On its machine: {}", lack.cure),
        (Some(node), None) if node.sandbox != SandboxLevel::None => "It has one now".to_owned(),
        (Some(node), None) if ["", "0.1.0"].contains(&&*node.version) => {
            "Upgrade it: in version 0.1.0, results may be lost there".to_owned()
        }
        (Some(_), None) => format!("See: zg node info {name}"),
    };
    format!(
        "worker {name} had no sandbox for this job, so {}. {next}",
        Ability::Sandbox.consequence()
    )
}
