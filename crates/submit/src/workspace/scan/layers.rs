//! Turns the chosen entries of a scan into layers.

use std::ffi::{OsStr, OsString};
use std::fs;
use std::path::Path;

use client::report::Failure;
use content::tree::EntryState;
use content::workspace::ENVIRONMENT_MARKS;

use super::{EntryId, LocalEntry, Scan, is_absent};
use crate::tree::{DirectoryFiles, FileSet};
use crate::workspace::rules::Rule;
use crate::workspace::{git, parallel};

/// Minimum number of runs of entries for which a thread is worthwhile.
const RUNS_PER_THREAD_MIN: usize = 128;

impl Scan<'_> {
    /// Builds `count` layers. The last one has the entries that are in no other layer. `is_outside`
    /// is true for a directory that is only an ancestor of the workspace.
    pub(crate) fn to_layers(
        &self,
        count: usize,
        is_outside: &dyn Fn(&Path) -> bool,
    ) -> Result<Vec<FileSet>, Failure> {
        let mut sets: Vec<FileSet> = (0..count).map(|_| FileSet::layer()).collect();

        // The first layer that lists a directory determines the names in it.
        let mut layers = Vec::with_capacity(self.entries.len());
        for entry in &self.entries {
            let above = layers.get(entry.parent.0).copied().unwrap_or(count - 1);
            layers.push(entry.layer.map_or(above, |own| own.min(above)));
        }

        let is_plain = |id: EntryId| self[id].metadata.is_file() && !self[id].is_hidden;
        let place = |id: EntryId| (self[id].parent, layers[id.0]);
        let shown = Vec::from_iter(self.ids().filter(|id| self[*id].is_shown));
        let runs = Vec::from_iter(shown.chunk_by(|&first, &second| {
            is_plain(first) && is_plain(second) && place(first) == place(second)
        }));
        let files = parallel::map(&runs, RUNS_PER_THREAD_MIN, |run| {
            is_plain(run[0]).then(|| self.directory_files(run))
        });

        for (run, files) in runs.into_iter().zip(files) {
            let entry = &self[run[0]];
            let set = &mut sets[layers[run[0].0]];
            if let Some(files) = files {
                set.put_files(&self[entry.parent].path, files?);
            } else if entry.can_be_listed() && !entry.is_present && is_outside(&entry.path) {
                set.put_unknown(&entry.path, true, EntryState::Present);
            } else {
                entry.put_into(set, self.absent.get(&run[0]).map_or(&[], Vec::as_slice));
            }
        }
        Ok(sets)
    }

    /// Describes regular files of one directory.
    fn directory_files(&self, ids: &[EntryId]) -> Result<DirectoryFiles, Failure> {
        let files = ids.iter().map(|id| &self[*id]);
        let mut described = DirectoryFiles::new(
            files
                .clone()
                .map(|file| (file.name(), &*file.path, file.metadata, file.state())),
        );

        for file in files.filter(|file| file.is_present && git::is_configuration(&file.path)) {
            let text = fs::read(&file.path).unwrap_or_default();
            let clean = git::without_credentials(&text);
            if clean != text {
                let replaced = described.replace_content(file.name(), &clean);
                replaced.map_err(|error| Failure::io(&file.path, &error))?;
            }
        }
        Ok(described)
    }
}

impl LocalEntry {
    fn state(&self) -> EntryState {
        let is_empty = self.metadata.is_file() && self.metadata.len() == 0;
        let is_mount_point = self.metadata.is_dir() && self.verdict.rule == Rule::Shared;
        match () {
            () if self.is_hidden => EntryState::Hidden,
            () if self.has_changed => EntryState::Changed,
            () if self.is_present || is_empty || is_mount_point => EntryState::Present,
            () => EntryState::Pending,
        }
    }

    /// `absent` are the names that were looked up in a directory, and do not exist.
    fn put_into(&self, set: &mut FileSet, absent: &[OsString]) {
        let state = self.state();
        if self.is_unvisited && !self.is_hidden {
            set.put_unknown(&self.path, true, state);
        } else {
            set.put(&self.path, self.metadata, state);
        }

        // A worker looks for these marks above each result, when this computer may be off.
        let is_entered = !self.children.is_empty() || !absent.is_empty();
        let has_marks = is_entered && self.needs_consent_to_list();
        let marks = ENVIRONMENT_MARKS.iter().map(OsStr::new);
        let marks = marks.filter(|it| has_marks && is_absent(&self.path.join(it)));
        for name in marks.chain(absent.iter().map(OsString::as_os_str)) {
            set.put_unknown(&self.path.join(name), false, EntryState::Absent);
        }
    }
}
