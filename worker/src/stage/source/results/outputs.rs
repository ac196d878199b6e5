//! Makes inputs from the outputs of other jobs.

use wire::result::OutputEntry;
use wire::{FileAddress, FileId, JobId};

use crate::host::directory::place_of;
use crate::mount::fetcher::InputError;
use crate::mount::listing::{
    Placed, ReadableFiles, check_contents, compose, dropped_contents, join, restore,
};
use crate::stage::input_file::InputFile;
use crate::stage::stored_files::StoredFiles;

/// Makes inputs from outputs, and keeps the files that it builds in the cache.
pub(super) struct OutputFiles<'a> {
    pub(super) files: &'a StoredFiles,
    pub(super) readable: &'a dyn ReadableFiles,
    /// The id under which the inputs are needed.
    pub(super) inputs: JobId,
}

impl OutputFiles<'_> {
    /// Makes an input from one output file. A file with holes is rebuilt in the cache.
    pub(super) fn file_of(
        &self,
        entry: &OutputEntry,
        place: Option<FileAddress>,
        to: &[u8],
    ) -> Result<InputFile, InputError> {
        check_contents([entry].into_iter(), self.readable)?;

        let to = place_of(to);
        let file = match place.filter(|_| entry.holes.is_empty()) {
            Some(address) => InputFile::new(address, to),
            None => {
                let file = FileId::of(entry.hash);
                self.files.cache.keep_for(self.inputs, file);
                restore(entry, place, &self.files.reader())?;
                InputFile::of_cached(entry.hash, entry.length, to)
            }
        };

        Ok(InputFile {
            mode: entry.mode & 0o777,
            modified: Some(entry.modified()),
            content: Some(entry.hash),
            ..file
        })
    }

    /// Makes one input from the contents of several files.
    pub(super) fn joined_file(&self, files: &[Placed], to: &[u8]) -> Result<InputFile, InputError> {
        let entries = files.iter().map(|(_, entry, _)| entry);
        check_contents(entries.clone(), self.readable)?;
        let total = entries.fold(0, |total: u64, entry| total.saturating_add(entry.length));
        self.files.check_space("the joined results need", total)?;

        let keep = |file| self.files.cache.keep_for(self.inputs, file);
        let (hash, length) = join(files, &self.files.reader(), keep)?;
        Ok(InputFile::of_cached(hash, length, place_of(to)))
    }

    pub(super) fn tree_of(&self, outputs: &[Placed], to: &[u8]) -> Result<InputFile, InputError> {
        check_contents(outputs.iter().map(|(_, entry, _)| entry), self.readable)?;
        self.unchecked_tree_of(outputs, to)
    }

    /// Builds a tree without the files whose contents were dropped. A transfer does not read a file
    /// that its destination has already, and fails if it needs one that is not there.
    pub(super) fn tree_without_dropped(
        &self,
        outputs: &[Placed],
        to: &[u8],
    ) -> Result<InputFile, InputError> {
        let dropped = dropped_contents(outputs.iter().map(|(_, entry, _)| entry), self.readable)?;
        let is_kept = |(_, entry, _): &&Placed| {
            let contents = entry.contents.as_ref();
            contents.is_none_or(|contents| !dropped.contains_key(&contents.file()))
        };

        let kept = Vec::from_iter(outputs.iter().filter(is_kept).cloned());
        self.unchecked_tree_of(&kept, to)
    }

    fn unchecked_tree_of(&self, outputs: &[Placed], to: &[u8]) -> Result<InputFile, InputError> {
        let reader = self.files.reader();
        for (_, entry, place) in outputs
            .iter()
            .filter(|(_, entry, _)| !entry.holes.is_empty())
        {
            self.files
                .cache
                .keep_for(self.inputs, FileId::of(entry.hash));
            restore(entry, *place, &reader)?;
        }
        Ok(InputFile::of_tree(compose(outputs, &reader)?, place_of(to)))
    }
}
