//! Fetches the layers of a workspace: those sent with the job, and those uploaded on request.

use std::sync::Arc;

use wire::query::RequestFiles;
use wire::{FileAddress, FileId};

use crate::core::JobDetails;
use crate::mount::fetcher::InputError;
use crate::mount::{AWAITED_SIZE_MAX, FetchedNews, InputTree, LayerRole, WorkspaceSource};
use crate::plan::workspace::TreeBytes;
use crate::stage::input_file::InputFile;
use crate::stage::masters::MasterQueries;
use crate::stage::stored_files::StoredFiles;

/// Reads the layers of workspaces.
#[derive(Clone)]
pub(crate) struct Layers {
    pub(crate) files: Arc<StoredFiles>,
    pub(crate) masters: MasterQueries,
}

impl Layers {
    /// Fetches all layers in parallel, and checks all their files with one query to the masters.
    pub(super) fn read(
        &self,
        job: &JobDetails,
        inputs: &[(InputFile, LayerRole)],
    ) -> Result<Vec<Arc<InputTree>>, InputError> {
        let cache = &self.files.cache;
        let mut missing = Vec::new();
        for (input, _) in inputs {
            cache.need_for(job.id, input.address.file);
            if !cache.holds(input.address.file, input.hash) {
                missing.extend(input.range().filter(|it| it.length <= AWAITED_SIZE_MAX));
            }
        }
        self.files.fetcher.list(missing);

        let mut layers = Vec::new();
        let mut parts = Vec::new();
        for (input, role) in inputs {
            let layer = self.files.read_tree(input).and_then(|bytes| {
                InputTree::decode_layer(input.address.file, TreeBytes(Arc::new(bytes)), *role)
                    .map_err(InputError::lasting)
            });
            let layer = layer.map_err(|error| error.about(input.address))?;
            parts.extend_from_slice(layer.tree().files());
            layers.push(Arc::new(layer));
        }

        self.masters.check_parts(job, &parts)?;
        for part in &parts {
            cache.need_for(job.id, part.file());
        }
        Ok(layers)
    }
}

/// Sends the file requests of one job, from any thread. The mount owns it.
pub(super) struct JobSource {
    pub(super) layers: Layers,
    pub(super) job: JobDetails,
}

impl WorkspaceSource for JobSource {
    fn ask(&self, paths: Vec<Vec<u8>>, known: u32) -> Result<FetchedNews, InputError> {
        let news = self.layers.masters.ask(RequestFiles {
            job: self.job.id,
            known,
            paths,
        })?;

        let input = |&file: &FileId| {
            let address = FileAddress { file, piece: None };
            (
                InputFile::new(address, Default::default()),
                LayerRole::Other,
            )
        };
        let inputs = Vec::from_iter(news.layers.iter().map(input));
        let layers = self.layers.read(&self.job, &inputs)?;
        Ok(FetchedNews { news, layers })
    }
}
