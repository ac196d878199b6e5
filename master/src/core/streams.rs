//! Opens streams between clients and running chunks.
//!
//! The leader checks the client's rights, chooses a storage node as the relay, and passes the
//! request on to the worker. It keeps nothing about an open stream, so a stream outlives its
//! leader. A request for a chunk that is not running is parked until a heartbeat reports the
//! chunk's start, so that the client does not have to poll.

use std::collections::{BTreeMap, BTreeSet};

use wire::running::RunningChunk;
use wire::stream::{RelayAddress, StreamOrder, StreamPurpose};
use wire::{
    ChunkRange, Duration, ErrorCode, FixedPart, Instant, JobId, Kind, NodeId, OpenStream, PeerId,
    Record, Role, StreamOpened,
};

use super::Core;
use super::event::{ErrorReply, Turn};
use super::fair_shares::Shares;
use super::output::{ForwardedRead, WORKER_TIMEOUT, job_with_chunk};
use super::state::{AcceptedJob, Caller, State};

/// Maximum time for which a request waits for its chunk to start. It is shorter than the client's
/// timeout.
const PARK_TIME: Duration = Duration::from_secs(1);
/// Maximum memory for parked requests, in bytes.
const PARKED_SIZE_MAX: usize = 16 << 20;
/// Maximum size of a request's body, which holds the command of a session.
const BODY_SIZE_MAX: usize = 1 << 20;

/// A request to open a stream.
#[derive(Debug)]
pub(super) struct StreamRequest {
    pub from: PeerId,
    pub by: Caller,
    pub fixed: OpenStream,
    pub purpose: Vec<u8>,
}

/// The requests that wait for their chunks to start.
#[derive(Debug, Default)]
pub(super) struct ParkedRequests {
    /// The requests with their deadlines, keyed by number, oldest first.
    requests: BTreeMap<u64, (StreamRequest, Instant)>,
    by_chunk: BTreeSet<(JobId, u32, u64)>,
    shares: Shares,
    last_number: u64,
}

impl StreamRequest {
    fn size(&self) -> usize {
        size_of::<Self>() + self.purpose.len()
    }

    /// Answers that the stream is not open.
    fn decline(&self, is_over: bool, turn: &mut Turn<'_>) {
        let answer = StreamOpened {
            request: self.fixed.request,
            is_over,
            ..StreamOpened::DEFAULT
        };
        turn.send(self.from, answer.frame(turn.node, b""));
    }
}

impl ParkedRequests {
    fn insert(&mut self, request: StreamRequest, turn: &mut Turn<'_>) {
        let owner = request.by.into();
        if !self
            .shares
            .has_capacity(owner, request.size(), PARKED_SIZE_MAX)
        {
            return request.decline(false, turn);
        }
        self.shares.take(owner, request.size());

        self.last_number += 1;
        let OpenStream {
            job_uuid, chunk, ..
        } = request.fixed;
        self.by_chunk.insert((job_uuid, chunk, self.last_number));
        self.requests
            .insert(self.last_number, (request, turn.now + PARK_TIME));
    }

    fn remove(&mut self, number: u64) -> StreamRequest {
        let (request, _) = self.requests.remove(&number).expect("it is parked");
        let OpenStream {
            job_uuid, chunk, ..
        } = request.fixed;
        self.by_chunk.remove(&(job_uuid, chunk, number));
        self.shares.give_back(request.by.into(), request.size());
        request
    }

    /// Answers the requests for the chunks of a job that have ended.
    pub(super) fn decline_ended(&mut self, job: JobId, state: &State, turn: &mut Turn<'_>) {
        let is_open = |chunk| {
            state
                .jobs
                .get(&job)
                .is_some_and(|it| it.open.contains(chunk))
        };
        let parked = self.by_chunk.range((job, 0, 0)..=(job, u32::MAX, u64::MAX));
        let ended: Vec<u64> = parked
            .filter(|(_, chunk, _)| !is_open(*chunk))
            .map(|(.., number)| *number)
            .collect();

        for number in ended {
            self.remove(number).decline(true, turn);
        }
    }

    /// Answers the requests that have waited long enough.
    pub(super) fn expire(&mut self, turn: &mut Turn<'_>) {
        while let Some((&number, &(_, deadline))) = self.requests.first_key_value()
            && deadline <= turn.now
        {
            self.remove(number).decline(false, turn);
        }
    }
}

impl Core {
    pub(super) fn on_open_stream(&mut self, request: StreamRequest, turn: &mut Turn<'_>) {
        let StreamRequest { from, fixed, .. } = request;
        if let Err(error) = self.open_stream(request, turn) {
            let job = fixed.job_uuid;
            turn.refuse(from, Kind::OpenStream, fixed.request, job, &error);
        }
    }

    /// Continues the parked requests for the chunks that a heartbeat has reported.
    pub(super) fn unpark_streams(&mut self, running: &[RunningChunk], turn: &mut Turn<'_>) {
        for run in running {
            let range = (run.job, run.chunk, 0)..=(run.job, run.chunk, u64::MAX);
            let mut parked = self.parked.by_chunk.range(range).peekable();
            let job = &self.state.jobs[&run.job];
            if parked.peek().is_none() || self.run_of(job, run.chunk).is_none() {
                continue;
            }

            let numbers: Vec<u64> = parked.map(|(.., number)| *number).collect();
            for number in numbers {
                let request = self.parked.remove(number);
                self.on_open_stream(request, turn);
            }
        }
    }

    fn open_stream(
        &mut self,
        request: StreamRequest,
        turn: &mut Turn<'_>,
    ) -> Result<(), ErrorReply> {
        let fixed = request.fixed;
        let job = job_with_chunk(&self.state, request.by, fixed.job_uuid, fixed.chunk)?;
        if request.purpose.len() > BODY_SIZE_MAX {
            let size = request.purpose.len();
            let detail = format!("a command of {size} bytes exceeds the limit of {BODY_SIZE_MAX}");
            return Err(ErrorReply::new(ErrorCode::InvalidRequest, detail));
        }

        if fixed.worker_uuid.is_nil()
            && let Some(budget) = self.state.usage.obstacle(job)
            && let Ok(StreamPurpose::Session(_)) = StreamPurpose::from_record(&request.purpose)
        {
            let detail = format!(
                "the budget of {} is used up, so no new command starts. See: zg budget list",
                budget.holder
            );
            return Err(ErrorReply::new(ErrorCode::NotAllowed, detail));
        }

        let is_open = job.open.contains(fixed.chunk);
        let (worker, attempt) = if fixed.worker_uuid.is_nil() {
            match self.run_of(job, fixed.chunk) {
                Some(run) => run,
                None if is_open => {
                    self.parked.insert(request, turn);
                    return Ok(());
                }
                None => {
                    request.decline(true, turn);
                    return Ok(());
                }
            }
        } else {
            (fixed.worker_uuid, fixed.attempt)
        };

        // A reachable worker has the most accurate state, because a stream outlives its run until
        // its last byte is sent.
        let to = self.outputs.peer_of(worker);
        let Some(to) = to.filter(|_| self.is_alive(worker, turn.now)) else {
            let is_current = is_open && job.tries.of(fixed.chunk).counts(worker, attempt);
            request.decline(!is_current, turn);
            return Ok(());
        };

        let relay = self.choose_relay(&fixed, turn.now)?;
        let number = self.outputs.keep(ForwardedRead {
            from: request.from,
            kind: Kind::OpenStream,
            request: fixed.request,
            job: fixed.job_uuid,
            worker,
            owner: request.by.into(),
            to,
            deadline: turn.now + WORKER_TIMEOUT,
            body: Some(relay.to_record()),
        })?;

        let order = StreamOrder {
            purpose: request.purpose,
            relay,
        };
        let forwarded = OpenStream {
            request: number,
            attempt,
            ..fixed
        };
        turn.send(to, forwarded.frame(turn.node, &order.to_record()));
        Ok(())
    }

    /// The worker and the attempt of a running chunk.
    fn run_of(&self, job: &AcceptedJob, chunk: u32) -> Option<(NodeId, u32)> {
        let runs = self.presence.reported_runs_of(job, ChunkRange::one(chunk));
        runs.get(&chunk).map(|run| (run.worker, run.attempt))
    }

    fn is_alive(&self, node: NodeId, now: Instant) -> bool {
        self.presence
            .is_alive(node, now, self.config.timings.grace_ms)
    }

    /// Chooses a relay: the next live storage node after the node that has failed. All streams of a
    /// job start with the same node, so that the job's client needs only one connection.
    fn choose_relay(&self, request: &OpenStream, now: Instant) -> Result<RelayAddress, ErrorReply> {
        let listed = self.state.listed_nodes();
        let mut nodes: Vec<_> = listed
            .filter(|node| node.role == Role::Storage && self.is_alive(node.node, now))
            .collect();
        nodes.sort_by_key(|node| node.node);
        if nodes.is_empty() {
            let detail = "no storage node is up to relay the stream";
            return Err(ErrorReply::new(ErrorCode::NotReady, detail));
        }

        let position = if request.relay_uuid.is_nil() {
            request.job_uuid.halves().1 as usize
        } else {
            nodes.partition_point(|node| node.node <= request.relay_uuid)
        };
        let node = nodes[position % nodes.len()];
        Ok(RelayAddress {
            node: node.node,
            endpoint: node.endpoint.clone(),
            key: node.public_key,
        })
    }
}
