//! Chooses the workspace files that are stored before the job is acknowledged.

use std::fs;
use std::path::{Path, PathBuf};

use client::escape::{printable_path, quoted};
use client::report::{Failure, LISTED_MAX, listed};
use client::request::Text;
use content::hash_bytes;
use content::reads::BYTECODE_DIRECTORY;
use wire::job::LayerKind;

use super::{BUDGET, WorkspaceSelector};
use crate::local::LocalInput;
use crate::mode::Caller;
use crate::select::chunk_files::{chunk_directories, unreachable_files};
use crate::workspace::environment_layer::{EnvironmentLayer, Recognition};
use crate::workspace::parts::{Part, divide, size_of_file};
use crate::workspace::records::Hints;
use crate::workspace::rules::{Rule, shipped_rules};
use crate::workspace::scan::{EntryId, LocalEntry, SMALL_SIZE_MAX};

/// If the user waits for the job, a part that is not stored is listed only if it has at most this
/// many entries.
const ATTENDED_LISTED_MAX: usize = 2_000;

impl WorkspaceSelector<'_> {
    /// Stores what the job is likely to need, so that fewer file requests are made.
    pub(super) fn store_early(
        &mut self,
        inputs: &[&LocalInput],
        hints_name: &str,
    ) -> Result<(), Failure> {
        let mut hints = Hints::load(hints_name);
        let mut other_hints = Hints::of_others(hints_name);
        if !self.mode.stores_little {
            hints.extend(std::mem::take(&mut other_hints));
        }

        self.store_environments(&hints);
        self.store_inputs(inputs)?;
        let rows = self.add_layer(LayerKind::Rows, self.project_dir, None);
        self.store_rows(rows, rows)?;
        let left = self.store_project([&hints, &other_hints]);
        self.store_settings();
        self.store_hints(&hints, &other_hints);

        if !self.mode.caller.is_attended() {
            self.note_left(left);
        }
        Ok(())
    }

    fn store_environments(&mut self, hints: &Hints) {
        let asked = hints.environments.iter().map(Text::as_path);
        let used = self.wanted.used.iter().map(PathBuf::as_path);
        for path in used.chain(asked) {
            self.store_environment(path);
        }

        // Members that wait for files could miss the deadline by which their programs must connect
        // to each other.
        if !self.mode.stores_little || self.request.nodes.is_some() {
            for path in &self.wanted.active {
                self.store_environment(path);
            }
        }
    }

    /// Each software environment has its own layer, which stays the same from job to job.
    pub(super) fn store_environment(&mut self, path: &Path) {
        let Some(id) = self.follow(path) else {
            return;
        };
        let real = self.scan[id].path.clone();
        if self.scan[id].verdict.rule != Rule::Send || self.environments.contains(&real) {
            return;
        }

        if !self.scan[id].is_present {
            let kind = LayerKind::Software(self.layers.len() + 1);
            let layer = self.add_layer(kind, &real, Some(self.here.shown(&real)));
            for outer in self
                .layers
                .iter_mut()
                .filter_map(|layer| layer.environment.as_mut())
            {
                if real.starts_with(outer.root()) {
                    outer.inner.push((&real).into());
                }
            }
            self.fill_environment(id, layer);
        }
        self.environments.push(real);
    }

    fn fill_environment(&mut self, top: EntryId, layer: usize) {
        let real = &self.scan[top].path;
        let environment = EnvironmentLayer {
            root: real.into(),
            inner: Vec::new(),
            is_trusted: self.wanted.trusted.contains(real),
            grants: self.grants.clone(),
        };

        // The layer makes the job's program executable.
        let fingerprint = self
            .scan
            .fingerprint(top, &self.files.command.local_program);
        let computer = self.files.job.surroundings.computer;
        let recognition =
            fingerprint.map_or_default(|found| environment.recognize(computer, found));
        match recognition {
            Recognition::Unchanged(_) => self.scan.reuse_all(top, layer),
            Recognition::Scanned(_) | Recognition::Unknown => self.scan.store_all(top, layer),
        }

        self.layers[layer].environment = Some(environment);
        self.layers[layer].recognition = recognition;
    }

    pub(super) fn store_inputs(&mut self, inputs: &[&LocalInput]) -> Result<(), Failure> {
        let layer = self.add_layer(LayerKind::Inputs, self.project_dir, None);
        for input in inputs {
            let path = self.here.path.join(&input.path);
            if !self.is_in_place(&path) {
                let id = self.follow_input(&path)?;
                self.scan.store_all(id, layer);
            }
        }
        Ok(())
    }

    /// True if chunks use an existing path in place, wherever its symlinks lead.
    pub(super) fn is_in_place(&self, path: &Path) -> bool {
        let real = path.canonicalize();
        real.is_ok_and(|real| self.kinds.is_in_place(&real))
    }

    /// Fails unless a path may be uploaded.
    fn follow_input(&mut self, path: &Path) -> Result<EntryId, Failure> {
        let (Ok(id) | Err(id)) = self.scan.follow(path);
        let entry = &self.scan[id];
        if entry.verdict.rule == Rule::Send && !entry.is_hidden && !entry.is_own_secret() {
            return Ok(id);
        }
        Err(crate::select::plain::refusal(&self.here.shown(path), entry))
    }

    /// Stores the files of the rows: those in the project in one layer, and the others in `rows`.
    pub(super) fn store_rows(&mut self, rows: usize, of_project: usize) -> Result<(), Failure> {
        let files = self.files;
        for path in &files.chunks.sources {
            let is_in_place = self.is_in_place(path);
            if is_in_place && !files.chunks.moved.contains(path) {
                continue;
            }

            let id = self.follow_input(path)?;
            let real = &self.scan[id].path;
            if files.chunks.at_own_paths.contains(path) && !is_in_place && !self.contains(real) {
                chunk_directories(std::slice::from_ref(real), self.request.image.is_none())?;
                return Err(unreachable_files());
            }

            let is_in_project = self.here.is_in_project(real);
            self.scan
                .store_all(id, if is_in_project { of_project } else { rows });
        }
        Ok(())
    }

    /// Stores as much of the project as the budget allows, apart from the files that git ignores.
    /// Returns the parts that it has not stored.
    fn store_project(&mut self, hints: [&Hints; 2]) -> Vec<Part> {
        let directory = &self.here.path;
        let stores_little = self.mode.stores_little;
        let layer = self.add_project_layer();
        self.store_named(layer);

        let Some((project, repository)) = self.follow_project() else {
            self.store_modules(layer);
            return Vec::new();
        };
        let bytes_max = if stores_little { BUDGET } else { u64::MAX };
        let parts = divide(&mut self.scan, project, repository, directory, bytes_max);

        // git's state does not count, so that the other files get the whole budget.
        for part in &parts.state {
            self.budget += part.bytes.min(BUDGET / 4);
        }

        let is_repository = self.here.is_in_repository();
        let is_on_demand = !is_repository && self.mode.caller.is_attended();
        if !is_repository && !is_on_demand {
            let directory = printable_path(self.project_dir);
            self.selection
                .notes
                .push(format!("storing the directory {directory} with the job"));
        }

        let mut left = Vec::new();
        for mut part in parts.state.into_iter().chain(parts.sources) {
            if is_on_demand {
                self.list_part(&part);
                part = self.known_files(&part, hints);
            }
            if !self.store_part(&part, layer) {
                left.push(part);
            }
        }
        for part in parts.objects.iter().filter(|_| !is_on_demand) {
            self.store_part(part, layer);
        }
        for part in parts.ignored {
            self.list_part(&part);
            if !self.store_bytecode(&part, layer) {
                left.push(part);
            }
        }
        left.extend(parts.network_mounts.into_iter().map(|id| Part {
            top: Some(id),
            is_cut: true,
            ..Part::default()
        }));

        for id in parts.environments.into_iter().filter(|_| !stores_little) {
            let path = self.scan[id].path.clone();
            self.store_environment(&path);
        }
        self.store_modules(layer);
        left
    }

    /// The files of a part that the job is known to need.
    fn known_files(&self, part: &Part, hints: [&Hints; 2]) -> Part {
        let mut known = Part::default();
        for file in &part.files {
            let entry = &self.scan[*file];
            let path = Text::from(&entry.path);
            let is_small = entry.metadata.len() <= SMALL_SIZE_MAX;
            let was_read = is_small && hints.iter().any(|hints| hints.files.contains(&path));

            if was_read || self.is_module_of_executor(entry) || self.was_stored(entry) {
                known.files.push(*file);
                known.bytes += size_of_file(&self.scan, *file);
            }
        }
        known
    }

    /// All processes of an executor must import the code from its start, so that is stored.
    fn is_module_of_executor(&self, file: &LocalEntry) -> bool {
        let mut searched = self.wanted.modules.iter();
        self.mode.caller == Caller::Live
            && file
                .path
                .extension()
                .is_some_and(|it| it == "py" || it == "so")
            && searched.any(|directory| file.path.starts_with(directory))
    }

    /// True if the cluster has this file from an earlier cached job. Only a stored file can be
    /// compared with what that job has read.
    fn was_stored(&self, file: &LocalEntry) -> bool {
        let inner = file
            .path
            .strip_prefix(self.project_dir)
            .unwrap_or(&file.path);
        self.files
            .job
            .surroundings
            .earlier_projects
            .iter()
            .any(|tree| {
                let found = tree.find_path(inner);
                let Some(earlier) = found.map(|position| &tree.entries()[position]) else {
                    return false;
                };

                let has_time = file.metadata.stamp.modified == earlier.modified();
                let has_content =
                    || fs::read(&file.path).is_ok_and(|bytes| hash_bytes(&bytes) == earlier.hash());
                earlier.length() == file.metadata.len() && (has_time || has_content())
            })
    }

    /// If a part is a `__pycache__`, stores the bytecode of the stored modules, and returns true.
    ///
    /// git ignores it, but an import reads it. The bytecode of other modules stays on this
    /// computer, like their source.
    fn store_bytecode(&mut self, part: &Part, layer: usize) -> bool {
        let is_cache = |id: &EntryId| self.scan[*id].path.ends_with(BYTECODE_DIRECTORY);
        let Some(cache) = part.top.filter(is_cache) else {
            return false;
        };

        let mut bytecode = Part::default();
        for file in &part.files {
            let module = self.scan[*file].path.file_prefix().unwrap_or_default();
            let name = Path::new(module).with_extension("py");
            let source = self.scan.child(self.scan[cache].parent, name.as_os_str());
            if source.is_some_and(|id| self.scan[id].is_present) {
                bytecode.files.push(*file);
                bytecode.bytes += size_of_file(&self.scan, *file);
            }
        }
        !part.is_cut && self.store_part(&bytecode, layer)
    }

    /// Stores the small files with the settings of known software, such as `~/.gitconfig`. Programs
    /// read them as they start.
    fn store_settings(&mut self) {
        let Some(home) = self
            .here
            .home
            .as_ref()
            .filter(|_| self.private_home().is_some())
        else {
            return;
        };

        // Few of these paths exist, which a listing shows without a lookup for each.
        for directory in self.rule_directories() {
            if let Some(id) = self.follow(&directory) {
                self.scan.children(id);
            }
        }

        let layer = self.add_layer(LayerKind::Settings, home, None);
        for (_, inner) in shipped_rules().iter().filter(|it| it.0 == Rule::Send) {
            let path = home.join(inner);
            if let Some(id) = self.follow(&path)
                && (inner.starts_with(".config") || self.scan[id].metadata.is_file())
                && !is_shell_startup(inner)
            {
                self.scan.store_all(id, layer);
            }
        }
    }

    /// Stores the files and directories that the command names.
    fn store_named(&mut self, layer: usize) {
        let command = &self.files.command;
        for path in command.programs.iter().chain(&command.named) {
            let Some(id) = self.follow(path) else {
                continue;
            };

            let real = &self.scan[id].path;
            // A cached job gets a shared file on demand, where the limit of uploads applies.
            if self.mode.kinds.is_in_place(real) && !real.starts_with(self.project_dir) {
                continue;
            }

            let is_around = self.here.path.starts_with(real);
            let is_own = real.starts_with(self.project_dir) && !is_around;
            if self.scan[id].metadata.is_file() {
                self.scan.store(id, layer);
            } else if is_own && !self.mode.stores_little {
                self.scan.store_all(id, layer);
            } else {
                self.scan.list(id);
            }
        }
    }

    /// Stores a part if the budget allows, and returns whether it did.
    fn store_part(&mut self, part: &Part, layer: usize) -> bool {
        let is_large_file =
            part.directories.is_empty() && part.files.len() == 1 && part.bytes > SMALL_SIZE_MAX;
        let is_deferred = self.mode.stores_little && is_large_file;
        if part.is_cut || part.bytes > self.budget || is_deferred {
            self.list_part(part);
            return false;
        }

        self.budget -= part.bytes;
        for directory in &part.directories {
            self.scan.list(*directory);
        }
        for file in &part.files {
            self.scan.store(*file, layer);
        }
        true
    }

    /// Lists a part that is not stored, so that the user can change its other files while the job
    /// waits.
    fn list_part(&mut self, part: &Part) {
        let is_short = part.files.len() + part.directories.len() <= ATTENDED_LISTED_MAX;
        if part.is_cut || self.mode.stores_little && !is_short {
            return;
        }

        for directory in &part.directories {
            self.scan.list(*directory);
        }
        for file in &part.files {
            self.scan.show(*file);
        }
    }

    /// Names the parts of the project that chunks can only get from this computer.
    fn note_left(&mut self, parts: Vec<Part>) {
        let mut names = Vec::new();
        for part in &parts {
            let files = part.files.iter().map(|id| &self.scan[*id]);
            let left = Vec::from_iter(files.filter(|it| !it.is_present && it.metadata.len() > 0));

            if part.directories.is_empty() && !part.is_cut {
                names.extend(left.iter().map(|it| &it.path));
            } else if part.is_cut || !left.is_empty() {
                names.extend(part.top.map(|id| &self.scan[id].path));
            }
        }
        if names.is_empty() {
            return;
        }

        let mut names = Vec::from_iter(names.into_iter().map(|path| self.here.shown(path)));
        // Many names below one directory, such as downloaded results, would hide the other names.
        if names.len() > LISTED_MAX {
            for name in names.iter_mut().filter(|it| !it.starts_with('/')) {
                name.truncate(name.find('/').unwrap_or(name.len()));
            }
            names.sort();
            names.dedup();
        }

        let names = listed(names);
        self.selection.reminder = Some(format!(
            "this computer must stay on if chunks read {names}; to upload that now, add --input"
        ));
    }

    /// Stores the directories outside the project from which interpreters import.
    fn store_modules(&mut self, layer: usize) {
        for path in &self.wanted.modules {
            let is_in_project = self.here.is_in_project(path);
            let is_apart = !is_in_project && !self.here.is_above_user(path);
            let Some(id) = self.follow(path).filter(|_| is_apart) else {
                continue;
            };
            if self.scan[id].verdict.rule == Rule::Ask {
                if !self.mode.caller.is_attended() {
                    self.selection.notes.push(format!(
                        "a chunk that imports from {} waits until you run: zg allow {}",
                        path.display(),
                        quoted(&self.scan[id].path)
                    ));
                }
                continue;
            }

            if !self.mode.stores_little && !self.scan.store(id, layer) {
                let real = self.scan[id].path.clone();
                self.budget = BUDGET;
                for part in divide(&mut self.scan, id, None, &real, BUDGET).sources {
                    self.store_part(&part, layer);
                }
            }
        }
    }

    /// Stores the files that earlier jobs have requested. `others` are the hints of other commands,
    /// which only fill the rest of the budget.
    fn store_hints(&mut self, hints: &Hints, others: &Hints) {
        let title = Some("files requested by earlier jobs".to_owned());
        let layer = self.add_layer(LayerKind::Hints, self.project_dir, title);

        for path in &hints.listed {
            if let Some(id) = self.find_hinted(path) {
                self.scan.list(id);
            }
        }
        for path in &hints.looked_up {
            if self.contains(path.as_path()) {
                self.scan.look_up(path.as_path());
            }
        }
        for path in &hints.files {
            if let Some(id) = self.find_hinted(path) {
                self.scan.store(id, layer);
            }
        }

        for path in &others.files {
            let id = self
                .find_hinted(path)
                .filter(|id| !self.scan[*id].is_present);
            let Some(id) = id else { continue };
            let size = size_of_file(&self.scan, id);
            if size <= self.budget.min(SMALL_SIZE_MAX) && self.scan.store(id, layer) {
                self.budget -= size;
            }
        }
    }

    fn find_hinted(&mut self, path: &Text) -> Option<EntryId> {
        let path = path.as_path();
        self.contains(path).then(|| self.scan.find(path))?
    }
}

/// True for a file such as `.bashrc`, which few programs read and which may hold secrets.
fn is_shell_startup(inner: &Path) -> bool {
    let name = inner.as_os_str().as_encoded_bytes();
    [&b".bash"[..], b".profile", b".z"]
        .iter()
        .any(|start| name.starts_with(start))
}
