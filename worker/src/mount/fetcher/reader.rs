//! Reads pieces of stored files, for threads that can wait.

use std::collections::BTreeMap;

use content::{NeededData, Wanted};
use node::channel;
use wire::limit::BLOCK_SIZE;
use wire::{Duration, FileAddress, FileId, Hash};

use super::FetcherHandle;
use super::error::InputError;
use super::filler::{CachePin, FileCache};

/// Maximum number of pieces that one reader requests at once. The fetcher refuses requests if too
/// many are waiting.
pub const PARALLEL_READS_MAX: usize = 128;

/// Reads parts of stored files through the cache. Its methods wait for storage.
pub struct StoredReader<'a> {
    pub fetcher: &'a FetcherHandle,
    pub cache: &'a dyn FileCache,
    pub timeout: Duration,
}

impl StoredReader<'_> {
    /// Reads the file pieces at `addresses`, fetching them in parallel.
    pub fn read_all(&self, addresses: &[FileAddress]) -> Result<Vec<Vec<u8>>, InputError> {
        let _pins: Vec<_> = addresses
            .iter()
            .map(|address| CachePin::new(self.cache, address.file))
            .collect();

        let mut lengths = Vec::new();
        for batch in addresses.chunks(PARALLEL_READS_MAX) {
            lengths.extend(self.fetch_all(batch)?);
        }
        addresses
            .iter()
            .zip(lengths)
            .map(|(address, file_length)| self.read(address, file_length))
            .collect()
    }

    /// Fetches the blocks in which the pieces at `addresses` begin, each only once.
    pub fn fetch_blocks(
        &self,
        addresses: impl Iterator<Item = FileAddress>,
    ) -> Result<(), InputError> {
        let mut by_block = BTreeMap::new();
        for address in addresses {
            let (offset, _) = address.piece.unwrap_or_default();
            by_block.insert((address.file, offset / BLOCK_SIZE as u64), address);
        }

        let addresses = Vec::from_iter(by_block.into_values());
        let mut batches = addresses.chunks(PARALLEL_READS_MAX);
        batches.try_for_each(|batch| self.fetch_all(batch).map(drop))
    }

    /// Fetches the file pieces at `addresses` into the cache, and returns the length of the file
    /// that contains each piece.
    pub fn fetch_all(&self, addresses: &[FileAddress]) -> Result<Vec<u64>, InputError> {
        let (tx, rx) = channel::unbounded();
        for (position, address) in addresses.iter().enumerate() {
            let wanted = Wanted {
                file: address.file,
                hash: None,
                // Without the length, the fetcher asks storage even for a file in the cache.
                length: self.cache.store().known_length(address.file),
            };
            let (offset, length) = address.piece.unwrap_or_default();
            let tx = tx.clone();
            self.fetcher.request(
                wanted,
                NeededData::Range { offset, length },
                self.timeout,
                move |answer| {
                    // An error means that the reader has stopped waiting.
                    let _ = tx.send((
                        position,
                        answer.map(|answer| answer.length).map_err(InputError::from),
                    ));
                },
            );
        }
        drop(tx);

        let mut lengths = vec![0; addresses.len()];
        for (position, length) in rx {
            lengths[position] = length?;
        }
        Ok(lengths)
    }

    fn read(&self, address: &FileAddress, file_length: u64) -> Result<Vec<u8>, InputError> {
        let (offset, length) = address.piece.unwrap_or_default();
        if offset
            .checked_add(length)
            .is_none_or(|end| end > file_length)
        {
            return Err(format!("file {} has only {file_length} bytes", address.file).into());
        }

        let cached = self
            .cache
            .store()
            .cached(address.file, None, file_length)
            .map_err(|error| error.to_string())?;
        let mut bytes = vec![0; length as usize];
        if cached.read_at(&mut bytes, offset).is_err() {
            // The cache has evicted these blocks to free space for other pieces.
            self.fetch_all(std::slice::from_ref(address))?;
            cached
                .read_at(&mut bytes, offset)
                .map_err(|error| InputError::temporary(error).about(address.file))?;
        }
        Ok(bytes)
    }

    /// The hash and length of a file that has been read at least in part.
    pub fn describe(&self, file: FileId) -> Result<(Hash, u64), InputError> {
        let _pin = CachePin::new(self.cache, file);
        let length = self.fetcher.fetch(
            Wanted {
                file,
                hash: None,
                length: None,
            },
            NeededData::Length,
            self.timeout,
        );
        let length = length?;

        let cached = self
            .cache
            .store()
            .cached(file, None, length)
            .map_err(|error| error.to_string())?;
        let hash = cached
            .hash()
            .ok_or_else(|| format!("the hash of file {file} is unknown"))?;
        Ok((hash, length))
    }
}
