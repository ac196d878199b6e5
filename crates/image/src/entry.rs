//! Entries of tar archives, read with bounded memory.
//!
//! The `tar` crate reads names of any length into memory. `Limited` prevents this by limiting the
//! bytes read for an entry's headers. The limit is lifted while the entry's content is read.

use std::cell::Cell;
use std::io::{self, Read, Seek, SeekFrom};

use tar::{Entry, EntryType};

/// The maximum length of a name, in bytes.
pub(crate) const NAME_SIZE_MAX: usize = 4096;
/// The maximum size of all headers of an entry, including its names, in bytes.
pub(crate) const HEADERS_SIZE_MAX: u64 = 256 * 1024;

/// An entry. Its name is as in the archive, and not checked.
#[derive(Debug)]
pub(crate) struct TarEntry {
    pub(crate) name: Vec<u8>,
    pub(crate) kind: EntryType,
    /// The target of a symlink or hard link.
    pub(crate) link: Vec<u8>,
    pub(crate) size: u64,
    pub(crate) mode: u32,
    pub(crate) uid: u32,
    pub(crate) gid: u32,
    /// Seconds since 1970.
    pub(crate) mtime: u64,
}

impl TarEntry {
    pub(crate) fn of(entry: &mut Entry<'_, impl Read>) -> io::Result<Self> {
        let kind = entry.header().entry_type();
        // A global header applies to the whole archive, and usually has only a comment.
        let extensions = if kind == EntryType::XGlobalHeader {
            None
        } else {
            entry.pax_extensions()?
        };
        for extension in extensions.into_iter().flatten() {
            let extension = extension?;
            let is_number = || {
                extension
                    .value()
                    .is_ok_and(|value| value.parse::<u64>().is_ok())
            };
            match extension.key_bytes() {
                // The `tar` crate would silently ignore an invalid number.
                b"size" | b"uid" | b"gid" if !is_number() => {
                    return Err(malformed("an invalid number in an extended header"));
                }
                key if key.starts_with(b"GNU.sparse.") => {
                    return Err(malformed("sparse files are not supported"));
                }
                _ => {}
            }
        }

        let header = entry.header();
        let id =
            |id: u64| u32::try_from(id).map_err(|_| malformed("the ID of an owner is too large"));
        let name = entry.path_bytes().into_owned();
        let link = entry.link_name_bytes().unwrap_or_default().into_owned();
        if name.len().max(link.len()) > NAME_SIZE_MAX {
            return Err(malformed("a name is too long"));
        }

        Ok(Self {
            name,
            kind,
            link,
            size: entry.size(),
            mode: header.mode()?,
            uid: id(header.uid()?)?,
            gid: id(header.gid()?)?,
            // Invalid times, such as those before 1970, count as 0.
            mtime: header.mtime().unwrap_or(0),
        })
    }
}

fn malformed(why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}

/// A reader that fails once more than `left` bytes have been read.
pub(crate) struct Limited<'a, R> {
    pub(crate) from: R,
    pub(crate) left: &'a Cell<u64>,
}

impl<R: Read> Read for Limited<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.from.read(buffer)?;
        let left = self.left.get().checked_sub(read as u64);
        self.left
            .set(left.ok_or_else(|| malformed("the headers of an entry are too long"))?);
        Ok(read)
    }
}

impl<R: Seek> Seek for Limited<'_, R> {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.from.seek(to)
    }
}
