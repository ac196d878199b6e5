//! Fetches the inputs that are copied as one list, ahead of the copying.

use std::collections::VecDeque;

use content::WantedRange;
use wire::FileId;
use wire::tree::Tree;

use super::stage::{InputFile, Stager};
use crate::supply::{FileCache, InputError};

/// Maximum number of files that are listed and not reached.
const FILES_MAX: usize = 4_096;

/// The stored files of some inputs, in the order in which they are copied.
pub(super) struct FetchAhead<'a> {
    stager: &'a Stager,
    /// Those that the supplier has got, and that were not reached yet.
    listed: VecDeque<WantedRange>,
    unlisted: VecDeque<WantedRange>,
    /// Bytes that may still be listed.
    room: u64,
}

impl Stager {
    /// Starts to fetch the stored files of these inputs, as far as they fit the cache.
    pub(super) fn fetch_ahead<'a>(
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
            // The listing of an array's results is no tree, and is resolved when it is read.
            let Ok(tree) = Tree::decode(bytes.map_err(|error| error.about(input.address))?) else {
                continue;
            };
            let files = tree.files().iter();
            unlisted.extend(files.map(|file| WantedRange::of_file(file.hash, file.length.get())));
        }

        let room = self.context.cache.room_ahead();
        unlisted.retain(|range| range.length <= room);
        let mut ahead = FetchAhead {
            stager: self,
            listed: VecDeque::new(),
            unlisted,
            room,
        };
        ahead.list_more();
        Ok(ahead)
    }
}

impl FetchAhead<'_> {
    /// Notes that the copying has come to this file, so that those before it need no room.
    pub(super) fn reach(&mut self, file: FileId) {
        let position = self.listed.iter().position(|it| it.wanted.file == file);
        for passed in self.listed.drain(..position.unwrap_or(0)) {
            self.room += passed.length;
        }
        self.list_more();
    }

    fn list_more(&mut self) {
        let context = &self.stager.context;

        let mut ranges = Vec::new();
        while self.listed.len() < FILES_MAX
            && let Some(&range) = self.unlisted.front().filter(|it| it.length <= self.room)
        {
            self.unlisted.pop_front();
            self.listed.push_back(range);
            self.room -= range.length;

            context.cache.need_for(self.stager.job, range.wanted.file);
            ranges.push(range);
        }
        context.supplier.list(ranges);
    }
}

/// `None` if its length is not known.
pub(super) fn range_of(input: &InputFile) -> Option<WantedRange> {
    let whole = input.file_length.map(|length| (0, length));
    let (offset, length) = input.address.piece.or(whole)?;

    (length > 0).then_some(WantedRange {
        wanted: input.wanted(),
        offset,
        length,
    })
}
