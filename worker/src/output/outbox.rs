//! Holds the outputs of runs until they are confirmed, and turns them into bundles.
//!
//! A bundle consists of an index of the outputs, standard output, standard error, and the contents
//! of the output files. The files come from the run's pack (`crates/sandbox/src/collect.rs`), so only
//! names that the worker has chosen are opened here. Notes at the end of standard error list what
//! was not kept.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use content::{Hasher, SourcePart};
use node::exhaustion;
use sandbox::{PackManifest, PackedFile};
use wire::result::{Bundle, ContentsFile, OutputEntry, OutputIndex};
use wire::{FileId, Hash};

use super::pack::Pack;
use crate::run::last_save::LastSave;
use crate::stage::chunk_run::ChunkRun;
use crate::stage::reuse::reads::WorkspaceTrace;

/// Bytes of standard output and error that are kept if storage has no disk space for more.
const HEADS_SIZE_MAX: u64 = 32 * 1024;

/// Minimum size of outputs that get their own `ContentsFile`, in bytes.
const CONTENTS_SIZE_MIN: u64 = 32 * 1024;

/// The content of a stream.
#[derive(Clone, Debug)]
pub(crate) enum Piece {
    Bytes(Vec<u8>),
    File { path: PathBuf, length: u64 },
}

impl Default for Piece {
    fn default() -> Self {
        Self::Bytes(Vec::new())
    }
}

impl Piece {
    pub(crate) fn length(&self) -> u64 {
        match self {
            Self::Bytes(bytes) => bytes.len() as u64,
            Self::File { length, .. } => *length,
        }
    }

    fn hash(&self) -> io::Result<Hash> {
        let mut hasher = Hasher::default();
        match self {
            Self::Bytes(bytes) => hasher.update(bytes),
            // Data that is still being appended is not included.
            Self::File { path, length } => {
                io::copy(&mut File::open(path)?.take(*length), &mut hasher)?;
            }
        }
        Ok(hasher.finish())
    }

    /// Returns the first `length` bytes.
    fn head(&self, length: u64) -> SourcePart {
        match self {
            Self::Bytes(bytes) => SourcePart::Bytes(bytes[..length as usize].to_vec()),
            Self::File { path, .. } => SourcePart::File {
                path: path.clone(),
                offset: 0,
                length,
            },
        }
    }
}

/// The outputs of one run, until they are confirmed.
#[derive(Debug)]
pub(crate) struct RunOutputs {
    pub(crate) run: ChunkRun,
    pub(crate) stdout: Piece,
    pub(crate) stderr: Piece,
    /// Lines that the worker adds to standard error.
    pub(crate) notes: Vec<String>,
    /// The pack, if the run has left files.
    pub(crate) pack: Option<Pack>,
    /// Set if not all outputs could be collected.
    pub(crate) failure: Option<String>,
    /// True if the program is still running. Its streams are then read from its slot.
    pub(crate) is_live: bool,
    /// For the checkpoint of a running program, the one before it.
    pub(crate) last_save: Arc<LastSave>,
    /// True if the run's program has succeeded.
    pub(crate) is_result: bool,
    /// The workspace paths that a cached run has accessed, if its workspace was mounted.
    pub(crate) trace: Option<WorkspaceTrace>,
}

/// The parts of a bundle, with their lengths.
pub(crate) struct PackedOutputs {
    pub(crate) parts: Vec<SourcePart>,
    /// The bundle. The uploader sets its file and offset.
    pub(crate) bundle: Bundle,
    /// True if something that should have been kept is missing. The chunk then fails.
    pub(crate) is_refused: bool,
}

impl PackedOutputs {
    /// Length in bytes.
    pub(crate) fn length(&self) -> u64 {
        let bundle = &self.bundle;
        bundle.index_length + bundle.stdout_length + bundle.stderr_length + bundle.outputs_length
    }
}

impl RunOutputs {
    pub(crate) fn new(run: ChunkRun) -> Self {
        let (stdout, stderr) = Default::default();
        Self {
            run,
            stdout,
            stderr,
            notes: Vec::new(),
            pack: None,
            failure: None,
            is_live: false,
            last_save: Arc::default(),
            is_result: false,
            trace: None,
        }
    }

    /// True if nothing needs to be uploaded.
    pub(crate) fn is_empty(&self) -> bool {
        let has_streams =
            self.stdout.length() > 0 || self.stderr.length() > 0 || !self.notes.is_empty();
        !has_streams && self.pack.is_none() && self.failure.is_none() && !self.is_reusable()
    }

    /// True if a record of the run's reads is stored with the bundle.
    pub(crate) fn is_reusable(&self) -> bool {
        self.is_result && self.run.miss.is_some()
    }

    fn may_be_checkpoint(&self) -> bool {
        !self.is_result && self.run.has_checkpoints()
    }

    /// Returns the parts of the run's `ContentsFile`, or `None` if the contents of the run's files
    /// go into the bundle.
    pub(crate) fn contents(&self, output_size_max: u64) -> Option<Vec<SourcePart>> {
        let run = &self.run;
        let is_written = self.is_result && run.job.spec.outputs.destination.is_some();
        if !is_written && !self.may_be_checkpoint() {
            return None;
        }

        let files = self.manifest(output_size_max).ok()?.files;
        if copied_length(&files) < CONTENTS_SIZE_MIN {
            return None;
        }

        // Identical results of other runs must not share the file, because each is written out
        // separately.
        let name = format!("{} {} {}", run.job.id, run.chunk, run.attempt);
        let mut parts = self.bytes_of(&files);
        parts.push(SourcePart::Bytes(name.into()));
        Some(parts)
    }

    fn bytes_of(&self, files: &[PackedFile]) -> Vec<SourcePart> {
        let Some(pack) = &self.pack else {
            return Vec::new();
        };
        copied(files).flat_map(|file| pack.bytes_of(file)).collect()
    }

    /// Reads the list of the files. It is empty if there is no pack.
    pub(super) fn manifest(&self, size_max: u64) -> io::Result<PackManifest> {
        let manifest = self.pack.as_ref().map(|pack| pack.manifest(size_max));
        let mut manifest = manifest.transpose()?.unwrap_or_default();
        self.last_save.fill_in(&mut manifest)?;
        Ok(manifest)
    }

    /// Bytes held in memory.
    pub(crate) fn memory(&self) -> usize {
        let memory = |piece: &Piece| match piece {
            Piece::Bytes(bytes) => bytes.len(),
            Piece::File { .. } => 0,
        };
        let of_pack = self.pack.as_ref().map_or(0, Pack::memory);
        memory(&self.stdout) + memory(&self.stderr) + of_pack
    }

    /// The size of the streams and files, in bytes.
    pub(super) fn size(&self) -> u64 {
        let of_pack = self.pack.as_ref().map_or(0, Pack::size);
        of_pack.saturating_add(self.stdout.length() + self.stderr.length())
    }

    /// The files and directories in the outbox that belong to these outputs.
    pub(crate) fn files(&self) -> impl Iterator<Item = &Path> {
        let streams = [&self.stdout, &self.stderr]
            .into_iter()
            .filter_map(|piece| match piece {
                Piece::File { path, .. } if !self.is_live => Some(path.as_path()),
                Piece::File { .. } | Piece::Bytes(_) => None,
            });
        streams.chain(self.pack.iter().flat_map(Pack::paths))
    }

    /// Turns all outputs into a bundle. The files stay in place. `contents` is set if their bytes
    /// are stored already.
    pub(crate) fn bundle(
        &self,
        output_size_max: u64,
        contents: Option<Arc<ContentsFile>>,
    ) -> PackedOutputs {
        let size_max = output_size_max;
        let read = || io::Result::Ok((self.manifest(size_max)?, self.stdout.hash()?));
        match exhaustion::retry(read) {
            Ok((mut manifest, stdout)) => {
                for file in &mut manifest.files {
                    file.entry.contents.clone_from(&contents);
                }
                self.assemble(manifest, Some(stdout), size_max)
            }
            Err(error) => self.without_files(format!("cannot read the outputs: {error}"), size_max),
        }
    }

    /// A bundle with only the streams. `why` is added as a note that explains the missing files.
    pub(crate) fn bundle_streams(&self, why: String, output_size_max: u64) -> PackedOutputs {
        self.without_files(why, output_size_max)
    }

    /// A bundle with only the beginning of each stream. `why` is added as a note that explains the
    /// truncation.
    pub(crate) fn bundle_heads(&self, why: String) -> PackedOutputs {
        self.without_files(why, HEADS_SIZE_MAX)
    }

    fn without_files(&self, why: String, size_max: u64) -> PackedOutputs {
        self.assemble(
            PackManifest {
                notes: vec![why],
                is_incomplete: true,
                ..PackManifest::default()
            },
            None,
            size_max,
        )
    }

    /// Builds the bundle. `stdout` is the hash of standard output, or `None` if the index is left
    /// out.
    fn assemble(
        &self,
        manifest: PackManifest,
        stdout: Option<Hash>,
        size_max: u64,
    ) -> PackedOutputs {
        let PackManifest {
            files,
            error_length,
            notes,
            notes_omitted,
            is_incomplete,
            is_checkpoint,
            stamps: _,
        } = manifest;
        let mut notes: Vec<String> = self
            .notes
            .iter()
            .chain(&self.failure)
            .cloned()
            .chain(notes)
            .collect();
        if notes_omitted > 0 {
            notes.push(format!(
                "{notes_omitted} more notes like these are left out"
            ));
        }

        let stdout_length = self.stdout.length();
        let stderr_length = self.stderr.length();
        let (stdout_kept, stderr_kept) =
            fit_streams(stdout_length, stderr_length, size_max, &mut notes);
        let is_truncated = stdout_kept < stdout_length || stderr_kept < stderr_length;
        let is_refused = is_incomplete || self.failure.is_some() || is_truncated;

        let notes: String = notes.iter().map(|note| format!("zg: {note}\n")).collect();
        let stderr_length = stderr_kept + error_length + notes.len() as u64;
        let mut parts = vec![self.stdout.head(stdout_kept), self.stderr.head(stderr_kept)];
        // The contents of `$ZG_ERROR_FILE` follow standard error.
        let pack = self.pack.as_ref().filter(|_| error_length > 0);
        parts.extend(pack.map(|pack| pack.range(0, error_length)));
        parts.push(SourcePart::Bytes(notes.into_bytes()));

        let mut outputs_length = 0;
        if files.iter().all(|file| file.entry.contents.is_none()) {
            parts.extend(self.bytes_of(&files));
            outputs_length = copied_length(&files);
        }

        let outputs: Vec<OutputEntry> = files.into_iter().map(|file| file.entry).collect();
        let is_needed =
            stdout.is_some() && (stdout_length > 0 || !outputs.is_empty() || is_checkpoint);
        let is_checkpoint = is_checkpoint && self.may_be_checkpoint();
        let index = OutputIndex { outputs, stdout };
        let is_compared = is_needed && self.run.job.additions.redundant_run.is_some();
        let digest = if is_compared {
            content::hash_bytes(&index.comparable())
        } else {
            Hash::NIL
        };
        let index = if is_needed {
            index.encode()
        } else {
            Vec::new()
        };

        let bundle = Bundle {
            file: FileId::NIL,
            file_index: 0,
            offset: 0,
            index_length: index.len() as u64,
            stdout_length: stdout_kept,
            stderr_length,
            outputs_length,
            digest,
            is_checkpoint,
        };
        parts.insert(0, SourcePart::Bytes(index));
        PackedOutputs {
            parts,
            bundle,
            is_refused,
        }
    }
}

/// The files whose bytes are in the pack, and not in an earlier checkpoint.
fn copied(files: &[PackedFile]) -> impl Iterator<Item = &PackedFile> {
    files.iter().filter(|file| file.entry.earlier.is_none())
}

fn copied_length(files: &[PackedFile]) -> u64 {
    copied(files).map(|file| file.entry.stored_length()).sum()
}

/// Returns how many bytes of standard output and error fit into `size_max`, and adds a note for
/// each truncated stream.
fn fit_streams(
    stdout_length: u64,
    stderr_length: u64,
    size_max: u64,
    notes: &mut Vec<String>,
) -> (u64, u64) {
    // Each stream may use half of the space, and more only if the other does not need its half.
    let stdout_kept = stdout_length.min(size_max - stderr_length.min(size_max / 2));
    let stderr_kept = stderr_length.min(size_max - stdout_kept);

    for (stream, kept, length) in [
        ("output", stdout_kept, stdout_length),
        ("error", stderr_kept, stderr_length),
    ] {
        if kept < length {
            notes.push(format!(
                "standard {stream} is truncated: {} bytes are lost",
                length - kept
            ));
        }
    }
    (stdout_kept, stderr_kept)
}

#[cfg(test)]
mod tests {
    use crate::plan::chunk::Chunk;
    use std::fs;
    use std::sync::Arc;

    use content::Source;
    use wire::JobId;
    use wire::job::JobSpec;

    use super::*;
    use crate::core::JobDetails;

    fn run_outputs() -> RunOutputs {
        let job = Arc::new(JobDetails::of_spec(JobId([1; 16]), 1, JobSpec::default()));
        RunOutputs {
            stdout: Piece::Bytes(b"out".to_vec()),
            ..RunOutputs::new(ChunkRun::new(Chunk::new(1, job, Arc::default(), 0, 1)))
        }
    }

    /// Returns the bundle's bytes after its index, and whether the chunk fails.
    fn bundled(outputs: &RunOutputs, size_max: u64) -> (String, bool) {
        let packed = outputs.bundle(size_max, None);
        let start = packed.bundle.index_length;
        let length = packed.length();
        let mut source = Source::new(packed.parts);
        assert_eq!(source.length(), length);
        let bytes = source
            .read(start, (length - start) as usize)
            .expect("readable");
        (String::from_utf8(bytes).expect("text"), packed.is_refused)
    }

    #[test]
    fn streams_beyond_the_limit_are_truncated_with_a_note() {
        let dir = tempfile::tempdir().expect("a directory");
        let spool = dir.path().join("spool");
        fs::write(&spool, "out0123456789").expect("written");
        let stdout = Piece::File {
            path: spool,
            length: 13,
        };
        let stderr = Piece::Bytes(b"err".to_vec());
        let outputs = RunOutputs {
            stdout,
            stderr,
            ..run_outputs()
        };
        assert_eq!(bundled(&outputs, 16), ("out0123456789err".into(), false));
        assert_eq!(
            bundled(&outputs, 8),
            (
                "out01errzg: standard output is truncated: 8 bytes are lost\n".into(),
                true
            )
        );
        // Both streams are too long and get half each.
        let notes = "zg: standard output is truncated: 11 bytes are lost\nzg: standard error is truncated: 1 bytes are lost\n";
        assert_eq!(bundled(&outputs, 4), (format!("ouer{notes}"), true));
    }

    #[test]
    fn a_pack_without_a_manifest_leaves_the_streams_with_a_note() {
        let dir = tempfile::tempdir().expect("a directory");
        let pack = dir.path().join("pack");
        fs::write(&pack, "the packer was killed here").expect("written");
        let outputs = RunOutputs {
            pack: Some(Pack::File {
                path: pack,
                links: dir.path().join("links"),
                user: None,
            }),
            ..run_outputs()
        };
        assert_eq!(
            bundled(&outputs, 1_000),
            (
                "outzg: cannot read the outputs: their list is incomplete\n".into(),
                true
            )
        );
    }
}
