//! Groups the failed chunks of a job by cause.
//!
//! Every Python exception results in exit code 1, so failures are also grouped by their last line
//! of output.

mod mask;

use std::collections::{BTreeMap, BTreeSet};

use wire::record::{ChunkRecord, JobRecord};
use wire::{Cause, ChunkState, NodeId};

use crate::escape::printable;
use crate::{ClientError, Connection, LoadedTable};

/// Maximum number of failed chunks whose last lines are read.
const SAMPLE_SIZE: usize = 1_000;

/// The failed chunks of a job.
#[derive(Clone, Debug, Default)]
pub struct Failures {
    /// The groups, largest first.
    pub groups: Vec<FailureGroup>,
    /// The number of chunks examined, if only a sample was. The groups then describe the sample,
    /// and their counts are estimates for the whole job.
    pub sample: Option<u64>,
}

/// Failed chunks with the same cause, and the same last line apart from numbers and paths.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FailureGroup {
    /// For example `exit 4`, `signal 9` or `timeout`.
    pub cause: String,
    pub count: u64,
    /// The chunks' last line, with the parts that differ masked. Empty if they have no output, or
    /// if they were stopped externally.
    pub message: String,
    /// The parameter values that all chunks of this group share, but not all chunks of the job.
    pub shared: Vec<(String, String)>,
    /// The array number and the last line of one chunk of the group.
    pub example: (u64, String),
    /// The name of the worker that ran all chunks of this group. Set only if the group has several
    /// chunks and other workers have finished chunks successfully.
    pub only_worker: Option<String>,
}

impl FailureGroup {
    /// Describes the group in one line, for example: 8 x `loss is NaN at step N`, all with lr=1
    pub fn summary(&self, is_estimate: bool) -> String {
        let mut text = format!("{}{}", if is_estimate { "about " } else { "" }, self.count);
        text += &match &*self.message {
            "" => format!(" failed with {}", self.cause),
            message => format!(" x `{message}`"),
        };

        if !self.shared.is_empty() {
            let pairs = self
                .shared
                .iter()
                .map(|(name, value)| format!("{name}={value}"));
            text += &format!(", all with {}", Vec::from_iter(pairs).join(" "));
        }
        printable(text.as_bytes())
    }
}

/// A failed chunk and its last line.
type Failed<'a> = (&'a ChunkRecord, String);

impl Connection {
    /// Groups the failed chunks. If storage does not answer, they are grouped by cause alone.
    pub fn failures(&mut self, job: &JobRecord) -> Result<Failures, ClientError> {
        if job.counts.failed == 0 {
            return Ok(Failures::default());
        }

        let chunks = self.chunks(job.job)?;
        let of_state = |state| chunks.iter().filter(move |chunk| chunk.state == state);
        let total = of_state(ChunkState::Failed).count();
        let examined = sample(of_state(ChunkState::Failed).collect());
        let ends = self.output_ends(&examined).unwrap_or_default();
        let table = self.table_of(job).unwrap_or_default();

        let mut by_error = BTreeMap::<(String, String), Vec<Failed<'_>>>::new();
        for (position, chunk) in examined.iter().enumerate() {
            let line = ends.get(position).and_then(|end| end.line.clone().ok()?);
            let line = line.unwrap_or_default();
            let error = if has_own_error(chunk) {
                mask::masked(&line)
            } else {
                String::new()
            };
            by_error
                .entry((cause_text(chunk), error))
                .or_default()
                .push((chunk, line));
        }
        let mut members: Vec<Vec<Failed<'_>>> = by_error.into_values().collect();
        members.sort_by_key(|failed| (std::cmp::Reverse(failed.len()), failed[0].0.chunk));

        let varied = varied_columns(job, &table, &sample(chunks.iter().collect()));
        let finished_on: BTreeSet<NodeId> = of_state(ChunkState::Finished)
            .filter_map(|it| it.node)
            .collect();
        let nodes = self.nodes()?;

        let mut groups = Vec::new();
        for failed in members {
            let (first, line) = &failed[0];
            let lines: Vec<&str> = failed.iter().map(|(_, line)| &**line).collect();
            let worker = only_worker(&failed, &finished_on);
            let worker = nodes.iter().find(|node| Some(node.node) == worker);

            groups.push(FailureGroup {
                cause: cause_text(first),
                count: ((failed.len() * total + examined.len() / 2) / examined.len()) as u64,
                message: if has_own_error(first) {
                    mask::common_form(&lines)
                } else {
                    String::new()
                },
                shared: shared_parameters(job, &table, &failed, &varied),
                example: (job.array.number(first.chunk), line.clone()),
                only_worker: worker.map(|node| node.full_name()),
            });
        }

        let sample = (examined.len() < total).then_some(examined.len() as u64);
        Ok(Failures { groups, sample })
    }
}

/// Returns at most `SAMPLE_SIZE` of `chunks`, in order. They are chosen by a hash, because taking
/// every n-th chunk could miss a parameter value altogether.
fn sample(mut chunks: Vec<&ChunkRecord>) -> Vec<ChunkRecord> {
    if chunks.len() > SAMPLE_SIZE {
        chunks.sort_by_cached_key(|chunk| content::hash_bytes(&chunk.chunk.to_le_bytes()).0);
        chunks.truncate(SAMPLE_SIZE);
        chunks.sort_by_key(|chunk| chunk.chunk);
    }
    chunks.into_iter().cloned().collect()
}

/// Returns false if the chunk was stopped externally or crashed without a message. Its last line
/// then only shows how far it got.
fn has_own_error(chunk: &ChunkRecord) -> bool {
    let outside = [
        Cause::Timeout,
        Cause::Oom,
        Cause::WorkerLost,
        Cause::WorkerEnded,
    ];
    let bundle = chunk.result.and_then(|result| result.bundle);
    let is_silent = bundle.is_none_or(|bundle| bundle.stderr_length == 0);

    let has_cause = |it: &Cause| cause(chunk) == Some(it.word());
    !(outside.iter().any(has_cause) || is_silent && has_cause(&Cause::Signal))
}

/// Returns the parameters whose values differ among the given chunks.
fn varied_columns(
    job: &JobRecord,
    table: &LoadedTable,
    chunks: &[ChunkRecord],
) -> BTreeSet<String> {
    let common = common_cells(job, table, chunks.iter());
    let columns = table.table.columns().into_iter().map(str::to_owned);
    columns
        .filter(|column| common.iter().all(|(name, _)| name != column))
        .collect()
}

fn shared_parameters(
    job: &JobRecord,
    table: &LoadedTable,
    failed: &[Failed<'_>],
    varied: &BTreeSet<String>,
) -> Vec<(String, String)> {
    if failed.len() < 2 {
        return Vec::new();
    }
    let mut common = common_cells(job, table, failed.iter().map(|(chunk, _)| *chunk));
    common.retain(|(name, _)| varied.contains(name));

    let as_text =
        |(name, cell): (String, Vec<u8>)| (name, String::from_utf8_lossy(&cell).into_owned());
    common.into_iter().map(as_text).collect()
}

/// Returns the cells that are equal in the rows of all the given chunks.
fn common_cells<'a>(
    job: &JobRecord,
    table: &LoadedTable,
    chunks: impl Iterator<Item = &'a ChunkRecord>,
) -> Vec<(String, Vec<u8>)> {
    let mut rows = chunks.map(|chunk| table.row(job.array.number(chunk.chunk)).unwrap_or_default());
    let mut common = rows.next().unwrap_or_default().0;
    for row in rows {
        common.retain(|cell| row.0.contains(cell));
    }
    common
}

fn only_worker(failed: &[Failed<'_>], finished_on: &BTreeSet<NodeId>) -> Option<NodeId> {
    let node = failed[0].0.node?;
    let is_alone = failed.iter().all(|(chunk, _)| chunk.node == Some(node));
    let is_suspect = !finished_on.is_empty() && !finished_on.contains(&node);
    (failed.len() > 1 && is_alone && is_suspect).then_some(node)
}

/// Describes the cause of a chunk's failure, such as `exit 4`.
pub fn cause_text(chunk: &ChunkRecord) -> String {
    let result = chunk.result.as_ref();
    let number = result.and_then(|result| result.exit_code.or(result.signal));
    match (cause(chunk).unwrap_or("unknown"), number) {
        (cause @ ("exit" | "signal"), Some(number)) => format!("{cause} {number}"),
        (cause, _) => cause.to_owned(),
    }
}

/// Returns the cause of a chunk's failure, or `None` if it did not fail.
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
