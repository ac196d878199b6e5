//! The results of a job as a directory.
//!
//! The files of a chunk are in the directory `CHUNK`, whose name is zero-padded so that `*/part` sorts in chunk order.
//! A job that was not submitted as an array has its files directly in its directory. Nothing is stored in this form:
//! the directory is composed from the records of the chunks, and from the index of each chunk's outputs.

mod destination;

use std::borrow::Cow;
use std::ffi::OsStr;
use std::fs::{File, FileTimes, Permissions};
use std::io::{self, ErrorKind, Seek, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::str::{FromStr, Utf8Chunk};
use std::thread;

use content::{DirectoryEntry, DirectoryHandle, Hasher, PathPattern, hash_bytes};
use wire::record::{ChunkRecord, JobRecord};
use wire::result::OutputEntry;
use wire::{ChunkState, EntryKind, ErrorCode, FileAddress, Hash};

pub use destination::Destination;

use crate::index::FileStamp;
use crate::{ChunkSelector, ClientError, Connection, ParseError, ReadError};

/// Number of chunks whose outputs are listed in one page.
const CHUNKS_PER_PAGE: u32 = 1_000;
/// Files up to this size are read together with their neighbours in storage, up to `READ_SIZE_MAX` at a time.
const SMALL_SIZE_MAX: u64 = 1 << 20;
const READ_SIZE_MAX: u64 = 8 << 20;
/// Maximum number of threads that write small files.
const WRITERS_MAX: usize = 4;
const FILES_PER_WRITER_MIN: usize = 32;

/// A selection of results: `12`, `12.3`, `12.3/log.txt` or `12/*/part.txt`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResultSelector {
    pub chunks: ChunkSelector,
    /// Selects files by their path, in the chunk's directory or that of the job. `None` = all.
    pub pattern: Option<PathPattern>,
}

impl FromStr for ResultSelector {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        let (chunks, pattern) = match text.split_once('/') {
            Some((chunks, pattern)) => (
                chunks,
                Some(pattern.trim_end_matches('/')).filter(|it| !it.is_empty()),
            ),
            None => (text, None),
        };
        let wrong = |_| ParseError {
            value: text.into(),
            what: "a valid pattern",
            examples: "12.3/log.txt or '12/*.bam'",
        };
        Ok(Self {
            chunks: chunks.parse()?,
            pattern: pattern.map(PathPattern::new).transpose().map_err(wrong)?,
        })
    }
}

/// The default name of the directory for the results of a job with this name. `None` if it is empty or would be a
/// hidden one, such as `.ssh`.
pub fn directory_name(name: &[u8]) -> Option<Vec<u8>> {
    if matches!(name, [] | [b'.', ..]) {
        return None;
    }
    // A name may contain anything.
    Some(
        name.iter()
            .map(|byte| {
                if matches!(byte, b'/' | b':' | 0) {
                    b'_'
                } else {
                    *byte
                }
            })
            .collect(),
    )
}

/// Like `directory_name`, with `job-NUMBER` for a job whose name is unsuitable.
pub fn directory_of(job: &JobRecord) -> Vec<u8> {
    directory_name(&job.name).unwrap_or_else(|| format!("job-{}", job.number).into_bytes())
}

/// Converts a name to text without losing information: bytes that are not UTF-8 become private-use characters.
fn exact_text(name: &OsStr) -> String {
    let part = |part: Utf8Chunk<'_>| {
        let invalid = part
            .invalid()
            .iter()
            .filter_map(|byte| char::from_u32(0x10_FF00 + u32::from(*byte)));
        part.valid().chars().chain(invalid).collect::<String>()
    };
    name.as_bytes().utf8_chunks().map(part).collect()
}

impl ResultSelector {
    /// Parses a word of the command line, which may not be UTF-8.
    pub fn from_word(word: &OsStr) -> Result<Self, ParseError> {
        exact_text(word).parse()
    }

    /// The number of the chunk, if exactly one is selected.
    fn single(&self) -> Option<u64> {
        self.chunks
            .chunks
            .as_ref()
            .filter(|numbers| numbers.count() == 1)
            .map(|numbers| numbers.number(0))
    }

    pub fn is_single(&self) -> bool {
        self.single().is_some()
    }

    /// True if the pattern can match several files.
    pub fn has_wildcard(&self) -> bool {
        self.pattern
            .as_ref()
            .is_some_and(|pattern| PathPattern::has_wildcard(pattern.as_str()))
    }

    /// Returns whether the pattern matches `path` itself or one of its parent directories, and `None` if neither.
    /// `directory` is the chunk's directory.
    fn select(&self, path: &[u8], directory: &str) -> Option<Match> {
        let Some(pattern) = &self.pattern else {
            return Some(Match::Below);
        };
        let matches = |text: &str| text == pattern.as_str() || pattern.matches(text);
        // A name that is not UTF-8 matches both with its exact bytes and in the form in which `zg` prints it.
        let is_match = |path: &Path| {
            matches(&exact_text(path.as_os_str())) || matches(&path.to_string_lossy())
        };
        let path = Path::new(OsStr::from_bytes(path));
        let full = Path::new(directory).join(path);
        if is_match(path) || is_match(&full) {
            return Some(Match::Itself);
        }
        path.ancestors()
            .chain(full.ancestors())
            .any(is_match)
            .then_some(Match::Below)
    }
}

/// How a path was selected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Match {
    Itself,
    Below,
}

/// A file, directory or symlink in the results of a job.
#[derive(Debug, Clone)]
pub struct ResultEntry {
    /// Relative path in the selected directory.
    pub path: Vec<u8>,
    pub entry: OutputEntry,
    /// The stored bytes of a file, without its holes. `None` if there are none.
    pub place: Option<FileAddress>,
    /// True if the pattern selects this path itself, and not only a directory above it.
    pub is_match: bool,
    /// Index of the chunk that has made it.
    pub chunk: u32,
}

/// Which files to list for a chunk that has not finished.
#[derive(Debug, Clone, Copy)]
pub enum RemainsChoice {
    Nothing,
    /// If a single chunk is selected, the files of this attempt. `None` = its last attempt.
    Attempt(Option<u32>),
}

/// The selected results of a job, a few chunks at a time.
#[derive(Debug)]
pub struct ResultPages<'a> {
    job: &'a JobRecord,
    selector: &'a ResultSelector,
    remains: RemainsChoice,
    is_single: bool,
    /// Index of the next chunk.
    next: u32,
    /// Number of selected chunks that have not finished.
    pub unfinished: u64,
    /// Why the outputs of some chunks cannot be listed.
    pub damaged: Vec<String>,
}

impl<'a> ResultPages<'a> {
    /// Starts a listing. Fails with the chunk's number if a single chunk is selected and the job does not have it.
    pub fn new(
        job: &'a JobRecord,
        selector: &'a ResultSelector,
        remains: RemainsChoice,
    ) -> Result<Self, u64> {
        let single = selector.single();
        let next = match single {
            Some(number) => job.array.index(number).ok_or(number)?,
            None => 0,
        };
        let is_single = single.is_some() || job.counts.total() == 1;
        Ok(Self {
            job,
            selector,
            remains,
            is_single,
            next,
            unfinished: 0,
            damaged: Vec::new(),
        })
    }

    /// True if a single chunk is selected, or the job has only one.
    pub fn is_single(&self) -> bool {
        self.is_single
    }

    /// The next results, in the order of the chunks. `None` at the end.
    pub fn next(
        &mut self,
        connection: &mut Connection,
    ) -> Result<Option<Vec<ResultEntry>>, ClientError> {
        let total = self.job.counts.total();
        let is_single = self.is_single;
        if u64::from(self.next) >= total {
            return Ok(None);
        }
        let chunks = connection.chunks_from(
            self.job.job,
            self.next,
            if is_single { 1 } else { CHUNKS_PER_PAGE },
        )?;
        let last = chunks
            .last()
            .map(|chunk| chunk.chunk)
            .filter(|_| !is_single);
        self.next = last.map_or(total as u32, |last| last + 1);
        let mut runs: Vec<ChunkRecord> = Vec::new();
        for chunk in chunks {
            if !self
                .selector
                .chunks
                .includes(self.job.array.number(chunk.chunk), chunk.state)
            {
                continue;
            }
            let is_finished = chunk.state == ChunkState::Finished;
            self.unfinished += u64::from(!is_finished);
            runs.extend(match self.remains {
                RemainsChoice::Attempt(attempt) if is_single => {
                    connection.attempt_of(self.job.job, &chunk, attempt)?
                }
                _ => Some(chunk).filter(|_| is_finished),
            });
        }
        let mut found = Vec::new();
        for (run, outputs) in runs.iter().zip(connection.outputs_of(&runs)?) {
            match outputs {
                Ok(outputs) => self.add(run, &outputs, &mut found),
                Err(error) => {
                    let number = self.job.array.number(run.chunk);
                    self.damaged
                        .push(format!("{}.{number}: {error}", self.job.number));
                }
            }
        }
        Ok(Some(found))
    }

    fn add(&self, run: &ChunkRecord, outputs: &[OutputEntry], found: &mut Vec<ResultEntry>) {
        let Some(bundle) = run.result.and_then(|result| result.bundle) else {
            return;
        };
        let chunk = run.chunk;
        let directory = self.job.array.directory(chunk).unwrap_or_default();
        let has_directory = self.selector.single().is_none() && !directory.is_empty();
        let full = |name: &[u8]| {
            if has_directory {
                [directory.as_bytes(), b"/", name].concat()
            } else {
                name.to_vec()
            }
        };
        let outputs: Vec<(&OutputEntry, Option<FileAddress>)> = bundle.places(outputs).collect();
        for (entry, place) in &outputs {
            let Some(how) = self.selector.select(&entry.name, &directory) else {
                continue;
            };
            let is_match = how == Match::Itself;
            let target = if is_match {
                follow(entry, &outputs)
            } else {
                None
            };
            let Some((target, place)) = target else {
                let path = full(&entry.name);
                found.push(ResultEntry {
                    path,
                    entry: (*entry).clone(),
                    place: *place,
                    is_match,
                    chunk,
                });
                continue;
            };
            // A link that is selected by name is replaced by its target.
            let named = OutputEntry {
                name: entry.name.clone(),
                ..target.clone()
            };
            found.push(ResultEntry {
                path: full(&entry.name),
                entry: named,
                place,
                is_match,
                chunk,
            });
            let below = [&target.name[..], b"/"].concat();
            for (inner, place) in outputs
                .iter()
                .filter(|_| target.kind == EntryKind::Directory)
            {
                let Some(rest) = inner.name.strip_prefix(&below[..]) else {
                    continue;
                };
                let name = [&entry.name[..], b"/", rest].concat();
                found.push(ResultEntry {
                    path: full(&name),
                    entry: OutputEntry {
                        name,
                        ..(*inner).clone()
                    },
                    place: *place,
                    is_match: false,
                    chunk,
                });
            }
        }
    }
}

/// Resolves a symlink among the outputs of its chunk. `None` if `link` is not a symlink or leads to none of them.
fn follow<'a>(
    link: &OutputEntry,
    outputs: &[(&'a OutputEntry, Option<FileAddress>)],
) -> Option<(&'a OutputEntry, Option<FileAddress>)> {
    const LINKS_MAX: usize = 16;
    let (mut name, mut target) = (link.name.clone(), link.target.clone());
    if link.kind != EntryKind::Symlink {
        return None;
    }
    for _ in 0..LINKS_MAX {
        let mut names: Vec<&[u8]> = name.split(|byte| *byte == b'/').collect();
        names.pop();
        for word in target.split(|byte| *byte == b'/') {
            match word {
                b"" | b"." => {}
                b".." => _ = names.pop()?,
                word => names.push(word),
            }
        }
        let next = names.join(&b'/');
        let (entry, place) = outputs.iter().find(|(entry, _)| entry.name == next)?;
        if entry.kind != EntryKind::Symlink {
            return Some((entry, *place));
        }
        (name, target) = (next, entry.target.clone());
    }
    None
}

/// The outcome of `fetch_results`.
#[derive(Debug, Default)]
pub struct Fetched {
    pub files: u64,
    pub bytes: u64,
    /// Why some files are missing.
    pub failed: Vec<String>,
}

impl Connection {
    /// Writes the content of a result to `to`.
    pub fn read_result(
        &mut self,
        result: &ResultEntry,
        to: &mut dyn Write,
    ) -> Result<(), ReadError> {
        let mut writer = PartWriter::new(result, to, |to, mut rest| {
            static ZEROS: [u8; 64 << 10] = [0; 64 << 10];
            while rest > 0 {
                let part = rest.min(ZEROS.len() as u64);
                to.write_all(&ZEROS[..part as usize])?;
                rest -= part;
            }
            Ok(())
        });
        self.read_parts(result, &mut writer)
    }

    /// Writes the stored parts of a file and its holes.
    fn read_parts<W: Write>(
        &mut self,
        result: &ResultEntry,
        writer: &mut PartWriter<W>,
    ) -> Result<(), ReadError> {
        if let Some(place) = result.place {
            self.read_verified(place, writer)?;
        }
        writer
            .skip_to(result.entry.length)
            .map_err(ReadError::Output)?;
        // Files with holes are not verified: hashing the holes would take longer than creating them.
        if result.entry.holes.is_empty() {
            check(result, &writer.hasher.finish())
        } else {
            Ok(())
        }
    }

    /// Writes results to files below `root`, without following any link there. Large files that are there
    /// already are not fetched again.
    pub fn fetch_results(
        &mut self,
        results: &[ResultEntry],
        root: &DirectoryHandle,
        known: &mut Destination,
        fetched: &mut Fetched,
    ) -> Result<(), ReadError> {
        let of_kind = |kind| {
            results
                .iter()
                .filter(move |result| result.entry.kind == kind)
        };
        let is_small = |result: &&ResultEntry| {
            result.entry.length <= SMALL_SIZE_MAX && result.entry.holes.is_empty()
        };
        let (mut small, large): (Vec<_>, Vec<_>) = of_kind(EntryKind::File).partition(is_small);
        self.fetch_small(&mut small, root, known, fetched)?;
        for result in large {
            let to = root.entry(&result.path).map_err(ReadError::Output);
            fetched.add(
                result,
                to.and_then(|to| self.fetch_large(result, &to, known)),
                known,
            )?;
        }
        for result in of_kind(EntryKind::Symlink) {
            let create = |part: &DirectoryEntry| {
                part.create_link(&result.entry.target, result.entry.modified())
            };
            let written = root
                .entry(&result.path)
                .and_then(|to| place(result, &to, known, create));
            fetched.add(result, written.map_err(ReadError::Output), known)?;
        }
        // Directories are last, because creating files changes their times.
        for result in of_kind(EntryKind::Directory).rev() {
            let mode = Permissions::from_mode(result.entry.mode & 0o777 | 0o700);
            let directory = root
                .entry(&result.path)
                .and_then(|to| to.create_directory()?.as_file());
            if let Err(error) =
                directory.and_then(|it| it.set_permissions(mode).and(it.set_times(times(result))))
            {
                fetched.fail(result, ReadError::Output(error))?;
            }
            known.record_directory(Path::new(OsStr::from_bytes(&result.path)));
        }
        Ok(())
    }

    /// Fetches small files. Those that are close together in storage are read in one piece.
    fn fetch_small(
        &mut self,
        small: &mut [&ResultEntry],
        root: &DirectoryHandle,
        known: &mut Destination,
        fetched: &mut Fetched,
    ) -> Result<(), ReadError> {
        let piece = |result: &ResultEntry| {
            let place = result.place?;
            let (offset, length) = place.piece?;
            Some((place.file, offset, offset + length))
        };
        small.sort_by_key(|result| piece(result));
        let mut rest = &small[..];
        while let Some(first) = rest.first() {
            let begin = piece(first);
            let is_near = |result: &&&ResultEntry| match (begin, piece(result)) {
                (Some((file, offset, _)), Some((other, _, end))) => {
                    file == other && end - offset <= READ_SIZE_MAX
                }
                (None, None) => true,
                (Some(_), None) | (None, Some(_)) => false,
            };
            let (near, after) = rest.split_at(rest.iter().take_while(is_near).count().max(1));
            rest = after;
            let end = near
                .iter()
                .filter_map(|result| piece(result))
                .map(|(_, _, end)| end)
                .max();
            let together = match begin.zip(end) {
                // If this read fails, each file is read separately to find the one at fault.
                Some(((file, offset, _), end)) => {
                    let read = self.read_bytes(FileAddress {
                        file,
                        piece: Some((offset, end - offset)),
                    });
                    read.ok().map(|bytes| (offset, bytes))
                }
                None => Some((0, Vec::new())),
            };
            let mut files = Vec::with_capacity(near.len());
            for result in near {
                let range = |offset: u64| {
                    piece(result).map_or(0..0, |(_, from, to)| {
                        (from - offset) as usize..(to - offset) as usize
                    })
                };
                let read = match &together {
                    Some((offset, bytes)) => {
                        let bytes = &bytes[range(*offset)];
                        check(result, &hash_bytes(bytes)).map(|()| Cow::Borrowed(bytes))
                    }
                    None => {
                        let mut alone = Vec::new();
                        self.read_result(result, &mut alone)
                            .map(|()| Cow::Owned(alone))
                    }
                };
                match read {
                    Ok(bytes) => files.push((*result, bytes)),
                    Err(error) => fetched.fail(result, error)?,
                }
            }
            for ((result, ..), written) in files.iter().zip(write_all(&files, root, known)) {
                fetched.add(result, written.map_err(ReadError::Output), known)?;
            }
        }
        Ok(())
    }

    fn fetch_large(
        &mut self,
        result: &ResultEntry,
        to: &DirectoryEntry,
        known: &Destination,
    ) -> Result<FileStamp, ReadError> {
        let mut failure = None;
        let placed = place(result, to, known, |part| {
            let mut file = part.create_file(0o600)?;
            let seek = |file: &mut &mut File, length: u64| file.seek_relative(length as i64);
            failure = self
                .read_parts(result, &mut PartWriter::new(result, &mut file, seek))
                .err();
            if failure.is_some() {
                return Err(ErrorKind::Interrupted.into());
            }
            file.set_len(result.entry.length)?;
            finish(&file, result)
        });
        placed.map_err(|error| failure.unwrap_or(ReadError::Output(error)))
    }
}

/// Writes the stored parts of a sparse file at their offsets, with holes between them.
struct PartWriter<W> {
    to: W,
    /// Leaves a hole of this length.
    skip: fn(&mut W, u64) -> io::Result<()>,
    /// Offset and length of the parts that remain to be written, in reverse order.
    parts: Vec<(u64, u64)>,
    /// Offset of the next byte.
    at: u64,
    hasher: Hasher,
}

impl<W: Write> PartWriter<W> {
    fn new(result: &ResultEntry, to: W, skip: fn(&mut W, u64) -> io::Result<()>) -> Self {
        let mut parts = result.entry.stored_parts();
        parts.reverse();
        Self {
            to,
            skip,
            parts,
            at: 0,
            hasher: Hasher::default(),
        }
    }

    fn skip_to(&mut self, offset: u64) -> io::Result<()> {
        if offset > self.at {
            (self.skip)(&mut self.to, offset - self.at)?;
            self.at = offset;
        }
        Ok(())
    }
}

impl<W: Write> Write for PartWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let Some((offset, length)) = self.parts.pop() else {
            return Ok(0);
        };
        self.skip_to(offset)?;
        let count = bytes
            .len()
            .min(usize::try_from(length).unwrap_or(usize::MAX));
        self.to.write_all(&bytes[..count])?;
        self.hasher.update(&bytes[..count]);
        self.at += count as u64;
        let rest = (offset + count as u64, length - count as u64);
        self.parts
            .extend(Some(rest).filter(|(_, length)| *length > 0));
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.to.flush()
    }
}

impl Fetched {
    /// Counts a result that was written, or notes why it was not.
    fn add(
        &mut self,
        result: &ResultEntry,
        written: Result<FileStamp, ReadError>,
        known: &mut Destination,
    ) -> Result<(), ReadError> {
        match written {
            Ok(stamp) => known.record(result, stamp),
            Err(error) => return self.fail(result, error),
        }
        self.files += 1;
        self.bytes += result.entry.length;
        Ok(())
    }

    /// Notes a file that cannot be fetched or written. Returns errors that would affect all files.
    fn fail(&mut self, result: &ResultEntry, error: ReadError) -> Result<(), ReadError> {
        if matches!(&error, ReadError::Client(error) if error.affects_all()) {
            return Err(error);
        }
        self.failed
            .push(format!("{}: {error}", wire::bytes_text(&result.path)));
        Ok(())
    }
}

fn check(result: &ResultEntry, hash: &Hash) -> Result<(), ReadError> {
    if *hash == result.entry.hash {
        return Ok(());
    }
    let detail = "its stored content is damaged".into();
    Err(ClientError::Refused {
        code: ErrorCode::HashMismatch,
        detail,
    }
    .into())
}

/// Writes small files on several threads, since creating a file takes longer than writing it.
fn write_all(
    files: &[(&ResultEntry, Cow<'_, [u8]>)],
    root: &DirectoryHandle,
    known: &Destination,
) -> Vec<io::Result<FileStamp>> {
    let write = |files: &[(&ResultEntry, Cow<'_, [u8]>)]| -> Vec<io::Result<FileStamp>> {
        files
            .iter()
            .map(|(result, bytes)| write_small(result, bytes, &root.entry(&result.path)?, known))
            .collect()
    };
    let threads = thread::available_parallelism()
        .map_or(1, usize::from)
        .min(WRITERS_MAX);
    if files.len() < FILES_PER_WRITER_MIN * threads {
        return write(files);
    }
    thread::scope(|scope| {
        let parts: Vec<_> = files
            .chunks(files.len().div_ceil(threads))
            .map(|part| scope.spawn(move || write(part)))
            .collect();
        parts
            .into_iter()
            .flat_map(|part| part.join().expect("writing does not panic"))
            .collect()
    })
}

fn write_small(
    result: &ResultEntry,
    bytes: &[u8],
    to: &DirectoryEntry,
    known: &Destination,
) -> io::Result<FileStamp> {
    place(result, to, known, |part| {
        let mut file = part.create_file(0o600)?;
        file.write_all(bytes)?;
        finish(&file, result)
    })
}

/// Gives `to` the content of a result, unless it has that. `create` writes it under another name, so that it appears
/// only when it is complete.
fn place(
    result: &ResultEntry,
    to: &DirectoryEntry,
    known: &Destination,
    create: impl FnOnce(&DirectoryEntry) -> io::Result<()>,
) -> io::Result<FileStamp> {
    if !known.has(result, to)? {
        let part = to.sibling(
            format!(".zg-part-{}", wire::hex(&hash_bytes(&result.path).0[..8])).as_bytes(),
        )?;
        // An interrupted call may have left a part. After an error, the first one is the one to report.
        part.remove()
            .and_then(|()| create(&part))
            .and_then(|()| part.rename_to(to))
            .inspect_err(|_| drop(part.remove()))?;
    } else if result.entry.kind == EntryKind::File {
        finish(&to.open()?, result)?;
    }
    Ok(FileStamp::of_file(
        &to.metadata()?.ok_or(ErrorKind::NotFound)?,
    ))
}

fn modified(result: &ResultEntry) -> std::time::SystemTime {
    content::entry_time(result.entry.modified())
}

fn times(result: &ResultEntry) -> FileTimes {
    FileTimes::new().set_modified(modified(result))
}

fn finish(file: &File, result: &ResultEntry) -> io::Result<()> {
    file.set_permissions(Permissions::from_mode(result.entry.mode & 0o777))?;
    file.set_times(times(result))
}
