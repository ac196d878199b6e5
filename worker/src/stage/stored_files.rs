//! Reads stored files and trees for the stagers, and finds disk space for them.

use std::fs::File;
use std::io::{Read, Write};
use std::path::PathBuf;
use std::sync::Arc;

use content::tree::{SIZE_MAX, Tree};
use content::{Expected, Hasher, NeededData, Wanted};
use node::disk::free_bytes;
use wire::limit::BLOCK_SIZE;
use wire::{ChunkRange, Duration, FileId, Hash, JobId};

use super::cache::Cache;
use super::input_file::InputFile;
use crate::host::directory::{HELD_ENTRIES_MAX, held_by_tree};
use crate::host::disk::mebibytes;
use crate::host::storage::StorageList;
use crate::mount::fetcher::{CachePin, FetcherHandle, FileCache, InputError, StoredReader};
use crate::mount::listing::cache_upload_number;

/// Bytes of a piece that are fetched at once while it is copied.
const COPY_SIZE: u64 = 16 * BLOCK_SIZE as u64;
/// Maximum size of a file of a table that is read into memory, in bytes.
const TABLE_SIZE_MAX: u64 = 2 << 30;

/// Access to stored files through the cache, for threads that can wait.
pub(crate) struct StoredFiles {
    pub(crate) cache: Arc<Cache>,
    pub(crate) fetcher: FetcherHandle,
    pub(crate) storage: StorageList,
    /// False if no master will ever report storage nodes.
    pub(crate) may_learn_storage: bool,
    pub(crate) timeout: Duration,
    /// The worker's directory.
    pub(crate) root: PathBuf,
    /// Minimum free disk space, in bytes. Below it, the disk counts as full.
    pub(crate) free_bytes_min: u64,
}

impl StoredFiles {
    pub(crate) fn read_tree(&self, input: &InputFile) -> Result<Vec<u8>, InputError> {
        if let Some(tree) = &input.tree {
            return Ok(tree.clone());
        }
        let mut bytes = Vec::new();
        self.open_wanted(input.wanted())?
            .take(SIZE_MAX + 1)
            .read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    /// Reads an input that is a tree, or lists all results of an array.
    pub(crate) fn whole_tree(&self, input: &InputFile) -> Result<Tree<Vec<u8>>, InputError> {
        let bytes = match &input.listing {
            Some(listing) => listing.tree(ChunkRange::new(0, listing.count()), &self.reader())?,
            None => self.read_tree(input)?,
        };
        Ok(Tree::decode(bytes).map_err(|error| error.to_string())?)
    }

    pub(crate) fn read_whole(&self, job: JobId, input: &InputFile) -> Result<Vec<u8>, InputError> {
        self.cache.need_for(job, input.address.file);
        read_table_file(self.open_wanted(input.wanted())?)
    }

    /// Fetches the whole file into the cache unless it is already there, and opens it. The open
    /// file stays readable if it is evicted.
    pub(crate) fn open_whole(&self, file: FileId, hash: Option<Hash>) -> Result<File, InputError> {
        self.open_wanted(Wanted {
            file,
            hash,
            length: None,
        })
    }

    /// Like `open_whole`, but saves a round trip if the length is known.
    pub(crate) fn open_wanted(&self, wanted: Wanted) -> Result<File, InputError> {
        let Wanted { file, hash, .. } = wanted;
        let cache = &self.cache;
        cache.with_all_blocks(file, || {
            if !cache.holds(file, hash) {
                let length = self.length_of(wanted)?;
                self.check_space(
                    "the file needs",
                    length.saturating_sub(cache.store.size_on_disk(file)),
                )?;
                self.fetch(file, hash, wanted.length, NeededData::Whole)?;
            }
            cache.open(file, hash).map_err(InputError::temporary)
        })
    }

    fn length_of(&self, wanted: Wanted) -> Result<u64, InputError> {
        match wanted.length {
            Some(length) => Ok(length),
            None => self.fetch(wanted.file, wanted.hash, None, NeededData::Length),
        }
    }

    /// Waits until the cache has the required part of the file, and returns the length of the whole
    /// file.
    pub(crate) fn fetch(
        &self,
        file: FileId,
        hash: Option<Hash>,
        length: Option<u64>,
        need: NeededData,
    ) -> Result<u64, InputError> {
        if !self.may_learn_storage && self.storage.addresses().is_empty() {
            return Err("this worker has no storage node configured".into());
        }
        let _pin = CachePin::new(&*self.cache, file);
        Ok(self
            .fetcher
            .fetch(Wanted { file, hash, length }, need, self.timeout)?)
    }

    /// Copies a range of a stored file. The rest of the file need not be cached, nor all of the
    /// range at once.
    pub(crate) fn copy_range(
        &self,
        wanted: Wanted,
        offset: u64,
        length: u64,
        to: &mut dyn Write,
    ) -> Result<(), InputError> {
        let Wanted { file, hash, .. } = wanted;
        let _pin = CachePin::new(&*self.cache, file);
        let file_length = self.length_of(wanted)?;
        let end = offset.checked_add(length).filter(|end| *end <= file_length);
        let end = end.ok_or_else(|| beyond_end(file_length, offset, length))?;

        let mut buffer = vec![0; length.min(COPY_SIZE) as usize];
        for at in (offset..end).step_by(COPY_SIZE as usize) {
            let bytes = &mut buffer[..(end - at).min(COPY_SIZE) as usize];
            self.fetch(
                file,
                hash,
                Some(file_length),
                NeededData::Range {
                    offset: at,
                    length: bytes.len() as u64,
                },
            )?;
            let cached = self.cache.store.cached(file, hash, file_length)?;
            cached.read_at(bytes, at).map_err(InputError::temporary)?;
            to.write_all(bytes)?;
        }
        Ok(())
    }

    pub(crate) fn reader(&self) -> StoredReader<'_> {
        StoredReader {
            fetcher: &self.fetcher,
            cache: &*self.cache,
            timeout: self.timeout,
        }
    }

    /// Writes a file that only this worker has, and keeps it until `inputs` are released. Returns
    /// its hash and length.
    pub(crate) fn add_to_cache(
        &self,
        inputs: JobId,
        from: &mut dyn Read,
    ) -> Result<(Hash, u64), InputError> {
        let cache = &self.cache;
        let upload = cache_upload_number();
        cache.store.begin(upload, None)?;

        let mut add = || {
            let mut hasher = Hasher::default();
            let mut length = 0;
            let mut block = Vec::new();
            while from
                .take(BLOCK_SIZE as u64)
                .read_to_end(&mut block)
                .map_err(InputError::lasting)?
                > 0
            {
                cache.store.write(upload, length, &block)?;
                hasher.update(&block);
                length += block.len() as u64;
                block.clear();
            }

            let hash = hasher.finish();
            cache.keep_for(inputs, FileId::of(hash));
            cache.store.commit(upload, Expected::Hash(hash), length)?;
            cache.update_size(FileId::of(hash));
            Ok((hash, length))
        };
        add().inspect_err(|_| cache.store.abort(upload))
    }

    /// Checks that `needed` bytes of disk space are available. The error is permanent if even an
    /// idle worker could not provide them, and temporary if other runs are using the space.
    pub(crate) fn check_space(&self, what: &str, needed: u64) -> Result<(), InputError> {
        let free = || free_bytes(&self.root).saturating_sub(self.free_bytes_min);
        if needed <= free() {
            return Ok(());
        }

        let held = held_by_tree(&self.root, HELD_ENTRIES_MAX).bytes;
        let space = free_bytes(&self.root)
            .saturating_add(held)
            .saturating_sub(self.free_bytes_min);
        if needed > space {
            let [needed, space] = [needed, space].map(mebibytes);
            return Err(format!(
                "{what} {needed} on the disk of this worker, which has only {space} available"
            )
            .into());
        }

        while needed > free() && self.cache.give_way() {}
        if needed <= free() {
            Ok(())
        } else {
            Err(InputError::temporary(
                "other runs are using the disk space of this worker",
            ))
        }
    }
}

fn read_table_file(mut file: File) -> Result<Vec<u8>, InputError> {
    let length = file.metadata()?.len();
    if length > TABLE_SIZE_MAX {
        return Err(format!("a table has {length} bytes, but the limit is 2 GiB").into());
    }

    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes)?;
    Ok(bytes)
}

pub(crate) fn beyond_end(file_length: u64, offset: u64, length: u64) -> InputError {
    format!("the file has {file_length} bytes, but {length} bytes at offset {offset} are requested")
        .into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_above_the_limit_is_not_read() {
        let file = tempfile::tempfile().expect("a file");
        file.set_len(TABLE_SIZE_MAX + 1).expect("extended");

        let error = read_table_file(file).map(drop).expect_err("refused");

        assert!(error.why.contains("the limit is 2 GiB"), "{}", error.why);
    }
}
