//! Selects the files of copy mode: the whole project, the job's inputs, and nothing else.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use client::escape::quoted;
use client::quantity::size_text;
use client::report::{Failure, listed};
use job::can_be_covered;
use wire::job::LayerKind;
use wire::path::UserPath;
use wire::workspace::JobWorkspace;

use super::{BUDGET, WorkspaceSelector};
use crate::local::LocalInput;
use crate::workspace::kinds::PathKind;
use crate::workspace::parts::divide;
use crate::workspace::rules::Rule;
use crate::workspace::scan::{CACHE_TAG, EntryId};
use crate::workspace::software::is_environment;

/// Maximum number of entries among which caches are searched. A larger project needs consent.
const SEARCHED_MAX: usize = 200_000;

/// Beyond this number of roots, the root of the home stands for the directories in it.
const ROOTS_IN_HOME_MAX: usize = 64;

impl WorkspaceSelector<'_> {
    /// Stores the copy, and returns each directory that moves into it, with its real path.
    pub(super) fn store_copy(
        &mut self,
        inputs: &[&LocalInput],
    ) -> Result<Vec<(PathBuf, PathBuf)>, Failure> {
        let wanted = self.wanted;
        let here = self.here;
        let mut copied =
            Vec::from_iter(self.here.project.iter().chain(&wanted.repository).cloned());
        copied.extend(inputs.iter().flat_map(|it| it.path.canonicalize()));
        copied.retain(|path| !self.kinds.is_in_place(path));
        self.refuse_missing_programs(&copied)?;

        let environments = wanted.used.iter().chain(&wanted.active);
        for environment in environments.flat_map(|it| it.canonicalize()) {
            if copied.iter().any(|it| environment.starts_with(it)) {
                self.store_environment(&environment);
            }
        }
        self.note_missing_environments(&copied);
        if self.request.is_cached() {
            self.note_uncompared_environments(inputs);
        }
        self.store_inputs(inputs)?;

        // A chunk gets only its own files of the rows' layer, but the whole project.
        let rows = self.add_layer(LayerKind::Rows, self.project_dir, None);
        let of_project = self.add_layer(LayerKind::ProjectRows, self.project_dir, None);
        self.store_rows(rows, of_project)?;
        self.store_whole_project()?;

        let mut moved = Vec::from_iter(here.typed_project_dir());
        moved.extend(inputs.iter().map(|input| here.absolute(&input.path)));
        if self.private_home().is_some() {
            moved.extend(
                self.here
                    .home
                    .iter()
                    .cloned()
                    .chain(here.typed_home.clone()),
            );
        }
        moved.extend(copied);
        Ok(self.roots_of_copy(moved))
    }

    fn roots_of_copy(&mut self, mut paths: Vec<PathBuf>) -> Vec<(PathBuf, PathBuf)> {
        paths.sort();

        let mut roots: Vec<(PathBuf, PathBuf)> = Vec::new();
        for path in paths {
            // An executor watches the roots in the home, but not the rest of the home.
            let is_new = roots.iter().all(|(above, real)| {
                let is_in_home = self.private_home() == Some(real) && *above != path;
                !path.starts_with(above) || is_in_home && roots.len() < ROOTS_IN_HOME_MAX
            });
            if is_new
                && path.is_dir()
                && can_be_covered(&path)
                && let Some(id) = self.follow(&path)
            {
                roots.push((path, self.scan[id].path.clone()));
            }
        }
        roots
    }

    /// Refuses a program that no worker can have, because it is in a home that will be empty.
    fn refuse_missing_programs(&self, copied: &[PathBuf]) -> Result<(), Failure> {
        let programs = self.files.command.started.iter();
        let paths = programs.flat_map(|it| [it.clone(), it.canonicalize().unwrap_or_default()]);
        let missing: Vec<PathBuf> = paths.filter(|it| self.is_missing(it, copied)).collect();
        let Some(program) = missing.first() else {
            return Ok(());
        };

        let mut hint = "To copy it too, add".to_owned();
        for input in BTreeSet::from_iter(missing.iter().map(|it| self.input_for(it))) {
            hint += &format!(" --input {}", quoted(input));
        }
        if let Some(fix) = &self.files.job.surroundings.sharing.mount_fix {
            hint += &format!("\n  To let workers mount your files, on their machines: {fix}");
        }
        Err(Failure::usage(format!(
            "{} is in your home, but in copy mode chunks get only the project and --input",
            program.display()
        ))
        .hint(hint))
    }

    /// Says which active environments chunks lack. A script would silently run the worker's
    /// programs of the same names.
    fn note_missing_environments(&mut self, copied: &[PathBuf]) {
        for environment in &self.files.job.surroundings.active_environments {
            if self.is_missing(environment, copied) {
                self.selection.notes.push(format!(
                    "the copy lacks your active environment. To copy it too, add --input {}",
                    quoted(environment)
                ));
            }
        }
    }

    /// Says which environments `--cache` cannot compare, because chunks use them in place and their
    /// reads are not recorded. Comparing a shared environment unasked could take minutes.
    fn note_uncompared_environments(&mut self, inputs: &[&LocalInput]) {
        let compared = Vec::from_iter(inputs.iter().flat_map(|it| it.path.canonicalize()));
        let environments = self.wanted.used.iter().chain(&self.wanted.active);
        let real: BTreeSet<PathBuf> = environments.flat_map(|it| it.canonicalize()).collect();

        for environment in real {
            let is_compared = compared.iter().any(|it| environment.starts_with(it));
            if is_environment(&environment) && self.kinds.is_in_place(&environment) && !is_compared
            {
                self.selection.notes.push(format!(
                    "in copy mode, --cache does not notice changes to your environment. To \
                     compare it too, add --input {}",
                    quoted(&environment)
                ));
            }
        }
    }

    /// True if a path is in a home that will be empty. A symlink at its end is not followed.
    fn is_missing(&self, path: &Path, copied: &[PathBuf]) -> bool {
        let directory = path.parent().and_then(|it| it.canonicalize().ok());
        let path = directory
            .unwrap_or_default()
            .join(path.file_name().unwrap_or_default());
        self.private_home()
            .is_some_and(|home| path.starts_with(home))
            && self.kinds.of(&path) == Some(PathKind::Workspace)
            && copied.iter().all(|it| !path.starts_with(it))
    }

    /// The path that `--input` must name to copy a program. For a symlink, that is its directory,
    /// because an input stands for its target.
    fn input_for<'p>(&'p self, program: &'p Path) -> &'p Path {
        let mut installations = self.wanted.used.iter();
        match installations.find(|it| program.starts_with(it)) {
            Some(installation) => installation,
            None if program.is_symlink() => program.parent().unwrap_or(program),
            None => program,
        }
    }

    fn store_whole_project(&mut self) -> Result<(), Failure> {
        let Some((project, repository)) = self.follow_project() else {
            return Ok(());
        };

        self.leave_out_caches(project);
        let parts = divide(
            &mut self.scan,
            project,
            repository,
            self.project_dir,
            BUDGET,
        );
        let mut all = parts.state;
        all.extend(parts.sources);
        all.extend(parts.ignored);
        all.extend(parts.objects);
        let bytes: u64 = all.iter().map(|part| part.bytes).sum();
        let is_cut = all.iter().any(|part| part.is_cut) || !parts.network_mounts.is_empty();
        let is_large = bytes > BUDGET || is_cut;
        if is_large && !self.scan[project].verdict.is_chosen {
            let largest = all
                .iter()
                .max_by_key(|part| part.bytes)
                .and_then(|it| it.top);
            let largest = parts.network_mounts.first().copied().or(largest);
            return Err(self.too_large(&self.scan[largest.unwrap_or(project)].path));
        }

        for id in parts.environments {
            let path = self.scan[id].path.clone();
            self.store_environment(&path);
        }
        let layer = self.add_project_layer();
        for top in [project].into_iter().chain(repository) {
            self.scan.store_all(top, layer);
        }
        Ok(())
    }

    /// Leaves the trees with a `CACHEDIR.TAG` out of the copy, unless the job names a path in them.
    fn leave_out_caches(&mut self, project: EntryId) {
        let files = self.files;
        let inputs = files
            .job
            .inputs
            .local
            .iter()
            .map(|input| self.here.absolute(&input.path));
        let of_command = files.command.named.iter().chain(&files.command.programs);
        let mut named = BTreeSet::from_iter(inputs);
        named.extend(of_command.chain(&files.chunks.sources).cloned());

        let mut names = Vec::new();
        let mut open = vec![project];
        let mut count = 0;
        while let Some(directory) = open.pop().filter(|_| count < SEARCHED_MAX) {
            for id in self.scan.children(directory).unwrap_or_default() {
                count += 1;
                let entry = &self.scan[id];
                let path = &entry.path;
                if !entry.metadata.is_dir() || entry.is_unvisited || !entry.is_stored_with_parent()
                {
                    continue;
                }
                if entry.verdict.is_software || entry.is_hidden || path.ends_with(".git") {
                    continue;
                }

                let first_named = named.range(path.clone()..).next();
                let is_named = first_named.is_some_and(|named| named.starts_with(path));
                if is_named || self.here.path.starts_with(path) || !path.join(CACHE_TAG).exists() {
                    open.push(id);
                } else {
                    names.push(self.here.shown(path));
                    self.scan.leave_out(id);
                }
            }
        }

        if !names.is_empty() {
            names.sort();
            let names = listed(names);
            self.selection.notes.push(format!(
                "the copy leaves out caches: {names}. To copy one, add it to --input"
            ));
        }
    }

    fn too_large(&self, largest: &Path) -> Failure {
        Failure::usage(format!(
            "in copy mode the whole project is uploaded, and more than {} needs your consent",
            size_text(BUDGET)
        ))
        .hint(format!(
            "To send it anyway: zg allow {}\n  To leave out {}, list it in .zgignore",
            quoted(self.project_dir),
            self.here.shown(largest)
        ))
    }

    /// Adds what a worker needs to make the copy to the description of a workspace.
    pub(super) fn describe_copy(&mut self, workspace: &mut JobWorkspace, inputs: &[&LocalInput]) {
        for path in self.linked_in_copy(inputs) {
            workspace.in_place.push(path.into());
        }
        workspace.environments = self.relocated();
        self.selection.left_out = self.left_out_of_copy();
    }

    /// The shared inputs and directories of rows. A symlink in the copy leads to each, so that
    /// relative paths such as `../data` work.
    fn linked_in_copy(&self, inputs: &[&LocalInput]) -> BTreeSet<PathBuf> {
        let here = self.here;
        let relative = inputs.iter().filter(|input| input.path.is_relative());
        let mut paths = BTreeSet::from_iter(relative.map(|input| here.absolute(&input.path)));

        let chunks = &self.files.chunks;
        for path in chunks.at_own_paths.iter().filter(|_| chunks.needs_own_path) {
            let parent = path.parent().filter(|it| !self.project_dir.starts_with(it));
            paths.insert(parent.unwrap_or(path).to_owned());
        }
        paths.retain(|path| self.kinds.is_in_place(path));
        paths
    }

    /// The private files and directories that the copy does not have.
    fn left_out_of_copy(&self) -> Vec<String> {
        let entries = self.scan.ids().map(|id| &self.scan[id]);
        let left = entries.filter(|entry| {
            let is_asked = entry.metadata.is_dir() && entry.verdict.rule == Rule::Ask;
            (entry.needs_consent() || is_asked) && self.scan[entry.parent].is_present
        });
        left.map(|entry| self.here.shown(&entry.path)).collect()
    }

    /// The copied files and directories whose text is adapted to the path of the copy.
    fn relocated(&self) -> Vec<UserPath> {
        let mut paths = self.environments.clone();
        // The `.git` of a worktree is a file with the absolute path of its repository.
        if self.wanted.repository.is_some() {
            paths.push(self.project_dir.join(".git"));
        }
        paths.into_iter().map(UserPath::from).collect()
    }
}
