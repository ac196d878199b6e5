//! Lists the results of an array job that another job uses as an input. Listing happens on demand,
//! when a program accesses the results.
//!
//! The input is a list of the array job's segments, which are stored files with the records of its
//! chunks. Each record points to the chunk's bundle (its packed outputs), and the bundle's index
//! lists the output files. Records and indexes are read one page of neighbouring chunks at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, mpsc};

use content::{ComposeTree, Expected, Hasher, NeededData, PlacedResult, Wanted, compose_tree};
use wire::array_results::ArrayResults;
use wire::limit::BLOCK_SIZE;
use wire::result::{Bundle, ContentsFile, OutputEntry, OutputIndex};
use wire::segment::Segment;
use wire::workspace::{OUTSIDE_RESULTS, is_outside_result};
use wire::{ChunkRange, DecodeError, Duration, EntryKind, FileAddress, FileId, Hash};

use crate::core::Disturbance;
use crate::fetcher::{CachePin, FetcherHandle, FileCache, InputError};
use crate::lock;

/// Number of chunks per page of a listing.
pub const PAGE_CHUNKS: u32 = 512;

/// Maximum size of a sparse result file that can be used as an input, in bytes.
const RESTORED_SIZE_MAX: u64 = 4 << 30;

/// The results of an array.
#[derive(Debug)]
pub struct Listing {
    /// The file that lists the segments.
    pub file: FileId,
    results: ArrayResults,
    /// The segment that was read last, with its position.
    segment: Mutex<Option<(usize, Arc<Segment>)>>,
    /// Listed sparse results, with the address of their stored data. Holes are not stored.
    sparse: Mutex<BTreeMap<FileId, (OutputEntry, Option<FileAddress>)>>,
}

/// A result file: its path, its index entry, and the address of its stored bytes.
pub type Placed = (Vec<u8>, OutputEntry, Option<FileAddress>);

/// Source of upload numbers for files that are restored to the cache.
static RESTORED: AtomicU64 = AtomicU64::new(1 << 63);

/// Restored files, each with the stored data that was verified against its hash.
static PROVEN: Mutex<BTreeSet<(FileId, Option<StoredPiece>)>> = Mutex::new(BTreeSet::new());
const PROVEN_MAX: usize = 65_536;
type StoredPiece = (FileId, Option<(u64, u64)>);

impl Listing {
    /// Decodes the content of `file`. Returns `None` if it is not a list of segments but, for
    /// example, a tree.
    pub fn decode(file: FileId, bytes: &[u8]) -> Option<Result<Self, DecodeError>> {
        let results = ArrayResults::decode(bytes)?;
        Some(results.map(|results| Self {
            file,
            results,
            segment: Mutex::default(),
            sparse: Mutex::default(),
        }))
    }

    /// Number of chunks.
    pub fn count(&self) -> u32 {
        self.results.count()
    }

    /// The name of a chunk's directory.
    pub fn name(&self, chunk: u32) -> String {
        self.results.array.padded(chunk)
    }

    /// The chunk whose directory has this name.
    pub fn chunk(&self, name: &[u8]) -> Option<u32> {
        let number = std::str::from_utf8(name).ok()?.parse().ok()?;
        self.results
            .array
            .index(number)
            .filter(|chunk| self.name(*chunk).as_bytes() == name)
    }

    /// Returns a tree with a directory for each chunk in `range`.
    pub fn tree(&self, range: ChunkRange, from: &StoredReader<'_>) -> Result<Vec<u8>, InputError> {
        let mut found: Vec<Placed> = Vec::new();
        let mut bundles = Vec::new();
        for (position, segment) in self.results.segments.iter().enumerate() {
            let Some(part) = range.within(segment.range) else {
                continue;
            };
            let read = self.segment(position, from)?;
            for record in read
                .records
                .iter()
                .filter(|record| part.contains(record.chunk))
            {
                let modified_ns = record
                    .finished_at
                    .map_or(0, |at| at.0.saturating_mul(1_000));
                found.push((
                    self.name(record.chunk).into_bytes(),
                    directory(modified_ns),
                    None,
                ));
                let bundle = record
                    .result
                    .and_then(|result| result.bundle)
                    .filter(Bundle::has_outputs);
                bundles.extend(bundle.map(|bundle| (record.chunk, bundle)));
            }
        }

        let addresses: Vec<FileAddress> = bundles
            .iter()
            .filter_map(|(_, bundle)| bundle.index())
            .collect();
        for ((chunk, bundle), index) in bundles.iter().zip(from.read_all(&addresses)?) {
            let index = OutputIndex::decode(&index)?;
            for (entry, place) in bundle
                .places(&index.outputs)
                .filter(|(entry, _)| OutputScope::Inside.includes(entry))
            {
                let path = [self.name(*chunk).as_bytes(), b"/", &entry.name].concat();
                found.push((path, entry.clone(), place));
            }
        }

        check_contents(found.iter().map(|(_, entry, _)| entry), from)?;
        let bytes = compose(&found, from)?;
        let sparse = found
            .into_iter()
            .filter(|(_, entry, _)| !entry.holes.is_empty());
        lock(&self.sparse)
            .extend(sparse.map(|(_, entry, place)| (FileId::of(entry.hash), (entry, place))));
        Ok(bytes)
    }

    /// True if this is a listed sparse result. Storage has only its data, without the holes.
    pub fn is_sparse(&self, file: FileId) -> bool {
        lock(&self.sparse).contains_key(&file)
    }

    /// Rebuilds a sparse result in the cache, unless it is already there.
    pub fn restore(&self, file: FileId, from: &StoredReader<'_>) -> Result<(), InputError> {
        let Some((entry, place)) = lock(&self.sparse).get(&file).cloned() else {
            return Ok(());
        };
        restore(&entry, place, from)
    }

    fn segment(
        &self,
        position: usize,
        from: &StoredReader<'_>,
    ) -> Result<Arc<Segment>, InputError> {
        if let Some((last, segment)) = &*lock(&self.segment)
            && *last == position
        {
            return Ok(segment.clone());
        }

        let wanted = &self.results.segments[position];
        let address = FileAddress {
            file: wanted.file,
            piece: Some((0, wanted.length)),
        };
        let bytes = from.read_all(&[address])?.pop().unwrap_or_default();
        let segment = Segment::decode(&bytes)?;
        if segment.job != self.results.job || segment.range() != wanted.range {
            return Err(format!(
                "file {} is not the expected segment of this job",
                wanted.file
            )
            .into());
        }

        let segment = Arc::new(segment);
        *lock(&self.segment) = Some((position, segment.clone()));
        Ok(segment)
    }
}

/// Which outputs of a chunk are wanted.
#[derive(Clone, Copy, Debug)]
pub enum OutputScope {
    /// The outputs in its working directory. Only these become inputs of other jobs.
    Inside,
    /// Also the files that it has written elsewhere in its workspace.
    AllFiles,
    /// Also the symlinks and directories elsewhere in its workspace.
    All,
}

impl OutputScope {
    fn includes(self, entry: &OutputEntry) -> bool {
        let is_file_elsewhere =
            entry.kind == wire::EntryKind::File && entry.name.starts_with(OUTSIDE_RESULTS);
        match self {
            Self::Inside => !is_outside_result(&entry.name),
            Self::AllFiles => !is_outside_result(&entry.name) || is_file_elsewhere,
            Self::All => true,
        }
    }
}

/// Lists the outputs of each of the given chunks. Their indexes are fetched in parallel.
pub fn outputs_of_each(
    bundles: &[Bundle],
    scope: OutputScope,
    from: &StoredReader<'_>,
) -> Result<Vec<Vec<Placed>>, InputError> {
    let addresses: Vec<FileAddress> = bundles.iter().filter_map(Bundle::index).collect();
    let mut indexes = from.read_all(&addresses)?.into_iter();

    let mut all = Vec::new();
    for bundle in bundles {
        let index = bundle.index().and_then(|_| indexes.next());
        let index = index.map(|it| OutputIndex::decode(&it)).transpose()?;
        let outputs = index.map_or(Vec::new(), |index| index.outputs);

        let places = bundle
            .places(&outputs)
            .filter(|(entry, _)| scope.includes(entry));
        let placed = places.map(|(entry, place)| (entry.name.clone(), entry.clone(), place));
        all.push(placed.collect());
    }
    Ok(all)
}

/// Fails if storage has dropped the contents of any of the given results.
pub fn check_contents<'a>(
    entries: impl Iterator<Item = &'a OutputEntry>,
    from: &StoredReader<'_>,
) -> Result<(), InputError> {
    let contents = entries.filter_map(|entry| entry.contents.as_ref());
    for (file, contents) in BTreeMap::from_iter(contents.map(|it| (it.file(), it))) {
        from.describe(file).map_err(|error| match error.kind {
            Disturbance::InputMissing => contents.dropped_text().into(),
            Disturbance::Temporary | Disturbance::NotUploaded => error,
        })?;
    }
    Ok(())
}

/// A number for writing a file to the cache that no other writer has.
pub fn cache_upload_number() -> u64 {
    RESTORED.fetch_add(1, Ordering::Relaxed)
}

/// Builds a tree of the results in `found`. Sparse results must already be in the cache, or be
/// restored when a program opens them.
pub fn compose(found: &[Placed], from: &StoredReader<'_>) -> Result<Vec<u8>, InputError> {
    let placed = found.iter().map(|(path, entry, place)| PlacedResult {
        path,
        entry,
        place: *place,
    });
    let placed: Vec<PlacedResult<'_>> = placed.collect();
    let contents = found
        .iter()
        .filter_map(|(_, entry, _)| entry.contents.as_deref());
    Ok(compose_tree(
        &placed,
        &mut WorkerComposer {
            from,
            results: &placed,
            contents: contents.map(|it| (it.file(), it)).collect(),
        },
    )?
    .0)
}

/// Writes a result to the cache as a separate file, unless it is already there.
///
/// The hash was reported by another worker, and might be the hash of another user's cached file. So
/// the stored data is verified against it even if the file is cached.
pub fn restore(
    entry: &OutputEntry,
    place: Option<FileAddress>,
    from: &StoredReader<'_>,
) -> Result<(), InputError> {
    let store = from.cache.store();
    let file = FileId::of(entry.hash);
    let is_cached = store.have(file);
    let proof = (file, place.map(|place| (place.file, place.piece)));
    if is_cached && lock(&PROVEN).contains(&proof) {
        return Ok(());
    }
    if entry.length > RESTORED_SIZE_MAX {
        return Err(format!(
            "a sparse result of {} GiB is too large to use as an input",
            entry.length >> 30
        )
        .into());
    }

    if is_cached {
        read_with_holes(entry, place, from, |_, _| Ok(()))?;
    } else {
        let upload = cache_upload_number();
        store.begin(upload, None)?;
        let restored = read_with_holes(entry, place, from, |at, bytes| {
            Ok(store.write(upload, at, bytes).map(drop)?)
        })
        .and_then(|()| Ok(store.commit(upload, Expected::Hash(entry.hash), entry.length)?));
        from.cache.update_size(file);
        restored.inspect_err(|_| store.abort(upload))?;
    }

    let mut proven = lock(&PROVEN);
    if proven.len() == PROVEN_MAX {
        proven.clear();
    }
    proven.insert(proof);
    Ok(())
}

/// Passes the content of a result to `write`, with zeros for its holes. Fails if it does not match
/// its hash.
fn read_with_holes(
    entry: &OutputEntry,
    place: Option<FileAddress>,
    from: &StoredReader<'_>,
    mut write: impl FnMut(u64, &[u8]) -> Result<(), InputError>,
) -> Result<(), InputError> {
    static ZEROS: [u8; BLOCK_SIZE] = [0; BLOCK_SIZE];
    let mut hasher = Hasher::default();
    let mut write = |at, bytes: &[u8]| {
        hasher.update(bytes);
        write(at, bytes)
    };

    let mut at = 0;
    let mut stored_at = place
        .and_then(|place| place.piece)
        .map_or(0, |(offset, _)| offset);
    for (hole, length) in entry.holes.iter().copied().chain([(entry.length, 0)]) {
        while let Some(place) = place.filter(|_| at < hole) {
            let length = (hole - at).min(BLOCK_SIZE as u64);
            let piece = FileAddress {
                piece: Some((stored_at, length)),
                ..place
            };
            let bytes = from.read_all(&[piece])?.pop().unwrap_or_default();
            write(at, &bytes)?;
            (at, stored_at) = (at + length, stored_at + length);
        }
        while at < hole + length {
            let length = (hole + length - at).min(BLOCK_SIZE as u64);
            write(at, &ZEROS[..length as usize])?;
            at += length;
        }
    }

    if hasher.finish() == entry.hash {
        Ok(())
    } else {
        Err("a result does not match its hash".into())
    }
}

fn directory(modified_ns: u64) -> OutputEntry {
    OutputEntry {
        kind: EntryKind::Directory,
        mode: 0o755,
        modified_ns,
        ..OutputEntry::empty()
    }
}

struct WorkerComposer<'a> {
    from: &'a StoredReader<'a>,
    results: &'a [PlacedResult<'a>],
    /// The metadata of contents files, which is available even if their data was dropped.
    contents: BTreeMap<FileId, &'a ContentsFile>,
}

impl ComposeTree for WorkerComposer<'_> {
    type Error = InputError;

    fn describe(&mut self, file: FileId) -> Result<Option<(Hash, u64)>, InputError> {
        match self.contents.get(&file) {
            Some(contents) => Ok(Some((contents.hash, contents.length))),
            None => self.from.describe(file).map(Some),
        }
    }

    /// Stores nothing: `Listing::restore` rebuilds a sparse result in the cache when a program
    /// opens it.
    fn store_again(&mut self, position: usize) -> Result<(Hash, u64), InputError> {
        let entry = self.results[position].entry;
        Ok((entry.hash, entry.length))
    }
}

/// Maximum number of pieces that one reader requests at once. The fetcher refuses requests if too
/// many are waiting.
const PARALLEL_READS_MAX: usize = 128;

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

    /// Fetches the file pieces at `addresses` into the cache, and returns the length of the file
    /// that contains each piece.
    fn fetch_all(&self, addresses: &[FileAddress]) -> Result<Vec<u64>, InputError> {
        let (tx, rx) = mpsc::channel();
        for (position, address) in addresses.iter().enumerate() {
            let wanted = Wanted {
                file: address.file,
                hash: None,
                length: None,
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
    fn describe(&self, file: FileId) -> Result<(Hash, u64), InputError> {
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
