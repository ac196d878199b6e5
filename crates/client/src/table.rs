//! The table of a job with all its stored factors, so that any row can be looked up.

use wire::job::as_path;
use wire::job::{
    CHUNK_FILES_PATH, ChunkInput, ChunkValues, FactorRows, FilePlace, JobSpec, JobTable,
    PlaceholderValues, TableFactor, TableRow,
};
use wire::record::JobRecord;
use wire::tree::Tree;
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
        let read = |position: usize, (offset, length): (u64, u64)| {
            let piece = self.stored[position]
                .get(offset as usize..)
                .and_then(|rest| rest.get(..length as usize));
            piece
                .map(<[u8]>::to_vec)
                .ok_or_else(|| "the stored table is too short".to_owned())
        };
        self.table.row(number, read).map_err(ClientError::Protocol)
    }

    /// The name of the chunk with this number, if it has a row.
    pub fn name(&self, number: u64) -> Option<Vec<u8>> {
        self.row(number)
            .ok()
            .filter(|row| !row.0.is_empty())
            .map(|row| row.name())
    }
}

/// The files that were sent for single chunks.
#[derive(Debug)]
pub struct SentChunkFiles {
    pub spec: JobSpec,
    pub table: LoadedTable,
    pub tree: Tree<Vec<u8>>,
}

impl SentChunkFiles {
    /// The local paths of the files and directories of the chunk with this index. Each comes with
    /// the input that names it.
    pub fn of_chunk(&self, index: u32) -> Result<Vec<(FilePlace, &ChunkInput)>, ClientError> {
        let JobSpec {
            array,
            command,
            project,
            ..
        } = &self.spec;
        let chunk = array.number(index);
        let placeholders = PlaceholderValues {
            chunk,
            ..PlaceholderValues::default()
        };
        let values = ChunkValues {
            row: &self.table.row(chunk)?,
            replace: command.replace.as_deref(),
            placeholders,
        };
        let submit_dir = as_path(command.submit_dir.as_deref().unwrap_or(b"/"));
        let place =
            |input: &ChunkInput| project.locate(submit_dir, as_path(&values.argument(&input.path)));
        Ok(project
            .chunk_inputs
            .iter()
            .map(|input| (place(input), input))
            .collect())
    }
}

impl Connection {
    /// Reads the tree that is the input of a job at `path`, if there is one.
    pub fn input_tree(
        &mut self,
        draft: &JobDraft,
        path: &[u8],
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

    /// `None` if the chunks of the job have no files of their own.
    pub fn chunk_files(&mut self, draft: &JobDraft) -> Result<Option<SentChunkFiles>, ClientError> {
        let Some(tree) = self.input_tree(draft, CHUNK_FILES_PATH)? else {
            return Ok(None);
        };
        Ok(Some(SentChunkFiles {
            spec: draft.spec.clone(),
            table: self.load_table(draft)?,
            tree,
        }))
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
