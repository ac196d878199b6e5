//! Test harness: passes events to a fetcher and returns its actions as short texts.

use std::collections::BTreeMap;

use content::{
    BlockState, FetchError, Fetcher, FetcherAction, FetcherEvent, FetcherSettings, FetcherTask,
    FetcherTaskId, FetcherTicket, Fetching, NeededData, Outcome, Wanted, hash_bytes, outline_size,
};
use wire::limit::BLOCK_SIZE;
use wire::{
    Duration, ErrorCode, FileId, FilePart, FileResponse, FixedPart, Instant, Kind, NodeId, PeerId,
    ToClient,
};

pub const BLOCK: u64 = BLOCK_SIZE as u64;
pub const A: PeerId = PeerId(1);
pub const B: PeerId = PeerId(2);
const READ_TIMEOUT: Duration = Duration::from_secs(10);

pub struct Builder {
    length: u64,
    is_length_known: bool,
    replicas: Vec<PeerId>,
    settings: FetcherSettings,
}

pub fn a_fetcher() -> Builder {
    Builder {
        length: BLOCK,
        is_length_known: true,
        replicas: vec![A],
        settings: FetcherSettings::default(),
    }
}

impl Builder {
    /// Sets the number of blocks; the last one is short.
    pub fn blocks(self, count: u64) -> Self {
        self.length(count * BLOCK - 1)
    }

    pub fn length(mut self, length: u64) -> Self {
        self.length = length;
        self
    }

    pub fn unknown_length(mut self) -> Self {
        self.is_length_known = false;
        self
    }

    pub fn replicas(mut self, replicas: &[PeerId]) -> Self {
        self.replicas = replicas.to_vec();
        self
    }

    pub fn in_flight_max(mut self, max: usize) -> Self {
        self.settings.blocks_in_flight_max = max;
        self
    }

    pub fn spreading(mut self) -> Self {
        self.settings.spreads = true;
        self
    }

    pub fn files_max(mut self, max: usize) -> Self {
        self.settings.files_max = max;
        self
    }

    pub fn build(self) -> FetcherTest {
        let hash = hash_bytes(b"any content");
        let wanted = Wanted {
            file: FileId::of(hash),
            hash: Some(hash),
            length: self.is_length_known.then_some(self.length),
        };
        let fetcher = Fetcher::new(100, self.settings);
        let mut fetcher = FetcherTest {
            fetcher,
            now: Instant(1_000_000),
            wanted,
            length: self.length,
            is_opened: false,
            works: BTreeMap::new(),
            requests: BTreeMap::new(),
        };
        fetcher.replicas(&self.replicas);
        fetcher
    }

    /// Builds a fetcher whose file is open and has its outline but no blocks. The request window
    /// has its maximum size.
    pub fn ready(self) -> FetcherTest {
        let warm = self.settings.blocks_in_flight_max as u64;
        let blocks = vec![BlockState::Absent; content::blocks(self.length) as usize];
        let replicas = self.replicas.clone();
        let mut fetcher = self.replicas(&[A]).build();
        fetcher.warm_up(warm);
        fetcher.replicas(&replicas);
        assert_eq!(fetcher.wants(Fetching::Lazily), ["open"]);
        assert_eq!(fetcher.opened(&blocks, true), [] as [&str; 0]);
        fetcher
    }
}

pub struct FetcherTest {
    fetcher: Fetcher,
    now: Instant,
    wanted: Wanted,
    length: u64,
    is_opened: bool,
    /// The id of the latest task, by its description, such as `fill 2`.
    works: BTreeMap<String, FetcherTaskId>,
    /// The number of the latest request, by source and requested part.
    requests: BTreeMap<(PeerId, String), u64>,
}

impl FetcherTest {
    pub fn now(&self) -> Instant {
        self.now
    }

    pub fn wanted(&self) -> Wanted {
        self.wanted
    }

    pub fn next_deadline(&self) -> Instant {
        self.fetcher.next_deadline().expect("a deadline is set")
    }

    fn step(&mut self, event: FetcherEvent<'_>) -> Vec<String> {
        let mut actions = Vec::new();
        self.fetcher.step(event, self.now, &mut actions);
        self.fetcher.check_invariants();
        actions.iter().map(|action| self.describe(action)).collect()
    }

    fn describe(&mut self, action: &FetcherAction) -> String {
        let (text, work) = match action {
            FetcherAction::Send { to, request } => {
                let what = match (FilePart::from_number(request.part), request.length) {
                    (Some(FilePart::Outline), _) => format!("outline {}", request.offset),
                    (_, 0) if !self.is_opened => "length".to_owned(),
                    (_, 0) if self.length > 0 => "probe".to_owned(),
                    (_, _) => format!("block {}", request.offset / BLOCK),
                };
                self.requests.insert((*to, what.clone()), request.request);
                return format!("{}: {what}", name(*to));
            }
            FetcherAction::Start { work, task, .. } => {
                let text = match task {
                    FetcherTask::Open(_) => {
                        self.is_opened = true;
                        "open".to_owned()
                    }
                    FetcherTask::Fill { block, .. } => format!("fill {block}"),
                    FetcherTask::Check { block } => format!("check {block}"),
                    FetcherTask::Outline { .. } => "outline".to_owned(),
                    FetcherTask::Seal => "seal".to_owned(),
                };
                (text, *work)
            }
            FetcherAction::Append { offset, .. } => return format!("append {offset}"),
            FetcherAction::Answer { ticket, length } => {
                assert!(self.wanted.length.is_none() || *length == self.length || *length == 5);
                return format!("answer {}", ticket.0);
            }
            FetcherAction::Fail { ticket, why } => {
                let why = match why {
                    FetchError::FileUnknown(_) => "FileUnknown",
                    FetchError::Mismatch { .. } => "Mismatch",
                    FetchError::Wrong { replicas, .. } => {
                        &format!("Wrong from {}", replicas.join(" and "))
                    }
                    FetchError::Deadline { .. } => "Deadline",
                    FetchError::Local { .. } => "Local",
                    other => panic!("{other}"),
                };
                return format!("fail {}: {why}", ticket.0);
            }
            FetcherAction::Distrust { replica, .. } => {
                return format!("distrust {}", name(*replica));
            }
            FetcherAction::Rest { replica } => return format!("rest {}", name(*replica)),
            FetcherAction::Close { .. } => {
                self.is_opened = false;
                return "close".to_owned();
            }
        };

        self.works.insert(text.clone(), work);
        text
    }

    pub fn replicas(&mut self, replicas: &[PeerId]) -> Vec<String> {
        let named: Vec<(PeerId, String)> = replicas
            .iter()
            .map(|peer| (*peer, name(*peer).to_owned()))
            .collect();
        self.step(FetcherEvent::Replicas(&named))
    }

    pub fn asks_for(
        &mut self,
        ticket: u64,
        wanted: Wanted,
        need: NeededData,
        timeout: Duration,
    ) -> Vec<String> {
        self.step(FetcherEvent::Asked {
            ticket: FetcherTicket(ticket),
            wanted,
            need,
            timeout,
        })
    }

    pub fn asks(&mut self, ticket: u64, need: NeededData, timeout: Duration) -> Vec<String> {
        self.asks_for(ticket, self.wanted, need, timeout)
    }

    /// Simulates a program that reads `count` blocks.
    pub fn reads(&mut self, ticket: u64, block: u64, count: u64) -> Vec<String> {
        let need = NeededData::Range {
            offset: block * BLOCK + 1,
            length: count * BLOCK - 2,
        };
        self.asks(ticket, need, READ_TIMEOUT)
    }

    /// Reads a block and delivers it, but not the blocks that are read ahead.
    pub fn reads_through(&mut self, ticket: u64, block: u64) -> Vec<String> {
        let asked = self.reads(ticket, block, 1);
        self.sends(A, block);
        self.done(&format!("fill {block}"), Outcome::Right);
        asked
    }

    pub fn touches(&mut self, block: u64) -> Vec<String> {
        self.step(FetcherEvent::Touched {
            file: self.wanted.file,
            offset: block * BLOCK,
            length: BLOCK,
        })
    }

    pub fn wants(&mut self, how: Fetching) -> Vec<String> {
        self.wants_file(self.wanted, how)
    }

    pub fn wants_file(&mut self, wanted: Wanted, how: Fetching) -> Vec<String> {
        self.step(FetcherEvent::Wanted { wanted, how })
    }

    pub fn forgets(&mut self) -> Vec<String> {
        self.step(FetcherEvent::Forgotten {
            file: self.wanted.file,
        })
    }

    /// Advances the time while data from the source is arriving.
    pub fn moves(&mut self, from: PeerId, duration: Duration) -> Vec<String> {
        self.now = self.now + duration;
        self.step(FetcherEvent::Moving { from })
    }

    pub fn doubts(&mut self) -> Vec<String> {
        self.step(FetcherEvent::Doubted {
            file: self.wanted.file,
        })
    }

    pub fn opened(&mut self, blocks: &[BlockState], has_outline: bool) -> Vec<String> {
        self.done(
            "open",
            Outcome::Opened {
                blocks: blocks.to_vec(),
                has_outline,
            },
        )
    }

    pub fn done(&mut self, work: &str, outcome: Outcome) -> Vec<String> {
        let work = self
            .works
            .remove(work)
            .unwrap_or_else(|| panic!("there is no task '{work}'"));
        self.step(FetcherEvent::Done { work, outcome })
    }

    pub fn advance(&mut self, duration: Duration) -> Vec<String> {
        self.now = self.now + duration;
        self.step(FetcherEvent::Tick)
    }

    pub fn reports_length(&mut self, from: PeerId, length: u64) -> Vec<String> {
        self.length = length;
        self.answers(from, "length", 0, false, 0)
    }

    pub fn answers_probe(&mut self, from: PeerId) -> Vec<String> {
        self.answers(from, "probe", 0, false, 0)
    }

    pub fn sends(&mut self, from: PeerId, block: u64) -> Vec<String> {
        let rest = self.length.saturating_sub(block * BLOCK);
        self.sends_bytes(from, block, rest.min(BLOCK))
    }

    pub fn sends_bytes(&mut self, from: PeerId, block: u64, length: u64) -> Vec<String> {
        self.answers(
            from,
            &format!("block {block}"),
            block * BLOCK,
            false,
            length,
        )
    }

    pub fn sends_outline(&mut self, from: PeerId, offset: u64) -> Vec<String> {
        let length = (outline_size(self.length) - offset).min(BLOCK);
        self.answers(from, &format!("outline {offset}"), offset, true, length)
    }

    /// Sends the start of the content, like a source that does not support outlines.
    pub fn sends_instead_of_outline(&mut self, from: PeerId) -> Vec<String> {
        self.answers(from, "outline 0", 0, false, outline_size(self.length))
    }

    fn answers(
        &mut self,
        from: PeerId,
        what: &str,
        offset: u64,
        is_outline: bool,
        length: u64,
    ) -> Vec<String> {
        let request = self.requests[&(from, what.to_owned())];
        let fixed = FileResponse {
            file_uuid: self.wanted.file,
            file_length: self.length,
            offset,
            request,
            is_outline,
            ..FileResponse::DEFAULT
        };
        let frame = fixed.frame(NodeId([9; 16]), &[]);
        let message = ToClient::decode(&frame).expect("valid");
        self.step(FetcherEvent::Received {
            from,
            message: &message,
            payload_length: length,
        })
    }

    pub fn refuses(&mut self, from: PeerId, block: u64, code: ErrorCode) -> Vec<String> {
        self.refuses_what(from, &format!("block {block}"), code)
    }

    pub fn refuses_outline(&mut self, from: PeerId, code: ErrorCode) -> Vec<String> {
        self.refuses_what(from, "outline 0", code)
    }

    fn refuses_what(&mut self, from: PeerId, what: &str, code: ErrorCode) -> Vec<String> {
        let request = self.requests[&(from, what.to_owned())];
        let frame = wire::error_frame(
            NodeId([9; 16]),
            code,
            Some(Kind::FileRequest),
            request,
            wire::JobId::NIL,
            "no",
        );
        let message = ToClient::decode(&frame).expect("valid");
        self.step(FetcherEvent::Received {
            from,
            message: &message,
            payload_length: 0,
        })
    }

    /// Delivers requested blocks until no more are requested.
    pub fn deliver_all(&mut self, from: PeerId) {
        loop {
            let asked: Vec<String> = self.requests.keys().map(|(_, what)| what.clone()).collect();
            for key in self.requests.keys() {
                assert_eq!(key.0, from);
            }
            let mut is_any_new = false;
            for what in asked {
                let block = what
                    .strip_prefix("block ")
                    .expect("only blocks are out")
                    .parse()
                    .expect("a number");
                if !self.sends(from, block).is_empty() {
                    is_any_new = true;
                    self.done(&format!("fill {block}"), Outcome::Right);
                }
            }
            if !is_any_new {
                return;
            }
        }
    }

    /// Returns the number of requested blocks that have not arrived.
    pub fn in_flight(&mut self) -> usize {
        let asked: Vec<(PeerId, String)> = self.requests.keys().cloned().collect();
        asked
            .into_iter()
            .filter(|(from, what)| {
                let block = what
                    .strip_prefix("block ")
                    .expect("only blocks are out")
                    .parse()
                    .expect("a number");
                !self.sends(*from, block).is_empty()
            })
            .count()
    }

    /// Switches to another file for all following calls.
    pub fn switch_file(&mut self, number: u64, length: u64) {
        let hash = hash_bytes(&number.to_le_bytes());
        self.length = length;
        self.wanted = Wanted {
            file: FileId::of(hash),
            hash: Some(hash),
            length: Some(length),
        };
        self.is_opened = false;
        self.works.clear();
        self.requests.clear();
    }

    /// Fetches another file quickly, so that the window reaches its maximum.
    fn warm_up(&mut self, blocks: u64) {
        let wanted = self.wanted;
        let length = self.length;
        self.switch_file(u64::MAX, (blocks + 1) * BLOCK);
        let absent = vec![BlockState::Absent; blocks as usize + 1];
        self.wants(Fetching::Lazily);
        self.opened(&absent, true);
        for block in 0..blocks {
            // Backwards, to avoid read-ahead.
            self.reads_through(10_000 + block, blocks - block);
        }
        self.forgets();
        self.wanted = wanted;
        self.length = length;
        self.works.clear();
        self.requests.clear();
    }
}

fn name(peer: PeerId) -> &'static str {
    match peer {
        A => "A",
        B => "B",
        _ => "unknown",
    }
}
