//! Lists the results of a large array that another job uses as an input. Listing happens on demand,
//! when a program accesses the results.
//!
//! The input is a list of the array job's segments, which are stored files with the records of its
//! chunks. Each record points to the chunk's bundle (its packed outputs), and the bundle's index
//! lists the output files. Records and indexes are read one page of neighbouring chunks at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use content::segment::Segment;
use content::{Expected, Hasher, PlacedResult, compose_tree};
use parking_lot::Mutex;
use wire::job::OutputRole;
use wire::limit::BLOCK_SIZE;
use wire::record::{ChunkRecord, SegmentRecord};
use wire::result::{Bundle, ContentsFile, OutputEntry, OutputIndex};
use wire::{ArraySpec, ChunkRange, EntryKind, FileAddress, FileId, Hash, JobId};

use super::fetcher::{InputError, PARALLEL_READS_MAX, StoredReader};

/// Number of chunks per page of a listing.
pub const PAGE_CHUNKS: u32 = 512;

/// Maximum size of a sparse result file that can be used as an input, in bytes.
const RESTORED_SIZE_MAX: u64 = 4 << 30;

/// The stored files that the owner of a job may read, according to the masters.
///
/// A refusal from storage does not show that a file was dropped. Storage refuses all files that no
/// live job needs in the same way, and that refusal is usually temporary.
pub trait ReadableFiles: Debug + Send + Sync {
    /// Returns the given files that the job's owner no longer has.
    fn missing(&self, files: &[FileId]) -> Result<BTreeSet<FileId>, InputError>;
}

/// The results of an array whose chunks have all finished.
///
/// Its directories are numbered: 0 is the topmost, those of the chunks follow in their order, and
/// the directories in between, such as `lr=0.1` of `lr=0.1/seed=3`, come last.
#[derive(Debug)]
pub struct Listing {
    /// Identifies the listing in errors. No such file is stored.
    pub file: FileId,
    job: JobId,
    array: ArraySpec,
    /// The segments with the records of all chunks, in order.
    segments: Vec<SegmentRecord>,
    /// The paths of the chunks' directories; empty if they are named by numbers.
    names: Vec<Vec<u8>>,
    /// The entries of the directories above those of the chunks, sorted by name. Empty if `names`
    /// is.
    children: BTreeMap<u64, Vec<(Vec<u8>, u64)>>,
    readable: Box<dyn ReadableFiles>,
    /// The segment that was read last, with its position.
    segment: Mutex<Option<(usize, Arc<Segment>)>>,
    /// Listed sparse results, with the address of their stored data. Holes are not stored.
    sparse: Mutex<BTreeMap<FileId, (OutputEntry, Option<FileAddress>)>>,
    /// Locked while a sparse result is rebuilt.
    restoring: Mutex<()>,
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
    /// Creates a listing. None of the `names` may be at or below another.
    pub fn new(
        job: JobId,
        array: ArraySpec,
        segments: Vec<SegmentRecord>,
        names: Vec<Vec<u8>>,
        readable: Box<dyn ReadableFiles>,
    ) -> Self {
        let mut numbers = BTreeMap::<&[u8], u64>::new();
        let mut children = BTreeMap::<u64, Vec<_>>::new();
        for (path, own) in names.iter().zip(1..) {
            let mut parent = 0;
            let mut start = 0;
            for slash in (0..path.len()).filter(|at| path[*at] == b'/') {
                let next = (1 + names.len() + numbers.len()) as u64;
                parent = *numbers.entry(&path[..slash]).or_insert_with(|| {
                    let name = path[start..slash].to_vec();
                    children.entry(parent).or_default().push((name, next));
                    next
                });
                start = slash + 1;
            }
            let name = path[start..].to_vec();
            children.entry(parent).or_default().push((name, own));
        }
        for entries in children.values_mut() {
            entries.sort();
        }

        Self {
            file: FileId(job.0),
            job,
            array,
            segments,
            names,
            children,
            readable,
            segment: Mutex::default(),
            sparse: Mutex::default(),
            restoring: Mutex::default(),
        }
    }

    /// Number of chunks.
    pub fn count(&self) -> u32 {
        self.array.count() as u32
    }

    pub fn directory_count(&self) -> u64 {
        self.array.count() + self.children.len().max(1) as u64
    }

    /// The chunk that a directory belongs to, unless it is above those of the chunks.
    pub fn chunk_of(&self, directory: u64) -> Option<u32> {
        let chunk = u32::try_from(directory.checked_sub(1)?).ok()?;
        (chunk < self.count()).then_some(chunk)
    }

    /// The path of a chunk's directory.
    pub fn name(&self, chunk: u32) -> Vec<u8> {
        match self.names.get(chunk as usize) {
            Some(name) => name.clone(),
            None => self.array.padded(chunk).into_bytes(),
        }
    }

    /// Looks up a name in a directory above those of the chunks.
    pub fn child(&self, directory: u64, name: &[u8]) -> Option<u64> {
        if let Some(children) = self.children.get(&directory) {
            let at = children.binary_search_by(|(child, _)| child.as_slice().cmp(name));
            return at.ok().map(|at| children[at].1);
        }

        let chunk = self.array.index(str::from_utf8(name).ok()?.parse().ok()?)?;
        (self.name(chunk) == name).then_some(1 + u64::from(chunk))
    }

    /// Returns the entry at a position of a directory above those of the chunks.
    pub fn child_at(&self, directory: u64, position: usize) -> Option<(Vec<u8>, u64)> {
        if let Some(children) = self.children.get(&directory) {
            return children.get(position).cloned();
        }

        let own = (position as u64).checked_add(1)?;
        Some((self.name(self.chunk_of(own)?), own))
    }

    /// Returns a tree with a directory for each chunk in `range`.
    pub fn tree(&self, range: ChunkRange, from: &StoredReader<'_>) -> Result<Vec<u8>, InputError> {
        let mut found: Vec<Placed> = Vec::new();
        let mut bundles = Vec::new();
        for (position, segment) in self.segments.iter().enumerate() {
            let Some(part) = range.within(segment.range) else {
                continue;
            };
            let read = self.segment(position, from)?;
            for record in read
                .records
                .iter()
                .filter(|record| part.contains(record.chunk))
            {
                found.push((self.name(record.chunk), directory(ended_ns(record)), None));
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
                let path = [&self.name(*chunk)[..], b"/", &entry.name].concat();
                found.push((path, entry.clone(), place));
            }
        }

        check_contents(found.iter().map(|(_, entry, _)| entry), &*self.readable)?;
        let bytes = compose(&found, from)?;
        let sparse = found
            .into_iter()
            .filter(|(_, entry, _)| !entry.holes.is_empty());
        self.sparse
            .lock()
            .extend(sparse.map(|(_, entry, place)| (FileId::of(entry.hash), (entry, place))));
        Ok(bytes)
    }

    /// True if this is a listed sparse result. Storage has only its data, without the holes.
    pub fn is_sparse(&self, file: FileId) -> bool {
        self.sparse.lock().contains_key(&file)
    }

    /// Rebuilds a sparse result in the cache, unless it is already there.
    pub fn restore(&self, file: FileId, from: &StoredReader<'_>) -> Result<(), InputError> {
        let Some((entry, place)) = self.sparse.lock().get(&file).cloned() else {
            return Ok(());
        };

        // The kernel sends several reads of a file at once.
        let _restoring = self.restoring.lock();
        restore(&entry, place, from)
    }

    fn segment(
        &self,
        position: usize,
        from: &StoredReader<'_>,
    ) -> Result<Arc<Segment>, InputError> {
        if let Some((last, segment)) = &*self.segment.lock()
            && *last == position
        {
            return Ok(segment.clone());
        }

        let wanted = &self.segments[position];
        let address = FileAddress {
            file: wanted.file,
            piece: Some((0, wanted.length)),
        };
        let bytes = from.read_all(&[address])?.pop().unwrap_or_default();
        let segment = Segment::decode(&bytes)?;
        if segment.job != self.job || segment.range() != wanted.range {
            return Err(format!(
                "file {} is not the expected segment of this job",
                wanted.file
            )
            .into());
        }

        let segment = Arc::new(segment);
        *self.segment.lock() = Some((position, segment.clone()));
        Ok(segment)
    }
}

/// Which outputs of a chunk are wanted.
#[derive(Clone, Copy, Debug)]
pub enum OutputScope {
    /// The outputs in its working directory.
    Inside,
    /// Also the files that it has written elsewhere in its workspace.
    AllFiles,
    /// Also the symlinks and directories elsewhere in its workspace.
    All,
}

impl OutputScope {
    fn includes(self, entry: &OutputEntry) -> bool {
        let role = OutputRole::of(&entry.name);
        let is_file_elsewhere =
            entry.kind == wire::EntryKind::File && matches!(role, OutputRole::Outside(_));
        match self {
            Self::Inside => role.is_file() && entry.name != b".zg",
            Self::AllFiles => role.is_file() || is_file_elsewhere,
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

/// Returns the contents of the given results that storage has dropped.
pub fn dropped_contents<'a>(
    entries: impl Iterator<Item = &'a OutputEntry>,
    readable: &dyn ReadableFiles,
) -> Result<BTreeMap<FileId, &'a ContentsFile>, InputError> {
    let contents = entries.filter_map(|entry| entry.contents.as_deref());
    let mut contents = BTreeMap::from_iter(contents.map(|it| (it.file(), it)));

    let missing = readable.missing(&Vec::from_iter(contents.keys().copied()))?;
    contents.retain(|file, _| missing.contains(file));
    Ok(contents)
}

/// Fails if storage has dropped the contents of any of the given results.
pub fn check_contents<'a>(
    entries: impl Iterator<Item = &'a OutputEntry>,
    readable: &dyn ReadableFiles,
) -> Result<(), InputError> {
    match dropped_contents(entries, readable)?.pop_first() {
        Some((_, contents)) => Err(contents.dropped_text().into()),
        None => Ok(()),
    }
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

    // The metadata of a contents file is available even if its data was dropped.
    let contents = BTreeMap::from_iter(contents.map(|it| (it.file(), it)));
    compose_tree(&placed, |file| match contents.get(&file) {
        Some(contents) => Ok((contents.hash, contents.length)),
        None => from.describe(file),
    })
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
    if is_cached && PROVEN.lock().contains(&proof) {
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

    let mut proven = PROVEN.lock();
    if proven.len() == PROVEN_MAX {
        proven.clear();
    }
    proven.insert(proof);
    Ok(())
}

/// Writes the concatenation of results to the cache, and returns its hash and length. `keep` is
/// called with the new file before it can be evicted.
pub fn join(
    files: &[Placed],
    from: &StoredReader<'_>,
    keep: impl FnOnce(FileId),
) -> Result<(Hash, u64), InputError> {
    let store = from.cache.store();
    let upload = cache_upload_number();
    store.begin(upload, None)?;

    let write_all = || {
        let mut hasher = Hasher::default();
        let mut length = 0;
        for batch in files.chunks(PARALLEL_READS_MAX) {
            // One request at a time would take a round trip for each small file.
            let small = batch.iter().filter(|it| it.1.length <= BLOCK_SIZE as u64);
            from.fetch_all(&Vec::from_iter(small.filter_map(|it| it.2)))?;

            for (path, entry, place) in batch {
                let write = |at, bytes: &[u8]| {
                    hasher.update(bytes);
                    Ok(store.write(upload, length + at, bytes).map(drop)?)
                };
                read_with_holes(entry, *place, from, write)
                    .map_err(|error| error.about(wire::bytes_text(path)))?;
                length += entry.length;
            }
        }

        let hash = hasher.finish();
        keep(FileId::of(hash));
        store.commit(upload, Expected::Hash(hash), length)?;
        from.cache.update_size(FileId::of(hash));
        Ok((hash, length))
    };
    write_all().inspect_err(|_| store.abort(upload))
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

/// The modification time of a chunk's directory.
pub fn ended_ns(record: &ChunkRecord) -> u64 {
    record
        .finished_at
        .map_or(0, |at| at.0.saturating_mul(1_000))
}

pub fn directory(modified_ns: u64) -> OutputEntry {
    OutputEntry {
        kind: EntryKind::Directory,
        mode: 0o755,
        modified_ns,
        ..OutputEntry::empty()
    }
}
