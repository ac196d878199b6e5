//! Inputs that are results of other jobs: `job:JOB[.CHUNKS][/PATH][:DST]`.
//!
//! Only workers resolve them, when a chunk starts. So it makes no difference whether the other job
//! had ended when this one was submitted.

use super::role::{InputRole, TablePart};
use super::table::{FactorRows, JobTable};
use crate::path::RelativePath;
use crate::{ArraySpec, FileId, JobId, ResultNaming};

/// An input that consists of another job's results. The results only have to exist once a chunk
/// that uses them starts.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct ResultInput {
    #[bilrost(1)]
    pub job: JobId,
    #[bilrost(oneof(2, 5, 6, 7))]
    pub chunks: ResultChunks,
    /// A pattern of paths in the results; empty for all results. It may have placeholders.
    #[bilrost(tag(3), encoding(plainbytes))]
    pub path: Vec<u8>,
    /// Relative path under `$ZG_INPUT_DIR`, which may have placeholders. If it ends with a slash,
    /// the results keep their paths below it. If it is empty, each gets its own name.
    #[bilrost(tag(4), encoding(plainbytes))]
    pub to: Vec<u8>,
    /// The table that names the directories of the chunks; `None` if their numbers do.
    #[bilrost(8)]
    pub names: Option<ResultTable>,
}

/// The chunks whose results an input has.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Oneof)]
pub enum ResultChunks {
    All,
    /// The chunk with the same number as the one that gets the input.
    #[bilrost(tag(2), message)]
    Same,
    /// All chunks, with their files in one directory.
    #[bilrost(tag(5), message)]
    Merged,
    /// The chunks that had finished when the job ended.
    #[bilrost(tag(6), message)]
    Finished,
    /// Numbers in the syntax of `ArraySpec::parse`. The text may have placeholders.
    #[bilrost(7)]
    Numbers(String),
}

/// A copy of another job's table. Workers may not read the definitions of other jobs.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct ResultTable {
    #[bilrost(1)]
    pub naming: ResultNaming,
    #[bilrost(2)]
    pub table: JobTable,
    /// The files of the stored factors, in order. Each is the input at `ResultTable::input_path`.
    #[bilrost(tag(3), encoding(packed))]
    pub files: Vec<FileId>,
}

impl ResultTable {
    pub fn input_path(file: FileId) -> RelativePath {
        InputRole::Table(TablePart::FactorOfResults(file)).path()
    }

    /// Returns the positions of the stored factors in the table.
    pub fn stored_positions(table: &JobTable) -> impl Iterator<Item = usize> {
        let is_stored = |at: &usize| matches!(table.factors[*at].rows, FactorRows::Stored(_));
        (0..table.factors.len()).filter(is_stored)
    }
}

impl ResultChunks {
    /// Returns the selected numbers, unless they differ from chunk to chunk.
    pub fn numbers(&self) -> Option<ArraySpec> {
        match self {
            Self::Numbers(text) => ArraySpec::parse(text).ok(),
            Self::All | Self::Same | Self::Merged | Self::Finished => None,
        }
    }

    /// Returns true if each selected chunk of a job with this array may get a directory.
    pub fn has_directories(&self, array: &ArraySpec) -> bool {
        let is_single = self.numbers().is_some_and(|numbers| numbers.count() == 1);
        array.directory(0).is_some() && !is_single && !matches!(self, Self::Same | Self::Merged)
    }
}

impl ResultInput {
    /// Returns the input with all results of a job, in directories that are named by numbers.
    pub fn new(job: JobId, to: &[u8]) -> Self {
        Self {
            job,
            chunks: ResultChunks::All,
            path: Vec::new(),
            to: to.to_vec(),
            names: None,
        }
    }

    pub fn is_same_chunk(&self) -> bool {
        self.chunks == ResultChunks::Same
    }
}
