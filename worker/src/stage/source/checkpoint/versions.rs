//! Decides which files of earlier attempts each member of a chunk gets. This module performs no
//! I/O.
//!
//! For each name, a member gets the newest file that it wrote itself, or else the newest file that
//! another member wrote. So one rank may save a checkpoint for all, or each rank may save its own.
//! A chunk without `--nodes` has one member.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use job::gang::rank_directory;
use wire::result::OutputEntry;
use wire::workspace::{DELETED_PREVIOUS, is_outside_result};

use crate::mount::listing::Placed;

/// The partial outputs of one member in one attempt.
#[derive(Default)]
pub(super) struct PartialOutputs {
    pub files: Vec<Placed>,
    /// The files and directories of earlier attempts whose copies the member has deleted.
    deleted: Vec<Vec<u8>>,
}

impl PartialOutputs {
    /// Divides the outputs of an attempt among `width` members.
    pub fn of_each(outputs: Vec<Placed>, width: usize) -> Vec<Self> {
        let directories: BTreeMap<Vec<u8>, usize> = (1..width)
            .map(|rank| (rank_directory(rank as u32).into_bytes(), rank))
            .collect();

        let mut members: Vec<Self> = (0..width).map(|_| Self::default()).collect();
        for (mut name, entry, place) in outputs {
            let top = name.split(|byte| *byte == b'/').next().unwrap_or_default();
            let rank = directories.get(top).copied().unwrap_or(0);
            if rank != 0 {
                name.drain(..name.len().min(top.len() + 1));
            }

            let deleted = name.strip_prefix(DELETED_PREVIOUS);
            if let Some(deleted) = deleted.and_then(|it| it.strip_prefix(b"/")) {
                members[rank].deleted.push(deleted.to_vec());
            } else if !name.is_empty() && !is_outside_result(&name) {
                members[rank].files.push((name, entry, place));
            }
        }
        members
    }
}

/// The files of all attempts so far.
pub(super) struct Checkpoint {
    members: Vec<Member>,
    attempt_count: usize,
}

#[derive(Default)]
struct Member {
    written: BTreeMap<Vec<u8>, Version>,
    /// For each name, the last attempt in which the member deleted it.
    deleted: BTreeMap<Vec<u8>, usize>,
}

struct Version {
    rank: usize,
    attempt: usize,
    file: Placed,
}

impl Checkpoint {
    pub fn new(width: usize) -> Self {
        Self {
            members: (0..width).map(|_| Member::default()).collect(),
            attempt_count: 0,
        }
    }

    /// Adds the next attempt. `attempt` is indexed by rank.
    pub fn add(&mut self, mut attempt: Vec<PartialOutputs>) {
        // Drop unchanged copies of another member's files, because they would hide that member's
        // newer versions.
        for (rank, partial_outputs) in attempt.iter_mut().enumerate() {
            let given = self.versions_for(rank);
            partial_outputs.files.retain(|(name, entry, _)| {
                let version = given.get(&name[..]);
                !version.is_some_and(|it| it.rank != rank && is_equal(&it.file.1, entry))
            });
        }

        for (rank, partial_outputs) in attempt.into_iter().enumerate() {
            self.members[rank].add(partial_outputs, rank, self.attempt_count);
        }
        self.attempt_count += 1;
    }

    /// The files for a member. If one file's path is below another's, the earlier one in the list
    /// wins.
    pub fn files_for(&self, rank: usize) -> Vec<&Placed> {
        let mut versions: Vec<&Version> = self.versions_for(rank).into_values().collect();
        versions.sort_by_key(|version| version.precedence(rank));
        versions.into_iter().map(|version| &version.file).collect()
    }

    fn versions_for(&self, rank: usize) -> BTreeMap<&[u8], &Version> {
        let mut chosen = BTreeMap::new();
        for (name, version) in self.members.iter().flat_map(|member| &member.written) {
            if !self.members[rank].has_deleted(version) {
                let best = chosen.entry(&name[..]).or_insert(version);
                if version.precedence(rank) < best.precedence(rank) {
                    *best = version;
                }
            }
        }

        let mut given = chosen.clone();
        given.retain(|_, version| !self.is_orphan(version, &chosen));
        given
    }

    /// True for a file such as `db-wal` or `db.idx` if the member gets the `db` of another writer.
    fn is_orphan(&self, version: &Version, chosen: &BTreeMap<&[u8], &Version>) -> bool {
        let of_writer = &self.members[version.rank].written;
        stems(&version.file.0, b"-.").any(|stem| {
            let versions = of_writer.get(stem).zip(chosen.get(stem));
            versions.is_some_and(|(own, given)| !is_equal(&own.file.1, &given.file.1))
        })
    }
}

impl Member {
    fn add(&mut self, partial_outputs: PartialOutputs, rank: usize, attempt: usize) {
        for name in partial_outputs.deleted {
            self.deleted.insert(name, attempt);
        }
        let mut written = std::mem::take(&mut self.written);
        written.retain(|_, version| !self.has_deleted(version));

        for file in partial_outputs.files {
            let name = file.0.clone();
            let version = Version {
                rank,
                attempt,
                file,
            };
            written.insert(name, version);
        }
        self.written = written;
    }

    /// True if a later attempt of this member has deleted the file, or a directory above it.
    fn has_deleted(&self, version: &Version) -> bool {
        let name = &version.file.0[..];
        let names = stems(name, b"/").chain([name]);
        let mut attempts = names.filter_map(|name| self.deleted.get(name));
        attempts.any(|attempt| version.attempt < *attempt)
    }
}

impl Version {
    /// A sort key. The version with the smallest key is preferred.
    fn precedence(&self, reader: usize) -> impl Ord + use<> {
        (self.rank != reader, Reverse(self.attempt), self.rank)
    }
}

/// Returns the prefixes of a name that end before one of the `separators`.
fn stems<'a>(name: &'a [u8], separators: &'a [u8]) -> impl Iterator<Item = &'a [u8]> {
    let ends = (0..name.len()).filter(|at| separators.contains(&name[*at]));
    ends.map(|end| &name[..end])
}

fn is_equal(a: &OutputEntry, b: &OutputEntry) -> bool {
    a.kind == b.kind && a.hash == b.hash && a.target == b.target
}

#[cfg(test)]
mod tests {
    use wire::Hash;

    use super::*;

    /// Each attempt is a list of `NAME=DIGIT`. `1:` stands for member 1, and `!` for a deletion.
    /// Returns the same list for each of two members.
    fn after(attempts: &[&str]) -> [String; 2] {
        let mut checkpoint = Checkpoint::new(2);
        for attempt in attempts {
            let outputs = attempt.split(' ').map(output).collect();
            checkpoint.add(PartialOutputs::of_each(outputs, 2));
        }

        [0, 1].map(|rank| {
            let files = checkpoint.files_for(rank).into_iter();
            let mut words: Vec<String> = files
                .map(|(name, entry, _)| format!("{}={}", name.escape_ascii(), entry.hash.0[0]))
                .collect();
            words.sort();
            words.join(" ")
        })
    }

    fn output(word: &str) -> Placed {
        let word = word.replace("1:", "zg-rank-1/");
        let word = word.replace('!', ".zg/deleted-previous/");
        let (name, content) = word.split_once('=').unwrap_or((&word, "0"));
        let entry = OutputEntry {
            hash: Hash([content.parse().unwrap(); 32]),
            ..OutputEntry::empty()
        };
        (name.into(), entry, None)
    }

    #[test]
    fn a_member_that_has_not_saved_keeps_its_own_older_file() {
        let given = after(&["state=1 1:state=2", "1:state=3"]);
        assert_eq!(given, ["state=1", "state=3"]);
    }

    #[test]
    fn one_member_may_save_for_all_also_if_they_copy_its_file() {
        let given = after(&["model=1", "model=2 1:model=1"]);
        assert_eq!(given, ["model=2", "model=2"]);
    }

    #[test]
    fn a_deletion_affects_others_only_if_the_writer_has_made_it() {
        assert_eq!(after(&["a=1 1:a=2", "1:!a"]), ["a=1", ""]);
        assert_eq!(after(&["d/a=1", "!d d/b=2"]), ["d/b=2", "d/b=2"]);
        assert_eq!(after(&["a=1", "1:!a", "a=2"]), ["a=2", "a=2"]);
    }

    #[test]
    fn a_journal_stays_with_its_database() {
        let given = after(&["db=1 1:db=2 1:db-wal=3 1:dbase=4"]);
        assert_eq!(given, ["db=1 dbase=4", "db-wal=3 db=2 dbase=4"]);
    }
}
