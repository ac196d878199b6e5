//! Property tests: random events, with sources that are slow, silent, busy or wrong. Each ticket is
//! answered or fails before its deadline, and is never answered with unverified data.

use std::collections::{BTreeMap, VecDeque};

use content::{
    BlockState, Fetcher, FetcherAction, FetcherEvent, FetcherSettings, FetcherTask, FetcherTaskId,
    FetcherTicket, Fetching, NeededData, Outcome, Wanted, WantedRange, blocks, outline_size,
};
use proptest::prelude::*;
use wire::limit::BLOCK_SIZE;
use wire::{
    Duration, ErrorCode, FileId, FilePart, FileRequest, FileResponse, FixedPart, Instant, Kind,
    NodeId, PeerId, ToClient,
};

const BLOCK: u64 = BLOCK_SIZE as u64;
const FILES: usize = 3;
const REPLICAS: u64 = 3;
const CASES: u32 = 4_000;

/// How a source responds to a request.
#[derive(Clone, Copy, Debug)]
enum Behavior {
    Honest,
    Wrong,
    WrongLength,
    Short,
    Silent,
    Busy,
    NotReady,
    Unknown,
}

#[derive(Clone, Debug)]
enum Incident {
    Read { file: usize, block: u64, count: u64 },
    Whole { file: usize },
    Length { file: usize },
    Touch { file: usize, block: u64 },
    Prefetch { file: usize },
    List { file: usize, block: u64, count: u64 },
    Forget { file: usize },
    Doubt { file: usize },
    Replicas { first: u64, count: u64 },
    Reply { behavior: Behavior },
    Work { fails: bool },
    Pass { ms: u64 },
}

fn incident() -> impl Strategy<Value = Incident> {
    let file = 0..FILES;
    let behavior = prop_oneof![
        6 => Just(Behavior::Honest),
        1 => Just(Behavior::Wrong),
        1 => Just(Behavior::WrongLength),
        1 => Just(Behavior::Short),
        1 => Just(Behavior::Silent),
        1 => Just(Behavior::Busy),
        1 => Just(Behavior::NotReady),
        1 => Just(Behavior::Unknown),
    ];
    prop_oneof![
        4 => (file.clone(), 0..40u64, 1..3u64).prop_map(|(file, block, count)| Incident::Read { file, block, count }),
        1 => file.clone().prop_map(|file| Incident::Whole { file }),
        1 => file.clone().prop_map(|file| Incident::Length { file }),
        2 => (file.clone(), 0..40u64).prop_map(|(file, block)| Incident::Touch { file, block }),
        1 => file.clone().prop_map(|file| Incident::Prefetch { file }),
        2 => (file.clone(), 0..40u64, 1..8u64).prop_map(|(file, block, count)| Incident::List { file, block, count }),
        1 => file.clone().prop_map(|file| Incident::Forget { file }),
        1 => file.prop_map(|file| Incident::Doubt { file }),
        1 => (0..REPLICAS, 0..=REPLICAS).prop_map(|(first, count)| Incident::Replicas { first, count }),
        16 => behavior.prop_map(|behavior| Incident::Reply { behavior }),
        16 => (0..30u8).prop_map(|dice| Incident::Work { fails: dice == 0 }),
        5 => prop_oneof![0..100u64, 500..4_000u64].prop_map(|ms| Incident::Pass { ms }),
    ]
}

/// A file and the state of its blocks in the cache. There is no real content: flags record whether
/// data is correct.
struct File {
    wanted: Wanted,
    length: u64,
    blocks: Vec<BlockState>,
    has_outline: bool,
}

/// A task that was started, and whether the data that came with it is right.
struct Started {
    work: FetcherTaskId,
    file: usize,
    task: FetcherTask,
    is_right: bool,
}

struct World {
    fetcher: Fetcher,
    now: Instant,
    files: Vec<File>,
    requests: VecDeque<(PeerId, FileRequest)>,
    tasks: VecDeque<Started>,
    pending: BTreeMap<FetcherTicket, (usize, NeededData, Instant)>,
    next_ticket: u64,
    /// Whether the payload of the current message is right.
    is_payload_right: bool,
    outlines_right: Vec<bool>,
    /// The finished tickets: true if answered, false if failed.
    results: BTreeMap<FetcherTicket, bool>,
}

impl World {
    fn new(knows_length: bool, files_max: usize) -> Self {
        let file = |(at, length): (usize, u64)| {
            let hash = content::hash_bytes(&[at as u8]);
            let wanted = Wanted {
                file: FileId::of(hash),
                hash: knows_length.then_some(hash),
                length: knows_length.then_some(length),
            };
            File {
                wanted,
                length,
                blocks: vec![BlockState::Absent; blocks(length) as usize],
                has_outline: false,
            }
        };
        let files = [7, 5 * BLOCK + 1, 40 * BLOCK]
            .into_iter()
            .enumerate()
            .map(file)
            .collect();

        let settings = FetcherSettings {
            files_max,
            ..FetcherSettings::default()
        };
        let mut world = Self {
            fetcher: Fetcher::new(1, settings),
            now: Instant(0),
            files,
            requests: VecDeque::new(),
            tasks: VecDeque::new(),
            pending: BTreeMap::new(),
            next_ticket: 0,
            is_payload_right: false,
            outlines_right: vec![true; FILES],
            results: BTreeMap::new(),
        };
        world.run(&Incident::Replicas {
            first: 0,
            count: REPLICAS,
        });
        world
    }

    fn step(&mut self, event: FetcherEvent<'_>) {
        let mut actions = Vec::new();
        self.fetcher.step(event, self.now, &mut actions);
        for action in actions {
            self.perform(action);
        }
        self.fetcher.check_invariants();
        for (ticket, (_, _, deadline)) in &self.pending {
            assert!(self.now < *deadline, "{ticket:?} has waited too long");
            let next = self.fetcher.next_deadline().expect("a ticket is pending");
            assert!(
                next <= *deadline,
                "the next deadline is too late for {ticket:?}"
            );
        }
    }

    fn index(&self, file: FileId) -> usize {
        self.files
            .iter()
            .position(|known| known.wanted.file == file)
            .expect("a known file")
    }

    fn perform(&mut self, action: FetcherAction) {
        match action {
            FetcherAction::Send { to, request } => self.requests.push_back((to, request)),
            FetcherAction::Start { work, file, task } => {
                let file = self.index(file);
                let is_right = match task {
                    FetcherTask::Outline { .. } => self.outlines_right[file],
                    FetcherTask::Open(_)
                    | FetcherTask::Fill { .. }
                    | FetcherTask::Check { .. }
                    | FetcherTask::Seal => self.is_payload_right,
                };
                self.tasks.push_back(Started {
                    work,
                    file,
                    task,
                    is_right,
                });
            }
            FetcherAction::Append { file, offset } => {
                let file = self.index(file);
                self.outlines_right[file] =
                    self.is_payload_right && (offset == 0 || self.outlines_right[file]);
            }
            FetcherAction::Answer { ticket, length } => {
                let (file, need, _) = self
                    .pending
                    .remove(&ticket)
                    .expect("only pending tickets are answered");
                self.results.insert(ticket, true);

                let file = &self.files[file];
                let range = match need {
                    NeededData::Range { offset, length } => {
                        offset / BLOCK..(offset + length).div_ceil(BLOCK)
                    }
                    NeededData::Whole => 0..file.blocks.len() as u64,
                    NeededData::Length => 0..0,
                };
                for block in range {
                    let state = file.blocks.get(block as usize);
                    assert!(
                        state.is_none_or(|state| *state == BlockState::Held),
                        "block {block} was not verified"
                    );
                }

                // A wrong length within the last block is only detected when that block arrives.
                assert_eq!(blocks(length), blocks(file.length));
                assert!(
                    need == NeededData::Length
                        || file.wanted.length.is_none()
                        || length == file.length
                );
            }
            FetcherAction::Fail { ticket, .. } => {
                self.pending
                    .remove(&ticket)
                    .expect("only pending tickets fail");
                self.results.insert(ticket, false);
            }
            FetcherAction::Distrust { .. }
            | FetcherAction::Rest { .. }
            | FetcherAction::Close { .. } => {}
        }
    }

    fn ask(&mut self, file: usize, need: NeededData, timeout: Duration) {
        let ticket = FetcherTicket(self.next_ticket);
        self.next_ticket += 1;
        self.pending
            .insert(ticket, (file, need, self.now + timeout));
        self.step(FetcherEvent::Asked {
            ticket,
            wanted: self.files[file].wanted,
            need,
            timeout,
        });
    }

    fn run(&mut self, what: &Incident) {
        match *what {
            Incident::Read { file, block, count } => {
                let need = NeededData::Range {
                    offset: block * BLOCK,
                    length: count * BLOCK,
                };
                self.ask(file, need, Duration::from_secs(10));
            }
            Incident::Whole { file } => self.ask(file, NeededData::Whole, Duration::from_secs(60)),
            Incident::Length { file } => self.ask(file, NeededData::Length, Duration::from_secs(2)),
            Incident::Touch { file, block } => {
                let file = self.files[file].wanted.file;
                self.step(FetcherEvent::Touched {
                    file,
                    offset: block * BLOCK,
                    length: BLOCK,
                });
            }
            Incident::Prefetch { file } => {
                self.step(FetcherEvent::Wanted {
                    wanted: self.files[file].wanted,
                    how: Fetching::Whole,
                });
            }
            Incident::List { file, block, count } => {
                self.step(FetcherEvent::Listed(vec![WantedRange {
                    wanted: self.files[file].wanted,
                    offset: block * BLOCK,
                    length: count * BLOCK,
                }]));
            }
            Incident::Forget { file } => {
                self.step(FetcherEvent::Forgotten {
                    file: self.files[file].wanted.file,
                });
            }
            Incident::Doubt { file } => {
                for block in &mut self.files[file].blocks {
                    if *block == BlockState::Held {
                        *block = BlockState::Unverified;
                    }
                }
                self.step(FetcherEvent::Doubted {
                    file: self.files[file].wanted.file,
                });
            }
            Incident::Replicas { first, count } => {
                let replica = |at| (PeerId((first + at) % REPLICAS), format!("holder {at}"));
                let replicas: Vec<(PeerId, String)> = (0..count).map(replica).collect();
                self.step(FetcherEvent::Replicas(&replicas));
            }
            Incident::Reply { behavior } => self.reply(behavior),
            Incident::Work { fails } => self.work(fails),
            Incident::Pass { ms } => self.pass(Duration::from_millis(ms)),
        }
    }

    /// Advances the time, with a tick at each deadline.
    fn pass(&mut self, duration: Duration) {
        let end = self.now + duration;
        while self.now < end {
            let next = self
                .fetcher
                .next_deadline()
                .map_or(end, |deadline| deadline.min(end));
            self.now = next.max(self.now + Duration::from_micros(1));
            self.step(FetcherEvent::Tick);
        }
    }

    fn reply(&mut self, behavior: Behavior) {
        let Some((from, asked)) = self.requests.pop_front() else {
            return;
        };
        let file = self.index(asked.file_uuid);
        let length = self.files[file].length;
        let offset = asked.offset;
        let request = asked.request;
        let is_outline = asked.part == FilePart::Outline as u32;
        let size = if is_outline {
            outline_size(length)
        } else {
            length
        };

        let refusal = match behavior {
            Behavior::Silent => return,
            Behavior::Busy => Some(ErrorCode::Busy),
            Behavior::NotReady => Some(ErrorCode::NotReady),
            Behavior::Unknown => Some(ErrorCode::FileUnknown),
            Behavior::Honest | Behavior::Wrong | Behavior::WrongLength | Behavior::Short => None,
        };
        let frame = match refusal {
            Some(code) => wire::error_frame(
                NodeId([9; 16]),
                code,
                Some(Kind::FileRequest),
                request,
                wire::JobId::NIL,
                "no",
            ),
            None => {
                let told = if matches!(behavior, Behavior::WrongLength) {
                    length * 2 + 1
                } else {
                    length
                };
                let fixed = FileResponse {
                    file_uuid: asked.file_uuid,
                    file_length: told,
                    offset,
                    request,
                    is_outline,
                    ..FileResponse::DEFAULT
                };
                fixed.frame(NodeId([9; 16]), &[])
            }
        };

        let there = size.saturating_sub(offset).min(asked.length);
        let payload_length = if matches!(behavior, Behavior::Short) {
            there / 2
        } else {
            there
        };
        self.is_payload_right = matches!(behavior, Behavior::Honest);
        let message = ToClient::decode(&frame).expect("valid");
        self.step(FetcherEvent::Received {
            from,
            message: &message,
            payload_length,
        });
    }

    fn work(&mut self, fails: bool) {
        let Some(Started {
            work,
            file,
            task,
            is_right,
        }) = self.tasks.pop_front()
        else {
            return;
        };
        if fails {
            return self.step(FetcherEvent::Done {
                work,
                outcome: Outcome::Failed("no space left on the disk".into()),
            });
        }

        let right = |is_right| {
            if is_right {
                Outcome::Right
            } else {
                Outcome::Wrong
            }
        };
        let file = &mut self.files[file];
        let outcome = match task {
            FetcherTask::Open(wanted) => {
                let length = wanted.length.expect("files are opened with a length");
                let is_right = length == file.length;
                let blocks = if is_right {
                    file.blocks.clone()
                } else {
                    vec![BlockState::Absent; blocks(length) as usize]
                };
                Outcome::Opened {
                    blocks,
                    has_outline: is_right && file.has_outline,
                }
            }
            FetcherTask::Fill { block, .. } => {
                if is_right {
                    file.blocks[block as usize] = BlockState::Held;
                }
                right(is_right)
            }
            FetcherTask::Check { block } => {
                file.blocks[block as usize] = BlockState::Held;
                right(true)
            }
            FetcherTask::Outline { .. } => {
                file.has_outline |= is_right;
                right(is_right)
            }
            FetcherTask::Seal => right(file.blocks.iter().all(|block| *block == BlockState::Held)),
        };

        self.step(FetcherEvent::Done { work, outcome });
    }

    /// Checks that every file can be fetched once nothing fails any more.
    fn settle(&mut self, files_max: usize) {
        self.run(&Incident::Replicas {
            first: 0,
            count: REPLICAS,
        });
        // All deadlines and exclusions have ended after this time.
        self.pass(Duration::from_secs(70));
        assert!(self.pending.is_empty());
        self.requests.clear();

        for file in 0..FILES {
            if files_max < FILES {
                // The fetcher cannot hold all files at once, so forget the others first.
                (0..FILES).for_each(|other| self.run(&Incident::Forget { file: other }));
            }
            self.ask(file, NeededData::Whole, Duration::from_secs(60));
            for _ in 0..2_000 {
                self.reply(Behavior::Honest);
                self.work(false);
                if self.pending.is_empty() {
                    break;
                }
                self.pass(Duration::from_millis(20));
            }

            assert!(
                self.pending.is_empty(),
                "file {file} is not complete although nothing fails"
            );
            let all_held = self.files[file]
                .blocks
                .iter()
                .all(|block| *block == BlockState::Held);
            assert!(all_held, "file {file} failed although nothing fails");
        }
    }
}

/// A source's replica of a file, which does not change.
#[derive(Clone, Debug)]
enum StoredCopy {
    Here {
        is_outline_right: bool,
        /// Whether each block is correct. The list is repeated to cover the whole file.
        are_right: Vec<bool>,
    },
    Unknown,
    /// The source does not answer.
    Away,
}

impl StoredCopy {
    fn has_right(&self, block: u64) -> bool {
        matches!(self, Self::Here { are_right, .. } if are_right[block as usize % are_right.len()])
    }
}

fn stored_copy() -> impl Strategy<Value = StoredCopy> {
    let mostly = || prop::bool::weighted(0.7);
    prop_oneof![
        8 => (mostly(), prop::collection::vec(mostly(), 1..6))
            .prop_map(|(is_outline_right, are_right)| StoredCopy::Here { is_outline_right, are_right }),
        1 => Just(StoredCopy::Unknown),
        1 => Just(StoredCopy::Away),
    ]
}

/// The replicas of one file, one for each source.
type FileReplicas = Vec<StoredCopy>;

/// Returns whether the sources can satisfy a need; `None` if that depends on sources that do not
/// answer.
fn can_be_had(replicas: &FileReplicas, length: u64, need: NeededData) -> Option<bool> {
    let has_outline = |copy: &StoredCopy| {
        matches!(
            copy,
            StoredCopy::Here {
                is_outline_right: true,
                ..
            }
        )
    };
    let blocks = match need {
        NeededData::Range {
            offset,
            length: count,
        } => offset / BLOCK..(offset + count).div_ceil(BLOCK).min(blocks(length)),
        NeededData::Whole => 0..blocks(length),
        NeededData::Length => 0..0,
    };
    let mut needs = blocks.map(|block| replicas.iter().any(|copy| copy.has_right(block)));
    let can = (length <= BLOCK || replicas.iter().any(has_outline)) && needs.all(|can| can);
    let is_sure = can || !replicas.iter().any(|copy| matches!(copy, StoredCopy::Away));
    is_sure.then_some(can)
}

/// Runs the requests without advancing the time. Returns the actual and the expected result of
/// each.
fn all_at_once(
    files: &[FileReplicas],
    asks: &[(usize, NeededData)],
) -> Vec<(Option<bool>, Option<bool>)> {
    let mut world = World::new(true, FILES);
    let mut expected = Vec::new();
    for (file, need) in asks {
        expected.push(can_be_had(&files[*file], world.files[*file].length, *need));
        world.ask(*file, *need, Duration::from_secs(60));
        while !world.requests.is_empty() || !world.tasks.is_empty() {
            if let Some((from, asked)) = world.requests.front() {
                let copy = &files[world.index(asked.file_uuid)][from.0 as usize];
                let block = asked.offset / BLOCK;
                let behavior = match copy {
                    StoredCopy::Unknown => Behavior::Unknown,
                    StoredCopy::Away => Behavior::Silent,
                    StoredCopy::Here {
                        is_outline_right, ..
                    } if asked.part == FilePart::Outline as u32 => {
                        if *is_outline_right {
                            Behavior::Honest
                        } else {
                            Behavior::Wrong
                        }
                    }
                    StoredCopy::Here { .. } if copy.has_right(block) => Behavior::Honest,
                    StoredCopy::Here { .. } => Behavior::Wrong,
                };
                world.reply(behavior);
            }
            world.work(false);
        }
    }

    let fared =
        (0..asks.len() as u64).map(|ticket| world.results.get(&FetcherTicket(ticket)).copied());
    fared.zip(expected).collect()
}

fn ask() -> impl Strategy<Value = (usize, NeededData)> {
    let range = |(block, count): (u64, u64)| NeededData::Range {
        offset: block * BLOCK,
        length: count * BLOCK,
    };
    (
        0..FILES,
        prop_oneof![Just(NeededData::Whole), (0..40u64, 1..3u64).prop_map(range)],
    )
}

proptest! {
    #![proptest_config(ProptestConfig { cases: CASES, ..ProptestConfig::default() })]

    #[test]
    #[ignore = "ci"]
    fn every_ticket_ends_in_time_and_with_verified_data(
        knows_length in any::<bool>(),
        files_max in FILES - 1..=FILES,
        story in prop::collection::vec(incident(), 0..200),
    ) {
        let mut world = World::new(knows_length, files_max);
        for what in &story {
            world.run(what);
        }
        world.settle(files_max);
    }

    #[test]
    fn available_data_is_fetched_and_unavailable_data_fails_at_once(
        files in prop::collection::vec(prop::collection::vec(stored_copy(), REPLICAS as usize), FILES),
        asks in prop::collection::vec(ask(), 1..12),
    ) {
        let is_any_away = files.iter().flatten().any(|copy| matches!(copy, StoredCopy::Away));
        for (fared, expected) in all_at_once(&files, &asks) {
            match fared {
                // A ticket may only stay pending if some source does not answer.
                None => prop_assert!(is_any_away),
                Some(_) => prop_assert_eq!(fared, expected),
            }
        }
    }
}
