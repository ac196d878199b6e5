//! Prefetches the inputs that will be copied, as one list, ahead of the copying.

use std::collections::VecDeque;

use content::WantedRange;
use wire::FileId;
use wire::tree::Tree;

use crate::mount::fetcher::{FileCache, InputError};
use crate::stage::stager::{InputFile, Stager};

/// Maximum number of files that have been requested but not yet reached by the copying.
const FILES_MAX: usize = 4_096;

/// The stored files of some inputs, in the order in which they are copied.
pub(crate) struct FetchAhead<'a> {
    stager: &'a Stager,
    /// The files that were passed to the fetcher, and that the copying has not reached yet.
    listed: VecDeque<WantedRange>,
    unlisted: VecDeque<WantedRange>,
    /// Bytes that may still be requested.
    space: u64,
}

impl Stager {
    /// Starts to fetch the stored files of the given inputs, as far as they fit the cache.
    pub(crate) fn fetch_ahead<'a>(
        &self,
        inputs: impl Iterator<Item = &'a InputFile>,
    ) -> Result<FetchAhead<'_>, InputError> {
        let mut unlisted = VecDeque::new();
        for input in inputs {
            if !input.is_tree {
                unlisted.extend(range_of(input));
                continue;
            }

            let bytes = self.read_tree(input);
            // The listing of an array's results is not a tree, and is resolved when it is read.
            let Ok(tree) = Tree::decode(bytes.map_err(|error| error.about(input.address))?) else {
                continue;
            };
            let files = tree.files().iter();
            unlisted.extend(files.map(|file| WantedRange::of_file(file.hash, file.length.get())));
        }

        let space = self.context.cache.space_ahead();
        unlisted.retain(|range| range.length <= space);
        let mut ahead = FetchAhead {
            stager: self,
            listed: VecDeque::new(),
            unlisted,
            space,
        };
        ahead.list_more();
        Ok(ahead)
    }
}

impl FetchAhead<'_> {
    /// Records that the copying has reached this file, so that earlier files no longer need cache
    /// space.
    pub(crate) fn reach(&mut self, file: FileId) {
        let position = self.listed.iter().position(|it| it.wanted.file == file);
        for passed in self.listed.drain(..position.unwrap_or(0)) {
            self.space += passed.length;
        }
        self.list_more();
    }

    fn list_more(&mut self) {
        let context = &self.stager.context;

        let mut ranges = Vec::new();
        while self.listed.len() < FILES_MAX
            && let Some(&range) = self.unlisted.front().filter(|it| it.length <= self.space)
        {
            self.unlisted.pop_front();
            self.listed.push_back(range);
            self.space -= range.length;

            context.cache.need_for(self.stager.job, range.wanted.file);
            ranges.push(range);
        }
        context.fetcher.list(ranges);
    }
}

/// The whole range of an input. `None` if its length is not known.
pub(crate) fn range_of(input: &InputFile) -> Option<WantedRange> {
    let whole = input.file_length.map(|length| (0, length));
    let (offset, length) = input.address.piece.or(whole)?;

    (length > 0).then_some(WantedRange {
        wanted: input.wanted(),
        offset,
        length,
    })
}
