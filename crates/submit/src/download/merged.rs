//! `--merge`: combines the results of all chunks, using their paths within each chunk.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use client::ResultEntry;
use client::escape::printable;
use wire::job::OutputRole;
use wire::path::as_path;
use wire::{EntryKind, JobId};

use crate::workspace::protected::{is_control_file, is_dot_file};

/// The file that marks its directory as a cache, in which conflicts do not count.
pub(super) const CACHE_TAG: &str = "CACHEDIR.TAG";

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
    /// added to `conflicts` instead, or to `left_out` if they are only the state of a program.
    pub(super) fn finish(
        mut self,
        conflicts: &mut Vec<(Vec<u8>, String)>,
        left_out: &mut BTreeSet<PathBuf>,
    ) -> BTreeMap<JobId, Vec<ResultEntry>> {
        for (name, (_, result)) in &self.results {
            if let OutputRole::Deleted(_) = OutputRole::of(name) {
                continue;
            }

            let mut above = directories_of(name).filter_map(|it| self.results.get(it));
            if let Some((_, file)) = above.find(|(_, it)| it.entry.kind != EntryKind::Directory) {
                let why = conflict(file, result);
                self.conflicts.entry(file.entry.name.clone()).or_insert(why);
            }
        }

        for (name, why) in &self.conflicts {
            let mut tags = directories_of(name).map(|it| [it, b"/", CACHE_TAG.as_bytes()].concat());
            if let Some(path) = state_file(name) {
                left_out.insert(path);
            } else if !tags.any(|tag| self.results.contains_key(&tag)) {
                conflicts.push((name.clone(), why.clone()));
            }
        }

        let mut pages: BTreeMap<JobId, Vec<ResultEntry>> = BTreeMap::new();
        for (path, (job, result)) in self.results {
            let mut names = directories_of(&path).chain([&path[..]]);
            if !names.any(|name| self.conflicts.contains_key(name)) {
                drop(names);
                pages.entry(job).or_default().push(ResultEntry {
                    path: path.into(),
                    ..result
                });
            }
        }
        pages
    }
}

/// Returns the path of a result in `.git`, or in a dot file outside the working directory.
fn state_file(name: &[u8]) -> Option<PathBuf> {
    if let OutputRole::Outside(path) = OutputRole::of(name) {
        return path.iter().any(is_dot_file).then(|| path.to_owned());
    }
    let name = as_path(name);
    name.iter().any(is_control_file).then(|| name.to_owned())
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
        "cannot merge: {} and {} differ; give each chunk its own file name",
        printable(one.path.as_bytes()),
        printable(other.path.as_bytes())
    )
}

#[cfg(test)]
mod tests {
    use wire::result::OutputEntry;

    use super::*;

    fn result(name: &str, content: &str) -> ResultEntry {
        ResultEntry {
            path: name.into(),
            entry: OutputEntry {
                name: name.into(),
                hash: content::hash_bytes(content.as_bytes()),
                ..OutputEntry::empty()
            },
            place: None,
            is_match: false,
            chunk: 0,
            is_partial: false,
        }
    }

    #[test]
    fn caches_and_the_state_of_programs_are_no_conflicts() {
        let mut merged = MergedResults::default();
        for content in ["1", "2"] {
            let names = ["db", "c/last", ".git/index", ".zg/root/home/ann/.config/x"];
            merged.add(JobId::NIL, names.map(|it| result(it, content)).into());
            merged.add(JobId::NIL, vec![result("c/CACHEDIR.TAG", "")]);
        }

        let mut conflicts = Vec::new();
        let mut left_out = BTreeSet::new();
        let pages = merged.finish(&mut conflicts, &mut left_out);

        assert_eq!(conflicts.len(), 1);
        assert_eq!(conflicts[0].0, b"db");
        assert_eq!(left_out.len(), 2);
        assert_eq!(pages[&JobId::NIL].len(), 1);
    }
}
