//! The fetcher, which fetches files from storage into the cache, block by block. One thread owns
//! the connections and the state machine `content::Fetcher`; other threads verify and write blocks.
//!
//! Requests never block. Each has a callback, which the fetcher thread calls when the data has
//! arrived, passing the newest block if it is in memory. This lets a few threads serve a thousand
//! programs. Callers that can wait use `fetch`.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use content::{
    Cached, FetchError, Fetcher, FetcherAction, FetcherEvent, FetcherSettings, FetcherTask,
    FetcherTicket, Fetching, LocalIdentity, NeededData, ReplicaAddress, Wanted, WantedRange,
    take_payload,
};
use node::channel::{self, Inbox, Orders, Outbox, TrySendError};
use node::{Bell, Clock, Endpoint, EndpointError, Frame};
use wire::{
    ClientKey, Duration, FileAddress, FileId, FileRequest, FixedPart, HaveRequest, NodeId, PeerId,
    ToClient,
};

mod bare;
mod damage;
mod error;
mod filler;
mod reader;
mod recent;

use bare::{BareFiles, is_bare};
use damage::DamageReports;
pub use error::InputError;
pub use filler::{CachePin, FileCache};
use filler::{Filler, FillerOrder, FinishedTask};
pub use reader::{PARALLEL_READS_MAX, StoredReader};
pub use recent::Block;
use recent::Recent;

/// Number of threads that verify and write blocks.
const FILLERS: usize = 2;
/// Maximum number of queued requests. Further requests fail.
const REQUESTS_MAX: usize = 16_384;
/// Maximum number of tasks that are queued for the fillers. The fetcher thread keeps the rest: a
/// few blocks, and at most one other task per file.
const TASKS_MAX: usize = 64;
/// Maximum number of messages handled per turn.
const MESSAGES_PER_TURN_MAX: usize = 32;
/// How often `fetch` checks, after its timeout, whether the thread still responds.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// Number of unanswered heartbeats after which `fetch` fails.
const UNANSWERED_MAX: u64 = 5;

/// The answer to a request.
#[derive(Clone, Copy, Debug)]
pub struct FetchedBytes<'a> {
    /// Length of the whole file, in bytes.
    pub length: u64,
    /// The newest block, if it is in memory. All requested data is in the cache too.
    pub recent_block: Option<&'a Arc<Block>>,
}

type Callback = Box<dyn FnOnce(Result<FetchedBytes<'_>, &FetchError>) + Send>;

enum Request {
    Fetch {
        wanted: Wanted,
        need: NeededData,
        timeout: Duration,
        then: Callback,
    },
    /// An event for the state machine.
    Step(FetcherEvent<'static>),
    Replicas(Vec<ReplicaAddress>),
    RetryDamaged,
    Heartbeat,
}

/// A handle to the fetcher thread, for any other thread. The thread exits when the last handle is
/// dropped.
#[derive(Clone)]
pub struct FetcherHandle(Arc<FetcherHandleInner>);

struct FetcherHandleInner {
    /// The queue of requests to the fetcher thread; `None` only during the drop.
    requests: Option<Outbox<Request>>,
    bell: Bell,
    unanswered_heartbeats: Arc<AtomicU64>,
    bytes_fetched: Arc<AtomicU64>,
    recent: Arc<Recent>,
}

impl Drop for FetcherHandleInner {
    fn drop(&mut self) {
        // The thread exits when it wakes and finds the channel closed.
        self.requests = None;
        self.bell.ring();
    }
}

impl FetcherHandle {
    /// Starts the threads. Storage nodes are set later with `set_replicas`.
    pub fn start(
        ourselves: &LocalIdentity,
        cache: Arc<dyn FileCache>,
        settings: FetcherSettings,
    ) -> Result<Self, EndpointError> {
        let endpoint = Endpoint::open(ourselves.endpoint_config())?;
        let bell = endpoint.bell();
        let (requests, incoming) = channel::to_owner(REQUESTS_MAX, &bell);
        let (done, finished) = channel::to_owner(TASKS_MAX, &bell);
        let (tasks, waiting) = channel::to_helper(TASKS_MAX);
        let bytes_fetched = Arc::new(AtomicU64::new(0));
        let unanswered_heartbeats = Arc::new(AtomicU64::new(0));
        let recent = Arc::new(Recent::default());

        for _ in 0..FILLERS {
            let filler = Filler {
                cache: cache.clone(),
                waiting: waiting.clone(),
                done: done.clone(),
                bytes_fetched: bytes_fetched.clone(),
                recent: recent.clone(),
            };
            spawn("filler", move || filler.run())?;
        }

        // Request numbers must differ from the numbers that an earlier process of this node used.
        let fetcher = Fetcher::new(NodeId::random().halves().0 >> 1, settings);
        let thread = FetcherThread {
            endpoint,
            clock: Clock::new(),
            fetcher,
            incoming,
            finished,
            tasks,
            backlog: VecDeque::new(),
            replicas: Vec::new(),
            open: BTreeMap::new(),
            outlines: BTreeMap::new(),
            bare: BareFiles::default(),
            damage: DamageReports::default(),
            waiting: BTreeMap::new(),
            next_ticket: 0,
            unanswered_heartbeats: unanswered_heartbeats.clone(),
            events: VecDeque::new(),
        };
        spawn("fetcher", move || thread.run())?;

        let requests = Some(requests);
        let inner = FetcherHandleInner {
            requests,
            bell,
            unanswered_heartbeats,
            bytes_fetched,
            recent,
        };
        Ok(Self(Arc::new(inner)))
    }

    /// Requests data, and calls `then` once the cache has it, or with an error after `timeout`
    /// without data. `then` runs on the fetcher thread and must not block. If too many requests are
    /// waiting, it is called immediately.
    pub fn request(
        &self,
        wanted: Wanted,
        need: NeededData,
        timeout: Duration,
        then: impl FnOnce(Result<FetchedBytes<'_>, &FetchError>) + Send + 'static,
    ) {
        let request = Request::Fetch {
            wanted,
            need,
            timeout,
            then: Box::new(then),
        };
        if let Some(Request::Fetch { then, .. }) = self.send(request) {
            then(Err(&local_error(
                wanted.file,
                "too many requests are waiting",
            )));
        }
    }

    /// Sends a request, waits for the answer, and returns the length of the file. Must not be
    /// called on a thread that other requests depend on.
    pub fn fetch(
        &self,
        wanted: Wanted,
        need: NeededData,
        timeout: Duration,
    ) -> Result<u64, FetchError> {
        let (tx, rx) = channel::bounded(1);
        self.request(wanted, need, timeout, move |answer| {
            // An error means that the caller has stopped waiting.
            let _ = tx.send(
                answer
                    .map(|answer| answer.length)
                    .map_err(FetchError::clone),
            );
        });

        let mut wait = timeout;
        loop {
            match rx.recv_timeout(wait) {
                Ok(answer) => return answer,
                // The fetcher thread still responds and has not failed the request, so data is
                // arriving slowly.
                Err(channel::RecvTimeoutError::Timeout)
                    if self.send_heartbeat() < UNANSWERED_MAX =>
                {
                    wait = HEARTBEAT_INTERVAL
                }
                Err(_) => {
                    return Err(local_error(
                        wanted.file,
                        "the fetcher thread does not respond",
                    ));
                }
            }
        }
    }

    /// Reports that a read from an incomplete file was served from the cache, so that the following
    /// blocks can be fetched ahead.
    pub fn touched(&self, file: FileId, offset: u64, length: u64) {
        self.send(Request::Step(FetcherEvent::Touched {
            file,
            offset,
            length,
        }));
    }

    /// Fetches a file in the background.
    pub fn want(&self, wanted: Wanted, how: Fetching) {
        self.send(Request::Step(FetcherEvent::Wanted { wanted, how }));
    }

    /// Fetches ranges in the background, in this order.
    pub fn list(&self, ranges: Vec<WantedRange>) {
        if !ranges.is_empty() {
            self.send(Request::Step(FetcherEvent::Listed(ranges)));
        }
    }

    /// Cancels fetching a file, and fails all requests that wait for it.
    pub fn forget(&self, file: FileId) {
        self.send(Request::Step(FetcherEvent::Forgotten { file }));
    }

    /// Lets the next read of a file that had wrong data ask storage again, instead of failing at
    /// once.
    pub fn retry_damaged(&self) {
        self.send(Request::RetryDamaged);
    }

    /// Sets the storage nodes to fetch from, in order of preference.
    pub fn set_replicas(&self, addresses: Vec<ReplicaAddress>) {
        self.send(Request::Replicas(addresses));
    }

    /// Sends a heartbeat request to the fetcher thread. Returns how many previous ones in a row are
    /// unanswered.
    pub fn send_heartbeat(&self) -> u64 {
        let unanswered = self.0.unanswered_heartbeats.fetch_add(1, Ordering::Relaxed);
        self.send(Request::Heartbeat);
        unanswered
    }

    /// Bytes fetched and verified since the start.
    pub fn bytes_fetched(&self) -> u64 {
        self.0.bytes_fetched.load(Ordering::Relaxed)
    }

    /// Returns the block that contains this byte of the file, if it was fetched recently.
    pub fn recent_block(&self, file: FileId, offset: u64) -> Option<Arc<Block>> {
        self.0.recent.find(file, offset)
    }

    /// Frees a block that was read to its end, so that the next block reuses the memory while it is
    /// still in the CPU cache.
    pub fn free_block(&self, block: &Arc<Block>) {
        self.0.recent.remove(block);
    }

    /// Queues a request for the fetcher thread. Returns the request if the queue is full.
    fn send(&self, request: Request) -> Option<Request> {
        let requests = self
            .0
            .requests
            .as_ref()
            .expect("it is there until the last handle is dropped");
        requests
            .try_send(request)
            .err()
            .map(TrySendError::into_inner)
    }
}

fn spawn(name: &str, run: impl FnOnce() + Send + 'static) -> Result<(), EndpointError> {
    thread::Builder::new()
        .name(name.into())
        .spawn(run)
        .map(drop)
        .map_err(EndpointError::Thread)
}

fn local_error(file: FileId, why: &str) -> FetchError {
    FetchError::Local {
        what: FileAddress { file, piece: None }.to_string(),
        why: why.to_owned(),
    }
}

/// A request that waits for its answer.
struct PendingRequest {
    wanted: Wanted,
    need: NeededData,
    timeout: Duration,
    then: Callback,
}

/// Data that accompanies an event, for the actions that follow from it.
#[derive(Default)]
struct Attachment {
    payload: Option<Frame>,
    block: Option<Arc<Block>>,
}

/// The thread that owns the state machine.
struct FetcherThread {
    endpoint: Endpoint,
    clock: Clock,
    fetcher: Fetcher,
    incoming: Inbox<Request>,
    finished: Inbox<FinishedTask>,
    tasks: Orders<FillerOrder>,
    /// Tasks that did not fit into the fillers' queue.
    backlog: VecDeque<FillerOrder>,
    replicas: Vec<(ReplicaAddress, PeerId)>,
    open: BTreeMap<FileId, Arc<Cached>>,
    /// The parts of each file's outline (its block hashes) received so far.
    outlines: BTreeMap<FileId, Vec<u8>>,
    bare: BareFiles,
    damage: DamageReports,
    waiting: BTreeMap<FetcherTicket, PendingRequest>,
    next_ticket: u64,
    unanswered_heartbeats: Arc<AtomicU64>,
    /// Events caused by actions, handled in the same turn.
    events: VecDeque<FollowUp>,
}

/// An event that an action caused.
enum FollowUp {
    /// Blocks that the state machine considers cached are missing from this file.
    Doubt(FileId),
    AskAgain(FetcherTicket, PendingRequest),
    /// This request can be answered from the content that came with a bare response of this peer.
    AnswerBare(PeerId, FileRequest),
}

impl FetcherThread {
    fn run(mut self) {
        loop {
            self.endpoint.wait(self.fetcher.next_deadline());
            let mut messages = Vec::new();
            self.endpoint
                .drain(MESSAGES_PER_TURN_MAX, &mut |from, _, frames| {
                    messages.push((from, frames))
                });
            let mut moving = self.endpoint.moving();
            moving.retain(|peer| messages.iter().all(|(from, _)| from != peer));
            for from in moving {
                self.step(FetcherEvent::Moving { from }, Attachment::default());
            }
            loop {
                match self.incoming.try_recv() {
                    Ok(request) => self.on_request(request),
                    Err(error) if error.is_empty() => break,
                    Err(_) => return,
                }
            }
            for (from, frames) in messages {
                self.on_frames(from, frames);
            }
            while let Ok(done) = self.finished.try_recv() {
                self.send_tasks();
                self.on_done(done);
            }
            self.step(FetcherEvent::Tick, Attachment::default());
        }
    }

    fn on_request(&mut self, request: Request) {
        match request {
            Request::Fetch {
                wanted,
                need,
                timeout,
                then,
            } => {
                self.next_ticket += 1;
                self.on_fetch(
                    FetcherTicket(self.next_ticket),
                    PendingRequest {
                        wanted,
                        need,
                        timeout,
                        then,
                    },
                );
            }
            Request::Step(event) => {
                if let FetcherEvent::Wanted { wanted, .. } = event {
                    self.check_eviction(wanted.file);
                }
                if let FetcherEvent::Listed(ranges) = &event {
                    for range in ranges {
                        self.check_eviction(range.wanted.file);
                    }
                }
                self.step(event, Attachment::default());
            }
            Request::Replicas(addresses) => self.on_replicas(addresses),
            Request::RetryDamaged => {
                for file in self.damage.files() {
                    self.step(FetcherEvent::Renewed { file }, Attachment::default());
                }
            }
            Request::Heartbeat => self.unanswered_heartbeats.store(0, Ordering::Relaxed),
        }
    }

    fn on_fetch(&mut self, ticket: FetcherTicket, waiting: PendingRequest) {
        let PendingRequest {
            wanted,
            need,
            timeout,
            ..
        } = waiting;
        self.check_eviction(wanted.file);
        self.waiting.insert(ticket, waiting);
        self.step(
            FetcherEvent::Asked {
                ticket,
                wanted,
                need,
                timeout,
            },
            Attachment::default(),
        );
    }

    /// Drops the progress of a file that the cache has evicted. It is fetched again only if a
    /// request waits for it.
    fn check_eviction(&mut self, file: FileId) {
        if self
            .open
            .get(&file)
            .is_some_and(|cached| cached.is_evicted())
        {
            self.open.remove(&file);
            let is_awaited = self
                .waiting
                .values()
                .any(|request| request.wanted.file == file);
            let event = if is_awaited {
                FetcherEvent::Doubted { file }
            } else {
                FetcherEvent::Forgotten { file }
            };
            self.step(event, Attachment::default());
        }
    }

    fn on_replicas(&mut self, addresses: Vec<ReplicaAddress>) {
        let key = |address: &ReplicaAddress| -> (String, Option<ClientKey>) {
            (address.endpoint.clone(), address.key)
        };

        let mut before = std::mem::take(&mut self.replicas);
        for address in addresses {
            if let Some(at) = before
                .iter()
                .position(|(known, _)| key(known) == key(&address))
            {
                self.replicas.push(before.remove(at));
                continue;
            }
            match self
                .endpoint
                .connect(&address.endpoint, address.key, address.role, address.class)
            {
                Ok(peer) => self.replicas.push((address, peer)),
                Err(error) => {
                    tracing::error!(endpoint = address.endpoint, %error, "cannot connect to a storage node")
                }
            }
        }
        for (_, peer) in before {
            self.endpoint.disconnect(peer);
        }

        let peers: Vec<(PeerId, String)> = self
            .replicas
            .iter()
            .map(|(address, peer)| (*peer, address.shown().to_owned()))
            .collect();
        self.step(FetcherEvent::Replicas(&peers), Attachment::default());
    }

    fn on_frames(&mut self, from: PeerId, mut frames: Vec<Frame>) {
        let payload = take_payload(&mut frames);
        let Ok(message) = ToClient::decode(&frames[0]) else {
            return;
        };
        if let ToClient::FileResponse(response, body) = &message
            && is_bare(response)
        {
            return self.on_bare_response(from, response.file_uuid, [body, &payload[..]]);
        }
        let event = FetcherEvent::Received {
            from,
            message: &message,
            payload_length: payload.len() as u64,
        };
        self.step(
            event,
            Attachment {
                payload: Some(payload),
                block: None,
            },
        );
    }

    /// Handles a whole file from a peer that knows only the original protocol. It may begin in the
    /// first frame.
    fn on_bare_response(&mut self, from: PeerId, file: FileId, content: [&[u8]; 2]) {
        let requests = self.fetcher.open_requests(from, file);
        if requests.is_empty() {
            return;
        }
        if !self.bare.has(from, file) {
            self.bare.add(from, file, content.concat());
        }
        self.events.extend(
            requests
                .into_iter()
                .map(|request| FollowUp::AnswerBare(from, request)),
        );
        // Keep the whole file, because requesting the next block would transfer all of it again.
        let wanted = Wanted {
            file,
            hash: None,
            length: None,
        };
        self.step(
            FetcherEvent::Wanted {
                wanted,
                how: Fetching::Whole,
            },
            Attachment::default(),
        );
    }

    /// Answers a request from memory if possible, and otherwise sends it.
    fn answer_bare(&mut self, from: PeerId, request: &FileRequest) {
        match self.bare.answer(from, request) {
            Some((response, payload)) => {
                self.on_frames(from, vec![response.into(), payload.into()])
            }
            None => self.send(from, request, &[]),
        }
    }

    /// Asks a storage node to verify its replica of a file. The node ignores repeated requests
    /// within an hour.
    fn on_wrong_data(&mut self, replica: PeerId, file: FileId, what: &'static str) {
        let endpoint = self.endpoint_of(replica).unwrap_or_default().to_owned();
        tracing::error!(endpoint, %file, what, "a storage node sent wrong data: avoiding it for this file");
        if self.bare.has(replica, file) {
            return self.bare.remove(file);
        }
        self.damage.add(file, endpoint, what, self.clock.now());
        self.send(
            replica,
            &HaveRequest {
                num_files: 1,
                is_checked: true,
                ..HaveRequest::DEFAULT
            },
            &file.0,
        );
    }

    fn send(&mut self, to: PeerId, message: &impl FixedPart, body: &[u8]) {
        // A lost data request is repeated after a timeout. A lost verification request is repeated
        // when wrong data arrives again.
        let _ = self
            .endpoint
            .send(to, message.frame(self.endpoint.node(), body));
    }

    fn on_done(&mut self, done: FinishedTask) {
        let FinishedTask {
            work,
            file,
            outcome,
            opened,
            block,
            dropped,
        } = done;
        // The file may have been cancelled while it was being opened.
        if let Some(cached) = opened.filter(|_| self.fetcher.is_wanted(work)) {
            self.open.insert(cached.file, cached);
        }
        self.check_eviction(file);
        for (file, block) in dropped {
            self.step(FetcherEvent::Dropped { file, block }, Attachment::default());
        }
        self.step(
            FetcherEvent::Done { work, outcome },
            Attachment {
                payload: None,
                block,
            },
        );
    }

    fn step(&mut self, event: FetcherEvent<'_>, mut attachment: Attachment) {
        let mut actions = Vec::new();
        self.fetcher.step(event, self.clock.now(), &mut actions);
        for action in actions {
            self.perform(action, &mut attachment);
        }
        while let Some(follow) = self.events.pop_front() {
            match follow {
                FollowUp::Doubt(file) => {
                    self.step(FetcherEvent::Doubted { file }, Attachment::default())
                }
                FollowUp::AskAgain(ticket, waiting) => self.on_fetch(ticket, waiting),
                FollowUp::AnswerBare(from, request) => self.answer_bare(from, &request),
            }
        }
    }

    fn perform(&mut self, action: FetcherAction, attachment: &mut Attachment) {
        match action {
            FetcherAction::Send { to, request } if self.bare.has(to, request.file_uuid) => {
                self.events.push_back(FollowUp::AnswerBare(to, request));
            }
            FetcherAction::Send { to, mut request } => {
                request.accepts_compressed = self.endpoint.is_encrypted(to);
                self.send(to, &request, &[]);
            }
            FetcherAction::Start { work, file, task } => {
                let bytes = match task {
                    FetcherTask::Fill { .. } => attachment
                        .payload
                        .take()
                        .expect("a fill follows a received block"),
                    FetcherTask::Outline { .. } => {
                        Frame::from(self.outlines.remove(&file).unwrap_or_default())
                    }
                    FetcherTask::Open(_) | FetcherTask::Check { .. } | FetcherTask::Seal => {
                        Frame::from(Vec::new())
                    }
                };
                self.backlog.push_back(FillerOrder {
                    work,
                    task,
                    cached: self.open.get(&file).cloned(),
                    bytes,
                });
                self.send_tasks();
            }
            FetcherAction::Append { file, offset } => {
                let bytes = attachment
                    .payload
                    .take()
                    .expect("an append follows a received part");
                let outline = self.outlines.entry(file).or_default();
                outline.truncate(usize::try_from(offset).unwrap_or(usize::MAX));
                outline.extend_from_slice(&bytes);
            }
            FetcherAction::Answer { ticket, length } => self.answer(ticket, length, attachment),
            FetcherAction::Fail { ticket, why } => {
                let waiting = self
                    .waiting
                    .remove(&ticket)
                    .expect("only a waiting request fails");
                (waiting.then)(Err(&self.damage.explain(why, self.clock.now())));
            }
            FetcherAction::Distrust {
                replica,
                file,
                what,
            } => self.on_wrong_data(replica, file, what),
            FetcherAction::Rest { replica } => {
                let endpoint = self.endpoint_of(replica);
                tracing::error!(
                    endpoint,
                    "a storage node sent wrong data for several files: using it last for a while"
                );
            }
            FetcherAction::Close { file } => {
                self.open.remove(&file);
                self.outlines.remove(&file);
                self.bare.remove(file);
            }
        }
    }

    fn answer(&mut self, ticket: FetcherTicket, length: u64, attachment: &Attachment) {
        let waiting = self
            .waiting
            .remove(&ticket)
            .expect("only a waiting request is answered");
        let file = waiting.wanted.file;
        let is_here = match waiting.need {
            NeededData::Range { offset, length } => self.open.get(&file).is_some_and(|cached| {
                // Called for its side effect: it detects whether the file was removed or changed
                // meanwhile.
                let _ = cached.is_sealed();
                cached.holds(offset, length)
            }),
            NeededData::Length | NeededData::Whole => true,
        };
        if !is_here {
            self.events.push_back(FollowUp::Doubt(file));
            return self.events.push_back(FollowUp::AskAgain(ticket, waiting));
        }
        (waiting.then)(Ok(FetchedBytes {
            length,
            recent_block: attachment.block.as_ref(),
        }));
    }

    fn endpoint_of(&self, replica: PeerId) -> Option<&str> {
        self.replicas
            .iter()
            .find(|(_, peer)| *peer == replica)
            .map(|(known, _)| known.shown())
    }

    fn send_tasks(&mut self) {
        while let Some(task) = self.backlog.pop_front() {
            if let Err(TrySendError::Full(task) | TrySendError::Disconnected(task)) =
                self.tasks.try_send(task)
            {
                return self.backlog.push_front(task);
            }
        }
    }
}

impl Drop for FetcherThread {
    /// Fails all waiting requests, which would otherwise wait forever.
    fn drop(&mut self) {
        let waiting = std::mem::take(&mut self.waiting)
            .into_values()
            .map(|request| (request.wanted, request.then));
        let queued =
            std::iter::from_fn(|| self.incoming.try_recv().ok()).filter_map(
                |request| match request {
                    Request::Fetch { wanted, then, .. } => Some((wanted, then)),
                    Request::Step(_)
                    | Request::Replicas(_)
                    | Request::RetryDamaged
                    | Request::Heartbeat => None,
                },
            );
        for (wanted, then) in waiting.chain(queued) {
            then(Err(&local_error(wanted.file, "this worker is stopping")));
        }
    }
}
