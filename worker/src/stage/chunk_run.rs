//! A run of a chunk, with the files that staging has prepared for it.

use std::ops::{Deref, DerefMut};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use content::reads::ReadRecord;
use job::TableRow;
use sandbox::SharedInputs;
use wire::secret::{AssignmentProof, SecretValues};

use super::reuse::CacheMiss;
use super::reuse::reads::{WorkspaceTrace, record_of};
use super::source::volumes::mount_point;
use super::staged::StagedJob;
use crate::core::KeyedRun;
use crate::host::directory::Directory;
use crate::mount::HOLLOW_NAME;
use crate::mount::mount_table::MountKind;
use crate::plan::chunk::Chunk;
use crate::plan::machine::MachineLayout;
use crate::plan::staged::{StagedInputs, UnpackedImage};

/// A `Chunk`, to which it dereferences, and the state of its files.
#[derive(Clone, Debug)]
pub(crate) struct ChunkRun {
    assigned: Chunk,
    pub(crate) staged: Arc<StagedJob>,
    /// True if the run starts in a checkpoint, which is at `Directory::checkpoint`.
    pub(crate) is_resumed: bool,
    /// The inputs that only this chunk has, each as its `copy_path`.
    pub(crate) own_paths: Vec<PathBuf>,
    /// Replaces `StagedJob::environments` if the chunk has its own inputs.
    pub(crate) own_environments: Option<Vec<String>>,
    /// Size of a copy of the chunk's own inputs in bytes, if the run uses copies.
    pub(crate) own_copy_size: u64,
    /// The input directories that programs could change.
    pub(crate) shared_inputs: Vec<SharedInputs>,
    /// The run's cache key, if its job is cached.
    pub(crate) keyed: Option<KeyedRun>,
    /// Set if the job is cached, and no earlier result matches.
    pub(crate) miss: Option<Arc<CacheMiss>>,
    /// Set if the run ends while its files are being prepared.
    pub(crate) has_ended: Arc<AtomicBool>,
    /// The proof of the chunk's assignment, if the job has secrets.
    pub(crate) proof: Option<AssignmentProof>,
    /// The job's secrets. Empty once the program has started.
    pub(crate) secrets: SecretValues,
}

impl ChunkRun {
    /// A run for which nothing is staged yet.
    pub(crate) fn new(assigned: Chunk) -> Self {
        Self {
            assigned,
            staged: Arc::default(),
            is_resumed: false,
            own_paths: Vec::new(),
            own_environments: None,
            own_copy_size: 0,
            shared_inputs: Vec::new(),
            keyed: None,
            miss: None,
            has_ended: Arc::default(),
            proof: None,
            secrets: SecretValues::new(),
        }
    }

    /// Sets the row, and with it the identity. The job must be staged.
    pub(crate) fn set_row(&mut self, row: TableRow) {
        let table = &self.job.spec.table;
        let identities = &self.staged.identities;
        let identity = (!table.is_empty()).then(|| identities.of(table, self.chunk_number(), &row));
        self.identity = identity;
        self.row = row;
    }

    /// The staged files, as the plan of the run needs them.
    pub(crate) fn staged_inputs<'a>(
        &'a self,
        image: Option<&'a UnpackedImage>,
        directory: &Directory,
    ) -> StagedInputs<'a> {
        let workspace = self.staged.workspace.as_ref();

        let mut volumes = Vec::new();
        if let Some(service) = &self.job.additions.service {
            for volume in &service.volumes {
                volumes.push(mount_point(directory, service, volume));
            }
        }

        StagedInputs {
            workspace: workspace.map(|it| it.stored()),
            layers: self.layers(directory),
            own_paths: &self.own_paths,
            shared_inputs: &self.shared_inputs,
            machine: self.machine_layout(),
            named_inputs: self.miss.as_ref().map_or(&[], |it| &it.named_inputs),
            is_resumed: self.is_resumed,
            image,
            volumes,
            secrets: Some(&self.secrets),
        }
    }

    /// The record to store with the run's result. `None` if the run has no key.
    pub(crate) fn read_record(&self, trace: Option<&WorkspaceTrace>) -> Option<ReadRecord> {
        let miss = self.miss.as_ref()?;
        let key = self.keyed?.mark.key;
        let run = self.staged.cached_run(self)?;
        Some(record_of(run, key, miss, self.is_resumed, trace))
    }

    /// Set if the run reads the worker's own directories through the mount.
    pub(crate) fn machine_layout(&self) -> Option<&MachineLayout> {
        self.staged.machine.as_ref().map(|view| &view.layout)
    }

    /// See `OverlayOrder::layers`.
    fn layers(&self, directory: &Directory) -> Vec<PathBuf> {
        let own = self.own_environments.as_ref();
        let names = own.unwrap_or(&self.staged.environments);
        let Some(mount) = directory.mount.as_ref().filter(|_| !names.is_empty()) else {
            return Vec::new();
        };

        let mut layers = vec![self.own_files(directory).join(HOLLOW_NAME)];
        layers.extend(
            names
                .iter()
                .map(|name| MountKind::Quiet.path(mount).join(name)),
        );
        layers
    }
}

impl Deref for ChunkRun {
    type Target = Chunk;

    fn deref(&self) -> &Chunk {
        &self.assigned
    }
}

impl DerefMut for ChunkRun {
    fn deref_mut(&mut self) -> &mut Chunk {
        &mut self.assigned
    }
}
