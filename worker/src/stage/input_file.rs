//! An input file or tree, with the path at which programs find it. Every source returns these.

use std::path::Path;
use std::sync::Arc;

use content::tree::Tree;
use content::{Wanted, WantedRange, hash_bytes};
use wire::job::Input;
use wire::path::RelativePath;
use wire::{EntryKind, EntryTime, FileAddress, FileId, Hash};

use crate::core::JobDetails;
use crate::host::directory::place_of;
use crate::mount::listing::Listing;

/// An input file of a job, or a piece of one.
#[derive(Clone, Debug)]
pub(crate) struct InputFile {
    pub(crate) address: FileAddress,
    pub(crate) hash: Option<Hash>,
    /// Length of the whole file, if the job specifies it.
    pub(crate) file_length: Option<u64>,
    /// Path relative to `Chunk::job_files`.
    pub(crate) path: RelativePath,
    /// Permission bits of a file.
    pub(crate) mode: u32,
    /// The file's modification time; `None` = `StagedJob::modified`.
    pub(crate) modified: Option<EntryTime>,
    pub(crate) is_tree: bool,
    /// The encoded tree, if it exists only in memory.
    pub(crate) tree: Option<Vec<u8>>,
    /// The results of a large array, which take the place of `tree`.
    pub(crate) listing: Option<Arc<Listing>>,
    /// Hash of the bytes that the program sees, if a tree or a result has it.
    pub(crate) content: Option<Hash>,
}

impl InputFile {
    /// A file of which only the address is known.
    pub(crate) fn new(address: FileAddress, path: RelativePath) -> Self {
        Self {
            address,
            hash: None,
            file_length: None,
            path,
            mode: 0o644,
            modified: None,
            is_tree: false,
            tree: None,
            listing: None,
            content: None,
        }
    }

    pub(crate) fn of_listing(listing: Listing, to: &[u8]) -> Self {
        let mut input = Self::of_tree(Vec::new(), place_of(to));
        input.address.file = listing.file;
        input.listing = Some(Arc::new(listing));
        input
    }

    /// A tree that exists only in memory.
    pub(crate) fn of_tree(bytes: Vec<u8>, path: RelativePath) -> Self {
        let file = FileId::of(hash_bytes(&bytes));
        Self {
            is_tree: true,
            tree: Some(bytes),
            ..Self::new(FileAddress { file, piece: None }, path)
        }
    }

    /// A whole file that exists only in the cache, which serves it only to callers that know its
    /// hash.
    pub(crate) fn of_cached(hash: Hash, length: u64, path: RelativePath) -> Self {
        let file = FileId::of(hash);
        Self {
            hash: Some(hash),
            file_length: Some(length),
            ..Self::new(FileAddress { file, piece: None }, path)
        }
    }

    /// A request for the input's whole stored file.
    pub(crate) fn wanted(&self) -> Wanted {
        Wanted {
            file: self.address.file,
            hash: self.hash,
            length: self.file_length,
        }
    }

    /// The whole range of the input. `None` if its length is not known.
    pub(crate) fn range(&self) -> Option<WantedRange> {
        let whole = self.file_length.map(|length| (0, length));
        let (offset, length) = self.address.piece.or(whole)?;

        (length > 0).then_some(WantedRange {
            wanted: self.wanted(),
            offset,
            length,
        })
    }
}

pub(crate) fn stored_input(job: &JobDetails, position: usize) -> InputFile {
    let file = &job.inputs[position];
    match job.spec.inputs.files.get(position) {
        Some(input) => InputFile {
            address: FileAddress {
                file: *file,
                piece: input.piece,
            },
            hash: (!input.hash.is_nil()).then_some(input.hash),
            // The length is valid only if the client also supplied the hash.
            file_length: (!input.hash.is_nil()).then_some(input.file_length),
            path: place_of(input.path.as_bytes()),
            mode: if input.executable { 0o755 } else { 0o644 },
            modified: input.modified_ns.map(EntryTime::of_nanoseconds),
            is_tree: input.is_tree,
            tree: None,
            listing: None,
            content: None,
        },
        // A request in the original protocol (see doc/internals/by-hand.md) has no file names.
        None => InputFile::new(
            FileAddress {
                file: *file,
                piece: None,
            },
            place_of(file.to_string().as_bytes()),
        ),
    }
}

/// Makes an input from the file or directory at a position of a tree. `None` for a symlink.
pub(crate) fn part_of(
    tree: &Tree<impl AsRef<[u8]>>,
    at: usize,
    path: RelativePath,
) -> Option<InputFile> {
    let entry = &tree.entries()[at];
    match entry.kind() {
        EntryKind::Directory => return Some(InputFile::of_tree(tree.subtree(at), path)),
        EntryKind::Symlink => return None,
        EntryKind::File => {}
    }

    let (hash, file_length, offset) =
        entry
            .place()
            .map_or((entry.hash(), 0, 0), |(stored, offset)| {
                let stored = &tree.files()[stored as usize];
                (stored.hash, stored.length.get(), offset)
            });
    let piece = (entry.length() != file_length).then_some((offset, entry.length()));

    Some(InputFile {
        hash: Some(hash),
        file_length: Some(file_length),
        mode: entry.mode(),
        content: Some(entry.hash()),
        modified: Some(entry.modified()),
        ..InputFile::new(
            FileAddress {
                file: FileId::of(hash),
                piece,
            },
            path,
        )
    })
}

/// The path of an input at this place, which is relative to `/zg`.
pub(crate) fn input_path(place: &Path) -> RelativePath {
    Path::new("zg").join(place).into()
}

/// The stored file at a position of the job's inputs, such as that of its program or its image.
pub(crate) fn stored_at(job: &JobDetails, position: Option<u32>) -> Option<(FileId, &Input)> {
    let at = position? as usize;
    Some((*job.inputs.get(at)?, job.spec.inputs.files.get(at)?))
}
