//! The inodes of the quiet mount, which shows each environment on its own.
//!
//! The directories of a workspace are new for each job, so the kernel would look up every module
//! again. In the quiet mount an environment keeps its inodes, and with them everything that the
//! kernel has cached. The overlay of a run has the environment as an additional lower layer, below
//! a *hollow* copy of the job's inputs, in which the directories of the environment are empty:
//!
//! ```text
//! <mount>/job/<job uuid>/.hollow/view/home/ann/.venv/
//! <quiet mount>/<number>/view/home/ann/.venv/lib/...
//! ```
//!
//! A traced run depends on everything below a hollow directory once it has found a name in it. It
//! also sees a hollow `bin`, so that a search on `PATH` that finds nothing depends only on that name.

use std::path::Path;
use std::sync::Arc;

use wire::JobId;

use super::{HOLLOW_BIT, Inode, InodeTable, JobInodes, Lookup, OWNER_SHIFT, parsed, split};
use crate::host::directory::WORKSPACE_PLACE;
use crate::mount::input::InputTree;

/// The name of the hollow copy of `zg` in the directory of a job.
pub const HOLLOW_NAME: &str = ".hollow";
/// An overlay supports a limited number of lower layers, and each one makes it slower.
const ENVIRONMENTS_MAX: usize = 16;

/// The layers that the quiet mount shows for a workspace at this path among the inputs.
pub(super) fn of_workspace(layers: &[Arc<InputTree>], path: &Path) -> Vec<Arc<InputTree>> {
    let mut environments: Vec<Arc<InputTree>> = Vec::new();
    for layer in layers.iter().filter(|layer| layer.is_environment()) {
        let is_new = environments.iter().all(|known| known.file != layer.file);
        if path == WORKSPACE_PLACE && is_new && environments.len() < ENVIRONMENTS_MAX {
            environments.push(layer.clone());
        }
    }
    environments
}

/// True if an input at this path replaces a part of an environment. An overlay would merge the two.
pub(super) fn is_covered(environments: &[Arc<InputTree>], path: &Path) -> bool {
    let workspace = Path::new(WORKSPACE_PLACE);
    let Ok(inner) = path.strip_prefix(workspace) else {
        return workspace.starts_with(path);
    };

    let mut layers = environments.iter();
    layers.any(|layer| layer.tree.find_path(inner).is_some())
}

impl InodeTable {
    /// The names in the quiet mount of the layers that complete the hollow copy of a job's inputs.
    /// Empty if it has no such copy.
    pub fn environments_of(&self, job: JobId) -> Vec<String> {
        let Some(job) = self.jobs.get(&job) else {
            return Vec::new();
        };

        let owner = job.inode >> OWNER_SHIFT << OWNER_SHIFT;
        let layers = job.environments.iter();
        let numbers = layers.map(|layer| owner | self.environments[&layer.file]);
        numbers.map(|number| number.to_string()).collect()
    }

    /// Assigns inode numbers to the directories of a job's environments, and adds the hollow copy
    /// to the job's directory.
    pub(super) fn add_environments(&mut self, job: &JobInodes) {
        let mut names = WORKSPACE_PLACE.split('/').map(str::as_bytes);
        let (Some(slot), Some(workspace)) = (names.next(), names.next()) else {
            unreachable!("the workspace is in the directory of the slot")
        };

        for layer in &job.environments {
            if !self.environments.contains_key(&layer.file) {
                let directory = self.add(Inode::Directory {
                    children: vec![(workspace.to_vec(), self.trees[&layer.file])],
                    lower: None,
                    mode: 0o755,
                    modified: self.modified,
                });
                self.environments.insert(layer.file, directory);
            }
        }

        let root = self.inodes.get_mut(&split(job.inode).1);
        if let Some(Inode::Directory { children, .. }) = root
            && let Some(&(_, inode)) = children.iter().find(|(name, _)| name == slot)
            && !job.environments.is_empty()
        {
            children.push((HOLLOW_NAME.into(), inode | HOLLOW_BIT));
            children.sort();
        }
    }

    pub(super) fn lookup_environment(&self, name: &[u8]) -> Lookup {
        let is_known = |number: &u64| self.environments.values().any(|it| *it == split(*number).1);
        match parsed(name).filter(is_known) {
            Some(number) => self.found(number),
            None => Lookup::Missing,
        }
    }
}
