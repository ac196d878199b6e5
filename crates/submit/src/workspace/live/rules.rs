//! Applies the upload policy to single paths, for many requests in a row.

use std::collections::HashMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use live::errno_of;
use rustix::fs::{Access, FileType, access};
use rustix::io::Errno;
use wire::WallTime;

use crate::workspace::policy::{Grants, Scope, UploadPolicy, Verdict};
use crate::workspace::records::Decisions;
use crate::workspace::rules::{Rule, UserRules};

/// The rules as they were at one moment, with the ignore files that have been read since.
pub(super) struct CurrentRules {
    /// The user's own rules, without the decisions for one job.
    user: UserRules,
    pub decisions: Decisions,
    pub policy: UploadPolicy,
    scopes: HashMap<PathBuf, Scope>,
}

impl CurrentRules {
    pub(super) fn new(
        user: UserRules,
        decisions: Decisions,
        grants: &Grants,
        listed_at: WallTime,
    ) -> Self {
        let mut policy = UploadPolicy::new(&decisions.added_to(user.clone()), grants);
        policy.environments_before = Some(listed_at);
        Self {
            user,
            decisions,
            policy,
            scopes: HashMap::new(),
        }
    }

    /// The verdict for an entry of this type, which need not exist. Fails unless all its ancestors
    /// are visible directories.
    pub(super) fn verdict(&mut self, path: &Path, kind: FileType) -> Result<Verdict, Errno> {
        let above = self.scope_above(path)?;
        Ok(self.policy.policy(&above, path, kind, None))
    }

    fn scope_above(&mut self, path: &Path) -> Result<Scope, Errno> {
        let mut scope = Scope::outermost();
        let mut unknown = Vec::new();
        for directory in path.ancestors().skip(1) {
            if let Some(known) = self.scopes.get(directory) {
                scope = known.clone();
                break;
            }
            unknown.push(directory);
        }

        for directory in unknown.into_iter().rev() {
            scope = self.enter(&scope, directory)?;
        }
        Ok(scope)
    }

    fn enter(&mut self, above: &Scope, directory: &Path) -> Result<Scope, Errno> {
        let verdict = self
            .policy
            .policy(above, directory, FileType::Directory, None);
        if self
            .policy
            .is_hidden(directory, FileType::Directory, verdict)
        {
            return Err(Errno::NOENT);
        }
        let metadata = directory.symlink_metadata().map_err(errno_of)?;
        if !metadata.is_dir() {
            return Err(Errno::STALE);
        }

        // Without its `.zgignore`, nothing in the directory is known to be allowed.
        access(directory, Access::EXEC_OK)?;
        let scope = self
            .policy
            .enter(above, directory, metadata.mode(), verdict, None);
        let scope = scope.map_err(|_| Errno::ACCESS)?;
        self.scopes.insert(directory.to_owned(), scope.clone());
        Ok(scope)
    }

    /// The nearest of the user's rules that applies to a path, with its own path.
    pub(super) fn user_rule<'a>(&self, path: &'a Path) -> Option<(&'a Path, Rule)> {
        let mut above = path.ancestors();
        above.find_map(|it| Some((it, *self.user.paths.get(it)?)))
    }
}
