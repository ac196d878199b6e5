//! `--cache`: a chunk whose work was done before reuses the earlier result.
//!
//! There is no global index. A job names some earlier jobs, and each result of a cached job has a
//! key and a list of the files that it read (`crate::reads`). See
//! `doc/decisions/0023-reusing-results.md`.

use super::{JobSpec, as_path, is_in_tmp, is_plain_absolute};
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
    /// The absolute paths of the inputs that all chunks use in place. A worker compares their names,
    /// sizes and times. `Project::chunk_inputs` has the inputs of single chunks.
    #[bilrost(tag(3), encoding(plainbytes))]
    pub in_place_inputs: Vec<Vec<u8>>,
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
    /// Hash of the chunk's command, environment variables and inputs, but not of its workspace.
    #[bilrost(1)]
    pub key: Hash,
    /// True if no program ran: the outputs come from an earlier job's chunk with the same key.
    #[bilrost(2)]
    pub is_reused: bool,
}

impl JobSpec {
    /// Returns the part of the workspace's description that is in the keys.
    ///
    /// Roots and directories in place come and go with unrelated directories, rows and workers, and
    /// the reads of a run cover those that it has used. A root counts if it gives files another
    /// path, or if it is in a private `/tmp`, where a run's failure to find it is not recorded. Such
    /// a root is left out if it may be there for another row's input.
    pub fn keyed_workspace(&self) -> Option<JobWorkspace> {
        let project = &self.project;
        let mut workspace = project.workspace.clone()?;
        workspace.origin = WorkspaceOrigin::default();
        workspace.shared.clear();
        workspace.in_place.clear();

        workspace.roots.retain(|root| {
            let is_private = is_in_tmp(as_path(&root.path)) && project.chunk_inputs.is_empty();
            project.is_copy || root.path != root.real || is_private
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

        let mut inputs = cache.in_place_inputs.iter();
        if let Some(path) = inputs.find(|path| !is_plain_absolute(path)) {
            let path = crate::bytes_text(path);
            return Err(format!(
                "the input '{path}' is not a normalized absolute path"
            ));
        }

        let obstacles = [
            (
                self.host.cwd.is_some(),
                "--cwd",
                "the files in that directory are not in the key",
            ),
            (
                self.host.host_tmp,
                "--host-tmp",
                "the files in the worker's /tmp are not compared",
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
    fn only_aliases_and_roots_in_tmp_are_in_the_key() {
        let root = |path: &str, real: &str| WorkspaceRoot {
            path: path.into(),
            real: real.into(),
        };
        let named = root("/tmp/data", "/tmp/data");
        let alias = root("/scratch", "/disk/scratch");

        let mut spec = JobSpec::default();
        spec.project.workspace = Some(JobWorkspace {
            roots: vec![
                named.clone(),
                root("/media/usb", "/media/usb"),
                alias.clone(),
            ],
            shared: vec!["/nfs".into()],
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
