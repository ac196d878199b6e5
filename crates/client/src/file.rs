//! Describes, uploads and downloads files.
//!
//! File contents travel directly between client and storage nodes. The masters only record that a
//! file exists, after they have checked the storage nodes' receipts.

use std::fs::File;
use std::io::{Read, Seek, SeekFrom, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use content::{Download, Source};
use wire::limit::BLOCK_SIZE;
use wire::record::ChunkRecord;
use wire::result::{Bundle, OutputEntry, OutputIndex};
use wire::{ErrorCode, FileAddress, FileClass, FileId, Hash};

use crate::batch::{Staged, Trust};
use crate::error::{ReadError, put_failed};
use crate::{ClientError, Connection};

/// Maximum size of a chunk's output index (the list of its output files), in bytes. An entry takes
/// about 100 bytes.
const OUTPUT_INDEX_SIZE_MAX: u64 = 256 << 20;

/// Output indexes that lie within this many bytes of each other are fetched in one read.
const READ_TOGETHER_MAX: u64 = 256 << 10;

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

    /// Stores a local file. If the file is stored already, the storage node verifies and repairs
    /// its copy.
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

    /// Stores the local files that are not stored yet. Each comes with the result of `describe`.
    /// Returns which of them were new to the masters.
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

    /// Writes a stored file or a piece of one to `into`, and returns the number of bytes. For a
    /// whole file, only verified bytes are written; a piece cannot be verified.
    pub fn read_to(
        &mut self,
        address: FileAddress,
        into: &mut dyn Write,
    ) -> Result<u64, ReadError> {
        let Some(piece) = address.piece else {
            let record = self
                .file(address.file)?
                .ok_or_else(|| file_unknown(address.file))?;
            return self.read_whole(record.hash, record.length, into);
        };
        let download =
            Download::of_piece(self.cluster.node, self.next_request(), address.file, piece);
        self.finish_download(download, into)
    }

    /// Like `read_to`, for a piece that the caller verifies. If no storage node has a correct copy
    /// of the file, a damaged one may still contain the right bytes.
    pub(crate) fn read_verified(
        &mut self,
        address: FileAddress,
        into: &mut dyn Write,
    ) -> Result<u64, ReadError> {
        match (self.read_to(address, into), address.piece) {
            (
                Err(ReadError::Client(ClientError::Refused {
                    code: ErrorCode::FileUnknown,
                    ..
                })),
                Some(piece),
            ) => {
                let mut download =
                    Download::of_piece(self.cluster.node, self.next_request(), address.file, piece);
                download.allows_damage = true;
                self.finish_download(download, into)
            }
            (read, _) => read,
        }
    }

    /// Like `read_to`, for a file whose hash and length are known.
    pub(crate) fn read_whole(
        &mut self,
        hash: Hash,
        length: u64,
        into: &mut dyn Write,
    ) -> Result<u64, ReadError> {
        let download = Download::of_file(self.cluster.node, self.next_request(), hash, length);
        self.finish_download(download, into)
    }

    /// Completes `part`, an interrupted download, and returns the file's length. The download
    /// resumes at the first block that is missing or wrong.
    pub fn read_rest(&mut self, file: FileId, part: &mut File) -> Result<u64, ReadError> {
        let record = self.file(file)?.ok_or_else(|| file_unknown(file))?;
        let mut download = Download::of_file(
            self.cluster.node,
            self.next_request(),
            record.hash,
            record.length,
        );
        self.begin_download(&mut download)?;
        self.wait_for_download(&mut download, |download, _| {
            download.has_outline().then_some(())
        })?;
        let mut block = Vec::with_capacity(BLOCK_SIZE);
        loop {
            block.clear();
            Read::take(&mut *part, BLOCK_SIZE as u64)
                .read_to_end(&mut block)
                .map_err(ReadError::Output)?;
            if !download.skip(&block) {
                break;
            }
        }
        let end = download.position();
        part.set_len(end)
            .and_then(|()| part.seek(SeekFrom::Start(end)))
            .map_err(ReadError::Output)?;
        self.finish_download(download, part)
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
        let outputs = |index: Option<OutputIndex>| index.map_or(Vec::new(), |index| index.outputs);

        let mut lists = Vec::with_capacity(bundles.len());
        match self.output_indexes(&bundles) {
            Ok(indexes) => lists.extend(indexes.into_iter().map(|index| Ok(outputs(index)))),
            Err(error) if error.affects_all() => return Err(error),
            Err(error @ ClientError::NoStorage { .. }) => {
                lists.resize(bundles.len(), Err(error.to_string()))
            }
            Err(_) => {
                for bundle in &bundles {
                    lists.push(match self.output_indexes(std::slice::from_ref(bundle)) {
                        Ok(mut indexes) => Ok(outputs(indexes.pop().flatten())),
                        Err(error) if error.affects_all() => return Err(error),
                        Err(error) => Err(error.to_string()),
                    });
                }
            }
        }

        let mut lists = lists.into_iter();
        let list = |chunk| {
            bundle(chunk)
                .and_then(|_| lists.next())
                .unwrap_or(Ok(Vec::new()))
        };
        Ok(chunks.iter().map(list).collect())
    }

    /// Reads the output index of each bundle that has one. Indexes that are close together are read
    /// in one piece.
    pub(crate) fn output_indexes(
        &mut self,
        bundles: &[Bundle],
    ) -> Result<Vec<Option<OutputIndex>>, ClientError> {
        let mut indexes = vec![None; bundles.len()];
        let mut order: Vec<usize> = (0..bundles.len())
            .filter(|at| bundles[*at].index_length > 0)
            .collect();
        order.sort_by_key(|at| (bundles[*at].file, bundles[*at].offset));

        let mut rest = &order[..];
        while let Some(first) = rest.first().map(|at| &bundles[*at]) {
            if first.index_length > OUTPUT_INDEX_SIZE_MAX {
                let what = format!(
                    "an output index has {} bytes, the limit is {OUTPUT_INDEX_SIZE_MAX}",
                    first.index_length
                );
                return Err(ClientError::Protocol(what));
            }

            let end = |bundle: &Bundle| bundle.offset.saturating_add(bundle.index_length);
            let is_near = |at: &usize| {
                let bundle = &bundles[*at];
                bundle.file == first.file
                    && end(bundle) <= end(first).max(first.offset + READ_TOGETHER_MAX)
            };
            let (near, after) = rest.split_at(rest.iter().take_while(|at| is_near(at)).count());

            let length = near.iter().map(|at| end(&bundles[*at])).max().unwrap_or(0) - first.offset;
            let piece = Some((first.offset, length));
            let mut bytes = Vec::new();
            // It is safe to read from a damaged copy: a damaged index fails to decode, or its
            // hashes do not match the files.
            self.read_verified(
                FileAddress {
                    file: first.file,
                    piece,
                },
                &mut bytes,
            )?;

            for at in near {
                let bundle = &bundles[*at];
                let begin = (bundle.offset - first.offset) as usize;
                indexes[*at] = Some(OutputIndex::decode(
                    &bytes[begin..begin + bundle.index_length as usize],
                )?);
            }
            rest = after;
        }
        Ok(indexes)
    }

    pub(crate) fn read_bytes(&mut self, address: FileAddress) -> Result<Vec<u8>, ClientError> {
        let mut bytes = Vec::new();
        self.read_to(address, &mut bytes)?;
        Ok(bytes)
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
