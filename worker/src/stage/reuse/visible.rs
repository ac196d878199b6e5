//! Decides which of the worker's files may be examined on behalf of a run.
//!
//! The worker looks at them from outside the sandbox. A job learns the names in its stamps, and
//! whether they have changed, so they must cover nothing that its sandbox hides.

use std::collections::BTreeSet;
use std::fs::{File, Metadata};
use std::path::{Path, PathBuf};

use job::{is_in_tmp, is_system_software};
use rustix::fs::{CWD, Dir, Mode, OFlags, ResolveFlags, openat2};

use crate::core::JobDetails;
use crate::plan::job::JobPlan;
use crate::plan::places::{in_place_directories, in_place_directory_of};

/// The files in these directories have no lasting content, or belong to a single sandbox.
const VOLATILE: [&str; 5] = ["/proc", "/sys", "/dev", "/zg", "/run/lock"];

/// The files of the worker that the runs of a job can see. All functions need the permissions of
/// the job's user.
#[derive(Debug, Default)]
pub(super) struct VisibleFiles {
    /// The real paths that are hidden with all that is below them.
    pub(super) hidden: Vec<PathBuf>,
    /// The real paths that a sandbox shows in its temporary directories. `None` = no sandbox.
    pub(super) in_tmp: Option<Vec<PathBuf>>,
    /// A job of another account sees only the software of the operating system.
    pub(super) is_foreign: bool,
}

impl VisibleFiles {
    /// `hidden` are the real paths that every sandbox of this worker hides.
    pub(super) fn new(
        job: &JobDetails,
        plan: &JobPlan,
        hidden: &[PathBuf],
        is_user_of_cluster: bool,
    ) -> Self {
        let mut visible = Self {
            is_foreign: job.is_foreign,
            ..Self::default()
        };
        if !plan.has_sandbox() {
            return visible;
        }

        visible.hidden.extend_from_slice(hidden);
        let in_tmp = visible.in_tmp.insert(Vec::new());
        let Some(workspace) = &job.spec.project.workspace else {
            return visible;
        };

        // Any job may name directories in place, even one that may not use `--host-tmp`.
        for path in in_place_directories(workspace).filter(|it| is_in_tmp(it)) {
            if !is_user_of_cluster || workspace.shared.iter().any(|it| it == path) {
                in_tmp.extend(path.canonicalize());
            }
        }

        for path in &workspace.hidden {
            if in_place_directory_of(workspace, path).is_some() {
                visible.hidden.extend(path.canonicalize());
            }
        }
        visible
    }

    /// True unless a real path is hidden.
    pub(super) fn has(&self, real: &Path) -> bool {
        let is_below = |tops: &[PathBuf]| tops.iter().any(|it| real.starts_with(it));
        let is_private = is_in_tmp(real) && self.in_tmp.as_deref().is_some_and(|it| !is_below(it));
        let is_volatile = VOLATILE.iter().any(|it| real.starts_with(it));
        let is_shown = !self.is_foreign || is_system_software(real);
        is_shown && !is_private && !is_volatile && !is_below(&self.hidden)
    }

    /// The real path and the metadata of a file. A hidden file is like a missing one.
    pub(super) fn find(&self, path: &Path) -> Option<(PathBuf, Metadata)> {
        if self.is_foreign && !is_system_software(path) {
            return None;
        }

        let real = path.canonicalize().ok().filter(|real| self.has(real))?;
        let found = open(&real, OFlags::PATH)?.metadata().ok()?;
        Some((real, found))
    }
}

/// The names in a directory that `VisibleFiles::find` has returned.
pub(super) fn names_in(real: &Path) -> BTreeSet<Vec<u8>> {
    let directory = open(real, OFlags::RDONLY | OFlags::DIRECTORY);
    let entries = directory.and_then(|it| Dir::new(it).ok()).into_iter();
    let entries = entries.flatten().map_while(Result::ok);

    let names = entries.map(|it| it.file_name().to_bytes().to_vec());
    names.filter(|it| it != b"." && it != b"..").collect()
}

/// Does not follow the symlinks that have appeared in a real path since it was checked.
fn open(real: &Path, flags: OFlags) -> Option<File> {
    let flags = flags | OFlags::CLOEXEC;
    let file = openat2(CWD, real, flags, Mode::empty(), ResolveFlags::NO_SYMLINKS);
    file.ok().map(File::from)
}
