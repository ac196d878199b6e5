//! Prefetches the inputs that will be copied, as one list, ahead of the copying.

use std::collections::VecDeque;

use content::WantedRange;
use content::tree::Tree;
use wire::{FileId, JobId};

use crate::mount::fetcher::{FileCache, InputError};
use crate::stage::input_file::InputFile;
use crate::stage::stored_files::StoredFiles;

/// Maximum number of files that have been requested but not yet reached by the copying.
const FILES_MAX: usize = 4_096;

/// The stored files of some inputs, in the order in which they are copied.
pub(super) struct FetchAhead<'a> {
    files: &'a StoredFiles,
    /// The id under which the files are needed.
    id: JobId,
    /// The files that were passed to the fetcher, and that the copying has not reached yet.
    listed: VecDeque<WantedRange>,
    unlisted: VecDeque<WantedRange>,
    /// Bytes that may still be requested.
    space: u64,
}

impl<'a> FetchAhead<'a> {
    /// Starts to fetch the stored files of the given inputs, as far as they fit the cache.
    pub(super) fn start<'b>(
        files: &'a StoredFiles,
        id: JobId,
        inputs: impl Iterator<Item = &'b InputFile>,
    ) -> Result<Self, InputError> {
        let mut unlisted = VecDeque::new();
        for input in inputs {
            if !input.is_tree {
                unlisted.extend(input.range());
                continue;
            }

            let bytes = files.read_tree(input);
            // The listing of an array's results is not a tree, and is resolved when it is read.
            let Ok(tree) = Tree::decode(bytes.map_err(|error| error.about(input.address))?) else {
                continue;
            };
            let stored = tree.files().iter();
            unlisted.extend(stored.map(|file| WantedRange::of_file(file.hash, file.length.get())));
        }

        let space = files.cache.space_ahead();
        unlisted.retain(|range| range.length <= space);
        let mut ahead = Self {
            files,
            id,
            listed: VecDeque::new(),
            unlisted,
            space,
        };
        ahead.list_more();
        Ok(ahead)
    }

    /// Records that the copying has reached this file, so that earlier files no longer need cache
    /// space.
    pub(super) fn reach(&mut self, file: FileId) {
        let position = self.listed.iter().position(|it| it.wanted.file == file);
        for passed in self.listed.drain(..position.unwrap_or(0)) {
            self.space += passed.length;
        }
        self.list_more();
    }

    fn list_more(&mut self) {
        let mut ranges = Vec::new();
        while self.listed.len() < FILES_MAX
            && let Some(&range) = self.unlisted.front().filter(|it| it.length <= self.space)
        {
            self.unlisted.pop_front();
            self.listed.push_back(range);
            self.space -= range.length;

            self.files.cache.need_for(self.id, range.wanted.file);
            ranges.push(range);
        }
        self.files.fetcher.list(ranges);
    }
}
