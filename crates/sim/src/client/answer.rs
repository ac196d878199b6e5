//! Handles the answers that a client receives, and checks them against its requests.

use wire::query::{GetJob, TypedQuery};
use wire::{Duration, ErrorCode, Instant, MasterAddress, PeerId, ToClient, WatchBatch};

use super::watcher::Watcher;
use super::{ANSWER_WAIT_MIN, Acknowledgement, Client, ClientRequest, OpenRequest, PROGRAM};
use crate::context::TurnContext;
use crate::network;

/// Time until a request is repeated after a `NotLeader` error.
const NOT_LEADER_PAUSE: Duration = Duration::from_millis(50);
/// Jobs per thousand that are watched until they end.
const WATCHED_PER_MILLE: u64 = 300;

impl Client {
    pub fn receive(&mut self, from: PeerId, frames: &[Vec<u8>], context: &mut TurnContext<'_>) {
        let Some(frame) = frames.first() else { return };
        let message = ToClient::decode(frame).expect("nodes send valid messages");
        let (host, _) = network::resolve(from);

        if self.storages.contains(&host) {
            for upload in self.uploads.iter_mut().filter(|upload| upload.to == host) {
                upload.receive(&message, context.now);
            }
            return self.continue_transfers(context);
        }

        match message {
            ToClient::JobAccepted(accepted, _) => {
                self.on_accepted(accepted.request, accepted.number, accepted.index, context);
            }
            ToClient::Committed(committed, _) => {
                self.on_committed(committed.request, committed.index, context)
            }
            ToClient::LedgerReply(fixed, reply) => {
                self.on_reply(fixed.request, fixed.index, reply, context.now)
            }
            ToClient::Answer(answer, body) => {
                self.on_file_requests(from, answer.request, body, context);
                self.on_answer(answer.request, answer.index, body, context.now)
            }
            ToClient::WatchBatch(batch, body) => self.on_watch_batch(&batch, body, context),
            ToClient::Error(error, detail) => {
                self.on_error(
                    error.request,
                    error.code,
                    &wire::bytes_text(detail),
                    context.now,
                );
            }
            _ => {}
        }
    }

    fn on_accepted(
        &mut self,
        number: u64,
        job_number: u64,
        index: u64,
        context: &mut TurnContext<'_>,
    ) {
        let Some(pending) = self.open.remove(&number) else {
            return;
        };

        if let ClientRequest::SubmitGraph { jobs } = &pending.request {
            for (number, job) in (job_number + 1..).zip(jobs) {
                self.jobs
                    .get_mut(job)
                    .expect("it was submitted here")
                    .accepted = Some((number, index));
            }
            return self.acknowledge(pending, index, context.now);
        }

        let ClientRequest::Submit { job } = pending.request else {
            panic!("{:?} was answered with job_accepted", pending.request)
        };
        let submitted = self.jobs.get_mut(&job).expect("it was submitted here");
        let accepted = *submitted.accepted.get_or_insert((job_number, index));
        assert_eq!(
            accepted,
            (job_number, index),
            "job {job} was accepted twice with different answers"
        );

        let chunk_count = submitted.plan.chunk_count;
        if submitted.plan.spec.project.workspace.is_some() {
            self.start_serving_files(index, context.now);
        }
        self.acknowledge(pending, index, context.now);
        if context.random.happens(WATCHED_PER_MILLE) {
            // A job that depends on an ended job may end in the entry that accepts it.
            self.watchers
                .insert(job, Watcher::new(job, chunk_count, index - 1));
            self.watch(job, context);
        }
    }

    fn on_watch_batch(&mut self, batch: &WatchBatch, body: &[u8], context: &mut TurnContext<'_>) {
        let is_it = |watcher: &Watcher| watcher.request == batch.request;
        let Some((&job, watcher)) = self.watchers.iter_mut().find(|(_, watcher)| is_it(watcher))
        else {
            return;
        };

        watcher.receive(batch, body);
        if watcher.is_done {
            self.watchers.remove(&job);
            self.jobs
                .get_mut(&job)
                .expect("it was submitted here")
                .ended_at
                .get_or_insert(batch.index);
        } else {
            self.watch(job, context);
        }
    }

    fn on_committed(&mut self, number: u64, index: u64, context: &mut TurnContext<'_>) {
        let Some(pending) = self.open.remove(&number) else {
            return;
        };

        match &pending.request {
            ClientRequest::Record { file } if file.hash == content::hash_bytes(PROGRAM) => {
                self.pin(file.clone(), context);
            }
            ClientRequest::Record { file } => self.files.push(file.clone()),
            ClientRequest::Pin { file } => self.ledger_client.take_program(file),
            ClientRequest::Cancel { .. }
            | ClientRequest::Forget { .. }
            | ClientRequest::Remove { .. }
            | ClientRequest::Switch
            | ClientRequest::Drain { .. } => {}
            ClientRequest::Setup => {
                self.setup.pop_front();
                self.continue_setup(context);
            }
            ClientRequest::Access => {
                if !self.ephemeral_workers.on_answer(true) {
                    self.unexpected_errors.push(format!(
                        "a request was accepted: {:?}",
                        self.ephemeral_workers
                    ));
                }
            }
            ClientRequest::Submit { .. }
            | ClientRequest::SubmitGraph { .. }
            | ClientRequest::Query { .. }
            | ClientRequest::Command => {
                panic!("{:?} was answered with committed", pending.request);
            }
        }

        self.acknowledge(pending, index, context.now);
    }

    fn on_reply(&mut self, number: u64, index: u64, reply: &[u8], now: Instant) {
        let Some(pending) = self.open.remove(&number) else {
            return;
        };
        let reply = ledger::Reply::decode(reply).expect("masters send valid replies");
        assert!(
            pending.request == ClientRequest::Command && reply.outcome.is_ok(),
            "{:?}: {reply:?}",
            pending.request
        );

        self.ledger_client.is_waiting = false;
        self.acknowledge(pending, index, now);
    }

    fn on_answer(&mut self, number: u64, index: u64, body: &[u8], now: Instant) {
        let Some(pending) = self.open.remove(&number) else {
            return;
        };
        let ClientRequest::Query { job } = pending.request else {
            panic!("{:?} was answered with an answer", pending.request)
        };

        let record = GetJob::read_answer(body).expect("masters send valid records");
        let submitted = self.jobs.get_mut(&job).expect("it was submitted here");
        assert_eq!(
            (record.job, record.counts.total()),
            (job, u64::from(submitted.plan.chunk_count))
        );

        let is_ended = record.state.is_terminal();
        let was_ended = submitted.ended_at.is_some_and(|ended_at| ended_at <= index);
        assert!(
            is_ended || !was_ended,
            "job {job} had ended before index {index} and is live again"
        );
        if is_ended {
            submitted.ended_at = Some(
                submitted
                    .ended_at
                    .map_or(index, |ended_at| ended_at.min(index)),
            );
        }

        self.acknowledge(pending, index, now);
    }

    fn acknowledge(&mut self, pending: OpenRequest, index: u64, at: Instant) {
        let OpenRequest {
            request, began_at, ..
        } = pending;
        self.acknowledgements.push(Acknowledgement {
            request,
            index,
            began_at,
            at,
        });
    }

    fn on_error(&mut self, number: u64, code: u16, detail: &str, now: Instant) {
        match ErrorCode::from_number(code) {
            Some(ErrorCode::NotLeader) => self.on_not_leader(number, detail, now),
            Some(ErrorCode::Busy | ErrorCode::NotReady | ErrorCode::DiskFull) => {
                if let Some(pending) = self.open.get_mut(&number) {
                    pending.resend_at = pending.resend_at.min(now + ANSWER_WAIT_MIN);
                }
            }
            code => self.on_refused(number, code, detail, now),
        }
    }

    /// Repeats a request soon, at the master that `detail` names or else at the next one.
    fn on_not_leader(&mut self, number: u64, detail: &str, now: Instant) {
        let soon = now + NOT_LEADER_PAUSE;
        if let Some(pending) = self.open.get_mut(&number) {
            pending.resend_at = pending.resend_at.min(soon);
        } else if let Some(watcher) = self
            .watchers
            .values_mut()
            .find(|watcher| watcher.request == number)
        {
            watcher.resend_at = watcher.resend_at.min(soon);
        } else {
            return;
        }

        let named = MasterAddress::parse(detail.as_bytes())
            .and_then(|named| network::host_at(&named.endpoint));
        if let Some(named) = named
            .map(network::server)
            .filter(|named| !self.masters.contains(named))
        {
            self.masters.push(named);
        }

        let named = named.and_then(|named| {
            self.masters
                .iter()
                .position(|of| *of == network::server(named))
        });
        self.switch_to(named.unwrap_or(self.leader + 1), now);
    }

    /// Abandons a request, and records the error unless a valid request can cause it.
    fn on_refused(&mut self, number: u64, code: Option<ErrorCode>, detail: &str, now: Instant) {
        let Some(pending) = self.open.remove(&number) else {
            return;
        };

        let is_expected = match &pending.request {
            // The input was deleted as unused.
            ClientRequest::Submit { job } if code == Some(ErrorCode::FileUnknown) => {
                let refused = self.jobs.remove(job).expect("it was submitted here");
                let input = refused
                    .plan
                    .input
                    .expect("only a job with an input can fail this way");
                self.files.retain(|known| known.file != input.file);
                true
            }
            // Fewer workers are registered than the job's redundancy requires.
            ClientRequest::Submit { job } if detail.contains("different owners") => self
                .jobs
                .remove(job)
                .is_some_and(|refused| refused.plan.spec.redundancy > Some(1)),
            // The job's dependency was deleted.
            ClientRequest::Submit { job } if code == Some(ErrorCode::UnknownJob) => {
                let refused = self.jobs.remove(job).expect("it was submitted here");
                !refused.plan.spec.start.after.is_empty()
            }
            // The file is already deleted: by another client, or by this request if its first
            // answer was lost.
            ClientRequest::Remove { .. } => code == Some(ErrorCode::FileUnknown),
            ClientRequest::Cancel { job } | ClientRequest::Query { job } => {
                code == Some(ErrorCode::UnknownJob)
                    && (pending.is_early || self.jobs[job].is_forgotten)
            }
            ClientRequest::Switch => {
                detail.contains("is not ready on") || detail.contains("it is broken")
            }
            // The node has not registered yet.
            ClientRequest::Drain { .. } => code == Some(ErrorCode::InvalidRequest),
            ClientRequest::Access => {
                code == Some(ErrorCode::NotAllowed) && self.ephemeral_workers.on_answer(false)
            }
            ClientRequest::Pin { .. } if code == Some(ErrorCode::FileUnknown) => {
                self.upload(PROGRAM.to_vec(), now);
                true
            }
            _ => false,
        };

        if !is_expected {
            self.unexpected_errors.push(format!(
                "{:?} was refused: {code:?} {detail}",
                pending.request
            ));
        }
    }
}
