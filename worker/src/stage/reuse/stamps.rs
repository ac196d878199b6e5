//! Fingerprints the paths of the worker that a cached run may read without being traced: the inputs
//! that it uses in place, the paths in its row, and its program.
//!
//! Names, sizes and times stand in for contents. They are taken before the program starts, so a
//! file that changes during the run causes a later miss.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use content::reads::{Access, Read};
use job::{is_in_tmp, is_of_system};
use parking_lot::Mutex;
use wire::path::as_path;
use wire::{DependencyKind, EntryKind, Hash};

use super::CachedRun;
use super::keys::KeyHasher;
use super::reads::unknown_reads;
use super::visible::{VisibleFiles, names_in};
use crate::host::environment::default_search_path;
use crate::plan::chunk::Chunk;
use crate::plan::places::in_place_directory_of;
use crate::stage::source::workspace::StagedWorkspace;

/// Maximum number of entries below a path that is compared. A run that names a larger directory is
/// not reused.
const ENTRIES_MAX: usize = 100_000;

/// The entries of a directory.
type Names = Arc<BTreeSet<Vec<u8>>>;

/// The paths of the worker that one run names.
#[derive(Debug, Default)]
pub(super) struct NamedPaths {
    /// The stamps of the inputs, their siblings and the program, sorted.
    pub(super) reads: Vec<Read>,
    /// The real paths of the inputs.
    pub(super) inputs: Vec<PathBuf>,
}

impl NamedPaths {
    /// For a run whose paths cannot be examined, which therefore matches no other run.
    pub(super) fn unknown() -> Self {
        Self {
            reads: unknown_reads(Access::Machine),
            inputs: Vec::new(),
        }
    }
}

/// What the runs of a job have found out about large directories. All methods need the permissions
/// of the job's user.
#[derive(Debug, Default)]
pub(super) struct Stamps {
    /// The stamp of each directory, which is taken once; `None` = too large to compare.
    directories: Mutex<BTreeMap<PathBuf, Option<Hash>>>,
    /// The names in the directories of inputs, by the directory's modification time.
    listings: Mutex<BTreeMap<PathBuf, (Option<SystemTime>, Names)>>,
}

impl Stamps {
    /// Finds and stamps the paths that a run names.
    pub(super) fn of_run(&self, cached: CachedRun<'_>, visible: &VisibleFiles) -> NamedPaths {
        let run = cached.chunk;
        if run.plan.is_project_only || run.job.spec.is_transfer() || !job::can_reuse(&run.job.spec)
        {
            return NamedPaths::default();
        }

        // A chunk that waits for one chunk of another job must see what that one has written.
        let mut after = run.job.spec.start.after.iter();
        let follows_chunks = after.any(|it| it.kind == DependencyKind::Each);
        let fresh = Self::default();
        let known = if follows_chunks { &fresh } else { self };

        let machine = Machine {
            run,
            workspace: cached.workspace,
            is_traced: cached.machine.is_some(),
            visible,
        };
        let mut stamped = BTreeSet::from_iter(machine.program());
        let mut inputs = BTreeSet::new();
        for path in machine.inputs() {
            let real = visible.find(&path).map(|(real, _)| real);
            for path in [path].iter().chain(&real) {
                stamped.extend(known.siblings_of(path, visible));
            }
            inputs.extend(real.filter(|real| machine.can_show(real)));
        }

        let mut reads = Vec::new();
        for path in stamped {
            reads.push(Read {
                access: Access::Machine,
                found: known.stamp(&path, visible),
                path: path.into_os_string().into_vec(),
            });
        }
        reads.sort();

        NamedPaths {
            reads,
            inputs: inputs.into_iter().collect(),
        }
    }

    /// A path and the files beside it with the same stem. Programs find an index such as
    /// `ref.fa.fai`, `ref.dict` or `ref.1.bt2` in that way.
    fn siblings_of(&self, path: &Path, visible: &VisibleFiles) -> Vec<PathBuf> {
        let mut paths = vec![path.to_owned()];
        let Some((directory, stem)) = path.parent().zip(path.file_stem()) else {
            return paths;
        };
        let Some((real, found)) = visible.find(directory) else {
            return paths;
        };

        let prefix = [stem.as_bytes(), b"."].concat();
        let names = self.listing(&real, found.modified().ok());
        let names = names.range(prefix.clone()..);
        for name in names.take_while(|name| name.starts_with(&prefix)) {
            if visible.has(&real.join(as_path(name))) {
                paths.push(directory.join(as_path(name)));
            }
        }
        paths
    }

    fn listing(&self, real: &Path, modified: Option<SystemTime>) -> Names {
        if let Some((listed_at, names)) = self.listings.lock().get(real)
            && *listed_at == modified
        {
            return names.clone();
        }

        let names = Names::new(names_in(real));
        self.listings
            .lock()
            .insert(real.to_owned(), (modified, names.clone()));
        names
    }

    fn stamp(&self, path: &Path, visible: &VisibleFiles) -> Option<Hash> {
        if let Some(known) = self.directories.lock().get(path) {
            return *known;
        }

        let stamp = stamp_of(path, visible);
        if is_directory(path, visible) {
            self.directories.lock().insert(path.to_owned(), stamp);
        }
        stamp
    }
}

/// The worker's machine, as one run sees it.
struct Machine<'a> {
    run: &'a Chunk,
    workspace: Option<&'a StagedWorkspace>,
    /// True if the run reads the worker's own directories through the mount.
    is_traced: bool,
    visible: &'a VisibleFiles,
}

impl Machine<'_> {
    /// The paths of the worker that `--input` or a cell of the row names.
    fn inputs(&self) -> Vec<PathBuf> {
        if self.run.job.is_foreign {
            return Vec::new();
        }

        let values = self.run.values();
        let cache = self.run.job.spec.cache.iter();
        let mut typed = Vec::from_iter(cache.flat_map(|it| it.in_place_inputs.clone()));
        for input in self.run.local_inputs().filter(|it| it.to.is_none()) {
            typed.push(values.argument(&input.path));
        }

        // A directory in a cell may be meant for outputs, and only the trace notices a write.
        let is_input = |found: &fs::Metadata| !(self.is_traced && found.is_dir());
        for (_, cell) in &self.run.row.0 {
            if cell.starts_with(b"/") && self.finds(as_path(cell), is_input) {
                typed.push(cell.clone());
            }
        }

        let paths = typed.iter().filter_map(|it| self.resolve(as_path(it)));
        paths.filter(|path| self.has_data(path)).collect()
    }

    /// The command's program, if it is a file of the worker.
    fn program(&self) -> Option<PathBuf> {
        let spec = &self.run.job.spec;
        if spec.inputs.program.is_some() || !self.run.job.program.is_empty() {
            return None;
        }

        let mut arguments = self.run.values().arguments(&spec.command).into_iter();
        let name = spec.project.program.clone().or(arguments.next())?;
        if name.contains(&b'/') {
            let path = self.resolve(as_path(&name));
            return path.filter(|it| self.finds(it, fs::Metadata::is_file));
        }

        let chunk_search = spec.command.chunk_environment.get(&b"PATH"[..]);
        let search = chunk_search.map(|it| self.run.values().with_placeholders(it));
        let search = search.or_else(|| spec.command.environment.get(&b"PATH"[..]).cloned());
        let search = search.unwrap_or_else(default_search_path);

        for directory in search.split(|byte| *byte == b':') {
            let typed = as_path(directory).join(as_path(&name));
            match self.resolve(&typed) {
                Some(path) if self.finds(&path, is_program) => return Some(path),
                None if self.is_program_of_workspace(&typed) => return None,
                Some(_) | None => {}
            }
        }
        None
    }

    /// True if the run can see a file at this path that passes `test`.
    fn finds(&self, path: &Path, test: impl Fn(&fs::Metadata) -> bool) -> bool {
        self.visible.find(path).is_some_and(|(_, it)| test(&it))
    }

    fn is_program_of_workspace(&self, typed: &Path) -> bool {
        self.workspace.is_some_and(|staged| {
            let node = staged.workspace.find(&staged.resolve(typed)).node();
            let entry = node.map(|node| staged.workspace.entry(node.first));
            entry.is_some_and(|it| it.kind() == EntryKind::File && it.is_executable())
        })
    }

    /// Follows a path through the workspace. Returns `None` if it leads to the job's own files.
    fn resolve(&self, typed: &Path) -> Option<PathBuf> {
        let path = match self.workspace {
            Some(staged) => staged.resolve(&staged.spec.directory()?.join(typed)),
            None => Some(typed).filter(|it| it.is_absolute())?.to_owned(),
        };
        (!self.is_of_job(&path)).then_some(path)
    }

    /// True if the job brings its own files for a real path.
    fn is_of_job(&self, path: &Path) -> bool {
        let project = &self.run.job.spec.project;
        if project.mounts.iter().any(|it| path.starts_with(&it.path)) {
            return true;
        }

        match self.workspace {
            Some(_) if self.is_in_place(path) => false,
            Some(staged) => staged.spec.root_of(path).is_some(),
            None => project.in_project_dir(path).is_some(),
        }
    }

    fn is_in_place(&self, path: &Path) -> bool {
        let workspace = self.run.job.spec.project.workspace.as_ref();
        workspace.is_some_and(|it| in_place_directory_of(it, path).is_some())
    }

    /// False for the operating system, and for the private directories of a sandbox.
    fn has_data(&self, path: &Path) -> bool {
        let is_of_os = path.parent().is_none()
            || is_of_system(path)
            || path.starts_with("/var")
            || path.starts_with("/run");
        let is_visible = if is_in_tmp(path) {
            !self.run.plan.has_sandbox()
        } else {
            !is_of_os
        };
        is_visible || self.is_in_place(path)
    }

    /// True if a sandbox may mount a real path. A symlink of the worker can lead anywhere.
    fn can_show(&self, real: &Path) -> bool {
        self.has_data(real) && !self.is_of_job(real)
    }
}

fn is_directory(path: &Path, visible: &VisibleFiles) -> bool {
    visible.find(path).is_some_and(|(_, it)| it.is_dir())
}

fn is_program(file: &fs::Metadata) -> bool {
    file.is_file() && file.mode() & 0o111 != 0
}

/// Hashes the real path, size, time and executable bit of a file, or of all files below a
/// directory. Returns `None` if there are too many.
fn stamp_of(top: &Path, visible: &VisibleFiles) -> Option<Hash> {
    let mut key = KeyHasher::default();
    let mut visited = BTreeSet::new();
    let mut open = vec![top.to_owned()];

    for _ in 0..ENTRIES_MAX {
        let Some(path) = open.pop() else {
            return Some(key.finish());
        };
        key.add("path", &[path.as_os_str().as_bytes()]);

        let Some((real, found)) = visible.find(&path) else {
            continue;
        };

        if found.is_file() {
            let stamp = format!("{} {}.{}", found.len(), found.mtime(), found.mtime_nsec());
            key.add("file", &[real.as_os_str().as_bytes(), stamp.as_bytes()]);
            key.add("executable", &[&[is_program(&found).into()]]);
        } else if found.is_dir() {
            key.add("directory", &[real.as_os_str().as_bytes()]);
            if visited.insert(real.clone()) {
                open.extend(names_in(&real).iter().map(|it| path.join(as_path(it))));
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn hidden_files_are_neither_named_nor_stamped() {
        let directory = tempfile::tempdir().expect("a directory");
        let top = directory.path().canonicalize().expect("it exists");
        fs::create_dir(top.join("worker")).expect("created");
        symlink("worker", top.join("link")).expect("created");
        let visible = VisibleFiles {
            hidden: vec![top.join("worker"), top.join("a.key")],
            ..VisibleFiles::default()
        };
        let write = |names: &[&str], content| {
            for name in names {
                fs::write(top.join(name), content).expect("written");
            }
        };
        let stamps = || ["", "link", "worker/a.key"].map(|it| stamp_of(&top.join(it), &visible));
        write(&["a.key", "a.txt"], "1");
        let before = stamps();

        write(&["a.key", "worker/a.key"], "22");

        assert_eq!(stamps(), before);
        let siblings = |name| Stamps::default().siblings_of(&top.join(name), &visible);
        assert_eq!(siblings("a"), [top.join("a"), top.join("a.txt")]);
        assert_eq!(siblings("link/a"), [top.join("link/a")]);

        fs::create_dir(top.join("a")).expect("created");
        assert_eq!(siblings("a"), [top.join("a"), top.join("a.txt")]);

        write(&["a.txt"], "22");
        assert_ne!(stamps()[0], before[0]);
    }

    #[test]
    fn a_foreign_job_finds_only_the_software_of_the_system() {
        let directory = tempfile::tempdir().expect("a directory");
        let link = directory.path().join("sh");
        symlink("/bin/sh", &link).expect("created");
        let visible = VisibleFiles {
            is_foreign: true,
            ..VisibleFiles::default()
        };

        assert!(visible.find(Path::new("/bin/sh")).is_some());
        for path in [&link, Path::new("/etc/passwd"), Path::new("/usr/../etc")] {
            assert!(visible.find(path).is_none(), "{}", path.display());
        }
    }
}
