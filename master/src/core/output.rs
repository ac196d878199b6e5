//! Forwards requests for the output of running chunks to their workers, and the answers to the
//! clients. Requests to requeue, signal or save a chunk, or to open a stream to it (`streams.rs`),
//! take the same path. So does the query why a job is waiting, which goes to the primary load
//! balancer.
//!
//! The leader stores no output. If a request or answer is lost, for example because the leader
//! changed, the client asks again. The leader's view of the running chunks may be slightly stale,
//! so requests name the attempt.

use std::collections::{BTreeMap, BTreeSet};

use wire::limit::OUTPUT_READ_SIZE_MAX;
use wire::{
    ChunkRange, ChunkRequeued, ChunkSaved, ChunkSignaled, Duration, ErrorCode, ExplainJob,
    FixedPart, Instant, JobId, Kind, NodeId, OutputRead, OutputStream, PeerId, ReadOutput,
    RequeueChunk, SaveChunk, SignalChunk,
};

use super::event::{ErrorReply, Turn};
use super::fair_shares::{Owner, Shares};
use super::presence::Presence;
use super::state::access::may_see;
use super::state::{AcceptedJob, Caller, State};

/// Maximum number of requests that wait for a worker. If all answers arrive at once, they take 16
/// MiB.
const READS_MAX: usize = 256;
/// Maximum time that a worker may take to read a local file. It is shorter than the client's
/// timeout.
pub(super) const WORKER_TIMEOUT: Duration = Duration::from_millis(800);

/// A request that only the worker of a running chunk can answer.
#[derive(Clone, Copy, Debug)]
pub(super) enum ChunkRequest {
    Read(ReadOutput),
    Requeue(RequeueChunk),
    Signal(SignalChunk),
    Save(SaveChunk),
}

impl ChunkRequest {
    pub(super) fn kind(&self) -> Kind {
        match self {
            Self::Read(_) => Kind::ReadOutput,
            Self::Requeue(_) => Kind::RequeueChunk,
            Self::Signal(_) => Kind::SignalChunk,
            Self::Save(_) => Kind::SaveChunk,
        }
    }

    pub(super) fn number(&self) -> u64 {
        match self {
            Self::Read(fixed) => fixed.request,
            Self::Requeue(fixed) => fixed.request,
            Self::Signal(fixed) => fixed.request,
            Self::Save(fixed) => fixed.request,
        }
    }

    pub(super) fn job(&self) -> JobId {
        match self {
            Self::Read(fixed) => fixed.job_uuid,
            Self::Requeue(fixed) => fixed.job_uuid,
            Self::Signal(fixed) => fixed.job_uuid,
            Self::Save(fixed) => fixed.job_uuid,
        }
    }

    fn chunk(&self) -> u32 {
        match self {
            Self::Read(fixed) => fixed.chunk,
            Self::Requeue(fixed) => fixed.chunk,
            Self::Signal(fixed) => fixed.chunk,
            Self::Save(fixed) => fixed.chunk,
        }
    }

    /// False if the request is meant for another attempt.
    fn is_for(&self, attempt: u32) -> bool {
        match self {
            Self::Requeue(fixed) => fixed.attempt == attempt,
            Self::Signal(fixed) => fixed.attempt == attempt,
            Self::Save(fixed) => fixed.attempt == attempt,
            Self::Read(_) => true,
        }
    }

    /// The message for the worker, with the leader's number and the running attempt.
    fn forwarded(self, sender: NodeId, request: u64, attempt: u32) -> Vec<u8> {
        match self {
            Self::Read(fixed) => {
                let length = fixed.length.min(OUTPUT_READ_SIZE_MAX as u32);
                ReadOutput {
                    request,
                    attempt,
                    length,
                    ..fixed
                }
                .frame(sender, b"")
            }
            Self::Requeue(fixed) => RequeueChunk { request, ..fixed }.frame(sender, b""),
            Self::Signal(fixed) => SignalChunk { request, ..fixed }.frame(sender, b""),
            Self::Save(fixed) => SaveChunk { request, ..fixed }.frame(sender, b""),
        }
    }

    /// The answer if the chunk is not running.
    fn not_running(self, sender: NodeId) -> Vec<u8> {
        let request = self.number();
        match self {
            Self::Read(_) => OutputRead {
                request,
                ..OutputRead::DEFAULT
            }
            .frame(sender, b""),
            Self::Requeue(_) => ChunkRequeued {
                request,
                ..ChunkRequeued::DEFAULT
            }
            .frame(sender, b""),
            Self::Signal(_) => ChunkSignaled {
                request,
                ..ChunkSignaled::DEFAULT
            }
            .frame(sender, b""),
            Self::Save(_) => ChunkSaved {
                request,
                ..ChunkSaved::DEFAULT
            }
            .frame(sender, b""),
        }
    }
}

/// Connections to workers, and requests that they have not answered.
#[derive(Debug, Default)]
pub(super) struct OutputRelay {
    workers: BTreeMap<NodeId, PeerId>,
    /// The reverse of `workers`.
    by_peer: BTreeSet<(PeerId, NodeId)>,
    /// The forwarded requests, keyed by the request number sent to the worker. Numbers increase, so
    /// the oldest request is first.
    reads: BTreeMap<u64, ForwardedRead>,
    shares: Shares,
    last_number: u64,
}

/// A request that was forwarded to a worker.
#[derive(Debug)]
pub(super) struct ForwardedRead {
    pub from: PeerId,
    pub kind: Kind,
    pub request: u64,
    pub job: JobId,
    pub worker: NodeId,
    pub owner: Owner,
    /// The connection to the worker.
    pub to: PeerId,
    pub deadline: Instant,
    /// The body of the answer to the client; `None` = use the body of the worker's answer.
    pub body: Option<Vec<u8>>,
}

/// The job of a request about one of its chunks, if the caller may see it.
pub(super) fn job_with_chunk(
    state: &State,
    by: Caller,
    id: JobId,
    chunk: u32,
) -> Result<&AcceptedJob, ErrorReply> {
    let job = state
        .jobs
        .get(&id)
        .filter(|job| may_see(by, job))
        .ok_or_else(|| ErrorReply::unknown_job(id))?;
    if job.is_hidden {
        let detail = format!(
            "job {} is a redundant run: its output can be read when all runs have ended",
            job.number
        );
        return Err(ErrorReply::new(ErrorCode::NotAllowed, detail));
    }

    if !job.range().contains(chunk) {
        let detail = format!(
            "job {} has {} chunks, but no chunk {chunk}",
            job.number, job.settings.chunk_count
        );
        return Err(ErrorReply::new(ErrorCode::InvalidRequest, detail));
    }
    Ok(job)
}

impl OutputRelay {
    /// Records the connection of a node.
    pub(super) fn on_contact(&mut self, node: NodeId, peer: PeerId) {
        if let Some(before) = self.workers.insert(node, peer) {
            self.by_peer.remove(&(before, node));
        }
        self.by_peer.insert((peer, node));
    }

    pub(super) fn peers(&self) -> impl Iterator<Item = (NodeId, PeerId)> {
        self.workers.iter().map(|(node, peer)| (*node, *peer))
    }

    pub(super) fn peer_of(&self, node: NodeId) -> Option<PeerId> {
        self.workers.get(&node).copied()
    }

    pub(super) fn on_peer_gone(&mut self, peer: PeerId) {
        for (_, node) in self
            .by_peer
            .extract_if((peer, NodeId::NIL)..=(peer, NodeId([u8::MAX; 16])), |_| {
                true
            })
        {
            self.workers.remove(&node);
        }
    }

    /// Forwards a request to the worker that runs the chunk. If no worker runs it, answers the
    /// request without output.
    pub(super) fn on_request(
        &mut self,
        from: PeerId,
        by: Caller,
        request: ChunkRequest,
        state: &State,
        presence: &Presence,
        turn: &mut Turn<'_>,
    ) -> Result<(), ErrorReply> {
        let invalid = |detail: String| Err(ErrorReply::new(ErrorCode::InvalidRequest, detail));
        let id = request.job();
        let chunk = request.chunk();
        let job = job_with_chunk(state, by, id, chunk)?;
        if matches!(request, ChunkRequest::Requeue(_)) && job.settings.runs_once() {
            return invalid(format!(
                "job {} has --crash-limit 0, so it cannot be requeued: cancel and resubmit it",
                job.number
            ));
        }
        if let ChunkRequest::Read(read) = request
            && read.stream != 0
            && OutputStream::from_number(read.stream).is_none()
        {
            return invalid(format!("unknown output stream {}", read.stream));
        }

        let run = presence
            .runs_of(job, ChunkRange::one(chunk))
            .into_values()
            .find(|run| request.is_for(run.attempt));
        let found =
            run.and_then(|run| Some((run.worker, run.attempt, *self.workers.get(&run.worker)?)));
        let Some((worker, attempt, to)) = found else {
            turn.send(from, request.not_running(turn.node));
            return Ok(());
        };

        let read = ForwardedRead {
            from,
            kind: request.kind(),
            request: request.number(),
            job: id,
            worker,
            owner: by.into(),
            to,
            deadline: turn.now + WORKER_TIMEOUT,
            body: None,
        };
        let number = self.keep(read)?;
        turn.send(to, request.forwarded(turn.node, number, attempt));

        // All members get a signal. Only the answer of member 0 is passed on.
        if let ChunkRequest::Signal(_) = request {
            let others = job.workers_of(chunk).into_iter().skip(1);
            for to in others.filter_map(|worker| self.peer_of(worker)) {
                turn.send(to, request.forwarded(turn.node, number, attempt));
            }
        }
        Ok(())
    }

    /// Forwards the query why a job is waiting to the primary load balancer.
    pub(super) fn on_explain(
        &mut self,
        from: PeerId,
        by: Caller,
        fixed: ExplainJob,
        state: &State,
        turn: &mut Turn<'_>,
    ) -> Result<(), ErrorReply> {
        let ExplainJob {
            request,
            job_uuid: job,
            ..
        } = fixed;
        state
            .jobs
            .get(&job)
            .filter(|job| may_see(by, job))
            .ok_or_else(|| ErrorReply::unknown_job(job))?;

        let worker = state.epoch.load_balancer;
        let to = self.workers.get(&worker).copied();
        let to = to.ok_or_else(|| {
            ErrorReply::new(ErrorCode::NotReady, "no primary load balancer is connected")
        })?;

        let kind = Kind::ExplainJob;
        let deadline = turn.now + WORKER_TIMEOUT;
        let request = self.keep(ForwardedRead {
            from,
            kind,
            request,
            job,
            worker,
            owner: by.into(),
            to,
            deadline,
            body: None,
        })?;
        turn.send(to, ExplainJob { request, ..fixed }.frame(turn.node, b""));
        Ok(())
    }

    /// Remembers a request until it is answered, and returns the number under which to forward it.
    pub(super) fn keep(&mut self, read: ForwardedRead) -> Result<u64, ErrorReply> {
        if !self.shares.has_capacity(read.owner, 1, READS_MAX) {
            return Err(ErrorReply::new(
                ErrorCode::Busy,
                "too many requests for output are waiting for workers",
            ));
        }
        self.shares.take(read.owner, 1);
        self.last_number += 1;
        self.reads.insert(self.last_number, read);
        Ok(self.last_number)
    }

    /// Forwards a worker's answer to the client. Ignores answers that are late or were not
    /// requested. `renumbered` returns the answer to the client's request.
    pub(super) fn on_answer<M: FixedPart>(
        &mut self,
        from: PeerId,
        number: u64,
        renumbered: impl FnOnce(&ForwardedRead) -> M,
        body: &[u8],
        turn: &mut Turn<'_>,
    ) {
        if self.reads.get(&number).is_some_and(|read| read.to == from)
            && let Some(read) = self.reads.remove(&number)
        {
            self.shares.give_back(read.owner, 1);
            let limited = &body[..body.len().min(OUTPUT_READ_SIZE_MAX)];
            let body = read.body.as_deref().unwrap_or(limited);
            turn.send(read.from, renumbered(&read).frame(turn.node, body));
        }
    }

    /// Removes a request whose worker did not answer in time.
    pub(super) fn pop_expired(&mut self, now: Instant) -> Option<ForwardedRead> {
        let oldest = self
            .reads
            .first_entry()
            .filter(|oldest| oldest.get().deadline <= now)?;
        let read = oldest.remove();
        self.shares.give_back(read.owner, 1);
        Some(read)
    }
}
