//! The content of an upload: bytes in memory and ranges of files, concatenated.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use node::exhaustion;
use wire::Hash;
use wire::limit::MIB;

use crate::{Outline, OutlineHasher};

use super::error::PutError;

/// One part of a [`Source`].
#[derive(Debug)]
pub enum SourcePart {
    /// Content in memory.
    Bytes(Vec<u8>),
    /// `length` bytes at `offset` of the file at `path`.
    File {
        path: PathBuf,
        offset: u64,
        length: u64,
    },
    /// The first `length` bytes of an open file.
    Open { file: File, length: u64 },
}

impl SourcePart {
    /// Returns the length in bytes.
    pub fn length(&self) -> u64 {
        match self {
            SourcePart::Bytes(bytes) => bytes.len() as u64,
            SourcePart::File { length, .. } | SourcePart::Open { length, .. } => *length,
        }
    }
}

/// Content to upload. It can be read repeatedly and at any offset, to resume an upload.
#[derive(Debug)]
pub struct Source {
    parts: Vec<SourcePart>,
    /// Offset of each part.
    starts: Vec<u64>,
    length: u64,
    /// The file read last. Only one is kept open, because there may be more parts than a process
    /// may open files.
    open: Option<(PathBuf, File)>,
    /// If true, reads wait instead of failing while the process is out of file descriptors or
    /// memory.
    pub is_patient: bool,
}

impl Source {
    pub fn new(parts: Vec<SourcePart>) -> Self {
        let mut length = 0;
        let mut starts = Vec::with_capacity(parts.len());
        for part in &parts {
            starts.push(length);
            length += part.length();
        }
        Self {
            parts,
            starts,
            length,
            open: None,
            is_patient: false,
        }
    }

    pub fn of_bytes(bytes: Vec<u8>) -> Self {
        Self::new(vec![SourcePart::Bytes(bytes)])
    }

    /// Creates a source from the regular file at `path`, with its current length.
    pub fn of_file(path: &Path) -> Result<Self, PutError> {
        let open = || {
            let file = File::open(path)?;
            let metadata = file.metadata()?;
            if metadata.is_file() {
                Ok((file, metadata.len()))
            } else {
                Err(io::Error::other("not a regular file"))
            }
        };
        let (file, length) = open().map_err(|error| local(path.display(), &error))?;
        drop(file);
        Ok(Self::new(vec![SourcePart::File {
            path: path.to_path_buf(),
            offset: 0,
            length,
        }]))
    }

    /// Creates a source from all data in `reader`. The data is copied to an unnamed temporary file,
    /// because an upload reads its content several times and a pipe can be read only once.
    pub fn of_reader(mut reader: impl Read) -> Result<Self, PutError> {
        let mut spool = || {
            let mut file = tempfile::tempfile()?;
            let length = io::copy(&mut reader, &mut file)?;
            file.flush()?;
            Ok((file, length))
        };
        let (file, length) = spool().map_err(|error: io::Error| no_temporary_file(&error))?;
        Ok(Self::new(vec![SourcePart::Open { file, length }]))
    }

    /// Returns the length in bytes.
    pub fn length(&self) -> u64 {
        self.length
    }

    /// Reads the whole content and returns its hash.
    pub fn hash(&mut self) -> Result<Hash, PutError> {
        Ok(self
            .outline()?
            .root()
            .expect("a computed outline has its hash"))
    }

    /// Reads the whole content and returns its outline, which has its hash too.
    pub fn outline(&mut self) -> Result<Outline, PutError> {
        let mut hasher = OutlineHasher::default();
        let mut offset = 0;
        while offset < self.length {
            let length = (self.length - offset).min(MIB as u64) as usize;
            hasher.update(&self.read(offset, length)?);
            offset += length as u64;
        }
        Ok(hasher.finish())
    }

    /// Reads `length` bytes at `offset`, which must be within the content.
    pub fn read(&mut self, offset: u64, length: usize) -> Result<Vec<u8>, PutError> {
        let mut bytes = vec![0; length];
        let mut at = self
            .starts
            .partition_point(|start| *start <= offset)
            .saturating_sub(1);
        let mut filled = 0;
        while filled < length {
            let within = offset + filled as u64 - self.starts[at];
            let rest = self.parts[at].length() - within;
            let count = rest.min((length - filled) as u64) as usize;
            self.read_part(at, within, &mut bytes[filled..filled + count])?;
            filled += count;
            at += 1;
        }
        Ok(bytes)
    }

    fn read_part(&mut self, at: usize, within: u64, into: &mut [u8]) -> Result<(), PutError> {
        match &self.parts[at] {
            SourcePart::Bytes(bytes) => {
                into.copy_from_slice(&bytes[within as usize..within as usize + into.len()]);
                Ok(())
            }
            SourcePart::Open { file, .. } => file
                .read_exact_at(into, within)
                .map_err(|error| local("cannot read the temporary copy of the input", &error)),
            SourcePart::File { path, offset, .. } => {
                let at = offset + within;
                let is_patient = self.is_patient;
                let mut read = || {
                    if self.open.as_ref().is_none_or(|(open, _)| open != path) {
                        self.open = Some((path.clone(), File::open(path)?));
                    }
                    let (_, file) = self.open.as_ref().expect("opened above");
                    file.read_exact_at(into, at)
                };
                let read = if is_patient {
                    exhaustion::retry(read)
                } else {
                    read()
                };
                read.map_err(|error| match error.kind() {
                    io::ErrorKind::UnexpectedEof => {
                        local(path.display(), "the file became shorter while it was read")
                    }
                    _ => local(path.display(), &error),
                })
            }
        }
    }
}

pub(super) fn local(what: impl std::fmt::Display, why: impl std::fmt::Display) -> PutError {
    PutError::Local {
        what: what.to_string(),
        why: why.to_string(),
    }
}

/// Creates an unnamed temporary file.
pub fn temporary_file() -> Result<File, PutError> {
    tempfile::tempfile().map_err(|error| no_temporary_file(&error))
}

fn no_temporary_file(error: &io::Error) -> PutError {
    let dir = std::env::temp_dir();
    local(
        format!(
            "cannot copy the input to {} (set TMPDIR to use another directory)",
            dir.display()
        ),
        error,
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hash_bytes;

    #[test]
    fn parts_read_as_one_content_at_any_offset() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("f");
        std::fs::write(&path, b"xxcdefxx").expect("written");
        let file = SourcePart::File {
            path,
            offset: 2,
            length: 4,
        };
        let empty = || SourcePart::Bytes(Vec::new());
        let mut source = Source::new(vec![
            empty(),
            SourcePart::Bytes(b"ab".to_vec()),
            empty(),
            file,
            SourcePart::Bytes(b"gh".to_vec()),
        ]);
        assert_eq!(source.length(), 8);
        for from in 0..=8 {
            for to in from..=8 {
                assert_eq!(
                    source.read(from as u64, to - from).expect("found"),
                    &b"abcdefgh"[from..to]
                );
            }
        }
        assert_eq!(source.hash().expect("found"), hash_bytes(b"abcdefgh"));
    }

    #[test]
    fn input_from_a_pipe_can_be_read_repeatedly() {
        let mut source = Source::of_reader(&b"once"[..]).expect("stored");
        assert_eq!(source.hash().expect("found"), hash_bytes(b"once"));
        assert_eq!(source.read(1, 3).expect("found"), b"nce");
        assert_eq!(
            Source::of_reader(io::empty())
                .expect("valid")
                .hash()
                .expect("found"),
            hash_bytes(b"")
        );
    }

    #[test]
    fn a_file_that_shrinks_is_an_error_with_its_name() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("shrinking");
        std::fs::write(&path, b"abc").expect("written");
        let mut source = Source::of_file(&path).expect("found");
        std::fs::write(&path, b"a").expect("written");
        let error = source.read(0, 3).expect_err("shortened").to_string();
        assert!(
            error.contains("shrinking") && error.contains("shorter"),
            "{error}"
        );
        assert!(
            Source::of_file(dir.path()).is_err(),
            "a directory is not a content"
        );
    }
}
