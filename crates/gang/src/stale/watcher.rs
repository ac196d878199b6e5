//! Watches the directories of a member, and records in its history what programs do there.
//!
//! Listing a directory of the view may wait for the user's computer. So the worker names the first
//! directories, and others are added when any member has written to them.

use std::collections::BTreeMap;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use rustix::fs::inotify::ReadFlags;
use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};
use wire::Instant;
use wire::path::as_path;

use super::events::{Event, EventQueue};
use super::history::{History, below};
use crate::message::Change;
use crate::roster::MemberFiles;

const PROJECT_DIR: &str = "work";
const TOPS: [&str; 3] = [PROJECT_DIR, "out", "view"];
/// Directories whose readers notice by themselves that a file is old or missing.
const CACHES: [&str; 2] = [".git", "__pycache__"];
/// Changes count as this much earlier, because the clocks of members differ by the time of a
/// message.
const CLOCK_ERROR: Duration = Duration::from_millis(10);

pub(super) struct Watcher {
    files: MemberFiles,
    /// False if the current and the written files are one directory.
    has_overlay: bool,
    queue: Arc<EventQueue>,
    pub history: History,
    pub clock: GangClock,
    /// The modification time of a file from the start of the member.
    started_at: (i64, i64),
    /// The time of the last search for directories that are not watched.
    searched_at: Instant,

    names: BTreeMap<i32, PathBuf>,
    watched: BTreeMap<PathBuf, Origin>,
    /// For each created directory.
    unseen: BTreeMap<PathBuf, UnseenStart>,
    /// The files of the view that programs have open.
    open: BTreeMap<PathBuf, OpenFile>,
}

/// Why a directory is watched.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Origin {
    /// Nothing had run yet.
    Start,
    /// A program has just created it.
    Created,
    /// Some member has written to it.
    Written,
}

/// The moment in which a new directory had no watch. Only its parent reports what happened then.
struct UnseenStart {
    until: Instant,
    /// True if one of those events is from the agent's own walk.
    has_own_listing: bool,
}

struct OpenFile {
    since: Instant,
    /// Then its modification time does not show a change, as after `cp -p`.
    has_new_attributes: bool,
}

/// Converts the times of this machine. It is never behind a message that it has received, so the
/// order of events across a `zg on` is exact.
#[derive(Default)]
pub(super) struct GangClock {
    ahead: Duration,
    /// The latest time in a message.
    received: Instant,
}

impl GangClock {
    pub fn time(&self, local: Instant) -> Instant {
        local + self.ahead
    }

    /// All events up to `now` must have been converted.
    pub fn receive(&mut self, sent_at: Instant, now: Instant) {
        self.ahead = self.ahead.max(sent_at.since(now));
        self.received = self.received.max(sent_at);
    }

    fn time_of_change(&self, earliest: Instant) -> Instant {
        (self.time(earliest) - CLOCK_ERROR).max(self.received)
    }
}

impl Watcher {
    /// `new_file` was written just now.
    pub fn new(
        mut files: MemberFiles,
        queue: Arc<EventQueue>,
        rank: usize,
        new_file: &fs::Metadata,
    ) -> io::Result<Self> {
        let listed = std::mem::take(&mut files.listed);
        let now = queue.clock.now();
        let mut watcher = Self {
            has_overlay: device_of(&files.current)? != device_of(&files.written)?,
            unseen: BTreeMap::new(),
            files,
            queue,
            history: History::new(rank as u32),
            clock: GangClock::default(),
            started_at: modified_at(new_file),
            searched_at: now,
            names: BTreeMap::new(),
            watched: BTreeMap::new(),
            open: BTreeMap::new(),
        };

        for top in TOPS {
            watcher.add_tree(top.into(), Origin::Start, now)?;
        }
        for name in listed {
            watcher.add_watch(Path::new(&name), Origin::Start)?;
        }
        Ok(watcher)
    }

    pub fn take_events(&mut self) -> io::Result<()> {
        for event in self.queue.take()? {
            self.on_event(&event)?;
        }
        Ok(())
    }

    /// Completes the history with the changes for which there has been no event.
    pub fn catch_up(&mut self) -> io::Result<()> {
        let since = std::mem::replace(&mut self.searched_at, self.queue.clock.now());
        self.take_events()?;

        for (name, mut file) in std::mem::take(&mut self.open) {
            if self.is_modified(&name) {
                self.history.on_written_in_place(name, file.since);
            } else {
                let at = self.clock.time(self.searched_at);
                self.history.on_held(name.clone(), at);
                file.since = file.since.max(self.clock.time_of_change(self.searched_at));
                self.open.insert(name, file);
            }
        }

        // Without an overlay, the walk at the start has found all directories.
        if self.has_overlay {
            for top in TOPS {
                let at = self.clock.time_of_change(since);
                self.add_tree(top.into(), Origin::Written, at)?;
            }
        }
        Ok(())
    }

    /// Takes the change of another member, and watches its directory.
    pub fn learn(&mut self, change: Change) -> io::Result<()> {
        let at = self.clock.time_of_change(self.searched_at);
        let directories: Vec<&Path> = as_path(&change.name).ancestors().skip(1).collect();
        for directory in directories.into_iter().rev().skip(1) {
            if !self.watched.contains_key(directory) && self.has_overlay {
                self.add_tree(directory.into(), Origin::Written, at)?;
            }
        }

        let target = self.target_of(as_path(&change.name));
        self.history.learn(change, target);
        Ok(())
    }

    /// The name at which a relative link points. Events name only that.
    fn target_of(&self, link: &Path) -> Option<PathBuf> {
        let directory = link.parent().filter(|it| self.watched.contains_key(*it))?;

        let mut target = directory.to_owned();
        for part in &self.current(link).read_link().ok()? {
            if part == ".." {
                target.pop().then_some(())?;
            } else {
                target.push(part);
            }
        }
        Some(target)
    }

    /// True if this member has such an entry.
    pub fn has(&self, name: &Path) -> bool {
        self.current(name).symlink_metadata().is_ok()
    }

    /// The name of a program that no other member has.
    pub fn own_program(&self) -> Option<&PathBuf> {
        self.history.written_alone().find(|name| {
            let file = self.current(name).symlink_metadata();
            file.is_ok_and(|it| it.is_file() && it.mode() & 0o100 != 0)
        })
    }

    fn on_event(&mut self, event: &Event) -> io::Result<()> {
        let Some(directory) = self.names.get(&event.watch).cloned() else {
            return Ok(());
        };
        let is = |flags| event.flags.intersects(flags);
        let used_at = self.clock.time(event.latest);
        let changed_at = self.clock.time_of_change(event.earliest);

        let Some(name) = event.entry.as_ref().map(|entry| directory.join(entry)) else {
            if is(ReadFlags::OPEN) {
                self.history.on_listed(directory, used_at);
            } else if is(ReadFlags::IGNORED) {
                self.names.remove(&event.watch);
            }
            return Ok(());
        };

        if is_cache(&name) {
            return Ok(());
        }
        if is(ReadFlags::CREATE | ReadFlags::MOVED_TO) {
            self.history.on_written(name.clone(), changed_at);
            if is(ReadFlags::ISDIR) {
                // A search may have found it before this event.
                if self.watched.get(&name) == Some(&Origin::Written) {
                    self.forget(&name);
                }
                self.add_tree(name, Origin::Created, changed_at)?;
            }
        } else if is(ReadFlags::DELETE | ReadFlags::MOVED_FROM) {
            self.forget(&name);
            if is(ReadFlags::ISDIR) && is(ReadFlags::MOVED_FROM) {
                self.history.on_listed(name.clone(), used_at);
            }
            self.history.on_removed(name, changed_at, used_at);
        } else if !is(ReadFlags::ISDIR) {
            self.on_use(name, event.flags, changed_at, used_at);
        } else if is(ReadFlags::OPEN)
            && let Some(unseen) = self.unseen.get_mut(&name)
            && event.earliest < unseen.until
            && !std::mem::take(&mut unseen.has_own_listing)
        {
            self.history.on_listed_unwatched(&name, used_at);
        }
        Ok(())
    }

    fn on_use(&mut self, name: PathBuf, flags: ReadFlags, earliest: Instant, latest: Instant) {
        if self.history.has_written(&name) {
            if flags.contains(ReadFlags::CLOSE_NOWRITE) {
                self.history.on_read_back(&name, latest);
            }
        } else if flags.contains(ReadFlags::OPEN) {
            self.history.on_opened(name.clone(), latest);
            self.open.entry(name).or_insert(OpenFile {
                since: earliest,
                has_new_attributes: false,
            });
        } else if flags.contains(ReadFlags::ATTRIB) {
            let file = self.open.entry(name);
            file.and_modify(|file| file.has_new_attributes = true);
        } else {
            // Databases open files for writing that they only read.
            let file = self.open.remove(&name);
            let is_copied = file.as_ref().is_some_and(|it| it.has_new_attributes);
            if flags.contains(ReadFlags::CLOSE_WRITE) && (is_copied || self.is_modified(&name)) {
                let since = file.map_or(earliest, |file| file.since);
                self.history.on_written_in_place(name, since);
            } else {
                self.history.on_held(name, latest);
            }
        }
    }

    fn is_modified(&self, name: &Path) -> bool {
        let file = self.written(name).symlink_metadata();
        file.is_ok_and(|file| self.started_at <= modified_at(&file))
    }

    /// Watches a directory, and those below it that programs have written to. What they have
    /// written without a watch counts from `since`. They may remove any entry during the walk.
    fn add_tree(&mut self, top: PathBuf, origin: Origin, since: Instant) -> io::Result<()> {
        let mut directories = vec![top];
        while let Some(directory) = directories.pop() {
            if self.watched.get(&directory) == Some(&Origin::Created) {
                continue;
            }

            // It is opened before it is watched, or this would count as a program's listing.
            let entries = fs::read_dir(self.written(&directory));
            let has_missed = self.add_watch(&directory, origin)? && origin != Origin::Start;
            if !self.watched.contains_key(&directory) {
                continue;
            }

            for entry in entries.into_iter().flatten().flatten() {
                let name = directory.join(entry.file_name());
                let Ok(kind) = entry.file_type() else {
                    continue;
                };
                if kind.is_dir() {
                    directories.push(name.clone());
                }

                // An overlay marks a removed entry with a device.
                if has_missed && kind.is_char_device() {
                    self.history.on_removed(name, since, since);
                } else if has_missed && (origin == Origin::Created || !kind.is_dir()) {
                    self.history.on_written(name, since);
                }
            }
        }
        Ok(())
    }

    /// Returns true if the watch is new.
    fn add_watch(&mut self, directory: &Path, origin: Origin) -> io::Result<bool> {
        if self.watched.contains_key(directory) || self.is_skipped(directory) {
            return Ok(false);
        }
        let Some(watch) = self.queue.watch(&self.current(directory))? else {
            return Ok(false);
        };

        let now = self.queue.clock.now();
        match origin {
            Origin::Start => {}
            Origin::Written => self
                .history
                .on_watched_late(directory.into(), self.clock.time(now)),
            Origin::Created => {
                let unseen = UnseenStart {
                    until: now,
                    has_own_listing: !self.has_overlay,
                };
                self.unseen.insert(directory.into(), unseen);
            }
        }

        self.names.insert(watch, directory.into());
        self.watched.insert(directory.into(), origin);
        Ok(true)
    }

    /// True for a cache, for the folder as a part of the view, and for a mount, which may be
    /// shared.
    fn is_skipped(&self, directory: &Path) -> bool {
        if TOPS.iter().any(|top| directory == Path::new(top)) {
            return false;
        }
        if is_cache(directory) || directory == as_path(&self.files.project_dir) {
            return true;
        }

        // The parent may be a symlink to a shared directory.
        if !directory
            .parent()
            .is_some_and(|it| self.watched.contains_key(it))
        {
            return true;
        }

        let path = self.current(directory);
        let status = statx(CWD, path, AtFlags::SYMLINK_NOFOLLOW, StatxFlags::empty());
        status.is_ok_and(|it| it.stx_attributes.contains(StatxAttributes::MOUNT_ROOT))
    }

    fn forget(&mut self, removed: &Path) {
        self.open.remove(removed);
        let inside = below(&self.watched, removed).map(|(name, _)| name.clone());
        for name in inside.collect::<Vec<_>>() {
            self.watched.remove(&name);
            self.unseen.remove(&name);
        }
    }

    fn current(&self, name: &Path) -> PathBuf {
        self.path_in(&self.files.current, name)
    }

    fn written(&self, name: &Path) -> PathBuf {
        self.path_in(&self.files.written, name)
    }

    fn path_in(&self, root: &[u8], name: &Path) -> PathBuf {
        match name.strip_prefix(PROJECT_DIR) {
            Ok(inner) => as_path(root)
                .join(as_path(&self.files.project_dir))
                .join(inner),
            Err(_) => as_path(root).join(name),
        }
    }
}

fn is_cache(name: &Path) -> bool {
    let is_of_home = name.ends_with(".cache") && !name.starts_with(PROJECT_DIR);
    is_of_home || CACHES.iter().any(|cache| name.ends_with(cache))
}

fn device_of(directory: &[u8]) -> io::Result<u64> {
    Ok(as_path(directory).metadata()?.dev())
}

fn modified_at(file: &fs::Metadata) -> (i64, i64) {
    (file.mtime(), file.mtime_nsec())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_follows_a_message_is_later_whichever_clock_is_ahead() {
        for (sent_at, now) in [(9_000_000, 50), (50, 9_000_000), (50, 50)] {
            let mut clock = GangClock::default();
            clock.receive(Instant(sent_at), Instant(now));

            assert!(Instant(sent_at) < clock.time(Instant(now + 1)));
            assert!(Instant(sent_at) <= clock.time_of_change(Instant(now - 1)));
        }
    }
}
