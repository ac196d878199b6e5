//! Why the chunks of a job failed.

use std::collections::{BTreeMap, BTreeSet};

use wire::record::{ChunkRecord, JobRecord};
use wire::{Cause, ChunkState, FileAddress, NodeId, OutputStream};

use crate::{ClientError, Connection, ReadList};

/// Number of bytes at the end of a stream that are searched for each of its last lines.
const LAST_LINE_SIZE_MAX: u64 = 1024;
/// Maximum number of failure groups for which an example is read.
const EXAMPLES_MAX: usize = 10;

/// Failed chunks with the same cause.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FailureGroup {
    /// For example `exit 4`, `signal 9` or `timeout`.
    pub cause: String,
    pub count: u64,
    /// The number of one of these chunks in the job's array, and the last line of its standard
    /// error.
    pub example: (u64, String),
    /// The name of the worker on which all of them ran, if several did and other workers have
    /// finished chunks.
    pub only_worker: Option<String>,
}

impl Connection {
    /// The failed chunks by cause, the most frequent one first.
    pub fn failures(&mut self, job: &JobRecord) -> Result<Vec<FailureGroup>, ClientError> {
        let chunks = if job.counts.failed > 0 {
            self.chunks(job.job)?
        } else {
            Vec::new()
        };
        let mut groups = BTreeMap::<String, Vec<&ChunkRecord>>::new();
        for chunk in chunks
            .iter()
            .filter(|chunk| chunk.state == ChunkState::Failed)
        {
            groups.entry(cause_text(chunk)).or_default().push(chunk);
        }
        let mut groups: Vec<(String, Vec<&ChunkRecord>)> = groups.into_iter().collect();
        groups.sort_by_key(|(_, failed)| std::cmp::Reverse(failed.len()));

        let finished_on: BTreeSet<NodeId> = chunks
            .iter()
            .filter(|chunk| chunk.state == ChunkState::Finished)
            .filter_map(|chunk| chunk.node)
            .collect();

        let mut failures = Vec::new();
        for (position, (cause, failed)) in groups.into_iter().enumerate() {
            let chunk = failed[0];
            let count = failed.len() as u64;
            let is_alone = |node: &NodeId| {
                !finished_on.contains(node) && failed.iter().all(|it| it.node == Some(*node))
            };
            let only_worker = match chunk
                .node
                .filter(|node| count > 1 && !finished_on.is_empty() && is_alone(node))
            {
                Some(id) => self
                    .nodes()?
                    .into_iter()
                    .find(|node| node.node == id)
                    .map(|node| node.full_name()),
                None => None,
            };

            let line = if position < EXAMPLES_MAX {
                self.last_lines(chunk, OutputStream::Error, 1).concat()
            } else {
                String::new()
            };
            failures.push(FailureGroup {
                cause,
                count,
                example: (job.array.number(chunk.chunk), line),
                only_worker,
            });
        }
        Ok(failures)
    }

    /// The last lines that a chunk has written to a stream; none if storage does not answer.
    pub fn last_lines(
        &mut self,
        chunk: &ChunkRecord,
        stream: OutputStream,
        count: usize,
    ) -> Vec<String> {
        let end = end_of(chunk, stream, count);
        let bytes = end.and_then(|end| self.read_bytes(end).ok());
        last_lines_in(&bytes.unwrap_or_default(), count)
    }

    /// Makes a list of chunks that are read with `last_line`.
    pub fn last_line_list(&mut self, chunks: &[ChunkRecord]) -> ReadList {
        self.piece_list(chunks.iter().flat_map(ends_with_last_line))
    }

    /// The last line of a failed chunk's standard error, or else of its standard output.
    pub fn last_line(
        &mut self,
        list: &mut ReadList,
        chunk: &ChunkRecord,
    ) -> Result<Option<String>, ClientError> {
        for end in ends_with_last_line(chunk) {
            let mut bytes = Vec::new();
            self.read_piece(list, end, &mut bytes)?;
            if let Some(line) = last_lines_in(&bytes, 1).pop() {
                return Ok(Some(line));
            }
        }
        Ok(None)
    }
}

fn ends_with_last_line(chunk: &ChunkRecord) -> impl Iterator<Item = FileAddress> {
    let error = end_of(chunk, OutputStream::Error, 1).filter(|_| chunk.state == ChunkState::Failed);
    error
        .into_iter()
        .chain(end_of(chunk, OutputStream::Output, 1))
}

/// The piece of a stream in which its last `count` lines are searched.
fn end_of(chunk: &ChunkRecord, stream: OutputStream, count: usize) -> Option<FileAddress> {
    let address = chunk.result?.bundle?.stream(stream)?;
    let (_, length) = address.piece?;
    address.skip(length.saturating_sub(LAST_LINE_SIZE_MAX * count as u64))
}

fn last_lines_in(bytes: &[u8], count: usize) -> Vec<String> {
    let text = String::from_utf8_lossy(bytes);
    // A progress bar overwrites its line.
    let shown = |line: &str| {
        line.rsplit('\r')
            .find(|part| !part.is_empty())
            .unwrap_or_default()
            .to_owned()
    };
    let lines: Vec<String> = text.trim_end().lines().map(shown).collect();
    lines[lines.len().saturating_sub(count)..].to_vec()
}

/// Why a chunk failed, such as `exit 4`.
pub fn cause_text(chunk: &ChunkRecord) -> String {
    let result = chunk.result.as_ref();
    let number = result.and_then(|result| result.exit_code.or(result.signal));
    match (cause(chunk).unwrap_or("unknown"), number) {
        (cause @ ("exit" | "signal"), Some(number)) => format!("{cause} {number}"),
        (cause, _) => cause.to_owned(),
    }
}

/// Why a chunk failed, if it did.
pub fn cause(chunk: &ChunkRecord) -> Option<&'static str> {
    let reported = chunk
        .result
        .as_ref()
        .map_or(Cause::None, |result| result.cause);
    match (chunk.state, reported) {
        // A lost worker reports no cause.
        (ChunkState::Failed, Cause::None) => Some(Cause::WorkerLost.word()),
        (ChunkState::Failed, cause) => Some(cause.word()),
        (
            ChunkState::Waiting
            | ChunkState::Running
            | ChunkState::Stopping
            | ChunkState::Finished
            | ChunkState::Canceled
            | ChunkState::Aborted,
            _,
        ) => None,
    }
}
