//! What a member has done with its files and when, and whether a shared file system would have
//! given it something else. This file performs no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};

use wire::Instant;
use wire::path::as_path;

use crate::message::{Change, Complaint, EntryState};

#[derive(Default)]
pub(super) struct History {
    rank: u32,
    /// The entries that this member has changed.
    own: BTreeMap<PathBuf, OwnEntry>,
    /// Those whose state is not in `log` yet.
    recent: BTreeSet<PathBuf>,
    /// The changes for other members. Member 0 also passes on those that it has learnt of.
    log: Vec<Change>,
    /// The changes of the others, by name and rank.
    others: BTreeMap<(PathBuf, u32), EntryState>,
    /// Where these names lead on this member, if they are links here.
    targets: BTreeMap<PathBuf, PathBuf>,

    /// The last time at which each file was opened as it had been submitted.
    opened: BTreeMap<PathBuf, Instant>,
    /// The last time at which each of them was seen open.
    held: BTreeMap<PathBuf, Instant>,
    /// The last time at which each directory was listed.
    listed: BTreeMap<PathBuf, Instant>,
    /// The last listing of a directory after which a written entry of this `pattern` was read.
    gathered: BTreeMap<(PathBuf, Vec<u8>), Instant>,
    /// Nothing is known about these directories before these times.
    watched_late: BTreeMap<PathBuf, Instant>,
}

struct OwnEntry {
    state: EntryState,
    /// The last listing of its directory before it was written.
    listed_before: Option<Instant>,
    /// The last time at which it was read after it was written.
    read_at: Option<Instant>,
}

/// The worst comes first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Miss {
    /// The old copy was opened.
    Opened,
    /// A listing lacked the entry, and this member's own entries like it were then read.
    Gathered,
    /// Both have written it, this member has read its own, and one is removed. No merge will show
    /// that.
    Diverged,
    /// Its directory was not watched yet.
    Unwatched,
    /// A listing did not show the change. Python lists directories for each import.
    Listed,
}

/// A change of another member that this one has missed.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Finding {
    miss: Miss,
    name: PathBuf,
    writer: u32,
}

impl History {
    pub fn new(rank: u32) -> Self {
        Self {
            rank,
            ..Self::default()
        }
    }

    pub fn has_written(&self, name: &Path) -> bool {
        let own = self.own.get(name);
        own.is_some_and(|own| own.state.written_at.is_some())
    }

    /// From now on the file is the member's own, also if it has read the old one to write it.
    pub fn on_written(&mut self, name: PathBuf, earliest: Instant) {
        let listed_at = self.listed.get(directory_of(&name)).copied();
        self.opened.remove(&name);
        self.held.remove(&name);
        self.watched_late.remove(&name);

        let own = self.change(name, earliest);
        own.state.removed_at = None;
        if own.state.written_at.is_none() {
            own.state.written_at = Some(earliest);
            own.listed_before = listed_at;
        }
    }

    pub fn on_written_in_place(&mut self, name: PathBuf, earliest: Instant) {
        self.on_written(name.clone(), earliest);
        self.change(name, earliest).state.is_in_place = true;
    }

    pub fn on_removed(&mut self, name: PathBuf, earliest: Instant, latest: Instant) {
        self.change(name, earliest).state.removed_at = Some(latest);
    }

    fn change(&mut self, name: PathBuf, earliest: Instant) -> &mut OwnEntry {
        self.recent.insert(name.clone());
        self.own.entry(name).or_insert(OwnEntry {
            state: EntryState {
                changed_at: earliest,
                written_at: None,
                removed_at: None,
                is_in_place: false,
            },
            listed_before: None,
            read_at: None,
        })
    }

    pub fn on_opened(&mut self, name: PathBuf, at: Instant) {
        self.opened.insert(name, at);
    }

    /// A file that was opened as it had been submitted is still open, or has just been closed.
    pub fn on_held(&mut self, name: PathBuf, at: Instant) {
        self.held.insert(name, at);
    }

    pub fn on_listed(&mut self, directory: PathBuf, at: Instant) {
        self.listed.insert(directory, at);
    }

    pub fn on_watched_late(&mut self, directory: PathBuf, at: Instant) {
        self.watched_late.insert(directory, at);
    }

    /// A program has read a written file. It may have found it, or a directory above it, in a
    /// listing.
    pub fn on_read_back(&mut self, file: &Path, at: Instant) {
        if let Some(own) = self.own.get_mut(file) {
            own.read_at = Some(at);
        }

        for name in file.ancestors() {
            let directory = directory_of(name);
            if let Some(own) = self.own.get(name)
                && let Some(&listed_at) = self.listed.get(directory)
                && own.listed_before != Some(listed_at)
            {
                let kind = (directory.into(), pattern(name));
                self.gathered.insert(kind, listed_at);
            }
        }
    }

    /// A new directory was listed before it had a watch, so any of its files may have been read.
    pub fn on_listed_unwatched(&mut self, directory: &Path, at: Instant) {
        self.on_listed(directory.into(), at);
        let inside = below(&self.own, directory).map(|(name, _)| name.clone());
        for name in inside.skip(1).collect::<Vec<_>>() {
            self.on_read_back(&name, at);
        }
    }

    /// `target` is set if this member has a link of that name.
    pub fn learn(&mut self, change: Change, target: Option<PathBuf>) {
        if change.rank == self.rank {
            return;
        }

        let name = as_path(&change.name);
        self.others.insert((name.into(), change.rank), change.state);
        self.targets.extend(target.map(|it| (name.into(), it)));
        if self.rank == 0 {
            self.log.push(change);
        }
    }

    /// All changes that this member passes on. The list only grows.
    pub fn log(&mut self) -> &[Change] {
        for name in std::mem::take(&mut self.recent) {
            self.log.push(Change {
                state: self.own[&name].state,
                name: name.into_os_string().into_vec(),
                rank: self.rank,
            });
        }
        &self.log
    }

    /// The findings that no other member can excuse later.
    pub fn old_copies(&self) -> impl Iterator<Item = Finding> {
        self.find(|name, state| self.is_opened_after(name, state).then_some(Miss::Opened))
    }

    /// `has` is true for the entries that this member has now.
    pub fn findings(&self, has: impl Fn(&Path) -> bool) -> impl Iterator<Item = Finding> {
        let of_listings = self.find(move |name, state| self.miss_in_listing(name, state, &has));
        self.old_copies().chain(of_listings).chain(self.diverged())
    }

    fn diverged(&self) -> impl Iterator<Item = Finding> {
        self.others.iter().filter_map(|((name, writer), state)| {
            let own = self.own.get(name)?;
            let is_removed = own.state.removed_at.is_some() || state.removed_at.is_some();
            (is_removed && state.written_at? < own.read_at?).then(|| Finding {
                miss: Miss::Diverged,
                name: name.clone(),
                writer: *writer,
            })
        })
    }

    /// The files that this member has written, and no other.
    pub fn written_alone(&self) -> impl Iterator<Item = &PathBuf> {
        let foreign: BTreeSet<&PathBuf> = self.others.keys().map(|(name, _)| name).collect();
        let names = self.own.keys();
        names.filter(move |name| self.has_written(name) && !foreign.contains(name))
    }

    /// Tests each change of the others, unless this member has done the same.
    fn find(
        &self,
        test: impl Fn(&Path, EntryState) -> Option<Miss>,
    ) -> impl Iterator<Item = Finding> {
        let foreign = self.others.iter().filter(|((name, _), state)| {
            let is_removed_by_both = state.written_at.is_none() && self.own.contains_key(name);
            !self.has_written(name) && !is_removed_by_both
        });
        foreign.filter_map(move |((name, writer), state)| {
            Some(Finding {
                miss: test(name, *state)?,
                name: name.clone(),
                writer: *writer,
            })
        })
    }

    fn is_opened_after(&self, name: &Path, state: EntryState) -> bool {
        let real = self.targets.get(name).map_or(name, PathBuf::as_path);
        let held_at = self.held.get(real).filter(|_| state.is_in_place);
        let opened_at = below(&self.opened, real).map(|(_, at)| at);
        opened_at.chain(held_at).any(|at| state.changed_at < *at)
    }

    fn miss_in_listing(
        &self,
        name: &Path,
        state: EntryState,
        has: impl Fn(&Path) -> bool,
    ) -> Option<Miss> {
        let directory = directory_of(name);
        let is_gone = |at: &Instant| state.removed_at.is_some_and(|it| it < *at);
        let is_there = |at: &Instant| state.written_at.is_some_and(|it| it < *at) && !is_gone(at);
        let is_lacking = |at: &Instant| is_there(at) && !has(name);

        let gathered_at = self.gathered.get(&(directory.into(), pattern(name)));
        if gathered_at.is_some_and(is_lacking) {
            return Some(Miss::Gathered);
        }

        let watched_at = self.watched_late.get(directory);
        if watched_at.is_some_and(|at| state.changed_at < *at) {
            return Some(Miss::Unwatched);
        }

        let listed_at = self.listed.get(directory)?;
        let is_left = state.removed_at.is_some() && state.changed_at < *listed_at && has(name);
        (is_lacking(listed_at) || is_left).then_some(Miss::Listed)
    }
}

impl Finding {
    /// `rank` is the member that has missed the change.
    pub fn complaint(&self, rank: usize) -> Complaint {
        let writer = self.writer;
        let path = shown(&self.name);
        let path = path.display();

        let (what, fix) = match self.miss {
            Miss::Opened => (
                format!("has opened the old '{path}', which member {writer} has changed"),
                ". Without it, change the file before the job, or on every member",
            ),
            Miss::Gathered => (
                format!(
                    "has listed a directory and read its own new files there, but not '{path}' of \
                     member {writer}"
                ),
                ". Without it, combine them after the job. Files for only one member belong in \
                 /tmp, or in a directory that no program lists",
            ),
            Miss::Diverged => (
                format!(
                    "has read its own '{path}', without what member {writer} has written there"
                ),
                "",
            ),
            Miss::Unwatched => (
                format!("may have missed that member {writer} has changed '{path}'"),
                "",
            ),
            Miss::Listed => (
                format!("has listed a directory without the change of member {writer} to '{path}'"),
                "",
            ),
        };
        Complaint {
            text: format!("member {rank} {what}. Members share written files only with --cwd{fix}"),
            is_failure: self.miss <= Miss::Gathered,
        }
    }
}

/// The entry with this name, and those inside it.
pub(super) fn below<'a, T>(
    entries: &'a BTreeMap<PathBuf, T>,
    top: &'a Path,
) -> impl Iterator<Item = (&'a PathBuf, &'a T)> {
    let from_top = entries.range(top.to_owned()..);
    from_top.take_while(move |(name, _)| name.starts_with(top))
}

fn directory_of(name: &Path) -> &Path {
    name.parent().unwrap_or(name)
}

/// What the names of the parts of one result have in common: the extension, or else the name, each
/// without its digits.
fn pattern(name: &Path) -> Vec<u8> {
    let common = name.extension().or(name.file_name()).unwrap_or_default();
    let bytes = common.as_bytes().iter().copied();
    bytes.filter(|byte| !byte.is_ascii_digit()).collect()
}

/// The path by which the user knows a name.
pub(super) fn shown(name: &Path) -> PathBuf {
    let mut parts = name.iter();
    let start = match parts.next().and_then(|top| top.to_str()) {
        Some("out") => "$ZG_OUTPUT_DIR",
        Some("view") => "/",
        _ => "",
    };
    Path::new(start).join(parts)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Member 0, after member 1 has written this file at the time 10.
    fn after_change_of(name: &str) -> History {
        let mut other = History::new(1);
        other.on_written(name.into(), Instant(10));

        let mut history = History::new(0);
        history.learn(other.log()[0].clone(), None);
        history
    }

    fn misses(history: &History, has_it: bool) -> Vec<Miss> {
        let findings = history.findings(|_| has_it);
        findings.map(|finding| finding.miss).collect()
    }

    #[test]
    fn a_copy_is_old_from_the_change_until_the_member_writes_it() {
        let mut history = after_change_of("work/model");
        history.on_opened("work/model".into(), Instant(9));
        history.on_opened("work/model2".into(), Instant(11));
        assert_eq!(misses(&history, true), []);

        history.on_opened("work/model".into(), Instant(11));
        assert_eq!(misses(&history, true), [Miss::Opened]);

        history.on_written("work/model".into(), Instant(12));
        assert_eq!(misses(&history, true), []);
    }

    #[test]
    fn a_listing_fails_only_if_it_may_have_led_to_a_similar_file() {
        let mut history = after_change_of("work/rank1");
        history.on_listed("work".into(), Instant(11));
        for name in ["work/rank0", "work/rank0/sum", "work/log"] {
            history.on_written(name.into(), Instant(12));
        }
        history.on_read_back("work/rank0/sum".as_ref(), Instant(14));
        assert_eq!(misses(&history, false), [Miss::Listed]);

        history.on_listed("work".into(), Instant(13));
        history.on_read_back("work/log".as_ref(), Instant(14));
        assert_eq!(misses(&history, false), [Miss::Listed]);

        history.on_read_back("work/rank0/sum".as_ref(), Instant(14));
        assert_eq!(misses(&history, false), [Miss::Gathered]);
    }
}
