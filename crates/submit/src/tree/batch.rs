//! Stores small trees together with their files, so that all of them share their round trips.

use std::cell::LazyCell;
use std::collections::BTreeSet;

use client::{BatchFile, ClientError, Connection, Found, Staged, Trust};
use content::Source;
use wire::workspace::WorkspaceUpload;
use wire::{FileId, JobId};

use super::{LocalTree, put_tree};

/// Maximum number of trees in a batch, and the maximum number of stored files and bytes of each.
const TREES_PER_BATCH_MAX: usize = 12;
const SMALL_PARTS_MAX: usize = 128;
const SMALL_SIZE_MAX: u64 = 32 << 20;
/// Maximum number of bytes that `put_changes` uploads.
const CHANGES_SIZE_MAX: u64 = 1 << 20;

/// Some stored files of trees. Each tree comes after its files.
struct Batch<'a> {
    trees: Vec<&'a LocalTree>,
    parts: Vec<Vec<FileId>>,
    items: Vec<Item>,
}

struct Item {
    staged: Staged,
    /// The index of its tree.
    tree: usize,
    /// Its position among the stored files of that tree, or `None` for the tree itself.
    position: Option<usize>,
}

impl LocalTree {
    pub(super) fn is_small(&self) -> bool {
        self.tree.files().len() <= SMALL_PARTS_MAX && self.stored_length() <= SMALL_SIZE_MAX
    }
}

impl<'a> Batch<'a> {
    fn new(trees: impl Iterator<Item = &'a LocalTree>) -> Self {
        let trees = Vec::from_iter(trees);

        let mut items = Vec::new();
        for (tree, local) in trees.iter().enumerate() {
            let parts = local
                .staged_parts()
                .enumerate()
                .map(|(at, staged)| (Some(at), staged));
            for (position, staged) in parts.chain([(None, local.staged())]) {
                items.push(Item {
                    staged,
                    tree,
                    position,
                });
            }
        }

        let parts = trees.iter().map(|tree| tree.parts()).collect();
        Self {
            trees,
            parts,
            items,
        }
    }

    fn files(&self) -> Vec<BatchFile<'_>> {
        let files = self.items.iter().map(|item| BatchFile {
            staged: item.staged,
            parts: item.position.map_or(&self.parts[item.tree], |_| &[]),
        });
        files.collect()
    }

    /// Returns the function that opens an item.
    fn sources(&self) -> impl FnMut(usize) -> Result<Source, ClientError> {
        let contents = Vec::from_iter(
            self.trees
                .iter()
                .map(|tree| LazyCell::new(|| tree.contents())),
        );
        move |at| {
            let Item { tree, position, .. } = self.items[at];
            Ok(match position {
                Some(position) => contents[tree].source(position),
                None => Source::of_bytes(self.trees[tree].tree.bytes().clone()),
            })
        }
    }
}

/// Like `put_tree`, for several trees. A tree that is already stored costs one request to the
/// masters, however large it is.
pub(crate) fn put_trees(
    connection: &mut Connection,
    trees: &mut [&mut LocalTree],
) -> Result<Vec<bool>, ClientError> {
    let mut are_new = Vec::with_capacity(trees.len());
    for trees in trees.chunks_mut(TREES_PER_BATCH_MAX) {
        let outcomes = or_one_by_one(put_small_trees(connection, trees))?;
        let outcomes = outcomes.unwrap_or_else(|| vec![None; trees.len()]);

        for (tree, is_new) in trees.iter_mut().zip(outcomes) {
            are_new.push(is_new.map_or_else(|| put_tree(connection, tree, Trust::Known), Ok)?);
        }
    }
    Ok(are_new)
}

/// Returns for each tree whether it was new, or `None` if it is large and not stored.
fn put_small_trees(
    connection: &mut Connection,
    trees: &[&mut LocalTree],
) -> Result<Vec<Option<bool>>, ClientError> {
    let are_small = Vec::from_iter(trees.iter().map(|tree| tree.is_small()));
    let mut batch = Batch::new(trees.iter().map(|tree| &**tree));
    batch
        .items
        .retain(|item| item.position.is_none() || are_small[item.tree]);
    let files = batch.files();

    let mut outcomes = Vec::new();
    let mut missing = Vec::new();
    for (at, found) in connection
        .find_each(&files, Trust::Known)?
        .into_iter()
        .enumerate()
    {
        let item = &batch.items[at];
        let is_settled = are_small[item.tree] || found == Found::Stored;
        if is_settled && found != Found::Stored {
            missing.push(at);
        }
        if item.position.is_none() {
            outcomes.push(is_settled.then_some(found == Found::Nowhere));
        }
    }

    connection.upload_batch(&files, &missing, Trust::Known, batch.sources())?;
    Ok(outcomes)
}

/// Like `put_trees`, but assumes that the files in `stored` still are. If the others are small, they
/// are uploaded without asking whether they are missing.
pub(crate) fn put_changes(
    connection: &mut Connection,
    trees: &mut [&mut LocalTree],
    stored: &BTreeSet<FileId>,
) -> Result<Vec<bool>, ClientError> {
    let mut batch = Batch::new(trees.iter().map(|tree| &**tree));
    batch
        .items
        .retain(|item| !stored.contains(&item.staged.file));

    if batch
        .items
        .iter()
        .map(|item| item.staged.length)
        .sum::<u64>()
        <= CHANGES_SIZE_MAX
    {
        let all = Vec::from_iter(0..batch.items.len());
        let put = connection.upload_batch(&batch.files(), &all, Trust::Known, batch.sources());
        if or_one_by_one(put)?.is_some() {
            let trees = batch.trees.iter();
            return Ok(trees
                .map(|tree| !stored.contains(&tree.staged().file))
                .collect());
        }
    }
    put_trees(connection, trees)
}

/// Stores a layer, and adds it to the workspace of a job as the layer of `upload`.
pub(crate) fn put_for_job(
    connection: &mut Connection,
    job: JobId,
    tree: &mut LocalTree,
    mut upload: WorkspaceUpload,
) -> Result<(), ClientError> {
    if tree.is_small() {
        upload.layer = Some(tree.staged().file);
        let batch = Batch::new([&*tree].into_iter());
        let put = connection.upload_to_workspace(job, &upload, &batch.files(), batch.sources());
        if or_one_by_one(put)?.is_some() {
            return Ok(());
        }
    }

    put_tree(connection, tree, Trust::Known)?;
    upload.layer = Some(tree.staged().file);
    connection.extend_workspace(job, &upload)
}

/// Turns the failure of a batch into `None` if `put_tree` may still succeed, as it does if a file has
/// changed.
fn or_one_by_one<T>(outcome: Result<T, ClientError>) -> Result<Option<T>, ClientError> {
    match outcome {
        Err(error) if !error.affects_all() && !matches!(error, ClientError::NoStorage { .. }) => {
            Ok(None)
        }
        outcome => outcome.map(Some),
    }
}
