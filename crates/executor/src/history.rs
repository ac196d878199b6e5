//! Which process has which version of which file. No I/O and no clock.
//!
//! Every change of a local path gets the next *version*, whether the program has made it or a call.
//! A call needs the changes that were made before its submit, and no later ones: so the results of
//! one `map` are not copied to all of its processes. A call may replace a file only if it has
//! changed the current version. Otherwise two sides have changed it, and one change would be lost.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use wire::Instant;

use crate::ProcessId;
use crate::frame::OWN_VERSION;

/// Versions count from 1. A view has those up to the last one before it was taken.
pub(crate) type Version = u64;

#[derive(Default)]
pub(crate) struct History {
    /// The change with version N is at position N - 1.
    log: Vec<Change>,
    latest: HashMap<Arc<Path>, LatestChange>,
    /// All changes before this time are in `log`.
    complete_at: Instant,
    /// The last version before changes were missed.
    missed_after: Option<Version>,
    processes: BTreeMap<ProcessId, ProcessFiles>,
}

struct Change {
    /// `None` = any path may have changed.
    path: Option<Arc<Path>>,
    /// `History::complete_at` when it was recorded.
    after: Instant,
}

#[derive(Clone, Copy)]
pub(crate) struct LatestChange {
    pub version: Version,
    /// `None` = the program, or any other on this computer.
    pub author: Option<ProcessId>,
}

#[derive(Default)]
struct ProcessFiles {
    workspace_version: Version,
    /// It has got all changes up to this one.
    updated: Version,
    /// The versions that it got ahead of `updated`.
    ahead: HashMap<PathBuf, Version>,
    /// Paths at which it has its own content, which is not the local one.
    diverged: BTreeSet<PathBuf>,
    /// Paths that it gets with its next calls, whatever has changed.
    due: BTreeSet<PathBuf>,
}

/// What a process has to get before its next calls.
#[derive(Default, PartialEq, Debug)]
pub(crate) struct Updates {
    pub changed: BTreeSet<PathBuf>,
    /// Paths that are to be restored in it.
    pub restored: BTreeSet<PathBuf>,
}

impl History {
    pub(crate) fn version(&self) -> Version {
        self.log.len() as Version
    }

    pub(crate) fn latest(&self, path: &Path) -> Option<LatestChange> {
        self.latest.get(path).copied()
    }

    pub(crate) fn is_complete_at(&self, time: Instant) -> bool {
        time <= self.complete_at
    }

    pub(crate) fn set_complete(&mut self, now: Instant) {
        self.complete_at = now;
    }

    pub(crate) fn record(&mut self, path: &Path, author: Option<ProcessId>) {
        let known = self
            .latest
            .get_key_value(path)
            .map(|(known, _)| known.clone());
        let path = known.unwrap_or_else(|| path.into());
        self.log.push(Change {
            path: Some(path.clone()),
            after: self.complete_at,
        });

        let version = self.version();
        if let Some(files) = author.and_then(|author| self.processes.get_mut(&author)) {
            files.diverged.remove(&*path);
        }
        self.latest.insert(path, LatestChange { version, author });
    }

    /// Records that unknown paths may have changed.
    pub(crate) fn record_gap(&mut self) {
        self.missed_after = Some(self.version());
        self.log.push(Change {
            path: None,
            after: self.complete_at,
        });
    }

    /// Adds a process whose view has this version. It gets the paths in `due` first.
    pub(crate) fn add_process(
        &mut self,
        process: ProcessId,
        workspace_version: Version,
        due: BTreeSet<PathBuf>,
    ) {
        let files = ProcessFiles {
            workspace_version,
            updated: workspace_version,
            due,
            ..ProcessFiles::default()
        };
        self.processes.insert(process, files);
    }

    pub(crate) fn remove_process(&mut self, process: ProcessId) {
        self.processes.remove(&process);
    }

    /// The paths that have changed after a version. `None` if some are unknown.
    pub(crate) fn changed_after(&self, version: Version) -> Option<BTreeSet<PathBuf>> {
        paths_of(&self.log[version as usize..])
    }

    /// Takes what a process needs for calls that were submitted up to this time. `None` if that is
    /// unknown.
    pub(crate) fn take_updates(
        &mut self,
        process: ProcessId,
        submitted_at: Instant,
    ) -> Option<Updates> {
        let files = self.processes.get_mut(&process)?;
        let later = &self.log[files.updated as usize..];
        let needed = &later[..later.partition_point(|change| change.after < submitted_at)];
        let mut changed = paths_of(needed)?;
        files.updated += needed.len() as Version;

        changed.retain(|path| {
            let latest = self.latest[path.as_path()];
            let before = files.ahead.remove(path);
            if latest.version > files.updated {
                files.ahead.insert(path.clone(), latest.version);
            }
            latest.author != Some(process) && before != Some(latest.version)
        });

        let restored = std::mem::take(&mut files.due);
        changed.retain(|path| !restored.contains(path));
        Some(Updates { changed, restored })
    }

    /// True if a process may replace the local path, having changed version `base` of it.
    pub(crate) fn may_write(&self, process: ProcessId, path: &Path, base: Version) -> bool {
        let Some(files) = self.processes.get(&process) else {
            return false;
        };
        let latest = self.latest(path);
        let version = latest.map_or(0, |latest| latest.version);

        if base != OWN_VERSION {
            return version <= base.max(files.workspace_version);
        }
        let is_own = latest.is_some_and(|latest| latest.author == Some(process));
        !files.diverged.contains(path) && (is_own || version <= files.workspace_version)
    }

    /// True if this process may lack a change that was not recorded.
    pub(crate) fn has_gap(&self, process: ProcessId) -> bool {
        let workspace_version = self
            .processes
            .get(&process)
            .map(|files| files.workspace_version);
        workspace_version
            .zip(self.missed_after)
            .is_some_and(|(workspace_version, missed)| workspace_version <= missed)
    }

    /// Records that a process has changed a path in a way that does not reach this computer.
    pub(crate) fn diverge(&mut self, process: ProcessId, path: &Path) {
        if let Some(files) = self.processes.get_mut(&process) {
            files.diverged.insert(path.to_owned());
            files.due.insert(path.to_owned());
        }
    }
}

fn paths_of(changes: &[Change]) -> Option<BTreeSet<PathBuf>> {
    let paths = changes.iter().map(|change| change.path.as_deref());
    let distinct: BTreeSet<&Path> = paths.collect::<Option<_>>()?;
    Some(distinct.into_iter().map(Path::to_owned).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn two_processes() -> History {
        let mut history = History::default();
        history.add_process(1, 0, BTreeSet::new());
        history.add_process(2, 0, BTreeSet::new());
        history
    }

    fn changed(history: &mut History, process: ProcessId, submitted_at: u64) -> Vec<PathBuf> {
        let updates = history
            .take_updates(process, Instant(submitted_at))
            .unwrap();
        updates.changed.into_iter().collect()
    }

    #[test]
    fn a_call_gets_what_was_written_before_its_submit_and_only_once() {
        let mut history = two_processes();
        let path = Path::new("/a");
        history.set_complete(Instant(10));
        history.record(path, Some(1));

        assert!(changed(&mut history, 2, 10).is_empty());
        assert_eq!(changed(&mut history, 2, 11), [path]);
        assert!(changed(&mut history, 2, 12).is_empty());
        assert!(changed(&mut history, 1, 12).is_empty());
    }

    #[test]
    fn of_two_calls_that_change_one_version_the_later_is_refused() {
        let mut history = two_processes();
        let path = Path::new("/a");

        assert!(history.may_write(1, path, 0));
        history.record(path, Some(1));

        assert!(!history.may_write(2, path, 0));
        assert!(history.may_write(1, path, OWN_VERSION));
        assert!(history.may_write(2, path, history.version()));

        history.record(path, None);
        assert!(!history.may_write(1, path, OWN_VERSION));
    }

    #[test]
    fn what_builds_on_a_refused_write_is_refused_until_the_file_is_restored() {
        let mut history = two_processes();
        let path = Path::new("/a");
        history.record(path, Some(1));
        history.diverge(1, path);

        assert!(!history.may_write(1, path, OWN_VERSION));
        let updates = history.take_updates(1, Instant(0)).unwrap();
        assert_eq!(Vec::from_iter(updates.restored), [path]);
        assert!(history.may_write(1, path, history.version()));
    }

    #[test]
    fn only_a_new_workspace_fixes_missed_changes() {
        let mut history = two_processes();
        history.record_gap();
        history.add_process(3, history.version(), BTreeSet::new());

        assert_eq!(history.take_updates(1, Instant(1)), None);
        assert_eq!(
            history.take_updates(3, Instant(1)),
            Some(Updates::default())
        );
        assert!(history.has_gap(1) && !history.has_gap(3));
    }
}
