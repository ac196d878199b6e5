//! Accepted results of a job, stored in packed form.
//!
//! A job may have millions of results that are rarely read. They are kept in the compact encoding
//! in which they arrived ("columns", a few bytes per result), and are decoded on request. Adjacent
//! chunks with equal results share one entry.

use std::collections::BTreeMap;

use node::core::range_map::complement;
use wire::result::{Bundle, ChunkResult, earliest_start};
use wire::run::Alike;
use wire::{ChunkRange, DecodeError, FileId, NodeId, Reader, WallTime, Writer};

use super::consistency::require;

/// Maximum size in bytes to which a run of adjacent results is extended. Longer runs would make it
/// slow to read a single chunk.
const RUN_BYTES_MAX: usize = 4096;
/// Approximate memory of a run, without its columns.
pub(super) const RUN_COST: usize = 64;
/// Approximate memory of an entry in `ResultRuns::files`.
const FILE_COST: usize = 40;

/// The results of one job.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
#[bilrost(default_per_field)]
pub struct ResultRuns {
    /// The runs, keyed by their first chunk. Runs do not overlap, because a chunk has one result.
    #[bilrost(1)]
    runs: BTreeMap<u32, PackedRun>,
    /// The workers that ran the chunks. Runs refer to them by position.
    #[bilrost(tag(2), encoding(packed))]
    workers: Vec<NodeId>,
    /// The files that contain bundles (the packed outputs of a chunk), each with its number of
    /// bundles. Results refer to a file by its key in this map.
    #[bilrost(3)]
    files: BTreeMap<u32, BundleFile>,
    /// Total size of all columns.
    #[bilrost(ignore)]
    column_bytes: u64,
}

#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
struct PackedRun {
    #[bilrost(1)]
    count: u32,
    #[bilrost(2)]
    attempt: u32,
    #[bilrost(3)]
    worker: u32,
    /// A lower bound of all start times in the run. Zero if none of its chunks started.
    #[bilrost(4)]
    base: WallTime,
    #[bilrost(tag(5), encoding(plainbytes))]
    columns: Vec<u8>,
}

/// A file that contains bundles.
#[derive(Clone, Copy, PartialEq, Eq, Debug, bilrost::Message)]
pub(super) struct BundleFile {
    #[bilrost(0)]
    pub file: FileId,
    /// Number of results that refer to the file.
    #[bilrost(1)]
    pub bundles: u32,
}

/// The accepted result of a chunk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AcceptedResult {
    pub chunk: u32,
    pub attempt: u32,
    pub worker: NodeId,
    pub result: ChunkResult,
}

impl ResultRuns {
    /// Adds the results of the chunks from `first` on. None of these chunks may have a result yet.
    pub fn keep(&mut self, worker: NodeId, attempt: u32, first: u32, results: &[Alike]) {
        if results.is_empty() {
            return;
        }

        let count: u32 = results.iter().map(|alike| alike.count).sum();
        let earliest = earliest_start(results.iter().map(|alike| &alike.result));
        let worker = position(&mut self.workers, worker);

        // Extend the preceding run if possible.
        let before = self
            .runs
            .range_mut(..first)
            .next_back()
            .filter(|(start, run)| {
                ChunkRange::new(**start, run.count).end() == u64::from(first)
                    && (run.worker, run.attempt) == (worker, attempt)
                    && earliest
                        .is_none_or(|earliest| run.base != WallTime(0) && run.base <= earliest)
                    && run.columns.len() < RUN_BYTES_MAX
            });
        let base = before
            .as_ref()
            .map_or(earliest.unwrap_or_default(), |(_, run)| run.base);

        let mut to = Writer::new();
        for alike in results {
            let bundle = alike.result.bundle;
            let bundle = bundle.map(|bundle| Bundle {
                file_index: number(&mut self.files, bundle.file, alike.count),
                ..bundle
            });
            ChunkResult {
                bundle,
                ..alike.result
            }
            .encode_alike(alike.count, base, &mut to);
        }
        self.column_bytes += to.bytes.len() as u64;

        match before {
            Some((_, run)) => {
                run.columns = [&run.columns[..], &to.bytes].concat();
                run.count += count;
            }
            None => {
                let mut columns = to.bytes;
                columns.shrink_to_fit();
                self.runs.insert(
                    first,
                    PackedRun {
                        count,
                        attempt,
                        worker,
                        base,
                        columns,
                    },
                );
            }
        }
    }

    /// The results in `range`, in order.
    pub fn read(&self, range: ChunkRange) -> Vec<AcceptedResult> {
        let mut read = Vec::new();
        for (all, run) in self.runs_with(range) {
            let mut from = Reader::new(&run.columns);
            let attempt = run.attempt;
            let worker = self.workers[run.worker as usize];
            let mut at = u64::from(all.first);
            while !from.is_empty() && at < range.end() {
                let Alike { count, mut result } = unpack(run.base, &mut from);
                if let Some(bundle) = &mut result.bundle {
                    bundle.file = self.files[&bundle.file_index].file;
                }
                let part = ChunkRange::new(at as u32, count).within(range);
                let chunks = part.into_iter().flat_map(ChunkRange::chunks);
                read.extend(chunks.map(|chunk| AcceptedResult {
                    chunk,
                    attempt,
                    worker,
                    result,
                }));
                at += u64::from(count);
            }
        }
        read
    }

    /// Removes the results in `range`, and files that have no bundles left.
    pub fn remove(&mut self, range: ChunkRange) {
        let all: Vec<ChunkRange> = self.runs_with(range).map(|(all, _)| all).collect();
        for all in all {
            let run = self.runs.remove(&all.first).expect("the run exists");
            self.column_bytes -= run.columns.len() as u64;
            self.keep_rests(all, range, &run);
        }
    }

    /// Adds back the parts of a removed run that are outside of `removed`. `all` is the range of
    /// the run.
    fn keep_rests(&mut self, all: ChunkRange, removed: ChunkRange, run: &PackedRun) {
        let rests = complement(all, removed.within(all));
        let mut columns = vec![Writer::new(); rests.len()];
        let mut from = Reader::new(&run.columns);
        let mut at = all.first;
        while !from.is_empty() {
            let Alike { count, result } = unpack(run.base, &mut from);
            let same = ChunkRange::new(at, count);
            for (rest, to) in rests.iter().zip(&mut columns) {
                if let Some(part) = rest.within(same) {
                    result.encode_alike(part.count, run.base, to);
                }
            }
            if let (Some(bundle), Some(gone)) = (result.bundle, removed.within(same)) {
                self.release(bundle.file_index, gone.count);
            }
            at += count;
        }

        for (ChunkRange { first, count }, columns) in rests.into_iter().zip(columns) {
            self.column_bytes += columns.bytes.len() as u64;
            let PackedRun {
                attempt,
                worker,
                base,
                ..
            } = *run;
            self.runs.insert(
                first,
                PackedRun {
                    count,
                    attempt,
                    worker,
                    base,
                    columns: columns.bytes,
                },
            );
        }
    }

    /// Lowers a file's count of bundles, and removes the file when the count reaches zero.
    fn release(&mut self, number: u32, bundles: u32) {
        let known = self
            .files
            .get_mut(&number)
            .expect("bundles refer to known files");
        known.bundles -= bundles;
        if known.bundles == 0 {
            self.files.remove(&number);
        }
    }

    /// The runs with results in `range`, in order.
    fn runs_with(&self, range: ChunkRange) -> impl Iterator<Item = (ChunkRange, &PackedRun)> {
        // A run that begins before the range may overlap it.
        let start = self
            .runs
            .range(..=range.first)
            .next_back()
            .map_or(range.first, |(first, _)| *first);
        let runs = self
            .runs
            .range(start..)
            .map(|(first, run)| (ChunkRange::new(*first, run.count), run));
        let runs = runs.take_while(move |(all, _)| u64::from(all.first) < range.end());
        runs.filter(move |(all, _)| all.within(range).is_some())
    }

    /// The first chunk from `from` on that has a result.
    pub fn next(&self, from: u32) -> Option<u32> {
        self.runs_with(ChunkRange::new(from, u32::MAX - from))
            .next()
            .map(|(run, _)| run.first.max(from))
    }

    /// The files that contain bundles.
    pub fn files(&self) -> impl Iterator<Item = FileId> + '_ {
        self.files.values().map(|known| known.file)
    }

    pub fn has_file(&self, file: FileId) -> bool {
        self.files.values().rev().any(|known| known.file == file)
    }

    /// Returns the approximate memory usage in bytes.
    pub fn bytes(&self) -> u64 {
        self.column_bytes + (self.runs.len() * RUN_COST + self.files.len() * FILE_COST) as u64
    }

    /// Number of chunks that have a result.
    pub fn count(&self) -> u64 {
        self.runs.values().map(|run| u64::from(run.count)).sum()
    }

    /// The chunks that have a result, as ranges.
    pub fn ranges(&self) -> impl Iterator<Item = ChunkRange> + '_ {
        self.runs
            .iter()
            .map(|(first, run)| ChunkRange::new(*first, run.count))
    }

    /// Checks results that were read from a snapshot, and measures them.
    pub fn restore(&mut self) -> Result<(), DecodeError> {
        let mut bundles = BTreeMap::<u32, u32>::new();
        let mut end = 0;
        for (first, run) in &self.runs {
            let mut from = Reader::new(&run.columns);
            let mut packed = 0;
            while !from.is_empty() {
                let (count, result) = ChunkResult::decode_alike(run.base, &[], &mut from)?;
                packed += u64::from(count);
                if let Some(bundle) = result.bundle {
                    let known = bundles.entry(bundle.file_index).or_default();
                    *known = known.saturating_add(count);
                }
            }

            let is_in_order = u64::from(*first) >= end;
            let has_worker = (run.worker as usize) < self.workers.len();
            require(
                is_in_order && has_worker && packed == u64::from(run.count),
                "a run of results is inconsistent",
            )?;
            end = ChunkRange::new(*first, run.count).end();
            self.column_bytes += run.columns.len() as u64;
        }

        let listed = self
            .files
            .iter()
            .map(|(number, known)| (*number, known.bundles));
        require(
            listed.eq(bundles),
            "the files of a job do not match its bundles",
        )
    }
}

/// Returns the position of `value` in `list`, appending the value if it is missing. Searches from
/// the end, where recent values are.
pub(super) fn position<T: PartialEq>(list: &mut Vec<T>, value: T) -> u32 {
    let found = list
        .iter()
        .rposition(|known| *known == value)
        .unwrap_or_else(|| {
            list.push(value);
            list.len() - 1
        });
    found as u32
}

/// Returns the file's key in `files`, inserting the file if necessary, and adds `bundles` to its
/// count. Searches from the end, like `position`.
fn number(files: &mut BTreeMap<u32, BundleFile>, file: FileId, bundles: u32) -> u32 {
    if let Some((number, known)) = files.iter_mut().rev().find(|(_, known)| known.file == file) {
        known.bundles += bundles;
        return *number;
    }
    let number = files.last_key_value().map_or(0, |(last, _)| last + 1);
    files.insert(number, BundleFile { file, bundles });
    number
}

/// Decodes the next item of a run's columns.
fn unpack(base: WallTime, from: &mut Reader<'_>) -> Alike {
    let (count, result) =
        ChunkResult::decode_alike(base, &[], from).expect("the columns were encoded by `keep`");
    Alike { count, result }
}

#[cfg(test)]
mod tests {
    use wire::{Cause, Executor, Record, SandboxLevel};

    use super::*;

    fn each(results: &[ChunkResult]) -> Vec<Alike> {
        results
            .iter()
            .map(|result| Alike {
                count: 1,
                result: *result,
            })
            .collect()
    }

    fn a_result(started_at: u64, file: Option<FileId>) -> ChunkResult {
        let bundle = file.map(|file| Bundle {
            file,
            file_index: 77,
            offset: started_at,
            stdout_length: 3,
            ..Bundle::default()
        });
        ChunkResult {
            started_at: (started_at > 0).then_some(WallTime(started_at)),
            duration_us: 900,
            cpu_us: 800,
            max_rss_kib: 1500,
            executor: Executor::Process,
            sandbox: SandboxLevel::None,
            exit_code: Some(0),
            signal: None,
            cause: Cause::None,
            bundle,
            cache: None,
        }
    }

    fn restored(record: &[u8]) -> Result<ResultRuns, DecodeError> {
        let mut results = ResultRuns::from_record(record)?;
        results.restore()?;
        Ok(results)
    }

    #[test]
    fn results_keep_their_worker_and_file() {
        let (worker, other) = (NodeId([1; 16]), NodeId([2; 16]));
        let (file, next) = (FileId([8; 16]), FileId([9; 16]));
        let mut results = ResultRuns::default();
        results.keep(
            worker,
            1,
            4,
            &each(&[a_result(20, Some(file)), a_result(10, None)]),
        );
        results.keep(worker, 1, 6, &each(&[a_result(30, Some(next))]));
        results.keep(other, 2, 0, &each(&[a_result(5, None)]));
        assert_eq!((results.runs.len(), results.count()), (2, 4));

        let read = results.read(ChunkRange::new(0, 100));
        assert_eq!(
            read.iter()
                .map(|accepted| accepted.chunk)
                .collect::<Vec<_>>(),
            [0, 4, 5, 6]
        );
        assert_eq!((read[0].worker, read[0].attempt), (other, 2));
        assert_eq!(read[1].result.started_at, Some(WallTime(20)));
        assert_eq!(read[1].result.bundle.unwrap().file, file);
        assert_eq!(read[3].result.bundle.unwrap().file, next);
        assert_eq!(results.read(ChunkRange::one(5)), [read[2]]);

        assert_eq!(restored(&results.to_record()).unwrap(), results);
    }

    #[test]
    fn removing_results_removes_unused_files_and_keeps_other_results() {
        let (worker, file, next) = (NodeId([1; 16]), FileId([8; 16]), FileId([9; 16]));
        let mut results = ResultRuns::default();
        let of = |count: u32, at: u64, file: FileId| Alike {
            count,
            result: a_result(at, Some(file)),
        };
        results.keep(
            worker,
            1,
            0,
            &[
                of(1, 20, file),
                of(4, 21, file),
                of(1, 25, next),
                of(2, 26, next),
            ],
        );
        results.keep(worker, 2, 8, &each(&[a_result(30, None)]));
        let all = results.read(ChunkRange::new(0, 9));
        let mut expected = all.clone();
        assert_eq!(all.len(), 9);
        for (removed, files, runs) in [
            ((2, 5), 2, 3),
            ((2, 5), 2, 3),
            ((0, 2), 1, 2),
            ((8, 9), 1, 1),
        ] {
            let removed = ChunkRange::new(removed.0, removed.1);
            results.remove(removed);
            expected.retain(|accepted| !removed.contains(accepted.chunk));
            assert_eq!(results.read(ChunkRange::new(0, 9)), expected, "{removed:?}");
            assert_eq!(
                (results.files.len(), results.runs.len()),
                (files, runs),
                "{removed:?}"
            );
            assert_eq!(results.count(), expected.len() as u64);
            assert_eq!(
                results.next(0),
                expected.first().map(|accepted| accepted.chunk)
            );
            assert_eq!(restored(&results.to_record()).unwrap(), results);
        }
        results.remove(ChunkRange::new(0, 9));
        assert_eq!((results.bytes(), results.next(0)), (0, None));
    }

    #[test]
    fn chunks_that_never_started_do_not_enlarge_other_results() {
        const START: u64 = 1_795_513_666_000_000;
        let never = ChunkResult {
            exit_code: None,
            cause: Cause::Policy,
            ..a_result(0, None)
        };
        let mut results = ResultRuns::default();
        let kept: Vec<ChunkResult> = (0..100)
            .map(|i| {
                if i % 3 == 0 {
                    never
                } else {
                    a_result(START + i * 500, None)
                }
            })
            .collect();
        for (chunk, result) in (0..).zip(&kept) {
            results.keep(NodeId([1; 16]), 1, chunk, &each(&[*result]));
        }
        let read: Vec<ChunkResult> = results
            .read(ChunkRange::new(0, 100))
            .iter()
            .map(|found| found.result)
            .collect();
        assert_eq!(read, kept);
        let bases: Vec<WallTime> = results.runs.values().map(|run| run.base).collect();
        assert_eq!(bases, [WallTime(0), WallTime(START + 500)]);
    }

    #[test]
    fn varied_results_take_a_few_bytes_each() {
        let mut results = ResultRuns::default();
        for chunk in 0..100_000 {
            let result = a_result(1_795_513_666_000_000 + u64::from(chunk) * 500, None);
            results.keep(NodeId([1; 16]), 1, chunk, &each(&[result]));
        }
        let columns: usize = results.runs.values().map(|run| run.columns.len()).sum();
        assert!(
            columns < 1_200_000 && results.runs.len() < 400,
            "{columns} bytes in {} runs",
            results.runs.len()
        );
    }

    #[test]
    fn a_million_equal_results_take_a_few_runs() {
        let mut results = ResultRuns::default();
        for batch in 0..1000 {
            let result = a_result(1_795_513_666_000_000 + u64::from(batch) * 1_000, None);
            results.keep(
                NodeId([1; 16]),
                1,
                batch * 1000,
                &[Alike {
                    count: 1000,
                    result,
                }],
            );
        }
        let columns: usize = results.runs.values().map(|run| run.columns.len()).sum();
        assert!(
            columns < 15_000 && results.runs.len() < 5,
            "{columns} bytes in {} runs",
            results.runs.len()
        );
        let read = results.read(ChunkRange::new(499_999, 2));
        let starts: Vec<u64> = read
            .iter()
            .map(|found| found.result.started_at.unwrap().0 % 1_000_000)
            .collect();
        assert_eq!(starts, [499_000, 500_000]);
        assert_eq!(
            (
                results.count(),
                results.read(ChunkRange::new(0, u32::MAX)).len()
            ),
            (1_000_000, 1_000_000)
        );

        assert_eq!(restored(&results.to_record()).unwrap(), results);
        // Corrupt a count: 1001 instead of 1000.
        let mut bytes = results.to_record();
        let at = bytes
            .windows(3)
            .rposition(|bytes| bytes == [8, 0xe8, 7])
            .unwrap();
        bytes[at + 1] += 1;
        assert!(restored(&bytes).is_err());
    }
}
