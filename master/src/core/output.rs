//! Forwards requests for the output of running chunks to their workers, and the answers to the clients. Sessions
//! (commands that users run next to a running chunk) and requests to requeue a chunk take the same path.
//!
//! The leader stores no output. If a request or answer is lost, for example because the leader changed, the client asks
//! again. The leader's view of the running chunks may be slightly stale, so requests name the attempt.

use std::collections::BTreeMap;

use wire::limit::OUTPUT_READ_SIZE_MAX;
use wire::{
    Duration, ErrorCode, FixedPart, Instant, JobId, NodeId, OutputRead, OutputStream, PeerId, READ_REQUEUE, ReadOutput,
};

use super::event::{ErrorReply, Turn};
use super::presence::Presence;
use super::shares::{Owner, Shares};
use super::state::access::may_see;
use super::state::{Caller, State};

/// Maximum number of requests that wait for a worker. If all answers arrive at once, they take 16 MiB.
const READS_MAX: usize = 256;
/// Maximum size of a request's body, which holds the command and input of a session.
const BODY_SIZE_MAX: usize = 1 << 20;
/// How long a worker may take to read a local file. Shorter than the client's timeout.
const WORKER_TIMEOUT: Duration = Duration::from_millis(800);

/// Connections to workers, and requests that they have not answered.
#[derive(Debug, Default)]
pub(super) struct OutputRelay {
    workers: BTreeMap<NodeId, PeerId>,
    /// Keyed by the request number sent to the worker. Numbers increase, so the oldest request is first.
    reads: BTreeMap<u64, ForwardedRead>,
    shares: Shares,
    last_number: u64,
}

/// A request that was forwarded to a worker.
#[derive(Debug)]
pub(super) struct ForwardedRead {
    pub from: PeerId,
    pub request: u64,
    pub job: JobId,
    pub worker: NodeId,
    owner: Owner,
    /// The connection to the worker.
    to: PeerId,
    deadline: Instant,
}

impl OutputRelay {
    /// Records the connection of a node.
    pub(super) fn on_contact(&mut self, node: NodeId, peer: PeerId) {
        self.workers.insert(node, peer);
    }

    pub(super) fn peers(&self) -> Vec<PeerId> {
        self.workers.values().copied().collect()
    }

    pub(super) fn on_peer_gone(&mut self, peer: PeerId) {
        self.workers.retain(|_, worker| *worker != peer);
    }

    /// Forwards a request to the worker that runs the chunk. If none does, answers it without output.
    pub(super) fn on_read(
        &mut self,
        (from, by): (PeerId, Caller),
        read: &ReadOutput,
        body: &[u8],
        state: &State,
        presence: &Presence,
        turn: &mut Turn<'_>,
    ) -> Result<(), ErrorReply> {
        let invalid = |detail: String| Err(ErrorReply::new(ErrorCode::InvalidRequest, detail));
        let (id, chunk) = (read.job_uuid, read.chunk);
        let job = state.jobs.get(&id).filter(|job| may_see(by, job)).ok_or_else(|| ErrorReply::unknown_job(id))?;
        if job.is_hidden {
            let detail = format!("job {} is a copy: its output can be read when all copies have ended", job.number);
            return Err(ErrorReply::new(ErrorCode::NotAllowed, detail));
        }
        let is_requeue = read.flags & READ_REQUEUE != 0;
        if !job.range().contains(chunk) {
            return invalid(format!(
                "job {} has {} chunks, but no chunk {chunk}",
                job.number, job.settings.chunk_count
            ));
        }
        if body.len() > BODY_SIZE_MAX {
            return invalid(format!("{} bytes of input exceed the limit of {BODY_SIZE_MAX}", body.len()));
        }
        if OutputStream::from_number(read.stream).is_none() {
            return invalid(format!("unknown output stream {}", read.stream));
        }
        let run = if job.open.contains(chunk) { presence.run_of(state, job, chunk) } else { None };
        let run = run.filter(|(_, attempt)| !is_requeue || *attempt == read.attempt);
        let found = run.and_then(|(worker, attempt)| Some((worker, attempt, *self.workers.get(&worker)?)));
        let Some((worker, attempt, to)) = found else {
            let answer = OutputRead { request: read.request, ..OutputRead::DEFAULT };
            turn.send(from, answer.frame(turn.node, b""));
            return Ok(());
        };
        let owner = by.into();
        if !self.shares.has_room(owner, 1, READS_MAX) {
            return Err(ErrorReply::new(ErrorCode::Busy, "too many requests for output are waiting for workers"));
        }
        self.shares.take(owner, 1);
        self.last_number += 1;
        let deadline = turn.now + WORKER_TIMEOUT;
        let forwarded = ForwardedRead { from, request: read.request, job: id, worker, owner, to, deadline };
        self.reads.insert(self.last_number, forwarded);
        let length = read.length.min(OUTPUT_READ_SIZE_MAX as u32);
        let request = ReadOutput { request: self.last_number, attempt, length, ..*read };
        turn.send(to, request.frame(turn.node, body));
        Ok(())
    }

    /// Forwards a worker's answer to the client. Ignores answers that are late or were not requested.
    pub(super) fn on_answer(&mut self, from: PeerId, answer: &OutputRead, body: &[u8], turn: &mut Turn<'_>) {
        if self.reads.get(&answer.request).is_some_and(|read| read.to == from)
            && let Some(read) = self.reads.remove(&answer.request)
        {
            self.shares.give_back(read.owner, 1);
            let answer = OutputRead { request: read.request, ..*answer };
            turn.send(read.from, answer.frame(turn.node, &body[..body.len().min(OUTPUT_READ_SIZE_MAX)]));
        }
    }

    /// Removes a request whose worker did not answer in time.
    pub(super) fn pop_expired(&mut self, now: Instant) -> Option<ForwardedRead> {
        let oldest = self.reads.first_entry().filter(|oldest| oldest.get().deadline <= now)?;
        let read = oldest.remove();
        self.shares.give_back(read.owner, 1);
        Some(read)
    }
}
