//! Turns a page of results into changes to local files, and applies them.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use client::{Connection, ReadError, ResultEntry, SentFiles};
use wire::job::OutputRole;
use wire::path::{as_path, check_path};
use wire::workspace::JobWorkspace;
use wire::{EntryKind, bytes_text};

use super::destination::Destination;
use super::write::{Fetched, fetch_results};
use crate::workspace::protected::{ProtectedPaths, is_control_file, symlink_stays_in};

/// The changes for one page. The paths to change are relative to the destination if they are inside
/// it, and absolute otherwise.
#[derive(Default)]
pub(super) struct Plan {
    /// See `Destination::job`.
    job: (u64, Option<Arc<SentFiles>>),
    project: PathBuf,
    /// The paths to delete, each directory after its contents.
    deleted: Vec<PathBuf>,
    /// Results for a directory that `zg job get` creates or has created.
    refreshed: Vec<ResultEntry>,
    /// Results for the user's own directories.
    own: Vec<ResultEntry>,
    /// The directories and files that contain all changes outside the project.
    pub places: BTreeSet<PathBuf>,
    /// The directories of chunks, and of a graph's jobs, that `zg job get` creates or has created.
    pub made: BTreeSet<PathBuf>,
    /// The protected paths that are neither written nor deleted.
    pub left_out: BTreeSet<PathBuf>,
    /// The paths of `left_out` that are symlinks to something outside their project or place.
    pub leaving_symlinks: BTreeSet<PathBuf>,
    /// True if a file from outside the working directory is written below a `.zg/root`.
    pub has_root_files: bool,
    /// The deleted paths, if only some files are selected.
    pub not_deleted: BTreeSet<PathBuf>,
}

/// Who has created the directory to which a result is written.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Creator {
    User,
    /// `zg job get` has created the chunk's directory, in a destination of the user.
    ZgInUserDirectory,
    /// `zg job get` has created the whole destination.
    Zg,
}

pub(super) struct Planner<'a> {
    /// The real path of the destination.
    directory: &'a Path,
    /// Set if the job ran in `directory`.
    workspace: Option<&'a JobWorkspace>,
    applies_deletions: bool,
    protected: ProtectedPaths,
    plan: Plan,
}

impl<'a> Planner<'a> {
    pub(super) fn new(
        destination: &'a Destination,
        workspace: Option<&'a JobWorkspace>,
        applies_deletions: bool,
    ) -> Self {
        let directory = destination.directory();
        let project = workspace.and_then(JobWorkspace::project_dir);
        let project = project.unwrap_or(directory);
        Self {
            directory,
            workspace,
            applies_deletions,
            protected: ProtectedPaths::of_user(project),
            plan: Plan {
                job: destination.job.clone(),
                project: project.to_owned(),
                ..Plan::default()
            },
        }
    }

    pub(super) fn add(&mut self, mut result: ResultEntry, creator: Creator, is_untrusted: bool) {
        let is_directory = result.entry.kind == EntryKind::Directory;
        let is_in_place = self.workspace.is_some() && own_directory(&result).is_none();
        if check_path(result.path.as_bytes()).is_err() {
            self.plan.left_out.insert(result.path.to_path_buf());
            return;
        }

        let outside = match OutputRole::of(&result.entry.name) {
            OutputRole::Deleted(path) if is_in_place && !is_directory => {
                return self.add_deletion(path.to_owned());
            }
            OutputRole::Deleted(_) | OutputRole::Shadowed(_) => return,
            OutputRole::File(name) if is_directory && name == ".zg" => return,
            OutputRole::File(_) => None,
            OutputRole::Outside(path) => Some(path.to_owned()),
        };
        let outside_file = outside.as_ref().filter(|_| !is_directory);
        self.plan.has_root_files |=
            !is_in_place && outside_file.is_some_and(|path| !self.protected.is_setting(path));

        let is_harmless = match creator {
            Creator::User => false,
            Creator::ZgInUserDirectory => !self.can_affect_project(&result),
            Creator::Zg => true,
        };
        if is_harmless && !is_untrusted {
            return self.plan.refreshed.push(result);
        }

        let elsewhere = outside.filter(|_| is_in_place);
        if is_directory && elsewhere.as_deref().is_some_and(is_real_directory) {
            return;
        }
        let path = elsewhere.unwrap_or_else(|| self.directory.join(&result.path));

        let is_symlink = result.entry.kind == EntryKind::Symlink;
        let target = as_path(&result.entry.target);
        let leaves = is_symlink && !symlink_stays_in(&path, target, self.place_of(&path, false));
        if leaves && !self.protected.contains(&path) {
            return self.leave_out_symlink(path, target);
        }
        if !self.admit(&path, is_directory) {
            self.plan.left_out.extend((!is_directory).then_some(path));
            return;
        }

        if is_in_place && self.applies_deletions && self.has_changed_kind(&path, is_directory) {
            self.delete_tree(&path);
        }
        result.path = self.short(&path).into();
        match creator {
            Creator::User => self.plan.own.push(result),
            Creator::ZgInUserDirectory | Creator::Zg => self.plan.refreshed.push(result),
        }
    }

    pub(super) fn finish(self) -> Plan {
        self.plan
    }

    /// True if a result could make git run code, or `zg` upload other files, from anywhere in the
    /// project.
    fn can_affect_project(&self, result: &ResultEntry) -> bool {
        let inner = &result.path;
        let target = as_path(&result.entry.target);
        let leaves = result.entry.kind == EntryKind::Symlink
            && !symlink_stays_in(&self.directory.join(inner), target, &self.plan.project);
        leaves || inner.iter().any(is_control_file)
    }

    /// Handles a symlink that points outside its place. A later `--input` would upload its target.
    fn leave_out_symlink(&mut self, path: PathBuf, target: &Path) {
        if path.read_link().is_ok_and(|existing| existing == target) {
            return;
        }

        self.plan.leaving_symlinks.insert(path.clone());
        self.plan.left_out.insert(path);
    }

    /// Returns the project, or else the directory or file that stands for a path in the prompt.
    fn place_of<'p>(&'p self, path: &'p Path, is_directory: bool) -> &'p Path {
        match self.workspace {
            Some(it) if !path.starts_with(&self.plan.project) => {
                job::subject_of(it, path, is_directory, |_| false)
            }
            Some(_) | None => &self.plan.project,
        }
    }

    /// Returns true if a path may be changed, and records its place if that needs consent.
    fn admit(&mut self, path: &Path, is_directory: bool) -> bool {
        if self.directory.starts_with(path) || self.protected.contains(path) {
            return false;
        }
        // The user has named a path there.
        let is_temporary = self
            .workspace
            .is_some_and(|workspace| workspace.temporary.iter().any(|tmp| path.starts_with(tmp)));
        if path.starts_with(&self.plan.project) || is_temporary && self.protected.is_scratch(path) {
            return true;
        }

        // In copy mode, `..` leads to the copy of a shared directory.
        let is_in_workspace = self.workspace.is_some_and(|it| {
            let mut shared = it.shared.iter().chain(&it.in_place);
            it.root_of(path).is_some() || shared.any(|it| path.starts_with(it))
        });
        if is_in_workspace {
            let place = self.place_of(path, is_directory).to_owned();
            self.plan.places.insert(place);
        }
        is_in_workspace
    }

    fn short<'p>(&self, path: &'p Path) -> &'p Path {
        path.strip_prefix(self.directory).unwrap_or(path)
    }

    /// True if the job has replaced a directory with a file, or the reverse, and the local entry is
    /// still of the old kind. Results do not mark this as a deletion.
    fn has_changed_kind(&self, path: &Path, is_directory: bool) -> bool {
        let seen = self.plan.job.1.as_ref().and_then(|sent| sent.kind_at(path));
        seen.is_some_and(|kind| (kind == EntryKind::Directory) != is_directory)
            && is_real_directory(path) != is_directory
    }

    fn add_deletion(&mut self, path: PathBuf) {
        if self.applies_deletions {
            self.delete_tree(&path);
        } else {
            self.plan.not_deleted.insert(path);
        }
    }

    /// Plans to delete a local entry and everything below it.
    fn delete_tree(&mut self, path: &Path) {
        let Ok(found) = path.symlink_metadata() else {
            return;
        };
        // `.zg` has the files that earlier downloads have moved aside.
        if path.iter().any(|name| name == ".zg") || !self.admit(path, found.is_dir()) {
            self.plan.left_out.insert(path.to_owned());
            return;
        }

        if found.is_dir() {
            for entry in path.read_dir().into_iter().flatten().flatten() {
                self.delete_tree(&entry.path());
            }
        }
        self.plan.deleted.push(self.short(path).to_owned());
    }
}

impl Plan {
    /// Removes the changes outside the project.
    pub(super) fn drop_outside(&mut self) {
        let is_inside = |path: &Path| path.is_relative() || path.starts_with(&self.project);
        self.deleted.retain(|path| is_inside(path));
        self.own.retain(|result| is_inside(&result.path));
    }

    /// Deletes first, because a result may take the name of a deleted entry.
    pub(super) fn apply(
        &self,
        connection: &mut Connection,
        destination: &mut Destination,
        fetched: &mut Fetched,
    ) -> Result<(), ReadError> {
        destination.job = self.job.clone();

        for path in &self.deleted {
            match destination.delete(path) {
                Ok(()) => {}
                Err(error) if error.kind() == ErrorKind::AlreadyExists => {
                    fetched.conflicts.push(failure(path, "delete", &error));
                }
                Err(error) => fetched.failed.push(failure(path, "delete", &error).1),
            }
        }

        for (results, is_refreshed) in [(&self.refreshed, true), (&self.own, false)] {
            destination.is_refreshed = is_refreshed;
            fetch_results(connection, results, destination, fetched)?;
        }
        Ok(())
    }
}

/// The name of the directory of a result's chunk, or of its job in a graph.
pub(super) fn own_directory(result: &ResultEntry) -> Option<&OsStr> {
    let top = result.path.iter().next();
    top.filter(|_| result.path.as_bytes() != result.entry.name)
}

fn is_real_directory(path: &Path) -> bool {
    path.symlink_metadata().is_ok_and(|found| found.is_dir())
}

fn failure(path: &Path, verb: &str, error: &io::Error) -> (Vec<u8>, String) {
    let path = path.as_os_str().as_bytes();
    let why = format!("{}: cannot {verb}: {error}", bytes_text(path));
    (path.to_vec(), why)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use content::DirectoryHandle;
    use wire::result::OutputEntry;
    use wire::workspace::WorkspaceRoot;

    use super::*;

    /// Plans results with these names for the project `p`. `@` stands for the directory above it,
    /// and `NAME -> TARGET` is a symlink.
    fn plan(top: &Path, names: &[&str], applies_deletions: bool) -> Plan {
        plan_in(Creator::User, top, names, applies_deletions)
    }

    /// Like `plan`. Unless the user is the creator, the results go to the chunk directory `1`.
    fn plan_in(creator: Creator, top: &Path, names: &[&str], applies_deletions: bool) -> Plan {
        let prefix = if creator == Creator::User { "" } else { "1/" };
        let project = top.join("p");
        let root = top.as_os_str().as_bytes().to_vec();
        let workspace = JobWorkspace {
            project_dir: Some(project.clone().into()),
            roots: vec![WorkspaceRoot {
                path: root.clone().into(),
                real: root.into(),
            }],
            ..JobWorkspace::default()
        };
        let handle = DirectoryHandle::open(&project).expect("it exists");
        let destination = Destination::open(handle, &project, false);

        let mut planner = Planner::new(&destination, Some(&workspace), applies_deletions);
        for name in names {
            let (name, target, kind) = match name.split_once(" -> ") {
                Some((name, target)) => (name, target, EntryKind::Symlink),
                None => (*name, "", EntryKind::File),
            };
            let name = name.replace('@', &top.to_string_lossy()).into_bytes();
            let result = ResultEntry {
                path: [prefix.as_bytes(), &name].concat().into(),
                entry: OutputEntry {
                    name,
                    kind,
                    target: target.into(),
                    ..OutputEntry::empty()
                },
                place: None,
                is_match: false,
                chunk: 0,
                is_partial: false,
            };
            planner.add(result, creator, false);
        }
        planner.finish()
    }

    fn a_directory(files: &[&str]) -> (tempfile::TempDir, PathBuf) {
        let temporary = tempfile::TempDir::with_prefix("get").expect("a directory");
        let top = temporary.path().canonicalize().expect("it exists");
        for path in files.iter().map(|file| top.join(file)) {
            fs::create_dir_all(path.parent().expect("a parent")).expect("created");
            fs::write(path, "").expect("written");
        }
        (temporary, top)
    }

    #[test]
    fn one_chunk_deletes_a_directory_after_its_files_but_not_git_or_the_project() {
        let (_temporary, top) = a_directory(&["p/d/e/a", "p/d/.git/HEAD"]);
        let names = [".zg/deleted@/p/d", ".zg/deleted@/p", ".zg/deleted@/p/gone"];

        let one = plan(&top, &names, true);
        assert_eq!(one.deleted, ["d/e/a", "d/e", "d"].map(PathBuf::from));
        assert_eq!(one.left_out, [top.join("p"), top.join("p/d/.git")].into());
        assert!(one.places.is_empty());

        assert!(plan(&top, &names, false).deleted.is_empty());
    }

    #[test]
    fn a_symlink_out_of_the_project_is_left_out_unless_it_is_unchanged() {
        let (_temporary, top) = a_directory(&["p/file"]);
        std::os::unix::fs::symlink("/data/old", top.join("p/link")).expect("created");

        for (result, left_out) in [
            ("new -> /data/new", 1),
            ("file -> /data/new", 1),
            ("link -> /data/new", 1),
            ("link -> /data/old", 0),
        ] {
            let plan = plan(&top, &[result], true);
            assert!(plan.own.is_empty(), "{result}");
            assert_eq!(plan.left_out.len(), left_out, "{result}");
        }
    }

    #[test]
    fn a_chunk_directory_in_the_project_gets_no_git_and_no_symlink_that_leaves() {
        let (_temporary, top) = a_directory(&["p/a"]);
        let names = [
            ".settings",
            "near -> ../a",
            "out/.git/config",
            ".zgignore",
            "key -> /home/ann/.ssh/id",
        ];

        let in_project = plan_in(Creator::ZgInUserDirectory, &top, &names, false);
        let left_out = ["p/1/out/.git/config", "p/1/.zgignore", "p/1/key"];
        assert_eq!(in_project.left_out, left_out.map(|it| top.join(it)).into());
        assert_eq!((in_project.refreshed.len(), in_project.own.len()), (2, 0));

        let in_new_directory = plan_in(Creator::Zg, &top, &names, false);
        assert_eq!(in_new_directory.refreshed.len(), names.len());
    }

    #[test]
    fn changes_outside_the_project_need_consent_and_stay_in_the_workspace() {
        let (_temporary, top) = a_directory(&["p/a", "old/a"]);
        let names = [
            "b",
            ".zg/root@/out/b",
            ".zg/deleted@/old/a",
            ".zg/root/elsewhere/b",
            ".zg/root@/p/../b",
        ];

        let mut plan = plan(&top, &names, true);
        assert_eq!(plan.places, [top.join("old"), top.join("out")].into());
        assert_eq!((plan.own.len(), plan.deleted.len()), (2, 1));
        assert_eq!(plan.left_out.len(), 2);

        plan.drop_outside();
        assert_eq!((plan.own.len(), plan.deleted.len()), (1, 0));
    }
}
