//! Assigns names to the files of several members in one result.
//!
//! If different files have the same name, the file of the lowest rank keeps it. The others are
//! moved below the directories of their ranks. So are all files of an unsuccessful attempt, to
//! show which member wrote them.

use std::collections::BTreeMap;

use job::gang::rank_directory;
use wire::result::OutputEntry;
use wire::{EntryKind, Hash};

/// Where an output is placed in the merged result.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Place {
    Own,
    /// A lower rank has an identical file.
    Shared,
    BelowRank,
    /// Even the name below its rank's directory is taken by another file.
    Taken,
}

#[derive(PartialEq, Eq)]
enum Content {
    Directory,
    File(Hash),
    Symlink(Vec<u8>),
}

/// The names that are in use, with all directories above them.
#[derive(Default)]
pub(super) struct MergedNames(BTreeMap<Vec<u8>, Content>);

impl MergedNames {
    pub fn new<'a>(of_head: impl Iterator<Item = &'a OutputEntry>) -> Self {
        let mut names = Self::default();
        for entry in of_head {
            names.claim(entry);
        }
        names
    }

    /// Adds an output of a member, and changes its name if necessary.
    pub fn add(&mut self, entry: &mut OutputEntry, rank: u32) -> Place {
        let place = self.claim(entry);
        if place != Place::Taken {
            return place;
        }

        self.add_below_rank(entry, rank)
    }

    pub fn add_below_rank(&mut self, entry: &mut OutputEntry, rank: u32) -> Place {
        entry.name = [rank_directory(rank).as_bytes(), &entry.name].join(&b'/');
        match self.claim(entry) {
            Place::Own => Place::BelowRank,
            place => place,
        }
    }

    fn claim(&mut self, entry: &OutputEntry) -> Place {
        let content = match entry.kind {
            EntryKind::Directory => Content::Directory,
            EntryKind::File => Content::File(entry.hash),
            EntryKind::Symlink => Content::Symlink(entry.target.clone()),
        };
        if let Some(known) = self.0.get(&entry.name) {
            return if *known == content {
                Place::Shared
            } else {
                Place::Taken
            };
        }

        for parent in parents(&entry.name) {
            let known = self.0.entry(parent.to_vec()).or_insert(Content::Directory);
            if *known != Content::Directory {
                return Place::Taken;
            }
        }
        self.0.insert(entry.name.clone(), content);
        Place::Own
    }
}

/// The directories above a name, the topmost first.
pub(super) fn parents(name: &[u8]) -> impl Iterator<Item = &[u8]> {
    let ends = (0..name.len()).filter(|at| name[*at] == b'/');
    ends.map(|end| &name[..end])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(name: &str, content: u8) -> OutputEntry {
        OutputEntry {
            name: name.into(),
            hash: Hash([content; 32]),
            ..OutputEntry::empty()
        }
    }

    #[test]
    fn only_a_different_file_goes_below_its_rank() {
        let of_head = [file("a", 1), file("d/b", 1), file("zg-rank-2/a", 1)];
        let cases = [
            (file("a", 1), 1, Place::Shared, "a"),
            (file("d/c", 1), 1, Place::Own, "d/c"),
            (file("d/b", 2), 1, Place::BelowRank, "zg-rank-1/d/b"),
            (file("d", 1), 1, Place::BelowRank, "zg-rank-1/d"),
            (file("a/b", 1), 1, Place::BelowRank, "zg-rank-1/a/b"),
            (file("a", 2), 2, Place::Taken, "zg-rank-2/a"),
        ];

        for (mut entry, rank, place, name) in cases {
            let mut names = MergedNames::new(of_head.iter());
            assert_eq!(names.add(&mut entry, rank), place, "{name}");
            assert_eq!(entry.name, name.as_bytes());
        }
    }
}
