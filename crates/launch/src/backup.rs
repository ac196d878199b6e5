//! Reads and writes the file of a backup.
//!
//! The file begins with the masters' `Backup`. With `--files`, stored files follow, each as its
//! hash, its length in 8 bytes, and its content.

use std::fs::File;
use std::io::{self, BufReader, Read, Seek, SeekFrom, Write};
use std::path::Path;

use client::escape::quoted;
use client::report::Failure;
use client::{Connection, ReadError};
use content::StoredRange;
use master::core::state::State;
use master::core::{Backup, SnapshotHeader, decode_snapshot};
use wire::{FileId, Hash};

/// Reads the beginning of a backup. Also returns the state that it contains, and that state's
/// header.
pub(crate) fn read(
    from: impl Read,
    path: &Path,
) -> Result<(Backup, State, SnapshotHeader), Failure> {
    let backup = Backup::read(from).map_err(|error| Failure::unreadable(path, &error))?;
    let (state, header) = state_of(&backup, path)?;
    Ok((backup, state, header))
}

/// Decodes the state in a backup, and its header.
pub fn state_of(backup: &Backup, path: &Path) -> Result<(State, SnapshotHeader), Failure> {
    decode_snapshot(&backup.snapshot).map_err(|error| {
        let hint = SnapshotHeader::decode(&backup.snapshot)
            .map(|header| format!("Use zg from build {}", header.writer));
        let error = io::Error::other(format!("its state is unreadable: {error}"));
        Failure::unreadable(path, &error).hint(hint.unwrap_or_default())
    })
}

/// Appends the stored files that a state lists. Returns their number, and an error for each file
/// that still exists but cannot be read.
pub fn copy_files(
    from: &mut Connection,
    state: &State,
    to: &mut File,
    path: &Path,
) -> Result<(u64, Vec<String>), Failure> {
    let failed = |error: io::Error| Failure::unwritable(path, &error);
    let mut copied = 0;
    let mut missing = Vec::new();

    let files = state.files.all_after(FileId::NIL);
    let files: Vec<_> = files.filter(|(_, known)| !known.is_condemned).collect();
    let ranges = files
        .iter()
        .map(|(_, it)| StoredRange::of_file(it.hash, it.length));
    let mut list = from.read_list(ranges);

    for (file, known) in files {
        let start = to.stream_position().map_err(failed)?;
        to.write_all(&[&known.hash.0[..], &known.length.to_le_bytes()].concat())
            .map_err(failed)?;
        let range = StoredRange::of_file(known.hash, known.length);
        let error = match from.read_range(&mut list, range, to) {
            Ok(_) => {
                copied += 1;
                continue;
            }
            Err(ReadError::Output(error)) => return Err(failed(error)),
            Err(ReadError::Client(error)) if error.affects_all() => return Err(error.into()),
            Err(ReadError::Client(error @ client::ClientError::NoStorage { .. })) => {
                return Err(error.into());
            }
            Err(ReadError::Client(error)) => error,
        };

        to.set_len(start)
            .and_then(|()| to.seek(SeekFrom::Start(start)))
            .map_err(failed)?;
        missing.extend(from.file(file)?.map(|_| format!("{file}: {error}")));
    }
    Ok((copied, missing))
}

/// The stored files in a backup.
pub struct BackedUpFiles<'a> {
    path: &'a Path,
    /// Positioned at the first stored file.
    from: BufReader<File>,
    /// The number of files that the backup's state lists.
    pub listed: usize,
}

impl<'a> BackedUpFiles<'a> {
    pub fn open(path: &'a Path) -> Result<Self, Failure> {
        let file = File::open(path).map_err(|error| Failure::unreadable(path, &error))?;
        let mut from = BufReader::new(file);
        let (_, state, _) = read(&mut from, path)?;

        let files = state.files.all_after(FileId::NIL);
        let listed = files.filter(|(_, known)| !known.is_condemned).count();
        Ok(Self { path, from, listed })
    }

    /// Uploads the files that are not damaged, and returns their number.
    pub fn upload(&mut self, connection: &mut Connection) -> Result<usize, Failure> {
        let from = &mut self.from;
        let mut stored = 0;
        let mut damaged = 0;
        let mut hash = Hash::NIL;
        let mut length = [0; 8];
        while from
            .read_exact(&mut hash.0)
            .and_then(|()| from.read_exact(&mut length))
            .is_ok()
        {
            let (content, staged) =
                client::stage_reader(from.by_ref().take(u64::from_le_bytes(length)))?;
            if staged.hash == hash {
                connection.store(content, &staged)?;
                stored += 1;
            } else {
                damaged += 1;
            }
        }

        if stored + damaged == 0 && self.listed > 0 {
            return Err(Failure::usage(format!(
                "{} has no stored files: it was written without --files",
                quoted(self.path)
            )));
        }
        Ok(stored)
    }
}
