//! `--cache`: a chunk whose work was done before reuses the earlier result.
//!
//! There is no global index. A job names some earlier jobs, and each result of a cached job has a
//! key and a list of the files that it read (`crate::reads`). See
//! `doc/decisions/0023-reusing-results.md`.

use super::JobSpec;
use crate::workspace::{JobWorkspace, WorkspaceOrigin};
use crate::{Hash, JobId};

/// Maximum number of earlier jobs whose results a job may reuse.
pub const EARLIER_JOBS_MAX: usize = 32;

/// The settings of a job that reuses results, and whose results can be reused.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct JobCache {
    /// Cached jobs of the same owner, newest first. They cannot be deleted before this job has
    /// ended.
    #[bilrost(tag(1), encoding(packed))]
    pub earlier: Vec<JobId>,
    /// True if the owner has chosen `earlier`, and false if they are the newest jobs with the same
    /// name or command.
    #[bilrost(2)]
    pub is_chosen: bool,
    /// True if neither the command nor an input mentions `$ZG_CHUNK`. Workspace files are checked
    /// when they are read.
    #[bilrost(3)]
    pub ignores_numbers: bool,
    /// True if neither the command nor an input mentions `$ZG_CHUNK_COUNT`.
    #[bilrost(4)]
    pub ignores_count: bool,
}

impl JobCache {
    /// Returns true for `--cache=refresh`.
    pub fn is_refresh(&self) -> bool {
        self.is_chosen && self.earlier.is_empty()
    }
}

/// The part of a result that only cached jobs have.
#[derive(Clone, Copy, PartialEq, Eq, Debug, bilrost::Message)]
pub struct CacheMark {
    /// Hash of the chunk's command, environment variables and inputs, excluding its workspace.
    #[bilrost(1)]
    pub key: Hash,
    /// True if no program ran: the outputs come from an earlier job's chunk with the same key.
    #[bilrost(2)]
    pub is_reused: bool,
}

impl JobSpec {
    /// Returns false if the number of a chunk is not in its key, so that a row keeps its key when
    /// other rows are added.
    pub fn keys_chunk_numbers(&self) -> bool {
        self.table.is_empty() || !self.cache.as_ref().is_some_and(|it| it.ignores_numbers)
    }

    /// Returns false if the size of the array is not in the keys, so that the array can grow.
    pub fn keys_chunk_count(&self) -> bool {
        self.keys_chunk_numbers() && !self.cache.as_ref().is_some_and(|it| it.ignores_count)
    }

    /// Returns the part of the workspace's description that is in the keys.
    ///
    /// Roots and directories in place come and go with unrelated directories and workers, and the
    /// reads of a run cover those that it has used. A root counts only if it gives files another
    /// path, or if an argument contains its path.
    pub fn keyed_workspace(&self) -> Option<JobWorkspace> {
        let mut workspace = self.project.workspace.clone()?;
        workspace.origin = WorkspaceOrigin::default();
        workspace.in_place.clear();

        workspace.roots.retain(|root| {
            let arguments = self.command.arguments.iter();
            let mut parts = arguments.flat_map(|it| it.windows(root.path.len().max(1)));
            self.project.is_copy || root.path != root.real || parts.any(|it| it == root.path)
        });
        Some(workspace)
    }

    /// Returns the jobs whose results this job needs until it has ended.
    pub fn needed_jobs(&self) -> impl Iterator<Item = JobId> {
        self.inputs
            .uses
            .iter()
            .chain(self.cache.iter().flat_map(|cache| &cache.earlier))
            .copied()
    }

    /// Returns the rule of `--cache` that the job breaks, if any.
    pub(super) fn check_cache(&self) -> Result<(), String> {
        let Some(cache) = &self.cache else {
            return Ok(());
        };

        if let Some(path) = self.project.shared_paths().first() {
            let path = crate::bytes_text(path);
            return Err(format!(
                "--cache cannot be used while {path} is shared: its files are not in the key. \
                 Leave out --cache, or run: zg allow --remove {path}"
            ));
        }

        let obstacles = [
            (
                self.host.cwd.is_some(),
                "--cwd",
                "the files in that directory are not in the key",
            ),
            (
                self.host.stdout.is_some(),
                "--stdout",
                "a reused chunk would write nothing there",
            ),
            (
                self.host.stderr.is_some(),
                "--stderr",
                "a reused chunk would write nothing there",
            ),
            (
                self.redundancy.is_some(),
                "--redundancy",
                "each redundant run has to do the work itself",
            ),
            (
                self.payment.is_some(),
                "a paid job",
                "only work that actually runs can be paid for",
            ),
        ];
        if let Some((_, option, why)) = obstacles.iter().find(|(applies, ..)| *applies) {
            return Err(format!(
                "--cache cannot be used with {option}: {why}. Remove one of them"
            ));
        }

        match cache.earlier.len() {
            count if count > EARLIER_JOBS_MAX => Err(format!(
                "--cache names {count} jobs, but the limit is {EARLIER_JOBS_MAX}"
            )),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workspace::WorkspaceRoot;

    #[test]
    fn only_aliases_and_named_roots_are_in_the_key() {
        let root = |path: &str, real: &str| WorkspaceRoot {
            path: path.into(),
            real: real.into(),
        };
        let named = root("/data", "/data");
        let alias = root("/scratch", "/disk/scratch");

        let mut spec = JobSpec::default();
        spec.command.arguments = vec!["ls /data/*.csv".into()];
        spec.project.workspace = Some(JobWorkspace {
            roots: vec![
                named.clone(),
                root("/media/usb", "/media/usb"),
                alias.clone(),
            ],
            in_place: vec!["/gpfs".into()],
            ..JobWorkspace::default()
        });

        let keyed = JobWorkspace {
            roots: vec![named, alias],
            ..JobWorkspace::default()
        };
        assert_eq!(spec.keyed_workspace(), Some(keyed));
    }
}
