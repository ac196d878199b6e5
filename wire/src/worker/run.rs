//! A batch of results: the body of a `worker_status` with `num_runs` > 0.
//!
//! All results of a batch have the same job, state and attempt. The chunks are grouped into runs of
//! neighbours, and equal results of neighbours are written only once. So a thousand short chunks
//! take a few bytes each, and the masters' log and memory grow with the number of runs, not of
//! chunks.

use crate::encoding::Encoding;
use crate::limit::RESULTS_MAX;
use crate::record::{Seal, StoredFile};
use crate::result::{ChunkResult, earliest_start};
use crate::{ChunkRange, DecodeError, FileId, Reader, WallTime, WorkerStatus, Writer};

/// Neighbouring chunks with equal results.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Alike {
    /// Number of chunks, at least 1.
    pub count: u32,
    pub result: ChunkResult,
}

/// The results of neighbouring chunks.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Run {
    pub first: u32,
    /// Results of the chunks from `first` on; never empty.
    pub results: Vec<Alike>,
}

impl Run {
    /// Groups the results of the chunks from `first` on. There must be at least one.
    pub fn new(first: u32, results: impl IntoIterator<Item = ChunkResult>) -> Self {
        let mut groups: Vec<Alike> = Vec::new();
        for result in results {
            match groups.last_mut() {
                Some(last) if last.result == result => last.count += 1,
                _ => groups.push(Alike { count: 1, result }),
            }
        }
        Self {
            first,
            results: groups,
        }
    }

    pub fn range(&self) -> ChunkRange {
        ChunkRange::new(
            self.first,
            self.results.iter().map(|alike| alike.count).sum(),
        )
    }

    /// Splits `range` into parts whose chunks have equal results, and returns each part with its
    /// result, in order.
    pub fn within(
        &self,
        range: ChunkRange,
    ) -> impl Iterator<Item = (ChunkRange, ChunkResult)> + '_ {
        let mut first = self.first;
        self.results.iter().filter_map(move |alike| {
            let all = ChunkRange::new(first, alike.count);
            first = all.end() as u32;
            all.within(range).map(|part| (part, alike.result))
        })
    }
}

/// Builds the part of the body after the seals: the stored files that hold the bundles, a base
/// time, and the runs. If the job is a redundant run (see `JobSpec::redundancy`), the digest of
/// each bundle follows.
pub fn encode_results(files: &[StoredFile], runs: &[Run]) -> Vec<u8> {
    let results = runs
        .iter()
        .flat_map(|run| &run.results)
        .map(|alike| &alike.result);
    let base = earliest_start(results).unwrap_or_default();
    let mut to = Writer::new();
    for file in files {
        file.encode(&mut to);
    }
    to.varint(base.0);
    for run in runs {
        run.range().put(&mut to);
        for alike in &run.results {
            alike.result.encode_alike(alike.count, base, &mut to);
        }
    }
    let bundles = || {
        runs.iter()
            .flat_map(|run| &run.results)
            .filter_map(|alike| alike.result.bundle)
    };
    if bundles().any(|bundle| !bundle.digest.is_nil()) {
        for bundle in bundles() {
            to.plain(&bundle.digest);
        }
    }
    to.bytes
}

/// The body of a `worker_status` with results.
#[derive(Clone, PartialEq, Debug)]
pub struct ResultBody<'a> {
    pub seals: &'a [Seal],
    pub files: Vec<StoredFile>,
    pub runs: Vec<Run>,
}

/// Reads the body of a `worker_status` with results.
pub fn decode_batch<'a>(
    status: &WorkerStatus,
    body: &'a [u8],
) -> Result<ResultBody<'a>, DecodeError> {
    let mut from = Reader::new(body);
    let seals = from.slice(status.num_seals as usize)?;
    let (files, runs) = decode_results(from.rest(), status.num_files, status.num_runs)?;
    Ok(ResultBody { seals, files, runs })
}

/// Reads the files and runs. `num_files` and `num_runs` are fields of the message.
pub fn decode_results(
    body: &[u8],
    num_files: u32,
    num_runs: u32,
) -> Result<(Vec<StoredFile>, Vec<Run>), DecodeError> {
    let mut from = Reader::new(body);
    let files = (0..num_files)
        .map(|_| StoredFile::decode(&mut from))
        .collect::<Result<Vec<_>, _>>()?;
    let ids: Vec<FileId> = files.iter().map(|file| file.file).collect();
    let base = WallTime(from.varint()?);
    let mut runs = Vec::new();
    let mut remaining = RESULTS_MAX;
    for _ in 0..num_runs {
        let run = decode_run(base, &ids, remaining, &mut from)?;
        remaining -= run.results.len();
        runs.push(run);
    }
    if !from.is_empty() {
        let results = runs.iter_mut().flat_map(|run| &mut run.results);
        for bundle in results.filter_map(|alike| alike.result.bundle.as_mut()) {
            bundle.digest = *from.plain()?;
        }
    }
    from.end()?;
    Ok((files, runs))
}

fn decode_run(
    base: WallTime,
    ids: &[FileId],
    results_max: usize,
    from: &mut Reader<'_>,
) -> Result<Run, DecodeError> {
    let range = ChunkRange::take(from)?;
    if range.count == 0 || range.end() > u64::from(u32::MAX) {
        return Err(DecodeError::Body {
            what: "a run is empty or exceeds the last chunk",
        });
    }
    Ok(Run {
        first: range.first,
        results: decode_alike(range.count, base, ids, results_max, from)?,
    })
}

/// Reads the results of `missing` neighbouring chunks. Fails if a bundle's file is not in `files`.
pub fn decode_alike(
    mut missing: u32,
    base: WallTime,
    files: &[FileId],
    results_max: usize,
    from: &mut Reader<'_>,
) -> Result<Vec<Alike>, DecodeError> {
    let mut results = Vec::new();
    while missing > 0 {
        if results.len() == results_max {
            return Err(DecodeError::Body {
                what: "a batch has too many results",
            });
        }

        let (count, result) = ChunkResult::decode_alike(base, files, from)?;
        if result
            .bundle
            .is_some_and(|bundle| bundle.file == FileId::NIL)
        {
            return Err(DecodeError::Body {
                what: "a bundle refers to a file that is not listed",
            });
        }

        missing = missing.checked_sub(count).ok_or(DecodeError::Body {
            what: "a run has more results than chunks",
        })?;
        results.push(Alike { count, result });
    }
    Ok(results)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::Receipt;
    use crate::result::Bundle;
    use crate::{Cause, Executor, FileClass, Hash, SandboxLevel};

    fn a_result(started_at: u64) -> ChunkResult {
        ChunkResult {
            started_at: (started_at > 0).then_some(WallTime(started_at)),
            duration_us: 900,
            cpu_us: 700,
            max_rss_kib: 1500,
            executor: Executor::Process,
            sandbox: SandboxLevel::None,
            exit_code: Some(0),
            signal: None,
            cause: Cause::None,
            bundle: None,
            cache: None,
        }
    }

    #[test]
    fn a_batch_round_trips() {
        let file = FileId([9; 16]);
        let bundle = Bundle {
            file,
            offset: 3,
            stdout_length: 5,
            digest: Hash([7; 32]),
            ..Bundle::default()
        };
        let files = [StoredFile {
            file,
            hash: Hash([8; 32]),
            length: 10,
            class: FileClass::Result,
            receipts: vec![Receipt {
                mac: [1; 32],
                ..Default::default()
            }],
        }];

        let killed = ChunkResult {
            exit_code: None,
            signal: Some(9),
            cause: Cause::Signal,
            ..a_result(2_000)
        };
        let written = ChunkResult {
            bundle: Some(bundle),
            ..a_result(1_000)
        };
        let runs = [
            Run::new(4, [written, killed]),
            Run::new(9, [a_result(1_500)]),
        ];

        let body = encode_results(&files, &runs);
        assert_eq!(
            decode_results(&body, 1, 2).unwrap(),
            (files.to_vec(), runs.to_vec())
        );
        assert_eq!(bundle.stdout().unwrap().piece, Some((3, 5)));
        assert_eq!(bundle.stderr(), None);
    }

    #[test]
    fn a_short_chunk_takes_a_few_bytes() {
        let run = Run::new(
            0,
            (0..1000).map(|i| a_result(1_795_513_666_000_000 + i * 100)),
        );
        assert!(encode_results(&[], &[run]).len() < 12_000);
    }

    #[test]
    fn equal_results_of_a_million_chunks_are_written_once() {
        let same = a_result(1_795_513_666_000_000);
        let other = a_result(1_795_513_666_000_100);
        let run = Run {
            first: 7,
            results: vec![
                Alike {
                    count: 1_000_000,
                    result: same,
                },
                Alike {
                    count: 1,
                    result: other,
                },
            ],
        };
        let body = encode_results(&[], std::slice::from_ref(&run));
        assert!(body.len() < 50, "{} bytes", body.len());
        assert_eq!(
            decode_results(&body, 0, 1).unwrap().1,
            std::slice::from_ref(&run)
        );

        assert_eq!(run.range(), ChunkRange::new(7, 1_000_001));
        let parts: Vec<_> = run.within(ChunkRange::new(1_000_000, 100)).collect();
        assert_eq!(
            parts,
            [
                (ChunkRange::new(1_000_000, 7), same),
                (ChunkRange::new(1_000_007, 1), other)
            ]
        );
        assert_eq!(Run::new(7, [same, same, other]).results.len(), 2);
    }

    #[test]
    fn a_batch_with_too_many_results_is_refused() {
        let results = |count: usize| (0..count as u64).map(a_result);
        let body = encode_results(&[], &[Run::new(0, results(RESULTS_MAX))]);
        assert!(decode_results(&body, 0, 1).is_ok());
        let body = encode_results(
            &[],
            &[
                Run::new(0, results(RESULTS_MAX)),
                Run::new(9_000, results(1)),
            ],
        );
        assert!(decode_results(&body, 0, 2).is_err());
    }

    #[test]
    fn a_run_with_a_wrong_number_of_results_is_refused() {
        let run = Run {
            first: 0,
            results: vec![Alike {
                count: 5,
                result: a_result(0),
            }],
        };
        let body = encode_results(&[], &[run]);
        // Base time, first chunk, count, flags, count alike.
        assert_eq!(body[..5], [0, 0, 5, 8, 5]);
        for (at, wrong) in [(2, 4), (2, 6), (4, 6), (4, 1), (4, 0)] {
            let mut body = body.clone();
            body[at] = wrong;
            assert!(decode_results(&body, 0, 1).is_err(), "{wrong} at {at}");
        }
    }

    #[test]
    fn a_chunk_that_never_started_does_not_enlarge_the_others() {
        let started: Vec<ChunkResult> = (0..1000)
            .map(|i| a_result(1_795_513_666_000_000 + i * 100))
            .collect();
        let never = ChunkResult {
            exit_code: None,
            cause: Cause::Policy,
            ..a_result(0)
        };
        let runs = [Run::new(0, started.into_iter().chain([never]))];
        let body = encode_results(&[], &runs);
        assert!(body.len() < 12_000, "{} bytes", body.len());
        assert_eq!(decode_results(&body, 0, 1).unwrap().1, runs);

        let runs = [Run::new(0, [never, never])];
        assert_eq!(
            decode_results(&encode_results(&[], &runs), 0, 1).unwrap().1,
            runs
        );
    }

    #[test]
    fn counts_beyond_the_body_are_refused() {
        assert!(decode_results(&[], u32::MAX, 0).is_err());
        assert!(decode_results(&[0], 0, u32::MAX).is_err());
        assert!(decode_results(&[0, 0, 0xff, 0xff, 0xff, 0xff, 0x0f], 0, 1).is_err());
    }
}
