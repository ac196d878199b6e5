//! Studies: a job and the jobs that it has resumed, read as one table.
//!
//! Each row belongs to the newest job that has it. So the rows of an earlier job are those that all
//! later commands have left out.

mod selection;

use std::collections::{BTreeMap, HashSet};

use job::{RowIdentities, RowIdentity, TableRow};
use wire::job::{FactorRows, JobStudy, TableFactor};
use wire::query::GetStudy;
use wire::record::{ChunkRecord, JobRecord, StudyRecord};
use wire::{ChunkRange, ChunkSet, Hash};

use crate::{ClientError, Connection, LoadedTable};
pub use selection::{RowSelection, SelectedRows, Versions};

/// See `JobStudy::old_values`.
pub type OldValues = BTreeMap<String, Vec<u8>>;

/// The table of one job of a study, with the columns that later jobs have added.
#[derive(Clone, Debug)]
pub struct StudyTable {
    pub loaded: LoadedTable,
    /// True if the job ran without one of the columns.
    pub lacked_columns: bool,
    identities: RowIdentities,
    old_values: OldValues,
}

/// One job of a study.
#[derive(Clone, Debug)]
pub struct StudyJob {
    pub record: JobRecord,
    pub table: StudyTable,
    pub kept: StudyRecord,
    /// The records of all chunks, by index.
    pub chunks: Vec<ChunkRecord>,
    /// The chunks whose rows no later job has.
    pub rows: ChunkSet,
    /// See `JobStudy::outdated`.
    pub outdated: ChunkSet,
}

impl StudyTable {
    pub fn new(mut loaded: LoadedTable, old_values: &OldValues) -> Result<Self, ClientError> {
        let mut lacked_columns = false;
        for (column, value) in old_values {
            if !loaded.table.is_empty() && !loaded.table.columns().contains(&column.as_str()) {
                // A factor of one row changes the number of no other row.
                loaded.table.factors.push(TableFactor {
                    columns: vec![column.clone()],
                    rows: FactorRows::Listed {
                        cells: vec![value.clone()],
                    },
                });
                loaded.stored.push(Vec::new());
                lacked_columns = true;
            }
        }

        Ok(Self {
            identities: loaded.identities()?,
            loaded,
            lacked_columns,
            old_values: old_values.clone(),
        })
    }

    /// The identity of a row; `None` if the job has no table.
    pub fn identity(&self, number: u64, row: &TableRow) -> Option<RowIdentity> {
        let table = &self.loaded.table;
        (!table.is_empty()).then(|| self.identities.of(table, number, row))
    }

    /// The key by which the rows of a study's jobs are paired.
    pub fn key(&self, number: u64, row: &TableRow) -> String {
        match self.identity(number, row) {
            Some(identity) => identity.without(&self.old_values).id(content::hash_bytes),
            None => number.to_string(),
        }
    }
}

/// A hash of all cells. Rows of a sheet get other identities once its first column has a repeated
/// value, but they are still the same rows.
fn hash_of_cells(row: &TableRow) -> Option<Hash> {
    let mut hasher = content::Hasher::default();
    for (column, cell) in BTreeMap::from_iter(row.0.iter().map(|(column, cell)| (column, cell))) {
        for part in [column.as_bytes(), b"\0", cell, b"\0"] {
            hasher.update(part);
        }
    }
    (!row.0.is_empty()).then(|| hasher.finish())
}

impl Connection {
    /// Reads what a job has taken over from earlier jobs.
    pub fn study_record(&mut self, job: &JobRecord) -> Result<StudyRecord, ClientError> {
        if !job.is_resumed {
            return Ok(StudyRecord::default());
        }
        self.ask(&GetStudy { job: job.job })
    }

    /// Returns the earlier jobs of a study, newest first. Deleted jobs are skipped, and so are those
    /// that this account may not read.
    pub fn earlier_jobs(&mut self, study: &JobStudy) -> Result<Vec<JobRecord>, ClientError> {
        let mut jobs = Vec::new();
        for id in &study.earlier {
            match self.job_by_id(*id) {
                Err(error) if error.affects_all() => return Err(error),
                found => jobs.extend(found.ok()),
            }
        }
        Ok(jobs)
    }

    /// Reads the study that ends with `newest`, newest job first. `added` has the old values of the
    /// columns that a further job is about to add.
    pub fn study(
        &mut self,
        newest: &JobRecord,
        added: &OldValues,
    ) -> Result<Vec<StudyJob>, ClientError> {
        let study = self.study_record(newest)?.study;
        let mut old_values = added.clone();
        old_values.extend(study.old_values.clone());

        let mut records = vec![newest.clone()];
        records.extend(self.earlier_jobs(&study)?);
        let is_alone = records.len() == 1;

        let mut jobs = Vec::new();
        let mut later_keys = HashSet::new();
        let mut later_cells = HashSet::new();
        for record in records {
            let table = StudyTable::new(self.table_of(&record)?, &old_values)?;
            let chunks = self.chunks(record.job)?;

            let mut rows = ChunkSet::full(chunks.len() as u32);
            let mut own_cells = Vec::new();
            for chunk in chunks.iter().filter(|_| !is_alone) {
                let number = record.array.number(chunk.chunk);
                let row = table.loaded.row(number)?;
                let cells = hash_of_cells(&row);
                let is_new = later_keys.insert(table.key(number, &row));
                if !is_new || cells.is_some_and(|cells| later_cells.contains(&cells)) {
                    rows.remove(ChunkRange::one(chunk.chunk));
                }
                own_cells.extend(cells);
            }
            later_cells.extend(own_cells);

            jobs.push(StudyJob {
                kept: self.study_record(&record)?,
                outdated: study.outdated.get(&record.job).cloned().unwrap_or_default(),
                record,
                table,
                chunks,
                rows,
            });
        }
        Ok(jobs)
    }
}
