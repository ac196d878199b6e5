//! Describes and uploads files, and lists the outputs of chunks.
//!
//! File contents travel directly between client and storage nodes. The masters only record that a
//! file exists, after they have checked the storage nodes' receipts.

use std::io::Read;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use content::{RangeCheck, Source, StoredRange};
use wire::record::ChunkRecord;
use wire::result::{Bundle, OutputEntry, OutputIndex};
use wire::{ErrorCode, FileAddress, FileClass, FileId, Hash};

use crate::batch::{Staged, Trust};
use crate::error::put_failed;
use crate::{ClientError, Connection, ReadList};

/// Maximum size of a chunk's output index (the list of its output files), in bytes. An entry takes
/// about 100 bytes.
const OUTPUT_INDEX_SIZE_MAX: u64 = 256 << 20;

/// The source of an input.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum InputSource {
    /// A file on this machine.
    Local(PathBuf),
    /// A stored file, or a piece of one.
    Stored(FileAddress),
}

impl Connection {
    /// Hashes a local file, or looks up a stored one.
    pub fn describe(&mut self, source: &InputSource) -> Result<Staged, ClientError> {
        match source {
            InputSource::Local(path) => {
                let mut content = Source::of_file(path).map_err(put_failed)?;
                let hash = content.hash().map_err(put_failed)?;
                let mode = path
                    .metadata()
                    .map_err(|error| ClientError::local(path.display(), error))?
                    .permissions()
                    .mode();
                Ok(Staged {
                    executable: mode & 0o111 != 0,
                    ..whole(hash, content.length())
                })
            }
            InputSource::Stored(address) => {
                let record = self
                    .file(address.file)?
                    .ok_or_else(|| file_unknown(address.file))?;
                if let Some((offset, length)) = address.piece
                    && offset
                        .checked_add(length)
                        .is_none_or(|end| end > record.length)
                {
                    return Err(ClientError::OutOfRange { address: *address });
                }
                let is_tree = record.class == FileClass::Tree && address.piece.is_none();
                let parts_length = record.parts_length.filter(|_| is_tree);
                let FileAddress { file, piece } = *address;
                Ok(Staged {
                    file,
                    piece,
                    is_tree,
                    parts_length,
                    ..whole(record.hash, record.length)
                })
            }
        }
    }

    /// Stores a local file. If the file is already stored, the storage node verifies and repairs
    /// its replica.
    pub fn put_file(&mut self, path: &Path) -> Result<Staged, ClientError> {
        let staged = self.describe(&InputSource::Local(path.to_owned()))?;
        let content = Source::of_file(path).map_err(put_failed)?;
        self.store(content, &staged)?;
        Ok(staged)
    }

    /// Like `put_file`, for the contents of a reader.
    pub fn put_reader(&mut self, reader: impl Read) -> Result<Staged, ClientError> {
        let (content, staged) = stage_reader(reader)?;
        self.store(content, &staged)?;
        Ok(staged)
    }

    /// Stores the local files that are not stored yet. Each path is paired with its result from
    /// `describe`. Returns which files were new to the masters.
    pub fn upload_each(&mut self, files: &[(&Path, Staged)]) -> Result<Vec<bool>, ClientError> {
        let staged: Vec<Staged> = files.iter().map(|(_, staged)| *staged).collect();
        self.begin_transfer(staged.iter().map(|staged| staged.length).sum());
        let stored = self.store_each(&staged, &[], Trust::Known, |at| {
            Source::of_file(files[at].0).map_err(put_failed)
        });
        self.end_transfer();
        stored
    }

    /// Stores `content`, whose hash and length are given in `staged`.
    pub fn store(&mut self, content: Source, staged: &Staged) -> Result<(), ClientError> {
        let mut content = Some(content);
        let content = |_| Ok(content.take().expect("each content is read once"));
        self.store_each(&[*staged], &[], Trust::Nothing, content)
            .map(|_| ())
    }

    /// Lists the outputs of each chunk. A list that cannot be read, for example because its file is
    /// lost, does not affect the others: the inner `Err` has the reason.
    pub fn outputs_of(
        &mut self,
        chunks: &[ChunkRecord],
    ) -> Result<Vec<Result<Vec<OutputEntry>, String>>, ClientError> {
        let bundle = |chunk: &ChunkRecord| {
            chunk
                .result
                .and_then(|result| result.bundle)
                .filter(Bundle::has_outputs)
        };
        let bundles: Vec<Bundle> = chunks.iter().filter_map(bundle).collect();
        let mut list = self.index_list(&bundles);

        let mut lists = Vec::with_capacity(chunks.len());
        let mut outage = None;
        for bundle in chunks.iter().map(bundle) {
            let Some(bundle) = bundle else {
                lists.push(Ok(Vec::new()));
                continue;
            };
            if let Some(why) = &outage {
                lists.push(Err(String::clone(why)));
                continue;
            }

            lists.push(match self.output_index(&mut list, &bundle) {
                Ok(index) => Ok(index.map_or(Vec::new(), |index| index.outputs)),
                Err(error) if error.affects_all() => return Err(error),
                Err(error @ ClientError::NoStorage { .. }) => {
                    Err(outage.insert(error.to_string()).clone())
                }
                Err(error) => Err(error.to_string()),
            });
        }
        Ok(lists)
    }

    /// Reads the output index of each bundle that has one.
    pub(crate) fn output_indexes(
        &mut self,
        bundles: &[Bundle],
    ) -> Result<Vec<Option<OutputIndex>>, ClientError> {
        let mut list = self.index_list(bundles);
        let read = |bundle| self.output_index(&mut list, bundle);
        bundles.iter().map(read).collect()
    }

    fn index_list(&mut self, bundles: &[Bundle]) -> ReadList {
        let ranges = bundles.iter().filter_map(index_range);
        self.read_list(ranges.filter(|range| range.length <= OUTPUT_INDEX_SIZE_MAX))
    }

    fn output_index(
        &mut self,
        list: &mut ReadList,
        bundle: &Bundle,
    ) -> Result<Option<OutputIndex>, ClientError> {
        let Some(range) = index_range(bundle) else {
            return Ok(None);
        };
        if range.length > OUTPUT_INDEX_SIZE_MAX {
            return Err(ClientError::Protocol(format!(
                "an output index has {} bytes, the limit is {OUTPUT_INDEX_SIZE_MAX}",
                range.length
            )));
        }

        let mut bytes = Vec::new();
        self.read_range(list, range, &mut bytes)?;
        Ok(Some(OutputIndex::decode(&bytes)?))
    }

    /// Begins a transfer of several files. Until `end_transfer`, progress is reported relative to
    /// `total` bytes.
    pub(crate) fn begin_transfer(&mut self, total: u64) {
        self.transfer = Some((0, total));
    }

    /// Counts the bytes of a finished file of the current transfer.
    pub(crate) fn add_transferred(&mut self, bytes: u64) {
        if let Some((transferred, _)) = &mut self.transfer {
            *transferred += bytes;
            self.report_progress(0, None);
        }
    }

    pub(crate) fn end_transfer(&mut self) {
        self.transfer = None;
    }

    pub(crate) fn report_progress(&mut self, done: u64, total: Option<u64>) {
        let (done, total) = match self.transfer {
            Some((before, all)) => (before + done, Some(all)),
            None => (done, total),
        };
        if let Some(on_progress) = &mut self.on_progress {
            on_progress(done, total);
        }
    }
}

/// It is safe to read from a damaged replica: a damaged index fails to decode, or its hashes do not
/// match the files.
fn index_range(bundle: &Bundle) -> Option<StoredRange> {
    StoredRange::of_piece(bundle.index()?, RangeCheck::Caller)
}

/// Copies everything that `reader` returns to a temporary file, for `Connection::store`.
pub fn stage_reader(reader: impl Read) -> Result<(Source, Staged), ClientError> {
    let mut content = Source::of_reader(reader).map_err(put_failed)?;
    let hash = content.hash().map_err(put_failed)?;
    let staged = whole(hash, content.length());
    Ok((content, staged))
}

/// Describes a whole file that is neither a tree nor executable.
pub(crate) fn whole(hash: Hash, length: u64) -> Staged {
    Staged {
        file: FileId::of(hash),
        hash,
        length,
        piece: None,
        executable: false,
        is_tree: false,
        parts_length: None,
    }
}

pub(crate) fn file_unknown(file: FileId) -> ClientError {
    ClientError::Refused {
        code: ErrorCode::FileUnknown,
        detail: format!("no file {file}"),
    }
}
