//! Collects the outputs of a run from its slot.
//!
//! Output files are renamed into the outbox, where they wait for their upload, so that the slot's next program can
//! start at once. Short standard output and error are read into memory instead. A run without output costs a few checks
//! and no change on disk.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use wire::SandboxLevel;

use super::container;
use super::current_run::CurrentRun;
use super::directory::{Directory, restore_mode};
use super::outbox::{Piece, READ_SIZE_MAX, RunOutputs};
use super::program::ChunkRun;
use super::remove::{metadata, move_away};
use crate::core::Take;
use crate::directory_state::{DirState, directory_state};

/// Moves the outputs that `take` selects to the outbox. Returns `None` if there are none. The slot must be cleaned
/// afterwards. `is_untouched` means that the program left no files in the slot.
pub(super) fn collect(
    slot: &Path,
    is_untouched: bool,
    mut current: CurrentRun,
    take: Take,
    may_read: bool,
    directory: &Directory,
) -> Option<RunOutputs> {
    // The program may have removed permissions that a worker without root needs to read the outputs. An error is
    // ignored here, because reading the outputs then fails and reports it.
    if !is_untouched {
        let _ = restore_mode(&slot.join("zg"), 0o755);
    }
    if take == Take::Nothing {
        return None;
    }
    let outbox = directory.outbox(current.run.id);
    let read_size_max = if may_read { READ_SIZE_MAX } else { 0 };
    let mut collector = Collector {
        slot,
        is_untouched,
        hidden: &directory.hidden,
        outbox: outbox.clone(),
        has_outbox: false,
        read_size_max,
    };
    let note = current.note.take();
    let inputs = directory.files(current.run.job.id).join("zg/work");
    let mut outputs = RunOutputs::new(current.run.clone(), outbox, inputs, take == Take::Everything);
    outputs.slot = slot.join("zg");
    if let Err(error) = collector.collect(&current, take, &mut outputs) {
        // Most likely the disk is full. The chunk must not count as successful without its outputs.
        tracing::error!(run = current.run.id, %error, "cannot collect outputs");
        outputs.failure = Some(format!("cannot collect the outputs: {error}"));
    }
    outputs.stderr.extend(note.map(|note| message(&note)));
    (!outputs.is_empty()).then_some(outputs)
}

/// Collects the outputs that a running program has written so far, using `save` as their run number. Unchanged streams
/// are skipped unless output files are saved too. The files stay in place: if the run ends before they are read, the
/// save is dropped.
pub(super) fn collect_so_far(
    slot: &Path,
    current: &mut CurrentRun,
    save: u64,
    has_files: bool,
    directory: &Directory,
) -> RunOutputs {
    let inputs = directory.files(current.run.job.id).join("zg/work");
    let run = ChunkRun { id: save, ..current.run.clone() };
    let mut outputs = RunOutputs { is_live: true, ..RunOutputs::new(run, directory.outbox(save), inputs, false) };
    let stream = |name: &str| {
        let path = slot.join("spool").join(name);
        let length = metadata(&path).ok().flatten().filter(|file| file.is_file()).map_or(0, |file| file.len());
        (length, (length > 0).then_some(Piece::File { path, length }))
    };
    // Until the program has started, the files contain the output of the previous run.
    if !current.has_started {
        return outputs;
    }
    let ((stdout_length, stdout), (stderr_length, stderr)) = (stream("stdout"), stream("stderr"));
    let lengths = (stdout_length, stderr_length);
    let out = slot.join("zg/out");
    if has_files && matches!(directory_state(&out), Ok(DirState::Filled)) {
        outputs.out = Some(out);
    }
    if lengths != current.saved || outputs.out.is_some() {
        (outputs.stdout, outputs.stderr) = (stdout.into_iter().collect(), stderr.into_iter().collect());
        current.saving = Some((save, lengths));
    }
    outputs
}

/// A line that the worker adds to a program's standard error.
fn message(text: &str) -> Piece {
    Piece::Bytes(format!("zg: {text}\n").into_bytes())
}

struct Collector<'a> {
    slot: &'a Path,
    is_untouched: bool,
    hidden: &'a [PathBuf],
    /// The run's outbox directory, created when the first file is moved there.
    outbox: PathBuf,
    has_outbox: bool,
    /// Files up to this size are read into memory, in bytes.
    read_size_max: u64,
}

impl Collector<'_> {
    fn collect(&mut self, current: &CurrentRun, take: Take, outputs: &mut RunOutputs) -> io::Result<()> {
        match take {
            Take::Nothing => Ok(()),
            Take::Heads => self.read_heads(current.overfull.as_deref().unwrap_or_default(), outputs),
            Take::Streams => self.take_streams(current, outputs),
            Take::Everything | Take::Remains => {
                self.take_streams(current, outputs)?;
                self.take_output_files(current, outputs)
            }
        }
    }

    fn take_streams(&mut self, current: &CurrentRun, outputs: &mut RunOutputs) -> io::Result<()> {
        if let Some(why) = &current.not_started {
            // The spool files still belong to the previous run.
            outputs.stderr.push(message(why));
            return Ok(());
        }
        outputs.stdout.extend(self.take_file("spool/stdout")?);
        outputs.stderr.extend(self.take_file("spool/stderr")?);
        // The contents of `$ZG_ERROR_FILE` follow standard error.
        if !self.is_untouched {
            outputs.stderr.extend(self.take_file("zg/error")?);
        }
        Ok(())
    }

    /// Keeps the first part of each stream, followed by the reason `why` the rest is missing.
    fn read_heads(&self, why: &str, outputs: &mut RunOutputs) -> io::Result<()> {
        outputs.stderr.push(message(why));
        for (name, stream) in [("stderr", &mut outputs.stderr), ("stdout", &mut outputs.stdout)] {
            let path = self.slot.join("spool").join(name);
            if metadata(&path)?.is_some_and(|file| file.is_file()) {
                stream.insert(0, Piece::Bytes(read_head(&path, READ_SIZE_MAX)?));
            }
        }
        Ok(())
    }

    fn take_output_files(&mut self, current: &CurrentRun, outputs: &mut RunOutputs) -> io::Result<()> {
        if self.is_filled("out")? {
            outputs.out = Some(self.take_directory("out")?);
        }
        let is_declared = !current.run.job.spec.outputs.is_empty();
        outputs.work = match &current.foreign_directory {
            // Other programs may share this directory, so only declared outputs are taken.
            Some(_) if !is_declared => None,
            Some(foreign) if current.image.is_some() => Some(self.take_container_changes(foreign)?),
            Some(foreign) => {
                if current.level != SandboxLevel::None {
                    outputs.hidden = self.hidden.to_vec();
                }
                Some(foreign.clone())
            }
            None if is_declared || self.is_filled("work")? => Some(self.take_work()?),
            None => None,
        };
        Ok(())
    }

    /// True if the program has left something in this directory.
    fn is_filled(&self, name: &str) -> io::Result<bool> {
        Ok(!self.is_untouched && directory_state(&self.slot.join("zg").join(name))? == DirState::Filled)
    }

    /// Takes a file from the slot. A small file is read into memory, and a larger one is moved to the outbox. Returns
    /// `None` if the file is empty or not a regular file.
    fn take_file(&mut self, name: &str) -> io::Result<Option<Piece>> {
        let from = self.slot.join(name);
        let length = metadata(&from)?.filter(|file| file.is_file()).map_or(0, |file| file.len());
        if length == 0 {
            return Ok(None);
        }
        if length <= self.read_size_max {
            return Ok(Some(Piece::Bytes(read_head(&from, self.read_size_max)?)));
        }
        let to = self.outbox()?.join(from.file_name().expect("it has a name"));
        fs::rename(from, &to)?;
        Ok(Some(Piece::File { path: to, length }))
    }

    fn take_directory(&mut self, name: &str) -> io::Result<PathBuf> {
        let to = self.outbox()?.join(name);
        move_away(&self.slot.join("zg").join(name), &to)?;
        Ok(to)
    }

    /// Moves the working directory to the outbox. If the program has replaced it with a link, an empty directory is
    /// used instead, because the link must not be followed outside the sandbox.
    fn take_work(&mut self) -> io::Result<PathBuf> {
        if matches!(directory_state(&self.slot.join("zg/work"))?, DirState::Empty | DirState::Filled) {
            return self.take_directory("work");
        }
        let to = self.outbox()?.join("work");
        fs::create_dir(&to)?;
        Ok(to)
    }

    /// Moves the files that a container wrote to `directory` to the outbox. Creates an empty directory if there are
    /// none.
    fn take_container_changes(&mut self, directory: &Path) -> io::Result<PathBuf> {
        let to = self.outbox()?.join("work");
        match container::changes(self.slot, directory) {
            Some(changes) => fs::rename(changes, &to)?,
            None => fs::create_dir(&to)?,
        }
        Ok(to)
    }

    fn outbox(&mut self) -> io::Result<&Path> {
        if !self.has_outbox {
            fs::create_dir_all(&self.outbox)?;
            self.has_outbox = true;
        }
        Ok(&self.outbox)
    }
}

/// Reads the first `size_max` bytes of a file.
fn read_head(path: &Path, size_max: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let flags = libc::O_NOFOLLOW | libc::O_NONBLOCK;
    File::options().read(true).custom_flags(flags).open(path)?.take(size_max).read_to_end(&mut bytes)?;
    Ok(bytes)
}
