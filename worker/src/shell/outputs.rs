//! Lists the outputs of a program: the files, directories and links below a directory, with their holes and hashes.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs::{self, File, Metadata};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use content::Hasher;
use rustix::io::Errno;
use wire::result::OutputEntry;
use wire::{EntryKind, Hash, bytes_text};

use super::glob::is_deleted_input;

/// Maximum number of output files of a chunk.
const OUTPUTS_MAX: usize = 65_536;
/// Longer paths cannot be opened.
const PATH_SIZE_MAX: usize = libc::PATH_MAX as usize;
/// Maximum nesting of output directories. A program may nest thousands, which would overflow the stack.
pub(super) const DEPTH_MAX: usize = 256;

/// Holes are skipped only if they total at least `HOLES_SIZE_MIN` bytes and there are at most `HOLES_MAX` of them.
/// Other files are stored with their zeros.
const HOLES_SIZE_MIN: u64 = 1 << 20;
const HOLES_MAX: usize = 1000;

/// An output, with the path of its content if it is a file.
pub(super) struct FoundOutput {
    pub(super) entry: OutputEntry,
    pub(super) path: PathBuf,
}

/// The outputs of a run.
#[derive(Default)]
pub(super) struct Outputs {
    pub(super) outputs: Vec<FoundOutput>,
    pub(super) is_too_deep: bool,
    pub(super) names: BTreeSet<Vec<u8>>,
    /// Bytes to store.
    pub(super) length: u64,
    /// Notes for the end of standard error.
    pub(super) notes: Vec<String>,
}

impl Outputs {
    /// Adds outputs from the working directory. Of two files with the same name, the one in `$ZG_OUTPUT_DIR` is kept.
    pub(super) fn merge(&mut self, changes: Outputs) {
        let kinds: BTreeMap<Vec<u8>, EntryKind> =
            self.outputs.iter().map(|output| (output.entry.name.clone(), output.entry.kind)).collect();
        self.notes.extend(changes.notes);
        for output in changes.outputs {
            let name = &output.entry.name;
            let mut ends = (0..=name.len()).filter(|end| name.get(*end).is_none_or(|byte| *byte == b'/'));
            let is_other = |end: &usize| kinds.get(&name[..*end]).is_some_and(|kind| *kind != EntryKind::Directory);
            match ends.find(is_other) {
                None if !kinds.contains_key(name) => self.push(output),
                None if output.entry.kind == EntryKind::Directory => {}
                _ => {
                    let name = bytes_text(name);
                    self.notes.push(format!(
                        "'{name}' in the working directory is not kept: $ZG_OUTPUT_DIR has the same name"
                    ));
                }
            }
        }
    }

    pub(super) fn add_tree(&mut self, directory: &Path, prefix: &[u8]) -> io::Result<()> {
        for name in names_in(directory)? {
            let path = directory.join(OsStr::from_bytes(&name));
            let name = if prefix.is_empty() { name } else { [prefix, b"/", &name].concat() };
            self.add(&path, name)?;
        }
        Ok(())
    }

    pub(super) fn add(&mut self, path: &Path, name: Vec<u8>) -> io::Result<()> {
        // Stop once a limit is exceeded: the outputs are rejected anyway, and a program may leave millions of files.
        if self.outputs.len() > OUTPUTS_MAX || self.is_too_deep {
            return Ok(());
        }
        if path.as_os_str().len() >= PATH_SIZE_MAX {
            let begin = bytes_text(&name[..name.len().min(50)]);
            self.notes.push(format!("'{begin}…' is not kept: its path has {} bytes", name.len()));
            return Ok(());
        }
        let metadata = fs::symlink_metadata(path)?;
        let kind = match metadata.file_type() {
            kind if kind.is_dir() => EntryKind::Directory,
            kind if kind.is_symlink() => EntryKind::Symlink,
            kind if kind.is_file() => {
                self.push(FoundOutput { entry: file_entry(name, path)?, path: path.to_owned() });
                return Ok(());
            }
            _ if is_deleted_input(&metadata) => return Ok(()),
            _ => {
                self.notes.push(format!("'{}' is not a regular file and is not kept", bytes_text(&name)));
                return Ok(());
            }
        };
        let target =
            if kind == EntryKind::Symlink { fs::read_link(path)?.into_os_string().into_vec() } else { Vec::new() };
        self.push(FoundOutput {
            entry: OutputEntry { target, ..entry(name.clone(), kind, &metadata) },
            path: path.to_owned(),
        });
        if kind == EntryKind::Directory {
            self.is_too_deep = name.iter().filter(|byte| **byte == b'/').count() >= DEPTH_MAX;
            return if self.is_too_deep { Ok(()) } else { self.add_tree(path, &name) };
        }
        Ok(())
    }

    /// Hashes the files for the index.
    pub(super) fn hash(&mut self) -> io::Result<()> {
        static ZEROS: [u8; 64 << 10] = [0; 64 << 10];
        for FoundOutput { entry, path } in self.outputs.iter_mut().filter(|output| output.entry.kind == EntryKind::File)
        {
            let mut file = File::open(&*path)?;
            if file.metadata()?.len() != entry.length {
                return Err(io::Error::other(format!("'{}' is still being written", bytes_text(&entry.name))));
            }
            let mut hasher = Hasher::default();
            let mut at = 0;
            for (offset, length) in entry.holes.iter().copied().chain([(entry.length, 0)]) {
                file.seek(SeekFrom::Start(at))?;
                let copied = io::copy(&mut (&file).take(offset - at), &mut hasher)?;
                if copied != offset - at {
                    return Err(io::Error::other(format!("'{}' is still being written", bytes_text(&entry.name))));
                }
                let mut rest = length;
                while rest > 0 {
                    let part = rest.min(ZEROS.len() as u64);
                    hasher.update(&ZEROS[..part as usize]);
                    rest -= part;
                }
                at = offset + length;
            }
            entry.hash = hasher.finish();
        }
        Ok(())
    }

    /// Describes the limit that these outputs exceed, if any. `others` is the number of bytes already used.
    pub(super) fn excess(&self, others: u64, size_max: u64) -> Option<String> {
        let length = self.length + others;
        if self.is_too_deep {
            return Some(format!("the outputs are nested more than {DEPTH_MAX} directories deep"));
        }
        if length > size_max {
            return Some(format!("the outputs have {length} bytes, but the limit is {size_max}"));
        }
        (self.outputs.len() > OUTPUTS_MAX).then(|| format!("the chunk has more than {OUTPUTS_MAX} output files"))
    }

    pub(super) fn push(&mut self, output: FoundOutput) {
        self.length += output.entry.stored_length();
        self.names.insert(output.entry.name.clone());
        self.outputs.push(output);
    }
}

/// The names in a directory. Sorted, so that equal outputs make equal bundles.
pub(super) fn names_in(directory: &Path) -> io::Result<Vec<Vec<u8>>> {
    let names = fs::read_dir(directory)?.map(|entry| Ok(entry?.file_name().into_vec()));
    let mut names = names.collect::<io::Result<Vec<_>>>()?;
    names.sort();
    Ok(names)
}

pub(super) fn entry(name: Vec<u8>, kind: EntryKind, metadata: &Metadata) -> OutputEntry {
    let modified_ns = i128::from(metadata.mtime()) * 1_000_000_000 + i128::from(metadata.mtime_nsec());
    OutputEntry {
        name,
        kind,
        length: 0,
        hash: Hash::NIL,
        mode: metadata.permissions().mode() & 0o777,
        modified_ns: modified_ns.clamp(0, u64::MAX.into()) as u64,
        target: Vec::new(),
        holes: Vec::new(),
    }
}

pub(super) fn file_entry(name: Vec<u8>, path: &Path) -> io::Result<OutputEntry> {
    let metadata = fs::metadata(path)?;
    let length = metadata.len();
    let is_sparse = metadata.blocks() * 512 + HOLES_SIZE_MIN <= length;
    let holes = if is_sparse { holes(&File::open(path)?, length)? } else { Vec::new() };
    Ok(OutputEntry { length, holes, ..entry(name, EntryKind::File, &metadata) })
}

/// The holes of a file, or none if there are too many.
pub(super) fn holes(file: &File, length: u64) -> io::Result<Vec<(u64, u64)>> {
    let mut holes = Vec::new();
    let mut at = 0;
    while at < length && holes.len() <= HOLES_MAX {
        // There is always a hole at the end of a file.
        let begin = rustix::fs::seek(file, rustix::fs::SeekFrom::Hole(at))?.min(length);
        let end = match rustix::fs::seek(file, rustix::fs::SeekFrom::Data(begin)) {
            Ok(end) => end.min(length),
            Err(Errno::NXIO) => length,
            Err(errno) => return Err(errno.into()),
        };
        if end > begin {
            holes.push((begin, end - begin));
        }
        at = end.max(begin);
    }
    Ok(if holes.len() > HOLES_MAX { Vec::new() } else { holes })
}
