//! Reads the content of results from storage, and verifies it.

use std::fs::File;
use std::io::{self, Seek, Write};

use content::{Hasher, RangeCheck, StoredRange};
use wire::{ErrorCode, Hash};

use super::listing::ResultEntry;
use crate::{ClientError, Connection, ReadError, ReadList};

impl Connection {
    /// Makes a list of results that are read with `read_result`.
    pub fn result_list<'a>(
        &mut self,
        results: impl IntoIterator<Item = &'a ResultEntry>,
    ) -> ReadList {
        self.read_list(results.into_iter().filter_map(range_of))
    }

    /// Writes the content of a result to `to`.
    pub fn read_result(
        &mut self,
        list: &mut ReadList,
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
        self.read_parts(list, result, &mut writer)
    }

    /// Like `read_result`, but seeks over holes. The caller sets the length of the file.
    pub fn read_sparse_result(
        &mut self,
        list: &mut ReadList,
        result: &ResultEntry,
        file: &mut File,
    ) -> Result<(), ReadError> {
        let seek = |file: &mut &mut File, length: u64| file.seek_relative(length as i64);
        self.read_parts(list, result, &mut PartWriter::new(result, file, seek))
    }

    /// Writes the stored parts of a file and its holes.
    fn read_parts<W: Write>(
        &mut self,
        list: &mut ReadList,
        result: &ResultEntry,
        writer: &mut PartWriter<W>,
    ) -> Result<(), ReadError> {
        if let Some(range) = range_of(result) {
            let read = self.read_range(list, range, writer);
            read.map_err(|error| match error {
                ReadError::Client(error) => result.explain(error).into(),
                ReadError::Output(_) => error,
            })?;
        }
        writer
            .skip_to(result.entry.length)
            .map_err(ReadError::Output)?;
        if result.entry.holes.is_empty() {
            check(result, &writer.hasher.finish())
        } else {
            Ok(())
        }
    }
}

/// The stored bytes of a result. For a sparse file, storage verifies the bytes, because hashing the
/// holes would take longer than creating them.
fn range_of(result: &ResultEntry) -> Option<StoredRange> {
    let check = if result.entry.holes.is_empty() {
        RangeCheck::Caller
    } else {
        RangeCheck::Replica
    };
    StoredRange::of_piece(result.place?, check)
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
