//! Why the chunks of a job wait, and why they failed.

use std::collections::BTreeMap;

use wire::query::{ListJobs, Paging};
use wire::record::{ChunkRecord, JobRecord, NodeRecord, StatusRecord};
use wire::{Cause, ChunkState, DependencyKind, JobState, NodeState, OutputStream, Role};

use crate::quantity::{cpus_text, size_text};
use crate::{ClientError, Connection};

/// Why no more chunks of a job can start now.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WaitReason {
    /// `dependency`, `copies`, `held`, `begin`, `fund`, `cap`, `max_fails`, `no_worker`, `resources`, `priority`,
    /// `retry` or `unknown`.
    pub code: &'static str,
    pub text: String,
}

/// Failed chunks with the same cause.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FailureGroup {
    /// For example `exit 4`, `signal 9` or `timeout`.
    pub cause: String,
    pub count: u64,
    /// The number of one of these chunks in the job's array, and the last line of its standard error.
    pub example: (u64, String),
}

/// Number of bytes at the end of a stream that are searched for each of its last lines.
const LAST_LINE_SIZE_MAX: u64 = 1024;
/// Maximum number of failure groups for which an example is read.
const EXAMPLES_MAX: usize = 10;
/// If more chunks than this are waiting, they are not checked for pending retries.
const RETRIES_SHOWN_MAX: u64 = 1_000;

impl Connection {
    /// Returns why chunks of the job are waiting. `None` if all of them are running or have ended normally.
    pub fn wait_reason(&mut self, job: &JobRecord) -> Result<Option<WaitReason>, ClientError> {
        if let Some(reason) = logged_reason(job) {
            return Ok(Some(reason));
        }
        if job.state.is_terminal() || job.counts.waiting == job.blocked {
            return Ok(None);
        }
        let status = self.status()?;
        let nodes = self.nodes()?;
        let live =
            self.ask(&ListJobs { of_all_users: true, page: Paging::new(0, 1_000), ..ListJobs::default() })?.items;
        let reason = reason_of_workers(job, &nodes, &live, &status);
        if reason.code == "priority"
            && let Some(retry) = self.retry_reason(job)?
        {
            return Ok(Some(retry));
        }
        Ok(Some(reason))
    }

    /// Returns a reason if all waiting chunks have failed before and are waiting for a retry.
    fn retry_reason(&mut self, job: &JobRecord) -> Result<Option<WaitReason>, ClientError> {
        if job.counts.waiting > RETRIES_SHOWN_MAX || job.counts.running > 0 {
            return Ok(None);
        }
        let mut chunks = self.chunks(job.job)?;
        chunks.retain(|chunk| chunk.state == ChunkState::Waiting);
        let Some(first) = chunks.first().filter(|_| chunks.iter().all(|chunk| chunk.failures > 0)) else {
            return Ok(None);
        };
        let (count, number) = (chunks.len(), job.array.number(first.chunk));
        let logs = format!("zg job logs {}.{number} --attempt {}", job.number, first.attempt - 1);
        let text = format!("{count} chunks have failed and are waiting to be retried. See: {logs}");
        Ok(Some(WaitReason { code: "retry", text }))
    }

    /// The failed chunks by cause, the most frequent one first.
    pub fn failures(&mut self, job: &JobRecord) -> Result<Vec<FailureGroup>, ClientError> {
        let mut groups = BTreeMap::<String, (u64, ChunkRecord)>::new();
        if job.counts.failed > 0 {
            for chunk in self.chunks(job.job)?.into_iter().filter(|chunk| chunk.state == ChunkState::Failed) {
                groups.entry(cause_text(&chunk)).or_insert((0, chunk)).0 += 1;
            }
        }
        let mut groups: Vec<(String, (u64, ChunkRecord))> = groups.into_iter().collect();
        groups.sort_by_key(|(_, (count, _))| std::cmp::Reverse(*count));
        let mut failures = Vec::new();
        for (position, (cause, (count, chunk))) in groups.into_iter().enumerate() {
            let line = if position < EXAMPLES_MAX {
                self.last_lines(&chunk, OutputStream::Error, 1).concat()
            } else {
                String::new()
            };
            failures.push(FailureGroup { cause, count, example: (job.array.number(chunk.chunk), line) });
        }
        Ok(failures)
    }

    /// The last lines that a chunk has written to a stream; none if storage does not answer.
    pub fn last_lines(&mut self, chunk: &ChunkRecord, stream: OutputStream, count: usize) -> Vec<String> {
        let bundle = chunk.result.as_ref().and_then(|result| result.bundle);
        let Some(address) = bundle.and_then(|bundle| bundle.stream(stream)) else { return Vec::new() };
        let length = address.piece.map_or(0, |(_, length)| length);
        let end = address.skip(length.saturating_sub(LAST_LINE_SIZE_MAX * count as u64));
        let bytes = end.and_then(|end| self.read_bytes(end).ok()).unwrap_or_default();
        let text = String::from_utf8_lossy(&bytes);
        // A progress bar overwrites its line.
        let shown = |line: &str| line.rsplit('\r').find(|part| !part.is_empty()).unwrap_or_default().to_owned();
        let lines: Vec<String> = text.trim_end().lines().map(shown).collect();
        lines[lines.len().saturating_sub(count)..].to_vec()
    }
}

/// Why a chunk failed, such as `exit 4`.
pub fn cause_text(chunk: &ChunkRecord) -> String {
    let result = chunk.result.as_ref();
    let number = result.and_then(|result| result.exit_code.or(result.signal));
    match (cause(chunk).unwrap_or("unknown"), number) {
        (cause @ ("exit" | "signal"), Some(number)) => format!("{cause} {number}"),
        (cause, _) => cause.to_owned(),
    }
}

/// Returns why a job is waiting or was aborted, if the job's own record shows the reason.
pub fn logged_reason(job: &JobRecord) -> Option<WaitReason> {
    let reason = |code, text| Some(WaitReason { code, text });
    let JobRecord { number, counts, control, .. } = job;
    if let Some(unmet) = job.unmet.filter(|_| job.state.is_terminal()) {
        let needs_success = job
            .after
            .iter()
            .any(|(kind, other)| *other == unmet && matches!(kind, DependencyKind::Ok | DependencyKind::Each));
        let text = match needs_success {
            true => format!(
                "it needs job {unmet}, which did not finish (aborted chunks: {}). See: zg job explain {unmet}",
                counts.aborted
            ),
            false => format!("job {unmet} did not meet the --after condition (aborted chunks: {})", counts.aborted),
        };
        return reason("dependency", text);
    }
    if job.state == JobState::Aborted && counts.failed > 0 {
        let (aborted, failed) = (counts.aborted, counts.failed);
        return reason("max_fails", format!("{aborted} chunks were aborted, because {failed} failed: see --max-fails"));
    }
    if job.state.is_terminal() || counts.waiting == 0 {
        return None;
    }
    if !job.copies.is_empty() {
        let copies: Vec<String> = job.copies.iter().map(u64::to_string).collect();
        let text = format!(
            "its copies run instead, and their outputs are compared: jobs {}. See: zg job explain {}",
            copies.join(", "),
            copies[0]
        );
        return reason("copies", text);
    }
    if control.is_held {
        return reason("held", format!("it is held; to start it: zg job release {number}"));
    }
    if let Some(begin_at) = control.begin_at {
        return reason("begin", format!("it begins at {}", begin_at.rfc3339()));
    }
    if job.blocked == counts.waiting {
        let jobs: Vec<String> = job.waits_for.iter().map(u64::to_string).collect();
        let word = if jobs.len() == 1 { "job" } else { "jobs" };
        return reason("dependency", format!("it waits for {word} {}", jobs.join(", ")));
    }
    if let Some(covered) = job.covered.filter(|covered| counts.running >= (*covered).into()) {
        let payer = job.payer.unwrap_or(job.owner);
        let reach = if covered == 0 { "no chunk".into() } else { format!("{covered} chunks at a time") };
        let text = format!(
            "the fund of {payer}'s protocol covers {reach} with this time limit. To add money: zg protocol fund AMOUNT \
             --owner {payer}"
        );
        return reason("fund", text);
    }
    if control.running_max.is_some_and(|max| counts.running >= max.into()) {
        return reason("cap", format!("{} chunks are running, which is the job's limit", counts.running));
    }
    None
}

/// Infers why a job is waiting from the state of the nodes and of the other jobs.
fn reason_of_workers(job: &JobRecord, nodes: &[NodeRecord], live: &[JobRecord], status: &StatusRecord) -> WaitReason {
    let primary = status.primary;
    let workers: Vec<&NodeRecord> = nodes.iter().filter(|node| node.role == Role::Worker).collect();
    let serves = |node: &&&NodeRecord| node.serves(job.owner);
    let up: Vec<&&NodeRecord> = workers.iter().filter(|node| node.state == NodeState::Up).filter(serves).collect();
    let names = |nodes: &[&&NodeRecord]| nodes.iter().map(|node| node.name.clone()).collect::<Vec<_>>().join(", ");
    let is_lost = |node: &NodeRecord| node.state == NodeState::Lost;
    if primary.is_none() || nodes.iter().any(|node| Some(node.node) == primary && is_lost(node)) {
        let text = "no load balancer is primary; another one takes over within seconds".to_owned();
        return WaitReason { code: "unknown", text };
    }
    if up.is_empty() {
        let draining: Vec<&&NodeRecord> = workers.iter().filter(|node| node.state == NodeState::Draining).collect();
        let text = match draining.is_empty() {
            true if workers.iter().any(|node| node.state == NodeState::Up) => {
                "no connected worker serves this account. See: zg node list".to_owned()
            }
            true => "no worker is connected. See: zg node list".to_owned(),
            false => format!("all workers are draining ({}); to use one again: zg node undrain NAME", names(&draining)),
        };
        return WaitReason { code: "no_worker", text };
    }
    let memory = job.control.memory.unwrap_or(0);
    let fits = |node: &&&NodeRecord| node.cpus_milli >= job.cpus_milli && node.memory >= memory;
    if !up.iter().any(fits) {
        let asked = format!("{} CPUs and {}", cpus_text(job.cpus_milli), size_text(memory));
        let has = |node: &&&NodeRecord| {
            format!("{}: {} CPUs, {}", node.name, cpus_text(node.cpus_milli), size_text(node.memory))
        };
        let all = up.iter().map(has).collect::<Vec<_>>().join("; ");
        return WaitReason {
            code: "resources",
            text: format!("a chunk needs {asked}, but no worker is that large ({all})"),
        };
    }
    let full: Vec<&&NodeRecord> = up.iter().filter(|node| status.full.contains(&node.node)).copied().collect();
    if full.len() == up.len() {
        return WaitReason { code: "resources", text: format!("the disks of all workers are full: {}", names(&full)) };
    }
    let mut storage = nodes.iter().filter(|node| node.role == Role::Storage).peekable();
    if storage.peek().is_some() && storage.all(is_lost) {
        let text = "no storage node responds, so inputs cannot be read. See: zg node list".to_owned();
        return WaitReason { code: "resources", text };
    }
    let is_ahead = |other: &&JobRecord| other.job != job.job && other.num_jobs.is_none() && other.counts.running > 0;
    let ahead: Vec<String> = live.iter().filter(is_ahead).map(|other| other.number.to_string()).collect();
    let text = match (ahead.len(), job.counts.running) {
        (0, 0) => "it will start in a moment".to_owned(),
        (0, running) => format!("all workers are busy with {running} of its chunks"),
        (1, _) => format!("the workers are busy with job {}", ahead[0]),
        (count, _) => format!("the workers are busy with {count} jobs: {}", ahead[..count.min(10)].join(", ")),
    };
    WaitReason { code: "priority", text }
}

/// Why a chunk failed, if it did.
pub fn cause(chunk: &ChunkRecord) -> Option<&'static str> {
    let reported = chunk.result.as_ref().map_or(Cause::None, |result| result.cause);
    match (chunk.state, reported) {
        // A lost worker reports no cause.
        (ChunkState::Failed, Cause::None) => Some(Cause::WorkerLost.word()),
        (ChunkState::Failed, cause) => Some(cause.word()),
        (
            ChunkState::Waiting
            | ChunkState::Running
            | ChunkState::Finished
            | ChunkState::Canceled
            | ChunkState::Aborted,
            _,
        ) => None,
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use wire::job::JobControl;
    use wire::record::ChunkCounts;
    use wire::{JobId, NodeId, WallTime};

    fn a_job(number: u64, counts: ChunkCounts) -> JobRecord {
        let record = JobRecord::new(JobId([number as u8; 16]), number, counts);
        JobRecord {
            state: JobState::Waiting,
            cpus_milli: 2_000,
            control: JobControl { memory: Some(1 << 30), ..record.control },
            ..record
        }
    }

    fn a_worker(name: &str, state: NodeState, cpus_milli: u32) -> NodeRecord {
        let node = NodeRecord::new(NodeId([1; 16]), Role::Worker);
        NodeRecord { name: name.into(), state, cpus_milli, memory: 2 << 30, ..node }
    }

    #[test]
    fn the_most_specific_reason_is_given() {
        let waiting = a_job(7, ChunkCounts { waiting: 4, ..ChunkCounts::default() });
        let control = |control| JobRecord { control, ..waiting.clone() };
        let busy = a_job(3, ChunkCounts { running: 2, ..ChunkCounts::default() });
        let running = ChunkCounts { waiting: 2, running: 2, ..ChunkCounts::default() };
        let (up, small) = (a_worker("w1", NodeState::Up, 4_000), a_worker("w2", NodeState::Up, 1_000));
        let draining = a_worker("w3", NodeState::Draining, 4_000);
        let cases: [(JobRecord, &[NodeRecord], &str, &str); 10] = [
            (JobRecord { copies: vec![7, 8], ..waiting.clone() }, &[], "copies", "jobs 7, 8"),
            (JobRecord { covered: Some(0), payer: "ann".parse().ok(), ..waiting.clone() }, &[], "fund", "ann"),
            (control(JobControl { is_held: true, ..JobControl::default() }), &[], "held", "zg job release 7"),
            (control(JobControl { begin_at: Some(WallTime(1)), ..JobControl::default() }), &[], "begin", "1970"),
            (JobRecord { blocked: 4, waits_for: vec![3, 5], ..waiting.clone() }, &[], "dependency", "jobs 3, 5"),
            (
                JobRecord { counts: running, ..control(JobControl { running_max: Some(2), ..JobControl::default() }) },
                std::slice::from_ref(&up),
                "cap",
                "2 chunks are running",
            ),
            (waiting.clone(), &[], "no_worker", "zg node list"),
            (waiting.clone(), std::slice::from_ref(&draining), "no_worker", "w3"),
            (waiting.clone(), std::slice::from_ref(&small), "resources", "2 CPUs and 1.0 GiB"),
            (waiting.clone(), std::slice::from_ref(&up), "priority", "job 3"),
        ];
        // A graph runs nothing itself.
        let graph = JobRecord { num_jobs: Some(1), ..a_job(2, busy.counts) };
        for (job, nodes, code, part) in cases {
            let live = [graph.clone(), busy.clone(), job.clone()];
            let workers = || reason_of_workers(&job, nodes, &live, &with_primary());
            let reason = logged_reason(&job).unwrap_or_else(workers);
            assert!(reason.code == code && reason.text.contains(part), "{reason:?}");
        }
        let ended = JobRecord { state: JobState::Aborted, unmet: Some(3), ..waiting };
        assert_eq!(logged_reason(&ended).map(|reason| reason.code), Some("dependency"));
        assert_eq!(reason_of_workers(&ended, &[], &[], &StatusRecord::default()).code, "unknown");
    }

    fn with_primary() -> StatusRecord {
        StatusRecord { primary: Some(NodeId([9; 16])), ..StatusRecord::default() }
    }

    #[test]
    fn the_reason_names_the_missing_node_or_resource() {
        let job = a_job(7, ChunkCounts { waiting: 4, ..ChunkCounts::default() });
        let worker = a_worker("w1", NodeState::Up, 4_000);
        let other = |node, role, state| NodeRecord { state, ..NodeRecord::new(NodeId([node; 16]), role) };
        let full = StatusRecord { full: vec![worker.node], ..with_primary() };
        for (node, status, code, part) in [
            (other(9, Role::LoadBalancer, NodeState::Lost), with_primary(), "unknown", "load balancer"),
            (other(8, Role::Storage, NodeState::Lost), with_primary(), "resources", "storage"),
            (other(8, Role::Storage, NodeState::Up), full, "resources", "disks of all workers are full: w1"),
            (other(8, Role::Storage, NodeState::Up), with_primary(), "priority", "in a moment"),
        ] {
            let reason = reason_of_workers(&job, &[worker.clone(), node], &[], &status);
            assert!(reason.code == code && reason.text.contains(part), "{reason:?}");
        }
    }
}
