//! Finds the paths of a live workspace that come from its snapshot: environments and inputs.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use client::report::Failure;

use super::WorkspaceSelector;
use crate::local::LocalInput;
use crate::mode::{Caller, has_members};

/// Each input costs a mount. If a job names more files, they stay live. Their contents still come
/// from the worker's cache.
const FILES_MAX: usize = 100;

impl WorkspaceSelector<'_> {
    /// True if programs share the files of this computer, or those of member 0.
    pub(super) fn is_live(&self) -> bool {
        self.request.image.is_none()
            && (self.mode.caller == Caller::Live || has_members(self.request))
    }

    /// True if a directory contains the working directory, which has to stay live.
    fn is_around(&self, real: &Path) -> bool {
        self.here.path.starts_with(real)
    }

    pub(super) fn private_environments(&self) -> impl Iterator<Item = &Path> {
        let paths = self.environments.iter().map(PathBuf::as_path);
        paths.filter(|path| !self.is_around(path))
    }

    /// The real paths of the inputs that keep their paths, and of those that are `placed`.
    pub(super) fn snapshot_inputs(
        &self,
        own: &[&LocalInput],
        placed: &[&LocalInput],
    ) -> Result<BTreeSet<PathBuf>, Failure> {
        let real = own.iter().flat_map(|input| input.path.canonicalize());
        let mut paths = BTreeSet::from_iter(real);
        paths.retain(|path| self.contains(path) && !self.is_around(path));
        if paths.len() > FILES_MAX {
            paths.retain(|path| path.is_dir());
        }

        // Member 0 has the other inputs among its files, but this computer does not.
        if self.request.nodes.is_some() || self.mode.files.has_cwd() {
            return Ok(paths);
        }
        let files = self.files;
        let targets = placed.iter().map(|input| &input.to);
        for target in targets
            .chain(&files.job.inputs.stored_paths)
            .chain(&files.chunks.targets)
        {
            let path = files.here.absolute(target);
            if self.is_around(&path) {
                return Err(Failure::usage(
                    "an input would be mixed with your files, which this job uses directly",
                )
                .hint("Give it a directory of its own: --input SOURCE:NAME"));
            }

            let missing = path.ancestors().take_while(|it| !it.exists());
            paths.insert(missing.last().unwrap_or(&path).to_owned());
        }
        Ok(paths)
    }
}
