//! Holds the outputs of runs until they are confirmed, and packs them into bundles.
//!
//! A bundle consists of an index of the outputs, standard output, standard error, and the contents of the output files.
//! The output files are all files in the output directory, plus new or changed files in the working directory. With
//! `--output`, only matching files are taken from the working directory. Notes at the end of standard error list the
//! files that were not kept.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};

use content::{Hasher, SourcePart};
use wire::result::{Bundle, OutputEntry, OutputIndex};
use wire::{EntryKind, FileId, Hash, bytes_text};

use super::glob;
use super::outputs::{FoundOutput, Outputs, file_entry, names_in};
use super::program::ChunkRun;
use crate::slot::SLOT;

/// Maximum length of a chain of symbolic links, as in Linux.
const LINKS_MAX: usize = 40;
/// Bytes of standard output and error that are kept if storage has no room for more.
const HEADS_SIZE_MAX: u64 = 32 * 1024;

/// Standard output and error up to this size are kept in memory until they are confirmed, in bytes.
pub(super) const READ_SIZE_MAX: u64 = 16 * 1024;

/// Part of a stream.
#[derive(Debug)]
pub(super) enum Piece {
    Bytes(Vec<u8>),
    File { path: PathBuf, length: u64 },
}

impl Piece {
    pub(super) fn length(&self) -> u64 {
        match self {
            Self::Bytes(bytes) => bytes.len() as u64,
            Self::File { length, .. } => *length,
        }
    }
}

/// The outputs of one run, until they are confirmed.
#[derive(Debug)]
pub(super) struct RunOutputs {
    pub(super) run: ChunkRun,
    pub(super) stdout: Vec<Piece>,
    pub(super) stderr: Vec<Piece>,
    /// The run's output directory, normally after it was moved to the outbox.
    pub(super) out: Option<PathBuf>,
    /// The moved working directory, or another directory that contains the declared outputs.
    pub(super) work: Option<PathBuf>,
    /// Directory of the job's inputs. Links among the outputs may point there.
    pub(super) inputs: PathBuf,
    /// True if the program succeeded. Otherwise, declared outputs may be missing.
    pub(super) is_success: bool,
    /// Paths below `work` that were hidden from the program and must not be collected.
    pub(super) hidden: Vec<PathBuf>,
    /// The run's outbox directory, if it exists.
    pub(super) directory: PathBuf,
    /// The directory that a program without a sandbox uses in place of `/zg`.
    pub(super) slot: PathBuf,
    /// Set if not all outputs could be collected.
    pub(super) failure: Option<String>,
    /// True if the program is still running, and may change its files.
    pub(super) is_live: bool,
}

/// The parts of a bundle, with their lengths.
pub(super) struct PackedOutputs {
    pub(super) parts: Vec<SourcePart>,
    /// The uploader sets its file and offset.
    pub(super) bundle: Bundle,
    /// True if a declared output is missing, or if the outputs are unreadable or too large. The chunk then fails.
    pub(super) is_refused: bool,
}

impl PackedOutputs {
    /// Length in bytes.
    pub(super) fn length(&self) -> u64 {
        let bundle = &self.bundle;
        bundle.index_length + bundle.stdout_length + bundle.stderr_length + bundle.outputs_length
    }
}

/// The reason why outputs are refused.
enum OutputRefusal {
    /// A declared output is missing. The others are kept.
    Incomplete(String),
    /// Only standard output and error are kept.
    Unusable(String),
}

impl RunOutputs {
    pub(super) fn new(run: ChunkRun, directory: PathBuf, inputs: PathBuf, is_success: bool) -> Self {
        Self {
            run,
            stdout: Vec::new(),
            stderr: Vec::new(),
            out: None,
            work: None,
            inputs,
            is_success,
            hidden: Vec::new(),
            directory,
            slot: PathBuf::from(SLOT),
            failure: None,
            is_live: false,
        }
    }

    /// True if nothing needs to be uploaded.
    pub(super) fn is_empty(&self) -> bool {
        self.stdout.is_empty() && self.stderr.is_empty() && !self.has_files()
    }

    /// True if there may be output files besides standard output and error.
    pub(super) fn has_files(&self) -> bool {
        self.out.is_some() || self.work.is_some() || self.failure.is_some()
    }

    /// Bytes held in memory.
    pub(super) fn memory(&self) -> usize {
        let memory = |piece: &Piece| match piece {
            Piece::Bytes(bytes) => bytes.len(),
            Piece::File { .. } => 0,
        };
        self.stdout.iter().chain(&self.stderr).map(memory).sum()
    }

    /// Packs all outputs into a bundle. The files stay in place.
    pub(super) fn pack(&self, output_size_max: u64) -> PackedOutputs {
        let size_max = self.size_max(output_size_max);
        let mut found = Outputs::default();
        let read = self.find(size_max, &mut found).and_then(|refusal| {
            let is_refused = refusal.is_some();
            match refusal {
                Some(OutputRefusal::Unusable(why)) => return Ok(Err(why)),
                Some(OutputRefusal::Incomplete(why)) => found.notes.push(why),
                None => {}
            }
            found.hash()?;
            Ok(Ok((hash_of(&self.stdout)?, is_refused)))
        });
        match read {
            Ok(Ok((stdout, is_refused))) => self.bundle(found, Some(stdout), is_refused, size_max),
            Ok(Err(why)) => self.without_outputs(found.notes, why, size_max),
            Err(error) => self.without_outputs(found.notes, format!("cannot read the outputs: {error}"), size_max),
        }
    }

    /// Packs only the streams. `why` is added as a note that explains the missing files.
    pub(super) fn pack_streams(&self, why: String, output_size_max: u64) -> PackedOutputs {
        self.without_outputs(Vec::new(), why, self.size_max(output_size_max))
    }

    /// Packs only the beginning of each stream. `why` is added as a note that explains the truncation.
    pub(super) fn pack_heads(&self, why: String) -> PackedOutputs {
        self.without_outputs(Vec::new(), why, HEADS_SIZE_MAX)
    }

    /// Maximum size of the run's outputs, in bytes.
    fn size_max(&self, output_size_max: u64) -> u64 {
        let of_job = self.run.job.spec.output_size_max;
        if of_job > 0 { of_job } else { output_size_max }
    }

    fn without_outputs(&self, mut notes: Vec<String>, why: String, size_max: u64) -> PackedOutputs {
        notes.push(why);
        self.bundle(Outputs { notes, ..Outputs::default() }, None, true, size_max)
    }

    /// Builds the bundle. `stdout` is the hash of standard output, or `None` if the index is left out.
    fn bundle(&self, mut found: Outputs, stdout: Option<Hash>, is_refused: bool, size_max: u64) -> PackedOutputs {
        let (stdout_length, stderr_length) = (length_of(&self.stdout), length_of(&self.stderr));
        // Each stream may use half of the space, and more only if the other does not need its half.
        let stdout_kept = stdout_length.min(size_max - stderr_length.min(size_max / 2));
        let stderr_kept = stderr_length.min(size_max - stdout_kept);
        for (stream, kept, length) in [("output", stdout_kept, stdout_length), ("error", stderr_kept, stderr_length)] {
            if kept < length {
                found.notes.push(format!("standard {stream} is truncated: {} bytes are lost", length - kept));
            }
        }
        let (outputs, paths): (Vec<OutputEntry>, Vec<PathBuf>) =
            found.outputs.into_iter().map(|output| (output.entry, output.path)).unzip();
        let mut parts = vec![SourcePart::Bytes(Vec::new())];
        parts.extend(head(&self.stdout, stdout_kept).chain(head(&self.stderr, stderr_kept)));
        let notes: String = found.notes.iter().map(|note| format!("zg: {note}\n")).collect();
        let stderr_length = stderr_kept + notes.len() as u64;
        parts.push(SourcePart::Bytes(notes.into_bytes()));
        for (entry, path) in outputs.iter().zip(paths) {
            let part = |(offset, length)| SourcePart::File { path: path.clone(), offset, length };
            parts.extend(entry.stored_parts().into_iter().map(part));
        }
        let outputs_length = outputs.iter().map(OutputEntry::stored_length).sum();
        let is_needed = stdout.is_some() && (stdout_length > 0 || !outputs.is_empty());
        let index = OutputIndex { outputs, stdout };
        let is_compared = is_needed && !self.run.job.spec.copy_of.is_nil();
        let digest = if is_compared { content::hash_bytes(&index.comparable()) } else { Hash::NIL };
        let index = if is_needed { index.encode() } else { Vec::new() };
        let bundle = Bundle {
            file: FileId::NIL,
            file_index: 0,
            offset: 0,
            index_length: index.len() as u64,
            stdout_length: stdout_kept,
            stderr_length,
            outputs_length,
            digest,
        };
        parts[0] = SourcePart::Bytes(index);
        PackedOutputs { parts, bundle, is_refused }
    }

    /// Finds all outputs. Returns the reason if they are not accepted.
    fn find(&self, size_max: u64, found: &mut Outputs) -> io::Result<Option<OutputRefusal>> {
        let unusable = |why: String| Ok(Some(OutputRefusal::Unusable(why)));
        if let Some(failure) = &self.failure {
            return unusable(failure.clone());
        }
        if let Some(out) = &self.out {
            found.add_tree(out, b"")?;
        }
        if self.is_live {
            let why = found.excess(length_of(&self.stdout) + length_of(&self.stderr), size_max);
            let files = found.outputs.iter_mut().filter(|output| output.entry.kind == EntryKind::File);
            if why.is_none() {
                files.enumerate().try_for_each(|(number, output)| self.copy(output, number))?;
            }
            return Ok(why.map(OutputRefusal::Unusable));
        }
        let (spec, inputs) = (&self.run.job.spec, self.run.input_names());
        let mut missing = None;
        if let Some(work) = &self.work {
            for pattern in &spec.outputs {
                let names = match glob::find(work, pattern, &|name| inputs.contains(name)) {
                    Ok(names) => names?,
                    Err(why) => return unusable(format!("--output '{}': {why}", bytes_text(pattern))),
                };
                if names.is_empty() && self.is_success {
                    missing.get_or_insert(format!("no output matches '{}'", bytes_text(pattern)));
                }
                for name in names {
                    self.add_declared(work, name, found)?;
                }
            }
        }
        let streams = length_of(&self.stdout) + length_of(&self.stderr);
        let mut changes = Outputs::default();
        // If the program failed, or a pattern was mistyped, the other files may be wanted too.
        let keeps_all = |work: &&PathBuf| {
            let is_own = work.starts_with(&self.directory);
            spec.outputs.is_empty() || is_own && (missing.is_some() || !self.is_success)
        };
        if let Some(work) = self.work.as_ref().filter(keeps_all) {
            let why = match find_changes(work, &inputs, &mut changes) {
                Ok(()) => changes.excess(found.length + streams, size_max),
                Err(error) => Some(error.to_string()),
            };
            // These files were not declared, so they never make a chunk fail.
            if let Some(why) = why {
                found.notes.push(format!("the working directory is not kept: {why}"));
                changes = Outputs::default();
            }
        }
        // Drop duplicates of the files that the patterns matched.
        changes.outputs.retain(|output| spec.outputs.is_empty() || !found.names.contains(&output.entry.name));
        self.settle_links(found, &changes.outputs)?;
        if let Some(why) = found.excess(streams, size_max) {
            return unusable(why);
        }
        self.settle_links(&mut changes, &found.outputs)?;
        match changes.excess(found.length + streams, size_max) {
            Some(why) => found.notes.push(format!("the working directory is not kept: {why}")),
            None => found.merge(changes),
        }
        Ok(missing.map(OutputRefusal::Incomplete))
    }

    /// Adds the files that a pattern matched. A file outside of the worker's directories is copied, because it may
    /// still change.
    fn add_declared(&self, work: &Path, name: Vec<u8>, found: &mut Outputs) -> io::Result<()> {
        let mut matched = Outputs::default();
        matched.add(&work.join(OsStr::from_bytes(&name)), name)?;
        let is_own = work.starts_with(&self.directory);
        for mut output in matched.outputs {
            if found.names.contains(&output.entry.name) {
                continue;
            }
            if !is_own && output.entry.kind == EntryKind::File {
                let real = output.path.canonicalize()?;
                if self.hidden.iter().any(|hidden| real.starts_with(hidden)) {
                    continue;
                }
                self.copy(&mut output, found.outputs.len())?;
            }
            found.push(output);
        }
        found.is_too_deep |= matched.is_too_deep;
        found.notes.append(&mut matched.notes);
        Ok(())
    }

    /// Copies a file that may still change to the outbox, skipping its holes. The copy is named after `number`.
    fn copy(&self, output: &mut FoundOutput, number: usize) -> io::Result<()> {
        let copies = self.directory.join("copies");
        fs::create_dir_all(&copies)?;
        let copy = copies.join(number.to_string());
        let (from, mut to) = (File::open(&output.path)?, File::create(&copy)?);
        for (offset, length) in output.entry.stored_parts() {
            (&from).seek(SeekFrom::Start(offset))?;
            to.seek(SeekFrom::Start(offset))?;
            io::copy(&mut (&from).take(length), &mut to)?;
        }
        to.set_len(output.entry.length)?;
        output.path = copy;
        Ok(())
    }

    /// Resolves the links among the outputs. A link stays a link if its target is also kept, in `found` or in `others`.
    /// Otherwise it is replaced by the file that it points to, if possible.
    fn settle_links(&self, found: &mut Outputs, others: &[FoundOutput]) -> io::Result<()> {
        let is_link = |output: &FoundOutput| output.entry.kind == EntryKind::Symlink;
        if !found.outputs.iter().any(is_link) {
            return Ok(());
        }
        let kept = found.outputs.iter().chain(others);
        let kept: BTreeMap<PathBuf, Vec<u8>> =
            kept.map(|output| (output.path.clone(), output.entry.name.clone())).collect();
        for output in found.outputs.iter_mut().filter(|output| is_link(output)) {
            let target = self.target(&output.path, &output.entry.target);
            if let Some(name) = target.as_ref().and_then(|target| kept.get(target)) {
                output.entry.target = relative(&output.entry.name, name);
                continue;
            }
            let file = target.and_then(|target| self.follow(target));
            let Some(file) = file.filter(|file| file.is_file()) else {
                let (name, target) = (bytes_text(&output.entry.name), bytes_text(&output.entry.target));
                found.notes.push(format!("'{name}' is kept as a link to '{target}', which is not kept"));
                continue;
            };
            output.entry = file_entry(std::mem::take(&mut output.entry.name), &file)?;
            found.length += output.entry.stored_length();
            output.path = file;
        }
        Ok(())
    }

    /// Returns where a link's target is now that the run's directories have been moved to the outbox. Returns `None`
    /// for an absolute target outside these directories and the inputs.
    fn target(&self, link: &Path, target: &[u8]) -> Option<PathBuf> {
        let target = Path::new(OsStr::from_bytes(target));
        // Without a sandbox, programs see the slot's real path.
        let Ok(in_slot) = target.strip_prefix(SLOT).or_else(|_| target.strip_prefix(&self.slot)) else {
            let is_relative = target.is_relative();
            return is_relative.then(|| clean(&link.parent().expect("a link is in a directory").join(target)));
        };
        let mut names = in_slot.components();
        match names.next()?.as_os_str().as_bytes() {
            b"in" => Some(self.inputs.join(names.as_path())),
            b"work" | b"out" => Some(self.directory.join(in_slot)),
            _ => None,
        }
    }

    /// Follows a chain of links. Returns `None` unless it ends at an input or at a file of the run.
    fn follow(&self, mut path: PathBuf) -> Option<PathBuf> {
        for _ in 0..LINKS_MAX {
            if fs::symlink_metadata(&path).is_err()
                && let Ok(name) = path.strip_prefix(self.directory.join("work"))
            {
                // An unchanged input exists only in the overlay's lower layer.
                path = self.inputs.join(name);
            }
            if !fs::symlink_metadata(&path).ok()?.is_symlink() {
                let real = path.canonicalize().ok()?;
                return (real.starts_with(&self.directory) || real.starts_with(&self.inputs)).then_some(real);
            }
            let target = fs::read_link(&path).ok()?;
            path = self.target(&path, target.as_os_str().as_bytes())?;
        }
        None
    }
}

/// Finds new and changed files in the working directory.
fn find_changes(work: &Path, inputs: &BTreeSet<Vec<u8>>, changes: &mut Outputs) -> io::Result<()> {
    for name in names_in(work)? {
        let path = work.join(OsStr::from_bytes(&name));
        // Without a sandbox, inputs appear as symbolic links.
        let is_input = inputs.contains(&name) && fs::symlink_metadata(&path)?.is_symlink();
        if !is_input {
            changes.add(&path, name)?;
        }
    }
    Ok(())
}

/// Removes `.` and `..` from a path without looking at links.
fn clean(path: &Path) -> PathBuf {
    let mut clean = PathBuf::new();
    for component in path.components() {
        match component {
            Component::ParentDir => drop(clean.pop()),
            Component::CurDir => {}
            component => clean.push(component),
        }
    }
    clean
}

/// The relative target for a link at `from` that points to `to`. Both paths are relative to the same directory.
fn relative(from: &[u8], to: &[u8]) -> Vec<u8> {
    let names = |path| <[u8]>::split(path, |byte| *byte == b'/').collect::<Vec<_>>();
    let (from, to) = (names(from), names(to));
    let shared = from[..from.len() - 1].iter().zip(&to[..to.len() - 1]).take_while(|(one, other)| one == other).count();
    let up = std::iter::repeat_n(&b".."[..], from.len() - 1 - shared);
    up.chain(to[shared..].iter().copied()).collect::<Vec<_>>().join(&b'/')
}

fn length_of(pieces: &[Piece]) -> u64 {
    pieces.iter().map(Piece::length).sum()
}

fn hash_of(pieces: &[Piece]) -> io::Result<Hash> {
    let mut hasher = Hasher::default();
    for piece in pieces {
        match piece {
            Piece::Bytes(bytes) => hasher.update(bytes),
            // Data that is still being appended is not included.
            Piece::File { path, length } => drop(io::copy(&mut File::open(path)?.take(*length), &mut hasher)?),
        }
    }
    Ok(hasher.finish())
}

/// Returns the first `rest` bytes of a stream.
fn head(pieces: &[Piece], mut rest: u64) -> impl Iterator<Item = SourcePart> {
    pieces.iter().map(move |piece| {
        let part = match piece {
            Piece::Bytes(bytes) => SourcePart::Bytes(bytes[..bytes.len().min(rest as usize)].to_vec()),
            Piece::File { path, length } => {
                SourcePart::File { path: path.clone(), offset: 0, length: rest.min(*length) }
            }
        };
        rest -= part.length();
        part
    })
}

#[cfg(test)]
mod tests {
    use super::super::outputs::DEPTH_MAX;
    use super::*;
    use crate::core::JobDetails;
    use content::Source;
    use std::os::unix::fs::PermissionsExt;
    use std::sync::Arc;
    use wire::JobId;
    use wire::job::JobSpec;

    fn run_outputs(directory: &Path, outputs: &[&str]) -> RunOutputs {
        let spec = JobSpec { outputs: outputs.iter().map(|it| it.as_bytes().to_vec()).collect(), ..JobSpec::default() };
        let (job, program, inputs) = (JobId([1; 16]), Vec::new(), Vec::new());
        let job = Arc::new(JobDetails {
            id: job,
            number: 1,
            chunk_count: 1,
            program,
            inputs,
            spec,
            user_id: 0,
            user_name: Vec::new(),
        });
        let mut outputs = RunOutputs::new(
            ChunkRun {
                id: 1,
                job,
                chunk: 0,
                attempt: 1,
                memory: 0,
                inputs: JobId::NIL,
                has_previous: false,
                user: None,
                node: "".into(),
            },
            directory.to_path_buf(),
            directory.join("inputs"),
            true,
        );
        outputs.stdout.push(Piece::Bytes(b"out".to_vec()));
        outputs
    }

    fn pack(outputs: &RunOutputs, size_max: u64) -> (Bundle, Vec<u8>, bool) {
        let packed = outputs.pack(size_max);
        let length = packed.length();
        let mut source = Source::new(packed.parts);
        assert_eq!(source.length(), length);
        (packed.bundle, source.read(0, length as usize).expect("readable"), packed.is_refused)
    }

    #[test]
    fn a_bundle_contains_index_streams_and_outputs() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut outputs = run_outputs(dir.path(), &[]);
        let out = dir.path().join("out");
        fs::create_dir_all(out.join("sub")).expect("created");
        fs::write(out.join("sub/b c"), "second").expect("written");
        fs::write(out.join("a"), "first").expect("written");
        fs::set_permissions(out.join("a"), fs::Permissions::from_mode(0o755)).expect("we own it");
        std::os::unix::fs::symlink("/etc/passwd", out.join("link")).expect("created");
        outputs.out = Some(out);
        let (bundle, bytes, is_refused) = pack(&outputs, 1_000);
        assert!(!is_refused);
        let (index, rest) = bytes.split_at(bundle.index_length as usize);
        let note = "zg: 'link' is kept as a link to '/etc/passwd', which is not kept\n";
        assert_eq!(String::from_utf8_lossy(rest), format!("out{note}firstsecond"));
        assert_eq!((bundle.stdout_length, bundle.outputs_length), (3, 11));
        let index = OutputIndex::decode(index).expect("it is an index");
        assert_eq!(index.stdout, Some(content::hash_bytes(b"out")));
        let told: Vec<_> = index.outputs.iter().map(|it| (&it.name[..], it.length, it.mode)).collect();
        assert_eq!(told, [(&b"a"[..], 5, 0o755), (b"link", 0, 0o777), (b"sub", 0, 0o755), (b"sub/b c", 6, 0o644)]);
    }

    /// The names, kinds, lengths and link targets of the outputs of a run in `dir`.
    fn index_of(outputs: &RunOutputs) -> Vec<String> {
        let (bundle, bytes, _) = pack(outputs, 1 << 40);
        let index = OutputIndex::decode(&bytes[..bundle.index_length as usize]).expect("it is an index");
        let text = |entry: &OutputEntry| {
            format!("{} {} {} {}", bytes_text(&entry.name), entry.kind, entry.length, bytes_text(&entry.target))
        };
        index.outputs.iter().map(|entry| text(entry).trim_end().to_owned()).collect()
    }

    #[test]
    fn a_link_is_replaced_by_its_target_unless_the_target_is_kept_too() {
        let dir = tempfile::tempdir().expect("a directory");
        let (work, inputs) = (dir.path().join("work"), dir.path().join("inputs"));
        fs::create_dir_all(work.join("sub")).expect("created");
        fs::create_dir_all(&inputs).expect("created");
        fs::write(work.join("real"), "data").expect("written");
        fs::write(inputs.join("input"), "from an input").expect("written");
        let link = |target: &str, name: &str| std::os::unix::fs::symlink(target, work.join(name)).expect("created");
        link("real", "model");
        link("/zg/work/real", "sub/model");
        link("input", "copy");
        link("/zg/in/input", "sub/copy");
        link("copy", "sub/twice");
        let mut outputs = run_outputs(dir.path(), &[]);
        outputs.work = Some(work.clone());
        let all = [
            "copy file 13",
            "model symlink 0 real",
            "real file 4",
            "sub directory 0",
            "sub/copy file 13",
            "sub/model symlink 0 ../real",
            "sub/twice symlink 0 copy",
        ];
        assert_eq!(index_of(&outputs), all);
        let mut outputs = run_outputs(dir.path(), &["model", "sub/twice"]);
        outputs.work = Some(work);
        assert_eq!(index_of(&outputs), ["model file 4", "sub/twice file 13"]);
    }

    #[test]
    fn empty_files_directories_and_holes_are_kept() {
        let dir = tempfile::tempdir().expect("a directory");
        let out = dir.path().join("out");
        fs::create_dir_all(out.join("empty")).expect("created");
        fs::write(out.join("done"), "").expect("written");
        let sparse = File::create(out.join("sparse")).expect("created");
        std::os::unix::fs::FileExt::write_at(&sparse, b"end", 20 << 20).expect("written");
        let mut outputs = run_outputs(dir.path(), &[]);
        outputs.out = Some(out.clone());
        assert_eq!(
            index_of(&outputs),
            ["done file 0", "empty directory 0", &format!("sparse file {}", (20 << 20) + 3)]
        );
        let (bundle, bytes, _) = pack(&outputs, 1 << 20);
        assert!(bundle.outputs_length <= 64 << 10, "{}", bundle.outputs_length);
        let index = OutputIndex::decode(&bytes[..bundle.index_length as usize]).expect("it is an index");
        let hash = content::hash_file(File::open(out.join("sparse")).expect("it exists")).expect("readable");
        assert_eq!((index.outputs[2].hash, index.outputs[2].length), hash);
    }

    #[test]
    fn undeclared_files_in_the_working_directory_never_fail_a_chunk() {
        let dir = tempfile::tempdir().expect("a directory");
        let work = dir.path().join("work");
        fs::create_dir(&work).expect("created");
        fs::write(work.join("scratch"), "large").expect("written");
        let mut outputs = run_outputs(dir.path(), &[]);
        outputs.work = Some(work);
        let (_, bytes, is_refused) = pack(&outputs, 7);
        let note = "zg: the working directory is not kept: the outputs have 8 bytes, but the limit is 7\n";
        assert!(!is_refused && String::from_utf8_lossy(&bytes).ends_with(note));
    }

    #[test]
    fn declared_outputs_outside_the_slot_are_copied() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut outputs = run_outputs(&dir.path().join("aside"), &["*.txt"]);
        let work = dir.path().join("elsewhere");
        fs::create_dir(&work).expect("created");
        fs::write(work.join("a.txt"), "text").expect("written");
        outputs.work = Some(work.clone());
        let packed = outputs.pack(1_000);
        fs::write(work.join("a.txt"), "changed").expect("written");
        let length = packed.length();
        let bytes = Source::new(packed.parts).read(0, length as usize).expect("readable");
        assert!(bytes.ends_with(b"outtext"));
    }

    #[test]
    fn a_missing_declared_output_fails_the_chunk_but_the_others_are_kept() {
        let dir = tempfile::tempdir().expect("a directory");
        fs::write(dir.path().join("x.bam"), "made").expect("written");
        let mut outputs = run_outputs(dir.path(), &["x.bai", "x.bam"]);
        outputs.work = Some(dir.path().to_path_buf());
        let (_, bytes, is_refused) = pack(&outputs, 1_000);
        assert!(is_refused && bytes.ends_with(b"outzg: no output matches 'x.bai'\nmade"));
        outputs.is_success = false;
        let (_, bytes, is_refused) = pack(&outputs, 1_000);
        assert!(!is_refused && bytes.ends_with(b"outmade"), "a failed program need not have made all of them");
    }

    #[test]
    fn outputs_that_are_too_large_leave_only_the_streams() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut outputs = run_outputs(dir.path(), &[]);
        fs::create_dir(dir.path().join("out")).expect("created");
        fs::write(dir.path().join("out/large"), "large").expect("written");
        outputs.out = Some(dir.path().join("out"));
        assert_eq!(pack(&outputs, 7).1, b"outzg: the outputs have 8 bytes, but the limit is 7\n");
    }

    #[test]
    fn outputs_nested_too_deep_are_refused() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut outputs = run_outputs(dir.path(), &[]);
        let out = dir.path().join("out");
        let deepest = out.join("d/".repeat(DEPTH_MAX));
        fs::create_dir_all(&deepest).expect("created");
        fs::write(deepest.join("file"), "kept").expect("written");
        outputs.out = Some(out);
        assert!(pack(&outputs, 10_000).1.ends_with(b"outkept"));
        // One more level is refused even if it is empty, because it is never read.
        fs::create_dir(deepest.join("d")).expect("created");
        let refusal = format!("outzg: the outputs are nested more than {DEPTH_MAX} directories deep\n");
        let (bundle, bytes, is_refused) = pack(&outputs, 10_000);
        assert_eq!((String::from_utf8(bytes).expect("text"), bundle.outputs_length, is_refused), (refusal, 0, true));
        let mut outputs = run_outputs(&dir.path().join("aside"), &["out"]);
        outputs.work = Some(dir.path().to_path_buf());
        assert!(pack(&outputs, 10_000).2, "a declared output is no different");
    }

    #[test]
    fn streams_beyond_the_limit_are_truncated_with_a_note() {
        let dir = tempfile::tempdir().expect("a directory");
        let spool = dir.path().join("spool");
        fs::write(&spool, "0123456789").expect("written");
        let mut outputs = run_outputs(dir.path(), &[]);
        outputs.stdout.push(Piece::File { path: spool, length: 10 });
        outputs.stderr = vec![Piece::Bytes(b"err".to_vec())];
        let (bundle, bytes, is_refused) = pack(&outputs, 16);
        assert!(!is_refused && !bundle.has_outputs());
        let (index, streams) = bytes.split_at(bundle.index_length as usize);
        let stdout = Some(content::hash_bytes(b"out0123456789"));
        assert_eq!(OutputIndex::decode(index), Ok(OutputIndex { outputs: Vec::new(), stdout }));
        assert_eq!(streams, b"out0123456789err");
        let (bundle_cut, bytes, is_refused) = pack(&outputs, 8);
        assert!(is_refused);
        let notes =
            "zg: the outputs have 16 bytes, but the limit is 8\nzg: standard output is truncated: 8 bytes are lost\n";
        assert_eq!(String::from_utf8(bytes).expect("text"), format!("out01err{notes}"));
        assert_eq!((bundle.stdout_length, bundle_cut.stdout_length), (13, 5));
        // Both streams are too long and get half each, even if output files were not looked for.
        outputs.failure = Some("no".into());
        let notes = "zg: no\nzg: standard output is truncated: 11 bytes are lost\nzg: standard error is truncated: 1 bytes are lost\n";
        assert_eq!(String::from_utf8(pack(&outputs, 4).1).expect("text"), format!("ouer{notes}"));
    }

    #[test]
    fn an_unreadable_output_leaves_the_streams_with_a_note() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut outputs = run_outputs(dir.path(), &[]);
        outputs.out = Some(dir.path().join("gone"));
        let (_, bytes, is_refused) = pack(&outputs, 1_000);
        assert!(is_refused);
        assert!(bytes.starts_with(b"outzg: cannot read the outputs: "));
    }
}
