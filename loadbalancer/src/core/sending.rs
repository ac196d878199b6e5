//! Sends commands to workers: assignments, retracts and kills.
//!
//! Assignments and retracts have sequence numbers without gaps, and a number always stands for the
//! same command. If the range of an assignment has ended or was released before the worker
//! answered, the number is sent again with an empty range. If only a part of the range is affected,
//! the worker is also asked for an inventory, because it may or may not have processed the original
//! assignment.

use content::SealedRange;
use wire::{ChunkRange, Duration, FixedPart, Hash, JobId, Kill, NodeId, Retract, WorkerRequest};

use super::load::SentRange;
use super::log_view::JobView;
use super::placement::ChosenChunks;
use super::worker_view::{
    Claim, HeldState, KILLS_MAX, NumberedCommand, UnansweredKill, UnansweredRetract, WorkerView,
};
use super::{Action, LoadBalancer, REPEAT_INTERVAL};

/// Maximum time until an unanswered command is sent again.
const RESEND_WAIT_MAX: Duration = Duration::from_secs(2);

impl LoadBalancer {
    /// Assigns at most `count_max` unheld chunks to a worker that has enough free resources for
    /// them, and returns their number. See `SentRange` for the last two parameters.
    pub(super) fn assign(
        &mut self,
        node: NodeId,
        job: JobId,
        count_max: u64,
        behind: Option<u32>,
        is_backfill: bool,
    ) -> u64 {
        let (range, attempt) = self.take_chunks(node, job, count_max);
        self.send_chunks(node, job, range, attempt, behind, is_backfill);
        range.count.into()
    }

    /// Chooses at most `count_max` unheld chunks for a worker, and returns them with their attempt.
    pub(super) fn take_chunks(
        &mut self,
        node: NodeId,
        job: JobId,
        count_max: u64,
    ) -> (ChunkRange, u32) {
        let is_probe = self
            .slowing(&self.workers[&node], &self.log.jobs[&job])
            .is_some();
        let chosen = self.choose_chunks(job, node).map(ChosenChunks::range);
        let worker = self
            .workers
            .get_mut(&node)
            .expect("the worker is registered");
        let view = self
            .log
            .jobs
            .get_mut(&job)
            .expect("the chosen job has not ended");

        let account = view.owner.account;
        view.turn = self.indexes.order.on_served(account, view.turn);
        view.is_overdue = false;
        self.indexes.precedence.on_served(job);
        if let Some(window) = worker.windows.get_mut(&account) {
            window.is_probed |= is_probe;
        }

        // Chunks that have failed on this worker are left for other workers that run the job.
        let is_choosy = is_probe || view.holding > u64::from(worker.load.holding(job));
        let run = chosen
            .or_else(|| view.next_in_order(node, is_choosy))
            .expect("the job waits");
        view.take_unheld(run, count_max)
    }

    /// Sends chunks from `take_chunks` to a worker that has enough free resources for them.
    pub(super) fn send_chunks(
        &mut self,
        node: NodeId,
        job: JobId,
        range: ChunkRange,
        attempt: u32,
        behind: Option<u32>,
        is_backfill: bool,
    ) {
        let epoch = self.epoch().expect("only a primary assigns");
        let sealer = self.sealer(node);
        let worker = self.workers.get_mut(&node).expect("it was chosen");
        let to = worker.peer.expect("the chosen worker is connected");
        let view = self.log.jobs.get_mut(&job).expect("it was chosen");

        let need = view.need_on(&worker.kind);
        let capacity = if behind.is_some() {
            u64::MAX
        } else {
            worker
                .load
                .capacity
                .for_chunk(need.is_preemptible)
                .count_of(&need)
        };
        assert!(
            (1..=capacity.min(worker.load.chunks)).contains(&range.count.into()),
            "{node} has no capacity for {range:?}"
        );

        let sent = SentRange {
            job,
            range,
            attempt,
            need,
            behind,
            ends_at: view.end_after(self.now),
            is_backfill,
        };
        let sequence = worker.number(NumberedCommand::Assign(sent.clone()));

        worker.held.set(
            job,
            range,
            HeldState {
                claim: Claim::Assigned { sequence },
                attempt,
                is_started: false,
            },
        );
        view.holders.insert(range, node);
        view.has_body.insert(node);
        worker.bodies.entry(job).or_insert(sequence);

        let frame = request_frame(sealer, worker, epoch, sequence, &sent, Some(view));
        self.actions.push(Action::Send { to, frame });
        self.record_data(node, job, range);
        self.schedule_resend(node);
        self.touch_job(job);
    }

    fn sealer(&self, worker: NodeId) -> Sealer {
        Sealer {
            node: self.config.node,
            worker,
            key: self.masters.seal_key(),
        }
    }

    /// Retracts the chunks of `range` that have not started.
    pub(super) fn retract(&mut self, node: NodeId, job: JobId, range: ChunkRange) {
        let epoch = self.epoch().expect("only a primary retracts");
        let worker = self
            .workers
            .get_mut(&node)
            .expect("the worker is registered");
        assert!(worker.retract.is_none(), "{node} has an unanswered retract");
        let sequence = worker.number(NumberedCommand::Retract { job, range });
        let retract = UnansweredRetract {
            sequence,
            job,
            range,
        };
        worker.retract = Some(retract);
        if let Some(to) = worker.peer {
            let frame = retract_frame(self.config.node, worker, epoch, &retract);
            self.actions.push(Action::Send { to, frame });
        }
        self.schedule_resend(node);
    }

    fn schedule_resend(&mut self, node: NodeId) {
        let worker = self
            .workers
            .get_mut(&node)
            .expect("the worker is registered");
        worker
            .resend_at
            .get_or_insert(self.now + worker.resend_wait);
        self.touch_worker(node);
    }

    /// Sends all unanswered commands again, and the retract if only its `retract_answer` is
    /// missing.
    pub(super) fn resend(&mut self, node: NodeId) {
        let us = self.config.node;
        let sealer = self.sealer(node);
        let (Some(epoch), Some(worker)) = (self.epoch(), self.workers.get_mut(&node)) else {
            return;
        };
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
                NumberedCommand::Assign(ref sent @ SentRange { job, range, .. }) => {
                    let own = Claim::Assigned { sequence };
                    let held = worker
                        .held
                        .pieces(job, range)
                        .find(|(_, held)| held.claim == own);
                    let view = self
                        .log
                        .jobs
                        .get(&job)
                        .filter(|_| held.is_some_and(|(piece, _)| piece == range));
                    if held.is_some() && view.is_none() {
                        partly_gone = Some(sequence);
                    }
                    send(request_frame(sealer, worker, epoch, sequence, sent, view));
                }
                NumberedCommand::Retract { job, range } => {
                    send(retract_frame(
                        us,
                        worker,
                        epoch,
                        &UnansweredRetract {
                            sequence,
                            job,
                            range,
                        },
                    ));
                }
                NumberedCommand::Limit { job } => {
                    send(limit_frame(
                        us,
                        worker,
                        epoch,
                        sequence,
                        job,
                        self.log.jobs.get(&job),
                    ));
                }
            }
        }

        if let Some(retract) = worker
            .retract
            .as_ref()
            .filter(|retract| retract.sequence <= worker.acked)
        {
            send(retract_frame(us, worker, epoch, retract));
        }
        worker.inventory_wanted = worker.inventory_wanted.max(partly_gone);
    }

    /// Sends the time limit of a job to all workers that hold chunks of it.
    pub(super) fn send_time_limit(&mut self, job: JobId) {
        for node in self.holders_of(job) {
            self.send_time_limit_to(node, job);
        }
    }

    /// Sends a worker the time limit of a job. The limit also applies to running chunks.
    pub(super) fn send_time_limit_to(&mut self, node: NodeId, job: JobId) {
        let epoch = self.epoch();
        let us = self.config.node;
        let worker = self
            .workers
            .get_mut(&node)
            .expect("the worker is registered");
        // If the worker has sent no inventory in this epoch yet, the limit is sent when the first
        // one arrives.
        let Some(epoch) = epoch.filter(|epoch| worker.inventory_epoch == *epoch) else {
            return;
        };
        let sequence = worker.number(NumberedCommand::Limit { job });
        if let Some(to) = worker.peer {
            let frame = limit_frame(us, worker, epoch, sequence, job, self.log.jobs.get(&job));
            self.actions.push(Action::Send { to, frame });
        }
        self.schedule_resend(node);
    }

    /// Stops chunks that have ended in the log. The kill is repeated until the worker answers.
    pub(super) fn kill(&mut self, node: NodeId, job: JobId, range: ChunkRange) {
        let (Some(epoch), request) = (self.epoch(), self.number_request()) else {
            return;
        };
        let Some(worker) = self.workers.get_mut(&node) else {
            return;
        };

        let includes = |kill: &UnansweredKill| {
            kill.job == job && kill.range.first <= range.first && range.end() <= kill.range.end()
        };
        if worker.kills.values().any(includes) {
            return;
        }
        if worker.kills.len() == KILLS_MAX {
            // The next inventory lists the chunks that still run, and they are killed then.
            worker.inventory_wanted = Some(worker.next - 1);
            return self.schedule_check(node);
        }

        let index = self.log.index;
        let after = worker.next - 1;
        let resend_at = self.now + REPEAT_INTERVAL;
        let kill = UnansweredKill {
            job,
            range,
            index,
            after,
            resend_at,
        };
        worker.kills.insert(request, kill);
        if let Some(to) = worker.peer {
            self.actions.push(Action::Send {
                to,
                frame: kill_frame(self.config.node, epoch, request, &kill),
            });
        }
        self.schedule_check(node);
    }

    pub(super) fn resend_kills(&mut self, node: NodeId) {
        let (Some(epoch), Some(worker)) = (self.epoch(), self.workers.get_mut(&node)) else {
            return;
        };
        let Some(to) = worker.peer else { return };
        for (request, kill) in worker
            .kills
            .iter_mut()
            .filter(|(_, kill)| kill.resend_at <= self.now)
        {
            kill.resend_at = self.now + REPEAT_INTERVAL;
            self.actions.push(Action::Send {
                to,
                frame: kill_frame(self.config.node, epoch, *request, kill),
            });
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

/// Encodes a `worker_request`. It includes the job's body if `worker.bodies` names this sequence
/// number for it. If `view` is `None`, the request has no chunks and only fills the gap in the
/// sequence numbers.
fn request_frame(
    sealer: Sealer,
    worker: &WorkerView,
    epoch: u64,
    sequence: u64,
    sent: &SentRange,
    view: Option<&JobView>,
) -> Vec<u8> {
    let SentRange {
        job,
        range,
        attempt,
        behind,
        ..
    } = *sent;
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
    let Some(view) = view else {
        return empty.frame(us, &[]);
    };

    let sealed = SealedRange {
        job,
        range,
        attempt,
        epoch,
        worker: sealer.worker,
    };
    let is_foreign = worker
        .kind
        .account
        .is_some_and(|owner| !owner.is_first() && owner != view.owner.account);
    // On somebody else's machine, a user with the same name or id is a different person.
    let owner = if is_foreign {
        &view.owner.unmapped()
    } else {
        &view.owner
    };

    let known = WorkerRequest {
        count: range.count,
        attempt,
        seal: content::seal(sealer.key, &sealed).mac,
        behind: behind.unwrap_or(0),
        chunk_count: view.chunk_count,
        job_number: view.number,
        memory: view.control.memory.unwrap_or(0),
        time_limit_ms: view.time_limit_ms(),
        account: view.owner.account.padded(),
        is_foreign,
        is_of_owner: worker.kind.account.unwrap_or_default() == view.owner.account,
        is_backfill: sent.is_backfill,
        user_id: owner.user_id.unwrap_or(0),
        user_name: padded_name(owner.user_name.as_deref()),
        ..empty
    };
    if worker.bodies.get(&job) != Some(&sequence) {
        return known.frame(us, &[]);
    }

    let with_body = WorkerRequest {
        program_length: view.program_length,
        num_input_files: view.num_input_files,
        is_known: false,
        ..known
    };
    with_body.frame(us, view.body())
}

/// A user name in the format of `worker_request`: truncated, or padded with zeros.
fn padded_name(name: Option<&str>) -> [u8; 32] {
    let name = name.unwrap_or_default().as_bytes();
    let mut padded = [0; 32];
    let length = name.len().min(padded.len());
    padded[..length].copy_from_slice(&name[..length]);
    padded
}

/// Encodes a `worker_request` that has no chunks and sets the time limit of a job. If `view` is
/// `None`, the request changes nothing.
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

fn retract_frame(
    us: NodeId,
    worker: &WorkerView,
    epoch: u64,
    retract: &UnansweredRetract,
) -> Vec<u8> {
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
