//! What a worker knows about the files of a job once they are staged.

use std::collections::BTreeMap;
use std::sync::Arc;

use content::tree::Tree;
use job::{ObjectList, RowError, RowIdentities, TableRow, piece_of};
use parking_lot::Mutex;
use sandbox::SharedInputs;
use wire::EntryTime;
use wire::job::JobTable;

use super::reuse::{CachedJob, CachedRun};
use super::software_check::Unfit;
use super::source::results::KnownChunks;
use super::source::urls::JobDownloader;
use super::source::workspace::StagedWorkspace;
use crate::mount::{MachineView, MountedWorkspace};
use crate::plan::chunk::Chunk;

/// Information about a job's files that its runs need.
#[derive(Debug, Default)]
pub(crate) struct StagedJob {
    /// Size of a copy of the inputs in the working directory in bytes, if the job's runs use
    /// copies.
    pub(crate) copy_size: u64,
    /// Set if programs could change the inputs that all chunks share.
    pub(crate) shared_inputs: Option<SharedInputs>,
    /// See `Mount::publish`.
    pub(crate) environments: Vec<String>,
    /// The small stored factors of the job's table, by their positions.
    pub(super) factors: BTreeMap<usize, Vec<u8>>,
    /// The rows of queued chunks that were read from larger factors, by the chunks' numbers.
    pub(super) rows: Mutex<BTreeMap<u64, TableRow>>,
    /// True if chunks need rows, results, cache records or objects of their own.
    pub(super) needs_lookahead: bool,
    /// The input paths of the results of other jobs that all chunks get.
    pub(super) result_paths: Vec<Vec<u8>>,
    pub(super) result_chunks: KnownChunks,
    /// The files of individual chunks.
    pub(super) chunk_files: Option<Tree<Vec<u8>>>,
    pub(super) workspace: Option<StagedWorkspace>,
    /// The modification time of inputs that have none of their own.
    pub(crate) modified: EntryTime,
    /// Set if the job's runs read the worker's own directories through the mount.
    pub(crate) machine: Option<Arc<MachineView>>,
    /// Set if the job is cached.
    pub(super) cached: Option<CachedJob>,
    pub(crate) identities: RowIdentities,
    /// The objects that the URLs in the job's rows refer to.
    pub(super) objects: ObjectList,
    pub(super) downloader: JobDownloader,
    /// Why this machine cannot run the job's software.
    pub(crate) unfit: Option<Unfit>,
}

impl StagedJob {
    pub(crate) fn mounted_workspace(&self) -> Option<&Arc<MountedWorkspace>> {
        self.workspace.as_ref()?.mounted.as_ref()
    }

    /// Returns the row of a chunk, unless that has to be fetched.
    pub(crate) fn row(&self, table: &JobTable, number: u64) -> Option<TableRow> {
        let read = |position, piece| {
            piece_of(
                self.factors.get(&position).ok_or(RowError::TooShort)?,
                piece,
            )
        };
        let row = TableRow::read(table, number, read).ok();
        row.or_else(|| self.rows.lock().get(&number).cloned())
    }

    /// Describes a run of the job for the reuse of results. `None` unless the job is cached.
    pub(super) fn cached_run<'a>(&'a self, chunk: &'a Chunk) -> Option<CachedRun<'a>> {
        Some(CachedRun {
            chunk,
            job: self.cached.as_ref()?,
            workspace: self.workspace.as_ref(),
            machine: self.machine.as_ref(),
            objects: &self.objects,
        })
    }

    pub(super) fn unfit(why: Unfit) -> Self {
        Self {
            unfit: Some(why),
            ..Self::default()
        }
    }
}
