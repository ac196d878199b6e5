//! Sends commands to workers: assignments, retracts and kills.
//!
//! Assignments and retracts have sequence numbers without gaps, and a number always stands for the same command. If the
//! range of an assignment has ended or was released before the worker answered, the number is sent again with an empty
//! range. If only a part of the range is affected, the worker is also asked for an inventory, because it may or may not
//! have processed the original assignment.

use content::SealedRange;
use wire::{ChunkRange, Duration, FixedPart, Hash, JobId, Kill, NodeId, Retract, WorkerRequest};

use super::log_view::JobView;
use super::worker_view::{Claim, HeldState, KILLS_MAX, NumberedCommand, UnansweredKill, UnansweredRetract, WorkerView};
use super::{Action, LoadBalancer, REPEAT_INTERVAL, Timer};

/// Maximum time until an unanswered command is sent again.
const RESEND_WAIT_MAX: Duration = Duration::from_secs(2);

impl LoadBalancer {
    /// Assigns an unheld range to a worker that has room for it.
    pub(super) fn assign(&mut self, node: NodeId, job: JobId, range: ChunkRange, attempt: u32) {
        let epoch = self.epoch().expect("only a primary assigns");
        let sealer = self.sealer(node);
        let worker = self.workers.get_mut(&node).expect("the worker is registered");
        let to = worker.peer.expect("the chosen worker is connected");
        let view = self.log.jobs.get(&job).expect("the chosen job has not ended");
        assert!(u64::from(range.count) <= worker.room_for(view), "{node} has no room for {range:?}");
        let sequence = worker.number(NumberedCommand::Assign { job, range, attempt });
        worker.held.set(job, range, HeldState { claim: Claim::Assigned { sequence }, attempt, is_started: false });
        worker.bodies.entry(job).or_insert(sequence);
        let frame = request_frame(sealer, worker, epoch, sequence, (job, range, attempt), Some(view));
        self.actions.push(Action::Send { to, frame });
        self.schedule_resend(node);
    }

    fn sealer(&self, worker: NodeId) -> Sealer {
        Sealer { node: self.config.node, worker, key: self.masters.seal_key() }
    }

    /// Retracts the chunks of `range` that have not started.
    pub(super) fn retract(&mut self, node: NodeId, job: JobId, range: ChunkRange) {
        let epoch = self.epoch().expect("only a primary retracts");
        let worker = self.workers.get_mut(&node).expect("the worker is registered");
        assert!(worker.retract.is_none(), "{node} has an unanswered retract");
        let sequence = worker.number(NumberedCommand::Retract { job, range });
        let retract = UnansweredRetract { sequence, job, range };
        worker.retract = Some(retract);
        if let Some(to) = worker.peer {
            let frame = retract_frame(self.config.node, worker, epoch, &retract);
            self.actions.push(Action::Send { to, frame });
        }
        self.schedule_resend(node);
    }

    fn schedule_resend(&mut self, node: NodeId) {
        let worker = self.workers.get_mut(&node).expect("the worker is registered");
        let resend_at = *worker.resend_at.get_or_insert(self.now + worker.resend_wait);
        self.timers.set_earlier(Timer::Resend, resend_at);
    }

    pub(super) fn resend_due(&mut self) {
        let is_due = |worker: &WorkerView| worker.resend_at.is_some_and(|at| at <= self.now);
        let due: Vec<NodeId> =
            self.workers.iter().filter(|(_, worker)| is_due(worker)).map(|(node, _)| *node).collect();
        for node in due {
            self.resend(node);
        }
        if let Some(at) = self.workers.values().filter_map(|worker| worker.resend_at).min() {
            self.timers.set(Timer::Resend, at);
        }
    }

    /// Sends all unanswered commands again, and the retract if only its `retract_answer` is missing.
    pub(super) fn resend(&mut self, node: NodeId) {
        let (us, sealer) = (self.config.node, self.sealer(node));
        let (Some(epoch), Some(worker)) = (self.epoch(), self.workers.get_mut(&node)) else { return };
        if worker.unanswered.is_empty() && worker.retract.is_none() {
            worker.resend_at = None;
            return;
        }
        worker.resend_wait = (worker.resend_wait * 2).min(RESEND_WAIT_MAX);
        worker.resend_at = Some(self.now + worker.resend_wait);
        let Some(to) = worker.peer else { return };
        let mut send = |frame| self.actions.push(Action::Send { to, frame });
        let mut partly_gone = None;
        for (&sequence, command) in &worker.unanswered {
            match *command {
                NumberedCommand::Assign { job, range, attempt } => {
                    let own = Claim::Assigned { sequence };
                    let held = worker.held.pieces(job, range).find(|(_, held)| held.claim == own);
                    let view = self.log.jobs.get(&job).filter(|_| held.is_some_and(|(piece, _)| piece == range));
                    if held.is_some() && view.is_none() {
                        partly_gone = Some(sequence);
                    }
                    send(request_frame(sealer, worker, epoch, sequence, (job, range, attempt), view));
                }
                NumberedCommand::Retract { job, range } => {
                    send(retract_frame(us, worker, epoch, &UnansweredRetract { sequence, job, range }));
                }
                NumberedCommand::Limit { job } => {
                    send(limit_frame(us, worker, epoch, sequence, job, self.log.jobs.get(&job)));
                }
            }
        }
        if let Some(retract) = worker.retract.as_ref().filter(|retract| retract.sequence <= worker.acked) {
            send(retract_frame(us, worker, epoch, retract));
        }
        worker.inventory_wanted = worker.inventory_wanted.max(partly_gone);
    }

    /// Sends the time limit of a job to all workers that hold chunks of it.
    pub(super) fn send_time_limit(&mut self, job: JobId) {
        let holders = self.workers.iter().filter(|(_, worker)| worker.held.job(job).is_some());
        for node in holders.map(|(node, _)| *node).collect::<Vec<NodeId>>() {
            self.send_time_limit_to(node, job);
        }
    }

    /// Sends a worker the time limit of a job. The limit also applies to running chunks.
    pub(super) fn send_time_limit_to(&mut self, node: NodeId, job: JobId) {
        let (epoch, us) = (self.epoch(), self.config.node);
        let worker = self.workers.get_mut(&node).expect("the worker is registered");
        // If the worker has sent no inventory in this epoch yet, the limit is sent when the first one arrives.
        let Some(epoch) = epoch.filter(|epoch| worker.inventory_epoch == *epoch) else { return };
        let sequence = worker.number(NumberedCommand::Limit { job });
        if let Some(to) = worker.peer {
            let frame = limit_frame(us, worker, epoch, sequence, job, self.log.jobs.get(&job));
            self.actions.push(Action::Send { to, frame });
        }
        self.schedule_resend(node);
    }

    /// Stops chunks that have ended in the log. The kill is repeated until the worker answers.
    pub(super) fn kill(&mut self, node: NodeId, job: JobId, range: ChunkRange) {
        let (Some(epoch), request) = (self.epoch(), self.number_request()) else { return };
        let Some(worker) = self.workers.get_mut(&node) else { return };
        let includes = |kill: &UnansweredKill| {
            kill.job == job && kill.range.first <= range.first && range.end() <= kill.range.end()
        };
        if worker.kills.values().any(includes) {
            return;
        }
        if worker.kills.len() == KILLS_MAX {
            // The next inventory lists the chunks that still run, and they are killed then.
            worker.inventory_wanted = Some(worker.next - 1);
            return;
        }
        let (index, after, resend_at) = (self.log.index, worker.next - 1, self.now + REPEAT_INTERVAL);
        let kill = UnansweredKill { job, range, index, after, resend_at };
        worker.kills.insert(request, kill);
        if let Some(to) = worker.peer {
            self.actions.push(Action::Send { to, frame: kill_frame(self.config.node, epoch, request, &kill) });
        }
    }

    pub(super) fn resend_kills(&mut self, node: NodeId) {
        let (Some(epoch), Some(worker)) = (self.epoch(), self.workers.get_mut(&node)) else { return };
        let Some(to) = worker.peer else { return };
        for (request, kill) in worker.kills.iter_mut().filter(|(_, kill)| kill.resend_at <= self.now) {
            kill.resend_at = self.now + REPEAT_INTERVAL;
            self.actions.push(Action::Send { to, frame: kill_frame(self.config.node, epoch, *request, kill) });
        }
    }
}

/// The load balancer and a worker, with the key that seals the worker's assignments.
#[derive(Clone, Copy)]
struct Sealer {
    node: NodeId,
    worker: NodeId,
    key: Hash,
}

/// Encodes a `worker_request`. It includes the job's body if `worker.bodies` names this sequence number for it. If
/// `view` is `None`, the request has no chunks and only fills the gap in the sequence numbers.
fn request_frame(
    sealer: Sealer,
    worker: &WorkerView,
    epoch: u64,
    sequence: u64,
    (job, range, attempt): (JobId, ChunkRange, u32),
    view: Option<&JobView>,
) -> Vec<u8> {
    let empty = WorkerRequest {
        job_uuid: job,
        first: range.first,
        count: 0,
        epoch,
        sequence,
        worker_boot: worker.boot,
        is_known: true,
        ..WorkerRequest::DEFAULT
    };
    let us = sealer.node;
    let Some(view) = view else { return empty.frame(us, &[]) };
    let (count, chunk_count, job_number) = (range.count, view.chunk_count, view.number);
    let (memory, time_limit_ms) = (view.control.memory.unwrap_or(0), view.time_limit_ms());
    let sealed = SealedRange { job, range, attempt, epoch, worker: sealer.worker };
    let seal = content::seal(sealer.key, &sealed).mac;
    let mut user_name = [0; 32];
    let name = view.owner.user_name.as_deref().unwrap_or_default().as_bytes();
    user_name[..name.len().min(32)].copy_from_slice(&name[..name.len().min(32)]);
    let limits = WorkerRequest { memory, time_limit_ms, ..empty };
    let of_job =
        WorkerRequest { chunk_count, job_number, user_id: view.owner.user_id.unwrap_or(0), user_name, ..limits };
    let known = WorkerRequest { count, attempt, seal, ..of_job };
    if worker.bodies.get(&job) != Some(&sequence) {
        return known.frame(us, &[]);
    }
    let (program_length, num_input_files) = (view.program_length, view.num_input_files);
    WorkerRequest { program_length, num_input_files, is_known: false, ..known }.frame(us, view.body())
}

/// Encodes a `worker_request` that has no chunks and sets the time limit of a job. If `view` is `None`, the request
/// changes nothing.
fn limit_frame(
    us: NodeId,
    worker: &WorkerView,
    epoch: u64,
    sequence: u64,
    job: JobId,
    view: Option<&JobView>,
) -> Vec<u8> {
    let fixed = WorkerRequest {
        job_uuid: job,
        count: 0,
        epoch,
        sequence,
        worker_boot: worker.boot,
        is_known: true,
        time_limit_ms: view.map_or(0, JobView::time_limit_ms),
        ..WorkerRequest::DEFAULT
    };
    fixed.frame(us, &[])
}

fn retract_frame(us: NodeId, worker: &WorkerView, epoch: u64, retract: &UnansweredRetract) -> Vec<u8> {
    let fixed = Retract {
        job_uuid: retract.job,
        first: retract.range.first,
        count: retract.range.count,
        epoch,
        sequence: retract.sequence,
        worker_boot: worker.boot,
        ..Retract::DEFAULT
    };
    fixed.frame(us, &[])
}

fn kill_frame(us: NodeId, epoch: u64, request: u64, kill: &UnansweredKill) -> Vec<u8> {
    let fixed = Kill {
        request,
        job_uuid: kill.job,
        first: kill.range.first,
        count: kill.range.count,
        epoch,
        index: kill.index,
        ..Kill::DEFAULT
    };
    fixed.frame(us, &[])
}
