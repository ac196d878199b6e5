//! Studies: a job, and the earlier jobs that it has resumed.
//!
//! The newest job has the rows of the latest command, and takes over their results. The earlier
//! jobs have the rows that this command has left out.

use std::collections::BTreeMap;

use crate::{ChunkRange, ChunkSet, JobId};

/// The part of a spec that makes its job the newest of a study.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct JobStudy {
    /// The earlier jobs that still have rows of the study, newest first. They do not expire before
    /// this job, but their owner may delete them.
    #[bilrost(tag(1), encoding(packed))]
    pub earlier: Vec<JobId>,
    /// The value that a column has in the rows of the jobs without that column.
    #[bilrost(tag(2), encoding(map<general, plainbytes>))]
    pub old_values: BTreeMap<String, Vec<u8>>,
    /// True if results were kept although the code or a shared input had changed.
    #[bilrost(3)]
    pub is_mixed: bool,
    /// For each earlier job that had not ended, the chunks that this job leaves to it. They are
    /// sorted by `AwaitedRange::earlier`.
    #[bilrost(tag(4), encoding(map<general, packed>))]
    pub awaited: BTreeMap<JobId, Vec<AwaitedRange>>,
    /// For each earlier job, the chunks of rows that were left out, and whose inputs have changed
    /// since. They no longer belong to the study.
    #[bilrost(5)]
    pub outdated: BTreeMap<JobId, ChunkSet>,
}

/// Chunks that wait for the same rows of an earlier job. Each takes over the result if that row
/// finishes, and runs otherwise.
#[derive(Clone, Copy, PartialEq, Eq, Debug, bilrost::Message)]
pub struct AwaitedRange {
    /// Index of the first chunk in the earlier job.
    #[bilrost(1)]
    pub earlier: u32,
    /// Index of the first chunk in the job that waits.
    #[bilrost(2)]
    pub first: u32,
    #[bilrost(3)]
    pub count: u32,
}

impl AwaitedRange {
    pub fn earlier_range(self) -> ChunkRange {
        ChunkRange::new(self.earlier, self.count)
    }

    pub fn range(self) -> ChunkRange {
        ChunkRange::new(self.first, self.count)
    }

    /// Returns the parts of the sorted `ranges` that wait for these chunks of the earlier job.
    pub fn within(ranges: &[Self], chunks: ChunkRange) -> impl Iterator<Item = Self> {
        let skipped =
            ranges.partition_point(|range| range.earlier_range().end() <= chunks.first.into());
        ranges[skipped..].iter().map_while(move |range| {
            let part = range.earlier_range().within(chunks)?;
            Some(Self {
                earlier: part.first,
                first: range.first + (part.first - range.earlier),
                count: part.count,
            })
        })
    }
}
