//! The table of a job with all its stored factors, so that any row can be looked up.

use content::tree::Tree;
use job::{RowIdentities, TableRow, piece_of};
use wire::job::{FactorRows, JobSpec, JobTable, TableFactor};
use wire::path::RelativePath;
use wire::record::JobRecord;
use wire::{ErrorCode, FileAddress};

use crate::{ClientError, Connection, JobDraft};

#[derive(Clone, Debug, Default)]
pub struct LoadedTable {
    pub table: JobTable,
    /// The file of each factor; empty unless the factor is stored.
    pub stored: Vec<Vec<u8>>,
}

impl LoadedTable {
    /// The row of the chunk with this number. Empty if the job has no table.
    pub fn row(&self, number: u64) -> Result<TableRow, ClientError> {
        let read = |position: usize, piece| piece_of(&self.stored[position], piece);
        Ok(TableRow::read(&self.table, number, read)?)
    }

    /// Examines the whole table, so that the identity of each row can be computed.
    pub fn identities(&self) -> Result<RowIdentities, ClientError> {
        let read = |position: usize, piece| piece_of(&self.stored[position], piece);
        Ok(RowIdentities::find(&self.table, read)?)
    }

    /// The name of the chunk with this number, if it has a row.
    pub fn name(&self, number: u64) -> Option<Vec<u8>> {
        self.row(number)
            .ok()
            .filter(|row| !row.0.is_empty())
            .map(|row| row.name())
    }
}

impl Connection {
    /// Reads the tree that is the input of a job at `path`, if there is one.
    pub fn input_tree(
        &mut self,
        draft: &JobDraft,
        path: &RelativePath,
    ) -> Result<Option<Tree<Vec<u8>>>, ClientError> {
        let Some(position) = draft.spec.input_at(path) else {
            return Ok(None);
        };
        self.tree(
            draft.inputs[position],
            draft.spec.inputs.files[position].file_length,
        )
        .map(Some)
    }

    /// Reads the table of a job whose files are stored.
    pub fn load_table(&mut self, draft: &JobDraft) -> Result<LoadedTable, ClientError> {
        let JobSpec { table, .. } = &draft.spec;
        let mut stored = Vec::new();
        for (position, factor) in table.factors.iter().enumerate() {
            let input = draft.spec.input_at(&TableFactor::input_path(position));
            stored.push(
                match input.filter(|_| matches!(factor.rows, FactorRows::Stored(_))) {
                    Some(input) => self.read_bytes(FileAddress {
                        file: draft.inputs[input],
                        piece: None,
                    })?,
                    None => Vec::new(),
                },
            );
        }
        Ok(LoadedTable {
            table: table.clone(),
            stored,
        })
    }

    /// Reads the table of a job. It is empty if only the job's owner may see it.
    pub fn table_of(&mut self, job: &JobRecord) -> Result<LoadedTable, ClientError> {
        match self.definition(job) {
            Err(ClientError::Refused {
                code: ErrorCode::NotAllowed,
                ..
            }) => Ok(LoadedTable::default()),
            draft => self.load_table(&draft?),
        }
    }
}
