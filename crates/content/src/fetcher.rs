//! The fetcher: fetches files block by block from several sources, as a state machine without I/O.
//! All downloads use it: workers fetch into a cache on disk, clients and masters into memory
//! (`Download`).
//!
//! A *source* is a node that stores files. The *driver* is the code that runs the state machine and
//! performs its I/O. The driver requests data with a *ticket*, which later succeeds or fails.
//!
//! Blocks that a ticket waits for come first, followed by read-ahead blocks, listed ranges, and
//! files that are fetched whole. Requests for the same block are merged. A source that does not
//! respond is skipped, and wrong data is requested again from another source. A ticket fails at
//! once if every source sent wrong data or refused the request, otherwise at its deadline. Payloads
//! do not pass through here: the driver verifies and writes them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;

use wire::{
    Duration, ErrorCode, FileAddress, FileId, FilePart, FileRequest, FileResponse, Instant, PeerId,
    ToClient,
};

use crate::outline_size;

mod error;
mod event;
mod exclusion;
mod failure;
mod incoming;
mod invariant;
mod list;
mod replicas;
mod request;
mod response;
mod ticket;
mod work;

pub use error::FetchError;
pub use event::{
    FetcherAction, FetcherEvent, FetcherSettings, FetcherTask, FetcherTaskId, FetcherTicket,
    Fetching, NeededData, Outcome, Wanted, WantedRange,
};
use exclusion::{Exclusions, Part, Reason};
use incoming::{BLOCK, BlockProgress, FileStage, IncomingFile, Priority};
use replicas::ReplicaStates;

/// A request to a source that has not been answered.
#[derive(Clone, Copy, Debug)]
struct SentRequest {
    file: FileId,
    part: Part,
    /// The requested bytes of the file or its outline.
    offset: u64,
    length: u64,
    to: PeerId,
    at: Instant,
    /// When the source first answered a later request.
    overtaken_at: Option<Instant>,
}

impl SentRequest {
    fn message(&self, number: u64) -> FileRequest {
        let Self {
            file,
            offset,
            length,
            ..
        } = *self;
        let part = if self.part == Part::Outline {
            FilePart::Outline
        } else {
            FilePart::Content
        } as u32;
        FileRequest {
            file_uuid: file,
            offset,
            length,
            request: number,
            part,
            ..FileRequest::DEFAULT
        }
    }
}

/// A task of the driver that has not finished.
#[derive(Clone, Copy, Debug)]
struct PendingWork {
    /// `None` if the file was closed or restarted since: the outcome is ignored.
    file: Option<FileId>,
    task: FetcherTask,
    /// Length of the block that the task verifies; `None` for other kinds of task.
    block_length: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
struct PendingTicket {
    file: FileId,
    need: NeededData,
    timeout: Duration,
    deadline: Instant,
}

/// All files that are being fetched into one cache.
#[derive(Debug)]
pub struct Fetcher {
    settings: FetcherSettings,
    replicas: ReplicaStates,
    files: BTreeMap<FileId, IncomingFile>,
    tickets: BTreeMap<FetcherTicket, PendingTicket>,
    /// The outstanding requests, by request number.
    requests: BTreeMap<u64, SentRequest>,
    works: BTreeMap<FetcherTaskId, PendingWork>,
    /// Files whose length or outline has to be requested.
    metadata_queue: VecDeque<FileId>,
    /// Queued blocks for each `Priority`.
    block_queues: [VecDeque<(FileId, u64)>; 2],
    /// Blocks of listed ranges. A block that its file no longer lists is skipped.
    listed: VecDeque<(FileId, u64)>,
    /// Files to fetch whole, the smallest first.
    whole: BTreeSet<(u64, FileId)>,
    /// Current limit of blocks in flight, adapted to the sources' response time.
    window: usize,
    /// Slow responses to requests with a lower number than this do not halve the window again.
    window_halved_before: u64,
    next_request: u64,
    next_work: u64,
    /// The time of the current step, and its actions so far.
    now: Instant,
    actions: Vec<FetcherAction>,
}

/// The window grows with each response that is faster than `FAST_RESPONSE` and is halved by one
/// slower than `SLOW_RESPONSE`, so that an urgent read never waits behind seconds of other data.
const FAST_RESPONSE: Duration = Duration::from_millis(300);
const SLOW_RESPONSE: Duration = Duration::from_secs(1);
const WINDOW_MIN: usize = 2;
const WINDOW_FIRST: usize = 4;
/// Each request counts as at least this many bytes of the window. This allows enough requests for
/// small files to saturate the network without flooding the source's queue.
const REQUEST_SIZE_MIN: u64 = BLOCK / 8;
/// Extra blocks that waiting reads may have in flight beyond the window, so that prefetching never
/// delays them.
const DEMAND_EXTRA: usize = 4;
/// Maximum number of open tickets. Further tickets fail immediately.
const TICKETS_MAX: usize = 1024;
/// How long a source may be silent before another one is asked.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause before retrying a source that is busy or does not have the file ready.
const BUSY_PAUSE: Duration = Duration::from_millis(50);
/// After a source refused a request or sent wrong data, it is not asked for the same data for this
/// long.
const EXCLUSION_TIME: Duration = Duration::from_secs(3);
/// How long a source is used only as a last resort after it sent wrong data for several files.
const REST_TIME: Duration = Duration::from_secs(15);
/// After a read missed its deadline, further reads of the file fail at once for this long, or until
/// a block arrives. The kernel repeats failed reads, and each repetition would wait for its
/// deadline again.
const MUTE_TIME: Duration = Duration::from_secs(5);

impl Fetcher {
    /// Creates a fetcher that numbers its requests from `first_request`.
    pub fn new(first_request: u64, settings: FetcherSettings) -> Self {
        Self {
            settings,
            replicas: ReplicaStates::default(),
            files: BTreeMap::new(),
            tickets: BTreeMap::new(),
            requests: BTreeMap::new(),
            works: BTreeMap::new(),
            metadata_queue: VecDeque::new(),
            block_queues: [VecDeque::new(), VecDeque::new()],
            listed: VecDeque::new(),
            whole: BTreeSet::new(),
            window: WINDOW_FIRST.min(settings.blocks_in_flight_max),
            window_halved_before: 0,
            next_request: first_request,
            next_work: 0,
            now: Instant(0),
            actions: Vec::new(),
        }
    }

    /// Processes one event and appends the resulting actions, in order.
    pub fn step(
        &mut self,
        event: FetcherEvent<'_>,
        now: Instant,
        actions: &mut Vec<FetcherAction>,
    ) {
        self.now = now;
        match event {
            FetcherEvent::Replicas(peers) => self.on_replicas(peers),
            FetcherEvent::Asked {
                ticket,
                wanted,
                need,
                timeout,
            } => {
                self.on_asked(ticket, wanted, need, timeout);
            }
            FetcherEvent::Touched {
                file,
                offset,
                length,
            } => self.read_ahead(file, offset, length),
            FetcherEvent::Wanted { wanted, how } => {
                if self.add_file(wanted, false).is_ok() {
                    self.raise_fetching(wanted.file, how);
                }
            }
            FetcherEvent::Listed(ranges) => self.on_listed(&ranges),
            FetcherEvent::Forgotten { file } => {
                self.fail_all(file, &local_error(file, "no longer needed"));
                self.close(file);
            }
            FetcherEvent::Doubted { file } => {
                if self.files.contains_key(&file) {
                    self.restart(file);
                }
            }
            FetcherEvent::Renewed { file } => {
                if let Some(entry) = self.files.get_mut(&file) {
                    entry.exclusions = Exclusions::default();
                }
            }
            FetcherEvent::Dropped { file, block } => self.on_dropped(file, block),
            FetcherEvent::Received {
                from,
                message,
                payload_length,
            } => {
                self.on_received(from, message, payload_length);
            }
            FetcherEvent::Moving { from } => self.on_moving(from),
            FetcherEvent::Done { work, outcome } => self.on_done(work, outcome),
            FetcherEvent::Tick => {}
        }

        self.time_out();
        self.send_requests();
        actions.append(&mut self.actions);
    }

    /// Returns the time at which `step` needs a `Tick`, if no other event comes first.
    pub fn next_deadline(&self) -> Option<Instant> {
        let tickets = self.tickets.values().map(|pending| pending.deadline);
        let requests = self
            .requests
            .values()
            .map(|request| self.timeout_of(request));
        let is_anything_queued = !(self.metadata_queue.is_empty()
            && self.block_queues.iter().all(VecDeque::is_empty)
            && self.listed.is_empty()
            && self.whole.is_empty());
        let replicas = is_anything_queued
            .then(|| self.replicas.next_deadline())
            .flatten();
        tickets.chain(requests).chain(replicas).min()
    }

    /// Returns whether the outcome of a task is still needed.
    pub fn is_wanted(&self, work: FetcherTaskId) -> bool {
        self.works
            .get(&work)
            .is_some_and(|pending| pending.file.is_some())
    }

    /// Returns the unanswered requests to a source for this file.
    pub fn open_requests(&self, to: PeerId, file: FileId) -> Vec<FileRequest> {
        let open = self
            .requests
            .iter()
            .filter(|(_, sent)| sent.to == to && sent.file == file);
        open.map(|(number, sent)| sent.message(*number)).collect()
    }

    fn on_replicas(&mut self, peers: &[(PeerId, String)]) {
        for removed in self.replicas.replace(peers) {
            self.requeue_requests_to(removed);
            for entry in self.files.values_mut() {
                entry.exclusions.remove_replica(removed);
            }
        }
    }

    fn time_out(&mut self) {
        let is_over =
            |(_, pending): &(&FetcherTicket, &PendingTicket)| pending.deadline <= self.now;
        let over: Vec<FetcherTicket> = self
            .tickets
            .iter()
            .filter(is_over)
            .map(|(ticket, _)| *ticket)
            .collect();
        for ticket in over {
            let PendingTicket { file, need, .. } = self.tickets[&ticket];
            let entry = self.files.get_mut(&file).expect("a ticket's file exists");
            let held = (entry.held * BLOCK).min(entry.length().unwrap_or(0));
            let error = FetchError::Deadline {
                address: FileAddress { file, piece: None },
                held,
            };
            if let NeededData::Range { .. } = need {
                entry.muted = Some((self.now + MUTE_TIME, error.clone()));
            }
            self.fail(ticket, error);
        }

        let is_late = |(_, request): &(&u64, &SentRequest)| self.timeout_of(request) <= self.now;
        let late: Vec<u64> = self
            .requests
            .iter()
            .filter(is_late)
            .map(|(number, _)| *number)
            .collect();
        for number in late {
            let request = self.requests.remove(&number).expect("found above");
            let replica = self.replicas.get_mut(request.to);
            replica.slow_until = Some(self.now + ANSWER_TIMEOUT);
            replica.probe_at = replica.slow_until;
            self.requeue(request.file, request.part);
        }
    }

    /// Returns the time at which a request counts as lost: when its source has been silent for
    /// `ANSWER_TIMEOUT`, or some time after the source answered a later request. That delay allows
    /// for reordered answers on a slow link.
    fn timeout_of(&self, request: &SentRequest) -> Instant {
        let replica = self.replicas.get(request.to);
        let silent = request.at.max(replica.silent_since) + ANSWER_TIMEOUT;
        request.overtaken_at.map_or(silent, |at| {
            silent.min(at + ANSWER_TIMEOUT.max(replica.response_time))
        })
    }
}

fn local_error(file: FileId, why: &str) -> FetchError {
    FetchError::Local {
        what: FileAddress { file, piece: None }.to_string(),
        why: why.to_owned(),
    }
}
