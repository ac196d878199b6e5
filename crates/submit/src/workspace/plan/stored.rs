//! Chooses the workspace files that are stored before the job is acknowledged.

use std::path::{Path, PathBuf};

use client::HINTS_LAYER_PATH;
use client::escape::quoted;
use client::quantity::size_text;
use client::report::Failure;
use client::request::Text;
use wire::job::MountKind;
use wire::workspace::{LAYERS_PATH, ROWS_LAYER_PATH, SOFTWARE_LAYER_PATH};

use super::{BUDGET, WorkspacePlanner};
use crate::local::LocalInput;
use crate::project::mount;
use crate::workspace::bytecode;
use crate::workspace::parts::{Part, SMALL_SIZE_MAX, divide, size_of_file};
use crate::workspace::records::Hints;
use crate::workspace::rules::{Rule, shipped_rules};
use crate::workspace::scan::EntryId;

/// If the user waits for the job, a part that is not stored is listed only if it has at most this
/// many entries.
const ATTENDED_LISTED_MAX: usize = 2_000;

impl WorkspacePlanner<'_> {
    pub(super) fn store_environments(&mut self, hints: &Hints) {
        let asked = hints.environments.iter().map(Text::as_path);
        let used = self.wanted.used.iter().map(PathBuf::as_path);
        for path in used.chain(asked) {
            self.store_environment(path, true);
        }

        // Members that wait for files could miss the deadline by which their programs must connect
        // to each other.
        let is_stored_now = !self.files.options.is_attended || self.request.nodes.is_some();
        for path in &self.wanted.active {
            self.store_environment(path, is_stored_now);
        }
        if !self.wanted.used.is_empty() {
            self.plan.project.architecture = Some(std::env::consts::ARCH.into());
        }
    }

    /// Each software environment has its own layer, which stays the same from job to job.
    fn store_environment(&mut self, path: &Path, is_stored_now: bool) {
        let Some(id) = self
            .follow(path)
            .filter(|id| self.scan[*id].verdict.rule == Rule::Send)
        else {
            return;
        };
        self.copy(id, path);
        if self.scan[id].is_present {
            return;
        }
        if !is_stored_now {
            self.is_partial = true;
            return;
        }

        let real = self.scan[id].path.clone();
        let shown = self.files.here.shown(&real);
        // A project may contain any program, so one is run here only if the user has activated its
        // environment.
        let untrusted = (!self.wanted.active.contains(path)).then_some(self.project_dir);
        bytecode::compile(&real, &shown, untrusted, self.files.notes);

        let number = (self.layers.len() + 1).to_string();
        let title = Some(shown);
        let layer = self.add_layer(
            &[SOFTWARE_LAYER_PATH, number.as_bytes()].concat(),
            &real,
            title,
        );
        self.scan.store_all(id, layer);
    }

    pub(super) fn store_inputs(&mut self, inputs: &[&LocalInput]) -> Result<(), Failure> {
        let layer = self.add_layer(&[LAYERS_PATH, b"inputs"].concat(), self.project_dir, None);
        for input in inputs {
            let path = self.files.here.path.join(&input.path);
            if let Some(id) = self.follow_input(&path)? {
                self.scan.store_all(id, layer);
                self.copy(id, &path);
            }
        }

        // A worker that copies the workspace gives each chunk only that chunk's own files from the
        // rows' layer.
        let files = self.files;
        for path in files.command.common.intersection(&files.chunks.sources) {
            if let Some(id) = self.follow_input(path)? {
                self.scan.store_all(id, layer);
            }
        }
        Ok(())
    }

    /// Fails unless a path may be uploaded. Returns `None` if the path is on the workers' shared
    /// file system.
    fn follow_input(&mut self, path: &Path) -> Result<Option<EntryId>, Failure> {
        let (Ok(id) | Err(id)) = self.scan.follow(path);
        let entry = &self.scan[id];
        if entry.verdict.rule == Rule::Shared {
            return Ok(None);
        }
        if entry.verdict.rule == Rule::Send && !entry.is_hidden && !entry.is_own_secret() {
            return Ok(Some(id));
        }
        Err(crate::project::refusal(&self.files.here.shown(path), entry))
    }

    pub(super) fn store_rows(&mut self) -> Result<(), Failure> {
        let layer = self.add_layer(ROWS_LAYER_PATH, self.project_dir, None);

        let mut outside = Vec::new();
        for path in &self.files.chunks.sources {
            let Some(id) = self.follow_input(path)? else {
                continue;
            };
            self.scan.store_all(id, layer);
            if self.files.chunks.at_own_paths.contains(path) {
                let typed = Some(path).filter(|it| {
                    self.files
                        .here
                        .in_project_dir(it, self.project_dir)
                        .is_none()
                });
                let real = Some(&self.scan[id].path).filter(|it| !it.starts_with(self.project_dir));
                outside.extend(typed.into_iter().chain(real).cloned());
            }
        }

        let directories = crate::project::chunk_directories(&outside, self.has_roots())?;
        let mounts = directories
            .iter()
            .map(|it| mount(it, MountKind::ChunkFiles));
        self.plan.project.mounts.extend(mounts);
        Ok(())
    }

    pub(super) fn store_project(&mut self) {
        let directory = &self.files.here.path;
        let is_attended = self.files.options.is_attended;
        let title = Some("the project".to_owned());
        let layer = self.add_layer(&[LAYERS_PATH, b"project"].concat(), self.project_dir, title);
        self.store_named(layer);

        let project = self
            .wanted
            .project
            .as_ref()
            .filter(|_| self.roots.project_dir.is_some());
        let Some(project) = project.and_then(|path| self.follow(path)) else {
            return self.store_modules(layer);
        };
        let bytes_max = if is_attended { BUDGET } else { u64::MAX };
        let parts = divide(&mut self.scan, project, directory, bytes_max);

        // git's state does not count, so that the other files get the whole budget.
        let mut space = BUDGET;
        for part in &parts.state {
            self.budget += part.bytes.min(BUDGET / 4);
            space += part.bytes.min(BUDGET / 4);
        }

        let mut left_bytes = 0;
        for part in parts.state.iter().chain(&parts.sources) {
            if !self.store_part(part, layer, &mut space) {
                self.left.extend(part.top);
                left_bytes += part.bytes;
            }
        }
        for part in &parts.objects {
            if !self.store_part(part, layer, &mut space) {
                self.left_objects.extend(part.top);
            }
        }
        if !is_attended && !self.left.is_empty() {
            let is_cut = parts.sources.iter().any(|part| part.is_cut);
            self.note_left(left_bytes, is_cut);
        }

        for id in parts
            .environments
            .into_iter()
            .filter(|_| self.request.image.is_none() || !is_attended)
        {
            let path = self.scan[id].path.clone();
            self.store_environment(&path, !is_attended);
        }
        self.store_modules(layer);

        self.left.extend(parts.withheld);
        for symlink in parts.symlinks {
            if self.leads_to_uncopied(symlink) {
                self.left.push(symlink);
            }
        }
    }

    /// Stores the small files with the settings of known software, such as `~/.gitconfig`. Programs
    /// read them as they start.
    pub(super) fn store_settings(&mut self) {
        let Some(home) = self.wanted.home.as_ref().filter(|_| self.has_roots()) else {
            return;
        };

        let layer = self.add_layer(&[LAYERS_PATH, b"settings"].concat(), home, None);
        for (_, inner) in shipped_rules().iter().filter(|it| it.0 == Rule::Send) {
            let path = home.join(inner);
            let is_setting = inner.starts_with(".config") || path.is_file();
            if is_setting && let Some(id) = self.follow(&path) {
                self.scan.store_all(id, layer);
            }
        }
    }

    /// Stores the files and directories that the command names.
    fn store_named(&mut self, layer: usize) {
        let command = &self.files.command;
        let mut foreign = Vec::new();
        for path in command.programs.iter().chain(&command.named) {
            let real = path.canonicalize().unwrap_or_default();
            let Some(id) = self.follow(path) else {
                let is_foreign = !self.roots.contains(&real) && self.can_cover(&real);
                if is_foreign && !self.files.options.rules.is_shared(&real) {
                    foreign.push(path);
                }
                continue;
            };

            let is_around = self.files.here.path.starts_with(&real);
            let is_own = real.starts_with(self.project_dir) && !is_around;
            if self.scan[id].metadata.is_file() {
                if self.scan.store(id, layer) {
                    self.copy(id, path);
                }
            } else if is_own && !self.files.options.is_attended {
                self.scan.store_all(id, layer);
            } else {
                self.scan.list(id);
            }
        }

        let is_warned = self.has_roots() && !self.request.no_sandbox;
        if let Some(path) = foreign.first().filter(|_| is_warned) {
            self.plan.notes.push(format!(
                "{} is outside your project and your home, so chunks see the worker's version; to send \
                 yours, add --input {}",
                path.display(),
                quoted(path)
            ));
        }
    }

    /// Stores a part if the budget allows. Returns false if the part would not fit even in the
    /// budget of `zg submit`, of which `space` is left.
    fn store_part(&mut self, part: &Part, layer: usize, space: &mut u64) -> bool {
        let is_attended = self.files.options.is_attended;
        let fits = !part.is_cut && part.bytes <= *space;
        if fits {
            *space -= part.bytes;
        }

        let is_large_file =
            part.directories.is_empty() && part.files.len() == 1 && part.bytes > SMALL_SIZE_MAX;
        let is_stored = fits && part.bytes <= self.budget && !(is_attended && is_large_file);
        if is_stored {
            self.budget -= part.bytes;
            for file in &part.files {
                self.scan.store(*file, layer);
            }
        }
        self.is_partial |= fits && !is_stored;

        // A listing lets the user change the other files of a directory while the job waits.
        let is_short = part.files.len() + part.directories.len() <= ATTENDED_LISTED_MAX;
        if is_stored || !part.is_cut && (is_short || !is_attended) {
            for directory in &part.directories {
                self.scan.list(*directory);
            }
            for file in &part.files {
                self.scan.show(*file);
            }
        }
        fits
    }

    fn note_left(&mut self, bytes: u64, is_cut: bool) {
        let amount = format!(
            "{}{}",
            if is_cut { "more than " } else { "" },
            size_text(bytes)
        );
        self.plan.notes.push(format!(
            "{amount} of the project were not stored ({}). If chunks read them, this computer must \
             stay on; to store them now, add --input",
            self.left_names()
        ));
    }

    /// Stores the directories outside the project from which interpreters import.
    fn store_modules(&mut self, layer: usize) {
        for path in &self.wanted.modules {
            let is_in_project = self.wanted.project.is_some() && path.starts_with(self.project_dir);
            let is_apart = !is_in_project && !self.wanted.is_above_user(path);
            let Some(id) = self.follow(path).filter(|_| is_apart) else {
                continue;
            };
            if self.scan[id].verdict.rule == Rule::Ask {
                if !self.files.options.is_attended {
                    self.plan.notes.push(format!(
                        "a chunk that imports from {} waits until you run: zg allow {}",
                        path.display(),
                        quoted(&self.scan[id].path)
                    ));
                }
                continue;
            }

            self.copy(id, path);
            if self.files.options.is_attended {
                self.is_partial = true;
            } else if !self.scan.store(id, layer) {
                let real = self.scan[id].path.clone();
                let mut space = BUDGET;
                self.budget = BUDGET;
                for part in divide(&mut self.scan, id, &real, BUDGET).sources {
                    self.store_part(&part, layer, &mut space);
                }
            }
        }
    }

    /// Stores the files that earlier jobs have requested. `others` are the hints of other commands,
    /// which only fill the rest of the budget.
    pub(super) fn store_hints(&mut self, hints: &Hints, others: &Hints) {
        let title = Some("files requested by earlier jobs".to_owned());
        let layer = self.add_layer(HINTS_LAYER_PATH, self.project_dir, title);
        self.settle();

        for path in &hints.listed {
            if let Some(id) = self.find_hinted(path) {
                self.scan.list(id);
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
        self.roots.contains(path).then(|| self.scan.find(path))?
    }
}
