//! Segments: stored files with the records of neighbouring chunks that have all ended.
//!
//! The record of a chunk never changes after the chunk has ended, so the masters move it to storage
//! and free their memory. A segment contains nothing but the records. Every master therefore
//! creates the same bytes from the same records, and the hash proves that a stored segment is
//! correct.

use std::collections::BTreeMap;

use wire::limit::SEGMENT_CHUNKS_MAX;
use wire::record::ChunkRecord;
use wire::result::{Bundle, ChunkResult, earliest_start, known_time};
use wire::run::{Alike, decode_alike};
use wire::{
    ChunkRange, ChunkState, DecodeError, Encoding, FileId, JobId, NodeId, Reader, WallTime, Writer,
};

/// The first bytes of every segment.
const MAGIC: &[u8] = b"zgchunk1\n";

/// The records of one segment.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Segment {
    pub job: JobId,
    /// Records of neighbouring chunks, in order; never empty.
    pub records: Vec<ChunkRecord>,
}

impl Segment {
    pub fn range(&self) -> ChunkRange {
        ChunkRange::new(self.records[0].chunk, self.records.len() as u32)
    }

    /// Serializes the segment. Equal records give equal bytes.
    pub fn encode(&self) -> Vec<u8> {
        let mut nodes = Numbered::default();
        let mut files = Numbered::default();
        let results = || {
            self.records
                .iter()
                .filter_map(|record| record.result.as_ref())
        };
        let base = earliest_start(results()).unwrap_or_default();
        let mut runs = Writer::new();
        for run in self.records.chunk_by(is_same_run) {
            encode_run(run, base, &mut nodes, &mut files, &mut runs);
        }
        let mut to = Writer::new();
        (self.job, self.range()).put(to.raw(MAGIC));
        (base, (nodes.list, files.list)).put(&mut to);
        to.raw(&runs.bytes);
        to.bytes
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let from = &mut Reader::new(bytes);
        if from.raw(MAGIC.len())? != MAGIC {
            return Err(DecodeError::Body {
                what: "this is not a segment of a known version",
            });
        }

        let (job, range) = <(JobId, ChunkRange)>::take(from)?;
        if range.count == 0 || range.count > SEGMENT_CHUNKS_MAX || !range.is_within(u32::MAX) {
            return Err(DecodeError::Body {
                what: "a segment is empty, too long, or exceeds the last chunk",
            });
        }
        let (base, (nodes, files)) = <(WallTime, (Vec<NodeId>, Vec<FileId>))>::take(from)?;

        let mut segment = Self {
            job,
            records: Vec::with_capacity(range.count as usize),
        };
        while segment.records.len() < range.count as usize {
            let first = range.first + segment.records.len() as u32;
            let rest = range.count - segment.records.len() as u32;
            decode_run(
                first,
                rest,
                base,
                &nodes,
                &files,
                from,
                &mut segment.records,
            )?;
        }

        from.end()?;
        Ok(segment)
    }
}

/// Numbers distinct values in order of appearance.
#[derive(Default)]
struct Numbered<T> {
    list: Vec<T>,
    numbers: BTreeMap<T, u32>,
}

impl<T: Copy + Ord> Numbered<T> {
    fn number(&mut self, value: T) -> u32 {
        *self.numbers.entry(value).or_insert_with(|| {
            self.list.push(value);
            self.list.len() as u32 - 1
        })
    }
}

/// Returns true if two neighbours can be in the same run: they differ only in their results.
fn is_same_run(a: &ChunkRecord, b: &ChunkRecord) -> bool {
    (a.state, a.attempt, a.node, a.result.is_some())
        == (b.state, b.attempt, b.node, b.result.is_some())
        && (a.result.is_some() || (a.started_at, a.finished_at) == (b.started_at, b.finished_at))
}

fn encode_run(
    run: &[ChunkRecord],
    base: WallTime,
    nodes: &mut Numbered<NodeId>,
    files: &mut Numbered<FileId>,
    to: &mut Writer,
) {
    let ChunkRecord {
        state,
        attempt,
        node,
        started_at,
        finished_at,
        ref result,
        ..
    } = run[0];

    to.varint(run.len() as u64)
        .raw(&[state as u8 | u8::from(result.is_some()) << 7])
        .varint(attempt.into());
    to.varint(node.map_or(0, |node| u64::from(nodes.number(node)) + 1));
    if result.is_none() {
        to.varint(started_at.unwrap_or_default().0)
            .varint(finished_at.unwrap_or_default().0);
        return;
    }

    // Each run has its own base time, which keeps the offsets small: a job may last for hours, but
    // the chunks of one run start close together.
    let results = run.iter().filter_map(|record| record.result.as_ref());
    let run_base = earliest_start(results);
    to.varint(run_base.map_or(0, |earliest| earliest.0 - base.0 + 1));

    for alike in run.chunk_by(|a, b| a.result == b.result) {
        let result = alike[0].result.expect("all of the run have results");
        let bundle = result.bundle.map(|bundle| Bundle {
            file_index: files.number(bundle.file),
            ..bundle
        });
        ChunkResult { bundle, ..result }.encode_alike(
            alike.len() as u32,
            run_base.unwrap_or_default(),
            to,
        );
    }
}

/// Reads a run of at most `rest` chunks, starting with chunk `first`.
fn decode_run(
    first: u32,
    rest: u32,
    base: WallTime,
    nodes: &[NodeId],
    files: &[FileId],
    from: &mut Reader<'_>,
    records: &mut Vec<ChunkRecord>,
) -> Result<(), DecodeError> {
    let count = from.varint32()?;
    let kind = from.raw(1)?[0];
    let attempt = from.varint32()?;
    if count == 0 || count > rest {
        return Err(DecodeError::Body {
            what: "a run of a segment is empty or too long",
        });
    }

    let state = ChunkState::from_number(kind & 0x7f).filter(|state| state.is_terminal());
    let state = state.ok_or(DecodeError::Body {
        what: "a chunk of a segment has not ended",
    })?;
    let node = match from.varint32()?.checked_sub(1) {
        None => None,
        Some(number) => Some(*nodes.get(number as usize).ok_or(DecodeError::Body {
            what: "a node of a segment is not listed",
        })?),
    };

    let nothing = ChunkRecord {
        load: None,
        chunk: 0,
        state,
        attempt,
        failures: 0,
        stops: 0,
        members: Vec::new(),
        node,
        started_at: None,
        finished_at: None,
        result: None,
    };

    if kind & 0x80 == 0 {
        let started_at = known_time(from.varint()?);
        let finished_at = known_time(from.varint()?);
        let record = |chunk| ChunkRecord {
            chunk,
            started_at,
            finished_at,
            ..nothing.clone()
        };
        records.extend(ChunkRange::new(first, count).chunks().map(record));
        return Ok(());
    }

    let run_base = match from.varint()?.checked_sub(1) {
        None => WallTime(0),
        Some(after) => WallTime(base.0.checked_add(after).ok_or(DecodeError::Body {
            what: "a time is too large",
        })?),
    };

    let mut chunks = ChunkRange::new(first, count).chunks();
    for Alike { count, mut result } in decode_alike(count, run_base, files, usize::MAX, from)? {
        if let Some(bundle) = &mut result.bundle {
            bundle.file_index = 0;
        }
        let started_at = result.started_at;
        let finished_at = result.finished_at();
        let record = |chunk| ChunkRecord {
            chunk,
            started_at,
            finished_at,
            result: Some(result),
            ..nothing.clone()
        };
        records.extend(chunks.by_ref().take(count as usize).map(record));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use wire::{Cause, Executor, SandboxLevel, hex};

    const START: u64 = 1_795_513_666_000_000;
    const W1: NodeId = NodeId([0x11; 16]);

    fn finished(chunk: u32, started_at: u64) -> ChunkRecord {
        let result = ChunkResult {
            started_at: (started_at > 0).then_some(WallTime(started_at)),
            duration_us: 900,
            cpu_us: 700,
            max_rss_kib: 1_500,
            executor: Executor::Process,
            sandbox: SandboxLevel::None,
            exit_code: Some(0),
            signal: None,
            cause: Cause::None,
            bundle: None,
            cache: None,
        };
        of_result(chunk, ChunkState::Finished, W1, result)
    }

    fn of_result(chunk: u32, state: ChunkState, node: NodeId, result: ChunkResult) -> ChunkRecord {
        let started_at = result.started_at;
        let finished_at = result.finished_at();
        ChunkRecord {
            chunk,
            load: None,
            state,
            attempt: 1,
            failures: 0,
            stops: 0,
            members: Vec::new(),
            node: (!node.is_nil()).then_some(node),
            started_at,
            finished_at,
            result: Some(result),
        }
    }

    /// Returns a segment with one chunk for each way of ending.
    fn a_segment() -> Segment {
        let written = Bundle {
            file: FileId([9; 16]),
            offset: 3,
            stdout_length: 5,
            ..Bundle::default()
        };
        let with_output = |mut record: ChunkRecord| {
            record.result.as_mut().expect("it has one").bundle = Some(written);
            record
        };

        let plain = finished(0, 0).result.expect("it has one");
        let killed = ChunkResult {
            exit_code: None,
            signal: Some(9),
            cause: Cause::Signal,
            started_at: Some(WallTime(START + 2)),
            ..plain
        };
        let lost = ChunkResult {
            exit_code: None,
            cause: Cause::WorkerLost,
            duration_us: 0,
            cpu_us: 0,
            max_rss_kib: 0,
            ..plain
        };

        let canceled = |chunk, node, started_at, finished_at| ChunkRecord {
            chunk,
            load: None,
            state: ChunkState::Canceled,
            attempt: 2,
            failures: 0,
            stops: 0,
            members: Vec::new(),
            node,
            started_at: (started_at > 0).then_some(WallTime(started_at)),
            finished_at: (finished_at > 0).then_some(WallTime(finished_at)),
            result: None,
        };

        let records = vec![
            finished(7, START + 100),
            with_output(finished(8, START)),
            of_result(9, ChunkState::Failed, NodeId([0x12; 16]), killed),
            of_result(10, ChunkState::Failed, NodeId::NIL, lost),
            canceled(11, Some(W1), START + 1, START + 5),
            canceled(12, None, 0, 0),
            canceled(13, None, 0, 0),
        ];
        Segment {
            job: JobId([1; 16]),
            records,
        }
    }

    #[test]
    fn a_segment_has_these_bytes() {
        let expected = [
            "7a676368756e6b310a",
            "01010101010101010101010101010101",
            "0707",
            "80a981d2a9a09803",
            "0211111111111111111111111111111111",
            "12121212121212121212121212121212",
            "0109090909090909090909090909090909",
            "02820101",
            "01",
            "00648407bc05dc0b",
            "02008407bc05dc0b",
            "000300050000",
            "01830102",
            "03",
            "01008407bc05dc0b",
            "000902",
            "01830100",
            "00",
            "0100000000",
            "000005",
            "01040201",
            "81a981d2a9a09803",
            "85a981d2a9a09803",
            "02040200",
            "0000",
        ];
        assert_eq!(hex(&a_segment().encode()), expected.concat());
    }

    #[test]
    fn a_segment_round_trips() {
        let segment = a_segment();
        assert_eq!(segment.range(), ChunkRange::new(7, 7));
        assert_eq!(Segment::decode(&segment.encode()), Ok(segment));
    }

    #[test]
    fn a_truncated_segment_is_refused_and_a_damaged_one_never_panics() {
        let bytes = a_segment().encode();
        for length in 0..bytes.len() {
            assert!(Segment::decode(&bytes[..length]).is_err());
        }
        for (at, bit) in (0..bytes.len()).flat_map(|at| (0..8).map(move |bit| (at, bit))) {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1 << bit;
            if let Ok(read) = Segment::decode(&damaged) {
                assert_eq!(Segment::decode(&read.encode()), Ok(read));
            }
        }
        let huge = [MAGIC, &[1; 16], &[0, 0xff, 0xff, 0xff, 0xff, 0x0f]].concat();
        assert!(Segment::decode(&huge).is_err());
    }

    #[test]
    fn a_short_chunk_takes_a_dozen_bytes() {
        // Two workers alternate every ten chunks.
        let records = (0..SEGMENT_CHUNKS_MAX).map(|chunk| ChunkRecord {
            node: Some(NodeId([(chunk / 10 % 2 + 1) as u8; 16])),
            ..finished(chunk, START + u64::from(chunk) * 500)
        });
        let segment = Segment {
            job: JobId([1; 16]),
            records: records.collect(),
        };
        let bytes = segment.encode();
        assert!(
            bytes.len() < 12 * SEGMENT_CHUNKS_MAX as usize,
            "{} bytes",
            bytes.len()
        );
        assert_eq!(Segment::decode(&bytes), Ok(segment));
    }
}
