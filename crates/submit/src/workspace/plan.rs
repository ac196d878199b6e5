//! Plans the workspace of a job: its roots, and the layers that are stored before the job is
//! acknowledged.

mod copying;
mod stored;

use std::collections::BTreeSet;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use client::report::Failure;
use client::{JobRequest, LISTING_LAYER_PATH};
use wire::job::{can_be_covered, is_of_system, without_dots};
use wire::workspace::{Copying, JobWorkspace, LAYERS_PATH, WorkspaceOrigin, WorkspaceRoot};

use super::places::{Roots, siblings_of};
use super::policy::UploadPolicy;
use super::records::{Hints, WorkspaceRecord, texts};
use super::rules::{Rule, shipped_rules};
use super::scan::{EntryId, Scan};
use super::software::prefix_of;
use super::wanted::WantedPaths;
use crate::local::LocalInput;
use crate::project::{JobFiles, PlannedTree, ProjectPlan, placed_inputs};

/// Maximum bytes of a project that are stored with a job. The first limit applies if the user waits
/// for the job, and the second to any other job.
const ATTENDED_BUDGET: u64 = 32 << 20;
const BUDGET: u64 = 256 << 20;

struct PlannedLayer {
    /// The layer's path among the job's inputs.
    path: Vec<u8>,
    /// The directory whose index has the hashes of the layer's files.
    root: PathBuf,
    title: Option<String>,
}

struct WorkspacePlanner<'a> {
    files: &'a JobFiles<'a>,
    request: &'a JobRequest,
    wanted: &'a WantedPaths,
    scan: Scan<'a>,
    roots: Roots,
    /// The real path of the project, or else of the current directory.
    project_dir: &'a Path,
    layers: Vec<PlannedLayer>,
    /// Bytes that may still be stored speculatively.
    budget: u64,
    /// The paths that a worker that cannot mount has to copy, in addition to the project directory.
    copied: BTreeSet<PathBuf>,
    /// The parts of the project that a worker that cannot mount would be missing, and the git
    /// objects that it can do without.
    left: Vec<EntryId>,
    left_objects: Vec<EntryId>,
    /// True if `zg submit` would store more.
    is_partial: bool,
    plan: ProjectPlan,
}

/// Plans the workspace of a job. Returns `None` if the current directory is hidden.
pub(crate) fn plan(
    request: &JobRequest,
    files: &JobFiles<'_>,
) -> Result<Option<ProjectPlan>, Failure> {
    let listed_at = node::Clock::new().wall();
    let directory = &files.here.path;
    let mut wanted = WantedPaths::find(request, &files.command, directory);
    let project_dir = wanted.project.clone().unwrap_or_else(|| directory.clone());

    let words = request.command.iter().chain(&request.shell);
    let mut words: Vec<&[u8]> = words.map(|word| &word.0[..]).collect();
    words.push(directory.as_os_str().as_bytes());
    let hints_name = Hints::name(files.options.computer, &project_dir, &words);
    let mut hints = Hints::load(&hints_name);
    let mut other_hints = Hints::of_others(&hints_name);
    if !files.options.is_attended {
        hints.extend(std::mem::take(&mut other_hints));
    }
    if request.image.is_none() {
        wanted.add_own_environments(directory);
    }

    let grants = grants_of(&wanted, files);
    let policy = UploadPolicy::new(&files.options.rules, &grants);
    let mut planner =
        WorkspacePlanner::new(request, files, &wanted, &project_dir, Scan::new(&policy)?);
    let is_hidden = planner
        .scan
        .follow(directory)
        .map_or(true, |id| planner.scan[id].is_hidden);
    if is_hidden && planner.roots.project_dir.is_some() {
        return Ok(None);
    }

    let (own, placed) = planner.sort_inputs();
    planner.add_roots(&own);
    planner.store_environments(&hints);
    planner.store_inputs(&own)?;
    planner.store_rows()?;
    planner.store_project();
    planner.store_settings();
    planner.store_hints(&hints, &other_hints);
    planner.list_surroundings(&placed);
    planner.leave_unwatched();
    if let Some(error) = planner.scan.error.take() {
        return Err(error.into());
    }

    let record = WorkspaceRecord {
        grants,
        hints: hints_name,
        ..planner.make_record()
    };
    let origin = WorkspaceOrigin {
        computer: files.options.computer,
        name: node::directory::host_name(),
        grants: record.save()?,
        listed_at,
    };
    planner.finish(origin, &placed).map(Some)
}

fn grants_of(wanted: &WantedPaths, files: &JobFiles<'_>) -> super::policy::Grants {
    let mut grants = wanted.to_grants();

    let matched = files.grant_inputs(&mut grants);

    let named = files.command.named.iter().chain(&files.command.programs);
    let named = named.filter(|path| path.is_file()).chain(&matched);
    grants.named = named.filter_map(|path| wanted.vouched(path)).collect();
    grants
}

impl<'a> WorkspacePlanner<'a> {
    fn new(
        request: &'a JobRequest,
        files: &'a JobFiles<'a>,
        wanted: &'a WantedPaths,
        project_dir: &'a Path,
        scan: Scan<'a>,
    ) -> Self {
        let mut roots = Roots::default();
        roots.project_dir = request.cwd.is_none().then(|| project_dir.to_owned());

        Self {
            files,
            request,
            wanted,
            scan,
            roots,
            project_dir,
            layers: Vec::new(),
            budget: if files.options.is_attended {
                ATTENDED_BUDGET
            } else {
                BUDGET
            },
            copied: BTreeSet::new(),
            left: Vec::new(),
            left_objects: Vec::new(),
            is_partial: false,
            plan: ProjectPlan::default(),
        }
    }

    /// False if programs see only the project directory.
    fn has_roots(&self) -> bool {
        self.request.image.is_none()
    }

    /// True for a path at which `--host-tmp` shows the worker's own files.
    fn is_of_worker(&self, path: &Path) -> bool {
        self.request.host_tmp && (path.starts_with("/tmp") || path.starts_with("/var/tmp"))
    }

    fn can_cover(&self, path: &Path) -> bool {
        can_be_covered(path) && !self.is_of_worker(path)
    }

    fn add_root(&mut self, path: &Path) {
        let real = path.canonicalize().unwrap_or_default();
        if self.has_roots() && !self.is_of_worker(path) && !self.is_of_worker(&real) {
            self.roots.add(path);
        }
    }

    fn add_layer(&mut self, path: &[u8], root: &Path, title: Option<String>) -> usize {
        self.layers.push(PlannedLayer {
            path: path.to_vec(),
            root: root.to_owned(),
            title,
        });
        self.layers.len() - 1
    }

    /// Follows a path, and returns its entry if that is in the workspace.
    fn follow(&mut self, path: &Path) -> Option<EntryId> {
        let real = path.canonicalize().ok()?;
        let found = self
            .roots
            .contains(&real)
            .then(|| self.scan.follow(path).ok())?;
        found.filter(|id| !self.scan[*id].is_hidden && self.scan[*id].verdict.rule != Rule::Shared)
    }

    /// Lists a directory, or its nearest existing ancestor.
    fn list(&mut self, directory: &Path) {
        let existing = directory.ancestors().find(|above| above.is_dir());
        if let Some(id) = existing.and_then(|path| self.follow(path)) {
            self.scan.list(id);
        }
    }

    /// Returns the inputs that keep their paths, and the inputs that get a new path in the working
    /// directory.
    fn sort_inputs(&self) -> (Vec<&'a LocalInput>, Vec<&'a LocalInput>) {
        let has_sandbox = self.has_roots() && !self.request.no_sandbox;
        self.files.options.inputs.iter().partition(|input| {
            let real = input.path.canonicalize().unwrap_or_default();
            let is_shown =
                real.starts_with(self.project_dir) || has_sandbox && self.can_cover(&real);
            input.is_unplaced && is_shown
        })
    }

    fn add_roots(&mut self, inputs: &[&LocalInput]) {
        let files = self.files;
        let wanted = self.wanted;
        let here = files.here;

        let mut paths = vec![self.project_dir.to_owned()];
        paths.extend(here.typed_project_dir(self.project_dir));
        paths.extend(here.typed.clone());
        paths.extend(std::env::home_dir().filter(|_| wanted.home.is_some()));
        paths.extend(wanted.project.iter().flat_map(|it| siblings_of(it)));

        paths.extend(inputs.iter().map(|input| here.path.join(&input.path)));
        paths.extend(files.chunks.sources.iter().cloned());
        paths.extend(files.command.local.iter().cloned());

        let software = wanted.used.iter().chain(&wanted.active);
        paths.extend(software.chain(&wanted.modules).cloned());
        for program in &wanted.programs {
            let real = program.canonicalize().unwrap_or_default();
            for path in [program, &real] {
                let prefix = prefix_of(path).filter(|it| can_be_covered(it));
                paths.push(prefix.unwrap_or(path).to_owned());
            }
        }

        let mut parents = BTreeSet::new();
        for path in paths {
            // Rows may have a million files in one directory.
            if path.is_dir()
                || path.is_symlink()
                || !path.parent().is_some_and(can_be_covered)
                || parents.insert(path.parent().map(Path::to_owned))
            {
                self.add_root(&path);
                self.add_root(&path.canonicalize().unwrap_or_default());
            }
        }
    }

    /// Lists the directories that programs search, and the directories that receive other inputs.
    fn list_surroundings(&mut self, placed: &[&LocalInput]) {
        let files = self.files;
        self.list(&files.here.path);
        for path in &self.wanted.searched {
            self.list(path);
        }

        let shared = files.options.rules.shared_paths().map(Path::to_owned);
        let targets = placed.iter().map(|input| &input.to);
        let targets = targets
            .chain(&files.options.stored)
            .chain(&files.chunks.targets);
        let mut targets: BTreeSet<PathBuf> = targets.map(|to| files.here.path.join(to)).collect();
        targets.extend(shared.chain(files.options.built.iter().map(|it| it.path().to_owned())));
        if let Some(home) = &self.wanted.home {
            targets.extend(shipped_rules().iter().map(|(_, inner)| home.join(inner)));
        }

        let parents: BTreeSet<&Path> = targets.iter().filter_map(|it| it.parent()).collect();
        for parent in parents {
            self.list(parent);
        }
        self.settle();
    }

    /// Lists the ancestors of all shown entries, and adds the targets of symlinks as roots.
    fn settle(&mut self) {
        let mut followed = BTreeSet::new();
        loop {
            let mut has_changed = false;
            for id in self.scan.ids() {
                let parent = self.scan[id].parent;
                if !self.scan[id].is_shown {
                    continue;
                }

                if !self.scan[parent].is_present && self.roots.contains(&self.scan[parent].path) {
                    has_changed |= self.scan.list(parent).is_some();
                }
                let is_symlink = self.scan[id].metadata.is_symlink() && !self.scan[id].is_hidden;
                if is_symlink && self.scan[parent].is_present && followed.insert(id) {
                    self.add_target_of(id);
                    has_changed = true;
                }
            }
            if !has_changed {
                return;
            }
        }
    }

    fn add_target_of(&mut self, symlink: EntryId) {
        let path = self.scan[symlink].path.clone();
        let (Ok(target), Ok(real)) = (path.read_link(), path.canonicalize()) else {
            return;
        };
        if is_of_system(&real) {
            return;
        }

        let target = without_dots(&path.parent().unwrap_or(&path).join(target));
        if target != real || !self.roots.contains(&real) {
            self.add_root(&target);
            self.add_root(&real);
            self.follow(&path);
        }
    }

    /// Each root that can be shown, with its real path.
    fn mounts(&mut self) -> Vec<(PathBuf, PathBuf)> {
        let mut mounts = self.roots.to_mounts();
        mounts.retain(|(_, real)| self.follow(real).is_some());
        mounts
    }

    fn make_record(&mut self) -> WorkspaceRecord {
        let mounts = self.mounts();
        let roots = mounts
            .iter()
            .map(|(_, real)| real)
            .chain(&self.roots.project_dir);
        let project = self
            .wanted
            .project
            .iter()
            .filter(|_| self.roots.project_dir.is_some());
        let copied = self
            .copied
            .iter()
            .filter(|it| it.canonicalize().is_ok_and(|real| real == **it));
        WorkspaceRecord {
            roots: texts(roots),
            copied: texts(project.chain(copied)),
            not_copied: texts(self.left_objects.iter().map(|id| &self.scan[*id].path)),
            ..WorkspaceRecord::default()
        }
    }

    fn finish(
        mut self,
        origin: WorkspaceOrigin,
        placed: &[&LocalInput],
    ) -> Result<ProjectPlan, Failure> {
        let copying = match () {
            () if !self.left.is_empty() => Copying::Impossible,
            () if self.is_partial => Copying::AfterAsking,
            () => Copying::Ready,
        };
        if copying == Copying::Impossible {
            self.plan.left = Some(self.left_text());
        }

        let workspace = JobWorkspace {
            copying,
            origin,
            ..self.make_workspace()
        };
        self.plan.project.workspace = Some(workspace);
        self.plan
            .project
            .interpreters
            .clone_from(&self.wanted.interpreters);
        self.add_mounts();

        self.add_trees(placed)?;
        Ok(self.plan)
    }

    fn make_workspace(&mut self) -> JobWorkspace {
        let bytes = |path: &Path| path.as_os_str().as_bytes().to_vec();
        let rules = &self.files.options.rules;
        let roots = self.mounts().into_iter().map(|(path, real)| WorkspaceRoot {
            path: bytes(&path),
            real: bytes(&real),
        });
        let home = self.wanted.home.as_deref();
        let home =
            home.filter(|home| self.has_roots() && self.can_cover(home) && !rules.is_shared(home));
        let project_dir = self.roots.project_dir.as_deref();
        let inner =
            project_dir.and_then(|project_dir| self.files.here.path.strip_prefix(project_dir).ok());

        JobWorkspace {
            project_dir: project_dir.map(bytes),
            subdirectory: inner.map(bytes).unwrap_or_default(),
            home: home.map(bytes),
            roots: roots.collect(),
            shared: rules
                .shared_paths()
                .filter(|_| self.has_roots())
                .map(bytes)
                .collect(),
            ..JobWorkspace::default()
        }
    }

    fn add_trees(&mut self, placed: &[&LocalInput]) -> Result<(), Failure> {
        let directory = self
            .roots
            .project_dir
            .as_ref()
            .map(|_| self.files.here.path.as_path());
        let set = placed_inputs(&mut self.scan, placed, self.files, directory)?;
        let path = directory.map_or(Vec::new(), |_| [LAYERS_PATH, b"placed"].concat());
        self.plan.trees.push(PlannedTree {
            path,
            root: self.project_dir.to_owned(),
            set,
            title: None,
        });

        self.add_layer(LISTING_LAYER_PATH, self.project_dir, None);
        let is_outside = |path: &Path| !self.roots.contains(path);
        let sets = self.scan.to_layers(self.layers.len(), &is_outside)?;

        let program = self.files.command.local_program.as_ref();
        let program = program.and_then(|path| path.canonicalize().ok());
        for (layer, mut set) in std::mem::take(&mut self.layers).into_iter().zip(sets) {
            if let Some(inner) = program.as_ref().and_then(|it| it.strip_prefix("/").ok()) {
                set.make_executable(inner);
            }
            self.plan.trees.push(PlannedTree {
                path: layer.path,
                root: layer.root,
                set,
                title: layer.title,
            });
        }
        Ok(())
    }
}
