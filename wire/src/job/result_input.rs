//! Inputs that are results of other jobs: `job:JOB[.CHUNKS][/PATH][:DST]`.
//!
//! Only workers resolve them, when a chunk starts. So it makes no difference whether the other job
//! had ended when this one was submitted.

use super::{Dependency, FactorRows, JobSpec, JobTable, SpecError, TemplateNames, check_path};
use crate::{ArraySpec, DependencyKind, FileId, JobId, ResultNaming};

/// The directory of the stored factors that name the results of other jobs.
const FACTORS_PATH: &[u8] = b".zg/table/results/";

/// Maximum number of selected chunks that a job awaits one by one.
const AWAITED_CHUNKS_MAX: u64 = 64;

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
    /// Numbers in the syntax of `--array`. The text may have placeholders.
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
    pub fn input_path(file: FileId) -> Vec<u8> {
        [FACTORS_PATH, file.to_string().as_bytes()].concat()
    }

    pub fn is_input_path(path: &[u8]) -> bool {
        path.starts_with(FACTORS_PATH)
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

    /// Returns true if the input differs from chunk to chunk. The text of `-I` is not replaced in
    /// it.
    pub fn varies(&self, names: &TemplateNames<'_>) -> bool {
        let names = names.without_replace();
        let numbers = match &self.chunks {
            ResultChunks::Same => return true,
            ResultChunks::Numbers(text) => text.as_bytes(),
            ResultChunks::All | ResultChunks::Merged | ResultChunks::Finished => b"",
        };
        names.is_in(numbers) || names.is_in(&self.path) || names.is_in(&self.to)
    }

    /// Returns the path that the input takes, unless only a worker can know it.
    pub fn fixed_path(&self, names: &TemplateNames<'_>) -> Option<Vec<u8>> {
        let to = self.to.strip_suffix(b"/").unwrap_or(&self.to);
        let path = names.without_replace().unescape(to)?;
        (!path.is_empty()).then_some(path)
    }

    /// Returns the dependencies that hold a chunk back until these results exist. `array` belongs
    /// to the other job, and `own` to the job with this input.
    pub fn dependencies(&self, array: &ArraySpec, own: &ArraySpec) -> Vec<Dependency> {
        let on = |kind| Dependency::on(kind, self.job);
        let numbers = match (&self.chunks, self.chunks.numbers()) {
            // The masters pair only the chunks of equal arrays.
            (ResultChunks::Same, _) if array.parts == own.parts => {
                return vec![on(DependencyKind::Each)];
            }
            (ResultChunks::All | ResultChunks::Merged, _) => return vec![on(DependencyKind::Ok)],
            (_, None) => return vec![on(DependencyKind::Any)],
            (_, Some(numbers)) => numbers,
        };

        let selected = array.positions(&numbers);
        if selected.len() == array.count() {
            return vec![on(DependencyKind::Ok)];
        }
        // The worker then checks that the selected chunks have finished.
        if selected.len() > AWAITED_CHUNKS_MAX {
            return vec![on(DependencyKind::Any)];
        }

        let indexes = selected.ranges().flat_map(|it| it.first..it.end() as u32);
        let on_chunk = |index| Dependency {
            chunk: Some(array.number(index)),
            ..on(DependencyKind::Ok)
        };
        indexes.map(on_chunk).collect()
    }

    pub(super) fn check(&self, spec: &JobSpec) -> Result<(), SpecError> {
        if !spec.inputs.uses.contains(&self.job) {
            return Err(SpecError::NotUsed { job: self.job });
        }

        let names = spec.template_names().without_replace();
        for path in [&self.path, &self.to] {
            names.check(path)?;
            if !path.is_empty() {
                check_path(path.strip_suffix(b"/").unwrap_or(path))?;
            }
        }

        let Some(ResultTable { table, files, .. }) = &self.names else {
            return Ok(());
        };
        table.check().map_err(SpecError::Table)?;
        if ResultTable::stored_positions(table).count() != files.len() {
            return Err(SpecError::Table("a stored factor has no file".into()));
        }
        files
            .iter()
            .try_for_each(|file| spec.check_reserved(&ResultTable::input_path(*file), false))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_waits_only_for_the_chunks_that_it_selects() {
        use DependencyKind::{Any, Each, Ok};
        let array = ArraySpec::parse("1-999:2").unwrap();
        let awaited = |chunks| {
            let input = ResultInput {
                chunks,
                ..ResultInput::new(JobId([1; 16]), b"to")
            };
            let found = input.dependencies(&array, &array);
            Vec::from_iter(found.iter().map(|it| (it.kind, it.chunk)))
        };
        let numbers = |text: &str| awaited(ResultChunks::Numbers(text.into()));

        assert_eq!(awaited(ResultChunks::All), [(Ok, None)]);
        assert_eq!(awaited(ResultChunks::Same), [(Each, None)]);
        assert_eq!(awaited(ResultChunks::Finished), [(Any, None)]);
        assert_eq!(numbers("3-6"), [(Ok, Some(3)), (Ok, Some(5))]);
        assert_eq!(numbers("1-999"), [(Ok, None)]);
        assert_eq!(numbers("1-500"), [(Any, None)]);
        assert_eq!(numbers("{fold}"), [(Any, None)]);
    }
}
