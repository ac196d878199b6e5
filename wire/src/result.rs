//! The result of a chunk, and where its outputs are stored.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::encoding::{Encoding, encode_fields};
use crate::job::CacheMark;
use crate::path::check_name;
use crate::{
    Cause, DecodeError, EntryKind, EntryTime, Executor, FileAddress, FileId, Hash, OutputStream,
    Reader, Record, SandboxLevel, WallTime, Writer,
};

encode_fields! {
    Bundle: file_index, offset, index_length, stdout_length, stderr_length, outputs_length, ..Self::default();
    OutputEntry: name, kind, length, hash, mode, modified_ns, target, holes, ..Self::empty();
}

/// The place of a chunk's outputs in a stored file. A bundle consists of its index, standard
/// output, standard error and the contents of the outputs in the order of the index, without gaps.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct Bundle {
    /// The stored file. In a batch of results it is sent as `file_index`; nil until it is looked
    /// up.
    #[bilrost(1)]
    pub file: FileId,
    /// Position of the file in the list of files of the batch.
    #[bilrost(2)]
    pub file_index: u32,
    #[bilrost(3)]
    pub offset: u64,
    /// Length of the index in bytes; 0 = the chunk wrote only to standard error, or its output
    /// files were not kept.
    #[bilrost(4)]
    pub index_length: u64,
    #[bilrost(5)]
    pub stdout_length: u64,
    #[bilrost(6)]
    pub stderr_length: u64,
    /// Length of all outputs in bytes; 0 if they are in a `ContentsFile`.
    #[bilrost(7)]
    pub outputs_length: u64,
    /// Hash by which redundant runs of the chunk are compared; nil unless the job is a redundant
    /// run. It is sent after the results of a batch.
    #[bilrost(8)]
    pub digest: Hash,
    /// True if the outputs are a checkpoint: all files that the run had changed at one moment. It
    /// is sent with the cause of the result.
    #[bilrost(9)]
    pub is_checkpoint: bool,
}

impl Bundle {
    pub fn index(&self) -> Option<FileAddress> {
        self.piece(self.offset, self.index_length)
    }

    /// Returns the offset of the first byte after the bundle.
    pub fn end(&self) -> u64 {
        let streams = self.stdout_length.saturating_add(self.stderr_length);
        [self.index_length, streams, self.outputs_length]
            .into_iter()
            .fold(self.offset, u64::saturating_add)
    }

    /// Returns true if the index lists at least one output.
    pub fn has_outputs(&self) -> bool {
        self.index_length > INDEX_SIZE_MIN
    }

    pub fn stdout(&self) -> Option<FileAddress> {
        self.piece(self.offset + self.index_length, self.stdout_length)
    }

    pub fn stderr(&self) -> Option<FileAddress> {
        self.piece(
            self.offset + self.index_length + self.stdout_length,
            self.stderr_length,
        )
    }

    pub fn stream(&self, stream: OutputStream) -> Option<FileAddress> {
        match stream {
            OutputStream::Output => self.stdout(),
            OutputStream::Error => self.stderr(),
        }
    }

    /// Pairs each output in this bundle's index with the address of its stored bytes, or with
    /// `None` if the output has no stored bytes.
    pub fn places<'a>(
        &self,
        outputs: &'a [OutputEntry],
    ) -> impl Iterator<Item = (&'a OutputEntry, Option<FileAddress>)> + use<'a> {
        let (file, mut end) = match outputs.first().and_then(|it| it.contents.as_ref()) {
            Some(contents) => (contents.file(), 0),
            None => (self.file, self.end() - self.outputs_length),
        };
        // Other jobs read results without asking whether their owner may read such a file.
        let is_checkpoint = self.is_checkpoint;
        outputs.iter().map(move |output| {
            let length = output.stored_length();
            let earlier = output.earlier.filter(|_| is_checkpoint);
            let (file, offset) = earlier.unwrap_or_else(|| {
                end = end.saturating_add(length);
                (file, end - length)
            });
            let piece = Some((offset, length));
            (output, (length > 0).then_some(FileAddress { file, piece }))
        })
    }

    fn piece(&self, offset: u64, length: u64) -> Option<FileAddress> {
        (length > 0).then_some(FileAddress {
            file: self.file,
            piece: Some((offset, length)),
        })
    }
}

/// An output in the index of a bundle: a file, directory or symlink.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct OutputEntry {
    /// Relative path in the result.
    pub name: Vec<u8>,
    pub kind: EntryKind,
    /// Length of a file in bytes, with its holes.
    pub length: u64,
    /// Hash of a file's content; nil for directories and symlinks.
    pub hash: Hash,
    /// Permission bits.
    pub mode: u32,
    /// Modification time in nanoseconds since 1970.
    pub modified_ns: u64,
    /// Target of a symlink.
    pub target: Vec<u8>,
    /// Offset and length of each part of a file that consists of zeros and is not stored.
    pub holes: Vec<(u64, u64)>,
    /// The separate file that holds the bytes of the outputs; `None` if they are in the bundle. The
    /// same for all outputs of an index.
    pub contents: Option<Arc<ContentsFile>>,
    /// In a checkpoint: the stored file and the offset at which an earlier checkpoint of the same
    /// run has the bytes of this output. The bundle then does not repeat them.
    pub earlier: Option<(FileId, u64)>,
    /// In a checkpoint: true if the output comes from `$ZG_OUTPUT_DIR`.
    pub is_in_output_dir: bool,
}

/// A stored file with only the bytes of one chunk's outputs, so that they can be deleted before its
/// logs: results that were written to a store, or a checkpoint that a later one has replaced.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct ContentsFile {
    #[bilrost(1)]
    pub hash: Hash,
    #[bilrost(2)]
    pub length: u64,
    /// See `JobOutputs::destination`. `None` for a checkpoint.
    #[bilrost(3)]
    pub destination: Option<String>,
}

impl ContentsFile {
    pub fn file(&self) -> FileId {
        FileId::of(self.hash)
    }

    /// Returns the message that explains to users why the file is missing.
    pub fn dropped_text(&self) -> String {
        match &self.destination {
            Some(destination) => format!(
                "storage was full, and has dropped these results after they were written to {destination}. Read them there"
            ),
            None => "a later checkpoint has replaced these files".into(),
        }
    }
}

impl OutputEntry {
    /// Creates an empty file without a name.
    pub fn empty() -> Self {
        Self {
            name: Vec::new(),
            kind: EntryKind::File,
            length: 0,
            hash: Hash::NIL,
            mode: 0,
            modified_ns: 0,
            target: Vec::new(),
            holes: Vec::new(),
            contents: None,
            earlier: None,
            is_in_output_dir: false,
        }
    }

    /// Resolves a symlink among the outputs of its chunk, which `find` looks up, and returns the
    /// target's name. `None` if the symlink points outside the outputs, or loops.
    pub fn follow<'a>(&'a self, find: impl Fn(&[u8]) -> Option<&'a Self>) -> Option<Vec<u8>> {
        const SYMLINKS_MAX: usize = 16;

        let mut symlink = self;
        for _ in 0..SYMLINKS_MAX {
            if symlink.target.starts_with(b"/") {
                return None;
            }

            let mut names: Vec<&[u8]> = symlink.name.split(|byte| *byte == b'/').collect();
            names.pop();
            for word in symlink.target.split(|byte| *byte == b'/') {
                match word {
                    b"" | b"." => {}
                    b".." => _ = names.pop()?,
                    word => names.push(word),
                }
            }

            let name = names.join(&b'/');
            match find(&name).filter(|it| it.kind == EntryKind::Symlink) {
                Some(next) => symlink = next,
                None => return Some(name),
            }
        }
        None
    }

    pub fn modified(&self) -> EntryTime {
        EntryTime::of_nanoseconds(self.modified_ns)
    }

    /// Returns the number of stored bytes, which is the length without the holes.
    pub fn stored_length(&self) -> u64 {
        self.holes.iter().fold(self.length, |rest, (_, length)| {
            rest.saturating_sub(*length)
        })
    }

    /// Returns the parts of a file that are stored, as offset and length, in order.
    pub fn stored_parts(&self) -> Vec<(u64, u64)> {
        let mut parts = Vec::new();
        let mut at = 0;
        for (offset, length) in self.holes.iter().copied().chain([(self.length, 0)]) {
            if offset > at {
                parts.push((at, offset - at));
            }
            at = offset.saturating_add(length);
        }
        parts
    }
}

/// The index of a bundle: the outputs of a chunk.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct OutputIndex {
    pub outputs: Vec<OutputEntry>,
    /// Hash of standard output. `None` if it was not computed.
    pub stdout: Option<Hash>,
}

/// The fields of `OutputEntry` that few outputs have, by position. They end an encoded index.
#[derive(Default, bilrost::Message)]
struct RareFields {
    #[bilrost(1)]
    contents: Option<ContentsFile>,
    #[bilrost(2)]
    earlier: BTreeMap<u32, (FileId, u64)>,
    #[bilrost(tag(3), encoding(packed))]
    in_output_dir: BTreeSet<u32>,
}

impl RareFields {
    fn of(outputs: &[OutputEntry]) -> Self {
        let contents = outputs.first().and_then(|it| it.contents.as_deref());
        let mut fields = Self {
            contents: contents.cloned(),
            ..Self::default()
        };

        for (position, output) in (0..).zip(outputs) {
            if let Some(place) = output.earlier {
                fields.earlier.insert(position, place);
            }
            if output.is_in_output_dir {
                fields.in_output_dir.insert(position);
            }
        }
        fields
    }

    fn apply_to(self, outputs: &mut [OutputEntry]) {
        let contents = self.contents.map(Arc::new);
        for (position, output) in (0..).zip(outputs) {
            output.contents.clone_from(&contents);
            output.earlier = self.earlier.get(&position).copied();
            output.is_in_output_dir = self.in_output_dir.contains(&position);
        }
    }
}

/// Length of an index without outputs, in bytes.
const INDEX_SIZE_MIN: u64 = 33;

impl OutputIndex {
    pub fn encode(&self) -> Vec<u8> {
        let mut to = Writer::new();
        self.outputs.put(&mut to);
        if let Some(stdout) = &self.stdout {
            to.plain(stdout);
            to.raw(&RareFields::of(&self.outputs).to_record());
        }
        to.bytes
    }

    /// Encodes the index without times, permissions and holes, so that runs with the same outputs
    /// give the same bytes.
    pub fn comparable(&self) -> Vec<u8> {
        let comparable = |output: &OutputEntry| OutputEntry {
            name: output.name.clone(),
            target: output.target.clone(),
            holes: Vec::new(),
            mode: 0,
            modified_ns: 0,
            contents: None,
            ..*output
        };
        Self {
            outputs: self.outputs.iter().map(comparable).collect(),
            stdout: self.stdout,
        }
        .encode()
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut from = Reader::new(bytes);
        let mut outputs: Vec<OutputEntry> = Encoding::take(&mut from)?;
        let stdout = if from.is_empty() {
            None
        } else {
            Some(*from.plain()?)
        };
        if !from.is_empty() {
            RareFields::from_record(from.rest())?.apply_to(&mut outputs);
        }
        let index = Self { outputs, stdout };
        index.outputs.iter().try_for_each(check_output)?;
        Ok(index)
    }
}

/// Validates an output. Indexes come from workers, and clients create files from them.
fn check_output(output: &OutputEntry) -> Result<(), DecodeError> {
    output
        .name
        .split(|byte| *byte == b'/')
        .try_for_each(check_name)
        .map_err(|error| DecodeError::Body {
            what: error.reason(),
        })?;
    let mut end = 0;
    for (offset, length) in &output.holes {
        let next = offset
            .checked_add(*length)
            .filter(|next| *offset >= end && *length > 0 && *next <= output.length);
        end = next.ok_or(DecodeError::Body {
            what: "the holes of an output are not in order",
        })?;
    }
    Ok(())
}

/// The highest two bits of a result's flags are its executor.
const EXECUTOR_SHIFT: u8 = 6;
/// The two bits below the executor are a result's sandbox level.
const SANDBOX_SHIFT: u8 = 4;

/// Flag bits stored with the cause of a result: a key follows, the result is reused, and its bundle
/// is a checkpoint.
const HAS_KEY: u8 = 0x80;
const IS_REUSED: u8 = 0x40;
const IS_CHECKPOINT: u8 = 0x20;

/// The result of a chunk, as measured by its worker.
#[derive(Clone, Copy, PartialEq, Eq, Debug, bilrost::Message)]
pub struct ChunkResult {
    /// When the chunk started; `None` if it never started.
    #[bilrost(1)]
    pub started_at: Option<WallTime>,
    /// Microseconds from start to end.
    #[bilrost(2)]
    pub duration_us: u64,
    /// User and system time of all the chunk's processes, in microseconds.
    #[bilrost(3)]
    pub cpu_us: u64,
    #[bilrost(4)]
    pub max_rss_kib: u64,
    #[bilrost(5)]
    pub executor: Executor,
    #[bilrost(6)]
    pub sandbox: SandboxLevel,
    /// The program's exit code; `None` if a signal ended the program.
    #[bilrost(tag(7), encoding(varint))]
    pub exit_code: Option<u8>,
    #[bilrost(tag(8), encoding(varint))]
    pub signal: Option<u8>,
    #[bilrost(9)]
    pub cause: Cause,
    /// The chunk's outputs; `None` if it wrote nothing.
    #[bilrost(10)]
    pub bundle: Option<Bundle>,
    /// Set for the successes of a job with `JobSpec::cache`.
    #[bilrost(11)]
    pub cache: Option<CacheMark>,
}

impl ChunkResult {
    /// Returns true if no program ran, and the bundle comes from an earlier job.
    pub fn is_reused(&self) -> bool {
        self.cache.is_some_and(|mark| mark.is_reused)
    }

    /// Returns the bundle if another attempt can continue from it.
    pub fn checkpoint(&self) -> Option<Bundle> {
        self.bundle.filter(|bundle| bundle.is_checkpoint)
    }

    pub fn finished_at(&self) -> Option<WallTime> {
        self.started_at
            .map(|at| WallTime(at.0.saturating_add(self.duration_us)))
    }

    /// Appends the result once for `count` neighbouring chunks that all have it. The start is
    /// written relative to `base`, see `earliest_start`.
    pub fn encode_alike(&self, count: u32, base: WallTime, to: &mut Writer) {
        let plain_exit = self.exit_code == Some(0)
            && self.signal.is_none()
            && self.cause == Cause::None
            && self.cache.is_none()
            && self.checkpoint().is_none();
        // A missing start is written as zero. That cannot be relative to a base, so it has a flag.
        let never_started = self.started_at.is_none() && base != WallTime(0);
        let flags = [!plain_exit, self.bundle.is_some(), never_started, count > 1];
        let flags: u8 = (0..)
            .zip(flags)
            .map(|(bit, is_set)| u8::from(is_set) << bit)
            .sum();
        to.raw(&[flags
            | (self.sandbox as u8) << SANDBOX_SHIFT
            | (self.executor as u8) << EXECUTOR_SHIFT]);
        if count > 1 {
            to.varint(count.into());
        }

        to.varint(self.started_at.unwrap_or_default().0.saturating_sub(base.0))
            .varint(self.duration_us)
            .varint(self.cpu_us)
            .varint(self.max_rss_kib);

        if !plain_exit {
            self.exit_code.map(u32::from).put(to);
            let cache_bits = self.cache.map_or(0, |mark| {
                if mark.is_reused {
                    HAS_KEY | IS_REUSED
                } else {
                    HAS_KEY
                }
            });
            let checkpoint_bit = self.checkpoint().map_or(0, |_| IS_CHECKPOINT);
            let cause = self.cause as u8 | cache_bits | checkpoint_bit;
            to.raw(&[self.signal.unwrap_or(0), cause]);
            if let Some(mark) = &self.cache {
                to.plain(&mark.key);
            }
        }

        if let Some(bundle) = &self.bundle {
            bundle.put(to);
        }
    }

    /// Reads a result and the number of neighbouring chunks that have it, at least one. The file of
    /// its bundle is looked up in `files` by position; it is nil if `files` is empty.
    pub fn decode_alike(
        base: WallTime,
        files: &[FileId],
        from: &mut Reader<'_>,
    ) -> Result<(u32, Self), DecodeError> {
        let flags = from.raw(1)?[0];
        let count = if flags & 8 == 0 { 1 } else { from.varint32()? };
        let executor = Executor::from_number(flags >> EXECUTOR_SHIFT);
        let sandbox = SandboxLevel::from_number(flags >> SANDBOX_SHIFT & 3);
        let (Some(executor), Some(sandbox)) = (executor, sandbox) else {
            return Err(DecodeError::Body {
                what: "unknown flags in a result",
            });
        };
        if flags & 8 != 0 && count < 2 {
            return Err(DecodeError::Body {
                what: "a repeated result has fewer than two chunks",
            });
        }

        let base = if flags & 4 == 0 { base } else { WallTime(0) };
        let started_at = known_time(base.0.checked_add(from.varint()?).ok_or(
            DecodeError::Body {
                what: "a time is too large",
            },
        )?);
        let duration_us = from.varint()?;
        let cpu_us = from.varint()?;
        let max_rss_kib = from.varint()?;

        let mut exit_code = Some(0);
        let mut signal = None;
        let mut cause = Cause::None;
        let mut cache = None;
        let mut is_checkpoint = false;
        if flags & 1 != 0 {
            let code = <Option<u32> as Encoding>::take(from)?
                .map(u8::try_from)
                .transpose();
            exit_code = code.map_err(|_| DecodeError::Body {
                what: "an exit code is above 255",
            })?;
            signal = Some(from.raw(1)?[0]).filter(|number| *number != 0);

            let mut number = from.raw(1)?[0];
            if number & HAS_KEY != 0 {
                cache = Some(CacheMark {
                    key: *from.plain()?,
                    is_reused: number & IS_REUSED != 0,
                });
                number &= !(HAS_KEY | IS_REUSED);
            }
            is_checkpoint = number & IS_CHECKPOINT != 0;
            cause = Cause::from_number(number & !IS_CHECKPOINT).ok_or(DecodeError::Body {
                what: "unknown Cause",
            })?;
        }

        let bundle = if flags & 2 != 0 {
            Some(Bundle {
                is_checkpoint,
                ..decode_bundle(files, from)?
            })
        } else {
            None
        };

        Ok((
            count,
            Self {
                started_at,
                duration_us,
                cpu_us,
                max_rss_kib,
                executor,
                sandbox,
                exit_code,
                signal,
                cause,
                bundle,
                cache,
            },
        ))
    }
}

/// Returns the earliest start of the results: the base for a batch. Returns `None` if no chunk
/// started.
pub fn earliest_start<'a>(results: impl IntoIterator<Item = &'a ChunkResult>) -> Option<WallTime> {
    results
        .into_iter()
        .filter_map(|result| result.started_at)
        .min()
}

/// Reads a time of a dense encoding, in which zero stands for none.
pub fn known_time(micros: u64) -> Option<WallTime> {
    (micros != 0).then_some(WallTime(micros))
}

fn decode_bundle(files: &[FileId], from: &mut Reader<'_>) -> Result<Bundle, DecodeError> {
    let bundle = Bundle::take(from)?;
    let file = match files.get(bundle.file_index as usize) {
        Some(file) => *file,
        None if files.is_empty() => FileId::NIL,
        None => {
            return Err(DecodeError::Body {
                what: "a bundle refers to a file that is not listed",
            });
        }
    };
    let parts = [
        bundle.index_length,
        bundle.stdout_length,
        bundle.stderr_length,
        bundle.outputs_length,
    ];
    let end = parts
        .iter()
        .try_fold(bundle.offset, |sum, part| sum.checked_add(*part));
    end.map(|_| Bundle { file, ..bundle })
        .ok_or(DecodeError::Body {
            what: "the lengths of a bundle are too large",
        })
}
