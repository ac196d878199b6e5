//! `--merge`: combines the results of all chunks, using their paths within each chunk.
//!
//! A file that one chunk has written is always merged. So are equal files of several chunks, unless
//! each has appended to the same input. All other versions conflict, and go to `CONFLICTS`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use client::ResultEntry;
use wire::job::OutputRole;
use wire::path::as_path;
use wire::{EntryKind, JobId};

use crate::workspace::protected::{is_control_file, is_dot_file};
use crate::workspace::scan::CACHE_TAG;

/// The subdirectory of a destination that has the conflicting versions, in their chunks'
/// directories.
pub(super) const CONFLICTS: &str = ".zg/conflicts";

#[derive(Default)]
pub(super) struct MergedResults {
    /// The versions of each name. A directory is listed only once.
    versions: BTreeMap<Vec<u8>, Vec<(JobId, ResultEntry)>>,
}

/// What a merge writes.
#[derive(Default)]
pub(super) struct Merge {
    /// The results of each job, with their paths in the destination.
    pub pages: BTreeMap<JobId, Vec<ResultEntry>>,
    /// The names whose versions go to `CONFLICTS`.
    pub conflicts: Vec<PathBuf>,
    /// The conflicting files that are only the state of a program. They are written nowhere.
    pub left_out: BTreeSet<PathBuf>,
}

impl MergedResults {
    pub(super) fn add(&mut self, job: JobId, page: Vec<ResultEntry>) {
        for result in page {
            let versions = self.versions.entry(result.entry.name.clone()).or_default();
            if !(is_directory(&result)
                && versions.first().is_some_and(|first| is_directory(&first.1)))
            {
                versions.push((job, result));
            }
        }
    }

    /// One version of each file that several chunks have left with the same content.
    pub(super) fn repeated(&self) -> impl Iterator<Item = &(JobId, ResultEntry)> {
        let repeated = self
            .versions
            .values()
            .filter(|versions| versions.len() > 1 && are_equal(versions));
        let firsts = repeated.map(|versions| &versions[0]);
        firsts.filter(|(_, result)| result.entry.kind == EntryKind::File && result.entry.length > 0)
    }

    /// `appended` has the names of those `repeated` files that are an input with appended bytes.
    /// `is_cache` is true for a directory that the destination marks as a cache. The merged files
    /// are placed below `prefix`.
    pub(super) fn finish(
        self,
        appended: &BTreeSet<Vec<u8>>,
        is_cache: impl Fn(&[u8]) -> bool,
        prefix: &[u8],
    ) -> Merge {
        let mut conflicting = BTreeSet::new();
        for (name, versions) in &self.versions {
            if !are_equal(versions) || appended.contains(name) {
                conflicting.insert(name.clone());
            }

            // A deletion lies below the others of its directory.
            if !matches!(OutputRole::of(name), OutputRole::Deleted(_)) {
                let is_file = |above: &&[u8]| {
                    let mut versions = self.versions.get(*above).into_iter().flatten();
                    versions.any(|(_, result)| !is_directory(result))
                };
                conflicting.extend(directories_of(name).find(is_file).map(Vec::from));
            }
        }

        let mut merge = Merge::default();
        let mut dropped = BTreeSet::new();
        for name in &conflicting {
            let is_tagged = |directory: &[u8]| {
                let tag = [directory, b"/", CACHE_TAG.as_bytes()].concat();
                self.versions.contains_key(&tag) || is_cache(directory)
            };
            if let Some(path) = state_file(name) {
                merge.left_out.insert(path);
                dropped.insert(name.clone());
            } else if directories_of(name).any(is_tagged) {
                dropped.insert(name.clone());
            } else {
                merge.conflicts.push(as_path(name).to_owned());
            }
        }

        for (name, mut versions) in self.versions {
            let mut names = directories_of(&name).chain([&name[..]]);
            match names.find(|name| conflicting.contains(*name)) {
                Some(conflict) if dropped.contains(conflict) => continue,
                Some(_) => {
                    for (_, result) in &mut versions {
                        result.path = [CONFLICTS.as_bytes(), b"/", result.path.as_bytes()]
                            .concat()
                            .into();
                    }
                }
                None => {
                    versions.truncate(1);
                    versions[0].1.path = [prefix, &name].concat().into();
                }
            }
            for (job, result) in versions {
                merge.pages.entry(job).or_default().push(result);
            }
        }
        merge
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

fn is_directory(result: &ResultEntry) -> bool {
    result.entry.kind == EntryKind::Directory
}

fn are_equal(versions: &[(JobId, ResultEntry)]) -> bool {
    let first = &versions[0].1.entry;
    versions.iter().all(|(_, ResultEntry { entry, .. })| {
        (entry.kind, entry.hash, &entry.target) == (first.kind, first.hash, &first.target)
    })
}

#[cfg(test)]
mod tests {
    use wire::result::OutputEntry;

    use super::*;

    /// Merges files such as `1/a=x`, and returns the paths that are written.
    fn merged(files: &[&str], appended: &[&str]) -> Vec<String> {
        let mut results = MergedResults::default();
        for file in files {
            let (path, content) = file.split_once('=').expect("it has a content");
            let entry = OutputEntry {
                name: path[2..].into(),
                hash: content::hash_bytes(content.as_bytes()),
                ..OutputEntry::empty()
            };
            let result = ResultEntry {
                path: path.into(),
                entry,
                place: None,
                is_match: false,
                chunk: 0,
                is_partial: false,
            };
            results.add(JobId([1; 16]), vec![result]);
        }

        let appended = appended.iter().map(|name| Vec::from(*name)).collect();
        let merge = results.finish(&appended, |directory| directory == b"cache", b"");
        merge
            .pages
            .into_values()
            .flatten()
            .map(|result| result.path.to_string())
            .collect()
    }

    #[test]
    fn a_conflict_does_not_keep_other_files_from_landing() {
        let paths = merged(
            &[
                "1/a=1", "1/log=1", "1/same=1", "2/b=2", "2/log=2", "2/same=1",
            ],
            &[],
        );

        assert_eq!(
            paths,
            [
                "a",
                "b",
                ".zg/conflicts/1/log",
                ".zg/conflicts/2/log",
                "same"
            ]
        );
    }

    #[test]
    fn equal_appends_conflict() {
        let paths = merged(&["1/log=x", "2/log=x"], &["log"]);

        assert_eq!(paths, [".zg/conflicts/1/log", ".zg/conflicts/2/log"]);
    }

    #[test]
    fn a_file_conflicts_with_a_directory_of_its_name() {
        let paths = merged(&["1/a=1", "2/a/b=2"], &[]);

        assert_eq!(paths, [".zg/conflicts/1/a", ".zg/conflicts/2/a/b"]);
    }

    #[test]
    fn conflicts_in_caches_do_not_count() {
        let paths = merged(
            &[
                "1/cache/a=1",
                "2/cache/a=2",
                "1/t/CACHEDIR.TAG=",
                "1/t/a=1",
                "2/t/a=2",
            ],
            &[],
        );

        assert_eq!(paths, ["t/CACHEDIR.TAG"]);
    }
}
