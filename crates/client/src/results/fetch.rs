//! Reads results from storage, and writes them to local files.

use std::borrow::Cow;
use std::fs::{File, FileTimes, Permissions};
use std::io::{self, ErrorKind, Seek, Write};
use std::os::unix::fs::PermissionsExt;
use std::thread;

use content::{DirectoryEntry, DirectoryHandle, Hasher, hash_bytes};
use wire::{EntryKind, ErrorCode, FileAddress, FileId, Hash};

use super::destination::{Destination, Replacement};
use super::listing::ResultEntry;
use crate::index::FileStamp;
use crate::{ClientError, Connection, ReadError};

/// Files up to this size are read together with their neighbours in storage, up to `READ_SIZE_MAX`
/// at a time.
const SMALL_SIZE_MAX: u64 = 1 << 20;
const READ_SIZE_MAX: u64 = 8 << 20;
/// Maximum number of threads that write small files.
const WRITERS_MAX: usize = 4;
const FILES_PER_WRITER_MIN: usize = 32;

/// The outcome of `fetch_results`.
#[derive(Debug, Default)]
pub struct Fetched {
    pub files: u64,
    pub bytes: u64,
    /// Why some files are missing.
    pub failed: Vec<String>,
    /// The paths at which local files were kept, each with the reason.
    pub conflicts: Vec<(Vec<u8>, String)>,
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
        // Files with holes are not verified: hashing the holes would take longer than creating
        // them.
        if result.entry.holes.is_empty() {
            check(result, &writer.hasher.finish())
        } else {
            Ok(())
        }
    }

    /// Writes results to files below `root`, without following any link there. Large files that are
    /// there already are not fetched again.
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
                let read = match &together {
                    Some((offset, bytes)) => content_in(result, bytes, *offset).map(Cow::Borrowed),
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

/// The stored file with the content of a result, and the offsets at which that begins and ends.
fn piece(result: &ResultEntry) -> Option<(FileId, u64, u64)> {
    let place = result.place?;
    let (offset, length) = place.piece?;
    Some((place.file, offset, offset + length))
}

/// Returns the verified content of a result from `bytes`, which begin at `offset` of its stored
/// file.
fn content_in<'a>(
    result: &ResultEntry,
    bytes: &'a [u8],
    offset: u64,
) -> Result<&'a [u8], ReadError> {
    let content = match piece(result) {
        Some((_, from, to)) => &bytes[(from - offset) as usize..(to - offset) as usize],
        None => &[],
    };
    check(result, &hash_bytes(content))?;
    Ok(content)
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

        let why = format!("{}: {error}", wire::bytes_text(&result.path));
        match error {
            ReadError::Output(error) if error.kind() == ErrorKind::AlreadyExists => {
                self.conflicts.push((result.path.clone(), why));
            }
            ReadError::Output(_) | ReadError::Client(_) => self.failed.push(why),
        }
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

/// Gives `to` the content of a result, unless it has that. `create` writes it under another name,
/// so that it appears only when it is complete.
fn place(
    result: &ResultEntry,
    to: &DirectoryEntry,
    known: &Destination,
    create: impl FnOnce(&DirectoryEntry) -> io::Result<()>,
) -> io::Result<FileStamp> {
    let replacement = known.check(result, to)?;
    if replacement != Replacement::Needless {
        let part = to.sibling(
            format!(".zg-part-{}", wire::hex(&hash_bytes(&result.path).0[..8])).as_bytes(),
        )?;
        // An interrupted call may have left a part. After an error, the first one is the one to
        // report.
        part.remove()
            .and_then(|()| create(&part))
            .and_then(|()| match replacement {
                Replacement::AfterMovingAside => known.move_aside(result, to),
                Replacement::Safe | Replacement::Needless => Ok(()),
            })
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
