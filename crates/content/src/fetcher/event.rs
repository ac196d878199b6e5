//! Settings, events and actions of a [`Fetcher`](super::Fetcher).

use wire::{Duration, FileId, FileRequest, Hash, PeerId, ToClient};

use crate::{BlockState, FetchError};

/// Settings of a fetcher.
#[derive(Clone, Copy, Debug)]
pub struct FetcherSettings {
    /// Maximum number of blocks that are requested, or received and not yet verified. The effective
    /// limit is lower while sources respond slowly. Short blocks count as a fraction.
    pub blocks_in_flight_max: usize,
    /// Maximum number of files that are being fetched at a time.
    pub files_max: usize,
    /// If true, the blocks of a file are requested round-robin from all its sources, instead of
    /// from the first source that has the file.
    pub spreads: bool,
}

impl Default for FetcherSettings {
    fn default() -> Self {
        Self {
            blocks_in_flight_max: 16,
            files_max: 16_384,
            spreads: false,
        }
    }
}

/// Identifies a request for data; assigned by the driver.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct FetcherTicket(pub u64);

/// Identifies a task of the driver, which reports its outcome in `FetcherEvent::Done`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct FetcherTaskId(pub u64);

/// A file to fetch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Wanted {
    pub file: FileId,
    /// If `None`, only the 122 bits in the id are verified.
    pub hash: Option<Hash>,
    /// If `None`, the length is requested from a source.
    pub length: Option<u64>,
}

/// A range of a file that will be read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct WantedRange {
    pub wanted: Wanted,
    pub offset: u64,
    /// Length in bytes.
    pub length: u64,
}

impl WantedRange {
    /// Returns the range that covers a whole file whose hash and length are known.
    pub fn of_file(hash: Hash, length: u64) -> Self {
        let wanted = Wanted {
            file: FileId::of(hash),
            hash: Some(hash),
            length: Some(length),
        };
        Self {
            wanted,
            offset: 0,
            length,
        }
    }
}

/// The data that a ticket waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NeededData {
    /// The length of the file.
    Length,
    /// This byte range, verified and in the cache. The range may extend beyond the end of the file.
    Range { offset: u64, length: u64 },
    /// The whole file, verified and sealed.
    Whole,
}

/// How much of a file to prefetch while no ticket waits for it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Fetching {
    /// Only the blocks that a sequential reader will read next.
    Lazily,
    /// The whole file, with the lowest priority.
    Whole,
}

/// A task of the driver for one file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FetcherTask {
    /// Open or create the file in the cache, and keep it open until `FetcherAction::Close`. Its
    /// length is known.
    Open(Wanted),
    /// Verify the payload of the last received message, which came from this source, and write it
    /// as this block.
    Fill { block: u64, from: PeerId },
    /// Verify a block that was found in the cache.
    Check { block: u64 },
    /// Verify and store the outline, which has now been received completely from this source.
    Outline { from: PeerId },
    /// All blocks are verified: seal the file.
    Seal,
}

/// The outcome of a task.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// The file is open. `blocks` has the state of each block in the cache.
    Opened {
        blocks: Vec<BlockState>,
        has_outline: bool,
    },
    /// The file is open, and is already completely verified and sealed.
    Sealed,
    /// Success: the data is correct.
    Right,
    /// The data is wrong and was discarded.
    Wrong,
    /// A local failure, such as a full disk.
    Failed(String),
}

#[derive(Debug)]
pub enum FetcherEvent<'a> {
    /// All sources, in order of preference, with their names for error messages.
    Replicas(&'a [(PeerId, String)]),
    /// A request for data. It fails if it is not answered within `timeout`. If `timeout` is more
    /// than two seconds, it restarts as long as data keeps arriving.
    Asked {
        ticket: FetcherTicket,
        wanted: Wanted,
        need: NeededData,
        timeout: Duration,
    },
    /// A program read these bytes from the cache, without a ticket.
    Touched {
        file: FileId,
        offset: u64,
        length: u64,
    },
    /// The file will be needed later.
    Wanted { wanted: Wanted, how: Fetching },
    /// These ranges will be read in this order, after those that were listed before. A failure to
    /// fetch one is reported only to its tickets.
    Listed(Vec<WantedRange>),
    /// The file is no longer needed.
    Forgotten { file: FileId },
    /// The cached file was modified or removed by another process.
    Doubted { file: FileId },
    /// The replicas of the file may have been repaired, so all sources may be tried again.
    Renewed { file: FileId },
    /// The cache has dropped this block to free disk space. It is fetched again when it is needed.
    Dropped { file: FileId, block: u64 },
    /// A message from a source.
    Received {
        from: PeerId,
        message: &'a ToClient<'a>,
        payload_length: u64,
    },
    /// Data from a source is arriving, but no message is complete yet.
    Moving { from: PeerId },
    /// A task has finished.
    Done {
        work: FetcherTaskId,
        outcome: Outcome,
    },
    /// The deadline returned by `next_deadline` has passed.
    Tick,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum FetcherAction {
    /// Send a request.
    Send { to: PeerId, request: FileRequest },
    /// Start a task.
    Start {
        work: FetcherTaskId,
        file: FileId,
        task: FetcherTask,
    },
    /// Write the payload of the last received message at `offset` of the outline.
    Append { file: FileId, offset: u64 },
    /// The requested data is in the cache. The whole file has `length` bytes.
    Answer { ticket: FetcherTicket, length: u64 },
    /// The ticket failed.
    Fail {
        ticket: FetcherTicket,
        why: FetchError,
    },
    /// This source sent wrong data for the file.
    Distrust {
        replica: PeerId,
        file: FileId,
        what: &'static str,
    },
    /// For the log: this source sent wrong data for several files, and is now used only as a last
    /// resort.
    Rest { replica: PeerId },
    /// Close the file in the cache.
    Close { file: FileId },
}
