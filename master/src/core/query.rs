//! Answers queries, from the replicated state and the latest heartbeats.
//!
//! Lists are divided into pages. An answer contains the key after which the next page starts.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use ledger::{Rejection, View};
use wire::limit::{FRAME_SIZE_MAX, KIB};
use wire::record::{
    ChunkCounts, ChunkRecord, EventRecord, JobRecord, NodeHealth, NodeRecord, StateRecord, StatusRecord,
};
use wire::segment::SegmentRecord;
use wire::{
    Answer, Cause, ChunkRange, ChunkSet, ChunkState, DecodeError, Duration, ErrorCode, FileId, FixedPart, Instant,
    JobId, Kind, NodeId, NodeState, PeerId, QUERY_ALL, QUERY_ALL_USERS, QUERY_NEWEST, QUERY_SEAL, Query, Reader, Role,
    Scope, Subject, WallTime, Writer, bytes_text, limit::BLOCK_SIZE,
};

use super::Core;
use super::entry::RunningRange;
use super::event::{Action, ErrorReply, Turn};
use super::raft::raft_id;
use super::state::access::{may_see, owns};
use super::state::{AcceptedJob, AcceptedResult, Caller, JobGraph, Membership, TrackedFile, name_of};

/// Records per answer.
const RECORDS_MAX: u32 = 10_000;
/// A single record may exceed the page size, but must fit into a message.
const ANSWER_SIZE_MAX: usize = FRAME_SIZE_MAX - KIB;
/// How long a new leader waits for the primary's report of running chunks before it answers queries without it.
const BLIND_MAX: Duration = Duration::from_secs(2);
/// Shortest prefix of a uuid that selects a job.
const PREFIX_DIGITS_MIN: usize = 4;

/// A page of a list.
#[derive(Default)]
struct AnswerPage {
    body: Writer,
    records: u32,
    limit: u32,
    /// Key after which the next page starts. 0 if this is the last page.
    next: u64,
}

impl AnswerPage {
    /// Adds a record. Returns false if the page is full. The first record always fits.
    fn push(&mut self, encode: impl FnOnce(&mut Writer)) -> bool {
        let mut record = Writer::new();
        encode(&mut record);
        let is_full = self.records >= self.limit || self.body.bytes.len() + record.bytes.len() > BLOCK_SIZE;
        if self.records > 0 && is_full {
            return false;
        }
        self.body.raw(&record.bytes);
        self.records += 1;
        true
    }

    /// Adds records until the page is full. Each record is paired with the key that requests a page starting at that
    /// record.
    fn fill<T>(&mut self, records: impl Iterator<Item = (u64, T)>, encode: impl Fn(&T, &mut Writer)) {
        for (key, record) in records {
            if !self.push(|to| encode(&record, to)) {
                self.next = key;
                return;
            }
        }
    }
}

/// The items after the first `after`, with their positions as keys. If the list changes between two pages, an item may
/// be missing or repeated.
fn by_position<T>(items: impl Iterator<Item = T>, after: u64) -> impl Iterator<Item = (u64, T)> {
    let items = items.skip(usize::try_from(after).unwrap_or(usize::MAX)).enumerate();
    items.map(move |(position, item)| (after.saturating_add(position as u64), item))
}

impl Core {
    pub(super) fn on_query(&mut self, (from, by): (PeerId, Caller), fixed: &Query, body: &[u8], turn: &mut Turn<'_>) {
        if fixed.subject == Subject::Journal as u16 {
            return match self.state.ledger {
                Some(_) => {
                    turn.actions.push(Action::ReadJournal { to: from, request: fixed.request, position: fixed.after })
                }
                None => turn.refuse(from, Kind::Query, fixed.request, JobId::NIL, &ErrorReply::no_ledger()),
            };
        }
        let is_about_runs = matches!(
            Subject::from_number(fixed.subject),
            Some(Subject::Jobs | Subject::Job | Subject::Chunks | Subject::States | Subject::Running | Subject::Status)
        );
        if is_about_runs && self.is_blind(turn.now) {
            let error = ErrorReply::new(
                ErrorCode::NotReady,
                "this master has just become leader and is waiting for status reports",
            );
            return turn.refuse(from, Kind::Query, fixed.request, JobId(fixed.uuid), &error);
        }
        let page = match self.page(by, fixed, body, (turn.now, self.state.stamp.max(turn.wall))) {
            Ok(page) => page,
            Err(error) => return turn.refuse(from, Kind::Query, fixed.request, JobId(fixed.uuid), &error),
        };
        if page.body.bytes.len() > ANSWER_SIZE_MAX {
            let detail = format!("the answer has {} bytes, and the limit is {ANSWER_SIZE_MAX}", page.body.bytes.len());
            let error = ErrorReply::new(ErrorCode::TooLarge, detail);
            return turn.refuse(from, Kind::Query, fixed.request, JobId(fixed.uuid), &error);
        }
        if fixed.subject == Subject::Segments as u16 && fixed.flags & QUERY_SEAL != 0 {
            self.archiver.want(JobId(fixed.uuid));
        }
        self.answer_query((from, fixed.request), fixed.subject, &page, turn);
    }

    fn answer_query(&self, (to, request): (PeerId, u64), subject: u16, page: &AnswerPage, turn: &mut Turn<'_>) {
        let answer = Answer {
            request,
            index: self.state.index,
            next: page.next,
            subject,
            num_records: page.records,
            term: u32::try_from(self.raft.term()).unwrap_or(u32::MAX),
            ..Answer::DEFAULT
        };
        turn.send(to, answer.frame(turn.node, &page.body.bytes));
    }

    pub(super) fn on_journal_read(&self, asked: (PeerId, u64), position: u64, bytes: &[u8], turn: &mut Turn<'_>) {
        let next = if bytes.is_empty() { 0 } else { position + bytes.len() as u64 };
        let mut page = AnswerPage { next, ..AnswerPage::default() };
        page.push(|to| {
            to.string(bytes);
        });
        self.answer_query(asked, Subject::Journal as u16, &page, turn);
    }

    /// True if this master leads but does not know yet which chunks run, because the primary has not reported them.
    fn is_blind(&self, now: Instant) -> bool {
        let is_new = self.leading_since.is_some_and(|since| now.since(since) < BLIND_MAX);
        let epoch = &self.state.epoch;
        is_new && epoch.number > 0 && !self.state.jobs_live.is_empty() && self.presence.primary(epoch).is_none()
    }

    fn page(
        &self,
        by: Caller,
        fixed: &Query,
        body: &[u8],
        (now, wall): (Instant, WallTime),
    ) -> Result<AnswerPage, ErrorReply> {
        let Some(subject) = Subject::from_number(fixed.subject) else {
            let detail = format!("unknown query subject {}", fixed.subject);
            return Err(ErrorReply::new(ErrorCode::InvalidRequest, detail));
        };
        if fixed.index > self.state.index {
            let detail = format!("this master is at index {}, not yet at {}", self.state.index, fixed.index);
            return Err(ErrorReply::new(ErrorCode::NotReady, detail));
        }
        let malformed = |error: DecodeError| ErrorReply::new(ErrorCode::Malformed, error.to_string());
        let mut page = AnswerPage { limit: fixed.limit.clamp(1, RECORDS_MAX), ..AnswerPage::default() };
        let after = fixed.after;
        match subject {
            Subject::Jobs => self.jobs(by, fixed.flags, after, &mut page),
            Subject::Job => {
                let record = match self.select_graph(by, JobId(fixed.uuid), body) {
                    Some(graph) => self.graph_record(graph),
                    None => self.job_record(self.select(by, JobId(fixed.uuid), body)?),
                };
                page.push(|to| record.encode(to));
            }
            Subject::Chunks => self.chunks(self.select(by, JobId(fixed.uuid), body)?, after, &mut page),
            Subject::Segments => self.segments(self.select(by, JobId(fixed.uuid), body)?, after, &mut page),
            Subject::States => self.states(self.select(by, JobId(fixed.uuid), body)?, after, &mut page),
            Subject::Remains => remains(self.select(by, JobId(fixed.uuid), body)?, after, &mut page),
            Subject::Files => self.files(by, fixed.flags, after, &mut page),
            Subject::File => {
                let id = wire::FileId(fixed.uuid);
                let record =
                    self.state.files.record(id, by.account()).filter(|_| self.state.may_read(id, by.account()));
                let record = record.ok_or_else(|| ErrorReply::new(ErrorCode::FileUnknown, format!("no file {id}")))?;
                page.push(|to| record.encode(to));
            }
            Subject::FileUsers => {
                let files = self.state.files.with_trees(wire::FileId(fixed.uuid));
                let uses_it = |job: &&AcceptedJob| job.references().iter().any(|file| files.contains(file));
                page.fill(
                    by_position(self.state.jobs.values().filter(|job| may_see(by, job)).filter(uses_it), after),
                    |job, to| {
                        self.job_record(job).encode(to);
                    },
                );
            }
            Subject::Nodes => page.fill(by_position(self.state.nodes.values(), after), |record, to| {
                let mut record = self.with_bulk_token(fixed.header.sender(), self.node_record(record, now));
                // Accounts get only TCP addresses. Over a local socket or with a bulk token, the storage node could not
                // identify the account.
                if matches!(by, Caller::Account(_)) && !record.bulk_endpoint.starts_with("tcp://") {
                    record.bulk_endpoint.clear();
                }
                record.encode(to);
            }),
            Subject::Inputs => page.fill(by_position(self.presence.inputs(), after), |record, to| record.encode(to)),
            Subject::JobInputs => {
                let inputs = self.select(by, JobId(fixed.uuid), body)?.described_inputs();
                page.fill(by_position(inputs.iter(), after), |(file, input), to| input.encode(to.plain(file)));
            }
            Subject::Definition => {
                let job = self.select(by, JobId(fixed.uuid), body)?;
                let refuse = |detail| Err(ErrorReply::new(ErrorCode::NotAllowed, detail));
                if !owns(by, job) {
                    return refuse(format!(
                        "only {} may see the whole definition of job {}",
                        name_of(job.owner),
                        job.number
                    ));
                }
                match (job.definition().filter(|definition| definition.len() < BLOCK_SIZE), job.definition_file) {
                    (Some(definition), _) => {
                        page.push(|to| {
                            to.string(definition);
                        });
                    }
                    (None, Some(file)) => {
                        page.push(|to| {
                            to.string(b"").plain(&file);
                        });
                    }
                    (None, None) => {
                        return refuse(format!(
                            "the definition of job {} is too large to be read before the job has ended",
                            job.number
                        ));
                    }
                }
            }
            Subject::Running => self.running_on(by, NodeId(fixed.uuid), &mut page),
            Subject::Ledger => {
                let ledger = self.state.ledger.as_ref().ok_or_else(ErrorReply::no_ledger)?;
                let mut view = ledger.view_with(&self.mailbox, &String::from_utf8_lossy(body));
                if let (Ok(view), false) = (&mut view, by == Caller::Operator) {
                    let job = |uuid: &str| self.state.jobs.get(&uuid.parse().ok()?);
                    view.hide_runs(|uuid| job(uuid).is_some_and(|job| owns(by, job)));
                }
                page.push(|to| encode_view(view, to));
            }
            Subject::Readable => {
                let mut from = Reader::new(body);
                let key = *from.plain().map_err(malformed)?;
                let reader = self.state.directory.caller(key, wall);
                let may_write = self.state.directory.scope(key) >= Scope::Write;
                let files = from.rest().as_chunks::<16>().0;
                // The storage node asks with a nil uuid whether the key allows storing files.
                let may_read = |id: &[u8; 16]| match reader {
                    Caller::Operator | Caller::Account(_) | Caller::Worker(_) if FileId(*id).is_nil() => may_write,
                    Caller::Operator => true,
                    Caller::Account(account) => self.state.may_read(FileId(*id), account),
                    Caller::Worker(account) => self.state.is_file_needed(account, FileId(*id)),
                    Caller::Invited(_) | Caller::Revoked => false,
                };
                page.push(|to| {
                    to.raw(&wire::bits(files.iter().map(may_read)));
                });
            }
            Subject::Journal => unreachable!("the shell reads it"),
            Subject::Shown => {
                let job = self.select(by, JobId(fixed.uuid), b"")?;
                let is_shown = |id: &[u8; 16]| self.state.may_show(job, FileId(*id));
                page.push(|to| {
                    to.string(&wire::bits(body.as_chunks::<16>().0.iter().map(is_shown)));
                });
            }
            Subject::Accounts if by == Caller::Operator => {
                let records = self.state.directory.record(0).into_iter().chain(self.state.directory.records());
                page.fill(by_position(records, after), |record, to| record.encode(to));
            }
            Subject::Accounts | Subject::OwnAccount => {
                let own = Some(by.account()).filter(|account| *account != 0);
                if let Some(record) = own.and_then(|account| self.state.directory.record(account)) {
                    page.push(|to| record.encode(to));
                }
            }
            Subject::Events => {
                let own = |event: &&EventRecord| by == Caller::Operator || event.account == by.account();
                let all = self.state.admin_events.iter().chain(self.refused.iter()).filter(own);
                let mut events: Vec<&EventRecord> = all.collect();
                events.sort_by_key(|event| Reverse(event.at));
                page.fill(by_position(events.into_iter(), after), |event, to| event.encode(to));
            }
            Subject::TokenOwner => {
                let key = *Reader::new(body).plain().map_err(malformed)?;
                if let Some(record) = self.state.directory.token_owner(key, wall) {
                    page.push(|to| record.encode(to));
                }
            }
            Subject::ReceiptKey => {
                page.push(|to| {
                    to.raw(&self.config.receipt_key);
                });
            }
            Subject::Status => {
                page.push(|to| self.status().encode(to));
            }
        }
        Ok(page)
    }

    /// Finds a graph by its uuid, its number, or as the `last` submission.
    fn select_graph(&self, by: Caller, uuid: JobId, text: &[u8]) -> Option<&JobGraph> {
        let text = bytes_text(text);
        let graph = match text.as_str() {
            _ if !uuid.is_nil() => self.state.graphs.get(&uuid),
            "last" => self.select(by, JobId::NIL, b"last").ok().and_then(|job| self.state.graph_of(job)),
            number => match number.parse::<u64>() {
                Ok(number) => self.state.jobs_by_number.get(&number).and_then(|id| self.state.graphs.get(id)),
                Err(_) => self.state.graphs.get(&number.parse().ok()?),
            },
        };
        graph.filter(|graph| self.may_see_graph(by, graph))
    }

    fn may_see_graph(&self, by: Caller, graph: &JobGraph) -> bool {
        self.state.jobs_of(graph).any(|job| may_see(by, job))
    }

    /// Finds a job by its uuid or by text: a number, a unique prefix of a uuid, or `last`.
    fn select<'a>(&'a self, by: Caller, uuid: JobId, text: &[u8]) -> Result<&'a AcceptedJob, ErrorReply> {
        let is_needed = |job| matches!(by, Caller::Worker(account) if self.state.is_job_needed(account, job));
        let visible = |job: &&'a AcceptedJob| may_see(by, job) || is_needed(job);
        // A worker knows the uuids of the jobs that it was given, and may not search for others.
        if !uuid.is_nil() || matches!(by, Caller::Worker(_)) {
            return self.state.jobs.get(&uuid).filter(visible).ok_or_else(|| ErrorReply::unknown_job(uuid));
        }
        let text = bytes_text(text);
        let nothing = || ErrorReply::new(ErrorCode::UnknownJob, format!("no job '{text}'"));
        let by_number = |number: u64| self.state.jobs_by_number.get(&number).and_then(|id| self.state.jobs.get(id));
        if text == "last" {
            let mut newest = self.state.jobs_by_number.values().rev().filter_map(|id| self.state.jobs.get(id));
            let is_own = |job: &&AcceptedJob| job.owner == by.account() && job.settings.copy_of.is_nil();
            return newest.find(is_own).ok_or_else(nothing);
        }
        if let Some(job) = text.parse().ok().and_then(by_number).filter(visible) {
            return Ok(job);
        }
        let prefix = text.to_ascii_lowercase().replace('-', "");
        if prefix.len() < PREFIX_DIGITS_MIN || !prefix.bytes().all(|digit| digit.is_ascii_hexdigit()) {
            return Err(nothing());
        }
        // Uuids sort like their digits, so those with the same prefix are adjacent.
        let first: JobId = format!("{prefix:0<32}").parse().map_err(|_| nothing())?;
        let from_first = self.state.jobs.range(first..).map(|(_, job)| job).filter(visible);
        let mut named = from_first.take_while(|job| job.job.simple().starts_with(&prefix));
        match (named.next(), named.next()) {
            (Some(job), None) => Ok(job),
            (None, _) => Err(nothing()),
            (Some(first), Some(second)) => {
                let detail = format!("'{text}' matches several jobs, for example {} and {}", first.job, second.job);
                Err(ErrorReply::new(ErrorCode::UnknownJob, detail))
            }
        }
    }

    /// Lists jobs and graphs.
    fn jobs(&self, by: Caller, flags: u32, after: u64, page: &mut AnswerPage) {
        let is_own = |owner| flags & QUERY_ALL_USERS != 0 || owner == by.account();
        let all = flags & QUERY_ALL != 0;
        let listed = numbered(&self.state.jobs_by_number, flags, after).filter_map(|id| {
            let job = self.state.jobs.get(id).filter(|job| is_own(job.owner) && (all || job.is_live()));
            let is_live = |graph: &&JobGraph| all || self.state.jobs_of(graph).any(AcceptedJob::is_live);
            let graph = || self.state.graphs.get(id).filter(|graph| is_own(graph.owner)).filter(is_live);
            // Other accounts see the job, but neither its name nor its command.
            let (record, is_seen) = match job {
                Some(job) => (self.job_record(job), may_see(by, job)),
                None => graph().map(|graph| (self.graph_record(graph), self.may_see_graph(by, graph)))?,
            };
            let hidden = |record| JobRecord { name: Vec::new(), command: Vec::new(), ..record };
            Some((record.number, if is_seen { record } else { hidden(record) }))
        });
        page.fill(after_previous(listed, after), |record, to| record.encode(to));
    }

    /// Summarizes the jobs of a graph.
    fn graph_record(&self, graph: &JobGraph) -> JobRecord {
        let (counts, needed) = self.state.graph_counts(graph, |job| self.counts(job));
        let parts: Vec<JobRecord> = self.state.jobs_of(graph).map(|job| self.job_record(job)).collect();
        let started = parts.iter().map(|job| job.started_at).filter(|at| *at != WallTime(0)).min();
        let ended = parts.iter().map(|job| job.finished_at).max().filter(|_| counts.waiting + counts.running == 0);
        JobRecord {
            state: needed.job_state(),
            submitted_at: graph.submitted_at,
            started_at: started.unwrap_or_default(),
            finished_at: ended.unwrap_or_default(),
            name: graph.name.clone(),
            command: format!("{} jobs", graph.num_jobs).into_bytes(),
            files_lost: parts.iter().map(|job| job.files_lost).sum(),
            owner: graph.owner,
            num_jobs: graph.num_jobs,
            ..JobRecord::new(graph.graph, graph.number, counts)
        }
    }

    fn job_record(&self, job: &AcceptedJob) -> JobRecord {
        let counts = self.counts(job);
        let mut started_at = job.started_at;
        // The log records the start time with the first result. Until then, take it from heartbeats.
        if started_at == WallTime(0) && counts.running > 0 {
            let running = self.presence.running_of(&self.state.epoch, job, job.range());
            let starts = running.iter().map(|item| item.started_at).filter(|at| *at != WallTime(0));
            started_at = starts.min().unwrap_or_default();
        }
        let lost = &self.state.files.lost;
        let is_lost = |file: &wire::FileId| lost.contains(file);
        JobRecord {
            files_lost: if lost.is_empty() {
                0
            } else {
                job.references().iter().filter(|file| is_lost(file)).count() as u64
            },
            job: job.job,
            number: job.number,
            state: counts.job_state(),
            counts,
            submitted_at: job.submitted_at,
            started_at,
            finished_at: job.finished_at,
            name: job.settings.name.clone(),
            array: job.settings.array.clone(),
            command: job.settings.command.clone(),
            owner: job.owner,
            control: job.control,
            blocked: if job.dependencies.is_empty() {
                0
            } else {
                let blocked = job.dependencies.blocked();
                blocked.ranges().map(|range| job.open.count_in(range)).sum()
            },
            waits_for: {
                let numbers = job.dependencies.jobs().filter_map(|job| Some(self.state.jobs.get(&job)?.number));
                numbers.collect::<BTreeSet<u64>>().into_iter().collect()
            },
            unmet: job.unmet,
            cpus_milli: job.settings.cpus_milli,
            memory: job.control.memory,
            after: {
                let after = job.settings.after.iter();
                after.filter_map(|after| Some((after.kind, self.state.jobs.get(&after.job)?.number))).collect()
            },
            graph: self.state.graph_of(job).map_or(0, |graph| graph.number),
            num_jobs: 0,
            payer: job.payer,
            covered: job.covered,
            copies: job.copies.iter().map(|copy| self.state.jobs[copy].number).collect(),
        }
    }

    /// Number of chunks in each state, including running ones.
    fn counts(&self, job: &AcceptedJob) -> ChunkCounts {
        let mut counts = job.counts();
        // The primary's report may be slightly stale. If a reported chunk has ended, assume that the next one runs.
        let running = |job| {
            let reported = self.presence.reported_runs(&self.state.epoch, job);
            reported.map(|(range, ..)| u64::from(range.count)).sum::<u64>()
        };
        let copies = job.copies.iter().copied();
        counts.running = copies.chain([job.job]).map(running).max().unwrap_or(0).min(counts.waiting);
        counts.waiting -= counts.running;
        counts
    }

    /// Lists the chunks from `first` on that are not archived. The page key is a chunk number.
    fn chunks(&self, job: &AcceptedJob, first: u64, page: &mut AnswerPage) {
        let count = job.settings.chunk_count;
        let Ok(first) = u32::try_from(first) else { return };
        let all = ChunkRange::new(first, count.saturating_sub(first));
        for gap in job.segments.gaps(all) {
            let range = ChunkRange::new(gap.first, gap.count.min(page.limit - page.records));
            if let Err(full_before) = self.chunks_in(job, range, page) {
                page.next = full_before.into();
                return;
            }
            if page.records >= page.limit {
                page.next = if range.end() < u64::from(count) { range.end() } else { 0 };
                return;
            }
        }
    }

    /// Adds the chunks of `range` to the page. `Err` contains the first chunk that does not fit.
    fn chunks_in(&self, job: &AcceptedJob, range: ChunkRange, page: &mut AnswerPage) -> Result<(), u32> {
        let running = self.presence.running_of(&self.state.epoch, job, range);
        let mut running =
            running.iter().flat_map(|item| item.range.chunks().map(move |chunk| (chunk, item))).peekable();
        let accepted = job.results.read(range);
        let mut accepted = accepted.iter().peekable();
        for chunk in range.chunks() {
            let result = accepted.next_if(|accepted| accepted.chunk == chunk).filter(|_| !job.is_hidden);
            let running = running.next_if(|(of, _)| *of == chunk).map(|(_, item)| item);
            if !page.push(|to| chunk_record(job, chunk, result, running).encode(to)) {
                return Err(chunk);
            }
        }
        Ok(())
    }

    /// Lists the set of chunks in each state except waiting.
    fn states(&self, job: &AcceptedJob, after: u64, page: &mut AnswerPage) {
        let mut running = ChunkSet::new();
        for item in self.presence.running_of(&self.state.epoch, job, job.range()) {
            running.insert(item.range);
        }
        let ended = job.ended_sets().map(|(state, chunks)| StateRecord { state, chunks: chunks.clone() });
        let all = std::iter::once(StateRecord { state: ChunkState::Running, chunks: running }).chain(ended);
        page.fill(by_position(all, after), |record, to| record.encode(to));
    }

    /// Lists the segments that contain chunks from `first` on. The page key is a chunk number.
    fn segments(&self, job: &AcceptedJob, first: u64, page: &mut AnswerPage) {
        let segments = job.segments.iter().skip_while(|(range, _)| range.end() <= first);
        let records = segments.map(|(range, file)| {
            let TrackedFile { hash, length, .. } = *self.state.files.get(file).expect("a job references its segments");
            (range.first.into(), SegmentRecord { range, file, hash, length })
        });
        page.fill(records, |record, to| record.encode(to));
    }

    fn files(&self, by: Caller, flags: u32, after: u64, page: &mut AnswerPage) {
        let files = numbered(&self.state.files.by_number, flags, after);
        let files = files.filter(|id| self.state.files.is_held(**id, by.account()));
        let files = files
            .filter_map(|id| Some((self.state.files.get(*id)?.number, self.state.files.record(*id, by.account())?)));
        page.fill(after_previous(files, after), |record, to| record.encode(to));
    }

    /// The running chunks of a worker, those of the newest jobs first. They fit into one page.
    fn running_on(&self, by: Caller, worker: NodeId, page: &mut AnswerPage) {
        for (id, chunk, attempt, started_at) in self.presence.running_on(worker) {
            let Some(job) = self.state.jobs.get(&id).filter(|job| job.open.contains(chunk) && may_see(by, job)) else {
                continue;
            };
            // The chunk may have been assigned to another worker since.
            if job.tries.of(chunk).attempt != attempt {
                continue;
            }
            let running = RunningRange { range: ChunkRange::one(chunk), attempt, worker, started_at };
            let record = chunk_record(job, chunk, None, Some(&running));
            if !page.push(|to| record.encode(to.plain(&id))) {
                return;
            }
        }
    }

    /// Adds the token that admits `reader` to the bulk socket, if the record is that of a storage node.
    pub(super) fn with_bulk_token(&self, reader: NodeId, record: NodeRecord) -> NodeRecord {
        if record.role != Role::Storage {
            return record;
        }
        let bulk_endpoint = content::bulk_address(&self.config.receipt_key, reader, &record.bulk_endpoint);
        NodeRecord { bulk_endpoint, ..record }
    }

    fn node_record(&self, record: &NodeRecord, now: Instant) -> NodeRecord {
        let is_leader = record.node == self.config.node;
        let is_learner = self.state.members.get(&record.node) == Some(&Membership::Learner);
        let grace = self.config.timings.grace_ms;
        // A new leader gives a node time to send its first message before it reports the node as lost.
        let has_no_contact = self.presence.last_contact(record.node).is_none()
            && self.leading_since.is_some_and(|since| now.since(since) < grace);
        let is_up = is_leader || has_no_contact || self.presence.is_alive(record.node, now, grace);
        let epoch = &self.state.epoch;
        NodeRecord {
            state: if is_up { record.state } else { NodeState::Lost },
            is_leader,
            is_learner,
            is_primary: record.role == Role::LoadBalancer
                && (record.node, record.boot) == (epoch.load_balancer, epoch.boot),
            health: if is_leader { NodeHealth::default() } else { self.health(record, now) },
            ..record.clone()
        }
    }

    fn health(&self, record: &NodeRecord, now: Instant) -> NodeHealth {
        // Silence is measured from when this master became leader.
        let contact = self.presence.last_contact(record.node).or(self.leading_since).unwrap_or(now);
        let entries_behind = match record.role {
            Role::Master => self.raft.lag(raft_id(record.node)),
            Role::LoadBalancer => {
                // Entries without events, such as those of the ledger, do not count.
                let view = self.presence.balancer(record.node, record.boot);
                self.watchers.last().saturating_sub(view.map_or(0, |view| view.index))
            }
            Role::Storage | Role::Worker | Role::Gateway | Role::Client => 0,
        };
        NodeHealth {
            silent_ms: now.since(contact).as_millis() as u64,
            entries_behind,
            chunks_running: self.presence.running_count(record.node),
        }
    }

    /// The record that `zg status` shows. Only a leader knows which chunks are running.
    pub fn status(&self) -> StatusRecord {
        let live = || self.state.jobs_live.iter().map(|id| self.counts(&self.state.jobs[id]));
        StatusRecord {
            leader: self.config.node,
            term: self.raft.term(),
            commit_index: self.raft.commit_index(),
            epoch: self.state.epoch.number,
            primary: self.state.epoch.load_balancer,
            primary_index: self.presence.primary(&self.state.epoch).map_or(0, |view| view.index),
            jobs_live: self.state.jobs_live.len() as u64,
            jobs_total: self.state.jobs.len() as u64,
            chunks_running: live().map(|counts| counts.running).sum(),
            chunks_waiting: live().map(|counts| counts.waiting).sum(),
            files: self.state.files.by_number.len() as u64,
            log_first_index: self.raft.log().compacted_index() + 1,
            snapshot_index: self.snapshots.index,
            files_short: self.state.files.short.len() as u64,
            files_lost: self.state.files.lost.len() as u64,
            clocks_wrong: self.clocks.wrong(&self.state),
            totals: self.state.totals.clone(),
            full: self.presence.full().collect(),
        }
    }
}

/// Lists a job's remains (outputs of failed and canceled attempts), by chunk and attempt. The page key holds the chunk
/// in its upper 32 bits and the attempt in its lower 32 bits.
fn remains(job: &AcceptedJob, after: u64, page: &mut AnswerPage) {
    if job.is_hidden {
        return;
    }
    let first = (after >> 32) as u32;
    let kept = job.remains.read(ChunkRange::new(first, job.settings.chunk_count.saturating_sub(first)));
    let keyed = kept.iter().map(|kept| (u64::from(kept.chunk) << 32 | u64::from(kept.attempt), kept));
    page.fill(after_previous(keyed.filter(|(key, _)| *key > after), after), |kept, to| {
        let AcceptedResult { chunk, attempt, worker: node, result } = **kept;
        let is_canceled = matches!(result.cause, Cause::None | Cause::Canceled);
        let state = if is_canceled { ChunkState::Canceled } else { ChunkState::Failed };
        let (started_at, finished_at) = (result.started_at, result.finished_at());
        ChunkRecord { chunk, state, attempt, failures: 0, node, started_at, finished_at, result: Some(result) }
            .encode(to);
    });
}

/// Pairs each item with its predecessor's number, which is the key that requests a page starting at the item.
fn after_previous<T>(items: impl Iterator<Item = (u64, T)>, after: u64) -> impl Iterator<Item = (u64, T)> {
    items.scan(after, |previous, (number, item)| Some((std::mem::replace(previous, number), item)))
}

/// The items with numbers above `after`. With `QUERY_NEWEST`, those below it, in descending order.
fn numbered<T>(by_number: &BTreeMap<u64, T>, flags: u32, after: u64) -> Box<dyn Iterator<Item = &T> + '_> {
    if flags & QUERY_NEWEST == 0 {
        return Box::new(by_number.range(after.saturating_add(1)..).map(|(_, id)| id));
    }
    let end = if after == 0 { u64::MAX } else { after };
    Box::new(by_number.range(..end).rev().map(|(_, id)| id))
}

/// Encodes a ledger view as three strings: the error code (empty on success), the content or error message, and the key
/// of the next page (empty on the last page).
fn encode_view(view: Result<View, Rejection>, to: &mut Writer) {
    let (code, body, next) = match view {
        Ok(View { body, next }) => ("".into(), body.to_string(), next.unwrap_or_default()),
        Err(Rejection { code, message }) => (code, message, String::new()),
    };
    to.string(code.as_bytes()).string(body.as_bytes()).string(next.as_bytes());
}

/// The record of a chunk that is not archived.
fn chunk_record(
    job: &AcceptedJob,
    chunk: u32,
    accepted: Option<&AcceptedResult>,
    running: Option<&RunningRange>,
) -> ChunkRecord {
    if !job.open.contains(chunk) {
        return job.ended_record(chunk, accepted);
    }
    let (state, node, started_at) = match running {
        Some(item) => (ChunkState::Running, item.worker, item.started_at),
        None => (ChunkState::Waiting, NodeId::NIL, WallTime(0)),
    };
    let (tries, finished_at) = (job.tries.of(chunk), WallTime(0));
    let (attempt, failures) = (tries.attempt, tries.failures());
    ChunkRecord { chunk, state, attempt, failures, node, started_at, finished_at, result: None }
}
