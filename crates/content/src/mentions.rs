//! Searches a file for `$ZG_CHUNK` and `$ZG_CHUNK_COUNT`, because there is no way to observe which
//! environment variables a program reads.
//!
//! A program is searched to its end, and data only at its beginning. Archives are searched as they
//! would be unpacked. A file that cannot be searched is assumed to contain both names, which at
//! worst causes extra runs.

use std::collections::BTreeSet;
use std::io::{self, BufRead, BufReader, Cursor, Read, Seek};

use flate2::bufread::MultiGzDecoder;
use memchr::memmem;
use wire::reads::{Access, COUNT_WORD, NUMBER_WORD};
use zip::ZipArchive;

/// Bytes that are searched of data that is one file of many.
pub const SEARCHED_HEAD_SIZE: u64 = 1 << 20;
/// Bytes that are searched of other data that a run has read.
pub const SEARCHED_DATA_SIZE: u64 = 64 << 20;

/// Bytes of one file that are searched at most, after unpacking.
const SEARCHED_SIZE_MAX: u64 = 4 << 30;
/// An archive in an archive is held in memory.
const INNER_ARCHIVE_SIZE_MAX: u64 = 256 << 20;
const BUFFER_SIZE: usize = 64 << 10;

const SCRIPT_EXTENSIONS: &str = "sh bash py r jl pl pm rb lua js mjs cjs ts m awk tcl php class";
/// Zip archives of which every member may be code.
const PACKAGE_EXTENSIONS: &str = "jar war pyz pex egg";

const ZIP_MAGIC: &[u8] = b"PK\x03\x04";
const GZIP_MAGIC: &[u8] = b"\x1f\x8b\x08";
const ZSTD_MAGIC: &[u8] = b"\x28\xb5\x2f\xfd";

/// A file to be searched.
#[derive(Clone, Copy)]
pub struct SearchedFile<'a> {
    pub path: &'a [u8],
    pub is_executable: bool,
}

/// A search in progress.
struct Search {
    found: BTreeSet<Access>,
    /// Bytes that it may still read.
    left: u64,
}

impl SearchedFile<'_> {
    /// Returns true for a script, a package or an executable that may read these words. Ours only
    /// set them.
    pub fn is_program(&self) -> bool {
        let path = String::from_utf8_lossy(self.path);
        let name = path.rsplit('/').next().unwrap_or_default();
        if name == "zg" || path.contains("-packages/ziggurat/") {
            return false;
        }

        let is_library = self.has_extension("so") || name.contains(".so.");
        self.is_named_like_code() || self.is_executable && !is_library
    }

    /// Returns the environment variables that the file mentions: `ChunkNumber` and `ChunkCount`. In
    /// a data file, only `data_size` bytes are searched.
    pub fn variables(
        &self,
        content: io::Result<impl Read + Seek>,
        data_size: u64,
    ) -> BTreeSet<Access> {
        let mut search = Search {
            found: BTreeSet::new(),
            left: SEARCHED_SIZE_MAX,
        };
        match content.and_then(|content| search.file(*self, content, data_size)) {
            Ok(()) => search.found,
            Err(_) => [Access::ChunkNumber, Access::ChunkCount].into(),
        }
    }

    fn is_named_like_code(&self) -> bool {
        self.has_extension(SCRIPT_EXTENSIONS) || self.has_extension(PACKAGE_EXTENSIONS)
    }

    fn has_extension(&self, extensions: &str) -> bool {
        let path = String::from_utf8_lossy(self.path).to_ascii_lowercase();
        let mut extensions = extensions.split(' ');
        extensions.any(|it| path.strip_suffix(it).is_some_and(|it| it.ends_with('.')))
    }
}

impl Search {
    fn file(
        &mut self,
        file: SearchedFile<'_>,
        content: impl Read + Seek,
        data_size: u64,
    ) -> io::Result<()> {
        let mut content = BufReader::with_capacity(BUFFER_SIZE, content);
        let head = content.fill_buf()?;

        // Some file systems call every file executable.
        let is_script = head.starts_with(b"#!");
        let is_code = is_script || head.starts_with(b"\x7fELF") || file.is_named_like_code();
        let size = if is_code { u64::MAX } else { data_size };

        if head.starts_with(ZIP_MAGIC) {
            self.archive(&mut ZipArchive::new(content)?, is_code, false)
        } else if is_script && memmem::find(head, ZIP_MAGIC).is_some() {
            // A script that starts the archive at its end.
            self.bytes(&mut content)?;
            self.archive(&mut ZipArchive::new(content)?, true, false)
        } else if head.starts_with(GZIP_MAGIC) {
            self.bytes(MultiGzDecoder::new(content).take(size))
        } else if head.starts_with(ZSTD_MAGIC) {
            self.bytes(zstd::Decoder::with_buffer(content)?.take(size))
        } else if file.has_extension("tar.xz tar.bz2") && data_size > SEARCHED_HEAD_SIZE {
            Err(io::ErrorKind::Unsupported.into())
        } else {
            self.bytes(content.take(size))
        }
    }

    /// Searches the programs in a zip archive, or all of its members if it `is_package`.
    fn archive(
        &mut self,
        archive: &mut ZipArchive<impl Read + Seek>,
        is_package: bool,
        is_inner: bool,
    ) -> io::Result<()> {
        for index in 0..archive.len() {
            let member = SearchedFile {
                path: archive.name_for_index(index).unwrap_or_default().as_bytes(),
                is_executable: is_package,
            };

            if member.has_extension(PACKAGE_EXTENSIONS) && !is_inner {
                let mut bytes = Vec::new();
                let mut packed = archive.by_index(index)?.take(INNER_ARCHIVE_SIZE_MAX);
                self.spend(packed.read_to_end(&mut bytes)?)?;
                self.archive(&mut ZipArchive::new(Cursor::new(bytes))?, true, true)?;
            } else if member.is_program() {
                self.bytes(archive.by_index(index)?)?;
            }
        }
        Ok(())
    }

    fn bytes(&mut self, mut from: impl Read) -> io::Result<()> {
        let mut buffer = Vec::new();
        loop {
            let count = (&mut from)
                .take(BUFFER_SIZE as u64)
                .read_to_end(&mut buffer)?;
            self.spend(count)?;

            // A word that begins in the last bytes of the buffer may continue in the next buffer.
            let is_last = count < BUFFER_SIZE;
            let decided = buffer.len() - if is_last { 0 } else { COUNT_WORD.len() };
            for at in memmem::find_iter(&buffer, NUMBER_WORD).take_while(|at| *at < decided) {
                self.found
                    .insert(if buffer[at..].starts_with(COUNT_WORD.as_bytes()) {
                        Access::ChunkCount
                    } else {
                        Access::ChunkNumber
                    });
            }

            if is_last {
                return Ok(());
            }
            buffer.drain(..decided);
        }
    }

    fn spend(&mut self, size: usize) -> io::Result<()> {
        let left = self.left.checked_sub(size as u64);
        self.left = left.ok_or(io::ErrorKind::FileTooLarge)?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use flate2::write::GzEncoder;
    use zip::ZipWriter;
    use zip::write::SimpleFileOptions;

    use super::*;

    const SEED: &[u8] = b"seed=$ZG_CHUNK; seed=$ZG_CHUNK; seed=$ZG_CHUNK; seed=$ZG_CHUNK";
    const NUMBER: &[Access] = &[Access::ChunkNumber];
    const BOTH: &[Access] = &[Access::ChunkNumber, Access::ChunkCount];

    fn found(path: &str, content: &[u8]) -> Vec<Access> {
        let file = SearchedFile {
            path: path.as_bytes(),
            is_executable: true,
        };
        Vec::from_iter(file.variables(Ok(Cursor::new(content)), 2 * SEARCHED_HEAD_SIZE))
    }

    fn zipped(name: &str, content: &[u8]) -> Vec<u8> {
        let mut zip = ZipWriter::new(Cursor::new(Vec::new()));
        zip.start_file(name, SimpleFileOptions::default()).unwrap();
        zip.write_all(content).unwrap();
        zip.finish().unwrap().into_inner()
    }

    #[test]
    fn a_word_is_found_wherever_the_buffer_ends() {
        for before in BUFFER_SIZE - 20..=BUFFER_SIZE {
            let with = |word: &str| found("a", (" ".repeat(before) + word).as_bytes());
            assert_eq!(with(NUMBER_WORD), NUMBER);
            assert_eq!(with(COUNT_WORD), [Access::ChunkCount]);
        }
    }

    #[test]
    fn only_a_program_is_searched_to_its_end() {
        let late = [&vec![0; 3 << 20], SEED].concat();

        assert_eq!(found("tool", &[b"\x7fELF", &late[..]].concat()), NUMBER);
        assert_eq!(found("tool.py", &late), NUMBER);
        assert_eq!(found("data", &late), []);
    }

    #[test]
    fn archives_are_searched_as_they_would_be_unpacked() {
        let jar = zipped("run.properties", SEED);
        assert_eq!(found("run.jar", &jar), NUMBER);
        assert_eq!(found("run", &[b"#!/bin/sh\n", &jar[..]].concat()), NUMBER);
        assert_eq!(found("all.zip", &zipped("lib/run.jar", &jar)), NUMBER);
        assert_eq!(found("code.zip", &zipped("run.py", SEED)), NUMBER);
        assert_eq!(found("other.jar", &zipped("A.class", b"none")), []);

        let mut gzip = GzEncoder::new(Vec::new(), flate2::Compression::best());
        gzip.write_all(SEED).unwrap();
        assert_eq!(found("code.tgz", &gzip.finish().unwrap()), NUMBER);
        assert_eq!(found("a.zst", &zstd::encode_all(SEED, 1).unwrap()), NUMBER);
    }

    #[test]
    fn a_file_that_cannot_be_searched_has_both_words() {
        assert_eq!(found("cut.jar", &zipped("A.class", b"none")[..40]), BOTH);
        assert_eq!(found("code.tar.xz", b"\xfd7zXZ"), BOTH);
    }
}
