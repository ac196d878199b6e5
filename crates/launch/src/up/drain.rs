//! Drains the nodes of machines that leave the cluster, and waits until they can be stopped.

use std::collections::BTreeSet;
use std::path::Path;

use client::admin::machine::state_word;
use client::cluster::up_command;
use client::report::{Failure, listed};
use client::{ClientError, Connection};
use terminal::output::Output;
use wire::record::NodeRecord;
use wire::{ClientKey, Duration, ErrorCode, JobId, NodeState, Role};

use super::POLL_INTERVAL;
use crate::ready::is_alive;

/// Time for which the nodes must be idle. Work that was assigned before the drain may still be on
/// its way, and workers report their running chunks once a second.
const IDLE_DURATION: Duration = Duration::from_millis(2_500);
/// Minimum interval between two notes on the progress.
const NOTE_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum number of chunks of a worker that are examined in one poll.
const CHUNKS_PER_POLL_MAX: u32 = 1_024;

/// What happens to the chunks that run on a leaving machine.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RunningChunks {
    Await,
    Requeue,
}

pub(super) struct Drain<'a> {
    pub output: &'a Output,
    /// The cluster directory on this computer.
    pub dir: &'a Path,
    /// The names of the leaving machines.
    pub names: &'a [String],
    pub leaving: Vec<NodeRecord>,
    /// The keys of the leaving nodes that cannot be started if they are lost.
    pub unreachable_keys: Vec<ClientKey>,
    pub chunks: RunningChunks,
}

impl Drain<'_> {
    pub fn run(&self, connection: &mut Connection) -> Result<(), Failure> {
        for node in self.leaving.iter().filter(|node| node.role != Role::Master) {
            connection.drain_node(node.node, true)?;
        }
        self.output.note(&format!(
            "zg: draining {}. If you interrupt this, repeat the command to continue, or undo it: {}",
            self.names.join(", "),
            self.command("up")
        ));

        let clock = connection.clock();
        let mut unrequeueable = BTreeSet::new();
        let mut noted = Vec::new();
        let mut note_at = clock.now();
        let mut busy_at = clock.now();
        while clock.now().since(busy_at) < IDLE_DURATION {
            std::thread::sleep(POLL_INTERVAL);
            let nodes = connection.nodes()?;
            forget_dead_storage(connection, self.dir, &nodes, &self.unreachable_keys)?;
            if self.chunks == RunningChunks::Requeue {
                self.requeue(connection, &nodes, &mut unrequeueable)?;
            }

            let awaited = self.awaited(connection, &nodes)?;
            if awaited.is_empty() {
                continue;
            }
            busy_at = clock.now();
            if awaited != noted && busy_at >= note_at {
                for what in &awaited {
                    self.output.note(&format!("zg: waiting for {what}"));
                }
                noted = awaited;
                note_at = busy_at + NOTE_INTERVAL;
            }
        }
        Ok(())
    }

    /// The command line `zg VERB HOST...` for the leaving machines.
    fn command(&self, verb: &str) -> String {
        up_command(self.dir, &format!("{verb} {}", self.names.join(" ")))
    }

    /// The current records of the leaving nodes of a role.
    fn leaving_among<'a>(&self, nodes: &'a [NodeRecord], role: Role) -> Vec<&'a NodeRecord> {
        let is_leaving = |node: &&NodeRecord| self.leaving.iter().any(|it| it.node == node.node);
        let of_role = nodes.iter().filter(|node| node.role == role);
        of_role.filter(is_leaving).collect()
    }

    fn busy_workers<'a>(&self, nodes: &'a [NodeRecord]) -> Vec<&'a NodeRecord> {
        let mut workers = self.leaving_among(nodes, Role::Worker);
        workers.retain(|worker| is_alive(worker) && worker.health.chunks_running > 0);
        workers
    }

    /// Requeues the running chunks. Adds the jobs that do not allow it to `unrequeueable`.
    fn requeue(
        &self,
        connection: &mut Connection,
        nodes: &[NodeRecord],
        unrequeueable: &mut BTreeSet<JobId>,
    ) -> Result<(), ClientError> {
        for worker in self.busy_workers(nodes) {
            for running in connection.running_on(worker.node, CHUNKS_PER_POLL_MAX)? {
                if unrequeueable.contains(&running.job) {
                    continue;
                }
                match connection.requeue(running.job, &[running.chunk]) {
                    Ok(_) => {}
                    Err(ClientError::Refused { code, detail }) if !is_temporary(code) => {
                        self.output.note(&format!("zg: {detail}"));
                        unrequeueable.insert(running.job);
                    }
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(())
    }

    /// Describes everything that must happen before the nodes can be stopped.
    fn awaited(
        &self,
        connection: &mut Connection,
        nodes: &[NodeRecord],
    ) -> Result<Vec<String>, ClientError> {
        let mut awaited = Vec::new();
        for worker in self.busy_workers(nodes) {
            awaited.push(self.chunks_text(connection, worker)?);
        }

        let balancers = self.leaving_among(nodes, Role::LoadBalancer);
        if balancers.iter().any(|balancer| balancer.is_primary) {
            awaited.push("another load balancer to take over".to_owned());
        }

        if !self.leaving_among(nodes, Role::Storage).is_empty() {
            let count = connection.status()?.files_short;
            if count > 0 {
                awaited.push(replication_text(count, nodes));
            }
        }
        Ok(awaited)
    }

    /// Names the chunks that run on a worker.
    fn chunks_text(
        &self,
        connection: &mut Connection,
        worker: &NodeRecord,
    ) -> Result<String, ClientError> {
        let mut running = connection.running_on(worker.node, CHUNKS_PER_POLL_MAX)?;
        running.reverse();

        let mut names = Vec::new();
        for of_job in running.chunk_by(|a, b| a.job == b.job) {
            let job = connection.job_by_id(of_job[0].job)?;
            for it in of_job {
                let number = job.array.number(it.chunk.chunk);
                names.push(format!("{}.{number}", job.number));
            }
        }

        let mut text = format!("the chunks on {}", worker.name);
        if !names.is_empty() {
            text += &format!(": {}", listed(names));
        }
        if self.chunks == RunningChunks::Await {
            text += &format!(". To requeue them: {}", self.command("down --now"));
        }
        Ok(text)
    }
}

fn is_temporary(code: ErrorCode) -> bool {
    matches!(code, ErrorCode::Busy | ErrorCode::NotReady)
}

/// Describes the files that await replication, and the storage nodes that may hold it up.
fn replication_text(count: u64, nodes: &[NodeRecord]) -> String {
    let files = if count == 1 { "file" } else { "files" };
    let mut text = format!("{count} {files} to be replicated");
    for node in nodes.iter().filter(|node| node.role == Role::Storage) {
        let state = state_word(node);
        if ![NodeState::Up.word(), NodeState::Draining.word()].contains(&state) {
            text += &format!("; the storage node on {} is {state}", node.name);
        }
    }
    text
}

/// Removes the lost storage nodes that have one of these keys. Fails if files would be lost.
pub(super) fn forget_dead_storage(
    connection: &mut Connection,
    dir: &Path,
    nodes: &[NodeRecord],
    keys: &[ClientKey],
) -> Result<(), Failure> {
    for node in nodes {
        let is_dead = node.state == NodeState::Lost && keys.contains(&node.public_key);
        if node.role != Role::Storage || !is_dead {
            continue;
        }

        let name = &node.name;
        match connection.forget_node(node.node, false) {
            Ok(()) => {}
            Err(ClientError::Refused { code, detail }) if !is_temporary(code) => {
                return Err(Failure::new(code, detail).hint(format!(
                    "If its data will not come back: zg node remove --force {name}, then {}",
                    up_command(dir, &format!("down {name}"))
                )));
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}
