//! Divides a project into the parts that are stored with a job if its budget allows.
//!
//! Tracked files form small parts of their own. Otherwise a directory is stored whole or not at all, so
//! that nothing is sent of a large data set that the job may not use.

use std::collections::BTreeMap;

use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use wire::path::{as_path, is_within};

use super::git;
use super::rules::Rule;
use super::scan::{EntryId, ReadLimit, SMALL_SIZE_MAX, Scan};

/// Minimum size that is counted for an entry, in bytes.
const ENTRY_SIZE_MIN: u64 = 256;
/// A part with more entries than this is not scanned completely.
const ENTRIES_MAX: usize = 200_000;
/// Maximum number of bytes in a part that has several tracked files.
const TRACKED_SIZE_MAX: u64 = 256 << 10;

#[derive(Default)]
pub(crate) struct Part {
    /// The part's first entry, after which it is named.
    pub top: Option<EntryId>,
    pub files: Vec<EntryId>,
    pub directories: Vec<EntryId>,
    pub bytes: u64,
    /// True if the scan stopped early, so that the part has more entries than were recorded.
    pub is_cut: bool,
}

#[derive(Default)]
pub(crate) struct ProjectParts {
    /// git's state, without its objects.
    pub state: Vec<Part>,
    /// The project's parts, most important first: near the current directory, tracked, small.
    pub sources: Vec<Part>,
    /// The parts that git ignores.
    pub ignored: Vec<Part>,
    pub objects: Vec<Part>,
    pub environments: Vec<EntryId>,
    /// The network mounts in the project, which were not entered.
    pub network_mounts: Vec<EntryId>,
}

struct Division<'a, 'b> {
    scan: &'a mut Scan<'b>,
    parts: ProjectParts,
    /// A part with more bytes than this is not scanned completely.
    bytes_max: u64,

    /// The topmost of the ignored entries and of git's objects that were found so far.
    ignored: Vec<EntryId>,
    objects: Vec<EntryId>,
}

/// Divides a project into parts. `repository` is that of a worktree, and `directory` is the current
/// directory. Files that are already stored are omitted.
pub(crate) fn divide(
    scan: &mut Scan<'_>,
    project: EntryId,
    repository: Option<EntryId>,
    directory: &Path,
    bytes_max: u64,
) -> ProjectParts {
    let mut division = Division {
        scan,
        parts: ProjectParts::default(),
        bytes_max,

        ignored: Vec::new(),
        objects: Vec::new(),
    };

    let tracked = division.find_tracked(project);
    let (mut git, others) = division.tops(project, directory);
    git.extend(repository);
    division.parts.state = division.parts_of(git);

    let directory = directory.as_os_str().as_bytes();
    let is_near =
        |scan: &Scan<'_>, id: EntryId| is_within(scan[id].path.as_os_str().as_bytes(), directory);
    for near in [true, false] {
        let files = tracked
            .iter()
            .filter(|file| is_near(division.scan, **file) == near);
        let parts = tracked_parts(division.scan, files);
        division.parts.sources.extend(parts);

        let tops = others
            .iter()
            .filter(|id| is_near(division.scan, **id) == near);
        let untracked = division.parts_of(tops.copied().collect());
        division.parts.sources.extend(untracked);
    }

    let ignored = std::mem::take(&mut division.ignored);
    division.parts.ignored = division.parts_of(ignored);

    let objects = std::mem::take(&mut division.objects);
    division.parts.objects = division.parts_of(objects);
    division.parts
}

pub(crate) fn size_of_file(scan: &Scan<'_>, file: EntryId) -> u64 {
    scan[file].metadata.len().max(ENTRY_SIZE_MIN)
}

fn tracked_parts<'a>(scan: &Scan<'_>, files: impl Iterator<Item = &'a EntryId>) -> Vec<Part> {
    let mut parts: Vec<Part> = Vec::new();
    for &file in files {
        let bytes = size_of_file(scan, file);
        match parts.last_mut() {
            Some(part) if part.bytes + bytes <= TRACKED_SIZE_MAX => {
                part.files.push(file);
                part.bytes += bytes;
            }
            Some(_) | None => parts.push(Part {
                top: Some(file),
                files: vec![file],
                bytes,
                ..Part::default()
            }),
        }
    }
    parts
}

impl Division<'_, '_> {
    /// Finds the tracked files. Returns those that could still be stored, smallest first.
    fn find_tracked(&mut self, project: EntryId) -> Vec<EntryId> {
        let tracked = &self.scan.policy.tracked;
        self.scan.read_ahead(&[project], ReadLimit::NONE, |entry| {
            tracked.has_any_below(&entry.path)
        });

        let Some(top) = &tracked.top else {
            return Vec::new();
        };

        // The files of a directory follow each other, so the directory is looked up only once.
        let paths = Vec::from_iter(tracked.paths().map(|path| {
            let slash = path.iter().rposition(|byte| *byte == b'/');
            path.split_at(slash.map_or(0, |slash| slash + 1))
        }));
        let mut files = Vec::with_capacity(paths.len());
        for run in paths.chunk_by(|first, second| first.0 == second.0) {
            if let Some(directory) = self.scan.find(&top.join(as_path(run[0].0))) {
                let names = run.iter().map(|(_, name)| *name);
                self.scan.mark_tracked(directory, names, &mut files);
            }
        }

        let scan = &*self.scan;
        files.retain(|id| scan[*id].can_be_sent() && !scan[*id].is_present);
        files.sort_by_cached_key(|id| scan[*id].metadata.len());
        files
    }

    /// The entries of the directories from the project down to the current one: `.git`, and the
    /// others that are not ignored.
    fn tops(&mut self, project: EntryId, directory: &Path) -> (Vec<EntryId>, Vec<EntryId>) {
        let mut git = Vec::new();
        let mut others = Vec::new();

        let mut open = vec![project];
        while let Some(above) = open.pop() {
            for id in self.scan.list(above).unwrap_or_default() {
                let entry = &self.scan[id];
                if directory.starts_with(&entry.path) {
                    open.push(id);
                } else if entry.path.ends_with(".git") {
                    git.push(id);
                } else if entry.verdict.is_ignored && !self.scan[above].verdict.is_ignored {
                    self.ignored.push(id);
                } else {
                    others.push(id);
                }
            }
        }
        (git, others)
    }

    /// Makes a part for each entry, except that all small files of a directory share one part. The
    /// smallest part is first.
    fn parts_of(&mut self, tops: Vec<EntryId>) -> Vec<Part> {
        let mut groups: BTreeMap<(EntryId, bool), Vec<EntryId>> = BTreeMap::new();
        for id in tops {
            let entry = &self.scan[id];
            let is_small = !entry.metadata.is_dir() && entry.metadata.len() <= SMALL_SIZE_MAX;
            let group = if is_small { entry.parent } else { id };
            groups.entry((group, is_small)).or_default().push(id);
        }

        let mut parts: Vec<Part> = groups.into_values().map(|it| self.measure(it)).collect();
        parts.retain(|part| part.top.is_some());
        parts.sort_by_key(|part| (part.bytes, part.top.map(|id| &self.scan[id].path)));
        parts
    }

    fn measure(&mut self, mut open: Vec<EntryId>) -> Part {
        self.read_ahead(&open);

        let mut part = Part::default();
        let mut count = 0;
        while let Some(id) = open.pop() {
            count += 1;
            if part.bytes > self.bytes_max || count > ENTRIES_MAX {
                part.is_cut = true;
                break;
            }

            let entry = &self.scan[id];
            let is_in_software = self.scan[entry.parent].verdict.is_software;
            let is_withheld = entry.is_hidden || entry.needs_consent();
            if is_withheld || entry.verdict.rule == Rule::Shared || entry.metadata.is_symlink() {
                continue;
            } else if entry.is_unvisited {
                self.parts.network_mounts.push(id);
            } else if entry.verdict.is_software && !is_in_software && entry.metadata.is_dir() {
                self.parts.environments.push(id);
            } else if entry.metadata.is_dir() {
                part.top.get_or_insert(id);
                part.directories.push(id);
                part.bytes += ENTRY_SIZE_MIN;
                open.extend(self.own_children(id));
            } else if !entry.is_present && !entry.is_tracked {
                part.top.get_or_insert(id);
                part.files.push(id);
                part.bytes += size_of_file(self.scan, id);
            }
        }
        part
    }

    /// Reads the directories of the part that begins with these entries.
    fn read_ahead(&mut self, tops: &[EntryId]) {
        let Some(top) = tops.first().map(|id| &self.scan[*id]) else {
            return;
        };
        let is_ignored = top.verdict.is_ignored;
        let is_of_objects = git::is_in_objects(&top.path);

        let limit = ReadLimit {
            entries: ENTRIES_MAX,
            bytes: self.bytes_max,
        };
        self.scan.read_ahead(tops, limit, |entry| {
            !entry.is_unvisited
                && !entry.verdict.is_software
                && entry.verdict.is_ignored == is_ignored
                && git::is_in_objects(&entry.path) == is_of_objects
        });
    }

    /// The entries of a directory that belong to its part.
    fn own_children(&mut self, directory: EntryId) -> Vec<EntryId> {
        let mut own = Vec::new();
        let is_of_objects = git::is_in_objects(&self.scan[directory].path);
        for id in self.scan.children(directory).unwrap_or_default() {
            let entry = &self.scan[id];
            if entry.metadata.is_dir() && !is_of_objects && git::is_in_objects(&entry.path) {
                self.objects.push(id);
            } else if entry.verdict.is_ignored && !self.scan[directory].verdict.is_ignored {
                self.ignored.push(id);
            } else {
                own.push(id);
            }
        }
        own
    }
}
