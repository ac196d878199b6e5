//! `--merge`: combines the results of all chunks, using their paths within each chunk.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use client::ResultEntry;
use client::escape::printable;
use wire::{EntryKind, JobId};

#[derive(Default)]
pub(super) struct MergedResults {
    results: BTreeMap<Vec<u8>, (JobId, ResultEntry)>,
    /// The names for which chunks have different files, each with the reason.
    conflicts: BTreeMap<Vec<u8>, String>,
}

impl MergedResults {
    pub(super) fn add(&mut self, job: JobId, page: Vec<ResultEntry>) {
        for result in page {
            match self.results.entry(result.entry.name.clone()) {
                Entry::Vacant(vacant) => drop(vacant.insert((job, result))),
                Entry::Occupied(known) if is_equal(&known.get().1, &result) => {}
                Entry::Occupied(known) => {
                    let why = conflict(&known.get().1, &result);
                    self.conflicts.entry(result.entry.name).or_insert(why);
                }
            }
        }
    }

    /// Returns the results of each job, with their names as their paths. Conflicting results are
    /// added to `conflicts` instead.
    pub(super) fn finish(
        mut self,
        conflicts: &mut Vec<(Vec<u8>, String)>,
    ) -> BTreeMap<JobId, Vec<ResultEntry>> {
        for (name, (_, result)) in &self.results {
            let mut above = directories_of(name).filter_map(|it| self.results.get(it));
            if let Some((_, file)) = above.find(|(_, it)| it.entry.kind != EntryKind::Directory) {
                let why = conflict(file, result);
                self.conflicts.entry(file.entry.name.clone()).or_insert(why);
            }
        }

        let mut pages: BTreeMap<JobId, Vec<ResultEntry>> = BTreeMap::new();
        for (path, (job, result)) in self.results {
            let mut names = directories_of(&path).chain([&path[..]]);
            if !names.any(|name| self.conflicts.contains_key(name)) {
                drop(names);
                pages
                    .entry(job)
                    .or_default()
                    .push(ResultEntry { path, ..result });
            }
        }
        conflicts.extend(self.conflicts);
        pages
    }
}

/// The paths of the directories above a name.
fn directories_of(name: &[u8]) -> impl Iterator<Item = &[u8]> {
    let slashes = (0..name.len()).filter(|at| name[*at] == b'/');
    slashes.map(|at| &name[..at])
}

fn is_equal(one: &ResultEntry, other: &ResultEntry) -> bool {
    let [one, other] = [one, other].map(|it| (it.entry.kind, it.entry.hash, &it.entry.target));
    one == other
}

fn conflict(one: &ResultEntry, other: &ResultEntry) -> String {
    format!(
        "cannot merge: {} and {} differ; get them without --merge, or name them after a column",
        printable(&one.path),
        printable(&other.path)
    )
}
