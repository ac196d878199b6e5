//! Reads a file, or a piece of one, into memory, block by block and in order: a [`Supply`] without
//! a cache.

use std::collections::BTreeMap;

use node::{Clock, Endpoint, Frame};
use wire::limit::BLOCK_SIZE;
use wire::{
    Duration, FileAddress, FileId, FilePart, FileRequest, FixedPart, Hash, Instant, NodeId, PeerId,
    ToClient,
};

use crate::{
    BlockState, Expected, FetchError, NeededData, Outcome, Outline, Supply, SupplyAction,
    SupplyEvent, SupplySettings, SupplyTask, SupplyTicket, Wanted, blocks,
};

const BLOCK: u64 = BLOCK_SIZE as u64;
/// Messages handled per turn.
const MESSAGES_PER_TURN_MAX: usize = 64;

/// The download of one file or piece. The caller sets the holders, which are the nodes to read
/// from, and is responsible for the timeout.
#[derive(Debug)]
pub struct Download {
    node: NodeId,
    /// The file to read, or a piece of it. A piece is treated as a file without a hash.
    pub address: FileAddress,
    wanted: Wanted,
    /// Bytes to read.
    pub length: u64,
    supply: Supply,
    /// `None` until it has arrived. A piece has none: only its length can be verified.
    outline: Option<Outline>,
    outline_bytes: Vec<u8>,
    /// Verified blocks that were not taken yet.
    blocks: BTreeMap<u64, Frame>,
    /// The next block to take.
    next: u64,
    /// The last block that was requested from `supply`.
    requested: Option<u64>,
    /// True if the bytes may come from damaged copies, because the caller verifies them.
    pub allows_damage: bool,
    /// The holder that sent the last block.
    pub sender: Option<PeerId>,
    tickets: u64,
    /// Requests to send.
    outgoing: Vec<(PeerId, Vec<u8>)>,
    failure: Option<FetchError>,
}

impl Download {
    /// Creates the download of a whole file. Its requests carry the node id `node`, and are
    /// numbered from `first_request`.
    pub fn of_file(node: NodeId, first_request: u64, hash: Hash, length: u64) -> Self {
        Self::new(
            node,
            first_request,
            FileAddress {
                file: FileId::of(hash),
                piece: None,
            },
            Some(hash),
            length,
        )
    }

    /// Like `of_file`, for `length` bytes of a file from `offset` on.
    pub fn of_piece(
        node: NodeId,
        first_request: u64,
        file: FileId,
        (offset, length): (u64, u64),
    ) -> Self {
        Self::new(
            node,
            first_request,
            FileAddress {
                file,
                piece: Some((offset, length)),
            },
            None,
            length,
        )
    }

    fn new(
        node: NodeId,
        first_request: u64,
        address: FileAddress,
        hash: Option<Hash>,
        length: u64,
    ) -> Self {
        Self {
            node,
            address,
            wanted: Wanted {
                file: address.file,
                hash,
                length: Some(length),
            },
            length,
            supply: Supply::new(first_request, SupplySettings::default()),
            outline: None,
            outline_bytes: Vec::new(),
            blocks: BTreeMap::new(),
            next: 0,
            requested: None,
            allows_damage: false,
            sender: None,
            tickets: 0,
            outgoing: Vec::new(),
            failure: None,
        }
    }

    /// Bytes taken or skipped so far.
    pub fn position(&self) -> u64 {
        (self.next * BLOCK).min(self.length)
    }

    pub fn is_complete(&self) -> bool {
        self.next == blocks(self.length)
    }

    /// Sets the nodes to read from, in order of preference, with their names for error messages.
    /// Requests the outline if it has not arrived.
    pub fn set_holders(&mut self, holders: &[(PeerId, String)], now: Instant) {
        self.step(SupplyEvent::Holders(holders), None, now);
        if self.outline.is_none() {
            self.ask(
                NeededData::Range {
                    offset: 0,
                    length: 0,
                },
                now,
            );
        }
    }

    /// Returns the next block if it has arrived. Otherwise requests it and the blocks after it.
    pub fn next_block(&mut self, now: Instant) -> Option<Frame> {
        if self.is_complete() {
            return None;
        }
        if self.requested != Some(self.next) {
            self.requested = Some(self.next);
            self.ask(
                NeededData::Range {
                    offset: self.next * BLOCK,
                    length: BLOCK,
                },
                now,
            );
        }
        let block = self.blocks.remove(&self.next)?;
        self.next += 1;
        Some(block)
    }

    /// True once blocks of a whole file can be skipped.
    pub fn has_outline(&self) -> bool {
        self.outline.is_some()
    }

    /// Skips the next block if the caller already has it, that is, if `block` is its correct
    /// content. Returns whether it was skipped.
    pub fn skip(&mut self, block: &[u8]) -> bool {
        let is_right = self
            .outline
            .as_ref()
            .is_some_and(|outline| outline.holds(self.next, block));
        self.next += u64::from(is_right);
        is_right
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
        for (to, frame) in self.take_requests() {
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
            self.step(SupplyEvent::Moving { from }, None, clock.now());
        }
        for (from, frames) in messages {
            self.receive(from, frames, clock.now());
        }

        self.tick(clock.now());
        self.check()?;
        Ok(!is_silent)
    }

    /// The requests to send now, each with its receiver.
    pub fn take_requests(&mut self) -> Vec<(PeerId, Vec<u8>)> {
        std::mem::take(&mut self.outgoing)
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
        if let (ToClient::FileResponse(response, _), Some((offset, length))) =
            (&mut message, self.address.piece)
        {
            let file = response.file_uuid;
            let file_length = response.file_length;
            let is_within = offset
                .checked_add(length)
                .is_some_and(|end| end <= file_length);
            if file == self.address.file && response.status == 0 && !is_within {
                self.failure = Some(FetchError::OutOfRange {
                    address: self.address,
                    file_length,
                });
                return;
            }

            response.offset = response.offset.wrapping_sub(offset);
            response.file_length = length;
        }

        let event = SupplyEvent::Received {
            from,
            message: &message,
            payload_length: payload.len() as u64,
        };
        self.step(event, Some(payload), now);
    }

    /// Must be called at `next_deadline`.
    pub fn tick(&mut self, now: Instant) {
        self.step(SupplyEvent::Tick, None, now);
    }

    /// Fails if no holder can send the next block. The download can continue after this, with other
    /// holders.
    pub fn check(&mut self) -> Result<(), FetchError> {
        self.failure.take().map_or(Ok(()), Err)
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        self.supply.next_deadline()
    }

    fn ask(&mut self, need: NeededData, now: Instant) {
        self.tickets += 1;
        let ticket = SupplyTicket(self.tickets);
        let wanted = self.wanted;
        self.step(
            SupplyEvent::Asked {
                ticket,
                wanted,
                need,
                timeout: Duration::MAX,
            },
            None,
            now,
        );
    }

    fn step(&mut self, event: SupplyEvent<'_>, mut payload: Option<Frame>, now: Instant) {
        let mut actions = Vec::new();
        self.supply.step(event, now, &mut actions);
        for action in actions {
            match action {
                SupplyAction::Send { to, request } => {
                    let begin = self.address.piece.map_or(0, |(offset, _)| offset);
                    let part = if self.allows_damage {
                        FilePart::Damaged as u32
                    } else {
                        request.part
                    };
                    let request = FileRequest {
                        offset: request.offset.saturating_add(begin),
                        part,
                        ..request
                    };
                    self.outgoing.push((to, request.frame(self.node, &[])));
                }
                SupplyAction::Start { work, task, .. } => {
                    let outcome = self.perform(task, &mut payload);
                    self.step(SupplyEvent::Done { work, outcome }, None, now);
                }
                SupplyAction::Append { offset, .. } => {
                    self.outline_bytes.truncate(offset as usize);
                    self.outline_bytes
                        .extend_from_slice(payload.as_deref().unwrap_or_default());
                }
                SupplyAction::Fail { why, .. } => {
                    self.failure = Some(why);
                    self.requested = None;
                }
                SupplyAction::Answer { .. }
                | SupplyAction::Distrust { .. }
                | SupplyAction::Rest { .. }
                | SupplyAction::Close { .. } => {}
            }
        }
    }

    fn perform(&mut self, task: SupplyTask, payload: &mut Option<Frame>) -> Outcome {
        let decode =
            |bytes| Outline::decode(bytes, self.length, Expected::Hash(self.wanted.hash?)).ok();

        let is_right = match task {
            SupplyTask::Open(_) => {
                // A file of one block has an empty outline.
                self.outline = self.outline.take().or_else(|| decode(&[]));
                let state = |block| {
                    if self.blocks.contains_key(&block) {
                        BlockState::Held
                    } else {
                        BlockState::Absent
                    }
                };
                let has_outline = self.outline.is_some() || self.address.piece.is_some();
                return Outcome::Opened {
                    blocks: (0..blocks(self.length)).map(state).collect(),
                    has_outline,
                };
            }
            SupplyTask::Outline { .. } => {
                self.outline = decode(&self.outline_bytes);
                self.outline.is_some()
            }
            SupplyTask::Fill { block, from } => {
                let bytes = payload.take().expect("a fill follows a received block");
                let is_right = self
                    .outline
                    .as_ref()
                    .is_none_or(|outline| outline.holds(block, &bytes));
                if is_right {
                    self.blocks.insert(block, bytes);
                    self.sender = Some(from);
                }
                is_right
            }
            SupplyTask::Check { .. } | SupplyTask::Seal => true,
        };

        if is_right {
            Outcome::Right
        } else {
            Outcome::Wrong
        }
    }
}

/// Removes and returns the payload of a message: the frames after the first.
pub fn take_payload(frames: &mut Vec<Frame>) -> Frame {
    if frames.len() == 2 {
        return frames.pop().expect("there are two");
    }
    // An empty answer may omit its payload frame.
    Frame::from(
        frames
            .drain(1..)
            .flat_map(|frame| frame.to_vec())
            .collect::<Vec<u8>>(),
    )
}
