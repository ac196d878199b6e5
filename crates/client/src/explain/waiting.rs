//! Explains why the chunks of a job are waiting.

pub mod nodes;

use job::looks_private;
use wire::allocator::{AllocatorPlan, AllocatorRecord};
use wire::change::JobStep;
use wire::explanation::{Explanation, Obstacle, OccupiedWorker, PausedWorker, RefusingWorker};
use wire::record::{JobRecord, NodeRecord};
use wire::workspace::FileRequest;
use wire::{
    ChunkState, DependencyKind, Duration, ExplainJob, FixedPart, JobId, JobState, Record, ToClient,
};

use crate::admin::usage::{hours, hours_text};
use crate::jobs::fit::no_worker_text;
use crate::quantity::{age_text, size_text};
use crate::{ClientError, Connection};
use nodes::{reason_of_nodes, unhealthy_text};

/// Why no more chunks of a job can start now.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WaitReason {
    /// `dependency`, `redundant_runs`, `held`, `begin`, `budget`, `fund`, `cap`, `max_fails`,
    /// `no_worker`, `resources`, `quota`, `pool`, `allocation`, `priority`, `reserved`, `paused`,
    /// `occupied`, `retry`, `stopping`, `file_request` or `unknown`.
    pub code: &'static str,
    pub text: String,
    /// The answer of the primary load balancer, if it was asked.
    pub queue: Option<Explanation>,
}

impl WaitReason {
    fn new(code: &'static str, text: impl Into<String>) -> Self {
        Self {
            code,
            text: text.into(),
            queue: None,
        }
    }

    /// Returns sentences about the job's position in the queue, its earliest start, and the workers
    /// on which it fails.
    pub fn details(&self) -> Vec<String> {
        let Some(queue) = &self.queue else {
            return Vec::new();
        };

        let mut lines = Vec::new();
        if matches!(self.code, "priority" | "reserved") {
            let share = queue.share as f64 / 1e7;
            let weight = wire::resources::thousandths_text(queue.weight);
            lines.push(match (queue.accounts_ahead, queue.jobs_ahead) {
                (0, 0) => {
                    "queue position: first for now; accounts move up when their chunks end".into()
                }
                (accounts, jobs) => format!(
                    "queue position: behind {accounts} other accounts and {jobs} of your jobs"
                ),
            });
            lines.push(format!(
                "share: the account has {share:.1} % of the recent use, with weight {weight}"
            ));
        }

        if let Some(name) = &queue.kept_worker {
            lines.push(format!(
                "worker reserved for it while it is first in the queue: {name}"
            ));
        }
        if let Some(name) = &queue.open_ended_worker {
            lines.push(format!(
                "worker {name} is not reserved for it, because chunks without a time limit have \
                 run there for too long; other jobs may go first"
            ));
        }
        if let Some(time) = queue.capacity_in_ms.map(age_text) {
            lines.push(format!(
                "expected start: in {time}, based on current time limits, unless a new job goes first"
            ));
        }

        for OccupiedWorker {
            name,
            gpus,
            memory_left,
        } in &queue.occupied_workers
        {
            if let Some(gpus) = gpus {
                lines.push(format!(
                    "on worker {name}, other programs use the memory of {gpus} of the offered GPUs; \
                     nvidia-smi shows them there"
                ));
            }
            if let Some(memory) = memory_left.map(size_text) {
                lines.push(format!(
                    "on worker {name}, the system and other programs leave {memory} of memory for \
                     all chunks; a smaller --mem may fit"
                ));
            }
        }
        for PausedWorker {
            name,
            failures,
            is_suspect,
        } in &queue.paused_workers
        {
            let suspect = if *is_suspect {
                "; the worker is suspect"
            } else {
                ""
            };
            lines.push(format!(
                "the account's last {failures} chunks on worker {name} have failed, so the worker gets only one of them at a time{suspect}"
            ));
        }
        for name in &queue.unreadable_on {
            lines.push(format!(
                "worker {name} cannot decode the job: install the masters' release there, then \
                 zg node restart {name}"
            ));
        }
        // If no eligible worker is left, the obstacle already includes these reasons.
        if !matches!(queue.obstacle, Obstacle::NoWorker { .. }) {
            for RefusingWorker { name, why } in &queue.refused_by {
                lines.push(format!("worker {name} {why}"));
            }
        }
        lines
    }
}

/// Maximum number of waiting chunks for which a job is checked for pending retries.
const RETRIES_SHOWN_MAX: u64 = 1_000;

/// The interval at which the query to the primary load balancer is repeated, and the time after
/// which it is abandoned.
const EXPLAIN_INTERVAL: Duration = Duration::from_secs(1);
const EXPLAIN_TIMEOUT: Duration = Duration::from_secs(3);

impl Connection {
    /// Returns why chunks of the job are waiting. `None` if all of them are running or have ended
    /// normally.
    pub fn wait_reason(&mut self, job: &JobRecord) -> Result<Option<WaitReason>, ClientError> {
        if let Some(reason) = self
            .file_request_reason(job)?
            .or_else(|| logged_reason(job))
        {
            return Ok(Some(reason));
        }
        if let Some(reason) = capacity_reason(job) {
            return Ok(Some(reason));
        }
        if job.state.is_terminal() || job.counts.waiting == job.blocked {
            return Ok(None);
        }

        let status = self.status()?;
        let nodes = self.nodes()?;
        if let Some(reason) = reason_of_nodes(job, &nodes, &status) {
            let planned = if reason.code == "no_worker" {
                self.allocation_reason(job)?
            } else {
                None
            };
            return Ok(Some(planned.unwrap_or(reason)));
        }

        let Some(queue) = self.ask_primary(job.job)? else {
            return Ok(Some(WaitReason::new(
                "unknown",
                "the primary load balancer does not answer. See: zg status",
            )));
        };

        let mut reason = reason_of_obstacle(job, &queue.obstacle, &nodes);
        match queue.obstacle {
            Obstacle::None => reason = self.retry_reason(job)?.unwrap_or(reason),
            Obstacle::NoWorker { .. } => reason = self.allocation_reason(job)?.unwrap_or(reason),
            Obstacle::Scarce { .. } | Obstacle::Occupied { .. } => {
                reason.text.extend(
                    self.allocation_reason(job)?
                        .map(|planned| format!(". Meanwhile {}", planned.text)),
                );
            }
            _ => {}
        }
        Ok(Some(WaitReason {
            queue: Some(queue),
            ..reason
        }))
    }

    /// Returns a reason if chunks are waiting for a workspace file, and this account may see which
    /// file.
    fn file_request_reason(&mut self, job: &JobRecord) -> Result<Option<WaitReason>, ClientError> {
        if job.open_file_requests == 0 || job.owner != self.own_account()? {
            return Ok(None);
        }
        let open = self.workspace_update(job.job, u32::MAX)?.open;
        let workspace = self.definition(job)?.spec.project.workspace;
        let Some((oldest, workspace)) = open.iter().max_by_key(|it| it.age_ms).zip(workspace)
        else {
            return Ok(None);
        };

        let computer = &workspace.origin.name;
        let restart = format!(
            "That computer must be on; if it was off, run there: zg wait {}",
            job.number
        );
        let text = match FileRequest::decode(&oldest.path) {
            // The request may be for a directory, whose subject covers a file of that name too.
            Some(FileRequest::Content(path)) => format!(
                "chunks wait for {} from {computer}. {restart}. If the file needs your consent: {}",
                wire::bytes_text(&oldest.path),
                job::allow_command(&workspace, path, !looks_private(path))
            ),
            Some(FileRequest::Range { path, .. }) => format!(
                "chunks wait for a part of {} from {computer}. {restart}",
                wire::bytes_text(path.as_os_str().as_encoded_bytes())
            ),
            Some(FileRequest::Lookup(path)) => format!(
                "chunks wait for {computer} to look up {}. {restart}",
                wire::bytes_text(path.as_os_str().as_encoded_bytes())
            ),
            None => return Ok(None),
        };
        Ok(Some(WaitReason::new("file_request", text)))
    }

    /// Returns a reason if an allocator can start workers for the job.
    fn allocation_reason(&mut self, job: &JobRecord) -> Result<Option<WaitReason>, ClientError> {
        let allocators = self.allocators(Some(job.job))?;
        let Some(AllocatorRecord { plan, .. }) = allocators.iter().max_by_key(|it| it.plan.queued)
        else {
            return Ok(None);
        };

        let AllocatorPlan {
            system,
            queued,
            running,
            allocations_max,
            ..
        } = plan;
        let text = match queued {
            0 if running >= allocations_max => {
                format!("zg alloc {system} has its maximum of {running} allocations")
            }
            0 => format!(
                "zg alloc {system} submits allocations when they are needed; its output shows any failures"
            ),
            1 => format!("1 allocation is queued in {system}, and {running} are running"),
            _ => format!("{queued} allocations are queued in {system}, and {running} are running"),
        };
        Ok(Some(WaitReason::new("allocation", text)))
    }

    /// Asks the primary load balancer why a job waits. `None` if it does not answer in time.
    fn ask_primary(&mut self, job: JobId) -> Result<Option<Explanation>, ClientError> {
        let sender = self.cluster.node;
        let end = self.clock.now() + EXPLAIN_TIMEOUT;
        let timeout = self.query_timeout;
        let frame = self.request_until(Some(end), EXPLAIN_INTERVAL, timeout, |request| {
            ExplainJob {
                request,
                job_uuid: job,
                ..ExplainJob::DEFAULT
            }
            .frame(sender, b"")
        })?;
        match frame.as_deref().map(ToClient::decode).transpose()? {
            None => Ok(None),
            Some(ToClient::JobExplained(_, body)) => {
                Ok(Some(Explanation::from_record_lenient(body)?))
            }
            Some(_) => Err(ClientError::Protocol(
                "unexpected message in answer to explain_job".into(),
            )),
        }
    }

    /// Returns a warning if `changes` extend the job's time limit, but some of its running chunks
    /// cannot use the extra time.
    pub fn extension_warning(
        &mut self,
        job: &JobRecord,
        changes: &[JobStep],
    ) -> Result<Option<String>, ClientError> {
        let mut control = job.control;
        for change in changes {
            change.apply(&mut control);
        }
        let [before, after] = [job.control, control].map(|it| it.time_limit_ms.unwrap_or(u64::MAX));
        if after <= before || job.counts.running == 0 {
            return Ok(None);
        }

        let count = self.ask_primary(job.job)?.map_or(0, |it| it.backfilled);
        Ok((count > 0).then(|| {
            format!(
                "{count} of the running chunks of job {} cannot be extended, because they use resources that are reserved for another job. At their old time limit, they are requeued",
                job.number
            )
        }))
    }

    /// Returns a reason if all waiting chunks have failed before and are waiting for a retry.
    fn retry_reason(&mut self, job: &JobRecord) -> Result<Option<WaitReason>, ClientError> {
        if job.counts.waiting > RETRIES_SHOWN_MAX || job.counts.running > 0 {
            return Ok(None);
        }

        let mut chunks = self.chunks(job.job)?;
        chunks.retain(|chunk| chunk.state == ChunkState::Waiting);
        let Some(first) = chunks
            .first()
            .filter(|_| chunks.iter().all(|chunk| chunk.failures > 0))
        else {
            return Ok(None);
        };

        let count = chunks.len();
        let number = job.array.number(first.chunk);
        let logs = format!(
            "zg job logs {}.{number} --attempt {}",
            job.number,
            first.attempt - 1
        );
        let chunks = match count {
            1 => "1 chunk has failed and is".to_owned(),
            _ => format!("{count} chunks have failed and are"),
        };
        let text = format!("{chunks} waiting to be retried. See: {logs}");
        Ok(Some(WaitReason::new("retry", text)))
    }
}

/// Returns why a job is waiting or was aborted, if the job's own record shows the reason.
pub fn logged_reason(job: &JobRecord) -> Option<WaitReason> {
    if job.state.is_terminal() {
        abort_reason(job)
    } else if job.state == JobState::Stopping {
        let text = format!(
            "its programs have not all exited yet. They may take up to --grace; programs on an unresponsive worker are abandoned after a timeout. See: zg chunk list {}",
            job.number
        );
        Some(WaitReason::new("stopping", text))
    } else if job.open_file_requests > 0 {
        let text = format!(
            "chunks wait for files from its owner's computer. See: zg explain {}",
            job.number
        );
        Some(WaitReason::new("file_request", text))
    } else if job.counts.waiting == 0 {
        None
    } else {
        start_reason(job)
            .or_else(|| budget_reason(job))
            .or_else(|| fund_reason(job))
            .or_else(|| cap_reason(job))
    }
}

/// Returns why chunks of an ended job were aborted.
fn abort_reason(job: &JobRecord) -> Option<WaitReason> {
    let aborted = job.counts.aborted;
    if let Some(unmet) = job.unmet {
        let needs_success = job.after.iter().any(|after| {
            after.job == unmet && matches!(after.kind, DependencyKind::Ok | DependencyKind::Each)
        });
        let text = if needs_success {
            format!(
                "it needs job {unmet}, which did not finish (aborted chunks: {aborted}). See: \
                 zg job explain {unmet}"
            )
        } else {
            format!("job {unmet} did not meet the --after condition (aborted chunks: {aborted})")
        };
        return Some(WaitReason::new("dependency", text));
    }

    let failed = job.counts.failed;
    // The counts of a graph include the chunks that its dependencies have aborted.
    if job.state == JobState::Aborted && failed > 0 && job.num_jobs.is_none() {
        let text =
            format!("{aborted} chunks were aborted, because {failed} failed: see --max-fails");
        return Some(WaitReason::new("max_fails", text));
    }
    None
}

/// Returns a reason if chunks have run, and storage may have no disk space for their results.
fn capacity_reason(job: &JobRecord) -> Option<WaitReason> {
    let has_begun = job.started_at.is_some() || job.counts.running > 0;
    let may_wait = job.is_storage_full && has_begun && !job.state.is_terminal();

    let text = "a storage node is full, so results wait on their workers until it has disk space. For the largest jobs: zg doctor";
    may_wait.then(|| WaitReason::new("storage_full", text))
}

/// Returns a reason if the job's own options keep it from starting.
fn start_reason(job: &JobRecord) -> Option<WaitReason> {
    if job.is_held_by_budget {
        let text = format!(
            "it is held, because its chunks were stopped when they exceeded a budget (zg budget \
             list); to start them again: zg job release {}",
            job.number
        );
        return Some(WaitReason::new("held", text));
    }

    if !job.redundant_runs.is_empty() && job.over_budget.is_none() {
        let redundant_runs: Vec<String> = job.redundant_runs.iter().map(u64::to_string).collect();
        let text = format!(
            "its redundant runs execute instead, and their outputs are compared: jobs {}. See: zg job explain {}",
            redundant_runs.join(", "),
            redundant_runs[0]
        );
        return Some(WaitReason::new("redundant_runs", text));
    }

    if job.control.is_held {
        let text = format!("it is held; to start it: zg job release {}", job.number);
        return Some(WaitReason::new("held", text));
    }
    if let Some(begin_at) = job.control.begin_at {
        let text = format!("it begins at {}", begin_at.rfc3339());
        return Some(WaitReason::new("begin", text));
    }

    if job.blocked == job.counts.waiting {
        let jobs: Vec<String> = job.waits_for.iter().map(u64::to_string).collect();
        let word = if jobs.len() == 1 { "job" } else { "jobs" };
        let text = format!("it waits for {word} {}", jobs.join(", "));
        return Some(WaitReason::new("dependency", text));
    }
    None
}

fn budget_reason(job: &JobRecord) -> Option<WaitReason> {
    let record = job.over_budget?;
    let used = hours_text(hours(record.used_us));
    let limit = hours_text(hours(record.budget.limit_us));
    let state = if record.is_used_up() {
        "is used up:"
    } else {
        "does not cover the next minute of another chunk: it has used"
    };
    let text = format!(
        "the budget of {holder} {state} {used} of {limit} {unit} per {period}. An operator can raise it: \
         zg budget set {holder} AMOUNT {unit} --per {period}",
        holder = record.holder,
        unit = record.unit,
        period = record.budget.period
    );
    Some(WaitReason::new("budget", text))
}

fn fund_reason(job: &JobRecord) -> Option<WaitReason> {
    let covered = job.covered?;
    if job.counts.running < u64::from(covered) {
        return None;
    }

    let payer = job.payer.unwrap_or(job.owner);
    let reach = if covered == 0 {
        "no chunk".into()
    } else {
        format!("only {covered} chunks")
    };
    let (fund, command) = match job.project {
        Some(project) => (
            format!("project {project}"),
            format!("zg project fund {project} AMOUNT"),
        ),
        None => (
            format!("{payer}'s protocol"),
            format!("zg ledger protocol fund AMOUNT --owner {payer}"),
        ),
    };

    let text =
        format!("the fund of {fund} covers the next minute of {reach}. To add money: {command}");
    Some(WaitReason::new("fund", text))
}

fn cap_reason(job: &JobRecord) -> Option<WaitReason> {
    let running = job.counts.running;
    if running < u64::from(job.control.running_max?) {
        return None;
    }
    let text = match running {
        1 => "1 chunk is running, which is the job's limit".to_owned(),
        _ => format!("{running} chunks are running, which is the job's limit"),
    };
    Some(WaitReason::new("cap", text))
}

/// The text of the wait reason if the load balancer reports no obstacle.
pub const ABOUT_TO_START: &str = "it is about to start";

/// Formats the obstacle that the primary load balancer reported.
fn reason_of_obstacle(job: &JobRecord, obstacle: &Obstacle, nodes: &[NodeRecord]) -> WaitReason {
    match obstacle {
        Obstacle::None => WaitReason::new("priority", ABOUT_TO_START),
        Obstacle::TakeOver => WaitReason::new(
            "unknown",
            "a load balancer is taking over, which takes some seconds",
        ),
        Obstacle::NoWorker { why } => {
            let why = no_worker_text(why, &job.requirements.nodes, nodes, job.owner);
            let error = unhealthy_text(nodes, job.owner);
            WaitReason::new("resources", format!("{why}{error}. See: zg node list"))
        }
        Obstacle::RunningMax => {
            WaitReason::new("cap", "the job has reached its limit of running chunks")
        }
        Obstacle::Quota {
            kind,
            held,
            limit,
            each,
            kept,
        } => {
            let owner = job.owner;
            let mut text = format!(
                "the quota '{kind}' of {owner} is {}, and its chunks hold {}; one more counts as {}",
                kind.text(*limit),
                kind.text(*held),
                kind.text(*each),
            );
            if *kept > 0 {
                text += &format!(", and earlier jobs wait for {}", kind.text(*kept));
            }
            WaitReason::new("quota", text)
        }
        Obstacle::Pool {
            name,
            held,
            size,
            kept,
        } => {
            let mut text = format!("chunks hold {held} of the {size} in the pool '{name}'");
            if *kept > 0 {
                text += &format!(", and earlier jobs wait for {kept}");
            }
            WaitReason::new("pool", text)
        }
        Obstacle::Scarce { resource } => WaitReason::new(
            "priority",
            format!("the workers are busy; they lack free {resource}"),
        ),
        Obstacle::Kept {
            worker,
            time_limit_ms,
        } => {
            let mut text =
                format!("{worker} has free resources, but is reserved for an earlier job");
            if let Some(limit_ms @ 1_000..) = *time_limit_ms {
                text += &format!("; a --time-limit of up to {}s fits now", limit_ms / 1_000);
            }
            WaitReason::new("reserved", text)
        }
        Obstacle::KeptForGpus { worker } => WaitReason::new(
            "reserved",
            format!(
                "{worker} has free resources, but reserves them for its idle GPUs; --preemptible may use them"
            ),
        ),
        Obstacle::Occupied { resource } => WaitReason::new(
            "occupied",
            format!("programs outside the cluster are using the {resource} that it needs"),
        ),
        Obstacle::Paused => WaitReason::new(
            "paused",
            "the account's chunks keep failing on the workers that have free resources",
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use wire::job::JobControl;
    use wire::record::{ChunkCounts, StatusRecord};
    use wire::{JobId, NodeId, NodeState, Role, WallTime};

    pub(super) fn a_job(number: u64, counts: ChunkCounts) -> JobRecord {
        let record = JobRecord::new(JobId([number as u8; 16]), number, counts);
        JobRecord {
            state: JobState::Waiting,
            cpus_milli: 2_000,
            control: JobControl {
                memory: Some(1 << 30),
                ..record.control
            },
            ..record
        }
    }

    pub(super) fn a_worker(name: &str, state: NodeState, cpus_milli: u32) -> NodeRecord {
        let node = NodeRecord::new(NodeId([1; 16]), Role::Worker);
        NodeRecord {
            name: name.into(),
            state,
            cpus_milli,
            memory: 2 << 30,
            ..node
        }
    }

    #[test]
    fn a_job_for_a_draining_worker_is_not_told_that_there_is_none() {
        let mut job = a_job(7, ChunkCounts::default());
        job.requirements.nodes.insert("w1".into());
        let why = "no worker has the name w1".to_owned();
        let nodes = [
            a_worker("w1", NodeState::Draining, 1_000),
            a_worker("w2", NodeState::Up, 1_000),
        ];

        let reason = reason_of_obstacle(&job, &Obstacle::NoWorker { why }, &nodes);
        assert_eq!(
            reason.text,
            "it can run only on w1 (draining). See: zg node list"
        );
    }

    #[test]
    fn the_most_specific_reason_is_given() {
        let waiting = a_job(
            7,
            ChunkCounts {
                waiting: 4,
                ..ChunkCounts::default()
            },
        );
        let control = |control| JobRecord {
            control,
            ..waiting.clone()
        };

        let running = ChunkCounts {
            waiting: 2,
            running: 2,
            ..ChunkCounts::default()
        };
        let up = a_worker("w1", NodeState::Up, 4_000);
        let draining = a_worker("w3", NodeState::Draining, 4_000);
        let unready = a_worker("w4", NodeState::Unready, 4_000);
        let cases: [(JobRecord, &[NodeRecord], &str, &str); 9] = [
            (waiting.clone(), &[unready], "no_worker", "load balancer"),
            (
                JobRecord {
                    redundant_runs: vec![7, 8],
                    ..waiting.clone()
                },
                &[],
                "redundant_runs",
                "jobs 7, 8",
            ),
            (
                JobRecord {
                    covered: Some(0),
                    payer: "ann".parse().ok(),
                    ..waiting.clone()
                },
                &[],
                "fund",
                "ann",
            ),
            (
                control(JobControl {
                    is_held: true,
                    ..JobControl::default()
                }),
                &[],
                "held",
                "zg job release 7",
            ),
            (
                control(JobControl {
                    begin_at: Some(WallTime(1)),
                    ..JobControl::default()
                }),
                &[],
                "begin",
                "1970",
            ),
            (
                JobRecord {
                    blocked: 4,
                    waits_for: vec![3, 5],
                    ..waiting.clone()
                },
                &[],
                "dependency",
                "jobs 3, 5",
            ),
            (
                JobRecord {
                    counts: running,
                    ..control(JobControl {
                        running_max: Some(2),
                        ..JobControl::default()
                    })
                },
                std::slice::from_ref(&up),
                "cap",
                "2 chunks are running",
            ),
            (waiting.clone(), &[], "no_worker", "zg node list"),
            (
                waiting.clone(),
                std::slice::from_ref(&draining),
                "no_worker",
                "w3",
            ),
        ];

        for (job, nodes, code, part) in cases {
            let reason = logged_reason(&job)
                .or_else(|| reason_of_nodes(&job, nodes, &with_primary()))
                .expect("a reason");
            assert!(
                reason.code == code && reason.text.contains(part),
                "{reason:?}"
            );
        }

        let ended = JobRecord {
            state: JobState::Aborted,
            unmet: Some(3),
            ..waiting
        };
        assert_eq!(
            logged_reason(&ended).map(|reason| reason.code),
            Some("dependency")
        );
        assert_eq!(
            reason_of_nodes(&ended, &[], &StatusRecord::default()).map(|reason| reason.code),
            Some("unknown")
        );
    }

    pub(super) fn with_primary() -> StatusRecord {
        StatusRecord {
            primary: Some(NodeId([9; 16])),
            ..StatusRecord::default()
        }
    }
}
