//! Reads a list of ranges of stored files into memory, block by block and in order: a [`Fetcher`]
//! without a cache.
//!
//! Later ranges are requested while the caller reads the current one, so a list takes a few round
//! trips however long it is. The fetcher treats each span (`plan.rs`) as a separate file.

mod plan;

use std::collections::BTreeMap;

use node::{Clock, Endpoint, Frame};
use wire::limit::BLOCK_SIZE;
use wire::{
    Duration, FileAddress, FileId, FilePart, FileRequest, FixedPart, Hash, Instant, NodeId, PeerId,
    ToClient,
};

use crate::{
    BlockState, Expected, FetchError, Fetcher, FetcherAction, FetcherEvent, FetcherSettings,
    FetcherTask, FetcherTicket, NeededData, Outcome, Outline, Wanted, WantedRange, blocks,
    decompress,
};
pub use plan::{RangeCheck, StoredRange};
use plan::{Span, plan};

const BLOCK: u64 = BLOCK_SIZE as u64;
/// Maximum number of messages handled per turn.
const MESSAGES_PER_TURN_MAX: usize = 64;
/// Maximum number of bytes requested ahead of the caller's position. Each block counts as at least
/// `BLOCK_SIZE_MIN`.
const AHEAD_MAX: u64 = 24 * BLOCK;
const BLOCK_SIZE_MIN: u64 = BLOCK / 16;

/// Downloads a list of ranges. The caller sets the sources, which are the nodes to read from, and
/// is responsible for the timeout.
#[derive(Debug)]
pub struct Download {
    node: NodeId,
    ranges: Vec<StoredRange>,
    /// The position in `spans` for each range.
    span_of: Vec<usize>,
    spans: Vec<Span>,
    /// The requested spans that still have an unread range.
    open: BTreeMap<usize, OpenSpan>,
    fetcher: Fetcher,
    /// The index of the current range, and the next block to return from it.
    current: usize,
    next: u64,
    /// True once `seek` has returned a range.
    is_begun: bool,
    /// The blocks that were listed to the fetcher for prefetching and that the caller has not
    /// reached yet.
    ahead: BTreeMap<SpanBlock, u64>,
    ahead_size: u64,
    /// The first block that has not been listed yet.
    unlisted: SpanBlock,
    /// True if a ticket waits for the next block.
    is_asked: bool,
    /// The latest ticket, and the latest ticket that was issued for an earlier range.
    ticket: u64,
    earlier_ticket: u64,
    /// The source that sent the last block.
    pub sender: Option<PeerId>,
    /// The outstanding requests by number, and the numbers of the requests that still have to be
    /// sent.
    requests: BTreeMap<u64, OpenRequest>,
    outgoing: Vec<u64>,
    failure: Option<FetchError>,
}

/// The position of a span, and a block of it.
type SpanBlock = (usize, u64);

#[derive(Debug, Default)]
struct OpenSpan {
    /// `None` until the outline has arrived. Only a span that covers a whole file has an outline.
    outline: Option<Outline>,
    outline_bytes: Vec<u8>,
    /// The blocks that have arrived but have not been returned to the caller yet.
    blocks: BTreeMap<u64, Frame>,
    allows_damage: bool,
    /// The length of the file, if it ends before the span does.
    short_length: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
struct OpenRequest {
    span: usize,
    to: PeerId,
    request: FileRequest,
}

/// Returns the id that the fetcher uses for the span at this position.
fn alias_of(span: usize) -> FileId {
    FileId((span as u128).to_le_bytes())
}

fn span_named(alias: FileId) -> usize {
    u128::from_le_bytes(alias.0) as usize
}

impl Download {
    /// Creates a download whose requests carry the node id `node`, and are numbered from
    /// `first_request`.
    pub fn new(node: NodeId, first_request: u64, ranges: Vec<StoredRange>) -> Self {
        let (spans, span_of) = plan(&ranges);
        Self {
            node,
            ranges,
            span_of,
            spans,
            open: BTreeMap::new(),
            fetcher: Fetcher::new(first_request, FetcherSettings::default()),
            current: 0,
            next: 0,
            is_begun: false,
            ahead: BTreeMap::new(),
            ahead_size: 0,
            unlisted: (0, 0),
            is_asked: false,
            ticket: 0,
            earlier_ticket: 0,
            sender: None,
            requests: BTreeMap::new(),
            outgoing: Vec::new(),
            failure: None,
        }
    }

    /// Like `new`, for one whole file.
    pub fn of_file(node: NodeId, first_request: u64, hash: Hash, length: u64) -> Self {
        Self::new(
            node,
            first_request,
            vec![StoredRange::of_file(hash, length)],
        )
    }

    /// Like `new`, for `length` bytes of a file from `offset` on.
    pub fn of_piece(
        node: NodeId,
        first_request: u64,
        file: FileId,
        (offset, length): (u64, u64),
    ) -> Self {
        let range = StoredRange {
            file,
            offset,
            length,
            check: RangeCheck::Replica,
        };
        Self::new(node, first_request, vec![range])
    }

    /// Returns the address of the current range, initially the first one. If the list is empty,
    /// there is no current range and only `seek` may be called.
    pub fn address(&self) -> FileAddress {
        self.ranges[self.current].address()
    }

    /// Returns the length of the current range in bytes.
    pub fn length(&self) -> u64 {
        self.ranges[self.current].length
    }

    /// Returns the number of bytes of the current range that were returned or skipped.
    pub fn position(&self) -> u64 {
        self.next.saturating_mul(BLOCK).min(self.length())
    }

    /// Returns true once the whole current range has been returned or skipped.
    pub fn is_complete(&self) -> bool {
        self.next == blocks(self.length())
    }

    /// Advances to the first unstarted range in the list that equals `range`. Returns false if
    /// there is no such range.
    pub fn seek(&mut self, range: &StoredRange, now: Instant) -> bool {
        let first = self.current + usize::from(self.is_begun);
        let Some(distance) = self.ranges[first..].iter().position(|it| it == range) else {
            return false;
        };

        while self.current < first + distance {
            self.advance(now);
        }
        self.is_begun = true;
        true
    }

    fn advance(&mut self, now: Instant) {
        let span = self.span();
        if self.spans[span].last == self.current {
            self.close(span, now);
        }

        self.current += 1;
        self.next = 0;
        self.is_asked = false;
        self.earlier_ticket = self.ticket;
        self.failure = None;
    }

    /// Sets the nodes to read from, in order of preference, with their names for error messages.
    /// Requests the outline of the current range if it is still missing.
    pub fn set_replicas(&mut self, replicas: &[(PeerId, String)], now: Instant) {
        self.step(FetcherEvent::Replicas(replicas), None, now);
        if self.ranges[self.current].hash().is_some() && !self.has_outline() {
            self.ask(0, 0, now);
        }
    }

    /// Returns the next block of the current range if it has arrived, and requests it otherwise. In
    /// both cases, the following blocks are prefetched.
    pub fn next_block(&mut self, now: Instant) -> Option<Frame> {
        if self.is_complete() {
            return None;
        }
        self.list_ahead(now);

        let block = self.take_block();
        if block.is_some() {
            self.next += 1;
            self.is_asked = false;
        } else if !self.is_asked {
            self.is_asked = true;
            self.ask(self.next * BLOCK, BLOCK, now);
        }
        block
    }

    /// Returns true once blocks of a whole file can be skipped.
    pub fn has_outline(&self) -> bool {
        self.outline().is_some()
    }

    /// Skips the next block if the caller already has it, that is, if `block` is its correct
    /// content. Returns whether it was skipped.
    pub fn skip(&mut self, block: &[u8]) -> bool {
        let is_right = self
            .outline()
            .is_some_and(|outline| outline.holds(self.next, block));
        self.next += u64::from(is_right);
        is_right
    }

    /// Allows the current range to be read from a damaged replica. Returns false if the range does
    /// not permit that, or if it was already allowed.
    pub fn allow_damage(&mut self, now: Instant) -> bool {
        let span = self.span();
        let open = self.open.entry(span).or_default();
        if open.allows_damage || self.spans[span].range.check != RangeCheck::Caller {
            return false;
        }

        open.allows_damage = true;
        let file = alias_of(span);
        self.step(FetcherEvent::Renewed { file }, None, now);
        true
    }

    /// Sends requests, and handles the messages that arrive until `deadline`. Returns false if no
    /// data arrived.
    pub fn turn(
        &mut self,
        endpoint: &mut Endpoint,
        clock: Clock,
        deadline: Instant,
    ) -> Result<bool, FetchError> {
        self.check()?;
        for (to, frame) in self.frames(|peer| endpoint.is_encrypted(peer)) {
            // A lost request is repeated.
            let _ = endpoint.send(to, frame);
        }

        endpoint.wait(Some(
            self.next_deadline().map_or(deadline, |at| at.min(deadline)),
        ));
        let mut messages = Vec::new();
        endpoint.drain(MESSAGES_PER_TURN_MAX, &mut |from, _, frames| {
            messages.push((from, frames))
        });
        let mut moving = endpoint.moving();
        moving.retain(|peer| messages.iter().all(|(from, _)| from != peer));
        let is_silent = messages.is_empty() && moving.is_empty();

        for from in moving {
            self.step(FetcherEvent::Moving { from }, None, clock.now());
        }
        for (from, frames) in messages {
            self.receive(from, frames, clock.now());
        }

        self.tick(clock.now());
        self.check()?;
        Ok(!is_silent)
    }

    /// Takes the requests to send now, each with its receiver.
    pub fn take_requests(&mut self) -> Vec<(PeerId, Vec<u8>)> {
        self.frames(|_| false)
    }

    /// Resends the outstanding requests, because the caller may have dropped their responses.
    pub fn repeat_requests(&mut self) {
        self.outgoing = self.requests.keys().copied().collect();
    }

    /// Handles one message with all its frames.
    pub fn receive(&mut self, from: PeerId, mut frames: Vec<Frame>, now: Instant) {
        let payload = take_payload(&mut frames);
        if let Ok(message) = ToClient::decode(&frames[0]) {
            self.on_message(from, message, payload, now);
        }
    }

    /// Handles a decoded message and the content that followed it.
    pub fn on_message(
        &mut self,
        from: PeerId,
        mut message: ToClient<'_>,
        payload: Frame,
        now: Instant,
    ) {
        let number = message.request();
        let Some(sent) = self.requests.get(&number).filter(|sent| sent.to == from) else {
            return;
        };
        let span = sent.span;
        let range = self.spans[span].range;

        if let ToClient::FileResponse(response, _) = &mut message {
            if response.file_uuid != range.file {
                return;
            }
            response.file_uuid = alias_of(span);

            if range.hash().is_none() && response.status == 0 {
                let end = range.offset.checked_add(range.length);
                if end.is_none_or(|end| end > response.file_length) {
                    self.close(span, now);
                    self.open.entry(span).or_default().short_length = Some(response.file_length);
                    return;
                }
                response.offset = response.offset.wrapping_sub(range.offset);
                response.file_length = range.length;
            }
        }

        self.requests.remove(&number);
        let event = FetcherEvent::Received {
            from,
            message: &message,
            payload_length: payload.len() as u64,
        };
        self.step(event, Some(payload), now);
    }

    /// Handles timeouts. Must be called at `next_deadline`.
    pub fn tick(&mut self, now: Instant) {
        self.step(FetcherEvent::Tick, None, now);
    }

    /// Fails if no source can send the next block. The download can continue after this, with other
    /// sources or with the next range.
    pub fn check(&mut self) -> Result<(), FetchError> {
        let open = self.open.get(&self.span());
        if let Some(file_length) = open.and_then(|open| open.short_length) {
            return Err(FetchError::OutOfRange {
                address: self.address(),
                file_length,
            });
        }
        self.failure.take().map_or(Ok(()), Err)
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        self.fetcher.next_deadline()
    }

    /// Returns the position of the current range's span.
    fn span(&self) -> usize {
        self.span_of[self.current]
    }

    fn outline(&self) -> Option<&Outline> {
        self.open.get(&self.span())?.outline.as_ref()
    }

    fn wanted(&self, span: usize) -> Wanted {
        Wanted {
            file: alias_of(span),
            hash: None,
            length: Some(self.spans[span].range.length),
        }
    }

    fn take_block(&mut self) -> Option<Frame> {
        let position = self.span();
        let span = self.spans[position];
        let range = self.ranges[self.current];
        let blocks = &mut self.open.get_mut(&position)?.blocks;
        if span.range == range && span.last == self.current {
            return blocks.remove(&self.next);
        }

        // A span of several ranges has one block.
        let start = (range.offset - span.range.offset) as usize;
        let bytes = &blocks.get(&0)?[start..start + range.length as usize];
        Some(bytes.to_vec().into())
    }

    /// Makes the fetcher prefetch up to `AHEAD_MAX` bytes beyond the next block.
    fn list_ahead(&mut self, now: Instant) {
        let next = (self.span(), self.next);
        while let Some(first) = self.ahead.first_entry().filter(|it| *it.key() < next) {
            self.ahead_size -= first.remove();
        }
        self.unlisted = self.unlisted.max(next);

        let mut list = Vec::new();
        while self.ahead_size < AHEAD_MAX && self.unlisted.0 < self.spans.len() {
            let (span, block) = self.unlisted;
            let offset = block * BLOCK;
            let rest = self.spans[span].range.length - offset;
            let length = rest.min(BLOCK);
            list.push(WantedRange {
                wanted: self.wanted(span),
                offset,
                length,
            });

            self.ahead.insert(self.unlisted, length.max(BLOCK_SIZE_MIN));
            self.ahead_size += length.max(BLOCK_SIZE_MIN);
            self.unlisted = if rest > BLOCK {
                (span, block + 1)
            } else {
                (span + 1, 0)
            };
        }

        if !list.is_empty() {
            self.step(FetcherEvent::Listed(list), None, now);
        }
    }

    /// Waits for bytes of the current range's span.
    fn ask(&mut self, offset: u64, length: u64, now: Instant) {
        self.ticket += 1;
        let event = FetcherEvent::Asked {
            ticket: FetcherTicket(self.ticket),
            wanted: self.wanted(self.span()),
            need: NeededData::Range { offset, length },
            timeout: Duration::MAX,
        };
        self.step(event, None, now);
    }

    fn close(&mut self, span: usize, now: Instant) {
        let file = alias_of(span);
        self.step(FetcherEvent::Forgotten { file }, None, now);

        self.open.remove(&span);
        self.requests.retain(|_, sent| sent.span != span);
        if self.unlisted.0 == span {
            self.unlisted = (span + 1, 0);
        }
    }

    fn frames(&mut self, is_compressed: impl Fn(PeerId) -> bool) -> Vec<(PeerId, Vec<u8>)> {
        let mut frames = Vec::new();
        for number in self.outgoing.drain(..) {
            if let Some(sent) = self.requests.get(&number) {
                let request = FileRequest {
                    accepts_compressed: is_compressed(sent.to),
                    ..sent.request
                };
                frames.push((sent.to, request.frame(self.node, &[])));
            }
        }
        frames
    }

    fn step(&mut self, event: FetcherEvent<'_>, mut payload: Option<Frame>, now: Instant) {
        let mut actions = Vec::new();
        self.fetcher.step(event, now, &mut actions);

        for action in actions {
            match action {
                FetcherAction::Send { to, request } => self.queue_request(to, request),
                FetcherAction::Start { work, file, task } => {
                    let outcome = self.perform(span_named(file), task, &mut payload);
                    self.step(FetcherEvent::Done { work, outcome }, None, now);
                }
                FetcherAction::Append { file, offset } => {
                    let outline = &mut self.open.entry(span_named(file)).or_default().outline_bytes;
                    outline.truncate(offset as usize);
                    outline.extend_from_slice(payload.as_deref().unwrap_or_default());
                }
                FetcherAction::Fail { ticket, why } if ticket.0 > self.earlier_ticket => {
                    self.failure = Some(why.at(self.address()));
                    self.is_asked = false;
                }
                FetcherAction::Fail { .. }
                | FetcherAction::Answer { .. }
                | FetcherAction::Distrust { .. }
                | FetcherAction::Rest { .. }
                | FetcherAction::Close { .. } => {}
            }
        }
    }

    /// Turns a request for a span into one for its file.
    fn queue_request(&mut self, to: PeerId, mut request: FileRequest) {
        let span = span_named(request.file_uuid);
        let range = self.spans[span].range;

        request.file_uuid = range.file;
        request.offset = request.offset.saturating_add(range.offset);
        request.is_checked = range.check == RangeCheck::Replica;
        if self.open.get(&span).is_some_and(|open| open.allows_damage) {
            request.part = FilePart::Damaged as u32;
        }

        let sent = OpenRequest { span, to, request };
        self.requests.insert(request.request, sent);
        self.outgoing.push(request.request);
    }

    fn perform(&mut self, span: usize, task: FetcherTask, payload: &mut Option<Frame>) -> Outcome {
        let range = self.spans[span].range;
        let open = self.open.entry(span).or_default();
        let decode =
            |bytes| Outline::decode(bytes, range.length, Expected::Hash(range.hash()?)).ok();

        let is_right = match task {
            FetcherTask::Open(_) => {
                // A file of one block has an empty outline.
                open.outline = open.outline.take().or_else(|| decode(&[]));
                let state = |block| {
                    if open.blocks.contains_key(&block) {
                        BlockState::Held
                    } else {
                        BlockState::Absent
                    }
                };
                return Outcome::Opened {
                    blocks: (0..blocks(range.length)).map(state).collect(),
                    has_outline: open.outline.is_some() || range.hash().is_none(),
                };
            }
            FetcherTask::Outline { .. } => {
                open.outline = decode(&open.outline_bytes);
                open.outline.is_some()
            }
            FetcherTask::Fill { block, from } => {
                let bytes = payload.take().expect("a fill follows a received block");
                let outline = open.outline.as_ref();
                let is_right = outline.is_none_or(|outline| outline.holds(block, &bytes));
                if is_right {
                    open.blocks.insert(block, bytes);
                    self.sender = Some(from);
                }
                is_right
            }
            FetcherTask::Check { .. } | FetcherTask::Seal => true,
        };

        if is_right {
            Outcome::Right
        } else {
            Outcome::Wrong
        }
    }
}

/// Removes all frames of a message after the first, and returns their content. A payload that
/// cannot be decompressed is returned as empty, so it fails the size check.
pub fn take_payload(frames: &mut Vec<Frame>) -> Frame {
    // An empty answer may omit its payload frame.
    let payload = if frames.len() == 2 {
        frames.pop().expect("there are two")
    } else {
        let parts = frames.drain(1..).flat_map(|frame| frame.to_vec());
        parts.collect::<Vec<u8>>().into()
    };

    match ToClient::decode(&frames[0]) {
        Ok(ToClient::FileResponse(response, _)) if response.plain_length > 0 => {
            let plain = decompress(&payload, response.plain_length.into());
            plain.unwrap_or_default().into()
        }
        Ok(_) | Err(_) => payload,
    }
}
