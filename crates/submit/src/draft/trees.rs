//! Turns the selected sets of a submission into trees, and stores those that the cluster lacks.
//!
//! Each set is compared with the tree that was last stored for it (`crate::tree::SavedTree`):
//!
//! - An unchanged set keeps that tree.
//! - A large layer with a few edits keeps it too, below a small layer of the edits.
//! - An environment with many new bytes becomes a listing, if its job may start early.
//! - Any other set gets a new tree.
//!
//! If the cluster turns out to have deleted a saved tree, its set is treated as new.

use std::collections::BTreeSet;
use std::mem::take;
use std::os::unix::ffi::OsStrExt;
use std::sync::Arc;
use std::thread;

use client::quantity::size_text;
use client::report::{Failure, Notes};
use client::{BatchFile, Cluster, Connection, Found, GraphDraft, JobDraft, Staged, Trust, json};
use content::tree::Tree;
use wire::job::{Input, InputRole, LayerKind};
use wire::path::RelativePath;
use wire::workspace::FileRequest;
use wire::{ErrorCode, FileId, Hash};

use crate::select::SelectedTree;
use crate::tree::{
    CacheFile, Difference, FileSet, HashIndex, LocalTree, SavedTree, parts_of, put_changes,
    put_trees,
};
use crate::workspace::background::{ListedEnvironment, pause_uploads};
use crate::workspace::environment_layer::{PartialUploads, Recognition};

/// Maximum number of entries in a layer of edits. A layer with no more than that is stored whole.
const EDITS_MAX: usize = 500;
/// An environment with at most this many new bytes is stored before its job starts.
const UPLOADED_FIRST_MAX: u64 = 32 << 20;

/// The trees of the jobs that are submitted together.
#[derive(Default)]
pub struct StagedTrees {
    sets: Vec<StagedSet>,
    /// The environments that are uploaded to other computers while their job runs.
    pub listed: Vec<ListedEnvironment>,
    /// True if all workers run on this computer, so that it cannot be offline.
    pub(super) is_local: bool,
}

/// The forms that a set may take, besides one complete tree.
#[derive(Clone, Copy)]
pub(super) struct Staging {
    pub computer: Hash,
    pub allows_edits: bool,
    pub allows_listing: bool,
}

struct StagedSet {
    /// It keeps its set only if `content` is saved, and was compared with it.
    selected: SelectedTree,
    staging: Staging,
    content: Content,
    edits: Option<Box<StagedSet>>,
    /// The inputs that the jobs have for this set.
    placed: Vec<(FileId, Input)>,
}

enum Content {
    Saved(SavedTree),
    /// `stored` are the files of the saved tree that this one replaces.
    Built {
        tree: LocalTree,
        stored: BTreeSet<FileId>,
    },
    /// `bytes` is the size of the environment.
    Listed {
        tree: LocalTree,
        bytes: u64,
    },
}

impl StagedSet {
    fn new(
        mut selected: SelectedTree,
        staging: Staging,
        uses_saved: bool,
    ) -> Result<Self, Failure> {
        let fingerprint = match take(&mut selected.recognition) {
            Recognition::Unchanged(saved) => {
                selected.set = FileSet::layer();
                return Ok(Self::with(selected, staging, Content::Saved(saved), None));
            }
            Recognition::Scanned(fingerprint) => Some(fingerprint),
            Recognition::Unknown => None,
        };

        let file = saved_file(&selected, staging.computer);
        let saved = uses_saved
            .then(|| SavedTree::load(&file, &selected.set))
            .flatten();

        let mut stored = BTreeSet::new();
        let mut new_bytes = None;
        if let Some(saved) = saved {
            let Difference {
                edits,
                count,
                has_removals,
            } = saved.compare(&selected.set);
            if count == 0 && !has_removals {
                if let Some((layer, fingerprint)) = selected.environment.as_ref().zip(fingerprint) {
                    layer.remember(staging.computer, fingerprint, &saved);
                }
                return Ok(Self::with(selected, staging, Content::Saved(saved), None));
            }

            let is_small = count <= EDITS_MAX && EDITS_MAX < saved.tree.entries().len();
            let kind = kind_of(&selected.path).and_then(LayerKind::edits);
            if let Some(kind) = kind.filter(|_| staging.allows_edits && is_small && !has_removals) {
                let layer = SelectedTree {
                    path: InputRole::Layer(kind).path(),
                    root: selected.root.clone(),
                    set: edits,
                    title: selected
                        .title
                        .as_ref()
                        .map(|title| format!("the changes of {title}")),
                    environment: None,
                    recognition: Recognition::Unknown,
                };
                let edits = Box::new(Self::new(layer, staging, true)?);
                return Ok(Self::with(
                    selected,
                    staging,
                    Content::Saved(saved),
                    Some(edits),
                ));
            }

            stored.extend(
                parts_of(&saved.tree)
                    .into_iter()
                    .chain([saved.staged().file]),
            );
            new_bytes = Some(edits.stored_length());
        }

        let mut set = take(&mut selected.set);
        let listed_bytes = staging
            .allows_listing
            .then(|| list_only(&mut set, &selected, staging.computer, new_bytes));
        let tree = LocalTree::read(&selected.root, set, &mut HashIndex::of_sent(&selected.root))?;
        let content = match listed_bytes.flatten() {
            Some(bytes) => Content::Listed { tree, bytes },
            None => Content::Built { tree, stored },
        };
        Ok(Self::with(selected, staging, content, None))
    }

    fn with(
        selected: SelectedTree,
        staging: Staging,
        content: Content,
        edits: Option<Box<Self>>,
    ) -> Self {
        let mut set = Self {
            selected,
            staging,
            content,
            edits,
            placed: Vec::new(),
        };
        set.placed = set.inputs();
        set
    }

    /// Builds the tree again, after `change` has been applied to the set.
    fn rebuild(
        self,
        cluster: &Cluster,
        change: impl FnOnce(&mut FileSet),
    ) -> Result<Self, Failure> {
        let mut selected = self.selected;
        if let Content::Built { tree, .. } | Content::Listed { tree, .. } = self.content {
            selected.set = tree.into_set();
        } else if let Some(layer) = selected
            .environment
            .as_ref()
            .filter(|_| selected.set.is_empty())
        {
            selected.set = layer.scan(cluster)?;
        }
        change(&mut selected.set);

        Ok(Self {
            placed: self.placed,
            ..Self::new(selected, self.staging, false)?
        })
    }

    /// The layer of edits if there is one, and then this set.
    fn layers(&self) -> impl Iterator<Item = &Self> {
        self.edits.as_deref().into_iter().chain([self])
    }

    fn tree(&self) -> (Staged, &Arc<Tree<Vec<u8>>>) {
        match &self.content {
            Content::Saved(saved) => (saved.staged(), &saved.tree),
            Content::Built { tree, .. } | Content::Listed { tree, .. } => {
                (tree.staged(), tree.tree())
            }
        }
    }

    fn path(&self) -> RelativePath {
        match (&self.content, kind_of(&self.selected.path)) {
            (Content::Listed { .. }, Some(LayerKind::Software(number))) => {
                InputRole::Layer(LayerKind::ListedSoftware(number)).path()
            }
            _ => self.selected.path.clone(),
        }
    }

    fn inputs(&self) -> Vec<(FileId, Input)> {
        let inputs = self.layers().map(|layer| {
            let (staged, _) = layer.tree();
            (staged.file, staged.to_input(layer.path()))
        });
        inputs.collect()
    }

    /// Gives the jobs that have this set its current inputs.
    fn update(&mut self, drafts: &mut [JobDraft]) {
        let inputs = self.inputs();
        if inputs == self.placed {
            return;
        }

        let (first, input) = &self.placed[0];
        for draft in drafts {
            let position = draft
                .spec
                .input_at(&input.path)
                .filter(|at| draft.inputs[*at] == *first);
            let has_all = kind_of(&self.selected.path)
                .is_none_or(|kind| draft.layers_of(kind) == self.placed);
            if let Some(position) = position.filter(|_| has_all) {
                draft.splice_inputs(position..position + self.placed.len(), inputs.clone());
            }
        }
        self.placed = inputs;
    }
}

impl StagedTrees {
    /// Adds a set. Returns its trees, with their paths among the inputs of its job.
    pub(super) fn add(
        &mut self,
        selected: SelectedTree,
        staging: Staging,
    ) -> Result<Vec<(Staged, RelativePath)>, Failure> {
        let set = StagedSet::new(selected, staging, true)?;
        let trees = set
            .layers()
            .map(|layer| (layer.tree().0, layer.path()))
            .collect();

        if self.sets.iter().all(|known| known.placed != set.placed) {
            self.sets.push(set);
        }
        Ok(trees)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.sets.is_empty()
    }

    pub(super) fn trees(&self) -> impl Iterator<Item = (FileId, &Arc<Tree<Vec<u8>>>)> {
        let layers = self.sets.iter().flat_map(StagedSet::layers);
        layers
            .map(StagedSet::tree)
            .map(|(staged, tree)| (staged.file, tree))
    }

    /// Calls `submit`. If the masters lack a tree that was assumed to be stored, stores that and calls
    /// it again.
    pub fn submit<T>(
        &mut self,
        connection: &mut Connection,
        notes: &dyn Notes,
        graph: &mut GraphDraft,
        mut submit: impl FnMut(&mut Connection, &GraphDraft) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        match submit(connection, graph) {
            Err(failure) if failure.has_code(ErrorCode::FileUnknown) && !self.is_empty() => {}
            outcome => return outcome,
        }

        self.upload(connection, notes, &mut graph.jobs, false)?;
        submit(connection, graph)
    }

    /// Stores the trees, and updates the jobs whose trees have changed meanwhile. If `is_optimistic`,
    /// the files of saved trees count as stored, so the jobs need `Self::submit`.
    pub(super) fn upload(
        &mut self,
        connection: &mut Connection,
        notes: &dyn Notes,
        drafts: &mut [JobDraft],
        is_optimistic: bool,
    ) -> Result<(), Failure> {
        if !is_optimistic {
            self.rebuild_missing(connection)?;
        }

        let environment = self.sets.iter().find(|set| {
            set.selected.environment.is_some() && matches!(set.content, Content::Built { .. })
        });
        let _pause = environment.map(|set| pause_uploads(set.staging.computer));

        let compiled =
            self.compile_during(notes, |trees| trees.put(connection, notes, is_optimistic))?;
        if !compiled.is_empty() {
            self.add_bytecode(connection, &compiled)?;
            self.put(connection, notes, false)?;
        }

        for set in &mut self.sets {
            set.update(drafts);
        }
        connection.own_trees = self
            .trees()
            .map(|(file, tree)| (file, tree.clone()))
            .collect();
        self.record_listed(notes, drafts)
    }

    fn rebuild_missing(&mut self, connection: &mut Connection) -> Result<(), Failure> {
        let layers = self.sets.iter().flat_map(StagedSet::layers);
        let saved = layers.filter(|layer| matches!(layer.content, Content::Saved(_)));
        let saved = Vec::from_iter(
            saved
                .map(StagedSet::tree)
                .map(|(staged, tree)| (staged, parts_of(tree))),
        );

        let files = Vec::from_iter(saved.iter().map(|(staged, parts)| BatchFile {
            staged: *staged,
            parts,
        }));
        let found = files
            .iter()
            .zip(connection.find_each(&files, Trust::Known)?);
        let missing = found.filter(|(_, found)| *found != Found::Stored);
        let missing = BTreeSet::from_iter(missing.map(|(file, _)| file.staged.file));

        for set in take(&mut self.sets) {
            let is_missing = set.placed.iter().any(|(file, _)| missing.contains(file));
            self.sets.push(if is_missing {
                set.rebuild(connection.cluster(), |_| {})?
            } else {
                set
            });
        }
        Ok(())
    }

    /// Compiles the modules of the environments that are stored first, while `work` runs. Returns the
    /// positions of the sets that have new bytecode.
    fn compile_during(
        &mut self,
        notes: &dyn Notes,
        work: impl FnOnce(&mut Self) -> Result<(), Failure>,
    ) -> Result<BTreeSet<usize>, Failure> {
        let mut compilations = Vec::new();
        for (position, set) in self.sets.iter().enumerate() {
            let environment = set
                .selected
                .environment
                .as_ref()
                .filter(|_| !matches!(set.content, Content::Listed { .. }));
            let compilation = environment.map_or_default(|layer| layer.compilation());
            if let count @ 1.. = compilation.module_count() {
                let shown = set.selected.title.clone().unwrap_or_default();
                let step = format!("compiling {count} Python modules in {shown}");
                if notes.is_watched() {
                    notes.status(&step);
                } else {
                    notes.note(&format!("zg: {step}"));
                }
                compilations.push((position, shown, compilation));
            }
        }

        thread::scope(|scope| {
            let compilers = Vec::from_iter(
                compilations
                    .iter()
                    .map(|(.., compilation)| scope.spawn(|| compilation.run())),
            );
            work(self)?;

            for (compiler, (_, shown, _)) in compilers.into_iter().zip(&compilations) {
                if let Ok(Err(error)) = compiler.join() {
                    notes.note(&format!(
                        "zg: cannot compile the Python modules in {shown}, so chunks will start slower: {error}"
                    ));
                }
            }
            Ok(compilations
                .iter()
                .map(|(position, ..)| *position)
                .collect())
        })
    }

    fn add_bytecode(
        &mut self,
        connection: &Connection,
        compiled: &BTreeSet<usize>,
    ) -> Result<(), Failure> {
        for (position, mut set) in take(&mut self.sets).into_iter().enumerate() {
            if let Some(layer) = set
                .selected
                .environment
                .as_ref()
                .filter(|_| compiled.contains(&position))
            {
                let later = layer.scan(connection.cluster())?;
                set.staging.allows_listing = false;
                set = set.rebuild(connection.cluster(), |files| files.add_new(later))?;
            }
            self.sets.push(set);
        }
        Ok(())
    }

    /// Stores the trees that were built, and saves them for the next command.
    fn put(
        &mut self,
        connection: &mut Connection,
        notes: &dyn Notes,
        is_optimistic: bool,
    ) -> Result<(), Failure> {
        let mut trees = Vec::new();
        let mut descriptions = Vec::new();
        let mut assumed = BTreeSet::new();
        for set in &mut self.sets {
            let set = match set {
                StagedSet {
                    edits: Some(edits), ..
                } => edits,
                set => set,
            };
            let selected = &set.selected;
            match &mut set.content {
                Content::Saved(_) => {}
                Content::Built { tree, stored } => {
                    assumed.append(stored);
                    trees.push(tree);
                    descriptions.push(Some((selected, set.staging.computer)));
                }
                Content::Listed { tree, .. } => {
                    trees.push(tree);
                    descriptions.push(None);
                }
            }
        }

        connection.on_progress = notes.transfer_progress(connection.clock());
        let are_new = if is_optimistic {
            put_changes(connection, &mut trees, &assumed)
        } else {
            put_trees(connection, &mut trees)
        };
        connection.on_progress = None;

        let mut sent = Vec::new();
        for ((tree, description), is_new) in trees.iter().zip(descriptions).zip(are_new?) {
            let Some((selected, computer)) = description else {
                continue;
            };
            tree.save(&saved_file(selected, computer));
            if selected.environment.is_some() {
                PartialUploads::of(computer, &selected.root).remove();
            }

            let is_listing =
                kind_of(&selected.path).map(LayerKind::whole) == Some(LayerKind::Listing);
            if is_new && !is_listing {
                let title = selected.title.as_deref().unwrap_or("the inputs");
                sent.push(format!("{title} ({})", json::tree_text(tree.tree())));
            }
        }
        if !sent.is_empty() {
            notes.status(&format!("uploaded {}", sent.join(", ")));
        }
        Ok(())
    }

    /// Records the background uploads of the listed environments, which only a single job can have.
    fn record_listed(&mut self, notes: &dyn Notes, drafts: &[JobDraft]) -> Result<(), Failure> {
        let before = take(&mut self.listed);
        for set in &self.sets {
            let (Content::Listed { tree, bytes }, Some(layer), [draft]) =
                (&set.content, &set.selected.environment, drafts)
            else {
                continue;
            };

            let shown = set.selected.title.clone().unwrap_or_default();
            let listing = tree.staged().file;
            let listed = ListedEnvironment::new(
                layer.clone(),
                shown,
                draft.job,
                listing,
                set.staging.computer,
            )?;
            if self.is_local {
                continue;
            }

            let shown = &listed.shown;
            if before.iter().all(|known| known.shown != *shown) {
                let size = size_text(*bytes);
                notes.note(&format!("zg: {shown} ({size}) is uploaded while the job runs, so keep this computer online"));
            }
            self.listed.push(listed);
        }
        Ok(())
    }
}

fn kind_of(path: &RelativePath) -> Option<LayerKind> {
    match InputRole::of(path.as_bytes()) {
        InputRole::Layer(kind) => Some(kind),
        _ => None,
    }
}

/// The file of the tree that was last stored for a set.
fn saved_file(selected: &SelectedTree, computer: Hash) -> CacheFile {
    if let Some(layer) = &selected.environment {
        return layer.saved_tree(computer);
    }

    let key = [
        &computer.0[..],
        selected.root.as_os_str().as_bytes(),
        selected.path.as_bytes(),
    ];
    CacheFile::new("tree", &key.join(&0))
}

/// Turns the set of an environment into a listing, unless it has few `new_bytes`, which default to all.
/// Returns the size of the environment if it did.
fn list_only(
    set: &mut FileSet,
    selected: &SelectedTree,
    computer: Hash,
    new_bytes: Option<u64>,
) -> Option<u64> {
    let bytes = set.stored_length();
    if new_bytes.unwrap_or(bytes) <= UPLOADED_FIRST_MAX {
        return None;
    }

    let uploaded = PartialUploads::of(computer, &selected.root).load()?;
    set.keep_only(&Vec::from_iter(
        uploaded
            .iter()
            .filter_map(|request| FileRequest::decode(request)),
    ));
    Some(bytes)
}
