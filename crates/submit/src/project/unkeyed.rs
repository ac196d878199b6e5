//! The files that the folder of a cached job leaves out. The folder is in the key of every chunk,
//! so each of these would make all chunks run again: the table, the files of other chunks, and the
//! results of the last run.

use std::collections::BTreeSet;
use std::fs::Metadata;
use std::path::Path;

use client::report::Failure;
use client::{AddedResults, JobRequest, RowFiles, command_hash, row_hash};
use wire::Hash;

use crate::table::LocalRows;

pub struct UnkeyedFiles {
    /// Those of this job and of the jobs that it follows chunk by chunk.
    pub rows: RowFiles,
    results: AddedResults,
    /// The `command_hash` of the command, and of the command for each row.
    commands: BTreeSet<Hash>,
}

impl UnkeyedFiles {
    pub fn new(request: &JobRequest, rows: &LocalRows) -> Result<Self, Failure> {
        let command = command_hash(
            request
                .command
                .iter()
                .chain(&request.shell)
                .map(|word| &word.0[..]),
        );
        let mut commands = BTreeSet::from([command]);
        rows.for_each(
            if rows.table.table.is_empty() {
                0
            } else {
                u64::MAX
            },
            |values| {
                commands.insert(row_hash(command, values.row));
                Ok(())
            },
        )?;
        Ok(Self {
            rows: RowFiles::default(),
            results: AddedResults::default(),
            commands,
        })
    }

    /// True for what an earlier `--get` has added. `path` is absolute.
    pub(super) fn is_result(&self, path: &Path, found: &Metadata) -> bool {
        self.results.contains(path, found, None)
    }

    /// True for what an earlier run of the same command and row has made anew. If the command names
    /// it, it names its output.
    pub(super) fn is_own_result(&self, path: &Path) -> bool {
        path.symlink_metadata()
            .is_ok_and(|found| self.results.contains(path, &found, Some(&self.commands)))
    }
}
