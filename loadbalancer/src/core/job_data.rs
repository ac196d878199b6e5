//! The data that a job reads and writes, as keys of the `DataTable`.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use wire::job::{InputRole, JobSpec, LayerKind};
use wire::limit::MIB;
use wire::{ArraySpec, ChunkRange, FileId, JobId, NodeId, Record};

use super::data_table::{DataKey, Numbering};

/// Maximum number of bytes that are fetched so quickly that they do not affect placement.
pub const NEGLIGIBLE_BYTES: u64 = MIB as u64;
/// The assumed size of one chunk's results. The log that a load balancer reads does not contain the
/// real size.
const RESULT_BYTES: u64 = 2 * NEGLIGIBLE_BYTES;
/// Maximum number of a job's shared inputs that placement considers, the largest first.
const SHARED_INPUTS_MAX: usize = 4;

/// Data that a chunk reads.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SizedKey {
    pub key: DataKey,
    /// The number of bytes that a worker without the data has to fetch for one chunk.
    pub bytes: u64,
}

#[derive(Debug)]
pub struct JobData {
    /// The large inputs that all chunks read.
    pub shared: Vec<SizedKey>,
    /// The largest input that differs from chunk to chunk. It decides which range goes where.
    pub per_chunk: Option<SizedKey>,
    /// The key of the job's own results; `None` if the job runs no program.
    pub results: Option<DataKey>,
    /// The offset that is added to the index of a chunk to get its position under a key.
    offset: u32,
    /// For each worker, the chunk at which the search for its own ranges continues.
    pub cursors: BTreeMap<NodeId, u32>,
    /// Some of the started jobs that have this job as their `parent`.
    pub children: Vec<JobId>,
}

impl JobData {
    /// Derives the data of a job from its spec. `files` has the uuids of the job's stored inputs.
    pub fn of(job: JobId, chunk_count: u32, spec: &JobSpec, files: &[FileId]) -> Self {
        let (numbering, offset) = numbering_of(&spec.array, chunk_count);

        let mut shared = Vec::new();
        let mut per_chunk = Vec::new();
        for (&file, input) in files.iter().zip(&spec.inputs.files) {
            let bytes = input
                .piece
                .map(|(_, length)| length)
                .or(input.parts_length)
                .unwrap_or(input.file_length);
            // A chunk reads only its own row of a stored table.
            if bytes <= NEGLIGIBLE_BYTES || input.role().is_table() {
                continue;
            }

            if input.role() == InputRole::ChunkFiles
                || input.role() == InputRole::Layer(LayerKind::Rows)
            {
                let key = DataKey::ChunkFiles {
                    tree: name_of_rows(spec).unwrap_or(file),
                    numbering,
                };
                per_chunk.push(SizedKey {
                    key,
                    bytes: bytes / u64::from(chunk_count.max(1)),
                });
            } else {
                shared.push(SizedKey {
                    key: DataKey::Shared {
                        file,
                        piece: input.piece,
                    },
                    bytes,
                });
            }
        }

        for parent in spec
            .inputs
            .results
            .iter()
            .filter(|results| results.is_same_chunk())
        {
            per_chunk.push(SizedKey {
                key: DataKey::Results {
                    job: parent.job,
                    numbering,
                },
                bytes: RESULT_BYTES,
            });
        }

        shared.sort_by_key(|input| (Reverse(input.bytes), input.key));
        shared.dedup();
        Self {
            shared: shared.iter().copied().take(SHARED_INPUTS_MAX).collect(),
            per_chunk: per_chunk
                .into_iter()
                .min_by_key(|input| Reverse(input.bytes)),
            results: (!spec.command.is_noop).then_some(DataKey::Results { job, numbering }),
            offset,
            cursors: BTreeMap::new(),
            children: Vec::new(),
        }
    }

    /// The job whose results decide which range goes where.
    pub fn parent(&self) -> Option<JobId> {
        match self.per_chunk?.key {
            DataKey::Results { job, .. } => Some(job),
            DataKey::Shared { .. } | DataKey::ChunkFiles { .. } => None,
        }
    }

    /// Returns the positions under a key of the chunks in `range`.
    pub fn place_of(&self, range: ChunkRange) -> ChunkRange {
        ChunkRange::new(range.first + self.offset, range.count)
    }

    /// Returns the chunks at the positions that `place_of` has returned, or at a part of those
    /// positions.
    pub fn chunks_at(&self, place: ChunkRange) -> ChunkRange {
        ChunkRange::new(place.first - self.offset, place.count)
    }
}

/// A stable id for the files of a table's rows. Unlike the id of their tree, it does not change
/// when one of the files changes. `None` if the job has no table.
fn name_of_rows(spec: &JobSpec) -> Option<FileId> {
    let submit_dir = spec.command.submit_dir.as_ref();
    let mut name = submit_dir
        .filter(|_| !spec.table.is_empty())?
        .as_bytes()
        .to_vec();
    name.extend(spec.table.to_record());
    name.extend(spec.project.chunk_inputs.iter().flat_map(|it| &it.path));
    Some(FileId::of(content::hash_bytes(&name)))
}

/// The numbering of an array, and its offset.
fn numbering_of(array: &ArraySpec, chunk_count: u32) -> (Numbering, u32) {
    if let [(first, _, 1)] = array.parts[..]
        && first < u64::from(u32::MAX - chunk_count)
    {
        return (Numbering::Numbers, first as u32);
    }
    let numbers = array
        .parts
        .iter()
        .flat_map(|(first, last, step)| [first, last, step]);
    let bytes: Vec<u8> = numbers.flat_map(|number| number.to_le_bytes()).collect();
    (Numbering::Positions(content::hash_bytes(&bytes)), 0)
}
