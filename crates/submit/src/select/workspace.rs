//! Selects the workspace of a job: its roots, and the layers that are stored before the job is
//! acknowledged.

mod copy;
mod live;
mod stored;
mod wanted;

use std::collections::BTreeSet;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::thread;

use client::JobRequest;
use client::report::Failure;
use client::request::Text;

use job::{TMP_DIRECTORIES, can_be_covered, is_in_tmp};
use wire::job::{InputRole, LayerKind, MountKind};
use wire::path::{RelativePath, UserPath};
use wire::workspace::{JobWorkspace, WorkspaceOrigin, WorkspaceRoot};

use super::plain::placed_inputs;
use super::{JobFiles, ObservedJob, SelectedTree, Selection, mount};
use crate::local::LocalInput;
use crate::mode::{Delivery, FileMode, Mode};
use crate::surroundings::Here;
use crate::tree::{FileSet, ZG_IGNORE};
use crate::workspace::environment_layer::Recognition;
use crate::workspace::git;
use crate::workspace::kinds::{PathKind, PathKinds};
use crate::workspace::policy::{Grants, UploadPolicy};
use crate::workspace::records::{Hints, WorkspaceRecord, texts};
use crate::workspace::rules::shipped_rules;
use crate::workspace::scan::{EntryId, Scan};
use wanted::{WantedPaths, vouched};

/// Maximum bytes of a project that are stored with a job. The first limit applies if the user waits
/// for the job, and the second to any other job.
const ATTENDED_BUDGET: u64 = 32 << 20;
const BUDGET: u64 = 256 << 20;

struct WorkspaceSelector<'a> {
    files: &'a JobFiles<'a>,
    here: &'a Here,
    request: &'a JobRequest,
    mode: &'a Mode,
    wanted: &'a WantedPaths,
    grants: &'a Grants,
    scan: Scan<'a>,
    kinds: PathKinds,
    /// The real path of the project, or else of the current directory.
    project_dir: &'a Path,
    /// The layers, whose sets stay empty until the scan is complete.
    layers: Vec<SelectedTree>,
    /// Bytes that may still be stored speculatively.
    budget: u64,
    /// The real paths of the stored environments.
    environments: Vec<PathBuf>,
    selection: Selection,
}

/// Selects the workspace of a job. Returns `None` if the current directory is hidden.
pub(super) fn select(files: &JobFiles<'_>) -> Result<Option<Selection>, Failure> {
    let project = files.here.project.as_ref();
    let has_zg_ignore = project.is_some_and(|project| project.join(ZG_IGNORE).exists());
    select_with(files, has_zg_ignore)
}

/// Like `select`. See `Grants::has_zg_ignore`.
fn select_with(files: &JobFiles<'_>, has_zg_ignore: bool) -> Result<Option<Selection>, Failure> {
    let ObservedJob {
        request,
        surroundings,
        mode,
        ..
    } = files.job;
    let directory = &files.here.path;
    let project_dir = files.here.project_dir();
    let project = files
        .here
        .project
        .clone()
        .filter(|_| files.here.is_in_repository());
    let git_commit =
        project.and_then(|top| thread::Builder::new().spawn(move || git::head(&top)).ok());

    let wanted = WantedPaths::find(files);

    let words = request.command.iter().chain(&request.shell);
    let mut words: Vec<&[u8]> = words.map(|word| &word.0[..]).collect();
    words.push(directory.as_os_str().as_bytes());
    let hints_name = Hints::name(surroundings.computer, project_dir, &words);

    let (own, placed) = sort_inputs(files);
    let kinds = kinds_of(files, &wanted, &own);
    let grants = Grants {
        has_zg_ignore,
        ..grants_of(&wanted, files, &kinds)
    };
    let policy = UploadPolicy::new(&surroundings.rules, &grants);

    let index = surroundings.index.take(project_dir);
    let listed_at = index.begun_at;
    let mut selector = WorkspaceSelector {
        files,
        grants: &grants,
        here: files.here,
        request,
        mode,
        wanted: &wanted,
        scan: Scan::with_index(&policy, index)?,
        kinds,
        project_dir,
        layers: Vec::new(),
        budget: if mode.stores_little {
            ATTENDED_BUDGET
        } else {
            BUDGET
        },
        environments: Vec::new(),
        selection: Selection::default(),
    };
    let found = selector.scan.follow(directory);
    if selector.has_snapshot() && found.map_or(true, |id| selector.scan[id].is_hidden) {
        return Ok(None);
    }

    let (roots, served) = if mode.delivery == Delivery::Mount {
        selector.store_early(&own, &hints_name)?;
        selector.list_surroundings(&placed);
        let roots = selector.roots();

        let mut served = texts(roots.iter().map(|(_, real)| real));
        served.extend(selector.has_snapshot().then(|| Text::from(project_dir)));
        (roots, served)
    } else {
        // A copy needs no file requests, so its record allows none.
        (selector.store_copy(&own)?, Vec::new())
    };
    if let Some(error) = selector.scan.error.take() {
        return Err(error.into());
    }
    // Only the scan finds a `.zgignore` in a subdirectory.
    if !has_zg_ignore && selector.scan.exposes_history() {
        return select_with(files, true);
    }

    selector.scan.index.save();

    let record = WorkspaceRecord {
        grants: grants.clone(),
        roots: served,
        hints: hints_name,
        starts_early: mode.starts_early,
        early_environments: selector.early_environments(),
    };
    let in_place = Vec::from_iter(selector.kinds.tops(PathKind::InPlace).map(Path::to_owned));
    let origin = WorkspaceOrigin {
        computer: surroundings.computer,
        name: node::directory::host_name(),
        grants: record.hash(),
        listed_at,
        git_commit: git_commit.and_then(|thread| thread.join().ok()?),
        file_systems: surroundings.sharing.evidence_for(&in_place),
    };
    selector.selection.record = Some(record);
    selector.selection.is_git_index_stale = selector.is_git_index_stale();
    selector.finish(&roots, origin, &own, &placed).map(Some)
}

/// Returns the inputs that keep their paths, and the inputs that get a new path in the working
/// directory.
fn sort_inputs<'a>(files: &JobFiles<'a>) -> (Vec<&'a LocalInput>, Vec<&'a LocalInput>) {
    let request = files.job.request;
    let project_dir = files.here.project_dir();
    files.job.inputs.local.iter().partition(|input| {
        let real = input.path.canonicalize().unwrap_or_default();
        let is_of_worker = request.host_tmp && is_in_tmp(&real);
        let can_appear = request.image.is_none() && can_be_covered(&real) && !is_of_worker;
        input.is_unplaced && (real.starts_with(project_dir) || can_appear)
    })
}

/// Adds the job's own paths to the workspace: the project wherever it is, and the home, inputs and
/// software unless they are shared.
fn kinds_of(files: &JobFiles<'_>, wanted: &WantedPaths, inputs: &[&LocalInput]) -> PathKinds {
    let ObservedJob { request, mode, .. } = files.job;
    let mut kinds = mode.kinds.clone();
    if request.image.is_some() {
        return kinds;
    }

    let here = files.here;
    let project_dir = here.project_dir();
    if mode.files == FileMode::Snapshot {
        for path in [project_dir]
            .into_iter()
            .chain(wanted.repository.as_deref())
        {
            kinds.set(path, PathKind::Workspace);
        }
    }

    let mut paths = BTreeSet::from_iter(here.typed_project_dir());
    paths.extend(here.typed.clone());
    paths.extend(here.typed_home.clone().filter(|_| here.home.is_some()));
    let software = wanted.used.iter().chain(&wanted.active);
    paths.extend(software.chain(&wanted.modules).cloned());
    paths.extend(files.command.temporary.roots.iter().cloned());

    // Rows may have a million files in one directory, which then becomes the root.
    let inputs = inputs.iter().map(|input| here.absolute(&input.path));
    for path in inputs.chain(files.chunks.sources.iter().cloned()) {
        match path.parent().filter(|it| can_be_covered(it)) {
            Some(parent) if path.is_file() && !path.is_symlink() => paths.insert(parent.into()),
            Some(_) | None => paths.insert(path),
        };
    }

    let resolved = paths.iter();
    let resolved = resolved.filter_map(|typed| Some((typed, typed.canonicalize().ok()?)));
    let resolved = Vec::from_iter(resolved);
    kinds.join(resolved.iter().map(|(_, real)| real.clone()).collect());
    for (typed, real) in &resolved {
        kinds.add_alias(typed, real);
    }

    if request.host_tmp {
        for directory in TMP_DIRECTORIES {
            kinds.remove(Path::new(directory));
        }
    }
    kinds
}

fn grants_of(wanted: &WantedPaths, files: &JobFiles<'_>, kinds: &PathKinds) -> Grants {
    let mut grants = Grants {
        directory: Some(Text::from(&files.here.path)),
        in_place: kinds.tops(PathKind::InPlace).map(Text::from).collect(),
        roots: kinds.tops(PathKind::Workspace).map(Text::from).collect(),
        ..wanted.to_grants(files.here)
    };
    let matched = files.grant_inputs(&mut grants);
    grants
        .linked
        .extend(files.command.temporary.sent.iter().map(Text::from));

    let named = files.command.named.iter().chain(&files.command.programs);
    let named = named.filter(|path| path.is_file()).chain(&matched);
    grants.named = named.filter_map(|path| vouched(files.here, path)).collect();
    grants
}

impl WorkspaceSelector<'_> {
    /// True unless chunks run in the current directory itself.
    fn has_snapshot(&self) -> bool {
        self.mode.files == FileMode::Snapshot
    }

    /// True if a real path is in the workspace. The project directory is, even if it cannot keep
    /// its path.
    fn contains(&self, path: &Path) -> bool {
        match self.kinds.of(path) {
            Some(kind) => kind == PathKind::Workspace,
            None => path.starts_with(self.project_dir),
        }
    }

    fn is_git_index_stale(&self) -> bool {
        let Some(index) = self.here.project.as_deref().and_then(git::index_stamp) else {
            return false;
        };
        self.scan.ids().map(|id| &self.scan[id]).any(|entry| {
            git::hides_change(&entry.metadata.stamp, index.modified)
                && !entry.metadata.is_dir()
                && self.scan.policy.tracked.contains(&entry.path)
        })
    }

    /// The environments that may be submitted as listings. An input is always stored first.
    fn early_environments(&self) -> Vec<Text> {
        if !self.mode.starts_early {
            return Vec::new();
        }

        let inputs = self
            .files
            .job
            .inputs
            .local
            .iter()
            .map(|input| &input.path)
            .chain(&self.files.chunks.sources);

        let inputs = Vec::from_iter(inputs.flat_map(|path| path.canonicalize()));

        let is_input = |root: &Path| {
            inputs
                .iter()
                .any(|path| path.starts_with(root) || root.starts_with(path))
        };
        let layers = self
            .layers
            .iter()
            .filter(|layer| layer.environment.is_some());
        let early = layers.filter(|layer| !is_input(&layer.root));
        early.map(|layer| Text::from(&layer.root)).collect()
    }

    /// The real path of the home directory, if it is in the workspace.
    fn private_home(&self) -> Option<&Path> {
        let home = self.here.home.as_deref();
        home.filter(|home| self.kinds.of(home) == Some(PathKind::Workspace))
    }

    /// The directories of the private home in which the built-in rules name paths.
    fn rule_directories(&self) -> BTreeSet<PathBuf> {
        let Some(home) = self.private_home() else {
            return BTreeSet::new();
        };
        let paths = shipped_rules()
            .into_iter()
            .map(|(_, inner)| home.join(inner));
        paths
            .filter_map(|path| Some(path.parent()?.to_owned()))
            .collect()
    }

    fn add_layer(&mut self, kind: LayerKind, root: &Path, title: Option<String>) -> usize {
        self.layers.push(SelectedTree {
            path: InputRole::Layer(kind).path(),
            root: root.to_owned(),
            set: FileSet::layer(),
            title,
            environment: None,
            recognition: Recognition::Unknown,
        });
        self.layers.len() - 1
    }

    /// Adds the layer of the project. It is kept as long as the job, so its large files go to a
    /// layer of their own.
    fn add_project_layer(&mut self) -> usize {
        let title = Some("the project's large files".to_owned());
        let large = self.add_layer(LayerKind::LargeFiles, self.project_dir, title);
        let title = Some("the project".to_owned());
        let layer = self.add_layer(LayerKind::Project, self.project_dir, title);

        self.scan.large_layers.insert(layer, large);
        layer
    }

    /// Follows a path, and returns its entry if that is in the workspace.
    fn follow(&mut self, path: &Path) -> Option<EntryId> {
        if self.scan.lacks(path) {
            return None;
        }

        let real = self.scan.policy.mounts.real_path(path)?;
        let found = self.contains(&real).then(|| self.scan.follow(path).ok())?;
        found.filter(|id| !self.scan[*id].is_hidden && self.contains(&self.scan[*id].path))
    }

    /// The entry of the project, and that of its repository if it is a worktree.
    fn follow_project(&mut self) -> Option<(EntryId, Option<EntryId>)> {
        let project = self.follow(self.here.project.as_ref()?)?;
        let repository = self.wanted.repository.as_ref();
        Some((project, repository.and_then(|path| self.follow(path))))
    }

    /// Lists a directory, or its nearest existing ancestor, unless that needs consent.
    fn list(&mut self, directory: &Path) {
        let mut above = directory.ancestors();
        if let Some(id) = above.find_map(|path| self.follow(path)) {
            self.scan.list(id);
        }
    }

    /// Lists the directories that programs search, those that receive other inputs, and those on
    /// the way to any entry.
    fn list_surroundings(&mut self, placed: &[&LocalInput]) {
        let files = self.files;
        self.list(&files.here.path);
        for path in &self.wanted.searched {
            self.list(path);
        }

        let targets = placed.iter().map(|input| &input.to);
        let targets = targets
            .chain(&files.job.inputs.stored_paths)
            .chain(&files.chunks.targets);
        let mut targets: BTreeSet<PathBuf> = targets.map(|to| files.here.path.join(to)).collect();
        targets.extend(
            files
                .job
                .inputs
                .built
                .iter()
                .map(|mount| mount.path.to_path_buf()),
        );
        let mut parents = self.rule_directories();
        parents.extend(
            targets
                .iter()
                .filter_map(|target| Some(target.parent()?.to_owned())),
        );
        for parent in &parents {
            self.list(parent);
            // Where a listing needs consent, the worker must still know the way.
            for above in parent.ancestors() {
                if self.contains(above) && !self.scan.policy.may_list(above) {
                    self.scan.look_up(above);
                }
            }
        }

        // A directory of the worker needs a mount point if it lies in a root.
        let shared = self.kinds.tops(PathKind::Shared);
        for path in shared.chain(self.kinds.tops(PathKind::InPlace)) {
            if path.parent().is_some_and(|parent| self.contains(parent)) {
                let _ = self.scan.follow(path);
            }
        }

        for id in self.scan.ids() {
            let parent = self.scan[id].parent;
            let is_unlisted = self.scan[id].is_shown && !self.scan[parent].is_present;
            if is_unlisted && self.contains(&self.scan[parent].path) {
                self.scan.list(parent);
            }
        }
    }

    /// Each path at which a sandbox mounts the workspace, with its real path.
    fn roots(&mut self) -> Vec<(PathBuf, PathBuf)> {
        let kinds = self.kinds.clone();
        let tops = kinds.tops(PathKind::Workspace).map(|real| (real, real));

        let mut roots = Vec::new();
        for (path, real) in tops.chain(kinds.aliases()) {
            if !kinds.is_in_place(real) {
                let Some(id) = self.scan.find(real).filter(|id| !self.scan[*id].is_hidden) else {
                    continue;
                };
                self.scan.show(id);
            }
            roots.push((path.to_owned(), real.to_owned()));
        }
        roots
    }

    /// Shows the directories of `JobWorkspace::temporary` with their symlinks, and returns them.
    fn temporary_directories(&mut self) -> Vec<UserPath> {
        let named = &self.files.command.temporary.directories;
        if named.is_empty() || self.is_live() {
            return Vec::new();
        }

        let aliases = self.kinds.aliases().map(|(typed, _)| typed);
        for alias in aliases.filter(|alias| is_in_tmp(alias)) {
            let _ = self.scan.follow(alias);
        }
        let real = named.iter().filter(|tmp| {
            let found = self.scan.follow(tmp);
            found.is_ok_and(|id| self.scan[id].path == **tmp)
        });
        real.map(|tmp| UserPath::from(*tmp)).collect()
    }

    fn finish(
        mut self,
        roots: &[(PathBuf, PathBuf)],
        origin: WorkspaceOrigin,
        inputs: &[&LocalInput],
        placed: &[&LocalInput],
    ) -> Result<Selection, Failure> {
        let here = self.here;
        let temporary = self.temporary_directories();
        let roots = roots.iter().map(|(path, real)| WorkspaceRoot {
            path: path.clone().into(),
            real: real.clone().into(),
        });
        let hidden = self.scan.policy.hidden_paths().into_iter().filter(|path| {
            let is_seen = self.contains(path) || self.kinds.is_in_place(path);
            is_seen && can_be_covered(path)
        });

        let mut workspace = JobWorkspace {
            project_dir: self.has_snapshot().then(|| self.project_dir.into()),
            subdirectory: RelativePath::from(
                here.path
                    .strip_prefix(self.project_dir)
                    .unwrap_or(&here.path),
            ),
            home: self.private_home().map(UserPath::from),
            roots: roots.collect(),
            shared: self
                .kinds
                .tops(PathKind::Shared)
                .map(UserPath::from)
                .collect(),
            in_place: self
                .kinds
                .tops(PathKind::InPlace)
                .map(UserPath::from)
                .collect(),
            hidden: hidden.map(UserPath::from).collect(),
            environments: Vec::new(),
            inputs: Vec::new(),
            temporary,
            origin,
        };
        if self.mode.delivery != Delivery::Mount {
            self.describe_copy(&mut workspace, inputs);
        } else if self.is_live() {
            workspace.environments = self.private_environments().map(UserPath::from).collect();
            let inputs = self.snapshot_inputs(inputs, placed)?;
            workspace.inputs = inputs.into_iter().map(UserPath::from).collect();
        }

        let has_image = self.request.image.is_some();
        let project = &mut self.selection.project;
        project.workspace = Some(workspace);
        project.interpreters.clone_from(&self.wanted.interpreters);
        if !self.wanted.used.is_empty() {
            project.architecture = Some(std::env::consts::ARCH.into());
        }
        if self.kinds.of(self.project_dir) == Some(PathKind::Workspace)
            || has_image && can_be_covered(self.project_dir)
        {
            project.project_dir = Some(self.project_dir.into());
            let alias = here.typed_project_dir().filter(|_| !has_image);
            let alias = alias.map(|alias| mount(&alias, MountKind::ProjectDir));
            project.mounts.extend(alias);
        }

        self.add_trees(placed)?;
        self.scan.discard();
        Ok(self.selection)
    }

    fn add_trees(&mut self, placed: &[&LocalInput]) -> Result<(), Failure> {
        let directory = self.has_snapshot().then_some(self.here.path.as_path());
        let set = placed_inputs(&mut self.scan, placed, self.files, directory)?;
        self.selection.trees.push(SelectedTree {
            path: directory.map_or_default(|_| InputRole::Layer(LayerKind::Placed).path()),
            root: self.project_dir.to_owned(),
            set,
            title: None,
            environment: None,
            recognition: Recognition::Unknown,
        });

        self.add_layer(LayerKind::Listing, self.project_dir, None);
        let is_outside =
            |path: &Path| self.mode.delivery != Delivery::Mount || !self.contains(path);
        let sets = self.scan.to_layers(self.layers.len(), &is_outside)?;

        let program = self.files.command.local_program.as_ref();
        let program = program.and_then(|path| path.canonicalize().ok());
        for (layer, set) in self.layers.iter_mut().zip(sets) {
            layer.set = set;
            if let Some(inner) = program
                .as_ref()
                .and_then(|path| path.strip_prefix("/").ok())
            {
                layer.set.make_executable(inner);
            }
            if layer.path == InputRole::Layer(LayerKind::Project).path() {
                layer.set.expect_edits();
            }
        }
        self.selection.trees.append(&mut self.layers);
        Ok(())
    }
}
