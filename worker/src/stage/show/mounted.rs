//! Shows inputs in the mount, which fetches their contents when programs read them.

use std::sync::Arc;

use content::{Fetching, NeededData};
use wire::FileAddress;
use wire::limit::MIB;

use super::Destination;
use super::fetch_ahead::FetchAhead;
use crate::mount::fetcher::{CachePin, InputError};
use crate::mount::{AWAITED_SIZE_MAX, Content, InputKind, InputTree, Mount, PublishedInput};
use crate::plan::workspace::TreeBytes;
use crate::stage::input_file::InputFile;
use crate::stage::layout::InputLayout;
use crate::stage::stored_files::{StoredFiles, beyond_end};

/// Maximum total size of the inputs that are fetched before the job's first chunk starts, in bytes.
/// The rest is fetched while the job runs.
const AWAITED_TOTAL_MAX: u64 = 64 * MIB as u64;

/// Shows inputs by publishing them in the mount.
pub(crate) struct MountedInputs {
    pub(crate) files: Arc<StoredFiles>,
    pub(crate) mount: Arc<Mount>,
}

impl MountedInputs {
    /// Starts to fetch the inputs that slots will copy from the mount.
    pub(crate) fn prefetch(&self, layout: &InputLayout, to: Destination) -> Result<(), InputError> {
        let copied = layout.in_slot().map(|(_, input)| input);
        FetchAhead::start(&self.files, to.id, copied).map(drop)
    }

    /// Publishes the inputs in the mount. Waits until small ones are fetched; larger ones are
    /// fetched when they are read. Returns the same names as `Mount::publish`.
    pub(crate) fn publish(
        &self,
        layout: InputLayout,
        to: Destination,
    ) -> Result<Vec<String>, InputError> {
        let InputLayout {
            workspace,
            files,
            directories,
        } = layout;
        let cache = &*self.files.cache;
        // Files that are fetched ahead must not evict each other.
        let mut budget = cache.size_max() / 2;
        let mut awaited_budget = AWAITED_TOTAL_MAX.min(budget);
        let mut pins = Vec::with_capacity(files.len());
        for input in &files {
            let file = input.address.file;
            let length = input.file_length.unwrap_or(0);
            let is_awaited = length <= AWAITED_SIZE_MAX && spend(&mut awaited_budget, length);
            pins.push(is_awaited.then(|| CachePin::new(cache, file)));
            cache.need_for(to.id, file);
            // A tree that was composed here is not stored, and a piece may be a small part of its
            // file.
            let is_stored = input.tree.is_none() && input.file_length != Some(0);
            let is_whole =
                is_stored && (input.file_length.is_some() || input.address.piece.is_none());
            if is_whole && length <= AWAITED_SIZE_MAX && spend(&mut budget, length) {
                // Request all files first, so that they are fetched in parallel.
                self.files.fetcher.want(input.wanted(), Fetching::Whole);
            }
        }

        // The other inputs are layered on top of the workspace.
        let mut inputs: Vec<PublishedInput> = workspace.into_iter().collect();
        for (input, pin) in files.into_iter().zip(&pins) {
            let kind = self
                .describe(&input, pin.is_some())
                .map_err(|error| error.about(input.address))?;
            inputs.push(PublishedInput {
                path: input.path,
                kind,
            });
        }

        let trees = inputs.iter().flat_map(|input| input.kind.trees());
        for (file, ..) in trees.flat_map(|tree| tree.files()) {
            cache.need_for(to.id, file);
        }

        inputs.extend(directories.into_iter().map(|path| PublishedInput {
            path,
            kind: InputKind::Directory,
        }));
        self.mount
            .publish(to.id, to.owner, to.base, inputs)
            .map_err(InputError::temporary)
    }

    /// Describes an input for the mount.
    fn describe(&self, input: &InputFile, is_awaited: bool) -> Result<InputKind, InputError> {
        let (FileAddress { file, piece }, hash) = (input.address, input.hash);
        if let Some(listing) = &input.listing {
            return Ok(InputKind::Listing(listing.clone()));
        }
        if input.is_tree {
            let bytes = self.files.read_tree(input)?;
            let tree = InputTree::decode(file, TreeBytes(Arc::new(bytes)))
                .map_err(|error| error.to_string())?;
            return Ok(InputKind::Tree(Arc::new(tree)));
        }

        let mode = input.mode;
        let modified = input.modified.unwrap_or_default();
        if input.file_length == Some(0) {
            return Ok(InputKind::File {
                content: Content::whole(file, hash, 0),
                mode,
                modified,
            });
        }

        // If no storage node has the file, fail now rather than when a program reads it. A file of
        // unknown length may be of any size.
        let need = if is_awaited && input.file_length.is_some() {
            NeededData::Whole
        } else {
            NeededData::Length
        };
        // The chunks of a pipeline read pieces of the same files.
        let is_piece = piece.is_some() && input.file_length.is_none();
        let file_length = match self.files.cache.store.known_length(file) {
            Some(length) if is_piece => length,
            _ => self.files.fetch(file, hash, input.file_length, need)?,
        };
        let (offset, length) = piece.unwrap_or((0, file_length));
        if offset
            .checked_add(length)
            .is_none_or(|end| end > file_length)
        {
            return Err(beyond_end(file_length, offset, length));
        }

        let content = Content {
            file,
            hash,
            file_length,
            offset,
            length,
        };
        Ok(InputKind::File {
            content,
            mode,
            modified,
        })
    }
}

/// Subtracts `bytes` from the budget if enough is left.
fn spend(budget: &mut u64, bytes: u64) -> bool {
    let is_covered = bytes <= *budget;
    if is_covered {
        *budget -= bytes;
    }
    is_covered
}
