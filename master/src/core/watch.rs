//! Serves watches: requests for the events that follow a log index.
//!
//! A watcher asks for everything after an index. If the events after it were discarded, it receives
//! a snapshot of the current state instead. Every message contains its range of indexes, so a
//! watcher notices lost messages. If there are no new events, the watch stays open until one occurs
//! or a time limit passes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use wire::event::LogEvent;
use wire::limit::{BLOCK_SIZE, FRAME_SIZE_MAX, KIB, WATCH_BATCH_SIZE_MAX};
use wire::{
    ChunkRange, ChunkSet, Duration, ErrorCode, FixedPart, Instant, JobId, Kind, PeerId, Record,
    Watch, WatchBatch, Writer,
};

use super::event::{ErrorReply, Turn};
use super::fair_shares::{Owner, Shares};
use super::query::only_ended_chunk;
use super::state::access::may_see;
use super::state::{AcceptedJob, Caller, Epoch, State, event_ranges, placed_event};
use super::variables::decrypt_event;

/// The events that a watcher receives.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Topic {
    /// All events, for load balancers.
    Dispatch,
    Job(JobId),
}

/// Approximate memory of an event, without its bytes.
const EVENT_COST: usize = 64;
/// Time for which events are kept. They include the definitions of jobs, which would otherwise fill
/// all the memory that events may use, long after the jobs were deleted.
const EVENT_TIME: Duration = Duration::from_secs(60);

/// An encoded event.
#[derive(Debug)]
struct EncodedEvent {
    /// The job that the event concerns.
    job: Option<JobId>,
    bytes: Box<[u8]>,
}

/// The events of one log entry.
#[derive(Debug)]
struct EntryEvents {
    index: u64,
    applied_at: Instant,
    events: Vec<EncodedEvent>,
    size: usize,
}

/// A request for the events after an index.
#[derive(Clone, Copy, Debug)]
struct OpenWatch {
    from: PeerId,
    owner: Owner,
    request: u64,
    topic: Topic,
    after: u64,
    wants_record: bool,
    deadline: Instant,
}

/// The source of the answers to watches.
#[derive(Clone, Copy)]
pub(super) struct WatchSource<'a> {
    pub state: &'a State,
    pub receipt_key: &'a [u8; 32],
    pub term: u64,
}

/// Recent events, and waiting watches.
#[derive(Debug, Default)]
pub(super) struct Watchers {
    /// Entries after `start` that have events, in order.
    past: VecDeque<EntryEvents>,
    /// The index up to which events are discarded.
    start: u64,
    size: usize,
    size_max: usize,
    watches_max: usize,
    /// The waiting watches, one per connection and topic. A new watch replaces the previous watch.
    waiting: BTreeMap<(Topic, PeerId), OpenWatch>,
    deadlines: BTreeSet<(Instant, Topic, PeerId)>,
    shares: Shares,
}

impl Watchers {
    pub(super) fn new(start: u64, size_max: usize, watches_max: usize) -> Self {
        Self {
            start,
            size_max,
            watches_max,
            ..Self::default()
        }
    }

    /// Adds the events of the entry at `index`, and their topics to `topics`.
    pub(super) fn push(
        &mut self,
        index: u64,
        events: &[LogEvent<'_>],
        topics: &mut BTreeSet<Topic>,
        now: Instant,
    ) {
        if events.is_empty() {
            return;
        }
        topics.insert(Topic::Dispatch);
        let events: Vec<EncodedEvent> = events.iter().map(EncodedEvent::new).collect();
        topics.extend(events.iter().filter_map(|event| event.job).map(Topic::Job));
        let size = events
            .iter()
            .map(|event| event.bytes.len() + EVENT_COST)
            .sum();
        self.past.push_back(EntryEvents {
            index,
            applied_at: now,
            events,
            size,
        });
        self.size += size;

        while let Some(oldest) = self.past.front()
            && (self.size > self.size_max || now.since(oldest.applied_at) > EVENT_TIME)
        {
            self.size -= oldest.size;
            self.start = oldest.index;
            self.past.pop_front();
        }
    }

    /// Returns the index of the last entry that has events, or of the last discarded entry if all
    /// events were discarded.
    pub(super) fn last(&self) -> u64 {
        self.past.back().map_or(self.start, |entry| entry.index)
    }

    /// Discards all events, because a snapshot at `index` replaced the state.
    pub(super) fn restart(&mut self, index: u64) {
        self.past.clear();
        self.start = index;
        self.size = 0;
    }

    /// Removes all waiting watches. Returns their connection, request number and job.
    pub(super) fn take_all(&mut self) -> Vec<(PeerId, u64, JobId)> {
        self.deadlines.clear();
        self.shares = Shares::default();
        let job = |topic| match topic {
            Topic::Dispatch => JobId::NIL,
            Topic::Job(job) => job,
        };
        let waiting = std::mem::take(&mut self.waiting).into_values();
        waiting
            .map(|watch| (watch.from, watch.request, job(watch.topic)))
            .collect()
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.deadlines.first().map(|(deadline, ..)| *deadline)
    }

    pub(super) fn on_peer_gone(&mut self, peer: PeerId) {
        let gone: Vec<Topic> = self
            .waiting
            .keys()
            .filter(|(_, of)| *of == peer)
            .map(|(topic, _)| *topic)
            .collect();
        for topic in gone {
            self.remove(topic, peer);
        }
    }

    fn remove(&mut self, topic: Topic, peer: PeerId) -> Option<OpenWatch> {
        let watch = self.waiting.remove(&(topic, peer))?;
        self.deadlines.remove(&(watch.deadline, topic, peer));
        self.shares.give_back(watch.owner, 1);
        Some(watch)
    }

    /// The events of a topic after an index, limited to the size of a batch, and the index up to
    /// which they are complete.
    fn after(&self, topic: Topic, after: u64, newest: u64) -> (Vec<&[u8]>, u64) {
        let first = self.past.partition_point(|entry| entry.index <= after);
        let (mut events, mut size): (Vec<&[u8]>, usize) = (Vec::new(), 0);
        for entry in self.past.range(first..) {
            let of_topic = entry.events.iter().filter(|event| event.is_of(topic));
            let entry_size: usize = of_topic.clone().map(|event| event.bytes.len()).sum();
            if entry_size > 0 && size > 0 && size + entry_size > WATCH_BATCH_SIZE_MAX {
                return (events, entry.index - 1);
            }
            size += entry_size;
            events.extend(of_topic.map(|event| &*event.bytes));
        }
        (events, newest)
    }

    /// Answers a watch, or keeps it open for at most `hold` if there are no new events.
    pub(super) fn on_watch(
        &mut self,
        (from, by): (PeerId, Caller),
        fixed: &Watch,
        source: WatchSource<'_>,
        hold: Duration,
        turn: &mut Turn<'_>,
    ) -> Result<(), ErrorReply> {
        let Watch {
            request,
            after,
            job_uuid: job,
            is_fresh,
            wants_record,
            ..
        } = *fixed;
        let topic = if job.is_nil() {
            Topic::Dispatch
        } else {
            Topic::Job(job)
        };
        if topic != Topic::Dispatch
            && !source
                .state
                .jobs
                .get(&job)
                .is_some_and(|job| may_see(by, job))
        {
            return Err(ErrorReply::unknown_job(job));
        }

        let watch = OpenWatch {
            from,
            owner: by.into(),
            request,
            topic,
            after,
            wants_record,
            deadline: turn.now + hold,
        };
        // The watcher may have read a log that no longer exists.
        if is_fresh || after > source.state.index {
            source.send_snapshot(&watch, turn);
            return Ok(());
        }
        if self.send_events(&watch, source, turn) {
            return Ok(());
        }

        self.remove(topic, from);
        if !self.shares.has_capacity(watch.owner, 1, self.watches_max) {
            return Err(ErrorReply::new(
                ErrorCode::Busy,
                "too many watches are open",
            ));
        }
        self.shares.take(watch.owner, 1);
        self.deadlines.insert((watch.deadline, topic, from));
        self.waiting.insert((topic, from), watch);
        Ok(())
    }

    /// Answers the watches of topics that have new events.
    pub(super) fn answer_topics(
        &mut self,
        topics: &BTreeSet<Topic>,
        source: WatchSource<'_>,
        turn: &mut Turn<'_>,
    ) {
        for topic in topics {
            let of_topic = (*topic, PeerId(0))..=(*topic, PeerId(u64::MAX));
            let watches: Vec<OpenWatch> = self
                .waiting
                .range(of_topic)
                .map(|(_, watch)| *watch)
                .collect();
            for watch in watches {
                if self.send_events(&watch, source, turn) {
                    self.remove(*topic, watch.from);
                }
            }
        }
    }

    /// Answers watches whose time limit is reached, even if there are no events.
    pub(super) fn answer_expired(&mut self, source: WatchSource<'_>, turn: &mut Turn<'_>) {
        while let Some((deadline, topic, peer)) = self.deadlines.first().copied()
            && deadline <= turn.now
        {
            let watch = self.remove(topic, peer).expect("the watch is waiting");
            if !self.send_events(&watch, source, turn) {
                source.send(&watch, source.state.index, &[], turn);
            }
        }
    }

    /// Sends the events after an index, or a snapshot if the events were discarded. Returns false
    /// if there are no new events.
    fn send_events(&self, watch: &OpenWatch, source: WatchSource<'_>, turn: &mut Turn<'_>) -> bool {
        if watch.after < self.start {
            source.send_snapshot(watch, turn);
            return true;
        }
        let (events, index) = self.after(watch.topic, watch.after, source.state.index);
        if !events.is_empty() {
            source.send(watch, index, &events, turn);
        }
        !events.is_empty()
    }

    pub(super) fn check_invariants(&self) {
        assert_eq!(
            self.waiting.len(),
            self.deadlines.len(),
            "each waiting watch has a deadline"
        );
        assert_eq!(
            self.waiting.len(),
            self.shares.total(),
            "each waiting watch has its share"
        );
        assert_eq!(
            self.past.iter().map(|entry| entry.size).sum::<usize>(),
            self.size,
            "`size` is the sum of all entries"
        );
    }
}

impl EncodedEvent {
    fn new(event: &LogEvent<'_>) -> Self {
        let mut to = Writer::new();
        event.encode(&mut to);
        // Watchers of a single job need neither its definition, whose environment they may not see,
        // nor its leases.
        let job = event
            .job()
            .filter(|_| !matches!(event, LogEvent::JobAccepted { .. }))
            .filter(|_| !matches!(event, LogEvent::ChunksLeased { .. }));
        Self {
            job,
            bytes: to.bytes.into(),
        }
    }

    fn is_of(&self, topic: Topic) -> bool {
        match topic {
            Topic::Dispatch => true,
            Topic::Job(job) => self.job == Some(job),
        }
    }
}

/// True if the watch names an unknown job or an index beyond this state. A deposed leader must not
/// answer it.
pub(super) fn is_ahead(fixed: &Watch, state: &State) -> bool {
    let is_unknown = !fixed.job_uuid.is_nil() && !state.jobs.contains_key(&fixed.job_uuid);
    is_unknown || fixed.after > state.index
}

impl WatchSource<'_> {
    fn send_snapshot(&self, watch: &OpenWatch, turn: &mut Turn<'_>) {
        // Accounts with which a job is shared do not see its environment.
        let shown;
        let mut events = match watch.topic {
            Topic::Dispatch => dispatch_snapshot(self.state),
            Topic::Job(id) => match self.state.jobs.get(&id) {
                Some(job) => {
                    shown = job.summary_frame();
                    job_snapshot(self.state, job, &shown)
                }
                None => {
                    let reply = ErrorReply::new(
                        ErrorCode::UnknownJob,
                        format!("job {id} has ended and was deleted"),
                    );
                    return turn.refuse(watch.from, Kind::Watch, watch.request, id, &reply);
                }
            },
        };

        for event in &mut events {
            decrypt_event(self.receipt_key, event);
        }
        let events: Vec<EncodedEvent> = events.iter().map(EncodedEvent::new).collect();
        let events: Vec<&[u8]> = events.iter().map(|event| &*event.bytes).collect();
        let request = watch.request;
        let index = self.state.index;
        let batch = WatchBatch {
            request,
            after: index,
            index,
            is_snapshot: true,
            ..WatchBatch::DEFAULT
        };
        self.send_parts(watch.from, batch, &events, &[], turn);
    }

    /// Sends the events up to `index`.
    fn send(&self, watch: &OpenWatch, index: u64, events: &[&[u8]], turn: &mut Turn<'_>) {
        let batch = WatchBatch {
            request: watch.request,
            after: watch.after,
            index,
            ..WatchBatch::DEFAULT
        };
        self.send_parts(watch.from, batch, events, &self.record_for(watch), turn);
    }

    /// The encoded record that follows the events of an answer, or no bytes.
    fn record_for(&self, watch: &OpenWatch) -> Vec<u8> {
        let job = match watch.topic {
            Topic::Job(job) if watch.wants_record => self.state.jobs.get(&job),
            Topic::Job(_) | Topic::Dispatch => None,
        };
        let record = job.and_then(only_ended_chunk);
        record.map_or_default(|record| record.to_record())
    }

    /// Sends events in as many messages as necessary, at least one. `batch` has the fields that all
    /// messages share, and each ends with `record`.
    fn send_parts(
        &self,
        to: PeerId,
        batch: WatchBatch,
        events: &[&[u8]],
        record: &[u8],
        turn: &mut Turn<'_>,
    ) {
        let all = parts(events);
        for (part, events) in (0..).zip(&all) {
            let num_events = events.len() as u32;
            let parts = all.len() as u16;
            let fixed = WatchBatch {
                term: self.term,
                num_events,
                part,
                parts,
                ..batch
            };
            let mut body = events.concat();
            body.extend_from_slice(record);
            turn.send(to, fixed.frame(turn.node, &body));
        }
    }
}

/// Splits events into lists of at most 1 MiB, or of a single event.
fn parts<'a>(events: &'a [&'a [u8]]) -> Vec<&'a [&'a [u8]]> {
    let mut parts = Vec::new();
    let mut start = 0;
    let mut size = 0;
    for (position, event) in events.iter().enumerate() {
        if position > start && size + event.len() > BLOCK_SIZE {
            parts.push(&events[start..position]);
            start = position;
            size = 0;
        }
        size += event.len();
    }
    parts.push(&events[start..]);
    parts
}

/// Returns the events that describe the whole state to a newly started load balancer.
fn dispatch_snapshot(state: &State) -> Vec<LogEvent<'_>> {
    let mut events: Vec<_> = state
        .nodes
        .values()
        .map(|node| LogEvent::NodeRegistered { node: node.clone() })
        .collect();
    events.push(LogEvent::QuotasChanged {
        quotas: state.quotas.clone(),
    });
    let Epoch {
        number: epoch,
        load_balancer,
        boot,
    } = state.epoch;
    if epoch > 0 {
        events.push(LogEvent::EpochGranted {
            load_balancer,
            boot,
            epoch,
        });
    }
    let mut live: Vec<&AcceptedJob> = state.jobs_live.iter().map(|job| &state.jobs[job]).collect();
    live.sort_unstable_by_key(|job| job.number);
    for job in live {
        events.extend(job_snapshot(state, job, &job.frame));
        for (chunk, holder) in job.started_holders(job.range()) {
            events.push(job.leased_event(chunk, holder));
        }
    }
    events
}

/// The current state of a job.
fn job_snapshot<'a>(state: &State, job: &AcceptedJob, frame: &'a [u8]) -> Vec<LogEvent<'a>> {
    let owner = state.owner_of(job);
    let id = job.job;
    let number = state.number_for_programs(job);
    let ended: Vec<_> = job
        .ended_sets()
        .map(|(state, set)| (state, set.clone()))
        .collect();
    let attempts: Vec<(ChunkRange, u32)> = job
        .tries
        .iter()
        .map(|(range, tries)| (range, tries.attempt))
        .collect();
    let control = job.dispatch_control();
    let blocked = job.blocked();

    let snapshot = |ended, attempts, blocked: &ChunkSet| LogEvent::JobSnapshot {
        number,
        owner: owner.clone(),
        frame: frame.into(),
        ended,
        attempts,
        blocked: blocked.clone(),
        control,
    };

    let mut events = Vec::new();
    let whole = snapshot(ended, attempts.clone(), &blocked);
    if whole.record_size() <= FRAME_SIZE_MAX - KIB {
        events.push(whole);
    } else {
        // The job is too large for one event, so send the job as it was submitted, then the
        // changes.
        let whole = ChunkSet::full(if blocked.is_empty() {
            0
        } else {
            job.settings.chunk_count
        });
        events.push(snapshot(Vec::new(), Vec::new(), &whole));
        let mut released = whole;
        released.subtract(&blocked);
        let lists = event_ranges(released.ranges()).into_iter();
        events.extend(lists.map(|ranges| LogEvent::ChunksReleased { job: id, ranges }));

        for (range, attempt) in attempts {
            events.push(LogEvent::ChunksWaiting {
                job: id,
                attempt,
                wait_ms: 0,
                ranges: vec![range],
            });
        }
        for (state, set) in job.ended_sets() {
            let lists = event_ranges(set.ranges()).into_iter();
            events.extend(lists.map(|ranges| LogEvent::ChunksEnded {
                job: id,
                state,
                ranges,
            }));
        }
    }

    events.extend(placed_event(job));
    if let Some(at) = job.finished_at {
        events.push(LogEvent::JobEnded {
            job: id,
            state: job.counts().job_state(),
            at,
        });
    }
    events
}
