//! Finds the outputs of a run: all files in the output directory, and the new or changed files in
//! the working directory. With `--output`, only matching files are taken from the working
//! directory.
//!
//! In a pattern, `*` and `?` match within a name, `**` crosses directories, and `{a,b}` matches
//! either.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ffi::OsStr;
use std::fs::Metadata;
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use content::PathPattern;
use wire::limit::PATH_SIZE_MAX;
use wire::result::OutputEntry;
use wire::{EntryKind, bytes_text};

use super::leftover::Leftovers;
use super::manifest::{OUTPUTS_MAX, PackManifest, components, shown};
use super::workspace::note_dropped;
use crate::area::{Area, check_time, joined, parent_of, path};

/// Maximum nesting of directories in the outputs.
const DEPTH_MAX: usize = 256;

/// An output whose content has not been read yet.
pub(super) struct FoundOutput<'a> {
    pub(super) entry: OutputEntry,
    pub(super) area: &'a Area,
    /// For a symlink that is replaced by a file: the symlink's target, and the real path of the
    /// file.
    pub(super) linked: Option<(Vec<u8>, PathBuf)>,
}

pub(super) struct Finder<'a, 'm> {
    pub(super) found: BTreeMap<Vec<u8>, FoundOutput<'a>>,
    /// Files of the working directory that have the name of a file in the output directory.
    pub(super) shadowed: Vec<FoundOutput<'a>>,
    pub(super) leftovers: Leftovers<'a>,
    pub(super) manifest: &'m mut PackManifest,
    /// True once `OUTPUTS_MAX` was exceeded.
    pub(super) is_full: bool,
    /// The workspace paths that the program has deleted.
    pub(super) deleted: Vec<PathBuf>,
    /// The hidden paths at which the program has written files.
    pub(super) hidden: BTreeSet<&'a Path>,
}

impl<'a> Finder<'a, '_> {
    /// Adds everything in an area.
    pub(super) fn add_all(&mut self, area: &'a Area) {
        let names = self.names_in(area, &area.prefix);
        self.add_trees(area, names);
    }

    /// Adds the files that match a pattern. Returns false if there are none.
    pub(super) fn add_matches(&mut self, area: &'a Area, pattern: &[u8]) -> bool {
        let mut names = match matches(area, pattern) {
            Ok(names) => names,
            Err(error) => {
                self.manifest
                    .fail(format!("--output '{}': {error}", bytes_text(pattern)));
                return true;
            }
        };
        let is_special = |name: &Vec<u8>| {
            area.metadata(name)
                .is_ok_and(|metadata| kind_of(&metadata).is_none())
        };
        for name in names.extract_if(.., |name| is_special(name)) {
            self.manifest.note(format!(
                "'{}' is not a regular file and is not kept",
                shown(&name)
            ));
        }
        let is_matched = names.iter().any(|name| !self.is_bare(area, name));
        self.add_trees(area, names);
        is_matched
    }

    /// Adds those of the deleted workspace paths whose directory in `area` is an output. An overlay
    /// shows no others, because only such directories are searched for its marks.
    pub(super) fn add_deleted_in_found(&mut self, area: &Area, paths: &[PathBuf]) {
        for path in paths {
            if let Some(origin) = &area.origin
                && let Some(name) = path.strip_prefix(origin).ok().and_then(Path::parent)
                && let Some(directory) = self.found.get(name.as_os_str().as_bytes())
                && std::ptr::eq(directory.area, area)
            {
                self.deleted.push(path.clone());
            }
        }
    }

    /// True for an input directory that the run has left nothing in. The overlay may have copied it
    /// up for an earlier chunk.
    fn is_bare(&self, area: &Area, name: &[u8]) -> bool {
        let work = self.leftovers.work_area(area);
        let inputs = work.and_then(|work| work.inputs.as_ref());
        if !inputs.is_some_and(|inputs| inputs.metadata(name).is_ok_and(|it| it.is_dir())) {
            return false;
        }

        area.names(name).is_ok_and(|mut children| {
            children.all(|child| child.is_ok_and(|it| self.is_bare(area, &joined(name, &it))))
        })
    }

    /// Adds `names` and everything below them, level by level, so that the deepest entries are
    /// omitted if there are too many.
    fn add_trees(&mut self, area: &'a Area, names: Vec<Vec<u8>>) {
        let mut directories = VecDeque::new();
        let mut names = names;
        loop {
            directories.extend(names.into_iter().filter(|name| self.add(area, name)));
            let Some(directory) = directories.pop_front().filter(|_| !self.is_full) else {
                return;
            };
            names = self.names_in(area, &directory);
        }
    }

    /// The sorted paths in a directory. A program may leave millions, so reading stops above the
    /// limit.
    fn names_in(&mut self, area: &Area, directory: &[u8]) -> Vec<Vec<u8>> {
        let read =
            check_time().and_then(|()| area.names(directory)?.take(OUTPUTS_MAX + 1).collect());
        let mut names: Vec<Vec<u8>> = read.unwrap_or_else(|error| {
            self.manifest.leave_out(
                &[path(directory).as_os_str().as_bytes(), b"/"].concat(),
                &error,
            );
            Vec::new()
        });
        if names.len() > OUTPUTS_MAX {
            let directory = shown(path(directory).as_os_str().as_bytes());
            self.manifest.fail(format!(
                "'{directory}/' is not kept completely: it has more than {OUTPUTS_MAX} files"
            ));
        }
        names.sort();
        names.iter().map(|name| joined(directory, name)).collect()
    }

    /// Adds one name. Returns true if it is a directory whose contents have to be added too.
    fn add(&mut self, area: &'a Area, name: &[u8]) -> bool {
        if self.is_full {
            return false;
        }

        let output = match self.describe(area, name) {
            Ok(Some(_)) if self.leftovers.is_working_directory(area, name) => return false,
            Ok(Some(_)) if self.leftovers.is_dropped(area, name) => {
                note_dropped(area, name, self.manifest);
                return false;
            }
            Ok(Some(entry)) if self.leftovers.contains(area, name, entry.kind) => return false,
            Ok(Some(entry)) => FoundOutput {
                entry,
                area,
                linked: None,
            },
            Ok(None) => return false,
            Err(error) => {
                self.manifest.leave_out(name, &error);
                return false;
            }
        };

        if let Some(hidden) = self.leftovers.hidden_path(area, name) {
            self.hidden.insert(hidden);
            return false;
        }

        let is_directory = output.entry.kind == EntryKind::Directory;
        if is_directory {
            self.find_deleted_in(area, name);
        }

        let below_file = |parent| {
            self.found
                .get(parent)
                .is_some_and(|known| known.entry.kind != EntryKind::Directory)
        };
        let is_below_file =
            std::iter::successors(Some(parent_of(name)), |parent| Some(parent_of(parent)))
                .take_while(|parent| !parent.is_empty())
                .any(below_file);
        match self.found.get(name) {
            // Two patterns match the same name, or two directories are merged.
            Some(known) if std::ptr::eq(known.area, area) => {}
            Some(_) if self.leftovers.order.scope.is_checkpoint() => self.shadowed.push(output),
            Some(known) if is_directory && known.entry.kind == EntryKind::Directory => {}
            Some(_) => self.shadowed.push(output),
            None if is_below_file => self.shadowed.push(output),
            None if self.found.len() == OUTPUTS_MAX => {
                self.is_full = true;
                self.manifest.fail(format!(
                    "'{}' and further files are not kept: a chunk can keep {OUTPUTS_MAX} files. \
                     Select the results with --output, or put them into an archive",
                    shown(name)
                ));
            }
            None => drop(self.found.insert(name.to_vec(), output)),
        }
        is_directory
    }

    fn find_deleted_in(&mut self, area: &Area, name: &[u8]) {
        let work = self.leftovers.work_area(area);
        let inputs = work.and_then(|work| work.inputs.as_ref());
        if let Some(inputs) = inputs {
            let deleted = self.leftovers.changes.deleted_in(area, inputs, name);
            self.deleted.extend(deleted);
        }
    }

    /// Returns `None` for an entry that has no content to keep.
    fn describe(&mut self, area: &Area, name: &[u8]) -> io::Result<Option<OutputEntry>> {
        check_time()?;
        if name.len() >= PATH_SIZE_MAX {
            return Err(io::Error::other(format!(
                "its path has {} bytes",
                name.len()
            )));
        }

        let metadata = area.metadata(name)?;
        let Some(kind) = kind_of(&metadata) else {
            if is_deleted_input(&metadata) {
                self.deleted.extend(area.origin_of(name));
            } else {
                self.manifest.note(format!(
                    "'{}' is not a regular file and is not kept",
                    shown(name)
                ));
            }
            return Ok(None);
        };
        if kind == EntryKind::Directory && components(name).count() > DEPTH_MAX {
            return Err(io::Error::other(format!(
                "it is nested more than {DEPTH_MAX} directories deep"
            )));
        }

        let mut target = Vec::new();
        if kind == EntryKind::Symlink {
            target = area.symlink_target(name)?;
        }
        if self.leftovers.order.scope.is_checkpoint() {
            target = area.portable_target(name, target);
        }
        Ok(Some(OutputEntry {
            target,
            ..entry(name, kind, &metadata)
        }))
    }

    /// Removes the input directories that contain no results.
    pub(super) fn drop_input_directories(&mut self) {
        let directories = self
            .found
            .values()
            .filter(|output| output.entry.kind == EntryKind::Directory);
        let of_inputs = directories.filter(|output| {
            self.leftovers
                .is_input_directory(output.area, &output.entry.name)
        });
        for name in of_inputs
            .rev()
            .map(|output| output.entry.name.clone())
            .collect::<Vec<_>>()
        {
            let below = [&name[..], b"/"].concat();
            if !self
                .found
                .range(below.clone()..)
                .next()
                .is_some_and(|(next, _)| next.starts_with(&below))
            {
                self.found.remove(&name);
            }
        }
    }

    /// Decides how to store each symlink. It stays a symlink if its target is kept too. Otherwise
    /// it is replaced by its target file, if that file belongs to the run. In a required area, the
    /// chunk fails if a symlink points to anything else that is deleted when the run ends.
    /// Elsewhere, a symlink within the workspace stays a symlink, as it would on the user's
    /// machine.
    pub(super) fn settle_symlinks(&mut self, areas: &[&Area], is_required: impl Fn(&Area) -> bool) {
        let is_symlink = |output: &&FoundOutput<'_>| {
            output.entry.kind == EntryKind::Symlink && output.area.prefix.is_empty()
        };
        let symlinks: Vec<Vec<u8>> = self
            .found
            .values()
            .filter(is_symlink)
            .map(|symlink| symlink.entry.name.clone())
            .collect();
        if symlinks.is_empty() {
            return;
        }

        let roots: Vec<(&Area, PathBuf)> = areas
            .iter()
            .filter_map(|area| Some((*area, area.real_path()?)))
            .collect();
        for name in symlinks {
            let area = self.found[&name].area;
            let target = self.found[&name].entry.target.clone();
            let next = area.resolve(&name, &target, false);
            let last = area.resolve(&name, &target, true);
            let kept = next
                .iter()
                .chain(&last)
                .find_map(|(real, _)| self.kept_name(real, &roots));

            let output = self.found.get_mut(&name).expect("found above");
            match (kept, last) {
                (Some(kept), _) => output.entry.target = relative(&name, &kept),
                (None, Some((real, _))) if area.is_in_workspace(&real) && !is_required(area) => {
                    // An absolute target may be a path of the slot.
                    let own = area.real_path().filter(|_| target.starts_with(b"/"));
                    if let Some(inner) = own.and_then(|own| real.strip_prefix(own).ok()) {
                        output.entry.target = relative(
                            &name,
                            path(inner.as_os_str().as_bytes()).as_os_str().as_bytes(),
                        );
                    }
                }
                (None, Some((real, metadata))) if metadata.is_file() && area.is_of_run(&real) => {
                    output.entry = entry(&name, EntryKind::File, &metadata);
                    output.linked = Some((target, real));
                }
                (None, last)
                    if is_required(area)
                        && area.is_fleeting(&target, last.as_ref().map(|it| &*it.0)) =>
                {
                    let name = shown(&name);
                    let target = shown(&target);
                    self.manifest.fail(format!(
                        "'{name}' is a symlink to '{target}', which is not kept. Move or copy it"
                    ));
                }
                (None, _) => {
                    let name = shown(&name);
                    let target = shown(&target);
                    self.manifest.note(format!(
                        "the symlink '{name}' points to '{target}', which is not among the results"
                    ));
                }
            }
        }
    }

    /// The name under which the file with this real path is kept.
    fn kept_name(&self, real: &Path, roots: &[(&Area, PathBuf)]) -> Option<Vec<u8>> {
        roots.iter().find_map(|(area, root)| {
            let name = real.strip_prefix(root).ok()?.as_os_str().as_bytes();
            let is_it = |known: &FoundOutput<'_>| {
                std::ptr::eq(known.area, *area) || known.entry.kind == EntryKind::Directory
            };
            self.found
                .get(name)
                .is_some_and(is_it)
                .then(|| name.to_vec())
        })
    }
}

/// Returns the sorted paths that match a pattern. If a directory matches, its contents are not
/// listed. A pattern matches nothing if it leaves the area or passes through a symlink.
fn matches(area: &Area, pattern: &[u8]) -> io::Result<Vec<Vec<u8>>> {
    let text = str::from_utf8(pattern).map_err(|_| io::Error::other("it is not UTF-8"))?;
    if text.starts_with('/') || text.split('/').any(|name| name == "..") {
        return Ok(Vec::new());
    }

    let text = text.trim_start_matches("./").trim_end_matches('/');
    let matcher = PathPattern::new(text).map_err(io::Error::other)?;
    // A pattern without `**` cannot match below its own depth.
    let names: Vec<&str> = text.split('/').collect();
    let depth_max = if text.contains("**") {
        DEPTH_MAX
    } else {
        names.len()
    };

    // Start in the directory that the pattern names without wildcards: the working directory may be
    // a large home directory.
    let start = literal_directory(&names);
    if area.is_disposable {
        // Listing a directory restores the permissions that are needed to enter the next one.
        for (end, _) in start.match_indices('/') {
            let _ = area.names(&start.as_bytes()[..end]);
        }
    }

    let mut found = Vec::new();
    let mut waiting = vec![start.as_bytes().to_vec()];
    while let Some(directory) = waiting.pop().filter(|_| found.len() <= OUTPUTS_MAX) {
        let names = match area.names(&directory) {
            Ok(names) => names,
            // As in a shell, wildcards skip the directories of other users.
            Err(error)
                if error.kind() == ErrorKind::PermissionDenied && directory != start.as_bytes() =>
            {
                continue;
            }
            Err(error)
                if matches!(
                    error.raw_os_error(),
                    Some(libc::ENOENT | libc::ENOTDIR | libc::ELOOP)
                ) =>
            {
                continue;
            }
            Err(error) => return Err(error),
        };

        for name in names {
            check_time()?;
            let name = joined(&directory, &name?);
            if matcher.matches(OsStr::from_bytes(&name)) {
                if !area
                    .metadata(&name)
                    .is_ok_and(|metadata| is_deleted_input(&metadata))
                {
                    found.push(name);
                }
            } else if components(&name).count() < depth_max
                && area.metadata(&name).is_ok_and(|it| it.is_dir())
            {
                waiting.push(name);
            }
        }
    }

    found.sort();
    Ok(found)
}

/// The directory formed by the components of a pattern before its first wildcard.
fn literal_directory(names: &[&str]) -> String {
    names[..names.len() - 1]
        .iter()
        .copied()
        .take_while(|name| !PathPattern::has_wildcard(name))
        .collect::<Vec<_>>()
        .join("/")
}

/// True for a whiteout: the special file with which an overlay records that an input was deleted.
pub(super) fn is_deleted_input(metadata: &Metadata) -> bool {
    metadata.file_type().is_char_device() && metadata.rdev() == 0
}

fn kind_of(metadata: &Metadata) -> Option<EntryKind> {
    match metadata.file_type() {
        kind if kind.is_file() => Some(EntryKind::File),
        kind if kind.is_dir() => Some(EntryKind::Directory),
        kind if kind.is_symlink() => Some(EntryKind::Symlink),
        _ => None,
    }
}

fn entry(name: &[u8], kind: EntryKind, metadata: &Metadata) -> OutputEntry {
    let modified_ns =
        i128::from(metadata.mtime()) * 1_000_000_000 + i128::from(metadata.mtime_nsec());
    OutputEntry {
        name: name.to_vec(),
        kind,
        length: if kind == EntryKind::File {
            metadata.len()
        } else {
            0
        },
        mode: metadata.mode() & 0o777,
        modified_ns: modified_ns.clamp(0, u64::MAX.into()) as u64,
        ..OutputEntry::empty()
    }
}

/// The relative target for a symlink at `from` that points to `to`. Both paths are relative to the
/// same directory.
fn relative(from: &[u8], to: &[u8]) -> Vec<u8> {
    let from: Vec<&[u8]> = components(from).collect();
    let to: Vec<&[u8]> = components(to).collect();
    let shared = from[..from.len() - 1]
        .iter()
        .zip(&to[..to.len() - 1])
        .take_while(|(one, other)| one == other)
        .count();
    let up = std::iter::repeat_n(&b".."[..], from.len() - 1 - shared);
    up.chain(to[shared..].iter().copied())
        .collect::<Vec<_>>()
        .join(&b'/')
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};

    use super::*;
    use crate::area::SymlinkScope;

    #[test]
    fn patterns_find_files_in_order_and_stay_inside() {
        let dir = tempfile::tempdir().expect("a directory");
        for name in [
            "b.txt",
            "a.txt",
            "sub/c.txt",
            "sub/d.log",
            "sub/deep/e.txt",
            "with space",
            "x.bam",
            "x.bai",
        ] {
            let path = dir.path().join(name);
            fs::create_dir_all(path.parent().expect("it has one")).expect("created");
            fs::write(path, "x").expect("written");
        }
        std::os::unix::fs::symlink("/etc", dir.path().join("link")).expect("created");
        let area = Area::new(
            File::open(dir.path()).expect("opened").into(),
            false,
            SymlinkScope::Sandbox {
                area: dir.path().into(),
                project_dirs: Vec::new(),
                roots: Vec::new(),
            },
        );
        let found = |pattern: &str| -> Vec<String> {
            matches(&area, pattern.as_bytes())
                .expect("a pattern")
                .iter()
                .map(|name| bytes_text(name))
                .collect()
        };
        assert_eq!(found("*.txt"), ["a.txt", "b.txt"]);
        assert_eq!(
            found("**/*.txt"),
            ["a.txt", "b.txt", "sub/c.txt", "sub/deep/e.txt"]
        );
        assert_eq!(found("*.{bam,bai}"), ["x.bai", "x.bam"]);
        assert_eq!(found("./*/?.*"), ["sub/c.txt", "sub/d.log"]);
        assert_eq!(found("sub/[a-c].txt"), ["sub/c.txt"]);
        assert_eq!(found("with space"), ["with space"]);
        assert_eq!(found("sub/"), ["sub"]);
        for nothing in [
            "*.png",
            "a.txt/*",
            "../*",
            "/etc/*",
            "link/passwd",
            "link/*",
            "[!a-x]*",
        ] {
            assert_eq!(found(nothing), [""; 0], "{nothing}");
        }
        matches(&area, b"{a").expect_err("an open brace");
    }
}
