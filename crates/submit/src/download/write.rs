//! Writes results to local files.

use std::io::{self, ErrorKind, Write};
use std::thread;

use client::{Connection, ReadError, ReadList, ResultEntry};
use content::{DirectoryEntry, hash_bytes, set_attributes};
use wire::EntryKind;

use super::destination::{Destination, Replacement};
use crate::tree::FileStamp;

/// Files up to this size are read into memory, up to `BATCH_SIZE_MAX` bytes at a time.
const SMALL_SIZE_MAX: u64 = 1 << 20;
const BATCH_SIZE_MAX: u64 = 8 << 20;
/// Maximum number of threads that write small files.
const WRITERS_MAX: usize = 4;
const FILES_PER_WRITER_MIN: usize = 32;

/// The outcome of `fetch_results`.
#[derive(Debug, Default)]
pub(super) struct Fetched {
    pub files: u64,
    pub bytes: u64,
    /// The error messages for the files that could not be fetched or written.
    pub failed: Vec<String>,
    /// The paths at which local files were kept, each with the reason.
    pub conflicts: Vec<(Vec<u8>, String)>,
}

/// Writes results to local files. Large files that already exist are not fetched again.
pub(super) fn fetch_results(
    connection: &mut Connection,
    results: &[ResultEntry],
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
    let (small, large): (Vec<_>, Vec<_>) = of_kind(EntryKind::File).partition(is_small);
    let missing = large.iter().filter(|result| !may_exist(result, known));
    let mut list = connection.result_list(small.iter().chain(missing).copied());

    fetch_small(connection, &mut list, &small, known, fetched)?;
    for result in large {
        let to = known.entry(&result.path).map_err(ReadError::Output);
        let written = to.and_then(|to| fetch_large(connection, &mut list, result, &to, known));
        fetched.add(result, written, known)?;
    }

    for result in of_kind(EntryKind::Symlink) {
        let create = |part: &DirectoryEntry| {
            part.create_symlink(&result.entry.target, result.entry.modified())
        };
        let written = known
            .entry(&result.path)
            .and_then(|to| place(result, &to, known, create));
        fetched.add(result, written.map_err(ReadError::Output), known)?;
    }

    // Handle directories last, because creating files changes their modification times.
    for result in of_kind(EntryKind::Directory).rev() {
        let directory = known
            .entry(&result.path)
            .and_then(|to| to.create_directory()?.as_file());
        let mode = result.entry.mode | 0o700;
        if let Err(error) =
            directory.and_then(|file| set_attributes(&file, mode, result.entry.modified()))
        {
            fetched.fail(result, ReadError::Output(error))?;
        }
    }
    Ok(())
}

fn fetch_small(
    connection: &mut Connection,
    list: &mut ReadList,
    small: &[&ResultEntry],
    known: &mut Destination,
    fetched: &mut Fetched,
) -> Result<(), ReadError> {
    let mut rest = small.iter().copied().peekable();
    while rest.peek().is_some() {
        let mut files = Vec::new();
        let mut size = 0;
        while let Some(result) = rest.next_if(|_| size < BATCH_SIZE_MAX) {
            let mut bytes = Vec::new();
            match connection.read_result(list, result, &mut bytes) {
                Ok(()) => files.push((result, bytes)),
                Err(error) => fetched.fail(result, error)?,
            }
            size += result.entry.length;
        }

        for ((result, _), written) in files.iter().zip(write_all(&files, known)) {
            fetched.add(result, written.map_err(ReadError::Output), known)?;
        }
    }
    Ok(())
}

fn fetch_large(
    connection: &mut Connection,
    list: &mut ReadList,
    result: &ResultEntry,
    to: &DirectoryEntry,
    known: &Destination,
) -> Result<Option<FileStamp>, ReadError> {
    let mut failure = None;
    let placed = place(result, to, known, |part| {
        part.write_file(result.entry.mode, result.entry.modified(), |file| {
            failure = connection.read_sparse_result(list, result, file).err();
            if failure.is_some() {
                return Err(ErrorKind::Interrupted.into());
            }
            file.set_len(result.entry.length)
        })
    });
    placed.map_err(|error| failure.unwrap_or(ReadError::Output(error)))
}

/// True if a local file has the length of a result, so that it probably need not be fetched.
fn may_exist(result: &ResultEntry, known: &Destination) -> bool {
    let found = known.entry(&result.path).and_then(|to| to.metadata());
    found.is_ok_and(|found| found.is_some_and(|found| found.len() == result.entry.length))
}

impl Fetched {
    /// Counts a result that was written, or records why it was not.
    fn add(
        &mut self,
        result: &ResultEntry,
        written: Result<Option<FileStamp>, ReadError>,
        known: &mut Destination,
    ) -> Result<(), ReadError> {
        match written {
            Ok(Some(stamp)) => known.record(result, stamp),
            Ok(None) => {}
            Err(error) => return self.fail(result, error),
        }
        self.files += 1;
        self.bytes += result.entry.length;
        Ok(())
    }

    /// Records a file that cannot be fetched or written. Returns errors that would affect all
    /// files.
    fn fail(&mut self, result: &ResultEntry, error: ReadError) -> Result<(), ReadError> {
        if matches!(&error, ReadError::Client(error) if error.affects_all()) {
            return Err(error);
        }

        let why = format!("{}: {error}", result.path);
        match error {
            ReadError::Output(error) if error.kind() == ErrorKind::AlreadyExists => {
                self.conflicts.push((result.path.as_bytes().into(), why));
            }
            ReadError::Output(_) | ReadError::Client(_) => self.failed.push(why),
        }
        Ok(())
    }
}

/// Writes small files on several threads, since creating a file takes longer than writing it.
fn write_all(
    files: &[(&ResultEntry, Vec<u8>)],
    known: &Destination,
) -> Vec<io::Result<Option<FileStamp>>> {
    let write = |files: &[(&ResultEntry, Vec<u8>)]| -> Vec<io::Result<Option<FileStamp>>> {
        files
            .iter()
            .map(|(result, bytes)| write_small(result, bytes, &known.entry(&result.path)?, known))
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
) -> io::Result<Option<FileStamp>> {
    place(result, to, known, |part| {
        part.write_file(result.entry.mode, result.entry.modified(), |file| {
            file.write_all(bytes)
        })
    })
}

/// Writes the content of a result to `to`, unless it is already there. `create` writes to a
/// temporary name, so that the file appears only when it is complete. Returns `None` if the file
/// was left alone.
fn place(
    result: &ResultEntry,
    to: &DirectoryEntry,
    known: &Destination,
    create: impl FnOnce(&DirectoryEntry) -> io::Result<()>,
) -> io::Result<Option<FileStamp>> {
    let replacement = known.check(result, to)?;
    if replacement != Replacement::Needless {
        let part = to.sibling(
            format!(
                ".zg-part-{}",
                wire::hex(&hash_bytes(result.path.as_bytes()).0[..8])
            )
            .as_bytes(),
        )?;
        // An interrupted call may have left a partial file. After an error, report the original
        // error instead of any error from the cleanup.
        part.remove()
            .and_then(|()| create(&part))
            .and_then(|()| match replacement {
                Replacement::AfterMovingAside => known.move_aside(&result.path, to),
                Replacement::Safe | Replacement::Needless => Ok(()),
            })
            .and_then(|()| part.rename_to(to))
            .inspect_err(|_| drop(part.remove()))?;
    } else if result.is_partial {
        // It may be the user's own file, which must not become provisional.
        return Ok(None);
    } else if result.entry.kind == EntryKind::File {
        set_attributes(&to.open()?, result.entry.mode, result.entry.modified())?;
    }

    let placed = to.metadata()?.ok_or(ErrorKind::NotFound)?;
    Ok(Some(FileStamp::of_file(&placed)))
}
